//! Moves cells through their lifecycle, and keeps their processes running.
//!
//! Each pass reads a cell's state and its nodes' answers, decides one step ([`stamping::decide`]), takes it and then records it. After a crash or a change
//! of leader, the next pass finds the same situation and continues.

mod replacements;
#[cfg(test)]
mod replacements_tests;
#[cfg(test)]
pub mod tests;

use super::rules::{
    stamping::{self, Facts, Step, Trial},
    troubles::Troubles,
};
use crate::{
    cell_client::{CellError, Cells},
    certification::{Certifier, gate},
    context::{
        Context,
        observation::NodesSeen,
        rounds::{PerCell, Round},
    },
    directory::{
        Directory, DirectoryError,
        command::{Command, Refusal},
        read,
        record::{Cell, gone::Rescue},
        rules::cell,
    },
    limits::{RECONCILE_INTERVAL, STEADY_CELLS_PER_ROUND, standbys::WRITTEN_OFF_REMOVAL},
    provision::{
        ProvisionError, Provisioner,
        certifications::Attempt,
        local::Local,
        nodes::{Of, Progress},
    },
};
use bulkhead_api::{CellNode, CellState};
use bulkhead_hosting::files::to_toml;
use bulkhead_model::{
    CellId, Timestamp,
    api::cell::{Form, HeldAccount, Member},
};
use bulkhead_service::{Env, fail_point::FailPoint, jobs::Job};
use futures::{FutureExt as _, future::join_all};
use http::StatusCode;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

