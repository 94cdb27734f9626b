//! The policy of a bucket.

use super::{
    minio_policy,
    shared::{bucket_settings, change_bucket, with_no_content_status},
};
use crate::{
    context::RequestContext,
    error::{Code, Error},
    reply::Reply,
    xml::XmlWriter,
};
use bulkhead_cell_index::command::BucketChange;
use bulkhead_cell_limits::BUCKET_POLICY_BYTES_MAX;
use bulkhead_cell_ops::{OpError, identities::IdentityError, principals, upgrade};
use bulkhead_policy::Policy;
use bulkhead_s3::{Call, minio::is_minio_client};
use http::header;

/// GetBucketPolicy.
pub async fn get(cx: &mut RequestContext) -> Result<Reply, Error> {
    let stored_policy =
        bucket_settings(cx, Call::GetBucketPolicy).await?.access.policy.ok_or(Code::NoSuchBucketPolicy)?;
    let mut policy = principals::render_policy(cx.node(), &cx.caller()?, &stored_policy).await?;
    if is_minio_client(&cx.head.headers) {
        policy = minio_policy::to_minio_form(&policy).unwrap_or(policy);
    }
    Ok(Reply::xml(policy).with_header(header::CONTENT_TYPE, "application/json"))
}

/// GetBucketPolicyStatus: whether the bucket's policy allows access to everyone.
pub async fn status(cx: &mut RequestContext) -> Result<Reply, Error> {
    let access = bucket_settings(cx, Call::GetBucketPolicyStatus).await?.access;
    let policy = access.policy.ok_or(Code::NoSuchBucketPolicy)?;
    let is_public = cx.api.policy_cache.bucket_policy(&policy, &cx.bucket())?.is_public();
    Ok(Reply::xml(XmlWriter::document("PolicyStatus", |xml| xml.value("IsPublic", is_public))))
}

/// PutBucketPolicy: validates the new policy and replaces the existing one.
pub async fn put(cx: &mut RequestContext) -> Result<Reply, Error> {
    let mut policy = parse_policy(&cx.buffered_body, &cx.bucket())?;
    // Reading the settings also checks the caller's permission. Do it first, so that the errors below cannot reveal the
    // bucket's settings to an unauthorised caller.
    let access = bucket_settings(cx, Call::PutBucketPolicy).await?.access;
    let previous_policy = access.policy.as_deref().unwrap_or_default();
    if is_minio_client(&cx.head.headers)
        && let Some(document) = minio_policy::from_minio_form(policy.document(), previous_policy)
    {
        policy = parse_policy(document.as_bytes(), &cx.bucket())?;
    }

    let stored_policy = principals::to_stored_form_with_lookup(cx.node(), &cx.caller()?, &policy, previous_policy)
        .await
        .map_err(|error| match error {
            OpError::Identity(IdentityError::MalformedPolicy(reason)) => Error::new(Code::MalformedPolicy, reason),
            other => other.into(),
        })?;

    upgrade::check_supported_by_data_format(&policy, cx.node().index.replica().format_version())?;
    if policy.is_public() && access.public_access_block.is_some_and(|block| block.block_public_policy) {
        let message = "Public policies are blocked by the bucket's BlockPublicPolicy setting. Use PutPublicAccessBlock \
            to change the setting.";
        return Err(Error::new(Code::AccessDenied, message));
    }

    cx.caller()?.charge_comparison(stored_policy.len(), previous_policy.len());
    with_no_content_status(change_bucket(cx, Call::PutBucketPolicy, BucketChange::Policy(Some(stored_policy))).await)
}

fn parse_policy(document: &[u8], bucket: &str) -> Result<Policy, Error> {
    let malformed = |reason: String| Error::new(Code::MalformedPolicy, reason);
    if document.is_empty() {
        return Err(Code::MissingRequestBodyError.into());
    }

    if document.len() > BUCKET_POLICY_BYTES_MAX {
        let message =
            format!("The policy has {} bytes, more than the {BUCKET_POLICY_BYTES_MAX} allowed.", document.len());
        return Err(malformed(message));
    }

    let text = std::str::from_utf8(document).map_err(|_| malformed("The policy is not UTF-8.".into()))?;
    Policy::for_bucket(text, bucket).map_err(|error| malformed(format!("The policy is not valid: {error}.")))
}

/// DeleteBucketPolicy.
pub async fn delete(cx: &mut RequestContext) -> Result<Reply, Error> {
    with_no_content_status(change_bucket(cx, Call::DeleteBucketPolicy, BucketChange::Policy(None)).await)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_policy_is_rejected_with_reason() {
        let policy = |action: &str, resource: &str| {
            format!(
                r#"{{"Statement":{{"Effect":"Allow","Principal":"*","Action":"{action}","Resource":"arn:aws:s3:::{resource}"}}}}"#
            )
        };

        assert!(parse_policy(policy("s3:GetObject", "b/*").as_bytes(), "b").is_ok());
        for (document, code, expected_text) in [
            (String::new(), Code::MissingRequestBodyError, ""),
            ("x".repeat(BUCKET_POLICY_BYTES_MAX + 1), Code::MalformedPolicy, "bytes"),
            ("{}".into(), Code::MalformedPolicy, "Statement"),
            (policy("s3:GetObjects", "b/*"), Code::MalformedPolicy, "s3:GetObjects"),
            (policy("s3:GetObject", "other/*"), Code::MalformedPolicy, "other"),
            (policy("s3:GetObject", "b"), Code::MalformedPolicy, "does not apply to any Resource"),
        ] {
            let error = parse_policy(document.as_bytes(), "b").expect_err(expected_text);
            assert!(error.code == code && error.message.contains(expected_text), "{error:?}");
        }
    }
}
