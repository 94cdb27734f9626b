//! Drives a rollout: observes all processes, decides the next step ([`super::rules::next`]) and records it in the
//! directory. The provisioner then carries out the step.

mod bake;
mod cell_endpoints;

use super::{
    command::RolloutCommand,
    plan::processes,
    rules::{self, Facts, Next, comparison::Verdict},
};
use crate::{
    cell_client::CellError,
    context::{Context, controller::Controller, observation::CellHealth},
    directory::{
        DirectoryError,
        command::{Command, Proposal, SetSetting},
        read,
        record::{
            Cell,
            rollout::{BuildRollout, Proof, RolloutState, Wave},
        },
        rules::cell,
    },
    limits::{RECONCILE_INTERVAL, rollouts::PROGRESS_EVERY},
    provision::{
        ProvisionError,
        programs::{Group, Process},
    },
    settings::{self, plan::look, rules::of_cell},
};
use bake::Bake;
use bulkhead_api::Target;
use bulkhead_hosting::{readiness::is_ready, wire::node_name};
use bulkhead_model::{
    CellId, Timestamp,
    settings::{COMPARE_NODES, SettingValue, Value},
};
use bulkhead_service::jobs::Job;
use futures::future::join_all;
use std::time::Duration;
use tokio::time::Instant;

/// The controller of rollouts.
pub struct Roller {
    cx: Context,
    leading_since: Timestamp,
    /// Kept in memory only, so a new leader monitors the wave from the start.
    bake: Option<Bake>,
    progress_due: Instant,
}

impl Roller {
    pub fn new(cx: Context) -> Self {
        Self { leading_since: cx.env.clock.wall(), bake: None, progress_due: cx.env.clock.now(), cx }
    }
}

impl Job for Roller {
    const NAME: &'static str = "rollouts";
    type Error = ProvisionError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        self.pass().await.map(|()| RECONCILE_INTERVAL)
    }
}

impl Controller for Roller {
    fn begin_term(&mut self) {
        self.leading_since = self.cx.env.clock.wall();
        self.bake = None;
    }
}

impl Roller {
    async fn pass(&mut self) -> Result<(), ProvisionError> {
        if read::rollout(&self.cx.directory.local_view())?.is_none() {
            return Ok(());
        }
        let view = self.cx.directory.view().await?;
        let Some(rollout) = read::rollout(&view)? else { return Ok(()) };
        let (cells, hosts) =
            if rollout.is_under_way() { (read::cells(&view)?, read::hosts::hosts(&view)?) } else { Default::default() };
        drop(view);
        // A build that cannot be started must still be rolled back.
        let programs = &*self.cx.provisioner.programs;
        let trouble = programs.follow(&rollout).await.err();
        if !rollout.is_under_way() || !programs.has_listened() {
            self.bake = None;
            return trouble.map_or(Ok(()), Err);
        }
        let mut processes = processes(programs, &cells, &rollout.build)?;
        let asked = rules::cells_to_ask(&rollout, &processes);
        let is_skipped = |process: &Process| matches!(&process.group, Group::Cell(cell) if !asked.contains(cell));
        join_all(processes.iter_mut().filter(|process| !is_skipped(process)).map(|process| self.ask(process))).await;
        let out = hosts.iter().find(|(_, host)| host.turn.is_out()).map(|(name, _)| format!("host {name} to be back"));
        let busy = out.or_else(|| cells.iter().find_map(|(id, cell)| busy(id, cell)));
        let now = self.cx.env.clock.wall();
        let leading_since = self.leading_since;
        let restarting = processes.iter().find(|process| rollout.restarts(&process.name));
        let disk_start_time = restarting.and_then(|process| self.disk_start_time(process, &cells)).unwrap_or_default();
        let facts =
            Facts { processes: &processes, cells: &cells, busy: busy.as_deref(), now, leading_since, disk_start_time };
        let next = match rules::next(&rollout, &facts) {
            Next::Bake(cell) => self.bake(&rollout, &facts, cell).await?,
            Next::Change(next, _) if trouble.is_some() && next.reached.len() > rollout.reached.len() => Next::Nothing,
            next => {
                self.bake = None;
                self.compare_nodes(&rollout, false).await?;
                next
            }
        };
        match (next, trouble) {
            (Next::Wait(_) | Next::Nothing, Some(error)) => {
                self.take(&rollout, &cells, Next::Wait(format!("retrying after an error: {error}"))).await?;
                Err(error)
            }
            (next, _) => Ok(self.take(&rollout, &cells, next).await?),
        }
    }

