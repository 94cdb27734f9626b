//! Decides whether a cell endpoint (a node's own public S3 listener) serves a request directly, or relays it to a
//! router.
//!
//! A node knows only its own cell, so an unknown bucket or access key is never an error here. Such a request is
//! relayed.

use crate::{
    phases::{
        copy,
        identify::{ClaimedKey, RequestIdentity},
    },
    relay::RelayRouters,
    routing::Destination,
};
use bulkhead_model::{
    AccessKeyId, AccountId, CellId, Epoch, probe,
    routing::{AccountRoute, NodeRoute},
};
use futures::future::BoxFuture;
use http::HeaderMap;
use std::{fmt, sync::Arc};

/// Looks up the accounts of the node's own cell. It is consulted for every request, and a result of `None` causes the
/// request to be relayed to a router.
///
/// The results may lag behind the cell's Raft log. That is safe, because the cell checks the account's epoch (a counter
/// that increases when the account changes cells) when it executes a request.
pub trait LocalAccountLookup: Send + Sync {
    fn bucket_owner(&self, bucket: &str) -> Option<AccountId>;

    /// Returns the account that owns an access key. May return `None` if the account id is encoded in the key id,
    /// because the caller then takes it from there.
    fn key_owner(&self, key: &AccessKeyId) -> Option<AccountId>;

    /// Returns a future that resolves once the node has confirmed that routers still route the account to this cell, or
    /// `None` if no check is needed. The caller must await it before it calls [`Self::epoch_if_served_directly`]. The
    /// wait is bounded. The account id comes from the client and may not exist.
    fn wait_for_route_check(&self, account: AccountId) -> Option<BoxFuture<'_, ()>>;

    /// Returns the account's epoch if this cell may serve the account directly, or `None` if its requests must be
    /// relayed to a router.
    fn epoch_if_served_directly(&self, account: AccountId) -> Option<Epoch>;

    /// Whether this node can serve requests. If not, the other nodes of the cell are tried first.
    fn is_ready(&self) -> bool;
}

/// The cell in which a cell endpoint runs. The endpoint routes requests with it, because it has no routing table.
pub(crate) struct LocalCell {
    pub cell: CellId,
    pub node: NodeRoute,
    pub local_accounts: Arc<dyn LocalAccountLookup>,
    pub routers: RelayRouters,
}

impl LocalCell {
    /// Returns where to send a request if this cell may directly serve all accounts involved: the bucket's owner, the
    /// account that signed the request, and the owner of the source bucket of a copy. Otherwise returns `None`.
    pub async fn locate(&self, identity: &RequestIdentity, headers: &HeaderMap) -> Option<Destination> {
        let signer = match &identity.access_key {
            ClaimedKey::Id(key) if key.as_str() == probe::ACCESS_KEY_ID => return self.locate_probe(identity),
            ClaimedKey::Id(key) => Some(self.local_accounts.key_owner(key).or_else(|| key.embedded_account_id())?),
            ClaimedKey::Anonymous | ClaimedKey::Invalid => None,
        };

        let account = match &identity.bucket {
            Some(bucket) if !identity.creates_bucket() => self.local_accounts.bucket_owner(bucket)?,
            Some(_) | None => signer.or(identity.role_or_topic_owner)?,
        };

        let source_owner = match copy::source_bucket(identity, headers) {
            Some(bucket) => Some(self.local_accounts.bucket_owner(bucket)?),
            None => None,
        };

        for other in [signer, source_owner] {
            if let Some(other) = other.filter(|other| *other != account) {
                self.epoch_after_route_check(other).await?;
            }
        }

        let epoch = self.epoch_after_route_check(account).await?;
        Some(Destination { account, signer, route: AccountRoute { cell: self.cell.clone(), epoch } })
    }

    async fn epoch_after_route_check(&self, account: AccountId) -> Option<Epoch> {
        if let Some(route_check) = self.local_accounts.wait_for_route_check(account) {
            route_check.await;
        }
        self.local_accounts.epoch_if_served_directly(account)
    }

    fn locate_probe(&self, identity: &RequestIdentity) -> Option<Destination> {
        let cell = identity.bucket.as_deref().and_then(probe::cell_for_bucket).filter(|cell| *cell == self.cell)?;
        let route = AccountRoute { cell, epoch: probe::EPOCH };
        Some(Destination { account: AccountId::PROBE, signer: Some(AccountId::PROBE), route })
    }
}

impl fmt::Debug for LocalCell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalCell").field("cell", &self.cell).field("node", &self.node).finish_non_exhaustive()
    }
}
