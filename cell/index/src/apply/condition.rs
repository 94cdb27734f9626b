//! Evaluates the preconditions of conditional writes, such as `If-Match` and `If-None-Match`.

use crate::{
    command::{EtagMatch, Rejection, WriteCondition},
    record::Etag,
};
use bulkhead_model::Timestamp;

/// Checks `condition` against the ETag of the current object. `If-Match` on a key without an object fails with
/// `NoSuchKey`.
///
/// # Errors
/// Returns `NoSuchKey` or `PreconditionFailed` if the condition is not met.
pub fn check(condition: &WriteCondition, current_etag: Option<Etag>) -> Result<(), Rejection> {
    if let Some(expected_etags) = &condition.if_match {
        let Some(current) = current_etag else { return Err(Rejection::NoSuchKey) };
        if !matches(expected_etags, current) {
            return Err(Rejection::PreconditionFailed);
        }
    }

    if let (Some(excluded_etags), Some(current)) = (&condition.if_none_match, current_etag)
        && matches(excluded_etags, current)
    {
        return Err(Rejection::PreconditionFailed);
    }

    Ok(())
}

/// Checks the expected size and modification time against those of the `current` object. Times are compared in whole
/// seconds.
///
/// # Errors
/// Returns `NoSuchKey` or `PreconditionFailed` if the condition is not met.
pub fn check_size_and_time(
    len: Option<u64>,
    modified_at: Option<Timestamp>,
    current: Option<(u64, Timestamp)>,
) -> Result<(), Rejection> {
    if len.is_none() && modified_at.is_none() {
        return Ok(());
    }
    let (current_len, current_modified_at) = current.ok_or(Rejection::NoSuchKey)?;
    let is_met = len.is_none_or(|len| len == current_len)
        && modified_at.is_none_or(|modified_at| modified_at.unix_seconds() == current_modified_at.unix_seconds());
    if is_met { Ok(()) } else { Err(Rejection::PreconditionFailed) }
}

fn matches(expected_etags: &EtagMatch, current: Etag) -> bool {
    match expected_etags {
        EtagMatch::Any => true,
        EtagMatch::OneOf(etags) => etags.contains(&current),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn etag(n: u8) -> Etag {
        Etag { md5: [n; 16], part_count: None }
    }

    #[test]
    fn conditions_are_evaluated_against_the_current_object() {
        let one_of = || Some(EtagMatch::OneOf(vec![etag(1), etag(2)]));
        let any = || Some(EtagMatch::Any);
        for (if_match, if_none_match, current, expected) in [
            (None, None, None, Ok(())),
            (None, None, Some(1), Ok(())),
            (any(), None, None, Err(Rejection::NoSuchKey)),
            (any(), None, Some(9), Ok(())),
            (one_of(), None, None, Err(Rejection::NoSuchKey)),
            (one_of(), None, Some(2), Ok(())),
            (one_of(), None, Some(9), Err(Rejection::PreconditionFailed)),
            (None, any(), None, Ok(())),
            (None, any(), Some(9), Err(Rejection::PreconditionFailed)),
            (None, one_of(), None, Ok(())),
            (None, one_of(), Some(1), Err(Rejection::PreconditionFailed)),
            (None, one_of(), Some(9), Ok(())),
            (one_of(), any(), Some(1), Err(Rejection::PreconditionFailed)),
        ] {
            let condition = WriteCondition { if_match, if_none_match };
            assert_eq!(check(&condition, current.map(etag)), expected, "{condition:?} of {current:?}");
        }
    }

    #[test]
    fn size_and_time_are_compared_with_the_object() {
        let object = Some((5, Timestamp(2_900)));
        for (len, modified_at, current, expected) in [
            (None, None, None, Ok(())),
            (Some(5), Some(Timestamp(2_000)), object, Ok(())),
            (Some(6), None, object, Err(Rejection::PreconditionFailed)),
            (None, Some(Timestamp(3_000)), object, Err(Rejection::PreconditionFailed)),
            (Some(5), None, None, Err(Rejection::NoSuchKey)),
        ] {
            assert_eq!(
                check_size_and_time(len, modified_at, current),
                expected,
                "{len:?} {modified_at:?} of {current:?}"
            );
        }
    }

    #[test]
    fn multipart_etag_differs_from_plain_etag() {
        let condition = WriteCondition { if_match: Some(EtagMatch::OneOf(vec![etag(1)])), if_none_match: None };
        let multipart_etag = Etag { part_count: Some(1), ..etag(1) };
        assert_eq!(check(&condition, Some(multipart_etag)), Err(Rejection::PreconditionFailed));
    }
}
