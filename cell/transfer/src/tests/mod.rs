//! Tests of transfers between two cells in one process. Each cell has a real index, chunk stores on simulated disks,
//! and its own keys.

mod batches;
mod discards;
mod dishonest_workers;
mod histories;
mod import_series;
mod objects;
mod pages;
mod raw_space;
mod replication_sources;
mod sharing;
mod spill;
mod tickets;
mod unsent;

use super::TransferService;
use crate::testing::{BUCKET, blueprint, form_raft_group, get_object, open_chunk_stores, open_node, root_caller};
use bulkhead_cell_chunks::disk::FaultyDisk;
use bulkhead_cell_ops::{body::Body, put_object};
use bulkhead_index_testing::{account, create_bucket, put_account};
use bulkhead_model::{Blueprint, Epoch};
use bulkhead_service::{Env, auth::Token, env::Rng};
use bulkhead_transfer::{
    PresenceCommand,
    call::{
        self, AccountDigests, AccountStatus, Blob, Call, Chunk, ImportReceipt, PresenceCommandParams, TransferFailure,
    },
    copy_deletion::DiscardProof,
    damage::{DamageCall, ReadCheckResult},
    page_batch::{ExportPages, ImportPages, ImportedPages, PageBatch},
};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use tempfile::TempDir;

const MACHINE_TOKEN: &str = "a-token-of-more-than-32-characters";
const FEED_CONSUMER: &str = "copy";
const CHUNK_BYTES: u32 = 64 << 10;
/// The size of an object with three chunks.
const LARGE_OBJECT_BYTES: usize = 150_000;

struct TestCell {
    transfer_service: TransferService,
    disks: Vec<FaultyDisk>,
    _dir: TempDir,
}

fn random_body(seed: u64, len: usize) -> Bytes {
    let mut bytes = vec![0; len];
    Rng::from_seed(seed).fill(&mut bytes);
    bytes.into()
}

fn presence_call(presence_command: PresenceCommand, params: PresenceCommandParams) -> Call {
    Call::ChangePresenceWithProof { presence_command, params, proof: DiscardProof::IncompleteOrRestored }
}

fn export_call(position: Bytes) -> Call {
    Call::ExportPages(ExportPages::single_page(FEED_CONSUMER.into(), position))
}

/// Imports a page into the copy of epoch 1, provided that the copy is at this step and position.
fn import_call(expected_import_step: u64, position: Bytes, page: Bytes) -> Call {
    Call::ImportPages(ImportPages {
        start_epoch: Epoch(1),
        expected_import_step,
        position,
        pages: vec![page],
        staged_import_id: None,
    })
}

impl TestCell {
    async fn start(cell_key_byte: u8, machine_token: &str) -> Self {
        Self::start_with_inline_limit(cell_key_byte, machine_token, None).await
    }

    async fn start_with_inline_limit(cell_key_byte: u8, machine_token: &str, inline_bytes: Option<u64>) -> Self {
        let mut blueprint = blueprint();
        blueprint.capacity.inline_bytes = inline_bytes;
        Self::start_with_blueprint(cell_key_byte, machine_token, blueprint).await
    }

    async fn start_with_blueprint(cell_key_byte: u8, machine_token: &str, mut blueprint: Blueprint) -> Self {
        let env = Env::system();
        let dir = TempDir::new().expect("a temporary directory");
        blueprint.sizes.chunk_bytes = CHUNK_BYTES;

        let capacity = blueprint.capacity.clone();
        // Run only two of the three nodes. A chunk needs two copies to be acknowledged, so it is then on every running
        // node.
        let disks = vec![FaultyDisk::new(1, 1 << 40), FaultyDisk::new(2, 1 << 40)];
        let chunks = open_chunk_stores(&disks, 1 << 20, 2 * CHUNK_BYTES, &env).await.swap_remove(0);
        let node = open_node(dir.path(), blueprint, chunks, [cell_key_byte; 32], env).await.with_capacity(capacity);
        form_raft_group(&node).await;

        let transfer_service = TransferService::new(
            node.with_cell_key(bulkhead_cell_index::cell_key::CellKey::new([cell_key_byte; 32])),
            &Token::new(machine_token).expect("long enough"),
        );
        Self { transfer_service, disks, _dir: dir }
    }

    /// A cell that serves the account at epoch 1, with the objects `large` and `small`.
    async fn start_source() -> Self {
        Self::start(1, MACHINE_TOKEN).await.with_account_and_objects().await
    }

    async fn with_account_and_objects(self) -> Self {
        self.transfer_service.execute(put_account(1, 1)).await.expect("a new account");
        self.transfer_service.execute(create_bucket(BUCKET, 1, 1)).await.expect("a new bucket");
        self.put("large", random_body(1, LARGE_OBJECT_BYTES)).await;
        self.put("small", random_body(2, 100)).await;
        self
    }

    /// Returns a source cell, and a target cell with a newly started, empty copy of the source's account.
    async fn start_pair() -> (Self, Self) {
        let source = Self::start_source().await;
        let target = Self::start(2, MACHINE_TOKEN).await;
        target.start_copy(&source).await;
        (source, target)
    }

    async fn start_caught_up_pair() -> (Self, Self) {
        let (source, target) = Self::start_pair().await;
        target.catch_up(&source).await;
        (source, target)
    }

    async fn call<A: DeserializeOwned>(&self, call: Call) -> Result<A, TransferFailure> {
        call::decode(&Box::pin(self.transfer_service.handle_call(account(1), call)).await)
            .expect("the response has the expected type")
    }

    async fn call_ok<A: DeserializeOwned>(&self, call: Call) -> A {
        self.call(call).await.expect("the call succeeds")
    }

