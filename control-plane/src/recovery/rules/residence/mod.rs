//! Decides which cell owns each account, based on the accounts and copies that the cells report. The highest epoch wins. Pure.
//!
//! This runs after all served accounts have been imported. It handles the remaining cases: accounts that no cell reported, cells with an outdated
//! epoch, and copies. An account is removed from the directory only if it has a tombstone, or if every cell confirms that it has no data for the
//! account.

use super::compare::without_home;
use crate::{
    directory::{
        command::{Command, DisasterCommand, Proposal, RecoveryStep, hold::HoldCommand, recovery::adopted},
        read,
        record::{
            Account, KeyState,
            moves::{CopyRecord, CopyState, Phase},
        },
        rules::{account::unique_email, cell},
    },
    limits::{ADOPTED_ACCOUNTS, ADOPTED_BUCKETS, backups::EPOCHS_SKIPPED},
    transfers::moves::command::MoveCommand,
};
use bulkhead_api::{CellState, OperationState};
use bulkhead_model::{
    AccountId, CellId, Epoch, Timestamp,
    api::{
        cell::{CopyKind, HeldConfiguration, HeldCopy},
        control_plane::AccountState,
    },
    restrictions::Subject,
};
use bulkhead_moves::{Move, Step};
use bulkhead_replica::{Reader, StoreError};
use std::collections::{BTreeMap, BTreeSet};

/// The next commands that reconcile the directory with the cells. Planning repeats until there are none.
#[derive(Debug, Default)]
pub struct Plan {
    /// Cells that copies follow, and that the directory lacks.
    pub unknown_cells: BTreeSet<CellId>,
    pub commands: Vec<Proposal>,
    /// Accounts that were fenced by a move of which the directory has no record.
    pub fenced: Vec<(CellId, AccountId, Epoch)>,
    pub conflicts: Vec<String>,
}

/// What the cells have reported about one account.
#[derive(Default)]
struct Traces<'r> {
    /// The cells that serve the account or have fenced it, except those that agree with the directory.
    holders: BTreeMap<&'r CellId, Epoch>,
    fenced: BTreeMap<&'r CellId, Epoch>,
    copies: BTreeMap<&'r CellId, &'r HeldCopy>,
}

impl<'r> Traces<'r> {
    /// The complete copy with the highest epoch.
    fn newest(&self) -> Option<&'r HeldCopy> {
        self.copies.values().copied().filter(|copy| is_usable(copy)).max_by_key(|copy| copy.account.epoch)
    }

    fn newest_epoch(&self) -> Option<Epoch> {
        self.copies.values().map(|copy| copy.account.epoch).chain(self.holders.values().copied()).max()
    }

    fn any_cell(&self) -> Option<&'r CellId> {
        self.copies.keys().chain(self.holders.keys()).next().copied()
    }
}

/// Whether an account could be served from the copy.
fn is_usable(copy: &HeldCopy) -> bool {
    copy.is_complete && copy.kind != CopyKind::Restore
}

struct Planner<'a> {
    view: &'a dyn Reader,
    reports: &'a BTreeMap<CellId, Report>,
    /// The cells that may have accounts and have not answered, including those that are being written off.
    silent: Vec<CellId>,
    keep_until: Timestamp,
    dropped: BTreeSet<AccountId>,
    plan: Plan,
}

/// `view` is the directory from before the cells were asked. A copy that a move has left, and that the directory lacks, is kept until `keep_until`.
pub fn plan(view: &dyn Reader, reports: &BTreeMap<CellId, Report>, keep_until: Timestamp) -> Result<Plan, StoreError> {
    let may_have_accounts = |state: &CellState| cell::may_be_written_off(state) || *state == CellState::Lost;
    let silent =
        read::cells(view)?.into_iter().filter(|(id, cell)| may_have_accounts(&cell.state) && !reports.contains_key(id));
    let silent = silent.map(|(id, _)| id).collect();
    let mut planner = Planner { view, reports, silent, keep_until, dropped: BTreeSet::new(), plan: Plan::default() };
    for (id, traces) in &traces(view, reports)? {
        match read::account(view, *id)? {
            Some(known) => planner.known(*id, &known, traces)?,
            None => planner.unknown(*id, traces)?,
        }
    }
    planner.drop_accounts()?;
    planner.activate_keys()?;
    Ok(planner.plan)
}

