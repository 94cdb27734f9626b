//! The KMS actions that create, describe and list keys, and change their state.

use super::{
    ActionResult, empty_result, json_timestamp,
    request::{Request, required},
};
use bulkhead_cell_index::named_key::{KeyState, NamedKey};
use bulkhead_cell_ops::kms::{CreateKeyOptions, KeyEditor, KmsError};
use serde_json::{Value, json};

/// The only supported key spec, key usage and key material origin.
const KEY_SPEC: &str = "SYMMETRIC_DEFAULT";
const KEY_USAGE: &str = "ENCRYPT_DECRYPT";
const KEY_ORIGIN: &str = "AWS_KMS";

pub fn create(request: &Request, editor: &mut KeyEditor<'_, '_>) -> ActionResult {
    for (name, value, allowed) in [
        ("KeySpec", request.key_spec.as_deref(), KEY_SPEC),
        ("CustomerMasterKeySpec", request.customer_master_key_spec.as_deref(), KEY_SPEC),
        ("KeyUsage", request.key_usage.as_deref(), KEY_USAGE),
        ("Origin", request.origin.as_deref(), KEY_ORIGIN),
        ("MultiRegion", (request.multi_region == Some(true)).then_some("true"), "false"),
    ] {
        if let Some(value) = value.filter(|value| *value != allowed) {
            return Err(KmsError::Unsupported(format!("{name} {value} is not implemented. Use {allowed}.")).into());
        }
    }

    let key = editor.create(CreateKeyOptions {
        description: request.description.as_deref().unwrap_or_default(),
        policy: request.policy.as_deref(),
        bypasses_lockout_check: request.bypasses_lockout_check(),
        tags: request.tags().unwrap_or_default(),
    })?;

    Ok(key_metadata_response(editor, &key))
}

pub fn describe(request: &Request, editor: &mut KeyEditor<'_, '_>) -> ActionResult {
    Ok(key_metadata_response(editor, &editor.key_by_id_or_alias(request.required_key_id()?)?))
}

pub fn list(request: &Request, editor: &mut KeyEditor<'_, '_>) -> ActionResult {
    let entries = editor
        .key_ids()?
        .into_iter()
        .map(|id| (id.to_string(), json!({ "KeyId": id.to_string(), "KeyArn": editor.arn(id) })));
    request.paginate("Keys", entries.collect())
}

pub fn update_description(request: &Request, editor: &mut KeyEditor<'_, '_>) -> ActionResult {
    editor
        .set_description(request.required_key_id()?, required("Description", request.description.as_deref())?)
        .map(empty_result)
}

pub fn enable(request: &Request, editor: &mut KeyEditor<'_, '_>) -> ActionResult {
    editor.set_enabled(request.required_key_id()?, true).map(empty_result)
}

pub fn disable(request: &Request, editor: &mut KeyEditor<'_, '_>) -> ActionResult {
    editor.set_enabled(request.required_key_id()?, false).map(empty_result)
}

pub fn schedule_deletion(request: &Request, editor: &mut KeyEditor<'_, '_>) -> ActionResult {
    let key = editor.schedule_deletion(request.required_key_id()?, request.pending_window_in_days)?;
    let mut response = json!({ "KeyId": editor.arn(key.id), "KeyState": state_name(key.state) });
    if let KeyState::PendingDeletion(deletion) = key.state {
        response["DeletionDate"] = json_timestamp(deletion.waiting_period_ends_at);
        response["PendingWindowInDays"] = deletion.waiting_period_days.into();
    }
    Ok(response)
}

pub fn cancel_deletion(request: &Request, editor: &mut KeyEditor<'_, '_>) -> ActionResult {
    let key = editor.cancel_deletion(request.required_key_id()?)?;
    Ok(json!({ "KeyId": editor.arn(key.id) }))
}

fn key_metadata_response(editor: &KeyEditor<'_, '_>, key: &NamedKey) -> Value {
    let mut metadata = json!({
        "AWSAccountId": editor.account().to_string(),
        "KeyId": key.id.to_string(),
        "Arn": editor.arn(key.id),
        "CreationDate": json_timestamp(key.created_at),
        "Description": key.description,
        "Enabled": key.state == KeyState::Enabled,
        "KeyState": state_name(key.state),
        "KeyManager": if editor.is_aws_managed(key.id) { "AWS" } else { "CUSTOMER" },
        "KeySpec": KEY_SPEC,
        "CustomerMasterKeySpec": KEY_SPEC,
        "EncryptionAlgorithms": [KEY_SPEC],
        "KeyUsage": KEY_USAGE,
        "Origin": KEY_ORIGIN,
        "MultiRegion": false,
    });

    if let KeyState::PendingDeletion(deletion) = key.state {
        metadata["DeletionDate"] = json_timestamp(deletion.earliest_deletion_time());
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