    /// A blueprint that cannot be read must not prevent a rollback, so the usual deadline applies then.
    fn disk_start_time(&self, process: &Process, cells: &[(CellId, Cell)]) -> Option<Duration> {
        let (id, cell) = cells.iter().find(|(id, _)| process.group == Group::Cell(id.clone()))?;
        let blueprint = self.cx.provisioner.blueprint(id, cell);
        let warn = |error: &_| tracing::warn!(cell = %id, %error, "cannot estimate the start time of a node");
        Some(blueprint.inspect_err(warn).ok()?.disk_start_time())
    }

    /// Fills in the status that the process reports.
    async fn ask(&self, process: &mut Process) {
        if let Group::Cell(cell) = &process.group {
            if let Ok(status) = self.cx.cells.status(cell, process.admin).await {
                process.is_ready = status.ready;
                process.is_whole = status.missing_copies == Some(0);
                process.is_leader = status.leader == Some(process.node);
            }
        } else if process.group == Group::Workers && process.is_ready {
            // The host has reported this. An existing firewall may block the port of its worker.
            process.is_whole = true;
        } else {
            (process.is_ready, process.is_whole) = (is_ready(&self.cx.cells.s3_client(), process.admin).await, true);
            process.is_leader = process.group == Group::ControlPlane && process.node == self.cx.node;
        }
    }

    /// Enables or disables the per-node request counts for the cell whose first node is being compared.
    async fn compare_nodes(&self, rollout: &BuildRollout, is_on: bool) -> Result<(), DirectoryError> {
        let Some(Wave::FirstNode { cell, .. }) = rollout.waves.first() else { return Ok(()) };
        let said =
            settings::read::setting(&self.cx.directory.local_view(), COMPARE_NODES.name)?.unwrap_or_default().said;
        let to = is_on.then(|| SettingValue::everyone(Value::Switch(true)));
        if said.cells.contains_key(cell) == is_on && (!is_on || of_cell(&said, None, cell) == to) {
            return Ok(());
        }
        let setting = COMPARE_NODES.name.into();
        let target = Target::Cell(cell.clone());
        let change = SetSetting { setting, target, to, expected: None, bake_seconds: 0 };
        self.cx.directory.propose(Command::SetSetting(change)).await.map(drop)
    }

    async fn bake(
        &mut self,
        rollout: &BuildRollout,
        facts: &Facts<'_>,
        cell: Option<CellId>,
    ) -> Result<Next, DirectoryError> {
        self.compare_nodes(rollout, true).await?;
        let begun = self.bake.take().filter(|bake| bake.is_of(rollout));
        let bake = self.bake.insert(begun.unwrap_or_else(|| Bake::begin(rollout, &self.cx.env.clock)));
        let verdict = match bake.look(&self.cx, rollout, facts.processes, cell.as_ref()).await {
            Ok(verdict) => verdict,
            Err(CellError::Directory(error)) => return Err(error),
            Err(error) => Verdict::Undecided(error.to_string()),
        };
        let verdict =
            with_upgraded_cells(verdict, rollout, facts.cells, |id, cell| look(Some(cell), id, &self.cx.watch));
        if !matches!(verdict, Verdict::Undecided(_)) {
            self.compare_nodes(rollout, false).await?;
        }
        Ok(match verdict {
            Verdict::Worse(why) => rules::turn_back(rollout, why),
            Verdict::Undecided(what) => Next::Wait(format!("monitoring: {what}")),
            Verdict::Good(found) => {
                let is_of_nodes = !matches!(rollout.waves.first(), Some(Wave::Routers));
                if let Some((id, cell)) = facts.cells.iter().find(|(id, _)| is_of_nodes && Some(id) == cell.as_ref()) {
                    let build = rollout.build.clone();
                    let blueprint_hash = cell.blueprint_hash.clone();
                    let proof = Proof { build, blueprint_hash, cell: id.clone(), at: facts.now, certificate: None };
                    self.cx.directory.propose(RolloutCommand::ProveBuild(proof)).await?;
                }
                rules::end_wave(rollout, &found)
            }
        })
    }

