//! Determines the origins of the console and of S3, and ensures that they differ. Otherwise a page that a tenant has
//! uploaded could read the credentials of the console's users.

use crate::{error::ConsoleError, headers};
use bulkhead_router::console::{Origin, S3Ports};
use bulkhead_service::http::TlsVersion;
use http::{header, request::Parts};

/// The origin that the browser used to reach the console.
pub fn from_request(head: &Parts) -> Result<Origin, ConsoleError> {
    Origin::new(head.extensions.get::<TlsVersion>().is_some(), headers::value_or_empty(&head.headers, header::HOST))
        .ok_or_else(|| ConsoleError::invalid("the Host header must be a host name or IP address with an optional port"))
}

/// Returns the S3 origin from which a browser loads objects when it uses the console at `console_origin`.
///
/// The two origins are compared for each request, because behind a proxy the console's origin cannot be derived from
/// the configuration.
pub fn s3_origin(console_origin: &Origin, configured: Option<&Origin>, ports: S3Ports) -> Result<Origin, ConsoleError> {
    let s3 = match (configured, ports.http, ports.https) {
        (Some(configured), _, _) => configured.clone(),
        (None, Some(port), _) if !console_origin.is_https => console_origin.with_scheme_and_port(false, port),
        (None, _, Some(port)) => console_origin.with_scheme_and_port(true, port),
        (None, _, None) => {
            return Err(ConsoleError::internal("the HTTPS address of S3 is unknown; set console.s3_url on the router"));
        }
    };

    // Compare hosts and explicit ports, but not schemes, because a proxy may terminate TLS without telling the console.
    // Browsers omit default ports, so a shared origin is detected even if the console has the scheme wrong.
    if s3.host() == console_origin.host() && s3.explicit_port() == console_origin.explicit_port() {
        return Err(ConsoleError::internal(format!(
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
    fn s3_origin_follows_console_scheme_but_never_equals_console_origin() {
        let both_ports = S3Ports { http: Some(9000), https: Some(443) };
        for (console, configured, ports, expected) in [
            ("http://[::1]:9009", None, both_ports, Some("http://[::1]:9000")),
            ("https://A.test:9009", None, both_ports, Some("https://a.test")),
            ("http://a.test:9009", None, S3Ports { http: None, ..both_ports }, Some("https://a.test")),
            ("https://a.test", Some("https://s3.test/"), both_ports, Some("https://s3.test")),
            ("https://a.test:9009", None, S3Ports { https: None, ..both_ports }, None),
            ("https://a.test", None, both_ports, None),
            ("https://a.test", Some("https://A.test:443"), both_ports, None),
            ("http://a.test", Some("https://a.test"), both_ports, None),
        ] {
            let result = s3_origin(&origin(console), configured.map(origin).as_ref(), ports);
            assert_eq!(result.ok().map(|s3| s3.to_string()).as_deref(), expected, "{console} {configured:?}");
        }
    }
}