    async fn status(&self) -> AccountStatus {
        self.call_ok(Call::Status).await
    }

    async fn change_presence(&self, presence_command: PresenceCommand) -> Result<AccountStatus, TransferFailure> {
        self.call(presence_call(
            presence_command,
            PresenceCommandParams { feed_consumer: FEED_CONSUMER.into(), ..PresenceCommandParams::default() },
        ))
        .await
    }

    async fn start_copy(&self, source: &Self) {
        self.change_presence(PresenceCommand::Prepare { start_epoch: Epoch(1), kept_copy_epoch: None })
            .await
            .expect("the cell has no copy");
        source.call_ok::<()>(Call::AddFeedConsumer { feed_consumer: FEED_CONSUMER.into() }).await;
    }

    /// Exports from `source` the page (a batch of index rows) that this cell's copy needs next.
    async fn next_page(&self, source: &Self) -> Option<Bytes> {
        source.call_ok::<PageBatch>(export_call(self.status().await.position)).await.pages.remove(0).page
    }

    async fn import(&self, step: u64, page: Bytes) -> Result<ImportReceipt, TransferFailure> {
        let import = import_call(step - 1, self.status().await.position, page);
        Ok(self.call::<ImportedPages>(import).await?.receipt)
    }

    /// Transfers the chunks that the result of an import call requests, and commits the import. Returns the number of
    /// chunks.
    async fn complete_import(&self, source: &Self, receipt: ImportReceipt) -> usize {
        let ImportReceipt::NeedsChunks { import_id, blobs } = receipt else { return 0 };
        let chunk_count = self.write_chunks(source, import_id, &blobs).await;
        self.call_ok::<AccountStatus>(Call::CommitImport { import_id }).await;
        chunk_count
    }

    async fn write_chunks(&self, source: &Self, import_id: u64, blobs: &[Blob]) -> usize {
        let chunks = source.read_chunks(blobs).await.expect("the source reads its chunks");
        for (blob, index, chunk) in chunks.clone() {
            self.call_ok::<()>(Call::WriteChunk { import_id, blob_index: blob, index, chunk }).await;
        }
        chunks.len()
    }

    /// Reads the chunks of the blobs. Returns each chunk with its blob's index in `blobs` and its own index in that
    /// blob.
    async fn read_chunks(&self, blobs: &[Blob]) -> Result<Vec<(u32, u32, Chunk)>, TransferFailure> {
        let mut chunks = Vec::new();
        for (blob_index, blob) in (0..).zip(blobs) {
            for (chunk_index, len) in blob.chunks() {
                chunks.push((
                    blob_index,
                    chunk_index,
                    self.call(Call::ReadChunk { blob: blob.id, index: chunk_index, len }).await?,
                ));
            }
        }
        Ok(chunks)
    }

    /// Imports pages until the copy is up to date. Returns the number of chunks that were transferred.
    async fn catch_up(&self, source: &Self) -> usize {
        let mut transferred_chunks = 0;
        for _ in 0..100 {
            let Some(page) = self.next_page(source).await else { return transferred_chunks };
            let receipt = self.import(self.status().await.import_step + 1, page).await.expect("the next page");
            transferred_chunks += self.complete_import(source, receipt).await;
        }
        panic!("the copy does not catch up");
    }

    /// Completes a move to this cell. The source keeps its copy.
    async fn complete_move_from(&self, source: &Self) {
        source
            .change_presence(PresenceCommand::Fence { epoch: Epoch(1) })
            .await
            .expect("the source serves the account");
        self.catch_up(source).await;
        assert_eq!(source.digests().await.first_difference(&self.digests().await), None);
        let first_served_feed_entry = self.activate(2).await.first_feed_entry_as_owner;
        let parameters = PresenceCommandParams {
            first_feed_entry_as_owner: first_served_feed_entry,
            ..PresenceCommandParams::default()
        };
        source
            .call_ok::<AccountStatus>(presence_call(PresenceCommand::KeepAsCopy { epoch: Epoch(1) }, parameters))
            .await;
    }

    async fn activate(&self, epoch: u64) -> AccountStatus {
        self.change_presence(PresenceCommand::Activate { start_epoch: Epoch(1), epoch: Epoch(epoch) })
            .await
            .expect("the cell has a copy of the account")
    }

    async fn digests(&self) -> AccountDigests {
        assert!(self.call_ok::<bool>(Call::AdvanceDigests).await, "one call completes the digest of a small bucket");
        self.call_ok(Call::GetDigests).await
    }

    /// Reads all of the account's chunks, and returns the number of bytes read.
    async fn check_readable(&self) -> Result<u64, TransferFailure> {
        let mut from = None;
        let mut total_bytes = 0;
        loop {
            let ReadCheckResult { next, bytes, .. } =
                self.call(Call::Damage(DamageCall::CheckReadable { from })).await?;
            from = next;
            total_bytes += bytes;
            if from.is_none() {
                return Ok(total_bytes);
            }
        }
    }

    /// Damages the first chunk on every node.
    fn corrupt_first_chunk(&self) {
        for disk in &self.disks {
            disk.file_names().iter().for_each(|name| disk.flip_bit(name, 8 * 40_000));
        }
    }

    async fn put(&self, key: &str, bytes: Bytes) {
        let request = put_object::Request::new(BUCKET.into(), key.into(), Body::from_bytes(bytes));
        put_object::run(&self.transfer_service.node, &root_caller(&self.transfer_service.node), request)
            .await
            .expect("stored");
    }

    async fn has_object_with_body(&self, key: &str, expected: &[u8]) -> bool {
        get_object(&self.transfer_service.node, key).await.is_ok_and(|body| body == expected)
    }
}
