//! The keys and delegations with which a node issues and accepts vouchers.

use super::{GuestRoutes, encoding::SharedKey};
use bulkhead_cell_limits::vouchers::{
    DELEGATION_REMAINING_MIN, DELEGATION_WAIT_TIMEOUT, DELEGATION_WAITERS_MAX, PREVIOUS_SCHEME_GRACE,
};
use bulkhead_model::{
    AccountId, Timestamp,
    api::delegations::{Delegation, DelegationResponse},
};
use bulkhead_service::{auth::Token, delegation::KeyPair};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use tokio::sync::{mpsc, oneshot, watch};

/// How the fleet's vouchers are authenticated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Scheme {
    SharedKey,
    /// Cells sign their vouchers, and the control plane signs delegations with this key.
    Signed {
        issuer_key: String,
    },
}

/// How a node authenticates the vouchers that it issues for an account.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Authority {
    SharedKey,
    Delegated(Delegation),
}

/// The voucher scheme and the delegations that a node has fetched from the control plane. They contain no secret. A
/// node that has fetched nothing neither issues nor accepts vouchers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoucherTrust {
    scheme: Option<Scheme>,
    /// The scheme before the last change, and the time until which its vouchers are accepted.
    previous: Option<(Scheme, Timestamp)>,
    /// The other keys of the control plane, while its key is being replaced.
    #[serde(default)]
    other_issuer_keys: Vec<String>,
    delegations: BTreeMap<AccountId, Delegation>,
}

impl VoucherTrust {
    /// Applies a response of the control plane. A node never returns to the shared key, because the control plane may
    /// have been recovered from an old snapshot.
    pub fn update(&mut self, response: DelegationResponse, now: Timestamp) {
        let scheme = match response.issuer_key {
            Some(issuer_key) => Scheme::Signed { issuer_key },
            None => self.scheme.clone().unwrap_or(Scheme::SharedKey),
        };
        if self.scheme.as_ref() != Some(&scheme) {
            self.previous = self.scheme.replace(scheme).map(|previous| (previous, now.plus(PREVIOUS_SCHEME_GRACE)));
        }

        self.other_issuer_keys = response.other_issuer_keys;
        self.delegations.extend(response.delegations.into_iter().map(|delegation| (delegation.account, delegation)));
        self.delegations.retain(|_, delegation| now < delegation.expires_at);
    }

    /// Whether the cell with this public key should ask for a new delegation for the account.
    pub fn needs_delegation(&self, account: AccountId, cell_key: &str, now: Timestamp) -> bool {
        match self.authority(account, cell_key, now.plus(DELEGATION_REMAINING_MIN)) {
            Some(Authority::Delegated(delegation)) => self.other_issuer_keys.contains(&delegation.issuer_key),
            Some(Authority::SharedKey) => false,
            None => true,
        }
    }

    pub(super) fn authority(&self, account: AccountId, cell_key: &str, now: Timestamp) -> Option<Authority> {
        let Scheme::Signed { issuer_key } = self.scheme.as_ref()? else { return Some(Authority::SharedKey) };
        let delegation = self.delegations.get(&account)?;
        let is_trusted =
            delegation.issuer_key == *issuer_key || self.other_issuer_keys.contains(&delegation.issuer_key);
        let is_usable = is_trusted && delegation.cell_key == cell_key && now < delegation.expires_at;
        is_usable.then(|| Authority::Delegated(delegation.clone()))
    }

    pub(super) fn accepts(&self, scheme: &Scheme, now: Timestamp) -> bool {
        self.scheme.as_ref() == Some(scheme)
            || matches!(scheme, Scheme::Signed { issuer_key } if self.other_issuer_keys.contains(issuer_key))
            || self.previous.as_ref().is_some_and(|(previous, until)| previous == scheme && now < *until)
    }
}

/// A node's keys for vouchers.
pub struct VoucherKeys {
    admin_token: Token,
    machine_token: Token,
    trust: watch::Receiver<VoucherTrust>,
    update_requests: mpsc::Sender<oneshot::Sender<()>>,
    pub(super) guest_routes: GuestRoutes,
}

/// The means by which a background task keeps a node's [`VoucherTrust`] up to date.
pub struct VoucherTrustUpdater {
    pub trust: watch::Sender<VoucherTrust>,
    /// S3 requests that wait for an update. Dropping the sender ends the wait.
    pub requests: mpsc::Receiver<oneshot::Sender<()>>,
}

