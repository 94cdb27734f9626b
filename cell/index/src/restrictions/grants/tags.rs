//! Restores the latest tags of resources from the account's restrictions (recorded changes that a restore or failover
//! must not undo). The replaced values are saved in tags with reserved keys, which [`restore_point_tags`] defines.

use super::{ALIAS_PREFIX, RestrictionFilter};
use crate::{
    keys,
    named_key::NamedKey,
    restrictions::{
        LOST_NEW_NAME_TAG,
        attributes::{self, RESOURCE_TAGS_SUFFIX},
    },
    version::Tags,
    version_lookup::RowReader,
};
use bulkhead_model::AccountId;
use bulkhead_policy::restore_point_tags;
use bulkhead_raft_store::StoreError;

impl RestrictionFilter {
    pub(super) fn restore_latest_tags(&mut self, scope: &str, tags: &mut Tags) {
        let scope = format!("{scope}{RESOURCE_TAGS_SUFFIX}");
        let original_tags = tags.clone();
        tags.retain(|tag| {
            is_earlier_value_tag(&tag.0) || self.observe_grant_and_check_allowed(&scope, attributes::encode_tag(tag))
        });

        let present_tags =
            tags.iter().filter(|(key, _)| !is_earlier_value_tag(key)).map(attributes::encode_tag).collect();
        let latest_tags: Tags = self
            .observe_denials_and_find_missing(&scope, present_tags)
            .iter()
            .filter_map(|attribute| attributes::decode_tag(attribute))
            .collect();
        latest_tags.iter().for_each(|(key, value)| set_tag(tags, key, value));
        let filtered_tags = tags.clone();

        // Several resources may have had the same name one after another, each with its own value for the tag. Only one
        // value can be set, so save the others in reserved tags.
        for (key, value) in latest_tags.iter().filter(|(key, value)| tag_value(&filtered_tags, key) != Some(value)) {
            save_earlier_value(tags, key, value);
        }

        for (key, _) in original_tags
            .iter()
            .chain(&filtered_tags)
            .filter(|(key, _)| tag_value(&original_tags, key) != tag_value(&filtered_tags, key))
        {
            if !is_earlier_value_tag(key) && key != LOST_NEW_NAME_TAG {
                save_earlier_value(
                    tags,
                    key,
                    tag_value(&original_tags, key).unwrap_or(restore_point_tags::ABSENT_TAG_VALUE),
                );
            }
        }
    }

    /// Returns the aliases that still point to the KMS key, but that the restrictions will remove from it.
    pub(super) fn withdrawn_aliases(
        &self,
        rows: &impl RowReader,
        account: AccountId,
        key: &NamedKey,
    ) -> Result<Vec<String>, StoreError> {
        let scope = format!("key {}{RESOURCE_TAGS_SUFFIX}", key.id);
        let mut aliases = Vec::new();
        for name in self.withdrawals.withdrawn_grants(&scope).filter_map(|grant| grant.strip_prefix(ALIAS_PREFIX)) {
            if rows.get_row(&keys::named_keys::alias(account, name))?.is_some_and(|alias| alias.key_id == key.id) {
                aliases.push(name.into());
            }
        }
        Ok(aliases)
    }
}

/// Saves an earlier value of a tag under the first reserved prefix that is unused. If all prefixes are in use, the last
/// one gets the value `UNKNOWN_TAG_VALUE`.
fn save_earlier_value(tags: &mut Tags, key: &str, value: &str) {
    let reserved_keys = restore_point_tags::RESTORE_POINT_TAG_PREFIXES.map(|prefix| format!("{prefix}{key}"));
    let [.., last_reserved_key] = &reserved_keys;
    match reserved_keys
        .iter()
        .find(|reserved_key| tag_value(tags, reserved_key).is_none_or(|saved_value| saved_value == value))
    {
        Some(reserved_key) => set_tag(tags, reserved_key, value),
        None => set_tag(tags, last_reserved_key, restore_point_tags::UNKNOWN_TAG_VALUE),
    }
}

pub(super) fn save_former_aliases(tags: &mut Tags, mut aliases: Vec<String>) {
    if !aliases.is_empty() {
        aliases.extend(tag_value(tags, restore_point_tags::FORMER_ALIASES_TAG).map(String::from));
        set_tag(tags, restore_point_tags::FORMER_ALIASES_TAG, &aliases.join(" "));
    }
}

pub(super) fn set_tag(tags: &mut Tags, key: &str, value: &str) {
    tags.retain(|(tag_key, _)| tag_key != key);
    tags.push((key.into(), value.into()));
}

fn tag_value<'t>(tags: &'t Tags, key: &str) -> Option<&'t str> {
    tags.iter().find(|(tag_key, _)| tag_key == key).map(|(_, value)| value.as_str())
}

/// Whether this is a reserved tag that holds a replaced tag value or the former aliases of a KMS key. Changes of such
/// tags are not recorded as restrictions.
fn is_earlier_value_tag(key: &str) -> bool {
    restore_point_tags::original_tag_key(key).is_some() || key == restore_point_tags::FORMER_ALIASES_TAG
}
