//! Closes a cell to new accounts at a soft limit or without a valid certificate, opens it again, and stamps the next cell before the fleet runs out of
//! room.

#[cfg(test)]
mod tests;

use super::{
    plan::headroom::{attempts, by_region, count, figures, is_stuck},
    rules::{
        headroom::{self, CellHeadroom, Need},
        regions::{self, Region},
    },
};
use crate::{
    certification::Certifier,
    context::{Context, config::HeadroomConfig, controller::Controller, watch::Watch},
    directory::{
        Directory, DirectoryError,
        command::Command,
        format, read,
        record::{Cell, Vouched, rollout::Proofs},
        rules::cell,
    },
    limits::{CERTIFICATE_VERIFIED_FOR, USAGE_INTERVAL, rollouts::UNPROVEN_GRACE},
    provision::Provisioner,
    rollouts::command::RolloutCommand,
};
use bulkhead_api::{CellState, ClosedBy};
use bulkhead_model::{CellId, Timestamp};
use bulkhead_replica::{Reader, StoreError};
use bulkhead_service::{env::Clock, jobs::Job};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// The controller of headroom.
#[derive(Clone)]
pub struct Headroom {
    pub directory: Directory,
    pub provisioner: Provisioner,
    pub certifier: Certifier,
    pub watch: Watch,
    pub config: HeadroomConfig,
    pub clock: Clock,
    verified: Arc<Mutex<Verified>>,
}

/// The cells whose certificates were found valid, each with its record and build at that time. Verifying every signature in
/// every pass would keep the leader of a large fleet busy.
#[derive(Default)]
struct Verified {
    until: Timestamp,
    proofs: Proofs,
    cells: BTreeMap<CellId, (Cell, Option<String>)>,
}

impl Job for Headroom {
    const NAME: &'static str = "headroom";
    type Error = DirectoryError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        self.pass().await.map(|()| USAGE_INTERVAL)
    }
}

impl Controller for Headroom {
    const IS_WOKEN: bool = false;
}

/// Keeps the gauges of headroom current. Runs on every node, with the labels that it last set.
pub struct MeasureHeadroom(pub Headroom, pub BTreeSet<(String, String)>);

impl Job for MeasureHeadroom {
    const NAME: &'static str = "headroom gauges";
    type Error = StoreError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        self.0.measure(&mut self.1).map(|()| USAGE_INTERVAL)
    }
}

impl Headroom {
    pub fn new(cx: &Context) -> Self {
        let Context { directory, provisioner, certifier, watch, headroom, env, .. } = cx.clone();
        Self { directory, provisioner, certifier, watch, config: headroom, clock: env.clock, verified: Arc::default() }
    }

    /// Sets the gauges, on every node of the control plane: they would end with a leader's term otherwise. `known` has the regions and blueprints of the last
    /// call; one that is gone has no headroom any more, not even 0.
    pub fn measure(&self, known: &mut BTreeSet<(String, String)>) -> Result<(), StoreError> {
        let view = self.directory.local_view();
        let mut now = BTreeSet::new();
        let set = |(region, blueprint): &(String, String), percent| {
            let labels = [("region", region.clone()), ("blueprint", blueprint.clone())];
            metrics::gauge!("bulkhead_control_plane_headroom_percent", &labels).set(percent);
        };
        for region in self.by_region(&view, &read::cells(&view)?)? {
            for (blueprint, percent) in region.blueprints() {
                let labels = (region.name.clone(), blueprint.to_owned());
                set(&labels, percent as f64);
                now.insert(labels);
            }
        }
        known.difference(&now).for_each(|gone| set(gone, f64::NAN));
        *known = now;
        Ok(())
    }

    fn by_region(&self, view: &dyn Reader, cells: &[(CellId, Cell)]) -> Result<Vec<Region>, StoreError> {
        by_region(view, cells, &self.watch, self.clock.wall(), self.provisioner.region(), &self.config.blueprint)
    }

    /// Checks every cell once, and stamps another if needed.
    pub async fn pass(&self) -> Result<(), DirectoryError> {
        let cells = read::cells(&self.directory.view().await?)?;
        self.keep_proofs(&cells).await?;
        self.expire_verified()?;
        for (id, cell) in &cells {
            tokio::task::coop::consume_budget().await;
            let step = self.follow(id, cell)?;
            let next = step.as_ref().map_or(&cell.state, |(to, _)| to);
            // Before the change of state: a cell does not open on an expired certificate.
            if !matches!(next, CellState::Closed { by: ClosedBy::Certificate { .. } })
                && let Some(command) = self.renewal(id, cell)?
            {
                tracing::info!(cell = %id, "extending the certificate, because a cell with tenants cannot be certified again");
                if let Err(error) = self.directory.propose(command).await {
                    tracing::warn!(cell = %id, %error, "failed to record the certificate extension");
                }
            }
            if let Some((to, note)) = step {
                tracing::warn!(cell = %id, ?to, note, "opening or closing the cell to new accounts");
                let command = Command::AdvanceCell { cell: id.clone(), seen: cell.since, to, note };
                if let Err(error) = self.directory.propose(command).await {
                    tracing::warn!(cell = %id, %error, "failed to record the cell's new state");
                }
            }
        }
        self.stamp_next().await
    }

