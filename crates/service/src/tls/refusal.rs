//! Connections that fail because of a certificate: the reason in words, for errors and for the log.

use super::{expiry::date, x509};
use crate::limits::{REFUSAL_WARNING_INTERVAL, REFUSAL_WARNINGS_MAX};
use bulkhead_model::{Timestamp, api::control_plane::TlsPurpose};
use parking_lot::Mutex;
use rustls::{AlertDescription, CertificateError, ClientConfig, Error as TlsError, pki_types::UnixTime};
use std::{collections::BTreeMap, error::Error, io, net::IpAddr, time::Duration};
use tokio::time::Instant;

/// Why a call to `server` failed, if that is because of a certificate: the server's, or that of this process.
pub(crate) fn of_call(error: &(dyn Error + 'static), server: &str, client: &ClientConfig) -> Option<String> {
    match cause(error)? {
        TlsError::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) => {
            Some(expired(&format!("the certificate of {server}"), time(*not_after)))
        }
        TlsError::InvalidCertificate(why) => Some(format!("the certificate of {server} is refused: {why}")),
        TlsError::AlertReceived(AlertDescription::CertificateExpired) => Some(refused_as_expired(server, client)),
        TlsError::AlertReceived(alert) if is_about_certificates(*alert) => {
            Some(format!("{server} refuses the certificate of this process: {alert:?}"))
        }
        _ => None,
    }
}

/// Why the handshake of a client failed, if that is because a certificate has expired: the client's, or that of this process.
pub(crate) fn of_handshake(error: &(dyn Error + 'static), client: IpAddr) -> Option<String> {
    match cause(error)? {
        TlsError::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) => {
            Some(expired(&format!("the certificate of the client {client}"), time(*not_after)))
        }
        TlsError::AlertReceived(AlertDescription::CertificateExpired) => {
            Some(format!("the client {client} says that the certificate of this process has expired"))
        }
        _ => None,
    }
}

/// Says since when a certificate between our own processes is no longer valid, and how to renew it.
pub(super) fn expired(what: &str, since: Timestamp) -> String {
    format!("{what} expired on {}; {}", date(since), super::expiry::help(TlsPurpose::Process))
}

pub(super) fn time(time: UnixTime) -> Timestamp {
    Timestamp::default().plus(Duration::from_secs(time.as_secs()))
}

/// A server's clock may be wrong, so its word is compared with the certificate.
fn refused_as_expired(server: &str, client: &ClientConfig) -> String {
    let shown = client.client_auth_cert_resolver.resolve(&[], &[]);
    let own = shown.and_then(|key| Some(x509::Certificate::parse(key.cert.first()?).ok()?.expires_at));
    let now = client.time_provider.current_time().map(time);
    match own {
        Some(expires_at) if now.is_some_and(|now| now < expires_at) => format!(
            "{server} says that the certificate of this process has expired, but it is valid until {}: compare the clocks of both machines",
            date(expires_at)
        ),
        Some(expires_at) => expired("the certificate of this process", expires_at),
        None => format!("{server} says that the certificate of this process has expired"),
    }
}

/// Whether a server sends this alert when it refuses a client's certificate, before it reads a request.
fn is_about_certificates(alert: AlertDescription) -> bool {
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

/// The error of rustls behind an error of a connection.
fn cause<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a TlsError> {
    if let Some(found) = error.downcast_ref::<TlsError>() {
        return Some(found);
    }
    // The source of an `io::Error` is that of the error inside, which would be skipped.
    match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        Some(inside) => cause(inside),
        None => cause(error.source()?),
    }
}

/// The warnings of the last hour.
static WARNED: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());

/// Logs a warning, at most once an hour: processes that cannot connect try again without end, and mostly log nothing themselves.
pub(crate) fn warn(why: &str, now: Instant) {
    if is_new(&mut WARNED.lock(), why, now) {
        tracing::warn!("{why}");
    }
}

fn is_new(warned: &mut BTreeMap<String, Instant>, why: &str, now: Instant) -> bool {
    warned.retain(|_, since| now.saturating_duration_since(*since) < REFUSAL_WARNING_INTERVAL);
    let is_new = warned.len() < REFUSAL_WARNINGS_MAX && !warned.contains_key(why);
    if is_new {
        warned.insert(why.to_owned(), now);
    }
    is_new
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::Clock;

    #[test]
    fn the_same_warning_is_logged_once_an_hour_and_strangers_cannot_fill_the_log() {
        let mut warned = BTreeMap::new();
        let now = Clock::system().now();
        assert!(is_new(&mut warned, "a", now) && is_new(&mut warned, "b", now) && !is_new(&mut warned, "a", now));
        let later = now + REFUSAL_WARNING_INTERVAL;
        assert!(is_new(&mut warned, "a", later));
        let logged = (0..10 * REFUSAL_WARNINGS_MAX).filter(|n| is_new(&mut warned, &n.to_string(), later));
        assert_eq!(logged.count(), REFUSAL_WARNINGS_MAX - 1);
    }

    #[test]
    fn the_reason_is_found_in_whatever_an_error_is_wrapped() {
        let why = TlsError::AlertReceived(AlertDescription::UnknownCA);
        let wrapped = io::Error::other(io::Error::new(io::ErrorKind::InvalidData, why.clone()));
        assert_eq!(cause(&wrapped), Some(&why));
        assert_eq!(cause(&io::Error::other("something else")), None);
    }
}
