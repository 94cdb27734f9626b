//! Uploads from an HTML form (PostObject). The fields before the file take the place of request headers, and one of
//! them holds a signed policy.
//!
//! The signature is itself a field, so the fields are read before it is verified. Their number and size are therefore
//! limited, as is the number of forms that are read concurrently. The file is not read until the upload has passed
//! admission control.

#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod parts;
mod policy;

use super::{
    calls::tags,
    context::RequestContext,
    error::{Code, Error},
    signature::RequestSignature,
};
use bulkhead_cell_limits::{FORM_BYTES_MAX, FORM_TIMEOUT};
use http::{HeaderName, HeaderValue, header};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use std::sync::Arc;

/// The fields of a form whose file has not been read yet.
#[derive(Debug, Default)]
pub struct PostForm {
    /// The fields in request order, with names in lower case.
    fields: Vec<(String, String)>,
}

impl PostForm {
    /// Returns the algorithm with which the policy was signed, or `None` if the form has no policy.
    pub fn signature_algorithm(&self) -> Option<&'static str> {
        self.get("policy").map(|_| if self.get("x-amz-algorithm").is_some() { "AWS4-HMAC-SHA256" } else { "AWS" })
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.fields.iter().find(|(candidate, _)| candidate == name).map(|(_, value)| value.as_str())
    }
}

/// The fields that become request headers. A name that ends in `-` is a prefix. No other field may become a header,
/// because a form could otherwise forge the headers that identify the client.
const HEADER_FIELDS: [&str; 15] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-md5",
    "content-type",
    "expires",
    "x-amz-checksum-",
    "x-amz-meta-",
    "x-amz-object-lock-",
    "x-amz-security-token",
    "x-amz-server-side-encryption",
    "x-amz-server-side-encryption-",
    "x-amz-storage-class",
    "x-amz-website-redirect-location",
];
/// The `x-amz-` fields that sign the form and do not become headers.
const SIGNATURE_FIELDS: [&str; 4] = ["x-amz-algorithm", "x-amz-credential", "x-amz-date", "x-amz-signature"];

fn is_header_field(name: &str) -> bool {
    HEADER_FIELDS
        .iter()
        .any(|candidate| name == *candidate || (candidate.ends_with('-') && name.starts_with(candidate)))
}

/// Returns the header that corresponds to a field. Returns `None` for fields that control the upload, such as `policy`,
/// and for unrelated fields, such as a submit button.
///
/// # Errors
/// Fails with `NotImplemented` for S3 fields that would otherwise be ignored.
fn field_to_header<'f>(name: &'f str, value: &str) -> Result<Option<(&'f str, String)>, Error> {
    match name {
        "acl" => Ok(Some(("x-amz-acl", value.to_owned()))),
        "tagging" => Ok(Some(("x-amz-tagging", tagging_to_header(value)?))),
        name if is_header_field(name) => Ok(Some((name, value.to_owned()))),
        name if name.starts_with("x-amz-") && !SIGNATURE_FIELDS.contains(&name) => {
            Err(Error::new(Code::NotImplemented, format!("The form field {name} is not implemented.")))
        }
        _ => Ok(None),
    }
}

