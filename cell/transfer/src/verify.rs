//! Decrypts the object versions of an account and compares their checksums, as a tenant's client would. Restore drills
//! (test restores of a backup) use this to verify the restored copy of the account.
//!
//! Decryption authenticates every block. Checksums also show that the blocks are assembled correctly.

use super::{TransferService, error::TransferError, export::first_bucket_from};
use bulkhead_cell_index::{
    account_scan,
    apply::checksum,
    checksum_hasher::ChecksumHasher,
    format, keys,
    record::{ChecksumKind, Layout, Object},
    view::IndexView,
};
use bulkhead_cell_limits::moves::{PAGE_BYTES_MAX, VERIFY_BYTES_PER_CALL, VERIFY_ROWS_PER_CALL};
use bulkhead_cell_ops::{
    data_keys::object_secret_for_internal_use,
    encryption::{
        Secret,
        blocks::{BlobCipher, ChunkPosition},
    },
};
use bulkhead_model::AccountId;
use bulkhead_transfer::call::{self, TransferFailure};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The progress of a verification. The restored copy of the account does not change while it is verified.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct VerifyPosition {
    /// The name of the bucket to verify. If it does not exist, the verification continues with the next bucket.
    bucket: String,
    /// The column family and key of the last row that was verified.
    after: Option<(u8, Bytes)>,
    /// The number of verified bytes of the object in the next row. `checksum` covers the verified bytes of the current
    /// part, or of the object if it has no parts.
    offset: u64,
    checksum: Option<Vec<u8>>,
}

impl TransferService {
    /// Verifies the next batch of object versions. Returns the position at which to continue (`None` when finished),
    /// and the number of bytes read.
    pub(super) async fn verify_next_versions(
        &self,
        account: AccountId,
        from: Option<Bytes>,
    ) -> Result<(Option<Bytes>, u64), TransferError> {
        let mut position: VerifyPosition = from.map(|from| call::decode(&from)).transpose()?.unwrap_or_default();
        let start = position.clone();
        let read_next_rows = move |view: &IndexView| {
            let Some((name, bucket)) = first_bucket_from(view.reader(), account, &start.bucket)? else {
                return Ok(None);
            };
            let after = start.after.as_ref().map(|(family, key)| (*family, &key[..]));
            Ok(Some((
                name,
                account_scan::bucket_content_page(
                    view.reader(),
                    bucket.id,
                    after,
                    (VERIFY_ROWS_PER_CALL, PAGE_BYTES_MAX),
                )?,
            )))
        };

        let (Some((bucket, (rows, is_end))), view) = self.run_linearizable_read(read_next_rows).await? else {
            return Ok((None, 0));
        };

        let mut verified_bytes = 0;
        for row in rows {
            let family = keys::family_by_index(row.family_index)?;
            if account_scan::is_object_row(family, &row.key)? {
                let object: Object = format::decode(&row.value.unwrap_or_default())?;
                let object_path = format!("{bucket}/{}", keys::parse_version_row(family, &row.key)?.1);
                while position.offset < object.len {
                    if verified_bytes >= VERIFY_BYTES_PER_CALL {
                        return Ok((Some(call::encode(&position)), verified_bytes));
                    }
                    let range_result = self.verify_next_range(&view, account, &object, &mut position).await;
                    verified_bytes += range_result.map_err(|error| match TransferFailure::from(error) {
                        TransferFailure::Permanent(reason) => {
                            TransferFailure::Permanent(format!("{object_path}: {reason}"))
                        }
                        transient @ TransferFailure::Transient(_) => transient,
                    })?;
                }
            }

            position = VerifyPosition {
                bucket: bucket.clone(),
                after: Some((row.family_index, row.key)),
                ..VerifyPosition::default()
            };
        }

        if is_end {
            // Continue with the next bucket. Bucket names contain no zero byte, so the name with a zero byte appended
            // sorts between this bucket and the next.
            position = VerifyPosition { bucket: format!("{bucket}\0"), ..VerifyPosition::default() };
        }

        Ok((Some(call::encode(&position)), verified_bytes))
    }

