//! Maintains headroom, the free capacity of a region's cells. Closes a cell to new accounts when it reaches a soft
//! limit or has no valid certificate, reopens it later, and stamps (creates) another cell before the fleet runs out of
//! capacity.

#[cfg(test)]
mod tests;

use super::{
    plan::headroom::{
        NO_BLUEPRINT, blueprint_to_stamp, count_cells_towards_limit, count_stamp_attempts, declared_capacity,
        headroom_by_region, record_blocked_stamp_metric,
    },
    rules::{
        headroom::{self, CellHeadroom, StampDecision},
        regions::{self, RegionHeadroom},
    },
};
use crate::{
    certification::CertificateVerifier,
    context::{Context, cell_monitor::CellMonitor, config::HeadroomConfig, controller::Controller},
    directory::{
        Directory, DirectoryError,
        command::Command,
        read,
        record::{Cell, CertificateStatus, rollout::BuildProofs},
        rules::cell,
    },
    limits::{CELL_OBSERVATION_INTERVAL, CERTIFICATE_VERIFICATION_TTL, rollouts::UNPROVEN_BUILD_GRACE},
    provision::Provisioner,
    rollouts::command::RolloutCommand,
};
use bulkhead_api::{CellState, ClosedBy};
use bulkhead_model::{CellId, Timestamp};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_service::{env::Clock, jobs::Job};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// The controller that maintains headroom.
#[derive(Clone)]
pub struct HeadroomController {
    pub directory: Directory,
    pub provisioner: Provisioner,
    pub certificate_verifier: CertificateVerifier,
    pub cell_monitor: CellMonitor,
    pub config: HeadroomConfig,
    pub clock: Clock,
    certificate_cache: Arc<Mutex<VerifiedCertificates>>,
}

/// A cache of the cells whose certificates were found valid, each with its record and build at that time. Without it,
/// verifying the signature of every certificate in every check would keep the leader of a large fleet busy.
#[derive(Default)]
struct VerifiedCertificates {
    expires_at: Timestamp,
    proven_builds: BuildProofs,
    cells: BTreeMap<CellId, (Cell, Option<String>)>,
}

impl Job for HeadroomController {
    const NAME: &'static str = "headroom";
    type Error = DirectoryError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        self.check_cells().await.map(|()| CELL_OBSERVATION_INTERVAL)
    }
}

impl Controller for HeadroomController {
    const WAKES_ON_CHANGE: bool = false;
}

/// The job that updates the headroom gauges. It runs on every control plane node. The second field holds the (region,
/// blueprint) labels of the gauges that it set last time.
pub struct HeadroomGaugeJob(pub HeadroomController, pub BTreeSet<(String, String)>);

impl Job for HeadroomGaugeJob {
    const NAME: &'static str = "headroom gauges";
    type Error = StoreError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        self.0.update_gauges(&mut self.1).map(|()| CELL_OBSERVATION_INTERVAL)
    }
}

impl HeadroomController {
    pub fn new(cx: &Context) -> Self {
        let Context { directory, provisioner, certificate_verifier, cell_monitor, headroom_config, env, .. } =
            cx.clone();
        Self {
            directory,
            provisioner,
            certificate_verifier,
            cell_monitor,
            config: headroom_config,
            clock: env.clock,
            certificate_cache: Arc::default(),
        }
    }

    /// Sets the headroom gauges. Every control plane node does this, so that the gauges do not disappear when the
    /// leader changes. `previous_labels` has the (region, blueprint) pairs of the last call. The gauge of a pair that
    /// no longer exists is set to NaN, because 0 would mean that its cells are full.
    pub fn update_gauges(&self, previous_labels: &mut BTreeSet<(String, String)>) -> Result<(), StoreError> {
        let view = self.directory.local_view();
        let mut current_labels = BTreeSet::new();
        let set_gauge = |(region, blueprint): &(String, String), percent| {
            let labels = [("region", region.clone()), ("blueprint", blueprint.clone())];
            metrics::gauge!("bulkhead_control_plane_headroom_percent", &labels).set(percent);
        };

        for region in self.region_headrooms(&view, &read::cells(&view)?)? {
            for (blueprint, percent) in region.headroom_by_blueprint() {
                let labels = (region.name.clone(), blueprint.to_owned());
                set_gauge(&labels, percent as f64);
                current_labels.insert(labels);
            }
        }

        previous_labels.difference(&current_labels).for_each(|removed_labels| set_gauge(removed_labels, f64::NAN));
        *previous_labels = current_labels;
        Ok(())
    }

