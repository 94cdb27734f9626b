//! What is wrong with the fleet: rules over what its processes said. Pure.
//!
//! What does not answer counts as a problem, never as healthy.

use crate::{
    domain::{slo::Probed, troubles::CANNOT_GO_ON},
    host::wire::{Host, HostState},
    limits::{
        BAKE_SECONDS_MAX, CLOCK_APART, HEADROOM_LOW_PERCENT, JOB_FAILURES_SHOWN, OPERATION_STUCK, PRESENCE_LOST,
        TROUBLE_AFTER, rollouts::ROLLBACK_SHOWN,
    },
    store::record::{
        Cell, OperationRecord,
        moves::{CopyRecord, MoveRecord},
        rollout::{BuildRollout, RolloutState},
    },
};
use bulkhead_model::{
    AccountId, CellId, NodeId, Timestamp,
    api::{
        cell::{DiskCondition, NodeJobs, NodeStatus, NodeStorage},
        control_plane::{CellState, ClosedBy, OperationKind, OperationState, Process, TlsStatus},
        health::{Kind, Severity},
    },
};
use bulkhead_moves::{Move, Step};
use std::time::Duration;

/// A problem that somebody can mend.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    pub severity: Severity,
    pub kind: Kind,
    pub subject: String,
    pub what: String,
    pub tenants: String,
    pub help: String,
}

/// What tenants notice while the other copies do their work.
const NOTHING_YET: &str = "nothing, as long as the other nodes run";

fn warning(kind: Kind, subject: &str, what: impl Into<String>, tenants: &str, help: impl Into<String>) -> Found {
    let (subject, what, tenants) = (subject.to_owned(), what.into(), tenants.to_owned());
    Found { severity: Severity::Warning, kind, subject, what, tenants, help: help.into() }
}

fn outage(kind: Kind, subject: &str, what: impl Into<String>, tenants: &str, help: impl Into<String>) -> Found {
    Found { severity: Severity::Outage, ..warning(kind, subject, what, tenants, help) }
}

/// What a node said about itself.
pub struct NodeSaid {
    pub node: NodeId,
    pub status: Result<NodeStatus, String>,
    pub storage: Option<NodeStorage>,
    /// Operations for which its disk is much slower than those of the others.
    pub slow: Vec<String>,
    pub jobs: Option<NodeJobs>,
}

/// Problems of a cell as a whole. `down` says why none of its nodes serves requests.
pub fn of_cell(id: &CellId, cell: &Cell, down: Option<&str>, builds: Option<&str>) -> Vec<Found> {
    let subject = format!("cell {id}");
    let mut found = Vec::new();
    if let Some(why) = down {
        let help = format!("bulkhead cell show {id}: start nodes until most of them run");
        found.push(outage(
            Kind::CellDown,
            &subject,
            format!("it serves no requests: {why}"),
            "all requests to the cell fail",
            help,
        ));
    }
    match &cell.state {
        CellState::Failed { why } => found.push(warning(
            Kind::CellFailed,
            &subject,
            format!("it could not be made: {why}"),
            "nothing: it has no accounts",
            format!("bulkhead cell resume {id}, or bulkhead cell teardown {id}"),
        )),
        CellState::Closed { by: ClosedBy::Certificate { why } } => found.push(warning(
            Kind::CellClosed,
            &subject,
            format!("it takes no new accounts: {why}"),
            "nothing",
            format!("bulkhead cell certify {id} --certificate FILE"),
        )),
        CellState::Requested
        | CellState::Provisioning
        | CellState::Forming
        | CellState::Certifying
        | CellState::Active
        | CellState::Closed { .. }
        | CellState::Draining
        | CellState::Dismantling { .. }
        | CellState::Retired
        | CellState::Lost => {}
    }
    if let Some(builds) = builds {
        let help = "bulkhead rollout status; if none is under way: bulkhead rollout start";
        found.push(warning(
            Kind::BuildsDiffer,
            &subject,
            format!("its nodes run different builds: {builds}"),
            "nothing",
            help,
        ));
    }
    found
}

