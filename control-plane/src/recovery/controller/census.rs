//! Queries the cells and imports the accounts, keys, bucket names and tombstones that are missing from the directory.

use super::RecoveryError;
use crate::{
    accounts::plan::restrictions::{import, suspend_purged_accounts},
    cell_client::CellError,
    directory::{
        command::{DisasterCommand, RecoveryStep},
        format, read,
        record::Cell,
        rules::cell,
    },
    limits::{
        ADOPTED_ACCOUNTS, ADOPTED_BUCKETS, ADOPTIONS_AT_ONCE, CELL_CALL_DEADLINE, CELLS_LISTED_AT_ONCE,
        CELLS_SUMMED_AT_ONCE, HOLDINGS_DEADLINE,
    },
    recovery::{
        Keeper,
        rules::{
            compare::{self, Differences, Held, Recorded},
            residence::Report,
        },
    },
};
use bulkhead_api::CellState;
use bulkhead_model::{
    CellId, ClaimId,
    holdings::HoldingsSum,
    tombstone::{Deleted, Tombstone},
};
use bulkhead_replica::{Reader, StoreError, View};
use futures::future::{join_all, try_join_all};
use http::StatusCode;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio::sync::Semaphore;

/// The result of one comparison with the cells.
#[derive(Debug, Default)]
pub struct Census {
    pub reports: Arc<BTreeMap<CellId, Report>>,
    /// The cells that did not answer, each with the error.
    pub silent: BTreeMap<CellId, String>,
    pub conflicts: Vec<String>,
    pub last_claim: ClaimId,
    /// The directory or a cell has changed, so the comparison must be repeated.
    pub has_changed: bool,
}

struct Listed {
    held: Option<Held>,
    report: Report,
    /// The cell has changed since it was summarised.
    has_changed: bool,
}

impl Keeper {
    /// Compares the directory with its cells and imports missing records. After the first pass of a normal start, queries only the cells in `only`.
    pub(super) async fn census(&self, before: &Arc<View>, only: &BTreeSet<CellId>) -> Result<Census, RecoveryError> {
        let is_on_hold = read::is_on_hold(&**before)?;
        let is_empty = read::accounts_after(&**before, None, 1)?.is_empty();
        let mut census = Census::default();
        let sums = self.sums(before, only, &mut census).await?;
        // A cell that stays down is asked every few seconds, which must not cause a scan of the directory.
        if sums.is_empty() {
            return Ok(census);
        }
        let view = self.directory.view().await?;
        let own = self.directory.long_read(move || compare::sums(&view)).await?;
        let mut reports = BTreeMap::new();
        let mut differing = BTreeMap::new();
        for some in sums.chunks(CELLS_LISTED_AT_ONCE) {
            let listed = join_all(some.iter().map(|(id, sum)| self.list(id, sum, own.get(id), is_on_hold))).await;
            for ((id, _), listed) in some.iter().zip(listed) {
                match listed {
                    Ok(Listed { held, report, has_changed }) => {
                        differing.extend(held.map(|held| (id.clone(), held)));
                        reports.insert(id.clone(), report);
                        census.has_changed |= has_changed;
                    }
                    Err(error) => drop(census.silent.insert(id.clone(), error.to_string())),
                }
            }
            // Normally all cells are listed first, because an account missing from one may have moved to another. An empty directory has nothing
            // to lose, and would have to keep the lists of the whole fleet in memory.
            if is_empty {
                // A scan of `before` would find nothing, but would step over every row that has been imported since.
                for (id, held) in std::mem::take(&mut differing) {
                    self.compare_cell(before, &id, held, Recorded::default(), &mut census).await?;
                }
            }
        }
        self.settle_all(before, differing, &mut census).await?;
        Ok(Census { reports: Arc::new(reports), ..census })
    }