    fn region_headrooms(
        &self,
        view: &dyn StateReader,
        cells: &[(CellId, Cell)],
    ) -> Result<Vec<RegionHeadroom>, StoreError> {
        headroom_by_region(
            view,
            cells,
            &self.cell_monitor,
            self.clock.wall_time(),
            self.provisioner.default_region(),
            blueprint_to_stamp(&self.provisioner, &self.config, cells).unwrap_or(NO_BLUEPRINT),
        )
    }

    /// Checks every cell once, and stamps another if needed.
    pub async fn check_cells(&self) -> Result<(), DirectoryError> {
        let cells = read::cells(&self.directory.linearizable_view().await?)?;
        self.record_proven_builds(&cells).await?;
        self.clear_certificate_cache_if_stale()?;
        for (id, cell) in &cells {
            tokio::task::coop::consume_budget().await;
            let transition = self.next_state(id, cell)?;
            let target_state = transition.as_ref().map_or(&cell.state, |(to, _)| to);

            // Renew the certificate before changing the state, so that a cell does not open with an expired
            // certificate.
            if !matches!(target_state, CellState::Closed { by: ClosedBy::Certificate { .. } })
                && let Some(command) = self.renewal_command(id, cell)?
            {
                tracing::info!(cell = %id, "extending the certificate, because a cell with tenants cannot be certified \
                    again");
                if let Err(error) = self.directory.propose(command).await {
                    tracing::warn!(cell = %id, %error, "failed to record the certificate extension");
                }
            }

            if let Some((to, note)) = transition {
                tracing::warn!(cell = %id, ?to, note, "opening or closing the cell to new accounts");
                let command = Command::AdvanceCellState {
                    cell: id.clone(),
                    expected_state_entered_at: cell.state_entered_at,
                    to,
                    progress_message: note,
                };
                if let Err(error) = self.directory.propose(command).await {
                    tracing::warn!(cell = %id, %error, "failed to record the cell's new state");
                }
            }
        }

        self.stamp_cell_if_needed().await
    }

    /// Records a build as proven if a cell has a certificate for that build, regardless of which command stored the
    /// certificate.
    async fn record_proven_builds(&self, cells: &[(CellId, Cell)]) -> Result<(), DirectoryError> {
        let mut proofs = read::proven_builds(&self.directory.local_view())?;
        for proof in cells.iter().filter_map(|(id, cell)| cell.build_proof(id)) {
            if proofs.is_new_or_adds_certificate(&proof) {
                self.directory.propose(RolloutCommand::RecordBuildProof(proof)).await?;
                proofs = read::proven_builds(&self.directory.local_view())?;
            }
        }

        Ok(())
    }

