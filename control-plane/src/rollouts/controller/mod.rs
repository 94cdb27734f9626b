//! Drives a rollout: observes all processes, decides the next step ([`super::rules::next_action`]) and records it in
//! the directory. The provisioner then carries out the step.

mod bake;
mod cell_endpoints;

use super::{
    command::RolloutCommand,
    plan::{list_processes, plan_trial_cell},
    rules::{self, FleetStatus, RolloutAction, comparison::Verdict},
};
use crate::{
    cell_client::CellError,
    context::{Context, controller::Controller, observation::CellHealth},
    directory::{
        DirectoryError,
        command::{Command, Proposal, SetSetting, placement::RequestCellForPurpose},
        read,
        record::{
            Cell,
            placement::CellPurpose,
            rollout::{BuildProof, BuildRollout, RolloutState, Wave},
        },
    },
    limits::{RECONCILE_INTERVAL, rollouts::PROGRESS_WRITE_INTERVAL},
    provision::{
        ProvisionError,
        restart_safety::{blocking_work, is_in_service},
        rollout_provisioner::{Process, ProcessGroup, TrialCell},
    },
    settings::{self, plan::cell_health, rules::value_for_cell},
};
use bake::Bake;
use bulkhead_api::SettingTarget;
use bulkhead_hosting::{files::to_toml, protocol::node_name, readiness::is_ready};
use bulkhead_model::{
    CellId, Timestamp,
    api::control_plane::ResourceAmounts,
    settings::{COMPARE_NODE_PERFORMANCE, SettingValue, Value},
};
use bulkhead_service::jobs::Job;
use futures::future::join_all;
use std::time::Duration;
use tokio::time::Instant;

/// The controller of rollouts.
pub struct RolloutController {
    cx: Context,
    leader_since: Timestamp,
    /// The monitoring state of the current wave. It is kept in memory only, so a new leader monitors the wave from the
    /// start.
    bake: Option<Bake>,
    next_progress_write_at: Instant,
}

impl RolloutController {
    pub fn new(cx: Context) -> Self {
        Self { leader_since: cx.env.clock.wall_time(), bake: None, next_progress_write_at: cx.env.clock.now(), cx }
    }
}

impl Job for RolloutController {
    const NAME: &'static str = "rollouts";
    type Error = ProvisionError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        self.run_pass().await.map(|()| RECONCILE_INTERVAL)
    }
}

impl Controller for RolloutController {
    fn start_term(&mut self) {
        self.leader_since = self.cx.env.clock.wall_time();
        self.bake = None;
    }
}

impl RolloutController {
    async fn run_pass(&mut self) -> Result<(), ProvisionError> {
        if read::last_rollout(&self.cx.directory.local_view())?.is_none() {
            return Ok(());
        }

        let view = self.cx.directory.linearizable_view().await?;
        let Some(rollout) = read::last_rollout(&view)? else { return Ok(()) };
        let (cells, hosts) = if rollout.is_in_progress() {
            (read::cells(&view)?, read::hosts::hosts(&view)?)
        } else {
            Default::default()
        };

        drop(view);
        // Continue after an error here, because a build that cannot be started must still be rolled back.
        let provisioner = &*self.cx.provisioner.rollout_provisioner;
        let apply_error = provisioner.apply_rollout(&rollout).await.err();
        if !rollout.is_in_progress() || !provisioner.has_waited_for_first_reports() {
            self.bake = None;
            return apply_error.map_or(Ok(()), Err);
        }

        let mut processes = list_processes(provisioner, &cells, &rollout.build)?;
        let queried_cells = rules::cells_to_query(&rollout, &processes);
        let is_skipped =
            |process: &Process| matches!(&process.group, ProcessGroup::Cell(cell) if !queried_cells.contains(cell));
        join_all(processes.iter_mut().filter(|process| !is_skipped(process)).map(|process| self.query_status(process)))
            .await;

        let host_out_of_service = hosts
            .iter()
            .find(|(_, host)| host.maintenance_state.is_out_of_service())
            .map(|(name, _)| format!("host {name} to be back"));

        let blocker = host_out_of_service.or_else(|| cells.iter().find_map(|(id, cell)| blocking_work(id, cell)));
        let now = self.cx.env.clock.wall_time();
        let leader_since = self.leader_since;
        let restarting = processes.iter().find(|process| rollout.is_restarting(&process.name));
        let disk_scan_time = restarting.and_then(|process| self.disk_scan_time(process, &cells)).unwrap_or_default();

        let voters = self.cx.directory.raft_replica().status().voters;
        let fleet_status = FleetStatus {
            processes: &processes,
            cells: &cells,
            voters: &voters,
            blocking_work: blocker.as_deref(),
            now,
            leader_since,
            disk_scan_allowance: disk_scan_time,
        };

        let rollout_action = match rules::next_action(&rollout, &fleet_status) {
            RolloutAction::Bake(cell) => self.bake(&rollout, &fleet_status, cell).await?,
            RolloutAction::UpdateRecord(next, _)
                if apply_error.is_some() && next.updated_processes.len() > rollout.updated_processes.len() =>
            {
                RolloutAction::Nothing
            }
            rollout_action => {
                self.bake = None;
                self.set_per_node_stats_enabled(&rollout, false).await?;
                rollout_action
            }
        };

        match (rollout_action, apply_error) {
            (RolloutAction::Wait(_) | RolloutAction::Nothing, Some(error)) => {
                self.execute_action(&rollout, &cells, RolloutAction::Wait(format!("retrying after an error: {error}")))
                    .await?;
                Err(error)
            }
            (rollout_action, _) => self.execute_action(&rollout, &cells, rollout_action).await,
        }
    }

