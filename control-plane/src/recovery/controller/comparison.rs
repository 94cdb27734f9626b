//! Compares the directory with the cells, and imports the accounts, keys, bucket names and tombstones that are missing
//! from the directory.
//!
//! Each cell first reports a checksum of its *holdings* (its accounts, keys and bucket names). It lists them only if
//! the checksum differs from the directory's.

use super::RecoveryError;
use crate::{
    accounts::plan::restrictions::{merge_into_directory, suspend_purged_accounts},
    cell_client::CellError,
    directory::{
        command::{DisasterCommand, RecoveryStep},
        format, read,
        record::Cell,
        rules::cell,
    },
    limits::{
        ADOPTED_ACCOUNTS_PER_COMMAND, ADOPTED_BUCKETS_PER_COMMAND, CELL_CALL_DEADLINE, CONCURRENT_ADOPTIONS,
        CONCURRENT_CELL_LISTINGS, CONCURRENT_CELL_SUMMARIES, HOLDINGS_DEADLINE,
    },
    recovery::{
        DirectoryReconciler,
        rules::{
            compare::{self, CellContents, DirectoryDiff, DirectoryRecords},
            ownership::OwnershipReport,
        },
    },
};
use bulkhead_api::CellState;
use bulkhead_model::{
    CellId, ClaimId,
    holdings::InventoryDigest,
    tombstone::{DeletedResource, Tombstone},
};
use bulkhead_raft_store::{StateReader, StoreError, View};
use futures::future::{join_all, try_join_all};
use http::StatusCode;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio::sync::Semaphore;

/// The result of one comparison with the cells.
#[derive(Debug, Default)]
pub struct Comparison {
    pub reports: Arc<BTreeMap<CellId, OwnershipReport>>,
    /// The cells that did not respond, each with the error.
    pub unreachable: BTreeMap<CellId, String>,
    pub conflicts: Vec<String>,
    pub last_claim: ClaimId,
    /// Whether the directory or a cell has changed, in which case the comparison must be repeated.
    pub has_changed: bool,
}

struct CellListing {
    holdings: Option<CellContents>,
    report: OwnershipReport,
    /// Whether the cell has changed since it reported its checksum.
    has_changed: bool,
}

impl DirectoryReconciler {
    /// Compares the directory with its cells and imports missing records. `view_before` was taken before any cell was
    /// queried. After the first pass of a normal start, only the cells in `only_cells` are queried.
    pub(super) async fn compare_with_cells(
        &self,
        view_before: &Arc<View>,
        only_cells: &BTreeSet<CellId>,
    ) -> Result<Comparison, RecoveryError> {
        let is_on_hold = read::is_on_hold(&**view_before)?;
        let is_empty = read::accounts_after(&**view_before, None, 1)?.is_empty();
        let mut comparison = Comparison::default();
        let checksums = self.fetch_checksums(view_before, only_cells, &mut comparison).await?;

        // Return early if no cell responded. A cell that stays down is queried every few seconds, and each attempt must
        // not scan the directory.
        if checksums.is_empty() {
            return Ok(comparison);
        }

        let view = self.directory.linearizable_view().await?;
        let directory_checksums = self.directory.read_blocking(move || compare::inventory_checksums(&view)).await?;
        let mut reports = BTreeMap::new();
        let mut differing_holdings = BTreeMap::new();
        for batch in checksums.chunks(CONCURRENT_CELL_LISTINGS) {
            let listings = join_all(
                batch
                    .iter()
                    .map(|(id, checksum)| self.list_cell(id, checksum, directory_checksums.get(id), is_on_hold)),
            )
            .await;

            for ((id, _), listing) in batch.iter().zip(listings) {
                match listing {
                    Ok(CellListing { holdings, report, has_changed }) => {
                        differing_holdings.extend(holdings.map(|holdings| (id.clone(), holdings)));
                        reports.insert(id.clone(), report);
                        comparison.has_changed |= has_changed;
                    }
                    Err(error) => drop(comparison.unreachable.insert(id.clone(), error.to_string())),
                }
            }

            // Normally all cells are listed before any is compared, because an account missing from one may have moved
            // to another. An empty directory has no records to delete by mistake, so import each batch immediately
            // instead of keeping the lists of the whole fleet in memory.
            if is_empty {
                // Pass empty directory records. A scan of `view_before` would find nothing, but would have to skip
                // every row that has been imported since.
                for (id, holdings) in std::mem::take(&mut differing_holdings) {
                    self.compare_cell(view_before, &id, holdings, DirectoryRecords::default(), &mut comparison).await?;
                }
            }
        }

        self.compare_cells(view_before, differing_holdings, &mut comparison).await?;
        Ok(Comparison { reports: Arc::new(reports), ..comparison })
    }

