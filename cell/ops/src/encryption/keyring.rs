//! The keys that a node has in memory: its root keys, which wrap (encrypt) account keys, and the account keys that it
//! has unwrapped.
//!
//! An unwrapped key stays cached until its account is deleted, so a Vault outage affects only accounts that this node
//! has not served yet. Each node reports its preferred root key to the others. The cell switches to a root key only
//! when all nodes prefer it.

use super::{RootKeyError, Secret, root_keys::RootKey};
use arc_swap::ArcSwap;
use bulkhead_cell_index::encryption::{AccountKey, AccountKeyId, RootKeyName, RootKeys};
use bulkhead_cell_limits::encryption::UNWRAPPED_KEYS_MAX;
use bulkhead_model::{AccountId, NodeId};
use bulkhead_raft_store::PeerStatusExchange;
use bulkhead_service::env::Rng;
use parking_lot::{Mutex, RwLock};
use std::{collections::BTreeMap, ops::Bound, sync::Arc};
use tokio::time::Instant;

/// The key of an account, unwrapped.
#[derive(Debug, Clone)]
pub struct UnwrappedAccountKey {
    pub account: AccountId,
    pub id: AccountKeyId,
    pub secret: Secret,
}

/// A node's root keys and unwrapped account keys. Cheap to clone; clones share their state.
#[derive(Clone)]
pub struct Keyring(Arc<Shared>);

struct Shared {
    /// The root keys, with the preferred key first and the cell key last.
    root_keys: ArcSwap<Vec<RootKey>>,
    unwrapped_keys: RwLock<BTreeMap<AccountId, UnwrappedAccountKey>>,
    preferences: Mutex<RootKeyPreferences>,
    /// The last error that prevented a request from obtaining its key. It is kept until [`Keyring::take_failure`] is
    /// called.
    last_failure: Mutex<Option<RootKeyError>>,
}

/// The root key that each node prefers and has verified.
#[derive(Default)]
struct RootKeyPreferences {
    local: Option<RootKeyName>,
    /// The preferred keys of the other nodes. `None` until they have been queried.
    peers: Option<Vec<(NodeId, Option<RootKeyName>)>>,
}

impl Keyring {
    /// A keyring whose only root key is the cell's key.
    pub fn from_cell_key(cell_key: [u8; 32]) -> Self {
        let root_keys = ArcSwap::from_pointee(vec![RootKey::from_bytes(cell_key, None)]);
        Self(Arc::new(Shared {
            root_keys,
            unwrapped_keys: RwLock::default(),
            preferences: Mutex::default(),
            last_failure: Mutex::default(),
        }))
    }

    /// Replaces this node's root keys, unless the new ones lack a key that the cell's account keys need.
    ///
    /// # Errors
    /// Fails with the name of the missing key.
    pub fn set_root_keys(
        &self,
        root_keys: Vec<RootKey>,
        required_root_keys: Option<&RootKeys>,
    ) -> Result<(), RootKeyError> {
        check_contains_required_keys(&root_keys, required_root_keys)?;
        let mut preferences = self.0.preferences.lock();
        self.0.root_keys.store(Arc::new(root_keys));
        preferences.local = None;
        Ok(())
    }

    /// # Errors
    /// Fails if this node lacks a root key that the cell needs.
    pub fn check_required_root_keys(&self, required_root_keys: Option<&RootKeys>) -> Result<(), RootKeyError> {
        check_contains_required_keys(&self.0.root_keys.load(), required_root_keys)
    }

    /// The names of this node's root keys, the preferred one first.
    pub fn root_key_names(&self) -> Vec<RootKeyName> {
        self.0.root_keys.load().iter().map(|root_key| root_key.name.clone()).collect()
    }

    /// This node's root keys, the preferred one first.
    pub fn root_keys(&self) -> Arc<Vec<RootKey>> {
        self.0.root_keys.load_full()
    }

    /// Formats a root key for messages, including its file if this node read it from one.
    pub fn describe_root_key(&self, name: &RootKeyName) -> String {
        find_root_key(&self.0.root_keys.load(), name).map_or_else(|_| format!("\"{name}\""), ToString::to_string)
    }

    pub fn record_failure(&self, error: RootKeyError) {
        *self.0.last_failure.lock() = Some(error);
    }

    /// Returns and clears the last recorded failure.
    pub fn take_failure(&self) -> Option<RootKeyError> {
        self.0.last_failure.lock().take()
    }

    /// Tests the preferred root key, unless it was already tested. After a successful test, its name is reported to the
    /// other nodes.
    ///
    /// # Errors
    /// Fails if the key cannot wrap and unwrap a secret.
    pub async fn verify_preferred_root_key(&self, rng: &Rng) -> Result<(), RootKeyError> {
        let root_keys = self.0.root_keys.load_full();
        if let Some(root_key) = root_keys.first().filter(|_| self.0.preferences.lock().local.is_none()) {
            root_key.wrap_and_verify(rng, AccountId::PROBE, &Secret::random(rng)).await?;
            self.0.preferences.lock().local = Some(root_key.name.clone());
        }
        Ok(())
    }

