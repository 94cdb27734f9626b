//! The fuzz targets for the parsers of request addresses and queries, and of the requests that a cell vouches for.

use crate::{
    BucketAndKey, Call, Query, ResourceKind,
    address::{bucket_in_cell_endpoint_host, without_port},
    messaging,
    minio::MinioPath,
    vouched_request::{decode_head, encode_head},
};
use bulkhead_fuzzing::Target;
use http::{HeaderMap, Method, header};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

pub const TARGETS: [Target; 2] = [("addresses", fuzz_addresses), ("vouched_heads", fuzz_vouched_heads)];

/// Checks that the signer's cell sees the same request as the router that has encoded it.
fn fuzz_vouched_heads(input: &[u8]) {
    let Some(head) = decode_head(input).filter(|head| head.uri.path().starts_with('/')) else { return };
    let _ = MinioPath::parse(head.uri.path(), &Query::parse(head.uri.query().unwrap_or_default()));

    let decoded = decode_head(&encode_head(&head)).expect("an encoded head can be decoded");
    assert_eq!((&decoded.method, &decoded.headers), (&head.method, &head.headers));
    assert_eq!((decoded.uri.path(), decoded.uri.query()), (head.uri.path(), head.uri.query()));
}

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
