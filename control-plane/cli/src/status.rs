//! `bulkhead status`: shows the state of the control plane and warns about expiring TLS certificates.

use super::{
    CliError, Connection, Output, health,
    output::{format_time, key_value_lines},
};
use crate::endpoints::membership;
use bulkhead_api::TlsStatus;
use bulkhead_model::{Timestamp, api::control_plane::TlsCertificateInfo, text::format_count};
use bulkhead_service::{
    env::Clock,
    limits::CERTIFICATE_REPORT_INTERVAL,
    tls::expiry::{describe_expiry, expires_soon, format_date},
};

/// The maximum number of processes that the text output lists. `--json` lists all of them.
const LISTED_PROCESSES_MAX: usize = 10;

pub async fn show(api: &Connection, clock: &Clock) -> Result<Output, CliError> {
    let status = api.call(membership::STATUS).await?;
    let leader = status
        .leader
        .map_or("none; no changes are possible until a leader is elected".into(), |node| format!("node {node}"));
    let nodes: Vec<_> = status.nodes.iter().map(ToString::to_string).collect();
    let count_or_unknown =
        |optional_count: Option<u64>| optional_count.map_or_else(|| "unknown".to_owned(), |count| count.to_string());

    let mut rows = vec![
        ("build", status.build.clone()),
        ("node", format!("{} (members: {})", status.node, nodes.join(", "))),
        ("leader", leader),
        ("cells", count_or_unknown(status.cells)),
        ("accounts", count_or_unknown(status.accounts)),
        ("buckets", count_or_unknown(status.buckets)),
        ("routing version", count_or_unknown(status.routing_version)),
        (
            "certification",
            if status.certification_waived { "WAIVED for the dev blueprint (for tests)" } else { "required" }.into(),
        ),
    ];

    rows.extend(status.unavailable_reason.clone().map(|reason| ("problem", reason)));
    rows.extend(status.tls.as_ref().map(|tls| ("tls", tls_summary(tls))));
    let warnings = expiry_warnings(status.tls.as_ref(), &api.tls_certificates_in_use, clock.machine_time());
    Ok(Output::new(key_value_lines(&rows) + &warnings, &status)
        .append_text(&health::format_most_severe_problems(api).await))
}

/// Formats the number of processes that have reported their TLS certificates, the earliest expiry, and the nodes that
/// have not reported.
fn tls_summary(tls: &TlsStatus) -> String {
    let earliest_expiry = tls
        .earliest_expires_at
        .map(|earliest_expiry| format!("; the first expires on {}", format_date(earliest_expiry)));
    let summary = format!(
        "certificates reported by {}{}",
        format_count(tls.process_count, "process"),
        earliest_expiry.unwrap_or_default()
    );
    if tls.unreported_nodes.is_empty() {
        summary
    } else {
        format!("{summary}; no report from {}", abbreviated_list(&tls.unreported_nodes))
    }
}

/// Joins the first few names, followed by "and N more" if there are others.
fn abbreviated_list(names: &[String]) -> String {
    let listed_names = names[..names.len().min(LISTED_PROCESSES_MAX)].join(", ");
    if names.len() > LISTED_PROCESSES_MAX {
        format!("{listed_names} and {} more", names.len() - LISTED_PROCESSES_MAX)
    } else {
        listed_names
    }
}

/// Formats a warning for each TLS certificate that has expired or expires soon, whether it belongs to a process of the
/// fleet or to this CLI. Processes with an identical warning share one line.
fn expiry_warnings(tls: Option<&TlsStatus>, cli_certificates: &[TlsCertificateInfo], now: Timestamp) -> String {
    let fleet_warnings = tls.iter().flat_map(|tls| &tls.expiring).map(|certificate| {
        let is_stale = certificate.reported_at.plus(CERTIFICATE_REPORT_INTERVAL * 5) < now;
        let stale_note = if is_stale {
            format!(" (last reported at {})", format_time(certificate.reported_at))
        } else {
            String::new()
        };
        (
            describe_expiry(certificate.purpose, &certificate.file, certificate.expires_at, now) + &stale_note,
            certificate.process.clone(),
        )
    });

    let cli_warnings = cli_certificates.iter().filter(|certificate| expires_soon(certificate.expires_at, now));
    let cli_warnings = cli_warnings.map(|certificate| {
        (
            describe_expiry(certificate.purpose, &certificate.file, certificate.expires_at, now),
            "this command".to_owned(),
        )
    });
    let mut lines: Vec<(String, Vec<String>)> = Vec::new();

    for (message, process) in fleet_warnings.chain(cli_warnings) {
        match lines.iter_mut().find(|(existing, _)| *existing == message) {
            Some((_, processes)) => processes.push(process),
            None => lines.push((message, vec![process])),
        }
    }

    lines.iter().map(|(message, processes)| format!("WARNING {}: {message}\n", abbreviated_list(processes))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_api::ExpiringTlsCertificate;
    use bulkhead_model::api::control_plane::TlsPurpose;
    use std::time::Duration;

    #[test]
    fn expiry_warnings_list_process_and_remedy() {
        let now = Timestamp(1_772_323_200_000);
        let day = Duration::from_secs(86_400);
        let certificate = ExpiringTlsCertificate {
            process: "c1-2".into(),
            purpose: TlsPurpose::ProcessIdentity,
            file: "/tls/node.crt".into(),
            expires_at: now.plus(day),
            reported_at: now,
            recommended_action: String::new(),
        };

        let expired = ExpiringTlsCertificate {
            process: "c1-3".into(),
            expires_at: now,
            reported_at: now.minus(day),
            ..certificate.clone()
        };

        let tls = TlsStatus {
            process_count: 3,
            earliest_expires_at: Some(now),
            expiring: vec![
                expired,
                certificate.clone(),
                ExpiringTlsCertificate { process: "c2-1".into(), ..certificate },
            ],
            unreported_nodes: (4..16).map(|node| format!("c1-{node}")).collect(),
        };

        let cli_certificate = TlsCertificateInfo {
            purpose: TlsPurpose::ProcessIdentity,
            file: "operator.crt".into(),
            expires_at: now.plus(day * 2),
        };
        let renewal_hint = "renew it with `bulkhead tls renew`";
        assert_eq!(
            expiry_warnings(Some(&tls), &[cli_certificate], now).lines().collect::<Vec<_>>(),
            [
                format!(
                    "WARNING c1-3: the certificate in /tls/node.crt expired on 2026-03-01; {renewal_hint} (last \
                     reported at 2026-02-28T00:00:00Z)"
                ),
                format!("WARNING c1-2, c2-1: the certificate in /tls/node.crt expires on 2026-03-02; {renewal_hint}"),
                format!("WARNING this command: the certificate in operator.crt expires on 2026-03-03; {renewal_hint}"),
            ]
        );

        let message = tls_summary(&tls);
        assert!(message.contains("the first expires on 2026-03-01; no report from c1-4, "), "{message}");
        assert!(message.ends_with("c1-13 and 2 more"), "{message}");
    }
}
