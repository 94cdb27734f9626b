//! Finds the bucket and the access key of a request. This module does no I/O and verifies nothing.
//!
//! Only the cell checks the signature, so the result is unauthenticated and may only be used to choose a cell.

use super::RequestContext;
use crate::{Domains, Router, error::RouterError};
use bulkhead_model::{AccessKeyId, AccountId};
use bulkhead_s3::{
    BucketAndKey, Call, CallClass, Query, ResourceKind,
    address::{bucket_in_cell_endpoint_host, bucket_in_host, without_port},
    credential, messaging,
    minio::{self, MinioPath},
};
use http::{HeaderMap, Method, Uri, Version, header, request::Parts};

/// The bucket, access key and API operation that a request specifies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RequestIdentity {
    /// `None` for calls on the account, such as ListBuckets.
    pub bucket: Option<String>,
    pub access_key: ClaimedKey,
    /// The account that owns the role in an unsigned STS request, or the topic in a request to an SNS `SubscribeURL`.
    pub role_or_topic_owner: Option<AccountId>,
    /// `None` if the request matches no S3 call. The cell will then reject it.
    pub operation: Option<Call>,
    /// The request is for a page of the bucket's website.
    pub is_for_website: bool,
    /// Whether the host name has the form `BUCKET.ACCOUNT.zone`, where `zone` is the DNS zone of the cell endpoints.
    /// Only cell endpoints serve such names.
    pub host_includes_account: bool,
    /// The request is in the JSON protocol of SQS.
    pub is_sqs_json: bool,
    /// Whether the request comes from `bulkhead archive`. See [`Call::is_archive_request`].
    pub is_archive_request: bool,
    /// Set if the request is for the bucket `minio`, at a path that MinIO serves itself.
    pub minio_path: Option<MinioPath>,
}

impl RequestIdentity {
    /// Whether this is CreateBucket, the only call on a bucket that is routed by the signing account rather than by the
    /// bucket.
    pub fn creates_bucket(&self) -> bool {
        self.operation == Some(Call::CreateBucket)
    }

    /// Whether the request is for SQS or SNS.
    pub fn is_messaging(&self) -> bool {
        self.operation.and_then(Call::messaging_service).is_some()
    }

    /// Whether the request waits for messages. For SQS, this is known only once the body is read.
    pub fn is_long_poll(&self) -> bool {
        self.operation.is_some_and(Call::is_long_poll)
    }

    /// Returns the request class under which the account's limits count the request.
    pub fn class(&self) -> CallClass {
        self.operation.map_or(CallClass::Read, Call::class)
    }
}

/// The access key that a request names. The router does not verify that the client holds it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum ClaimedKey {
    /// The headers and query contain no access key. A POST form upload also counts as anonymous here, because its
    /// access key is in its body.
    #[default]
    Anonymous,
    Id(AccessKeyId),
    /// Text that cannot be an access key id.
    Invalid,
}

/// Identifies the request.
///
/// # Errors
/// Fails in the same cases as [`identify`].
pub fn run(router: &Router, head: &Parts, cx: &mut RequestContext) -> Result<(), RouterError> {
    cx.identity =
        identify(&head.method, &head.uri, head.version, &head.headers, &router.domains, cx.is_via_endpoint())?;
    Ok(())
}

