//! Queries the cells and imports the accounts, keys, bucket names and tombstones that are missing from the directory.

use super::RecoveryError;
use crate::{
    cell_client::CellError,
    directory::{command::RecoveryStep, format, read, record::Cell, rules::cell},
    limits::{ADOPTED_ACCOUNTS, ADOPTED_BUCKETS},
    recovery::{
        Keeper,
        rules::{
            compare::{self, Differences, Held},
            residence::Report,
        },
    },
};
use bulkhead_model::{
    CellId, ClaimId,
    api::control_plane::CellState,
    holdings::HoldingsSum,
    tombstone::{Deleted, Tombstone},
};
use bulkhead_replica::{Reader, StoreError};
use futures::future::join_all;
use http::StatusCode;
use std::collections::{BTreeMap, BTreeSet};

/// The result of one comparison with the cells.
#[derive(Debug, Default)]
pub struct Census {
    pub reports: BTreeMap<CellId, Report>,
    /// The cells that did not answer, each with the error.
    pub silent: BTreeMap<CellId, String>,
    pub conflicts: Vec<String>,
    pub last_claim: ClaimId,
    /// The directory or a cell has changed, so the comparison must be repeated.
    pub has_changed: bool,
}

impl Keeper {
    /// Compares the directory with its cells and imports missing records. After the first pass of a normal start, queries only the cells in `only`.
    pub(super) async fn census(
        &self,
        before: &bulkhead_replica::View,
        only: &BTreeSet<CellId>,
    ) -> Result<Census, RecoveryError> {
        let is_on_hold = read::is_on_hold(before)?;
        let all = !self.trust.is_compared() || is_on_hold;
        let has_tenants = |cell: &Cell| cell::is_routed(&cell.state) || cell.state == CellState::Draining;
        let is_due = |id: &CellId, cell: &Cell| has_tenants(cell) && (all || only.contains(id));
        let cells = read::cells(before)?.into_iter().filter(|(id, cell)| is_due(id, cell)).map(|(id, _)| id);
        let asked = join_all(cells.map(|id| async { (self.cells.holdings(&id).await, id) })).await;
        let own = compare::sums(&self.directory.view().await?)?;
        // Query all cells first, because an account missing from one may have moved to another.
        let (mut census, mut differing) = (Census::default(), BTreeMap::new());
        for (answer, id) in asked {
            let listed = match answer {
                Ok(sum) => {
                    census.last_claim = census.last_claim.max(sum.last_claim);
                    let agrees = sum.agrees(own.get(&id).unwrap_or(&HoldingsSum::of_nothing()));
                    let listed = async {
                        let listed = self.list(&id, agrees, is_on_hold).await?;
                        // A copy that began to serve meanwhile is in neither list, and would seem to be gone.
                        census.has_changed |= is_on_hold && !self.cells.holdings(&id).await?.agrees(&sum);
                        Ok(listed)
                    };
                    listed.await.map_err(|error: CellError| error.to_string())
                }
                Err(error) if is_unknown_call(&error) && !is_on_hold => continue,
                Err(error) if is_unknown_call(&error) => {
                    Err("the cell's build cannot list its accounts and buckets; upgrade its nodes".into())
                }
                Err(error) => Err(error.to_string()),
            };
            match listed {
                Ok((held, report)) => {
                    differing.extend(held.map(|held| (id.clone(), held)));
                    census.reports.insert(id, report);
                }
                Err(why) => drop(census.silent.insert(id, why)),
            }
        }
        let recorded = compare::recorded(before, &differing)?;
        for ((id, held), recorded) in differing.into_iter().zip(recorded.into_values()) {
            let after = self.directory.view().await?;
            let found = compare::differences(&id, &held, &recorded, before, &after)?;
            drop(after);
            census.has_changed |= self.settle(&id, found, &mut census.conflicts).await?;
        }
        Ok(census)
    }

    /// Lists the accounts and buckets of a cell that differs from the directory, and its copies and configuration.
    async fn list(&self, cell: &CellId, agrees: bool, is_on_hold: bool) -> Result<(Option<Held>, Report), CellError> {
        let (mut held, mut report) = (None, Report::default());
        if !agrees {
            let (accounts, buckets) = (self.cells.held_accounts(cell).await?, self.cells.held_buckets(cell).await?);
            report.accounts = Some(accounts.iter().map(|held| (held.account, held.epoch)).collect());
            held = Some(Held { accounts, buckets });
        }
        if is_on_hold || self.directory.replica().version() >= format::V12 {
            report.copies = if_supported(self.cells.held_copies(cell).await)?;
            report.configuration = if_supported(self.cells.held_configuration(cell).await)?.unwrap_or_default();
        }
        Ok((held, report))
    }

    /// Imports one cell's records into the directory. Returns whether anything changed.
    async fn settle(
        &self,
        cell: &CellId,
        found: Differences,
        conflicts: &mut Vec<String>,
    ) -> Result<bool, RecoveryError> {
        let (lacks, is_on_hold) = (found.lacks_any(), self.is_on_hold()?);
        let Differences { accounts, buckets, gone, conflicts: these } = found;
        conflicts.extend(these);
        if !lacks && (gone.is_empty() || !is_on_hold) {
            return Ok(false);
        }
        self.doubt().await?;
        let counts = (accounts.len(), buckets.len(), gone.keys.len(), gone.buckets.len());
        tracing::warn!(%cell, ?counts, "updating the directory from the cell: adding accounts and buckets, removing deleted keys and bucket names");
        // Apply deletions first, because their names may have been reused.
        for buckets in gone.buckets.chunks(ADOPTED_BUCKETS) {
            self.step(RecoveryStep::DropBuckets { buckets: buckets.to_vec() }).await?;
        }
        for keys in gone.keys.chunks(ADOPTED_BUCKETS) {
            self.step(RecoveryStep::DropAccounts { keys: keys.to_vec(), accounts: Vec::new() }).await?;
        }
        for accounts in accounts.chunks(ADOPTED_ACCOUNTS) {
            self.step(RecoveryStep::AdoptAccounts { cell: cell.clone(), accounts: accounts.to_vec() }).await?;
        }
        for buckets in buckets.chunks(ADOPTED_BUCKETS) {
            self.step(RecoveryStep::AdoptBuckets { buckets: buckets.to_vec() }).await?;
        }
        Ok(true)
    }

    /// Takes over the tombstones of the cells that answered, once per cell and recovery. The directory must agree with those cells already.
    pub(super) async fn take_tombstones(&self, census: &mut Census) -> Result<(), RecoveryError> {
        for cell in census.reports.keys().filter(|cell| !self.trust.has_tombstones_of(cell)) {
            let held = if_supported(self.cells.held_tombstones(cell).await)?.unwrap_or_default();
            let lacking = lacking(&self.directory.view().await?, cell, held)?;
            for some in lacking.chunks(ADOPTED_BUCKETS) {
                self.directory.add_tombstones(some.to_vec()).await?;
                census.has_changed = true;
            }
            self.trust.note_tombstones_of(cell);
        }
        Ok(())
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