/// Every account that may need a decision.
fn traces<'r>(
    view: &dyn Reader,
    reports: &'r BTreeMap<CellId, Report>,
) -> Result<BTreeMap<AccountId, Traces<'r>>, StoreError> {
    let mut all: BTreeMap<AccountId, Traces<'r>> = BTreeMap::new();
    for (cell, report) in reports {
        for (id, epoch) in report.accounts.iter().flatten() {
            all.entry(*id).or_default().holders.insert(cell, *epoch);
        }
        for copy in report.copies.iter().flatten() {
            let traces = all.entry(copy.account.account).or_default();
            if copy.kind == CopyKind::Fenced {
                traces.fenced.insert(cell, copy.account.epoch);
            } else if !read::backups::has_copy(view, copy.account.account, cell)? {
                traces.copies.insert(cell, copy);
            }
        }
    }
    let mut recorded: Vec<AccountId> = read::moves::all_copies(view)?.into_iter().map(|((id, _), _)| id).collect();
    let deleted = read::tombstones::accounts(view)?;
    read::each_account(view, |id, account| {
        let differs = reports.get(&account.cell).is_some_and(|report| report.accounts.is_some());
        recorded.extend((differs || account.state == AccountState::Creating || deleted.contains(&id)).then_some(id));
    })?;
    for id in recorded {
        all.entry(id).or_default();
    }
    Ok(all)
}