    /// Records what certificates prove about their builds, however they came into the directory.
    async fn keep_proofs(&self, cells: &[(CellId, Cell)]) -> Result<(), DirectoryError> {
        let has_proofs = self.directory.replica().version() >= format::V10;
        let mut proofs = read::proofs(&self.directory.local_view())?;
        for proof in cells.iter().filter(|_| has_proofs).filter_map(|(id, cell)| cell.proof(id)) {
            if proofs.lack(&proof) {
                self.directory.propose(RolloutCommand::ProveBuild(proof)).await?;
                proofs = read::proofs(&self.directory.local_view())?;
            }
        }
        Ok(())
    }

    /// The new state of a cell and the reason; `None` when it stays. An invalid certificate takes precedence over a soft limit.
    fn follow(&self, id: &CellId, cell: &Cell) -> Result<Option<(CellState, String)>, DirectoryError> {
        if !cell::is_routed(&cell.state) {
            return Ok(None);
        }
        let seen = self.watch.of(id);
        // A cell opens only on known figures: one observation gives no rates yet.
        let is_known = seen.as_ref().is_some_and(|seen| seen.again && seen.whole && seen.build.is_ok());
        if matches!(cell.state, CellState::Closed { .. }) && !is_known {
            return Ok(None);
        }
        // While a cell is upgraded node by node, its build is not checked; it is once all nodes run the same.
        let build = seen.filter(|seen| seen.whole).and_then(|seen| seen.build.ok());
        let unvouched = self.unvouched(id, cell, build)?;
        Ok(match (&cell.state, unvouched) {
            (CellState::Closed { by: ClosedBy::Operator | ClosedBy::Certificate { .. } }, Some(_)) => None,
            (_, Some(why)) => {
                Some((CellState::Closed { by: ClosedBy::Certificate { why: why.clone() } }, format!("closed: {why}")))
            }
            (CellState::Closed { by: ClosedBy::Certificate { .. } }, None) => {
                Some((CellState::Active, "open: its certificate is valid".into()))
            }
            (state, None) => {
                let to = headroom::follow(state, &cell.load(self.watch.figures(id, cell)));
                to.map(|to| {
                    let note = match &to {
                        CellState::Closed { by } => format!("closed: {by}"),
                        _ => "open: its usage is well below its soft limits again".into(),
                    };
                    (to, note)
                })
            }
        })
    }

    fn expire_verified(&self) -> Result<(), StoreError> {
        let proofs = read::proofs(&self.directory.local_view())?;
        let now = self.clock.wall();
        let mut verified = self.verified.lock();
        if verified.proofs != proofs || now >= verified.until {
            *verified = Verified { until: now.plus(CERTIFICATE_VERIFIED_FOR), proofs, cells: BTreeMap::new() };
        }
        Ok(())
    }

    /// Like [`Certifier::unvouched`], but does not repeat a recent successful check.
    fn unvouched(&self, id: &CellId, cell: &Cell, build: Option<String>) -> Result<Option<String>, StoreError> {
        let mut verified = self.verified.lock();
        let lasts = matches!(&cell.vouched, Vouched::By(certified) if certified.expires > verified.until);
        if lasts && verified.cells.get(id).is_some_and(|known| known.0 == *cell && known.1 == build) {
            return Ok(None);
        }
        let why = self.certifier.unvouched(&self.directory.local_view(), id, cell, build.as_deref())?;
        if why.is_none() {
            verified.cells.insert(id.clone(), (cell.clone(), build));
        }
        Ok(why)
    }

    /// Extends the certificate of a cell with tenants before it expires.
    fn renewal(&self, id: &CellId, cell: &Cell) -> Result<Option<Command>, DirectoryError> {
        let view = self.directory.local_view();
        let Some(command) = self.certifier.renewal(&view, id, cell)? else { return Ok(None) };
        let is_valid = cell::is_routed(&cell.state) && self.certifier.unvouched(&view, id, cell, None)?.is_none();
        Ok(is_valid.then_some(command))
    }

