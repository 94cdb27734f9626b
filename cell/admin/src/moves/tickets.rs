//! Authenticates transfer calls, and confines a worker to the account and the grant of its [ticket](bulkhead_moves::ticket).
//!
//! Most calls reach only the account in their path. This module checks those that contain the id of a blob, a bucket or an account.

use super::{Moves, error::MoveError, export::Parcel, secrets::TransferKey};
use axum::{
    extract::{Path, Request, State},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use bulkhead_cell_index::{
    bookkeeping::BlobState,
    keys,
    record::{BlobId, BucketId},
    view::IndexView,
};
use bulkhead_cell_limits::moves::EXPORTED_BLOBS_KEPT;
use bulkhead_model::{AccountId, CellId, NodeId};
use bulkhead_moves::{
    backup::LockCall,
    call::{Call, Failure},
    discard::RESTORE_FOLLOWER,
    ticket::{Claims, EXPELLED_HEADER, Grant, PEER_HEADER, PublicKey, Ticket, TicketError, TicketKey},
};
use bulkhead_replica::StoreError;
use bulkhead_service::{
    auth::{self, Token},
    env::Clock,
};
use http::{HeaderMap, StatusCode};
use std::{collections::BTreeSet, sync::Arc};

/// The state of [`authenticate`].
#[derive(Clone)]
pub struct Gate {
    admin_token: Token,
    key: Arc<TicketKey>,
    clock: Clock,
}

impl Gate {
    pub fn new(cell: &CellId, admin_token: Token, clock: Clock) -> Self {
        Self { key: Arc::new(TicketKey::new(cell, &admin_token)), admin_token, clock }
    }
}

#[derive(Clone)]
pub(super) struct Caller {
    key: Arc<TicketKey>,
    /// `None` for the admin token.
    grant: Option<Grant>,
    peer: Option<PublicKey>,
}

impl Caller {
    pub(super) fn reads_expelled_node(&self) -> bool {
        matches!(self.grant, Some(Grant::SendExpelled { .. }))
    }
}

/// Middleware: answers `401`, without reading the body, unless the request has the admin token or a ticket for the account in its path.
pub async fn authenticate(
    State(Gate { admin_token, key, clock }): State<Gate>,
    Path(account): Path<AccountId>,
    mut request: Request,
    next: Next,
) -> Response {
    let (grant, peer) = if admin_token.is_presented(request.headers()) {
        match request.headers().get(PEER_HEADER).map(<[u8; 32] as hex::FromHex>::from_hex).transpose() {
            Ok(peer) => (expelled_grant(request.headers()), peer.map(PublicKey)),
            Err(error) => return (StatusCode::BAD_REQUEST, format!("{PEER_HEADER}: {error}")).into_response(),
        }
    } else {
        match Ticket::of(request.headers()).map(|ticket| key.verify(&ticket, account, clock.wall())) {
            Some(Ok(Claims { grant, peer, .. })) => (Some(grant), Some(peer.unwrap_or(PublicKey::NOBODY))),
            Some(Err(error)) => return (StatusCode::UNAUTHORIZED, error.to_string()).into_response(),
            None => return auth::unauthorized(),
        }
    };
    request.extensions_mut().insert(Caller { key, grant, peer });
    next.run(request).await
}

fn expelled_grant(headers: &HeaderMap) -> Option<Grant> {
    let node = headers.get(EXPELLED_HEADER)?.to_str().ok()?.parse().ok()?;
    Some(Grant::SendExpelled { node: NodeId(node) })
}

/// The blobs that this node has recently exported to workers.
///
/// The index does not know the owner of a released blob. Without this set, a key that is overwritten constantly would stop its account's transfers.
#[derive(Default)]
pub(super) struct ExportedBlobs {
    newer: BTreeSet<(AccountId, BlobId)>,
    older: BTreeSet<(AccountId, BlobId)>,
}

impl ExportedBlobs {
    fn insert(&mut self, blob: (AccountId, BlobId)) {
        if self.newer.len() >= EXPORTED_BLOBS_KEPT {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(blob);
    }

    fn contains(&self, blob: (AccountId, BlobId)) -> bool {
        self.newer.contains(&blob) || self.older.contains(&blob)
    }
}

impl Moves {
    /// Checks a call, and gives this clone the caller's transfer key. Returns the call with its backup key opened.
    pub(super) async fn admit(&mut self, caller: Caller, account: AccountId, call: Call) -> Result<Call, MoveError> {
        if let Some(grant) = &caller.grant {
            if !grant.allows(&call) {
                return Err(TicketError::NotGranted.into());
            }
            if self.is_revoked(account, grant, &call).await? {
                return Err(TicketError::Revoked.into());
            }
            if !self.stays_within(account, &call).await? {
                return Err(TicketError::NotOwned.into());
            }
            self.ticket_account = Some(account);
        }
        if let Some(peer) = caller.peer {
            // The destination of a replica may belong to another account.
            let is_replica = matches!(call, Call::Queued { .. } | Call::ReadFlattened { .. } | Call::Deliver { .. });
            let secret = if caller.reads_expelled_node() {
                self.expelled_secret(peer)?
            } else {
                self.shared_secret(peer).await?
            };
            self.key = TransferKey::of_pair(&secret, (!is_replica).then_some(account));
        }
        if let Call::RestoreObject(wanted) | Call::Locks(LockCall::Restore(wanted)) = &call
            && let Some(secrets) = wanted.secrets.clone()
        {
            self.key = TransferKey::of(caller.key.open(account, secrets)?.0);
        }
        Ok(match call {
            Call::BackSealed { follower, position, stored, key } => {
                Call::Back { follower, position, stored, key: caller.key.open(account, key)? }
            }
            Call::RestoreSealed { began, step, page, bodies, lost, key } => {
                Call::Restore { began, step, page, bodies, lost, key: caller.key.open(account, key)? }
            }
            call => call,
        })
    }

    async fn is_revoked(&self, account: AccountId, grant: &Grant, call: &Call) -> Result<bool, MoveError> {
        let Grant::SendReplicas { job } = grant else { return Ok(false) };
        // A node that lags may answer polls and chunk reads, but must not hand out or settle versions.
        let view = if matches!(call, Call::Queued { .. } | Call::Settle { .. }) {
            self.cell.index.read(self.deadline()).await?
        } else {
            self.cell.index.local()
        };
        Ok(keys::meta::replication_job(account).get(view.reader())?.is_some_and(|latest| latest.0 > *job))
    }

    async fn stays_within(&self, account: AccountId, call: &Call) -> Result<bool, MoveError> {
        let index = &self.cell.index;
        Ok(if let Call::ReadChunk { blob, .. } = call {
            let blob = BlobId::from(*blob);
            let is_exported = self.exported_blobs.lock().contains((account, blob));
            // A blob never changes its account, so a stale view can allow the read.
            let is_known = is_exported || blob_owner(&index.local(), blob)? == Some(account);
            is_known || blob_owner(&index.read(self.deadline()).await?, blob)? == Some(account)
        } else if let Call::Settle { bucket, .. } = call {
            bucket_owner(&index.read(self.deadline()).await?, BucketId(*bucket))? == Some(account)
        } else if let Call::Queued { queue, .. } = call {
            queue.account == account
        } else {
            // The probe account stands for all accounts here.
            *call != Call::Queues || account != AccountId::PROBE
        })
    }

    /// Refuses a worker if an opaque message refers to data of another account.
    pub(super) fn check_owner(&self, owner: Option<AccountId>) -> Result<(), TicketError> {
        if self.ticket_account.is_none() || self.ticket_account == owner { Ok(()) } else { Err(TicketError::NotOwned) }
    }

    /// Lets the calling worker read these blobs from this node even after they are released.
    pub(super) fn note_exported(&self, blobs: impl IntoIterator<Item = BlobId>) {
        if let Some(account) = self.ticket_account {
            let mut exported = self.exported_blobs.lock();
            blobs.into_iter().for_each(|blob| exported.insert((account, blob)));
        }
    }

    /// A worker can alter the pages of a backup. `apply` confines their rows to the account, but trusts a page's bucket claims and bucket counter.
    pub(super) async fn check_restored(&self, parcel: &Parcel) -> Result<(), MoveError> {
        let Some(account) = self.ticket_account else { return Ok(()) };
        let view = self.cell.index.read(self.deadline()).await?;
        // The ticket's epoch is not enough, because a later move or standby can reuse the epoch of a finished restore.
        let feed = keys::feeds::feed(account).get(view.reader())?;
        if !feed.is_some_and(|feed| feed.followers.iter().any(|follower| follower.name == RESTORE_FOLLOWER)) {
            return Err(Failure::Transient("the account is not being restored in this cell".into()).into());
        }
        if parcel.page.last_bucket > u64::MAX / 2 {
            return Err(TicketError::NotAuthentic.into());
        }
        for bucket in &parcel.page.buckets {
            if let Some(head) = &bucket.head
                && let Some(other) = keys::buckets::by_name(&bucket.name).get(view.reader())?
                && other.owner != account
                && other.claim < head.bucket.claim
                && view.is_withheld(other.owner)?
            {
                let why = format!("a copy of account {} in this cell has a bucket named {}", other.owner, bucket.name);
                return Err(Failure::Transient(why).into());
            }
        }
        Ok(())
    }
}

pub(super) fn bucket_owner(view: &IndexView, bucket: BucketId) -> Result<Option<AccountId>, StoreError> {
    Ok(view.bucket_state(bucket)?.map(|state| state.owner))
}

fn blob_owner(view: &IndexView, blob: BlobId) -> Result<Option<AccountId>, StoreError> {
    if let Some(BlobState::Named { bucket, .. }) = keys::blobs::row(blob).get(view.reader())?
        && let Some(owner) = bucket_owner(view, bucket)?
    {
        return Ok(Some(owner));
    }
    // A shared blob can outlive its first bucket.
    let shared = keys::sharing::blob(blob).get(view.reader())?.map(|shared| shared.account);
    Ok(shared.or(keys::undo::shares(blob).get(view.reader())?.map(|shares| shares.account)))
}