    /// Returns the new state of a cell and the reason, or `None` if the state does not change. An invalid certificate
    /// takes precedence over a soft limit. A standalone cell has neither.
    fn next_state(&self, id: &CellId, cell: &Cell) -> Result<Option<(CellState, String)>, DirectoryError> {
        if !cell::is_routed(&cell.state) || cell.is_standalone() {
            return Ok(None);
        }

        let observation = self.cell_monitor.recent_observation(id);
        // Reopen a cell only when its usage is known. This takes two observations, because request rates are computed
        // from their difference.
        let is_usage_known = observation.as_ref().is_some_and(|observation| {
            observation.has_previous_observation && observation.all_responded && observation.build.is_ok()
        });
        if matches!(cell.state, CellState::Closed { .. }) && !is_usage_known {
            return Ok(None);
        }

        // Check the certificate against the running build only if all nodes run the same one. They differ while the
        // cell is being upgraded node by node.
        let build =
            observation.filter(|observation| observation.all_responded).and_then(|observation| observation.build.ok());
        let invalid_certificate_reason = self.invalid_certificate_reason(id, cell, build)?;

        Ok(match (&cell.state, invalid_certificate_reason) {
            (CellState::Closed { by: ClosedBy::Operator | ClosedBy::Certificate { .. } }, Some(_)) => None,
            (_, Some(reason)) => Some((
                CellState::Closed { by: ClosedBy::Certificate { reason: reason.clone() } },
                format!("closed: {reason}"),
            )),
            (CellState::Closed { by: ClosedBy::Certificate { .. } }, None) => {
                Some((CellState::Active, "open: its certificate is valid".into()))
            }
            (state, None) => {
                let to = headroom::next_state(state, &cell.capacity_usage(self.cell_monitor.used_capacity(id, cell)));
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

    fn clear_certificate_cache_if_stale(&self) -> Result<(), StoreError> {
        let proofs = read::proven_builds(&self.directory.local_view())?;
        let now = self.clock.wall_time();
        let mut cache = self.certificate_cache.lock();
        if cache.proven_builds != proofs || now >= cache.expires_at {
            *cache = VerifiedCertificates {
                expires_at: now.plus(CERTIFICATE_VERIFICATION_TTL),
                proven_builds: proofs,
                cells: BTreeMap::new(),
            };
        }

        Ok(())
    }

    /// Like [`CertificateVerifier::invalid_certificate_reason`], but does not repeat a recent successful check.
    fn invalid_certificate_reason(
        &self,
        id: &CellId,
        cell: &Cell,
        build: Option<String>,
    ) -> Result<Option<String>, StoreError> {
        let mut cache = self.certificate_cache.lock();
        let certificate_outlives_cache = matches!(&cell.certificate, CertificateStatus::Certified(certificate_summary) if certificate_summary.expires_at > cache.expires_at);
        if certificate_outlives_cache
            && cache.cells.get(id).is_some_and(|cached| cached.0 == *cell && cached.1 == build)
        {
            return Ok(None);
        }

        let reason = self.certificate_verifier.invalid_certificate_reason(
            &self.directory.local_view(),
            id,
            cell,
            build.as_deref(),
        )?;
        if reason.is_none() {
            cache.cells.insert(id.clone(), (cell.clone(), build));
        }
        Ok(reason)
    }

    /// Returns the command that extends the certificate of a cell with tenants before it expires.
    fn renewal_command(&self, id: &CellId, cell: &Cell) -> Result<Option<Command>, DirectoryError> {
        let view = self.directory.local_view();
        let Some(command) = self.certificate_verifier.renewal_command(&view, id, cell)? else { return Ok(None) };
        let is_valid = cell::is_routed(&cell.state)
            && self.certificate_verifier.invalid_certificate_reason(&view, id, cell, None)?.is_none();
        Ok(is_valid.then_some(command))
    }

    /// Stamps the next cell if a region is short of headroom.
    async fn stamp_cell_if_needed(&self) -> Result<(), DirectoryError> {
        let HeadroomConfig { floor_percent, cells_max, .. } = &self.config;
        if *floor_percent == 0 {
            return Ok(());
        }

        let view = self.directory.linearizable_view().await?;
        let cells = read::cells(&view)?;
        if self.may_rollout_reopen_cell(&view, &cells)? {
            return Ok(());
        }

        let all_regions = self.region_headrooms(&view, &cells)?;
        for (region, stamp_decision) in regions::stamp_decisions(
            &all_regions,
            blueprint_to_stamp(&self.provisioner, &self.config, &cells).unwrap_or(NO_BLUEPRINT),
            *floor_percent,
            count_cells_towards_limit(&cells) < *cells_max,
        ) {
            match stamp_decision {
                StampDecision::HeadroomSufficient | StampDecision::WaitForStamp => {}
                StampDecision::RetryFailedCell => match self.cell_to_retry(&view, &cells, &region.name)? {
                    Some(cell) => {
                        tracing::info!(%cell, region = region.name, "headroom is low; retrying the failed cell");
                        self.directory.propose(Command::ResumeCell { cell }).await?;
                    }
                    None => record_blocked_stamp_metric(region),
                },
                StampDecision::WaitForDownCell | StampDecision::TooManyFailedCells | StampDecision::AtCellLimit => {
                    record_blocked_stamp_metric(region)
                }
                StampDecision::Stamp => {
                    if let Some(command) = self.request_next_cell_command(&view, &cells, region) {
                        self.directory.propose(command).await?;
                    }
                }
            }
        }

        Ok(())
    }

    /// Returns whether a cell is closed because it runs a build that its certificate does not cover, and may soon
    /// reopen because a rollout is running or could still be started. Stamping another cell would then enlarge the
    /// fleet unnecessarily.
    fn may_rollout_reopen_cell(&self, view: &dyn StateReader, cells: &[(CellId, Cell)]) -> Result<bool, StoreError> {
        let is_rollout_running = read::last_rollout(view)?.is_some_and(|rollout| rollout.is_in_progress());
        Ok(cells.iter().any(|(id, cell)| {
            let running_build = self.cell_monitor.recent_observation(id).and_then(|observation| observation.build.ok());
            let runs_uncertified_build = running_build
                .zip(cell.build_proof(id))
                .is_some_and(|(running_build, proof)| running_build != proof.build);
            let is_closed = matches!(cell.state, CellState::Closed { by: ClosedBy::Certificate { .. } });
            is_closed
                && runs_uncertified_build
                && (is_rollout_running || self.clock.wall_time() < cell.state_entered_at.plus(UNPROVEN_BUILD_GRACE))
        }))
    }

    /// Returns the command that requests the next cell in this region, or `None` if there is no valid blueprint.
    fn request_next_cell_command(
        &self,
        view: &dyn StateReader,
        cells: &[(CellId, Cell)],
        region: &RegionHeadroom,
    ) -> Option<Command> {
        let name = next_cell_name(cells);
        let blueprints = &self.provisioner.blueprints;
        let Some(blueprint_name) = blueprint_to_stamp(&self.provisioner, &self.config, cells) else {
            tracing::warn!("headroom is low, but there is no blueprint to stamp; set headroom.blueprint");
            return None;
        };

        let result = blueprints.find_in_use(blueprint_name, view, cells).and_then(|existing_blueprint| {
            existing_blueprint.map_or_else(|| blueprints.load_feasible(blueprint_name), Ok)
        });

        let blueprint = match result {
            Ok(blueprint) => blueprint,
            Err(error) => {
                tracing::error!(%error, "headroom is low, but the next cell cannot be stamped");
                return None;
            }
        };

        let (_, percent) = region.blueprint_for_stamp_decision(blueprint_name);
        let floor = self.config.floor_percent;
        let region = region.name.clone();
        tracing::info!(cell = %name, region, percent, floor, "headroom is low; stamping the next cell");
        Some(Command::RequestCell {
            cell: name,
            blueprint_hash: blueprint.hash(),
            capacity: declared_capacity(&blueprint.capacity),
            blueprint: blueprint.name,
            region,
        })
    }

    /// Returns a cell of the region whose stamping has failed and is due to be retried.
    fn cell_to_retry(
        &self,
        view: &dyn StateReader,
        cells: &[(CellId, Cell)],
        region: &str,
    ) -> Result<Option<CellId>, StoreError> {
        let is_failed = |cell: &Cell| matches!(cell.state, CellState::Failed { .. });
        let is_in_region = |cell: &Cell| cell.region_or(self.provisioner.default_region()) == region;
        for (id, cell) in cells.iter().filter(|(_, cell)| is_failed(cell) && is_in_region(cell)) {
            let attempts = count_stamp_attempts(view, id, cell)?;
            let retry_at = cell.state_entered_at.plus(headroom::retry_backoff(attempts));
            if headroom::headroom_after_failed_stamps(attempts) == CellHeadroom::StampFailed
                && retry_at <= self.clock.wall_time()
                && !read::placement::is_temporary_cell(view, id)?
            {
                return Ok(Some(id.clone()));
            }
        }

        Ok(None)
    }
}

/// Returns the name of the next cell: `c` followed by a number that is one higher than the highest in use.
pub fn next_cell_name(cells: &[(CellId, Cell)]) -> CellId {
    let numbers = cells.iter().filter_map(|(id, _)| id.as_str().strip_prefix('c')?.parse::<u32>().ok());
    let next = numbers.max().unwrap_or(0).saturating_add(1);
    format!("c{next}").parse().expect("a letter and digits are a label")
}
