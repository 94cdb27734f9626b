//! Gives resources their latest tags, and saves the earlier values for [`earlier`].

use super::{ALIAS, Filter};
use crate::{
    history::Rows,
    keys,
    named_key::NamedKey,
    restrictions::{
        LATER_NAME,
        attributes::{self, OF_RESOURCE},
    },
    version::Tags,
};
use bulkhead_model::AccountId;
use bulkhead_policy::earlier;
use bulkhead_replica::StoreError;

impl Filter {
    pub(super) fn tags(&mut self, scope: &str, tags: &mut Tags) {
        let scope = format!("{scope}{OF_RESOURCE}");
        let before = tags.clone();
        tags.retain(|tag| is_saved(&tag.0) || self.is_current(&scope, attributes::of_resource(tag)));

        let present = tags.iter().filter(|(key, _)| !is_saved(key)).map(attributes::of_resource).collect();
        let latest: Tags =
            self.missing_denials(&scope, present).iter().filter_map(|one| attributes::tag(one)).collect();
        latest.iter().for_each(|(key, value)| set(tags, key, value));
        let after = tags.clone();

        // Each resource that has had this name can have its own value.
        for (key, value) in latest.iter().filter(|(key, value)| get(&after, key) != Some(value)) {
            save(tags, key, value);
        }
        for (key, _) in before.iter().chain(&after).filter(|(key, _)| get(&before, key) != get(&after, key)) {
            if !is_saved(key) && key != LATER_NAME {
                save(tags, key, get(&before, key).unwrap_or(earlier::ABSENT));
            }
        }
    }

    /// The aliases that are about to be removed from a key.
    pub(super) fn lost_aliases(
        &self,
        rows: &impl Rows,
        account: AccountId,
        key: &NamedKey,
    ) -> Result<Vec<String>, StoreError> {
        let scope = format!("key {}{OF_RESOURCE}", key.id);
        let mut lost = Vec::new();
        for name in self.imposed.grants(&scope).filter_map(|grant| grant.strip_prefix(ALIAS)) {
            if rows.row(&keys::named_keys::alias(account, name))?.is_some_and(|alias| alias.key == key.id) {
                lost.push(name.into());
            }
        }
        Ok(lost)
    }
}

/// If all places are taken, the last value becomes unknown.
fn save(tags: &mut Tags, key: &str, value: &str) {
    let places = earlier::PREFIXES.map(|prefix| format!("{prefix}{key}"));
    let [.., last] = &places;
    match places.iter().find(|place| get(tags, place).is_none_or(|saved| saved == value)) {
        Some(place) => set(tags, place, value),
        None => set(tags, last, earlier::UNKNOWN),
    }
}

pub(super) fn save_aliases(tags: &mut Tags, mut aliases: Vec<String>) {
    if !aliases.is_empty() {
        aliases.extend(get(tags, earlier::ALIASES).map(String::from));
        set(tags, earlier::ALIASES, &aliases.join(" "));
    }
}

pub(super) fn set(tags: &mut Tags, key: &str, value: &str) {
    tags.retain(|(other, _)| other != key);
    tags.push((key.into(), value.into()));
}

fn get<'t>(tags: &'t Tags, key: &str) -> Option<&'t str> {
    tags.iter().find(|(other, _)| other == key).map(|(_, value)| value.as_str())
}

/// Whether the tag holds an earlier value. Changes of such tags are not recorded.
fn is_saved(key: &str) -> bool {
    earlier::original(key).is_some() || key == earlier::ALIASES
}
