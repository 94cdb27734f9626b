//! Verifies the signature of a request. AWS Signature Version 4 is accepted in a header or in the query, and Version 2
//! only in the query.
//!
//! [`RequestSignature::parse`] parses the signature, [`RequestSignature::check_time`] checks its date, and
//! [`RequestSignature::verify`] compares it with the expected value. Only the last step needs the secret.

pub mod keys;
mod v2;
mod v4;

pub use v4::{CredentialScope, SigningKey, SigningKeyCache};

use super::{
    error::{Code, Error},
    form::PostForm,
    head::RequestHead,
    query,
};
use bulkhead_cell_index::date::{amz_date, parse_amz_date, parse_http_date};
use bulkhead_cell_limits::{CLOCK_SKEW_SECONDS_MAX, PRESIGN_SECONDS_MAX};
use bulkhead_model::{
    Timestamp,
    clock::{CLOCK_JUMP_TOLERANCE, ClockJump},
};
use bulkhead_s3::{Query, credential, kms};
use http::{HeaderMap, header};
use v4::ALGORITHM;

/// The signature of a request, not yet verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestSignature {
    pub access_key: String,
    pub signature: String,
    kind: SignatureKind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum SignatureKind {
    /// `expires` is the expiry time in seconds since 1970.
    SigV2 { expires: String },
    SigV4 {
        scope: CredentialScope,
        date: Timestamp,
        signed_headers: Vec<String>,
        /// How long the signature is valid, in seconds. Set only for a signature in the query of a presigned URL.
        valid_seconds: Option<u64>,
    },
    /// The signature of the policy in a browser POST upload form. The policy itself contains the expiry time. `scope`
    /// is `None` for Signature Version 2.
    PostForm { scope: Option<(CredentialScope, Timestamp)>, policy: String },
}

impl RequestSignature {
    /// Parses the signature of a request. Returns `None` if the request is not signed.
    ///
    /// # Errors
    /// Fails with the S3 error for the first problem found.
    pub fn parse(headers: &HeaderMap, query: &Query) -> Result<Option<Self>, Error> {
        let has_v4_query = ["X-Amz-Signature", "X-Amz-Algorithm"].into_iter().any(|name| query.has(name));
        let has_v2_query = ["AWSAccessKeyId", "Signature"].into_iter().any(|name| query.has(name));
        let authorization = headers.get(header::AUTHORIZATION);
        match (authorization, has_v4_query, has_v2_query) {
            (None, false, false) => Ok(None),
            (Some(value), false, false) => Self::from_header(&credential::header_text(value), headers).map(Some),
            (None, true, false) => Self::from_query(query, headers).map(Some),
            (None, false, true) => Self::from_query_v2(query).map(Some),
            _ => Err(Error::new(
                Code::InvalidArgument,
                "Only one auth mechanism allowed; only the X-Amz-Algorithm query parameter, Signature query string \
                 parameter or the Authorization header should be specified",
            )),
        }
    }

    fn from_header(value: &str, headers: &HeaderMap) -> Result<Self, Error> {
        let Some(fields) = value.strip_prefix(ALGORITHM) else {
            return Err(if value.starts_with("AWS ") {
                let message =
                    "The authorization mechanism you have provided is not supported. Please use AWS4-HMAC-SHA256.";
                Error::new(Code::InvalidRequest, message)
            } else {
                Error::new(Code::InvalidArgument, "Unsupported Authorization Type")
            });
        };

        let field = |name: &str| {
            let mut fields = fields.split(',').filter_map(|field| field.trim().split_once('='));
            fields
                .find(|(field_name, _)| *field_name == name)
                .map(|(_, value)| value)
                .ok_or(Code::AuthorizationHeaderMalformed)
        };

        let scope = CredentialScope::parse(field("Credential")?).ok_or(Code::AuthorizationHeaderMalformed)?;
        let header_text = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let date = header_text("x-amz-date").or(header_text("date"));
        let date = date.and_then(|text| parse_amz_date(text).or_else(|| parse_http_date(text))).ok_or_else(|| {
            Error::new(Code::AccessDenied, "AWS authentication requires a valid Date or x-amz-date header")
        })?;
        let signed_headers = v4::parse_signed_headers(field("SignedHeaders")?);
        Self::new_v4(scope, date, signed_headers, None, field("Signature")?, headers)
    }

