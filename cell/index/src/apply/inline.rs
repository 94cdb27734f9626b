//! Counts the bodies in the index, if the blueprint limits them.
//!
//! Older builds cannot open such a blueprint, so all replicas count from the cell's first command on.
//! Nothing is refused here: writers read the count, and store further bodies as chunks.

use super::draft::Draft;
use crate::keys::{inline, meta};
use bulkhead_replica::StoreError;

/// Runs after the last step that adds or deletes a body.
pub(super) fn count(draft: &mut Draft<'_>) -> Result<(), StoreError> {
    if draft.capacity.inline_bytes.is_none() {
        return Ok(());
    }
    let before = draft.get(&meta::inline_usage())?.unwrap_or_default();
    let mut usage = before;
    for ((_, key), new) in draft.writes().filter(|((family, _), _)| *family == inline::FAMILY) {
        if let Some(new) = new {
            usage.bytes += new.len() as u64;
            usage.objects += 1;
        }
        if let Some(old) = draft.stored(inline::FAMILY, key)? {
            usage.bytes = usage.bytes.saturating_sub(old.len() as u64);
            usage.objects = usage.objects.saturating_sub(1);
        }
    }
    if usage != before {
        draft.put(meta::inline_usage(), &usage);
    }
    Ok(())
}
