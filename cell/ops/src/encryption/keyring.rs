//! The keys that a node has in memory: its root keys, and the keys of accounts that it has unwrapped.
//!
//! An unwrapped key stays until its account is deleted, so an outage of Vault is felt only by accounts that this node has not served yet. Nodes tell each
//! other which root key they prefer, and the cell changes to one only when all do.

use super::{KeyError, Secret, roots::RootKey};
use arc_swap::ArcSwap;
use bulkhead_cell_index::encryption::{AccountKey, AccountKeyId, RootKeyName, RootKeys};
use bulkhead_cell_limits::encryption::OPEN_KEYS_MAX;
use bulkhead_model::{AccountId, NodeId};
use bulkhead_replica::ReportPart;
use bulkhead_service::env::Rng;
use http::Method;
use parking_lot::{Mutex, RwLock};
use std::{collections::BTreeMap, ops::Bound, sync::Arc};
use tokio::time::Instant;

/// The key of an account, unwrapped.
#[derive(Debug, Clone)]
pub struct OpenKey {
    pub account: AccountId,
    pub id: AccountKeyId,
    pub secret: Secret,
}

/// Cheap to clone; clones share it.
#[derive(Clone)]
pub struct Keyring(Arc<Shared>);

struct Shared {
    /// The preferred one first, the cell's key last.
    roots: ArcSwap<Vec<RootKey>>,
    open: RwLock<BTreeMap<AccountId, OpenKey>>,
    offers: Mutex<Offers>,
    /// Why a request last went without its key, until that is reported.
    failure: Mutex<Option<KeyError>>,
}

/// The root keys that nodes prefer, and have seen to work.
#[derive(Default)]
struct Offers {
    own: Option<RootKeyName>,
    /// `None` until the other nodes were asked.
    others: Option<Vec<(NodeId, Option<RootKeyName>)>>,
}

impl Keyring {
    /// A keyring whose only root key is the cell's key.
    pub fn of_cell_key(cell_key: [u8; 32]) -> Self {
        let roots = ArcSwap::from_pointee(vec![RootKey::of_bytes(cell_key, None)]);
        Self(Arc::new(Shared { roots, open: RwLock::default(), offers: Mutex::default(), failure: Mutex::default() }))
    }

    /// Replaces the root keys, unless the new ones lack one that the cell needs.
    ///
    /// # Errors
    /// Names the one that they lack.
    pub fn set_roots(&self, roots: Vec<RootKey>, in_use: Option<&RootKeys>) -> Result<(), KeyError> {
        check(&roots, in_use)?;
        let mut offers = self.0.offers.lock();
        self.0.roots.store(Arc::new(roots));
        offers.own = None;
        Ok(())
    }

    /// # Errors
    /// Names a root key that the cell needs and this node lacks.
    pub fn check(&self, in_use: Option<&RootKeys>) -> Result<(), KeyError> {
        check(&self.0.roots.load(), in_use)
    }

    /// The names of this node's root keys, the preferred one first.
    pub fn root_names(&self) -> Vec<RootKeyName> {
        self.0.roots.load().iter().map(|root| root.name.clone()).collect()
    }

    /// This node's root keys, the preferred one first.
    pub fn roots(&self) -> Arc<Vec<RootKey>> {
        self.0.roots.load_full()
    }

    /// A root key for messages, with its file if this node has it in one.
    pub fn shown(&self, name: &RootKeyName) -> String {
        find(&self.0.roots.load(), name).map_or_else(|_| format!("\"{name}\""), ToString::to_string)
    }

    pub fn note_failure(&self, error: KeyError) {
        *self.0.failure.lock() = Some(error);
    }

    /// The last failure that was noted since the call before.
    pub fn take_failure(&self) -> Option<KeyError> {
        self.0.failure.lock().take()
    }

    /// Tries the preferred root key, unless that was done. From then on the other nodes hear of it.
    ///
    /// # Errors
    /// When it does not work.
    pub async fn offer_preferred(&self, rng: &Rng) -> Result<(), KeyError> {
        let roots = self.0.roots.load_full();
        if let Some(root) = roots.first().filter(|_| self.0.offers.lock().own.is_none()) {
            root.wrap_checked(rng, AccountId::PROBE, &Secret::random(rng)).await?;
            self.0.offers.lock().own = Some(root.name.clone());
        }
        Ok(())
    }

