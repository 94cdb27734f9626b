//! Verifies the signature of a request: version 4 in a header or in the query, version 2 in the query only.
//!
//! [`RequestSignature::read`] parses the signature, [`RequestSignature::check_time`] checks its date, and [`RequestSignature::verify`] compares it. Only the last needs the secret.

pub mod keys;
mod v2;
mod v4;

pub use v4::{DerivedKey, Scope, SigningKey};

use super::{
    error::{Code, Error},
    form::Form,
    head::Head,
    query,
};
use bulkhead_cell_index::date::{basic_date, parse_basic, parse_http};
use bulkhead_cell_limits::{CLOCK_SKEW_SECONDS_MAX, PRESIGN_SECONDS_MAX};
use bulkhead_model::Timestamp;
use bulkhead_s3::{Query, kms};
use http::{HeaderMap, header};
use v4::ALGORITHM;

/// The signature of a request, not yet verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestSignature {
    pub access_key: String,
    pub signature: String,
    version: Version,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Version {
    /// The end of its validity, in seconds since 1970.
    Two { expires: String },
    Four {
        scope: Scope,
        date: Timestamp,
        signed_headers: Vec<String>,
        /// Seconds of validity; only for a signature in the query.
        valid: Option<u64>,
    },
    /// The signature of a form's policy, which says how long it is valid. Without a scope it has version 2.
    Form { scope: Option<(Scope, Timestamp)>, policy: String },
}

