//! Pure functions for lifecycle transitions, which determine the storage class that the rules give a version, and when.

use crate::{
    lifecycle::{DayLength, FilterInput, Lifecycle, LifecycleRule, TransitionMinSize},
    storage_class::StorageClass,
    version::VersionId,
};
use bulkhead_cell_limits::TRANSITION_BYTES_MIN;
use bulkhead_model::Timestamp;
use serde::{Deserialize, Serialize};

/// A rule's `Transition` or `NoncurrentVersionTransition`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transition {
    pub schedule: TransitionSchedule,
    pub storage_class: StorageClass,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransitionSchedule {
    /// Current objects, this many days after they were written.
    Days(u32),
    /// Current objects of any age, from this time on.
    Date(Timestamp),
    /// Noncurrent objects, `days` after they were replaced, except the newest `versions_to_keep` of each key.
    Noncurrent { days: u32, versions_to_keep: Option<u32> },
}

/// The time from which a version's age in days is counted.
#[derive(Debug, Clone, Copy)]
pub enum Age {
    Current {
        written_at: Timestamp,
    },
    /// `newer_count` is the number of the key's noncurrent objects that are newer than this one.
    Noncurrent {
        replaced_at: Timestamp,
        newer_count: u32,
    },
}

/// A version that a lifecycle pass has found to be due for `storage_class`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DueTransition {
    pub key: String,
    pub version: VersionId,
    pub is_current: bool,
    pub storage_class: StorageClass,
    /// The position of the rule in the configuration.
    pub rule_index: usize,
}

impl TransitionSchedule {
    pub fn is_for_current(self) -> bool {
        !matches!(self, Self::Noncurrent { .. })
    }

    /// Returns the time at which a version is due, or `None` if the schedule does not apply to the version.
    pub fn due_at(self, age: Age, day: DayLength) -> Option<Timestamp> {
        match (self, age) {
            (Self::Days(days), Age::Current { written_at }) => Some(day.end_after_days(written_at, days)),
            (Self::Date(date), Age::Current { .. }) => Some(date),
            (Self::Noncurrent { days, versions_to_keep: keep }, Age::Noncurrent { replaced_at, newer_count }) => {
                keep.is_none_or(|keep| newer_count >= keep).then(|| day.end_after_days(replaced_at, days))
            }
            (Self::Days(_) | Self::Date(_), Age::Noncurrent { .. })
            | (Self::Noncurrent { .. }, Age::Current { .. }) => None,
        }
    }
}

impl Lifecycle {
    /// Returns the transitions that apply to an object of class `from`, whether or not they are due yet. Each is paired
    /// with the index of its rule.
    pub fn transitions(&self, filter_input: &FilterInput<'_>, from: StorageClass) -> Vec<(usize, Transition)> {
        let mut eligible_transitions = Vec::new();
        for (position, rule) in self.rules.iter().enumerate() {
            if rule.transitions.is_empty() || !self.is_active(rule) || !rule.filter.matches(filter_input) {
                continue;
            }

            for transition in &rule.transitions {
                let to = transition.storage_class;
                if to.coldness() > from.coldness() && filter_input.len >= self.min_object_bytes(rule, to) {
                    eligible_transitions.push((position, *transition));
                }
            }
        }

        eligible_transitions
    }

    fn min_object_bytes(&self, rule: &LifecycleRule, to: StorageClass) -> u64 {
        let filters_by_size = rule.filter.larger_than.is_some() || rule.filter.smaller_than.is_some();
        let is_exempt = self.transition_min_size == TransitionMinSize::VariesByClass && to.is_archival();
        if filters_by_size || is_exempt { 0 } else { TRANSITION_BYTES_MIN }
    }
}
