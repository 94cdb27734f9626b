//! Sends an object that has a manifest as if it had blobs of its own.
//!
//! Invariant: the receiver gets neither the bytes that the object's blobs hold for other objects, nor a key that decrypts them. The sender assembles each
//! chunk on request and encrypts it with a key made for this transfer. The sender keeps no state, so a pack may be rewritten during the transfer.

use super::{Moves, error::MoveError, replicas::Sent};
use bulkhead_cell_chunks::GetError;
use bulkhead_cell_index::{
    command::Refusal,
    encryption::{AccountKeyId, Encryption, KeyKind},
    format,
    manifest::Run,
    record::{BlobId, Layout, Object, Segment},
    view::IndexView,
};
use bulkhead_cell_limits::PART_BYTES_MAX;
use bulkhead_cell_ops::{
    encryption::{Secret, blocks::BlobCipher},
    range::{Slice, Slices, chunk_id},
    store::decrypt_alternative,
};
use bulkhead_model::AccountId;
use bulkhead_moves::call::{Blob, Chunk, Failure};
use std::ops::Range;

/// No account has this key, so every receiver re-encrypts the object with its own.
const TRANSFER_KEY: AccountKeyId = AccountKeyId([0; 8]);

impl Moves {
    /// Objects with a manifest always have SSE-S3.
    pub(super) fn flatten(&self, object: Object) -> Sent {
        let segment = |number: u64| Segment {
            blob: (Blob::FLATTENED + u128::from(number)).into(),
            len: PART_BYTES_MAX.min(object.len - number * PART_BYTES_MAX),
            chunk_bytes: self.cell.cut.chunk_bytes,
        };
        let segments: Vec<_> = (0..object.len.div_ceil(PART_BYTES_MAX)).map(segment).collect();
        let sources = segments.iter().map(|segment| segment.blob).collect();
        let encryption = Some(Encryption::new(TRANSFER_KEY, KeyKind::Account));
        let rng = &self.cell.env.rng;
        let flat = Object { layout: Layout::Segments(segments), manifest: None, encryption, ..object };
        let secret = Some(self.key.wrap(rng, &Secret::random(rng)));
        Sent { record: format::encode(&flat).into(), sources, body: None, secret }
    }

    /// Assembles a chunk of a flattened version from its record in `view`. Returns [`Chunk::skipped`] if some of the bytes are unrecoverable.
    pub(super) async fn read_flattened(
        &self,
        (view, account): (&IndexView, AccountId),
        stored: Option<Object>,
        sent: Sent,
        (blob, index): (u128, u32),
    ) -> Result<Chunk, MoveError> {
        let flat: Object = format::decode(&sent.record)?;
        let stored = stored.filter(|stored| (stored.len, stored.etag) == (flat.len, flat.etag));
        let stored = stored.ok_or_else(|| Failure::Transient("the version was deleted during its transfer".into()))?;
        let (start, Slice { blob, chunk, .. }) =
            locate(&flat.layout, blob.into(), index).ok_or(Refusal::NotImported)?;
        let key = self.open_account_key(view, account).await?.ok_or(Refusal::KeysChanged)?;
        let Some(plain) =
            self.read_plain(account, &stored, Some(&key.secret), start..start + u64::from(chunk.len)).await?
        else {
            return Ok(Chunk::skipped());
        };
        let cipher = BlobCipher::new(&self.key.open(&sent.secret.ok_or(MoveError::Secrets)?)?, blob);
        Ok(self.cell.env.tasks.blocking(move || Chunk::new(cipher.encrypt(chunk, &plain).into())).await?)
    }

    /// Reads a range of an object that is not inline into memory. Returns `None` if some of the bytes are unrecoverable.
    pub(super) async fn read_plain(
        &self,
        account: AccountId,
        object: &Object,
        secret: Option<&Secret>,
        range: Range<u64>,
    ) -> Result<Option<Vec<u8>>, MoveError> {
        let chunks = &self.cell.chunks;
        let mut plain = Vec::new();
        for Run { source, offset, len } in object.runs(range) {
            let Some(source) = source else {
                plain.extend((0..len).map(|_| 0_u8));
                continue;
            };
            for slice in Slices::new(vec![source.segment], offset..offset + len, u32::MAX) {
                let Slice { blob, chunk, range } = &slice;
                let id = chunk_id(*blob, chunk.index);
                let stored = if secret.is_some() { chunk.stored_range(range) } else { range.clone() };
                let mut bytes = match chunks.get(id, stored, self.cell.chunk_deadline()).await {
                    Err(GetError::Missing { .. }) if chunks.repairs().is_unrecoverable(id) => return Ok(None),
                    read => read?,
                };
                if let Some(secret) = secret {
                    let mut decrypted = BlobCipher::new(secret, source.origin).decrypt(*chunk, range, bytes).ok();
                    if decrypted.is_none() {
                        decrypted =
                            Box::pin(decrypt_alternative(&self.cell, account, (secret, source.origin), &slice)).await;
                    }
                    bytes = decrypted.ok_or(MoveError::NotAuthentic)?;
                }
                plain.extend_from_slice(&bytes);
            }
        }
        Ok(Some(plain))
    }
}

/// A whole chunk of a flattened object, and its offset in the object.
fn locate(layout: &Layout, blob: BlobId, index: u32) -> Option<(u64, Slice)> {
    let Layout::Segments(segments) = layout else { return None };
    let at = segments.iter().position(|segment| segment.blob == blob)?;
    let (segment, before) = (segments[at], segments[..at].iter().map(|segment| segment.len).sum::<u64>());
    let offset = u64::from(index) * u64::from(segment.chunk_bytes);
    Some((before + offset, Slices::new(vec![segment], offset..segment.len, u32::MAX).next()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_chunks_of_a_later_blob_follow_the_short_last_chunk_of_the_first() {
        let segment = |blob: u128, len| Segment { blob: blob.into(), len, chunk_bytes: 4 };
        let layout = Layout::Segments(vec![segment(1, 6), segment(2, 5)]);
        let found = [(1_u128, 1), (1, 2), (2, 0), (2, 1), (3, 0)]
            .map(|(blob, index)| locate(&layout, blob.into(), index).map(|(at, slice)| (at, slice.chunk.len)));
        assert_eq!(found, [Some((4, 2)), None, Some((6, 4)), Some((10, 1)), None]);
    }
}
