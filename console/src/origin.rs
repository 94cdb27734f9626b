//! The rule that the console never shares its origin with tenants' objects.

use crate::{error::Failure, headers};
use bulkhead_router::console::{Origin, S3Ports};
use bulkhead_service::http::TlsVersion;
use http::{header, request::Parts};

/// The origin that the browser used to reach the console.
pub fn of_request(head: &Parts) -> Result<Origin, Failure> {
    Origin::new(head.extensions.get::<TlsVersion>().is_some(), headers::text(&head.headers, header::HOST))
        .ok_or_else(|| Failure::invalid("the Host header must be a host name or IP address with an optional port"))
}

/// The origin from which a browser at `console` loads objects.
///
/// This is checked for each request, because the configuration does not show the console's origin behind a proxy.
pub fn of_s3(console: &Origin, configured: Option<&Origin>, ports: S3Ports) -> Result<Origin, Failure> {
    let s3 = match (configured, ports.http, ports.https) {
        (Some(configured), _, _) => configured.clone(),
        (None, Some(port), _) if !console.is_https => console.with_port(false, port),
        (None, _, Some(port)) => console.with_port(true, port),
        (None, _, None) => {
            return Err(Failure::internal("the HTTPS address of S3 is unknown; set console.s3_url on the router"));
        }
    };
    // Browsers omit default ports, so this also detects a proxy that terminates TLS without reporting it.
    if s3.host() == console.host() && s3.explicit_port() == console.explicit_port() {
        return Err(Failure::internal(format!(
            "the console and S3 must not share the origin {s3}, because uploaded pages could read users' credentials; \
             give the console its own host name or port, and check console.s3_url"
        )));
    }
    Ok(s3)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origin(url: &str) -> Origin {
        Origin::try_from(url.to_owned()).expect(url)
    }

    #[test]
    fn s3_has_the_scheme_of_the_console_and_never_its_origin() {
        let both = S3Ports { http: Some(9000), https: Some(443) };
        for (console, configured, ports, expected) in [
            ("http://[::1]:9009", None, both, Some("http://[::1]:9000")),
            ("https://A.test:9009", None, both, Some("https://a.test")),
            ("http://a.test:9009", None, S3Ports { http: None, ..both }, Some("https://a.test")),
            ("https://a.test", Some("https://s3.test/"), both, Some("https://s3.test")),
            ("https://a.test:9009", None, S3Ports { https: None, ..both }, None),
            ("https://a.test", None, both, None),
            ("https://a.test", Some("https://A.test:443"), both, None),
            ("http://a.test", Some("https://a.test"), both, None),
        ] {
            let found = of_s3(&origin(console), configured.map(origin).as_ref(), ports);
            assert_eq!(found.ok().map(|s3| s3.to_string()).as_deref(), expected, "{console} {configured:?}");
        }
    }
}
