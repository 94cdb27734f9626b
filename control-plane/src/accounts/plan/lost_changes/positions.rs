//! Compares the position of a copy with the recorded losses of its account.

use bulkhead_model::{
    CellId, Timestamp,
    restrictions::{Restrictions, Subject},
};

/// A loss whose changes a copy may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Suspicion {
    /// The positions cannot be compared.
    pub(super) needs_scan: bool,
    pub lost_at: Option<Timestamp>,
}

/// The source and the time of each recorded loss, including those whose changes were saved later.
pub fn losses(restrictions: &Restrictions) -> impl Iterator<Item = (Option<&CellId>, Timestamp)> {
    restrictions.entries().filter_map(|(subject, entry)| match subject {
        Subject::LostChanges { cell, position } if *position != u64::MAX => Some((cell.as_ref(), entry.imposed)),
        _ => None,
    })
}

/// A loss that no position in the cell lies beyond.
pub(super) fn dismissal(cell: &CellId) -> Subject {
    Subject::LostChanges { cell: Some(cell.clone()), position: u64::MAX }
}

/// A copy that holds the record of a loss has followed the account since, so only the other losses count.
pub(super) fn compare(
    known: &Restrictions,
    held: &Restrictions,
    cell: &CellId,
    follows: Option<&CellId>,
    read_to: Option<u64>,
) -> Option<Suspicion> {
    let dismissed_until = known.get(&dismissal(cell)).map(|entry| entry.imposed);
    // A copy that has not followed the account since its writes were saved has no position that says so.
    let is_detached = dismissed_until > held.get(&dismissal(cell)).map(|entry| entry.imposed);
    let open = known.newer_than(held).filter(|_, entry| !entry.is_lifted && Some(entry.imposed) > dismissed_until);

    let unseen = known.clone().filter(|subject, entry| held.get(subject).is_none_or(|own| own.imposed < entry.imposed));
    let first_missed = losses(&unseen).map(|(_, at)| at).min();

    let suspicions = open.entries().filter_map(|(subject, entry)| {
        // The copy had stopped following the account before this loss, so its position belongs to an earlier feed.
        let is_later = first_missed.is_some_and(|at| at < entry.imposed);
        let needs_scan = match subject {
            Subject::LostChanges { cell: Some(source), position }
                if follows.map_or(!is_later, |cell| cell == source) && read_to > Some(*position) =>
            {
                false
            }
            Subject::LostChanges { cell: source, .. } if source.is_none() || is_detached || is_later => true,
            // The record of a loss may be among the dropped entries.
            Subject::Forgotten if entry.imposed > held.latest() => true,
            _ => return None,
        };
        Some(Suspicion { needs_scan, lost_at: Some(entry.imposed) })
    });
    suspicions.min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cell(name: &str) -> CellId {
        name.parse().expect("a cell's name")
    }

    /// For a copy in c2 that has read the feed of c1 up to position 5.
    fn needs_scan(subject: Subject, dismissed_until: Option<u64>) -> Option<bool> {
        let mut known = Restrictions::default();
        if let Some(until) = dismissed_until {
            known.impose(dismissal(&cell("c2")), Timestamp(until));
        }
        known.impose(subject, Timestamp(10));

        compare(&known, &Restrictions::default(), &cell("c2"), Some(&cell("c1")), Some(5)).map(|one| one.needs_scan)
    }

    #[test]
    fn copy_is_compared_by_position_only_within_one_feed() {
        let loss = |source: Option<&str>, position| Subject::LostChanges { cell: source.map(cell), position };

        assert_eq!(needs_scan(loss(Some("c1"), 4), None), Some(false));
        assert_eq!(needs_scan(loss(Some("c1"), 4), Some(10)), None);
        assert_eq!(needs_scan(loss(Some("c3"), 4), Some(8)), Some(true));
        assert_eq!(needs_scan(loss(Some("c1"), 5), None), None);
        assert_eq!(needs_scan(loss(Some("c3"), 4), None), None);
        assert_eq!(needs_scan(loss(None, 5), None), Some(true));
        assert_eq!(needs_scan(Subject::Forgotten, None), Some(true));
    }

    #[test]
    fn copy_that_missed_a_saved_loss_is_scanned_after_the_next_one() {
        let saved = Subject::LostChanges { cell: Some(cell("c1")), position: 4 };
        let mut known = Restrictions::default();
        known.impose(saved.clone(), Timestamp(10));
        let held_since_first = known.clone();
        known.lift(saved);
        known.impose(Subject::LostChanges { cell: Some(cell("c3")), position: 40 }, Timestamp(20));
        let needs_scan =
            |held: &Restrictions| compare(&known, held, &cell("c2"), None, Some(5)).map(|one| one.needs_scan);

        assert_eq!(needs_scan(&held_since_first), None);
        assert_eq!(needs_scan(&Restrictions::default()), Some(true));
    }
}
