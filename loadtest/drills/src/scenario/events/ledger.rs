//! The uploads and events of a run, and the verdict on them. Pure.

use super::Object;
use bulkhead_loadtest::limits::VIOLATIONS_MAX;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub struct Ledger {
    pub acknowledged: BTreeSet<Object>,
    /// The number of failed uploads for each error.
    pub failures: BTreeMap<String, u64>,
    pub events: BTreeSet<Object>,
    /// Events that were processed again, which a standard queue allows.
    pub duplicates: u64,
}

impl Ledger {
    pub fn record_event(&mut self, object: Object) {
        self.duplicates += u64::from(!self.events.insert(object));
    }

    /// Compares the ledger with the objects in the bucket. An unacknowledged upload must have both its object and its event, or neither.
    pub fn violations(&self, stored: &BTreeSet<Object>) -> Vec<String> {
        let unacknowledged = stored - &self.acknowledged;
        let rules = [
            ("acknowledged uploads without an event", &self.acknowledged, &self.events),
            ("events without an object", &self.events, stored),
            ("unacknowledged objects without an event", &unacknowledged, &self.events),
        ];
        let broken = rules.into_iter().filter_map(|(what, expected, found)| {
            let keys: Vec<&str> = expected.difference(found).map(|(key, _)| key.as_str()).collect();
            let examples = keys[..keys.len().min(VIOLATIONS_MAX)].join(", ");
            (!keys.is_empty()).then(|| format!("{what}: {} ({examples})", keys.len()))
        });
        broken.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is an object: a letter for the key and a digit for the ETag.
    fn objects(words: &str) -> impl Iterator<Item = Object> {
        words.split(' ').map(|word| (word[..1].to_owned(), word[1..].to_owned()))
    }

    fn violations(acknowledged: &str, events: &str, stored: &str) -> Vec<String> {
        let mut ledger = Ledger { acknowledged: objects(acknowledged).collect(), ..Ledger::default() };
        objects(events).for_each(|object| ledger.record_event(object));
        ledger.violations(&objects(stored).collect())
    }

    #[test]
    fn duplicate_events_and_complete_unacknowledged_uploads_pass() {
        assert!(violations("a1", "a1 a1 b1", "a1 b1").is_empty());
    }

    #[test]
    fn an_upload_without_its_event_fails() {
        assert_eq!(violations("a1 b1", "a1 a1", "a1 b1"), ["acknowledged uploads without an event: 1 (b)"]);
        assert_eq!(violations("a1 b1", "a1", "a1"), ["acknowledged uploads without an event: 1 (b)"]);
        assert_eq!(violations("a1", "a1", "a1 b1"), ["unacknowledged objects without an event: 1 (b)"]);
    }

    #[test]
    fn an_event_without_its_object_fails() {
        assert_eq!(violations("a1", "a1 b1", "a1"), ["events without an object: 1 (b)"]);
        assert_eq!(violations("a1 b1", "a1 b1", "a1"), ["events without an object: 1 (b)"]);
        assert_eq!(violations("a1", "a1 a2", "a1"), ["events without an object: 1 (a)"]);
    }
}
