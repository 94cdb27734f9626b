//! The lifecycle rules of a bucket, and pure functions that evaluate them for an object. Days are counted as in S3.

use super::{transition::Transition, version::Tags};
use bulkhead_model::Timestamp;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, time::Duration};

/// The lifecycle configuration of a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lifecycle {
    /// Assigned by the state machine when the configuration is stored. No two configurations of a bucket have the same
    /// revision.
    pub revision: u64,
    pub rules: Vec<LifecycleRule>,
    pub transition_min_size: TransitionMinSize,
    /// The ids of the rules that a restore, rewind or failover has reactivated. They delete nothing until an operator
    /// confirms them.
    pub paused_rule_ids: BTreeSet<String>,
}

/// `x-amz-transition-default-minimum-object-size`: which transitions skip small objects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransitionMinSize {
    #[default]
    AllClasses128K,
    VariesByClass,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "crate::legacy::StoredLifecycleRule", into = "crate::legacy::StoredLifecycleRule")]
pub struct LifecycleRule {
    pub id: String,
    pub is_enabled: bool,
    pub filter: ObjectFilter,
    pub expiration: Option<Expiration>,
    pub noncurrent_expiration: Option<NoncurrentExpiration>,
    /// Aborts uploads this many days after they were initiated.
    pub abort_uploads_after_days: Option<u32>,
    /// Storage class transitions. A rule that has any requires data format 14.
    pub transitions: Vec<Transition>,
}

impl LifecycleRule {
    /// Creates an enabled rule that matches every object and has no actions.
    pub fn new(id: String) -> Self {
        Self {
            id,
            is_enabled: true,
            filter: ObjectFilter::default(),
            expiration: None,
            noncurrent_expiration: None,
            abort_uploads_after_days: None,
            transitions: Vec::new(),
        }
    }
}

/// Selects the objects to which a rule applies. An empty filter selects all objects.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectFilter {
    #[serde(rename = "form")]
    pub xml_form: FilterXmlForm,
    pub prefix: Option<String>,
    pub tags: Tags,
    /// Size bounds in bytes. Both are exclusive.
    pub larger_than: Option<u64>,
    pub smaller_than: Option<u64>,
}

/// The XML form in which the client sent the filter, so that the same form can be returned.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum FilterXmlForm {
    /// `<Filter>` with at most one condition.
    #[default]
    Single,
    /// `<Filter><And>`
    And,
    /// `<Prefix>` in the rule itself.
    RulePrefix,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expiration {
    /// Expires the object this many days after it was written.
    Days(u32),
    /// Expires the object at this time, or immediately if the time has passed.
    Date(Timestamp),
    /// Removes delete markers without older versions, and nothing else.
    ExpiredDeleteMarkers,
    /// Expires nothing. Represents `ExpiredObjectDeleteMarker` set to false, which Terraform sends.
    Never,
}

/// Expiration of noncurrent versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NoncurrentExpiration {
    /// Days after a newer version was written.
    pub days: u32,
    /// The number of newest noncurrent objects to retain. Delete markers are not counted.
    pub versions_to_keep: Option<u32>,
}

/// The properties of an object that a filter tests. The caller need not load the tags unless [`Lifecycle::needs_tags`]
/// is true.
#[derive(Debug, Clone, Copy)]
pub struct FilterInput<'o> {
    pub key: &'o str,
    pub len: u64,
    pub tags: &'o [(String, String)],
}

impl ObjectFilter {
    pub fn matches(&self, input: &FilterInput<'_>) -> bool {
        self.matches_key(input.key)
            && self.larger_than.is_none_or(|bound| input.len > bound)
            && self.smaller_than.is_none_or(|bound| input.len < bound)
            && self.tags.iter().all(|tag| input.tags.contains(tag))
    }

    pub fn matches_key(&self, key: &str) -> bool {
        self.prefix.as_ref().is_none_or(|prefix| key.starts_with(prefix))
    }

    /// Whether the filter tests sizes or tags, which delete markers and uploads do not have.
    pub fn has_size_or_tag_condition(&self) -> bool {
        !self.tags.is_empty() || self.larger_than.is_some() || self.smaller_than.is_some()
    }
}

/// The length of a day for lifecycle rules and KMS key periods: 24 hours, except in tests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DayLength(Duration);

impl Default for DayLength {
    fn default() -> Self {
        Self(Duration::from_secs(24 * 60 * 60))
    }
}

impl DayLength {
    /// Creates a day of the given length, but at least one second.
    pub fn with_length(length: Duration) -> Self {
        Self(length.max(Duration::from_secs(1)))
    }

    pub fn duration(self) -> Duration {
        self.0
    }

    /// Returns the start of the day that contains `time`.
    pub fn start_of_day(self, time: Timestamp) -> Timestamp {
        Timestamp(time.0 - time.0 % self.millis())
    }

    pub fn millis(self) -> u64 {
        u64::try_from(self.0.as_millis()).unwrap_or(u64::MAX).max(1)
    }

