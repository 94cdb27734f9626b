//! Detects hosts whose configuration differs from that of the others.

use super::{DetectedProblem, warning};
use crate::{limits::health::HOSTS_LISTED_MAX, provision::hosts::rules::ObservedHost};
use bulkhead_api::health::ProblemKind;
use bulkhead_hosting::{
    host_config::OVERRIDE_FILES,
    protocol::{HostReport, WORKER_PROCESS},
};
use bulkhead_model::Timestamp;
use std::{cmp::Ordering, collections::BTreeMap};

const IMPACT: &str = "requests may be handled differently, depending on the host that they reach";

/// Returns the hosts whose agents report their configuration.
fn comparable_hosts(hosts: &[ObservedHost]) -> impl Iterator<Item = (&ObservedHost, &HostReport)> {
    hosts.iter().filter_map(|host| Some((host, host.report.as_ref()?)))
}

fn format_names(hosts: &[&ObservedHost]) -> String {
    let names: Vec<_> = hosts.iter().take(HOSTS_LISTED_MAX).map(|host| host.name.to_string()).collect();
    match hosts.len() - names.len() {
        0 => names.join(", "),
        omitted => format!("{} and {omitted} more", names.join(", ")),
    }
}

fn uses_file(host: &ObservedHost, report: &HostReport, file: &str) -> bool {
    match file {
        "router.toml" => host.record.runs_router,
        "control-plane.toml" => host.record.control_plane_node_id.is_some(),
        "worker.toml" => report.process(WORKER_PROCESS).is_some(),
        _ => host.record.nodes_desired_to_run().next().is_some(),
    }
}

/// Reports the files in `host.d` that differ between the hosts that use them. A digest also covers the shared
/// configuration, so only the hosts that have its version of `changed_at` are compared.
pub fn override_problem(hosts: &[ObservedHost], changed_at: Option<Timestamp>) -> Option<DetectedProblem> {
    let describe_difference = |file: &str| {
        let mut groups = BTreeMap::<Option<&String>, Vec<&ObservedHost>>::new();
        for (host, report) in comparable_hosts(hosts) {
            if report.config_changed_at == changed_at && uses_file(host, report, file) {
                groups.entry(report.override_digests.get(file)).or_default().push(host);
            }
        }

        let versions = groups.iter().take(HOSTS_LISTED_MAX).map(|(digest, group)| match digest {
            Some(_) => format!("one version on {}", format_names(group)),
            None => format!("none on {}", format_names(group)),
        });
        (groups.len() > 1).then(|| format!("{file} differs ({})", Vec::from_iter(versions).join("; ")))
    };

    let differences: Vec<_> = OVERRIDE_FILES.into_iter().filter_map(describe_difference).collect();
    let remediation = "put the settings into the fleet file, apply it, and delete the files in /etc/bulkhead/host.d; \
                       or make those files identical";
    (!differences.is_empty())
        .then(|| warning(ProblemKind::HostsDiffer, "files in host.d", differences.join("; "), IMPACT, remediation))
}

/// Reports the hosts whose shared configuration is older than the directory's, and those on which it is newer.
pub fn config_version_problems(hosts: &[ObservedHost], changed_at: Option<Timestamp>) -> Vec<DetectedProblem> {
    let cases = [
        (
            Ordering::Less,
            "outdated configuration",
            "the latest configuration has not been stored on",
            "run `journalctl -u bulkhead-host` on those hosts",
        ),
        (
            Ordering::Greater,
            "lost configuration",
            "the directory has gone back to an older configuration than the one on",
            "apply the fleet file again: bulkhead apply fleet.toml",
        ),
    ];

    let to_problem = |(ordering, subject, description, remediation): (Ordering, &str, &str, &str)| {
        let matching =
            comparable_hosts(hosts).filter(|(_, report)| report.config_changed_at.cmp(&changed_at) == ordering);
        let matching: Vec<_> = matching.map(|(host, _)| host).collect();
        let description = format!("{description} {}", format_names(&matching));
        (!matching.is_empty()).then(|| warning(ProblemKind::HostsDiffer, subject, description, IMPACT, remediation))
    };
    cases.into_iter().filter_map(to_problem).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hosts::apply::tests::serving_hosts;

    fn routers() -> Vec<ObservedHost> {
        let mut hosts = serving_hosts().0;
        for host in &mut hosts {
            host.record.runs_router = true;
        }
        hosts
    }

    fn report(host: &mut ObservedHost) -> &mut HostReport {
        host.report.as_mut().expect("serving")
    }

    #[test]
    fn missing_override_is_a_difference_only_on_hosts_with_the_role() {
        let mut hosts = routers();
        for host in &mut hosts[1..] {
            report(host).override_digests.insert("router.toml".into(), "ab".into());
        }
        assert!(override_problem(&hosts, None).is_some_and(|problem| problem.description.contains("none on h1;")));

        hosts[0].record.runs_router = false;
        assert_eq!(override_problem(&hosts, None), None);
    }

    #[test]
    fn older_and_newer_configurations_are_separate_problems() {
        let mut hosts = routers();
        assert_eq!(config_version_problems(&hosts, None), Vec::new());

        report(&mut hosts[1]).config_changed_at = Some(Timestamp(3));
        let problems = config_version_problems(&hosts[..2], Some(Timestamp(2)));
        assert!(problems[0].description.ends_with("on h1") && problems[1].description.ends_with("on h2"));
    }
}
