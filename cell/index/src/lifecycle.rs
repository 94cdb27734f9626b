//! Lifecycle rules of a bucket, and what they say of an object: pure functions with S3's rules for days.

use super::{transition::Transition, version::Tags};
use bulkhead_model::Timestamp;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, time::Duration};

/// The lifecycle configuration of a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lifecycle {
    /// Set by `apply`: differs between any two configurations of a bucket.
    pub revision: u64,
    pub rules: Vec<Rule>,
    pub minimum: TransitionMinimum,
    /// The ids of the rules that a restore or failover has brought back. They delete nothing until they are confirmed.
    pub paused: BTreeSet<String>,
}

/// `x-amz-transition-default-minimum-object-size`: which transitions skip small objects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransitionMinimum {
    #[default]
    All128K,
    VariesByClass,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "crate::format::StoredRule", into = "crate::format::StoredRule")]
pub struct Rule {
    pub id: String,
    pub is_enabled: bool,
    pub filter: Filter,
    pub expiration: Option<Expiration>,
    pub noncurrent: Option<NoncurrentExpiration>,
    /// Aborts uploads so many days after they were initiated.
    pub abort_uploads_days: Option<u32>,
    /// Need format 14.
    pub transitions: Vec<Transition>,
}

/// The objects that a rule is for. An empty filter selects all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    pub form: FilterForm,
    pub prefix: Option<String>,
    pub tags: Tags,
    /// Both exclusive.
    pub larger_than: Option<u64>,
    pub smaller_than: Option<u64>,
}

/// The XML in which the client stated the filter, so that it gets the same back.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum FilterForm {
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
    /// So many days after the object was written.
    Days(u32),
    /// From this time on.
    Date(Timestamp),
    /// Removes delete markers without older versions, and nothing else.
    LoneMarkers,
    /// Nothing: `ExpiredObjectDeleteMarker` is false, as Terraform states it.
    Never,
}

/// Expiration of noncurrent versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NoncurrentExpiration {
    /// Days after a newer version was written.
    pub days: u32,
    /// So many of the newest noncurrent objects stay. Delete markers do not count.
    pub keep: Option<u32>,
}

/// What a filter looks at. Tags are read only if a rule needs them.
#[derive(Debug, Clone, Copy)]
pub struct Subject<'o> {
    pub key: &'o str,
    pub len: u64,
    pub tags: &'o [(String, String)],
}

impl Filter {
    pub fn selects(&self, subject: &Subject<'_>) -> bool {
        self.selects_key(subject.key)
            && self.larger_than.is_none_or(|bound| subject.len > bound)
            && self.smaller_than.is_none_or(|bound| subject.len < bound)
            && self.tags.iter().all(|tag| subject.tags.contains(tag))
    }

    pub fn selects_key(&self, key: &str) -> bool {
        self.prefix.as_ref().is_none_or(|prefix| key.starts_with(prefix))
    }

    /// Whether it looks at sizes or tags, which delete markers and uploads do not have.
    pub fn needs_object(&self) -> bool {
        !self.tags.is_empty() || self.larger_than.is_some() || self.smaller_than.is_some()
    }
}

/// The length of a day: 24 hours, except in tests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Day(Duration);

impl Default for Day {
    fn default() -> Self {
        Self(Duration::from_secs(24 * 60 * 60))
    }
}

impl Day {
    /// A day of at least a second.
    pub fn lasting(length: Duration) -> Self {
        Self(length.max(Duration::from_secs(1)))
    }

    pub fn length(self) -> Duration {
        self.0
    }

    /// The beginning of the day of `time`.
    pub fn start(self, time: Timestamp) -> Timestamp {
        Timestamp(time.0 - time.0 % self.millis())
    }

    pub fn millis(self) -> u64 {
        u64::try_from(self.0.as_millis()).unwrap_or(u64::MAX).max(1)
    }

    /// The end of the day that is `days` after `since`: S3 adds the days and rounds up to midnight UTC.
    pub fn after(self, since: Timestamp, days: u32) -> Timestamp {
        let day = self.millis();
        let at = since.0.saturating_add(day.saturating_mul(days.into()));
        Timestamp(at.div_ceil(day).saturating_mul(day))
    }
}

