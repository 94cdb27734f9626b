//! ListPieces, GetPieceFilter and FindPieces: tell a client which pieces it need not send. A piece that they omit only costs bandwidth.

use super::{OwnBucket, stage};
use crate::{
    Caller, NodeContext, OpError,
    authorise::{authorise, authorise_in_account},
    context::off_thread,
    dedup::{
        fingerprint_key,
        pack::{self, Entry},
    },
    etag,
    store::Blobs,
    upgrade,
};
use bulkhead_cell_admission::cost::Cost;
use bulkhead_cell_index::{
    bookkeeping::BlobState,
    command::Refusal,
    format::V14,
    keys,
    manifest::{Run, Source},
    record::Object,
    sharing,
};
use bulkhead_cell_limits::{
    KEYS_LISTED_PER_UNIT,
    archive::{HINTS_PER_PAGE, HINTS_PER_UNIT, TABLES_READ_MAX},
};
use bulkhead_pieces::{
    Fingerprint,
    filter::Filter,
    limits::{FILTER_HINTS_MAX, PAGE_PIECES_MAX},
    messages::{FoundPieces, ObjectName, Piece, PieceFilter, PieceList},
};
use bulkhead_policy::{Key, ValueList};
use bulkhead_replica::Reader as _;
use bulkhead_s3::Call;
use std::{
    collections::{BTreeMap, BTreeSet, btree_map},
    sync::Arc,
};

/// # Errors
/// As GetObject.
pub async fn list(
    cell: &NodeContext,
    caller: &Caller,
    name: &ObjectName,
    mut offset: u64,
) -> Result<PieceList, OpError> {
    let (bucket, blobs) = open(cell, caller, &name.bucket).await?;
    let object = bucket.readable(caller, &name.key)?;
    let mut pieces = Vec::new();
    let mut tables = BTreeMap::new();
    for run in object.runs(offset..object.len) {
        if let Some(pack) = run.source.filter(|source| source.pieces > 0) {
            let is_full = tables.len() == TABLES_READ_MAX;
            let table = match tables.entry(pack.segment.blob) {
                btree_map::Entry::Occupied(known) => known.into_mut(),
                btree_map::Entry::Vacant(_) if is_full => break,
                btree_map::Entry::Vacant(new) => new.insert(table(&blobs, pack).await?),
            };
            pieces.extend(in_run(table, run, offset));
        }
        if let Some(excess) = pieces.get(PAGE_PIECES_MAX) {
            offset = excess.offset;
            break;
        }
        offset += run.len;
    }
    pieces.truncate(PAGE_PIECES_MAX);
    let next = (!tables.is_empty() && offset < object.len).then_some(offset);
    Ok(PieceList { key: fingerprint_key(&blobs.secret).0, etag: etag::show(&object.etag), pieces, next })
}

/// # Errors
/// [`OpError::AccessDenied`] without the permission for the whole account.
pub async fn filter(cell: &NodeContext, caller: &Caller, bucket: &str) -> Result<PieceFilter, OpError> {
    authorise_in_account(caller, Call::GetPieceFilter.permission(), "arn:aws:s3:::*")?;
    let (bucket, blobs) = open(cell, caller, bucket).await?;
    let key = fingerprint_key(&blobs.secret).0;
    caller.park();
    let memory = (FILTER_HINTS_MAX * size_of::<u64>()) as u64;
    let _share = cell.budgets.outgoing.of(caller.account).take_up_to(memory).await?;
    let mut hints = Vec::new();
    let mut next = Some(0);
    while let Some(from) = next {
        if hints.len() >= FILTER_HINTS_MAX {
            return Ok(PieceFilter { key, filter: Filter::default() });
        }
        let _held = stage(caller, Cost::units_of(HINTS_PER_PAGE as u64 / HINTS_PER_UNIT)).await?;
        let page = bucket.look_up(cell, caller, move |bucket, _| page_of_hints(bucket, from)).await?;
        next = page.get(HINTS_PER_PAGE - 1).and_then(|last| last.checked_add(1));
        hints.extend(page);
    }
    off_thread(cell, move || Ok(PieceFilter { key, filter: Filter::of(&hints) })).await
}

fn page_of_hints(bucket: &OwnBucket, from: u64) -> Result<Vec<u64>, OpError> {
    let first = keys::sharing::hint(bucket.record.owner, from);
    let prefix = keys::sharing::hints(bucket.record.owner);
    let mut cursor = bucket.view.reader().cursor(first.family);
    let mut page = Vec::new();
    cursor.seek(&first.key)?;
    while let Some((hint, _)) = keys::within(&*cursor, &prefix).filter(|_| page.len() < HINTS_PER_PAGE) {
        let hint = hint.try_into().map_err(|_| OpError::Internal("the key of a hint is malformed".into()))?;
        page.push(u64::from_be_bytes(hint));
        cursor.advance()?;
    }
    Ok(page)
}

