//! Pure functions for lifecycle transitions. They determine to which storage class a bucket's lifecycle rules move a
//! version, and when.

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
pub enum AgeBasis {
    Current {
        written_at: Timestamp,
    },
    /// `newer_count` is the number of the key's noncurrent objects that are newer than this one.
    Noncurrent {
        replaced_at: Timestamp,
        newer_count: u32,
    },
}

/// A version that a scan by the lifecycle job has found to be due for a transition to `storage_class`.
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
    pub fn is_for_current_version(self) -> bool {
        !matches!(self, Self::Noncurrent { .. })
    }

    /// Returns the time at which a version is due, or `None` if the schedule does not apply to the version.
    pub fn due_at(self, age_basis: AgeBasis, day_length: DayLength) -> Option<Timestamp> {
        match (self, age_basis) {
            (Self::Days(days), AgeBasis::Current { written_at }) => Some(day_length.end_after_days(written_at, days)),
            (Self::Date(date), AgeBasis::Current { .. }) => Some(date),
            (Self::Noncurrent { days, versions_to_keep }, AgeBasis::Noncurrent { replaced_at, newer_count }) => {
                versions_to_keep
                    .is_none_or(|versions_to_keep| newer_count >= versions_to_keep)
                    .then(|| day_length.end_after_days(replaced_at, days))
            }
            (Self::Days(_) | Self::Date(_), AgeBasis::Noncurrent { .. })
            | (Self::Noncurrent { .. }, AgeBasis::Current { .. }) => None,
        }
    }
}

impl Lifecycle {
    /// Returns the transitions that apply to an object of class `from`, whether or not they are due yet. Each is paired
    /// with the index of its rule.
    pub fn transitions(&self, filter_input: &FilterInput<'_>, from: StorageClass) -> Vec<(usize, Transition)> {
        let mut eligible_transitions = Vec::new();
        for (rule_index, rule) in self.rules.iter().enumerate() {
            if rule.transitions.is_empty() || !self.is_active(rule) || !rule.filter.matches(filter_input) {
                continue;
            }

            for transition in &rule.transitions {
                let to = transition.storage_class;
                if to.transition_rank() > from.transition_rank()
                    && filter_input.len >= self.min_bytes_for_transition(rule, to)
                {
                    eligible_transitions.push((rule_index, *transition));
                }
            }
        }

        eligible_transitions
    }

    fn min_bytes_for_transition(&self, rule: &LifecycleRule, to: StorageClass) -> u64 {
        let filters_by_size = rule.filter.larger_than.is_some() || rule.filter.smaller_than.is_some();
        let is_exempt_from_min_size = self.transition_min_size == TransitionMinSize::VariesByClass && to.is_archival();
        if filters_by_size || is_exempt_from_min_size { 0 } else { TRANSITION_BYTES_MIN }
    }
}
