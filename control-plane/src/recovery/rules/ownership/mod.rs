//! Decides during a recovery which cell owns each account, based on the accounts and account copies (standbys and kept
//! copies) that the cells report. The cell with the highest epoch (a counter that increases when an account changes
//! cells) wins. Performs no I/O.
//!
//! This runs after every account that some cell serves has been imported. It handles the remaining cases: accounts that
//! no cell reported, cells with an outdated epoch, and copies. An account is removed from the directory only if it has
//! a tombstone, or if every cell confirms that it has no data for the account.

use super::compare::unserved_account_message;
use crate::{
    directory::{
        command::{
            Command, DisasterRecoveryCommand, Proposal, RecoveryStep, hold::HoldCommand, recovery::to_imported_account,
        },
        read,
        record::{
            Account, KeyState,
            moves::{CopyRecord, CopyState, StandbyPhase},
        },
        rules::{account::normalize_email, cell},
    },
    limits::{RECOVERY_ACCOUNTS_PER_COMMAND, RECOVERY_ENTRIES_PER_COMMAND, backups::EPOCHS_SKIPPED_ON_RESTORE},
    transfers::moves::command::MoveCommand,
};
use bulkhead_api::{CellState, OperationState};
use bulkhead_model::{
    AccountId, CellId, Epoch, Timestamp,
    api::{
        cell::{CopyKind, StoredConfiguration, StoredCopy},
        control_plane::AccountState,
    },
    restrictions::Restriction,
};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_transfer::{Move, MoveStep};
use std::collections::{BTreeMap, BTreeSet};

/// The next commands that reconcile the directory with the cells. Planning repeats until there are none.
#[derive(Debug, Default)]
pub struct OwnershipPlan {
    /// Cells that are the source of a copy but are missing from the directory.
    pub unknown_cells: BTreeSet<CellId>,
    pub commands: Vec<Proposal>,
    /// Accounts whose cell has fenced them (stopped serving them) for a move of which the directory has no record.
    pub fenced_accounts: Vec<(CellId, AccountId, Epoch)>,
    pub conflicts: Vec<String>,
}

/// The cells' reports about one account.
#[derive(Default)]
struct AccountReports<'r> {
    /// The account's epoch in each cell that serves it or has fenced it. Omits cells that did not list their accounts
    /// because they have exactly those that the directory expects.
    reported_epochs: BTreeMap<&'r CellId, Epoch>,
    fenced_epochs: BTreeMap<&'r CellId, Epoch>,
    copies: BTreeMap<&'r CellId, &'r StoredCopy>,
}

impl<'r> AccountReports<'r> {
    /// The complete copy with the highest epoch.
    fn newest_copy(&self) -> Option<&'r StoredCopy> {
        self.copies.values().copied().filter(|copy| is_usable(copy)).max_by_key(|copy| copy.account.epoch)
    }

    /// The highest epoch at which the account is known to have existed. A copy from `recorded_cell` that has not even
    /// received the account's record is no evidence, because an outdated directory can start one after a deletion.
    fn newest_epoch(&self, recorded_cell: &CellId) -> Option<Epoch> {
        let copies = self.copies.values().filter(|copy| {
            // A new copy has a placeholder record without an email address.
            copy.is_complete || !copy.account.email.is_empty() || copy.source_cell.as_ref() != Some(recorded_cell)
        });
        copies.map(|copy| copy.account.epoch).chain(self.reported_epochs.values().copied()).max()
    }

    fn any_cell(&self) -> Option<&'r CellId> {
        self.copies.keys().chain(self.reported_epochs.keys()).next().copied()
    }
}

/// Whether an account could be served from the copy.
fn is_usable(copy: &StoredCopy) -> bool {
    copy.is_complete && copy.kind != CopyKind::Restore
}

struct Planner<'a> {
    view: &'a dyn StateReader,
    reports: &'a BTreeMap<CellId, OwnershipReport>,
    /// The cells that may have accounts and have not responded, including those that are being written off.
    unreachable_cells: Vec<CellId>,
    kept_copy_expires_at: Timestamp,
    accounts_to_drop: BTreeSet<AccountId>,
    plan: OwnershipPlan,
}

