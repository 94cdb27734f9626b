//! The stored form of a lifecycle rule. A rule without transitions is encoded exactly as in format 4.

use crate::{
    lifecycle::{Expiration, LifecycleRule, NoncurrentExpiration, ObjectFilter},
    transition::Transition,
};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(crate) struct StoredLifecycleRule {
    id: String,
    is_enabled: bool,
    filter: ObjectFilter,
    expiration: Option<Expiration>,
    noncurrent_expiration: Option<NoncurrentExpiration>,
    abort_and_transitions: AbortAndTransitionActions,
}

/// Rules are stored in a list, so no field can be appended to them. In format 4, the last field of a rule is an
/// `Option<u32>`. This enum encodes its first two variants in the same way, and adds a third for transitions.
#[derive(Serialize, Deserialize)]
enum AbortAndTransitionActions {
    None,
    AbortUploads(u32),
    Transitions { abort_uploads_after_days: Option<u32>, transitions: Vec<Transition> },
}

impl From<LifecycleRule> for StoredLifecycleRule {
    fn from(rule: LifecycleRule) -> Self {
        let LifecycleRule {
            id,
            is_enabled,
            filter,
            expiration,
            noncurrent_expiration,
            abort_uploads_after_days,
            transitions,
        } = rule;
        let abort_and_transitions = if transitions.is_empty() {
            abort_uploads_after_days.map_or(AbortAndTransitionActions::None, AbortAndTransitionActions::AbortUploads)
        } else {
            AbortAndTransitionActions::Transitions { abort_uploads_after_days, transitions }
        };
        Self { id, is_enabled, filter, expiration, noncurrent_expiration, abort_and_transitions }
    }
}

impl From<StoredLifecycleRule> for LifecycleRule {
    fn from(stored: StoredLifecycleRule) -> Self {
        let StoredLifecycleRule { id, is_enabled, filter, expiration, noncurrent_expiration, abort_and_transitions } =
            stored;
        let (abort_uploads_after_days, transitions) = match abort_and_transitions {
            AbortAndTransitionActions::None => (None, Vec::new()),
            AbortAndTransitionActions::AbortUploads(days) => (Some(days), Vec::new()),
            AbortAndTransitionActions::Transitions { abort_uploads_after_days, transitions } => {
                (abort_uploads_after_days, transitions)
            }
        };
        Self { id, is_enabled, filter, expiration, noncurrent_expiration, abort_uploads_after_days, transitions }
    }
}
