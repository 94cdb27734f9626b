//! Fuzz targets for the request headers that the router parses to choose a cell, and for the responses of an ACME
//! server.

use crate::{Domains, acme::responses, limits::ACME_RETRY_AFTER_MAX, phases::identify, proxies::TrustedProxies};
use bulkhead_fuzzing::Target;
use bulkhead_model::Timestamp;
use bulkhead_s3::Query;
use bulkhead_service::{http::ClientAddress, tls::x509};
use http::{HeaderMap, HeaderValue, Request, Version, header};
use std::sync::LazyLock;

pub const TARGETS: [Target; 2] = [("routed_requests", routed_requests), ("acme_responses", acme_responses)];

static DOMAINS: LazyLock<Domains> =
    LazyLock::new(|| Domains { s3: vec!["s3.test".to_owned()], websites: vec!["s3-website.test".to_owned()] });
static PROXIES: LazyLock<TrustedProxies> = LazyLock::new(|| {
    serde_json::from_str(r#"{"x_forwarded_for": ["10.0.0.0/8", "2001:db8::/32"]}"#).expect("trusted proxies")
});

fn routed_requests(input: &[u8]) {
    let Some((head, _)) = bulkhead_fuzzing::parse_request(input) else { return };
    let result = identify::identify(&head.method, &head.uri, Version::HTTP_11, &head.headers, &DOMAINS, true);
    if let Ok(identity) = result {
        assert!(!identity.is_for_website || identity.bucket.is_some());
    }

    let _ = identify::credential_scope_and_token(&head.headers, &Query::parse(head.uri.query().unwrap_or_default()));
    let mut request = Request::from_parts(head, ());
    request.extensions_mut().insert(ClientAddress(([10, 0, 0, 1], 5000).into()));

    let client = PROXIES.set_client_address(request).extensions().get::<ClientAddress>().copied();
    assert_eq!(
        client.map(|ClientAddress(client)| client.port()),
        Some(5000),
        "the port must be kept, so that the connections of one proxy can be distinguished"
    );
}

fn acme_responses(input: &[u8]) {
    let _ = responses::suggested_renewal_time(input, "serial");
    let _ = x509::Certificate::parse(input).map(|certificate| certificate.authority_key_id_and_serial());
    let Ok(value) = HeaderValue::from_bytes(input) else { return };
    let retry_at = responses::parse_retry_after(&HeaderMap::from_iter([(header::RETRY_AFTER, value)]), Timestamp(0));
    assert!(retry_at <= Some(Timestamp(0).plus(ACME_RETRY_AFTER_MAX)));
}

#[cfg(test)]
mod tests {
    #[test]
    fn fuzz_corpus_does_not_crash_parsers() {
        bulkhead_fuzzing::run_seeds_and_mutations(&super::TARGETS);
    }
}
