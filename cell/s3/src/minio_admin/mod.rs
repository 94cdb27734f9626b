//! MinIO's admin API, which `mc admin` and `mc quota` use. Its requests are signed for the service `s3`, and apply to
//! the signer's own account. Errors are JSON.
//!
//! [`bulkhead_s3::minio`] explains how these requests are told apart from those for a bucket named `minio`.

mod call;
mod crypto;
mod info;
mod policies;
mod quota;
mod service_accounts;
mod users;

use super::{
    S3Api,
    audit::AffectedResources,
    context::RequestContext,
    error::{Code, Error},
    reply::{Reply, ReplyContent},
};
use bulkhead_cell_limits::journals::LOGGED_TEXT_CHARACTERS_MAX;
use bulkhead_cell_ops::{Caller, OpError};
use bulkhead_s3::{
    BucketAndKey, Query,
    minio::{MinioPath, RESERVED_BUCKET, is_admin_client},
};
use bytes::Bytes;
use call::AdminCall;
use http::{Method, StatusCode, header};
use serde_json::Value;
use std::sync::Arc;

/// The query parameters that identify the changed resource. None of them is secret.
const RESOURCE_PARAMETERS: [&str; 8] =
    ["accessKey", "bucket", "group", "name", "policyName", "status", "user", "userOrGroup"];

impl S3Api {
    /// Marks a request for one of MinIO's APIs, and clears its address.
    pub(super) async fn recognise_minio_admin(&self, cx: &mut RequestContext) -> Result<(), Error> {
        let is_api_path = MinioPath::parse(cx.head.uri.path(), &cx.head.query) == Some(MinioPath::Api);
        // The source side of a copy has the path of the target, whose bucket is in another cell.
        if !is_api_path || cx.head.is_for_website() || cx.cross_cell_copy_side.is_some() {
            return Ok(());
        }

        if !is_admin_client(&cx.head.headers) && (cx.head.bucket_is_in_host || self.has_reserved_bucket(cx).await?) {
            return Ok(());
        }

        let head = cx.head_mut()?;
        head.address = BucketAndKey::default();
        head.bucket_is_in_host = false;
        head.is_minio_admin = true;
        Ok(())
    }

    async fn has_reserved_bucket(&self, cx: &RequestContext) -> Result<bool, OpError> {
        let view = self.node.index.linearizable_view(cx.deadline).await?;
        Ok(view.bucket(RESERVED_BUCKET)?.is_some())
    }
}

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    // A URL that was presigned for an object covers neither the body nor the user agent, so its holder could otherwise
    // make calls with the signer's permissions.
    if !cx.head.headers.contains_key(header::AUTHORIZATION) {
        let message = "MinIO's admin API requires Signature Version 4 in the Authorization header.";
        return Err(Error::new(Code::AccessDenied, message));
    }

    let head = Arc::clone(&cx.head);
    let Some(name) = call_name(head.uri.path()) else {
        let message = "Bulkhead does not implement MinIO's KMS and metrics APIs. Use the AWS KMS API for keys. \
            Operators find metrics at /metrics on the admin ports.";
        return Err(Error::new(Code::NotImplemented, message));
    };

    if head.method != Method::GET {
        cx.affected_resources = affected_resources(name, &head.query);
    }

    let caller = cx.caller()?;
    let body = cx.buffered_body.clone();
    dispatch(cx, &caller, &head.method, name, &head.query, &body).await
}

/// Executes a call of an authenticated caller. Each call must check the caller's permissions itself.
async fn dispatch(
    cx: &mut RequestContext,
    caller: &Caller,
    method: &Method,
    name: &str,
    query: &Query,
    body: &Bytes,
) -> Result<Reply, Error> {
    match (method.as_str(), name) {
        ("GET", "info") => info::run(cx, caller).await,
        ("PUT", "set-bucket-quota") => quota::set(cx, caller, query, body).await,
        ("GET", "get-bucket-quota") => quota::get(cx, caller, query).await,
        _ => {
            let call = AdminCall { cx, caller, query, body };
            let reply = Box::pin(dispatch_identity_call(&call, method, name)).await?;
            // A setup script uses a new permission in its next command.
            if *method != Method::GET {
                cx.api.access_keys.forget_account(caller.account);
            }
            Ok(reply)
        }
    }
}

