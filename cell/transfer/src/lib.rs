//! Handles the transfer calls for moves, standbys, backups and replication ([`bulkhead_transfer::call`]). An account is
//! copied in pages, which are batches of index rows.
//!
//! ```text
//! cell:     source                target
//! pages:    export ─► secrets ══► secrets ─► translate ─► pending_imports ─► Import
//! chunks:   read_chunk ═════════► write_chunk ──────────────────┘
//! ```
//!
//! The control plane makes all decisions. Every change here is an index command, which the index validates against the
//! account's presence (served, fenced, a copy or absent). This crate must not know about other cells.

mod activate_outdated;
mod backup;
mod backup_comparison;
#[cfg(test)]
mod backup_tests;
mod batch;
mod chain_scans;
pub mod damage;
pub mod digests;
mod discard;
mod error;
pub mod export;
mod flatten;
mod key_pair;
mod objects;
pub mod origins;
mod pending_imports;
mod read_check;
mod receipts;
mod receive;
pub mod replicas;
pub mod replication_sources;
mod restore_object;
mod secrets;
mod signed_chains;
mod signed_digests;
mod spill;
pub mod standby;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
pub mod tickets;
pub mod translate;
pub mod undo;
pub mod unsent_writes;
mod upgrade;
mod verify;
mod version_rows;

use axum::{
    Extension, Router,
    extract::{DefaultBodyLimit, Path, State},
    routing::post,
};
use bulkhead_cell_index::{
    command::{Command, CommandResponse, Rejection},
    feed::FeedCommand,
    format,
    index::RequestMetadata,
    keys,
    move_state::{self, CopyPosition, MoveCommand},
    record::BucketId,
    view::IndexView,
};
use bulkhead_cell_limits::{
    COMMIT_TIMEOUT,
    moves::{
        BUSY_UTILISATION_PERCENT, DIGEST_COMMANDS_PER_CALL, FEED_POSITION_SAVE_ENTRIES, FEED_POSITION_SAVE_INTERVAL,
    },
};
use bulkhead_cell_ops::{NodeContext, streamed_uploads::EntryPoint};
use bulkhead_model::{AccountId, Epoch};
use bulkhead_service::{auth::Token, listed};
use bulkhead_transfer::{
    backup::BackupKey,
    call::{self, AccountDigests, AccountStatus, Call, ExportedPage},
    limits::MESSAGE_BYTES_MAX,
    response::{self, FailureWithCode},
    signing::ChunkKey,
    terms::JobTerms,
};
use bytes::Bytes;
use error::TransferError;
use futures::future::join;
use parking_lot::Mutex;
use pending_imports::PendingImports;
use secrets::{MessageKind, TransferKey};
use serde::Serialize;
use std::sync::{Arc, OnceLock};
use tokio::time::Instant;

/// Serves the transfer API: moves, standbys, backups and replication. Each call gets its own clone, in which
/// `transfer_key` and `ticket_account` are set for that caller.
#[derive(Clone)]
pub struct TransferService {
    node: NodeContext,
    machine_token: Token,
    transfer_key: TransferKey,
    /// Set if the caller's ticket requires authenticated chunks.
    chunk_key: Option<ChunkKey>,
    terms: Option<JobTerms>,
    /// The decrypted key of a call that exports or restores a page of a backup.
    backup_key: Option<BackupKey>,
    /// The receipt for the replica that this call stores.
    replica_receipt: Option<u128>,
    /// The account that the caller's ticket (a transfer worker's temporary permission) covers. `None` if the caller has
    /// the admin token.
    ticket_account: Option<AccountId>,
    shared_secrets_by_peer: Arc<Mutex<key_pair::SharedSecrets>>,
    exported_blobs: Arc<Mutex<tickets::ExportedBlobs>>,
    pending_imports: Arc<PendingImports>,
    chain_scans: Arc<chain_scans::ChainScans>,
    pub referencing_object_search: Arc<damage::referencing_objects::ReferencingObjectSearch>,
    received_unsent_writes: unsent_writes::received::ReceivedUnsentWrites,
    /// The private key for transfers out of an expelled node. Created on first use.
    expelled_node_key: Arc<OnceLock<[u8; 32]>>,
}

/// The next page for a consumer of the change feed, and the view of the index that it was read from.
struct NextPage {
    exported_page: export::ExportedPage,
    /// Whether the page advances the consumer's position. If not, there is nothing to send.
    has_changes: bool,
    previous_position: CopyPosition,
    digests: Option<AccountDigests>,
    view: IndexView,
}

