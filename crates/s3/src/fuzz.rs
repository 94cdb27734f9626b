//! The fuzz target for the parsers of request addresses and queries.

use crate::{
    BucketAndKey, Call, Query, ResourceKind,
    address::{bucket_in_cell_endpoint_host, without_port},
    messaging,
};
use bulkhead_fuzzing::Target;
use http::{HeaderMap, Method, header};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

pub const TARGETS: [Target; 1] = [("addresses", fuzz_addresses)];

/// The input has the method, host, path, query and authorization header, each on its own line.
fn fuzz_addresses(input: &[u8]) {
    let Ok(text) = std::str::from_utf8(input) else { return };
    let mut lines = text.split('\n');
    let mut next_line = || lines.next().unwrap_or_default();
    let method = next_line();
    let host = next_line();
    let path = next_line();
    let query = next_line();
    let domains = ["localhost".to_owned(), "s3.example.com".to_owned()];
    let host_bucket = bucket_in_cell_endpoint_host(without_port(host), &domains);
    let Ok(address) = BucketAndKey::parse(host_bucket, path) else { return };

    if host_bucket.is_none() {
        let encode = |part: &Option<String>| {
            utf8_percent_encode(part.as_deref().unwrap_or_default(), NON_ALPHANUMERIC).to_string()
        };
        let encoded_path = format!("/{}/{}", encode(&address.bucket), encode(&address.key));
        assert_eq!(BucketAndKey::parse(None, &encoded_path).as_ref(), Ok(&address), "{encoded_path}");
    }

    let Ok(method) = Method::from_bytes(method.as_bytes()) else { return };
    if let (Ok(uri), Ok(authorization)) = (format!("{path}?{query}").parse(), next_line().parse()) {
        for headers in [HeaderMap::new(), HeaderMap::from_iter([(header::AUTHORIZATION, authorization)])] {
            let call = messaging::find_call(&method, &uri, &headers, &Query::parse(query));
            assert!(call.is_none_or(|call| !call.belongs_to_service("s3")));
            messaging::is_sqs_receive(&uri, &headers, input);
        }
    }

    if let Ok(call) = Call::find(&method, ResourceKind::from_bucket_and_key(&address), &Query::parse(query), |_| false)
    {
        assert_eq!(call.resource_kind(), ResourceKind::from_bucket_and_key(&address), "{}", call.name());
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn fuzz_corpus_does_not_break_address_parser() {
        bulkhead_fuzzing::run_seeds_and_mutations(&super::TARGETS);
    }
}
