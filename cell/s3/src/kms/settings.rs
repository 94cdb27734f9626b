//! The actions on the rotation, the policy and the tags of a key.

use super::{
    Outcome, date, nothing,
    request::{Request, need},
};
use bulkhead_cell_index::named_key::KeyState;
use bulkhead_cell_ops::kms::{Keys, KmsError};
use serde_json::json;

/// The name of a key's only policy.
const POLICY_NAME: &str = "default";

pub fn enable_rotation(request: &Request, keys: &mut Keys<'_, '_>) -> Outcome {
    keys.enable_rotation(request.key()?, request.rotation_period_in_days).map(nothing)
}

pub fn disable_rotation(request: &Request, keys: &mut Keys<'_, '_>) -> Outcome {
    keys.disable_rotation(request.key()?).map(nothing)
}

/// A key that waits for its deletion shows no rotation, but keeps the setting.
pub fn rotation_status(request: &Request, keys: &mut Keys<'_, '_>) -> Outcome {
    let key = keys.key(request.key()?)?;
    let rotation = key.rotation.filter(|_| !matches!(key.state, KeyState::PendingDeletion(_)));
    let mut answer = json!({ "KeyId": keys.arn(key.id), "KeyRotationEnabled": rotation.is_some() });
    if let Some(rotation) = rotation {
        answer["RotationPeriodInDays"] = rotation.days.into();
        answer["NextRotationDate"] = date(rotation.next(keys.day));
    }
    Ok(answer)
}

pub fn rotate(request: &Request, keys: &mut Keys<'_, '_>) -> Outcome {
    let key = keys.rotate(request.key()?)?;
    Ok(json!({ "KeyId": keys.arn(key.id) }))
}

pub fn get_policy(request: &Request, keys: &mut Keys<'_, '_>) -> Outcome {
    check_policy_name(request)?;
    Ok(json!({ "Policy": keys.policy(request.key()?)?, "PolicyName": POLICY_NAME }))
}

pub fn put_policy(request: &Request, keys: &mut Keys<'_, '_>) -> Outcome {
    check_policy_name(request)?;
    keys.put_policy(request.key()?, need("Policy", request.policy.as_deref())?, request.may_lock_out()).map(nothing)
}

pub fn list_policies(request: &Request, keys: &mut Keys<'_, '_>) -> Outcome {
    keys.key(request.key()?)?;
    request.page("PolicyNames", [(POLICY_NAME.into(), POLICY_NAME.into())].into())
}

pub fn tag(request: &Request, keys: &mut Keys<'_, '_>) -> Outcome {
    keys.tag(request.key()?, need("Tags", request.tags())?).map(nothing)
}

pub fn untag(request: &Request, keys: &mut Keys<'_, '_>) -> Outcome {
    keys.untag(request.key()?, need("TagKeys", request.tag_keys.as_deref())?).map(nothing)
}

pub fn list_tags(request: &Request, keys: &mut Keys<'_, '_>) -> Outcome {
    let tags = keys.key(request.key()?)?.tags.into_iter();
    request.page("Tags", tags.map(|(key, value)| (key.clone(), json!({ "TagKey": key, "TagValue": value }))).collect())
}

fn check_policy_name(request: &Request) -> Result<(), KmsError> {
    match request.policy_name.as_deref() {
        None | Some(POLICY_NAME) => Ok(()),
        Some(other) => Err(KmsError::NotFound(format!(
            "The policy {other:?} does not exist. A key policy is always named {POLICY_NAME}."
        ))),
    }
}