impl Lifecycle {
    pub(crate) fn is_in_force(&self, rule: &Rule) -> bool {
        rule.is_enabled && !self.paused.contains(&rule.id)
    }

    fn enabled(&self) -> impl Iterator<Item = &Rule> {
        self.rules.iter().filter(|rule| self.is_in_force(rule))
    }

    /// The ids of the enabled rules that are not in force in `present`: missing, different, disabled or paused.
    pub fn revived(&self, present: Option<&Self>) -> BTreeSet<String> {
        let is_in_force = |rule: &Rule| present.is_some_and(|present| present.enabled().any(|other| other == rule));
        self.rules.iter().filter(|rule| rule.is_enabled && !is_in_force(rule)).map(|rule| rule.id.clone()).collect()
    }

    /// When the current object expires, and by which rule. The earliest date wins.
    pub fn expiry(&self, subject: &Subject<'_>, written: Timestamp, day: Day) -> Option<(Timestamp, &Rule)> {
        let at = |rule: &Rule| match rule.expiration? {
            Expiration::Days(days) => Some(day.after(written, days)),
            Expiration::Date(date) => Some(date),
            Expiration::LoneMarkers | Expiration::Never => None,
        };
        let dated =
            self.enabled().filter(|rule| rule.filter.selects(subject)).filter_map(|rule| Some((at(rule)?, rule)));
        dated.min_by_key(|(at, _)| *at)
    }

    /// When a noncurrent version expires, and by which rule. `newer` objects are noncurrent too and newer than it; `None` for a delete marker, which
    /// no rule keeps. `replaced` is when the next newer version was written.
    pub fn noncurrent_expiry(
        &self,
        subject: &Subject<'_>,
        newer: Option<u32>,
        replaced: Timestamp,
        day: Day,
    ) -> Option<(Timestamp, &Rule)> {
        let at = |rule: &Rule| {
            let is_kept = |keep| newer.is_some_and(|newer| newer < keep);
            let expiration = rule.noncurrent.filter(|expiration| !expiration.keep.is_some_and(is_kept))?;
            Some(day.after(replaced, expiration.days))
        };
        let dated =
            self.enabled().filter(|rule| rule.filter.selects(subject)).filter_map(|rule| Some((at(rule)?, rule)));
        dated.min_by_key(|(at, _)| *at)
    }

    /// When a delete marker without older versions is removed, and by which rule: at once, or when an object of its age would expire.
    pub fn marker_expiry(&self, key: &str, written: Timestamp, day: Day) -> Option<(Timestamp, &Rule)> {
        let at = |rule: &Rule| match rule.expiration? {
            Expiration::Days(days) => Some(day.after(written, days)),
            Expiration::Date(date) => Some(date),
            Expiration::LoneMarkers => Some(written),
            Expiration::Never => None,
        };
        let fits = |rule: &&Rule| !rule.filter.needs_object() && rule.filter.selects_key(key);
        self.enabled().filter(fits).filter_map(|rule| Some((at(rule)?, rule))).min_by_key(|(at, _)| *at)
    }

    /// When an upload is aborted, and by which rule.
    pub fn upload_expiry(&self, key: &str, initiated: Timestamp, day: Day) -> Option<(Timestamp, &Rule)> {
        let fits = |rule: &&Rule| !rule.filter.needs_object() && rule.filter.selects_key(key);
        let at = |rule: &Rule| Some(day.after(initiated, rule.abort_uploads_days?));
        self.enabled().filter(fits).filter_map(|rule| Some((at(rule)?, rule))).min_by_key(|(at, _)| *at)
    }

    /// Whether a rule that deletes current objects, or noncurrent ones, still selects this one.
    pub fn still_selects(&self, subject: &Subject<'_>, is_current: bool) -> bool {
        let deletes = |rule: &Rule| match is_current {
            true => matches!(rule.expiration, Some(Expiration::Days(_) | Expiration::Date(_))),
            false => rule.noncurrent.is_some(),
        };
        self.enabled().any(|rule| deletes(rule) && rule.filter.selects(subject))
    }