/// Problems of one node. `replaced` says that another takes its place already.
pub fn of_node(cell: &CellId, said: &NodeSaid, replaced: bool, now: Timestamp) -> Vec<Found> {
    let (name, node) = (format!("{cell}-{}", said.node), said.node);
    let subject = format!("node {name}");
    let replace = format!("bulkhead node replace --cell {cell} --node {node}");
    let status = match &said.status {
        Ok(status) => status,
        Err(why) => {
            let help = format!("bulkhead node start {name}; if its machine or disk is lost: {replace}");
            return vec![warning(Kind::NodeDown, &subject, format!("it does not answer: {why}"), NOTHING_YET, help)];
        }
    };
    let mut found = Vec::new();
    if status.wiped {
        let what = "it has lost its data, and takes no part in the cell";
        let help =
            if replaced { format!("wait: another node takes the place of node {node}") } else { replace.clone() };
        found.push(warning(Kind::NodeWiped, &subject, what, NOTHING_YET, help));
    } else if !status.ready {
        let what = format!("it is not ready: it waits for {}", status.waits_for.join(", "));
        found.push(warning(Kind::NodeWaits, &subject, what, NOTHING_YET, "wait; if it lasts, read the node's log"));
    }
    let Some(storage) = &said.storage else {
        // Not known is not healthy.
        if found.is_empty() {
            let what = "it answers, but does not say how its disk is";
            found.push(warning(Kind::NodeWaits, &subject, what, NOTHING_YET, "wait; if it lasts, read the node's log"));
        }
        return found;
    };
    found.extend(of_disk(&subject, storage, &said.slow, &replace));
    let apart_ms = storage.machine_clock.unwrap_or(storage.now).0.abs_diff(now.0);
    if u128::from(apart_ms) > CLOCK_APART.as_millis() {
        let what = format!("its clock is {} s apart from that of the control plane", apart_ms / 1_000);
        found.push(warning(
            Kind::ClockApart,
            &subject,
            what,
            "nothing, as long as the clocks of most nodes are right",
            "synchronise the machine's clock (NTP)",
        ));
    }
    for job in said.jobs.iter().flat_map(|jobs| &jobs.jobs).filter(|job| job.failures >= JOB_FAILURES_SHOWN) {
        let why = job.last_error.as_ref().map_or("", |error| error.why.as_str());
        let what = format!("its job {} fails: {why}", job.job);
        found.push(warning(Kind::JobFails, &subject, what, "nothing yet", format!("bulkhead cell jobs {cell}")));
    }
    found
}

fn of_disk(subject: &str, storage: &NodeStorage, slow: &[String], replace: &str) -> Vec<Found> {
    let mut found = Vec::new();
    match &storage.disk.condition {
        DiskCondition::Healthy => {}
        DiskCondition::Suspect { why } => {
            found.push(warning(
                Kind::DiskFailed,
                subject,
                format!("its disk has failed before: {why}"),
                NOTHING_YET,
                replace,
            ));
        }
        DiskCondition::Failed { why } => {
            found.push(warning(
                Kind::DiskFailed,
                subject,
                format!("its disk takes no more writes: {why}"),
                NOTHING_YET,
                replace,
            ));
        }
    }
    if storage.disk.full {
        let tenants = "writes are refused once most disks of the cell are full";
        found.push(warning(Kind::DiskFull, subject, "its disk is full", tenants, "free disk space, or delete objects"));
    }
    for what in slow {
        let help = format!("look for other users of the disk; else {replace}");
        found.push(warning(Kind::DiskSlow, subject, format!("its disk is slow ({what})"), "slower requests", help));
    }
    if storage.without_source > 0 {
        let what = format!("no node has a copy of {} chunks", storage.without_source);
        found.push(outage(
            Kind::DataUnreadable,
            subject,
            what,
            "objects cannot be read",
            "start the nodes that are down: they may have one",
        ));
    } else if storage.missing > 0 {
        let what = format!("{} copies of chunks are missing, and are being made", storage.missing);
        found.push(warning(Kind::CopiesMissing, subject, what, "nothing", "wait"));
    }
    found
}

