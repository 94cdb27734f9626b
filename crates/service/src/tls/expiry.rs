//! How long the certificates of a process are valid: a metric, and warnings in the log before they expire.

use super::x509;
use crate::limits::{EXPIRY_WARNING, EXPIRY_WARNING_INTERVAL};
use bulkhead_model::{
    Timestamp,
    api::control_plane::{TlsCertificate, TlsPurpose},
};
use rustls::pki_types::CertificateDer;
use std::path::Path;
use time::OffsetDateTime;

/// What to do when a certificate for this purpose expires.
pub fn help(purpose: TlsPurpose) -> &'static str {
    match purpose {
        TlsPurpose::Process => "renew it with `bulkhead tls renew`",
        TlsPurpose::Authority => {
            "create a new CA with `bulkhead tls authority`, then follow docs/operators/tls.md to switch to it"
        }
        TlsPurpose::Clients => "get a new one from its CA, and replace the file",
    }
}

/// Whether a certificate has expired or will so soon that its operator must know.
pub fn is_near(expires_at: Timestamp, now: Timestamp) -> bool {
    expires_at <= now.plus(EXPIRY_WARNING)
}

/// Which certificate expires when, and what to do.
pub fn describe(purpose: TlsPurpose, file: &str, expires_at: Timestamp, now: Timestamp) -> String {
    let what = match purpose {
        TlsPurpose::Process => "the certificate in",
        TlsPurpose::Authority => "the CA in",
        TlsPurpose::Clients => "the certificate for S3 clients in",
    };
    let when = if expires_at <= now { "expired" } else { "expires" };
    format!("{what} {file} {when} on {}; {}", date(expires_at), help(purpose))
}

/// The day of a time, such as `2026-03-01`, in UTC.
pub fn date(time: Timestamp) -> String {
    let seconds = i64::try_from(time.seconds()).unwrap_or(i64::MAX);
    OffsetDateTime::from_unix_timestamp(seconds)
        .map_or_else(|_| format!("{seconds} s after 1970"), |time| time.date().to_string())
}

/// The certificates of a file as reports name them. `None` if none of them has a date that can be read.
pub(super) fn of_file(purpose: TlsPurpose, file: &Path, chain: &[CertificateDer<'_>]) -> Option<TlsCertificate> {
    let dates = chain.iter().filter_map(|one| x509::Certificate::parse(one).ok()).map(|one| one.expires_at);
    Some(TlsCertificate { purpose, file: file.display().to_string(), expires_at: dates.min()? })
}

/// Remembers when warnings were logged.
#[derive(Debug, Default)]
pub(super) struct Watch {
    warned: Option<Timestamp>,
}

impl Watch {
    /// Updates the metric for the certificates in use. Returns the warnings to log: at first, and then once a day.
    pub fn look(&mut self, in_use: &[TlsCertificate], now: Timestamp) -> Vec<String> {
        for TlsCertificate { purpose, file, expires_at } in in_use {
            let left = expires_at.seconds() as f64 - now.seconds() as f64;
            metrics::gauge!("bulkhead_tls_certificate_remaining_seconds", "purpose" => purpose.name(), "file" => file.clone())
                .set(left);
        }
        // The clock may have been set back since.
        let was_just = |warned: Timestamp| warned <= now && now < warned.plus(EXPIRY_WARNING_INTERVAL);
        if self.warned.is_some_and(was_just) {
            return Vec::new();
        }
        let near = in_use.iter().filter(|one| is_near(one.expires_at, now));
        let warnings: Vec<_> = near.map(|one| describe(one.purpose, &one.file, one.expires_at, now)).collect();
        if !warnings.is_empty() {
            self.warned = Some(now);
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
    const END: Timestamp = Timestamp(1_772_323_200_000);

    fn own(expires_at: Timestamp) -> [TlsCertificate; 1] {
        [TlsCertificate { purpose: TlsPurpose::Process, file: "/tls/node.crt".into(), expires_at }]
    }

    #[test]
    fn from_30_days_before_the_end_a_process_warns_at_its_start_and_once_a_day() {
        let mut watch = Watch::default();
        let mut warnings = |now: Timestamp| watch.look(&own(END), now).len();
        let begin = END.minus(DAY * 30);
        assert_eq!(warnings(begin.minus(Duration::from_secs(1))), 0);
        assert_eq!((warnings(begin), warnings(begin.plus(DAY / 2)), warnings(begin.plus(DAY))), (1, 0, 1));
        assert_eq!(warnings(begin), 1, "the clock was set back");
        assert_eq!(watch.look(&own(END.plus(DAY * 90)), END).len(), 0, "it was renewed");
        let said = Watch::default().look(&own(END), END.minus(DAY));
        assert_eq!(
            said,
            ["the certificate in /tls/node.crt expires on 2026-03-01; renew it with `bulkhead tls renew`"]
        );
        assert!(Watch::default().look(&own(END), END)[0].contains("expired on 2026-03-01"));
    }

    #[test]
    fn the_time_left_is_a_metric_that_follows_the_clock_and_renewals() {
        let recorder = PrometheusBuilder::new().build_recorder();
        let shown = || {
            let text = recorder.handle().render();
            let series = "bulkhead_tls_certificate_remaining_seconds{purpose=\"process\",file=\"/tls/node.crt\"} ";
            text.lines().find_map(|line| line.strip_prefix(series)).map(str::to_owned)
        };
        let mut watch = Watch::default();
        for (expires_at, now, left) in
            [(END, END.minus(DAY), "86400"), (END, END.plus(DAY), "-86400"), (END.plus(DAY), END, "86400")]
        {
            metrics::with_local_recorder(&recorder, || watch.look(&own(expires_at), now));
            assert_eq!(shown().as_deref(), Some(left));
        }
    }
}
