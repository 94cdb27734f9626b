//! Renews the Vault tokens with which a node accesses the root keys that are in Vault.
//!
//! A failed renewal is only logged, because some tokens need none or are renewed by Vault Agent. An expired token is
//! detected by the [periodic test of the root key](super::vault_key_versions).

use bulkhead_cell_limits::encryption::{VAULT_PROBE_INTERVAL, VAULT_RENEWAL_INTERVAL_MAX};
use bulkhead_cell_ops::encryption::Keyring;
use bulkhead_service::env::Clock;
use std::collections::BTreeMap;
use tokio::time::Instant;

/// The renewal schedule of each Vault token, by the name of its root key.
#[derive(Default)]
pub(super) struct TokenRenewals(BTreeMap<String, Renewal>);

struct Renewal {
    due_at: Instant,
    /// Failed renewals in a row.
    failures: u32,
}

impl TokenRenewals {
    /// Renews the tokens that are due.
    pub async fn renew(&mut self, keyring: &Keyring, clock: &Clock) {
        let root_keys = keyring.root_keys();
        self.0.retain(|name, _| root_keys.iter().any(|root_key| root_key.name.0 == *name));
        for root_key in root_keys.iter() {
            let now = clock.now();
            let renewal = self.0.entry(root_key.name.0.clone()).or_insert(Renewal { due_at: now, failures: 0 });
            if now < renewal.due_at {
                continue;
            }

            let renewal_delay = match root_key.renew_token().await {
                None => VAULT_RENEWAL_INTERVAL_MAX,
                Some(Ok(lease_duration)) => {
                    renewal.failures = 0;
                    lease_duration / 3
                }
                Some(Err(reason)) => {
                    if renewal.failures == 0 {
                        tracing::warn!(root_key = %root_key.name, why = reason, "the token for Vault was not renewed");
                    }
                    renewal.failures = renewal.failures.saturating_add(1);
                    VAULT_PROBE_INTERVAL.saturating_mul(renewal.failures)
                }
            };

            renewal.due_at = now + renewal_delay.min(VAULT_RENEWAL_INTERVAL_MAX);
        }
    }
}
