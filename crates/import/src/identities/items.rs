//! The names of the items in the record of imported identities. They are stored, so they must not change.
//!
//! The item for the existence of something is its subject, such as `user alice`. Its other items follow a line break.

use super::{changes::Change, state::Kind};
use bulkhead_model::{
    AccessKeyId,
    api::declarations::{ItemUpdates, Merge},
};

/// The value of an item that is either present or absent.
pub const EXISTS: &str = "1";
/// The kinds of links.
pub const POLICY: &str = "policy";
pub const GROUP: &str = "group";

pub fn policy_subject(name: &str) -> String {
    format!("policy {name}")
}

pub fn key_subject(id: &AccessKeyId) -> String {
    format!("key {id}")
}

/// MinIO's root key is only ever created, so it does not count as an imported key.
pub fn root_key(id: &AccessKeyId) -> String {
    format!("root key {id}")
}

/// The status in the source, and the mark of something that a pass has disabled.
pub fn status(subject: &str) -> [String; 2] {
    ["status", "disabled"].map(|name| format!("{subject}\n{name}"))
}

pub fn link(subject: &str, noun: &str, name: &str) -> String {
    format!("{subject}\n{noun} {name}")
}

pub fn key_fields(subject: &str) -> [String; 4] {
    ["secret", "policy", "expiry", "labels"].map(|name| format!("{subject}\n{name}"))
}

pub fn is_recorded(merge: &Merge, item: &str) -> bool {
    merge.latest_items(item).first().is_some_and(|first| first == item)
}

/// Returns the items that count as applied once this change has been made.
pub fn completed_by(change: &Change) -> Vec<String> {
    let subject = change.subject();
    match change {
        Change::SetPolicy { .. } | Change::DeletePolicy(_) | Change::Create(..) | Change::DeleteGroup(_) => {
            vec![subject]
        }
        Change::SetDisabled(..) | Change::SetKeyDisabled(..) => status(&subject).into(),
        Change::SetSuspended(..) => Vec::new(),
        Change::SetAttached { policy, .. } => vec![link(&subject, POLICY, policy)],
        Change::SetMember { user, group, .. } => vec![link(&Kind::User.subject(user), GROUP, group)],
        // A new key that is to be disabled gets its secret with a second change.
        Change::SetKey(key) if key.secret_access_key.is_none() && !key.replace => vec![subject],
        Change::SetKey(key) => {
            key_fields(&subject).into_iter().chain(key.access_key_id.as_ref().map(root_key)).chain([subject]).collect()
        }
    }
}

/// Returns the updates that need no change, including the removal of the items that no longer matter.
pub fn settled_updates(merge: &mut Merge, staged: &ItemUpdates) -> ItemUpdates {
    for (item, _) in merge.omitted("") {
        if !staged.contains_key(&item) && !item.starts_with("root key ") {
            merge.settle(&item, None);
        }
    }
    merge.take_settled()
}
