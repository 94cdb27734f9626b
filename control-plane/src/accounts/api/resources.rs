//! `/v1/accounts/{account}/resources`: reads and changes an account's buckets and its users' policies, for `bulkhead
//! apply`. The cell applies the rules of the S3 and IAM APIs.

use super::{identities::record_audit_entry, root_session::RootSession};
use crate::{
    context::Context,
    http::{
        error::{ApiResult, HttpError},
        extract::JsonBody,
    },
    s3::{QUERY_ENCODE_SET, Request, responses},
};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_api::endpoints::accounts::{
    AccountResources, BucketSettings, DefaultRetention, DefaultRetentionMode, ResourceChange, ResourceSelection,
    SELECTED_RESOURCES_MAX,
};
use bulkhead_model::api::{import::BucketImport, usage::BucketQuota};
use bytes::Bytes;
use http::{Method, StatusCode};
use percent_encoding::{percent_decode_str, utf8_percent_encode};
use std::collections::BTreeMap;

pub async fn read(
    State(cx): State<Context>,
    Path(account): Path<String>,
    JsonBody(selection): JsonBody<ResourceSelection>,
) -> ApiResult<AccountResources> {
    if selection.buckets.len().max(selection.users.len()) > SELECTED_RESOURCES_MAX {
        return Err(HttpError::bad_request(format!("select at most {SELECTED_RESOURCES_MAX} buckets and users each")));
    }

    let mut session = RootSession::open(&cx, &account).await?;
    let queued_messages = match selection.check_empty {
        true => cx.cell_admin.queued_message_count(&session.cell, session.account).await?,
        false => None,
    };
    Ok(Json(AccountResources { queued_messages, ..read_selected(&mut session, selection).await? }))
}

pub async fn change(
    State(cx): State<Context>,
    Path(account): Path<String>,
    JsonBody(change): JsonBody<ResourceChange>,
) -> Result<StatusCode, HttpError> {
    let (action, target, request) = build_request(change);
    let mut session = RootSession::open(&cx, &account).await?;
    let target = format!("{target} of account {}", session.account);

    let already_done_code = if action == "DeleteBucket" { "NoSuchBucket" } else { "BucketAlreadyOwnedByYou" };
    session.send(&request, &[already_done_code]).await?;
    record_audit_entry(&cx, action, target).await;
    Ok(StatusCode::NO_CONTENT)
}

/// Returns the action and the target for the audit log, and the request that makes the change.
fn build_request(change: ResourceChange) -> (&'static str, String, Request) {
    let (action, bucket, parameter, body) = match change {
        ResourceChange::SetUserPolicy { user, name, policy } => {
            let parameters =
                [("UserName", user.as_str()), ("PolicyName", name.as_str()), ("PolicyDocument", policy.as_str())];
            let request = iam_request("PutUserPolicy", &parameters);
            return ("PutUserPolicy", format!("policy {name} of user {user}"), request);
        }
        ResourceChange::DeleteUserPolicy { user, name } => {
            let request = iam_request("DeleteUserPolicy", &[("UserName", &user), ("PolicyName", &name)]);
            return ("DeleteUserPolicy", format!("policy {name} of user {user}"), request);
        }
        ResourceChange::CreateBucket { bucket, object_lock } => {
            let request = Request::new(Method::PUT, &bucket, "");
            let request =
                if object_lock { request.header("x-amz-bucket-object-lock-enabled", "true") } else { request };
            return ("CreateBucket", format!("bucket {bucket}"), request);
        }
        ResourceChange::DeleteBucket { bucket } => {
            return ("DeleteBucket", format!("bucket {bucket}"), Request::new(Method::DELETE, &bucket, ""));
        }
        ResourceChange::SetVersioning { bucket, enabled } => {
            let status = if enabled { "Enabled" } else { "Suspended" };
            let body = format!("<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>");
            ("PutBucketVersioning", bucket, "versioning", body)
        }
        ResourceChange::SetObjectLock { bucket, retention } => {
            ("PutObjectLockConfiguration", bucket, "object-lock", format_object_lock(retention))
        }
        ResourceChange::SetBucketQuota { bucket, quota } => {
            ("PutBucketQuota", bucket, "bucket-quota", format_quota(quota))
        }
        ResourceChange::DeleteBucketPolicy { bucket } => {
            let request = Request::new(Method::DELETE, &bucket, "").query("policy", "");
            return ("DeleteBucketPolicy", format!("bucket {bucket}"), request);
        }
        ResourceChange::SetBucketPolicy { bucket, policy } => ("PutBucketPolicy", bucket, "policy", policy),
    };

    (action, format!("bucket {bucket}"), Request::new(Method::PUT, &bucket, "").query(parameter, "").body(body))
}

/// Cells accept IAM actions in requests that are signed for STS.
fn iam_request(action: &str, parameters: &[(&str, &str)]) -> Request {
    let mut form = format!("Action={action}");
    for (name, value) in parameters {
        form.push_str(&format!("&{name}={}", utf8_percent_encode(value, QUERY_ENCODE_SET)));
    }
    Request::sts("").body(form)
}

fn format_object_lock(retention: Option<DefaultRetention>) -> String {
    let rule = retention.map_or_else(String::new, |retention| {
        let mode = match retention.mode {
            DefaultRetentionMode::Governance => "GOVERNANCE",
            DefaultRetentionMode::Compliance => "COMPLIANCE",
        };
        let days = retention.days.map(|days| format!("<Days>{days}</Days>")).unwrap_or_default();
        let years = retention.years.map(|years| format!("<Years>{years}</Years>")).unwrap_or_default();
        format!("<Rule><DefaultRetention><Mode>{mode}</Mode>{days}{years}</DefaultRetention></Rule>")
    });
    format!("<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>{rule}</ObjectLockConfiguration>")
}

