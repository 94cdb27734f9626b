//! Lets new objects and parts reference existing blobs of their account, and maintains the rows that find such blobs.
//!
//! Proposers take no locks and may have a stale view. A released blob is never revived: the command is refused, and its proposer stores the bytes again.

use super::{Decision, blobs, copies, draft::Draft, objects, savings, shares, uploads, write::At};
use crate::{
    bookkeeping::BlobState,
    command::Refusal,
    keys::{self, inline},
    manifest::{self, Manifest, Origins, Source},
    record::{BlobId, BucketId, Layout, Object, Segment},
    sharing::{References, ShareCommand, SharedBlob},
};
use bulkhead_model::AccountId;
use bulkhead_replica::StoreError;
use std::collections::BTreeMap;

pub(super) fn run(draft: &mut Draft<'_>, command: ShareCommand) -> Decision {
    match command {
        ShareCommand::PutObject { put, manifest, references } => objects::put(draft, *put, manifest, Some(&references)),
        ShareCommand::CopyObjects { bucket, condition, copies } => copies::run(draft, bucket, &condition, &copies),
        ShareCommand::PutPart { bucket, key, upload, number, part, references } => {
            uploads::put_part(draft, uploads::At { bucket, key: &key, upload }, number, *part, Some(&references))
        }
    }
}