    /// The root key that all nodes prefer.
    ///
    /// # Errors
    /// The other nodes that prefer another one or do not answer.
    pub fn agreed(&self) -> Result<RootKeyName, Vec<NodeId>> {
        let Offers { own: Some(own), others: Some(others) } = &*self.0.offers.lock() else { return Err(Vec::new()) };
        let differing = others.iter().filter(|(_, offer)| offer.as_ref() != Some(own));
        let differing: Vec<_> = differing.map(|(node, _)| *node).collect();
        if differing.is_empty() { Ok(own.clone()) } else { Err(differing) }
    }

    /// The root key for the key of a new account. Before the cell has one, that is one which all nodes have.
    pub fn root_for_new_key(&self, in_use: Option<RootKeys>) -> RootKeyName {
        let of_cell = || self.root_names().pop().expect("the cell's key is always there");
        in_use.map(|roots| roots.current).or_else(|| self.agreed().ok()).unwrap_or_else(of_cell)
    }

    /// The key of an account, if it is in memory.
    pub fn known(&self, account: AccountId, id: AccountKeyId) -> Option<OpenKey> {
        self.0.open.read().get(&account).filter(|key| key.id == id).cloned()
    }

    /// Unwraps the key of an account, unless it is in memory.
    ///
    /// # Errors
    /// When its root key is lacking or does not work.
    pub async fn open(&self, account: AccountId, stored: &AccountKey) -> Result<OpenKey, KeyError> {
        if let Some(key) = self.known(account, stored.id) {
            return Ok(key);
        }
        let roots = self.0.roots.load_full();
        let key =
            OpenKey { account, id: stored.id, secret: find(&roots, &stored.root)?.unwrap(account, stored).await? };
        let mut open = self.0.open.write();
        if open.len() >= OPEN_KEYS_MAX {
            open.pop_first();
        }
        open.insert(account, key.clone());
        Ok(key)
    }

    /// Wraps the key of an account with this root key.
    ///
    /// # Errors
    /// When the root key is lacking or does not work.
    pub async fn wrap(
        &self,
        rng: &Rng,
        root: &RootKeyName,
        account: AccountId,
        key: &Secret,
    ) -> Result<AccountKey, KeyError> {
        let roots = self.0.roots.load_full();
        find(&roots, root)?.wrap_checked(rng, account, key).await
    }

    /// Up to `max` accounts after this one whose keys are in memory.
    pub fn accounts_after(&self, after: Option<AccountId>, max: usize) -> Vec<AccountId> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.0.open.read().range((from, Bound::Unbounded)).map(|(account, _)| *account).take(max).collect()
    }

    /// Drops the key of an account that was deleted.
    pub fn forget(&self, account: AccountId) {
        self.0.open.write().remove(&account);
    }
}

fn find<'r>(roots: &'r [RootKey], name: &RootKeyName) -> Result<&'r RootKey, KeyError> {
    roots.iter().find(|root| root.name == *name).ok_or_else(|| KeyError::Lacking(name.clone()))
}

fn check(roots: &[RootKey], in_use: Option<&RootKeys>) -> Result<(), KeyError> {
    in_use.into_iter().flat_map(RootKeys::needed).try_for_each(|name| find(roots, name).map(drop))
}

/// Each node answers with the name of the root key that it offers, or with nothing.
impl ReportPart for Keyring {
    fn call(&self) -> (Method, &'static str) {
        (Method::GET, "/peer/v1/root-key")
    }

    fn question(&self, _nodes: usize) -> Vec<u8> {
        Vec::new()
    }

    fn answer(&self, _question: &[u8]) -> Option<Vec<u8>> {
        Some(self.0.offers.lock().own.clone().map(|name| name.0.into_bytes()).unwrap_or_default())
    }

    fn heard(&self, answers: Vec<(NodeId, Option<Vec<u8>>)>, _asked: Instant) {
        let name = |answer: Option<Vec<u8>>| String::from_utf8(answer?).ok().map(RootKeyName);
        self.0.offers.lock().others = Some(answers.into_iter().map(|(node, answer)| (node, name(answer))).collect());
    }
}
