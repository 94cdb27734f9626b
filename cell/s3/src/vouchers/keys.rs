//! The keys and delegations with which a node issues and accepts vouchers.

use super::GuestRoutes;
use bulkhead_cell_limits::vouchers::{
    DELEGATION_REMAINING_MIN, DELEGATION_WAIT_TIMEOUT, DELEGATION_WAITERS_MAX, PREVIOUS_ISSUER_GRACE,
};
use bulkhead_model::{
    AccountId, Timestamp,
    api::delegations::{Delegation, DelegationResponse},
};
use bulkhead_service::{auth::Token, delegation::KeyPair};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use tokio::sync::{mpsc, oneshot, watch};

/// The saved form of the control plane's public key, with which it signs delegations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Issuer {
    /// Found only in files that earlier releases saved. It trusts no key, so the node fetches the key again.
    SharedKey,
    Signed {
        issuer_key: String,
    },
}

impl Issuer {
    fn has_key(&self, key: &str) -> bool {
        matches!(self, Self::Signed { issuer_key } if issuer_key == key)
    }
}

/// The public keys and the delegations that a node has fetched from the control plane. They contain no secret. A node
/// that has fetched nothing neither issues nor accepts vouchers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoucherTrust {
    #[serde(rename = "scheme")]
    issuer: Option<Issuer>,
    /// The issuer before the last change, and the time until which its delegations are accepted.
    previous: Option<(Issuer, Timestamp)>,
    /// The other keys of the control plane, while its key is being replaced.
    #[serde(default)]
    other_issuer_keys: Vec<String>,
    delegations: BTreeMap<AccountId, Delegation>,
}

impl VoucherTrust {
    /// Applies a response of the control plane.
    pub fn update(&mut self, response: DelegationResponse, now: Timestamp) {
        let issuer = Issuer::Signed { issuer_key: response.issuer_key };
        if self.issuer.as_ref() != Some(&issuer) {
            self.previous = self.issuer.replace(issuer).map(|previous| (previous, now.plus(PREVIOUS_ISSUER_GRACE)));
        }

        self.other_issuer_keys = response.other_issuer_keys;
        self.delegations.extend(response.delegations.into_iter().map(|delegation| (delegation.account, delegation)));
        self.delegations.retain(|_, delegation| now < delegation.expires_at);
    }

    /// Whether the cell with this public key should ask for a new delegation for the account.
    pub fn needs_delegation(&self, account: AccountId, cell_key: &str, now: Timestamp) -> bool {
        self.delegation(account, cell_key, now.plus(DELEGATION_REMAINING_MIN))
            .is_none_or(|delegation| self.other_issuer_keys.contains(&delegation.issuer_key))
    }

    /// Returns the delegation with which the cell with this public key can vouch for the account.
    pub(super) fn delegation(&self, account: AccountId, cell_key: &str, now: Timestamp) -> Option<&Delegation> {
        self.delegations.get(&account).filter(|delegation| {
            self.is_key_in_use(&delegation.issuer_key) && delegation.cell_key == cell_key && now < delegation.expires_at
        })
    }

    /// Whether this node accepts vouchers whose delegation is signed with this key.
    pub(super) fn accepts(&self, issuer_key: &str, now: Timestamp) -> bool {
        self.is_key_in_use(issuer_key)
            || self.previous.as_ref().is_some_and(|(previous, until)| previous.has_key(issuer_key) && now < *until)
    }

    fn is_key_in_use(&self, issuer_key: &str) -> bool {
        self.issuer.as_ref().is_some_and(|issuer| issuer.has_key(issuer_key))
            || self.other_issuer_keys.iter().any(|key| key == issuer_key)
    }
}

/// A node's keys for vouchers.
pub struct VoucherKeys {
    admin_token: Token,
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
    pub fn new(admin_token: &Token, guest_routes: GuestRoutes) -> (Self, VoucherTrustUpdater) {
        let (trust_sender, trust) = watch::channel(VoucherTrust::default());
        let (update_requests, requests) = mpsc::channel(DELEGATION_WAITERS_MAX);
        let updater = VoucherTrustUpdater { trust: trust_sender, requests };
        let admin_token = admin_token.clone();
        (Self { admin_token, trust, update_requests, guest_routes }, updater)
    }

    /// Returns the cell's key pairs, starting with the current one.
    pub(super) fn key_pairs(&self) -> impl Iterator<Item = KeyPair> + use<> {
        KeyPair::all_for_cell(&self.admin_token)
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
        DelegationResponse { issuer_key: issuer_key.into(), delegations: vec![delegation], ..Default::default() }
    }

    #[test]
    fn previous_issuer_is_accepted_only_until_shortly_after_a_change() {
        let mut trust = VoucherTrust::default();
        assert!(!trust.accepts("old", NOW));

        trust.update(response("old", DAY), NOW);
        assert!(trust.accepts("old", NOW) && !trust.accepts("new", NOW));

        trust.update(response("new", DAY), NOW);
        let after_grace = NOW.plus(PREVIOUS_ISSUER_GRACE);
        assert!(trust.accepts("old", NOW) && !trust.accepts("old", after_grace) && trust.accepts("new", after_grace));
    }

    #[test]
    fn saved_shared_key_makes_the_node_fetch_delegations() {
        let saved = r#"{"scheme":"shared_key","previous":null,"delegations":{}}"#;
        let mut trust: VoucherTrust = serde_json::from_str(saved).expect("a file of release 0.1.0");
        assert!(trust.needs_delegation(account(), "cell", NOW) && !trust.accepts("issuer", NOW));

        trust.update(response("issuer", DAY * 9), NOW);
        assert!(!trust.needs_delegation(account(), "cell", NOW));
        let saved = serde_json::to_string(&trust).expect("encodable");
        assert!(
            saved.starts_with(r#"{"scheme":{"signed":{"issuer_key":"issuer"}},"previous":["shared_key","#),
            "{saved}"
        );
    }

    #[test]
    fn delegation_is_renewed_while_a_week_remains_and_when_a_key_changes() {
        let mut trust = VoucherTrust::default();
        trust.update(response("issuer", DAY * 9), NOW);
        assert!(!trust.needs_delegation(account(), "cell", NOW));
        assert!(trust.needs_delegation(account(), "cell", NOW.plus(DAY)));
        assert!(trust.delegation(account(), "cell", NOW.plus(DAY * 8)).is_some());
        assert!(trust.needs_delegation(account(), "new cell key", NOW));

        trust.update(
            DelegationResponse { issuer_key: "new issuer".into(), delegations: Vec::new(), ..Default::default() },
            NOW,
        );
        assert!(trust.needs_delegation(account(), "cell", NOW));
    }
}
