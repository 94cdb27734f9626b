//! The policy of a bucket.

use super::shared::{bucket_settings, change_bucket, no_content};
use crate::{
    answer::Answer,
    context::Context,
    error::{Code, Error},
    xml::Xml,
};
use bulkhead_cell_index::{command::BucketChange, format::FORMAT_OF_LOGGING};
use bulkhead_cell_limits::BUCKET_POLICY_BYTES_MAX;
use bulkhead_cell_ops::{OpError, identities::IdentityError, policies, principals};
use bulkhead_policy::Policy;
use bulkhead_s3::Call;
use http::header;

/// GetBucketPolicy.
pub async fn get(cx: &mut Context) -> Result<Answer, Error> {
    let stored = bucket_settings(cx, Call::GetBucketPolicy).await?.access.policy.ok_or(Code::NoSuchBucketPolicy)?;
    let policy = principals::shown(cx.cell(), &cx.caller()?, &stored).await?;
    Ok(Answer::document(policy).with(header::CONTENT_TYPE, "application/json"))
}

/// GetBucketPolicyStatus: whether the bucket's policy allows access to everyone.
pub async fn status(cx: &mut Context) -> Result<Answer, Error> {
    let access = bucket_settings(cx, Call::GetBucketPolicyStatus).await?.access;
    let policy = access.policy.ok_or(Code::NoSuchBucketPolicy)?;
    let is_public = cx.front.policies.of_bucket(&policy, &cx.bucket())?.is_public();
    Ok(Answer::document(Xml::document("PolicyStatus", |xml| xml.value("IsPublic", is_public))))
}

/// PutBucketPolicy: replaces the policy, if it is one that can be carried out.
pub async fn put(cx: &mut Context) -> Result<Answer, Error> {
    let policy = read(&cx.document, &cx.bucket())?;
    // The permission is checked before the caller learns how the bucket is set up.
    let access = bucket_settings(cx, Call::PutBucketPolicy).await?.access;
    let previous = access.policy.as_deref().unwrap_or_default();
    let stored =
        principals::stored(cx.cell(), &cx.caller()?, &policy, previous).await.map_err(|error| match error {
            OpError::Identity(IdentityError::MalformedPolicy(why)) => Error::new(Code::MalformedPolicy, why),
            other => other.into(),
        })?;
    // A node that cannot read the policy would refuse every request to the bucket.
    if policy.names_log_delivery() && cx.cell().index.replica().version() < FORMAT_OF_LOGGING {
        let message = "Policies cannot refer to the log delivery service until the current upgrade has finished.";
        return Err(Error::new(Code::ServiceUnavailable, message));
    }
    policies::check_readable(&policy, cx.cell().index.replica().version())?;
    if policy.is_public() && access.block.is_some_and(|block| block.new_policies) {
        let message = "Public policies are blocked by the bucket's BlockPublicPolicy setting. Use PutPublicAccessBlock to change the setting.";
        return Err(Error::new(Code::AccessDenied, message));
    }
    no_content(change_bucket(cx, Call::PutBucketPolicy, BucketChange::Policy(Some(stored))).await)
}

fn read(document: &[u8], bucket: &str) -> Result<Policy, Error> {
    let malformed = |why: String| Error::new(Code::MalformedPolicy, why);
    if document.is_empty() {
        return Err(Code::MissingRequestBodyError.into());
    }
    if document.len() > BUCKET_POLICY_BYTES_MAX {
        let message =
            format!("The policy has {} bytes, more than the {BUCKET_POLICY_BYTES_MAX} allowed.", document.len());
        return Err(malformed(message));
    }
    let text = std::str::from_utf8(document).map_err(|_| malformed("The policy is not UTF-8.".into()))?;
    Policy::of_bucket(text, bucket).map_err(|error| malformed(format!("The policy is not valid: {error}.")))
}

/// DeleteBucketPolicy.
pub async fn delete(cx: &mut Context) -> Result<Answer, Error> {
    no_content(change_bucket(cx, Call::DeleteBucketPolicy, BucketChange::Policy(None)).await)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_that_cannot_be_carried_out_is_refused_with_the_reason() {
        let policy = |action: &str, resource: &str| {
            format!(
                r#"{{"Statement":{{"Effect":"Allow","Principal":"*","Action":"{action}","Resource":"arn:aws:s3:::{resource}"}}}}"#
            )
        };
        assert!(read(policy("s3:GetObject", "b/*").as_bytes(), "b").is_ok());
        for (document, code, said) in [
            (String::new(), Code::MissingRequestBodyError, ""),
            ("x".repeat(BUCKET_POLICY_BYTES_MAX + 1), Code::MalformedPolicy, "bytes"),
            ("{}".into(), Code::MalformedPolicy, "Statement"),
            (policy("s3:GetObjects", "b/*"), Code::MalformedPolicy, "s3:GetObjects"),
            (policy("s3:GetObject", "other/*"), Code::MalformedPolicy, "other"),
            (policy("s3:GetObject", "b"), Code::MalformedPolicy, "does not apply to any Resource"),
        ] {
            let error = read(document.as_bytes(), "b").expect_err(said);
            assert!(error.code == code && error.message.contains(said), "{error:?}");
        }
    }
}