/// Problems of routers and of the control plane's other nodes, by when each was last heard. `listening` says for how long this node has been listening.
pub fn of_processes(
    heard: &[(Process, Timestamp)],
    control_plane: &[NodeId],
    own: NodeId,
    listening: Duration,
    now: Timestamp,
) -> Vec<Found> {
    let is_lost = |at: &Timestamp| at.plus(PRESENCE_LOST) < now;
    let routers: Vec<_> = heard.iter().filter(|(process, _)| matches!(process, Process::Router { .. })).collect();
    let lost: Vec<_> = routers.iter().filter(|(_, at)| is_lost(at)).collect();
    let is_last = lost.len() == routers.len();
    let start = "start it; on this machine: bulkhead node start router-1";
    let mut found: Vec<_> = lost
        .into_iter()
        .map(|(process, _)| match is_last {
            true => outage(
                Kind::RouterDown,
                &process.to_string(),
                "it does not run, and there is no other",
                "S3 is down",
                start,
            ),
            false => warning(
                Kind::RouterDown,
                &process.to_string(),
                "it does not run",
                "clients that use its address fail",
                start,
            ),
        })
        .collect();
    if listening < PRESENCE_LOST {
        return found;
    }
    if routers.is_empty() {
        let what = "none has reported since this node of the control plane began; those of older builds do not report";
        found.push(warning(Kind::RouterDown, "routers", what, "S3 is down, unless older routers run", start));
    }
    for node in control_plane.iter().filter(|node| **node != own) {
        let process = Process::ControlPlane { node: *node };
        if heard.iter().all(|(other, at)| *other != process || is_lost(at)) {
            let tenants = "nothing; with too few nodes no accounts and buckets can be made";
            let help = format!("start it; if its data is lost: bulkhead control-plane replace-node {node}");
            found.push(warning(Kind::ControlPlaneDown, &process.to_string(), "it does not answer", tenants, help));
        }
    }
    found
}

/// A host that does not report, is out of service, or cannot do as it is told.
pub fn of_host(host: &Host) -> Option<Found> {
    let (name, details) = (&host.name, host.waits_for.join("; "));
    let troubles = host.report.as_ref().is_some_and(|report| !report.troubles.is_empty());
    let (kind, what, help) = match host.state {
        HostState::Silent => (
            Kind::HostDown,
            "it does not report".into(),
            format!("systemctl status bulkhead-host on it; if it is lost: bulkhead host remove {name}"),
        ),
        HostState::Drained | HostState::Stopping => {
            (Kind::HostWaits, "it is drained".into(), format!("reboot it, or: bulkhead host resume {name}"))
        }
        HostState::Starting => {
            (Kind::HostWaits, format!("it is starting: {details}"), "wait; if it lasts: bulkhead host list".into())
        }
        HostState::Serving | HostState::Waiting if troubles => {
            (Kind::HostWaits, details, "journalctl -u bulkhead-host on it".into())
        }
        HostState::Serving | HostState::Waiting => return None,
    };
    Some(warning(kind, &format!("host {name}"), what, NOTHING_YET, help))
}

/// Certificates that expire soon or have expired.
pub fn of_certificates(tls: &TlsStatus, now: Timestamp) -> Vec<Found> {
    let one = |one: &bulkhead_model::api::control_plane::ExpiringCertificate| {
        let date = crate::domain::cell::time(one.expires_at);
        let help = if one.help.is_empty() { "bulkhead tls renew" } else { &one.help };
        match one.expires_at <= now {
            true => outage(
                Kind::CertificateExpires,
                &one.process,
                format!("{} expired at {date}", one.file),
                "connections are refused",
                help,
            ),
            false => warning(
                Kind::CertificateExpires,
                &one.process,
                format!("{} expires at {date}", one.file),
                "nothing yet",
                help,
            ),
        }
    };
    tls.expiring.iter().map(one).collect()
}

/// A cell whose probes fail, unless one of the problems in `found` says why.
pub fn of_probes(cell: &CellId, probed: &Probed, found: &[Found], now: Timestamp) -> Option<Found> {
    let subject = format!("cell {cell}");
    let explains =
        |one: &Found| one.severity == Severity::Outage && (one.subject == subject || one.kind == Kind::RouterDown);
    let breach = probed.outage(now).filter(|_| !found.iter().any(explains))?;
    let (what, help) = (format!("its probes fail: {}", breach.symptom), "bulkhead slo; read the log of that router");
    if probed.days.values().all(|day| day.failed == day.requests) {
        let help = "let the control plane reach the routers' s3 port, or set probe_seconds = 0";
        return Some(warning(Kind::ProbesFail, &subject, what, "not known: no probe has ever got through", help));
    }
    Some(outage(Kind::ProbesFail, &subject, what, "their requests fail in the same way", help))
}

/// Operations that have stopped moving, or say that they cannot go on.
pub fn of_operation(id: u64, operation: &OperationRecord, now: Timestamp) -> Option<Found> {
    let last = operation.steps.last().map_or(operation.began, |step| step.at);
    let at = operation.steps.last().map_or("", |step| step.what.as_str());
    // A wave may be watched for a day.
    let bake = if operation.kind == OperationKind::RollOut { BAKE_SECONDS_MAX } else { 0 };
    let patience = OPERATION_STUCK + Duration::from_secs(bake);
    let (has_failed, has_stopped) = (at.starts_with(CANNOT_GO_ON), last.plus(patience) < now);
    (operation.state == OperationState::Running && (has_failed || has_stopped)).then(|| {
        let minutes = now.0.saturating_sub(last.0) / 60_000;
        let what = if has_failed {
            format!("it {at}")
        } else {
            format!("it has not moved for {minutes} minutes; its last step: {at}")
        };
        warning(
            Kind::OperationStuck,
            &format!("operation {id} on {}", operation.target),
            what,
            "nothing",
            format!("bulkhead operation show {id}"),
        )
    })
}

