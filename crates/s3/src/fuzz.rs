//! The fuzz target for addresses and queries of requests.

use crate::{
    Address, Call, On, Query,
    address::{bucket_in_api_host, without_port},
    messaging,
};
use bulkhead_fuzzing::Target;
use http::{HeaderMap, Method, header};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

pub const TARGETS: [Target; 1] = [("addresses", addresses)];

/// Takes method, host, path, query and authorization, each on a line.
fn addresses(input: &[u8]) {
    let Ok(text) = std::str::from_utf8(input) else { return };
    let mut lines = text.split('\n');
    let mut line = || lines.next().unwrap_or_default();
    let method = line();
    let host = line();
    let path = line();
    let query = line();
    let domains = ["localhost".to_owned(), "s3.example.com".to_owned()];
    let in_host = bucket_in_api_host(without_port(host), &domains);
    let Ok(address) = Address::parse(in_host, path) else { return };
    if in_host.is_none() {
        let encode = |part: &Option<String>| {
            utf8_percent_encode(part.as_deref().unwrap_or_default(), NON_ALPHANUMERIC).to_string()
        };
        let written = format!("/{}/{}", encode(&address.bucket), encode(&address.key));
        assert_eq!(Address::parse(None, &written).as_ref(), Ok(&address), "{written}");
    }
    let Ok(method) = Method::from_bytes(method.as_bytes()) else { return };
    if let (Ok(uri), Ok(authorization)) = (format!("{path}?{query}").parse(), line().parse()) {
        for headers in [HeaderMap::new(), HeaderMap::from_iter([(header::AUTHORIZATION, authorization)])] {
            let call = messaging::find(&method, &uri, &headers, &Query::parse(query));
            assert!(call.is_none_or(|call| !call.is_of_service("s3")));
            messaging::is_receive(&uri, &headers, input);
        }
    }
    if let Ok(call) = Call::find(&method, On::of(&address), &Query::parse(query), |_| false) {
        assert_eq!(call.on(), On::of(&address), "{}", call.name());
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn no_address_breaks_its_parser() {
        bulkhead_fuzzing::replay(&super::TARGETS);
    }
}
