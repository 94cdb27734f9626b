//! Detects problems with routers, the control plane's own nodes, and TLS certificates.

use super::{DetectedProblem, health_unknown_problem, outage, warning};
use crate::limits::PROCESS_DOWN_AFTER;
use bulkhead_api::{TlsStatus, health::ProblemKind};
use bulkhead_model::{NodeId, Timestamp, api::control_plane::FleetProcess, text};
use std::time::Duration;

/// Returns the problems of routers and of the control plane's other nodes, based on when each last reported. `uptime`
/// is how long this node has been receiving reports.
pub fn process_problems(
    last_report_times: &[(FleetProcess, Timestamp)],
    control_plane_nodes: &[NodeId],
    own_id: NodeId,
    uptime: Duration,
    now: Timestamp,
) -> Vec<DetectedProblem> {
    let is_stale = |reported_at: &Timestamp| reported_at.plus(PROCESS_DOWN_AFTER) < now;
    let routers: Vec<_> =
        last_report_times.iter().filter(|(process, _)| matches!(process, FleetProcess::Router { .. })).collect();
    let down_routers: Vec<_> = routers.iter().filter(|(_, reported_at)| is_stale(reported_at)).collect();
    let all_routers_down = down_routers.len() == routers.len();
    let start_remediation = "start the router; in a local fleet: bulkhead node start router-1";

    let mut problems: Vec<_> = down_routers
        .into_iter()
        .map(|(process, _)| match all_routers_down {
            true => outage(
                ProblemKind::RouterDown,
                &process.to_string(),
                "not running, and no other router is available",
                "requests fail, except those that a cell endpoint serves without a router",
                start_remediation,
            ),
            false => warning(
                ProblemKind::RouterDown,
                &process.to_string(),
                "not running",
                "requests to this router fail",
                start_remediation,
            ),
        })
        .collect();

    if uptime < PROCESS_DOWN_AFTER {
        let has_reported = |node: &NodeId| {
            last_report_times.iter().any(|(process, _)| *process == FleetProcess::ControlPlane { node: *node })
        };
        if routers.is_empty() || !control_plane_nodes.iter().all(|node| *node == own_id || has_reported(node)) {
            let subject = FleetProcess::ControlPlane { node: own_id }.to_string();
            problems.push(health_unknown_problem(
                &subject,
                "the node has just started, and has not heard from all other processes yet",
            ));
        }

        return problems;
    }

    if routers.is_empty() {
        let description = "no router has reported since this control plane node started";
        problems.push(warning(
            ProblemKind::RouterDown,
            "routers",
            description,
            "the router endpoint is down",
            start_remediation,
        ));
    }

    for node in control_plane_nodes.iter().filter(|node| **node != own_id) {
        let process = FleetProcess::ControlPlane { node: *node };
        if last_report_times.iter().all(|(other, reported_at)| *other != process || is_stale(reported_at)) {
            let tenant_impact = "none while a majority is running; otherwise accounts and buckets cannot be created";
            let remediation =
                format!("start the node; if its data is lost: bulkhead control-plane replace-node {node}");
            problems.push(warning(
                ProblemKind::ControlPlaneDown,
                &process.to_string(),
                "does not answer",
                tenant_impact,
                remediation,
            ));
        }
    }

    problems
}

/// Reports TLS certificates that expire soon or have expired.
pub fn tls_certificate_problems(tls: &TlsStatus, now: Timestamp) -> Vec<DetectedProblem> {
    let to_problem = |certificate: &bulkhead_api::ExpiringTlsCertificate| {
        let date = crate::directory::rules::cell::format_time(certificate.expires_at);
        let remediation = if certificate.recommended_action.is_empty() {
            "bulkhead tls renew"
        } else {
            &certificate.recommended_action
        };
        match certificate.expires_at <= now {
            true => outage(
                ProblemKind::CertificateExpires,
                &certificate.process,
                format!("{} expired at {date}", certificate.file),
                "connections are refused",
                remediation,
            ),
            false => warning(
                ProblemKind::CertificateExpires,
                &certificate.process,
                format!("{} expires at {date}", certificate.file),
                "none yet",
                remediation,
            ),
        }
    };

    tls.expiring.iter().map(to_problem).collect()
}

/// Reports that snapshots of the directory are no longer being taken. `age` is the age of the newest snapshot, and
/// `interval` is the time between snapshots.
pub fn directory_snapshot_problem(node: NodeId, age: Duration, interval: Duration) -> Option<DetectedProblem> {
    let description =
        format!("its last snapshot of the directory is {} old", text::format_count(age.as_secs() / 60, "minute"));
    let remediation = "check the node's log to see why snapshots are failing";
    let subject = FleetProcess::ControlPlane { node }.to_string();
    (age > interval * 2).then(|| warning(ProblemKind::DirectorySnapshotOld, &subject, description, "none", remediation))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_api::health::Severity;

    const NOW: Timestamp = Timestamp(1_772_323_200_000);

    fn router(port: u16) -> FleetProcess {
        FleetProcess::Router { admin_address: ([10, 0, 0, 7], port).into() }
    }

    fn control_plane(node: u64) -> FleetProcess {
        FleetProcess::ControlPlane { node: NodeId(node) }
    }

    fn problem_subjects(last_report_times: &[(FleetProcess, Timestamp)]) -> Vec<(Severity, String)> {
        let members = [1, 2].map(NodeId);
        let problems = process_problems(last_report_times, &members, NodeId(1), Duration::from_secs(60), NOW);
        problems.into_iter().map(|problem| (problem.severity, problem.subject)).collect()
    }

    #[test]
    fn losing_last_router_is_outage_and_losing_one_of_two_is_warning() {
        let stale_report_at = NOW.minus(PROCESS_DOWN_AFTER * 2);
        let other_node = (control_plane(2), NOW);
        let name = || router(1).to_string();
        assert_eq!(problem_subjects(&[(router(1), NOW), other_node.clone()]), []);
        assert_eq!(problem_subjects(&[(router(1), stale_report_at), other_node.clone()]), [(Severity::Outage, name())]);

        let two_routers = [(router(1), stale_report_at), (router(2), NOW), other_node.clone()];
        assert_eq!(problem_subjects(&two_routers), [(Severity::Warning, name())]);
        assert_eq!(
            problem_subjects(&[other_node]),
            [(Severity::Warning, "routers".to_owned())],
            "the absence of any router report is a problem"
        );

        let with_lost_node = [(router(1), NOW), (control_plane(2), stale_report_at)];
        assert_eq!(problem_subjects(&with_lost_node), [(Severity::Warning, "control-plane-2".to_owned())]);
    }

    #[test]
    fn health_is_unknown_until_a_router_has_reported() {
        let kinds = |last_report_times: &[(FleetProcess, Timestamp)]| -> Vec<ProblemKind> {
            process_problems(last_report_times, &[NodeId(1)], NodeId(1), Duration::ZERO, NOW)
                .iter()
                .map(|problem| problem.kind)
                .collect()
        };
        assert_eq!(kinds(&[]), [ProblemKind::HealthUnknown]);
        assert_eq!(kinds(&[(router(1), NOW)]), []);
    }

    #[test]
    fn directory_snapshot_is_old_after_two_intervals() {
        let minutes = |minutes: u64| Duration::from_secs(minutes * 60);
        assert_eq!(directory_snapshot_problem(NodeId(1), minutes(119), minutes(60)), None);
        assert!(directory_snapshot_problem(NodeId(1), minutes(121), minutes(60)).is_some());
    }
}
