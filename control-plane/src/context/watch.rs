//! Latest observations of every cell: usage, request rate, build, health. Kept in memory only: each node of the control plane makes its own.

use super::{
    observation::{CellHealth, NodesSeen, failing, one_build},
    outage::{self, NodeReport},
};
use crate::{
    cell_client::{CellError, Cells, summary::CellReport},
    directory::{record::Cell, rules::cell},
    limits::{
        CELL_START_WAIT, OUTAGE_LASTING, POLL_PAUSE, RATE_LEAST, RATE_WINDOW, RECHECK_TIMEOUT, REPORT_FRESH,
        SETTING_SEEN, USAGE_FRESH,
    },
};
use bulkhead_model::{
    CellId, NodeId,
    api::{
        cell::{MemberRole, NodeLoad, NodeStatus, StorageAmount},
        control_plane::Figures,
    },
};
use bulkhead_service::env::Clock;
use futures::future::join_all;
use parking_lot::Mutex;
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::time::Instant;

/// One observation of a cell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Observed {
    pub at: Instant,
    pub figures: Figures,
    /// Reserved by accounts but not used; `None` when the cell does not report it.
    reserved_unused: Option<StorageAmount>,
    /// The build of the nodes that answered, or all their builds when they differ.
    pub build: Result<String, String>,
    /// Whether all nodes answered.
    pub whole: bool,
    /// Number of ready nodes.
    pub ready: u64,
    roles: Vec<MemberRole>,
    /// Whether there was a recent earlier observation.
    pub again: bool,
    /// Failed requests and all requests since the last observation, if the failures are frequent enough to count.
    failing: Option<(u64, u64)>,
    counted: HashMap<NodeId, Counted>,
    /// Average request rate of the last minutes, so that a short peak does not move new accounts elsewhere. Unknown until there are two observations some time
    /// apart.
    average: Option<Average>,
}

/// Counters of a node since its process began.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Counted {
    /// Admissions: of requests, and of pieces of large ones.
    admitted: u64,
    /// Answered requests.
    answered: u64,
    failed: u64,
}

impl From<&NodeLoad> for Counted {
    fn from(load: &NodeLoad) -> Self {
        // A node of an older build does not count answered requests.
        let answered = if load.answered > 0 { load.answered } else { load.admitted };
        Self { admitted: load.admitted, answered, failed: load.failed }
    }
}

/// Request rate of a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Average {
    /// Admissions per thousand seconds.
    rate: u64,
    /// The time that the average covers.
    over: Duration,
}

/// The outage of a cell: none of its nodes serves requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outage {
    since: Instant,
    /// What each node waits for.
    pub why: String,
    /// The first node that does not answer.
    pub silent: Option<NodeId>,
    /// The outage has lasted longer than a restart takes.
    pub lasting: bool,
}

/// The observations, shared by those who make them and those who place accounts. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Watch {
    clock: Clock,
    /// When the observations began.
    since: Instant,
    seen: Arc<Mutex<HashMap<CellId, Observed>>>,
    outages: Arc<Mutex<HashMap<CellId, Outage>>>,
    /// When each cell was last asked and found serving.
    served: Arc<Mutex<HashMap<CellId, Instant>>>,
    reports: Arc<Mutex<HashMap<CellId, Arc<CellReport>>>>,
}

impl Watch {
    pub fn new(clock: Clock) -> Self {
        let since = clock.now();
        Self {
            clock,
            since,
            seen: Arc::default(),
            outages: Arc::default(),
            served: Arc::default(),
            reports: Arc::default(),
        }
    }

    /// Forgets the cells that are no longer observed.
    pub fn retain(&self, is_observed: impl Fn(&CellId) -> bool) {
        self.seen.lock().retain(|known, _| is_observed(known));
        self.outages.lock().retain(|known, _| is_observed(known));
        self.served.lock().retain(|known, _| is_observed(known));
        self.reports.lock().retain(|known, _| is_observed(known));
    }