    /// Returns the end of the day that is `days` after `start_time`. S3 adds the days and rounds up to midnight UTC.
    pub fn end_after_days(self, start_time: Timestamp, days: u32) -> Timestamp {
        let day_length_ms = self.millis();
        let deadline_ms = start_time.0.saturating_add(day_length_ms.saturating_mul(days.into()));
        Timestamp(deadline_ms.div_ceil(day_length_ms).saturating_mul(day_length_ms))
    }
}

impl Lifecycle {
    pub(crate) fn is_active(&self, rule: &LifecycleRule) -> bool {
        rule.is_enabled && !self.paused_rule_ids.contains(&rule.id)
    }

    fn active_rules(&self) -> impl Iterator<Item = &LifecycleRule> {
        self.rules.iter().filter(|rule| self.is_active(rule))
    }

    /// Returns the ids of the rules that replacing `current` with this configuration would activate: those that are
    /// enabled here, but are missing, different, disabled or paused in `current`.
    pub fn newly_active_rules(&self, current: Option<&Self>) -> BTreeSet<String> {
        let is_already_active =
            |rule: &LifecycleRule| current.is_some_and(|current| current.active_rules().any(|other| other == rule));
        self.rules
            .iter()
            .filter(|rule| rule.is_enabled && !is_already_active(rule))
            .map(|rule| rule.id.clone())
            .collect()
    }

    /// Returns when a current object expires, and the rule that expires it. If several rules match, the earliest expiry
    /// applies.
    pub fn current_version_expiry(
        &self,
        input: &FilterInput<'_>,
        written_at: Timestamp,
        day_length: DayLength,
    ) -> Option<(Timestamp, &LifecycleRule)> {
        let expires_at = |rule: &LifecycleRule| match rule.expiration? {
            Expiration::Days(days) => Some(day_length.end_after_days(written_at, days)),
            Expiration::Date(date) => Some(date),
            Expiration::ExpiredDeleteMarkers | Expiration::Never => None,
        };

        self.earliest_expiry(|filter| filter.matches(input), expires_at)
    }

    /// Returns when a noncurrent version expires, and by which rule. `newer_version_count` is the number of newer
    /// noncurrent objects. It is `None` for a delete marker, to which `versions_to_keep` does not apply. `replaced_at`
    /// is when the next newer version was written.
    pub fn noncurrent_expiry(
        &self,
        input: &FilterInput<'_>,
        newer_version_count: Option<u32>,
        replaced_at: Timestamp,
        day_length: DayLength,
    ) -> Option<(Timestamp, &LifecycleRule)> {
        let expires_at = |rule: &LifecycleRule| {
            let is_kept =
                |keep_count| newer_version_count.is_some_and(|newer_version_count| newer_version_count < keep_count);
            let expiration =
                rule.noncurrent_expiration.filter(|expiration| !expiration.versions_to_keep.is_some_and(is_kept))?;
            Some(day_length.end_after_days(replaced_at, expiration.days))
        };

        self.earliest_expiry(|filter| filter.matches(input), expires_at)
    }

    /// Returns when a delete marker without older versions is removed, and the rule that removes it. A rule with
    /// `ExpiredDeleteMarkers` removes it immediately. Other rules remove it when an object of the same age would
    /// expire.
    pub fn delete_marker_expiry(
        &self,
        key: &str,
        written_at: Timestamp,
        day_length: DayLength,
    ) -> Option<(Timestamp, &LifecycleRule)> {
        let expires_at = |rule: &LifecycleRule| match rule.expiration? {
            Expiration::Days(days) => Some(day_length.end_after_days(written_at, days)),
            Expiration::Date(date) => Some(date),
            Expiration::ExpiredDeleteMarkers => Some(written_at),
            Expiration::Never => None,
        };

        self.earliest_expiry(|filter| !filter.has_size_or_tag_condition() && filter.matches_key(key), expires_at)
    }

    /// Returns when an incomplete multipart upload is aborted, and the rule that aborts it.
    pub fn upload_expiry(
        &self,
        key: &str,
        initiated_at: Timestamp,
        day_length: DayLength,
    ) -> Option<(Timestamp, &LifecycleRule)> {
        let expires_at =
            |rule: &LifecycleRule| Some(day_length.end_after_days(initiated_at, rule.abort_uploads_after_days?));
        self.earliest_expiry(|filter| !filter.has_size_or_tag_condition() && filter.matches_key(key), expires_at)
    }

    fn earliest_expiry(
        &self,
        matches: impl Fn(&ObjectFilter) -> bool,
        expires_at: impl Fn(&LifecycleRule) -> Option<Timestamp>,
    ) -> Option<(Timestamp, &LifecycleRule)> {
        let rules = self.active_rules().filter(|rule| matches(&rule.filter));
        rules.filter_map(|rule| Some((expires_at(rule)?, rule))).min_by_key(|(expires_at, _)| *expires_at)
    }

