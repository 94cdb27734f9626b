//! Records when a bucket's replication rules were added and removed. A version that a recovery sends late, or sends
//! again, must not reach a destination that it was not written for.

use super::grants::digest;
use crate::{
    lifecycle::Filter,
    replication::{Destination, Replication, Rule, Selected},
};
use bulkhead_model::{
    Timestamp,
    restrictions::{Restrictions, Subject},
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The part of an enabled rule that decides which versions it selects.
#[derive(Clone, Serialize, Deserialize)]
struct Selection {
    destination: String,
    filter: Filter,
    has_markers: bool,
    has_named_keys: bool,
}

impl Selection {
    fn of(rule: &Rule) -> Self {
        Self {
            destination: rule.destination.bucket.clone(),
            filter: rule.filter.clone(),
            has_markers: rule.markers != Some(false),
            has_named_keys: rule.named_keys == Some(true),
        }
    }

    fn selects(&self, version: Selected<'_>) -> bool {
        match version {
            Selected::Object { subject, has_named_key } => {
                self.filter.selects(&subject) && (self.has_named_keys || !has_named_key)
            }
            Selected::Marker { key } => self.has_markers && !self.filter.needs_object() && self.filter.selects_key(key),
        }
    }
}

/// The text of an entry: the time, the digests of the added rules, and the removed rules.
#[derive(Serialize, Deserialize)]
struct Change(Timestamp, Vec<String>, Vec<Selection>);

fn scope(bucket: &str) -> String {
    format!("replication history of {bucket}")
}

fn by_digest(replication: Option<&Replication>) -> BTreeMap<String, Selection> {
    let enabled = replication.into_iter().flat_map(|all| &all.rules).filter(|rule| rule.is_enabled);
    enabled.map(Selection::of).map(|selection| (digest(&selection), selection)).collect()
}

/// The entry for a change of a bucket's configuration. `None` if the same versions are selected as before.
pub(crate) fn entry(
    bucket: &str,
    before: Option<&Replication>,
    after: Option<&Replication>,
    now: Timestamp,
) -> Option<Subject> {
    let mut removed = by_digest(before);
    let mut added = Vec::from_iter(by_digest(after).into_keys());
    added.retain(|digest| removed.remove(digest).is_none());
    if added.is_empty() && removed.is_empty() {
        return None;
    }

    let change = Change(now, added, removed.into_values().collect());
    Some(Subject::Denial { scope: scope(bucket), what: serde_json::to_string(&change).expect("plain data") })
}

/// A rule that a bucket has or once had.
struct KnownRule {
    selection: Selection,
    is_present: bool,
    /// When it was added (true) or removed, in ascending order.
    changes: Vec<(Timestamp, bool)>,
}

impl KnownRule {
    fn applied_at(&self, time: Timestamp) -> bool {
        let (earlier, later) = self.changes.split_at(self.changes.partition_point(|(at, _)| *at <= time));
        let was_added = earlier.last().is_some_and(|(_, is_added)| *is_added);

        // A recovery can bring a rule back without recording that.
        was_added || later.first().map_or(self.is_present, |(_, is_added)| !is_added)
    }
}

/// The present and the earlier rules of a bucket.
pub struct History {
    pub present: Replication,
    rules: Vec<KnownRule>,
    /// The time of the last change whose entry cannot be parsed. The rules before it are unknown.
    unknown_until: Option<Timestamp>,
}

impl History {
    pub fn new(record: &Restrictions, bucket: &str, present: Replication) -> Self {
        let own_scope = scope(bucket);
        let mut selections = BTreeMap::new();
        let mut changes = BTreeMap::<_, Vec<_>>::new();
        let mut unknown_until = None;

        for (subject, entry) in record.entries().filter(|(_, entry)| !entry.is_lifted) {
            let Subject::Denial { scope, what } = subject else { continue };
            if *scope != own_scope {
                continue;
            }
            let Ok(Change(at, added, removed)) = serde_json::from_str(what) else {
                unknown_until = unknown_until.max(Some(entry.imposed));
                continue;
            };

            added.into_iter().for_each(|digest| changes.entry(digest).or_default().push((at, true)));
            for selection in removed {
                changes.entry(digest(&selection)).or_default().push((at, false));
                selections.insert(digest(&selection), (selection, false));
            }
        }
        selections.extend(by_digest(Some(&present)).into_iter().map(|(digest, selection)| (digest, (selection, true))));

        let known = |(digest, (selection, is_present))| {
            let mut changes = changes.remove(&digest).unwrap_or_default();
            changes.sort_unstable();
            KnownRule { selection, is_present, changes }
        };
        Self { present, rules: selections.into_iter().map(known).collect(), unknown_until }
    }

    /// The present destinations of a version that also were its destinations when it was written.
    pub fn original_destinations(&self, version: Selected<'_>, written: Timestamp) -> Vec<&Destination> {
        if self.unknown_until.is_some_and(|until| written <= until) {
            return Vec::new();
        }

        let matching = self.rules.iter().filter(|rule| rule.selection.selects(version) && rule.applied_at(written));
        let original = Vec::from_iter(matching.map(|rule| &rule.selection.destination));

        let mut destinations = self.present.destinations(version);
        destinations.retain(|destination| original.contains(&&destination.bucket));
        destinations
    }

    /// Where a waiting version goes. If none of its own destinations is left, it goes to the new ones.
    pub fn destinations(&self, version: Selected<'_>, written: Timestamp) -> Vec<&Destination> {
        let original = self.original_destinations(version, written);
        if original.is_empty() { self.present.destinations(version) } else { original }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(prefixes: impl IntoIterator<Item = impl ToString>) -> Replication {
        let rule = |prefix: String| Rule {
            id: prefix.clone(),
            priority: None,
            is_enabled: true,
            filter: Filter { prefix: Some(prefix), ..Filter::default() },
            markers: None,
            named_keys: None,
            disables: (false, false),
            destination: Destination { bucket: "to".into(), account: None, key: None, class: None, names_owner: false },
        };
        Replication {
            role: String::new(),
            rules: prefixes.into_iter().map(|prefix| rule(prefix.to_string())).collect(),
        }
    }

    #[test]
    fn rule_that_a_recovery_has_brought_back_applies_from_its_addition() {
        let [narrow, wide, other] = ["a/b", "a", "a/"].map(|prefix| rules([prefix]));
        let changes = [(10, None, &narrow), (20, Some(&narrow), &wide), (40, Some(&narrow), &other)];

        for (count, present) in [(2, &narrow), (3, &other)] {
            let mut record = Restrictions::default();
            for (at, before, after) in &changes[..count] {
                record.impose(entry("from", *before, Some(after), Timestamp(*at)).expect("a change"), Timestamp(*at));
            }
            let history = History::new(&record, "from", present.clone());

            let count_at = |at| history.original_destinations(Selected::Marker { key: "a/b" }, Timestamp(at)).len();
            assert_eq!([5, 15, 30, 50].map(count_at), [0, 1, 1, 1], "after {count} changes");
        }
    }

    #[test]
    fn rule_added_to_a_large_configuration_does_not_select_earlier_versions() {
        let before = rules(100..999);
        let after = rules(100..1_000);
        let subject = entry("from", Some(&before), Some(&after), Timestamp(10)).expect("a change");
        assert!(matches!(&subject, Subject::Denial { what, .. } if what.len() < 100), "{subject:?}");

        let mut record = Restrictions::default();
        record.impose(subject, Timestamp(10));
        let history = History::new(&record, "from", after);

        let count = |key, at| history.original_destinations(Selected::Marker { key }, Timestamp(at)).len();
        assert_eq!([count("998", 5), count("999", 5), count("999", 15)], [1, 0, 1]);
    }

    #[test]
    fn version_older_than_an_unreadable_entry_has_no_original_destination() {
        let mut record = Restrictions::default();
        record.impose(Subject::Denial { scope: scope("from"), what: "{".into() }, Timestamp(10));
        let history = History::new(&record, "from", rules(["a"]));

        let count_at = |at| history.original_destinations(Selected::Marker { key: "a" }, Timestamp(at)).len();
        assert_eq!([5, 15].map(count_at), [0, 1]);
    }
}
