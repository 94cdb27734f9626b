//! The health report of a standalone server that no host has joined. It speaks of "the server" instead of its parts,
//! and has only remedies that need no other machine.

use bulkhead_api::{
    health::{HealthReport, Problem, ProblemKind},
    single_server::{reword, reword_listing},
};

/// The beginnings of the subjects that are a part of the server.
const PARTS: [&str; 5] = ["router", "control plane", "control-plane", "hosts", "standalone-1"];
/// A remedy that contains one of these works only in a fleet.
const FLEET_REMEDIES: [&str; 12] = [
    "bulkhead node ",
    "bulkhead disk ",
    "bulkhead host list",
    "bulkhead host replace",
    "bulkhead host revoke",
    "bulkhead-host",
    "bulkhead tls renew",
    "replace-node",
    "other nodes",
    "the stopped nodes",
    "that router or node",
    "the routers' s3 port",
];

pub fn adapt(report: &mut HealthReport) {
    report.checked_summary = "1 server".into();
    report.backup_summary = reword(&report.backup_summary);
    report.notices.iter_mut().for_each(|notice| *notice = reword(notice));
    report.problems.iter_mut().for_each(adapt_problem);
}

fn adapt_problem(problem: &mut Problem) {
    problem.subject = match problem.subject.as_str() {
        "directory" => "accounts and settings".into(),
        subject if PARTS.iter().any(|part| subject.starts_with(part)) => "the server".into(),
        subject => reword_listing(subject),
    };
    problem.description = match problem.kind {
        ProblemKind::RouterDown => "does not accept S3 requests".into(),
        _ => reword(&problem.description),
    };

    let impact = &problem.tenant_impact;
    problem.tenant_impact = match problem.kind {
        ProblemKind::HostsDiffer => "the latest configuration is not in effect".into(),
        ProblemKind::RouterDown => "requests fail".into(),
        _ if impact.starts_with("none while") => "requests may fail".into(),
        _ => reword(impact),
    };

    // A single server recovers by itself, so this command only shows the progress.
    let remedy = &problem.recommended_action;
    let is_recovery = remedy.starts_with("bulkhead cell recover ");
    problem.recommended_action = match problem.kind {
        ProblemKind::CellFailed if is_recovery => {
            problem.description = "its log was repaired, or a part of its directory is older than the rest".into();
            problem.tenant_impact = problem.tenant_impact.replace("their changes", "changes");
            "repeat the writes and revocations that were made since then; this warning ends by itself".into()
        }
        ProblemKind::RequestsFailing if is_recovery => {
            problem.description = "out of service until the server has checked them".into();
            format!("wait a minute; if this persists, `{remedy}` shows the reason")
        }
        ProblemKind::CertificateExpires if remedy.contains("bulkhead tls authority") => {
            "bulkhead secret rotate --all".into()
        }
        ProblemKind::RequestsFailing if remedy.contains("bulkhead cell load") => {
            "check the other problems, and the log of `bulkhead server`".into()
        }
        _ if FLEET_REMEDIES.iter().any(|words| remedy.contains(words)) => {
            "check the log of `bulkhead server` and its disk, then restart it".into()
        }
        _ => reword(remedy),
    };
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitoring::rules::{
        cells::check_disk_rollback, directory_recovery_problem, directory_snapshot_problem, health_unknown_problem,
        hosts::down_host_problem, process_problems, secrets::stalled_rotation,
    };
    use bulkhead_model::{NodeId, Timestamp, api::cell::IndexRecovery};
    use std::time::Duration;

    #[test]
    fn problems_mention_no_part_of_a_fleet() {
        let at = Timestamp(0);
        let recovery = IndexRecovery { at, last_change_at: at, expelled: Vec::new(), is_finished: true };
        let detected = [
            check_disk_rollback(&"standalone".parse().expect("a valid name"), &recovery, at).expect("a problem"),
            directory_recovery_problem(true, false, 0).expect("a problem"),
            directory_recovery_problem(false, false, 2).expect("a problem"),
            process_problems(&[], &[NodeId(1)], NodeId(1), Duration::from_hours(1), at).remove(0),
            directory_snapshot_problem(NodeId(1), Duration::from_hours(9), Duration::from_hours(1)).expect("a problem"),
            down_host_problem(&"standalone".parse().expect("a valid name"), "it appears to be down"),
            health_unknown_problem("node standalone-1", "the node does not report its background jobs"),
            stalled_rotation(&["host standalone".to_owned()]),
        ];

        for detected in detected {
            let mut problem = Problem {
                severity: detected.severity,
                kind: detected.kind,
                subject: detected.subject,
                description: detected.description,
                tenant_impact: detected.tenant_impact,
                since: Timestamp(0),
                recommended_action: detected.remediation,
            };
            adapt_problem(&mut problem);

            let Problem { subject, description, tenant_impact, recommended_action, .. } = problem;
            let text = format!("{subject} {description} {tenant_impact} {recommended_action}");
            assert!(
                !["cell", "node", "host", "router", "control plane"].iter().any(|word| text.contains(word)),
                "{text}"
            );
        }
    }
}
