//! The KMS actions on key aliases.

use super::{
    ActionResult, empty_result, json_timestamp,
    request::{Request, required},
};
use bulkhead_cell_ops::{OpError, kms::KeyEditor};
use serde_json::json;

pub fn create(request: &Request, keys: &mut KeyEditor<'_, '_>) -> ActionResult {
    keys.create_alias(alias_name(request)?, target_key_id(request)?).map(empty_result)
}

pub fn update(request: &Request, keys: &mut KeyEditor<'_, '_>) -> ActionResult {
    keys.update_alias(alias_name(request)?, target_key_id(request)?).map(empty_result)
}

pub fn delete(request: &Request, keys: &mut KeyEditor<'_, '_>) -> ActionResult {
    keys.delete_alias(alias_name(request)?).map(empty_result)
}

pub fn list(request: &Request, keys: &mut KeyEditor<'_, '_>) -> ActionResult {
    let entries = keys.aliases(request.key_id.as_deref())?.into_iter().map(|alias| {
        let entry = json!({
            "AliasName": alias.name,
            "AliasArn": keys.alias_arn(&alias.name),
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