    async fn take(
        &mut self,
        rollout: &BuildRollout,
        cells: &[(CellId, Cell)],
        next: Next,
    ) -> Result<(), DirectoryError> {
        let now = self.cx.env.clock.now();
        let step = |next, step| Proposal::from(RolloutCommand::StepRollout { next, step });
        let command = match next {
            Next::Nothing | Next::Bake(_) => return Ok(()),
            Next::Wait(progress) if progress == rollout.progress || now < self.progress_due => return Ok(()),
            Next::Wait(progress) => step(Box::new(BuildRollout { progress, ..rollout.clone() }), None),
            Next::Change(next, what) => {
                match (&next.state, &what) {
                    (RolloutState::RollingBack { .. }, Some(what)) => {
                        tracing::warn!(build = next.build, "rollout: {what}")
                    }
                    (_, Some(what)) => tracing::info!(build = next.build, what, "rollout step"),
                    (_, None) => {}
                }
                step(next, what)
            }
            Next::Stamp { cell, like } => {
                let Some((_, like)) = cells.iter().find(|(id, _)| *id == like) else { return Ok(()) };
                Command::RequestCell {
                    cell,
                    blueprint: like.blueprint.clone(),
                    blueprint_hash: like.blueprint_hash.clone(),
                    region: like.region(self.cx.provisioner.region()).into(),
                    capacity: like.declared,
                }
                .into()
            }
            Next::Remove(cell) => Command::DismantleCell { cell, forget: true }.into(),
        };
        self.progress_due = now + PROGRESS_EVERY;
        self.cx.directory.propose(command).await.map(drop)
    }
}

/// A cell that has the build on all its nodes has no control group, so it is judged as for a new setting. No wave passes while such a cell is unobserved.
fn with_upgraded_cells(
    verdict: Verdict,
    rollout: &BuildRollout,
    cells: &[(CellId, Cell)],
    look: impl Fn(&CellId, &Cell) -> CellHealth,
) -> Verdict {
    let reached = rules::order_reached(rollout);
    let has_build = |(id, cell): &&(CellId, Cell)| {
        rules::takes_part(cell) && cell.nodes.iter().all(|node| reached.contains_key(node_name(id, node.node).as_str()))
    };
    let looks: Vec<_> = cells.iter().filter(has_build).map(|(id, cell)| (id, look(id, cell))).collect();
    // The readiness of each node is judged separately.
    if let Some(why) = looks.iter().find_map(|(id, look)| look.harm(id, 0)) {
        return Verdict::Worse(why);
    }
    match (verdict, looks.iter().find(|(_, look)| *look == CellHealth::Unknown)) {
        (Verdict::Good(_), Some((id, _))) => Verdict::Undecided(format!("cell {id} has not been observed recently")),
        (verdict, _) => verdict,
    }
}

/// The work on a cell that a rollout waits for.
fn busy(id: &CellId, cell: &Cell) -> Option<String> {
    if cell::is_being_stamped(&cell.state) {
        return Some(format!("cell {id} to be certified"));
    }
    cell.replacement
        .as_ref()
        .filter(|_| rules::takes_part(cell))
        .map(|_| format!("a node replacement in cell {id} to finish"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{directory::record::rollout::Reached, testing::World};

    #[tokio::test]
    async fn a_wave_does_not_pass_while_an_upgraded_cell_is_unobserved() {
        let world = World::start().await;
        let cells = [("c1".parse().expect("a label"), world.record("c1"))];
        let reached = vec![Reached { process: "c1-1".into(), instance: None }];
        let rollout = BuildRollout { reached, ..rules::tests::rollout(vec![Wave::OtherCells]) };
        let judge = |seen: CellHealth| with_upgraded_cells(Verdict::Good("fine".into()), &rollout, &cells, |_, _| seen);
        assert!(matches!(judge(CellHealth::Ready(1)), Verdict::Good(_)));
        assert!(matches!(judge(CellHealth::Unknown), Verdict::Undecided(_)));
        assert!(matches!(judge(CellHealth::Silent), Verdict::Worse(_)));
    }
}