/// Adds the references of a new version. Call this before releasing the version that it replaces, which may have the same blobs.
pub(super) fn reference_object(
    draft: &mut Draft<'_>,
    (account, at): (AccountId, At<'_>),
    object: &Object,
    references: &References,
) -> Decision<()> {
    // An unencrypted blob has no id that is stable across cells.
    let encryption = object.encryption.as_ref().ok_or(Refusal::NotShared)?;
    match (&object.layout, object.manifest.as_deref()) {
        (&Layout::Inline(blob), None) => {
            let segment = Segment { blob, len: object.len, chunk_bytes: 0 };
            share(draft, account, Source { segment, origin: encryption.origin(blob), pieces: 0 }, references.source)
        }
        (Layout::Segments(segments), manifest) if manifest::is_valid(segments, manifest, object.len) => {
            reference(draft, (account, at), (segments, manifest, &encryption.origins), references)
        }
        (Layout::Inline(_) | Layout::Segments(_), _) => Err(Refusal::BadDigest.into()),
    }
}

/// Adds one reference to each segment of a [valid](manifest::is_valid), encrypted record.
pub(super) fn reference(
    draft: &mut Draft<'_>,
    (account, at): (AccountId, At<'_>),
    (segments, manifest, origins): (&[Segment], Option<&Manifest>, &Origins),
    references: &References,
) -> Decision<()> {
    let mut unnamed: BTreeMap<_, _> = references.new.iter().collect();
    for (position, &segment) in segments.iter().enumerate() {
        let origin = origins.get(&segment.blob).copied().unwrap_or(segment.blob);
        let source = Source { segment, origin, pieces: manifest.map_or(0, |manifest| manifest.pieces[position]) };
        match unnamed.remove(&segment.blob) {
            Some(hints) => {
                blobs::name(draft, at.bucket, at.key, &[segment], true)?;
                track(draft, account, source, BTreeMap::new())?;
                index(draft, segment.blob, hints)?;
            }
            None => share(draft, account, source, references.source)?,
        }
    }
    Ok(())
}

/// Adds a row's reference to a live blob of the account. `holder` is the bucket that has the blob if it is an inline body.
pub(super) fn share(
    draft: &mut Draft<'_>,
    account: AccountId,
    source: Source,
    holder: Option<BucketId>,
) -> Decision<()> {
    let Segment { blob, len, chunk_bytes } = source.segment;
    let holder = match draft.get(&keys::blobs::row(blob))? {
        Some(BlobState::Named { bucket, len, chunk_bytes, .. })
            if source.segment.encrypted() == (Segment { blob, len, chunk_bytes }) =>
        {
            Some(bucket)
        }
        None if chunk_bytes == 0 && draft.now(inline::FAMILY, &inline::key(blob))?.is_some() => holder,
        Some(BlobState::Named { .. } | BlobState::Released { .. }) | None => return Err(Refusal::NotShared.into()),
    };
    match draft.get(&keys::sharing::blob(blob))? {
        Some(known) if (known.account, known.origin) == (account, source.origin) => {}
        Some(_) => return Err(Refusal::NotShared.into()),
        None => track_existing(draft, account, source, holder.ok_or(Refusal::NotShared)?)?,
    }
    Ok(shares::add_copy(draft, account, (blob, (chunk_bytes > 0).then_some(source.segment)), len)?)
}

/// Gives a blob its [`SharedBlob`] when it is first shared. Until then, all rows that reference it are in one bucket.
fn track_existing(draft: &mut Draft<'_>, account: AccountId, source: Source, holder: BucketId) -> Decision<()> {
    // The rows that this command changes are counted at its end.
    let before = keys::undo::shares(source.segment.blob).get(draft.view())?;
    let rows = before.map_or(1, |shares| shares.rows);
    let owner = match before {
        Some(shares) if rows == 0 => Some(shares.account),
        Some(_) | None => draft.now_or_before(&keys::buckets::state(holder))?.map(|state| state.owner),
    };
    if owner != Some(account) {
        return Err(Refusal::NotShared.into());
    }
    Ok(track(draft, account, source, (rows > 0).then_some((holder, rows)).into_iter().collect())?)
}

/// Creates the [`SharedBlob`] of a blob that had these holders before this command.
pub(super) fn track(
    draft: &mut Draft<'_>,
    account: AccountId,
    Source { segment: Segment { blob, len, chunk_bytes }, origin, pieces }: Source,
    holders: BTreeMap<BucketId, u64>,
) -> Result<(), StoreError> {
    let mut shared =
        SharedBlob { account, origin, len, chunk_bytes, pieces, hints: Vec::new(), holders: BTreeMap::new() };
    for (bucket, rows) in holders {
        savings::hold(draft, &mut shared, bucket, rows.cast_signed())?;
    }
    draft.cell.sharing.is_used = true;
    draft.put(keys::sharing::blob(blob), &shared);
    if origin != blob {
        draft.put(keys::sharing::origin(account, origin), &blob);
    }
    Ok(())
}

/// Adds a pack to the fingerprint index, unless it is there. Its hints replace those of older packs, which may be fragmented or damaged.
pub(super) fn index(draft: &mut Draft<'_>, blob: BlobId, hints: &[u64]) -> Result<(), StoreError> {
    if let Some(shared) = draft.get(&keys::sharing::blob(blob))?.filter(|shared| shared.hints.is_empty()) {
        hints.iter().for_each(|hint| draft.put(keys::sharing::hint(shared.account, *hint), &blob));
        draft.put(keys::sharing::blob(blob), &SharedBlob { hints: hints.to_vec(), ..shared });
    }
    Ok(())
}

/// Deletes the rows about the blobs that this command removes from the index. For packs that happens in the garbage collector's bounded batches.
pub(super) fn forget_deleted(draft: &mut Draft<'_>) -> Result<(), StoreError> {
    if !draft.cell.sharing.is_used {
        return Ok(());
    }
    let deleted = draft
        .writes()
        .filter(|((family, _), value)| value.is_none() && [keys::blobs::FAMILY, inline::FAMILY].contains(family))
        .map(|((_, key), _)| keys::blobs::blob(key));
    for blob in deleted.collect::<Result<Vec<_>, _>>()? {
        let Some(SharedBlob { account, origin, hints, .. }) = draft.get(&keys::sharing::blob(blob))? else { continue };
        let hints = hints.into_iter().map(|hint| keys::sharing::hint(account, hint));
        for row in hints.chain([keys::sharing::origin(account, origin)]) {
            if draft.get(&row)? == Some(blob) {
                draft.delete(row);
            }
        }
        draft.delete(keys::sharing::blob(blob));
        if draft.get(&keys::sharing::ancestry(blob))?.is_some() {
            draft.delete(keys::sharing::ancestry(blob));
        }
    }
    Ok(())
}
