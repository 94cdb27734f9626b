//! Describes connection failures that are caused by a certificate, for error messages and the log.

use super::{expiry::format_date, x509};
use crate::limits::{TLS_REJECTION_WARNING_INTERVAL, TLS_REJECTION_WARNINGS_MAX};
use bulkhead_model::{Timestamp, api::control_plane::TlsPurpose};
use parking_lot::Mutex;
use rustls::{AlertDescription, CertificateError, ClientConfig, Error as TlsError, pki_types::UnixTime};
use std::{collections::BTreeMap, error::Error, io, net::IpAddr, time::Duration};
use tokio::time::Instant;

/// Returns the reason why a call to `server` failed, if the cause is the server's certificate or that of this process.
pub(crate) fn describe_call_failure(
    error: &(dyn Error + 'static),
    server: &str,
    client_config: &ClientConfig,
) -> Option<String> {
    match find_tls_error(error)? {
        TlsError::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) => {
            Some(expired_message(&format!("the certificate of {server}"), to_timestamp(*not_after)))
        }
        TlsError::InvalidCertificate(CertificateError::Revoked) => {
            Some(format!("the certificate of {server} is revoked"))
        }
        TlsError::InvalidCertificate(reason) => Some(format!("the certificate of {server} is refused: {reason}")),
        TlsError::AlertReceived(AlertDescription::CertificateExpired) => {
            Some(describe_expiry_alert(server, client_config))
        }
        TlsError::AlertReceived(alert) if is_certificate_alert(*alert) => {
            Some(format!("{server} refuses the certificate of this process: {alert:?}"))
        }
        _ => None,
    }
}

/// Returns the reason why a client's handshake failed, if the cause is an expired certificate of the client or of this
/// process.
pub(crate) fn describe_handshake_failure(error: &(dyn Error + 'static), client_ip: IpAddr) -> Option<String> {
    match find_tls_error(error)? {
        TlsError::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) => {
            Some(expired_message(&format!("the certificate of the client {client_ip}"), to_timestamp(*not_after)))
        }
        TlsError::AlertReceived(AlertDescription::CertificateExpired) => {
            Some(format!("the client {client_ip} says that the certificate of this process has expired"))
        }
        _ => None,
    }
}

/// Returns a message that says when the certificate of a Bulkhead process expired, and how to renew it.
pub(super) fn expired_message(certificate_description: &str, expired_at: Timestamp) -> String {
    format!(
        "{certificate_description} expired on {}; {}",
        format_date(expired_at),
        super::expiry::renewal_advice(TlsPurpose::ProcessIdentity)
    )
}

pub(super) fn to_timestamp(time: UnixTime) -> Timestamp {
    Timestamp::default().plus(Duration::from_secs(time.as_secs()))
}

/// Describes a server's TLS alert that this process's certificate has expired. The server's clock may be wrong, so the
/// certificate's expiry time is also compared with the local clock.
fn describe_expiry_alert(server: &str, client_config: &ClientConfig) -> String {
    let client_identity = client_config.client_auth_cert_resolver.resolve(&[], &[]);
    let own_expiry = client_identity.and_then(|key| Some(x509::Certificate::parse(key.cert.first()?).ok()?.expires_at));
    let now = client_config.time_provider.current_time().map(to_timestamp);
    match own_expiry {
        Some(expires_at) if now.is_some_and(|now| now < expires_at) => format!(
            "{server} says that the certificate of this process has expired, but it is valid until {}: compare the \
             clocks of both machines",
            format_date(expires_at)
        ),
        Some(expires_at) => expired_message("the certificate of this process", expires_at),
        None => format!("{server} says that the certificate of this process has expired"),
    }
}

/// Returns whether a server sends this alert when it rejects a client's certificate, before it reads a request.
fn is_certificate_alert(alert: AlertDescription) -> bool {
    matches!(
        alert,
        AlertDescription::BadCertificate
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnknownCA
            | AlertDescription::CertificateRequired
    )
}

/// Finds the rustls error in the source chain of a connection error.
fn find_tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a TlsError> {
    if let Some(tls_error) = error.downcast_ref::<TlsError>() {
        return Some(tls_error);
    }
    // `io::Error::source` returns the source of the wrapped error, and would skip the wrapped error itself.
    match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        Some(inner) => find_tls_error(inner),
        None => find_tls_error(error.source()?),
    }
}

/// The warnings that were logged in the last hour, each with the time at which it was logged.
static RECENT_WARNINGS: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());

/// Logs a warning, at most once an hour for each reason. The limit is needed because a process that cannot connect
/// retries indefinitely. The warning is logged here because most callers log nothing themselves.
pub(crate) fn warn_rate_limited(reason: &str, now: Instant) {
    if record_warning_if_new(&mut RECENT_WARNINGS.lock(), reason, now) {
        tracing::warn!("{reason}");
    }
}

fn record_warning_if_new(recent_warnings: &mut BTreeMap<String, Instant>, reason: &str, now: Instant) -> bool {
    recent_warnings.retain(|_, warned_at| now.saturating_duration_since(*warned_at) < TLS_REJECTION_WARNING_INTERVAL);
    let is_new = recent_warnings.len() < TLS_REJECTION_WARNINGS_MAX && !recent_warnings.contains_key(reason);
    if is_new {
        recent_warnings.insert(reason.to_owned(), now);
    }
    is_new
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::Clock;

    #[test]
    fn warnings_are_deduplicated_and_limited_per_hour() {
        let mut recent_warnings = BTreeMap::new();
        let now = Clock::system().now();
        assert!(
            record_warning_if_new(&mut recent_warnings, "a", now)
                && record_warning_if_new(&mut recent_warnings, "b", now)
                && !record_warning_if_new(&mut recent_warnings, "a", now)
        );

        let later = now + TLS_REJECTION_WARNING_INTERVAL;
        assert!(record_warning_if_new(&mut recent_warnings, "a", later));
        let logged = (0..10 * TLS_REJECTION_WARNINGS_MAX)
            .filter(|n| record_warning_if_new(&mut recent_warnings, &n.to_string(), later));
        assert_eq!(logged.count(), TLS_REJECTION_WARNINGS_MAX - 1);
    }

    #[test]
    fn tls_error_is_found_in_nested_io_errors() {
        let reason = TlsError::AlertReceived(AlertDescription::UnknownCA);
        let wrapped = io::Error::other(io::Error::new(io::ErrorKind::InvalidData, reason.clone()));
        assert_eq!(find_tls_error(&wrapped), Some(&reason));
        assert_eq!(find_tls_error(&io::Error::other("something else")), None);
    }
}