    /// The sums of the cells that are due and answer. Notes the silent ones in `census`.
    async fn sums(
        &self,
        before: &View,
        only: &BTreeSet<CellId>,
        census: &mut Census,
    ) -> Result<Vec<(CellId, HoldingsSum)>, StoreError> {
        let is_on_hold = read::is_on_hold(before)?;
        let is_compared = self.trust.is_compared();
        let has_tenants = |cell: &Cell| cell::is_routed(&cell.state) || cell.state == CellState::Draining;
        let is_due = |id: &CellId, cell: &Cell| has_tenants(cell) && (!is_compared || is_on_hold || only.contains(id));
        let cells = read::cells(before)?.into_iter().filter(|(id, cell)| is_due(id, cell)).map(|(id, _)| id);
        // An ordinary start does not wait for a slow cell, but compares it afterwards.
        let patience = if is_on_hold || is_compared { HOLDINGS_DEADLINE } else { CELL_CALL_DEADLINE };
        let permits = Semaphore::new(CELLS_SUMMED_AT_ONCE);
        let asked = join_all(cells.map(|id| async {
            let _permit = permits.acquire().await;
            (self.cells.holdings(&id, patience).await, id)
        }));
        let mut sums = Vec::new();
        for (answer, id) in asked.await {
            match answer {
                Ok(sum) => {
                    census.last_claim = census.last_claim.max(sum.last_claim);
                    sums.push((id, sum));
                }
                Err(error) if is_unknown_call(&error) => {
                    let why = "the cell's build cannot list its accounts and buckets; upgrade its nodes";
                    census.silent.extend(is_on_hold.then(|| (id, why.to_owned())));
                }
                Err(error) => drop(census.silent.insert(id, error.to_string())),
            }
        }
        Ok(sums)
    }

    async fn settle_all(
        &self,
        before: &Arc<View>,
        differing: BTreeMap<CellId, Held>,
        census: &mut Census,
    ) -> Result<(), RecoveryError> {
        if differing.is_empty() {
            return Ok(());
        }
        let view = Arc::clone(before);
        let (recorded, differing) =
            self.directory.long_read(move || Ok((compare::recorded(&*view, &differing)?, differing))).await?;
        for ((id, held), recorded) in differing.into_iter().zip(recorded.into_values()) {
            self.compare_cell(before, &id, held, recorded, census).await?;
        }
        Ok(())
    }

    async fn compare_cell(
        &self,
        before: &Arc<View>,
        id: &CellId,
        held: Held,
        recorded: Recorded,
        census: &mut Census,
    ) -> Result<(), RecoveryError> {
        let cell = id.clone();
        let before = Arc::clone(before);
        let after = self.directory.view().await?;
        let found =
            self.directory.long_read(move || compare::differences(&cell, &held, &recorded, &*before, &after)).await?;
        census.has_changed |= self.settle(id, found, &mut census.conflicts).await?;
        Ok(())
    }

    /// Lists a cell's copies and configuration, and its accounts and buckets if its sum differs from the directory's `own`.
    async fn list(
        &self,
        cell: &CellId,
        sum: &HoldingsSum,
        own: Option<&HoldingsSum>,
        is_on_hold: bool,
    ) -> Result<Listed, CellError> {
        let mut held = None;
        let mut report = Report::default();
        if !sum.agrees(own.unwrap_or(&HoldingsSum::of_nothing())) {
            let accounts = self.cells.held_accounts(cell).await?;
            let buckets = self.cells.held_buckets(cell).await?;
            report.accounts = Some(accounts.iter().map(|held| (held.account, held.epoch)).collect());
            held = Some(Held { accounts, buckets });
        }
        if is_on_hold || self.directory.replica().version() >= format::V12 {
            report.copies = if_supported(self.cells.held_copies(cell).await)?;
            report.configuration = if_supported(self.cells.held_configuration(cell).await)?.unwrap_or_default();
        }
        // A copy that began to serve meanwhile is in neither list, and would seem to be gone.
        let has_changed = is_on_hold && !self.cells.holdings(cell, HOLDINGS_DEADLINE).await?.agrees(sum);
        Ok(Listed { held, report, has_changed })
    }