/// Reads the bucket, the access key and the API operation from a request's head.
///
/// A host name of the form `BUCKET.ACCOUNT.zone` is recognised only if `via_endpoint` is set, because a router's own
/// host name may have that form.
///
/// # Errors
/// Fails if the host is missing, repeated or not text.
pub fn identify(
    method: &Method,
    uri: &Uri,
    version: Version,
    headers: &HeaderMap,
    domains: &Domains,
    via_endpoint: bool,
) -> Result<RequestIdentity, RouterError> {
    let host = host(version, headers)?;
    if uri.host().is_some_and(|uri_host| !uri_host.eq_ignore_ascii_case(host)) {
        return Err(RouterError::Malformed("The request line and the Host header specify different hosts."));
    }

    if let Some(bucket) = bucket_in_host(host, &domains.websites) {
        let bucket = Some(bucket.to_ascii_lowercase());
        return Ok(RequestIdentity {
            bucket,
            operation: Some(Call::GetObject),
            is_for_website: true,
            ..RequestIdentity::default()
        });
    }

    let query = Query::parse(uri.query().unwrap_or_default());
    if let Some(call) = messaging::find_call(method, uri, headers, &query) {
        let access_key = access_key_from_request(headers, &query);
        let topic = messaging::topic_to_confirm(&query).filter(|_| access_key == ClaimedKey::Anonymous);
        let is_sqs_json = call == Call::Sqs && messaging::json_action(headers).is_some();
        let account = topic.and_then(messaging::account_id_from_arn);
        return Ok(RequestIdentity {
            operation: Some(call),
            access_key,
            role_or_topic_owner: account,
            is_sqs_json,
            ..RequestIdentity::default()
        });
    }

    let minio_path = MinioPath::parse(uri.path(), &query);
    if minio_path == Some(MinioPath::Api) && minio::is_admin_client(headers) {
        let access_key = access_key_from_request(headers, &query);
        return Ok(RequestIdentity { operation: Some(Call::MinioAdmin), access_key, ..RequestIdentity::default() });
    }

    let subdomain_bucket = bucket_in_host(host, &domains.s3);
    let host_bucket = if via_endpoint { bucket_in_cell_endpoint_host(host, &domains.s3) } else { subdomain_bucket };
    let bucket_and_key = BucketAndKey::parse(host_bucket, uri.path())
        .map_err(|_| RouterError::Malformed("The decoded path is not valid UTF-8."))?;
    let call = Call::find(method, ResourceKind::from_bucket_and_key(&bucket_and_key), &query, |name| {
        headers.contains_key(name)
    })
    .ok();

    Ok(RequestIdentity {
        operation: call,
        is_archive_request: call.is_some_and(|call| call.is_archive_request(&query)),
        access_key: access_key_from_request(headers, &query),
        bucket: bucket_and_key.bucket,
        host_includes_account: host_bucket != subdomain_bucket,
        minio_path: minio_path.filter(|_| host_bucket.is_none()),
        ..RequestIdentity::default()
    })
}

/// Returns the host without its port. HTTP/1.1 requires exactly one `Host` header. With several, the router and the
/// cell could pick different ones.
fn host(version: Version, headers: &HeaderMap) -> Result<&str, RouterError> {
    let mut hosts = headers.get_all(header::HOST).iter();
    let host = match (hosts.next(), hosts.next()) {
        (Some(host), None) => {
            host.to_str().map_err(|_| RouterError::Malformed("The Host header contains invalid characters."))?
        }
        (None, _) if version < Version::HTTP_11 => "",
        (None, _) => return Err(RouterError::Malformed("The Host header is missing.")),
        (Some(_), Some(_)) => return Err(RouterError::Malformed("There is more than one Host header.")),
    };

    Ok(without_port(host))
}

fn access_key_from_request(headers: &HeaderMap, query: &Query) -> ClaimedKey {
    let Some(authorization) = headers.get(header::AUTHORIZATION).map(credential::header_text) else {
        return access_key_from_query(query);
    };
    let key = match authorization.strip_prefix("AWS ") {
        Some(v2) => v2.rsplit_once(':').map_or(v2, |(key, _)| key),
        None => credential::from_authorization(&authorization).map_or("", key_in_scope),
    };
    parse_key_id(key)
}

/// Returns the access key id in a credential scope. If the scope is malformed, returns its first field, so that the
/// key's cell can report the problem.
fn key_in_scope(scope: &str) -> &str {
    credential::split(scope).map_or_else(|| scope.split('/').next().unwrap_or(scope), |[key, ..]| key)
}

/// Returns the credential scope from a request's header or query, and the session token if the credentials are
/// temporary.
pub fn credential_scope_and_token(headers: &HeaderMap, query: &Query) -> Option<(String, Option<String>)> {
    let authorization = headers.get(header::AUTHORIZATION).map(credential::header_text);
    let scope = authorization.as_deref().map_or(query.get("X-Amz-Credential"), credential::from_authorization);
    let token = headers.get("x-amz-security-token").and_then(|value| value.to_str().ok());
    let token = token.or(query.get("X-Amz-Security-Token"));
    scope.filter(|scope| !scope.is_empty()).map(|scope| (scope.to_owned(), token.map(str::to_owned)))
}

fn access_key_from_query(query: &Query) -> ClaimedKey {
    let key = query.get("X-Amz-Credential").map(key_in_scope);
    key.or(query.get("AWSAccessKeyId")).map_or(ClaimedKey::Anonymous, parse_key_id)
}

