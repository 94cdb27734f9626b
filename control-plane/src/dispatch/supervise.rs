//! Keeps one transfer job running on a suitable worker until its task finishes, and renews the job's tickets (its
//! temporary permissions to call cells).

use super::{
    Dispatcher, NO_WORKER_ERROR_PREFIX,
    connections::{ConnectionTable, WorkerConnection},
    worker_selection::{DeclinedWorkers, JobTopology},
};
use crate::{
    cell_client::{tickets::TransferAccess, transient_failure},
    directory::{AccountWatch, read, rules::cell},
    limits::workers::TICKET_RETRY_PAUSE,
};
use bulkhead_model::{AccountId, CellId, NodeId, error_text::TransferErrorCode};
use bulkhead_transfer::{CellClient, Throttle, call::TransferFailure, response::FailureWithCode, ticket::TicketGrant};
use bulkhead_worker::{
    execute::{JobStateReporter, TaskKind},
    limits::workers::{TICKET_LIFETIME, TICKET_RENEWAL_INTERVAL},
    messages::{CellAccess, JobOrder, JobState},
    task::TaskError,
};
use std::{convert::Infallible, sync::Arc};
use tokio::{sync::watch, time::sleep};

#[derive(Clone)]
pub(super) struct JobRunner {
    pub dispatcher: Dispatcher,
    pub account: AccountId,
    pub accesses: Vec<TransferAccess>,
    pub kind: TaskKind,
    pub encoded_task: String,
    pub is_built_in_only: bool,
    pub progress: watch::Sender<String>,
}

/// Where a job runs.
enum JobLocation {
    Worker(Arc<WorkerConnection>),
    BuiltIn,
    /// This control plane node has just become leader, and a suitable worker has not connected to it yet.
    AwaitingWorker,
}

struct ChangeWatches {
    directory: AccountWatch,
    workers: watch::Receiver<ConnectionTable>,
}

impl JobRunner {
    /// Returns the task's final report.
    pub async fn run(self: Arc<Self>) -> Result<String, FailureWithCode> {
        let Dispatcher { directory, connections, .. } = &self.dispatcher;
        let mut watches =
            ChangeWatches { directory: directory.watch_account(self.account), workers: connections.subscribe() };
        let mut key_changes = self.dispatcher.key_changes.subscribe();
        let mut declined = DeclinedWorkers::new();
        loop {
            let topology = self.topology()?;
            let key_revisions = self.key_revisions()?;
            let (cell_accesses, location) = if self.is_built_in_only {
                (Vec::new(), JobLocation::BuiltIn)
            } else {
                (self.issue_tickets(&topology).await?, self.choose_location(&topology, &watches, &declined)?)
            };

            let result = tokio::select! {
                biased;
                restart_needed = self.wait_until_restart_needed((&topology, &location), &mut watches, &declined) => {
                    restart_needed?;
                    continue;
                }
                changed = self.wait_for_new_keys(&key_revisions, &mut key_changes) => {
                    changed?;
                    continue;
                }
                result = self.run_at_location((&topology, &location), cell_accesses) => result,
            };

            match (result, location) {
                (Ok(report), _) => return Ok(report),
                (Err(TaskError::Failed(failure)), _) => return Err(failure.into()),
                (Err(TaskError::Declined(reason)), JobLocation::Worker(worker)) => {
                    tracing::info!(account = %self.account, worker = worker.name, why = reason, "a worker declined a job");
                    declined.insert(worker.name.clone(), (worker.id, reason));
                }
                (Err(TaskError::Declined(reason)), _) => return Err(transient_failure(reason).into()),
            }
        }
    }

    fn key_revisions(&self) -> Result<Vec<u64>, TransferFailure> {
        let history = read::secrets::history(&self.dispatcher.directory.local_view()).map_err(transient_failure)?;
        Ok(self.accesses.iter().map(|access| history.key_revision(&access.cell)).collect())
    }

    /// Waits until a rotation has made the job's tickets useless.
    async fn wait_for_new_keys(&self, known: &[u64], changes: &mut watch::Receiver<()>) -> Result<(), TransferFailure> {
        while self.key_revisions()? == known {
            changes.changed().await.map_err(transient_failure)?;
        }
        Ok(())
    }

