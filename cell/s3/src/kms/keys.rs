//! The actions that create, describe and list keys, and change their state.

use super::{
    Outcome, date, nothing,
    request::{Request, need},
};
use bulkhead_cell_index::named_key::{KeyState, NamedKey};
use bulkhead_cell_ops::kms::{Keys, KmsError, NewKey};
use serde_json::{Value, json};

/// The only kind of key, its only use, and the only source of its secret.
const SPEC: &str = "SYMMETRIC_DEFAULT";
const USAGE: &str = "ENCRYPT_DECRYPT";
const ORIGIN: &str = "AWS_KMS";

pub fn create(request: &Request, keys: &mut Keys<'_, '_>) -> Outcome {
    for (name, value, allowed) in [
        ("KeySpec", request.key_spec.as_deref(), SPEC),
        ("CustomerMasterKeySpec", request.customer_master_key_spec.as_deref(), SPEC),
        ("KeyUsage", request.key_usage.as_deref(), USAGE),
        ("Origin", request.origin.as_deref(), ORIGIN),
        ("MultiRegion", (request.multi_region == Some(true)).then_some("true"), "false"),
    ] {
        if let Some(value) = value.filter(|value| *value != allowed) {
            return Err(KmsError::Unsupported(format!("{name} {value} is not implemented. Use {allowed}.")).into());
        }
    }
    let key = keys.create(NewKey {
        description: request.description.as_deref().unwrap_or_default(),
        policy: request.policy.as_deref(),
        may_lock_out: request.may_lock_out(),
        tags: request.tags().unwrap_or_default(),
    })?;
    Ok(metadata(keys, &key))
}

pub fn describe(request: &Request, keys: &mut Keys<'_, '_>) -> Outcome {
    Ok(metadata(keys, &keys.key_by_any_name(request.key()?)?))
}

pub fn list(request: &Request, keys: &mut Keys<'_, '_>) -> Outcome {
    let entries =
        keys.ids()?.into_iter().map(|id| (id.to_string(), json!({ "KeyId": id.to_string(), "KeyArn": keys.arn(id) })));
    request.page("Keys", entries.collect())
}

pub fn update_description(request: &Request, keys: &mut Keys<'_, '_>) -> Outcome {
    keys.set_description(request.key()?, need("Description", request.description.as_deref())?).map(nothing)
}

pub fn enable(request: &Request, keys: &mut Keys<'_, '_>) -> Outcome {
    keys.set_enabled(request.key()?, true).map(nothing)
}

pub fn disable(request: &Request, keys: &mut Keys<'_, '_>) -> Outcome {
    keys.set_enabled(request.key()?, false).map(nothing)
}

pub fn schedule_deletion(request: &Request, keys: &mut Keys<'_, '_>) -> Outcome {
    let key = keys.schedule_deletion(request.key()?, request.pending_window_in_days)?;
    let mut answer = json!({ "KeyId": keys.arn(key.id), "KeyState": state_name(key.state) });
    if let KeyState::PendingDeletion(deletion) = key.state {
        answer["DeletionDate"] = date(deletion.at);
        answer["PendingWindowInDays"] = deletion.days.into();
    }
    Ok(answer)
}

pub fn cancel_deletion(request: &Request, keys: &mut Keys<'_, '_>) -> Outcome {
    let key = keys.cancel_deletion(request.key()?)?;
    Ok(json!({ "KeyId": keys.arn(key.id) }))
}

fn metadata(keys: &Keys<'_, '_>, key: &NamedKey) -> Value {
    let mut metadata = json!({
        "AWSAccountId": keys.account().to_string(),
        "KeyId": key.id.to_string(),
        "Arn": keys.arn(key.id),
        "CreationDate": date(key.created),
        "Description": key.description,
        "Enabled": key.state == KeyState::Enabled,
        "KeyState": state_name(key.state),
        "KeyManager": if keys.is_managed(key.id) { "AWS" } else { "CUSTOMER" },
        "KeySpec": SPEC,
        "CustomerMasterKeySpec": SPEC,
        "EncryptionAlgorithms": [SPEC],
        "KeyUsage": USAGE,
        "Origin": ORIGIN,
        "MultiRegion": false,
    });
    if let KeyState::PendingDeletion(deletion) = key.state {
        metadata["DeletionDate"] = date(deletion.due());
    }
    json!({ "KeyMetadata": metadata })
}

fn state_name(state: KeyState) -> &'static str {
    match state {
        KeyState::Enabled => "Enabled",
        KeyState::Disabled => "Disabled",
        KeyState::PendingDeletion(_) => "PendingDeletion",
    }
}
