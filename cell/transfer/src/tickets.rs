//! Authenticates transfer calls. A transfer worker presents a [ticket](bulkhead_transfer::ticket), a temporary
//! permission to make certain calls for one account, and this module rejects all of the worker's other calls.
//!
//! Most calls can access only the account in their URL path. The calls whose body contains the id of a blob, a bucket
//! or an account need an additional ownership check, which is also done here.

use super::{TransferService, error::TransferError, export::TransferPage, secrets::TransferKey};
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
use bulkhead_cell_limits::moves::EXPORTED_BLOBS_CACHED;
use bulkhead_model::{AccountId, CellId, NodeId, tagged::Tagged};
use bulkhead_raft_store::StoreError;
use bulkhead_service::{
    auth::{self, Token},
    env::Clock,
};
use bulkhead_transfer::{
    backup::{ExportBackup, ObjectLockCall},
    call::{self, Call, TransferFailure},
    copy_deletion::RESTORE_FEED_CONSUMER,
    signing::{ChainKey, ChunkKey},
    terms::TERMS_HEADER,
    ticket::{
        EXPELLED_NODE_HEADER, PEER_KEY_HEADER, PublicKey, SealedBackupKey, SealedTerms, Ticket, TicketClaims,
        TicketError, TicketGrant, TicketKey,
    },
};
use http::{HeaderMap, StatusCode};
use std::{collections::BTreeSet, sync::Arc};

/// The state of [`authenticate`].
#[derive(Clone)]
pub struct AuthState {
    admin_token: Token,
    ticket_key: Arc<TicketKey>,
    clock: Clock,
}

impl AuthState {
    pub fn new(cell: &CellId, admin_token: Token, clock: Clock) -> Self {
        Self { ticket_key: Arc::new(TicketKey::new(cell, &admin_token)), admin_token, clock }
    }
}

#[derive(Clone)]
pub(super) struct Caller {
    ticket_key: Arc<TicketKey>,
    /// The calls that the caller may make. `None` if the caller has the admin token and is unrestricted.
    grant: Option<TicketGrant>,
    peer_key: Option<PublicKey>,
    chunk_signer: Option<CellId>,
    terms: Option<SealedTerms>,
}

impl Caller {
    pub(super) fn is_for_expelled_node(&self) -> bool {
        matches!(self.grant, Some(TicketGrant::SendFromExpelledNode { .. }))
    }
}

/// Middleware that responds with `401`, without reading the body, unless the request has the admin token or a ticket
/// for the account in its path.
pub async fn authenticate(
    State(AuthState { admin_token, ticket_key, clock }): State<AuthState>,
    Path(account): Path<AccountId>,
    mut request: Request,
    next: Next,
) -> Response {
    let headers = request.headers();
    let caller = if admin_token.is_presented_in(headers) {
        let (Some(peer_key), Some(terms)) =
            (decode_header(headers, PEER_KEY_HEADER), decode_header(headers, TERMS_HEADER))
        else {
            return (StatusCode::BAD_REQUEST, format!("{PEER_KEY_HEADER} or {TERMS_HEADER} is malformed"))
                .into_response();
        };
        Caller { ticket_key, grant: grant_for_expelled_node(headers), peer_key, chunk_signer: None, terms }
    } else {
        match Ticket::from_headers(headers).map(|ticket| ticket_key.verify(&ticket, account, clock.wall_time())) {
            Some(Ok(TicketClaims { grant, peer_key, chunk_signer, terms, .. })) => {
                let peer_key = Some(peer_key.unwrap_or(PublicKey::THROWAWAY));
                Caller { ticket_key, grant: Some(grant), peer_key, chunk_signer, terms }
            }
            Some(Err(error)) => return (StatusCode::UNAUTHORIZED, error.to_string()).into_response(),
            None => return auth::unauthorized(),
        }
    };

    request.extensions_mut().insert(caller);
    next.run(request).await
}

/// Decodes an optional header that holds a message in hex. Returns `None` if it is malformed.
fn decode_header<T: serde::de::DeserializeOwned>(headers: &HeaderMap, name: &str) -> Option<Option<T>> {
    let Some(value) = headers.get(name) else { return Some(None) };
    call::decode(&hex::decode(value).ok()?).ok().map(Some)
}

fn grant_for_expelled_node(headers: &HeaderMap) -> Option<TicketGrant> {
    let node = headers.get(EXPELLED_NODE_HEADER)?.to_str().ok()?.parse().ok()?;
    Some(TicketGrant::SendFromExpelledNode { node: NodeId(node) })
}

