//! Moves versions to the replacements of their blobs.
//!
//! Clients read the same bytes afterwards. A relocation therefore ignores locks, and causes no event, replication or undo record. Existing undo records keep
//! their references to the old blobs.

use super::{
    Decision, blobs,
    draft::Draft,
    sharing,
    write::{At, with_row},
};
use crate::{
    command::{Done, Refusal},
    format::V15,
    history::{self, Found},
    keys,
    record::BlobId,
    relocation::{self, Holder, PackCommand, Replacement},
    sharing::SharedBlob,
};
use bulkhead_replica::StoreError;
use std::collections::BTreeMap;

pub(super) fn run(draft: &mut Draft<'_>, command: PackCommand) -> Decision {
    match command {
        PackCommand::Relocate { replacements, holders } => {
            if replacements.values().any(|one| one.kept.bytes() != one.new.segment.len) {
                return Err(Refusal::BadDigest.into());
            }
            draft.is_relocation = true;
            holders.into_iter().try_for_each(|holder| relocate(draft, holder, &replacements))?;
        }
        PackCommand::Index(packs) => {
            for (blob, hints) in packs {
                if draft.get(&keys::sharing::blob(blob))?.is_some_and(|shared| !shared.holders.is_empty()) {
                    sharing::index(draft, blob, &hints)?;
                }
            }
        }
    }
    Ok(Done::Ok)
}

fn relocate(
    draft: &mut Draft<'_>,
    (bucket, key, id): Holder,
    replacements: &BTreeMap<BlobId, Replacement>,
) -> Decision<()> {
    let Some(state) = draft.get(&keys::buckets::state(bucket))? else { return Ok(()) };
    let found = match draft.get(&keys::objects::row(bucket, &key))? {
        Some(current) if current.version().id == id => Some(Found::Current(current)),
        Some(_) | None => history::old(&*draft, bucket, &key, id)?,
    };
    let Some((row, mut object)) = found.and_then(|found| with_row(At { bucket, key: &key }, found)) else {
        return Ok(());
    };
    let replaced = relocation::relocate(&mut object, replacements);
    for old in &replaced {
        let Replacement { new, hints, .. } = &replacements[&old.blob];
        if draft.get(&keys::sharing::blob(new.segment.blob))?.is_some() {
            sharing::share(draft, state.owner, *new, None)?;
        } else {
            blobs::name(draft, bucket, &key, &[new.segment], true)?;
            sharing::track(draft, state.owner, *new, BTreeMap::new())?;
            record_ancestry(draft, old.blob, &replacements[&old.blob])?;
            unindex(draft, old.blob)?;
            sharing::index(draft, new.segment.blob, hints)?;
        }
    }
    if !replaced.is_empty() {
        blobs::release_segments(draft, &replaced)?;
        draft.put(row, &object);
    }
    Ok(())
}

fn record_ancestry(draft: &mut Draft<'_>, old: BlobId, replacement: &Replacement) -> Result<(), StoreError> {
    if let Some(shared) = draft.get(&keys::sharing::blob(old))?.filter(|_| draft.cell_format >= V15) {
        let mut ancestry = draft.get(&keys::sharing::ancestry(old))?.unwrap_or_default();
        ancestry.0.insert(0, (shared.source(old), replacement.kept.clone()));
        draft.put(keys::sharing::ancestry(replacement.new.segment.blob), &ancestry);
    }
    Ok(())
}

/// Keeps uploads from finding a replaced pack, which undo records can keep alive for days.
fn unindex(draft: &mut Draft<'_>, blob: BlobId) -> Result<(), StoreError> {
    let Some(shared) = draft.get(&keys::sharing::blob(blob))? else { return Ok(()) };
    for row in shared.hints.iter().map(|hint| keys::sharing::hint(shared.account, *hint)) {
        if draft.get(&row)? == Some(blob) {
            draft.delete(row);
        }
    }
    draft.put(keys::sharing::blob(blob), &SharedBlob { hints: Vec::new(), ..shared });
    Ok(())
}
