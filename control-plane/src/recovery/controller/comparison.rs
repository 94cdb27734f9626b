//! Compares the directory with the cells, and imports the accounts, access keys, bucket names and tombstones that are
//! missing from the directory.
//!
//! Each cell first reports a digest (hash) of its accounts, keys and bucket names. It lists them only if that digest
//! differs from the one computed from the directory.

use super::RecoveryError;
use crate::{
    accounts::plan::restrictions::{merge_into_directory, suspend_purged_accounts},
    cell_client::CellError,
    directory::{
        command::{DisasterRecoveryCommand, RecoveryStep},
        read,
        record::Cell,
        rules::cell,
    },
    limits::{
        CELL_CALL_TIMEOUT, CONCURRENT_ACCOUNT_IMPORTS, CONCURRENT_CELL_LISTINGS, CONCURRENT_DIGEST_REQUESTS,
        INVENTORY_DIGEST_TIMEOUT, RECOVERY_ACCOUNTS_PER_COMMAND, RECOVERY_ENTRIES_PER_COMMAND,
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
    api::cell::STORED_CONFIGURATION,
    inventory::InventoryDigest,
    tombstone::{DeletedResource, Tombstone},
};
use bulkhead_raft_store::{StateReader, StoreError, View};
use futures::future::{join_all, try_join_all};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio::sync::Semaphore;

/// The result of one comparison with the cells.
#[derive(Debug, Default)]
pub struct ComparisonResult {
    pub reports: Arc<BTreeMap<CellId, OwnershipReport>>,
    /// The cells that did not respond, each with the error.
    pub unreachable_cells: BTreeMap<CellId, String>,
    pub conflicts: Vec<String>,
    pub last_claim: ClaimId,
    /// Whether the comparison must be repeated, because the directory or a cell changed during it.
    pub has_changed: bool,
}

struct CellListing {
    contents: Option<CellContents>,
    report: OwnershipReport,
    /// Whether the cell has changed since it reported its digest.
    has_changed: bool,
}

impl DirectoryReconciler {
    /// Compares the directory with its cells and imports missing records. Unless a recovery is running, only the first
    /// call queries every cell. Later calls query only `uncompared_cells`.
    pub(super) async fn compare_with_cells(
        &self,
        view_before_cell_queries: &Arc<View>,
        uncompared_cells: &BTreeSet<CellId>,
    ) -> Result<ComparisonResult, RecoveryError> {
        let is_on_hold = read::is_on_hold(&**view_before_cell_queries)?;
        let is_directory_empty = read::accounts_after(&**view_before_cell_queries, None, 1)?.is_empty();
        let mut comparison = ComparisonResult::default();
        let digests = self.fetch_digests(view_before_cell_queries, uncompared_cells, &mut comparison).await?;

        // Return early if no cell responded. A cell that stays down is queried every few seconds, and each attempt must
        // not scan the directory.
        if digests.is_empty() {
            return Ok(comparison);
        }

        let view = self.directory.linearizable_view().await?;
        let directory_digests = self.directory.read_blocking(move || compare::inventory_digests(&view)).await?;
        let mut reports = BTreeMap::new();
        let mut differing_contents = BTreeMap::new();
        for batch in digests.chunks(CONCURRENT_CELL_LISTINGS) {
            let listings = join_all(
                batch.iter().map(|(id, digest)| self.list_cell(id, digest, directory_digests.get(id), is_on_hold)),
            )
            .await;

            for ((id, _), listing) in batch.iter().zip(listings) {
                match listing {
                    Ok(CellListing { contents, report, has_changed }) => {
                        differing_contents.extend(contents.map(|contents| (id.clone(), contents)));
                        reports.insert(id.clone(), report);
                        comparison.has_changed |= has_changed;
                    }
                    Err(error) => drop(comparison.unreachable_cells.insert(id.clone(), error.to_string())),
                }
            }

            // Normally all cells are listed before any is compared, because an account missing from one may have moved
            // to another. An empty directory has no records that could be deleted by mistake, so in that case import
            // each batch of cells immediately instead of keeping the listings of the whole fleet in memory.
            if is_directory_empty {
                // Pass empty directory records. A scan of `view_before_cell_queries` would find nothing, but would have
                // to skip every row that has been imported since.
                for (id, contents) in std::mem::take(&mut differing_contents) {
                    self.compare_cell(
                        view_before_cell_queries,
                        &id,
                        contents,
                        DirectoryRecords::default(),
                        &mut comparison,
                    )
                    .await?;
                }
            }
        }

        self.compare_cells(view_before_cell_queries, differing_contents, &mut comparison).await?;
        Ok(ComparisonResult { reports: Arc::new(reports), ..comparison })
    }

    /// Fetches the digest of each cell that needs to be compared. Records the cells that do not respond in
    /// `comparison`.
    async fn fetch_digests(
        &self,
        view_before_cell_queries: &View,
        uncompared_cells: &BTreeSet<CellId>,
        comparison: &mut ComparisonResult,
    ) -> Result<Vec<(CellId, InventoryDigest)>, StoreError> {
        let is_on_hold = read::is_on_hold(view_before_cell_queries)?;
        let has_finished_comparison = self.directory_verification.has_finished_comparison();
        let has_tenants = |cell: &Cell| cell::is_routed(&cell.state) || cell.state == CellState::Draining;
        let needs_comparison = |id: &CellId, cell: &Cell| {
            has_tenants(cell) && (!has_finished_comparison || is_on_hold || uncompared_cells.contains(id))
        };
        let cells = read::cells(view_before_cell_queries)?
            .into_iter()
            .filter(|(id, cell)| needs_comparison(id, cell))
            .map(|(id, _)| id);

        // Use a short timeout when the control plane starts without a recovery, so that a slow cell does not delay the
        // start. That cell is compared later.
        let timeout = if is_on_hold || has_finished_comparison { INVENTORY_DIGEST_TIMEOUT } else { CELL_CALL_TIMEOUT };
        let permits = Semaphore::new(CONCURRENT_DIGEST_REQUESTS);
        let requests = join_all(cells.map(|id| async {
            let _permit = permits.acquire().await;
            (self.cell_admin.inventory_digest(&id, timeout).await, id)
        }));

        let mut digests = Vec::new();
        for (response, id) in requests.await {
            match response {
                Ok(digest) => {
                    comparison.last_claim = comparison.last_claim.max(digest.last_claim);
                    digests.push((id, digest));
                }
                Err(error) => drop(comparison.unreachable_cells.insert(id, error.to_string())),
            }
        }

        Ok(digests)
    }

    async fn compare_cells(
        &self,
        view_before_cell_queries: &Arc<View>,
        differing_contents: BTreeMap<CellId, CellContents>,
        comparison: &mut ComparisonResult,
    ) -> Result<(), RecoveryError> {
        if differing_contents.is_empty() {
            return Ok(());
        }

        let view = Arc::clone(view_before_cell_queries);
        let (records_by_cell, differing_contents) = self
            .directory
            .read_blocking(move || {
                Ok((compare::read_directory_records(&*view, &differing_contents)?, differing_contents))
            })
            .await?;

        for ((id, contents), directory_records) in differing_contents.into_iter().zip(records_by_cell.into_values()) {
            self.compare_cell(view_before_cell_queries, &id, contents, directory_records, comparison).await?;
        }
        Ok(())
    }

    async fn compare_cell(
        &self,
        view_before_cell_queries: &Arc<View>,
        id: &CellId,
        contents: CellContents,
        directory_records: DirectoryRecords,
        comparison: &mut ComparisonResult,
    ) -> Result<(), RecoveryError> {
        let cell = id.clone();
        let view_before_cell_queries = Arc::clone(view_before_cell_queries);
        let view_after_cell_queries = self.directory.linearizable_view().await?;
        let differences = self
            .directory
            .read_blocking(move || {
                compare::diff_against_cell(
                    &cell,
                    &contents,
                    &directory_records,
                    &*view_before_cell_queries,
                    &view_after_cell_queries,
                )
            })
            .await?;

        comparison.has_changed |= self.import_differences(id, differences, &mut comparison.conflicts).await?;
        Ok(())
    }

    /// Lists the configuration that a cell stores and the copies that it has of other cells' accounts. Also lists its
    /// own accounts and buckets if its digest differs from `directory_digest`.
    async fn list_cell(
        &self,
        cell: &CellId,
        digest: &InventoryDigest,
        directory_digest: Option<&InventoryDigest>,
        is_on_hold: bool,
    ) -> Result<CellListing, CellError> {
        let mut contents = None;
        let mut report = OwnershipReport::default();
        if !digest.matches(directory_digest.unwrap_or(&InventoryDigest::empty())) {
            let accounts = self.cell_admin.stored_accounts(cell).await?;
            let buckets = self.cell_admin.stored_buckets(cell).await?;
            report.accounts = Some(accounts.iter().map(|account| (account.account_id, account.epoch)).collect());
            contents = Some(CellContents { accounts, buckets });
        }

        report.copies = self.cell_admin.stored_copies(cell).await?;
        report.configuration = self.cell_admin.get(cell, STORED_CONFIGURATION).await?;

        // Fetch the digest again to detect a change. An account copy that started serving between the listing of
        // accounts and the listing of copies is in neither list, and would appear to have been deleted.
        let has_changed =
            is_on_hold && !self.cell_admin.inventory_digest(cell, INVENTORY_DIGEST_TIMEOUT).await?.matches(digest);
        Ok(CellListing { contents, report, has_changed })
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
            accounts_to_import: accounts,
            buckets_to_import: buckets,
            undeleted_accounts,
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

        // Cancel the purge or deletion of accounts that the cell still serves. Both commands are proposed, because each
        // has an effect only if the account is in the state that it cancels. The account is left suspended.
        for account in undeleted_accounts {
            let reason = "it had failed after the state from which the directory was recovered".to_owned();
            self.propose(DisasterRecoveryCommand::FailPurge { account, reason }).await?;
            self.propose(DisasterRecoveryCommand::CancelDeletion { account }).await?;
        }

        // Remove deleted buckets and access keys first, because an imported record may reuse their names.
        for buckets in removed_records.buckets.chunks(RECOVERY_ENTRIES_PER_COMMAND) {
            self.propose_step(RecoveryStep::DropBuckets { buckets: buckets.to_vec() }).await?;
        }
        for keys in removed_records.keys.chunks(RECOVERY_ENTRIES_PER_COMMAND) {
            self.propose_step(RecoveryStep::DropKeysAndAccounts { keys: keys.to_vec(), accounts: Vec::new() }).await?;
        }

        for batch in accounts.chunks(CONCURRENT_ACCOUNT_IMPORTS * RECOVERY_ACCOUNTS_PER_COMMAND) {
            let mut steps = Vec::new();
            for accounts in batch.chunks(RECOVERY_ACCOUNTS_PER_COMMAND) {
                steps.push(
                    self.propose_step(RecoveryStep::ImportAccounts { cell: cell.clone(), accounts: accounts.to_vec() }),
                );
            }

            for result in join_all(steps).await {
                result?;
            }
        }

        for buckets in buckets.chunks(RECOVERY_ENTRIES_PER_COMMAND) {
            self.propose_step(RecoveryStep::ImportBuckets { buckets: buckets.to_vec() }).await?;
        }
        Ok(true)
    }

    /// Imports the tombstones and restrictions of the cells that responded. Each cell is read only once per recovery.
    /// The directory must already have the same accounts, keys and buckets as those cells.
    pub(super) async fn import_tombstones(&self, comparison: &mut ComparisonResult) -> Result<(), RecoveryError> {
        let cells: Vec<_> = comparison
            .reports
            .keys()
            .filter(|cell| !self.directory_verification.has_read_tombstones_of(cell))
            .cloned()
            .collect();
        for batch in cells.chunks(CONCURRENT_CELL_LISTINGS) {
            let responses = join_all(batch.iter().map(|cell| self.cell_admin.stored_tombstones(cell))).await;
            for (cell, response) in batch.iter().zip(responses) {
                let missing = missing_tombstones(&self.directory.linearizable_view().await?, cell, response?)?;
                suspend_purged_accounts(&self.directory, &missing, self.env.clock.wall_time()).await?;
                for batch in missing.chunks(RECOVERY_ENTRIES_PER_COMMAND) {
                    self.directory.add_tombstones(batch.to_vec()).await?;
                    comparison.has_changed = true;
                }
                comparison.has_changed |= self.import_restrictions(cell).await?;
                self.directory_verification.record_tombstones_read(cell);
            }
        }

        Ok(())
    }

    /// Imports a cell's restrictions, and returns whether the cell has any.
    async fn import_restrictions(&self, cell: &CellId) -> Result<bool, RecoveryError> {
        let restrictions = self.cell_admin.restrictions_of_all_accounts(cell).await?;
        for batch in restrictions.chunks(RECOVERY_ACCOUNTS_PER_COMMAND) {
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
        let is_from_current_cell = || {
            let existing = read::account(view, tombstone.account)?;
            Ok::<_, StoreError>(
                existing.is_some_and(|existing| existing.cell == *cell && existing.epoch == tombstone.epoch),
            )
        };

        let existing = read::tombstones::latest(view, tombstone.account, &tombstone.resource)?;
        if existing.is_none_or(|existing| tombstone.supersedes(&existing))
            && (tombstone.resource == DeletedResource::Account || is_from_current_cell()?)
        {
            missing.push(tombstone);
        }
    }

    Ok(missing)
}
