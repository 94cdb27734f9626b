//! The head of a request, parsed once: its address (the bucket and object key), query parameters and headers.

use super::error::{Code, Error};
use bulkhead_model::headers;
use bulkhead_s3::{
    BucketAndKey, Call, Query, ResourceKind,
    address::{bucket_in_cell_endpoint_host, bucket_in_host, without_port},
    call::UnknownCall,
    messaging,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri, header, request::Parts};

/// The head of a request. [`RequestHead::parse_address`] fills in the address, and
/// [`RequestHead::add_headers_from_query`] adds the headers that were sent as query parameters.
#[derive(Debug)]
pub struct RequestHead {
    pub method: Method,
    pub uri: Uri,
    pub address: BucketAndKey,
    pub bucket_is_in_host: bool,
    /// Whether the request is for MinIO's admin API. It then has no address.
    pub is_minio_admin: bool,
    pub query: Query,
    pub headers: HeaderMap,
}

/// The `x-amz-` query parameters that belong to the signature and are not converted into headers.
const SIGNATURE_PARAMETERS: &[&str] =
    &["x-amz-algorithm", "x-amz-credential", "x-amz-date", "x-amz-expires", "x-amz-signedheaders", "x-amz-signature"];

impl RequestHead {
    pub fn new(parts: Parts) -> Self {
        let Parts { method, uri, headers, .. } = parts;
        let address = BucketAndKey::default();
        let query = Query::parse(uri.query().unwrap_or_default());
        Self { method, uri, address, bucket_is_in_host: false, is_minio_admin: false, query, headers }
    }

    /// Whether the request is for a page of a bucket's website, and not a call of the S3 API.
    pub fn is_for_website(&self) -> bool {
        self.headers.contains_key(headers::WEBSITE_BUCKET)
    }

    /// Parses the bucket and object key, which SQS and SNS requests do not have. The bucket may come from the path,
    /// from a host name below one of `domains`, or from a header that the router adds.
    ///
    /// # Errors
    /// Fails with `InvalidURI` or `InvalidBucketName`.
    pub fn parse_address(&mut self, domains: &[String]) -> Result<(), Error> {
        if self.messaging_call().is_some() {
            return Ok(());
        }

        let host = self.headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
        let website_bucket = self.headers.get(headers::WEBSITE_BUCKET).and_then(|bucket| bucket.to_str().ok());
        let host_bucket = if self.headers.contains_key(headers::VIA_ACCOUNT_DNS_NAME) {
            let target = self
                .uri
                .path_and_query()
                .and_then(|path| path.as_str().strip_prefix(headers::ACCOUNT_DNS_NAME_PATH_PREFIX));
            self.uri = target.and_then(|target| target.parse().ok()).ok_or(Code::InvalidURI)?;
            bucket_in_cell_endpoint_host(without_port(host), domains)
        } else {
            website_bucket.or_else(|| bucket_in_host(without_port(host), domains))
        };

        self.bucket_is_in_host = host_bucket.is_some();
        self.address = BucketAndKey::parse(host_bucket, self.uri.path()).map_err(|_| Code::InvalidURI)?;
        if self.address.key.is_some() && self.address.bucket.is_none() {
            return Err(Code::InvalidBucketName.into());
        }
        Ok(())
    }

    /// Adds the headers that a presigned URL carries in its query. As in S3, checksums in the query are ignored:
    /// signers do not know the real body and insert the checksum of an empty one.
    ///
    /// # Errors
    /// Fails with `InvalidArgument` if a parameter is not a valid header.
    pub fn add_headers_from_query(&mut self) -> Result<(), Error> {
        for (name, value) in self.query.iter() {
            let name = name.to_ascii_lowercase();
            let is_header = name.starts_with("x-amz-") && !SIGNATURE_PARAMETERS.contains(&name.as_str());
            if !is_header || name.starts_with("x-amz-checksum-") || name == "x-amz-sdk-checksum-algorithm" {
                continue;
            }

            let invalid =
                || Error::new(Code::InvalidArgument, format!("The query parameter {name} is not a valid header."));
            let header = HeaderName::try_from(&name).map_err(|_| invalid())?;
            let value = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| invalid())?;

            // If the request also has a header of this name, keep the header's value. The signature covers the header
            // as well as the parameter.
            self.headers.entry(header).or_insert(value);
        }

