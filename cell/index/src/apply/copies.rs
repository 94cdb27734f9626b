//! Copies a batch of objects by reference, without copying their data. The command identifies each source by its key
//! and does not include its metadata, so the command stays small even if the objects' records are large.

use super::{
    ApplyResult,
    transaction::Transaction,
    usage,
    write::{self, Content, Limit},
};
use crate::{
    command::{CommandResponse, Condition, Rejection},
    encryption::{Encryption, UploadEncryptionHeaders},
    keys,
    record::{BucketId, ContentHeaders, Object},
    sharing::{ObjectCopy, References},
    storage_class::StorageClass,
    version::VersionAttributes,
};

/// Copies the objects. The command is rejected with `NotShareable` if a source has been replaced or deleted since the
/// node that proposed the command read it.
pub(super) fn run(
    transaction: &mut Transaction<'_>,
    bucket: BucketId,
    condition: &Condition,
    copies: &[ObjectCopy],
) -> ApplyResult {
    let state = usage::bucket(transaction, bucket)?;
    let view_before = transaction.view();
    let references = References { source: Some(bucket), ..References::default() };
    write::batch(transaction, (bucket, state), Limit::Quota, |writer| {
        for ObjectCopy { from, to, etag, modified } in copies {
            let source = keys::objects::row(bucket, from).get(view_before)?;
            let source = source.filter(|source| (source.etag, source.modified) == (*etag, *modified));
            writer.put(to, condition, copy_of(source.ok_or(Rejection::NotShareable)?), Content::Shared(&references))?;
        }
        Ok(CommandResponse::Ok)
    })
}

fn copy_of(source: Object) -> Object {
    let headers = ContentHeaders { website_redirect_location: None, ..source.headers };
    let encryption = source
        .encryption
        .map(|encryption| Encryption { requested: UploadEncryptionHeaders::Unspecified, ..encryption });
    Object {
        headers: headers.with_class(StorageClass::Standard),
        encryption,
        attributes: VersionAttributes::default(),
        ..source
    }
}
