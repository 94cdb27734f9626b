//! Decrypts the versions of an account and compares their checksums, as a tenant's client would. For drills.
//!
//! Decryption authenticates every block. Checksums also show that the blocks are assembled correctly.

use super::{Moves, error::MoveError, export::bucket_from};
use bulkhead_cell_index::{
    apply::checksum,
    copy, format,
    hasher::Hasher,
    keys,
    record::{ChecksumKind, Layout, Object},
    view::IndexView,
};
use bulkhead_cell_limits::moves::{INSPECTED_BYTES, INSPECTED_ROWS, PAGE_BYTES_MAX};
use bulkhead_cell_ops::{
    data_keys::for_backup,
    encryption::{
        Secret,
        blocks::{BlobCipher, ChunkPlace},
    },
};
use bulkhead_model::AccountId;
use bulkhead_moves::call::{self, Failure};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The progress through a copy, which does not change meanwhile.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Position {
    /// The bucket of this name, or else the next one.
    bucket: String,
    /// The family and key of the last row that is done.
    after: Option<(u8, Bytes)>,
    /// The bytes of the next row that are done, and the checksum of those in its unfinished span.
    offset: u64,
    checksum: Option<Vec<u8>>,
}

impl Moves {
    /// Verifies the next versions. Returns where to continue, and the number of bytes read.
    pub(super) async fn verify(
        &self,
        account: AccountId,
        from: Option<Bytes>,
    ) -> Result<(Option<Bytes>, u64), MoveError> {
        let mut position: Position = from.map(|from| call::decode(&from)).transpose()?.unwrap_or_default();
        let start = position.clone();
        let next_rows = move |view: &IndexView| {
            let Some((name, bucket)) = bucket_from(view.reader(), account, &start.bucket)? else { return Ok(None) };
            let after = start.after.as_ref().map(|(family, key)| (*family, &key[..]));
            Ok(Some((name, copy::contents_page(view.reader(), bucket.id, after, (INSPECTED_ROWS, PAGE_BYTES_MAX))?)))
        };
        let (Some((bucket, (rows, is_end))), view) = self.read(next_rows).await? else { return Ok((None, 0)) };

        let mut bytes = 0;
        for row in rows {
            let family = keys::family(row.family)?;
            if copy::is_object(family, &row.key)? {
                let object: Object = format::decode(&row.value.unwrap_or_default())?;
                let name = format!("{bucket}/{}", keys::version_row(family, &row.key)?.1);
                while position.offset < object.len {
                    if bytes >= INSPECTED_BYTES {
                        return Ok((Some(call::encode(&position)), bytes));
                    }
                    let step = self.verify_step(&view, account, &object, &mut position).await;
                    bytes += step.map_err(|error| match Failure::from(error) {
                        Failure::Permanent(why) => Failure::Permanent(format!("{name}: {why}")),
                        transient @ Failure::Transient(_) => transient,
                    })?;
                }
            }
            position = Position { bucket: bucket.clone(), after: Some((row.family, row.key)), ..Position::default() };
        }
        if is_end {
            // Bucket names contain no zero byte, so this sorts just before the next bucket.
            position = Position { bucket: format!("{bucket}\0"), ..Position::default() };
        }
        Ok((Some(call::encode(&position)), bytes))
    }

    /// Verifies the next bytes of an object, and returns their number.
    async fn verify_step(
        &self,
        view: &IndexView,
        account: AccountId,
        object: &Object,
        position: &mut Position,
    ) -> Result<u64, MoveError> {
        let mut secret = None;
        if let Some(encryption) = &object.encryption {
            let stored = view.account_key(account)?.ok_or(MoveError::NotAuthentic)?;
            secret = for_backup(view, &self.cell.keyring.open(account, &stored).await?, &encryption.kind)?;
            // Only the tenant has the key of SSE-C, and nobody has a destroyed KMS key.
            if secret.is_none() {
                position.offset = object.len;
                return Ok(0);
            }
        }

        let (span, expected) = span_at(object, position.offset);
        let range = position.offset..span.end.min(position.offset + INSPECTED_BYTES);
        let len = range.end - range.start;
        let plain = self.decrypt_range(view, account, object, secret.as_ref(), range.clone()).await?;
        position.offset = range.end;
        let Some((stored, expected)) = object.checksum.as_ref().zip(expected) else { return Ok(len) };

        let algorithm = stored.algorithm;
        let hash = move || {
            let mut hasher = Hasher::new(algorithm);
            hasher.update(&plain);
            hasher.finish()
        };
        let value = self.cell.env.tasks.blocking(hash).await?;
        position.checksum = match range.start - span.start {
            0 => Some(value),
            // Only CRCs can be continued in another call.
            before => position
                .checksum
                .take()
                .and_then(|front| checksum::full_object(algorithm, &[(&front, before), (&value, len)])),
        };
        if range.end == span.end && position.checksum.as_ref().is_some_and(|found| found != expected) {
            return Err(Failure::Permanent("the object does not match its checksum".into()).into());
        }
        Ok(len)
    }

    async fn decrypt_range(
        &self,
        view: &IndexView,
        account: AccountId,
        object: &Object,
        secret: Option<&Secret>,
        range: Range<u64>,
    ) -> Result<Bytes, MoveError> {
        let Layout::Inline(blob) = object.layout else {
            let plain = self.read_plain(account, object, secret, range).await?;
            return Ok(plain.ok_or_else(|| Failure::Permanent("some of its data is missing".into()))?.into());
        };
        let mut body = view.inline_body(blob)?;
        if let Some((secret, encryption)) = secret.zip(object.encryption.as_ref()) {
            let chunk = ChunkPlace::only(u32::try_from(object.len).or(Err(MoveError::NotAuthentic))?);
            let cipher = BlobCipher::new(secret, encryption.origin(blob));
            body = cipher.decrypt(chunk, &(0..chunk.len), body).or(Err(MoveError::NotAuthentic))?;
        }
        let part = body.get(range.start as usize..range.end as usize).ok_or(MoveError::NotAuthentic)?;
        Ok(body.slice_ref(part))
    }
}

/// The bytes that one checksum covers, and that checksum: the part that contains `offset`, or the whole object.
fn span_at(object: &Object, offset: u64) -> (Range<u64>, Option<&Vec<u8>>) {
    let mut start = 0;
    for part in &object.parts {
        if offset < start + part.len {
            return (start..start + part.len, part.checksum.as_ref());
        }
        start += part.len;
    }
    let whole = object.checksum.as_ref().filter(|checksum| checksum.kind == ChecksumKind::FullObject);
    (0..object.len, whole.map(|checksum| &checksum.value))
}
