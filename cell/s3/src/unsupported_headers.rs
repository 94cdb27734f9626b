//! Rejects headers that are not implemented and would change what is stored, returned or permitted.

use super::{
    calls::parse_copy_source_header,
    encryption,
    error::{Code, Error},
    head::RequestHead,
    headers::storage_class,
};
use bulkhead_model::AccountId;
use bulkhead_s3::Call;

/// Headers that are rejected with any value. A name that ends in `-` is a prefix.
const UNSUPPORTED_HEADERS: &[&str] = &[
    "x-amz-object-lock-event-hold",
    "x-amz-object-lock-event-hold-",
    "x-amz-write-offset-bytes",
    "x-amz-rename-source",
    "x-amz-if-match-initiated-time",
];

/// Headers that are implemented only for the listed calls, and are rejected on other writes.
const CALL_SPECIFIC_HEADERS: &[(&str, &[Call])] = &[
    ("x-amz-tagging", OBJECT_CREATING_CALLS),
    ("x-amz-object-lock-mode", OBJECT_CREATING_CALLS),
    ("x-amz-object-lock-retain-until-date", OBJECT_CREATING_CALLS),
    ("x-amz-object-lock-legal-hold", OBJECT_CREATING_CALLS),
    ("x-amz-bucket-object-lock-enabled", &[Call::CreateBucket]),
    ("x-amz-object-ownership", &[Call::CreateBucket]),
    ("x-amz-if-match-last-modified-time", &[Call::DeleteObject]),
    ("x-amz-if-match-size", &[Call::DeleteObject]),
];

const OBJECT_CREATING_CALLS: &[Call] =
    &[Call::PutObject, Call::PostObject, Call::CopyObject, Call::CreateMultipartUpload];

/// Headers that writes accept only with the listed values, ignoring case. These values request behaviour that Bulkhead
/// already has. Reads ignore these headers, to which `mc` gives other values.
const HEADERS_WITH_ALLOWED_VALUES: &[(&str, &[&str])] = &[
    ("x-amz-bucket-namespace", &["global"]),
    ("x-amz-bucket-object-lock-enabled", &["true", "false"]),
    ("x-amz-tagging-directive", &["COPY", "REPLACE"]),
    ("x-amz-metadata-directive", &["COPY", "REPLACE"]),
];

/// Asks MinIO to extract the uploaded tar file instead of storing it.
const SNOWBALL_HEADER: &str = "x-amz-meta-snowball-auto-extract";

/// Headers that nearly every request has, and that need no check.
const COMMON_HEADERS: &[&str] = &["x-amz-checksum-mode", "x-amz-content-sha256", "x-amz-date", "x-amz-security-token"];

/// Checks the headers of a call. `owner_of` returns the owner of a bucket.
///
/// # Errors
/// Fails with an S3 error that identifies the header.
pub fn check(call: Call, head: &RequestHead, owner_of: impl Fn(&str) -> Option<AccountId>) -> Result<(), Error> {
    if head.headers.keys().any(|name| name.as_str().starts_with("x-amz-") && !COMMON_HEADERS.contains(&name.as_str())) {
        check_amz_headers(call, head, owner_of)?;
    }
    check_conditional_headers(call, head)
}

/// Checks the headers whose names begin with `x-amz-`.
fn check_amz_headers(
    call: Call,
    head: &RequestHead,
    owner_of: impl Fn(&str) -> Option<AccountId>,
) -> Result<(), Error> {
    let is_unsupported = |name: &str| {
        UNSUPPORTED_HEADERS
            .iter()
            .any(|pattern| name == *pattern || (pattern.ends_with('-') && name.starts_with(pattern)))
    };

    if let Some(name) = head.headers.keys().map(|name| name.as_str()).find(|name| is_unsupported(name)) {
        return Err(Error::new(Code::NotImplemented, format!("The header {name} is not implemented.")));
    }

    if head.headers.get_all(SNOWBALL_HEADER).iter().any(|value| !value.as_bytes().eq_ignore_ascii_case(b"false")) {
        let message = format!(
            "Snowball uploads ({SNOWBALL_HEADER}) are not implemented, and nothing was stored. Upload the objects \
             individually. In a job of `mc batch`, disable snowball."
        );
        return Err(Error::new(Code::NotImplemented, message));
    }

    encryption::check_header_names(call, head)?;
    for (name, calls) in CALL_SPECIFIC_HEADERS {
        if call.class().is_mutation() && !calls.contains(&call) && head.headers.contains_key(*name) {
            let message = format!("The header {name} is not implemented for {}.", call.name());
            return Err(Error::new(Code::NotImplemented, message));
        }
    }

    for (name, allowed) in HEADERS_WITH_ALLOWED_VALUES {
        if call.class().is_mutation()
            && let Some(value) = head.header_text(name)?
            && !allowed.iter().any(|allowed| allowed.eq_ignore_ascii_case(value))
        {
            let message = format!("The header {name} is implemented for {} only.", allowed.join(", "));
            return Err(Error::new(Code::NotImplemented, message));
        }
    }

    storage_class(head)?;
    let source_bucket = head
        .header_text("x-amz-copy-source")?
        .and_then(|copy_source| parse_copy_source_header(copy_source).ok())
        .map(|(bucket, ..)| bucket);

    for (name, bucket) in [
        ("x-amz-expected-bucket-owner", head.address.bucket.as_ref()),
        ("x-amz-source-expected-bucket-owner", source_bucket.as_ref()),
    ] {
        if let (Some(expected), Some(bucket)) = (head.header_text(name)?, bucket)
            && owner_of(bucket).is_some_and(|owner| owner.to_string() != expected)
        {
            return Err(Code::AccessDenied.into());
        }
    }

    Ok(())
}