/// The blobs that this node has recently exported to transfer workers, with their accounts.
///
/// A worker may read only its own account's blobs, but the index forgets a blob's owner once its object is overwritten
/// or deleted. Without this set, the worker could not read such a blob, and an object that is overwritten constantly
/// would stall the account's transfers.
#[derive(Default)]
pub(super) struct ExportedBlobs {
    current_generation: BTreeSet<(AccountId, BlobId)>,
    previous_generation: BTreeSet<(AccountId, BlobId)>,
}

impl ExportedBlobs {
    fn insert(&mut self, blob: (AccountId, BlobId)) {
        if self.current_generation.len() >= EXPORTED_BLOBS_CACHED {
            self.previous_generation = std::mem::take(&mut self.current_generation);
        }
        self.current_generation.insert(blob);
    }

    fn contains(&self, blob: (AccountId, BlobId)) -> bool {
        self.current_generation.contains(&blob) || self.previous_generation.contains(&blob)
    }
}

impl TransferService {
    /// Authorises a call, and sets the keys and terms for this caller.
    pub(super) async fn authorise_call(
        &mut self,
        caller: Caller,
        account: AccountId,
        call: &Call,
    ) -> Result<(), TransferError> {
        if let Some(grant) = &caller.grant {
            if !grant.allows(call) {
                return Err(TicketError::NotGranted.into());
            }
            if self.is_ticket_revoked(account, grant, call).await? {
                return Err(TicketError::Revoked.into());
            }
            if !self.is_confined_to_account(account, call).await? {
                return Err(TicketError::NotOwned.into());
            }
            self.ticket_account = Some(account);
        }

        if let Some(peer_key) = caller.peer_key {
            // Replication calls use a key that is not tied to an account, because the destination bucket may belong to
            // another account.
            let is_replication_call =
                matches!(call, Call::ReadQueue { .. } | Call::ReadFlattened { .. } | Call::StoreReplica { .. });
            let secret = if caller.is_for_expelled_node() {
                self.expelled_node_shared_secret(peer_key)?
            } else {
                self.shared_secret(peer_key).await?
            };

            self.transfer_key = TransferKey::for_cell_pair(&secret, (!is_replication_call).then_some(account));
            self.chunk_key = caller.chunk_signer.as_ref().map(|sender| ChunkKey::new(&secret, sender));
        }

        self.terms = caller.terms.map(|terms| caller.ticket_key.unseal_terms(account, &terms)).transpose()?;
        self.authenticate_backup_call(call)?;
        let signed_chain_key = self.signed_chain().map(|(secrets_key, _)| secrets_key.clone());
        if let Some(secrets_key) = &signed_chain_key {
            self.chunk_key = Some(ChainKey::new(secrets_key).chunk_key());
        }

        // Prefer the key in the terms, because a worker may also hold the sealed keys of other chains.
        let backup_key = |sealed: &SealedBackupKey| {
            signed_chain_key.clone().map_or_else(|| caller.ticket_key.unseal_backup_key(account, sealed), Ok)
        };
        if let Call::RestoreObject(request) | Call::ObjectLock(ObjectLockCall::Restore(request)) = call
            && let Some(sealed_backup_key) = &request.sealed_backup_key
        {
            self.transfer_key = TransferKey::from_bytes(backup_key(sealed_backup_key)?.0);
        }

        if let Call::ExportBackup(Tagged(ExportBackup { key, .. }))
        | Call::ExportBackupSealed { key, .. }
        | Call::RestoreSealed { key, .. } = call
        {
            self.backup_key = Some(backup_key(key)?);
        }
        Ok(())
    }

    async fn is_ticket_revoked(
        &self,
        account: AccountId,
        grant: &TicketGrant,
        call: &Call,
    ) -> Result<bool, TransferError> {
        let TicketGrant::SendReplicas { job_number } = grant else { return Ok(false) };
        // A stale view is good enough for polls and chunk reads. Listing queued versions and updating their status need
        // a linearizable read, so that a revoked worker cannot do either through a lagging node.
        let view = if matches!(call, Call::ReadQueue { .. } | Call::RecordReplicationOutcomes { .. }) {
            self.node.index.linearizable_view(self.deadline()).await?
        } else {
            self.node.index.local_view()
        };

        Ok(keys::meta::latest_replication_job(account)
            .get(view.reader())?
            .is_some_and(|latest_job| latest_job.0 > *job_number))
    }

