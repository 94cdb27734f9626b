//! The three-way merge by which every declaration is applied: a fleet file, a server's variables, or an import.
//!
//! A declaration consists of named *items*, such as one quota or one statement of a policy. The control plane records a
//! digest of each item as it was last applied. An item is applied only if it differs from that record, so whatever
//! somebody has changed by hand stays.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::collections::{BTreeMap, BTreeSet};

/// The recorded value of an item whose change has begun. The declaration owns the item, and applies it again.
const IN_PROGRESS: &str = "";
/// The item that identifies the export from which the declaration was made.
const EXPORT_ITEM: &str = "export";

/// New values of items. `None` removes an item from the record.
pub type ItemUpdates = BTreeMap<String, Option<String>>;

/// What one declaration has last applied to one account, or to the fleet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AppliedItems {
    /// False if the declaration may have been applied without a record, or if the record was lost.
    pub is_known: bool,
    /// False until an upgrade or a recovery of the control plane has finished.
    pub is_writable: bool,
    pub items: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UpdateAppliedItems {
    pub updates: ItemUpdates,
    /// Whether more updates follow. A new record counts as known only after the last one.
    pub has_more: bool,
}

/// What `bulkhead health` reports about a declaration. Without differences and an error, it reports nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DeclarationStatus {
    /// The declaration's name for people, such as the path of a file.
    pub subject: String,
    /// The items that were left different from their declaration.
    pub differences: Vec<String>,
    /// Why the declaration could not be applied.
    pub error: Option<String>,
    /// How to remove the differences.
    pub remedy: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    /// The item has its declared value.
    Matches,
    /// The item must be given its declared value.
    Apply,
    /// The item was changed by hand. It stays, and the caller reports the difference.
    Keep,
}

/// Decides which items of a declaration to apply, and collects the updates of its record.
#[derive(Debug, Clone, Default)]
pub struct Merge {
    applied: AppliedItems,
    /// See [`Self::with_newer_record`].
    newer_items: Option<BTreeMap<String, String>>,
    /// See [`Self::with_exported_state`].
    exported_items: Option<BTreeSet<String>>,
    should_overwrite: bool,
    /// The items that have been declared or removed so far.
    declared: ItemUpdates,
    staged: ItemUpdates,
    settled: ItemUpdates,
}

/// Returns a short digest of an item's value. It must not be a secret, which could be guessed from the digest.
pub fn digest(value: &impl Serialize) -> String {
    let text = serde_json::to_vec(value).expect("declared values have string keys");
    hex::encode(&Sha256::digest(text)[..8])
}

/// Returns the updates to save before a change, so that the declaration owns its items even if it is interrupted.
pub fn in_progress(updates: &ItemUpdates) -> ItemUpdates {
    let new_items = updates.iter().filter(|(_, value)| value.is_some());
    new_items.map(|(item, _)| (item.clone(), Some(IN_PROGRESS.into()))).collect()
}

impl Merge {
    /// With `should_overwrite`, changes by hand are overwritten too.
    pub fn new(mut applied: AppliedItems, should_overwrite: bool) -> Self {
        let mut settled = ItemUpdates::new();
        if !applied.is_known {
            settled.extend(std::mem::take(&mut applied.items).into_keys().map(|item| (item, None)));
        }
        Self { applied, should_overwrite, settled, ..Self::default() }
    }

    /// Adds the record of another way in which the same declaration is applied. A change that was made that way is not
    /// made again.
    #[must_use]
    pub fn with_newer_record(self, newer_items: BTreeMap<String, String>) -> Self {
        Self { newer_items: Some(newer_items), ..self }
    }

    /// Whether the declaration was made from an export that has not been applied yet.
    pub fn is_new_export(&self, fingerprints: &BTreeSet<String>) -> bool {
        self.applied.items.get(EXPORT_ITEM) != Some(&digest(fingerprints))
    }

    /// Treats an export with these [fingerprints](Self::fingerprints) as applied, so that only its edits are changes.
    /// `current` has declared the present state, from which the omitted items get their names.
    #[must_use]
    pub fn with_exported_state(mut self, fingerprints: BTreeSet<String>, current: &Self) -> Self {
        for (item, value) in current.declared_values() {
            if fingerprints.contains(&fingerprint(item, value)) {
                self.applied.items.insert(item.to_owned(), value.to_owned());
                self.settled.insert(item.to_owned(), Some(value.to_owned()));
            }
        }

        self.settle(EXPORT_ITEM, Some(&digest(&fingerprints)));
        Self { exported_items: Some(fingerprints), ..self }
    }

    fn declared_values(&self) -> impl Iterator<Item = (&str, &str)> {
        self.declared.iter().filter_map(|(item, value)| Some((item.as_str(), value.as_deref()?)))
    }

    /// Returns one short digest for each item that has been declared.
    pub fn fingerprints(&self) -> impl Iterator<Item = String> {
        self.declared_values().map(|(item, value)| fingerprint(item, value))
    }

    pub fn is_known(&self) -> bool {
        self.applied.is_known
    }

    /// Whether the record can be saved. If not, nothing may be changed.
    pub fn is_writable(&self) -> bool {
        self.applied.is_writable
    }

    pub fn should_overwrite(&self) -> bool {
        self.should_overwrite
    }

    /// Whether the declaration has changed. Without a record, the present declaration counts as applied.
    pub fn has_changed(&self, item: &str, value: &str) -> bool {
        let is_in = |items: &BTreeMap<String, String>| items.get(item).is_some_and(|recorded| recorded == value);
        if is_in(&self.applied.items) || self.newer_items.as_ref().is_some_and(is_in) {
            return false;
        }

        match &self.exported_items {
            Some(exported) => !exported.contains(&fingerprint(item, value)),
            None => self.applied.is_known,
        }
    }

