//! Decides whether a cell endpoint serves a request directly.
//!
//! A node knows only its own cell, so an unknown bucket or key is never an error here. A router decides about it.

use crate::{
    phases::{
        copy,
        identify::{Identity, Key},
    },
    relay::Routers,
    routing::Location,
};
use bulkhead_model::{
    AccessKeyId, AccountId, CellId, Epoch, probe,
    routing::{Home, NodeRoute},
};
use futures::future::BoxFuture;
use http::HeaderMap;
use std::{fmt, sync::Arc};

/// A node's knowledge of the accounts in its cell. Consulted for every request; `None` causes a relay.
///
/// The answers may lag behind the cell's log, because the cell checks the epoch when it executes a request.
pub trait Locality: Send + Sync {
    fn bucket_owner(&self, bucket: &str) -> Option<AccountId>;

    /// May return `None` for keys whose id contains their account.
    fn key_owner(&self, key: &AccessKeyId) -> Option<AccountId>;

    /// A bounded wait that must end before [`Self::epoch`] is valid. The account may be one that a client made up.
    fn settling(&self, account: AccountId) -> Option<BoxFuture<'_, ()>>;

    /// The account's epoch, if the account may be served without a router.
    fn epoch(&self, account: AccountId) -> Option<Epoch>;

    /// Whether this node can serve requests. If not, the other nodes of the cell are tried first.
    fn is_ready(&self) -> bool;
}

/// The state that an endpoint has in place of a routing table.
pub(crate) struct OwnCell {
    pub cell: CellId,
    pub node: NodeRoute,
    pub locality: Arc<dyn Locality>,
    pub routers: Routers,
}

impl OwnCell {
    /// The location of a request whose bucket, signer and copy source may all be served directly.
    pub async fn locate(&self, identity: &Identity, headers: &HeaderMap) -> Option<Location> {
        let signer = match &identity.key {
            Key::Claimed(key) if key.as_str() == probe::KEY => return self.locate_probe(identity),
            Key::Claimed(key) => Some(self.locality.key_owner(key).or_else(|| key.account())?),
            Key::Anonymous | Key::Impossible => None,
        };
        let account = match &identity.bucket {
            Some(bucket) if !identity.creates_bucket() => self.locality.bucket_owner(bucket)?,
            Some(_) | None => signer.or(identity.account)?,
        };
        let source = match copy::source_bucket(identity, headers) {
            Some(bucket) => Some(self.locality.bucket_owner(bucket)?),
            None => None,
        };
        for other in [signer, source] {
            if let Some(other) = other.filter(|other| *other != account) {
                self.epoch(other).await?;
            }
        }
        let epoch = self.epoch(account).await?;
        Some(Location { account, signer, home: Home { cell: self.cell.clone(), epoch } })
    }

    async fn epoch(&self, account: AccountId) -> Option<Epoch> {
        if let Some(settling) = self.locality.settling(account) {
            settling.await;
        }
        self.locality.epoch(account)
    }

    fn locate_probe(&self, identity: &Identity) -> Option<Location> {
        let cell = identity.bucket.as_deref().and_then(probe::cell_of).filter(|cell| *cell == self.cell)?;
        let home = Home { cell, epoch: probe::EPOCH };
        Some(Location { account: AccountId::PROBE, signer: Some(AccountId::PROBE), home })
    }
}

impl fmt::Debug for OwnCell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OwnCell").field("cell", &self.cell).field("node", &self.node).finish_non_exhaustive()
    }
}