/// A build that was taken back, for a day or until the next rollout.
pub fn of_rollout(rollout: &BuildRollout, operation: Option<&OperationRecord>, now: Timestamp) -> Option<Found> {
    let (what, tenants) = match &rollout.state {
        RolloutState::RollingBack { why } => (format!("it is being taken back: {why}"), "the faults of that build"),
        RolloutState::RolledBack { why } if now < operation?.steps.last()?.at.plus(ROLLBACK_SHOWN) => {
            (format!("it was taken back: {why}"), "nothing")
        }
        RolloutState::RolledBack { .. }
        | RolloutState::Running
        | RolloutState::Paused
        | RolloutState::Done
        | RolloutState::Finished => return None,
    };
    Some(warning(Kind::BuildTakenBack, &format!("build {}", rollout.build), what, tenants, "bulkhead rollout status"))
}

/// A move that does not go on. From its fence until it is settled, the account is not served.
pub fn of_move(account: AccountId, record: &MoveRecord, now: Timestamp) -> Option<Found> {
    let (Move { from, to, step, .. }, trouble) = (&record.state, record.trouble.as_deref());
    let (subject, help) = (format!("move of account {account} from {from} to {to}"), "bulkhead account moves");
    let what = format!("it cannot go on: {}", trouble.unwrap_or("no mover works on it"));
    match step {
        Step::Copying => trouble.map(|_| warning(Kind::OperationStuck, &subject, what, "nothing", help)),
        Step::Fencing | Step::Switched { .. } | Step::Resuming { .. } => {
            (record.since.plus(TROUBLE_AFTER) < now).then(|| {
                outage(
                    Kind::OperationStuck,
                    &subject,
                    what,
                    "the account's requests may be refused with SlowDown",
                    help,
                )
            })
        }
        Step::Done { .. } | Step::Failed { .. } => None,
    }
}

/// A kept copy that is past its time, and cannot be deleted.
pub fn of_copy(account: AccountId, cell: &CellId, record: &CopyRecord, now: Timestamp) -> Option<Found> {
    let trouble =
        record.trouble.as_ref().filter(|_| record.standby.is_none() && record.until.plus(OPERATION_STUCK) < now)?;
    let (subject, what) = (format!("copy of account {account} in {cell}"), format!("it is not deleted yet: {trouble}"));
    Some(warning(
        Kind::OperationStuck,
        &subject,
        what,
        "nothing, unless an object cannot be read",
        "bulkhead account moves",
    ))
}

/// A region that will soon have no room for new accounts. `floor` is where its next cell is stamped; 0 stamps none.
pub fn of_headroom(region: &str, percent: u64, floor: u64, next: &str) -> Option<Found> {
    let what = format!("the headroom is {percent}% of a cell");
    let tenants = if percent == 0 { "new accounts are refused" } else { "nothing yet" };
    let help = if floor == 0 { "bulkhead cell stamp --name NAME" } else { next };
    (percent < floor.max(HEADROOM_LOW_PERCENT))
        .then(|| warning(Kind::HeadroomLow, &format!("region {region}"), what, tenants, help))
}