    /// Fetches the checksums of the cells that are due for comparison. Records the cells that do not respond in
    /// `comparison`.
    async fn fetch_checksums(
        &self,
        view_before: &View,
        only_cells: &BTreeSet<CellId>,
        comparison: &mut Comparison,
    ) -> Result<Vec<(CellId, InventoryDigest)>, StoreError> {
        let is_on_hold = read::is_on_hold(view_before)?;
        let is_compared = self.directory_trust.is_compared();
        let has_tenants = |cell: &Cell| cell::is_routed(&cell.state) || cell.state == CellState::Draining;
        let is_due =
            |id: &CellId, cell: &Cell| has_tenants(cell) && (!is_compared || is_on_hold || only_cells.contains(id));
        let cells = read::cells(view_before)?.into_iter().filter(|(id, cell)| is_due(id, cell)).map(|(id, _)| id);

        // Use a short timeout at a normal start, so that a slow cell does not delay it. That cell is compared in a
        // later pass.
        let timeout = if is_on_hold || is_compared { HOLDINGS_DEADLINE } else { CELL_CALL_DEADLINE };
        let permits = Semaphore::new(CONCURRENT_CELL_SUMMARIES);
        let requests = join_all(cells.map(|id| async {
            let _permit = permits.acquire().await;
            (self.cell_admin.holdings(&id, timeout).await, id)
        }));

        let mut checksums = Vec::new();
        for (response, id) in requests.await {
            match response {
                Ok(checksum) => {
                    comparison.last_claim = comparison.last_claim.max(checksum.last_claim);
                    checksums.push((id, checksum));
                }
                Err(error) if is_unsupported_call(&error) => {
                    let reason = "the cell's build cannot list its accounts and buckets; upgrade its nodes";
                    comparison.unreachable.extend(is_on_hold.then(|| (id, reason.to_owned())));
                }
                Err(error) => drop(comparison.unreachable.insert(id, error.to_string())),
            }
        }

        Ok(checksums)
    }

    async fn compare_cells(
        &self,
        view_before: &Arc<View>,
        differing_holdings: BTreeMap<CellId, CellContents>,
        comparison: &mut Comparison,
    ) -> Result<(), RecoveryError> {
        if differing_holdings.is_empty() {
            return Ok(());
        }

        let view = Arc::clone(view_before);
        let (records_by_cell, differing_holdings) = self
            .directory
            .read_blocking(move || {
                Ok((compare::read_directory_records(&*view, &differing_holdings)?, differing_holdings))
            })
            .await?;

        for ((id, holdings), directory_records) in differing_holdings.into_iter().zip(records_by_cell.into_values()) {
            self.compare_cell(view_before, &id, holdings, directory_records, comparison).await?;
        }
        Ok(())
    }