    /// Whether any active expiration rule matches the object. `is_current` selects between the rules for current and
    /// for noncurrent versions.
    pub fn has_matching_expiration(&self, input: &FilterInput<'_>, is_current: bool) -> bool {
        let has_expiration = |rule: &LifecycleRule| match is_current {
            true => matches!(rule.expiration, Some(Expiration::Days(_) | Expiration::Date(_))),
            false => rule.noncurrent_expiration.is_some(),
        };
        self.active_rules().any(|rule| has_expiration(rule) && rule.filter.matches(input))
    }

    /// Whether any active rule tests tags.
    pub fn needs_tags(&self) -> bool {
        self.active_rules().any(|rule| !rule.filter.tags.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 60 * 60 * 1000;
    const DAY_MS: u64 = 24 * HOUR_MS;

    fn rule(id: &str, prefix: &str, expiration: Option<Expiration>) -> LifecycleRule {
        let filter = ObjectFilter { prefix: Some(prefix.into()), ..ObjectFilter::default() };
        LifecycleRule { filter, expiration, ..LifecycleRule::new(id.into()) }
    }

    fn lifecycle_with(rules: Vec<LifecycleRule>) -> Lifecycle {
        Lifecycle {
            revision: 1,
            rules,
            transition_min_size: TransitionMinSize::default(),
            paused_rule_ids: BTreeSet::new(),
        }
    }

    fn input(key: &str) -> FilterInput<'_> {
        FilterInput { key, len: 10, tags: &[] }
    }

    #[test]
    fn expiry_days_round_up_to_midnight() {
        let day_length = DayLength::default();
        for (written_at, days, expected) in
            [(10 * HOUR_MS, 3, 4 * DAY_MS), (0, 3, 3 * DAY_MS), (DAY_MS - 1, 0, DAY_MS), (DAY_MS + 1, 1, 3 * DAY_MS)]
        {
            assert_eq!(
                day_length.end_after_days(Timestamp(written_at), days),
                Timestamp(expected),
                "{written_at} and {days} days"
            );
        }

        assert_eq!(
            DayLength::with_length(Duration::from_secs(2)).end_after_days(Timestamp(3_000), 2),
            Timestamp(8_000)
        );
    }

    #[test]
    fn earliest_enabled_matching_rule_determines_expiry() {
        let disabled_rule = LifecycleRule { is_enabled: false, ..rule("off", "", Some(Expiration::Days(0))) };
        let date = Expiration::Date(Timestamp(5 * DAY_MS));
        let lifecycle = lifecycle_with(vec![
            rule("ten", "", Some(Expiration::Days(10))),
            rule("date", "logs/", Some(date)),
            disabled_rule,
            rule("other", "other/", Some(Expiration::Days(1))),
        ]);

        let expiry_day_and_rule = |key| {
            lifecycle
                .current_version_expiry(&input(key), Timestamp(HOUR_MS), DayLength::default())
                .map(|(expires_at, rule)| (expires_at.0 / DAY_MS, rule.id.as_str()))
        };

        assert_eq!(expiry_day_and_rule("a"), Some((11, "ten")));
        assert_eq!(expiry_day_and_rule("logs/a"), Some((5, "date")));
    }

    #[test]
    fn filter_requires_all_tags_and_size_within_bounds() {
        let tag = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        let tags = vec![tag("a", "1"), tag("b", "2")];
        let filter = ObjectFilter {
            tags: tags.clone(),
            larger_than: Some(5),
            smaller_than: Some(10),
            ..ObjectFilter::default()
        };
        let selects = |len, tags: &[(String, String)]| filter.matches(&FilterInput { key: "k", len, tags });
        assert!(selects(6, &tags) && selects(9, &tags));
        assert!(!selects(5, &tags) && !selects(10, &tags) && !selects(6, &tags[..1]));
    }

    #[test]
    fn noncurrent_expiry_counts_from_replacement_and_keeps_newest() {
        let noncurrent = Some(NoncurrentExpiration { days: 2, versions_to_keep: Some(1) });
        let lifecycle =
            lifecycle_with(vec![LifecycleRule { noncurrent_expiration: noncurrent, ..rule("r", "", None) }]);
        let expiry_with_newer_versions = |newer_version_count| {
            lifecycle.noncurrent_expiry(&input("k"), newer_version_count, Timestamp(DAY_MS), DayLength::default())
        };
        assert!(expiry_with_newer_versions(Some(0)).is_none());
        for newer_version_count in [Some(1), None] {
            assert_eq!(
                expiry_with_newer_versions(newer_version_count).map(|(expires_at, _)| expires_at),
                Some(Timestamp(3 * DAY_MS)),
                "{newer_version_count:?}"
            );
        }
    }

    #[test]
    fn expired_delete_marker_is_removed_immediately_or_by_age() {
        let written_at = Timestamp(HOUR_MS);
        let expires_at = |expiration| {
            lifecycle_with(vec![rule("r", "", Some(expiration))])
                .delete_marker_expiry("k", written_at, DayLength::default())
                .map(|(expires_at, _)| expires_at)
        };
        assert_eq!(expires_at(Expiration::ExpiredDeleteMarkers), Some(written_at));
        assert_eq!(expires_at(Expiration::Days(1)), Some(Timestamp(2 * DAY_MS)));
    }
}
