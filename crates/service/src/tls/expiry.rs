//! Reports the remaining validity of a process's TLS certificates as a metric, and logs warnings before they expire.

use super::x509;
use crate::limits::{TLS_EXPIRY_WARNING_INTERVAL, TLS_EXPIRY_WARNING_LEAD_TIME};
use bulkhead_model::{
    Timestamp,
    api::control_plane::{TlsCertificateInfo, TlsPurpose},
};
use rustls::pki_types::CertificateDer;
use std::path::Path;
use time::OffsetDateTime;

/// Returns advice on how to renew a certificate with this purpose.
pub fn renewal_advice(purpose: TlsPurpose) -> &'static str {
    match purpose {
        TlsPurpose::ProcessIdentity => "renew it with `bulkhead tls renew`",
        TlsPurpose::CertificateAuthority => {
            "create a new CA with `bulkhead tls authority`, then follow docs/operators/tls.md to switch to it"
        }
        TlsPurpose::S3Clients => "get a new one from its CA, and replace the file",
    }
}

/// Returns whether a certificate has expired, or expires soon enough to warn the operator.
pub fn expires_soon(expires_at: Timestamp, now: Timestamp) -> bool {
    expires_at <= now.plus(TLS_EXPIRY_WARNING_LEAD_TIME)
}

/// Returns a message that says which certificate expires, when, and how to renew it.
pub fn describe_expiry(purpose: TlsPurpose, file: &str, expires_at: Timestamp, now: Timestamp) -> String {
    let subject = match purpose {
        TlsPurpose::ProcessIdentity => "the certificate in",
        TlsPurpose::CertificateAuthority => "the CA in",
        TlsPurpose::S3Clients => "the certificate for S3 clients in",
    };
    let verb = if expires_at <= now { "expired" } else { "expires" };
    format!("{subject} {file} {verb} on {}; {}", format_date(expires_at), renewal_advice(purpose))
}

/// Formats the UTC date of a timestamp, such as `2026-03-01`.
pub fn format_date(time: Timestamp) -> String {
    let seconds = i64::try_from(time.unix_seconds()).unwrap_or(i64::MAX);
    OffsetDateTime::from_unix_timestamp(seconds)
        .map_or_else(|_| format!("{seconds} s after 1970"), |time| time.date().to_string())
}

/// Returns the purpose, the file name and the earliest expiry time of the certificates in a file. Returns `None` if
/// none of them has a readable date.
pub(super) fn chain_expiry_info(
    purpose: TlsPurpose,
    file: &Path,
    chain: &[CertificateDer<'_>],
) -> Option<TlsCertificateInfo> {
    let expiry_times = chain
        .iter()
        .filter_map(|certificate| x509::Certificate::parse(certificate).ok())
        .map(|certificate| certificate.expires_at);
    Some(TlsCertificateInfo { purpose, file: file.display().to_string(), expires_at: expiry_times.min()? })
}

/// Publishes certificate expiry, and remembers when warnings were last logged.
#[derive(Debug, Default)]
pub(super) struct ExpiryMonitor {
    warned_at: Option<Timestamp>,
}

impl ExpiryMonitor {
    /// Updates the metric for the certificates in use, and returns the warnings to log. Warnings are returned at most
    /// once a day.
    pub fn update_and_get_warnings(&mut self, certificates: &[TlsCertificateInfo], now: Timestamp) -> Vec<String> {
        for TlsCertificateInfo { purpose, file, expires_at } in certificates {
            let remaining_seconds = expires_at.unix_seconds() as f64 - now.unix_seconds() as f64;
            metrics::gauge!("bulkhead_tls_certificate_remaining_seconds", "purpose" => purpose.name(), "file" => file.clone())
                .set(remaining_seconds);
        }

        // A warning time in the future means that the clock was set back. Do not count it as recent.
        let is_recent = |warned_at: Timestamp| warned_at <= now && now < warned_at.plus(TLS_EXPIRY_WARNING_INTERVAL);
        if self.warned_at.is_some_and(is_recent) {
            return Vec::new();
        }

        let expiring = certificates.iter().filter(|certificate| expires_soon(certificate.expires_at, now));
        let warnings: Vec<_> = expiring
            .map(|certificate| describe_expiry(certificate.purpose, &certificate.file, certificate.expires_at, now))
            .collect();
        if !warnings.is_empty() {
            self.warned_at = Some(now);
        }
        warnings
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use metrics_exporter_prometheus::PrometheusBuilder;
    use std::time::Duration;

    const DAY: Duration = Duration::from_secs(86_400);
    /// 2026-03-01.
    const EXPIRY: Timestamp = Timestamp(1_772_323_200_000);

    fn process_certificate(expires_at: Timestamp) -> [TlsCertificateInfo; 1] {
        [TlsCertificateInfo { purpose: TlsPurpose::ProcessIdentity, file: "/tls/node.crt".into(), expires_at }]
    }

    #[test]
    fn warnings_start_30_days_before_expiry_and_repeat_daily() {
        let mut monitor = ExpiryMonitor::default();
        let mut warning_count =
            |now: Timestamp| monitor.update_and_get_warnings(&process_certificate(EXPIRY), now).len();
        let first_warning_at = EXPIRY.minus(DAY * 30);
        assert_eq!(warning_count(first_warning_at.minus(Duration::from_secs(1))), 0);
        assert_eq!(
            (
                warning_count(first_warning_at),
                warning_count(first_warning_at.plus(DAY / 2)),
                warning_count(first_warning_at.plus(DAY))
            ),
            (1, 0, 1)
        );

        assert_eq!(warning_count(first_warning_at), 1, "the clock was set back");
        assert_eq!(
            monitor.update_and_get_warnings(&process_certificate(EXPIRY.plus(DAY * 90)), EXPIRY).len(),
            0,
            "the certificate was renewed"
        );

        let messages =
            ExpiryMonitor::default().update_and_get_warnings(&process_certificate(EXPIRY), EXPIRY.minus(DAY));
        assert_eq!(
            messages,
            ["the certificate in /tls/node.crt expires on 2026-03-01; renew it with `bulkhead tls renew`"]
        );

        assert!(
            ExpiryMonitor::default().update_and_get_warnings(&process_certificate(EXPIRY), EXPIRY)[0]
                .contains("expired on 2026-03-01")
        );
    }

    #[test]
    fn remaining_time_metric_follows_the_clock_and_renewals() {
        let recorder = PrometheusBuilder::new().build_recorder();
        let gauge_value = || {
            let text = recorder.handle().render();
            let series = "bulkhead_tls_certificate_remaining_seconds{purpose=\"process\",file=\"/tls/node.crt\"} ";
            text.lines().find_map(|line| line.strip_prefix(series)).map(str::to_owned)
        };

        let mut monitor = ExpiryMonitor::default();
        for (expires_at, now, remaining_seconds) in [
            (EXPIRY, EXPIRY.minus(DAY), "86400"),
            (EXPIRY, EXPIRY.plus(DAY), "-86400"),
            (EXPIRY.plus(DAY), EXPIRY, "86400"),
        ] {
            metrics::with_local_recorder(&recorder, || {
                monitor.update_and_get_warnings(&process_certificate(expires_at), now)
            });
            assert_eq!(gauge_value().as_deref(), Some(remaining_seconds));
        }
    }
}
