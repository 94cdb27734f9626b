//! Finds the bucket and the access key that a request names. Pure; verifies nothing.
//!
//! The cell checks the signature. The result may only be used to choose a cell.

use super::RequestCx;
use crate::{Domains, Router, error::Fault};
use bulkhead_model::{AccessKeyId, AccountId};
use bulkhead_s3::{
    Address, Call, Class, On, Query,
    address::{bucket_in_api_host, bucket_in_host, without_port},
    messaging,
};
use http::{HeaderMap, Method, Uri, Version, header, request::Parts};

/// What a request names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Identity {
    /// `None` for calls on the account, such as ListBuckets.
    pub bucket: Option<String>,
    pub key: Key,
    /// The account of the role that an unsigned request to STS names, or of the topic in a `SubscribeURL`.
    pub account: Option<AccountId>,
    /// `None` if it is none of S3's calls. The cell will refuse it.
    pub call: Option<Call>,
    /// The request is for a page of the bucket's website.
    pub is_for_website: bool,
    /// The host is `BUCKET.ACCOUNT.zone`.
    pub is_below_account: bool,
    /// The request is in the JSON protocol of SQS.
    pub is_sqs_json: bool,
    /// See [`Call::is_of_archives`].
    pub is_of_archives: bool,
}

impl Identity {
    /// The only call on a bucket that does not go to the bucket's cell.
    pub fn creates_bucket(&self) -> bool {
        self.call == Some(Call::CreateBucket)
    }

    /// Whether the request is for SQS or SNS.
    pub fn is_messaging(&self) -> bool {
        self.call.and_then(Call::messaging).is_some()
    }

    /// Whether the request waits for messages. For SQS, this is known only once the body is read.
    pub fn waits(&self) -> bool {
        self.call.is_some_and(Call::waits)
    }

    /// The class of requests by which the account's limits count it.
    pub fn class(&self) -> Class {
        self.call.map_or(Class::Read, Call::class)
    }
}

/// The access key a request claims.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Key {
    /// None in the head. A form upload has it in its body.
    #[default]
    Anonymous,
    Claimed(AccessKeyId),
    /// Text that cannot be an access key id.
    Impossible,
}

/// Identifies the request.
///
/// # Errors
/// As [`identify`].
pub fn run(router: &Router, head: &Parts, cx: &mut RequestCx) -> Result<(), Fault> {
    cx.identity =
        identify(&head.method, &head.uri, head.version, &head.headers, &router.domains, cx.is_via_endpoint())?;
    Ok(())
}

/// Reads bucket, key and call from a request's head.
///
/// `BUCKET.ACCOUNT.zone` is recognised only `via_endpoint`, because a router's own host name may have that form.
///
/// # Errors
/// When the host is missing, repeated or not text.
pub fn identify(
    method: &Method,
    uri: &Uri,
    version: Version,
    headers: &HeaderMap,
    domains: &Domains,
    via_endpoint: bool,
) -> Result<Identity, Fault> {
    let host = host(version, headers)?;
    if uri.host().is_some_and(|named| !named.eq_ignore_ascii_case(host)) {
        return Err(Fault::Malformed("The request line and the Host header specify different hosts."));
    }
    if let Some(bucket) = bucket_in_host(host, &domains.websites) {
        let bucket = Some(bucket.to_ascii_lowercase());
        return Ok(Identity { bucket, call: Some(Call::GetObject), is_for_website: true, ..Identity::default() });
    }
    let query = Query::parse(uri.query().unwrap_or_default());
    if let Some(call) = messaging::find(method, uri, headers, &query) {
        let key = key(headers, &query);
        let topic = messaging::confirmed_topic(&query).filter(|_| key == Key::Anonymous);
        let is_sqs_json = call == Call::Sqs && messaging::json_action(headers).is_some();
        let account = topic.and_then(messaging::account_in_arn);
        return Ok(Identity { call: Some(call), key, account, is_sqs_json, ..Identity::default() });
    }
    let below_domain = bucket_in_host(host, &domains.s3);
    let in_host = if via_endpoint { bucket_in_api_host(host, &domains.s3) } else { below_domain };
    let address =
        Address::parse(in_host, uri.path()).map_err(|_| Fault::Malformed("The decoded path is not valid UTF-8."))?;
    let call = Call::find(method, On::of(&address), &query, |name| headers.contains_key(name)).ok();
    Ok(Identity {
        call,
        is_of_archives: call.is_some_and(|call| call.is_of_archives(&query)),
        key: key(headers, &query),
        bucket: address.bucket,
        is_below_account: in_host != below_domain,
        ..Identity::default()
    })
}

