//! Converts the old shapes of stored values when they are read. The superseded commands are in `machine/legacy.rs`.

use super::reason::ReasonKind;

/// Encodes an `Option<Reason>` in a field that was an `Option<String>` before directory format 14.
pub mod optional_reason {
    use crate::directory::reason::Reason;
    use bulkhead_model::tagged::Tagged;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    /// In postcard, the first two variants have the same bytes as an `Option<String>`.
    #[derive(Serialize, Deserialize)]
    enum StoredReason {
        Absent,
        Text(String),
        Typed(Tagged<Reason>),
    }

    pub fn serialize<S: Serializer>(reason: &Option<Reason>, serializer: S) -> Result<S::Ok, S::Error> {
        let stored = match reason.clone() {
            None => StoredReason::Absent,
            Some(Reason { text, stored_kind: None }) => StoredReason::Text(text),
            Some(reason) => StoredReason::Typed(Tagged(reason)),
        };
        stored.serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Reason>, D::Error> {
        Ok(match StoredReason::deserialize(deserializer)? {
            StoredReason::Absent => None,
            StoredReason::Text(text) => Some(text.into()),
            StoredReason::Typed(Tagged(reason)) => Some(reason),
        })
    }
}

/// Finds the kind of a reason that is stored as plain text, by the wording of release 0.1.0.
pub fn reason_kind(text: &str) -> ReasonKind {
    if text.starts_with("a decision is needed") {
        ReasonKind::DecisionNeeded
    } else if text.starts_with("cannot go on") {
        ReasonKind::Blocked
    } else if text.split_once("; the first is ").is_some_and(|(summary, _)| summary.ends_with("cannot be copied")) {
        ReasonKind::UncopyableWrites
    } else {
        ReasonKind::Other
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::reason::Reason;

    #[test]
    fn wording_decides_the_kind_only_if_none_is_stored() {
        for (text, kind) in [
            ("a decision is needed: no cell serves the account", ReasonKind::DecisionNeeded),
            ("cannot go on (will retry): no disk", ReasonKind::Blocked),
            ("2 unsent writes cannot be copied; the first is bucket/key", ReasonKind::UncopyableWrites),
            ("2 writes could not be copied yet; the first is data/cannot be copied: busy", ReasonKind::Other),
            ("cell c1: no connection", ReasonKind::Other),
        ] {
            assert_eq!(Reason::from(text).kind(), kind, "{text}");
            assert_eq!(Reason::new(ReasonKind::Other, text).kind(), ReasonKind::Other, "{text}");
        }
    }
}
