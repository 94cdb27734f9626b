//! The state that routers share, and the rules for when to order. No I/O.
//!
//! Routers of different builds exchange the state as JSON, so a new field needs a default.

use crate::limits::{ACME_ALONE_AFTER, ACME_BACKOFF, ACME_LEASE, ACME_REORDER_PAUSE, ACME_RETRY_AFTER_MAX};
use anyhow::Context as _;
use bulkhead_model::Timestamp;
use bulkhead_service::tls::x509;
use rustls::{
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    sign::CertifiedKey,
};
use serde::{Deserialize, Serialize};
use std::time::Duration;

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    pub issued: Option<Issued>,
    pub backoff: Backoff,
}

/// A certificate from the CA. A newer one compares as greater.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Issued {
    pub obtained_at: Timestamp,
    pub renew_at: Timestamp,
    pub expires_at: Timestamp,
    /// The chain and the private key.
    pub pem: String,
}

/// When the next order is allowed. A newer value compares as greater.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Backoff {
    changed_at: Timestamp,
    /// Orders begun since the last success.
    attempts: usize,
    pub until: Timestamp,
    /// Why the last order failed.
    pub error: Option<String>,
}

impl Issued {
    /// Checks that a router can serve `pem`, and takes the times from the certificate.
    pub fn parse(pem: String) -> anyhow::Result<Self> {
        let chain = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>()?;
        let leaf = x509::Certificate::parse(chain.first().context("the certificate chain is empty")?)?;
        let key = PrivateKeyDer::from_pem_slice(pem.as_bytes())?;
        CertifiedKey::from_der(chain, key, &rustls::crypto::ring::default_provider())
            .context("the certificate does not match its key")?;
        let renew_at = Timestamp(leaf.begins_at.0.midpoint(leaf.expires_at.0));
        Ok(Self { obtained_at: leaf.begins_at, renew_at, expires_at: leaf.expires_at, pem })
    }

    pub fn leaf(&self) -> anyhow::Result<x509::Certificate> {
        Ok(x509::Certificate::parse(&CertificateDer::from_pem_slice(self.pem.as_bytes())?)?)
    }

    fn lifetime(&self) -> Duration {
        Duration::from_millis(self.expires_at.0.saturating_sub(self.obtained_at.0))
    }
}

impl State {
    /// Keeps the newer of each part, so that routers converge after an outage or the restore of an older directory.
    pub fn merge(&mut self, other: Self) {
        self.issued = self.issued.take().max(other.issued);
        self.backoff = std::mem::take(&mut self.backoff).max(other.backoff);
    }

    /// Whether to order now. The CA's suggestion can only advance a renewal: a later one would trigger the warnings about expiry.
    pub fn is_due(&self, suggested: Option<Timestamp>, now: Timestamp) -> bool {
        // Only a wrong clock produces a longer wait, which must not let the fleet's certificate expire.
        let waits = now < self.backoff.until && self.backoff.until <= now.plus(ACME_RETRY_AFTER_MAX * 2);
        !waits
            && (self.issued.as_ref().is_none_or(|issued| issued.renew_at <= now)
                || suggested.is_some_and(|at| at <= now))
    }

    /// Whether a router that has been without the control plane `since` then must risk a duplicate order.
    pub fn may_order_alone(&self, since: Timestamp, now: Timestamp) -> bool {
        let Some(issued) = &self.issued else { return since.plus(ACME_ALONE_AFTER) <= now };
        since.plus(ACME_ALONE_AFTER.min(issued.lifetime() / 8)) <= now
            && issued.expires_at.minus(issued.lifetime() / 4) <= now
    }

    /// Counts an order before it is placed, so that a crash cannot skip the pause, and keeps other routers from ordering meanwhile.
    pub fn begin(&mut self, now: Timestamp) {
        self.backoff.attempts = self.backoff.attempts.saturating_add(1);
        self.wait(now.plus(self.pause().max(ACME_LEASE)), None, now);
    }

    pub fn fail(&mut self, error: String, retry_at: Option<Timestamp>, now: Timestamp) {
        self.wait(now.plus(self.pause()).max(retry_at.unwrap_or(now)), Some(error), now);
    }

    pub fn succeed(&mut self, mut issued: Issued, now: Timestamp) {
        self.backoff.attempts = 0;
        self.wait(now.plus(ACME_REORDER_PAUSE.min(issued.lifetime() / 4)), None, now);
        if let Some(old) = &self.issued {
            issued.obtained_at = after(old.obtained_at, issued.obtained_at);
        }
        self.issued = Some(issued);
    }

    fn pause(&self) -> Duration {
        ACME_BACKOFF[self.backoff.attempts.clamp(1, ACME_BACKOFF.len()) - 1]
    }

    fn wait(&mut self, until: Timestamp, error: Option<String>, now: Timestamp) {
        self.backoff = Backoff { changed_at: after(self.backoff.changed_at, now), until, error, ..self.backoff };
    }
}

/// A time that is later than `previous`, even if that came from a faster clock.
fn after(previous: Timestamp, now: Timestamp) -> Timestamp {
    now.max(previous.plus(Duration::from_millis(1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn day(days: u64) -> Timestamp {
        Timestamp(days * 86_400_000)
    }

    fn issued(on: u64) -> Issued {
        Issued { obtained_at: day(on), renew_at: day(on + 45), expires_at: day(on + 90), pem: on.to_string() }
    }

    #[test]
    fn no_hour_has_five_failed_orders_even_if_routers_crash() {
        for crashes in [false, true] {
            let mut state = State::default();
            let mut orders = Vec::new();
            for now in (0..day(2).0).step_by(1_000).map(Timestamp) {
                if state.is_due(None, now) {
                    orders.push(now.seconds());
                    state.begin(now);
                    if !crashes {
                        state.fail(String::new(), None, now);
                    }
                }
            }
            assert!(orders.len() > 10 && orders.windows(5).all(|five| five[4] - five[0] > 3_600), "{orders:?}");
        }
    }

    #[test]
    fn a_fast_clock_neither_blocks_nor_undoes_a_later_order() {
        let mut old = State::default();
        old.succeed(issued(400), day(400));
        assert!(old.is_due(Some(day(1)), day(1)));
        let mut new = old.clone();
        new.succeed(issued(1), day(1));
        for (mut own, other) in [(old.clone(), new.clone()), (new.clone(), old)] {
            own.merge(other);
            assert!(own == new);
        }
    }

    #[test]
    fn a_router_orders_alone_only_in_a_long_outage_and_near_expiry() {
        let state = State { issued: Some(issued(0)), ..State::default() };
        assert!(!state.may_order_alone(day(1), day(67)) && state.may_order_alone(day(1), day(68)));
        for state in [state, State::default()] {
            assert!(!state.may_order_alone(day(99), day(99)) && state.may_order_alone(day(98), day(99)));
        }
    }

    #[test]
    fn the_state_has_the_format_it_was_released_with() {
        let text = concat!(
            r#"{"issued":{"obtained_at":1,"renew_at":2,"expires_at":3,"pem":"p"},"#,
            r#""backoff":{"changed_at":4,"attempts":5,"until":6,"error":"e"}}"#
        );
        assert_eq!(serde_json::to_string(&serde_json::from_str::<State>(text).expect("a state")).expect("JSON"), text);
    }
}
