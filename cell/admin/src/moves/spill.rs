//! Stores incoming inline bodies as chunks once the index has reached `capacity.inline_bytes`.
//!
//! An inline body is encrypted like the only chunk of a blob, so its bytes do not change and no key is needed. Digests
//! ignore layouts. The callers have assigned local blob ids, and hold their leases until the import is committed.

use super::{Moves, error::MoveError};
use bulkhead_cell_index::{
    command::Refusal,
    copy, format, keys,
    record::{BlobId, Layout, Object, Segment},
    residence::Page,
    undo::transfer::LogPage,
};
use bulkhead_cell_limits::{INLINE_BYTES_MAX, moves::SPILLS_AT_ONCE};
use bulkhead_cell_ops::range::chunk_id;
use bulkhead_model::{AccountId, raw_space::WriteKind};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use std::collections::BTreeMap;

/// The same in all cells, because blobs with one origin must have the same sizes.
const CHUNK_BYTES: u32 = INLINE_BYTES_MAX as u32;

/// The segment that an inline body of `len` plain bytes becomes.
pub(super) fn segment(blob: BlobId, len: u64) -> Segment {
    Segment { blob, len, chunk_bytes: CHUNK_BYTES }
}

/// The bodies that become chunks.
#[derive(Default)]
struct Spilled(BTreeMap<BlobId, Bytes>);

impl Spilled {
    /// Takes a new body, and changes the layout of every object that references a taken one. An empty object has no chunk.
    fn object(&mut self, object: &mut Object, take: impl FnOnce(BlobId) -> Option<Bytes>) -> Result<bool, Refusal> {
        let (&Layout::Inline(blob), len @ 1..) = (&object.layout, object.len) else { return Ok(false) };
        self.0.extend(take(blob).map(|body| (blob, body)));
        let Some(body) = self.0.get(&blob) else { return Ok(false) };
        let segment = segment(blob, len);
        let stored = if object.encryption.is_some() { segment.encrypted() } else { segment };
        if len > CHUNK_BYTES.into() || stored.len != body.len() as u64 {
            return Err(Refusal::NotImported);
        }
        object.layout = Layout::Segments(vec![segment]);
        Ok(true)
    }

    fn record(&mut self, record: &mut Bytes, take: impl FnOnce(BlobId) -> Option<Bytes>) -> Result<(), MoveError> {
        let mut object: Object = format::decode(record)?;
        if self.object(&mut object, take)? {
            *record = format::encode(&object).into();
        }
        Ok(())
    }
}

impl Moves {
    pub(super) async fn spill_page(&self, account: AccountId, page: &mut Page) -> Result<(), MoveError> {
        if self.cell.has_inline_room()? {
            return Ok(());
        }
        let mut spilled = Spilled::default();
        let mut bodies = page.bodies.drain(..).collect::<BTreeMap<_, _>>();
        for row in page.buckets.iter_mut().flat_map(|bucket| &mut bucket.rows) {
            if let Some(value) = &mut row.value
                && copy::is_object(keys::family(row.family)?, &row.key)?
            {
                spilled.record(value, |blob| bodies.remove(&blob))?;
            }
        }
        page.bodies.extend(bodies);
        self.store_spilled(account, spilled).await
    }

    pub(super) async fn spill_log(&self, account: AccountId, page: &mut LogPage) -> Result<(), MoveError> {
        if self.cell.has_inline_room()? {
            return Ok(());
        }
        let mut spilled = Spilled::default();
        for record in page.records.iter_mut().filter(|record| record.object().is_some()) {
            if let Some(object) = &mut record.before {
                spilled.record(object, |_| record.body.take())?;
            }
        }
        self.store_spilled(account, spilled).await
    }

    pub(super) async fn spill_object(
        &self,
        account: AccountId,
        object: &mut Object,
        body: &mut Option<Bytes>,
    ) -> Result<(), MoveError> {
        if self.cell.has_inline_room()? {
            return Ok(());
        }
        let mut spilled = Spilled::default();
        spilled.object(object, |_| body.take())?;
        self.store_spilled(account, spilled).await
    }

    async fn store_spilled(&self, account: AccountId, spilled: Spilled) -> Result<(), MoveError> {
        self.check_room(WriteKind::Transfer, spilled.0.values().map(|body| body.len() as u64).sum())?;
        let put = |(blob, body)| self.cell.chunks.put(chunk_id(blob, 0), account, body, self.cell.chunk_deadline());
        Ok(stream::iter(spilled.0).map(Ok).try_for_each_concurrent(SPILLS_AT_ONCE, put).await?)
    }
}