    fn topology(&self) -> Result<JobTopology, TransferFailure> {
        let view = self.dispatcher.directory.local_view();
        let mut cells = Vec::new();
        for TransferAccess { cell: id, grant, .. } in &self.accesses {
            let written_off_nodes =
                self.dispatcher.cell_admin.reachable_written_off_nodes(id).map_err(transient_failure)?.filter(|_| {
                    matches!(
                        grant,
                        TicketGrant::SendUnsentWrites | TicketGrant::Export { .. } | TicketGrant::RepairLostChunks
                    )
                });

            let record = read::cell(&view, id)
                .map_err(transient_failure)?
                .filter(|record| cell::should_run(&record.state) || written_off_nodes.is_some());
            let record =
                record.ok_or_else(|| transient_failure("the cell has been removed or written off").in_cell(id))?;
            let region = record.region_or(&self.dispatcher.control_plane_location.default_region).to_owned();

            let addresses = if let TicketGrant::SendFromExpelledNode { node: expelled_node } = grant {
                vec![self.dispatcher.cell_admin.admin_address_of(id, *expelled_node).map_err(transient_failure)?]
            } else {
                let members =
                    || self.dispatcher.cell_admin.without_expelled(id, record.nodes).map_err(transient_failure);
                written_off_nodes.map_or_else(members, Ok)?.iter().map(|node| node.admin).collect()
            };

            cells.push((region, addresses));
        }

        // An account that is being restored, or whose record was rebuilt from its cell when the directory was
        // recovered, has no recorded regions.
        let recorded_regions =
            read::account(&view, self.account).map_err(transient_failure)?.map(|account| account.allowed_regions);
        let cell_regions = || cells.iter().map(|(region, _)| region.clone()).collect();
        let mut allowed_regions = recorded_regions.filter(|regions| !regions.is_empty()).unwrap_or_else(cell_regions);
        allowed_regions.dedup();
        Ok(JobTopology { account: self.account, allowed_regions, cells })
    }

    /// Issues a ticket for each cell of the job.
    async fn issue_tickets(&self, topology: &JobTopology) -> Result<Vec<CellAccess>, TransferFailure> {
        let expires = self.dispatcher.env.clock.wall_time().plus(TICKET_LIFETIME);
        let mut cell_accesses = Vec::new();
        for (access, (_, nodes)) in self.accesses.iter().zip(&topology.cells) {
            let cell_admin = &self.dispatcher.cell_admin;
            let ticket = match self.expelled_source() {
                Some((cell, node, target_access)) if target_access == access => {
                    cell_admin.ticket_to_receive_expelled_writes(cell, node, target_access, expires).await?
                }
                Some(_) | None => cell_admin.issue_ticket(access, expires).await.map_err(transient_failure)?,
            };

            cell_accesses.push(CellAccess {
                cell: access.cell.clone(),
                account: access.account,
                nodes: nodes.clone(),
                ticket,
            });
        }

        Ok(cell_accesses)
    }

    fn choose_location(
        &self,
        topology: &JobTopology,
        watches: &ChangeWatches,
        declined: &DeclinedWorkers,
    ) -> Result<JobLocation, FailureWithCode> {
        let Dispatcher { control_plane_location, directory, .. } = &self.dispatcher;
        if control_plane_location.is_standalone_server && control_plane_location.allows_built_in_worker(topology) {
            return Ok(JobLocation::BuiltIn);
        }

        let connections = watches.workers.borrow();
        if let Some(worker) = control_plane_location.choose_worker(topology, &connections, declined) {
            return Ok(JobLocation::Worker(worker));
        }

        if !connections.is_reconnect_grace_over {
            for (name, record) in read::workers::all(&directory.local_view()).map_err(transient_failure)? {
                let is_expected = record.down_since.is_none() && !connections.workers.contains_key(&name);
                if is_expected && control_plane_location.allows_worker_region(topology, record.region.as_ref()) {
                    return Ok(JobLocation::AwaitingWorker);
                }
            }
        }

        if control_plane_location.allows_built_in_worker(topology) {
            return Ok(JobLocation::BuiltIn);
        }

        Err(match declined.first_key_value() {
            Some((name, (_, reason))) => {
                transient_failure(format!("worker {name} cannot run the job: {reason}")).into()
            }
            None => FailureWithCode {
                code: TransferErrorCode::NoWorker,
                failure: transient_failure(format!(
                    "{NO_WORKER_ERROR_PREFIX} ({}); start one there",
                    topology.allowed_regions.join(", ")
                )),
            },
        })
    }

    /// Waits until the job must be restarted, because its cells or the choice of worker have changed. Only long-running
    /// background jobs (those that continue while the control plane has no leader) are reassigned when a better worker
    /// appears. The others are short or would lose work, so they stay on their worker while it is connected.
    async fn wait_until_restart_needed(
        &self,
        (topology, location): (&JobTopology, &JobLocation),
        watches: &mut ChangeWatches,
        declined: &DeclinedWorkers,
    ) -> Result<(), FailureWithCode> {
        let is_pinned = self.is_built_in_only || !self.kind.runs_without_leader;
        while self.topology()? == *topology {
            let should_keep_location = match location {
                JobLocation::Worker(assigned) if is_pinned => {
                    self.dispatcher.connections.get(&assigned.name).is_some_and(|current| current.id == assigned.id)
                }
                JobLocation::Worker(assigned) => {
                    matches!(self.choose_location(topology, watches, declined)?, JobLocation::Worker(best) if best.id == assigned.id)
                }
                JobLocation::BuiltIn => {
                    is_pinned || !matches!(self.choose_location(topology, watches, declined)?, JobLocation::Worker(_))
                }
                JobLocation::AwaitingWorker => {
                    matches!(self.choose_location(topology, watches, declined)?, JobLocation::AwaitingWorker)
                }
            };

            if !should_keep_location {
                break;
            }

            tokio::select! {
                biased;
                () = watches.directory.changed() => {}
                changed = watches.workers.changed() => changed.map_err(transient_failure)?,
            }
        }

        Ok(())
    }

