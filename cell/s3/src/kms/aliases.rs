//! The KMS actions on key aliases.

use super::{
    ActionResult, empty_result, json_timestamp,
    request::{Request, required},
};
use bulkhead_cell_ops::{OpError, kms::KeyEditor};
use serde_json::json;

pub fn create(request: &Request, editor: &mut KeyEditor<'_, '_>) -> ActionResult {
    editor.create_alias(alias_name(request)?, target_key_id(request)?).map(empty_result)
}

pub fn update(request: &Request, editor: &mut KeyEditor<'_, '_>) -> ActionResult {
    editor.update_alias(alias_name(request)?, target_key_id(request)?).map(empty_result)
}

pub fn delete(request: &Request, editor: &mut KeyEditor<'_, '_>) -> ActionResult {
    editor.delete_alias(alias_name(request)?).map(empty_result)
}

pub fn list(request: &Request, editor: &mut KeyEditor<'_, '_>) -> ActionResult {
    let entries = editor.aliases(request.key_id.as_deref())?.into_iter().map(|alias| {
        let entry = json!({
            "AliasName": alias.name,
            "AliasArn": editor.alias_arn(&alias.name),
            "TargetKeyId": alias.key_id.to_string(),
            "CreationDate": json_timestamp(alias.created_at),
            "LastUpdatedDate": json_timestamp(alias.updated_at),
        });
        (alias.name, entry)
    });

    request.paginate("Aliases", entries.collect())
}

fn alias_name(request: &Request) -> Result<&str, OpError> {
    required("AliasName", request.alias_name.as_deref())
}

fn target_key_id(request: &Request) -> Result<&str, OpError> {
    required("TargetKeyId", request.target_key_id.as_deref())
}