impl VoucherKeys {
    pub fn new(admin_token: &Token, machine_token: &Token, guest_routes: GuestRoutes) -> (Self, VoucherTrustUpdater) {
        let (trust_sender, trust) = watch::channel(VoucherTrust::default());
        let (update_requests, requests) = mpsc::channel(DELEGATION_WAITERS_MAX);
        let updater = VoucherTrustUpdater { trust: trust_sender, requests };
        let admin_token = admin_token.clone();
        let machine_token = machine_token.clone();
        (Self { admin_token, machine_token, trust, update_requests, guest_routes }, updater)
    }

    /// Returns the cell's key pairs, starting with the current one.
    pub(super) fn key_pairs(&self) -> impl Iterator<Item = KeyPair> + use<> {
        KeyPair::all_for_cell(&self.admin_token)
    }

    /// Returns `None` once the machine token is retired.
    pub(super) fn shared_key(&self) -> Option<SharedKey> {
        let shared_key = SharedKey::new(&self.machine_token);
        (!self.machine_token.is_retired()).then_some(shared_key)
    }

    /// Returns the result of `find`. If there is none, tries again after asking the control plane for an update.
    pub(super) async fn find_or_update<T>(&self, find: impl Fn(&VoucherTrust) -> Option<T>) -> Option<T> {
        let found = find(&self.trust.borrow());
        if found.is_some() {
            return found;
        }

        let (waiter, finished) = oneshot::channel();
        if self.update_requests.try_send(waiter).is_ok() {
            // However the wait ends, the second search determines the result.
            let _ = tokio::time::timeout(DELEGATION_WAIT_TIMEOUT, finished).await;
        }
        find(&self.trust.borrow())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::{Epoch, routing::AccountRoute};
    use std::time::Duration;

    const NOW: Timestamp = Timestamp(1_772_323_200_000);
    const DAY: Duration = Duration::from_hours(24);

    fn account() -> AccountId {
        AccountId::new(AccountId::FIRST).expect("in range")
    }

    fn response(issuer_key: &str, lifetime: Duration) -> DelegationResponse {
        let delegation = Delegation {
            account: account(),
            route: AccountRoute { cell: "c1".parse().expect("a valid name"), epoch: Epoch(1) },
            cell_key: "cell".into(),
            expires_at: NOW.plus(lifetime),
            issuer_key: issuer_key.into(),
            signature: String::new(),
        };
        DelegationResponse { issuer_key: Some(issuer_key.into()), delegations: vec![delegation], ..Default::default() }
    }

    #[test]
    fn shared_key_is_accepted_only_until_shortly_after_the_switch() {
        let mut trust = VoucherTrust::default();
        assert!(!trust.accepts(&Scheme::SharedKey, NOW) && trust.authority(account(), "cell", NOW).is_none());

        trust.update(DelegationResponse::default(), NOW);
        assert_eq!(trust.authority(account(), "cell", NOW), Some(Authority::SharedKey));

        trust.update(response("issuer", DAY), NOW);
        let after_grace = NOW.plus(PREVIOUS_SCHEME_GRACE);
        assert!(trust.accepts(&Scheme::SharedKey, NOW) && !trust.accepts(&Scheme::SharedKey, after_grace));

        trust.update(DelegationResponse::default(), after_grace);
        assert!(!trust.accepts(&Scheme::SharedKey, after_grace), "an outdated control plane undid the switch");
        assert!(matches!(trust.authority(account(), "cell", after_grace), Some(Authority::Delegated(_))));
    }

    #[test]
    fn new_node_of_a_switched_fleet_never_accepts_the_shared_key() {
        let mut trust = VoucherTrust::default();
        trust.update(response("issuer", DAY), NOW);
        assert!(!trust.accepts(&Scheme::SharedKey, NOW));
        assert!(!trust.accepts(&Scheme::Signed { issuer_key: "another".into() }, NOW));
    }

    #[test]
    fn delegation_is_renewed_while_a_week_remains_and_when_a_key_changes() {
        let mut trust = VoucherTrust::default();
        trust.update(response("issuer", DAY * 9), NOW);
        assert!(!trust.needs_delegation(account(), "cell", NOW));
        assert!(trust.needs_delegation(account(), "cell", NOW.plus(DAY)));
        assert!(trust.authority(account(), "cell", NOW.plus(DAY * 8)).is_some());
        assert!(trust.needs_delegation(account(), "new cell key", NOW));

        trust.update(
            DelegationResponse { issuer_key: Some("new issuer".into()), delegations: Vec::new(), ..Default::default() },
            NOW,
        );
        assert!(trust.needs_delegation(account(), "cell", NOW));
    }
}