    /// Verifies the next byte range of an object, and returns its length.
    async fn verify_next_range(
        &self,
        view: &IndexView,
        account: AccountId,
        object: &Object,
        position: &mut VerifyPosition,
    ) -> Result<u64, TransferError> {
        let mut secret = None;
        if let Some(encryption) = &object.encryption {
            let wrapped_key = view.account_key(account)?.ok_or(TransferError::UndecryptableChunks)?;
            secret = object_secret_for_internal_use(
                view,
                &self.node.keyring.unwrap_account_key(account, &wrapped_key).await?,
                &encryption.key_kind,
            )?;
            // Skip an object that cannot be decrypted: only the tenant has an SSE-C key, and a destroyed KMS key no
            // longer exists.
            if secret.is_none() {
                position.offset = object.len;
                return Ok(0);
            }
        }

        let (span, expected) = checksum_span_at(object, position.offset);
        let range = position.offset..span.end.min(position.offset + VERIFY_BYTES_PER_CALL);
        let len = range.end - range.start;
        let plaintext = self.decrypt_range(view, account, object, secret.as_ref(), range.clone()).await?;
        position.offset = range.end;
        let Some((stored_checksum, expected)) = object.checksum.as_ref().zip(expected) else { return Ok(len) };

        let algorithm = stored_checksum.algorithm;
        let compute_checksum = move || {
            let mut hasher = ChecksumHasher::new(algorithm);
            hasher.update(&plaintext);
            hasher.finish()
        };

        let range_checksum = self.node.env.tasks.run_blocking_work(compute_checksum).await?;
        position.checksum = match range.start - span.start {
            0 => Some(range_checksum),
            // Combine this checksum with that of the earlier ranges. Only CRCs can be combined; other algorithms yield
            // `None`, which skips the comparison.
            prefix_len => position.checksum.take().and_then(|prefix_checksum| {
                checksum::full_object_checksum(algorithm, &[(&prefix_checksum, prefix_len), (&range_checksum, len)])
            }),
        };

        if range.end == span.end && position.checksum.as_ref().is_some_and(|actual| actual != expected) {
            return Err(TransferFailure::Permanent("the object does not match its checksum".into()).into());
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
    ) -> Result<Bytes, TransferError> {
        let Layout::Inline(blob) = object.layout else {
            let plaintext = self.read_plaintext(account, object, secret, range).await?;
            return Ok(plaintext
                .ok_or_else(|| TransferFailure::Permanent("some of its data is missing".into()))?
                .into());
        };

        let mut body = view.inline_body(blob)?;
        if let Some((secret, encryption)) = secret.zip(object.encryption.as_ref()) {
            let chunk =
                ChunkPosition::only_chunk(u32::try_from(object.len).or(Err(TransferError::UndecryptableChunks))?);
            let cipher = BlobCipher::new(secret, encryption.origin_blob_id(blob));
            body = cipher.decrypt(chunk, &(0..chunk.len), body).or(Err(TransferError::UndecryptableChunks))?;
        }

        let part = body.get(range.start as usize..range.end as usize).ok_or(TransferError::UndecryptableChunks)?;
        Ok(body.slice_ref(part))
    }
}

/// Returns the byte range that one checksum covers, and that checksum. The range is the part that contains `offset`, or
/// the whole object.
fn checksum_span_at(object: &Object, offset: u64) -> (Range<u64>, Option<&Vec<u8>>) {
    let mut start = 0;
    for part in &object.parts {
        if offset < start + part.len {
            return (start..start + part.len, part.checksum.as_ref());
        }
        start += part.len;
    }

    let full_object_checksum = object.checksum.as_ref().filter(|checksum| checksum.kind == ChecksumKind::FullObject);
    (0..object.len, full_object_checksum.map(|checksum| &checksum.value))
}