    /// Imports one cell's records into the directory. Returns whether anything changed.
    async fn settle(
        &self,
        cell: &CellId,
        found: Differences,
        conflicts: &mut Vec<String>,
    ) -> Result<bool, RecoveryError> {
        let lacks = found.lacks_any();
        let is_on_hold = self.is_on_hold()?;
        let Differences { accounts, buckets, undeleted, gone, conflicts: these } = found;
        conflicts.extend(these);
        if !lacks && (gone.is_empty() || !is_on_hold) {
            return Ok(false);
        }
        self.doubt().await?;
        let counts = (accounts.len(), buckets.len(), gone.keys.len(), gone.buckets.len());
        tracing::warn!(%cell, ?counts, "updating the directory from the cell: adding accounts and buckets, removing deleted keys and bucket names");
        // Each command affects only an account in its own state, and leaves it suspended.
        for account in undeleted {
            let why = "it had failed after the state from which the directory was recovered".to_owned();
            self.propose(DisasterCommand::FailPurge { account, why }).await?;
            self.propose(DisasterCommand::CancelDeletion { account }).await?;
        }
        // Apply deletions first, because their names may have been reused.
        for buckets in gone.buckets.chunks(ADOPTED_BUCKETS) {
            self.step(RecoveryStep::DropBuckets { buckets: buckets.to_vec() }).await?;
        }
        for keys in gone.keys.chunks(ADOPTED_BUCKETS) {
            self.step(RecoveryStep::DropAccounts { keys: keys.to_vec(), accounts: Vec::new() }).await?;
        }
        for group in accounts.chunks(ADOPTIONS_AT_ONCE * ADOPTED_ACCOUNTS) {
            let mut steps = Vec::new();
            for accounts in group.chunks(ADOPTED_ACCOUNTS) {
                steps.push(self.step(RecoveryStep::AdoptAccounts { cell: cell.clone(), accounts: accounts.to_vec() }));
            }
            for result in join_all(steps).await {
                result?;
            }
        }
        for buckets in buckets.chunks(ADOPTED_BUCKETS) {
            self.step(RecoveryStep::AdoptBuckets { buckets: buckets.to_vec() }).await?;
        }
        Ok(true)
    }

    /// Takes over the tombstones and restrictions of the cells that answered, once per cell and recovery. The directory must agree with those cells already.
    pub(super) async fn take_tombstones(&self, census: &mut Census) -> Result<(), RecoveryError> {
        let cells: Vec<_> = census.reports.keys().filter(|cell| !self.trust.has_tombstones_of(cell)).cloned().collect();
        for group in cells.chunks(CELLS_LISTED_AT_ONCE) {
            let answers = join_all(group.iter().map(|cell| self.cells.held_tombstones(cell))).await;
            for (cell, answer) in group.iter().zip(answers) {
                let lacking = lacking(&self.directory.view().await?, cell, answer?)?;
                suspend_purged_accounts(&self.directory, &lacking, self.env.clock.wall()).await?;
                for some in lacking.chunks(ADOPTED_BUCKETS) {
                    self.directory.add_tombstones(some.to_vec()).await?;
                    census.has_changed = true;
                }
                census.has_changed |= self.take_restrictions(cell).await?;
                self.trust.note_tombstones_of(cell);
            }
        }
        Ok(())
    }

    /// Returns whether the cell has any.
    async fn take_restrictions(&self, cell: &CellId) -> Result<bool, RecoveryError> {
        let all = self.cells.held_restrictions(cell).await?;
        for group in all.chunks(ADOPTED_ACCOUNTS) {
            let imports =
                group.iter().map(|held| import(&self.directory, held.account, Some(cell), &held.restrictions));
            try_join_all(Vec::from_iter(imports)).await?;
        }
        Ok(!all.is_empty())
    }
}

/// The tombstones of a cell that the directory should add.
fn lacking(view: &dyn Reader, cell: &CellId, held: Vec<Tombstone>) -> Result<Vec<Tombstone>, StoreError> {
    let mut found = Vec::new();
    for tombstone in held {
        // A cell that lost the account by a failover may have deleted a key or bucket that still exists in the account's present cell.
        let is_current = || {
            let known = read::account(view, tombstone.account)?;
            Ok::<_, StoreError>(known.is_some_and(|known| known.cell == *cell && known.epoch == tombstone.epoch))
        };
        let known = read::tombstones::of(view, tombstone.account, &tombstone.what)?;
        if known.is_none_or(|known| tombstone.supersedes(&known))
            && (tombstone.what == Deleted::Account || is_current()?)
        {
            found.push(tombstone);
        }
    }
    Ok(found)
}

fn is_unknown_call(error: &CellError) -> bool {
    matches!(error, CellError::Refused { status: StatusCode::NOT_FOUND, .. })
}

/// `None` if the cell runs a build without the call.
fn if_supported<T>(answer: Result<T, CellError>) -> Result<Option<T>, CellError> {
    match answer {
        Err(error) if is_unknown_call(&error) => Ok(None),
        answer => answer.map(Some),
    }
}
