//! Lifecycle transitions: which storage class the rules give a version, and when. Pure.

use crate::{
    lifecycle::{Day, Lifecycle, Rule, Subject, TransitionMinimum},
    storage_class::StorageClass,
    version::VersionId,
};
use bulkhead_cell_limits::TRANSITION_BYTES_MIN;
use bulkhead_model::Timestamp;
use serde::{Deserialize, Serialize};

/// A rule's `Transition` or `NoncurrentVersionTransition`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transition {
    pub schedule: Schedule,
    pub class: StorageClass,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Schedule {
    /// Current objects, this many days after they were written.
    Days(u32),
    /// Current objects of any age, from this time on.
    Date(Timestamp),
    /// Noncurrent objects, `days` after they were replaced, except the newest `keep` of each key.
    Noncurrent { days: u32, keep: Option<u32> },
}

/// The time from which the days of a version are counted.
#[derive(Debug, Clone, Copy)]
pub enum Age {
    Current {
        written: Timestamp,
    },
    /// `newer` counts the key's noncurrent objects that are newer than this one.
    Noncurrent {
        replaced: Timestamp,
        newer: u32,
    },
}

/// A version that a lifecycle pass has found to be due for `class`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DueTransition {
    pub key: String,
    pub version: VersionId,
    pub is_current: bool,
    pub class: StorageClass,
    /// The position of the rule in the configuration.
    pub rule: usize,
}

impl Schedule {
    pub fn is_for_current(self) -> bool {
        !matches!(self, Self::Noncurrent { .. })
    }

    /// When a version is due. `None` if the schedule does not apply to the version.
    pub fn due(self, age: Age, day: Day) -> Option<Timestamp> {
        match (self, age) {
            (Self::Days(days), Age::Current { written }) => Some(day.after(written, days)),
            (Self::Date(date), Age::Current { .. }) => Some(date),
            (Self::Noncurrent { days, keep }, Age::Noncurrent { replaced, newer }) => {
                keep.is_none_or(|keep| newer >= keep).then(|| day.after(replaced, days))
            }
            (Self::Days(_) | Self::Date(_), Age::Noncurrent { .. })
            | (Self::Noncurrent { .. }, Age::Current { .. }) => None,
        }
    }
}

impl Lifecycle {
    /// The transitions that an object of class `from` is eligible for, due or not, each with the position of its rule.
    pub fn transitions(&self, subject: &Subject<'_>, from: StorageClass) -> Vec<(usize, Transition)> {
        let mut eligible = Vec::new();
        for (position, rule) in self.rules.iter().enumerate() {
            if rule.transitions.is_empty() || !self.is_in_force(rule) || !rule.filter.selects(subject) {
                continue;
            }
            for transition in &rule.transitions {
                let to = transition.class;
                if to.coldness() > from.coldness() && subject.len >= self.bytes_min(rule, to) {
                    eligible.push((position, *transition));
                }
            }
        }
        eligible
    }

    fn bytes_min(&self, rule: &Rule, to: StorageClass) -> u64 {
        let filters_by_size = rule.filter.larger_than.is_some() || rule.filter.smaller_than.is_some();
        let is_exempt = self.minimum == TransitionMinimum::VariesByClass && to.is_archival();
        if filters_by_size || is_exempt { 0 } else { TRANSITION_BYTES_MIN }
    }
}
