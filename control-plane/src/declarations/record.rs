//! The stored records of declarations, and their keys in [`META`](crate::directory::keys::META).

use crate::{directory::format::V14, limits::declarations::DECLARATION_BYTES_MAX};
use bulkhead_model::{AccountId, api::declarations::ItemUpdates, tagged_record};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub const ITEMS_PREFIX: &str = "declaration/";
pub const PROBLEM_PREFIX: &str = "declaration-problem/";

/// The name of an empty record which says that every declaration for its account, or for the fleet, has been recorded.
/// It is missing if they were created by a release without records, or if they were restored or recovered.
pub const ALL_RECORDED: &str = "";

/// Identifies what one declaration says about one account, or about the fleet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeclarationId {
    pub account: Option<AccountId>,
    pub name: String,
}

impl DeclarationId {
    pub fn key(&self, prefix: &str) -> Vec<u8> {
        (scope_prefix(prefix, self.account) + &self.name).into()
    }
}

pub fn scope_prefix(prefix: &str, account: Option<AccountId>) -> String {
    account.map_or_else(|| format!("{prefix}fleet/"), |account| format!("{prefix}{account}/"))
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ItemsRecord {
    pub is_complete: bool,
    pub items: BTreeMap<String, String>,
}

#[derive(Debug, thiserror::Error)]
#[error("the declaration has too many items; divide them between several accounts")]
pub struct TooManyItemsError;

impl ItemsRecord {
    /// # Errors
    /// Fails if the record has become too large to be stored.
    pub fn update(&mut self, updates: ItemUpdates, has_more: bool) -> Result<(), TooManyItemsError> {
        self.is_complete |= !has_more;
        for (item, value) in updates {
            match value {
                Some(value) => self.items.insert(item, value),
                None => self.items.remove(&item),
            };
        }

        if self.items.iter().map(|(item, value)| item.len() + value.len()).sum::<usize>() > DECLARATION_BYTES_MAX {
            return Err(TooManyItemsError);
        }
        Ok(())
    }
}

/// Exists while the fleet differs from a declaration, or while the declaration cannot be applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProblemRecord {
    pub subject: String,
    pub description: String,
    pub remedy: String,
}

tagged_record!(ItemsRecord => "items of a declaration", V14);
tagged_record!(ProblemRecord => "problem of a declaration", V14);