impl RequestSignature {
    /// Parses the signature of a request; `None` if it is not signed.
    ///
    /// # Errors
    /// The S3 error for the first fault.
    pub fn read(headers: &HeaderMap, query: &Query) -> Result<Option<Self>, Error> {
        let in_query = ["X-Amz-Signature", "X-Amz-Algorithm"].into_iter().any(|name| query.has(name));
        let in_query_2 = ["AWSAccessKeyId", "Signature"].into_iter().any(|name| query.has(name));
        let in_header = headers.get(header::AUTHORIZATION);
        match (in_header, in_query, in_query_2) {
            (None, false, false) => Ok(None),
            (Some(value), false, false) => Self::from_header(value.to_str().unwrap_or_default(), headers).map(Some),
            (None, true, false) => Self::from_query(query, headers).map(Some),
            (None, false, true) => Self::from_query_2(query).map(Some),
            _ => Err(Error::new(
                Code::InvalidArgument,
                "Only one auth mechanism allowed; only the X-Amz-Algorithm query parameter, Signature query string parameter \
                 or the Authorization header should be specified",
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
            fields.find(|(found, _)| *found == name).map(|(_, value)| value).ok_or(Code::AuthorizationHeaderMalformed)
        };
        let scope = Scope::parse(field("Credential")?).ok_or(Code::AuthorizationHeaderMalformed)?;
        let said = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let date = said("x-amz-date").or(said("date"));
        let date = date.and_then(|text| parse_basic(text).or_else(|| parse_http(text))).ok_or_else(|| {
            Error::new(Code::AccessDenied, "AWS authentication requires a valid Date or x-amz-date header")
        })?;
        let signed_headers = v4::split_headers(field("SignedHeaders")?);
        Self::four(scope, date, signed_headers, None, field("Signature")?, headers)
    }

    fn from_query(query: &Query, headers: &HeaderMap) -> Result<Self, Error> {
        let bad = |message: String| Error::new(Code::AuthorizationQueryParametersError, message);
        let required = |name: &str| {
            let missing = || bad(format!("Query-string authentication version 4 needs the parameter {name}."));
            query.get(name).ok_or_else(missing)
        };
        if required("X-Amz-Algorithm")? != ALGORITHM {
            return Err(bad("X-Amz-Algorithm only supports AWS4-HMAC-SHA256".into()));
        }
        let scope = Scope::parse(required("X-Amz-Credential")?);
        let scope = scope.ok_or_else(|| bad("Error parsing the X-Amz-Credential parameter".into()))?;
        let date = parse_basic(required("X-Amz-Date")?);
        let date =
            date.ok_or_else(|| bad("X-Amz-Date must be in the ISO8601 Long Format \"yyyyMMdd'T'HHmmss'Z'\"".into()))?;
        let valid = match required("X-Amz-Expires")?.parse::<i64>() {
            Err(_) => return Err(bad("X-Amz-Expires should be a number".into())),
            Ok(seconds) if seconds < 1 => return Err(bad("X-Amz-Expires must be positive".into())),
            Ok(seconds) if seconds > PRESIGN_SECONDS_MAX => {
                let max = PRESIGN_SECONDS_MAX;
                return Err(bad(format!(
                    "X-Amz-Expires must be less than a week (in seconds); that is, the given X-Amz-Expires must be less than {max} seconds"
                )));
            }
            Ok(seconds) => seconds.unsigned_abs(),
        };
        let signed_headers = v4::split_headers(required("X-Amz-SignedHeaders")?);
        Self::four(scope, date, signed_headers, Some(valid), required("X-Amz-Signature")?, headers)
    }

    fn four(
        scope: Scope,
        date: Timestamp,
        signed_headers: Vec<String>,
        valid: Option<u64>,
        signature: &str,
        headers: &HeaderMap,
    ) -> Result<Self, Error> {
        if !["s3", "sqs", "sns", kms::SERVICE].contains(&scope.service.as_str()) && !query::is_known(&scope.service) {
            return Err(Error::new(
                Code::AuthorizationHeaderMalformed,
                format!(
                    "The authorization header is malformed; incorrect service \"{}\". This endpoint belongs to \"s3\".",
                    scope.service
                ),
            ));
        }
        // Otherwise a signing key, which is made for one day, would be good for ever.
        let day = &basic_date(date)[..8];
        if scope.date != day {
            let code = if valid.is_some() {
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
        all_signed(&signed_headers, headers)?;
        let access_key = scope.access_key.clone();
        let version = Version::Four { scope, date, signed_headers, valid };
        Ok(Self { access_key, signature: signature.to_owned(), version })
    }

    fn from_query_2(query: &Query) -> Result<Self, Error> {
        let (Some(key), Some(expires), Some(signature)) =
            (query.get("AWSAccessKeyId"), query.get("Expires"), query.get("Signature"))
        else {
            return Err(Error::new(
                Code::AccessDenied,
                "Query-string authentication requires the Signature, Expires and AWSAccessKeyId parameters",
            ));
        };
        let version = Version::Two { expires: expires.to_owned() };
        Ok(Self { access_key: key.to_owned(), signature: signature.to_owned(), version })
    }

    /// The signature of a form's policy.
    ///
    /// # Errors
    /// `InvalidArgument` when a field for it is missing or malformed.
    pub fn of_form(form: &Form, policy: &str) -> Result<Self, Error> {
        let bad = |message: String| Error::new(Code::InvalidArgument, message);
        let need =
            |name: &str| form.get(name).ok_or_else(|| bad(format!("Bucket POST must contain a field named '{name}'.")));
        if let (None, Some(key)) = (form.get("x-amz-algorithm"), form.get("awsaccesskeyid")) {
            let access_key = key.to_owned();
            let signature = need("signature")?.to_owned();
            return Ok(Self {
                access_key,
                signature,
                version: Version::Form { scope: None, policy: policy.to_owned() },
            });
        }
        if need("x-amz-algorithm")? != ALGORITHM {
            return Err(bad(format!("x-amz-algorithm must be {ALGORITHM}")));
        }
        let scope = Scope::parse(need("x-amz-credential")?).filter(|scope| scope.service == "s3");
        let date = parse_basic(need("x-amz-date")?);
        let signed = scope.zip(date).filter(|(scope, date)| scope.date == basic_date(*date)[..8]);
        let (scope, date) =
            signed.ok_or_else(|| bad("The date in x-amz-credential does not match x-amz-date.".into()))?;
        let access_key = scope.access_key.clone();
        let signature = need("x-amz-signature")?.to_owned();
        Ok(Self {
            access_key,
            signature,
            version: Version::Form { scope: Some((scope, date)), policy: policy.to_owned() },
        })
    }

    /// The service that the request was signed for.
    pub fn service(&self) -> &str {
        match &self.version {
            Version::Two { .. } | Version::Form { .. } => "s3",
            Version::Four { scope, .. } => &scope.service,
        }
    }

    /// The credential scope of the signature; `None` for version 2 and forms.
    pub fn scope(&self) -> Option<&Scope> {
        match &self.version {
            Version::Four { scope, .. } => Some(scope),
            Version::Two { .. } | Version::Form { .. } => None,
        }
    }

    /// Whether the signature lists this header among its signed headers.
    pub fn covers(&self, header: &str) -> bool {
        match &self.version {
            Version::Four { signed_headers, .. } => signed_headers.iter().any(|name| name == header),
            Version::Two { .. } | Version::Form { .. } => false,
        }
    }

    /// Checks that the signature has not expired and its date is not in the future, by the cell's clock.
    ///
    /// # Errors
    /// `AccessDenied` or `RequestTimeTooSkewed`
    pub fn check_time(&self, now: Timestamp) -> Result<(), Error> {
        let now = now.seconds();
        let skew = u64::from(CLOCK_SKEW_SECONDS_MAX);
        let expired = || Error::new(Code::AccessDenied, "Request has expired");
        match &self.version {
            Version::Two { expires } => match expires.parse::<u64>() {
                Ok(expires) if now <= expires => Ok(()),
                Ok(_) => Err(expired()),
                Err(_) => Err(Error::new(Code::AccessDenied, "Invalid date (should be seconds since epoch)")),
            },
            // Its policy is checked when the signature is verified.
            Version::Form { .. } => Ok(()),
            Version::Four { date, valid: None, .. } if now.abs_diff(date.seconds()) <= skew => Ok(()),
            Version::Four { date, valid: Some(valid), .. } if now + skew >= date.seconds() => {
                if now <= date.seconds() + valid { Ok(()) } else { Err(expired()) }
            }
            Version::Four { .. } => Err(Code::RequestTimeTooSkewed.into()),
        }
    }

    /// Verifies the signature with `secret`, to which `known` belongs. Returns the key for the signatures of the body's chunks; `None` for version 2.
    ///
    /// # Errors
    /// `SignatureDoesNotMatch`, and `InvalidRequest` when the request has no `x-amz-content-sha256`.
    pub fn verify(&self, secret: &str, known: &DerivedKey, head: &Head) -> Result<Option<SigningKey>, Error> {
        match &self.version {
            Version::Two { expires } => {
                let is_right = v2::verify(secret, head, expires, &self.signature);
                if is_right { Ok(None) } else { Err(Code::SignatureDoesNotMatch.into()) }
            }
            Version::Form { scope, policy } => {
                let is_right = match scope {
                    Some((scope, date)) => {
                        SigningKey::new(known.get(secret, scope), scope, *date).signs(policy, &self.signature)
                    }
                    None => v2::signs(secret, policy, &self.signature),
                };
                if is_right { Ok(None) } else { Err(Code::SignatureDoesNotMatch.into()) }
            }
            Version::Four { scope, .. } => self.verify_with(known.get(secret, scope), head).map(Some),
        }
    }

    /// Verifies a signature of version 4 with the signing key of its scope, and returns the key for the signatures of the body's chunks.
    ///
    /// # Errors
    /// As [`Self::verify`].
    pub fn verify_with(&self, key: [u8; 32], head: &Head) -> Result<SigningKey, Error> {
        let Version::Four { scope, date, signed_headers, valid } = &self.version else {
            return Err(Code::SignatureDoesNotMatch.into());
        };
        let is_of_s3 = scope.service == "s3";
        let payload = payload(head, valid.is_some() && is_of_s3, signed_headers)?;
        let verify = |method: &str| {
            v4::verify(SigningKey::new(key, scope, *date), (method, head), signed_headers, payload, &self.signature)
        };
        // boto3 signs URLs of IAM and STS for POST, and they are fetched with GET. Both do the same.
        verify(head.method.as_str())
            .or_else(|error| if valid.is_some() && !is_of_s3 { verify("POST") } else { Err(error) })
    }
}

/// The payload hash that was signed. The user of a presigned URL may send `x-amz-content-sha256`, which was not known when the URL was signed.
fn payload<'h>(head: &'h Head, is_in_query: bool, signed_headers: &[String]) -> Result<&'h str, Error> {
    const NAME: &str = "x-amz-content-sha256";
    const UNSIGNED: &str = "UNSIGNED-PAYLOAD";
    let is_signed = head.query.has("X-Amz-Content-Sha256") || signed_headers.iter().any(|name| name == NAME);
    if is_in_query && !is_signed {
        return Ok(UNSIGNED);
    }
    let Some(text) = head.text(NAME)? else {
        return Err(Error::new(Code::InvalidRequest, format!("Missing required header for this request: {NAME}")));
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
fn all_signed(signed: &[String], headers: &HeaderMap) -> Result<(), Error> {
    let is_signed = |name: &str| signed.iter().any(|header| header == name);
    // The payload's hash is part of what is signed, whether or not its header is.
    let must_be = |name: &&str| name.starts_with("x-amz-") && *name != "x-amz-content-sha256" && !is_signed(name);
    let mut unsigned: Vec<&str> = headers.keys().map(|name| name.as_str()).filter(must_be).collect();
    if !is_signed("host") {
        unsigned.push("host");
    }
    if unsigned.is_empty() {
        return Ok(());
    }
    let message = format!("There were headers present in the request which were not signed: {}", unsigned.join(", "));
    Err(Error::new(Code::AccessDenied, message))
}

#[cfg(test)]
mod tests;
