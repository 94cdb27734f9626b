//! Gives the fleet its identity, fills an empty directory, and compares it with the cells when a node starts.
//!
//! Every node does this for itself and begins to serve changes once it has ended. All steps may be repeated, on several nodes at once.

use super::{
    Beginning, BeginningError, Standing,
    beginning::{self, CellAt},
    compare::{self, Differences, Held},
    copy::{CopyError, DirectoryCopy},
    found::{self, FoundCell},
};
use crate::{
    cells::{CellError, Cells},
    certification::Certifier,
    domain::cell,
    limits::{ADOPTED_ACCOUNTS, ADOPTED_BUCKETS, COMPARE_PAUSE, IMPORT_BYTES, NEW_UNDO_DAYS, RECONCILE_INTERVAL},
    provision::Provisioner,
    store::{
        Directory, DirectoryError,
        command::{Command, RecoveryStep, SetSetting},
        format, read,
        record::{
            Cell,
            fleet::{Fleet, Recovery},
        },
    },
};
use bulkhead_model::{
    CellId, ClaimId, FleetId,
    api::control_plane::{CellState, Target},
    holdings::HoldingsSum,
    settings::{SettingValue, UNDO_DAYS, Value},
};
use bulkhead_service::Env;
use futures::future::join_all;
use http::StatusCode;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

