//! The stored form of a lifecycle rule. A rule without transitions is encoded exactly as in format 4.

use super::{V4, V14};
use crate::{
    lifecycle::{Expiration, LifecycleRule, NoncurrentExpiration, ObjectFilter},
    transition::Transition,
};
use serde::{Deserialize, Serialize};

/// The oldest format that can express these rules.
pub(crate) fn format_for_rules(rules: &[LifecycleRule]) -> u8 {
    if rules.iter().all(|rule| rule.transitions.is_empty()) { V4 } else { V14 }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct StoredRule {
    id: String,
    is_enabled: bool,
    filter: ObjectFilter,
    expiration: Option<Expiration>,
    noncurrent: Option<NoncurrentExpiration>,
    other_actions: OtherActions,
}

/// Rules are stored in a list, so no field can be appended to them. In format 4, the last field of a rule is an
/// `Option<u32>`. This enum encodes its first two variants in the same way, and adds a third for transitions.
#[derive(Serialize, Deserialize)]
enum OtherActions {
    None,
    AbortUploads(u32),
    Transitions { abort_uploads_days: Option<u32>, transitions: Vec<Transition> },
}

impl From<LifecycleRule> for StoredRule {
    fn from(rule: LifecycleRule) -> Self {
        let LifecycleRule {
            id,
            is_enabled,
            filter,
            expiration,
            noncurrent_expiration: noncurrent,
            abort_uploads_days,
            transitions,
        } = rule;
        let other_actions = if transitions.is_empty() {
            abort_uploads_days.map_or(OtherActions::None, OtherActions::AbortUploads)
        } else {
            OtherActions::Transitions { abort_uploads_days, transitions }
        };
        Self { id, is_enabled, filter, expiration, noncurrent, other_actions }
    }
}

impl From<StoredRule> for LifecycleRule {
    fn from(stored: StoredRule) -> Self {
        let StoredRule { id, is_enabled, filter, expiration, noncurrent, other_actions } = stored;
        let (abort_uploads_days, transitions) = match other_actions {
            OtherActions::None => (None, Vec::new()),
            OtherActions::AbortUploads(days) => (Some(days), Vec::new()),
            OtherActions::Transitions { abort_uploads_days, transitions } => (abort_uploads_days, transitions),
        };
        Self { id, is_enabled, filter, expiration, noncurrent_expiration: noncurrent, abort_uploads_days, transitions }
    }
}
