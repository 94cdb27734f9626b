//! Creates the fleet id, rebuilds an empty directory, and compares the directory with the cells at startup. During a
//! recovery the directory is *on hold*: nothing is deleted and no names are assigned.
//!
//! Every control plane node runs these steps before it accepts changes. All steps are idempotent and may run on several
//! nodes concurrently.

pub mod comparison;
mod missing_cells;
pub mod recovery_notes_sender;
pub mod snapshots;
pub mod write_off;
#[cfg(test)]
mod write_off_tests;

use super::{
    plan::{discovery, recovery_notes},
    rules::{ownership, rollback_detection},
    snapshot::{DirectorySnapshot, SnapshotError},
};
use crate::{
    accounts::plan::key_claims::KeyClaims,
    cell_client::{CellAdminClient, CellError},
    certification::CertificateVerifier,
    context::{Context, directory_verification::DirectoryVerification},
    directory::{
        Directory, DirectoryError,
        command::{Command, DisasterRecoveryCommand, Proposal, RecoveryStep, SetSetting, hold::HoldCommand},
        read,
        record::fleet::{FleetRecord, RecoveryState},
    },
    limits::{
        CELL_COMPARISON_RETRY_PAUSE, IMPORT_BYTES_PER_COMMAND, NEW_FLEET_UNDO_DAYS, RECONCILE_INTERVAL,
        RECOVERY_CONFLICTS_MAX,
    },
    provision::Provisioner,
    settings,
};
use bulkhead_api::SettingTarget;
use bulkhead_hosting::bootstrap::{self, BootstrapError, BootstrapMode, CellNodeAddress};
use bulkhead_model::{
    CellId, Epoch, FleetId,
    settings::{SettingValue, UNDO_DAYS, Value},
};
use bulkhead_raft_store::View;
use bulkhead_service::{Env, jobs::Job};
use bulkhead_transfer::{PresenceCommand, call::PresenceCommandParams};
use comparison::ComparisonResult;
use missing_cells::CellDiscovery;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

/// The reason that a step failed. Failed steps are retried.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error(transparent)]
    Store(#[from] bulkhead_raft_store::StoreError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    #[error(transparent)]
    Cell(#[from] CellError),
    /// The recovery is waiting for this condition.
    #[error("{0}")]
    Pending(String),
}

/// Initialises the directory and compares it with the cells.
#[derive(Clone)]
pub struct DirectoryReconciler {
    pub directory: Directory,
    pub cell_admin: CellAdminClient,
    pub provisioner: Provisioner,
    pub certificate_verifier: CertificateVerifier,
    pub directory_verification: DirectoryVerification,
    /// The data directory of this node.
    pub data_dir: PathBuf,
    /// How long the source cell keeps its copy of an account after a move.
    pub kept_copy_retention: Duration,
    pub env: Env,
}

/// Runs the [`DirectoryReconciler`] on every node. Once every cell has been compared, it only watches for a recovery
/// that another node starts.
pub struct RecoveryJob {
    reconciler: DirectoryReconciler,
    uncompared_cells: BTreeSet<CellId>,
    has_compared_all_cells: bool,
}

impl RecoveryJob {
    pub fn new(reconciler: DirectoryReconciler) -> Self {
        Self { reconciler, uncompared_cells: BTreeSet::new(), has_compared_all_cells: false }
    }
}

impl Job for RecoveryJob {
    const NAME: &'static str = "recovery";
    const RETRY_DELAY_MAX: Duration = RECONCILE_INTERVAL.saturating_mul(2);
    type Error = RecoveryError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        let Self { reconciler, uncompared_cells, has_compared_all_cells: is_done } = self;
        let is_idle = *is_done && matches!(reconciler.is_on_hold(), Ok(false));
        let result = if is_idle { Ok(true) } else { reconciler.run_pass(uncompared_cells).await };
        *is_done = matches!(result, Ok(true)) && uncompared_cells.is_empty();
        reconciler.directory_verification.notify_attempt_finished();
        let is_directory_verified =
            result.inspect_err(|error| reconciler.directory_verification.set_waiting_for(vec![error.to_string()]))?;
        Ok(if is_directory_verified { CELL_COMPARISON_RETRY_PAUSE } else { RECONCILE_INTERVAL })
    }

    fn wake_signal(&self) -> Option<Arc<tokio::sync::Notify>> {
        Some(self.reconciler.directory_verification.comparison_request_signal())
    }
}

