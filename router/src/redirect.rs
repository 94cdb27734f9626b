//! Redirects clients from the plain HTTP port to the TLS port.
//!
//! Two kinds of request are served without a redirect. The first comes from a client that uses TLS to a trusted proxy,
//! which would otherwise be redirected to that proxy forever. The second is a probe from the control plane, which
//! connects to an address that no TLS certificate covers.

use bulkhead_model::probe;
use bulkhead_s3::address::without_port;
use bulkhead_service::http::{BoxError, Handler, RequestBody, TlsVersion};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Uri, header};
use http_body::Body;
use http_body_util::{Either, Full};
use tower::ServiceExt as _;

/// The default port of `https`.
const HTTPS_PORT: u16 = 443;

/// Redirects requests without TLS to the same URL on `port`. All other requests go to `handler`.
pub fn redirect_to_port<B>(port: u16, handler: impl Handler<B>) -> impl Handler<Either<Full<Bytes>, B>>
where
    B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    tower::service_fn(move |request: Request<RequestBody>| {
        let handler = handler.clone();
        async move {
            if request.extensions().get::<TlsVersion>().is_some() || is_probe(request.headers()) {
                return handler.oneshot(request).await.map(|response| response.map(Either::Right));
            }
            Ok(redirect_response(redirect_location(request.headers(), request.uri(), port)).map(Either::Left))
        }
    })
}

/// Whether a request is signed with the access key that is reserved for probes, which can access only the probes' own
/// buckets.
fn is_probe(headers: &HeaderMap) -> bool {
    let authorization = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    authorization
        .and_then(|text| text.strip_prefix("AWS4-HMAC-SHA256 Credential="))
        .and_then(|scope| scope.strip_prefix(probe::ACCESS_KEY_ID))
        .is_some_and(|rest| rest.starts_with('/') && rest.matches('/').count() <= 4)
}

fn redirect_response(location: Option<HeaderValue>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::default());
    match location {
        Some(location) => {
            *response.status_mut() = StatusCode::PERMANENT_REDIRECT;
            response.headers_mut().insert(header::LOCATION, location);
        }
        None => *response.status_mut() = StatusCode::BAD_REQUEST,
    }

    response
}

fn redirect_location(headers: &HeaderMap, uri: &Uri, port: u16) -> Option<HeaderValue> {
    let host = without_port(headers.get(header::HOST)?.to_str().ok().filter(|host| !host.is_empty())?);
    let port = if port == HTTPS_PORT { String::new() } else { format!(":{port}") };
    let target = uri.path_and_query().map_or("/", |target| target.as_str());
    HeaderValue::from_bytes(format!("https://{host}{port}{target}").as_bytes()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_probes_are_served_without_tls() {
        for (key, expected) in [(probe::ACCESS_KEY_ID, true), ("BKAAAAAAAAAAAAAAAAAA", false)] {
            let authorization = format!("AWS4-HMAC-SHA256 Credential={key}/20261201").parse().expect("a value");
            assert_eq!(is_probe(&HeaderMap::from_iter([(header::AUTHORIZATION, authorization)])), expected);
        }
    }

    #[test]
    fn redirect_keeps_host_and_target_and_changes_port() {
        let redirect_url = |host: &'static str, port| {
            let headers = HeaderMap::from_iter([(header::HOST, HeaderValue::from_static(host))]);
            redirect_location(&headers, &Uri::from_static("/b/k%20?versionId=1"), port)
        };

        assert_eq!(
            redirect_url("photos.example:9000", 443).expect("a host"),
            "https://photos.example/b/k%20?versionId=1"
        );

        assert_eq!(
            redirect_url("photos.example", 9443).expect("a host"),
            "https://photos.example:9443/b/k%20?versionId=1"
        );
        assert_eq!(redirect_url("", 443), None);
    }
}
