//! The ACME state that routers share, and the rules for when to order a certificate. Performs no I/O.
//!
//! Routers of different builds exchange the state as JSON, so a new field needs a default.

use crate::limits::{
    ACME_BACKOFF, ACME_INDEPENDENT_ORDER_DELAY, ACME_ORDER_LEASE, ACME_PAUSE_AFTER_SUCCESS, ACME_RETRY_AFTER_MAX,
};
use anyhow::Context as _;
use bulkhead_model::Timestamp;
use bulkhead_service::tls::{crypto_provider, x509};
use rustls::{
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    sign::CertifiedKey,
};
use serde::{Deserialize, Serialize};
use std::time::Duration;

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateState {
    #[serde(rename = "issued")]
    pub certificate: Option<IssuedCertificate>,
    pub backoff: Backoff,
}

/// A TLS certificate from the certificate authority. A newer one compares as greater.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct IssuedCertificate {
    pub obtained_at: Timestamp,
    pub renew_at: Timestamp,
    pub expires_at: Timestamp,
    /// The certificate chain and the private key.
    pub pem: String,
}

/// The back-off that determines when the next order is allowed. A newer value compares as greater.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Backoff {
    changed_at: Timestamp,
    /// The number of orders started since the last success.
    attempts: usize,
    pub until: Timestamp,
    /// Why the last order failed.
    pub error: Option<String>,
}

impl IssuedCertificate {
    /// Checks that a router can serve `pem`, and takes the times from the certificate.
    pub fn parse(pem: String) -> anyhow::Result<Self> {
        let chain = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>()?;
        let leaf = x509::Certificate::parse(chain.first().context("the certificate chain is empty")?)?;
        let key = PrivateKeyDer::from_pem_slice(pem.as_bytes())?;
        CertifiedKey::from_der(chain, key, &crypto_provider()).context("the certificate does not match its key")?;
        let renew_at = Timestamp(leaf.valid_from.0.midpoint(leaf.expires_at.0));
        Ok(Self { obtained_at: leaf.valid_from, renew_at, expires_at: leaf.expires_at, pem })
    }

    pub fn leaf(&self) -> anyhow::Result<x509::Certificate> {
        Ok(x509::Certificate::parse(&CertificateDer::from_pem_slice(self.pem.as_bytes())?)?)
    }

    fn lifetime(&self) -> Duration {
        Duration::from_millis(self.expires_at.0.saturating_sub(self.obtained_at.0))
    }
}

impl CertificateState {
    pub fn pem(&self) -> Option<String> {
        self.certificate.as_ref().map(|certificate| certificate.pem.clone())
    }

    /// Keeps the newer certificate and the newer back-off, so that routers converge after an outage, or after the
    /// control plane's database was restored to an older state.
    pub fn merge(&mut self, other: Self) {
        self.certificate = self.certificate.take().max(other.certificate);
        self.backoff = std::mem::take(&mut self.backoff).max(other.backoff);
    }

    /// Whether to order a certificate now. `suggested_renew_at`, the renewal time that the certificate authority
    /// suggests, can only make a renewal earlier, because a later one would trigger Bulkhead's warnings about an
    /// expiring certificate.
    pub fn is_order_due(&self, suggested_renew_at: Option<Timestamp>, now: Timestamp) -> bool {
        // Ignore a back-off that ends implausibly far in the future. It can only come from a router with a wrong clock,
        // and obeying it could let the certificate expire.
        let is_backing_off = now < self.backoff.until && self.backoff.until <= now.plus(ACME_RETRY_AFTER_MAX * 2);
        !is_backing_off
            && (self.certificate.as_ref().is_none_or(|certificate| certificate.renew_at <= now)
                || suggested_renew_at.is_some_and(|suggested_at| suggested_at <= now))
    }

    /// Whether a router that has been unable to reach the control plane since `outage_since` should order a certificate
    /// on its own, at the risk of a duplicate order. This requires a long outage, and a certificate that is missing or
    /// in the last quarter of its lifetime.
    pub fn may_order_without_control_plane(&self, outage_since: Timestamp, now: Timestamp) -> bool {
        let Some(certificate) = &self.certificate else {
            return outage_since.plus(ACME_INDEPENDENT_ORDER_DELAY) <= now;
        };
        outage_since.plus(ACME_INDEPENDENT_ORDER_DELAY.min(certificate.lifetime() / 8)) <= now
            && certificate.expires_at.minus(certificate.lifetime() / 4) <= now
    }