    /// Estimates how long a restarting node needs to scan its disks. Returns `None` if the blueprint cannot be read, so
    /// that the restart timeout is not extended and a rollback is still possible.
    fn disk_scan_time(&self, process: &Process, cells: &[(CellId, Cell)]) -> Option<Duration> {
        let (id, cell) = cells.iter().find(|(id, _)| process.group == ProcessGroup::Cell(id.clone()))?;
        let blueprint = self.cx.provisioner.blueprint(id, cell);
        let warn = |error: &_| tracing::warn!(cell = %id, %error, "cannot estimate the start time of a node");
        Some(blueprint.inspect_err(warn).ok()?.startup_disk_scan_time())
    }

    /// Fills in the status that the process reports.
    async fn query_status(&self, process: &mut Process) {
        if let ProcessGroup::Cell(cell) = &process.group {
            if let Ok(status) = self.cx.cell_admin.node_status(cell, process.admin_address).await {
                process.is_ready = status.ready;
                process.has_all_chunk_replicas = status.missing_copies == Some(0);
                process.is_leader = status.leader == Some(process.node_id);
            }
        } else if process.group == ProcessGroup::Workers && process.is_ready {
            // The host has already reported that the worker is ready. The worker is not queried, because an existing
            // firewall may block its port.
            process.has_all_chunk_replicas = true;
        } else {
            (process.is_ready, process.has_all_chunk_replicas) =
                (is_ready(&self.cx.cell_admin.s3_client(), process.admin_address).await, true);
            process.is_leader = process.group == ProcessGroup::ControlPlane && process.node_id == self.cx.node_id;
        }
    }

    /// Enables or disables per-node request statistics in the cell whose first upgraded node is being compared with its
    /// other nodes.
    async fn set_per_node_stats_enabled(&self, rollout: &BuildRollout, is_enabled: bool) -> Result<(), DirectoryError> {
        let Some(Wave::FirstNode { cell, .. }) = rollout.waves.first() else { return Ok(()) };
        let values = settings::read::setting(&self.cx.directory.local_view(), COMPARE_NODE_PERFORMANCE.name)?
            .unwrap_or_default()
            .configured;
        let to = is_enabled.then(|| SettingValue::for_all_accounts(Value::Switch(true)));
        if values.cell_overrides.contains_key(cell) == is_enabled
            && (!is_enabled || value_for_cell(&values, None, cell) == to)
        {
            return Ok(());
        }

        let setting = COMPARE_NODE_PERFORMANCE.name.into();
        let target = SettingTarget::Cell(cell.clone());
        let change = SetSetting { setting, target, to, expected_version: None, bake_seconds: 0 };
        self.cx.directory.propose(Command::SetSetting(change)).await.map(drop)
    }

