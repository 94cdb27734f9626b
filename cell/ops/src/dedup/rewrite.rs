//! Copies the used bytes of a blob into a new one. The copy is read back and compared before any record can reference it.

use super::pack::{self, ENTRY_BYTES, Entry};
use crate::{
    Caller, NodeContext, OpError, Requester,
    body::{Body, BodyStream, Stated},
    data_keys::DataKey,
    digests::Hashing,
    store::{self, Blobs, Content},
    upload_body::ChunkingPolicy,
};
use bulkhead_cell_index::{
    command::{Command, Refusal},
    epochs::BlobLease,
    manifest::{Assembly, Run, Source},
    record::Layout,
    relocation::{PackCommand, Ranges, Replacement},
};
use bulkhead_cell_limits::packs::{COMMIT_RETRY_PAUSE, COMMIT_TRIES, COPIED_BYTES_PER_SECOND, UNUSED_BYTES_MIN};
use bulkhead_model::{AccountId, RequestId};
use futures::{StreamExt as _, TryStreamExt as _};
use std::time::Duration;

/// Whether a blob of `len` bytes is worth rewriting. A rewrite at least halves it, so all rewrites together copy less than tenants have written.
pub fn is_mostly_unused(len: u64, used: u64) -> bool {
    let unused = len.saturating_sub(used);
    unused > used && unused >= UNUSED_BYTES_MIN
}

/// Maintains the SSE-S3 blobs of one account.
pub struct Rewriter<'c> {
    cell: &'c NodeContext,
    account: AccountId,
    key: DataKey,
}

impl<'c> Rewriter<'c> {
    /// # Errors
    /// When the account's key is unavailable.
    pub async fn new(cell: &'c NodeContext, account: AccountId) -> Result<Self, OpError> {
        let view = cell.index.local();
        let id = view.account_key(account)?.ok_or(Refusal::NoSuchAccount)?.id;
        let key = cell.stored_key(&caller(cell, account), &view, account, id).await?;
        Ok(Self { cell, account, key: DataKey::of_account(key) })
    }

    /// # Errors
    /// As [`pack::table`].
    pub async fn table(&self, pack: Source) -> Result<Vec<Entry>, OpError> {
        let blobs = Blobs::new(self.cell, &caller(self.cell, self.account), self.account, self.key.secret());
        pack::table(&blobs, pack).await
    }

    /// Writes a blob with the used bytes of `old`. Returns `None` if too little would be saved. Hold the lease until the relocation has its outcome.
    ///
    /// # Errors
    /// When `old` cannot be read, or the copy cannot be stored.
    pub async fn copy(&self, old: Source, used: &Ranges) -> Result<Option<(Replacement, BlobLease)>, OpError> {
        let entries = if old.pieces > 0 { self.table(old).await? } else { Vec::new() };
        let (kept, table) = with_whole_pieces(used, &entries);
        let len = kept.bytes();
        if !is_mostly_unused(old.segment.len, len) {
            return Ok(None);
        }
        let cell = self.cell;
        let clock = self.cell.env.clock.clone();
        let runs = kept.as_slice().iter().map(|at| Run { source: Some(old), offset: at.start, len: at.end - at.start });
        let assembly: Assembly = runs.collect();
        let paced = self.read(assembly, len).await?.and_then(move |bytes| {
            let pause = clock.pause(Duration::from_micros(bytes.len() as u64 * 1_000_000 / COPIED_BYTES_PER_SECOND));
            async move {
                pause.await;
                Ok(bytes)
            }
        });
        let body = Body { stream: paced.boxed(), len: Some(len), stated: Stated::default() };
        let cut = ChunkingPolicy { inline_bytes_max: None, ..cell.cut };
        let stored = store::take(cell, &caller(cell, self.account), self.account, cut, Some(&self.key), body).await?;
        let segment = stored.segment();
        let mut again = self.read(Assembly { segments: vec![segment], ..Assembly::default() }, len).await?;
        let mut hashing = Hashing::new(&cell.md5_pool, None, false);
        while let Some(bytes) = again.try_next().await? {
            hashing = hashing.add(bytes).await?;
        }
        if hashing.finish().await?.etag != stored.body.etag {
            return Err(OpError::Internal("the rewritten pack does not match the original, which is kept".into()));
        }
        let pieces = u32::try_from(table.len()).expect("at most those of the old pack");
        let new = Source { segment, origin: segment.blob, pieces };
        Ok(Some((Replacement { kept, new, hints: pack::hints(&table) }, stored.lease)))
    }

    /// Submits a command, and retries it if necessary. If a relocation stops halfway, its versions no longer share their bytes.
    ///
    /// # Errors
    /// When the command is refused, or the last attempt fails.
    pub async fn commit(&self, command: PackCommand) -> Result<(), OpError> {
        let cell = self.cell;
        let caller = caller(self.cell, self.account);
        let mut tries = 1;
        loop {
            match cell.execute(&caller, caller.request, Command::Pack(command.clone()), cell.commit_deadline()).await {
                Err(error) if tries < COMMIT_TRIES && !matches!(error, OpError::Refused(_)) => tries += 1,
                outcome => return outcome.map(drop),
            }
            cell.env.clock.pause(COMMIT_RETRY_PAUSE).await;
        }
    }

    async fn read(&self, Assembly { segments, manifest, origins }: Assembly, len: u64) -> Result<BodyStream, OpError> {
        let mut key = self.key.clone();
        key.encryption.origins = origins;
        let content = Content { layout: Layout::Segments(segments), manifest, len, key: Some(key) };
        store::copy(self.cell, &caller(self.cell, self.account), self.cell.index.local(), content, 0..len).await
    }
}

/// Extends the used ranges of a pack to whole pieces and their table entries. Entries store no offsets, so the result is a pack too. Also returns its table.
fn with_whole_pieces(used: &Ranges, table: &[Entry]) -> (Ranges, Vec<Entry>) {
    let mut kept = used.clone();
    let mut entries = Vec::new();
    let mut offset = 0;
    let table_start = table.last().map_or(0, |last| last.offset + u64::from(last.len));
    for (entry, at) in table.iter().zip((table_start..).step_by(ENTRY_BYTES)) {
        let piece = entry.offset..entry.offset + u64::from(entry.len);
        if used.overlaps(&piece) {
            kept.add(piece);
            kept.add(at..at + ENTRY_BYTES as u64);
            entries.push(Entry { offset, ..*entry });
            offset += u64::from(entry.len);
        }
    }
    (kept, entries)
}

fn caller(cell: &NodeContext, account: AccountId) -> Caller {
    Caller::internal(account, Requester::root(account), RequestId(cell.env.rng.u128()), cell.commit_deadline())
}
