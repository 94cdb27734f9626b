//! Evaluates the conditions of a read or of a copy's source, with the precedence of RFC 9110 §13.2.2.
//!
//! `If-Match` overrides `If-Unmodified-Since`, and `If-None-Match` overrides `If-Modified-Since`. A failure of the
//! first pair returns `412`, and a failure of the second returns `304`. Conditions on writes are evaluated by the
//! index's state machine, not here.

use bulkhead_cell_index::{command::EtagMatch, record::Etag};
use bulkhead_model::Timestamp;

/// The conditions of a read. Dates have HTTP's resolution: whole seconds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReadConditions {
    pub if_match: Option<EtagMatch>,
    pub if_none_match: Option<EtagMatch>,
    pub if_modified_since: Option<Timestamp>,
    pub if_unmodified_since: Option<Timestamp>,
    pub if_range: Option<IfRange>,
}

/// The `If-Range` condition. If the object no longer matches it, the whole object is sent instead of the range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IfRange {
    Etag(EtagMatch),
    Unmodified(Timestamp),
}

impl ReadConditions {
    /// Whether to honour the requested range. Returns false if `If-Range` shows that the client holds part of another
    /// version.
    pub fn allows_range(&self, etag: &Etag, modified_at: Timestamp) -> bool {
        match &self.if_range {
            None => true,
            Some(IfRange::Etag(etag_match)) => etag_matches(etag_match, etag),
            Some(IfRange::Unmodified(since)) => modified_at.unix_seconds() == since.unix_seconds(),
        }
    }
}

/// Identifies one condition, so that an error can report it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadCondition {
    IfMatch,
    IfNoneMatch,
    IfModifiedSince,
    IfUnmodifiedSince,
}

impl std::fmt::Display for ReadCondition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::IfMatch => "If-Match",
            Self::IfNoneMatch => "If-None-Match",
            Self::IfModifiedSince => "If-Modified-Since",
            Self::IfUnmodifiedSince => "If-Unmodified-Since",
        })
    }
}

/// The result of evaluating the conditions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConditionResult {
    Proceed,
    NotModified(ReadCondition),
    Failed(ReadCondition),
}

/// Evaluates the conditions against an object's ETag and modification time. An `If-Modified-Since` later than both
/// `now` and the modification time is ignored, since the object may still change before that date.
pub fn evaluate(conditions: &ReadConditions, etag: &Etag, modified_at: Timestamp, now: Timestamp) -> ConditionResult {
    let modified_seconds = modified_at.unix_seconds();
    if let Some(etag_match) = &conditions.if_match {
        if !etag_matches(etag_match, etag) {
            return ConditionResult::Failed(ReadCondition::IfMatch);
        }
    } else if let Some(since) = conditions.if_unmodified_since
        && modified_seconds > since.unix_seconds()
    {
        return ConditionResult::Failed(ReadCondition::IfUnmodifiedSince);
    }

    if let Some(etag_match) = &conditions.if_none_match {
        if etag_matches(etag_match, etag) {
            return ConditionResult::NotModified(ReadCondition::IfNoneMatch);
        }
    } else if let Some(since) = conditions.if_modified_since
        && modified_seconds <= since.unix_seconds()
        && since.unix_seconds() <= modified_seconds.max(now.unix_seconds())
    {
        return ConditionResult::NotModified(ReadCondition::IfModifiedSince);
    }

    ConditionResult::Proceed
}

/// Whether an object's ETag matches the condition.
pub fn etag_matches(etag_match: &EtagMatch, etag: &Etag) -> bool {
    match etag_match {
        EtagMatch::Any => true,
        EtagMatch::OneOf(etags) => etags.contains(etag),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MODIFIED_AT: Timestamp = Timestamp(100_900);
    const ETAG: Etag = Etag { md5: [1; 16], part_count: None };

    fn same_etag() -> Option<EtagMatch> {
        Some(EtagMatch::OneOf(vec![ETAG]))
    }

    fn other_etag() -> Option<EtagMatch> {
        Some(EtagMatch::OneOf(vec![Etag { md5: [1; 16], part_count: Some(1) }]))
    }

    fn seconds(seconds: u64) -> Option<Timestamp> {
        Some(Timestamp(seconds * 1000))
    }

    #[test]
    fn if_range_of_another_version_ignores_the_range() {
        let allows =
            |if_range| ReadConditions { if_range, ..ReadConditions::default() }.allows_range(&ETAG, MODIFIED_AT);
        let etag = |etag_match: Option<EtagMatch>| etag_match.map(IfRange::Etag);
        assert!(allows(None) && allows(etag(same_etag())) && !allows(etag(other_etag())));
        let since = |seconds: u64| Some(IfRange::Unmodified(Timestamp(seconds * 1000)));
        assert!(allows(since(100)) && !allows(since(99)) && !allows(since(101)));
    }

    #[test]
    fn conditions_and_their_precedence_follow_rfc_9110() {
        use ConditionResult::{Failed, NotModified, Proceed};
        use ReadCondition::{IfMatch, IfModifiedSince, IfNoneMatch, IfUnmodifiedSince};
        let any = || Some(EtagMatch::Any);

        // The first four columns are If-Match, If-None-Match, If-Modified-Since and If-Unmodified-Since.
        for (if_match, if_none_match, if_modified_since, if_unmodified_since, expected) in [
            (None, None, None, None, Proceed),
            (same_etag(), None, None, None, Proceed),
            (any(), None, None, None, Proceed),
            (other_etag(), None, None, None, Failed(IfMatch)),
            (None, same_etag(), None, None, NotModified(IfNoneMatch)),
            (None, any(), None, None, NotModified(IfNoneMatch)),
            (None, other_etag(), None, None, Proceed),
            (None, None, seconds(99), None, Proceed),
            (None, None, seconds(100), None, NotModified(IfModifiedSince)),
            (None, None, seconds(101), None, NotModified(IfModifiedSince)),
            (None, None, seconds(102), None, Proceed),
            (None, None, None, seconds(99), Failed(IfUnmodifiedSince)),
            (None, None, None, seconds(100), Proceed),
            (same_etag(), None, None, seconds(99), Proceed),
            (None, other_etag(), seconds(100), None, Proceed),
            (None, same_etag(), seconds(99), None, NotModified(IfNoneMatch)),
            (other_etag(), same_etag(), None, None, Failed(IfMatch)),
            (same_etag(), same_etag(), None, None, NotModified(IfNoneMatch)),
            (None, same_etag(), None, seconds(99), Failed(IfUnmodifiedSince)),
        ] {
            let conditions =
                ReadConditions { if_match, if_none_match, if_modified_since, if_unmodified_since, if_range: None };
            assert_eq!(evaluate(&conditions, &ETAG, MODIFIED_AT, Timestamp(101_000)), expected, "{conditions:?}");
        }
    }
}