    /// The state of a cell's nodes, or `None` if the cell has not been observed recently.
    pub fn report(&self, cell: &CellId) -> Option<Arc<CellReport>> {
        self.reports.lock().get(cell).filter(|report| self.clock.now() < report.asked + REPORT_FRESH).cloned()
    }

    /// Stores a report unless a later one is known.
    pub fn keep_report(&self, cell: &CellId, report: CellReport) {
        let mut reports = self.reports.lock();
        if reports.get(cell).is_none_or(|known| known.asked <= report.asked) {
            reports.insert(cell.clone(), Arc::new(report));
        }
    }

    /// The latest observation of a cell, unless it is too old.
    pub fn of(&self, cell: &CellId) -> Option<Observed> {
        let now = self.clock.now();
        self.seen.lock().get(cell).filter(|seen| now.saturating_duration_since(seen.at) < USAGE_FRESH).cloned()
    }

    /// The health of a cell. A missing observation means that the cell does not answer only if this process has been observing for long enough.
    pub fn look_at(&self, cell: &CellId) -> CellHealth {
        let now = self.clock.now();
        match self.of(cell) {
            Some(seen) if now.saturating_duration_since(seen.at) <= SETTING_SEEN => match seen.failing {
                Some((failed, of)) => CellHealth::Failing { failed, of },
                None => CellHealth::Ready(seen.ready),
            },
            None if now.saturating_duration_since(self.since) >= USAGE_FRESH => CellHealth::Silent,
            Some(_) | None => CellHealth::Unknown,
        }
    }

    /// Used capacity of a cell: what its accounts hold, and what they have reserved beyond that. Old observations count too, because a cell that does not
    /// answer is not empty. Later reservations are not added to the observed usage, since they may be in use already: the larger figure counts.
    pub fn figures(&self, id: &CellId, cell: &Cell) -> Figures {
        let seen = self.seen.lock();
        let Some(Observed { figures, reserved_unused, .. }) = seen.get(id) else { return Figures::default() };
        let unused = reserved_unused.unwrap_or_default();
        let reserved = &cell.reserved;
        // A cell of an older build takes quotas for reserved, so it may report more than all reservations.
        let used = |reserved: u64, held: u64, unused: u64| reserved.max(held.saturating_add(unused.min(reserved)));
        Figures {
            bytes: used(reserved.bytes, figures.bytes, unused.bytes),
            objects: used(reserved.objects, figures.objects, unused.objects),
            ..*figures
        }
    }

    /// What a cell held at the last observation, however old.
    pub fn last_figures(&self, cell: &CellId) -> Option<Figures> {
        self.seen.lock().get(cell).map(|seen| seen.figures)
    }

    /// The slots and votes of a cell's nodes at the last observation, however old.
    pub fn roles(&self, cell: &CellId) -> Vec<MemberRole> {
        self.seen.lock().get(cell).map(|seen| seen.roles.clone()).unwrap_or_default()
    }

    /// The cell's outage, if there was one at the last observation.
    pub fn outage(&self, cell: &CellId) -> Option<Outage> {
        let known = self.outages.lock().get(cell).cloned()?;
        let lasting = self.clock.now().saturating_duration_since(known.since) >= OUTAGE_LASTING;
        Some(Outage { lasting, ..known })
    }

    /// For how long the cell's outage has lasted, if there is one.
    pub fn down_for(&self, cell: &CellId) -> Option<Duration> {
        Some(self.clock.now().saturating_duration_since(self.outages.lock().get(cell)?.since))
    }

    /// Asks the selected cells again if they were last seen down, so that a command does not act on a past outage.
    pub async fn recheck(&self, cells: &Cells, known: &[(CellId, Cell)], is_needed: impl Fn(&CellId) -> bool) {
        let mut checks = Vec::new();
        for (id, cell) in known {
            if is_needed(id) && cell::is_routed(&cell.state) {
                checks.push(self.await_start(cells, id, cell));
            }
        }
        join_all(checks).await;
    }

