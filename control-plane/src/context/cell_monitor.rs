//! The latest observations of every cell: usage, request rate, build and health. They are kept in memory only, and each
//! control plane node makes its own.

use super::{
    observation::{CellHealth, NodeObservation, common_build, failures_if_above_threshold},
    outage::{self, NodeReport},
};
use crate::{
    cell_client::{CellAdminClient, CellError, summary::CellReport},
    directory::{record::Cell, rules::cell},
    limits::{
        CELL_OBSERVATION_AGE_MAX, CELL_REPORT_AGE_MAX, CELL_STARTUP_TIMEOUT, DOWN_CELL_RECHECK_TIMEOUT, POLL_INTERVAL,
        PROLONGED_OUTAGE_AFTER, READY_OBSERVATION_AGE_MAX, REQUEST_RATE_INTERVAL_MIN, REQUEST_RATE_WINDOW,
    },
};
use bulkhead_model::{
    CellId, NodeId,
    api::{
        cell::{MemberRole, NodeLoad, NodeStatus, StorageAmount},
        control_plane::ResourceAmounts,
    },
};
use bulkhead_service::env::Clock;
use futures::future::join_all;
use parking_lot::Mutex;
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::time::Instant;

/// One observation of a cell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CellObservation {
    pub observed_at: Instant,
    pub usage: ResourceAmounts,
    /// The storage that accounts have reserved but not used. `None` if the cell does not report it.
    reserved_unused: Option<StorageAmount>,
    /// The build that the responding nodes run, or as an error the list of their builds if they differ.
    pub build: Result<String, String>,
    /// Whether all nodes responded.
    pub all_responded: bool,
    /// Number of ready nodes.
    pub ready_node_count: u64,
    roles: Vec<MemberRole>,
    /// Whether there was a recent earlier observation, from which the request rate can be calculated.
    pub has_previous_observation: bool,
    /// The number of failed requests and of all requests since the previous observation. `None` if too few requests
    /// failed for the cell to count as failing.
    failed_and_total_requests: Option<(u64, u64)>,
    counters: HashMap<NodeId, RequestCounters>,
    /// The average request rate over the last few minutes, so that a short peak does not divert new accounts to other
    /// cells. `None` until there are two observations that are far enough apart.
    average_rate: Option<AverageRate>,
}

/// The request counters of a node since its process started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct RequestCounters {
    /// The number of times that admission control has let a request proceed. A large request is admitted in several
    /// stages, and each stage counts as one admission.
    admitted: u64,
    /// The number of requests that received a response.
    responded: u64,
    failed: u64,
}

impl From<&NodeLoad> for RequestCounters {
    fn from(load: &NodeLoad) -> Self {
        Self { admitted: load.admitted, responded: load.completed, failed: load.failed }
    }
}

/// Request rate of a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct AverageRate {
    /// Admissions per thousand seconds.
    admissions_per_1000_seconds: u64,
    /// The time that the average covers.
    window: Duration,
}

/// The outage of a cell: none of its nodes serves requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outage {
    since: Instant,
    /// A description of why each node is not serving.
    pub reason: String,
    /// The first node that does not respond.
    pub unreachable_node: Option<NodeId>,
    /// The outage has lasted longer than a restart takes.
    pub is_prolonged: bool,
}

/// The observations of all cells, shared between the jobs that poll the cells and account placement. Cheap to clone.
#[derive(Debug, Clone)]
pub struct CellMonitor {
    clock: Clock,
    /// The time at which this process started observing.
    started_at: Instant,
    observations: Arc<Mutex<HashMap<CellId, CellObservation>>>,
    outages: Arc<Mutex<HashMap<CellId, Outage>>>,
    /// The time of the last query that found each cell serving.
    last_serving_at: Arc<Mutex<HashMap<CellId, Instant>>>,
    reports: Arc<Mutex<HashMap<CellId, Arc<CellReport>>>>,
}