    /// Returns the root key that all nodes prefer.
    ///
    /// # Errors
    /// Returns the other nodes that prefer a different key or have not responded. The list is empty if this node has
    /// not verified its own key or queried the others yet.
    pub fn agreed_root_key(&self) -> Result<RootKeyName, Vec<NodeId>> {
        let RootKeyPreferences { local: Some(local), peers: Some(peers) } = &*self.0.preferences.lock() else {
            return Err(Vec::new());
        };
        let disagreeing_peers = peers.iter().filter(|(_, preferred_key)| preferred_key.as_ref() != Some(local));
        let disagreeing_nodes: Vec<_> = disagreeing_peers.map(|(node, _)| *node).collect();
        if disagreeing_nodes.is_empty() { Ok(local.clone()) } else { Err(disagreeing_nodes) }
    }

    /// Returns the root key that should wrap a new account's key. If the cell has no current root key yet, this is a
    /// key that all nodes have.
    pub fn root_key_for_new_account_key(&self, required_root_keys: Option<RootKeys>) -> RootKeyName {
        let cell_key_name = || self.root_key_names().pop().expect("the root keys always include the cell key");
        required_root_keys
            .map(|root_keys| root_keys.current)
            .or_else(|| self.agreed_root_key().ok())
            .unwrap_or_else(cell_key_name)
    }

    /// The key of an account, if it is in memory.
    pub fn cached_account_key(&self, account: AccountId, id: AccountKeyId) -> Option<UnwrappedAccountKey> {
        self.0.unwrapped_keys.read().get(&account).filter(|key| key.id == id).cloned()
    }

    /// Unwraps the key of an account, unless it is cached.
    ///
    /// # Errors
    /// Fails if its root key is missing or unusable.
    pub async fn unwrap_account_key(
        &self,
        account: AccountId,
        wrapped_key: &AccountKey,
    ) -> Result<UnwrappedAccountKey, RootKeyError> {
        if let Some(key) = self.cached_account_key(account, wrapped_key.id) {
            return Ok(key);
        }

        let root_keys = self.0.root_keys.load_full();
        let key = UnwrappedAccountKey {
            account,
            id: wrapped_key.id,
            secret: find_root_key(&root_keys, &wrapped_key.root_key_name)?.unwrap_key(account, wrapped_key).await?,
        };

        let mut unwrapped_keys = self.0.unwrapped_keys.write();
        if unwrapped_keys.len() >= UNWRAPPED_KEYS_MAX {
            unwrapped_keys.pop_first();
        }

        unwrapped_keys.insert(account, key.clone());
        Ok(key)
    }

    /// Wraps the key of an account with the root key called `root_key_name`.
    ///
    /// # Errors
    /// Fails if the root key is missing or unusable.
    pub async fn wrap_account_key(
        &self,
        rng: &Rng,
        root_key_name: &RootKeyName,
        account: AccountId,
        key: &Secret,
    ) -> Result<AccountKey, RootKeyError> {
        let root_keys = self.0.root_keys.load_full();
        find_root_key(&root_keys, root_key_name)?.wrap_and_verify(rng, account, key).await
    }

    /// Returns up to `max` accounts with cached keys, starting after `after`.
    pub fn cached_accounts_after(&self, after: Option<AccountId>, max: usize) -> Vec<AccountId> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.0.unwrapped_keys.read().range((from, Bound::Unbounded)).map(|(account, _)| *account).take(max).collect()
    }

    /// Drops the key of an account that was deleted.
    pub fn evict_account_key(&self, account: AccountId) {
        self.0.unwrapped_keys.write().remove(&account);
    }
}

fn find_root_key<'r>(root_keys: &'r [RootKey], name: &RootKeyName) -> Result<&'r RootKey, RootKeyError> {
    root_keys.iter().find(|root_key| root_key.name == *name).ok_or_else(|| RootKeyError::Missing(name.clone()))
}

fn check_contains_required_keys(
    root_keys: &[RootKey],
    required_root_keys: Option<&RootKeys>,
) -> Result<(), RootKeyError> {
    required_root_keys
        .into_iter()
        .flat_map(RootKeys::required_keys)
        .try_for_each(|name| find_root_key(root_keys, name).map(drop))
}

/// Exchanges root key preferences between the nodes. Each node responds with the name of its preferred root key, or
/// with an empty body if it has not verified that key yet.
impl PeerStatusExchange for Keyring {
    fn name(&self) -> &'static str {
        "/peer/v1/root-key"
    }

    fn build_request(&self, _node_count: usize) -> Vec<u8> {
        Vec::new()
    }

    fn respond(&self, _request: &[u8]) -> Option<Vec<u8>> {
        Some(self.0.preferences.lock().local.clone().map(|name| name.0.into_bytes()).unwrap_or_default())
    }

    fn on_responses(&self, responses: Vec<(NodeId, Option<Vec<u8>>)>, _requested_at: Instant) {
        let parse_name = |response: Option<Vec<u8>>| String::from_utf8(response?).ok().map(RootKeyName);
        self.0.preferences.lock().peers =
            Some(responses.into_iter().map(|(node, response)| (node, parse_name(response))).collect());
    }
}