    async fn is_confined_to_account(&self, account: AccountId, call: &Call) -> Result<bool, TransferError> {
        let index = &self.node.index;
        Ok(if let Call::ReadChunk { blob, .. } = call {
            let blob = BlobId::from(*blob);
            let is_exported = self.exported_blobs.lock().contains((account, blob));
            // Try the local, possibly stale view first. If it shows that the account owns the blob, that is still true,
            // because a blob never changes accounts.
            let is_owned = is_exported || blob_owner(&index.local_view(), blob)? == Some(account);
            is_owned || blob_owner(&index.linearizable_view(self.deadline()).await?, blob)? == Some(account)
        } else if let Call::RecordReplicationOutcomes { bucket, .. } = call {
            bucket_owner(&index.linearizable_view(self.deadline()).await?, BucketId(*bucket))? == Some(account)
        } else if let Call::ReadQueue { queue, .. } = call {
            queue.account == account
        } else {
            // Reject `Call::ListReplicationQueues` for the probe account, because that special id lists the queues of
            // all accounts.
            *call != Call::ListReplicationQueues || account != AccountId::PROBE
        })
    }

    /// Rejects a transfer worker's call if `owner` is not the account of its ticket. Handlers call this after decoding
    /// a message whose owner could not be checked during authorisation.
    pub(super) fn check_ticket_account(&self, owner: Option<AccountId>) -> Result<(), TicketError> {
        if self.ticket_account.is_none() || self.ticket_account == owner { Ok(()) } else { Err(TicketError::NotOwned) }
    }

    /// Records that these blobs were exported, so that the calling worker can still read them from this node after
    /// their objects are deleted. Call this once for each page, while the view in which it was found is open.
    pub(super) fn record_exported_blobs(&self, blobs: impl Iterator<Item = BlobId> + Clone) {
        self.node.index.running_reads().pin_for_transfer(blobs.clone(), self.node.env.clock.now());
        if let Some(account) = self.ticket_account {
            let mut exported = self.exported_blobs.lock();
            blobs.for_each(|blob| exported.insert((account, blob)));
        }
    }

    /// Validates a page (a batch of index rows) from a backup, because a transfer worker could have altered it. The
    /// index confines the page's rows to the account, but does not check its bucket name claims or its bucket id
    /// counter.
    pub(super) async fn validate_backup_page(&self, transfer_page: &TransferPage) -> Result<(), TransferError> {
        let Some(account) = self.ticket_account else { return Ok(()) };
        let view = self.node.index.linearizable_view(self.deadline()).await?;
        // Check that a restore is in progress. The epoch in the ticket does not prove this, because a later move or
        // standby can reuse the epoch of a finished restore.
        let feed = keys::feeds::feed(account).get(view.reader())?;

        if !feed
            .is_some_and(|feed| feed.consumers.iter().any(|feed_consumer| feed_consumer.name == RESTORE_FEED_CONSUMER))
        {
            return Err(TransferFailure::Transient("the account is not being restored in this cell".into()).into());
        }

        if transfer_page.page.last_bucket_id > u64::MAX / 2 {
            return Err(TicketError::NotAuthentic.into());
        }

        for bucket in &transfer_page.page.buckets {
            if let Some(bucket_metadata) = &bucket.bucket_metadata
                && let Some(other_bucket) = keys::buckets::by_name(&bucket.name).get(view.reader())?
                && other_bucket.owner != account
                && other_bucket.claim_id < bucket_metadata.bucket.claim_id
                && view.is_fenced_or_copy(other_bucket.owner)?
            {
                let message =
                    format!("a copy of account {} in this cell has a bucket named {}", other_bucket.owner, bucket.name);
                return Err(TransferFailure::Transient(message).into());
            }
        }

        Ok(())
    }
}

pub(super) fn bucket_owner(view: &IndexView, bucket: BucketId) -> Result<Option<AccountId>, StoreError> {
    Ok(view.bucket_state(bucket)?.map(|state| state.owner))
}

fn blob_owner(view: &IndexView, blob: BlobId) -> Result<Option<AccountId>, StoreError> {
    if let Some(BlobState::Referenced { bucket, .. }) = keys::blobs::row(blob).get(view.reader())?
        && let Some(owner) = bucket_owner(view, bucket)?
    {
        return Ok(Some(owner));
    }

    // Fall back to the account in the sharing records, because a shared blob can outlive the bucket in which it was
    // first stored.
    let shared_blob_owner = keys::sharing::shared_blob(blob).get(view.reader())?.map(|shared_blob| shared_blob.account);
    Ok(shared_blob_owner.or(keys::undo::ref_counts(blob).get(view.reader())?.map(|ref_counts| ref_counts.account)))
}