impl CellMonitor {
    pub fn new(clock: Clock) -> Self {
        let started_at = clock.now();
        Self {
            clock,
            started_at,
            observations: Arc::default(),
            outages: Arc::default(),
            last_serving_at: Arc::default(),
            reports: Arc::default(),
        }
    }

    /// Forgets the cells that are no longer observed.
    pub fn retain(&self, is_observed: impl Fn(&CellId) -> bool) {
        self.observations.lock().retain(|cell, _| is_observed(cell));
        self.outages.lock().retain(|cell, _| is_observed(cell));
        self.last_serving_at.lock().retain(|cell, _| is_observed(cell));
        self.reports.lock().retain(|cell, _| is_observed(cell));
    }

    /// The state of a cell's nodes, or `None` if the cell has not been observed recently.
    pub fn recent_report(&self, cell: &CellId) -> Option<Arc<CellReport>> {
        self.reports
            .lock()
            .get(cell)
            .filter(|report| self.clock.now() < report.polled_at + CELL_REPORT_AGE_MAX)
            .cloned()
    }

    /// Stores a report unless a newer one is already stored.
    pub fn store_report(&self, cell: &CellId, report: CellReport) {
        let mut reports = self.reports.lock();
        if reports.get(cell).is_none_or(|existing| existing.polled_at <= report.polled_at) {
            reports.insert(cell.clone(), Arc::new(report));
        }
    }

    /// The latest observation of a cell, unless it is too old.
    pub fn recent_observation(&self, cell: &CellId) -> Option<CellObservation> {
        let now = self.clock.now();
        self.observations
            .lock()
            .get(cell)
            .filter(|observation| now.saturating_duration_since(observation.observed_at) < CELL_OBSERVATION_AGE_MAX)
            .cloned()
    }

    /// Returns the health of a cell. A cell without an observation counts as unreachable only once this process has
    /// been running for [`CELL_OBSERVATION_AGE_MAX`]. Until then its health is unknown.
    pub fn health(&self, cell: &CellId) -> CellHealth {
        let now = self.clock.now();
        match self.recent_observation(cell) {
            Some(observation)
                if now.saturating_duration_since(observation.observed_at) <= READY_OBSERVATION_AGE_MAX =>
            {
                match observation.failed_and_total_requests {
                    Some((failed, total)) => CellHealth::Failing { failed, total },
                    None => CellHealth::ReadyNodes(observation.ready_node_count),
                }
            }
            None if !self.has_just_started() => CellHealth::Unreachable,
            Some(_) | None => CellHealth::Unknown,
        }
    }

    /// Whether this process has been running for less than [`CELL_OBSERVATION_AGE_MAX`], so that cells which started
    /// with it may not answer yet.
    pub fn has_just_started(&self) -> bool {
        self.clock.now().saturating_duration_since(self.started_at) < CELL_OBSERVATION_AGE_MAX
    }

    /// Returns the used capacity of a cell: the data that its accounts hold, plus the storage that they have reserved
    /// but not used, as last observed. The observation is used however old it is, because an unreachable cell is not
    /// empty.
    ///
    /// The directory may have newer reservations. They may overlap with the observed usage, so the result is the larger
    /// of the observed value and the directory's total of reservations, and not their sum.
    pub fn used_capacity(&self, id: &CellId, cell: &Cell) -> ResourceAmounts {
        let observations = self.observations.lock();
        let Some(CellObservation { usage: cell_usage, reserved_unused, .. }) = observations.get(id) else {
            return ResourceAmounts::default();
        };
        let unused = reserved_unused.unwrap_or_default();
        let reserved = &cell.reserved;

        // Cap the unused amount at the total of all reservations. If an account's settings in the cell have no
        // reservation, the cell counts its quota as reserved, and reports too much.
        let used_amount =
            |reserved: u64, stored: u64, unused: u64| reserved.max(stored.saturating_add(unused.min(reserved)));
        ResourceAmounts {
            bytes: used_amount(reserved.bytes, cell_usage.bytes, unused.bytes),
            objects: used_amount(reserved.objects, cell_usage.objects, unused.objects),
            ..*cell_usage
        }
    }