impl DirectoryReconciler {
    pub fn new(cx: &Context, data_dir: PathBuf) -> Self {
        let Context {
            directory,
            cell_admin,
            provisioner,
            certificate_verifier,
            directory_verification,
            moves_config,
            env,
            ..
        } = cx.clone();
        Self {
            directory,
            cell_admin,
            provisioner,
            certificate_verifier,
            directory_verification,
            data_dir,
            kept_copy_retention: moves_config.kept_copy_retention(),
            env,
        }
    }

    /// Compares the directory with the cells once, and performs the recovery steps that are currently possible. Returns
    /// whether routers may rely on the directory. `uncompared_cells` holds the cells that could not be compared yet.
    ///
    /// # Errors
    /// Fails if a step fails or has to wait. The error describes the condition that must be met first.
    pub async fn run_pass(&self, uncompared_cells: &mut BTreeSet<CellId>) -> Result<bool, RecoveryError> {
        let fleet = self.get_or_create_fleet().await?;
        if let RecoveryState::Importing { snapshot_hash } = &fleet.recovery {
            return Err(RecoveryError::Pending(format!("importing snapshot {snapshot_hash}")));
        }

        let unreported_hosts = self.unreported_hosts()?;
        let cell_discovery = self.record_missing_cells(fleet.id).await?;
        let view_before_cell_queries = Arc::new(self.directory.linearizable_view().await?);
        let mut comparison = self.compare_with_cells(&view_before_cell_queries, uncompared_cells).await?;
        *uncompared_cells = comparison.unreachable_cells.keys().cloned().collect();

        for command in recovery_notes::commands_to_restore_configuration(
            &*view_before_cell_queries,
            &comparison.reports,
            self.directory.expiry_time(),
        )? {
            self.propose(command).await?;
        }

        // After a change, the comparison is repeated in the next pass.
        if cell_discovery.has_changed_directory || comparison.has_changed {
            return Ok(false);
        }

        let key_claims = KeyClaims { directory: &self.directory, cell_admin: &self.cell_admin, rng: &self.env.rng };
        let compared_cells: Vec<CellId> = comparison.reports.keys().cloned().collect();
        comparison.conflicts.extend(Box::pin(key_claims.restore_for_cells(compared_cells)).await?);

        if read::is_on_hold(&*view_before_cell_queries)? {
            let unreachable_cells = unreachable_cells(&view_before_cell_queries, &comparison, cell_discovery)?;
            if self
                .import_tombstones_and_copies(&view_before_cell_queries, &mut comparison, unreachable_cells.is_empty())
                .await?
            {
                return Ok(false);
            }

            comparison
                .conflicts
                .extend(recovery_notes::describe_conflicts(&*view_before_cell_queries, &comparison.reports)?);
            // Wait for hosts that have not reported, because they may run a cell that the directory does not know. An
            // operator who has run `bulkhead control-plane recovery --finish` has accepted that risk.
            let unreported_hosts =
                if fleet.recovery == RecoveryState::NotRecovering { Vec::new() } else { unreported_hosts };
            if !unreachable_cells.is_empty() || !unreported_hosts.is_empty() {
                return self.record_hold(&fleet, unreachable_cells, unreported_hosts, comparison.conflicts).await;
            }

            if let Some(blocker) = self.remaining_hold_reason(&fleet, &view_before_cell_queries).await? {
                let is_routing_published =
                    self.record_hold(&fleet, BTreeMap::new(), vec![blocker.into()], comparison.conflicts).await?;
                // Publish the routing table, because the controllers that can resolve the remaining reason for the hold
                // start only after that. The directory stays on hold.
                if !is_routing_published {
                    self.propose_step(RecoveryStep::FinishComparison { last_claim: comparison.last_claim }).await?;
                }
                return Ok(is_routing_published);
            }

            let commands = recovery_notes::commands_to_finish_recovery(
                &self.directory.linearizable_view().await?,
                &comparison.reports,
            )?;
            for command in commands {
                self.propose(command).await?;
            }
        } else if self.is_on_hold()? {
            // Another node has started a recovery in the meantime.
            return Ok(false);
        } else if self.is_directory_rolled_back(&view_before_cell_queries, &comparison).await? {
            return self.start_recovery().await.map(|()| false);
        }

        self.finish_comparison_and_recovery(&view_before_cell_queries, comparison).await.map(|()| true)
    }

    /// Returns why the directory stays on hold although every cell has responded.
    async fn remaining_hold_reason(
        &self,
        fleet: &FleetRecord,
        view_before_cell_queries: &View,
    ) -> Result<Option<&'static str>, RecoveryError> {
        // Keep the hold if changes were made with a revoked API token, because backups, moves and settings must not act
        // on them. Read a new view, because this pass may just have imported the revocation.
        if read::has_unreviewed_token_misuse(&self.directory.linearizable_view().await?)? {
            return Ok(Some("an operator must review the changes of a revoked token"));
        }