    /// Whether any rule looks at tags.
    pub fn needs_tags(&self) -> bool {
        self.enabled().any(|rule| !rule.filter.tags.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 60 * 60 * 1000;
    const DAY: u64 = 24 * HOUR;

    fn rule(id: &str, prefix: &str, expiration: Option<Expiration>) -> Rule {
        let filter = Filter { prefix: Some(prefix.into()), ..Filter::default() };
        Rule {
            id: id.into(),
            is_enabled: true,
            filter,
            expiration,
            noncurrent: None,
            abort_uploads_days: None,
            transitions: Vec::new(),
        }
    }

    fn of(rules: Vec<Rule>) -> Lifecycle {
        Lifecycle { revision: 1, rules, minimum: TransitionMinimum::default(), paused: BTreeSet::new() }
    }

    fn subject(key: &str) -> Subject<'_> {
        Subject { key, len: 10, tags: &[] }
    }

    #[test]
    fn days_end_at_midnight_after_they_are_over() {
        let day = Day::default();
        for (written, days, expected) in
            [(10 * HOUR, 3, 4 * DAY), (0, 3, 3 * DAY), (DAY - 1, 0, DAY), (DAY + 1, 1, 3 * DAY)]
        {
            assert_eq!(day.after(Timestamp(written), days), Timestamp(expected), "{written} and {days} days");
        }
        assert_eq!(Day::lasting(Duration::from_secs(2)).after(Timestamp(3_000), 2), Timestamp(8_000));
    }

    #[test]
    fn the_earliest_rule_wins_and_one_that_is_disabled_or_elsewhere_does_not_count() {
        let off = Rule { is_enabled: false, ..rule("off", "", Some(Expiration::Days(0))) };
        let date = Expiration::Date(Timestamp(5 * DAY));
        let rules = of(vec![
            rule("ten", "", Some(Expiration::Days(10))),
            rule("date", "logs/", Some(date)),
            off,
            rule("other", "other/", Some(Expiration::Days(1))),
        ]);
        let expiry = |key| {
            rules
                .expiry(&subject(key), Timestamp(HOUR), Day::default())
                .map(|(at, rule)| (at.0 / DAY, rule.id.as_str()))
        };
        assert_eq!(expiry("a"), Some((11, "ten")));
        assert_eq!(expiry("logs/a"), Some((5, "date")));
    }

    #[test]
    fn a_filter_wants_all_of_its_tags_and_a_size_between_its_bounds() {
        let tag = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        let tags = vec![tag("a", "1"), tag("b", "2")];
        let filter = Filter { tags: tags.clone(), larger_than: Some(5), smaller_than: Some(10), ..Filter::default() };
        let selects = |len, tags: &[(String, String)]| filter.selects(&Subject { key: "k", len, tags });
        assert!(selects(6, &tags) && selects(9, &tags));
        assert!(!selects(5, &tags) && !selects(10, &tags) && !selects(6, &tags[..1]));
    }

    #[test]
    fn noncurrent_versions_expire_by_when_they_were_replaced_and_the_newest_are_kept() {
        let noncurrent = Some(NoncurrentExpiration { days: 2, keep: Some(1) });
        let rules = of(vec![Rule { noncurrent, ..rule("r", "", None) }]);
        let expiry = |newer| rules.noncurrent_expiry(&subject("k"), newer, Timestamp(DAY), Day::default());
        assert!(expiry(Some(0)).is_none());
        for newer in [Some(1), None] {
            assert_eq!(expiry(newer).map(|(at, _)| at), Some(Timestamp(3 * DAY)), "{newer:?}");
        }
    }

    #[test]
    fn a_lone_marker_goes_at_once_or_with_the_age_of_objects() {
        let written = Timestamp(HOUR);
        let at = |expiration| {
            of(vec![rule("r", "", Some(expiration))]).marker_expiry("k", written, Day::default()).map(|(at, _)| at)
        };
        assert_eq!(at(Expiration::LoneMarkers), Some(written));
        assert_eq!(at(Expiration::Days(1)), Some(Timestamp(2 * DAY)));
    }
}