/// The host without its port. HTTP/1.1 demands exactly one: of several, router and cell could pick different ones.
fn host(version: Version, headers: &HeaderMap) -> Result<&str, Fault> {
    let mut hosts = headers.get_all(header::HOST).iter();
    let host = match (hosts.next(), hosts.next()) {
        (Some(host), None) => {
            host.to_str().map_err(|_| Fault::Malformed("The Host header contains invalid characters."))?
        }
        (None, _) if version < Version::HTTP_11 => "",
        (None, _) => return Err(Fault::Malformed("The Host header is missing.")),
        (Some(_), Some(_)) => return Err(Fault::Malformed("There is more than one Host header.")),
    };
    Ok(without_port(host))
}

fn key(headers: &HeaderMap, query: &Query) -> Key {
    match headers.get(header::AUTHORIZATION) {
        Some(value) => {
            let text = value.to_str().unwrap_or_default();
            text.strip_prefix("AWS ").map_or_else(|| credential(text), |v2| claimed(v2.split(':').next().unwrap_or(v2)))
        }
        None => presigned(query),
    }
}

fn credential(authorization: &str) -> Key {
    claimed(scope(authorization).split('/').next().unwrap_or_default())
}

/// The credential scope of a signature of version 4: `… Credential=<key>/<date>/<region>/s3/aws4_request, …`. Empty if there is none.
fn scope(authorization: &str) -> &str {
    let scope = authorization.split_once("Credential=").map_or("", |(_, scope)| scope);
    scope.split(',').next().unwrap_or_default().trim()
}

/// The credential scope that a request names in a header or in its query, and the session token, if it has temporary credentials.
pub fn credentials(headers: &HeaderMap, query: &Query) -> Option<(String, Option<String>)> {
    let header = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let scope = header(header::AUTHORIZATION.as_str()).map(scope).or(query.get("X-Amz-Credential"));
    let token = header("x-amz-security-token").or(query.get("X-Amz-Security-Token"));
    scope.filter(|scope| !scope.is_empty()).map(|scope| (scope.to_owned(), token.map(str::to_owned)))
}

fn presigned(query: &Query) -> Key {
    let scope = query.get("X-Amz-Credential").map(|scope| scope.split('/').next().unwrap_or(scope));
    scope.or(query.get("AWSAccessKeyId")).map_or(Key::Anonymous, claimed)
}