    /// Returns a cell's usage at the last observation, however old that is.
    pub fn last_usage(&self, cell: &CellId) -> Option<ResourceAmounts> {
        self.observations.lock().get(cell).map(|observation| observation.usage)
    }

    /// Returns the slot of each of a cell's nodes and whether it is a voter, as last observed, however long ago.
    pub fn member_roles(&self, cell: &CellId) -> Vec<MemberRole> {
        self.observations.lock().get(cell).map(|observation| observation.roles.clone()).unwrap_or_default()
    }

    /// The cell's outage, if there was one at the last observation.
    pub fn outage(&self, cell: &CellId) -> Option<Outage> {
        let outage = self.outages.lock().get(cell).cloned()?;
        let is_prolonged = self.clock.now().saturating_duration_since(outage.since) >= PROLONGED_OUTAGE_AFTER;
        Some(Outage { is_prolonged, ..outage })
    }

    /// Returns how long the cell's outage has lasted, if there is one.
    pub fn outage_duration(&self, cell: &CellId) -> Option<Duration> {
        Some(self.clock.now().saturating_duration_since(self.outages.lock().get(cell)?.since))
    }

    /// Queries the selected cells again if they were down at the last observation, so that an operator's command does
    /// not act on an outage that has ended.
    pub async fn recheck_down_cells(
        &self,
        cell_admin: &CellAdminClient,
        records: &[(CellId, Cell)],
        is_selected: impl Fn(&CellId) -> bool,
    ) {
        let mut checks = Vec::new();
        for (id, cell) in records {
            if is_selected(id) && cell::is_routed(&cell.state) {
                checks.push(self.recheck_outage(cell_admin, id, cell));
            }
        }
        join_all(checks).await;
    }

