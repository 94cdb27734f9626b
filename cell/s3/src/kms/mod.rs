//! The KMS protocol. A header specifies the action, and requests, responses and errors are JSON.
//!
//! The table of actions is in [`bulkhead_s3::kms`]. Requests are signed for the service `kms` and apply to the signer's
//! own account. The other files translate between JSON and [`bulkhead_cell_ops::kms`].

#![expect(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]

mod aliases;
mod keys;
mod request;
mod settings;

use super::{
    audit::AffectedResources,
    context::RequestContext,
    error::{Code, Error},
    reply::{Reply, ReplyContent},
};
use bulkhead_cell_limits::journals::LOGGED_TEXT_CHARACTERS_MAX;
use bulkhead_cell_ops::{
    OpError,
    kms::{KeyEditor, edit_keys},
};
use bulkhead_model::Timestamp;
use bulkhead_policy::{ConditionValueList, Key, TagOwner};
use bulkhead_s3::kms::{self, CONTENT_TYPE, REQUEST_ID_HEADER, TARGET_HEADER, TARGET_PREFIX};
use http::{HeaderName, StatusCode, header};
use request::Request;
use serde_json::{Value, json};

/// The JSON body of a response, or an error.
type ActionResult = Result<Value, OpError>;

struct Action {
    name: &'static str,
    /// The action's name in IAM and key policies, such as `kms:CreateKey`.
    permission: &'static str,
    parameters: &'static [&'static str],
    run: fn(&Request, &mut KeyEditor<'_, '_>) -> ActionResult,
}

macro_rules! rows {
    (implemented { $($name:ident: [$($parameter:ident)+] => $file:ident::$run:ident;)+ } unimplemented $others:tt) => {
        static ACTIONS: &[Action] = &[$(Action {
            name: stringify!($name),
            permission: concat!("kms:", stringify!($name)),
            parameters: &[$(stringify!($parameter)),+],
            run: $file::$run,
        }),+];
    };
}

bulkhead_s3::kms_actions!(rows);

/// Executes the action that the request specifies.
pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    let action = Action::find(cx.head.header_text(TARGET_HEADER)?.unwrap_or_default())?;
    let request = Request::parse(action, &cx.buffered_body)?;
    cx.affected_resources = action.affected_resources(&request, None);
    let request_tag_values =
        ConditionValueList::default().with_tags(TagOwner::Request, &request.tags().unwrap_or_default());
    let caller =
        cx.caller()?.with_condition_values(request_tag_values.with(&Key::TagKeys, request.tag_keys.iter().flatten()));
    let result = edit_keys(cx.node(), &caller, action.permission, |editor| (action.run)(&request, editor)).await?;
    cx.affected_resources = action.affected_resources(&request, result["KeyMetadata"]["KeyId"].as_str());
    Ok(json_reply(StatusCode::OK, &result, &cx.request_id.to_string()))
}

/// Formats an error for KMS clients, which identify an error by its name. `409` becomes `400`, as in KMS. Other
/// statuses are preserved, because routers use them to decide whether to retry.
pub fn error_reply(error: Error, request_id: &str) -> Reply {
    let status =
        if error.code.status() == StatusCode::CONFLICT { StatusCode::BAD_REQUEST } else { error.code.status() };
    let name = kms::error_name(error.code.name());
    let mut reply = json_reply(status, &json!({ "__type": name, "message": error.message }), request_id);
    reply.headers.extend(error.headers);
    reply
}

fn json_reply(status: StatusCode, content: &Value, request_id: &str) -> Reply {
    let reply = Reply { content: ReplyContent::Buffered(content.to_string().into()), ..Reply::empty(status) };
    reply
        .with_header(header::CONTENT_TYPE, CONTENT_TYPE)
        .with_header(HeaderName::from_static(REQUEST_ID_HEADER), request_id)
}

impl Action {
    fn find(target: &str) -> Result<&'static Self, Error> {
        let name = target.strip_prefix(TARGET_PREFIX).unwrap_or_default();
        if let Some(action) = ACTIONS.iter().find(|action| action.name == name) {
            return Ok(action);
        }

        let supported = ACTIONS.iter().map(|action| action.name).collect::<Vec<_>>().join(", ");
        Err(if kms::ACTIONS.iter().any(|action| action.name() == name) {
            Error::new(
                Code::UnsupportedOperationException,
                format!("The action {name} is not implemented. Supported actions: {supported}."),
            )
        } else {
            let message = format!(
                "Unknown action {target:?}. X-Amz-Target must be {TARGET_PREFIX} followed by one of {supported}."
            );
            Error::new(Code::UnknownOperationException, message)
        })
    }

    /// Describes the key or alias that the request changes, for the node's audit journal. `created_key_id` is the id of
    /// a newly created key.
    fn affected_resources(&self, request: &Request, created_key_id: Option<&str>) -> AffectedResources {
        if ["Describe", "Get", "List"].iter().any(|verb| self.name.starts_with(verb)) {
            return AffectedResources::BucketOrObjectInUrl;
        }

        let names = [
            ("KeyId", request.key_id.as_deref().or(created_key_id)),
            ("AliasName", request.alias_name.as_deref()),
            ("TargetKeyId", request.target_key_id.as_deref()),
        ];

        let names: Vec<_> = names.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", value?))).collect();
        AffectedResources::NamedResources {
            action: self.name.into(),
            resource_names: names.join(" ").chars().take(LOGGED_TEXT_CHARACTERS_MAX).collect(),
        }
    }
}

/// Returns the response body of an action that has no result.
fn empty_result((): ()) -> Value {
    json!({})
}

/// Converts a time to the KMS format: seconds since 1970.
fn json_timestamp(time: Timestamp) -> Value {
    time.unix_seconds().into()
}

/// Fuzz target. The first line of the input is the name of an action, and the rest is the request body.
#[cfg(any(test, fuzzing))]
pub fn fuzz(input: &[u8]) {
    use bulkhead_cell_ops::kms::key_reference::{KeyReference, check_alias};
    let mut parts = input.splitn(2, |byte| *byte == b'\n');
    let Ok(action) = Action::find(&String::from_utf8_lossy(parts.next().unwrap_or_default())) else { return };
    let Ok(request) = Request::parse(action, parts.next().unwrap_or_default()) else { return };
    let _ = (action.affected_resources(&request, None), request.tags(), request.alias_name.as_deref().map(check_alias));
    let _ =
        request.required_key_id().map(|name| KeyReference::parse(name, "us-east-1", bulkhead_model::AccountId::PROBE));
    if let Ok(page) = request.paginate("Names", ["a", "b", "c"].map(|name| (name.to_owned(), name.into())).into()) {
        assert_eq!(page["Truncated"] == true, page["NextMarker"].is_string());
    }
}
