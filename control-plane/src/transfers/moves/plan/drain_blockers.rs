//! Lists what keeps a drained cell from becoming empty, other than its moves.

use crate::{
    directory::{
        read,
        record::moves::{CopyRecord, StandbyPhase},
    },
    limits::standbys::STANDBYS_PER_ACCOUNT_MAX,
    transfers::moves::rules,
};
use bulkhead_model::{AccountId, CellId};
use bulkhead_raft_store::{StateReader, StoreError};

pub struct DrainBlocker {
    pub description: String,
    /// Whether neither waiting nor `bulkhead cell replace` would remove the blocker.
    pub needs_operator: bool,
}

/// Returns the blockers of a cell. Those that need an operator come first.
pub fn list(view: &dyn StateReader, cell: &CellId) -> Result<Vec<DrainBlocker>, StoreError> {
    let mut blockers = Vec::new();
    for ((account, _), copy) in read::moves::all_copies(view)?.into_iter().filter(|((_, other), _)| other == cell) {
        let copies = read::moves::account_copies(view, account)?;
        let standby_count = copies.iter().filter(|(_, copy)| copy.standby_phase().is_some()).count();
        blockers.extend(copy_blocker(account, cell, &copy, standby_count));
    }

    if read::backups::is_restoring_into(view, cell)? {
        let description = format!("a restore or a drill is writing into cell {cell}; see `bulkhead backup list`");
        blockers.push(DrainBlocker { description, needs_operator: false });
    }

    read::for_each_account(view, |id, account| {
        if let Some(reason) = rules::transfer_rejection_reason(&account).filter(|_| account.cell == *cell) {
            let description = format!("account {id} cannot move, because {reason}");
            blockers.push(DrainBlocker { description, needs_operator: false });
        }
    })?;

    blockers.sort_by_key(|blocker| !blocker.needs_operator);
    Ok(blockers)
}

/// `standby_count` is the number of the account's standbys in all cells.
fn copy_blocker(account: AccountId, cell: &CellId, copy: &CopyRecord, standby_count: usize) -> Option<DrainBlocker> {
    let remove_command = format!("`bulkhead account standby remove {account} {cell}`");
    let description = match copy.standby_phase() {
        Some(StandbyPhase::Deposed) => {
            format!("cell {cell} may have unsent writes of account {account}; see `bulkhead account standby`")
        }
        Some(_) if !copy.needs_operator_decision() && standby_count >= STANDBYS_PER_ACCOUNT_MAX => format!(
            "account {account} has a standby in cell {cell}, and cannot have one more; remove it with \
             {remove_command}, and add it in another cell afterwards"
        ),
        Some(_) if !copy.needs_operator_decision() => {
            let description = format!(
                "account {account} has a standby in cell {cell}; add one in another cell, and then run {remove_command}"
            );
            return Some(DrainBlocker { description, needs_operator: false });
        }
        Some(_) | None => {
            format!("the copy of account {account} in cell {cell} remains: {}", copy.error_text()?)
        }
    };

    let needs_operator = copy.standby_phase().is_some() || copy.needs_operator_decision();
    Some(DrainBlocker { description, needs_operator })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        directory::reason::{Reason, ReasonKind},
        machine::tests::{account_id, cell_id},
    };
    use bulkhead_model::Epoch;

    fn needs_operator(copy: &CopyRecord, standby_count: usize) -> Option<bool> {
        copy_blocker(account_id(1), &cell_id("c1"), copy, standby_count).map(|blocker| blocker.needs_operator)
    }

    #[test]
    fn standby_needs_an_operator_if_it_cannot_be_rebuilt_or_may_hold_lost_writes() {
        let standby = CopyRecord::for_standby(Epoch(1), StandbyPhase::Following, None);
        assert_eq!(needs_operator(&standby, 1), Some(false));
        assert_eq!(needs_operator(&standby, STANDBYS_PER_ACCOUNT_MAX), Some(true));
        assert_eq!(needs_operator(&CopyRecord::for_standby(Epoch(1), StandbyPhase::Deposed, None), 1), Some(true));

        let undecided = CopyRecord { last_error: Some(Reason::new(ReasonKind::DecisionNeeded, "")), ..standby };
        assert_eq!(needs_operator(&undecided, 1), Some(true));
    }

    #[test]
    fn kept_copy_blocks_only_after_an_error() {
        let kept_copy = |error_kind: Option<ReasonKind>| CopyRecord {
            standby: None,
            last_error: error_kind.map(|kind| Reason::new(kind, "")),
            ..CopyRecord::for_standby(Epoch(1), StandbyPhase::Following, None)
        };

        assert_eq!(needs_operator(&kept_copy(None), 0), None);
        assert_eq!(needs_operator(&kept_copy(Some(ReasonKind::Other)), 0), Some(false));
        assert_eq!(needs_operator(&kept_copy(Some(ReasonKind::DecisionNeeded)), 0), Some(true));
    }
}