    /// Counts an order before it is placed, so that a crash cannot skip the back-off. This also keeps other routers
    /// from ordering in the meantime.
    pub fn start_order(&mut self, now: Timestamp) {
        self.backoff.attempts = self.backoff.attempts.saturating_add(1);
        self.set_backoff(now.plus(self.backoff_delay().max(ACME_ORDER_LEASE)), None, now);
    }

    pub fn record_failure(&mut self, error: String, retry_at: Option<Timestamp>, now: Timestamp) {
        self.set_backoff(now.plus(self.backoff_delay()).max(retry_at.unwrap_or(now)), Some(error), now);
    }

    pub fn record_success(&mut self, mut certificate: IssuedCertificate, now: Timestamp) {
        self.backoff.attempts = 0;
        self.set_backoff(now.plus(ACME_PAUSE_AFTER_SUCCESS.min(certificate.lifetime() / 4)), None, now);
        if let Some(old) = &self.certificate {
            certificate.obtained_at = later_than(old.obtained_at, certificate.obtained_at);
        }
        self.certificate = Some(certificate);
    }

    fn backoff_delay(&self) -> Duration {
        ACME_BACKOFF[self.backoff.attempts.clamp(1, ACME_BACKOFF.len()) - 1]
    }

    fn set_backoff(&mut self, until: Timestamp, error: Option<String>, now: Timestamp) {
        self.backoff = Backoff { changed_at: later_than(self.backoff.changed_at, now), until, error, ..self.backoff };
    }
}

/// Returns `now`, or a time just after `previous` if that is later. `previous` can be in the future if it came from a
/// router whose clock is ahead.
fn later_than(previous: Timestamp, now: Timestamp) -> Timestamp {
    now.max(previous.plus(Duration::from_millis(1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn day(days: u64) -> Timestamp {
        Timestamp(days * 86_400_000)
    }

    fn certificate(issue_day: u64) -> IssuedCertificate {
        IssuedCertificate {
            obtained_at: day(issue_day),
            renew_at: day(issue_day + 45),
            expires_at: day(issue_day + 90),
            pem: issue_day.to_string(),
        }
    }

    #[test]
    fn fewer_than_five_failed_orders_per_hour_despite_crashes() {
        for router_crashes in [false, true] {
            let mut state = CertificateState::default();
            let mut orders = Vec::new();
            for now in (0..day(2).0).step_by(1_000).map(Timestamp) {
                if state.is_order_due(None, now) {
                    orders.push(now.unix_seconds());
                    state.start_order(now);
                    if !router_crashes {
                        state.record_failure(String::new(), None, now);
                    }
                }
            }

            assert!(orders.len() > 10 && orders.windows(5).all(|window| window[4] - window[0] > 3_600), "{orders:?}");
        }
    }

    #[test]
    fn state_from_fast_clock_neither_blocks_nor_replaces_new_order() {
        let mut old = CertificateState::default();
        old.record_success(certificate(400), day(400));
        assert!(old.is_order_due(Some(day(1)), day(1)));

        let mut new = old.clone();
        new.record_success(certificate(1), day(1));
        for (mut local, other) in [(old.clone(), new.clone()), (new.clone(), old)] {
            local.merge(other);
            assert!(local == new);
        }
    }

    #[test]
    fn router_orders_alone_only_in_long_outage_near_expiry() {
        let state = CertificateState { certificate: Some(certificate(0)), ..CertificateState::default() };
        assert!(
            !state.may_order_without_control_plane(day(1), day(67))
                && state.may_order_without_control_plane(day(1), day(68))
        );

        for state in [state, CertificateState::default()] {
            assert!(
                !state.may_order_without_control_plane(day(99), day(99))
                    && state.may_order_without_control_plane(day(98), day(99))
            );
        }
    }

    #[test]
    fn state_json_format_is_stable() {
        let text = concat!(
            r#"{"issued":{"obtained_at":1,"renew_at":2,"expires_at":3,"pem":"p"},"#,
            r#""backoff":{"changed_at":4,"attempts":5,"until":6,"error":"e"}}"#
        );
        assert_eq!(
            serde_json::to_string(&serde_json::from_str::<CertificateState>(text).expect("a state")).expect("JSON"),
            text
        );
    }
}