fn parse_key_id(text: &str) -> ClaimedKey {
    text.trim().parse().map_or(ClaimedKey::Invalid, ClaimedKey::Id)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ACCESS_KEY_ID: &str = "AKIAIOSFODNN7EXAMPLE";

    fn identify_request(method: Method, host: &str, target: &str, authorization: Option<&str>) -> RequestIdentity {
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
    fn bucket_is_parsed_from_path_or_host() {
        for (host, target, bucket) in [
            ("localhost:9000", "/photos/a/b", Some("photos")),
            ("Photos.localhost:9000", "/a/b", Some("photos")),
            ("store.123456789012.corp", "/photos/a", Some("photos")),
            ("localhost", "/", None),
        ] {
            assert_eq!(identify_request(Method::GET, host, target, None).bucket.as_deref(), bucket, "{host} {target}");
        }
    }

    #[test]
    fn subdomain_of_website_domain_is_a_website() {
        for (host, bucket, is_for_website) in [
            ("My.Site.s3-website.localhost:9000", Some("my.site"), true),
            ("s3-website.localhost", Some("s3-website"), false),
            ("site.localhost", Some("site"), false),
        ] {
            let identity = identify_request(Method::GET, host, "/a/", Some("AWS key:signature"));
            assert_eq!((identity.bucket.as_deref(), identity.is_for_website), (bucket, is_for_website), "{host}");
        }
    }

    #[test]
    fn access_key_is_parsed_from_header_or_query() {
        let claimed_key = ClaimedKey::Id(ACCESS_KEY_ID.parse().expect("a key id"));
        let v4 = format!(
            "AWS4-HMAC-SHA256 Credential={ACCESS_KEY_ID}/20261120/us-east-1/s3/aws4_request, SignedHeaders=host, \
             Signature=0"
        );
        let v2 = format!("AWS {ACCESS_KEY_ID}:frJIUN8DYpKDtOLCwo//yllqDzg=");

        for (target, authorization, key) in [
            ("/b/k".to_owned(), Some(v4.as_str()), claimed_key.clone()),
            ("/b/k".to_owned(), Some(v2.as_str()), claimed_key.clone()),
            (
                format!("/b/k?X-Amz-Credential={ACCESS_KEY_ID}%2F20261120%2Fus-east-1%2Fs3%2Faws4_request"),
                None,
                claimed_key.clone(),
            ),
            (format!("/b/k?AWSAccessKeyId={ACCESS_KEY_ID}&Signature=x&Expires=1"), None, claimed_key),
            ("/b/k?list-type=2".to_owned(), None, ClaimedKey::Anonymous),
            ("/b/k".to_owned(), None, ClaimedKey::Anonymous),
            ("/b/k".to_owned(), Some("AWS ab:x"), ClaimedKey::Invalid),
            (
                "/b/k?X-Amz-Credential=a%20b%2Fc%2F20261120%2Fus-east-1%2Fs3%2Faws4_request".to_owned(),
                None,
                ClaimedKey::Id("a b/c".parse().expect("a key id")),
            ),
            ("/b/k".to_owned(), Some("Bearer token"), ClaimedKey::Invalid),
        ] {
            assert_eq!(
                identify_request(Method::GET, "localhost", &target, authorization).access_key,
                key,
                "{target} {authorization:?}"
            );
        }
    }

    #[test]
    fn only_put_on_bucket_without_subresource_creates_it() {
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
                identify_request(method.clone(), host, target, None).creates_bucket(),
                creates,
                "{method} {host} {target}"
            );
        }
    }

    #[test]
    fn request_requires_exactly_one_host() {
        let uri = "/b".parse().expect("a target");
        let mut headers = HeaderMap::new();
        let identify_with =
            |headers: &HeaderMap, version| identify(&Method::GET, &uri, version, headers, &Domains::default(), false);
        assert!(identify_with(&headers, Version::HTTP_11).is_err());
        assert!(identify_with(&headers, Version::HTTP_10).is_ok());
        headers.append(header::HOST, "a".parse().expect("a host"));
        assert!(identify_with(&headers, Version::HTTP_11).is_ok());
        headers.append(header::HOST, "b".parse().expect("a host"));
        assert!(identify_with(&headers, Version::HTTP_11).is_err());
    }
}
