//! Restores the latest tags of resources from the account's restrictions (recorded changes that a restore or failover
//! must not undo). The replaced values are saved in reserved tags, which [`earlier_tags`] defines.

use super::{ALIAS_PREFIX, RestrictionFilter};
use crate::{
    history::RowReader,
    keys,
    named_key::NamedKey,
    restrictions::{
        LOST_RENAME_TAG,
        attributes::{self, RESOURCE_TAGS_SUFFIX},
    },
    version::Tags,
};
use bulkhead_model::AccountId;
use bulkhead_policy::earlier_tags;
use bulkhead_raft_store::StoreError;

impl RestrictionFilter {
    pub(super) fn restore_latest_tags(&mut self, scope: &str, tags: &mut Tags) {
        let scope = format!("{scope}{RESOURCE_TAGS_SUFFIX}");
        let original_tags = tags.clone();
        tags.retain(|tag| is_saved_value(&tag.0) || self.observe_and_check_grant(&scope, attributes::encode_tag(tag)));

        let present_tags = tags.iter().filter(|(key, _)| !is_saved_value(key)).map(attributes::encode_tag).collect();
        let latest_tags: Tags = self
            .missing_denials(&scope, present_tags)
            .iter()
            .filter_map(|attribute| attributes::decode_tag(attribute))
            .collect();
        latest_tags.iter().for_each(|(key, value)| set_tag(tags, key, value));
        let filtered_tags = tags.clone();

        // Several resources may have had this name, each with its own value for the tag. Only one value can be set, so
        // save the others.
        for (key, value) in latest_tags.iter().filter(|(key, value)| get(&filtered_tags, key) != Some(value)) {
            save_earlier_value(tags, key, value);
        }

        for (key, _) in original_tags
            .iter()
            .chain(&filtered_tags)
            .filter(|(key, _)| get(&original_tags, key) != get(&filtered_tags, key))
        {
            if !is_saved_value(key) && key != LOST_RENAME_TAG {
                save_earlier_value(tags, key, get(&original_tags, key).unwrap_or(earlier_tags::ABSENT));
            }
        }
    }

    /// Returns the aliases that still point to the key, but that the restrictions will remove from it.
    pub(super) fn lost_aliases(
        &self,
        rows: &impl RowReader,
        account: AccountId,
        key: &NamedKey,
    ) -> Result<Vec<String>, StoreError> {
        let scope = format!("key {}{RESOURCE_TAGS_SUFFIX}", key.id);
        let mut aliases = Vec::new();
        for name in self.withdrawals.withdrawn_grants(&scope).filter_map(|grant| grant.strip_prefix(ALIAS_PREFIX)) {
            if rows.row(&keys::named_keys::alias(account, name))?.is_some_and(|alias| alias.key_id == key.id) {
                aliases.push(name.into());
            }
        }
        Ok(aliases)
    }
}

/// Saves an earlier value of a tag under the first reserved prefix that is unused. If all prefixes are in use, the last
/// one gets the value `UNKNOWN`.
fn save_earlier_value(tags: &mut Tags, key: &str, value: &str) {
    let slot_keys = earlier_tags::PREFIXES.map(|prefix| format!("{prefix}{key}"));
    let [.., last_slot_key] = &slot_keys;
    match slot_keys.iter().find(|slot_key| get(tags, slot_key).is_none_or(|saved_value| saved_value == value)) {
        Some(slot_key) => set_tag(tags, slot_key, value),
        None => set_tag(tags, last_slot_key, earlier_tags::UNKNOWN),
    }
}

pub(super) fn save_aliases(tags: &mut Tags, mut aliases: Vec<String>) {
    if !aliases.is_empty() {
        aliases.extend(get(tags, earlier_tags::ALIASES).map(String::from));
        set_tag(tags, earlier_tags::ALIASES, &aliases.join(" "));
    }
}

pub(super) fn set_tag(tags: &mut Tags, key: &str, value: &str) {
    tags.retain(|(tag_key, _)| tag_key != key);
    tags.push((key.into(), value.into()));
}

fn get<'t>(tags: &'t Tags, key: &str) -> Option<&'t str> {
    tags.iter().find(|(tag_key, _)| tag_key == key).map(|(_, value)| value.as_str())
}

/// Whether the tag holds an earlier value. Changes of such tags are not recorded.
fn is_saved_value(key: &str) -> bool {
    earlier_tags::original_tag_key(key).is_some() || key == earlier_tags::ALIASES
}
