//! Tracks imports of pages (batches of index rows) and objects that are waiting for their chunks.
//!
//! This state is kept only in memory. After a restart the transfer worker resends the import, and the orphaned chunks
//! are garbage-collected.

use super::{error::TransferError, objects::ChunkDecryptor};
use bulkhead_cell_chunks::{ChunkId, payload::is_readable_in_remains};
use bulkhead_cell_index::{
    blob_liveness::chunk_count,
    command::Command,
    manifest::Run,
    record::{BlobId, Object},
    upload_epochs::BlobLease,
};
use bulkhead_cell_limits::moves::{
    PENDING_IMPORT_IDLE_TIMEOUT, PENDING_IMPORTS_MAX, PENDING_IMPORTS_PER_ACCOUNT_MAX, PENDING_PAGES_PER_ACCOUNT_MAX,
};
use bulkhead_cell_ops::range::ChunkSlices;
use bulkhead_model::AccountId;
use bulkhead_transfer::{
    call::{Blob, TransferFailure},
    signing::ChunkKey,
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio::time::Instant;

/// Pending imports, keyed by account and a random import id.
#[derive(Default)]
pub struct PendingImports(Mutex<BTreeMap<(AccountId, u64), PendingImport>>);

pub struct PendingImport {
    /// The command to execute once all chunks are stored. `None` if the import only stages blobs, which means storing
    /// them in advance. The pages that reference them [take](PendingImports::take_staged_blobs) them later.
    pub command: Option<Command>,
    /// These leases keep the chunks from being freed until the command has finished.
    pub leases: Vec<BlobLease>,
    /// Re-encrypts or verifies each incoming chunk. `None` if the chunks are stored as they arrive.
    pub decryptor: Option<Arc<ChunkDecryptor>>,
    /// Authenticates each incoming chunk. It comes from the ticket that started the import, so that another ticket
    /// cannot supply unsigned chunks.
    chunk_key: Option<ChunkKey>,
    /// The encrypted object that is being restored, which may use only parts of its blobs.
    pub restored_object: Option<Arc<Object>>,
    /// The receipt that the worker gets once the command has succeeded.
    pub replica_receipt: Option<u128>,
    blobs: Vec<ExpectedBlob>,
    total_bytes: u64,
    last_activity_at: Instant,
}

struct ExpectedBlob {
    source: Blob,
    local_id: BlobId,
    /// All chunks with a lower index than this are stored.
    contiguous_chunks: u32,
    /// Chunks that were stored out of order, beyond `contiguous_chunks`. There are usually few.
    out_of_order_chunks: BTreeSet<u32>,
}

impl ExpectedBlob {
    fn is_complete(&self) -> bool {
        u64::from(self.contiguous_chunks) == chunk_count(self.source.len, self.source.chunk_bytes)
    }
}

impl PendingImport {
    fn is_page_import(&self) -> bool {
        matches!(self.command, None | Some(Command::Move(_) | Command::Undo(_)))
    }

    pub fn new(
        command: impl Into<Option<Command>>,
        needed_blobs: &[(Blob, BlobId)],
        leases: Vec<BlobLease>,
        now: Instant,
    ) -> Self {
        let to_expected_blob = |&(source, local_id)| ExpectedBlob {
            source,
            local_id,
            contiguous_chunks: 0,
            out_of_order_chunks: BTreeSet::new(),
        };

        let command = command.into();
        let total_bytes = needed_blobs.iter().map(|(blob, _)| blob.len).sum();
        Self {
            command,
            leases,
            decryptor: None,
            chunk_key: None,
            restored_object: None,
            replica_receipt: None,
            blobs: needed_blobs.iter().map(to_expected_blob).collect(),
            total_bytes,
            last_activity_at: now,
        }
    }
}

/// Whether an encrypted object can be read although only `remains` are left of the chunk `id`.
fn needs_no_lost_block(object: &Object, id: ChunkId, remains: &[u8]) -> bool {
    let slices = |Run { source, offset, len }: Run| {
        let segment = source?.segment;
        (u128::from(segment.blob) == id.blob).then(|| ChunkSlices::new(vec![segment], offset..offset + len, u32::MAX))
    };
    let slices = object.runs(0..object.len).into_iter().filter_map(slices).flatten();
    slices
        .filter(|slice| slice.chunk.index == id.index)
        .all(|slice| is_readable_in_remains(remains, &slice.chunk.stored_range(&slice.range)))
}

impl PendingImports {
    /// Registers an import that waits for its chunks.
    ///
    /// # Errors
    /// Fails if too many imports are already pending.
    pub fn register(
        &self,
        account: AccountId,
        import_id: u64,
        import: PendingImport,
        chunk_key: Option<ChunkKey>,
    ) -> Result<(), TransferError> {
        let import = PendingImport { chunk_key, ..import };
        let mut imports = self.0.lock();
        imports.retain(|_, pending| import.last_activity_at < pending.last_activity_at + PENDING_IMPORT_IDLE_TIMEOUT);
        // Failed transfers leave pending page imports behind. At the limit, evict the account's page import that has
        // been idle longest, to make space for the new one.
        let page_imports =
            imports.range((account, 0)..=(account, u64::MAX)).filter(|(_, pending)| pending.is_page_import());
        let page_imports: BTreeSet<_> = page_imports.map(|(key, pending)| (pending.last_activity_at, *key)).collect();
        if let Some((_, oldest_key)) = page_imports
            .first()
            .filter(|_| import.is_page_import() && page_imports.len() >= PENDING_PAGES_PER_ACCOUNT_MAX)
        {
            imports.remove(oldest_key);
        }

        if imports.len() >= PENDING_IMPORTS_MAX
            || imports.range((account, 0)..=(account, u64::MAX)).count() >= PENDING_IMPORTS_PER_ACCOUNT_MAX
        {
            return Err(TransferError::TooManyImports);
        }

        imports.insert((account, import_id), import);
        Ok(())
    }

    /// Returns the blob that a chunk belongs to, the chunk's length, and the import's [`ChunkDecryptor`] if it has one.
    ///
    /// # Errors
    /// Fails if no such chunk is expected.
    pub fn expected_chunk(
        &self,
        account: AccountId,
        import_id: u64,
        (blob_index, chunk_index): (u32, u32),
    ) -> Result<(BlobId, u32, Option<Arc<ChunkDecryptor>>), TransferError> {
        self.with_import(account, import_id, |import| {
            let ExpectedBlob { source, local_id, .. } =
                import.blobs.get(blob_index as usize).ok_or(TransferError::NoPendingImport)?;
            let remaining_bytes = source.len.saturating_sub(u64::from(chunk_index) * u64::from(source.chunk_bytes));
            match u32::try_from(remaining_bytes).unwrap_or(u32::MAX).min(source.chunk_bytes) {
                0 => Err(TransferError::InvalidChunk("the length of a chunk does not match its blob")),
                len => Ok((*local_id, len, import.decryptor.clone())),
            }
        })
    }

    /// Returns the key that authenticates the chunks of a blob, and the blob's id in the source cell.
    pub fn chunk_key(
        &self,
        account: AccountId,
        import_id: u64,
        blob_index: u32,
    ) -> Result<Option<(ChunkKey, u128)>, TransferError> {
        self.with_import(account, import_id, |import| {
            let blob = import.blobs.get(blob_index as usize).ok_or(TransferError::NoPendingImport)?.source.id;
            // The decryptor authenticates a flattened blob, which is encrypted with a key for this transfer alone.
            let is_flattened = blob >= Blob::FIRST_FLATTENED_ID && import.decryptor.is_some();
            Ok(import.chunk_key.filter(|_| !is_flattened).map(|key| (key, blob)))
        })
    }

    pub fn replica_receipt(&self, account: AccountId, import_id: u64) -> Result<Option<u128>, TransferError> {
        self.with_import(account, import_id, |import| Ok(import.replica_receipt))
    }

    /// Returns the total length of the blobs of an import.
    pub fn total_bytes(&self, account: AccountId, import_id: u64) -> Result<u64, TransferError> {
        self.with_import(account, import_id, |import| Ok(import.total_bytes))
    }

    /// Records that a chunk is durable.
    pub fn record_stored(
        &self,
        account: AccountId,
        import_id: u64,
        (blob_index, chunk_index): (u32, u32),
        now: Instant,
    ) -> Result<(), TransferError> {
        self.with_import(account, import_id, |import| {
            import.last_activity_at = now;
            let blob = import.blobs.get_mut(blob_index as usize).ok_or(TransferError::NoPendingImport)?;
            blob.out_of_order_chunks.extend(Some(chunk_index).filter(|index| *index >= blob.contiguous_chunks));
            while blob.out_of_order_chunks.remove(&blob.contiguous_chunks) {
                blob.contiguous_chunks += 1;
            }
            Ok(())
        })
    }

    /// Checks that the import can continue with only the `remains` of a chunk, which may be empty. The copy of a whole
    /// account always can. A single object must not need a lost block, because it could replace an intact object.
    pub fn check_loss_is_allowed(
        &self,
        account: AccountId,
        import_id: u64,
        chunk: ChunkId,
        remains: &[u8],
    ) -> Result<(), TransferError> {
        let (is_page_import, object) = self
            .with_import(account, import_id, |import| Ok((import.is_page_import(), import.restored_object.clone())))?;
        if is_page_import || object.is_some_and(|object| needs_no_lost_block(&object, chunk, remains)) {
            return Ok(());
        }
        Err(TransferFailure::Permanent("the object is damaged at its source".into()).into())
    }

    /// Removes and returns a pending import. Fails unless all of its chunks are durable or skipped.
    pub fn take(&self, account: AccountId, import_id: u64) -> Result<PendingImport, TransferError> {
        let mut imports = self.0.lock();
        let import = imports.get(&(account, import_id)).ok_or(TransferError::NoPendingImport)?;
        if !import.blobs.iter().all(ExpectedBlob::is_complete) {
            return Err(TransferError::InvalidChunk("some chunks of the page have not been received"));
        }
        imports.remove(&(account, import_id)).ok_or(TransferError::NoPendingImport)
    }

    /// Removes and returns the staged blobs that are fully stored and whose ids in the source cell are in `source_ids`.
    /// Each blob can be taken only once.
    pub fn take_staged_blobs(
        &self,
        account: AccountId,
        import_id: u64,
        source_ids: &BTreeSet<BlobId>,
    ) -> Vec<(Blob, BlobLease)> {
        let mut imports = self.0.lock();
        let Some(staged_import) = imports.get_mut(&(account, import_id)).filter(|import| import.command.is_none())
        else {
            return Vec::new();
        };

        let ready_blobs = staged_import
            .blobs
            .iter()
            .filter(|blob| blob.is_complete() && source_ids.contains(&BlobId::from(blob.source.id)));

        let ready_blobs: BTreeMap<BlobId, Blob> = ready_blobs.map(|blob| (blob.local_id, blob.source)).collect();
        let leases = staged_import.leases.extract_if(.., |lease| ready_blobs.contains_key(&lease.blob()));
        let taken_blobs = leases.map(|lease| (ready_blobs[&lease.blob()], lease)).collect();
        if staged_import.leases.is_empty() {
            imports.remove(&(account, import_id));
        }
        taken_blobs
    }

    fn with_import<T>(
        &self,
        account: AccountId,
        import_id: u64,
        work: impl FnOnce(&mut PendingImport) -> Result<T, TransferError>,
    ) -> Result<T, TransferError> {
        work(self.0.lock().get_mut(&(account, import_id)).ok_or(TransferError::NoPendingImport)?)
    }
}
