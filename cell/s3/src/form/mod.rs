//! Uploads by an HTML form (PostObject): the fields in front of the file say what headers say elsewhere, and a policy in them is signed.
//!
//! The fields are read before the signature is verified, since it is one of them. So they are few and short, and only so many forms are read at a
//! time. The file stays with the client until the upload is admitted.

#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod parts;
mod policy;

use super::{
    calls::tags,
    context::Context,
    error::{Code, Error},
    signature::RequestSignature,
};
use bulkhead_cell_limits::{FORM_BYTES_MAX, FORM_TIMEOUT};
use http::{HeaderName, HeaderValue, header};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use std::sync::Arc;

/// A form whose file is still to come.
#[derive(Debug, Default)]
pub struct Form {
    /// In their order, with names in lower case.
    fields: Vec<(String, String)>,
}

impl Form {
    /// The algorithm that signed its policy; `None` if there is none.
    pub fn algorithm(&self) -> Option<&'static str> {
        self.get("policy").map(|_| if self.get("x-amz-algorithm").is_some() { "AWS4-HMAC-SHA256" } else { "AWS" })
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.fields.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }
}

/// Fields that are headers of the object. A name that ends in `-` is a prefix. Nothing else may become a header: others say who the client is.
const HEADERS: [&str; 15] = [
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
/// Fields of S3 that are for the form itself.
const OF_FORM: [&str; 4] = ["x-amz-algorithm", "x-amz-credential", "x-amz-date", "x-amz-signature"];

fn is_header(name: &str) -> bool {
    HEADERS.iter().any(|known| name == *known || (known.ends_with('-') && name.starts_with(known)))
}

/// The header that a field stands for; `None` if it is for the form itself, or the page's own.
///
/// # Errors
/// `NotImplemented` for fields of S3 that would be ignored.
fn header_of<'f>(name: &'f str, value: &str) -> Result<Option<(&'f str, String)>, Error> {
    match name {
        "acl" => Ok(Some(("x-amz-acl", value.to_owned()))),
        "tagging" => Ok(Some(("x-amz-tagging", tags_of(value)?))),
        name if is_header(name) => Ok(Some((name, value.to_owned()))),
        name if name.starts_with("x-amz-") && !OF_FORM.contains(&name) => {
            Err(Error::new(Code::NotImplemented, format!("The form field {name} is not implemented.")))
        }
        _ => Ok(None),
    }
}

/// Reads the fields, and puts them where other calls have them. Returns the signature, if there is a policy.
///
/// # Errors
/// When the body is no form with a key and a file.
pub async fn read(cx: &mut Context) -> Result<Option<RequestSignature>, Error> {
    let reading = Arc::clone(&cx.front.forms).try_acquire_owned();
    let Ok(_reading) = reading else { return Err(Error::from(Code::SlowDown).retry_after(1)) };
    let content_type = cx.head.text("content-type")?.unwrap_or_default();
    let boundary = multer::parse_boundary(content_type).map_err(|_| {
        let message = "Bucket POST must be of the enclosure-type multipart/form-data";
        Error::new(Code::PreconditionFailed, message)
    })?;
    let body = cx.body.take().ok_or(Code::MissingRequestBodyError)?;
    let parts::Parts { mut fields, file_name, file } = {
        let read = tokio::time::timeout(FORM_TIMEOUT, parts::read(body, boundary)).await;
        read.map_err(|_| Error::from(Code::RequestTimeout))??
    };
    cx.body = Some(file);
    name_file(&mut fields, &file_name)?;
    let form = Form { fields };
    let names = form.fields.iter().map(|(name, _)| name).enumerate();
    if let Some((_, name)) = names.clone().find(|(at, name)| names.clone().take(*at).any(|(_, other)| other == *name)) {
        return Err(Error::new(Code::InvalidArgument, format!("The form field {name} is repeated.")));
    }
    let key = form.get("key").map(str::to_owned).ok_or_else(|| {
        Error::new(
            Code::InvalidArgument,
            "Bucket POST must contain a field named 'key'.  If it is specified, please check the order of the fields.",
        )
    })?;
    let claim = form.get("policy").map(|policy| RequestSignature::of_form(&form, policy)).transpose()?;
    let head = cx.head_mut()?;
    // The signature covers the form's fields only, so headers that describe the object are dropped.
    let of_request = head.headers.keys().filter(|name| name.as_str().starts_with("x-amz-") || is_header(name.as_str()));
    let of_request: Vec<HeaderName> = of_request.cloned().chain([header::CONTENT_LENGTH]).collect();
    of_request.iter().for_each(|name| drop(head.headers.remove(name)));
    for (name, value) in &form.fields {
        let Some((name, value)) = header_of(name, value)? else { continue };
        let wrong = || Error::new(Code::InvalidArgument, format!("The form field {name} is not a valid header."));
        let value = HeaderValue::try_from(value).map_err(|_| wrong())?;
        head.headers.insert(HeaderName::try_from(name).map_err(|_| wrong())?, value);
    }
    head.address.key = Some(key);
    cx.form = Some(form);
    Ok(claim)
}

/// Puts the file's name into all fields that ask for it. The policy judges the fields after that.
///
/// # Errors
/// `InvalidArgument` if the form would become too long.
fn name_file(fields: &mut [(String, String)], file_name: &str) -> Result<(), Error> {
    const NAME: &str = "${filename}";
    let times: usize = fields.iter().map(|(_, value)| value.matches(NAME).count()).sum();
    if times.saturating_mul(file_name.len()) > FORM_BYTES_MAX {
        let message =
            format!("The form exceeds {FORM_BYTES_MAX} bytes after the file name is substituted into its fields.");
        return Err(Error::new(Code::InvalidArgument, message));
    }
    fields.iter_mut().for_each(|(_, value)| *value = value.replace(NAME, file_name));
    Ok(())
}

/// The field `tagging` is a document; the header of the same meaning is encoded like a query.
fn tags_of(document: &str) -> Result<String, Error> {
    let encode = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
    let tags = tags::read(document.as_bytes(), tags::Tagged::Object)?;
    let pairs: Vec<String> = tags.iter().map(|(key, value)| format!("{}={}", encode(key), encode(value))).collect();
    Ok(pairs.join("&"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_the_file_is_put_into_every_field() {
        let fields = |value: &str, count| vec![("a".to_owned(), value.to_owned()); count];
        let mut named = fields("b/${filename};${filename}", 2);
        name_file(&mut named, "ü.txt").expect("short");
        assert_eq!(named, fields("b/ü.txt;ü.txt", 2));
        let long = name_file(&mut fields("${filename}", 9), &"x".repeat(FORM_BYTES_MAX / 8));
        assert_eq!(long.map_err(|error| error.code), Err(Code::InvalidArgument));
    }

    #[test]
    fn a_field_says_what_the_object_is_and_not_who_the_client_is() {
        let header = |name| header_of(name, "a").map(|header| header.map(|(name, _)| name)).map_err(|error| error.code);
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
