//! Reclaims space in a blob that is mostly unreferenced, such as a pack of deduplicated pieces, by copying the bytes
//! that are still used into a new blob. The copy is read back and verified before any object can reference it.

use super::pack::{self, TABLE_ENTRY_BYTES, TableEntry};
use crate::{
    NodeContext, OpError,
    blob_io::{self, AccountBlobStore, ObjectData},
    body::{Body, BodyStream, DeclaredDigests},
    data_keys::DataKey,
    digests::BodyHasher,
    upload_body::ChunkingPolicy,
};
use bulkhead_cell_index::{
    command::{Command, Rejection},
    manifest::{AssembledLayout, Run, SourceBlob},
    record::Layout,
    relocation::{BlobReplacement, ByteRanges, PackCommand},
    upload_epochs::BlobLease,
};
use bulkhead_cell_limits::packs::{COMMIT_ATTEMPTS_MAX, COMMIT_RETRY_PAUSE, COPIED_BYTES_PER_SECOND, UNUSED_BYTES_MIN};
use bulkhead_model::AccountId;
use futures::{StreamExt as _, TryStreamExt as _};
use std::time::Duration;

/// Whether a blob of `len` bytes is worth rewriting. A rewrite must at least halve the blob, which ensures that all
/// rewrites together copy fewer bytes than tenants have written.
pub fn is_mostly_unused(len: u64, used_bytes: u64) -> bool {
    let unused_bytes = len.saturating_sub(used_bytes);
    unused_bytes > used_bytes && unused_bytes >= UNUSED_BYTES_MIN
}

/// Reads and rewrites the SSE-S3 blobs of one account.
pub struct PackRewriter<'c> {
    node: &'c NodeContext,
    account: AccountId,
    key: DataKey,
}

impl<'c> PackRewriter<'c> {
    /// # Errors
    /// Fails if the account's key is unavailable.
    pub async fn new(node: &'c NodeContext, account: AccountId) -> Result<Self, OpError> {
        let view = node.index.local_view();
        let id = view.account_key(account)?.ok_or(Rejection::NoSuchAccount)?.id;
        let key = node.account_key_by_id(&node.internal_caller(account), &view, account, id).await?;
        Ok(Self { node, account, key: DataKey::from_account_key(key) })
    }

    /// Reads the table that lists the pieces of a pack.
    ///
    /// # Errors
    /// Fails like [`pack::read_table`].
    pub async fn read_piece_table(&self, pack: SourceBlob) -> Result<Vec<TableEntry>, OpError> {
        let blob_store =
            AccountBlobStore::new(self.node, &self.node.internal_caller(self.account), self.account, self.key.secret());
        pack::read_table(&blob_store, pack).await
    }

