//! Stores incoming inline bodies as chunks ("spills" them) once the index has reached `capacity.inline_bytes`. An
//! inline body is the data of a small object that is normally stored in the index.
//!
//! An inline body is encrypted in the same way as a blob with one chunk, so its bytes do not change and no key is
//! needed. The account's digests do not change either, because they ignore where an object's data is stored. Callers
//! must already have assigned local blob ids, and must hold the blobs' leases until the import is committed.

use super::{TransferService, error::TransferError};
use bulkhead_cell_index::{
    account_scan,
    command::Rejection,
    format, keys,
    move_state::ImportPage,
    record::{BlobId, Layout, Object, Segment},
    undo::transfer::UndoLogPage,
};
use bulkhead_cell_limits::{INLINE_BYTES_MAX, moves::CONCURRENT_INLINE_CONVERSIONS_MAX};
use bulkhead_cell_ops::range::chunk_id;
use bulkhead_model::{AccountId, raw_space::WriteKind};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use std::collections::BTreeMap;

/// The chunk size of a spilled body. It is the same in all cells, because all copies of a blob must have the same
/// sizes.
const SPILLED_BODY_CHUNK_BYTES: u32 = INLINE_BYTES_MAX as u32;

/// Returns the segment that replaces an inline body of `len` plaintext bytes.
pub(super) fn single_chunk_segment(blob: BlobId, len: u64) -> Segment {
    Segment { blob, len, chunk_bytes: SPILLED_BODY_CHUNK_BYTES }
}

/// The inline bodies that are to be stored as chunks.
#[derive(Default)]
struct SpilledBodies(BTreeMap<BlobId, Bytes>);

impl SpilledBodies {
    /// Converts an inline object into one with a single chunk. `take_body` returns the object's body, or `None` if the
    /// import does not carry it or another object with the same blob has already taken it. Returns whether the object's
    /// layout changed. An empty object stays inline.
    fn add_object(
        &mut self,
        object: &mut Object,
        take_body: impl FnOnce(BlobId) -> Option<Bytes>,
    ) -> Result<bool, Rejection> {
        let (&Layout::Inline(blob), len @ 1..) = (&object.layout, object.len) else { return Ok(false) };
        self.0.extend(take_body(blob).map(|body| (blob, body)));
        let Some(body) = self.0.get(&blob) else { return Ok(false) };
        let segment = single_chunk_segment(blob, len);
        let stored_segment = if object.encryption.is_some() { segment.with_encrypted_sizes() } else { segment };
        if len > SPILLED_BODY_CHUNK_BYTES.into() || stored_segment.len != body.len() as u64 {
            return Err(Rejection::InvalidImport);
        }

        object.layout = Layout::Segments(vec![segment]);
        Ok(true)
    }

    fn add_encoded_object(
        &mut self,
        record: &mut Bytes,
        take_body: impl FnOnce(BlobId) -> Option<Bytes>,
    ) -> Result<(), TransferError> {
        let mut object: Object = format::decode(record)?;
        if self.add_object(&mut object, take_body)? {
            *record = format::encode(&object).into();
        }
        Ok(())
    }
}

impl TransferService {
    pub(super) async fn spill_page_inline_bodies(
        &self,
        account: AccountId,
        page: &mut ImportPage,
    ) -> Result<(), TransferError> {
        if self.node.has_inline_capacity()? {
            return Ok(());
        }

        let mut spilled_bodies = SpilledBodies::default();
        let mut bodies = page.inline_bodies.drain(..).collect::<BTreeMap<_, _>>();
        for row in page.buckets.iter_mut().flat_map(|bucket| &mut bucket.rows) {
            if let Some(value) = &mut row.value
                && account_scan::is_object_row(keys::family_by_index(row.family_index)?, &row.key)?
            {
                spilled_bodies.add_encoded_object(value, |blob| bodies.remove(&blob))?;
            }
        }

        page.inline_bodies.extend(bodies);
        self.store_spilled(account, spilled_bodies).await
    }

    pub(super) async fn spill_undo_inline_bodies(
        &self,
        account: AccountId,
        page: &mut UndoLogPage,
    ) -> Result<(), TransferError> {
        if self.node.has_inline_capacity()? {
            return Ok(());
        }

        let mut spilled_bodies = SpilledBodies::default();
        for record in page.records.iter_mut().filter(|record| record.object().is_some()) {
            if let Some(object) = &mut record.previous_value {
                spilled_bodies.add_encoded_object(object, |_| record.inline_body.take())?;
            }
        }

        self.store_spilled(account, spilled_bodies).await
    }

    pub(super) async fn spill_object_inline_body(
        &self,
        account: AccountId,
        object: &mut Object,
        body: &mut Option<Bytes>,
    ) -> Result<(), TransferError> {
        if self.node.has_inline_capacity()? {
            return Ok(());
        }
        let mut spilled_bodies = SpilledBodies::default();
        spilled_bodies.add_object(object, |_| body.take())?;
        self.store_spilled(account, spilled_bodies).await
    }

    async fn store_spilled(&self, account: AccountId, spilled_bodies: SpilledBodies) -> Result<(), TransferError> {
        self.check_space(WriteKind::Transfer, spilled_bodies.0.values().map(|body| body.len() as u64).sum())?;
        let put = |(blob, body)| self.put_chunk(account, chunk_id(blob, 0), body);
        Ok(stream::iter(spilled_bodies.0)
            .map(Ok)
            .try_for_each_concurrent(CONCURRENT_INLINE_CONVERSIONS_MAX, put)
            .await?)
    }
}
