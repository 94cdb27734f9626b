//! The actions on aliases.

use super::{
    Outcome, date, nothing,
    request::{Request, need},
};
use bulkhead_cell_ops::{OpError, kms::Keys};
use serde_json::json;

pub fn create(request: &Request, keys: &mut Keys<'_, '_>) -> Outcome {
    keys.create_alias(name(request)?, target(request)?).map(nothing)
}

pub fn update(request: &Request, keys: &mut Keys<'_, '_>) -> Outcome {
    keys.update_alias(name(request)?, target(request)?).map(nothing)
}

pub fn delete(request: &Request, keys: &mut Keys<'_, '_>) -> Outcome {
    keys.delete_alias(name(request)?).map(nothing)
}

pub fn list(request: &Request, keys: &mut Keys<'_, '_>) -> Outcome {
    let entries = keys.aliases(request.key_id.as_deref())?.into_iter().map(|alias| {
        let entry = json!({
            "AliasName": alias.name,
            "AliasArn": keys.alias_arn(&alias.name),
            "TargetKeyId": alias.key.to_string(),
            "CreationDate": date(alias.created),
            "LastUpdatedDate": date(alias.updated),
        });
        (alias.name, entry)
    });
    request.page("Aliases", entries.collect())
}

fn name(request: &Request) -> Result<&str, OpError> {
    need("AliasName", request.alias_name.as_deref())
}

fn target(request: &Request) -> Result<&str, OpError> {
    need("TargetKeyId", request.target_key_id.as_deref())
}