    async fn compare_cell(
        &self,
        view_before: &Arc<View>,
        id: &CellId,
        holdings: CellContents,
        directory_records: DirectoryRecords,
        comparison: &mut Comparison,
    ) -> Result<(), RecoveryError> {
        let cell = id.clone();
        let view_before = Arc::clone(view_before);
        let view_after = self.directory.linearizable_view().await?;
        let differences = self
            .directory
            .read_blocking(move || {
                compare::diff_against_cell(&cell, &holdings, &directory_records, &*view_before, &view_after)
            })
            .await?;

        comparison.has_changed |= self.import_differences(id, differences, &mut comparison.conflicts).await?;
        Ok(())
    }

    /// Lists a cell's copies and configuration, and also its accounts and buckets if its checksum differs from
    /// `directory_checksum`.
    async fn list_cell(
        &self,
        cell: &CellId,
        checksum: &InventoryDigest,
        directory_checksum: Option<&InventoryDigest>,
        is_on_hold: bool,
    ) -> Result<CellListing, CellError> {
        let mut holdings = None;
        let mut report = OwnershipReport::default();
        if !checksum.matches(directory_checksum.unwrap_or(&InventoryDigest::empty())) {
            let accounts = self.cell_admin.stored_accounts(cell).await?;
            let buckets = self.cell_admin.stored_buckets(cell).await?;
            report.accounts = Some(accounts.iter().map(|account| (account.account_id, account.epoch)).collect());
            holdings = Some(CellContents { accounts, buckets });
        }

        if is_on_hold || self.directory.raft_replica().format_version() >= format::V12 {
            report.copies = if_supported(self.cell_admin.stored_copies(cell).await)?;
            report.configuration = if_supported(self.cell_admin.stored_configuration(cell).await)?.unwrap_or_default();
        }

        // Fetch the checksum again to detect a change. An account copy that started serving between the listing of
        // accounts and the listing of copies is in neither list, and would appear to have been deleted.
        let has_changed = is_on_hold && !self.cell_admin.holdings(cell, HOLDINGS_DEADLINE).await?.matches(checksum);
        Ok(CellListing { holdings, report, has_changed })
    }

    /// Imports one cell's records into the directory. Returns whether anything changed.
    async fn import_differences(
        &self,
        cell: &CellId,
        differences: DirectoryDiff,
        conflicts: &mut Vec<String>,
    ) -> Result<bool, RecoveryError> {
        let is_missing_records = differences.has_missing_records();
        let is_on_hold = self.is_on_hold()?;
        let DirectoryDiff {
            accounts_to_adopt: accounts,
            buckets_to_adopt: buckets,
            undeleted_accounts: undeleted,
            removed: removed_records,
            conflicts: cell_conflicts,
        } = differences;
        conflicts.extend(cell_conflicts);
        if !is_missing_records && (removed_records.is_empty() || !is_on_hold) {
            return Ok(false);
        }

        self.start_recovery().await?;
        let counts = (accounts.len(), buckets.len(), removed_records.keys.len(), removed_records.buckets.len());
        tracing::warn!(%cell, ?counts, "updating the directory from the cell: adding accounts and buckets, removing \
            deleted keys and bucket names");

        // Cancel the purge or deletion of accounts that the cell still serves. Each command has an effect only if the
        // account is in the matching state, and leaves the account suspended.
        for account in undeleted {
            let reason = "it had failed after the state from which the directory was recovered".to_owned();
            self.propose(DisasterCommand::FailPurge { account, reason }).await?;
            self.propose(DisasterCommand::CancelDeletion { account }).await?;
        }

        // Apply deletions first, because their names may have been reused.
        for buckets in removed_records.buckets.chunks(ADOPTED_BUCKETS_PER_COMMAND) {
            self.propose_step(RecoveryStep::DropBuckets { buckets: buckets.to_vec() }).await?;
        }
        for keys in removed_records.keys.chunks(ADOPTED_BUCKETS_PER_COMMAND) {
            self.propose_step(RecoveryStep::DropAccounts { keys: keys.to_vec(), accounts: Vec::new() }).await?;
        }

        for batch in accounts.chunks(CONCURRENT_ADOPTIONS * ADOPTED_ACCOUNTS_PER_COMMAND) {
            let mut steps = Vec::new();
            for accounts in batch.chunks(ADOPTED_ACCOUNTS_PER_COMMAND) {
                steps.push(
                    self.propose_step(RecoveryStep::AdoptAccounts { cell: cell.clone(), accounts: accounts.to_vec() }),
                );
            }

            for result in join_all(steps).await {
                result?;
            }
        }

        for buckets in buckets.chunks(ADOPTED_BUCKETS_PER_COMMAND) {
            self.propose_step(RecoveryStep::AdoptBuckets { buckets: buckets.to_vec() }).await?;
        }
        Ok(true)
    }