/// Copies of the directory that are not made any more. `age` is that of the newest, `every` the time between two.
pub fn of_backup(node: NodeId, age: Duration, every: Duration) -> Option<Found> {
    let what = format!("its last copy of the directory is {} minutes old", age.as_secs() / 60);
    let help = "read its log: it says why copies fail";
    let subject = Process::ControlPlane { node }.to_string();
    (age > every * 2).then(|| warning(Kind::BackupOld, &subject, what, "nothing", help))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::api::control_plane::{OperationKind, OperationStep};

    const NOW: Timestamp = Timestamp(1_772_323_200_000);

    fn router(port: u16) -> Process {
        Process::Router { admin: ([10, 0, 0, 7], port).into() }
    }

    fn control_plane(node: u64) -> Process {
        Process::ControlPlane { node: NodeId(node) }
    }

    fn processes(heard: &[(Process, Timestamp)]) -> Vec<(Severity, String)> {
        let members = [1, 2].map(NodeId);
        let found = of_processes(heard, &members, NodeId(1), Duration::from_secs(60), NOW);
        found.into_iter().map(|one| (one.severity, one.subject)).collect()
    }

    #[test]
    fn the_last_router_is_an_outage_and_one_of_two_a_warning() {
        let gone = NOW.minus(PRESENCE_LOST * 2);
        let other = (control_plane(2), NOW);
        let name = || router(1).to_string();
        assert_eq!(processes(&[(router(1), NOW), other.clone()]), []);
        assert_eq!(processes(&[(router(1), gone), other.clone()]), [(Severity::Outage, name())]);
        let two = [(router(1), gone), (router(2), NOW), other.clone()];
        assert_eq!(processes(&two), [(Severity::Warning, name())]);
        assert_eq!(
            processes(&[other]),
            [(Severity::Warning, "routers".to_owned())],
            "nothing is healthy that was not counted"
        );
        let silent = [(router(1), NOW), (control_plane(2), gone)];
        assert_eq!(processes(&silent), [(Severity::Warning, "control-plane-2".to_owned())]);
    }

    #[test]
    fn a_node_that_does_not_answer_is_a_problem_with_the_command_that_helps() {
        let cell: CellId = "c1".parse().expect("a label");
        let said =
            NodeSaid { node: NodeId(2), status: Err("refused".into()), storage: None, slow: Vec::new(), jobs: None };
        let found = of_node(&cell, &said, false, NOW);
        assert_eq!(found.len(), 1);
        assert!(found[0].help.contains("bulkhead node start c1-2"), "{found:?}");
    }

    #[test]
    fn a_node_that_does_not_say_how_its_disk_is_is_not_healthy() {
        let cell: CellId = "c1".parse().expect("a label");
        let status = crate::domain::replacement::tests::status(2, 1, &[1, 2, 3], &[]);
        let said = NodeSaid { node: NodeId(2), status: Ok(status), storage: None, slow: Vec::new(), jobs: None };
        let found = of_node(&cell, &said, false, NOW);
        assert!(matches!(&found[..], [one] if one.what.contains("how its disk is")), "{found:?}");
    }

    #[test]
    fn an_operation_is_stuck_when_its_last_step_is_old() {
        let operation = |at| OperationRecord {
            kind: OperationKind::StampCell,
            target: "c3".into(),
            state: OperationState::Running,
            steps: vec![OperationStep { at, what: "forming".into() }],
            began: Timestamp(0),
            by: String::new(),
        };
        assert_eq!(of_operation(7, &operation(NOW), NOW), None);
        let stuck = of_operation(7, &operation(NOW.minus(OPERATION_STUCK * 2)), NOW).expect("it does not move");
        assert!(stuck.what.contains("forming"), "{stuck:?}");
        let mut failing = operation(NOW);
        failing.steps[0].what = format!("{CANNOT_GO_ON}: no disk");
        assert!(of_operation(7, &failing, NOW).is_some_and(|stuck| stuck.what.contains("no disk")));
    }

    #[test]
    fn failing_probes_are_an_outage_of_their_own_only_if_nothing_explains_them() {
        use crate::domain::slo::{Counts, ProbeNote};
        let (cell, mut probed) = ("c1".parse().expect("a label"), Probed::default());
        for at in [NOW.minus(crate::limits::PROBES_FAIL_AFTER), NOW] {
            probed.add(
                at,
                ProbeNote {
                    counts: Counts { requests: 4, failed: 4, slow: 0 },
                    symptom: Some("503".into()),
                    cause: None,
                },
            );
        }
        let beside =
            |down| of_probes(&cell, &probed, &[outage(Kind::CellDown, down, "", "", "")], NOW).map(|one| one.kind);
        assert_eq!((beside("cell c1"), beside("cell c2")), (None, Some(Kind::ProbesFail)));
    }

    #[test]
    fn headroom_and_backups_are_problems_before_they_are_gone() {
        let minutes = |minutes: u64| Duration::from_secs(minutes * 60);
        assert_eq!(of_headroom("eu", HEADROOM_LOW_PERCENT, 0, ""), None);
        let low = of_headroom("eu", 40, 50, "stamp another cell now").expect("it is below the floor");
        assert_eq!((low.tenants.as_str(), low.help.as_str()), ("nothing yet", "stamp another cell now"));
        assert_eq!(of_headroom("eu", 0, 0, "").expect("there is none").tenants, "new accounts are refused");
        assert_eq!(of_backup(NodeId(1), minutes(119), minutes(60)), None);
        assert!(of_backup(NodeId(1), minutes(121), minutes(60)).is_some());
    }
}