    /// Writes a new blob with the used bytes of `old_blob`. Returns `None` if too little space would be saved. The
    /// caller must hold the returned lease until it knows the outcome of the commands that switch objects to the new
    /// blob.
    ///
    /// # Errors
    /// Fails if `old_blob` cannot be read or the copy cannot be stored.
    pub async fn copy_used_ranges(
        &self,
        old_blob: SourceBlob,
        used_ranges: &ByteRanges,
    ) -> Result<Option<(BlobReplacement, BlobLease)>, OpError> {
        let old_table = if old_blob.piece_count > 0 { self.read_piece_table(old_blob).await? } else { Vec::new() };
        let (kept_ranges, new_table) = extend_to_whole_pieces(used_ranges, &old_table);
        let len = kept_ranges.total_bytes();
        if !is_mostly_unused(old_blob.segment.len, len) {
            return Ok(None);
        }

        let node = self.node;
        let clock = self.node.env.clock.clone();
        let runs = kept_ranges.as_slice().iter().map(|range| Run {
            source: Some(old_blob),
            offset: range.start,
            len: range.end - range.start,
        });

        let layout: AssembledLayout = runs.collect();
        let throttled_stream = self.read(layout, len).await?.and_then(move |bytes| {
            let pause =
                clock.sleep_coarse(Duration::from_micros(bytes.len() as u64 * 1_000_000 / COPIED_BYTES_PER_SECOND));
            async move {
                pause.await;
                Ok(bytes)
            }
        });

        let body =
            Body { stream: throttled_stream.boxed(), len: Some(len), declared_digests: DeclaredDigests::default() };
        let chunking = ChunkingPolicy { inline_bytes_max: None, ..node.chunking };
        let stored_body = blob_io::store_body(
            node,
            &node.internal_caller(self.account),
            self.account,
            chunking,
            Some(&self.key),
            body,
        )
        .await?;

        let segment = stored_body.segment();
        let mut read_back =
            self.read(AssembledLayout { segments: vec![segment], ..AssembledLayout::default() }, len).await?;
        let mut body_hasher = BodyHasher::new(&node.md5_pool, None, false);
        while let Some(bytes) = read_back.try_next().await? {
            body_hasher = body_hasher.update(bytes).await?;
        }
        if body_hasher.finish().await?.etag != stored_body.body.etag {
            return Err(OpError::Internal("the rewritten pack does not match the original, which is kept".into()));
        }

        let piece_count = u32::try_from(new_table.len()).expect("the new pack has no more pieces than the old one");
        let new_blob = SourceBlob { segment, origin_blob_id: segment.blob, piece_count };
        Ok(Some((
            BlobReplacement {
                kept_ranges,
                new_blob,
                fingerprint_prefixes: pack::indexed_fingerprint_prefixes(&new_table),
            },
            stored_body.lease,
        )))
    }

    /// Submits a command, and retries it unless it was rejected. Retrying matters because if only some object versions
    /// were switched to the new blob, both blobs would have to be kept.
    ///
    /// # Errors
    /// Fails if the command is rejected or the last attempt fails.
    pub async fn commit(&self, command: PackCommand) -> Result<(), OpError> {
        let node = self.node;
        let caller = self.node.internal_caller(self.account);
        let mut attempts = 1;
        loop {
            match node
                .execute(&caller, caller.request_id, Command::MaintainPacks(command.clone()), node.commit_deadline())
                .await
            {
                Err(error) if attempts < COMMIT_ATTEMPTS_MAX && !matches!(error, OpError::Rejected(_)) => attempts += 1,
                outcome => return outcome.map(drop),
            }
            node.env.clock.sleep_coarse(COMMIT_RETRY_PAUSE).await;
        }
    }

    async fn read(
        &self,
        AssembledLayout { segments, manifest, origin_blob_ids }: AssembledLayout,
        len: u64,
    ) -> Result<BodyStream, OpError> {
        let mut key = self.key.clone();
        key.encryption.origin_blob_ids = origin_blob_ids;
        let object_data = ObjectData { layout: Layout::Segments(segments), manifest, len, data_key: Some(key) };
        blob_io::read_for_copy(
            self.node,
            &self.node.internal_caller(self.account),
            self.node.index.local_view(),
            object_data,
            0..len,
        )
        .await
    }
}

/// Extends the used ranges of a pack to cover whole pieces and their entries in the pack's table. Table entries store
/// no offsets, so concatenating the extended ranges gives a valid pack. Returns the ranges and the table of that new
/// pack.
fn extend_to_whole_pieces(used_ranges: &ByteRanges, table: &[TableEntry]) -> (ByteRanges, Vec<TableEntry>) {
    let mut kept_ranges = used_ranges.clone();
    let mut new_table = Vec::new();
    let mut offset = 0;
    let table_start = table.last().map_or(0, |last| last.offset + u64::from(last.len));
    for (entry, entry_offset) in table.iter().zip((table_start..).step_by(TABLE_ENTRY_BYTES)) {
        let piece = entry.offset..entry.offset + u64::from(entry.len);
        if used_ranges.overlaps(&piece) {
            kept_ranges.add(piece);
            kept_ranges.add(entry_offset..entry_offset + TABLE_ENTRY_BYTES as u64);
            new_table.push(TableEntry { offset, ..*entry });
            offset += u64::from(entry.len);
        }
    }

    (kept_ranges, new_table)
}
