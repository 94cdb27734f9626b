//! Advances cells through their lifecycle, and keeps their processes running.
//!
//! The controller runs in rounds, and each round makes one *pass* over every cell that is due. A pass reads the cell's
//! state and the status of its nodes, decides on one step ([`stamping::decide`]), executes the step and then records
//! it. After a crash or a change of leader, the next pass finds the same situation and continues.

mod replacements;
#[cfg(test)]
mod replacements_tests;
#[cfg(test)]
pub mod tests;

use super::rules::{
    failures::FailureTracker,
    stamping::{self, CertificationStatus, StampingInput, Step},
};
use crate::{
    cell_client::{CellAdminClient, CellError},
    certification::{CertificateVerifier, verification},
    context::{
        Context,
        observation::NodeObservation,
        per_cell_controller::{CellSteps, PerCellController},
    },
    directory::{
        Directory, DirectoryError,
        command::{Command, Rejection},
        read,
        reason::{Reason, ReasonKind},
        record::{Cell, disaster_recovery::UnsentWritesState},
        rules::cell,
    },
    limits::{IDLE_CELLS_CHECKED_PER_ROUND, RECONCILE_INTERVAL, standbys::WRITTEN_OFF_NODE_REMOVAL_TIMEOUT},
    provision::{
        ProvisionError, Provisioner,
        certifications::AttemptState,
        local::LocalProvisioner,
        nodes::{CellRef, Progress},
    },
    upgrade,
};
use bulkhead_api::{CellNode, CellState};
use bulkhead_hosting::files::to_toml;
use bulkhead_model::{
    CellId, Timestamp,
    api::cell::{FORM_RAFT_GROUP, FormRaftGroup, Member, STORED_ACCOUNTS, StoredAccount},
};
use bulkhead_service::{Env, fail_point::FailPoint, jobs::Job};
use futures::{FutureExt as _, future::join_all};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