/// Plans the next commands. `view` is the directory from before the cells were queried. If a cell has a kept copy that
/// the directory does not record, the copy is retained until `kept_copy_expires_at`.
pub fn plan(
    view: &dyn StateReader,
    reports: &BTreeMap<CellId, OwnershipReport>,
    kept_copy_expires_at: Timestamp,
) -> Result<OwnershipPlan, StoreError> {
    let may_have_accounts = |state: &CellState| cell::may_be_written_off(state) || *state == CellState::Lost;
    let unreachable_cells =
        read::cells(view)?.into_iter().filter(|(id, cell)| may_have_accounts(&cell.state) && !reports.contains_key(id));
    let unreachable_cells = unreachable_cells.map(|(id, _)| id).collect();
    let mut planner = Planner {
        view,
        reports,
        unreachable_cells,
        kept_copy_expires_at,
        accounts_to_drop: BTreeSet::new(),
        plan: OwnershipPlan::default(),
    };

    for (id, account_reports) in &collect_account_reports(view, reports)? {
        match read::account(view, *id)? {
            Some(account) => planner.plan_for_recorded_account(*id, &account, account_reports)?,
            None => planner.plan_for_unrecorded_account(*id, account_reports)?,
        }
    }

    planner.drop_accounts()?;
    planner.activate_pending_access_keys()?;
    Ok(planner.plan)
}

/// Collects the cells' reports for every account that may need a decision.
fn collect_account_reports<'r>(
    view: &dyn StateReader,
    reports: &'r BTreeMap<CellId, OwnershipReport>,
) -> Result<BTreeMap<AccountId, AccountReports<'r>>, StoreError> {
    let mut by_account: BTreeMap<AccountId, AccountReports<'r>> = BTreeMap::new();
    for (cell, report) in reports {
        for (id, epoch) in report.accounts.iter().flatten() {
            by_account.entry(*id).or_default().reported_epochs.insert(cell, *epoch);
        }

        for copy in &report.copies {
            let account_reports = by_account.entry(copy.account.account_id).or_default();
            if copy.kind == CopyKind::FencedSource {
                account_reports.fenced_epochs.insert(cell, copy.account.epoch);
            } else if !read::backups::has_restore_copy(view, copy.account.account_id, cell)? {
                account_reports.copies.insert(cell, copy);
            }
        }
    }

    let mut accounts_to_check: Vec<AccountId> =
        read::moves::all_copies(view)?.into_iter().map(|((id, _), _)| id).collect();
    let deleted_accounts = read::tombstones::accounts(view)?;
    read::for_each_account(view, |id, account| {
        let has_digest_mismatch = reports.get(&account.cell).is_some_and(|report| report.accounts.is_some());
        accounts_to_check.extend(
            (has_digest_mismatch || account.state == AccountState::Creating || deleted_accounts.contains(&id))
                .then_some(id),
        );
    })?;

    for id in accounts_to_check {
        by_account.entry(id).or_default();
    }
    Ok(by_account)
}