/// Why a step failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum StepError {
    #[error(transparent)]
    Provision(#[from] ProvisionError),
    #[error(transparent)]
    Cell(#[from] CellError),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
}

/// The controller of cells.
#[derive(Clone)]
pub struct CellKeeper {
    pub(super) directory: Directory,
    pub(super) cells: Cells,
    pub(super) provisioner: Provisioner,
    pub(super) certifier: Certifier,
    pub(super) env: Env,
    /// When this node began to lead. The deadline of a step starts here at the earliest: without a leader nothing was done.
    started: Timestamp,
    troubles: Arc<Mutex<Troubles>>,
    /// Hashes of the blueprints that are known to be stored both in the directory and on this machine, by cell.
    kept: Arc<Mutex<BTreeMap<CellId, String>>>,
    /// Held while nodes are planned: two cells must not get the same ports or hosts.
    planning: Arc<tokio::sync::Mutex<()>>,
    rounds: usize,
}

impl PerCell for CellKeeper {
    const NAME: &'static str = "cells";
    const RUNS_ON_HOLD: bool = true;

    fn round(&mut self) -> Result<Round, DirectoryError> {
        if let Some(Err(error)) = self.provisioner.local().map(Local::keep_routers_running) {
            tracing::warn!(%error, "failed to restart a local router");
        }
        let cells = self.directory.local_cells()?;
        let is_on_hold = read::is_on_hold(&self.directory.local_view())?;
        let keeper = Arc::new(self.clone());
        let busy = self.certifying(&cells);
        self.rounds = self.rounds.wrapping_add(1);
        // While a recovery waits for cells, those in service are kept running, and none is stamped or removed.
        let due =
            in_round(&cells, self.rounds).filter(|(_, cell)| !is_on_hold || cell::may_be_written_off(&cell.state));
        let steps = due.map(|(id, cell)| {
            let busy = busy.clone().filter(|other| other != id);
            (id.clone(), Arc::clone(&keeper).advance(id.clone(), cell.clone(), busy).map(Ok).boxed())
        });
        Ok(steps.collect())
    }

    fn begin_term(&mut self) {
        self.started = self.env.clock.wall();
    }
}

impl CellKeeper {
    pub fn new(directory: Directory, cells: Cells, provisioner: Provisioner, certifier: Certifier, env: Env) -> Self {
        let started = env.clock.wall();
        let (troubles, kept, planning) = Default::default();
        Self { directory, cells, provisioner, certifier, env, started, troubles, kept, planning, rounds: 0 }
    }

    /// Takes one step for a cell.
    async fn advance(self: Arc<Self>, id: CellId, cell: Cell, busy: Option<CellId>) {
        if let Err(error) = self.keep_blueprint(&id, &cell).await {
            tracing::warn!(cell = %id, %error, "the cell's blueprint could not be stored yet");
        }
        let result = if matches!(cell.state, CellState::Requested | CellState::Provisioning) && cell.nodes.is_empty() {
            self.plan(&id, &cell).await
        } else if let Some(replacement) = cell.replacement.as_ref().filter(|_| cell::runs(&cell.state)) {
            self.replace(&id, &cell, replacement).await
        } else {
            self.step(&id, &cell, busy).await
        };
        self.report(&id, &cell, result).await;
    }

    /// Stores a cell's blueprint in the directory and on this machine. Another machine that leads later may have a different file of that name, and only the
    /// cell's own blueprint can replace or remove its nodes.
    async fn keep_blueprint(&self, id: &CellId, cell: &Cell) -> Result<(), StepError> {
        let hash = &cell.blueprint_hash;
        if cell.state == CellState::Retired || hash.is_empty() || self.kept.lock().get(id) == Some(hash) {
            return Ok(());
        }
        let known = read::blueprint(&self.directory.local_view(), hash).map_err(DirectoryError::from)?;
        let text = match known {
            Some(record) => record.text,
            None => {
                let text = to_toml(&self.provisioner.blueprint(id, cell)?);
                self.directory.propose(Command::KeepBlueprint { hash: hash.clone(), text: text.clone() }).await?;
                text
            }
        };
        self.provisioner.blueprints.keep_text(id, &text)?;
        self.kept.lock().insert(id.clone(), hash.clone());
        Ok(())
    }

    /// Records a step that was taken. After a crash before or after this, the next pass continues.
    pub(super) async fn record(&self, command: Command) -> Result<(), DirectoryError> {
        FailPoint::CellStepTaken.pass();
        match self.directory.propose(command).await {
            // The cell changed since this pass read it; the next pass sees how.
            Ok(_) | Err(DirectoryError::Refused(Refusal::CellMoved { .. })) => {}
            Err(error) => return Err(error),
        }
        FailPoint::CellStepRecorded.pass();
        Ok(())
    }

    async fn move_on(&self, id: &CellId, cell: &Cell, to: CellState, note: String) -> Result<(), DirectoryError> {
        tracing::info!(cell = %id, ?to, note, "cell state changed");
        self.record(Command::AdvanceCell { cell: id.clone(), seen: cell.since, to, note }).await
    }

    /// Handles the result of a step. An error of the provisioner fails a cell that is being stamped; any other step is retried.
    async fn report(&self, id: &CellId, cell: &Cell, result: Result<(), StepError>) {
        let mut failure = result.err();
        if let Some(error) = &failure {
            tracing::warn!(cell = %id, %error, "a cell lifecycle step failed");
        }
        if let Some(StepError::Provision(error)) = &failure
            && !matches!(error, ProvisionError::Directory(_))
            && cell::is_being_stamped(&cell.state)
        {
            failure = self.fail(id, cell, error.to_string()).await.err();
        }
        let failure = failure.map(|error| error.to_string());
        let told = self.troubles.lock().count(id, failure.as_deref());
        let Some(step) = told else { return };
        if let Err(error) = self.note_once(cell, &step).await {
            tracing::warn!(cell = %id, %error, step, "failed to record a step in the cell's operation");
        }
    }

    /// Waits until no other cell is being planned, and returns the ports in use.
    async fn begin_planning(&self) -> Result<(tokio::sync::MutexGuard<'_, ()>, BTreeSet<u16>), DirectoryError> {
        let turn = self.planning.lock().await;
        Ok((turn, ports(&read::cells(&self.directory.view().await?)?)))
    }

    async fn plan(&self, id: &CellId, cell: &Cell) -> Result<(), StepError> {
        let (_turn, taken) = self.begin_planning().await?;
        let nodes = match self.provisioner.plan(Of { id, cell }, &taken).await? {
            Progress::Done(nodes) => nodes,
            Progress::Waits(what) => return Ok(self.note_once(cell, &what).await?),
        };
        self.record(Command::PlanCell { cell: id.clone(), nodes }).await?;
        Ok(())
    }

    async fn step(&self, id: &CellId, cell: &Cell, busy: Option<CellId>) -> Result<(), StepError> {
        if cell::is_being_stamped(&cell.state) && cell.state != CellState::Requested {
            self.provisioner.prepare(Of { id, cell }, &cell.nodes)?;
        }
        if cell::runs(&cell.state) {
            self.keep_running(id, cell).await?;
        }
        // A stopped node could not be rescued, and would be removed with its data.
        if cell.state == CellState::Lost && self.is_needed(id, cell).await?.is_some() {
            return Ok(());
        }
        if matches!(cell.state, CellState::Failed { .. } | CellState::Lost) {
            // Somebody may have started the processes by hand.
            return Ok(self.provisioner.nodes.stop(Of { id, cell }).await?);
        }
        if !cell::is_being_stamped(&cell.state) && !matches!(cell.state, CellState::Dismantling { .. }) {
            return Ok(());
        }
        let looks = cell::runs(&cell.state);
        let seen = join_all(cell.nodes.iter().filter(|_| looks).map(|node| self.look(id, node))).await;
        let now = self.env.clock.wall();
        let age = Duration::from_millis(now.0.saturating_sub(cell.since.max(self.started).0));
        let trial = self.trial(id, cell, busy)?;
        let step = stamping::decide(&Facts {
            cell: id,
            state: &cell.state,
            seen: &seen,
            trial,
            age,
            patience: self.provisioner.nodes.patience(),
        });
        self.take(id, cell, step).await
    }

    async fn take(&self, id: &CellId, cell: &Cell, step: Step) -> Result<(), StepError> {
        match step {
            Step::Wait(what) => tracing::debug!(cell = %id, what, "waits"),
            Step::Form => self.form(id, cell).await?,
            Step::BeginTrial { build } => self.begin_trial(id, cell, &build).await?,
            Step::Judge { document, build } => self.judge(id, cell, document, &build).await?,
            Step::Waive => self.record(Command::WaiveCertificate { cell: id.clone(), seen: cell.since }).await?,
            Step::Move(CellState::Failed { why }) => self.fail(id, cell, why).await?,
            Step::Move(to) => {
                let note = match &to {
                    CellState::Provisioning => "provisioning: starting the nodes",
                    CellState::Forming => "all nodes are running; forming the Raft group",
                    CellState::Certifying => "all nodes are ready",
                    _ => cell::name(&to),
                };
                self.move_on(id, cell, to.clone(), note.into()).await?;
            }
            Step::Remove => self.remove(id, cell).await?,
        }
        Ok(())
    }

    /// Starts the certification of a cell. The first cell of its blueprint and build is also filled with real objects, if the profile does that.
    async fn begin_trial(&self, id: &CellId, cell: &Cell, build: &str) -> Result<(), StepError> {
        let profile = self.provisioner.blueprint(id, cell)?.certification.profile;
        let view = self.directory.view().await?;
        let is_first = self.certifier.is_first(&view, id, cell, build).map_err(DirectoryError::from)?;
        drop(view);
        self.provisioner.certifications.begin(id, cell, profile, is_first, &self.env.clock).await?;
        let note = format!("certification started with profile {profile}");
        tracing::info!(cell = %id, is_first, note);
        FailPoint::CellStepTaken.pass();
        self.note(cell, note).await?;
        FailPoint::CellStepRecorded.pass();
        Ok(())
    }

    /// Marks a cell as failed and stops its processes. No tenant has data there.
    async fn fail(&self, id: &CellId, cell: &Cell, why: String) -> Result<(), StepError> {
        self.provisioner.certifications.stop(id, &self.env.clock).await?;
        self.provisioner.nodes.stop(Of { id, cell }).await?;
        let note = format!("failed: {why}");
        self.move_on(id, cell, CellState::Failed { why }, note).await?;
        Ok(())
    }

    /// Checks the document of a certification: opens the cell, or marks it as failed.
    async fn judge(&self, id: &CellId, cell: &Cell, document: String, build: &str) -> Result<(), StepError> {
        let blueprint = self.provisioner.blueprint(id, cell)?;
        drop(self.directory.view().await?);
        let judged =
            self.certifier.judge(&self.directory, id, cell, &blueprint.certification, document.as_bytes(), build);
        match judged.map_err(DirectoryError::from)? {
            Ok(gate::Admitted { certified, remarks }) => {
                remarks.iter().for_each(|remark| tracing::warn!(cell = %id, remark, "a result differs too much from the reference certificate"));
                tracing::info!(cell = %id, digest = certified.digest, "the certificate is valid");
                self.record(Command::CertifyCell { cell: id.clone(), certified, document }).await?;
                Ok(())
            }
            Err(error) => self.fail(id, cell, error.to_string()).await,
        }
    }

    async fn remove(&self, id: &CellId, cell: &Cell) -> Result<(), StepError> {
        if let Some(why) = self.is_needed(id, cell).await? {
            return Ok(self.note_once(cell, &format!("not removed: {why}")).await?);
        }
        if let Progress::Waits(what) = self.provisioner.dismantle(Of { id, cell }, &self.env.clock).await? {
            return Ok(self.note_once(cell, &what).await?);
        }
        self.cells.forget(id);
        if cell.state == (CellState::Dismantling { forget: true }) {
            tracing::info!(cell = %id, "cell removed");
            self.record(Command::ForgetCell { cell: id.clone() }).await?;
        } else {
            self.move_on(id, cell, CellState::Retired, "removed the cell's processes and data".into()).await?;
        }
        Ok(())
    }

    /// Why the cell's nodes must not be removed: one that answers belongs to another fleet, or holds accounts. The directory knows of none there, so it has
    /// forgotten them.
    async fn is_needed(&self, id: &CellId, cell: &Cell) -> Result<Option<String>, ProvisionError> {
        let rescue = read::written_off_cell(&self.directory.local_view(), id)?.map(|known| known.rescue);
        let rescue = rescue.as_ref();
        let started = self.provisioner.nodes.known_nodes()?;
        // The node of a host that has just returned may still be starting.
        let has_late_host = self.provisioner.hosts().is_some()
            && started.iter().any(|(known, _)| known == id)
            && self.env.clock.wall() > cell.since.plus(WRITTEN_OFF_REMOVAL);
        if matches!(rescue, Some(Rescue::Running(_))) || rescue == Some(&Rescue::Waiting) && has_late_host {
            return Ok(Some(format!(
                "some nodes may have writes to save; to give those up, run `bulkhead cell write-off {id} --discard-writes`"
            )));
        }
        let started = started.into_iter().filter(|(known, _)| known == id).map(|(_, node)| node);
        let nodes: BTreeMap<SocketAddr, CellNode> =
            started.chain(cell.nodes.iter().cloned()).map(|node| (node.admin, node)).collect();
        let answers = join_all(nodes.into_values().map(|node| async move {
            let status = self.cells.status(id, node.admin).await;
            // A node that was never in a group holds nothing.
            if !status.as_ref().is_ok_and(|status| status.cell == *id && !status.members.is_empty()) {
                return status.err().filter(CellError::is_of_another_fleet).map(|error| error.to_string());
            }
            if let Some(rescue) = rescue {
                let has_data = status.is_ok_and(|status| status.applied > 0);
                let why = format!("node {id}-{} has returned with data; see `bulkhead health`", node.node);
                return (has_data && !matches!(rescue, Rescue::Saved | Rescue::Ended) && cell.nodes.contains(&node))
                    .then_some(why);
            }
            let held = self.cells.accounts_at(id, node.admin).await.and_then(|held| self.not_written_off(held));
            match held {
                Ok(held) if held.is_empty() => None,
                Ok(held) => {
                    let node = node.node;
                    let account = held[0].account;
                    let count = held.len();
                    Some(format!(
                        "node {id}-{node} holds accounts that are missing from the directory (at least {count}, \
                         including {account}); add them with `bulkhead control-plane recover --from-cells`"
                    ))
                }
                Err(CellError::Refused { status: StatusCode::NOT_FOUND, .. }) => None,
                Err(error) => Some(format!("cannot list the accounts on node {id}-{}: {error}", node.node)),
            }
        }));
        Ok(answers.await.into_iter().flatten().next())
    }

    /// Leaves out accounts that were given up with their cell.
    fn not_written_off(&self, mut held: Vec<HeldAccount>) -> Result<Vec<HeldAccount>, CellError> {
        let view = self.directory.local_view();
        let mut known = BTreeSet::new();
        for account in held.iter().map(|held| held.account) {
            known.extend(read::written_off(&view, account).map_err(DirectoryError::from)?.map(|_| account));
        }
        held.retain(|held| !known.contains(&held.account));
        Ok(held)
    }

    /// Records a step that takes several passes, unless it is the last one recorded.
    pub(super) async fn note_once(&self, cell: &Cell, step: &str) -> Result<(), DirectoryError> {
        let Some(operation) = cell.operation else { return Ok(()) };
        let known = read::operation(&self.directory.local_view(), operation)?;
        if known.is_some_and(|known| known.steps.last().is_some_and(|last| last.what == step)) {
            return Ok(());
        }
        self.note(cell, step.to_owned()).await
    }

    async fn note(&self, cell: &Cell, step: String) -> Result<(), DirectoryError> {
        let Some(operation) = cell.operation else { return Ok(()) };
        let state = bulkhead_api::OperationState::Running;
        self.directory.propose(Command::NoteOperation { operation, step: Some(step), state }).await.map(|_| ())
    }

    /// The cell whose certification uses the machine alone: the one that runs, or else the first that waits.
    fn certifying(&self, cells: &BTreeMap<CellId, Cell>) -> Option<CellId> {
        let mut waiting = cells.iter().filter(|(_, cell)| cell.state == CellState::Certifying);
        let first = waiting.clone().min_by_key(|(id, cell)| (cell.since, *id)).map(|(id, _)| id.clone());
        let running =
            waiting.find(|(id, cell)| matches!(self.provisioner.certifications.of(id, cell), Ok(Attempt::Running)));
        running.map(|(id, _)| id.clone()).or(first)
    }

    fn trial(&self, id: &CellId, cell: &Cell, busy: Option<CellId>) -> Result<Trial, ProvisionError> {
        if cell.state != CellState::Certifying {
            return Ok(Trial::NotBegun);
        }
        if self.certifier.waives(&cell.blueprint) {
            return Ok(Trial::Waived);
        }
        Ok(match self.provisioner.certifications.of(id, cell)? {
            Attempt::NotBegun => busy.map_or(Trial::NotBegun, Trial::OfAnother),
            Attempt::Running => Trial::Running,
            Attempt::Document(document) => Trial::Document(document),
            Attempt::Failed(why) => Trial::Failed(why),
        })
    }

    async fn keep_running(&self, id: &CellId, cell: &Cell) -> Result<(), StepError> {
        for node in &cell.nodes {
            self.provisioner.nodes.keep_running(Of { id, cell }, node).await?;
        }
        Ok(())
    }

    async fn look(&self, id: &CellId, node: &CellNode) -> NodesSeen {
        match self.cells.status(id, node.admin).await {
            Ok(status) if status.cell != *id || status.node != node.node => {
                let cell = &status.cell;
                let number = status.node;
                NodesSeen::Stranger(format!(
                    "found node {cell}-{number} at {}, but expected node {id}-{}",
                    node.admin, node.node
                ))
            }
            Ok(status) if status.ready => NodesSeen::Ready { build: status.build },
            Ok(status) => NodesSeen::WaitsFor(status.waits_for),
            Err(error) => NodesSeen::Silent(error.to_string()),
        }
    }

    async fn form(&self, id: &CellId, cell: &Cell) -> Result<(), StepError> {
        let member = |node: &CellNode| Member { node: node.node, az: node.az.clone(), peer: node.peer };
        let body = Form { members: cell.nodes.iter().map(member).collect() };
        let Some(mut asked) = cell.nodes.first() else { return Ok(()) };
        // If an earlier attempt formed the group of voters, only its leader can add the learners.
        if cell.nodes[1..].iter().any(|node| node.az == asked.az) {
            let leader = self.cells.status(id, asked.admin).await?.leader;
            asked = cell.nodes.iter().find(|node| Some(node.node) == leader).unwrap_or(asked);
        }
        Ok(self.cells.form(id, asked.admin, &body).await?)
    }
}

/// Stops this machine's certifications once another node leads. The new leader sees only its own and starts again, and two certifications at a time would
/// distort each other's measurements.
pub struct LeaveCertifications(pub Context);

impl Job for LeaveCertifications {
    const NAME: &'static str = "certifications";
    const RETRY_MAX: Duration = RECONCILE_INTERVAL;
    type Error = ProvisionError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        let cx = &self.0;
        let replica = self.0.directory.replica();
        if replica.status().leader.is_some() && !replica.is_leader() {
            let ended = cx.provisioner.certifications.end_all(&cx.env.clock).await?;
            if ended > 0 {
                tracing::info!(ended, "stopped certifications because another node is now the leader");
            }
        }
        Ok(RECONCILE_INTERVAL)
    }
}

/// The cells that take a step in a round. In a large fleet, cells that only have to be kept running take turns.
fn in_round(cells: &BTreeMap<CellId, Cell>, round: usize) -> impl Iterator<Item = (&CellId, &Cell)> {
    let turns = cells.len().div_ceil(STEADY_CELLS_PER_ROUND);
    let is_steady = |cell: &Cell| {
        cell.replacement.is_none()
            && (cell::is_routed(&cell.state) || matches!(cell.state, CellState::Draining | CellState::Retired))
    };
    let due = cells.iter().enumerate().filter(move |(at, (_, cell))| at % turns == round % turns || !is_steady(cell));
    due.map(|(_, cell)| cell)
}

/// The ports in use by all cells.
fn ports(cells: &[(CellId, Cell)]) -> BTreeSet<u16> {
    let planned = |cell: &Cell| cell.replacement.iter().flat_map(|r| r.planned.clone()).collect::<Vec<_>>();
    let nodes = cells.iter().flat_map(|(_, cell)| cell.nodes.iter().cloned().chain(planned(cell)));
    nodes.flat_map(|node| [node.s3, node.admin, node.peer]).map(|address| address.port()).collect()
}