impl Planner<'_> {
    fn known(&mut self, id: AccountId, known: &Account, traces: &Traces<'_>) -> Result<(), StoreError> {
        let is_heard = self.reports.contains_key(&known.cell);
        let is_served = self.reports.get(&known.cell).is_some_and(|report| report.accounts.is_none())
            || traces.holders.contains_key(&known.cell);
        let deleted_at = read::tombstones::account(self.view, id)?.map(|tombstone| tombstone.epoch);
        // An account that was restored after its purge is taken over by the next comparison.
        let is_restored = matches!(known.state, AccountState::Purging | AccountState::Deleting)
            && traces.holders.values().any(|epoch| epoch.0 > known.epoch.0 + EPOCHS_SKIPPED / 2);
        // Failed moves raise the directory's epoch, which can thereby overtake a deletion that it has missed.
        let has_all_copies = self.silent.is_empty() && self.reports.values().all(|report| report.copies.is_some());
        let is_last_trace = has_all_copies && deleted_at.is_some() && deleted_at >= traces.newest_epoch();
        let is_deleted = is_heard && !is_served && (deleted_at == Some(known.epoch) || is_last_trace);
        if is_restored || deleted_at > Some(known.epoch) || is_deleted {
            let running = known.operation.filter(|_| known.state == AccountState::Purging);
            let ended = |operation| Command::NoteOperation { operation, step: None, state: OperationState::Succeeded };
            self.plan.commands.extend(running.map(ended).map(Proposal::from));
            self.dropped.insert(id);
            return Ok(());
        }
        // The comparison does not import an account that is being deleted.
        if matches!(known.state, AccountState::Purging | AccountState::Deleting)
            && let Some((cell, epoch)) = traces.holders.iter().find(|(_, epoch)| **epoch > known.epoch)
        {
            self.hold(HoldCommand::RelocateAccount {
                account: id,
                seen: known.epoch,
                to: (*cell).clone(),
                epoch: *epoch,
            });
            return Ok(());
        }
        if matches!(known.state, AccountState::Creating | AccountState::Deleting) {
            // The creation has succeeded since the snapshot was taken, so it must not be undone.
            let exists = known.state == AccountState::Creating && (is_served || traces.any_cell().is_some());
            let key = known.keys.first().filter(|_| exists);
            self.plan.commands.extend(key.map(|key| Command::ActivateAccount { account: id, key: key.clone() }.into()));
            return Ok(());
        }
        let running = read::moves::running(self.view, id)?.map(|record| record.state);
        let moving = running.as_ref().filter(|state| self.may_continue(state, is_served, traces));
        let newest = self.newest_unrecorded(id, traces)?.map_or(known.epoch, |epoch| epoch.max(known.epoch));
        let decided = moving.map_or(known.epoch, |state| state.epoch.max(known.epoch));
        if newest > decided || moving.is_none() && is_heard && !is_served {
            match self.destination(traces, running.as_ref())? {
                Some(to) => {
                    self.hold(HoldCommand::RelocateAccount { account: id, seen: known.epoch, to, epoch: newest })
                }
                None => self.without_home(id, traces),
            }
            return Ok(());
        }
        if let Some(epoch) = traces.fenced.get(&known.cell).filter(|_| running.is_none()) {
            self.plan.fenced.push((known.cell.clone(), id, *epoch));
        }
        let is_moving = |cell: &CellId| moving.is_some_and(|state| state.from == *cell || state.to == *cell);
        for (cell, epoch) in traces.holders.iter().filter(|(cell, epoch)| **epoch < known.epoch && !is_moving(cell)) {
            if **cell != known.cell {
                self.depose(id, Some(known.epoch), cell, *epoch)?;
            }
        }
        for (cell, copy) in traces.copies.iter().filter(|(cell, _)| ***cell != known.cell && !is_moving(cell)) {
            self.copy(id, Some((known, is_served)), cell, copy)?;
        }
        self.check_standbys(id, known, is_served, traces)
    }

    /// The highest epoch of the complete copies that the directory lacks. A recorded copy may be from before a restore from a backup, at any epoch.
    fn newest_unrecorded(&self, id: AccountId, traces: &Traces<'_>) -> Result<Option<Epoch>, StoreError> {
        let mut newest: Option<Epoch> = None;
        for (cell, copy) in traces.copies.iter().filter(|(_, copy)| is_usable(copy)) {
            if read::moves::copy(self.view, id, cell)?.is_none_or(|record| record.began < copy.account.epoch) {
                newest = newest.max(Some(copy.account.epoch));
            }
        }
        Ok(newest)
    }

    /// Whether the cells are still in the state that the recorded move expects, as far as is known.
    fn may_continue(&self, state: &Move, is_served: bool, traces: &Traces<'_>) -> bool {
        if !matches!(state.step, Step::Switched { .. }) {
            return is_served || !self.reports.contains_key(&state.from);
        }
        let can_list = self.reports.get(&state.to).is_some_and(|report| report.copies.is_some());
        is_served || !can_list || traces.copies.get(&state.to).is_some_and(|copy| copy.account.epoch <= state.epoch)
    }

    /// The silent cell in which an account must be. A wrong guess is corrected when the right cell answers, because that cell has a higher epoch.
    fn destination(&mut self, traces: &Traces<'_>, running: Option<&Move>) -> Result<Option<CellId>, StoreError> {
        let followed: Vec<&CellId> = traces
            .newest()
            .into_iter()
            .chain(traces.copies.values().copied())
            .filter_map(|copy| copy.follows.as_ref())
            .collect();
        for cell in &followed {
            if read::cell(self.view, cell)?.is_none() {
                self.plan.unknown_cells.insert((*cell).clone());
                return Ok(None);
            }
        }
        let mut likely = followed.into_iter().chain(running.map(|state| &state.to));
        Ok(likely.find(|cell| self.silent.contains(cell)).or(self.silent.first()).cloned())
    }

    /// Handles an account that no cell serves, although all cells have answered.
    fn without_home(&mut self, id: AccountId, traces: &Traces<'_>) {
        let cannot_list = self.reports.iter().find(|(_, report)| report.copies.is_none());
        match (traces.any_cell(), cannot_list) {
            (Some(cell), _) => self.plan.conflicts.push(without_home(id, cell)),
            (None, Some((cell, _))) => self.plan.conflicts.push(format!(
                "account {id}: no cell serves it, and cell {cell} cannot list its copies: upgrade that cell"
            )),
            (None, None) => drop(self.dropped.insert(id)),
        }
    }

    fn unknown(&mut self, id: AccountId, traces: &Traces<'_>) -> Result<(), StoreError> {
        let deleted_at = read::tombstones::account(self.view, id)?.map(|tombstone| tombstone.epoch);
        let newest = traces.newest().filter(|copy| Some(copy.account.epoch) > deleted_at);
        // A cell that serves the account at a later epoch has a conflict of its own.
        let is_held = traces.holders.values().any(|epoch| Some(*epoch) > deleted_at);
        if let Some(copy) = newest.filter(|_| !is_held)
            && read::written_off(self.view, id)?.is_none()
        {
            let is_free = read::email(self.view, &unique_email(&copy.account.email))?.is_none();
            if let Some(cell) = self.destination(traces, None)?.filter(|_| is_free) {
                // Its keys and buckets are taken over when it fails over.
                let accounts = vec![adopted(&copy.account, Vec::new())];
                self.plan.commands.push(Command::Recover(RecoveryStep::AdoptAccounts { cell, accounts }).into());
                return Ok(());
            }
            self.plan.conflicts.extend(traces.any_cell().map(|cell| without_home(id, cell)));
        }
        for (cell, epoch) in traces.holders.iter().filter(|(_, epoch)| Some(**epoch) <= deleted_at) {
            self.depose(id, None, cell, *epoch)?;
        }
        for (cell, copy) in &traces.copies {
            self.copy(id, None, cell, copy)?;
        }
        Ok(())
    }

    /// Arranges to fence a cell that has an account at an outdated epoch, as after a failover.
    fn depose(&mut self, id: AccountId, seen: Option<Epoch>, cell: &CellId, epoch: Epoch) -> Result<(), StoreError> {
        if read::moves::copy(self.view, id, cell)?.is_none_or(|record| record.phase() != Some(Phase::Deposed)) {
            let copy = CopyRecord::of_standby(epoch, Phase::Deposed, None);
            self.hold(HoldCommand::RecordCopy { account: id, seen, cell: cell.clone(), copy });
        }
        Ok(())
    }

    /// Records a copy that the directory lacks or has in an earlier state. `home` is the account, and whether its cell has reported it.
    fn copy(
        &mut self,
        id: AccountId,
        home: Option<(&Account, bool)>,
        cell: &CellId,
        held: &HeldCopy,
    ) -> Result<(), StoreError> {
        let began = held.account.epoch;
        // While the account's cell is silent, this may be the last copy, whatever the directory had planned for it.
        let is_needed = is_usable(held) && home.is_some_and(|(_, is_served)| !is_served);
        let known = read::moves::copy(self.view, id, cell)?.filter(|record| record.began >= began);
        let is_outdated = |record: &CopyRecord| match record.state {
            CopyState::Following => !held.is_complete,
            // The copy that a move has left never catches up again, but a standby may have since the snapshot was taken.
            CopyState::Stale => is_needed && record.standby.is_some(),
            CopyState::Unwanted => is_needed,
        };
        if !known.as_ref().is_none_or(is_outdated) {
            return Ok(());
        }
        let copy = if held.kind == CopyKind::Standby {
            // Such a standby may have writes that the account lacks, and must not look healthy until it is compared.
            let other = held.follows.as_ref().filter(|source| home.is_some_and(|(known, _)| known.cell != **source));
            let trouble = other.map(|source| format!("the standby has been following cell {source}"));
            let phase = if held.is_complete { Phase::Following } else { Phase::Copying };
            CopyRecord { trouble, ..CopyRecord::of_standby(began, phase, None) }
        } else {
            let has_just_left =
                held.follows.is_none() && home.is_some_and(|(account, _)| account.epoch.0 == began.0 + 1);
            let follows = known.is_none() && is_usable(held) && (is_needed || has_just_left);
            let state = if follows { CopyState::Following } else { CopyState::Stale };
            CopyRecord { began, until: self.keep_until, state, trouble: None, standby: None }
        };
        let seen = home.map(|(known, _)| known.epoch);
        self.hold(HoldCommand::RecordCopy { account: id, seen, cell: cell.clone(), copy });
        Ok(())
    }

    /// Corrects the records of copies that their cells do not have.
    fn check_standbys(
        &mut self,
        id: AccountId,
        known: &Account,
        is_served: bool,
        traces: &Traces<'_>,
    ) -> Result<(), StoreError> {
        let restrictions = read::restrictions(self.view, Some(id))?;
        for (cell, record) in read::moves::copies(self.view, id)? {
            let can_list = self.reports.get(&cell).is_some_and(|report| report.copies.is_some());
            let is_absent = can_list && !traces.copies.contains_key(&cell) && !traces.holders.contains_key(&cell);
            // A cell refuses to begin a copy at an epoch for which it has already discarded one.
            let may_be_refused =
                matches!(record.phase(), Some(Phase::Clearing | Phase::Copying)) && record.began < known.epoch;
            // An operator has removed the standby, and then forbidden its region.
            let region = read::cell(self.view, &cell)?.map(|cell| Subject::Region(cell.region));
            let is_forbidden = region.is_some_and(|region| restrictions.is_imposed(&region) == Some(true));
            if cell == known.cell && is_served || is_absent && is_forbidden {
                self.plan.commands.push(MoveCommand::ForgetCopy { account: id, cell, began: record.began }.into());
            } else if is_absent && (record.state == CopyState::Following || may_be_refused) {
                let copy = match record.standby {
                    Some(_) => CopyRecord::of_standby(known.epoch, Phase::Clearing, None),
                    None => CopyRecord { state: CopyState::Stale, ..record },
                };
                self.hold(HoldCommand::RecordCopy { account: id, seen: Some(known.epoch), cell, copy });
            }
        }
        Ok(())
    }

    fn drop_accounts(&mut self) -> Result<(), StoreError> {
        if self.dropped.is_empty() {
            return Ok(());
        }
        let mut names = Vec::new();
        read::each_bucket(self.view, |name, bucket| {
            names.extend(self.dropped.contains(&bucket.account).then_some((name, bucket.claim)));
        })?;
        let accounts: Vec<AccountId> = self.dropped.iter().copied().collect();
        let buckets = names.chunks(ADOPTED_BUCKETS).map(|some| RecoveryStep::DropBuckets { buckets: some.to_vec() });
        let accounts = accounts.chunks(ADOPTED_ACCOUNTS);
        let accounts = accounts.map(|some| RecoveryStep::DropAccounts { keys: Vec::new(), accounts: some.to_vec() });
        self.plan.commands.extend(buckets.chain(accounts).map(|step| Command::Recover(step).into()));
        Ok(())
    }

    /// A key that was being created when the snapshot was taken may be in use now, so its creation must not be undone. If its cell does not have the
    /// key, the next comparison removes it.
    fn activate_keys(&mut self) -> Result<(), StoreError> {
        let mut creating = Vec::new();
        crate::recovery::read::each_key(self.view, |key, record| {
            creating.extend((record.state == KeyState::Creating).then_some((key, record.account)));
        })?;
        for (key, id) in creating.into_iter().filter(|(_, id)| !self.dropped.contains(id)) {
            if read::account(self.view, id)?.is_some_and(|known| known.state == AccountState::Active) {
                self.plan.commands.push(Command::ActivateKey { key }.into());
            }
        }
        Ok(())
    }

    fn hold(&mut self, command: HoldCommand) {
        self.plan.commands.push(DisasterCommand::Hold(command).into());
    }
}

#[cfg(test)]
mod tests;

/// The answer of one cell.
#[derive(Debug, Default)]
pub struct Report {
    /// The accounts that the cell serves or has fenced. `None` if they are exactly those that the directory has for the cell.
    pub accounts: Option<BTreeMap<AccountId, Epoch>>,
    /// `None` if the cell runs a build that cannot list its copies.
    pub copies: Option<Vec<HeldCopy>>,
    pub configuration: HeldConfiguration,
}