impl Planner<'_> {
    fn plan_for_recorded_account(
        &mut self,
        id: AccountId,
        account: &Account,
        account_reports: &AccountReports<'_>,
    ) -> Result<(), StoreError> {
        let has_responded = self.reports.contains_key(&account.cell);
        let is_served = self.reports.get(&account.cell).is_some_and(|report| report.accounts.is_none())
            || account_reports.reported_epochs.contains_key(&account.cell);
        let deletion_epoch = read::tombstones::account(self.view, id)?.map(|tombstone| tombstone.epoch);

        // A much higher epoch means that the account was restored from a backup after its purge. Drop the old record,
        // so that the next comparison imports the restored account.
        let is_restored = matches!(account.state, AccountState::Purging | AccountState::Deleting)
            && account_reports
                .reported_epochs
                .values()
                .any(|epoch| epoch.0 > account.epoch.0 + EPOCHS_SKIPPED_ON_RESTORE / 2);

        // A tombstone can be valid although its epoch is below the directory's, because failed moves raise the
        // directory's epoch. Accept such a tombstone if no cell has a newer copy.
        let is_tombstone_newest = self.unreachable_cells.is_empty()
            && deletion_epoch.is_some()
            && deletion_epoch >= account_reports.newest_epoch(&account.cell);
        let is_deleted = has_responded && !is_served && (deletion_epoch == Some(account.epoch) || is_tombstone_newest);

        if is_restored || deletion_epoch > Some(account.epoch) || is_deleted {
            let purge_operation = account.last_operation_id.filter(|_| account.state == AccountState::Purging);
            let finish_operation = |operation| Command::RecordOperationProgress {
                operation,
                step: None,
                state: OperationState::Succeeded,
            };
            self.plan.commands.extend(purge_operation.map(finish_operation).map(Proposal::from));
            self.accounts_to_drop.insert(id);
            return Ok(());
        }

        // If an account that is being deleted has moved to another cell, update its location here, because the
        // `compare` module does not import such accounts.
        if matches!(account.state, AccountState::Purging | AccountState::Deleting)
            && let Some((cell, epoch)) =
                account_reports.reported_epochs.iter().find(|(_, epoch)| **epoch > account.epoch)
        {
            self.push_hold_command(HoldCommand::RelocateAccount {
                account: id,
                expected_epoch: account.epoch,
                to: (*cell).clone(),
                epoch: *epoch,
            });
            return Ok(());
        }

        if matches!(account.state, AccountState::Creating | AccountState::Deleting) {
            // If any cell has the account, its creation succeeded after the snapshot was taken. Activate the account,
            // so that the creation is not rolled back.
            let exists = account.state == AccountState::Creating && (is_served || account_reports.any_cell().is_some());
            let key = account.keys.first().filter(|_| exists);
            self.plan.commands.extend(key.map(|key| Command::ActivateAccount { account: id, key: key.clone() }.into()));
            return Ok(());
        }

        let running_move = read::moves::running_move(self.view, id)?.map(|record| record.state);
        let continuing_move =
            running_move.as_ref().filter(|state| self.may_continue_move(state, is_served, account_reports));
        let newest_epoch =
            self.newest_unrecorded_epoch(id, account_reports)?.map_or(account.epoch, |epoch| epoch.max(account.epoch));
        let assigned_epoch = continuing_move.map_or(account.epoch, |state| state.epoch.max(account.epoch));

        if newest_epoch > assigned_epoch || continuing_move.is_none() && has_responded && !is_served {
            match self.likely_owning_cell(account_reports, running_move.as_ref())? {
                Some(to) => self.push_hold_command(HoldCommand::RelocateAccount {
                    account: id,
                    expected_epoch: account.epoch,
                    to,
                    epoch: newest_epoch,
                }),
                None => self.plan_for_unserved_account(id, account_reports),
            }

            return Ok(());
        }

        if let Some(epoch) = account_reports.fenced_epochs.get(&account.cell).filter(|_| running_move.is_none()) {
            self.plan.fenced_accounts.push((account.cell.clone(), id, *epoch));
        }

        let is_moving = |cell: &CellId| continuing_move.is_some_and(|state| state.from == *cell || state.to == *cell);
        for (cell, epoch) in
            account_reports.reported_epochs.iter().filter(|(cell, epoch)| **epoch < account.epoch && !is_moving(cell))
        {
            if **cell != account.cell {
                self.record_deposed_cell(id, Some(account.epoch), cell, *epoch)?;
            }
        }

        for (cell, copy) in
            account_reports.copies.iter().filter(|(cell, _)| ***cell != account.cell && !is_moving(cell))
        {
            self.plan_copy(id, Some((account, is_served)), cell, copy)?;
        }
        self.correct_absent_copies(id, account, is_served, account_reports)
    }

    /// Returns the highest epoch among the complete copies that are not recorded in the directory. Recorded copies are
    /// ignored, because they may predate a restore from a backup and can therefore have any epoch.
    fn newest_unrecorded_epoch(
        &self,
        id: AccountId,
        account_reports: &AccountReports<'_>,
    ) -> Result<Option<Epoch>, StoreError> {
        let mut newest_epoch: Option<Epoch> = None;
        for (cell, copy) in account_reports.copies.iter().filter(|(_, copy)| is_usable(copy)) {
            if read::moves::account_copy(self.view, id, cell)?
                .is_none_or(|record| record.start_epoch < copy.account.epoch)
            {
                newest_epoch = newest_epoch.max(Some(copy.account.epoch));
            }
        }
        Ok(newest_epoch)
    }

    /// Whether the cells are still in the state that the recorded move expects, as far as is known.
    fn may_continue_move(&self, state: &Move, is_served: bool, account_reports: &AccountReports<'_>) -> bool {
        if !matches!(state.step, MoveStep::Switched { .. }) {
            return is_served || !self.reports.contains_key(&state.from);
        }
        is_served
            || !self.reports.contains_key(&state.to)
            || account_reports.copies.get(&state.to).is_some_and(|copy| copy.account.epoch <= state.epoch)
    }

    /// Returns the unreachable cell that most likely has the account. If this guess is wrong, it is corrected when the
    /// actual owner responds, because that cell has a higher epoch.
    fn likely_owning_cell(
        &mut self,
        account_reports: &AccountReports<'_>,
        running_move: Option<&Move>,
    ) -> Result<Option<CellId>, StoreError> {
        let source_cells: Vec<&CellId> = account_reports
            .newest_copy()
            .into_iter()
            .chain(account_reports.copies.values().copied())
            .filter_map(|copy| copy.source_cell.as_ref())
            .collect();

        for cell in &source_cells {
            if read::cell(self.view, cell)?.is_none() {
                self.plan.unknown_cells.insert((*cell).clone());
                return Ok(None);
            }
        }

        let mut candidates = source_cells.into_iter().chain(running_move.map(|state| &state.to));
        Ok(candidates.find(|cell| self.unreachable_cells.contains(cell)).or(self.unreachable_cells.first()).cloned())
    }

    /// Handles an account that no cell serves, although all cells have responded.
    fn plan_for_unserved_account(&mut self, id: AccountId, account_reports: &AccountReports<'_>) {
        match account_reports.any_cell() {
            Some(cell) => self.plan.conflicts.push(unserved_account_message(id, cell)),
            None => drop(self.accounts_to_drop.insert(id)),
        }
    }

    fn plan_for_unrecorded_account(
        &mut self,
        id: AccountId,
        account_reports: &AccountReports<'_>,
    ) -> Result<(), StoreError> {
        let deletion_epoch = read::tombstones::account(self.view, id)?.map(|tombstone| tombstone.epoch);
        let newest_copy = account_reports.newest_copy().filter(|copy| Some(copy.account.epoch) > deletion_epoch);
        // If a cell serves the account at an epoch after its deletion, the comparison with that cell has already
        // reported a conflict.
        let is_served_after_deletion =
            account_reports.reported_epochs.values().any(|epoch| Some(*epoch) > deletion_epoch);
        if let Some(copy) = newest_copy.filter(|_| !is_served_after_deletion)
            && read::written_off_account(self.view, id)?.is_none()
        {
            let is_email_free = read::account_id_by_email(self.view, &normalize_email(&copy.account.email))?.is_none();
            if let Some(cell) = self.likely_owning_cell(account_reports, None)?.filter(|_| is_email_free) {
                // Record the account without keys. Its keys and buckets are imported when it fails over to the copy.
                let accounts = vec![to_imported_account(&copy.account, Vec::new())];
                self.plan.commands.push(Command::Recover(RecoveryStep::ImportAccounts { cell, accounts }).into());
                return Ok(());
            }
            self.plan.conflicts.extend(account_reports.any_cell().map(|cell| unserved_account_message(id, cell)));
        }

        for (cell, epoch) in account_reports.reported_epochs.iter().filter(|(_, epoch)| Some(**epoch) <= deletion_epoch)
        {
            self.record_deposed_cell(id, None, cell, *epoch)?;
        }
        for (cell, copy) in &account_reports.copies {
            self.plan_copy(id, None, cell, copy)?;
        }
        Ok(())
    }

    /// Records that a cell has the account at an outdated epoch. The cell is then treated as deposed, as after a
    /// failover, and is told to stop serving the account.
    fn record_deposed_cell(
        &mut self,
        id: AccountId,
        expected_epoch: Option<Epoch>,
        cell: &CellId,
        epoch: Epoch,
    ) -> Result<(), StoreError> {
        if read::moves::account_copy(self.view, id, cell)?
            .is_none_or(|record| record.standby_phase() != Some(StandbyPhase::Deposed))
        {
            let copy = CopyRecord::for_standby(epoch, StandbyPhase::Deposed, None);
            self.push_hold_command(HoldCommand::RecordCopy { account: id, expected_epoch, cell: cell.clone(), copy });
        }
        Ok(())
    }

    /// Records a copy that is missing from the directory or is recorded in an outdated state. `recorded_account` is the
    /// account's record, paired with whether its cell has reported that it serves the account.
    fn plan_copy(
        &mut self,
        id: AccountId,
        recorded_account: Option<(&Account, bool)>,
        cell: &CellId,
        reported_copy: &StoredCopy,
    ) -> Result<(), StoreError> {
        let copy_start_epoch = reported_copy.account.epoch;
        // While the account's cell is unreachable, this may be the last copy. Keep it even if the directory has marked
        // it for deletion.
        let may_be_last_copy = is_usable(reported_copy) && recorded_account.is_some_and(|(_, is_served)| !is_served);
        let existing =
            read::moves::account_copy(self.view, id, cell)?.filter(|record| record.start_epoch >= copy_start_epoch);

        let is_outdated = |record: &CopyRecord| match record.state {
            CopyState::Following => !reported_copy.is_complete,
            // A kept copy from a move never catches up again, but a standby may have done so since the snapshot was
            // taken.
            CopyState::Stale => may_be_last_copy && record.standby.is_some(),
            CopyState::Unwanted => may_be_last_copy,
        };

        if !existing.as_ref().is_none_or(is_outdated) {
            return Ok(());
        }

        let copy = if reported_copy.kind == CopyKind::Standby {
            // A standby that follows a cell other than the account's may have writes that the account is missing.
            // Record an error, so that it does not appear healthy until it has been compared.
            let other_source = reported_copy
                .source_cell
                .as_ref()
                .filter(|source| recorded_account.is_some_and(|(account, _)| account.cell != **source));

            let error = other_source.map(|source| format!("the standby has been following cell {source}").into());
            let phase = if reported_copy.is_complete { StandbyPhase::Following } else { StandbyPhase::Copying };
            CopyRecord { last_error: error, ..CopyRecord::for_standby(copy_start_epoch, phase, None) }
        } else {
            let has_just_moved = reported_copy.source_cell.is_none()
                && recorded_account.is_some_and(|(account, _)| account.epoch.0 == copy_start_epoch.0 + 1);
            let is_following = existing.is_none() && is_usable(reported_copy) && (may_be_last_copy || has_just_moved);
            let state = if is_following { CopyState::Following } else { CopyState::Stale };
            CopyRecord {
                start_epoch: copy_start_epoch,
                expires_at: self.kept_copy_expires_at,
                state,
                last_error: None,
                standby: None,
            }
        };

        let expected_epoch = recorded_account.map(|(account, _)| account.epoch);
        self.push_hold_command(HoldCommand::RecordCopy { account: id, expected_epoch, cell: cell.clone(), copy });
        Ok(())
    }

    /// Corrects the directory's records of copies that no longer exist in their cells.
    fn correct_absent_copies(
        &mut self,
        id: AccountId,
        account: &Account,
        is_served: bool,
        account_reports: &AccountReports<'_>,
    ) -> Result<(), StoreError> {
        let restrictions = read::restrictions(self.view, Some(id))?;
        for (cell, record) in read::moves::account_copies(self.view, id)? {
            let is_absent = self.reports.contains_key(&cell)
                && !account_reports.copies.contains_key(&cell)
                && !account_reports.reported_epochs.contains_key(&cell);

            // A cell rejects a new copy at an epoch for which it has already discarded one, so such a standby must
            // restart at the account's current epoch.
            let may_cell_reject_copy =
                matches!(record.standby_phase(), Some(StandbyPhase::Clearing | StandbyPhase::Copying))
                    && record.start_epoch < account.epoch;

            // If the standby is absent and its region is forbidden for the account, an operator removed it after the
            // snapshot. It must not be recreated.
            let region = read::cell(self.view, &cell)?.map(|cell| Restriction::ForbiddenRegion(cell.region));
            let is_forbidden = region.is_some_and(|region| restrictions.is_imposed(&region) == Some(true));
            if cell == account.cell && is_served || is_absent && is_forbidden {
                self.plan
                    .commands
                    .push(MoveCommand::DeleteCopyRecord { account: id, cell, copy_epoch: record.start_epoch }.into());
            } else if is_absent && (record.state == CopyState::Following || may_cell_reject_copy) {
                let copy = match record.standby {
                    Some(_) => CopyRecord::for_standby(account.epoch, StandbyPhase::Clearing, None),
                    None => CopyRecord { state: CopyState::Stale, ..record },
                };

                self.push_hold_command(HoldCommand::RecordCopy {
                    account: id,
                    expected_epoch: Some(account.epoch),
                    cell,
                    copy,
                });
            }
        }

        Ok(())
    }

    fn drop_accounts(&mut self) -> Result<(), StoreError> {
        if self.accounts_to_drop.is_empty() {
            return Ok(());
        }

        let mut names = Vec::new();
        read::for_each_bucket(self.view, |name, bucket| {
            names.extend(self.accounts_to_drop.contains(&bucket.account).then_some((name, bucket.claim)));
        })?;

        let accounts: Vec<AccountId> = self.accounts_to_drop.iter().copied().collect();
        let buckets = names
            .chunks(RECOVERY_ENTRIES_PER_COMMAND)
            .map(|batch| RecoveryStep::DropBuckets { buckets: batch.to_vec() });
        let accounts = accounts.chunks(RECOVERY_ACCOUNTS_PER_COMMAND);
        let accounts =
            accounts.map(|batch| RecoveryStep::DropKeysAndAccounts { keys: Vec::new(), accounts: batch.to_vec() });
        self.plan.commands.extend(buckets.chain(accounts).map(|step| Command::Recover(step).into()));
        Ok(())
    }

    /// Activates access keys that were being created when the snapshot was taken. Such a key may be in use now, so its
    /// creation must not be undone. If its cell does not have the key, the next comparison removes it.
    fn activate_pending_access_keys(&mut self) -> Result<(), StoreError> {
        let mut pending_keys = Vec::new();
        crate::recovery::read::for_each_access_key(self.view, |key, record| {
            pending_keys.extend((record.state == KeyState::Creating).then_some((key, record.account)));
        })?;

        for (key, id) in pending_keys.into_iter().filter(|(_, id)| !self.accounts_to_drop.contains(id)) {
            if read::account(self.view, id)?.is_some_and(|account| account.state == AccountState::Active) {
                self.plan.commands.push(Command::ActivateKey { key }.into());
            }
        }

        Ok(())
    }

    fn push_hold_command(&mut self, command: HoldCommand) {
        self.plan.commands.push(DisasterRecoveryCommand::Hold(command).into());
    }
}

#[cfg(test)]
mod tests;

/// The accounts, account copies and configuration that one cell reports.
#[derive(Debug, Default)]
pub struct OwnershipReport {
    /// The accounts that the cell serves or has fenced. `None` if they are exactly those that the directory has for the
    /// cell.
    pub accounts: Option<BTreeMap<AccountId, Epoch>>,
    pub copies: Vec<StoredCopy>,
    pub configuration: StoredConfiguration,
}
