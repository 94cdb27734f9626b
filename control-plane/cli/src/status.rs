//! `bulkhead status`: shows the state of the control plane and warns about expiring TLS certificates.

use super::{
    CliError, Connection, Output, health,
    output::{facts, time},
};
use crate::endpoints::membership;
use bulkhead_api::TlsStatus;
use bulkhead_model::{Timestamp, api::control_plane::TlsCertificate, text::count};
use bulkhead_service::{
    env::Clock,
    limits::CERTIFICATE_REPORT_INTERVAL,
    tls::expiry::{date, describe, is_near},
};

/// The most processes that the text lists. `--json` lists all of them.
const NAMED_MAX: usize = 10;

pub async fn show(api: &Connection, clock: &Clock) -> Result<Output, CliError> {
    let status = api.call(membership::STATUS).await?;
    let leader = status
        .leader
        .map_or("none; no changes are possible until a leader is elected".into(), |node| format!("node {node}"));
    let nodes: Vec<_> = status.nodes.iter().map(ToString::to_string).collect();
    let count = |count: Option<u64>| count.map_or_else(|| "unknown".to_owned(), |count| count.to_string());
    let mut rows = vec![
        ("build", status.build.clone()),
        ("node", format!("{} (members: {})", status.node, nodes.join(", "))),
        ("leader", leader),
        ("cells", count(status.cells)),
        ("accounts", count(status.accounts)),
        ("buckets", count(status.buckets)),
        ("routing version", count(status.routing_version)),
        (
            "certification",
            if status.uncertified { "WAIVED for the dev blueprint (for tests)" } else { "required" }.into(),
        ),
    ];
    rows.extend(status.unknown.clone().map(|why| ("problem", why)));
    rows.extend(status.tls.as_ref().map(|tls| ("tls", summary(tls))));
    let warnings = warnings(status.tls.as_ref(), &api.in_use, clock.machine());
    Ok(Output::new(facts(&rows) + &warnings, &status).and(&health::worst(api).await))
}

/// How many processes have reported their certificates, the earliest expiry, and the processes that have not reported.
fn summary(tls: &TlsStatus) -> String {
    let first = tls.first_expires_at.map(|first| format!("; the first expires on {}", date(first)));
    let known = format!("certificates reported by {}{}", count(tls.processes, "process"), first.unwrap_or_default());
    if tls.unknown.is_empty() { known } else { format!("{known}; no report from {}", names(&tls.unknown)) }
}

/// The first names of a list, and how many others there are.
fn names(all: &[String]) -> String {
    let named = all[..all.len().min(NAMED_MAX)].join(", ");
    if all.len() > NAMED_MAX { format!("{named} and {} more", all.len() - NAMED_MAX) } else { named }
}

/// The certificates of the fleet's processes and of this command that have expired or are about to. Processes whose certificates
/// were issued on one day
/// share a line.
fn warnings(tls: Option<&TlsStatus>, own: &[TlsCertificate], now: Timestamp) -> String {
    let of_fleet = tls.iter().flat_map(|tls| &tls.expiring).map(|one| {
        let is_silent = one.reported_at.plus(CERTIFICATE_REPORT_INTERVAL * 5) < now;
        let silent = if is_silent { format!(" (last reported at {})", time(one.reported_at)) } else { String::new() };
        (describe(one.purpose, &one.file, one.expires_at, now) + &silent, one.process.clone())
    });
    let of_this = own.iter().filter(|one| is_near(one.expires_at, now));
    let of_this = of_this.map(|one| (describe(one.purpose, &one.file, one.expires_at, now), "this command".to_owned()));
    let mut lines: Vec<(String, Vec<String>)> = Vec::new();
    for (said, process) in of_fleet.chain(of_this) {
        match lines.iter_mut().find(|(known, _)| *known == said) {
            Some((_, processes)) => processes.push(process),
            None => lines.push((said, vec![process])),
        }
    }
    lines.iter().map(|(said, processes)| format!("WARNING {}: {said}\n", names(processes))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_api::ExpiringTlsCertificate;
    use bulkhead_model::api::control_plane::TlsPurpose;
    use std::time::Duration;

    #[test]
    fn each_certificate_that_is_about_to_expire_is_named_with_its_process_and_what_helps() {
        let now = Timestamp(1_772_323_200_000);
        let day = Duration::from_secs(86_400);
        let one = ExpiringTlsCertificate {
            process: "c1-2".into(),
            purpose: TlsPurpose::Process,
            file: "/tls/node.crt".into(),
            expires_at: now.plus(day),
            reported_at: now,
            help: String::new(),
        };
        let gone = ExpiringTlsCertificate {
            process: "c1-3".into(),
            expires_at: now,
            reported_at: now.minus(day),
            ..one.clone()
        };
        let tls = TlsStatus {
            processes: 3,
            first_expires_at: Some(now),
            expiring: vec![gone, one.clone(), ExpiringTlsCertificate { process: "c2-1".into(), ..one }],
            unknown: (4..16).map(|node| format!("c1-{node}")).collect(),
        };
        let own =
            TlsCertificate { purpose: TlsPurpose::Process, file: "operator.crt".into(), expires_at: now.plus(day * 2) };
        let renew = "renew it with `bulkhead tls renew`";
        assert_eq!(
            warnings(Some(&tls), &[own], now).lines().collect::<Vec<_>>(),
            [
                format!(
                    "WARNING c1-3: the certificate in /tls/node.crt expired on 2026-03-01; {renew} (last reported at 2026-02-28T00:00:00Z)"
                ),
                format!("WARNING c1-2, c2-1: the certificate in /tls/node.crt expires on 2026-03-02; {renew}"),
                format!("WARNING this command: the certificate in operator.crt expires on 2026-03-03; {renew}"),
            ]
        );
        let said = summary(&tls);
        assert!(said.contains("the first expires on 2026-03-01; no report from c1-4, "), "{said}");
        assert!(said.ends_with("c1-13 and 2 more"), "{said}");
    }
}