    /// Ends a cell's outage if a node serves. A cell with a majority of running voters is probably starting, and gets [`CELL_START_WAIT`] to do so.
    async fn await_start(&self, cells: &Cells, id: &CellId, cell: &Cell) {
        let deadline = self.clock.now() + CELL_START_WAIT;
        while self.outage(id).is_some() {
            let asked_at = self.clock.now();
            let nodes = join_all(cell.nodes.iter().map(|node| async move {
                let answer = tokio::time::timeout(RECHECK_TIMEOUT, cells.status(id, node.admin)).await;
                (node.node, answer.as_ref().map_or(NodeReport::Nothing, said))
            }))
            .await;
            if outage::why(id, &nodes).is_none() {
                self.note_outage(id, &nodes, asked_at);
                return;
            }
            let roles = self.roles(id);
            let voters = nodes.iter().filter(|(node, _)| roles.iter().all(|role| role.node != *node || role.votes));
            let running = voters.clone().filter(|(_, report)| matches!(report, NodeReport::WaitsFor(_))).count();
            if 2 * running <= voters.count() || self.clock.now() >= deadline {
                return;
            }
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }

    fn note_outage(&self, id: &CellId, nodes: &[(NodeId, NodeReport)], asked_at: Instant) {
        let mut outages = self.outages.lock();
        let mut served = self.served.lock();
        // A slow observation must not overwrite a later one.
        if served.get(id).is_some_and(|at| *at > asked_at) {
            return;
        }
        let Some(why) = outage::why(id, nodes) else {
            served.insert(id.clone(), asked_at);
            if outages.remove(id).is_some() {
                tracing::info!(cell = %id, "the cell is serving requests again");
            }
            return;
        };
        let since = outages.get(id).map(|known| known.since);
        if since.is_none() {
            tracing::warn!(cell = %id, why, "the cell is not serving requests");
        }
        let since = since.unwrap_or_else(|| self.clock.now());
        let silent = outage::silent(nodes).next();
        outages.insert(id.clone(), Outage { since, why, silent, lasting: false });
    }

    /// Asks all nodes of a cell directly, and stores the observation.
    pub async fn look(&self, cells: &Cells, id: &CellId, cell: &Cell) {
        let asked_at = self.clock.now();
        // All nodes at once, so that nodes that hang time out together.
        let asked = join_all(cell.nodes.iter().map(|node| cells.status(id, node.admin)));
        let (asked, load) = tokio::join!(asked, cells.load(id, &cell.nodes));
        let asked: Vec<_> = cell.nodes.iter().map(|node| node.node).zip(&asked).collect();
        let loads = load.iter().flat_map(|load| &load.nodes);
        let counted = loads.filter_map(|one| Some((one.node, one.load.as_ref()?.into()))).collect();
        self.note(id, &asked, counted, asked_at, Duration::ZERO);
    }

    /// Updates the usage and the outage of a cell from a report.
    pub fn note_report(&self, id: &CellId, report: &CellReport) {
        let asked: Vec<_> = report.nodes.iter().map(|one| (one.node, &one.status)).collect();
        let counted = report.nodes.iter().filter_map(|one| Some((one.node, one.load.as_ref()?.into()))).collect();
        // At startup, the health check and the observer may both report within a moment, which gives no rate.
        self.note(id, &asked, counted, report.asked, RATE_LEAST);
    }

    fn note(
        &self,
        id: &CellId,
        asked: &[(NodeId, &Result<NodeStatus, CellError>)],
        counted: HashMap<NodeId, Counted>,
        asked_at: Instant,
        again_after: Duration,
    ) {
        // Without a token no node was asked.
        if !asked.iter().any(|(_, one)| matches!(one, Err(CellError::Token(_) | CellError::Directory(_)))) {
            let said = asked.iter().map(|(node, one)| (*node, said(one)));
            self.note_outage(id, &said.collect::<Vec<_>>(), asked_at);
        }
        let statuses: Vec<&NodeStatus> = asked.iter().filter_map(|(_, one)| one.as_ref().ok()).collect();
        if statuses.is_empty() {
            return;
        }
        let before = self.of(id);
        let now = self.clock.now();
        let average = before.as_ref().and_then(|before| average(before, &counted, now));
        let failing = before.as_ref().and_then(|before| {
            let more = |count| since(&before.counted, &counted, count);
            failing(more(|of| of.failed), more(|of| of.answered))
        });
        let requests = average.map_or(0, |average| average.rate / 1_000);
        // The node that has applied the most has the latest usage.
        let latest = statuses.iter().max_by_key(|status| status.applied);
        let (usage, roles) = latest.map(|status| (status.usage, status.roles.clone())).unwrap_or_default();
        let bytes = usage.occupied_bytes().saturating_add(usage.replication_overhead.unwrap_or(0));
        let figures = Figures { accounts: usage.accounts, bytes, objects: usage.objects, requests };
        let builds: Vec<NodesSeen> =
            statuses.iter().map(|status| NodesSeen::Ready { build: status.build.clone() }).collect();
        let ready = statuses.iter().filter(|status| status.ready).count() as u64;
        let build = one_build(&builds);
        let whole = statuses.len() == asked.len();
        let again = before.is_some_and(|before| before.again || now >= before.at + again_after);
        let reserved_unused = usage.reserved_unused;
        let seen = Observed {
            at: now,
            figures,
            reserved_unused,
            build,
            whole,
            ready,
            roles,
            again,
            failing,
            counted,
            average,
        };
        self.seen.lock().insert(id.clone(), seen);
    }
}

fn said(answer: &Result<NodeStatus, CellError>) -> NodeReport {
    match answer {
        Ok(status) if status.serves.unwrap_or(status.ready) => NodeReport::Serves,
        Ok(status) => NodeReport::WaitsFor(status.waits_for.clone()),
        Err(CellError::Untrusted { why, .. }) => NodeReport::Untrusted(why.clone()),
        Err(
            CellError::Unreachable { .. }
            | CellError::Unknown { .. }
            | CellError::Refused { .. }
            | CellError::Directory(_)
            | CellError::Token(_),
        ) => NodeReport::Nothing,
    }
}

/// Moving average over about [`RATE_WINDOW`], or over the observed time while that is shorter. Observations in quick succession do not change it: a few
/// admissions between them are no rate.
fn average(before: &Observed, counted: &HashMap<NodeId, Counted>, now: Instant) -> Option<Average> {
    let passed = now.saturating_duration_since(before.at);
    if passed < RATE_LEAST {
        return before.average;
    }
    let latest = rate(before, counted, now);
    let earlier = before.average.unwrap_or(Average { rate: latest, over: Duration::ZERO });
    let over = (earlier.over + passed).min(RATE_WINDOW);
    let whole = over.as_millis();
    let passed = passed.min(over).as_millis();
    let sum = u128::from(earlier.rate) * (whole - passed) + u128::from(latest) * passed;
    Some(Average { rate: u64::try_from(sum / whole).unwrap_or(u64::MAX), over })
}

/// Sum of the nodes' increases. A restarted node counts from 0. A node without an earlier observation is left out: its counter covers its whole life.
fn since(before: &HashMap<NodeId, Counted>, now: &HashMap<NodeId, Counted>, count: fn(&Counted) -> u64) -> u64 {
    let more = now.iter().filter_map(|(node, now)| {
        let earlier = count(before.get(node)?);
        let now = count(now);
        Some(if earlier <= now { now - earlier } else { now })
    });
    more.sum()
}

/// Admissions per thousand seconds since the last observation.
fn rate(before: &Observed, counted: &HashMap<NodeId, Counted>, now: Instant) -> u64 {
    let milliseconds = now.saturating_duration_since(before.at).as_millis().max(1);
    let turns = since(&before.counted, counted, |of| of.admitted);
    u64::try_from(u128::from(turns) * 1_000_000 / milliseconds).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::USAGE_INTERVAL;

    fn observed(at: Instant, average: Option<Average>) -> Observed {
        let figures = Figures::default();
        let build = Ok(String::new());
        let counted = admitted(100, 1_000);
        let whole = true;
        let again = true;
        Observed {
            at,
            figures,
            reserved_unused: None,
            build,
            whole,
            ready: 2,
            roles: Vec::new(),
            again,
            failing: None,
            counted,
            average,
        }
    }

    fn admitted(one: u64, two: u64) -> HashMap<NodeId, Counted> {
        let counted = |admitted| Counted { admitted, answered: 0, failed: 0 };
        HashMap::from([(NodeId(1), counted(one)), (NodeId(2), counted(two))])
    }

    #[test]
    fn a_slow_observation_does_not_bring_back_an_outage() {
        let watch = Watch::new(Clock::system());
        let cell = "c1".parse().expect("a label");
        for (second, report, is_down) in
            [(1, NodeReport::Serves, false), (0, NodeReport::Nothing, false), (2, NodeReport::Nothing, true)]
        {
            watch.note_outage(&cell, &[(NodeId(1), report)], watch.since + Duration::from_secs(second));
            assert_eq!(watch.outage(&cell).is_some(), is_down, "asked in second {second}");
        }
    }

    #[test]
    fn a_rate_counts_from_the_last_look_and_a_node_that_began_anew_from_its_beginning() {
        let now = Clock::system().now();
        let before = observed(now, None);
        let mut later = admitted(300, 40);
        assert_eq!(rate(&before, &later, now + Duration::from_secs(2)), 120_000);
        later.insert(NodeId(3), Counted { admitted: 1_000_000, answered: 0, failed: 0 });
        assert_eq!(rate(&before, &later, now + Duration::from_secs(2)), 120_000, "a node that was not heard before");
    }

    #[test]
    fn a_cell_fails_its_tenants_when_one_in_a_hundred_requests_fails_and_not_for_a_few() {
        assert_eq!((failing(9, 9), failing(10, 1_001)), (None, None));
        assert_eq!((failing(10, 1_000), failing(12, 3)), (Some((10, 1_000)), Some((12, 12))));
    }

    #[test]
    fn a_cell_that_is_busy_for_a_moment_is_asked_little_and_one_that_stays_so_is_asked_much() {
        let now = Clock::system().now();
        let busy = admitted(1_100, 2_000);
        let later = now + USAGE_INTERVAL;
        let seen = |before, counted| average(&observed(now, before), counted, later).expect("a rate");
        let quiet = Average { rate: 0, over: RATE_WINDOW };
        let moment = seen(Some(quiet), &busy).rate;
        assert!(moment > 0 && moment < 5_000, "{moment} in a thousand seconds");
        let mut lasting = quiet;
        for _ in 0..RATE_WINDOW.as_secs() {
            lasting = seen(Some(lasting), &busy);
        }
        assert!(lasting.rate > 800_000, "{lasting:?}");
        for known in [None, Some(quiet)] {
            let right_after = now + Duration::from_millis(5);
            assert_eq!(average(&observed(now, known), &busy, right_after), known, "a moment is no rate");
        }
    }

    #[test]
    fn what_is_seen_first_counts_for_as_long_as_it_was_seen() {
        let now = Clock::system().now();
        let busy = admitted(1_100, 2_000);
        let idle = admitted(100, 1_000);
        let later = now + USAGE_INTERVAL;
        let first = average(&observed(now, None), &busy, later);
        assert_eq!(first, Some(Average { rate: 2_000_000 / USAGE_INTERVAL.as_secs(), over: USAGE_INTERVAL }));
        let next = average(&observed(now, first), &idle, later);
        assert_eq!(next, Some(Average { rate: 1_000_000 / USAGE_INTERVAL.as_secs(), over: USAGE_INTERVAL * 2 }));
    }
}