    /// Stamps the next cell if a region is short of headroom.
    async fn stamp_next(&self) -> Result<(), DirectoryError> {
        let HeadroomConfig { floor_percent, cells_max, blueprint } = &self.config;
        if *floor_percent == 0 {
            return Ok(());
        }
        let view = self.directory.view().await?;
        let cells = read::cells(&view)?;
        if self.awaits_proof(&view, &cells)? {
            return Ok(());
        }
        let all = self.by_region(&view, &cells)?;
        for (region, need) in regions::needs(&all, blueprint, *floor_percent, count(&cells) < *cells_max) {
            match need {
                Need::Nothing | Need::Wait => {}
                Need::Retry => match self.retry(&view, &cells, &region.name)? {
                    Some(cell) => {
                        tracing::info!(%cell, region = region.name, "headroom is low; retrying the failed cell");
                        self.directory.propose(Command::ResumeCell { cell }).await?;
                    }
                    None => is_stuck(region),
                },
                Need::Return | Need::Blocked | Need::AtMost => is_stuck(region),
                Need::Stamp => {
                    if let Some(command) = self.next_cell(&view, &cells, region) {
                        self.directory.propose(command).await?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Whether a cell is closed for its build, and a rollout may open it soon. Another cell would only make the fleet larger.
    fn awaits_proof(&self, view: &dyn Reader, cells: &[(CellId, Cell)]) -> Result<bool, StoreError> {
        let is_rolling = read::rollout(view)?.is_some_and(|rollout| rollout.is_under_way());
        Ok(cells.iter().any(|(id, cell)| {
            let runs = self.watch.of(id).and_then(|seen| seen.build.ok());
            let has_other_build = runs.zip(cell.proof(id)).is_some_and(|(runs, own)| runs != own.build);
            let is_closed = matches!(cell.state, CellState::Closed { by: ClosedBy::Certificate { .. } });
            is_closed && has_other_build && (is_rolling || self.clock.wall() < cell.since.plus(UNPROVEN_GRACE))
        }))
    }

    /// The request for the next cell, in this region; `None` without a valid blueprint.
    fn next_cell(&self, view: &dyn Reader, cells: &[(CellId, Cell)], region: &Region) -> Option<Command> {
        let name = next_name(cells);
        let blueprints = &self.provisioner.blueprints;
        let wanted = &self.config.blueprint;
        let known = blueprints.in_use(wanted, view, cells);
        let found = known.and_then(|known| known.map_or_else(|| blueprints.feasible(wanted), Ok));
        let blueprint = match found {
            Ok(blueprint) => blueprint,
            Err(error) => {
                tracing::error!(%error, "headroom is low, but the next cell cannot be stamped");
                return None;
            }
        };
        if blueprint.has_newer_keys() && self.directory.replica().version() < format::V12 {
            tracing::warn!("headroom is low, but the blueprint cannot be stamped until the control plane is upgraded");
            return None;
        }
        let (_, percent) = region.decisive(wanted);
        let floor = self.config.floor_percent;
        let region = region.name.clone();
        tracing::info!(cell = %name, region, percent, floor, "headroom is low; stamping the next cell");
        Some(Command::RequestCell {
            cell: name,
            blueprint_hash: blueprint.hash(),
            capacity: figures(&blueprint.capacity),
            blueprint: blueprint.name,
            region,
        })
    }

    /// A failed cell of a region that is due for another attempt.
    fn retry(&self, view: &dyn Reader, cells: &[(CellId, Cell)], region: &str) -> Result<Option<CellId>, StoreError> {
        let is_failed = |cell: &Cell| matches!(cell.state, CellState::Failed { .. });
        let is_there = |cell: &Cell| cell.region(self.provisioner.region()) == region;
        for (id, cell) in cells.iter().filter(|(_, cell)| is_failed(cell) && is_there(cell)) {
            let attempts = attempts(view, id, cell)?;
            let due = cell.since.plus(headroom::retry_pause(attempts));
            if headroom::failed(attempts) == CellHeadroom::Failed && due <= self.clock.wall() {
                return Ok(Some(id.clone()));
            }
        }
        Ok(None)
    }
}

/// The name of the next cell: `c` and the highest number in use plus one.
pub fn next_name(cells: &[(CellId, Cell)]) -> CellId {
    let numbers = cells.iter().filter_map(|(id, _)| id.as_str().strip_prefix('c')?.parse::<u32>().ok());
    let next = numbers.max().unwrap_or(0).saturating_add(1);
    format!("c{next}").parse().expect("a letter and digits are a label")
}