fn claimed(text: &str) -> Key {
    text.trim().parse().map_or(Key::Impossible, Key::Claimed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const AKID: &str = "AKIAIOSFODNN7EXAMPLE";

    fn identified(method: Method, host: &str, target: &str, authorization: Option<&str>) -> Identity {
        let mut headers = HeaderMap::new();
        headers.insert(header::HOST, host.parse().expect("a host"));
        if let Some(value) = authorization {
            headers.insert(header::AUTHORIZATION, value.parse().expect("a header value"));
        }
        let uri = target.parse().expect("a target");
        let s3 = vec!["localhost".to_owned(), "s3.example.com".to_owned()];
        let domains = Domains { s3, websites: vec!["s3-website.localhost".to_owned()] };
        identify(&method, &uri, Version::HTTP_11, &headers, &domains, false).expect("well formed")
    }

    #[test]
    fn the_bucket_is_in_the_path_or_in_the_host() {
        for (host, target, bucket) in [
            ("localhost:9000", "/photos/a/b", Some("photos")),
            ("Photos.localhost:9000", "/a/b", Some("photos")),
            ("store.123456789012.corp", "/photos/a", Some("photos")),
            ("localhost", "/", None),
        ] {
            assert_eq!(identified(Method::GET, host, target, None).bucket.as_deref(), bucket, "{host} {target}");
        }
    }

    #[test]
    fn a_host_below_a_domain_for_websites_names_a_website() {
        for (host, bucket, is_for_website) in [
            ("My.Site.s3-website.localhost:9000", Some("my.site"), true),
            ("s3-website.localhost", Some("s3-website"), false),
            ("site.localhost", Some("site"), false),
        ] {
            let found = identified(Method::GET, host, "/a/", Some("AWS key:signature"));
            assert_eq!((found.bucket.as_deref(), found.is_for_website), (bucket, is_for_website), "{host}");
        }
    }

    #[test]
    fn the_key_is_found_wherever_a_client_may_put_it() {
        let claimed = Key::Claimed(AKID.parse().expect("a key id"));
        let v4 = format!(
            "AWS4-HMAC-SHA256 Credential={AKID}/20261120/us-east-1/s3/aws4_request, SignedHeaders=host, Signature=0"
        );
        let v2 = format!("AWS {AKID}:frJIUN8DYpKDtOLCwo//yllqDzg=");
        for (target, authorization, key) in [
            ("/b/k".to_owned(), Some(v4.as_str()), claimed.clone()),
            ("/b/k".to_owned(), Some(v2.as_str()), claimed.clone()),
            (format!("/b/k?X-Amz-Credential={AKID}%2F20261120%2Fus-east-1%2Fs3%2Faws4_request"), None, claimed.clone()),
            (format!("/b/k?AWSAccessKeyId={AKID}&Signature=x&Expires=1"), None, claimed),
            ("/b/k?list-type=2".to_owned(), None, Key::Anonymous),
            ("/b/k".to_owned(), None, Key::Anonymous),
            ("/b/k".to_owned(), Some("AWS short:x"), Key::Impossible),
            ("/b/k".to_owned(), Some("Bearer token"), Key::Impossible),
        ] {
            assert_eq!(
                identified(Method::GET, "localhost", &target, authorization).key,
                key,
                "{target} {authorization:?}"
            );
        }
    }

    #[test]
    fn only_a_put_on_a_bare_bucket_creates_it() {
        for (method, host, target, creates) in [
            (Method::PUT, "localhost", "/b", true),
            (Method::PUT, "localhost", "/b/", true),
            (Method::PUT, "b.localhost", "/", true),
            (Method::PUT, "localhost", "/b?x-id=CreateBucket", true),
            (Method::PUT, "localhost", "/b?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Expires=9", true),
            (Method::PUT, "localhost", "/b?foo=1", true),
            (Method::PUT, "localhost", "/b?versioning", false),
            (Method::PUT, "localhost", "/b?acl=", false),
            (Method::PUT, "localhost", "/b/k", false),
            (Method::PUT, "b.localhost", "/k", false),
            (Method::GET, "localhost", "/b", false),
            (Method::PUT, "localhost", "/", false),
        ] {
            assert_eq!(
                identified(method.clone(), host, target, None).creates_bucket(),
                creates,
                "{method} {host} {target}"
            );
        }
    }

    #[test]
    fn a_request_has_exactly_one_host() {
        let uri = "/b".parse().expect("a target");
        let mut headers = HeaderMap::new();
        let run =
            |headers: &HeaderMap, version| identify(&Method::GET, &uri, version, headers, &Domains::default(), false);
        assert!(run(&headers, Version::HTTP_11).is_err());
        assert!(run(&headers, Version::HTTP_10).is_ok());
        headers.append(header::HOST, "a".parse().expect("a host"));
        assert!(run(&headers, Version::HTTP_11).is_ok());
        headers.append(header::HOST, "b".parse().expect("a host"));
        assert!(run(&headers, Version::HTTP_11).is_err());
    }
}
