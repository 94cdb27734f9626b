//! Creates the fleet id, rebuilds an empty directory, and compares the directory with the cells at startup.
//!
//! Every control plane node runs these steps before it accepts changes. All steps are idempotent and may run on several nodes concurrently.

pub mod census;
pub mod members;
mod roster;
pub mod snapshots;
pub mod write_off;
#[cfg(test)]
mod write_off_tests;

use super::{
    plan::{found, notes},
    rules::{behind, residence},
    snapshot::{DirectorySnapshot, SnapshotError},
};
use crate::{
    cell_client::{CellError, Cells},
    certification::Certifier,
    context::{Context, trust::Trust},
    directory::{
        Directory, DirectoryError,
        command::{Command, DisasterCommand, Proposal, RecoveryStep, SetSetting, hold::HoldCommand},
        format, read,
        record::fleet::{Fleet, Recovery},
    },
    limits::{COMPARE_PAUSE, CONFLICTS_MAX, IMPORT_BYTES, NEW_UNDO_DAYS, RECONCILE_INTERVAL},
    provision::Provisioner,
    settings,
};
use bulkhead_api::Target;
use bulkhead_hosting::bootstrap::{self, BootstrapError, BootstrapMode, CellAt};
use bulkhead_model::{
    CellId, Epoch, FleetId,
    settings::{SettingValue, UNDO_DAYS, Value},
};
use bulkhead_moves::{Order, call::Terms};
use bulkhead_replica::View;
use bulkhead_service::{Env, jobs::Job};
use census::Census;
use roster::Roster;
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
    Store(#[from] bulkhead_replica::StoreError),
    #[error(transparent)]
    Copy(#[from] SnapshotError),
    #[error(transparent)]
    BootstrapMode(#[from] BootstrapError),
    #[error(transparent)]
    Cell(#[from] CellError),
    /// The recovery is waiting for this condition.
    #[error("{0}")]
    Waits(String),
}

/// Initialises the directory and compares it with the cells.
#[derive(Clone)]
pub struct Keeper {
    pub directory: Directory,
    pub cells: Cells,
    pub provisioner: Provisioner,
    pub certifier: Certifier,
    pub trust: Trust,
    /// The data directory of this node.
    pub data: PathBuf,
    /// How long the copy that a move has left is kept.
    pub keep: Duration,
    pub env: Env,
}

/// Runs the [`Keeper`] on every node. Once every cell was compared, it only watches for a recovery that another node begins.
pub struct ConfirmDirectory {
    keeper: Keeper,
    silent: BTreeSet<CellId>,
    is_done: bool,
}

impl ConfirmDirectory {
    pub fn new(keeper: Keeper) -> Self {
        Self { keeper, silent: BTreeSet::new(), is_done: false }
    }
}

impl Job for ConfirmDirectory {
    const NAME: &'static str = "recovery";
    const RETRY_MAX: Duration = RECONCILE_INTERVAL.saturating_mul(2);
    type Error = RecoveryError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        let Self { keeper, silent, is_done } = self;
        let is_idle = *is_done && matches!(keeper.is_on_hold(), Ok(false));
        let passed = if is_idle { Ok(true) } else { keeper.pass(silent).await };
        *is_done = matches!(passed, Ok(true)) && silent.is_empty() && keeper.has_identity();
        let is_compared = passed.inspect_err(|error| keeper.trust.wait(vec![error.to_string()]))?;
        Ok(if is_compared { COMPARE_PAUSE } else { RECONCILE_INTERVAL })
    }
}

impl Keeper {
    pub fn new(cx: &Context, data: PathBuf) -> Self {
        let Context { directory, cells, provisioner, certifier, trust, moves, env, .. } = cx.clone();
        Self { directory, cells, provisioner, certifier, trust, data, keep: moves.keep(), env }
    }

    /// A group gets its identity only once all of its nodes run a build that knows it.
    fn has_identity(&self) -> bool {
        matches!(read::fleet(&self.directory.local_view()), Ok(Some(_)))
    }

    /// One pass. Returns whether routers may rely on the directory; `silent` are the cells that could not be compared yet.
    ///
    /// # Errors
    /// What has to happen first.
    pub async fn pass(&self, silent: &mut BTreeSet<CellId>) -> Result<bool, RecoveryError> {
        let Some(fleet) = self.fleet().await? else {
            // Another control plane node runs a build without fleet ids.
            self.trust.end(Vec::new());
            return Ok(true);
        };
        if let Recovery::Importing { copy } = &fleet.recovery {
            return Err(RecoveryError::Waits(format!("importing snapshot {copy}")));
        }
        let hosts = self.silent_hosts()?;
        let roster = self.roster(fleet.id).await?;
        let before = Arc::new(self.directory.view().await?);
        let mut census = self.census(&before, silent).await?;
        *silent = census.silent.keys().cloned().collect();
        if self.directory.replica().version() >= format::V13 {
            for command in notes::forgotten(&*before, &census.reports)? {
                self.propose(command).await?;
            }
        }
        // After each change, the next pass sees the result.
        if roster.has_changed || census.has_changed {
            return Ok(false);
        }
        if read::is_on_hold(&*before)? {
            let unheard = unheard(&before, &census, roster)?;
            if self.rebuild(&before, &mut census, unheard.is_empty()).await? {
                return Ok(false);
            }
            census.conflicts.extend(notes::conflicts(&*before, &census.reports)?);
            // A silent host may have a cell that nobody knows. `--finish` accepts that.
            let hosts = if fleet.recovery == Recovery::Done { Vec::new() } else { hosts };
            if !unheard.is_empty() || !hosts.is_empty() {
                return self.hold(&fleet, unheard, hosts, census.conflicts).await;
            }
            if let Some(wait) = self.last_wait(&fleet, &before).await? {
                let is_published = self.hold(&fleet, BTreeMap::new(), vec![wait.into()], census.conflicts).await?;
                // Jobs run only once the directory is published. It stays on hold.
                if !is_published {
                    self.step(RecoveryStep::Trust { last_claim: census.last_claim }).await?;
                }
                return Ok(is_published);
            }
            let commands = notes::reapply(&self.directory.view().await?, &census.reports)?;
            for command in commands {
                self.propose(command).await?;
            }
        } else if self.is_on_hold()? {
            // Another node has begun a recovery meanwhile.
            return Ok(false);
        } else if self.has_gone_back(&before, &census).await? {
            return self.doubt().await.map(|()| false);
        }
        self.end(&before, census).await.map(|()| true)
    }

    /// Why the directory stays on hold although every cell has been heard.
    async fn last_wait(&self, fleet: &Fleet, before: &View) -> Result<Option<&'static str>, RecoveryError> {
        // This pass may have imported the revocation. Backups, moves and settings must not follow the token's changes.
        if read::is_review_pending(&self.directory.view().await?)? {
            return Ok(Some("an operator must review the changes of a revoked token"));
        }

        Ok(self.awaits_backups(fleet, before)?.then_some(
            "the leader is reading the backup target; if `bulkhead health` reports that it cannot, make the target \
             readable, or set a new one with `bulkhead backup target`",
        ))
    }

    /// Until the backup target was read, another account could claim a bucket name that only a lost cell's backup has.
    fn awaits_backups(&self, fleet: &Fleet, view: &View) -> Result<bool, RecoveryError> {
        let may_lack_names = fleet.recovery == Recovery::Done || !read::written_off_cells(view)?.is_empty();
        let has_read = self.trust.has_read_backups() && self.directory.replica().is_leader();
        Ok(may_lack_names && !has_read && read::hold(view)?.is_some())
    }

    async fn has_gone_back(&self, before: &Arc<View>, census: &Census) -> Result<bool, RecoveryError> {
        let before = Arc::clone(before);
        let after = self.directory.view().await?;
        let reports = Arc::clone(&census.reports);
        let check =
            move || Ok(behind::is_behind(&*before, &after, &reports)? || notes::have_later_target(&after, &reports)?);
        // The recovery that follows needs this format.
        Ok(self.directory.replica().version() >= format::V12 && self.directory.long_read(check).await?)
    }

    /// Takes over the cells' tombstones and copies, and the cells that they know of. Returns whether anything was changed.
    async fn rebuild(
        &self,
        before: &Arc<View>,
        census: &mut Census,
        are_all_heard: bool,
    ) -> Result<bool, RecoveryError> {
        self.take_tombstones(census).await?;
        for cell in notes::cells(&census.reports) {
            census.has_changed |= self.expect(&cell, Vec::new()).await?;
        }
        if census.has_changed {
            return Ok(true);
        }
        let view = Arc::clone(before);
        let reports = Arc::clone(&census.reports);
        let keep_until = self.env.clock.wall().plus(self.keep);
        let plan = self.directory.long_read(move || residence::plan(&*view, &reports, keep_until)).await?;
        census.conflicts.extend(plan.conflicts);
        let mut has_changed = !plan.commands.is_empty();
        for cell in &plan.unknown_cells {
            has_changed |= self.expect(cell, Vec::new()).await?;
        }
        for command in plan.commands {
            self.propose(command).await?;
        }
        if has_changed || !are_all_heard {
            return Ok(has_changed);
        }
        for (cell, account, epoch) in &plan.fenced {
            let Some(link) = self.cells.link(cell, *account).await? else { continue };
            // Skip the epoch that was reserved for the target, as a cancelled move does.
            let resumed = link.order(Order::Resume { epoch: Epoch(epoch.0 + 2) }, Terms::default()).await;
            resumed.map_err(|why| RecoveryError::Waits(format!("cannot resume serving account {account}: {why}")))?;
            has_changed = true;
        }
        Ok(has_changed)
    }

    /// Records what the recovery waits for.
    async fn hold(
        &self,
        fleet: &Fleet,
        unheard: BTreeMap<CellId, String>,
        other_waits: Vec<String>,
        conflicts: Vec<String>,
    ) -> Result<bool, RecoveryError> {
        let cells = unheard.keys().cloned().collect();
        let known = read::hold(&self.directory.view().await?)?;
        // Nodes may reach different cells, so only the leader updates the list.
        if known.is_none_or(|known| known.unheard != cells && self.directory.replica().is_leader()) {
            self.propose(DisasterCommand::Hold(HoldCommand::AwaitCells { unheard: cells })).await?;
        }
        self.trust.hold(unheard, other_waits, conflicts);
        Ok(fleet.recovery == Recovery::Done)
    }

    /// Ends the comparison, and the recovery if `before` was on hold.
    async fn end(&self, before: &View, census: Census) -> Result<(), RecoveryError> {
        let Census { last_claim, mut conflicts, silent, .. } = census;
        if read::is_on_hold(before)? || last_claim > read::meta(before)?.last_claim {
            self.step(RecoveryStep::Trust { last_claim }).await?;
        }
        if read::is_on_hold(before)? && read::hold(&self.directory.view().await?)?.is_some() {
            self.propose(DisasterCommand::Hold(HoldCommand::LiftHold)).await?;
        }
        conflicts.truncate(CONFLICTS_MAX);
        for conflict in &conflicts {
            tracing::error!(conflict, "the directory conflicts with a cell; see `bulkhead control-plane recovery`");
        }
        self.trust.set_silent(silent.into_keys().collect());
        self.trust.end(conflicts);
        Ok(())
    }

    /// A host that has not reported may have a cell that the directory lacks.
    fn silent_hosts(&self) -> Result<Vec<String>, RecoveryError> {
        let hosts = self.provisioner.hosts().map(|hosts| hosts.seen(&self.directory.local_view())).transpose()?;
        let silent = hosts.into_iter().flatten().filter(|host| host.report.is_none());
        Ok(silent.map(|host| format!("host {} is not reporting; start its agent", host.name)).collect())
    }

    pub(super) async fn step(&self, step: RecoveryStep) -> Result<(), DirectoryError> {
        self.directory.propose(Command::Recover(step)).await.map(drop)
    }

    pub(super) async fn propose(&self, command: impl Into<Proposal>) -> Result<(), RecoveryError> {
        let command = command.into();
        if !self.directory.reads(command.version).await {
            let why = "a control plane node runs a build that is too old for this recovery; upgrade it";
            return Err(RecoveryError::Waits(why.into()));
        }
        Ok(self.directory.propose(command).await.map(drop)?)
    }

    /// The identity of the fleet, which is made if there is none. `None` while some node cannot read it.
    async fn fleet(&self) -> Result<Option<Fleet>, RecoveryError> {
        let known = read::fleet(&self.directory.view().await?)?;
        let mode = BootstrapMode::of(&self.data)?;
        match (known, mode) {
            (Some(fleet), Some(BootstrapMode::Copy)) if matches!(fleet.recovery, Recovery::Importing { .. }) => {
                self.import().await?;
            }
            (Some(fleet), mode) => {
                // The addresses of `--node` are needed until their cells have answered.
                let is_needed = matches!(mode, Some(BootstrapMode::Cells { .. })) && self.is_on_hold()?;
                if mode.is_some() && !is_needed {
                    BootstrapMode::done(&self.data)?;
                }
                return Ok(Some(fleet));
            }
            (None, _) if !self.directory.reads(format::V7).await => return Ok(None),
            (None, None | Some(BootstrapMode::NewFleet)) => {
                self.keep_undo_logs().await?;
                self.step(RecoveryStep::Found { fleet: FleetId(self.env.rng.u128()) }).await?;
            }
            (None, Some(BootstrapMode::Join)) => {
                return Err(RecoveryError::Waits(
                    "waiting for the first control plane node to initialise the directory".into(),
                ));
            }
            (None, Some(BootstrapMode::Copy)) => self.import().await?,
            (None, Some(BootstrapMode::Cells { nodes })) => {
                let fleet = self.fleet_of_cells(&nodes).await?;
                self.step(RecoveryStep::Begin { fleet, copy: None }).await?;
            }
        }
        Ok(read::fleet(&self.directory.view().await?)?)
    }

    /// Enables undo logs in a new fleet. A fleet that already has cells predates fleet ids, and is left unchanged.
    async fn keep_undo_logs(&self) -> Result<(), RecoveryError> {
        let view = self.directory.view().await?;
        if read::cells(&view)?.is_empty() && settings::read::setting(&view, UNDO_DAYS.name)?.is_none() {
            let setting = UNDO_DAYS.name.into();
            let to = Some(SettingValue::everyone(Value::Number(NEW_UNDO_DAYS)));
            let change = SetSetting { setting, target: Target::Fleet, to, expected: None, bake_seconds: 0 };
            self.directory.propose(Command::SetSetting(change)).await?;
        }
        Ok(())
    }

    /// Imports the snapshot into the directory.
    async fn import(&self) -> Result<(), RecoveryError> {
        let file = bootstrap::copy(&self.data);
        let copy = DirectorySnapshot::open(&file)?;
        let fleet = copy.header.fleet;
        self.step(RecoveryStep::Begin { fleet, copy: Some(copy.digest.clone()) }).await?;
        for rows in copy.batches(IMPORT_BYTES)? {
            self.step(RecoveryStep::Import { rows: rows? }).await?;
        }
        self.step(RecoveryStep::FinishImport).await?;
        tracing::info!(%fleet, rows = copy.rows, "imported the snapshot into the directory");
        Ok(())
    }

    /// The fleet that all cells belong to.
    async fn fleet_of_cells(&self, named: &[CellAt]) -> Result<FleetId, RecoveryError> {
        let started = self.provisioner.nodes.known_nodes().map_err(|error| RecoveryError::Waits(error.to_string()))?;
        let found = found::find(&started, &self.cells, &[named.to_vec(), self.trust.named()].concat()).await;
        if found.is_empty() {
            return Err(RecoveryError::Waits(
                "no cell is reachable; start the cells' nodes, or specify their addresses with `--node CELL=ADDRESS`"
                    .into(),
            ));
        }
        let fleets: BTreeSet<FleetId> = found.iter().filter_map(|cell| cell.status.fleet).collect();
        match fleets.into_iter().collect::<Vec<_>>().as_slice() {
            // The cells predate fleet ids.
            [] => Ok(FleetId(self.env.rng.u128())),
            [one] => Ok(*one),
            several => {
                let several: Vec<_> = several.iter().map(ToString::to_string).collect();
                Err(RecoveryError::Waits(format!("the cells belong to different fleets: {}", several.join(", "))))
            }
        }
    }

    pub(super) fn is_on_hold(&self) -> Result<bool, RecoveryError> {
        Ok(read::is_on_hold(&self.directory.local_view())?)
    }

    /// Records that the directory is behind the cells, so that no node relies on it until it has been recovered.
    pub(super) async fn doubt(&self) -> Result<(), RecoveryError> {
        if !self.is_on_hold()? {
            tracing::warn!(
                "the directory is behind the cells; starting a recovery, during which no accounts or buckets can be created"
            );
            self.step(RecoveryStep::Doubt).await?;
        }
        Ok(())
    }
}

/// The cells that keep the directory on hold, each with what the operator can do.
fn unheard(view: &View, census: &Census, roster: Roster) -> Result<BTreeMap<CellId, String>, RecoveryError> {
    let mut unheard = BTreeMap::new();
    for (id, cell) in read::cells(view)? {
        let why = match census.silent.get(&id) {
            Some(why) => why.as_str(),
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
            "cell {id} does not answer ({why}): {remedy}. If the cell is lost, run `bulkhead cell write-off {id}`"
        );
        unheard.insert(id, text);
    }
    unheard.extend(roster.incomplete);
    Ok(unheard)
}

#[cfg(test)]
mod tests;
