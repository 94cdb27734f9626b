//! Problems of routers, hosts, the control plane's own nodes, and TLS certificates.

use super::{Found, NOTHING_YET, outage, unknown, warning};
use crate::limits::PRESENCE_LOST;
use bulkhead_api::{TlsStatus, health::Kind};
use bulkhead_hosting::wire::{Host, HostState};
use bulkhead_model::{NodeId, Timestamp, api::control_plane::Process, text};
use std::time::Duration;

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
    let start = "start the router; in a local fleet: bulkhead node start router-1";
    let mut found: Vec<_> = lost
        .into_iter()
        .map(|(process, _)| match is_last {
            true => outage(
                Kind::RouterDown,
                &process.to_string(),
                "not running, and no other router is available",
                "requests fail, except those that a cell endpoint serves without a router",
                start,
            ),
            false => {
                warning(Kind::RouterDown, &process.to_string(), "not running", "requests to this router fail", start)
            }
        })
        .collect();
    if listening < PRESENCE_LOST {
        let is_heard =
            |node: &NodeId| heard.iter().any(|(process, _)| *process == Process::ControlPlane { node: *node });
        if routers.is_empty() || !control_plane.iter().all(|node| *node == own || is_heard(node)) {
            let subject = Process::ControlPlane { node: own }.to_string();
            found.push(unknown(&subject, "the node has just started, and has not heard from all other processes yet"));
        }
        return found;
    }
    if routers.is_empty() {
        let what =
            "no router has reported since this control plane node started (routers with older builds never report)";
        found.push(warning(
            Kind::RouterDown,
            "routers",
            what,
            "the router endpoint is down, unless routers with older builds are running",
            start,
        ));
    }
    for node in control_plane.iter().filter(|node| **node != own) {
        let process = Process::ControlPlane { node: *node };
        if heard.iter().all(|(other, at)| *other != process || is_lost(at)) {
            let tenants = "none while a majority is running; otherwise accounts and buckets cannot be created";
            let help = format!("start the node; if its data is lost: bulkhead control-plane replace-node {node}");
            found.push(warning(Kind::ControlPlaneDown, &process.to_string(), "does not answer", tenants, help));
        }
    }
    found
}

/// A host that does not report, is out of service, or cannot do as it is told.
pub fn of_host(host: &Host) -> Option<Found> {
    let name = &host.name;
    let details = host.waits_for.join("; ");
    let troubles = host.report.as_ref().is_some_and(|report| !report.troubles.is_empty());
    let (kind, what, help) = match host.state {
        HostState::Silent => (
            Kind::HostDown,
            "its agent is not reporting".into(),
            format!(
                "run `systemctl status bulkhead-host` on the host; if the host is lost: bulkhead host remove {name}"
            ),
        ),
        HostState::Drained | HostState::Stopping => (
            Kind::HostWaits,
            "drained for maintenance".into(),
            format!("reboot the host, or run: bulkhead host resume {name}"),
        ),
        HostState::Starting => (
            Kind::HostWaits,
            format!("starting: {details}"),
            "wait; if this persists, check `bulkhead host list`".into(),
        ),
        HostState::Serving | HostState::Waiting if troubles => {
            (Kind::HostWaits, details, "run `journalctl -u bulkhead-host` on the host".into())
        }
        HostState::Serving | HostState::Waiting => return None,
    };
    Some(warning(kind, &format!("host {name}"), what, NOTHING_YET, help))
}

/// Certificates that expire soon or have expired.
pub fn of_certificates(tls: &TlsStatus, now: Timestamp) -> Vec<Found> {
    let one = |one: &bulkhead_api::ExpiringTlsCertificate| {
        let date = crate::directory::rules::cell::time(one.expires_at);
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
                "none yet",
                help,
            ),
        }
    };
    tls.expiring.iter().map(one).collect()
}

/// Snapshots of the directory that are not made any more. `age` is that of the newest, `every` the time between two.
pub fn of_backup(node: NodeId, age: Duration, every: Duration) -> Option<Found> {
    let what = format!("its last snapshot of the directory is {} old", text::count(age.as_secs() / 60, "minute"));
    let help = "check the node's log to see why snapshots are failing";
    let subject = Process::ControlPlane { node }.to_string();
    (age > every * 2).then(|| warning(Kind::BackupOld, &subject, what, "none", help))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_api::health::Severity;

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
    fn a_control_plane_that_has_heard_from_no_router_yet_does_not_report_health() {
        let kinds = |heard: &[(Process, Timestamp)]| -> Vec<Kind> {
            of_processes(heard, &[NodeId(1)], NodeId(1), Duration::ZERO, NOW).iter().map(|one| one.kind).collect()
        };
        assert_eq!(kinds(&[]), [Kind::HealthUnknown]);
        assert_eq!(kinds(&[(router(1), NOW)]), []);
    }

    #[test]
    fn a_copy_of_the_directory_is_old_after_two_intervals() {
        let minutes = |minutes: u64| Duration::from_secs(minutes * 60);
        assert_eq!(of_backup(NodeId(1), minutes(119), minutes(60)), None);
        assert!(of_backup(NodeId(1), minutes(121), minutes(60)).is_some());
    }
}