/// The error of a failed lifecycle step.
#[derive(Debug, thiserror::Error)]
pub(super) enum StepError {
    #[error(transparent)]
    Provision(#[from] ProvisionError),
    #[error(transparent)]
    Cell(#[from] CellError),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
}

/// The controller that drives the lifecycle of every cell.
#[derive(Clone)]
pub struct CellController {
    pub(super) directory: Directory,
    pub(super) cell_admin: CellAdminClient,
    pub(super) provisioner: Provisioner,
    pub(super) certificate_verifier: CertificateVerifier,
    pub(super) env: Env,
    /// The time at which this node became leader. Step timeouts start no earlier than this, because no work is done
    /// without a leader.
    leader_since: Timestamp,
    failures: Arc<Mutex<FailureTracker>>,
    /// For each cell, the hash of its blueprint, once that is known to be stored both in the directory and on this
    /// machine.
    stored_blueprint_hashes: Arc<Mutex<BTreeMap<CellId, String>>>,
    /// Held while addresses are assigned to nodes, so that two cells do not get the same ports or hosts.
    address_assignment_lock: Arc<tokio::sync::Mutex<()>>,
    round_count: usize,
}

impl PerCellController for CellController {
    const NAME: &'static str = "cells";
    const RUNS_ON_HOLD: bool = true;

    fn plan_round(&mut self) -> Result<CellSteps, DirectoryError> {
        if let Some(Err(error)) =
            self.provisioner.local_provisioner().map(LocalProvisioner::restart_exited_routers_and_workers)
        {
            tracing::warn!(%error, "failed to restart a local router");
        }

        let cells = self.directory.local_cells()?;
        let is_on_hold = read::is_on_hold(&self.directory.local_view())?;
        let controller = Arc::new(self.clone());
        let load_test_cell = self.cell_allowed_to_run_load_test(&cells);
        self.round_count = self.round_count.wrapping_add(1);

        // While a recovered directory is on hold, cells in service are kept running, but no cell is stamped or removed.
        // The filter tests for "in service" with `may_be_written_off`, which is true in exactly those states.
        let due_cells = cells_in_round(&cells, self.round_count)
            .filter(|(_, cell)| !is_on_hold || cell::may_be_written_off(&cell.state));
        let steps = due_cells.map(|(id, cell)| {
            let other_load_test_cell = load_test_cell.clone().filter(|other| other != id);
            (
                id.clone(),
                Arc::clone(&controller).reconcile_cell(id.clone(), cell.clone(), other_load_test_cell).map(Ok).boxed(),
            )
        });
        Ok(steps.collect())
    }

    fn start_term(&mut self) {
        self.leader_since = self.env.clock.wall_time();
    }
}

impl CellController {
    pub fn new(
        directory: Directory,
        cell_admin: CellAdminClient,
        provisioner: Provisioner,
        certificate_verifier: CertificateVerifier,
        env: Env,
    ) -> Self {
        let leader_since = env.clock.wall_time();
        let (failures, stored_blueprint_hashes, address_assignment_lock) = Default::default();
        Self {
            directory,
            cell_admin,
            provisioner,
            certificate_verifier,
            env,
            leader_since,
            failures,
            stored_blueprint_hashes,
            address_assignment_lock,
            round_count: 0,
        }
    }

    /// Executes one lifecycle step for a cell. `other_load_test_cell` is set if it is another cell's turn to run the
    /// certification load test.
    async fn reconcile_cell(self: Arc<Self>, id: CellId, cell: Cell, other_load_test_cell: Option<CellId>) {
        if let Err(error) = self.store_blueprint(&id, &cell).await {
            tracing::warn!(cell = %id, %error, "the cell's blueprint could not be stored yet");
        }

        let result = if matches!(cell.state, CellState::Requested | CellState::Provisioning) && cell.nodes.is_empty() {
            self.assign_node_addresses(&id, &cell).await
        } else if let Some(replacement) = cell.replacement.as_ref().filter(|_| cell::should_run(&cell.state)) {
            self.run_replacement_step(&id, &cell, replacement).await
        } else {
            self.run_lifecycle_step(&id, &cell, other_load_test_cell).await
        };

        self.handle_step_result(&id, &cell, result).await;
    }

    /// Stores a cell's blueprint in the directory and on this machine. A later leader may have a different blueprint
    /// file of the same name, and nodes can only be replaced or removed with the cell's original blueprint.
    async fn store_blueprint(&self, id: &CellId, cell: &Cell) -> Result<(), StepError> {
        let hash = &cell.blueprint_hash;
        if cell.state == CellState::Retired
            || hash.is_empty()
            || self.stored_blueprint_hashes.lock().get(id) == Some(hash)
        {
            return Ok(());
        }

        let stored = read::blueprint(&self.directory.local_view(), hash).map_err(DirectoryError::from)?;
        let text = match stored {
            Some(record) => record.text,
            None => {
                let text = to_toml(&self.provisioner.blueprint(id, cell)?);
                self.directory.propose(Command::StoreBlueprint { hash: hash.clone(), text: text.clone() }).await?;
                text
            }
        };

        self.provisioner.blueprints.save_copy_text(id, &text)?;
        self.stored_blueprint_hashes.lock().insert(id.clone(), hash.clone());
        Ok(())
    }

    /// Records a completed step in the directory. If the process crashes before or after this call, the next pass
    /// continues from the recorded state.
    pub(super) async fn commit_step(&self, command: Command) -> Result<(), DirectoryError> {
        FailPoint::CellStepExecuted.hit();
        match self.directory.propose(command).await {
            // The cell has changed since this pass read it. The next pass reads the new state.
            Ok(_) | Err(DirectoryError::Rejected(Rejection::CellStateChanged { .. })) => {}
            Err(error) => return Err(error),
        }
        FailPoint::CellStepRecorded.hit();
        Ok(())
    }

    async fn transition_to(&self, id: &CellId, cell: &Cell, to: CellState, note: String) -> Result<(), DirectoryError> {
        tracing::info!(cell = %id, ?to, note, "cell state changed");
        self.commit_step(Command::AdvanceCellState {
            cell: id.clone(),
            expected_state_entered_at: cell.state_entered_at,
            to,
            progress_message: note,
        })
        .await
    }

    /// Handles the result of a step. If the provisioner fails while a cell is being stamped (created), the cell is
    /// marked as failed. After any other error, the step is retried.
    async fn handle_step_result(&self, id: &CellId, cell: &Cell, result: Result<(), StepError>) {
        let mut failure = result.err();
        if let Some(error) = &failure {
            tracing::warn!(cell = %id, %error, "a cell lifecycle step failed");
        }

        if let Some(StepError::Provision(error)) = &failure
            && !matches!(error, ProvisionError::Directory(_))
            && cell::is_being_stamped(&cell.state)
        {
            failure = self.mark_failed(id, cell, error.to_string()).await.err();
        }

        let failure = failure.map(|error| error.to_string());
        let message = self.failures.lock().record_pass(id, failure.as_deref());
        let Some(step) = message else { return };
        if let Err(error) = self.record_step_once(cell, step.clone()).await {
            tracing::warn!(cell = %id, %error, step = step.text, "failed to record a step in the cell's operation");
        }
    }

    /// Waits until no other cell is having addresses assigned to its nodes, and returns the lock guard and the ports in
    /// use.
    async fn lock_address_assignment(
        &self,
    ) -> Result<(tokio::sync::MutexGuard<'_, ()>, BTreeSet<u16>), DirectoryError> {
        let guard = self.address_assignment_lock.lock().await;
        Ok((guard, ports_in_use(&read::cells(&self.directory.linearizable_view().await?)?)))
    }

    async fn assign_node_addresses(&self, id: &CellId, cell: &Cell) -> Result<(), StepError> {
        let (_guard, used_ports) = self.lock_address_assignment().await?;
        let nodes = match self.provisioner.plan_nodes(CellRef { id, record: cell }, &used_ports).await? {
            Progress::Done(nodes) => nodes,
            Progress::Pending(reason) => return Ok(self.record_progress_once(cell, &reason).await?),
        };
        self.commit_step(Command::SetCellNodes { cell: id.clone(), nodes }).await?;
        Ok(())
    }

    async fn run_lifecycle_step(
        &self,
        id: &CellId,
        cell: &Cell,
        other_load_test_cell: Option<CellId>,
    ) -> Result<(), StepError> {
        if cell::is_being_stamped(&cell.state) && cell.state != CellState::Requested {
            self.provisioner.prepare_files(CellRef { id, record: cell }, &cell.nodes)?;
        }
        if cell::should_run(&cell.state) {
            self.ensure_nodes_running(id, cell).await?;
        }

        // Do not stop the nodes of a lost cell while they may hold data. Writes cannot be recovered from a stopped
        // node, and would be deleted when the node is removed.
        if cell.state == CellState::Lost && self.reason_not_to_remove(id, cell).await?.is_some() {
            return Ok(());
        }

        if matches!(cell.state, CellState::Failed { .. } | CellState::Lost) {
            // Stop the nodes on every pass, because an operator may have started the processes manually.
            return Ok(self.provisioner.node_provisioner.stop(CellRef { id, record: cell }).await?);
        }

        if !cell::is_being_stamped(&cell.state) && !matches!(cell.state, CellState::Dismantling { .. }) {
            return Ok(());
        }

        let should_poll = cell::should_run(&cell.state);
        let observations =
            join_all(cell.nodes.iter().filter(|_| should_poll).map(|node| self.observe_node(id, node))).await;
        let now = self.env.clock.wall_time();
        let time_in_state = Duration::from_millis(now.0.saturating_sub(cell.state_entered_at.max(self.leader_since).0));
        let certification = self.certification_status(id, cell, other_load_test_cell)?;

        let step = stamping::decide(&StampingInput {
            cell: id,
            state: &cell.state,
            observations: &observations,
            certification,
            time_in_state,
            timeout: self.provisioner.node_provisioner.startup_timeout(),
        });

        self.execute_step(id, cell, step).await
    }

    async fn execute_step(&self, id: &CellId, cell: &Cell, step: Step) -> Result<(), StepError> {
        match step {
            Step::Wait(reason) => tracing::debug!(cell = %id, what = reason, "waits"),
            Step::FormRaftGroup => self.form_raft_group(id, cell).await?,
            Step::StartCertification { build } => self.start_certification(id, cell, &build).await?,
            Step::EvaluateCertificate { document, build } => {
                self.evaluate_certificate(id, cell, document, &build).await?
            }
            Step::WaiveCertification => {
                self.commit_step(Command::WaiveCertificate {
                    cell: id.clone(),
                    expected_state_entered_at: cell.state_entered_at,
                })
                .await?
            }
            Step::TransitionTo(CellState::Failed { reason }) => self.mark_failed(id, cell, reason).await?,
            Step::TransitionTo(to) => {
                let note = match &to {
                    CellState::Provisioning => "provisioning: starting the nodes",
                    CellState::Forming => "all nodes are running; forming the Raft group",
                    CellState::Certifying => "all nodes are ready",
                    _ => cell::state_name(&to),
                };
                self.transition_to(id, cell, to.clone(), note.into()).await?;
            }
            Step::Remove => self.remove_cell(id, cell).await?,
        }

        Ok(())
    }

    /// Starts the certification of a cell. If no other cell has been certified with this blueprint and build, the load
    /// test also fills the cell with objects, provided that the blueprint's certification profile requires it.
    async fn start_certification(&self, id: &CellId, cell: &Cell, build: &str) -> Result<(), StepError> {
        let profile = self.provisioner.blueprint(id, cell)?.certification.profile;
        let view = self.directory.linearizable_view().await?;
        let is_first_certification =
            self.certificate_verifier.is_first_to_be_certified(&view, id, cell, build).map_err(DirectoryError::from)?;
        drop(view);
        self.provisioner.certifications.start(id, cell, profile, is_first_certification, &self.env.clock).await?;

        let note = format!("certification started with profile {profile}");
        tracing::info!(cell = %id, is_first = is_first_certification, note);
        FailPoint::CellStepExecuted.hit();
        self.record_step(cell, Reason::new(ReasonKind::Other, note)).await?;
        FailPoint::CellStepRecorded.hit();
        Ok(())
    }

    /// Marks a cell as failed and stops its processes. This is safe because a cell that is still being stamped holds no
    /// tenant data.
    async fn mark_failed(&self, id: &CellId, cell: &Cell, reason: String) -> Result<(), StepError> {
        self.provisioner.certifications.stop(id, &self.env.clock).await?;
        self.provisioner.node_provisioner.stop(CellRef { id, record: cell }).await?;
        let note = format!("failed: {reason}");
        self.transition_to(id, cell, CellState::Failed { reason }, note).await?;
        Ok(())
    }

    /// Verifies a certificate, then either opens the cell or marks it as failed.
    async fn evaluate_certificate(
        &self,
        id: &CellId,
        cell: &Cell,
        document: String,
        build: &str,
    ) -> Result<(), StepError> {
        let blueprint = self.provisioner.blueprint(id, cell)?;
        drop(self.directory.linearizable_view().await?);
        let verdict = self.certificate_verifier.evaluate(
            &self.directory,
            id,
            cell,
            &blueprint.certification,
            document.as_bytes(),
            build,
        );
        match verdict.map_err(DirectoryError::from)? {
            Ok(verification::AcceptedCertificate { certificate_summary, warnings }) => {
                warnings.iter().for_each(|warning| {
                    tracing::warn!(cell = %id, remark = warning, "a result differs too much from the reference \
                        certificate")
                });
                tracing::info!(cell = %id, digest = certificate_summary.digest, "the certificate is valid");
                self.commit_step(Command::CertifyCell { cell: id.clone(), certificate_summary, document }).await?;
                Ok(())
            }
            Err(error) if error.is_load_test_failure() => {
                let leader = self.directory.raft_replica().status().leader;
                let node = leader.map_or_else(|| "the leader".to_owned(), |node| format!("node {node}"));
                let reason = format!(
                    "{error}. The report is cells/{id}/certification/{}/report.html in the control plane's data \
                     directory on {node}. If the machines are too slow, lower the rates in the blueprint's [capacity]",
                    cell.state_entered_at.0
                );
                self.mark_failed(id, cell, reason).await
            }
            Err(error) => self.mark_failed(id, cell, error.to_string()).await,
        }
    }

    async fn remove_cell(&self, id: &CellId, cell: &Cell) -> Result<(), StepError> {
        if let Some(reason) = self.reason_not_to_remove(id, cell).await? {
            return Ok(self.record_progress_once(cell, &format!("not removed: {reason}")).await?);
        }
        if let Progress::Pending(reason) =
            self.provisioner.dismantle(CellRef { id, record: cell }, &self.env.clock).await?
        {
            return Ok(self.record_progress_once(cell, &reason).await?);
        }

        self.cell_admin.clear_cached_state(id);
        if cell.state == (CellState::Dismantling { release_name: true }) {
            tracing::info!(cell = %id, "cell removed");
            self.commit_step(Command::RemoveCellRecord { cell: id.clone() }).await?;
        } else {
            self.transition_to(id, cell, CellState::Retired, "removed the cell's processes and data".into()).await?;
        }

        Ok(())
    }

    /// Returns the reason why the cell's nodes must not be removed, if any: a node may have writes that exist nowhere
    /// else, may belong to another fleet, or may hold accounts. The directory lists no accounts in this cell, so any
    /// account on a node is missing from the directory.
    async fn reason_not_to_remove(&self, id: &CellId, cell: &Cell) -> Result<Option<String>, ProvisionError> {
        let unsent_writes_state =
            read::written_off_cell(&self.directory.local_view(), id)?.map(|record| record.unsent_writes_state);
        let unsent_writes_state = unsent_writes_state.as_ref();
        let started_nodes = self.provisioner.node_provisioner.discover_nodes()?;

        // A host that has just come back online may still be starting its node.
        let may_have_late_starting_node = self.provisioner.host_provisioner().is_some()
            && started_nodes.iter().any(|(cell_id, _)| cell_id == id)
            && self.env.clock.expiry_time() > cell.state_entered_at.plus(WRITTEN_OFF_NODE_REMOVAL_TIMEOUT);
        if matches!(unsent_writes_state, Some(UnsentWritesState::Running(_)))
            || unsent_writes_state == Some(&UnsentWritesState::Waiting) && may_have_late_starting_node
        {
            return Ok(Some(format!(
                "some nodes may have writes to save; to give those up, run `bulkhead cell write-off {id} \
                 --discard-writes`"
            )));
        }

        let started_in_cell = started_nodes.into_iter().filter(|(cell_id, _)| cell_id == id).map(|(_, node)| node);
        let nodes: BTreeMap<SocketAddr, CellNode> =
            started_in_cell.chain(cell.nodes.iter().cloned()).map(|node| (node.admin, node)).collect();
        let node_checks = join_all(nodes.into_values().map(|node| async move {
            let status = self.cell_admin.node_status(id, node.admin).await;
            // A node that has never been in a Raft group holds no data.
            if !status.as_ref().is_ok_and(|status| status.cell == *id && !status.members.is_empty()) {
                return status.err().filter(CellError::is_other_fleet_rejection).map(|error| error.to_string());
            }

            if let Some(unsent_writes_state) = unsent_writes_state {
                let has_data = status.is_ok_and(|status| status.applied_index > 0);
                let reason = format!("node {id}-{} has returned with data; see `bulkhead health`", node.node);
                return (has_data
                    && !matches!(unsent_writes_state, UnsentWritesState::Saved | UnsentWritesState::Discarded)
                    && cell.nodes.contains(&node))
                .then_some(reason);
            }

            let accounts = self
                .cell_admin
                .get_from_node(id, node.admin, STORED_ACCOUNTS)
                .await
                .and_then(|accounts| self.exclude_expendable(id, accounts));

            match accounts {
                Ok(accounts) if accounts.is_empty() => None,
                Ok(accounts) => {
                    let node = node.node;
                    let account = accounts[0].account_id;
                    let count = accounts.len();
                    Some(format!(
                        "node {id}-{node} holds accounts that are missing from the directory (at least {count}, \
                         including {account}); add them with `bulkhead control-plane recover --from-cells`"
                    ))
                }
                // The node passed this check before it was told to stop.
                Err(_) if self.provisioner.is_removing_node(id, node.node) => None,
                Err(error) => Some(format!("cannot list the accounts on node {id}-{}: {error}", node.node)),
            }
        }));

        Ok(node_checks.await.into_iter().flatten().next())
    }

    /// Filters out the accounts that were written off together with their cell. If cell `id` is temporary, also filters
    /// out a drill's copy of an account that another cell serves.
    fn exclude_expendable(
        &self,
        id: &CellId,
        mut accounts: Vec<StoredAccount>,
    ) -> Result<Vec<StoredAccount>, CellError> {
        let view = self.directory.local_view();
        let is_temporary = read::placement::is_temporary_cell(&view, id).map_err(DirectoryError::from)?;
        let mut expendable = BTreeSet::new();
        for account in accounts.iter().map(|entry| entry.account_id) {
            let is_copy = is_temporary && read::account(&view, account).map_err(DirectoryError::from)?.is_some();
            if is_copy || read::written_off_account(&view, account).map_err(DirectoryError::from)?.is_some() {
                expendable.insert(account);
            }
        }
        accounts.retain(|entry| !expendable.contains(&entry.account_id));
        Ok(accounts)
    }

    /// Adds a progress message to the cell's operation record unless it is already the last one, so that a step that
    /// spans several passes appears once.
    pub(super) async fn record_progress_once(&self, cell: &Cell, description: &str) -> Result<(), DirectoryError> {
        self.record_step_once(cell, Reason::new(ReasonKind::Other, description)).await
    }

    async fn record_step_once(&self, cell: &Cell, step: Reason) -> Result<(), DirectoryError> {
        let Some(operation) = cell.last_operation_id else { return Ok(()) };
        let record = read::operation(&self.directory.local_view(), operation)?;
        if record.is_some_and(|record| record.steps.last().is_some_and(|last| last.description == step.text)) {
            return Ok(());
        }
        self.record_step(cell, step).await
    }

    async fn record_step(&self, cell: &Cell, step: Reason) -> Result<(), DirectoryError> {
        let Some(operation) = cell.last_operation_id else { return Ok(()) };
        let state = bulkhead_api::OperationState::Running;
        let step = Some(upgrade::storable_reason(&self.directory, step));
        self.directory.propose(Command::RecordOperationProgress { operation, step, state }).await.map(|_| ())
    }

    /// Returns the cell that may run its certification load test now. Only one test runs on this machine at a time, so
    /// this is the cell whose test is running, or else the cell that has waited longest.
    fn cell_allowed_to_run_load_test(&self, cells: &BTreeMap<CellId, Cell>) -> Option<CellId> {
        let mut certifying_cells = cells.iter().filter(|(_, cell)| cell.state == CellState::Certifying);
        let longest_waiting =
            certifying_cells.clone().min_by_key(|(id, cell)| (cell.state_entered_at, *id)).map(|(id, _)| id.clone());
        let cell_with_running_test = certifying_cells.find(|(id, cell)| {
            matches!(self.provisioner.certifications.attempt_state(id, cell), Ok(AttemptState::Running))
        });
        cell_with_running_test.map(|(id, _)| id.clone()).or(longest_waiting)
    }

    fn certification_status(
        &self,
        id: &CellId,
        cell: &Cell,
        other_load_test_cell: Option<CellId>,
    ) -> Result<CertificationStatus, ProvisionError> {
        if cell.state != CellState::Certifying {
            return Ok(CertificationStatus::NotStarted);
        }
        if self.certificate_verifier.is_waived_for(&cell.blueprint) {
            return Ok(CertificationStatus::Waived);
        }

        Ok(match self.provisioner.certifications.attempt_state(id, cell)? {
            AttemptState::NotStarted => {
                other_load_test_cell.map_or(CertificationStatus::NotStarted, CertificationStatus::WaitingForOtherCell)
            }
            AttemptState::Running => CertificationStatus::Running,
            AttemptState::Certified(document) => CertificationStatus::Certified(document),
            AttemptState::Failed(reason) => CertificationStatus::Failed(reason),
        })
    }

    async fn ensure_nodes_running(&self, id: &CellId, cell: &Cell) -> Result<(), StepError> {
        for node in &cell.nodes {
            self.provisioner.node_provisioner.ensure_running(CellRef { id, record: cell }, node).await?;
        }
        Ok(())
    }

    async fn observe_node(&self, id: &CellId, node: &CellNode) -> NodeObservation {
        match self.cell_admin.node_status(id, node.admin).await {
            Ok(status) if status.cell != *id || status.node != node.node => {
                let cell = &status.cell;
                let node_id = status.node;
                NodeObservation::WrongNode(format!(
                    "found node {cell}-{node_id} at {}, but expected node {id}-{}",
                    node.admin, node.node
                ))
            }
            Ok(status) if status.ready => NodeObservation::Ready { build: status.build },
            Ok(status) => NodeObservation::WaitingFor(status.readiness_blockers),
            Err(error) => NodeObservation::Unreachable(error.to_string()),
        }
    }

    async fn form_raft_group(&self, id: &CellId, cell: &Cell) -> Result<(), StepError> {
        let to_member = |node: &CellNode| Member { node: node.node, az: node.az.clone(), peer_address: node.peer };
        let body = FormRaftGroup { members: cell.nodes.iter().map(to_member).collect() };
        let Some(mut target_node) = cell.nodes.first() else { return Ok(()) };

        // With several nodes per AZ, some nodes join as learners. If an earlier attempt has already formed the group of
        // voters, only its leader can add them, so send the request to the leader.
        if cell.nodes[1..].iter().any(|node| node.az == target_node.az) {
            let leader = self.cell_admin.node_status(id, target_node.admin).await?.leader;
            target_node = cell.nodes.iter().find(|node| Some(node.node) == leader).unwrap_or(target_node);
        }
        Ok(self.cell_admin.call_node(id, target_node.admin, FORM_RAFT_GROUP, &body).await?)
    }
}

/// Stops this machine's certifications once another node is leader. The new leader cannot see them and starts its own,
/// and two concurrent certifications would distort each other's measurements.
pub struct CertificationCanceller(pub Context);

impl Job for CertificationCanceller {
    const NAME: &'static str = "certifications";
    const RETRY_DELAY_MAX: Duration = RECONCILE_INTERVAL;
    type Error = ProvisionError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        let cx = &self.0;
        let replica = self.0.directory.raft_replica();
        if replica.status().leader.is_some() && !replica.is_leader() {
            let stopped_count = cx.provisioner.certifications.stop_all(&cx.env.clock).await?;
            if stopped_count > 0 {
                tracing::info!(ended = stopped_count, "stopped certifications because another node is now the leader");
            }
        }

        Ok(RECONCILE_INTERVAL)
    }
}

/// Returns the cells that are due for a pass in this round. In a large fleet, cells that only need to be kept running
/// are spread over several rounds.
fn cells_in_round(cells: &BTreeMap<CellId, Cell>, round: usize) -> impl Iterator<Item = (&CellId, &Cell)> {
    let rounds_per_cycle = cells.len().div_ceil(IDLE_CELLS_CHECKED_PER_ROUND);
    let is_in_steady_state = |cell: &Cell| {
        cell.replacement.is_none()
            && (cell::is_routed(&cell.state) || matches!(cell.state, CellState::Draining | CellState::Retired))
    };

    let due_cells = cells.iter().enumerate().filter(move |(index, (_, cell))| {
        index % rounds_per_cycle == round % rounds_per_cycle || !is_in_steady_state(cell)
    });
    due_cells.map(|(_, cell)| cell)
}

/// Returns the ports in use by all cells.
fn ports_in_use(cells: &[(CellId, Cell)]) -> BTreeSet<u16> {
    let planned_nodes = |cell: &Cell| {
        cell.replacement.iter().flat_map(|replacement| replacement.planned_node.clone()).collect::<Vec<_>>()
    };
    let nodes = cells.iter().flat_map(|(_, cell)| cell.nodes.iter().cloned().chain(planned_nodes(cell)));
    nodes.flat_map(|node| [node.s3, node.admin, node.peer]).map(|address| address.port()).collect()
}