/// Rejects conditional headers that a write would not evaluate, so that they are never silently ignored.
fn check_conditional_headers(call: Call, head: &RequestHead) -> Result<(), Error> {
    if !call.class().is_mutation() {
        return Ok(());
    }

    let evaluated_headers: &[&str] = match call {
        Call::PutObject | Call::CompleteMultipartUpload | Call::CopyObject => &["if-match", "if-none-match"],
        Call::PutObjects | Call::CopyObjects => &["if-none-match"],
        Call::DeleteObject => &["if-match"],
        _ => &[],
    };

    let not_implemented = |feature: String| {
        let message = format!("A header you provided implies functionality that is not implemented: {feature}");
        Err(Error::new(Code::NotImplemented, message))
    };

    for name in ["if-match", "if-none-match", "if-modified-since", "if-unmodified-since"] {
        if head.headers.contains_key(name) && !evaluated_headers.contains(&name) {
            return not_implemented(format!("{name} on {}.", call.name()));
        }
    }

    match head.header_text("if-none-match")? {
        None | Some("*") => Ok(()),
        Some(_) => not_implemented("If-None-Match supports only the value * on writes.".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::tests::test_head;

    fn error_code(call: Call, name: &str, value: &str) -> Option<Code> {
        let owner = AccountId::new(AccountId::FIRST).ok();
        check(call, &test_head("PUT", "/b/k", &[(name, value)]), |_| owner).err().map(|error| error.code)
    }

    #[test]
    fn unimplemented_header_is_rejected() {
        for (name, value, expected) in [
            ("x-amz-server-side-encryption-other", "a", Code::NotImplemented),
            ("x-amz-copy-source-server-side-encryption-customer-key", "a", Code::InvalidArgument),
            ("x-amz-object-ownership", "BucketOwnerPreferred", Code::NotImplemented),
            ("x-amz-bucket-namespace", "account-regional", Code::NotImplemented),
            ("x-amz-storage-class", "EXPRESS_ONEZONE", Code::InvalidStorageClass),
            ("x-amz-bucket-object-lock-enabled", "true", Code::NotImplemented),
            ("x-amz-if-match-size", "5", Code::NotImplemented),
            ("x-amz-object-lock-event-hold", "ON", Code::NotImplemented),
            ("x-amz-object-lock-event-hold-duration-days", "5", Code::NotImplemented),
            ("x-amz-write-offset-bytes", "5", Code::NotImplemented),
            ("x-amz-expected-bucket-owner", "123456789012", Code::AccessDenied),
            ("if-none-match", "\"abc\"", Code::NotImplemented),
            ("if-unmodified-since", "Wed, 21 Oct 2015 07:28:00 GMT", Code::NotImplemented),
        ] {
            assert_eq!(error_code(Call::PutObject, name, value), Some(expected), "{name}");
        }
    }

    #[test]
    fn supported_header_values_are_accepted_in_any_case() {
        for (name, value) in [
            ("x-amz-storage-class", "standard"),
            ("x-amz-metadata-directive", "copy"),
            ("x-amz-tagging", "a=b"),
            ("x-amz-object-lock-mode", "GOVERNANCE"),
            ("x-amz-bypass-governance-retention", "true"),
            ("x-amz-checksum-mode", "enabled"),
            ("if-none-match", "*"),
            ("if-match", "\"abc\""),
        ] {
            assert_eq!(error_code(Call::PutObject, name, value), None, "{name}");
        }
    }

    #[test]
    fn snowball_upload_is_rejected_in_every_call_that_creates_an_object() {
        for call in OBJECT_CREATING_CALLS {
            assert_eq!(error_code(*call, SNOWBALL_HEADER, "true"), Some(Code::NotImplemented), "{}", call.name());
            assert_eq!(error_code(*call, SNOWBALL_HEADER, "false"), None, "{}", call.name());
        }
    }

    #[test]
    fn unevaluated_write_condition_is_rejected() {
        for call in [Call::UploadPart, Call::CreateMultipartUpload, Call::DeleteObjects, Call::CreateBucket] {
            assert_eq!(error_code(call, "if-match", "\"a\""), Some(Code::NotImplemented), "{}", call.name());
        }
        assert_eq!(error_code(Call::DeleteObject, "if-none-match", "*"), Some(Code::NotImplemented));
        assert_eq!(error_code(Call::UploadPart, "x-amz-tagging", "a=b"), Some(Code::NotImplemented));
        assert_eq!(error_code(Call::DeleteObject, "x-amz-if-match-size", "5"), None);
        assert_eq!(error_code(Call::GetObject, "if-modified-since", "x"), None);
    }
}
