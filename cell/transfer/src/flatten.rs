//! Flattens an object for transfer. An object with a manifest is assembled from byte ranges of shared blobs, and
//! flattening sends it as if it had blobs of its own.
//!
//! Invariant: the receiver gets neither the bytes that the object's blobs hold for other objects, nor a key that
//! decrypts them. The sender assembles each chunk on request and encrypts it with a key made for this transfer. The
//! sender keeps no state, so a shared blob may be rewritten during the transfer.

use super::{TransferService, error::TransferError, replicas::OutgoingObject};
use bulkhead_cell_chunks::GetError;
use bulkhead_cell_index::{
    command::Rejection,
    encryption::{AccountKeyId, Encryption, EncryptionKeyKind},
    format,
    manifest::Run,
    record::{BlobId, Layout, Object, Segment},
    view::IndexView,
};
use bulkhead_cell_limits::PART_BYTES_MAX;
use bulkhead_cell_ops::{
    blob_io::decrypt_from_other_copies,
    encryption::{Secret, blocks::BlobCipher},
    range::{ChunkSlice, ChunkSlices, chunk_id},
};
use bulkhead_model::AccountId;
use bulkhead_transfer::call::{Blob, Chunk, TransferFailure};
use std::ops::Range;

/// The key id of flattened objects. No account has a key with this id, which forces the receiver to re-encrypt the
/// object with its own key.
const FLATTENED_OBJECT_KEY_ID: AccountKeyId = AccountKeyId([0; 8]);

impl TransferService {
    /// Converts an object with a manifest into one with its own blobs. Objects with a manifest always use SSE-S3.
    pub(super) fn flatten(&self, object: Object) -> OutgoingObject {
        let segment = |number: u64| Segment {
            blob: (Blob::FIRST_FLATTENED_ID + u128::from(number)).into(),
            len: PART_BYTES_MAX.min(object.len - number * PART_BYTES_MAX),
            chunk_bytes: self.node.chunking.chunk_bytes,
        };

        let segments: Vec<_> = (0..object.len.div_ceil(PART_BYTES_MAX)).map(segment).collect();
        let source_blob_ids = segments.iter().map(|segment| segment.blob).collect();
        let encryption = Some(Encryption::new(FLATTENED_OBJECT_KEY_ID, EncryptionKeyKind::Account));
        let rng = &self.node.env.rng;
        let flattened = Object { layout: Layout::Segments(segments), manifest: None, encryption, ..object };
        let wrapped_secret = Some(self.transfer_key.wrap_secret(rng, &Secret::random(rng)));
        OutgoingObject {
            encoded_record: format::encode(&flattened).into(),
            source_blob_ids,
            inline_body: None,
            wrapped_secret,
        }
    }

    /// Assembles a chunk of a flattened object from the blobs of `stored_object`. Returns
    /// [`Chunk::unrecoverable_placeholder`] if some of the bytes are unrecoverable.
    pub(super) async fn read_flattened_chunk(
        &self,
        (view, account): (&IndexView, AccountId),
        stored_object: Option<Object>,
        outgoing_object: OutgoingObject,
        (blob, index): (u128, u32),
    ) -> Result<Chunk, TransferError> {
        let flattened: Object = format::decode(&outgoing_object.encoded_record)?;
        let stored_object = stored_object
            .filter(|stored_object| (stored_object.len, stored_object.etag) == (flattened.len, flattened.etag));
        let stored_object = stored_object
            .ok_or_else(|| TransferFailure::Transient("the version was deleted during its transfer".into()))?;
        let (start, ChunkSlice { blob, chunk, .. }) =
            locate_chunk(&flattened.layout, blob.into(), index).ok_or(Rejection::InvalidImport)?;
        let account_key = self.unwrap_account_key(view, account).await?.ok_or(Rejection::EncryptionKeysChanged)?;

        let Some(plaintext) = self
            .read_plaintext(account, &stored_object, Some(&account_key.secret), start..start + u64::from(chunk.len))
            .await?
        else {
            return Ok(Chunk::unrecoverable_placeholder());
        };

        let cipher = BlobCipher::new(
            &self
                .transfer_key
                .unwrap_secret(&outgoing_object.wrapped_secret.ok_or(TransferError::UndecryptableSecrets)?)?,
            blob,
        );
        Ok(self.node.env.tasks.run_blocking_work(move || Chunk::new(cipher.encrypt(chunk, &plaintext).into())).await?)
    }

    /// Reads a byte range of an object into memory. The object must not be an inline object. Returns `None` if some of
    /// the bytes are unrecoverable.
    pub(super) async fn read_plaintext(
        &self,
        account: AccountId,
        object: &Object,
        secret: Option<&Secret>,
        range: Range<u64>,
    ) -> Result<Option<Vec<u8>>, TransferError> {
        let chunks = &self.node.chunks;
        let blobs = object.layout.chunked_blobs();
        self.node.index.running_reads().pin_for_transfer(blobs, self.node.env.clock.now());
        let mut plaintext = Vec::new();
        for Run { source, offset, len } in object.runs(range) {
            let Some(source) = source else {
                plaintext.extend((0..len).map(|_| 0_u8));
                continue;
            };

            for slice in ChunkSlices::new(vec![source.segment], offset..offset + len, u32::MAX) {
                let ChunkSlice { blob, chunk, range } = &slice;
                let id = chunk_id(*blob, chunk.index);
                let stored_range = if secret.is_some() { chunk.stored_range(range) } else { range.clone() };
                let mut bytes = match chunks.get(id, stored_range, self.node.chunk_deadline()).await {
                    Err(GetError::Missing { .. }) if chunks.repair_queue().is_unrecoverable(id) => return Ok(None),
                    result => result?,
                };

                if let Some(secret) = secret {
                    let mut decrypted =
                        BlobCipher::new(secret, source.origin_blob_id).decrypt(*chunk, range, bytes).ok();
                    if decrypted.is_none() {
                        decrypted = Box::pin(decrypt_from_other_copies(
                            &self.node,
                            account,
                            (secret, source.origin_blob_id),
                            &slice,
                        ))
                        .await;
                    }
                    bytes = decrypted.ok_or(TransferError::UndecryptableChunks)?;
                }

                plaintext.extend_from_slice(&bytes);
            }
        }

        Ok(Some(plaintext))
    }
}

/// Returns a chunk's offset in a flattened object, and the slice that covers the whole chunk.
fn locate_chunk(layout: &Layout, blob: BlobId, index: u32) -> Option<(u64, ChunkSlice)> {
    let Layout::Segments(segments) = layout else { return None };
    let segment_index = segments.iter().position(|segment| segment.blob == blob)?;
    let (segment, blob_start) =
        (segments[segment_index], segments[..segment_index].iter().map(|segment| segment.len).sum::<u64>());
    let offset = u64::from(index) * u64::from(segment.chunk_bytes);
    Some((blob_start + offset, ChunkSlices::new(vec![segment], offset..segment.len, u32::MAX).next()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_blob_starts_after_short_last_chunk_of_previous_blob() {
        let segment = |blob: u128, len| Segment { blob: blob.into(), len, chunk_bytes: 4 };
        let layout = Layout::Segments(vec![segment(1, 6), segment(2, 5)]);
        let locations = [(1_u128, 1), (1, 2), (2, 0), (2, 1), (3, 0)].map(|(blob, index)| {
            locate_chunk(&layout, blob.into(), index).map(|(offset, slice)| (offset, slice.chunk.len))
        });
        assert_eq!(locations, [Some((4, 2)), None, Some((6, 4)), Some((10, 1)), None]);
    }
}
