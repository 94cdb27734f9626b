//! Records the uploads and bucket notification events of a test run, and checks that they match. Performs no I/O.

use super::KeyAndEtag;
use bulkhead_loadtest::limits::VIOLATIONS_MAX;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub struct EventLedger {
    pub acknowledged: BTreeSet<KeyAndEtag>,
    /// The number of failed uploads for each error.
    pub failures: BTreeMap<String, u64>,
    pub events: BTreeSet<KeyAndEtag>,
    /// Events that were processed again, which a standard queue allows.
    pub duplicates: u64,
}

impl EventLedger {
    pub fn record_event(&mut self, object: KeyAndEtag) {
        self.duplicates += u64::from(!self.events.insert(object));
    }

    /// Compares the ledger with the objects in the bucket. An unacknowledged upload must have both its object and its
    /// event, or neither.
    pub fn violations(&self, stored_objects: &BTreeSet<KeyAndEtag>) -> Vec<String> {
        let unacknowledged = stored_objects - &self.acknowledged;
        let rules = [
            ("acknowledged uploads without an event", &self.acknowledged, &self.events),
            ("events without an object", &self.events, stored_objects),
            ("unacknowledged objects without an event", &unacknowledged, &self.events),
        ];

        let violations = rules.into_iter().filter_map(|(description, expected, actual)| {
            let keys: Vec<&str> = expected.difference(actual).map(|(key, _)| key.as_str()).collect();
            let examples = keys[..keys.len().min(VIOLATIONS_MAX)].join(", ");
            (!keys.is_empty()).then(|| format!("{description}: {} ({examples})", keys.len()))
        });

        violations.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is an object: a letter for the key and a digit for the ETag.
    fn objects(words: &str) -> impl Iterator<Item = KeyAndEtag> {
        words.split(' ').map(|word| (word[..1].to_owned(), word[1..].to_owned()))
    }

    fn violations(acknowledged: &str, events: &str, stored_objects: &str) -> Vec<String> {
        let mut ledger = EventLedger { acknowledged: objects(acknowledged).collect(), ..EventLedger::default() };
        objects(events).for_each(|object| ledger.record_event(object));
        ledger.violations(&objects(stored_objects).collect())
    }

    #[test]
    fn duplicate_events_and_complete_unacknowledged_uploads_pass() {
        assert!(violations("a1", "a1 a1 b1", "a1 b1").is_empty());
    }

    #[test]
    fn upload_without_event_fails() {
        assert_eq!(violations("a1 b1", "a1 a1", "a1 b1"), ["acknowledged uploads without an event: 1 (b)"]);
        assert_eq!(violations("a1 b1", "a1", "a1"), ["acknowledged uploads without an event: 1 (b)"]);
        assert_eq!(violations("a1", "a1", "a1 b1"), ["unacknowledged objects without an event: 1 (b)"]);
    }

    #[test]
    fn event_without_object_fails() {
        assert_eq!(violations("a1", "a1 b1", "a1"), ["events without an object: 1 (b)"]);
        assert_eq!(violations("a1 b1", "a1 b1", "a1"), ["events without an object: 1 (b)"]);
        assert_eq!(violations("a1", "a1 a2", "a1"), ["events without an object: 1 (a)"]);
    }
}