    fn from_query(query: &Query, headers: &HeaderMap) -> Result<Self, Error> {
        let invalid_error = |message: String| Error::new(Code::AuthorizationQueryParametersError, message);
        let required_parameter = |name: &str| {
            let missing_error =
                || invalid_error(format!("Query-string authentication version 4 needs the parameter {name}."));
            query.get(name).ok_or_else(missing_error)
        };

        if required_parameter("X-Amz-Algorithm")? != ALGORITHM {
            return Err(invalid_error("X-Amz-Algorithm only supports AWS4-HMAC-SHA256".into()));
        }

        let scope = CredentialScope::parse(required_parameter("X-Amz-Credential")?);
        let scope = scope.ok_or_else(|| invalid_error("Error parsing the X-Amz-Credential parameter".into()))?;
        let date = parse_amz_date(required_parameter("X-Amz-Date")?);
        let date = date.ok_or_else(|| {
            invalid_error("X-Amz-Date must be in the ISO8601 Long Format \"yyyyMMdd'T'HHmmss'Z'\"".into())
        })?;

        let valid_seconds = match required_parameter("X-Amz-Expires")?.parse::<i64>() {
            Err(_) => return Err(invalid_error("X-Amz-Expires should be a number".into())),
            Ok(seconds) if seconds < 1 => return Err(invalid_error("X-Amz-Expires must be positive".into())),
            Ok(seconds) if seconds > PRESIGN_SECONDS_MAX => {
                let max = PRESIGN_SECONDS_MAX;
                return Err(invalid_error(format!(
                    "X-Amz-Expires must be less than a week (in seconds); that is, the given X-Amz-Expires must be \
                     less than {max} seconds"
                )));
            }
            Ok(seconds) => seconds.unsigned_abs(),
        };

        let signed_headers = v4::parse_signed_headers(required_parameter("X-Amz-SignedHeaders")?);
        Self::new_v4(scope, date, signed_headers, Some(valid_seconds), required_parameter("X-Amz-Signature")?, headers)
    }

    fn new_v4(
        scope: CredentialScope,
        date: Timestamp,
        signed_headers: Vec<String>,
        valid_seconds: Option<u64>,
        signature: &str,
        headers: &HeaderMap,
    ) -> Result<Self, Error> {
        if !["s3", "sqs", "sns", kms::SERVICE].contains(&scope.service.as_str())
            && !query::is_known_service(&scope.service)
        {
            return Err(Error::new(
                Code::AuthorizationHeaderMalformed,
                format!(
                    "The authorization header is malformed; incorrect service \"{}\". This endpoint belongs to \"s3\".",
                    scope.service
                ),
            ));
        }

        // The dates must match. Otherwise a signing key that was derived for one day would be valid forever.
        let day = &amz_date(date)[..8];
        if scope.date != day {
            let code = if valid_seconds.is_some() {
                Code::AuthorizationQueryParametersError
            } else {
                Code::AuthorizationHeaderMalformed
            };

            let message = format!(
                "Invalid credential date \"{}\". This date is not the same as X-Amz-Date: \"{day}\".",
                scope.date
            );
            return Err(Error::new(code, message));
        }

        require_signed_headers(&signed_headers, headers)?;
        let access_key = scope.access_key.clone();
        let kind = SignatureKind::SigV4 { scope, date, signed_headers, valid_seconds };
        Ok(Self { access_key, signature: signature.to_owned(), kind })
    }

    fn from_query_v2(query: &Query) -> Result<Self, Error> {
        let (Some(key), Some(expires), Some(signature)) =
            (query.get("AWSAccessKeyId"), query.get("Expires"), query.get("Signature"))
        else {
            return Err(Error::new(
                Code::AccessDenied,
                "Query-string authentication requires the Signature, Expires and AWSAccessKeyId parameters",
            ));
        };

        let kind = SignatureKind::SigV2 { expires: expires.to_owned() };
        Ok(Self { access_key: key.to_owned(), signature: signature.to_owned(), kind })
    }

    /// Parses the signature of the policy in a browser POST upload form.
    ///
    /// # Errors
    /// Fails with `InvalidArgument` if a signature field is missing or malformed.
    pub fn from_form(form: &PostForm, policy: &str) -> Result<Self, Error> {
        let invalid_error = |message: String| Error::new(Code::InvalidArgument, message);
        let required_field = |name: &str| {
            form.get(name).ok_or_else(|| invalid_error(format!("Bucket POST must contain a field named '{name}'.")))
        };
        if let (None, Some(key)) = (form.get("x-amz-algorithm"), form.get("awsaccesskeyid")) {
            let access_key = key.to_owned();
            let signature = required_field("signature")?.to_owned();
            return Ok(Self {
                access_key,
                signature,
                kind: SignatureKind::PostForm { scope: None, policy: policy.to_owned() },
            });
        }

        if required_field("x-amz-algorithm")? != ALGORITHM {
            return Err(invalid_error(format!("x-amz-algorithm must be {ALGORITHM}")));
        }

        let scope = CredentialScope::parse(required_field("x-amz-credential")?).filter(|scope| scope.service == "s3");
        let date = parse_amz_date(required_field("x-amz-date")?);
        let scope_and_date = scope.zip(date).filter(|(scope, date)| scope.date == amz_date(*date)[..8]);
        let (scope, date) = scope_and_date
            .ok_or_else(|| invalid_error("The date in x-amz-credential does not match x-amz-date.".into()))?;
        let access_key = scope.access_key.clone();
        let signature = required_field("x-amz-signature")?.to_owned();

        Ok(Self {
            access_key,
            signature,
            kind: SignatureKind::PostForm { scope: Some((scope, date)), policy: policy.to_owned() },
        })
    }

