//! Copies a batch of objects by reference. The command has only their keys, so its size does not depend on their records.

use super::{
    Decision,
    draft::Draft,
    usage,
    write::{self, Content, Limit},
};
use crate::{
    command::{Condition, Done, Refusal},
    encryption::{Encryption, Stated},
    keys,
    record::{BucketId, ContentHeaders, Object},
    sharing::{ObjectCopy, References},
    storage_class::StorageClass,
    version::Marks,
};

/// Refused with `NotShared` if a source has been replaced or deleted since the proposer read it.
pub(super) fn run(draft: &mut Draft<'_>, bucket: BucketId, condition: &Condition, copies: &[ObjectCopy]) -> Decision {
    let state = usage::bucket(draft, bucket)?;
    let before = draft.view();
    let references = References { source: Some(bucket), ..References::default() };
    write::batch(draft, (bucket, state), Limit::Quota, |writer| {
        for ObjectCopy { from, to, etag, modified } in copies {
            let source = keys::objects::row(bucket, from).get(before)?;
            let source = source.filter(|source| (source.etag, source.modified) == (*etag, *modified));
            writer.put(to, condition, copy_of(source.ok_or(Refusal::NotShared)?), Content::Shared(&references))?;
        }
        Ok(Done::Ok)
    })
}

fn copy_of(source: Object) -> Object {
    let headers = ContentHeaders { website_redirect_location: None, ..source.headers };
    let encryption = source.encryption.map(|encryption| Encryption { stated: Stated::Nothing, ..encryption });
    Object { headers: headers.with_class(StorageClass::Standard), encryption, marks: Marks::default(), ..source }
}