/// Why a step failed. It is repeated.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error(transparent)]
    Store(#[from] bulkhead_replica::StoreError),
    #[error(transparent)]
    Copy(#[from] CopyError),
    #[error(transparent)]
    Beginning(#[from] BeginningError),
    /// What has to happen first.
    #[error("{0}")]
    Waits(String),
}

/// The comparison with one cell.
enum Compared {
    Agrees,
    Differs,
    Silent(String),
}

/// See the module.
#[derive(Clone)]
pub struct Keeper {
    pub directory: Directory,
    pub cells: Cells,
    pub provisioner: Provisioner,
    pub certifier: Certifier,
    pub standing: Standing,
    /// The data directory of this node.
    pub data: PathBuf,
    pub env: Env,
}

impl Keeper {
    /// Runs until every cell was compared once.
    pub async fn run(self) {
        let stopping = self.env.tasks.stopping();
        let mut silent = BTreeSet::new();
        loop {
            let pause = match stopping.run_until_cancelled(self.pass(&mut silent)).await {
                None => return,
                Some(Ok(true)) if silent.is_empty() && self.has_identity() => return,
                Some(Ok(true)) => COMPARE_PAUSE,
                Some(Ok(false)) => RECONCILE_INTERVAL,
                Some(Err(error)) => {
                    self.standing.wait(vec![error.to_string()]);
                    tracing::warn!(%error, "the directory is not confirmed yet");
                    RECONCILE_INTERVAL * 2
                }
            };
            if stopping.run_until_cancelled(tokio::time::sleep(pause)).await.is_none() {
                return;
            }
        }
    }

    /// A group gets its identity only once all of its nodes run a build that knows it.
    fn has_identity(&self) -> bool {
        matches!(read::fleet(&self.directory.local_view()), Ok(Some(_)))
    }

    /// One pass. Returns whether the directory may be relied on; `silent` are the cells that could not be compared yet.
    ///
    /// # Errors
    /// What has to happen first.
    pub async fn pass(&self, silent: &mut BTreeSet<CellId>) -> Result<bool, RecoveryError> {
        let Some(fleet) = self.fleet().await? else {
            // Another node of the control plane runs a build that knows no identity.
            self.standing.end(Vec::new());
            return Ok(true);
        };
        if let Recovery::Importing { copy } = &fleet.recovery {
            return Err(RecoveryError::Waits(format!("the copy {copy} is being read")));
        }
        let mut waits = self.silent_hosts()?;
        let (mut conflicts, mut changed) = (Vec::new(), self.adopt_cells(fleet.id).await?);
        let (outcomes, last_claim) = self.compare(silent, &mut conflicts).await?;
        silent.clear();
        for (cell, outcome) in outcomes {
            match outcome {
                Compared::Agrees => {}
                Compared::Differs => changed = true,
                Compared::Silent(why) => {
                    waits.push(format!("cell {cell} does not answer ({why}): start its nodes"));
                    silent.insert(cell);
                }
            }
        }
        if changed {
            // The next pass sees the result.
            return Ok(false);
        }
        let view = self.directory.view().await?;
        let is_recovering = read::fleet(&view)?.is_some_and(|fleet| fleet.recovery != Recovery::Done);
        if is_recovering && !waits.is_empty() {
            waits.push("`bulkhead control-plane recovery --finish` goes on without them".into());
            self.standing.wait(waits);
            return Ok(false);
        }
        let meta = read::meta(&view)?;
        drop(view);
        if is_recovering || last_claim > meta.last_claim {
            self.step(RecoveryStep::Trust { last_claim }).await?;
        }
        for conflict in &conflicts {
            tracing::error!(conflict, "two claim the same, which somebody has to settle");
        }
        self.standing.end(conflicts);
        Ok(true)
    }

    /// A host that has not reported may have a cell that the directory lacks.
    fn silent_hosts(&self) -> Result<Vec<String>, RecoveryError> {
        let hosts = self.provisioner.hosts().map(|hosts| hosts.seen(&self.directory.local_view())).transpose()?;
        let silent = hosts.into_iter().flatten().filter(|host| host.report.is_none());
        Ok(silent.map(|host| format!("host {} does not report: start its agent", host.name)).collect())
    }

    async fn step(&self, step: RecoveryStep) -> Result<(), DirectoryError> {
        self.directory.propose(Command::Recover(step)).await.map(drop)
    }

    /// The identity of the fleet, which is made if there is none. `None` while some node cannot read it.
    async fn fleet(&self) -> Result<Option<Fleet>, RecoveryError> {
        let known = read::fleet(&self.directory.view().await?)?;
        let beginning = Beginning::of(&self.data)?;
        match (known, beginning) {
            (Some(fleet), Some(Beginning::Copy)) if matches!(fleet.recovery, Recovery::Importing { .. }) => {
                self.import().await?;
            }
            (Some(fleet), beginning) => {
                if let Some(Beginning::Cells { nodes }) = &beginning {
                    self.adopt(fleet.id, nodes).await?;
                }
                if beginning.is_some() {
                    Beginning::done(&self.data)?;
                }
                return Ok(Some(fleet));
            }
            (None, _) if !self.directory.reads(format::V7).await => return Ok(None),
            (None, None | Some(Beginning::NewFleet)) => {
                self.keep_undo_logs().await?;
                self.step(RecoveryStep::Found { fleet: FleetId(self.env.rng.u128()) }).await?;
            }
            (None, Some(Beginning::Join)) => {
                return Err(RecoveryError::Waits("the first node of the control plane begins the directory".into()));
            }
            (None, Some(Beginning::Copy)) => self.import().await?,
            (None, Some(Beginning::Cells { nodes })) => {
                let fleet = self.fleet_of_cells(&nodes).await?;
                self.step(RecoveryStep::Begin { fleet, copy: None }).await?;
                // Their addresses are known only here, so they stay stated until the cells are recorded.
                self.adopt(fleet, &nodes).await?;
            }
        }
        Ok(read::fleet(&self.directory.view().await?)?)
    }

    /// Switches undo logs on, unless the fleet has cells already: it is then from before identities.
    async fn keep_undo_logs(&self) -> Result<(), RecoveryError> {
        let view = self.directory.view().await?;
        if read::cells(&view)?.is_empty() && read::setting(&view, UNDO_DAYS.name)?.is_none() {
            let (setting, to) = (UNDO_DAYS.name.into(), Some(SettingValue::everyone(Value::Number(NEW_UNDO_DAYS))));
            let change = SetSetting { setting, target: Target::Fleet, to, expected: None, bake_seconds: 0 };
            self.directory.propose(Command::SetSetting(change)).await?;
        }
        Ok(())
    }

    /// Reads the copy into the directory.
    async fn import(&self) -> Result<(), RecoveryError> {
        let file = beginning::copy(&self.data);
        let copy = DirectoryCopy::open(&file)?;
        let fleet = copy.header.fleet;
        self.step(RecoveryStep::Begin { fleet, copy: Some(copy.digest.clone()) }).await?;
        for rows in copy.batches(IMPORT_BYTES)? {
            self.step(RecoveryStep::Import { rows: rows? }).await?;
        }
        self.step(RecoveryStep::FinishImport).await?;
        tracing::info!(%fleet, rows = copy.rows, "the copy was read into the directory");
        Ok(())
    }

    /// The fleet that all cells belong to.
    async fn fleet_of_cells(&self, named: &[CellAt]) -> Result<FleetId, RecoveryError> {
        let found = found::find(&self.provisioner, &self.cells, named).await;
        if found.is_empty() {
            return Err(RecoveryError::Waits(
                "no node of any cell answers: start them, or name their addresses with `--node CELL=ADDRESS`".into(),
            ));
        }
        let fleets: BTreeSet<FleetId> = found.iter().filter_map(|cell| cell.status.fleet).collect();
        match fleets.into_iter().collect::<Vec<_>>().as_slice() {
            // The cells are older than fleets' identities.
            [] => Ok(FleetId(self.env.rng.u128())),
            [one] => Ok(*one),
            several => {
                let several: Vec<_> = several.iter().map(ToString::to_string).collect();
                Err(RecoveryError::Waits(format!("the cells belong to different fleets: {}", several.join(", "))))
            }
        }
    }

    /// Records cells that the directory lacks. Returns whether there were any.
    async fn adopt_cells(&self, fleet: FleetId) -> Result<bool, RecoveryError> {
        self.adopt(fleet, &[]).await
    }

    async fn adopt(&self, fleet: FleetId, named: &[CellAt]) -> Result<bool, RecoveryError> {
        let known: BTreeMap<CellId, Cell> = read::cells(&self.directory.view().await?)?.into_iter().collect();
        let is_recovering = self.is_recovering()?;
        let mut adopted = false;
        for found in found::find(&self.provisioner, &self.cells, named).await {
            let lacks = match known.get(&found.cell) {
                None => true,
                // A copy may be older than the end of the stamping.
                Some(cell) => {
                    is_recovering && !cell::is_routed(&cell.state) && cell::may_be_dismantled(&cell.state, true)
                }
            };
            if !lacks || found.status.fleet.is_some_and(|own| own != fleet) {
                continue;
            }
            if !found.missing().is_empty() {
                let missing: Vec<_> = found.missing().iter().map(ToString::to_string).collect();
                let (cell, nodes) = (&found.cell, missing.join(", "));
                let why =
                    format!("cell {cell} is not in the directory, and its nodes {nodes} do not answer: start them");
                return Err(RecoveryError::Waits(why));
            }
            self.doubt().await?;
            self.adopt_cell(&found).await?;
            adopted = true;
        }
        Ok(adopted)
    }

    async fn adopt_cell(&self, found: &FoundCell) -> Result<(), RecoveryError> {
        let id = &found.cell;
        let record = found.adopted(&self.provisioner, &self.certifier, self.env.clock.wall());
        let record = record.map_err(RecoveryError::Waits)?;
        self.step(RecoveryStep::AdoptCell(record)).await?;
        tracing::warn!(cell = %id, "the directory lacked this cell, and has it now");
        let view = self.directory.view().await?;
        let Some(cell) = read::cell(&view, id)?.filter(|cell| cell.unvouched(self.env.clock.wall()).is_some()) else {
            return Ok(());
        };
        let document = self.provisioner.certifications.latest(id).unwrap_or_default();
        let blueprint = self.provisioner.blueprints.with_hash(id, &cell.blueprint_hash);
        let (Some(document), Some(blueprint)) = (document, blueprint) else { return Ok(()) };
        let build = &found.status.build;
        let judged = self.certifier.judge(&view, id, &cell, &blueprint.certification, document.as_bytes(), build)?;
        drop(view);
        match judged {
            Ok(admitted) => {
                let certified = admitted.certified;
                self.directory.propose(Command::CertifyCell { cell: id.clone(), certified, document }).await?;
            }
            Err(error) => tracing::warn!(cell = %id, %error, "the cell's certificate does not open it to new accounts"),
        }
        Ok(())
    }

    fn is_recovering(&self) -> Result<bool, RecoveryError> {
        let fleet = read::fleet(&self.directory.local_view())?;
        Ok(fleet.is_some_and(|fleet| fleet.recovery != Recovery::Done))
    }

    /// Records that the directory lacks something that cells hold: older data was put back. From now on no node relies on it.
    async fn doubt(&self) -> Result<(), RecoveryError> {
        if !self.is_recovering()? {
            tracing::warn!("the directory lacks what cells hold: nothing is given away until it has taken that over");
            self.step(RecoveryStep::Doubt).await?;
        }
        Ok(())
    }

    /// Compares the directory with its cells, and takes over what it lacks. After the first comparison, only the cells in `only` are left.
    async fn compare(
        &self,
        only: &BTreeSet<CellId>,
        conflicts: &mut Vec<String>,
    ) -> Result<(Vec<(CellId, Compared)>, ClaimId), RecoveryError> {
        let before = self.directory.view().await?;
        let all = !self.standing.is_compared() || self.is_recovering()?;
        let has_tenants = |cell: &Cell| cell::is_routed(&cell.state) || cell.state == CellState::Draining;
        let is_due = |id: &CellId, cell: &Cell| has_tenants(cell) && (all || only.contains(id));
        let cells = read::cells(&before)?.into_iter().filter(|(id, cell)| is_due(id, cell)).map(|(id, _)| id);
        let asked = join_all(cells.map(|id| async { (self.cells.holdings(&id).await, id) })).await;
        let own = compare::sums(&self.directory.view().await?)?;
        let (mut outcomes, mut differing, mut last_claim) = (Vec::new(), BTreeSet::new(), ClaimId(0));
        for (answer, id) in asked {
            match answer {
                Ok(held) => {
                    last_claim = last_claim.max(held.last_claim);
                    if held.agrees(own.get(&id).unwrap_or(&HoldingsSum::of_nothing())) {
                        outcomes.push((id, Compared::Agrees));
                    } else {
                        differing.insert(id);
                    }
                }
                Err(error) => outcomes.push((id, silent(&error, self.is_recovering()?))),
            }
        }
        // All cells first: an account that one lacks may have moved to another.
        let mut all = BTreeMap::new();
        for id in differing {
            match self.held(&id).await {
                Ok(held) => drop(all.insert(id, held)),
                Err(error) => outcomes.push((id, Compared::Silent(error.to_string()))),
            }
        }
        let recorded = compare::recorded(&before, &all)?;
        for ((id, held), recorded) in all.into_iter().zip(recorded.into_values()) {
            let after = self.directory.view().await?;
            let found = compare::differences(&id, &held, &recorded, &before, &after)?;
            drop(after);
            let outcome = if self.settle(&id, found, conflicts).await? { Compared::Differs } else { Compared::Agrees };
            outcomes.push((id, outcome));
        }
        Ok((outcomes, last_claim))
    }

    async fn held(&self, cell: &CellId) -> Result<Held, CellError> {
        Ok(Held { accounts: self.cells.held_accounts(cell).await?, buckets: self.cells.held_buckets(cell).await? })
    }

    /// Takes over what one cell holds. Returns whether anything was to be done.
    async fn settle(
        &self,
        cell: &CellId,
        found: Differences,
        conflicts: &mut Vec<String>,
    ) -> Result<bool, RecoveryError> {
        let (lacks, is_recovering) = (found.lacks_any(), self.is_recovering()?);
        let Differences { accounts, buckets, gone, conflicts: these } = found;
        conflicts.extend(these);
        if !lacks && (gone.is_empty() || !is_recovering) {
            return Ok(false);
        }
        self.doubt().await?;
        let counts = (accounts.len(), buckets.len(), gone.accounts.len(), gone.keys.len(), gone.buckets.len());
        tracing::warn!(%cell, ?counts, "the directory takes over accounts and buckets, and drops accounts, keys and buckets");
        // First what is gone: its names and addresses may belong to others now.
        for buckets in gone.buckets.chunks(ADOPTED_BUCKETS) {
            self.step(RecoveryStep::DropBuckets { buckets: buckets.to_vec() }).await?;
        }
        for keys in gone.keys.chunks(ADOPTED_BUCKETS) {
            self.step(RecoveryStep::DropAccounts { keys: keys.to_vec(), accounts: Vec::new() }).await?;
        }
        for accounts in gone.accounts.chunks(ADOPTED_ACCOUNTS) {
            self.step(RecoveryStep::DropAccounts { keys: Vec::new(), accounts: accounts.to_vec() }).await?;
        }
        for accounts in accounts.chunks(ADOPTED_ACCOUNTS) {
            self.step(RecoveryStep::AdoptAccounts { cell: cell.clone(), accounts: accounts.to_vec() }).await?;
        }
        for buckets in buckets.chunks(ADOPTED_BUCKETS) {
            self.step(RecoveryStep::AdoptBuckets { buckets: buckets.to_vec() }).await?;
        }
        Ok(true)
    }
}

/// A cell of an older build cannot list what it holds. That matters only while the directory is recovered.
fn silent(error: &CellError, is_recovering: bool) -> Compared {
    match error {
        CellError::Refused { status: StatusCode::NOT_FOUND, .. } if !is_recovering => Compared::Agrees,
        CellError::Refused { status: StatusCode::NOT_FOUND, .. } => {
            Compared::Silent("it runs a build that cannot list what it holds: upgrade its nodes".into())
        }
        error => Compared::Silent(error.to_string()),
    }
}

#[cfg(test)]
#[path = "keeper_tests.rs"]
mod tests;