    /// Imports the tombstones and restrictions of the cells that responded, once per cell and recovery. The directory
    /// must already agree with those cells.
    pub(super) async fn import_tombstones(&self, comparison: &mut Comparison) -> Result<(), RecoveryError> {
        let cells: Vec<_> =
            comparison.reports.keys().filter(|cell| !self.directory_trust.has_tombstones_of(cell)).cloned().collect();
        for batch in cells.chunks(CONCURRENT_CELL_LISTINGS) {
            let responses = join_all(batch.iter().map(|cell| self.cell_admin.stored_tombstones(cell))).await;
            for (cell, response) in batch.iter().zip(responses) {
                let missing = missing_tombstones(&self.directory.linearizable_view().await?, cell, response?)?;
                suspend_purged_accounts(&self.directory, &missing, self.env.clock.wall_time()).await?;
                for batch in missing.chunks(ADOPTED_BUCKETS_PER_COMMAND) {
                    self.directory.add_tombstones(batch.to_vec()).await?;
                    comparison.has_changed = true;
                }
                comparison.has_changed |= self.import_restrictions(cell).await?;
                self.directory_trust.record_tombstones_read(cell);
            }
        }

        Ok(())
    }

    /// Imports a cell's restrictions, and returns whether the cell has any.
    async fn import_restrictions(&self, cell: &CellId) -> Result<bool, RecoveryError> {
        let restrictions = self.cell_admin.stored_restrictions(cell).await?;
        for batch in restrictions.chunks(ADOPTED_ACCOUNTS_PER_COMMAND) {
            let imports = batch
                .iter()
                .map(|entry| merge_into_directory(&self.directory, entry.account, Some(cell), &entry.restrictions));
            try_join_all(Vec::from_iter(imports)).await?;
        }
        Ok(!restrictions.is_empty())
    }
}

/// Returns the tombstones of a cell that the directory should add.
fn missing_tombstones(
    view: &dyn StateReader,
    cell: &CellId,
    tombstones: Vec<Tombstone>,
) -> Result<Vec<Tombstone>, StoreError> {
    let mut missing = Vec::new();
    for tombstone in tombstones {
        // Accept a key or bucket tombstone only from the account's current cell. A cell that lost the account in a
        // failover may have deleted a key or bucket that still exists in the current cell.
        let is_current = || {
            let existing = read::account(view, tombstone.account)?;
            Ok::<_, StoreError>(
                existing.is_some_and(|existing| existing.cell == *cell && existing.epoch == tombstone.epoch),
            )
        };

        let existing = read::tombstones::latest(view, tombstone.account, &tombstone.resource)?;
        if existing.is_none_or(|existing| tombstone.supersedes(&existing))
            && (tombstone.resource == DeletedResource::Account || is_current()?)
        {
            missing.push(tombstone);
        }
    }

    Ok(missing)
}

fn is_unsupported_call(error: &CellError) -> bool {
    matches!(error, CellError::Rejected { status: StatusCode::NOT_FOUND, .. })
}

/// Converts the response to `None` if the cell's build does not support the call.
fn if_supported<T>(response: Result<T, CellError>) -> Result<Option<T>, CellError> {
    match response {
        Err(error) if is_unsupported_call(&error) => Ok(None),
        response => response.map(Some),
    }
}