/// # Errors
/// When the bucket is not the account's, or the index or a node cannot be read.
pub async fn find(
    cell: &NodeContext,
    caller: &Caller,
    bucket: &str,
    fingerprints: Vec<Fingerprint>,
) -> Result<FoundPieces, OpError> {
    let (bucket, blobs) = open(cell, caller, bucket).await?;
    let mut missing: BTreeSet<Fingerprint> = fingerprints.iter().copied().collect();
    let held = stage(caller, Cost::units_of(fingerprints.len() as u64 / KEYS_LISTED_PER_UNIT)).await?;
    let packs = bucket.look_up(cell, caller, move |bucket, _| hinted(bucket, &fingerprints)).await?;
    drop(held);
    let mut found = BTreeMap::<ObjectName, Vec<Piece>>::new();
    for pack in packs {
        let (name, object) = match bucket.look_up(cell, caller, move |own, caller| holder(own, caller, pack)).await {
            Err(OpError::AccessDenied(_) | OpError::Refused(_)) => continue,
            holder => holder?,
        };
        let table = table(&blobs, pack).await?;
        let mut offset = 0;
        for run in object.runs(0..object.len) {
            if run.source == Some(pack) {
                for piece in in_run(&table, run, offset).filter(|piece| missing.remove(&piece.fingerprint)) {
                    found.entry(name.clone()).or_default().push(piece);
                }
            }
            offset += run.len;
        }
    }
    Ok(FoundPieces { objects: found.into_iter().collect() })
}

fn hinted(bucket: &OwnBucket, fingerprints: &[Fingerprint]) -> Result<Vec<Source>, OpError> {
    let mut packs = Vec::new();
    for fingerprint in fingerprints {
        let pack = sharing::hinted(bucket.view.reader(), bucket.record.owner, fingerprint.prefix())?;
        packs.extend(pack.filter(|pack| packs.len() < TABLES_READ_MAX && !packs.contains(pack)));
    }
    Ok(packs)
}

/// The current object at the key that first stored a pack. The response reveals that key, so the caller must also be allowed to list it.
fn holder(own: &OwnBucket, caller: &Caller, pack: Source) -> Result<(ObjectName, Object), OpError> {
    let Some(BlobState::Named { bucket, key, .. }) = keys::blobs::row(pack.segment.blob).get(own.view.reader())? else {
        return Err(Refusal::NoSuchKey.into());
    };
    let name = own.view.bucket_state(bucket)?.ok_or(Refusal::NoSuchBucket)?.name;
    let bucket = OwnBucket::in_view(Arc::clone(&own.view), caller, &name)?;
    let listing = caller.with_values(ValueList::default().with(&Key::Prefix, [&key]));
    authorise(&bucket.view, &listing, Call::ListObjectsV2, &bucket.record, (&name).into())?;
    let object = bucket.readable(caller, &key)?;
    Ok((ObjectName { bucket: name, key }, object))
}

async fn open(cell: &NodeContext, caller: &Caller, name: &str) -> Result<(OwnBucket, Blobs), OpError> {
    upgrade::require(cell, caller, V14, "Deduplication").await?;
    let bucket = OwnBucket::open(cell, caller, name).await?;
    let key = cell.account_key(caller, bucket.record.owner).await?;
    Ok((bucket, Blobs::new(cell, caller, key.account, &key.secret)))
}

/// A damaged table offers no pieces, so the client sends them again.
async fn table(blobs: &Blobs, pack: Source) -> Result<Vec<Entry>, OpError> {
    match pack::table(blobs, pack).await {
        Err(OpError::Internal(why)) => {
            tracing::warn!(pack = ?pack.segment.blob, %why, "cannot read the table of a pack, so its pieces are not offered");
            Ok(Vec::new())
        }
        read => read,
    }
}

/// The whole pieces in a run that starts at `offset` of its object. Other pieces of the pack may belong to objects that the caller cannot read.
fn in_run(table: &[Entry], run: Run, offset: u64) -> impl Iterator<Item = Piece> {
    table[table.partition_point(|entry| entry.offset < run.offset)..]
        .iter()
        .take_while(move |entry| entry.offset + u64::from(entry.len) <= run.offset + run.len)
        .map(move |entry| Piece {
            offset: offset + entry.offset - run.offset,
            len: entry.len,
            fingerprint: entry.fingerprint,
        })
}