    /// Declares an item. `is_current` says whether the item has the declared value now.
    pub fn decide(&mut self, item: &str, value: &str, is_current: bool) -> Decision {
        if !is_current && (self.should_overwrite || self.has_changed(item, value)) {
            self.stage(item, Some(value));
            return Decision::Apply;
        }

        self.settle(item, Some(value));
        if is_current { Decision::Matches } else { Decision::Keep }
    }

    /// Sets or removes an item in the record once the change that is being planned has been made.
    pub fn stage(&mut self, item: &str, value: Option<&str>) {
        self.declared.insert(item.to_owned(), value.map(str::to_owned));
        if value.is_some() {
            self.settled.remove(item);
        }
        self.staged.insert(item.to_owned(), value.map(str::to_owned));
    }

    /// Sets or removes an item in the record, without any change.
    pub fn settle(&mut self, item: &str, value: Option<&str>) {
        self.declared.insert(item.to_owned(), value.map(str::to_owned));
        if self.applied.items.get(item).map(String::as_str) == value && value.is_some() {
            return;
        }
        self.settled.insert(item.to_owned(), value.map(str::to_owned));
    }

    /// Returns the updates that belong to the change that has just been planned. Save [`in_progress`] of them before
    /// that change, and the updates themselves after it. If they are dropped, the next run tries again.
    pub fn take_staged(&mut self) -> ItemUpdates {
        std::mem::take(&mut self.staged)
    }

    /// Returns the updates that need no change. Save them before the first change.
    pub fn take_settled(&mut self) -> ItemUpdates {
        std::mem::take(&mut self.settled)
    }

    /// Whether the item has been declared or removed so far.
    pub fn is_declared(&self, item: &str) -> bool {
        self.declared.contains_key(item)
    }

    /// Returns the items with this prefix in the newest record, whichever way it was applied.
    pub fn latest_items(&self, prefix: &str) -> Vec<String> {
        let items = self.newer_items.as_ref().unwrap_or(&self.applied.items).range(prefix.to_owned()..);
        items.map(|(item, _)| item).take_while(|item| item.starts_with(prefix)).cloned().collect()
    }

    /// Returns the recorded items with this prefix that have not been declared so far, with their values.
    pub fn omitted(&self, prefix: &str) -> Vec<(String, String)> {
        let items = self.applied.items.range(prefix.to_owned()..).take_while(|(item, _)| item.starts_with(prefix));
        items
            .filter(|(item, _)| !self.is_declared(item) && *item != EXPORT_ITEM)
            .map(|(item, value)| (item.clone(), value.clone()))
            .collect()
    }
}

fn fingerprint(item: &str, value: &str) -> String {
    digest(&(item, value))[..8].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(items: &[(&str, &str)]) -> AppliedItems {
        let items = items.iter().map(|(item, value)| ((*item).to_owned(), (*value).to_owned())).collect();
        AppliedItems { is_known: true, is_writable: true, items }
    }

    #[test]
    fn item_is_applied_only_if_its_declaration_has_changed() {
        let mut merge = Merge::new(record(&[("same", "1"), ("edited", "1"), ("begun", IN_PROGRESS)]), false);

        assert_eq!(merge.decide("same", "1", false), Decision::Keep);
        for item in ["edited", "begun", "new"] {
            assert_eq!(merge.decide(item, "2", false), Decision::Apply, "{item}");
        }
        assert_eq!(Vec::from_iter(merge.take_staged().into_keys()), ["begun", "edited", "new"]);
        assert!(merge.take_settled().is_empty());

        assert_eq!(Merge::new(record(&[("same", "1")]), true).decide("same", "1", false), Decision::Apply);
    }

    #[test]
    fn without_a_record_the_declaration_counts_as_applied() {
        let mut merge = Merge::new(AppliedItems { is_known: false, ..record(&[("left over", "1")]) }, false);

        assert_eq!(merge.decide("item", "1", false), Decision::Keep);
        assert!(merge.omitted("").is_empty());
        assert_eq!(merge.take_settled(), [("item".into(), Some("1".into())), ("left over".into(), None)].into());
    }

    #[test]
    fn change_that_was_made_another_way_is_not_repeated() {
        let mut merge = Merge::new(record(&[("item", "1")]), false).with_newer_record(record(&[("item", "2")]).items);

        assert!(!merge.has_changed("item", "1"));
        assert_eq!(merge.decide("item", "2", false), Decision::Keep);
    }

    #[test]
    fn only_the_edits_of_an_export_are_applied() {
        let mut export = Merge::default();
        export.settle("item", Some("1"));
        export.settle("left out", Some("1"));
        let mut merge = Merge::default().with_exported_state(export.fingerprints().collect(), &export);

        assert!(merge.has_changed("item", "2"));
        assert_eq!(merge.decide("item", "1", false), Decision::Keep);
        assert_eq!(merge.omitted(""), [("left out".to_owned(), "1".to_owned())]);
    }

    #[test]
    fn items_that_are_no_longer_declared_are_listed() {
        let mut merge = Merge::new(record(&[("keys/a", "1"), ("keys/b", "1"), ("users/a", "1")]), false);
        merge.decide("keys/a", "1", true);

        assert_eq!(merge.omitted("keys/"), [("keys/b".to_owned(), "1".to_owned())]);
    }
}
