//! Copies a batch of objects within a bucket. Each copy shares the blobs of its source, so no data is copied. The
//! command identifies each source by its key and does not include its metadata, so the command stays small even if the
//! objects have much metadata.

use super::{
    ApplyResult,
    transaction::Transaction,
    usage,
    write::{self, ContentSource, UsageLimit},
};
use crate::{
    command::{CommandResponse, Rejection, WriteCondition},
    encryption::{Encryption, UploadEncryptionHeaders},
    keys,
    record::{BucketId, ContentHeaders, Object},
    sharing::{BlobReferences, ObjectCopy},
    storage_class::StorageClass,
    version::VersionAttributes,
};

/// Copies the objects. The command is rejected with `BlobNotShareable` if a source has been replaced or deleted since
/// the node that proposed the command read it.
pub(super) fn run(
    transaction: &mut Transaction<'_>,
    bucket: BucketId,
    condition: &WriteCondition,
    copies: &[ObjectCopy],
) -> ApplyResult {
    let state = usage::load_bucket_state(transaction, bucket)?;
    let view_before_command = transaction.view_before_command();
    let references = BlobReferences { source_bucket: Some(bucket), ..BlobReferences::default() };
    write::run_batch(transaction, (bucket, state), UsageLimit::QuotaAndCapacity, |writer| {
        for ObjectCopy { from, to, etag, modified_at } in copies {
            let source = keys::objects::row(bucket, from).get(view_before_command)?;
            let source = source.filter(|source| (source.etag, source.modified_at) == (*etag, *modified_at));
            writer.put(
                to,
                condition,
                copy_of(source.ok_or(Rejection::BlobNotShareable)?),
                ContentSource::Shared(&references),
            )?;
        }
        Ok(CommandResponse::Ok)
    })
}

fn copy_of(source: Object) -> Object {
    let headers = ContentHeaders { website_redirect_location: None, ..source.headers };
    let encryption = source
        .encryption
        .map(|encryption| Encryption { request_headers: UploadEncryptionHeaders::Unspecified, ..encryption });
    Object {
        headers: headers.with_storage_class(StorageClass::Standard),
        encryption,
        attributes: VersionAttributes::default(),
        ..source
    }
}