/// Reads the fields and copies them into the request's address and headers. Returns the signature if the form has a
/// policy.
///
/// # Errors
/// Fails if the body is not a form with a key and a file.
pub async fn read(cx: &mut RequestContext) -> Result<Option<RequestSignature>, Error> {
    let permit = Arc::clone(&cx.api.post_form_read_permits).try_acquire_owned();
    let Ok(_permit) = permit else { return Err(Error::from(Code::SlowDown).with_retry_after(1)) };
    let content_type = cx.head.header_text("content-type")?.unwrap_or_default();
    let boundary = multer::parse_boundary(content_type).map_err(|_| {
        let message = "Bucket POST must be of the enclosure-type multipart/form-data";
        Error::new(Code::PreconditionFailed, message)
    })?;

    let body = cx.body.take().ok_or(Code::MissingRequestBodyError)?;
    let parts::FormParts { mut fields, file_name, file } = {
        let result = tokio::time::timeout(FORM_TIMEOUT, parts::read(body, boundary)).await;
        result.map_err(|_| Error::from(Code::RequestTimeout))??
    };

    cx.body = Some(file);
    substitute_file_name(&mut fields, &file_name)?;
    let form = PostForm { fields };
    let names = form.fields.iter().map(|(name, _)| name).enumerate();
    if let Some((_, name)) =
        names.clone().find(|(index, name)| names.clone().take(*index).any(|(_, other)| other == *name))
    {
        return Err(Error::new(Code::InvalidArgument, format!("The form field {name} is repeated.")));
    }

    let key = form.get("key").map(str::to_owned).ok_or_else(|| {
        Error::new(
            Code::InvalidArgument,
            "Bucket POST must contain a field named 'key'.  If it is specified, please check the order of the fields.",
        )
    })?;

    let signature = form.get("policy").map(|policy| RequestSignature::from_form(&form, policy)).transpose()?;
    let head = cx.head_mut()?;
    // Drop the HTTP headers that describe the object, because the signature covers only the form's fields.
    let headers_to_remove =
        head.headers.keys().filter(|name| name.as_str().starts_with("x-amz-") || is_header_field(name.as_str()));
    let headers_to_remove: Vec<HeaderName> = headers_to_remove.cloned().chain([header::CONTENT_LENGTH]).collect();
    headers_to_remove.iter().for_each(|name| drop(head.headers.remove(name)));

    for (name, value) in &form.fields {
        let Some((name, value)) = field_to_header(name, value)? else { continue };
        let invalid_field =
            || Error::new(Code::InvalidArgument, format!("The form field {name} is not a valid header."));
        let value = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| invalid_field())?;
        head.headers.insert(HeaderName::try_from(name).map_err(|_| invalid_field())?, value);
    }

    head.address.key = Some(key);
    cx.form = Some(form);
    Ok(signature)
}

/// Replaces `${filename}` in all fields. The policy is checked against the resulting values.
///
/// # Errors
/// Fails with `InvalidArgument` if the form would become too long.
fn substitute_file_name(fields: &mut [(String, String)], file_name: &str) -> Result<(), Error> {
    const PLACEHOLDER: &str = "${filename}";
    let occurrences: usize = fields.iter().map(|(_, value)| value.matches(PLACEHOLDER).count()).sum();
    if occurrences.saturating_mul(file_name.len()) > FORM_BYTES_MAX {
        let message =
            format!("The form exceeds {FORM_BYTES_MAX} bytes after the file name is substituted into its fields.");
        return Err(Error::new(Code::InvalidArgument, message));
    }

    fields.iter_mut().for_each(|(_, value)| *value = value.replace(PLACEHOLDER, file_name));
    Ok(())
}

/// Converts the XML document in the `tagging` field to the query-string encoding of the `x-amz-tagging` header.
fn tagging_to_header(document: &str) -> Result<String, Error> {
    let encode = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
    let tags = tags::parse_document(document.as_bytes(), tags::TagTarget::Object)?;
    let pairs: Vec<String> = tags.iter().map(|(key, value)| format!("{}={}", encode(key), encode(value))).collect();
    Ok(pairs.join("&"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_name_is_substituted_in_every_field() {
        let fields = |value: &str, count| vec![("a".to_owned(), value.to_owned()); count];
        let mut substituted_fields = fields("b/${filename};${filename}", 2);
        substitute_file_name(&mut substituted_fields, "ü.txt").expect("the result is within the size limit");
        assert_eq!(substituted_fields, fields("b/ü.txt;ü.txt", 2));
        let oversized_result = substitute_file_name(&mut fields("${filename}", 9), &"x".repeat(FORM_BYTES_MAX / 8));
        assert_eq!(oversized_result.map_err(|error| error.code), Err(Code::InvalidArgument));
    }

    #[test]
    fn fields_map_to_object_headers_but_not_auth_headers() {
        let header =
            |name| field_to_header(name, "a").map(|header| header.map(|(name, _)| name)).map_err(|error| error.code);
        for (name, expected) in [
            ("content-type", Ok(Some("content-type"))),
            ("x-amz-meta-a", Ok(Some("x-amz-meta-a"))),
            ("acl", Ok(Some("x-amz-acl"))),
            ("x-amz-date", Ok(None)),
            ("submit", Ok(None)),
            ("authorization", Ok(None)),
            ("x-bulkhead-client", Ok(None)),
            ("x-amz-copy-source", Err(Code::NotImplemented)),
            ("x-amz-tagging", Err(Code::NotImplemented)),
        ] {
            assert_eq!(header(name), expected, "{name}");
        }
    }
}