    async fn bake(
        &mut self,
        rollout: &BuildRollout,
        fleet_status: &FleetStatus<'_>,
        cell: Option<CellId>,
    ) -> Result<RolloutAction, DirectoryError> {
        self.set_per_node_stats_enabled(rollout, true).await?;
        let current_bake = self.bake.take().filter(|bake| bake.is_for(rollout));
        let bake = self.bake.insert(current_bake.unwrap_or_else(|| Bake::start(rollout, &self.cx.env.clock)));
        let verdict = match bake.poll(&self.cx, rollout, fleet_status.processes, cell.as_ref()).await {
            Ok(verdict) => verdict,
            Err(CellError::Directory(error)) => return Err(error),
            Err(error) => Verdict::Undecided(error.to_string()),
        };

        let verdict = adjust_for_upgraded_cell_health(verdict, rollout, fleet_status.cells, |id, cell| {
            cell_health(Some(cell), id, &self.cx.cell_monitor)
        });
        if !matches!(verdict, Verdict::Undecided(_)) {
            self.set_per_node_stats_enabled(rollout, false).await?;
        }

        Ok(match verdict {
            Verdict::Regression(reason) => rules::start_rollback(rollout, reason),
            Verdict::Undecided(description) => RolloutAction::Wait(format!("monitoring: {description}")),
            Verdict::Good(summary) => {
                let is_node_wave = !matches!(rollout.waves.first(), Some(Wave::Routers));
                if let Some((id, cell)) =
                    fleet_status.cells.iter().find(|(id, _)| is_node_wave && Some(id) == cell.as_ref())
                {
                    let build = rollout.build.clone();
                    let blueprint_hash = cell.blueprint_hash.clone();
                    let proof = BuildProof {
                        build,
                        blueprint_hash,
                        cell: id.clone(),
                        proven_at: fleet_status.now,
                        certificate_digest: None,
                    };

                    self.cx.directory.propose(RolloutCommand::RecordBuildProof(proof)).await?;
                }

                rules::finish_wave(rollout, &summary)
            }
        })
    }

    async fn execute_action(
        &mut self,
        rollout: &BuildRollout,
        cells: &[(CellId, Cell)],
        rollout_action: RolloutAction,
    ) -> Result<(), ProvisionError> {
        let now = self.cx.env.clock.now();
        let to_update_proposal =
            |next, step_description| Proposal::from(RolloutCommand::UpdateRollout { next, step_description });
        let command = match rollout_action {
            RolloutAction::Nothing | RolloutAction::Bake(_) => return Ok(()),
            RolloutAction::Wait(progress) if progress == rollout.progress || now < self.next_progress_write_at => {
                return Ok(());
            }
            RolloutAction::Wait(progress) => {
                to_update_proposal(Box::new(BuildRollout { progress, ..rollout.clone() }), None)
            }
            RolloutAction::UpdateRecord(next, description) => {
                match (&next.state, &description) {
                    (RolloutState::RollingBack { .. }, Some(description)) => {
                        tracing::warn!(build = next.build, "rollout: {description}")
                    }
                    (_, Some(description)) => tracing::info!(build = next.build, what = description, "rollout step"),
                    (_, None) => {}
                }
                to_update_proposal(next, description)
            }
            RolloutAction::StampCell { cell, template: template_id } => {
                let Some(template) = cells.iter().find(|(id, _)| *id == template_id) else { return Ok(()) };
                let Some(proposal) = self.trial_cell_proposal(rollout, cell, template).await? else { return Ok(()) };
                proposal
            }
            RolloutAction::RemoveCell(cell) => Command::DismantleCell { cell, delete_record: true }.into(),
        };

        self.next_progress_write_at = now + PROGRESS_WRITE_INTERVAL;
        self.cx.directory.propose(command).await?;
        Ok(())
    }