    /// Clears a cell's outage if a node is serving. A cell with a majority of running voters is probably starting, so
    /// this waits up to [`CELL_STARTUP_TIMEOUT`] for it.
    async fn recheck_outage(&self, cell_admin: &CellAdminClient, id: &CellId, cell: &Cell) {
        let deadline = self.clock.now() + CELL_STARTUP_TIMEOUT;
        while self.outage(id).is_some() {
            let queried_at = self.clock.now();
            let nodes = join_all(cell.nodes.iter().map(|node| async move {
                let response =
                    tokio::time::timeout(DOWN_CELL_RECHECK_TIMEOUT, cell_admin.node_status(id, node.admin)).await;
                (node.node, response.as_ref().map_or(NodeReport::Unreachable, to_node_report))
            }))
            .await;

            if outage::outage_reason(id, &nodes).is_none() {
                self.update_outage(id, &nodes, queried_at);
                return;
            }

            let roles = self.member_roles(id);
            let voters = nodes.iter().filter(|(node, _)| roles.iter().all(|role| role.node != *node || role.is_voter));
            let running_voters =
                voters.clone().filter(|(_, report)| matches!(report, NodeReport::WaitingFor(_))).count();
            if 2 * running_voters <= voters.count() || self.clock.now() >= deadline {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn update_outage(&self, id: &CellId, nodes: &[(NodeId, NodeReport)], queried_at: Instant) {
        let mut outages = self.outages.lock();
        let mut last_serving_at = self.last_serving_at.lock();
        // The result of a slow query must not overwrite that of a query that started later.
        if last_serving_at.get(id).is_some_and(|serving_at| *serving_at > queried_at) {
            return;
        }

        let Some(reason) = outage::outage_reason(id, nodes) else {
            last_serving_at.insert(id.clone(), queried_at);
            if outages.remove(id).is_some() {
                tracing::info!(cell = %id, "the cell is serving requests again");
            }
            return;
        };

        let since = outages.get(id).map(|existing| existing.since);
        if since.is_none() {
            tracing::warn!(cell = %id, why = reason, "the cell is not serving requests");
        }

        let since = since.unwrap_or_else(|| self.clock.now());
        let unreachable_node = outage::unreachable_nodes(nodes).next();
        outages.insert(id.clone(), Outage { since, reason, unreachable_node, is_prolonged: false });
    }

    /// Queries all nodes of a cell directly, and stores the observation.
    pub async fn observe(&self, cell_admin: &CellAdminClient, id: &CellId, cell: &Cell) {
        let queried_at = self.clock.now();
        // Query all nodes concurrently, so that nodes that hang time out together.
        let responses = join_all(cell.nodes.iter().map(|node| cell_admin.node_status(id, node.admin)));
        let (responses, load) = tokio::join!(responses, cell_admin.load_report(id, &cell.nodes));
        let responses: Vec<_> = cell.nodes.iter().map(|node| node.node).zip(&responses).collect();
        let loads = load.iter().flat_map(|load| &load.nodes);
        let counters = loads.filter_map(|entry| Some((entry.node, entry.load.as_ref()?.into()))).collect();
        self.record_observation(id, &responses, counters, queried_at, Duration::ZERO);
    }

    /// Updates the usage and the outage of a cell from a report.
    pub fn record_report(&self, id: &CellId, report: &CellReport) {
        let responses: Vec<_> = report.nodes.iter().map(|entry| (entry.node, &entry.status)).collect();
        let counters =
            report.nodes.iter().filter_map(|entry| Some((entry.node, entry.load.as_ref()?.into()))).collect();
        // At startup, the health check and the job that polls the cells may report almost simultaneously. Require a
        // minimum interval, so that the first report is not used to calculate a request rate.
        self.record_observation(id, &responses, counters, report.polled_at, REQUEST_RATE_INTERVAL_MIN);
    }

    fn record_observation(
        &self,
        id: &CellId,
        responses: &[(NodeId, &Result<NodeStatus, CellError>)],
        counters: HashMap<NodeId, RequestCounters>,
        queried_at: Instant,
        rate_interval_min: Duration,
    ) {
        // If the admin token could not be loaded, no node was queried, so the errors do not indicate an outage.
        if !responses
            .iter()
            .any(|(_, response)| matches!(response, Err(CellError::AdminToken(_) | CellError::Directory(_))))
        {
            let node_reports = responses.iter().map(|(node, response)| (*node, to_node_report(response)));
            self.update_outage(id, &node_reports.collect::<Vec<_>>(), queried_at);
        }

        let statuses: Vec<&NodeStatus> = responses.iter().filter_map(|(_, response)| response.as_ref().ok()).collect();
        if statuses.is_empty() {
            return;
        }

        let previous = self.recent_observation(id);
        let now = self.clock.now();
        let average = previous.as_ref().and_then(|previous| update_average_rate(previous, &counters, now));
        let failures = previous.as_ref().and_then(|previous| {
            let increase = |count| total_increase(&previous.counters, &counters, count);
            failures_if_above_threshold(increase(|counters| counters.failed), increase(|counters| counters.responded))
        });

        let requests_per_second = average.map_or(0, |average| average.admissions_per_1000_seconds / 1_000);
        // The node with the highest applied index has the most recent usage.
        let latest_status = statuses.iter().max_by_key(|status| status.applied_index);
        let (usage, roles) = latest_status.map(|status| (status.usage, status.roles.clone())).unwrap_or_default();
        let bytes = usage.occupied_bytes().saturating_add(usage.replication_overhead.unwrap_or(0));
        let cell_usage =
            ResourceAmounts { accounts: usage.accounts, bytes, objects: usage.objects, requests: requests_per_second };
        let node_observations: Vec<NodeObservation> =
            statuses.iter().map(|status| NodeObservation::Ready { build: status.build.clone() }).collect();
        let ready_nodes = statuses.iter().filter(|status| status.ready).count() as u64;
        let build = common_build(&node_observations);
        let all_responded = statuses.len() == responses.len();
        let has_previous_observation = previous.is_some_and(|previous| {
            previous.has_previous_observation || now >= previous.observed_at + rate_interval_min
        });
        let reserved_unused = usage.reserved_unused;

        let observation = CellObservation {
            observed_at: now,
            usage: cell_usage,
            reserved_unused,
            build,
            all_responded,
            ready_node_count: ready_nodes,
            roles,
            has_previous_observation,
            failed_and_total_requests: failures,
            counters,
            average_rate: average,
        };

        self.observations.lock().insert(id.clone(), observation);
    }
}

fn to_node_report(response: &Result<NodeStatus, CellError>) -> NodeReport {
    match response {
        Ok(status) if status.is_serving => NodeReport::Serving,
        Ok(status) => NodeReport::WaitingFor(status.readiness_blockers.clone()),
        Err(CellError::TlsRejected { reason, .. }) => NodeReport::TlsRejected(reason.clone()),
        Err(
            CellError::Unreachable { .. }
            | CellError::OutcomeUnknown { .. }
            | CellError::Rejected { .. }
            | CellError::Directory(_)
            | CellError::AdminToken(_),
        ) => NodeReport::Unreachable,
    }
}

/// Returns the moving average of the admission rate over about [`REQUEST_RATE_WINDOW`], or over the observed time while
/// that is shorter. Observations in quick succession do not change the average, because their interval is too short to
/// give a meaningful rate.
fn update_average_rate(
    previous: &CellObservation,
    counters: &HashMap<NodeId, RequestCounters>,
    now: Instant,
) -> Option<AverageRate> {
    let elapsed = now.saturating_duration_since(previous.observed_at);
    if elapsed < REQUEST_RATE_INTERVAL_MIN {
        return previous.average_rate;
    }

    let latest_rate = admission_rate(previous, counters, now);
    let previous_average = previous
        .average_rate
        .unwrap_or(AverageRate { admissions_per_1000_seconds: latest_rate, window: Duration::ZERO });
    let window = (previous_average.window + elapsed).min(REQUEST_RATE_WINDOW);
    let window_millis = window.as_millis();
    let elapsed = elapsed.min(window).as_millis();
    let sum = u128::from(previous_average.admissions_per_1000_seconds) * (window_millis - elapsed)
        + u128::from(latest_rate) * elapsed;
    Some(AverageRate { admissions_per_1000_seconds: u64::try_from(sum / window_millis).unwrap_or(u64::MAX), window })
}

/// Returns the sum of the increases in the nodes' counters. A restarted node counts from 0. A node without an earlier
/// observation is skipped, because its counter covers its whole uptime.
fn total_increase(
    previous: &HashMap<NodeId, RequestCounters>,
    current: &HashMap<NodeId, RequestCounters>,
    counter_of: fn(&RequestCounters) -> u64,
) -> u64 {
    let increases = current.iter().filter_map(|(node, current)| {
        let previous_count = counter_of(previous.get(node)?);
        let current = counter_of(current);
        Some(if previous_count <= current { current - previous_count } else { current })
    });
    increases.sum()
}

/// Admissions per thousand seconds since the last observation.
fn admission_rate(previous: &CellObservation, counters: &HashMap<NodeId, RequestCounters>, now: Instant) -> u64 {
    let milliseconds = now.saturating_duration_since(previous.observed_at).as_millis().max(1);
    let admissions = total_increase(&previous.counters, counters, |counters| counters.admitted);
    u64::try_from(u128::from(admissions) * 1_000_000 / milliseconds).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::CELL_OBSERVATION_INTERVAL;

    fn observation_at(observed_at: Instant, average: Option<AverageRate>) -> CellObservation {
        let cell_usage = ResourceAmounts::default();
        let build = Ok(String::new());
        let counters = admission_counters(100, 1_000);
        let all_responded = true;
        let has_previous_observation = true;

        CellObservation {
            observed_at,
            usage: cell_usage,
            reserved_unused: None,
            build,
            all_responded,
            ready_node_count: 2,
            roles: Vec::new(),
            has_previous_observation,
            failed_and_total_requests: None,
            counters,
            average_rate: average,
        }
    }

    fn admission_counters(first: u64, second: u64) -> HashMap<NodeId, RequestCounters> {
        let counters = |admitted| RequestCounters { admitted, responded: 0, failed: 0 };
        HashMap::from([(NodeId(1), counters(first)), (NodeId(2), counters(second))])
    }

    #[test]
    fn stale_observation_does_not_record_outage() {
        let monitor = CellMonitor::new(Clock::system());
        let cell = "c1".parse().expect("a valid name");
        for (second, report, is_down) in
            [(1, NodeReport::Serving, false), (0, NodeReport::Unreachable, false), (2, NodeReport::Unreachable, true)]
        {
            monitor.update_outage(&cell, &[(NodeId(1), report)], monitor.started_at + Duration::from_secs(second));
            assert_eq!(monitor.outage(&cell).is_some(), is_down, "queried at second {second}");
        }
    }

    #[test]
    fn rate_counts_from_last_observation_or_from_node_restart() {
        let now = Clock::system().now();
        let previous = observation_at(now, None);
        let mut later_counters = admission_counters(300, 40);
        assert_eq!(admission_rate(&previous, &later_counters, now + Duration::from_secs(2)), 120_000);
        later_counters.insert(NodeId(3), RequestCounters { admitted: 1_000_000, responded: 0, failed: 0 });

        assert_eq!(
            admission_rate(&previous, &later_counters, now + Duration::from_secs(2)),
            120_000,
            "a node without an earlier observation is skipped"
        );
    }

    #[test]
    fn cell_is_failing_at_one_percent_errors_and_a_minimum_count() {
        assert_eq!((failures_if_above_threshold(9, 9), failures_if_above_threshold(10, 1_001)), (None, None));
        assert_eq!(
            (failures_if_above_threshold(10, 1_000), failures_if_above_threshold(12, 3)),
            (Some((10, 1_000)), Some((12, 12)))
        );
    }

    #[test]
    fn average_rate_damps_short_peak_and_follows_sustained_load() {
        let now = Clock::system().now();
        let counters_under_load = admission_counters(1_100, 2_000);
        let later = now + CELL_OBSERVATION_INTERVAL;
        let next_average =
            |previous, counters| update_average_rate(&observation_at(now, previous), counters, later).expect("a rate");
        let idle_average = AverageRate { admissions_per_1000_seconds: 0, window: REQUEST_RATE_WINDOW };
        let rate_after_peak = next_average(Some(idle_average), &counters_under_load).admissions_per_1000_seconds;
        assert!(rate_after_peak > 0 && rate_after_peak < 5_000, "{rate_after_peak} in a thousand seconds");

        let mut sustained = idle_average;
        for _ in 0..REQUEST_RATE_WINDOW.as_secs() {
            sustained = next_average(Some(sustained), &counters_under_load);
        }

        assert!(sustained.admissions_per_1000_seconds > 800_000, "{sustained:?}");
        for previous_average in [None, Some(idle_average)] {
            let right_after = now + Duration::from_millis(5);
            assert_eq!(
                update_average_rate(&observation_at(now, previous_average), &counters_under_load, right_after),
                previous_average,
                "a very short interval does not change the average"
            );
        }
    }

    #[test]
    fn first_samples_are_weighted_by_observed_time() {
        let now = Clock::system().now();
        let counters_under_load = admission_counters(1_100, 2_000);
        let idle_counters = admission_counters(100, 1_000);
        let later = now + CELL_OBSERVATION_INTERVAL;
        let first = update_average_rate(&observation_at(now, None), &counters_under_load, later);

        assert_eq!(
            first,
            Some(AverageRate {
                admissions_per_1000_seconds: 2_000_000 / CELL_OBSERVATION_INTERVAL.as_secs(),
                window: CELL_OBSERVATION_INTERVAL
            })
        );

        let next = update_average_rate(&observation_at(now, first), &idle_counters, later);
        assert_eq!(
            next,
            Some(AverageRate {
                admissions_per_1000_seconds: 1_000_000 / CELL_OBSERVATION_INTERVAL.as_secs(),
                window: CELL_OBSERVATION_INTERVAL * 2
            })
        );
    }
}
