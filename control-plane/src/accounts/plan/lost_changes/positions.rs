//! Compares a copy's position in its account's change feed with the account's recorded losses, to determine whether the
//! copy may have changes that the account has lost.
//!
//! A loss is an entry in the account's restrictions. It gives the cell whose feed lost changes, and the position after
//! which they were lost.

use bulkhead_model::{
    CellId, Timestamp,
    restrictions::{Restriction, Restrictions},
};

/// Indicates that a copy may still contain changes that its account has lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PossibleLoss {
    /// Whether the copy's contents must be scanned, because its feed position cannot be compared with that of the loss.
    pub(super) needs_scan: bool,
    pub lost_at: Option<Timestamp>,
}

/// Returns the cell and the time of each recorded loss, including losses whose changes were recovered later.
pub fn recorded_losses(restrictions: &Restrictions) -> impl Iterator<Item = (Option<&CellId>, Timestamp)> {
    restrictions.entries().filter_map(|(restriction, entry)| match restriction {
        Restriction::LostChanges { cell, position } if *position != u64::MAX => Some((cell.as_ref(), entry.imposed_at)),
        _ => None,
    })
}

/// Returns the entry that records that earlier losses are no longer a reason to keep the copy in `cell`. It is encoded
/// as a loss at position `u64::MAX`, which no feed reaches.
pub(super) fn safe_to_discard_marker(cell: &CellId) -> Restriction {
    Restriction::LostChanges { cell: Some(cell.clone()), position: u64::MAX }
}

/// Compares the feed position of the copy in `cell` with the account's losses. Losses that are in the copy's own
/// restrictions are ignored, because the copy has been updated from the account since they occurred.
pub(super) fn compare_with_losses(
    all_restrictions: &Restrictions,
    copy_restrictions: &Restrictions,
    cell: &CellId,
    source_cell: Option<&CellId>,
    feed_position: Option<u64>,
) -> Option<PossibleLoss> {
    let marker_time = all_restrictions.get(&safe_to_discard_marker(cell)).map(|entry| entry.imposed_at);
    // If the latest safe-to-discard marker for this copy has not reached the copy, the copy has not been updated since
    // the marker was recorded. Its position is then outdated and cannot rule out a loss.
    let has_missed_marker =
        marker_time > copy_restrictions.get(&safe_to_discard_marker(cell)).map(|entry| entry.imposed_at);
    let unresolved_restrictions = all_restrictions
        .newer_than(copy_restrictions)
        .filter(|_, entry| !entry.is_lifted && Some(entry.imposed_at) > marker_time);

    let missed_restrictions = all_restrictions.clone().filter(|restriction, entry| {
        copy_restrictions.get(restriction).is_none_or(|copy_entry| copy_entry.imposed_at < entry.imposed_at)
    });
    let first_missed_at = recorded_losses(&missed_restrictions).map(|(_, lost_at)| lost_at).min();

    let possible_losses = unresolved_restrictions.entries().filter_map(|(restriction, entry)| {
        // If the copy has also missed an earlier loss, it stopped being updated before this loss. Its position then
        // refers to the feed of a cell that served the account earlier, and cannot be compared.
        let has_missed_earlier_loss = first_missed_at.is_some_and(|lost_at| lost_at < entry.imposed_at);
        let needs_scan = match restriction {
            Restriction::LostChanges { cell: Some(source), position }
                if source_cell.map_or(!has_missed_earlier_loss, |cell| cell == source)
                    && feed_position > Some(*position) =>
            {
                false
            }
            Restriction::LostChanges { cell: source, .. }
                if source.is_none() || has_missed_marker || has_missed_earlier_loss =>
            {
                true
            }
            // Old restrictions were evicted to save space. A loss may have been among them, so the copy must be
            // scanned.
            Restriction::EvictionMarker if entry.imposed_at > copy_restrictions.last_revocation_at() => true,
            _ => return None,
        };

        Some(PossibleLoss { needs_scan, lost_at: Some(entry.imposed_at) })
    });

    possible_losses.min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::tests::cell_id;

    /// Compares a copy with one recorded loss, and returns whether the copy must be scanned. The copy is in c2 and has
    /// read the feed of c1 up to position 5. Returns `None` if the copy cannot contain any of the lost changes.
    fn needs_scan(restriction: Restriction, marker_time: Option<u64>) -> Option<bool> {
        let mut all_restrictions = Restrictions::default();
        if let Some(marker_time) = marker_time {
            all_restrictions.impose(safe_to_discard_marker(&cell_id("c2")), Timestamp(marker_time));
        }
        all_restrictions.impose(restriction, Timestamp(10));

        compare_with_losses(&all_restrictions, &Restrictions::default(), &cell_id("c2"), Some(&cell_id("c1")), Some(5))
            .map(|loss| loss.needs_scan)
    }

    #[test]
    fn copy_is_compared_by_position_only_within_one_feed() {
        let loss = |source: Option<&str>, position| Restriction::LostChanges { cell: source.map(cell_id), position };

        assert_eq!(needs_scan(loss(Some("c1"), 4), None), Some(false));
        assert_eq!(needs_scan(loss(Some("c1"), 4), Some(10)), None);
        assert_eq!(needs_scan(loss(Some("c3"), 4), Some(8)), Some(true));
        assert_eq!(needs_scan(loss(Some("c1"), 5), None), None);
        assert_eq!(needs_scan(loss(Some("c3"), 4), None), None);
        assert_eq!(needs_scan(loss(None, 5), None), Some(true));
        assert_eq!(needs_scan(Restriction::EvictionMarker, None), Some(true));
    }

    #[test]
    fn copy_that_missed_a_lifted_loss_is_scanned_after_the_next_loss() {
        let lifted_loss = Restriction::LostChanges { cell: Some(cell_id("c1")), position: 4 };
        let mut all_restrictions = Restrictions::default();
        all_restrictions.impose(lifted_loss.clone(), Timestamp(10));

        let after_first_loss = all_restrictions.clone();
        all_restrictions.lift(lifted_loss);
        all_restrictions.impose(Restriction::LostChanges { cell: Some(cell_id("c3")), position: 40 }, Timestamp(20));

        let needs_scan = |copy_restrictions: &Restrictions| {
            compare_with_losses(&all_restrictions, copy_restrictions, &cell_id("c2"), None, Some(5))
                .map(|loss| loss.needs_scan)
        };

        assert_eq!(needs_scan(&after_first_loss), None);
        assert_eq!(needs_scan(&Restrictions::default()), Some(true));
    }
}
