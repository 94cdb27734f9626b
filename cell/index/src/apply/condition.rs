//! Preconditions of writes. Pure.

use crate::{
    command::{Condition, EtagMatch, Refusal},
    record::Etag,
};
use bulkhead_model::Timestamp;

/// Checks `condition` against the current object. `If-Match` on a key without an object is `NoSuchKey`.
///
/// # Errors
/// `NoSuchKey` or `PreconditionFailed`.
pub fn check(condition: &Condition, current: Option<Etag>) -> Result<(), Refusal> {
    if let Some(wanted) = &condition.if_match {
        let Some(current) = current else { return Err(Refusal::NoSuchKey) };
        if !matches(wanted, current) {
            return Err(Refusal::PreconditionFailed);
        }
    }
    if let (Some(unwanted), Some(current)) = (&condition.if_none_match, current)
        && matches(unwanted, current)
    {
        return Err(Refusal::PreconditionFailed);
    }
    Ok(())
}

/// Checks the size and the time of an object, given as such. The time counts in seconds.
///
/// # Errors
/// `NoSuchKey` or `PreconditionFailed`.
pub fn check_size_and_time(
    len: Option<u64>,
    modified: Option<Timestamp>,
    found: Option<(u64, Timestamp)>,
) -> Result<(), Refusal> {
    if len.is_none() && modified.is_none() {
        return Ok(());
    }
    let (own, written) = found.ok_or(Refusal::NoSuchKey)?;
    let holds =
        len.is_none_or(|len| len == own) && modified.is_none_or(|modified| modified.seconds() == written.seconds());
    if holds { Ok(()) } else { Err(Refusal::PreconditionFailed) }
}

fn matches(wanted: &EtagMatch, current: Etag) -> bool {
    match wanted {
        EtagMatch::Any => true,
        EtagMatch::OneOf(etags) => etags.contains(&current),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn etag(n: u8) -> Etag {
        Etag { md5: [n; 16], parts: None }
    }

    #[test]
    fn each_condition_is_decided_against_the_current_object() {
        let one = || Some(EtagMatch::OneOf(vec![etag(1), etag(2)]));
        let any = || Some(EtagMatch::Any);
        for (if_match, if_none_match, current, expected) in [
            (None, None, None, Ok(())),
            (None, None, Some(1), Ok(())),
            (any(), None, None, Err(Refusal::NoSuchKey)),
            (any(), None, Some(9), Ok(())),
            (one(), None, None, Err(Refusal::NoSuchKey)),
            (one(), None, Some(2), Ok(())),
            (one(), None, Some(9), Err(Refusal::PreconditionFailed)),
            (None, any(), None, Ok(())),
            (None, any(), Some(9), Err(Refusal::PreconditionFailed)),
            (None, one(), None, Ok(())),
            (None, one(), Some(1), Err(Refusal::PreconditionFailed)),
            (None, one(), Some(9), Ok(())),
            (one(), any(), Some(1), Err(Refusal::PreconditionFailed)),
        ] {
            let condition = Condition { if_match, if_none_match };
            assert_eq!(check(&condition, current.map(etag)), expected, "{condition:?} of {current:?}");
        }
    }

    #[test]
    fn size_and_time_are_compared_with_the_object() {
        let object = Some((5, Timestamp(2_900)));
        for (len, modified, found, expected) in [
            (None, None, None, Ok(())),
            (Some(5), Some(Timestamp(2_000)), object, Ok(())),
            (Some(6), None, object, Err(Refusal::PreconditionFailed)),
            (None, Some(Timestamp(3_000)), object, Err(Refusal::PreconditionFailed)),
            (Some(5), None, None, Err(Refusal::NoSuchKey)),
        ] {
            assert_eq!(check_size_and_time(len, modified, found), expected, "{len:?} {modified:?} of {found:?}");
        }
    }

    #[test]
    fn an_etag_of_parts_differs_from_a_plain_one() {
        let condition = Condition { if_match: Some(EtagMatch::OneOf(vec![etag(1)])), if_none_match: None };
        let of_parts = Etag { parts: Some(1), ..etag(1) };
        assert_eq!(check(&condition, Some(of_parts)), Err(Refusal::PreconditionFailed));
    }
}