impl TransferService {
    /// Creates the state of the transfer API. The default key for encrypting secrets in transit is derived from
    /// `machine_token`, which all cells of a fleet share. That key is used only by calls that present the admin token
    /// and specify no peer cell. Once the token is retired, only mutual TLS protects those calls.
    pub fn new(node: NodeContext, machine_token: &Token) -> Self {
        Self {
            received_unsent_writes: unsent_writes::received::ReceivedUnsentWrites::default(),
            node,
            machine_token: machine_token.clone(),
            transfer_key: TransferKey::new(machine_token),
            chunk_key: None,
            terms: None,
            backup_key: None,
            replica_receipt: None,
            ticket_account: None,
            shared_secrets_by_peer: Arc::default(),
            exported_blobs: Arc::default(),
            pending_imports: Arc::default(),
            chain_scans: Arc::default(),
            referencing_object_search: Arc::default(),
            expelled_node_key: Arc::default(),
        }
    }

    /// Returns the route for transfer calls. The caller must add authentication.
    pub fn routes<S: Clone + Send + Sync + 'static>(self) -> Router<S> {
        let route = post(Self::handle_request).layer(DefaultBodyLimit::max(MESSAGE_BYTES_MAX));
        Router::new().route(listed!("/admin/v1/accounts/{account}/move"), route).with_state(self)
    }

    async fn handle_request(
        State(mut service): State<Self>,
        Path(account): Path<AccountId>,
        caller: Option<Extension<tickets::Caller>>,
        body: Bytes,
    ) -> Bytes {
        let call = match response::decode_call(&body) {
            Ok(call) => call,
            Err(failure) => return response::encode::<()>(Err(failure)),
        };

        service.transfer_key = TransferKey::new(&service.machine_token);
        if let Some(Extension(expelled_caller)) = caller.as_ref().filter(|caller| caller.is_for_expelled_node()) {
            let response = Box::pin(service.handle_call_on_expelled_node(expelled_caller.clone(), account, call)).await;
            return response.unwrap_or_else(|error| encode_response::<()>(Err(error)));
        }

        if let Some(Extension(caller)) = caller
            && let Err(error) = service.authorise_call(caller, account, &call).await
        {
            return encode_response::<()>(Err(error));
        }
        Box::pin(service.handle_call(account, call)).await
    }

    async fn handle_call(&self, account: AccountId, call: Call) -> Bytes {
        #[cfg(debug_assertions)]
        bulkhead_service::injected_bug::delay_transfer().await;
        if self.node.index.ownership_gate().is_index_outdated() {
            return encode_response::<()>(Err(TransferError::OutdatedIndex));
        }
        self.dispatch(account, call).await
    }

    async fn dispatch(&self, account: AccountId, call: Call) -> Bytes {
        match call {
            Call::Status => encode_response(self.status(account).await),
            Call::ChangePresence(command, params) => {
                self.change_presence_without_proof(account, (command, params)).await
            }
            Call::AddFeedConsumer { feed_consumer } => {
                encode_response(self.add_feed_consumer(account, feed_consumer).await)
            }
            Call::RemoveFeedConsumer { feed_consumer } => {
                encode_response(self.remove_feed_consumer(account, feed_consumer).await)
            }
            Call::AdvanceDigests => encode_response(self.advance_digests(account).await),
            Call::Export { feed_consumer, position } => {
                self.export_single_page(account, feed_consumer, &position).await
            }
            Call::ReadChunk { blob, index, len } => self.read_and_send_chunk(blob, index, len).await,
            Call::WriteChunk { import_id, blob_index: blob, index, chunk } => {
                encode_response(self.write_chunk(account, import_id, (blob, index), chunk).await)
            }
            Call::CommitImport { import_id } => encode_response(self.commit_with_receipt(account, import_id).await),
            Call::ExportPages(request) => encode_response(self.export_pages(account, request).await),
            Call::StageBlobs(stage) => encode_response(self.stage_blobs(account, stage).await),
            Call::ImportPages(request) => encode_response(self.import_pages(account, request).await),
            Call::ExportSample => encode_response(self.export_sample_page(account).await),
            Call::VerifySample { page } => encode_response(self.verify_sample_page(account, &page).await),
            Call::AwaitUploads { epoch } => self.await_uploads(account, epoch).await,
            Call::AwaitEndpointUploads { epoch } => self.await_endpoint_uploads(account, epoch).await,
            Call::GetDigests => encode_response(self.compute_and_sign_digests(account).await),
            Call::AddPermanentFeedConsumer { feed_consumer } => {
                encode_response(self.add_permanent_feed_consumer(account, feed_consumer).await)
            }
            Call::DeleteCopy { step } => self.delete_copy_without_proof(account, step).await,
            Call::ChangePresenceWithProof { presence_command, params, proof } => {
                encode_response(self.change_presence(account, (presence_command, params), proof).await)
            }
            Call::DeleteCopyWithProof { step, proof } => encode_response(self.delete_copy(account, step, proof).await),
            Call::BeginImportSession { start_epoch } => {
                encode_response(self.start_import_session(account, start_epoch).await)
            }
            Call::ChangeSource { step, params } => {
                encode_response(self.change_standby_source(account, step, params).await)
            }
            Call::IsCopyIncompleteOrRestored => encode_response(self.is_copy_incomplete_or_restored(account).await),
            Call::ExportWithDigests { feed_consumer, position } => {
                encode_response(self.export_with_digests(account, feed_consumer, &position).await)
            }
            Call::CheckExport { feed_consumer, position } => self.check_export(account, feed_consumer, &position).await,
            Call::GetLag { position } => encode_response(self.copy_lag(account, &position).await),
            Call::WriteAndReadCanary(chunk) => encode_response(self.write_and_read_canary(account, chunk).await),
            Call::GetInventory => encode_response(self.account_inventory(account).await),
            Call::DeleteFromCopy { buckets, keys } => {
                encode_response(self.delete_from_copy(account, buckets, &keys).await)
            }
            Call::ListUnsentChanges { position } => encode_response(self.list_unsent_changes(account, &position).await),
            Call::UnsentWrite(call) => Box::pin(self.handle_unsent_writes_call(account, call)).await,
            Call::ExportBackupSealed { feed_consumer, position, committed_position, key: _ } => {
                encode_response(self.export_backup_page(account, feed_consumer, (&position, &committed_position)).await)
            }
            Call::ExportBackup(request) => encode_response(self.export_witnessed_backup_page(account, request.0).await),
            Call::RestoreSealed { start_epoch, step, page, bodies, lost_blobs, key: _ } => {
                encode_response(self.restore_page(account, (start_epoch, step), (&page, bodies), &lost_blobs).await)
            }
            Call::RestoreSigned { start_epoch, step, page, lost_blobs } => {
                encode_response(self.restore_signed_page(account, (start_epoch, step), page, &lost_blobs).await)
            }
            Call::Damage(call) => self.handle_damage_call(account, call).await,
            Call::ActivateOutdated { start_epoch, epoch, params } => {
                encode_response(self.activate_outdated_copy(account, (start_epoch, epoch), params).await)
            }
            Call::RestoreObject(request) => encode_response(self.restore_object(account, *request).await),
            Call::ObjectLock(call) => Box::pin(self.handle_object_lock_call(account, call)).await,
            Call::RecordKeyRegion => encode_response(self.record_key_region(account).await),
            Call::BeginReplication => encode_response(self.start_replication_job(account).await),
            Call::ListReplicationQueues => encode_response(self.list_replication_queues(account).await),
            Call::ReplicationSources { after } => encode_response(self.list_replication_sources(after).await),
            Call::ReadQueue { queue, after } => encode_response(self.list_queued_versions(queue, after).await),
            Call::StoreReplica { replica } => encode_response(self.store_replica(account, &replica).await),
            Call::ReadFlattened { replica, blob, index } => {
                encode_response(self.read_flattened_replica_chunk(&replica, (blob, index)).await)
            }
            Call::RecordReplicationOutcomes { bucket, versions, receipts } => {
                encode_response(self.update_replication_statuses(BucketId(bucket), versions, receipts).await)
            }
            Call::Undo(call) => self.handle_undo_call(account, call).await,
            Call::Scan(call) => self.handle_scan_call(account, call).await,
        }
    }

    async fn read_and_send_chunk(&self, blob: u128, index: u32, len: u32) -> Bytes {
        match self.read_chunk(blob, index, len).await {
            Ok(chunk) => self.send_chunk((blob, index), chunk).await,
            Err(error) => encode_response::<()>(Err(error)),
        }
    }

    /// Returns the response to [`Call::ReadChunk`].
    async fn send_chunk(&self, id: (u128, u32), chunk: call::Chunk) -> Bytes {
        let Some(key) = self.chunk_key else { return encode_response(Ok(chunk)) };
        let is_for_backup = self.signed_chain().is_some();
        let sign = move || match is_for_backup {
            // A backup keeps the checksum too, so that its worker notices corruption in transit.
            true => encode_response(Ok((&chunk, key.signature(id, &chunk)))),
            false => encode_response(Ok(key.sign(id, chunk))),
        };
        let response = self.node.env.tasks.run_blocking_work(sign).await;
        response.unwrap_or_else(|error| encode_response::<()>(Err(error.into())))
    }

    async fn await_uploads(&self, account: AccountId, epoch: Epoch) -> Bytes {
        let entry_points = &[EntryPoint::Router, EntryPoint::CellEndpoint];
        self.node
            .streamed_uploads
            .block_and_wait_for_running((account, epoch), entry_points, &self.node.env.clock)
            .await;
        encode_response(Ok(()))
    }

    async fn await_endpoint_uploads(&self, account: AccountId, epoch: Epoch) -> Bytes {
        let entry_points = &[EntryPoint::CellEndpoint];
        let uploads =
            self.node.streamed_uploads.block_and_wait_for_running((account, epoch), entry_points, &self.node.env.clock);
        let (has_running_uploads, ()) = join(uploads, self.report_traffic()).await;
        encode_response(Ok(has_running_uploads))
    }

    /// Records this node's recent request counts in the index immediately, before the account is fenced for a move.
    /// Requests that are recorded after the fence no longer count towards the account's usage.
    async fn report_traffic(&self) {
        if let Err(error) = self.node.traffic.report(&self.node.index, &self.node.env).await {
            tracing::warn!(%error, "cannot report recent requests before a move");
        }
    }

    fn deadline(&self) -> Instant {
        self.node.env.clock.now() + COMMIT_TIMEOUT
    }

    async fn execute_with_response(&self, command: Command) -> Result<CommandResponse, TransferError> {
        Ok(self.node.index.execute(RequestMetadata::default(), command, self.deadline()).await??)
    }

    async fn execute(&self, command: Command) -> Result<(), TransferError> {
        self.execute_with_response(command).await.map(drop)
    }

    async fn add_feed_consumer(&self, account: AccountId, feed_consumer: String) -> Result<(), TransferError> {
        self.ensure_account_key(account).await?;
        self.execute(Command::Move(MoveCommand::AddFeedConsumer { account, feed_consumer })).await
    }

    async fn remove_feed_consumer(&self, account: AccountId, feed_consumer: String) -> Result<(), TransferError> {
        self.execute(Command::Feed(FeedCommand::RemoveConsumer { account, consumer: feed_consumer })).await
    }

    /// Executes a command, and returns the account's status afterwards.
    async fn execute_and_get_status(
        &self,
        account: AccountId,
        command: MoveCommand,
    ) -> Result<AccountStatus, TransferError> {
        self.execute(Command::Move(command)).await?;
        self.status(account).await
    }

    /// Runs `read` on a linearizable view, on a blocking thread so that it does not delay requests. Also returns the
    /// view.
    async fn run_linearizable_read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&IndexView) -> Result<T, TransferError> + Send + 'static,
    ) -> Result<(T, IndexView), TransferError> {
        let view = self.node.index.linearizable_view(self.deadline()).await?;
        self.node.env.tasks.run_blocking_work(move || Ok((read(&view)?, view))).await?
    }

    fn is_busy(&self) -> bool {
        self.node.admission.utilisation_percent() > BUSY_UTILISATION_PERCENT
            || self.node.admission.are_tenants_delayed()
    }

    async fn status(&self, account: AccountId) -> Result<AccountStatus, TransferError> {
        let view = self.node.index.linearizable_view(self.deadline()).await?;
        let move_state = move_state::load(view.reader(), account)?;
        let usage = view.account_totals(account)?.usage;
        Ok(AccountStatus {
            presence: move_state.presence,
            import_step: move_state.import_step,
            position: call::encode(&move_state.position),
            next_feed_entry: move_state.position.feed_position.map(|(entry, _)| entry),
            feed_end: keys::feeds::feed(account).get(view.reader())?.map_or(0, |feed| feed.next_entry),
            first_feed_entry_as_owner: move_state.first_served_feed_entry,
            objects: usage.objects,
            bytes: usage.bytes,
            is_busy: self.is_busy(),
        })
    }

    /// Continues to compute the digests of the account's buckets. Returns whether all are complete.
    async fn advance_digests(&self, account: AccountId) -> Result<bool, TransferError> {
        let (mut incomplete_buckets, _) = self
            .run_linearizable_read(move |view| Ok(digests::buckets_with_incomplete_digest(view.reader(), account)?))
            .await?;
        for _ in 0..DIGEST_COMMANDS_PER_CALL {
            let Some(&bucket) = incomplete_buckets.last() else { break };
            match self.execute_with_response(Command::Feed(FeedCommand::HashNextDigestBatch { bucket })).await {
                Ok(CommandResponse::ScanProgress { is_complete: false }) => {}
                Ok(_) | Err(TransferError::Rejected(Rejection::NoSuchBucket)) => drop(incomplete_buckets.pop()),
                Err(error) => return Err(error),
            }
        }

        Ok(incomplete_buckets.is_empty())
    }

    async fn check_export(&self, account: AccountId, feed_consumer: String, position: &[u8]) -> Bytes {
        encode_response(self.export_next_page(account, feed_consumer, (position, position), true).await.map(drop))
    }

    /// Exports the page after `position`, with secrets encrypted for transit. `committed_position` is the position up
    /// to which the consumer has durably stored pages, so earlier feed entries may be discarded.
    async fn export_next_page(
        &self,
        account: AccountId,
        feed_consumer: String,
        (position, committed_position): (&[u8], &[u8]),
        with_digests: bool,
    ) -> Result<NextPage, TransferError> {
        // An empty position means the beginning. A backup sends it in its first call.
        let decode_position =
            |bytes: &[u8]| if bytes.is_empty() { Ok(CopyPosition::default()) } else { call::decode(bytes) };
        let from = decode_position(position)?;
        // The feed keeps the last entry that a backup has read, because its witness may refer to that entry.
        let kept_entries = u64::from(self.backup_key.is_some());
        let committed_feed_entry =
            decode_position(committed_position)?.feed_position.map(|(entry, _)| entry.saturating_sub(kept_entries));
        let consumer_name = feed_consumer.clone();
        let start_position = from.clone();
        let cell_key = self.node.cell_key.clone();

        let read_page = move |view: &IndexView| {
            let exported_page = export::export_page(view.reader(), account, &consumer_name, from)?;
            let digests = match (with_digests && exported_page.is_last)
                .then(|| digests::compute_ignoring_rewind(view.reader(), account, &cell_key))
            {
                None | Some(Err(TransferError::DigestNotReady(_))) => None,
                Some(digests) => Some(digests?),
            };
            Ok((exported_page, digests))
        };

        let ((mut exported_page, digests), view) = self.run_linearizable_read(read_page).await?;
        let must_save_feed_position = committed_feed_entry.is_some_and(|next_entry| {
            next_entry >= exported_page.feed_consumer.next_entry + FEED_POSITION_SAVE_ENTRIES
        });
        if must_save_feed_position
            || exported_page.feed_consumer.last_reported_at.plus(FEED_POSITION_SAVE_INTERVAL)
                <= view.last_command_time()?
        {
            self.execute(Command::Feed(FeedCommand::Acknowledge {
                account,
                consumer: feed_consumer,
                next_entry: committed_feed_entry.unwrap_or(0),
            }))
            .await?;
        }

        let has_changes = exported_page.transfer_page.page.position != start_position;
        if has_changes {
            self.record_exported_blobs(exported_page.blobs.iter().map(|blob| blob.id.into()));
            self.encrypt_for_transit(&view, account, &mut exported_page.transfer_page.page).await?;
        }
        Ok(NextPage { exported_page, has_changes, previous_position: start_position, digests, view })
    }

    /// Authenticates and decodes a page from another cell. Also returns the position that it was exported from, if the
    /// other cell has signed it.
    fn open_page(&self, page: &[u8]) -> Result<(export::TransferPage, Option<CopyPosition>), TransferError> {
        if self.chunk_key.is_none() {
            return Ok((format::decode(self.transfer_key.verify(MessageKind::Page, page)?)?, None));
        }
        let (previous_position, rows): (CopyPosition, Bytes) =
            call::decode(self.transfer_key.verify(MessageKind::PageWithPosition, page)?)?;
        Ok((format::decode(&rows)?, Some(previous_position)))
    }

    fn to_signed_page(
        &self,
        NextPage { exported_page, has_changes, previous_position, .. }: &NextPage,
    ) -> ExportedPage {
        let page = has_changes.then(|| {
            let rows = exported_page.transfer_page.encode();
            // Cells that sign their chunks also sign the order of their pages, so that a worker cannot leave one out.
            match self.chunk_key {
                Some(_) => {
                    self.transfer_key.sign(MessageKind::PageWithPosition, call::encode(&(previous_position, rows)))
                }
                None => self.transfer_key.sign(MessageKind::Page, rows),
            }
        });
        let position = call::encode(&exported_page.transfer_page.page.position);
        ExportedPage { page, position, is_last: exported_page.is_last, is_busy: self.is_busy() }
    }
}

fn encode_response<T: Serialize>(result: Result<T, TransferError>) -> Bytes {
    response::encode(result.map_err(FailureWithCode::from))
}