        Ok(())
    }

    /// Returns the call that the request makes.
    ///
    /// # Errors
    /// Fails with the appropriate S3 error if the request matches no call.
    pub fn identify_call(&self) -> Result<Call, Error> {
        if let Some(call) = self.messaging_call() {
            return Ok(call);
        }
        if self.is_minio_admin {
            return Ok(Call::MinioAdmin);
        }

        let result = Call::find(&self.method, ResourceKind::from_bucket_and_key(&self.address), &self.query, |name| {
            self.headers.contains_key(name)
        });
        result.map_err(|error| match error {
            UnknownCall::UnsupportedMethod => Code::MethodNotAllowed.into(),
            UnknownCall::ConflictingSubresources(names) => {
                let message = format!("Conflicting query string parameters: {}", names.join(", "));
                Error::new(Code::InvalidArgument, message)
            }
            UnknownCall::InapplicableParameter(_, name) if name == "versionId" => {
                Error::new(Code::InvalidArgument, "This operation does not accept a version-id.")
            }
            UnknownCall::InapplicableParameter(call, name) => {
                Error::new(Code::InvalidArgument, format!("{} does not accept the parameter {name}.", call.name()))
            }
            UnknownCall::UnknownSubresource(name) if name == "list-type" => {
                Error::new(Code::InvalidArgument, "Invalid List Type specified in Request")
            }
            UnknownCall::UnknownSubresource(name) => {
                Error::new(Code::NotImplemented, format!("The query parameter {name} is not implemented."))
            }
        })
    }

    fn messaging_call(&self) -> Option<Call> {
        messaging::find_call(&self.method, &self.uri, &self.headers, &self.query).filter(|_| !self.is_for_website())
    }

    /// Returns a header's value, or `None` if it is absent or empty.
    ///
    /// # Errors
    /// Fails with `InvalidRequest` if the header is repeated or is not visible ASCII.
    pub fn header_text(&self, name: &'static str) -> Result<Option<&str>, Error> {
        let mut values = self.headers.get_all(name).iter();
        match (values.next(), values.next()) {
            (None, _) => Ok(None),
            (Some(value), None) => {
                let text = value.to_str().map_err(|_| invalid_header(name))?;
                Ok(Some(text).filter(|text| !text.is_empty()))
            }
            (Some(_), Some(_)) => Err(Error::new(Code::InvalidRequest, format!("The header {name} is repeated."))),
        }
    }

    /// Parses a header's value as a `T`.
    ///
    /// # Errors
    /// Fails with `InvalidRequest` if the value cannot be parsed.
    pub fn parse_header<T: std::str::FromStr>(&self, name: &'static str) -> Result<Option<T>, Error> {
        self.header_text(name)?.map(|text| text.parse().map_err(|_| invalid_header(name))).transpose()
    }
}

/// S3's error for an invalid header value.
pub fn invalid_header(name: &str) -> Error {
    Error::new(Code::InvalidRequest, format!("Value for {name} header is invalid."))
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use http::Request;

    /// Builds a request head for tests, and parses its address.
    pub fn test_head(method: &str, target: &str, headers: &[(&str, &str)]) -> RequestHead {
        let request = Request::builder().method(method).uri(target).header("host", "photos.s3.test:9000");
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, value.as_bytes()));
        let mut head = RequestHead::new(request.body(()).expect("a request").into_parts().0);
        head.parse_address(&[]).expect("well formed");
        head
    }

    #[test]
    fn query_parameters_become_headers_except_checksum_and_signature() {
        let target = "/b/k?x-amz-meta-a=1&X-Amz-Acl=private&x-amz-checksum-crc32=AAAAAA%3D%3D&x-amz-sdk-checksum-algorithm=CRC32\
                     &X-Amz-Date=1&partNumber=1";
        let mut head = test_head("GET", target, &[("x-amz-meta-a", "2")]);
        head.add_headers_from_query().expect("valid");
        let text = |name| head.header_text(name).expect("valid");
        assert_eq!((text("x-amz-meta-a"), text("x-amz-acl")), (Some("2"), Some("private")));
        assert_eq!(head.headers.len(), 3);
    }

    #[test]
    fn unknown_call_returns_s3_error_code() {
        for (method, target, code) in [
            ("PATCH", "/b/k", Code::MethodNotAllowed),
            ("GET", "/b?acl&cors", Code::InvalidArgument),
            ("PUT", "/b/k?partNumber=1", Code::InvalidArgument),
            ("GET", "/b?list-type=3", Code::InvalidArgument),
            ("PUT", "/b/k?append", Code::NotImplemented),
        ] {
            assert_eq!(
                test_head(method, target, &[]).identify_call().expect_err("the request matches no call").code,
                code,
                "{method} {target}"
            );
        }
    }
}