    /// Returns the command that requests a trial cell. If the hosts have lost the room for it since the rollout
    /// started, the rollout waits, because that is no fault of the build.
    async fn trial_cell_proposal(
        &self,
        rollout: &BuildRollout,
        cell: CellId,
        template: &(CellId, Cell),
    ) -> Result<Option<Proposal>, ProvisionError> {
        let record = &template.1;
        let region: String = record.region_or(self.cx.provisioner.default_region()).into();
        let trial_cell = plan_trial_cell(&self.cx.provisioner, &cell, template)?;

        Ok(match trial_cell {
            TrialCell::FullSize => Some(Proposal::from(Command::RequestCell {
                cell,
                blueprint: record.blueprint.clone(),
                blueprint_hash: record.blueprint_hash.clone(),
                region,
                capacity: record.declared_capacity,
            })),
            TrialCell::Small(blueprint) => {
                let store = Command::StoreBlueprint { hash: blueprint.hash(), text: to_toml(&*blueprint) };
                self.cx.directory.propose(store).await?;

                let capacity = &blueprint.capacity;
                Some(Proposal::from(RequestCellForPurpose {
                    cell,
                    blueprint: blueprint.name.clone(),
                    blueprint_hash: blueprint.hash(),
                    region,
                    capacity: ResourceAmounts {
                        accounts: capacity.accounts,
                        bytes: capacity.bytes,
                        objects: capacity.objects,
                        requests: capacity.requests_per_second(),
                    },
                    purpose: CellPurpose::Trial,
                }))
            }
            TrialCell::NoRoom(reason) => {
                let progress = format!("waiting for room for the new cell {cell}: {reason}");
                let is_due = progress != rollout.progress && self.cx.env.clock.now() >= self.next_progress_write_at;
                let next = Box::new(BuildRollout { progress, ..rollout.clone() });
                is_due.then(|| Proposal::from(RolloutCommand::UpdateRollout { next, step_description: None }))
            }
        })
    }
}

/// Adjusts a wave's verdict according to the health of the cells that already run the new build on all nodes. Such a
/// cell has no node with the old build to compare with, so its overall health is used instead. No wave passes while the
/// health of such a cell is unknown.
fn adjust_for_upgraded_cell_health(
    verdict: Verdict,
    rollout: &BuildRollout,
    cells: &[(CellId, Cell)],
    health_of: impl Fn(&CellId, &Cell) -> CellHealth,
) -> Verdict {
    let upgraded = rules::upgrade_order(rollout);
    let is_fully_upgraded = |(id, cell): &&(CellId, Cell)| {
        is_in_service(cell) && cell.nodes.iter().all(|node| upgraded.contains_key(node_name(id, node.node).as_str()))
    };

    let health_by_cell: Vec<_> =
        cells.iter().filter(is_fully_upgraded).map(|(id, cell)| (id, health_of(id, cell))).collect();
    // Require no minimum number of ready nodes here, because each node's readiness is checked elsewhere.
    if let Some(reason) = health_by_cell.iter().find_map(|(id, health)| health.rollback_reason(id, 0)) {
        return Verdict::Regression(reason);
    }

    match (verdict, health_by_cell.iter().find(|(_, health)| *health == CellHealth::Unknown)) {
        (Verdict::Good(_), Some((id, _))) => Verdict::Undecided(format!("cell {id} has not been observed recently")),
        (verdict, _) => verdict,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{directory::record::rollout::UpdatedProcess, testing::ControlPlaneFixture};

    #[tokio::test]
    async fn wave_does_not_pass_while_upgraded_cell_is_unobserved() {
        let fixture = ControlPlaneFixture::start().await;
        let cells = [("c1".parse().expect("a valid name"), fixture.cell_record("c1"))];
        let updated_processes = vec![UpdatedProcess { process: "c1-1".into(), instance: None }];
        let rollout = BuildRollout { updated_processes, ..rules::tests::sample_rollout(vec![Wave::OtherCells]) };
        let evaluate = |health: CellHealth| {
            adjust_for_upgraded_cell_health(Verdict::Good("fine".into()), &rollout, &cells, |_, _| health)
        };
        assert!(matches!(evaluate(CellHealth::ReadyNodes(1)), Verdict::Good(_)));
        assert!(matches!(evaluate(CellHealth::Unknown), Verdict::Undecided(_)));
        assert!(matches!(evaluate(CellHealth::Unreachable), Verdict::Regression(_)));
    }
}
