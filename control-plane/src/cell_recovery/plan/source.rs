//! Selects the survivor from whose log a cell is recovered.
//!
//! Without a majority, the greatest log is not always complete: it may end with entries of a later leader that never
//! committed anything, and lack entries that another survivor has applied.

use bulkhead_model::{
    NodeId,
    api::cell::{LastLogId, LogOutline},
};

/// What a survivor has reported about its log.
#[derive(Debug)]
pub struct SurvivorLog<'a> {
    pub node: NodeId,
    pub applied_count: u64,
    pub last_id: Option<LastLogId>,
    pub outline: Option<&'a LogOutline>,
}

/// Two logs cannot be compared, because a node has not reported its outline.
#[derive(Debug, PartialEq, Eq)]
pub struct IncomparableLogs {
    pub candidate: NodeId,
    pub other: NodeId,
}

impl SurvivorLog<'_> {
    /// The number of entries that the node knows to be committed.
    fn committed_count(&self) -> u64 {
        entry_count(self.outline.and_then(|outline| outline.last_committed)).max(self.applied_count)
    }

    /// Whether this log has an entry from the leader of `id`, at the same index or a later one. It then has `id` too.
    fn reaches(&self, id: LastLogId) -> bool {
        let ends = self.outline.into_iter().flat_map(|outline| &outline.uncommitted_ends);
        ends.chain(&self.last_id).any(|end| (end.term, end.leader) == (id.term, id.leader) && end.index >= id.index)
    }

    /// Whether this log has every entry that `other` knows to be committed, or `None` if the reports do not tell.
    fn has_committed_entries_of(&self, other: &Self) -> Option<bool> {
        if self.committed_count() >= other.committed_count() || other.last_id.is_some_and(|id| self.reaches(id)) {
            return Some(true);
        }
        if entry_count(self.last_id) < other.committed_count() {
            return Some(false);
        }

        let is_reached = self.reaches(other.outline?.last_committed?);
        (is_reached || self.outline.is_some()).then_some(is_reached)
    }
}

fn entry_count(last_id: Option<LastLogId>) -> u64 {
    last_id.map_or(0, |id| id.index + 1)
}

/// Returns the position of the first log that has every entry that any survivor knows to be committed. `logs` must not
/// be empty, and must start with the greatest log.
///
/// # Errors
/// Fails if that is unknown for a log. Both selecting and skipping that log could lose committed entries.
pub fn select(logs: &[SurvivorLog<'_>]) -> Result<usize, IncomparableLogs> {
    let is_not_ruled_out =
        |log: &SurvivorLog<'_>| logs.iter().all(|other| log.has_committed_entries_of(other) != Some(false));
    let position = logs.iter().position(is_not_ruled_out).expect("the log with the most committed entries has all");

    let candidate = &logs[position];
    match logs.iter().find(|other| candidate.has_committed_entries_of(other).is_none()) {
        Some(other) => Err(IncomparableLogs { candidate: candidate.node, other: other.node }),
        None => Ok(position),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id((term, index): (u64, u64)) -> LastLogId {
        LastLogId { term, leader: term, index }
    }

    /// Each id is a term and an index.
    fn outline(last_committed: (u64, u64), uncommitted_ends: &[(u64, u64)]) -> LogOutline {
        LogOutline {
            last_committed: Some(id(last_committed)),
            uncommitted_ends: uncommitted_ends.iter().copied().map(id).collect(),
        }
    }

    fn log(node: u64, outline: &LogOutline) -> SurvivorLog<'_> {
        SurvivorLog {
            node: NodeId(node),
            applied_count: entry_count(outline.last_committed),
            last_id: outline.uncommitted_ends.last().copied().or(outline.last_committed),
            outline: Some(outline),
        }
    }

    fn log_without_outline(node: u64, outline: &LogOutline) -> SurvivorLog<'_> {
        SurvivorLog { outline: None, ..log(node, outline) }
    }

    #[test]
    fn greatest_log_is_skipped_if_it_lacks_a_committed_entry() {
        let complete = outline((3, 20), &[]);
        let longer_than_complete = outline((3, 9), &[(3, 22)]);

        for diverged in [outline((3, 9), &[(5, 10)]), outline((3, 9), &[(3, 19), (5, 30)])] {
            assert_eq!(select(&[log(1, &diverged), log(2, &complete)]), Ok(1));
            assert_eq!(select(&[log(1, &diverged), log(2, &longer_than_complete), log(3, &complete)]), Ok(1));
        }
    }

    #[test]
    fn greatest_log_is_selected_if_it_has_the_committed_entries_without_knowing_it() {
        let greatest = outline((3, 9), &[(3, 20), (5, 30)]);
        let other = outline((3, 20), &[(4, 25)]);

        assert_eq!(select(&[log(1, &greatest), log(2, &other)]), Ok(0));
    }

    #[test]
    fn logs_without_outlines_are_compared_by_their_ends_and_applied_entries() {
        let other = outline((3, 20), &[(3, 21)]);

        for (greatest, expected_position) in
            [(outline((5, 25), &[]), 0), (outline((3, 9), &[(3, 22)]), 0), (outline((3, 9), &[(5, 10)]), 1)]
        {
            let logs = [log_without_outline(1, &greatest), log_without_outline(2, &other)];
            assert_eq!(select(&logs), Ok(expected_position), "{greatest:?}");
        }
    }

    #[test]
    fn nothing_is_selected_if_a_missing_outline_would_decide() {
        let greatest = outline((3, 9), &[(3, 20), (5, 30)]);
        let other = outline((3, 20), &[(4, 25)]);

        for logs in
            [[log_without_outline(1, &greatest), log(2, &other)], [log(1, &greatest), log_without_outline(2, &other)]]
        {
            assert_eq!(select(&logs), Err(IncomparableLogs { candidate: NodeId(1), other: NodeId(2) }));
        }
    }
}