    /// The service that the request was signed for.
    pub fn service(&self) -> &str {
        match &self.kind {
            SignatureKind::SigV2 { .. } | SignatureKind::PostForm { .. } => "s3",
            SignatureKind::SigV4 { scope, .. } => &scope.service,
        }
    }

    /// The credential scope of the signature; `None` for Signature Version 2 and for POST upload forms.
    pub fn scope(&self) -> Option<&CredentialScope> {
        match &self.kind {
            SignatureKind::SigV4 { scope, .. } => Some(scope),
            SignatureKind::SigV2 { .. } | SignatureKind::PostForm { .. } => None,
        }
    }

    /// Whether the signature lists this header among its signed headers.
    pub fn is_header_signed(&self, header: &str) -> bool {
        match &self.kind {
            SignatureKind::SigV4 { signed_headers, .. } => signed_headers.iter().any(|name| name == header),
            SignatureKind::SigV2 { .. } | SignatureKind::PostForm { .. } => false,
        }
    }

    /// Checks, using the cell's clock, that the signature has not expired and that its date is not in the future.
    ///
    /// # Errors
    /// Fails with `AccessDenied` or `RequestTimeTooSkewed`.
    pub fn check_time(&self, now: Timestamp) -> Result<(), Error> {
        let now = now.unix_seconds();
        let max_skew_seconds = u64::from(CLOCK_SKEW_SECONDS_MAX);
        let expired_error = || Error::new(Code::AccessDenied, "Request has expired");
        match &self.kind {
            SignatureKind::SigV2 { expires } => match expires.parse::<u64>() {
                Ok(expires) if now <= expires => Ok(()),
                Ok(_) => Err(expired_error()),
                Err(_) => Err(Error::new(Code::AccessDenied, "Invalid date (should be seconds since epoch)")),
            },
            // A form's expiry is checked later, as part of its policy.
            SignatureKind::PostForm { .. } => Ok(()),
            SignatureKind::SigV4 { date, valid_seconds: None, .. }
                if now.abs_diff(date.unix_seconds()) <= max_skew_seconds =>
            {
                Ok(())
            }
            SignatureKind::SigV4 { date, valid_seconds: Some(valid_seconds), .. }
                if now + max_skew_seconds >= date.unix_seconds() =>
            {
                if now <= date.unix_seconds() + valid_seconds {
                    Ok(())
                } else {
                    Err(expired_error())
                }
            }
            SignatureKind::SigV4 { .. } => Err(Code::RequestTimeTooSkewed.into()),
        }
    }

    /// Like [`Self::check_time`], while it is unknown which of two times is right. The request may be signed near
    /// either. The trusted time does not count the downtime of a restart, so the right time may be somewhat later.
    ///
    /// # Errors
    /// Returns the error for the later time.
    pub fn check_time_during_jump(&self, jump: ClockJump) -> Result<(), Error> {
        self.check_time(jump.later()).or_else(|error| {
            let SignatureKind::SigV4 { date, .. } = &self.kind else { return Err(error) };
            let near_trusted_time = (*date).clamp(jump.trusted_time, jump.trusted_time.plus(CLOCK_JUMP_TOLERANCE));
            let is_signed_near = |time: Timestamp| {
                time.unix_seconds().abs_diff(date.unix_seconds()) <= u64::from(CLOCK_SKEW_SECONDS_MAX)
                    && self.check_time(time).is_ok()
            };

            // An old presigned URL must not become valid again merely because the time is in doubt.
            let is_recent = is_signed_near(near_trusted_time) || is_signed_near(jump.earlier());
            if is_recent { Ok(()) } else { Err(error) }
        })
    }

    /// Verifies the signature with `secret`. `signing_key_cache` must be the cache for that secret. Returns the key for
    /// the signatures of the body's chunks, or `None` for Signature Version 2 and for POST upload forms.
    ///
    /// # Errors
    /// Fails with `SignatureDoesNotMatch`, or with `InvalidRequest` if the request has no `x-amz-content-sha256`.
    pub fn verify(
        &self,
        secret: &str,
        signing_key_cache: &SigningKeyCache,
        head: &RequestHead,
    ) -> Result<Option<SigningKey>, Error> {
        match &self.kind {
            SignatureKind::SigV2 { expires } => {
                let is_valid = v2::verify(secret, head, expires, &self.signature);
                if is_valid { Ok(None) } else { Err(Code::SignatureDoesNotMatch.into()) }
            }
            SignatureKind::PostForm { scope, policy } => {
                let is_valid = match scope {
                    Some((scope, date)) => {
                        SigningKey::new(signing_key_cache.get_or_derive(secret, scope), scope, *date)
                            .verify_text(policy, &self.signature)
                    }
                    None => v2::verify_text(secret, policy, &self.signature),
                };
                if is_valid { Ok(None) } else { Err(Code::SignatureDoesNotMatch.into()) }
            }
            SignatureKind::SigV4 { scope, .. } => {
                self.verify_with_signing_key(signing_key_cache.get_or_derive(secret, scope), head).map(Some)
            }
        }
    }

