//! Records the uploads and bucket notification events of a test run, and checks that they match. Performs no I/O.

use super::KeyAndEtag;
use bulkhead_loadtest::limits::REPORTED_VIOLATIONS_MAX;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub struct EventLedger {
    pub acknowledged_uploads: BTreeSet<KeyAndEtag>,
    /// The number of failed uploads for each error.
    pub upload_failures: BTreeMap<String, u64>,
    pub events: BTreeSet<KeyAndEtag>,
    /// The number of repeated deliveries of events, which a standard SQS queue allows.
    pub duplicate_deliveries: u64,
}

impl EventLedger {
    pub fn record_event(&mut self, object: KeyAndEtag) {
        self.duplicate_deliveries += u64::from(!self.events.insert(object));
    }

    /// Compares the ledger with the objects in the bucket. An unacknowledged upload must have both its object and its
    /// event, or neither.
    pub fn violations(&self, stored_objects: &BTreeSet<KeyAndEtag>) -> Vec<String> {
        let unacknowledged = stored_objects - &self.acknowledged_uploads;
        let subset_checks = [
            ("acknowledged uploads without an event", &self.acknowledged_uploads, &self.events),
            ("events without an object", &self.events, stored_objects),
            ("unacknowledged objects without an event", &unacknowledged, &self.events),
        ];

        let violations = subset_checks.into_iter().filter_map(|(description, expected, actual)| {
            let keys: Vec<&str> = expected.difference(actual).map(|(key, _)| key.as_str()).collect();
            let examples = keys[..keys.len().min(REPORTED_VIOLATIONS_MAX)].join(", ");
            (!keys.is_empty()).then(|| format!("{description}: {} ({examples})", keys.len()))
        });

        violations.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a list of objects that are separated by spaces. Each is a letter for the key and a digit for the ETag.
    fn objects(words: &str) -> impl Iterator<Item = KeyAndEtag> {
        words.split(' ').map(|word| (word[..1].to_owned(), word[1..].to_owned()))
    }

    fn violations(acknowledged_uploads: &str, events: &str, stored_objects: &str) -> Vec<String> {
        let mut ledger =
            EventLedger { acknowledged_uploads: objects(acknowledged_uploads).collect(), ..EventLedger::default() };
        objects(events).for_each(|object| ledger.record_event(object));
        ledger.violations(&objects(stored_objects).collect())
    }

    #[test]
    fn duplicate_events_and_unacknowledged_uploads_with_events_pass() {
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