async fn dispatch_identity_call(call: &AdminCall<'_>, method: &Method, name: &str) -> Result<Reply, Error> {
    match (method.as_str(), name) {
        ("PUT", "add-user") => users::add(call).await,
        ("PUT", "set-user-status") => users::set_status(call).await,
        ("DELETE", "remove-user") => users::remove(call).await,
        ("GET", "user-info") => users::info(call).await,
        ("GET", "list-users") => users::list(call).await,
        ("GET", "group") => users::group_info(call).await,
        ("PUT", "add-service-account") => service_accounts::add(call).await,
        ("POST", "update-service-account") => service_accounts::update(call).await,
        ("DELETE", "delete-service-account") => service_accounts::remove(call).await,
        ("GET", "info-service-account") => service_accounts::info(call).await,
        ("GET", "list-service-accounts") => service_accounts::list(call).await,
        ("PUT", "add-canned-policy") => policies::create(call).await,
        ("DELETE", "remove-canned-policy") => policies::remove(call).await,
        ("GET", "info-canned-policy") => policies::info(call).await,
        ("GET", "list-canned-policies") => policies::list(call).await,
        ("POST", "idp/builtin/policy/attach") => policies::set_attached(call, true).await,
        ("POST", "idp/builtin/policy/detach") => policies::set_attached(call, false).await,
        ("GET", "idp/builtin/policy-entities") => policies::entities(call).await,
        _ => Err(not_implemented(method, name)),
    }
}

/// Returns the rest of the path after the API's version, such as `add-user` in `/minio/admin/v3/add-user`. All versions
/// have the same calls.
fn call_name(path: &str) -> Option<&str> {
    let rest = path.strip_prefix("/minio/admin/")?;
    Some(rest.split_once('/').map_or(rest, |(_version, name)| name))
}

/// Returns the error for an unknown call. Clients do not retry its status, `501`.
fn not_implemented(method: &Method, name: &str) -> Error {
    let message = format!(
        "Bulkhead does not implement the call {method} {name} of MinIO's admin API, and has changed nothing. Use the \
         AWS IAM API or the bulkhead command instead."
    );
    Error::new(Code::NotImplemented, message)
}

fn affected_resources(name: &str, query: &Query) -> AffectedResources {
    let resource_names: Vec<_> =
        RESOURCE_PARAMETERS.iter().filter_map(|key| Some(format!("{key}={}", query.get(key)?))).collect();
    AffectedResources::NamedResources {
        action: format!("MinioAdmin:{name}"),
        resource_names: resource_names.join(" ").chars().take(LOGGED_TEXT_CHARACTERS_MAX).collect(),
    }
}

/// Formats an error for MinIO's admin clients.
pub fn error_reply(error: Error, request_id: &str) -> Reply {
    let fields = [("Code", error.code.name()), ("Message", &*error.message), ("RequestId", request_id)];
    let mut reply = json_reply(error.code.status(), &Value::from_iter(fields));
    reply.headers.extend(error.headers);
    reply
}

fn json_reply(status: StatusCode, document: &Value) -> Reply {
    let reply = Reply { content: ReplyContent::Buffered(document.to_string().into()), ..Reply::empty(status) };
    reply.with_header(header::CONTENT_TYPE, "application/json")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn call_name_is_the_same_in_every_version() {
        for (path, expected) in [
            ("/minio/admin/v3/add-user", Some("add-user")),
            ("/minio/admin/v4/idp/builtin/policy/attach", Some("idp/builtin/policy/attach")),
            ("/minio/kms/v1/key/list", None),
        ] {
            assert_eq!(call_name(path), expected, "{path}");
        }
    }

    #[test]
    fn refusal_is_json_with_status_501() {
        let reply = error_reply(not_implemented(&Method::PUT, "set-config-kv"), "AB");
        let ReplyContent::Buffered(body) = &reply.content else { panic!("an error response must be buffered") };
        let document: Value = serde_json::from_slice(body).expect("JSON");

        assert_eq!((reply.status.as_u16(), document["Code"].as_str()), (501, Some("NotImplemented")));
        assert!(document["Message"].as_str().is_some_and(|message| message.contains("PUT set-config-kv")));
    }

    #[test]
    fn audit_record_has_only_parameters_that_are_not_secret() {
        let resources = affected_resources("add-user", &Query::parse("secretKey=hidden&accessKey=bob"));
        let AffectedResources::NamedResources { action, resource_names } = resources else { panic!("named resources") };

        assert_eq!((action.as_str(), resource_names.as_str()), ("MinioAdmin:add-user", "accessKey=bob"));
    }
}
