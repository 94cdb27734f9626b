//! The KMS actions on the rotation, the policy and the tags of a key.

use super::{
    ActionResult, empty_result, json_timestamp,
    request::{Request, required},
};
use bulkhead_cell_index::named_key::KeyState;
use bulkhead_cell_ops::kms::{KeyEditor, KmsError};
use serde_json::json;

/// The name of a key's only policy.
const POLICY_NAME: &str = "default";

pub fn enable_rotation(request: &Request, editor: &mut KeyEditor<'_, '_>) -> ActionResult {
    editor.enable_rotation(request.required_key_id()?, request.rotation_period_in_days).map(empty_result)
}

pub fn disable_rotation(request: &Request, editor: &mut KeyEditor<'_, '_>) -> ActionResult {
    editor.disable_rotation(request.required_key_id()?).map(empty_result)
}

/// GetKeyRotationStatus. For a key that is pending deletion, rotation is reported as disabled, although the setting is
/// kept.
pub fn rotation_status(request: &Request, editor: &mut KeyEditor<'_, '_>) -> ActionResult {
    let key = editor.key(request.required_key_id()?)?;
    let rotation = key.rotation.filter(|_| !matches!(key.state, KeyState::PendingDeletion(_)));
    let mut response = json!({ "KeyId": editor.arn(key.id), "KeyRotationEnabled": rotation.is_some() });
    if let Some(rotation) = rotation {
        response["RotationPeriodInDays"] = rotation.period_days.into();
        response["NextRotationDate"] = json_timestamp(rotation.next_due_at(editor.day_length));
    }
    Ok(response)
}

pub fn rotate(request: &Request, editor: &mut KeyEditor<'_, '_>) -> ActionResult {
    let key = editor.rotate(request.required_key_id()?)?;
    Ok(json!({ "KeyId": editor.arn(key.id) }))
}

pub fn get_policy(request: &Request, editor: &mut KeyEditor<'_, '_>) -> ActionResult {
    check_policy_name(request)?;
    Ok(json!({ "Policy": editor.policy(request.required_key_id()?)?, "PolicyName": POLICY_NAME }))
}

pub fn put_policy(request: &Request, editor: &mut KeyEditor<'_, '_>) -> ActionResult {
    check_policy_name(request)?;
    editor
        .put_policy(
            request.required_key_id()?,
            required("Policy", request.policy.as_deref())?,
            request.bypasses_lockout_check(),
        )
        .map(empty_result)
}

pub fn list_policies(request: &Request, editor: &mut KeyEditor<'_, '_>) -> ActionResult {
    editor.key(request.required_key_id()?)?;
    request.paginate("PolicyNames", [(POLICY_NAME.into(), POLICY_NAME.into())].into())
}

pub fn tag(request: &Request, editor: &mut KeyEditor<'_, '_>) -> ActionResult {
    editor.tag(request.required_key_id()?, required("Tags", request.tags())?).map(empty_result)
}

pub fn untag(request: &Request, editor: &mut KeyEditor<'_, '_>) -> ActionResult {
    editor.untag(request.required_key_id()?, required("TagKeys", request.tag_keys.as_deref())?).map(empty_result)
}

pub fn list_tags(request: &Request, editor: &mut KeyEditor<'_, '_>) -> ActionResult {
    let tags = editor.key(request.required_key_id()?)?.tags.into_iter();
    request
        .paginate("Tags", tags.map(|(key, value)| (key.clone(), json!({ "TagKey": key, "TagValue": value }))).collect())
}

fn check_policy_name(request: &Request) -> Result<(), KmsError> {
    match request.policy_name.as_deref() {
        None | Some(POLICY_NAME) => Ok(()),
        Some(other) => Err(KmsError::NotFound(format!(
            "The policy {other:?} does not exist. A key policy is always named {POLICY_NAME}."
        ))),
    }
}