    /// Returns a digest of a version 4 signature and of everything that it covers. It needs no key, so a cell can use
    /// it to recognise a request that another cell has verified.
    ///
    /// # Errors
    /// Fails for other kinds of signature, and if the request has no valid `x-amz-content-sha256`.
    pub fn request_digest(&self, head: &RequestHead) -> Result<[u8; 32], Error> {
        let SignatureKind::SigV4 { scope, date, signed_headers, valid_seconds } = &self.kind else {
            return Err(Code::SignatureDoesNotMatch.into());
        };
        let signed_hash = payload_hash(head, valid_seconds.is_some() && scope.service == "s3", signed_headers)?;
        Ok(v4::request_digest(head, (scope, *date), signed_headers, signed_hash, &self.signature))
    }

    /// Verifies a version 4 signature with the signing key of its scope, and returns the key for the signatures of the
    /// body's chunks.
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::verify`].
    fn verify_with_signing_key(&self, key: [u8; 32], head: &RequestHead) -> Result<SigningKey, Error> {
        let SignatureKind::SigV4 { scope, date, signed_headers, valid_seconds } = &self.kind else {
            return Err(Code::SignatureDoesNotMatch.into());
        };
        let is_s3 = scope.service == "s3";
        let signed_hash = payload_hash(head, valid_seconds.is_some() && is_s3, signed_headers)?;
        let verify = |method: &str| {
            v4::verify(SigningKey::new(key, scope, *date), (method, head), signed_headers, signed_hash, &self.signature)
        };

        // boto3 signs IAM and STS URLs for POST, but they are fetched with GET. Both methods have the same effect.
        verify(head.method.as_str())
            .or_else(|error| if valid_seconds.is_some() && !is_s3 { verify("POST") } else { Err(error) })
    }
}

/// Returns the payload hash that was signed. For a presigned URL, an unsigned `x-amz-content-sha256` header is ignored,
/// because the hash was not known when the URL was signed.
fn payload_hash<'h>(
    head: &'h RequestHead,
    is_presigned_s3_url: bool,
    signed_headers: &[String],
) -> Result<&'h str, Error> {
    const HASH_HEADER: &str = "x-amz-content-sha256";
    const UNSIGNED: &str = "UNSIGNED-PAYLOAD";
    let is_signed = head.query.has("X-Amz-Content-Sha256") || signed_headers.iter().any(|name| name == HASH_HEADER);
    if is_presigned_s3_url && !is_signed {
        return Ok(UNSIGNED);
    }

    let Some(text) = head.header_text(HASH_HEADER)? else {
        return Err(Error::new(
            Code::InvalidRequest,
            format!("Missing required header for this request: {HASH_HEADER}"),
        ));
    };

    let is_hash = text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_hash || text == UNSIGNED || text.starts_with("STREAMING-") {
        return Ok(text);
    }

    let message = "x-amz-content-sha256 must be UNSIGNED-PAYLOAD, STREAMING-UNSIGNED-PAYLOAD-TRAILER, \
        STREAMING-AWS4-HMAC-SHA256-PAYLOAD, STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER or a valid sha256 value.";
    Err(Error::new(Code::InvalidArgument, message))
}

/// The host and every `x-amz-` header must be signed, or a third party could add a header to a request.
fn require_signed_headers(signed_headers: &[String], headers: &HeaderMap) -> Result<(), Error> {
    let is_signed = |name: &str| signed_headers.iter().any(|header| header == name);
    // The payload hash is always covered by the signature, even if its header is not listed as signed.
    let is_unsigned_amz_header =
        |name: &&str| name.starts_with("x-amz-") && *name != "x-amz-content-sha256" && !is_signed(name);
    let mut unsigned_headers: Vec<&str> =
        headers.keys().map(|name| name.as_str()).filter(is_unsigned_amz_header).collect();
    if !is_signed("host") {
        unsigned_headers.push("host");
    }
    if unsigned_headers.is_empty() {
        return Ok(());
    }

    let message =
        format!("There were headers present in the request which were not signed: {}", unsigned_headers.join(", "));
    Err(Error::new(Code::AccessDenied, message))
}

#[cfg(test)]
mod tests;
