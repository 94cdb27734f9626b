//! Protects the tags that an account has given to its replicas.
//!
//! After a recovery, sources send their versions again. The cell cannot tell that from a change of the source's tags.

use super::{impose, objects};
use crate::{
    apply::draft::Draft,
    bookkeeping::BucketState,
    format::V15,
    record::Object,
    restrictions::{self, Item, ItemKind},
    version::Tags,
};
use bulkhead_model::restrictions::Subject;
use bulkhead_replica::StoreError;

fn subject(bucket: &BucketState) -> Subject {
    Subject::Denial { scope: format!("bucket {} tagged replicas", bucket.name), what: String::new() }
}

fn has_own_tags(draft: &Draft<'_>, bucket: &BucketState) -> Result<bool, StoreError> {
    Ok(restrictions::entry(draft.view(), bucket.owner, &subject(bucket))?.is_some())
}

/// Records that the owner of a bucket has changed the tags of a replica.
pub fn track(draft: &mut Draft<'_>, bucket: &BucketState) -> Result<(), StoreError> {
    if draft.cell_format < V15 || has_own_tags(draft, bucket)? {
        return Ok(());
    }
    impose(draft, bucket.owner, [subject(bucket)])
}

/// Returns the tags that a replica should have after receiving those of its source. If its own may be newer, it keeps
/// them, and the bucket's tags grant nothing until they are reviewed.
pub fn receive(draft: &mut Draft<'_>, bucket: &BucketState, replica: &Object, tags: Tags) -> Result<Tags, StoreError> {
    if tags == replica.marks.tags || !has_own_tags(draft, bucket)? {
        return Ok(tags);
    }

    let since = restrictions::since(draft.view(), bucket.owner, replica.modified)?;
    if !since.imposed().any(|subject| matches!(subject, Subject::LostReplicas(_))) {
        return Ok(tags);
    }

    objects::pause(draft, bucket.owner, vec![Item::new(ItemKind::ObjectTags, &bucket.name)])?;
    Ok(replica.marks.tags.clone())
}