fn parse_retention(document: &str) -> Option<DefaultRetention> {
    let is_compliance = element_texts(document, "Mode").first()? == "COMPLIANCE";
    let number = |name: &str| element_texts(document, name).first().and_then(|text| text.parse::<u32>().ok());
    let mode = if is_compliance { DefaultRetentionMode::Compliance } else { DefaultRetentionMode::Governance };
    Some(DefaultRetention { mode, days: number("Days"), years: number("Years") })
}

fn format_quota(quota: BucketQuota) -> String {
    let bytes = quota.bytes.map(|bytes| format!("<Bytes>{bytes}</Bytes>")).unwrap_or_default();
    let objects = quota.objects.map(|objects| format!("<Objects>{objects}</Objects>")).unwrap_or_default();
    format!("<QuotaConfiguration>{bytes}{objects}</QuotaConfiguration>")
}

fn parse_quota(document: &str) -> BucketQuota {
    let number = |name: &str| element_texts(document, name).first().and_then(|text| text.parse::<u64>().ok());
    BucketQuota { bytes: number("Bytes"), objects: number("Objects") }
}

/// Returns the text of each element with this name. The elements that are read here contain no escaped characters.
fn element_texts(document: &str, name: &str) -> Vec<String> {
    let start_tag = format!("<{name}>");
    document.split(start_tag.as_str()).skip(1).filter_map(|rest| Some(rest.split_once('<')?.0.to_owned())).collect()
}

fn to_text(body: Bytes) -> String {
    String::from_utf8_lossy(&body).into_owned()
}

async fn read_selected(session: &mut RootSession, selection: ResourceSelection) -> Result<AccountResources, HttpError> {
    let listing = session.send(&Request::new(Method::GET, "", ""), &[]).await?.unwrap_or_default();
    let bucket_names = responses::bucket_names(&listing)
        .ok_or_else(|| HttpError::execution_failed("the cell sent an invalid list of buckets"))?;

    let mut resources = AccountResources { bucket_names, ..AccountResources::default() };
    for bucket in selection.buckets {
        if resources.bucket_names.contains(&bucket) {
            let mut settings = read_bucket(session, &bucket).await?;
            if selection.check_empty {
                settings.is_empty = Some(is_empty(session, &bucket).await?);
            }
            resources.buckets.insert(bucket, settings);
        }
    }

    for user in selection.users {
        let policies = read_user_policies(session, &user).await?;
        resources.user_policies.insert(user, policies);
    }

    Ok(resources)
}

async fn read_bucket(session: &mut RootSession, bucket: &str) -> Result<BucketSettings, HttpError> {
    let get = |parameter: &str| Request::new(Method::GET, bucket, "").query(parameter, "");
    let versioning = session.send(&get("versioning"), &[]).await?.map(to_text).unwrap_or_default();
    let object_lock = session.send(&get("object-lock"), &["ObjectLockConfigurationNotFoundError"]).await?.map(to_text);
    let policy = session.send(&get("policy"), &["NoSuchBucketPolicy"]).await?.map(to_text);
    let quota = session.send(&get("bucket-quota"), &[]).await?.map(to_text).unwrap_or_default();
    let import = session.send(&get("import-state"), &[]).await?;
    let import = import.and_then(|document| serde_json::from_slice::<BucketImport>(&document).ok());

    Ok(BucketSettings {
        versioning: element_texts(&versioning, "Status") == ["Enabled"],
        object_lock: object_lock.is_some(),
        retention: object_lock.as_deref().and_then(parse_retention),
        policy,
        quota: parse_quota(&quota),
        is_importing: import.as_ref().is_some_and(|import| import.is_open),
        import_source: import.map(|import| import.source),
        is_empty: None,
    })
}

async fn is_empty(session: &mut RootSession, bucket: &str) -> Result<bool, HttpError> {
    let request = Request::new(Method::GET, bucket, "").query("versions", "").query("max-keys", "1");
    let listing = session.send(&request, &[]).await?.map(to_text).unwrap_or_default();
    Ok(element_texts(&listing, "IsTruncated") == ["false"] && element_texts(&listing, "Key").is_empty())
}

async fn read_user_policies(session: &mut RootSession, user: &str) -> Result<BTreeMap<String, String>, HttpError> {
    let request = iam_request("ListUserPolicies", &[("UserName", user), ("MaxItems", "1000")]);
    let listing = session.send(&request, &[]).await?.map(to_text).unwrap_or_default();

    let mut policies = BTreeMap::new();
    for name in element_texts(&listing, "member") {
        let request = iam_request("GetUserPolicy", &[("UserName", user), ("PolicyName", name.as_str())]);
        let response = session.send(&request, &[]).await?.map(to_text).unwrap_or_default();
        let encoded_document = element_texts(&response, "PolicyDocument").concat();
        policies.insert(name, percent_decode_str(&encoded_document).decode_utf8_lossy().into_owned());
    }

    Ok(policies)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_retention_is_read_as_it_was_written() {
        let retention = DefaultRetention { mode: DefaultRetentionMode::Compliance, days: None, years: Some(2) };
        for retention in [None, Some(retention)] {
            assert_eq!(parse_retention(&format_object_lock(retention)), retention);
        }
    }

    #[test]
    fn quota_is_read_as_it_was_written() {
        for quota in [BucketQuota::NONE, BucketQuota { bytes: Some(1 << 40), objects: Some(0) }] {
            assert_eq!(parse_quota(&format_quota(quota)), quota);
        }
    }
}
