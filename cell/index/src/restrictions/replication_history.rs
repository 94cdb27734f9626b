//! Records when a bucket's replication rules were added and removed. After a recovery, a version may be replicated late
//! or a second time. It must then go only to the destinations that were configured when it was written.

use super::grants::value_digest;
use crate::{
    lifecycle::ObjectFilter,
    replication::{ReplicationCandidate, ReplicationConfig, ReplicationDestination, ReplicationRule},
};
use bulkhead_model::{
    Timestamp,
    restrictions::{Restriction, Restrictions},
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The part of an enabled rule that decides which versions it selects.
#[derive(Clone, Serialize, Deserialize)]
struct RuleSelector {
    destination: String,
    filter: ObjectFilter,
    #[serde(rename = "has_markers")]
    replicates_delete_markers: bool,
    #[serde(rename = "has_named_keys")]
    replicates_kms_objects: bool,
}

impl RuleSelector {
    fn from_rule(rule: &ReplicationRule) -> Self {
        Self {
            destination: rule.destination.bucket.clone(),
            filter: rule.filter.clone(),
            replicates_delete_markers: rule.replicates_delete_markers != Some(false),
            replicates_kms_objects: rule.replicates_kms_objects == Some(true),
        }
    }

    fn selects(&self, candidate: ReplicationCandidate<'_>) -> bool {
        match candidate {
            ReplicationCandidate::Object { filter_input, uses_kms_key } => {
                self.filter.matches(&filter_input) && (self.replicates_kms_objects || !uses_kms_key)
            }
            ReplicationCandidate::DeleteMarker { key } => {
                self.replicates_delete_markers
                    && !self.filter.has_size_or_tag_condition()
                    && self.filter.matches_key(key)
            }
        }
    }
}

/// A change of a bucket's rules, stored as JSON in a restriction entry: the time of the change, the digests of the
/// added rules, and the removed rules.
#[derive(Serialize, Deserialize)]
struct RuleSetChange(Timestamp, Vec<String>, Vec<RuleSelector>);

fn history_scope(bucket: &str) -> String {
    format!("replication history of {bucket}")
}

fn selectors_by_digest(replication: Option<&ReplicationConfig>) -> BTreeMap<String, RuleSelector> {
    let enabled_rules = replication.into_iter().flat_map(|config| &config.rules).filter(|rule| rule.is_enabled);
    enabled_rules
        .map(RuleSelector::from_rule)
        .map(|rule_selector| (value_digest(&rule_selector), rule_selector))
        .collect()
}

/// Returns the restriction entry that records a change of a bucket's replication configuration, or `None` if the new
/// rules select the same versions as the old ones.
pub(crate) fn history_entry(
    bucket: &str,
    before: Option<&ReplicationConfig>,
    after: Option<&ReplicationConfig>,
    now: Timestamp,
) -> Option<Restriction> {
    let mut removed = selectors_by_digest(before);
    let mut added = Vec::from_iter(selectors_by_digest(after).into_keys());
    added.retain(|digest| removed.remove(digest).is_none());
    if added.is_empty() && removed.is_empty() {
        return None;
    }

    let change = RuleSetChange(now, added, removed.into_values().collect());
    Some(Restriction::Denial {
        scope: history_scope(bucket),
        description: serde_json::to_string(&change).expect("a change can always be serialized"),
    })
}

/// The history of one replication rule that a bucket has or once had.
struct RuleHistory {
    rule_selector: RuleSelector,
    is_in_current_config: bool,
    /// The times at which the rule was added (true) or removed (false), in ascending order.
    changes: Vec<(Timestamp, bool)>,
}

impl RuleHistory {
    fn was_active_at(&self, time: Timestamp) -> bool {
        let (earlier, later) =
            self.changes.split_at(self.changes.partition_point(|(changed_at, _)| *changed_at <= time));
        let was_added = earlier.last().is_some_and(|(_, is_added)| *is_added);

        // A recovery can restore a rule without recording the addition. The rule therefore also counts as active if its
        // next change is a removal, or if it has no later change and still exists.
        was_added || later.first().map_or(self.is_in_current_config, |(_, is_added)| !is_added)
    }
}

/// The current and the earlier rules of a bucket.
pub struct ReplicationHistory {
    pub current_config: ReplicationConfig,
    rules: Vec<RuleHistory>,
    /// The time of the last change whose restriction entry cannot be parsed. The rules before that time are unknown.
    unknown_until: Option<Timestamp>,
}

impl ReplicationHistory {
    pub fn new(restrictions: &Restrictions, bucket: &str, current_config: ReplicationConfig) -> Self {
        let bucket_scope = history_scope(bucket);
        let mut selectors = BTreeMap::new();
        let mut changes = BTreeMap::<_, Vec<_>>::new();
        let mut unknown_until = None;

        for (restriction, entry) in restrictions.entries().filter(|(_, entry)| !entry.is_lifted) {
            let Restriction::Denial { scope, description } = restriction else { continue };
            if *scope != bucket_scope {
                continue;
            }
            let Ok(RuleSetChange(changed_at, added, removed)) = serde_json::from_str(description) else {
                unknown_until = unknown_until.max(Some(entry.imposed_at));
                continue;
            };

            added.into_iter().for_each(|digest| changes.entry(digest).or_default().push((changed_at, true)));
            for rule_selector in removed {
                changes.entry(value_digest(&rule_selector)).or_default().push((changed_at, false));
                selectors.insert(value_digest(&rule_selector), (rule_selector, false));
            }
        }

        selectors.extend(
            selectors_by_digest(Some(&current_config))
                .into_iter()
                .map(|(digest, rule_selector)| (digest, (rule_selector, true))),
        );

        let to_rule_history = |(digest, (rule_selector, is_in_current_config))| {
            let mut changes = changes.remove(&digest).unwrap_or_default();
            changes.sort_unstable();
            RuleHistory { rule_selector, is_in_current_config, changes }
        };
        Self { current_config, rules: selectors.into_iter().map(to_rule_history).collect(), unknown_until }
    }

    /// Returns the current destinations of a version that were also its destinations when it was written.
    pub fn original_destinations(
        &self,
        candidate: ReplicationCandidate<'_>,
        written_at: Timestamp,
    ) -> Vec<&ReplicationDestination> {
        if self.unknown_until.is_some_and(|until| written_at <= until) {
            return Vec::new();
        }

        let matching_rules =
            self.rules.iter().filter(|rule| rule.rule_selector.selects(candidate) && rule.was_active_at(written_at));
        let original_buckets = Vec::from_iter(matching_rules.map(|rule| &rule.rule_selector.destination));

        let mut destinations = self.current_config.destinations(candidate);
        destinations.retain(|destination| original_buckets.contains(&&destination.bucket));
        destinations
    }

    /// Returns the destinations to which a pending version must be replicated: its [`Self::original_destinations`] or,
    /// if there are none, the current ones.
    pub fn destinations(
        &self,
        candidate: ReplicationCandidate<'_>,
        written_at: Timestamp,
    ) -> Vec<&ReplicationDestination> {
        let original = self.original_destinations(candidate, written_at);
        if original.is_empty() { self.current_config.destinations(candidate) } else { original }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config_with_prefixes(prefixes: impl IntoIterator<Item = impl ToString>) -> ReplicationConfig {
        let rule = |prefix: String| ReplicationRule {
            id: prefix.clone(),
            priority: None,
            is_enabled: true,
            filter: ObjectFilter { prefix: Some(prefix), ..ObjectFilter::default() },
            replicates_delete_markers: None,
            replicates_kms_objects: None,
            explicitly_disabled_options: (false, false),
            destination: ReplicationDestination {
                bucket: "to".into(),
                expected_owner: None,
                kms_key: None,
                storage_class: None,
                overrides_owner: false,
            },
        };

        ReplicationConfig {
            role_arn: String::new(),
            rules: prefixes.into_iter().map(|prefix| rule(prefix.to_string())).collect(),
        }
    }

    #[test]
    fn rule_restored_by_recovery_applies_from_its_addition() {
        let [narrow_config, wide_config, intermediate_config] =
            ["a/b", "a", "a/"].map(|prefix| config_with_prefixes([prefix]));
        let changes = [
            (10, None, &narrow_config),
            (20, Some(&narrow_config), &wide_config),
            (40, Some(&narrow_config), &intermediate_config),
        ];

        for (change_count, current) in [(2, &narrow_config), (3, &intermediate_config)] {
            let mut restrictions = Restrictions::default();
            for (time_ms, before, after) in &changes[..change_count] {
                restrictions.impose(
                    history_entry("from", *before, Some(after), Timestamp(*time_ms)).expect("the rules differ"),
                    Timestamp(*time_ms),
                );
            }
            let history = ReplicationHistory::new(&restrictions, "from", current.clone());

            let destination_count_at = |time_ms| {
                history
                    .original_destinations(ReplicationCandidate::DeleteMarker { key: "a/b" }, Timestamp(time_ms))
                    .len()
            };
            assert_eq!([5, 15, 30, 50].map(destination_count_at), [0, 1, 1, 1], "after {change_count} changes");
        }
    }

    #[test]
    fn rule_added_to_large_configuration_skips_earlier_versions() {
        let before = config_with_prefixes(100..999);
        let after = config_with_prefixes(100..1_000);
        let restriction = history_entry("from", Some(&before), Some(&after), Timestamp(10)).expect("the rules differ");
        assert!(
            matches!(&restriction, Restriction::Denial { description , .. } if description.len() < 100),
            "{restriction:?}"
        );

        let mut restrictions = Restrictions::default();
        restrictions.impose(restriction, Timestamp(10));
        let history = ReplicationHistory::new(&restrictions, "from", after);

        let destination_count = |key, time_ms| {
            history.original_destinations(ReplicationCandidate::DeleteMarker { key }, Timestamp(time_ms)).len()
        };
        assert_eq!([destination_count("998", 5), destination_count("999", 5), destination_count("999", 15)], [1, 0, 1]);
    }

    #[test]
    fn version_before_unreadable_entry_has_no_original_destination() {
        let mut restrictions = Restrictions::default();
        restrictions
            .impose(Restriction::Denial { scope: history_scope("from"), description: "{".into() }, Timestamp(10));
        let history = ReplicationHistory::new(&restrictions, "from", config_with_prefixes(["a"]));

        let destination_count_at = |time_ms| {
            history.original_destinations(ReplicationCandidate::DeleteMarker { key: "a" }, Timestamp(time_ms)).len()
        };
        assert_eq!([5, 15].map(destination_count_at), [0, 1]);
    }
}
