//! Disables the access keys that a declaration once granted and now omits, and enables them if it lists them again.
//!
//! A *grant* is the item of a key, of a user, or of a user's generated keys. The record has a mark for each key that
//! the declaration has disabled, so that it never enables a key that was disabled by hand.

use super::{
    current_account::CurrentAccount,
    plan::AccountChange,
    planner::{EXISTS, Planner},
};
use bulkhead_model::AccessKeyId;
use std::collections::BTreeSet;

/// Followed by the id of a key.
pub const KEY_PREFIX: &str = "keys/";
/// These are followed by the name of a user, in lower case.
pub const USER_PREFIX: &str = "users/";
pub const GENERATED_KEYS_PREFIX: &str = "generated-keys/";
/// Followed by a grant, a line break and the id of a key.
pub const MARK_PREFIX: &str = "disabled/";

struct ExistingKey<'c> {
    id: &'c AccessKeyId,
    is_custom: bool,
    is_disabled: bool,
}

fn find_key<'c>(current: &'c CurrentAccount, id: &str) -> Option<ExistingKey<'c>> {
    if let Some(key) = current.custom_key(id) {
        return Some(ExistingKey { id: &key.access_key_id, is_custom: true, is_disabled: key.disabled });
    }

    let key = current.users.iter().flat_map(|user| &user.keys).find(|key| key.access_key_id.as_str() == id)?;
    Some(ExistingKey { id: &key.access_key_id, is_custom: false, is_disabled: key.disabled })
}

/// Enables the keys that were disabled when this grant was omitted. Returns whether there were any.
pub fn enable_again(planner: &mut Planner<'_>, current: &CurrentAccount, path: &[&str], grant: &str) -> bool {
    if !planner.merge.has_changed(grant, EXISTS) && !planner.merge.should_overwrite() {
        return false;
    }

    let prefix = format!("{MARK_PREFIX}{grant}\n");
    let marks = planner.merge.latest_items(&prefix);
    let keys = marks.iter().filter_map(|mark| Some((mark, find_key(current, &mark[prefix.len()..])?)));
    let keys: Vec<_> = keys.filter(|(_, key)| key.is_disabled).collect();
    for (index, (mark, key)) in keys.iter().enumerate() {
        // The grant counts as applied only after the last key.
        if index + 1 == keys.len() {
            planner.merge.stage(grant, Some(EXISTS));
        }
        planner.merge.stage(mark, None);
        planner.add(
            path,
            &format!("enable access key {} again, unless it was also disabled by hand", key.id),
            AccountChange::SetKeyDisabled(key.id.clone(), false),
        );
    }
    !keys.is_empty()
}

/// Disables the keys of the grants that have not been declared.
pub fn plan(planner: &mut Planner<'_>, current: &CurrentAccount) {
    let mut marks = planner.merge.latest_items(MARK_PREFIX);
    marks.retain(|mark| {
        !mark.split_once('\n').and_then(|(_, id)| find_key(current, id)).is_some_and(|key| key.is_disabled)
    });
    marks.iter().for_each(|mark| planner.merge.settle(mark, None));

    let mut handled_ids = BTreeSet::new();
    for prefix in [KEY_PREFIX, USER_PREFIX, GENERATED_KEYS_PREFIX] {
        for (grant, _) in planner.merge.omitted(prefix) {
            let name = &grant[prefix.len()..];
            let user_keys = current.user(name).into_iter().flat_map(|user| &user.keys);
            let ids = match prefix {
                KEY_PREFIX => vec![name],
                _ => user_keys.map(|key| key.access_key_id.as_str()).collect(),
            };

            let mut keys: Vec<_> = ids.into_iter().filter_map(|id| find_key(current, id)).collect();
            keys.retain(|key| prefix != GENERATED_KEYS_PREFIX || !key.is_custom);
            keys.retain(|key| !key.is_disabled && handled_ids.insert(key.id.clone()));
            if keys.is_empty() {
                planner.merge.settle(&grant, None);
            }

            for (index, key) in keys.iter().enumerate() {
                // The grant stays in the record until its last key is disabled.
                if index + 1 == keys.len() {
                    planner.merge.stage(&grant, None);
                }
                planner.merge.stage(&format!("{MARK_PREFIX}{grant}\n{}", key.id), Some(EXISTS));
                let description = format!("disable access key {}, which is no longer declared", key.id);
                planner.add(&[], &description, AccountChange::SetKeyDisabled(key.id.clone(), true));
            }
        }
    }
}