        Ok(self.must_wait_for_backup_listing(fleet, view_before_cell_queries)?.then_some(
            "the leader is reading the backup target; if `bulkhead health` reports that it cannot, make the target \
             readable, or set a new one with `bulkhead backup target`",
        ))
    }

    /// Returns whether the hold must continue until the backups in the backup target have been listed. Otherwise
    /// another account could claim a bucket name that exists only in a lost cell's backup.
    fn must_wait_for_backup_listing(&self, fleet: &FleetRecord, view: &View) -> Result<bool, RecoveryError> {
        let may_be_missing_bucket_names =
            fleet.recovery == RecoveryState::NotRecovering || !read::written_off_cells(view)?.is_empty();
        let has_read_backups =
            self.directory_verification.has_imported_from_backups() && self.directory.raft_replica().is_leader();
        Ok(may_be_missing_bucket_names && !has_read_backups && read::directory_hold(view)?.is_some())
    }

    async fn is_directory_rolled_back(
        &self,
        view_before_cell_queries: &Arc<View>,
        comparison: &ComparisonResult,
    ) -> Result<bool, RecoveryError> {
        let view_before_cell_queries = Arc::clone(view_before_cell_queries);
        let view_after_cell_queries = self.directory.linearizable_view().await?;
        let reports = Arc::clone(&comparison.reports);
        let check = move || {
            Ok(rollback_detection::is_directory_behind_cells(
                &*view_before_cell_queries,
                &view_after_cell_queries,
                &reports,
            )? || recovery_notes::has_newer_backup_target(&view_after_cell_queries, &reports)?)
        };

        Ok(self.directory.read_blocking(check).await?)
    }

    /// Imports the cells' tombstones and account copies, and adds placeholders for missing cells that they refer to.
    /// Returns whether anything changed.
    async fn import_tombstones_and_copies(
        &self,
        view_before_cell_queries: &Arc<View>,
        comparison: &mut ComparisonResult,
        have_all_cells_responded: bool,
    ) -> Result<bool, RecoveryError> {
        self.import_tombstones(comparison).await?;
        for cell in recovery_notes::cells_in_service(&comparison.reports) {
            comparison.has_changed |= self.add_placeholder(&cell, Vec::new()).await?;
        }
        if comparison.has_changed {
            return Ok(true);
        }

        let view = Arc::clone(view_before_cell_queries);
        let reports = Arc::clone(&comparison.reports);
        let keep_until = self.env.clock.wall_time().plus(self.kept_copy_retention);
        let plan = self.directory.read_blocking(move || ownership::plan(&*view, &reports, keep_until)).await?;
        comparison.conflicts.extend(plan.conflicts);

        let mut has_changed = !plan.commands.is_empty();
        for cell in &plan.unknown_cells {
            has_changed |= self.add_placeholder(cell, Vec::new()).await?;
        }
        for command in plan.commands {
            self.propose(command).await?;
        }
        if has_changed || !have_all_cells_responded {
            return Ok(has_changed);
        }

        for (cell, account, epoch) in &plan.fenced_accounts {
            let Some(transfer_client) = self.cell_admin.transfer_client(cell, *account).await? else { continue };
            // The account was fenced for a move that the directory has no record of. Resume serving it with its epoch
            // increased by two, as a cancelled move does, because the next epoch was reserved for the move's target
            // cell.
            let result = transfer_client
                .change_presence(
                    PresenceCommand::Resume { epoch: Epoch(epoch.0 + 2) },
                    PresenceCommandParams::default(),
                )
                .await;
            result.map_err(|reason| {
                RecoveryError::Pending(format!("cannot resume serving account {account}: {reason}"))
            })?;
            has_changed = true;
        }

        Ok(has_changed)
    }

    /// Records the conditions that the recovery is waiting for, and returns whether the routing table is published.
    async fn record_hold(
        &self,
        fleet: &FleetRecord,
        unreachable_cells: BTreeMap<CellId, String>,
        other_blockers: Vec<String>,
        conflicts: Vec<String>,
    ) -> Result<bool, RecoveryError> {
        let cells = unreachable_cells.keys().cloned().collect();
        let existing = read::directory_hold(&self.directory.linearizable_view().await?)?;
        // Control plane nodes may be able to reach different cells, so only the leader updates an existing list of
        // awaited cells.
        if existing.is_none_or(|existing| existing.awaited_cells != cells && self.directory.raft_replica().is_leader())
        {
            self.propose(DisasterRecoveryCommand::Hold(HoldCommand::SetAwaitedCells { awaited_cells: cells })).await?;
        }
        self.directory_verification.record_partial_comparison(unreachable_cells, other_blockers, conflicts);
        Ok(fleet.recovery == RecoveryState::NotRecovering)
    }

    /// Finishes the comparison, and also the recovery if the directory was on hold before the cells were queried.
    async fn finish_comparison_and_recovery(
        &self,
        view_before_cell_queries: &View,
        comparison: ComparisonResult,
    ) -> Result<(), RecoveryError> {
        let ComparisonResult { last_claim, mut conflicts, unreachable_cells, .. } = comparison;
        if read::is_on_hold(view_before_cell_queries)? || last_claim > read::meta(view_before_cell_queries)?.last_claim
        {
            self.propose_step(RecoveryStep::FinishComparison { last_claim }).await?;
        }
        if read::is_on_hold(view_before_cell_queries)?
            && read::directory_hold(&self.directory.linearizable_view().await?)?.is_some()
        {
            self.propose(DisasterRecoveryCommand::Hold(HoldCommand::LiftHold)).await?;
        }

        conflicts.truncate(RECOVERY_CONFLICTS_MAX);
        for conflict in &conflicts {
            tracing::error!(conflict, "the directory conflicts with a cell; see `bulkhead control-plane recovery`");
        }

        self.directory_verification.set_unreachable_cells(unreachable_cells.into_keys().collect());
        self.directory_verification.finish_comparison(conflicts);
        Ok(())
    }

    /// Describes the hosts that have not reported. Such a host may have a cell that is missing from the directory.
    fn unreported_hosts(&self) -> Result<Vec<String>, RecoveryError> {
        let hosts = self
            .provisioner
            .host_provisioner()
            .map(|hosts| hosts.observed_hosts(&self.directory.local_view()))
            .transpose()?;
        let unreported = hosts.into_iter().flatten().filter(|host| host.report.is_none());
        Ok(unreported.map(|host| format!("host {} is not reporting; start its agent", host.name)).collect())
    }

    pub(super) async fn propose_step(&self, step: RecoveryStep) -> Result<(), DirectoryError> {
        self.directory.propose(Command::Recover(step)).await.map(drop)
    }

    pub(super) async fn propose(&self, command: impl Into<Proposal>) -> Result<(), RecoveryError> {
        Ok(self.directory.propose(command).await.map(drop)?)
    }

    /// Returns the fleet's record, and creates it if there is none.
    async fn get_or_create_fleet(&self) -> Result<FleetRecord, RecoveryError> {
        let existing = read::fleet(&self.directory.linearizable_view().await?)?;
        let mode = BootstrapMode::load(&self.data_dir)?;
        match (existing, mode) {
            (Some(fleet), Some(BootstrapMode::FromSnapshot))
                if matches!(fleet.recovery, RecoveryState::Importing { .. }) =>
            {
                self.import_snapshot().await?;
            }
            (Some(fleet), mode) => {
                // Keep the saved bootstrap mode while it holds node addresses that an operator gave with `--node`. They
                // are needed until their cells have responded.
                let is_mode_still_needed =
                    matches!(mode, Some(BootstrapMode::FromCells { .. })) && self.is_on_hold()?;
                if mode.is_some() && !is_mode_still_needed {
                    BootstrapMode::clear(&self.data_dir)?;
                }
                return Ok(fleet);
            }
            (None, None | Some(BootstrapMode::NewFleet)) => {
                self.enable_undo_logs().await?;
                self.propose_step(RecoveryStep::InitialiseFleet { fleet: FleetId(self.env.rng.u128()) }).await?;
            }
            (None, Some(BootstrapMode::Join)) => {
                return Err(RecoveryError::Pending(
                    "waiting for the first control plane node to initialise the directory".into(),
                ));
            }
            (None, Some(BootstrapMode::FromSnapshot)) => self.import_snapshot().await?,
            (None, Some(BootstrapMode::FromCells { nodes })) => {
                let fleet = self.fleet_of_cells(&nodes).await?;
                self.propose_step(RecoveryStep::StartRecovery { fleet, snapshot_hash: None }).await?;
            }
        }

        let fleet = read::fleet(&self.directory.linearizable_view().await?)?;
        fleet.ok_or_else(|| RecoveryError::Pending("waiting for the directory to be initialised".into()))
    }

    /// Enables undo logs in a new fleet. A fleet that already has cells is not new, but was created by a build without
    /// fleet ids, and is left unchanged.
    async fn enable_undo_logs(&self) -> Result<(), RecoveryError> {
        let view = self.directory.linearizable_view().await?;
        if read::cells(&view)?.is_empty() && settings::read::setting(&view, UNDO_DAYS.name)?.is_none() {
            let setting = UNDO_DAYS.name.into();
            let to = Some(SettingValue::for_all_accounts(Value::Number(NEW_FLEET_UNDO_DAYS)));
            let change =
                SetSetting { setting, target: SettingTarget::Fleet, to, expected_version: None, bake_seconds: 0 };
            self.directory.propose(Command::SetSetting(change)).await?;
        }

        Ok(())
    }

    /// Imports the snapshot into the directory.
    async fn import_snapshot(&self) -> Result<(), RecoveryError> {
        let file = bootstrap::snapshot_path(&self.data_dir);
        let directory_snapshot = DirectorySnapshot::open(&file)?;
        let fleet = directory_snapshot.header.fleet;
        self.propose_step(RecoveryStep::StartRecovery {
            fleet,
            snapshot_hash: Some(directory_snapshot.digest.clone()),
        })
        .await?;
        for rows in directory_snapshot.batches(IMPORT_BYTES_PER_COMMAND)? {
            self.propose_step(RecoveryStep::ImportSnapshotRows { rows: rows? }).await?;
        }

        self.propose_step(RecoveryStep::FinishImport).await?;
        tracing::info!(%fleet, rows = directory_snapshot.row_count, "imported the snapshot into the directory");
        Ok(())
    }

    /// Returns the id of the fleet to which all reachable cells belong.
    async fn fleet_of_cells(&self, operator_supplied_nodes: &[CellNodeAddress]) -> Result<FleetId, RecoveryError> {
        let provisioned = self
            .provisioner
            .node_provisioner
            .discover_nodes()
            .map_err(|error| RecoveryError::Pending(error.to_string()))?;
        let discovered_cells = discovery::discover_cells(
            &provisioned,
            &self.cell_admin,
            &[operator_supplied_nodes.to_vec(), self.directory_verification.operator_supplied_nodes()].concat(),
        )
        .await;

        if discovered_cells.is_empty() {
            return Err(RecoveryError::Pending(
                "no cell is reachable; start the cells' nodes, or specify their addresses with `--node CELL=ADDRESS`"
                    .into(),
            ));
        }

        let fleets: BTreeSet<FleetId> = discovered_cells.iter().filter_map(|cell| cell.status.fleet).collect();
        match fleets.into_iter().collect::<Vec<_>>().as_slice() {
            // The cells were created by a build without fleet ids.
            [] => Ok(FleetId(self.env.rng.u128())),
            [fleet_id] => Ok(*fleet_id),
            fleet_ids => {
                let fleet_ids: Vec<_> = fleet_ids.iter().map(ToString::to_string).collect();
                Err(RecoveryError::Pending(format!("the cells belong to different fleets: {}", fleet_ids.join(", "))))
            }
        }
    }

    pub(super) fn is_on_hold(&self) -> Result<bool, RecoveryError> {
        Ok(read::is_on_hold(&self.directory.local_view())?)
    }

    /// Records that the directory is behind the cells, so that no node relies on it until it has been recovered.
    pub(super) async fn start_recovery(&self) -> Result<(), RecoveryError> {
        if !self.is_on_hold()? {
            tracing::warn!(
                "the directory is behind the cells; starting a recovery, during which no accounts or buckets can be \
                 created"
            );
            self.propose_step(RecoveryStep::MarkOutOfDate).await?;
        }
        Ok(())
    }
}

/// Returns the cells that keep the directory on hold, each with advice for the operator.
fn unreachable_cells(
    view: &View,
    comparison: &ComparisonResult,
    cell_discovery: CellDiscovery,
) -> Result<BTreeMap<CellId, String>, RecoveryError> {
    let mut unreachable_cells = BTreeMap::new();
    for (id, cell) in read::cells(view)? {
        let reason = match comparison.unreachable_cells.get(&id) {
            Some(reason) => reason.as_str(),
            None if cell.is_placeholder() => "its nodes have not been identified",
            None => continue,
        };

        let remedy = match cell.nodes.as_slice() {
            [] => {
                format!("specify the address of each node with `bulkhead control-plane recovery --node {id}=ADDRESS`")
            }
            [_, ..] => "start its nodes".into(),
        };

        let text = format!(
            "cell {id} does not answer ({reason}): {remedy}. If the cell is lost, run `bulkhead cell write-off {id}`"
        );
        unreachable_cells.insert(id, text);
    }

    unreachable_cells.extend(cell_discovery.incomplete_cells);
    Ok(unreachable_cells)
}

#[cfg(test)]
mod tests;