    async fn run_at_location(
        &self,
        (topology, location): (&JobTopology, &JobLocation),
        cell_accesses: Vec<CellAccess>,
    ) -> Result<String, TaskError> {
        let Dispatcher { env, in_flight_window, bytes_per_second, .. } = &self.dispatcher;
        let (sender, states) = watch::channel(None);
        let task = self.encoded_task.clone();
        match location {
            JobLocation::AwaitingWorker => std::future::pending().await,
            JobLocation::Worker(worker) => {
                self.increment_job_metric("process");
                let job_id = env.rng.u64();
                let _assignment = worker.assign(job_id, sender);
                // A worker keeps no trusted time, so it must decline a backup if its clock has jumped forward too.
                let sent_at = Some(env.clock.expiry_time());
                worker.send(JobOrder::Start {
                    job: job_id,
                    kind: self.kind.name.to_owned(),
                    task,
                    cells: cell_accesses,
                    bytes_per_second: *bytes_per_second,
                    sent_at,
                });

                tokio::select! {
                    biased;
                    result = self.forward_reports(states) => result,
                    never = self.renew_tickets(topology, worker, job_id) => match never {},
                }
            }
            JobLocation::BuiltIn => {
                self.increment_job_metric("built-in");
                let cell_clients = self.built_in_cell_clients().await?;
                let reporter: JobStateReporter = Arc::new(move |state| drop(sender.send_replace(Some(state))));
                let throttle = Throttle::new(env.clock.clone(), *bytes_per_second, in_flight_window);
                let _task_guard = self.kind.spawn(task, cell_clients, throttle, env, reporter);
                self.forward_reports(states).await
            }
        }
    }

    async fn built_in_cell_clients(&self) -> Result<Vec<CellClient>, TransferFailure> {
        if let Some((cell, node, target_access)) = self.expelled_source() {
            return self.dispatcher.cell_admin.clients_for_expelled_transfer(cell, node, target_access).await;
        }

        let mut cell_clients = Vec::new();
        for access @ TransferAccess { cell, account, peer_cell: peer, .. } in &self.accesses {
            let cell_client = self.dispatcher.cell_admin.transfer_client_for_peer(cell, *account, peer.as_ref()).await;
            cell_clients
                .push(self.dispatcher.cell_admin.with_terms(cell_client.map_err(transient_failure)?, access).await?);
        }

        Ok(cell_clients)
    }

    /// Returns the cell and id of the expelled node that the job reads from, and the access to the cell that receives
    /// the node's writes.
    fn expelled_source(&self) -> Option<(&CellId, NodeId, &TransferAccess)> {
        let [
            TransferAccess { cell, grant: TicketGrant::SendFromExpelledNode { node: expelled_node }, .. },
            target_access,
        ] = &self.accesses[..]
        else {
            return None;
        };
        Some((cell, *expelled_node, target_access))
    }

    fn increment_job_metric(&self, worker_kind: &'static str) {
        metrics::counter!("bulkhead_transfer_jobs_total", "kind" => self.kind.name, "worker" => worker_kind)
            .increment(1);
    }

    async fn forward_reports(&self, mut states: watch::Receiver<Option<JobState>>) -> Result<String, TaskError> {
        while states.changed().await.is_ok() {
            match states.borrow_and_update().clone() {
                Some(JobState::Running { report, .. }) => drop(self.progress.send_replace(report)),
                Some(JobState::Done(report)) => return Ok(report),
                Some(JobState::Failed(error)) => return Err(error),
                None => {}
            }
        }

        Err(transient_failure("the control plane is stopping").into())
    }

    async fn renew_tickets(&self, topology: &JobTopology, worker: &WorkerConnection, job_id: u64) -> Infallible {
        let mut pause = TICKET_RENEWAL_INTERVAL;
        loop {
            sleep(pause).await;
            pause = match self.issue_tickets(topology).await {
                Ok(cells) => {
                    worker.send(JobOrder::Renew { job: job_id, cells });
                    TICKET_RENEWAL_INTERVAL
                }
                Err(failure) => {
                    tracing::warn!(account = %self.account, %failure, "could not renew a job's tickets; will retry");
                    TICKET_RETRY_PAUSE
                }
            };
        }
    }
}
