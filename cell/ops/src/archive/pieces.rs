//! ListPieces, GetPieceFilter and FindPieces: tell a client which pieces (units of deduplication) it need not send. If
//! a response omits a piece, the only cost is bandwidth.
//!
//! Pieces are stored in blobs called packs, each with a table of its pieces. The fingerprint index maps a prefix of a
//! fingerprint to the pack that probably has the piece.

use super::{CallerBucket, admit_stage};
use crate::{
    Caller, NodeContext, OpError,
    authorise::{authorise, authorise_in_account},
    blob_io::AccountBlobStore,
    context::run_blocking,
    dedup::{
        fingerprint_key,
        pack::{self, TableEntry},
    },
    etag,
};
use bulkhead_cell_admission::cost::Cost;
use bulkhead_cell_index::{
    bookkeeping::BlobState,
    command::Rejection,
    keys,
    manifest::{Run, SourceBlob},
    record::Object,
    sharing,
};
use bulkhead_cell_limits::{
    KEYS_LISTED_PER_UNIT,
    archive::{FINGERPRINTS_PER_ADMISSION_UNIT, FINGERPRINTS_PER_PAGE, PACK_TABLES_READ_MAX},
};
use bulkhead_pieces::{
    Fingerprint,
    filter::BloomFilter,
    limits::{FILTER_FINGERPRINTS_MAX, PIECES_PER_PAGE_MAX},
    messages::{FoundPieces, ObjectName, Piece, PieceFilter, PieceList},
};
use bulkhead_policy::{ConditionValueList, Key};
use bulkhead_raft_store::StateReader as _;
use bulkhead_s3::Call;
use std::{
    collections::{BTreeMap, BTreeSet, btree_map},
    sync::Arc,
};

/// Handles ListPieces: returns a page of the pieces of an object, starting at `offset`.
///
/// # Errors
/// Fails in the same cases as GetObject.
pub async fn list(
    node: &NodeContext,
    caller: &Caller,
    name: &ObjectName,
    mut offset: u64,
) -> Result<PieceList, OpError> {
    let (bucket, blob_store) = open_bucket_and_blob_store(node, caller, &name.bucket).await?;
    let object = bucket.readable_object(caller, &name.key)?;
    let mut pieces = Vec::new();
    let mut pack_tables = BTreeMap::new();
    for run in object.runs(offset..object.len) {
        if let Some(pack) = run.source.filter(|source| source.piece_count > 0) {
            let is_full = pack_tables.len() == PACK_TABLES_READ_MAX;
            let table = match pack_tables.entry(pack.segment.blob) {
                btree_map::Entry::Occupied(occupied) => occupied.into_mut(),
                btree_map::Entry::Vacant(_) if is_full => break,
                btree_map::Entry::Vacant(vacant) => vacant.insert(read_pack_table_or_empty(&blob_store, pack).await?),
            };
            pieces.extend(pieces_in_run(table, run, offset));
        }

        if let Some(first_excess_piece) = pieces.get(PIECES_PER_PAGE_MAX) {
            offset = first_excess_piece.offset;
            break;
        }
        offset += run.len;
    }

    pieces.truncate(PIECES_PER_PAGE_MAX);
    let next = (!pack_tables.is_empty() && offset < object.len).then_some(offset);
    Ok(PieceList {
        fingerprint_key: fingerprint_key(&blob_store.secret).0,
        etag: etag::format(&object.etag),
        pieces,
        next_offset: next,
    })
}

/// Handles GetPieceFilter: returns a Bloom filter of the account's fingerprint index, with which a client can guess
/// which pieces are stored.
///
/// # Errors
/// Returns [`OpError::AccessDenied`] if the caller lacks the permission for the whole account.
pub async fn build_filter(node: &NodeContext, caller: &Caller, bucket: &str) -> Result<PieceFilter, OpError> {
    authorise_in_account(caller, Call::GetPieceFilter.permission(), "arn:aws:s3:::*")?;
    let (bucket, blob_store) = open_bucket_and_blob_store(node, caller, bucket).await?;
    let key = fingerprint_key(&blob_store.secret).0;
    caller.release_admission_permit();

    let memory_bytes = (FILTER_FINGERPRINTS_MAX * size_of::<u64>()) as u64;
    let _memory_reservation =
        node.memory_budgets.outgoing.for_account(caller.account).acquire_up_to(memory_bytes).await?;
    let mut fingerprint_prefixes = Vec::new();
    let mut next = Some(0);
    while let Some(from) = next {
        if fingerprint_prefixes.len() >= FILTER_FINGERPRINTS_MAX {
            return Ok(PieceFilter { fingerprint_key: key, filter: BloomFilter::default() });
        }
        let _permit =
            admit_stage(caller, Cost::from_units(FINGERPRINTS_PER_PAGE as u64 / FINGERPRINTS_PER_ADMISSION_UNIT))
                .await?;
        let page =
            bucket.run_blocking_lookups(node, caller, move |bucket, _| read_fingerprint_page(bucket, from)).await?;
        next = page.get(FINGERPRINTS_PER_PAGE - 1).and_then(|last| last.checked_add(1));
        fingerprint_prefixes.extend(page);
    }

    run_blocking(node, move || {
        Ok(PieceFilter { fingerprint_key: key, filter: BloomFilter::from_prefixes(&fingerprint_prefixes) })
    })
    .await
}

fn read_fingerprint_page(bucket: &CallerBucket, from: u64) -> Result<Vec<u64>, OpError> {
    let first_row = keys::sharing::pack_by_fingerprint(bucket.record.owner, from);
    let prefix = keys::sharing::fingerprint_index_prefix(bucket.record.owner);
    let mut cursor = bucket.view.reader().cursor(first_row.family);
    let mut page = Vec::new();
    cursor.seek(&first_row.key)?;

    while let Some((fingerprint_prefix, _)) =
        keys::entry_with_prefix(&*cursor, &prefix).filter(|_| page.len() < FINGERPRINTS_PER_PAGE)
    {
        let fingerprint_prefix =
            fingerprint_prefix.try_into().map_err(|_| OpError::Internal("the key of a hint is malformed".into()))?;
        page.push(u64::from_be_bytes(fingerprint_prefix));
        cursor.advance()?;
    }

    Ok(page)
}

/// Handles FindPieces: returns objects that the caller may read and that contain pieces with these fingerprints.
///
/// # Errors
/// Fails if the bucket does not belong to the account, or the index or a node cannot be read.
pub async fn find(
    node: &NodeContext,
    caller: &Caller,
    bucket: &str,
    fingerprints: Vec<Fingerprint>,
) -> Result<FoundPieces, OpError> {
    let (bucket, blob_store) = open_bucket_and_blob_store(node, caller, bucket).await?;
    let mut unmatched_fingerprints: BTreeSet<Fingerprint> = fingerprints.iter().copied().collect();
    let permit = admit_stage(caller, Cost::from_units(fingerprints.len() as u64 / KEYS_LISTED_PER_UNIT)).await?;
    let packs = bucket
        .run_blocking_lookups(node, caller, move |bucket, _| find_packs_by_fingerprints(bucket, &fingerprints))
        .await?;
    drop(permit);

    let mut pieces_by_object = BTreeMap::<ObjectName, Vec<Piece>>::new();
    for pack in packs {
        let (name, object) = match bucket
            .run_blocking_lookups(node, caller, move |caller_bucket, caller| {
                find_referencing_object(caller_bucket, caller, pack)
            })
            .await
        {
            Err(OpError::AccessDenied(_) | OpError::Rejected(_)) => continue,
            result => result?,
        };

        let table = read_pack_table_or_empty(&blob_store, pack).await?;
        let mut offset = 0;
        for run in object.runs(0..object.len) {
            if run.source == Some(pack) {
                for piece in
                    pieces_in_run(&table, run, offset).filter(|piece| unmatched_fingerprints.remove(&piece.fingerprint))
                {
                    pieces_by_object.entry(name.clone()).or_default().push(piece);
                }
            }
            offset += run.len;
        }
    }

    Ok(FoundPieces { objects: pieces_by_object.into_iter().collect() })
}

fn find_packs_by_fingerprints(bucket: &CallerBucket, fingerprints: &[Fingerprint]) -> Result<Vec<SourceBlob>, OpError> {
    let mut packs = Vec::new();
    for fingerprint in fingerprints {
        let pack = sharing::find_pack_by_fingerprint(bucket.view.reader(), bucket.record.owner, fingerprint.prefix())?;
        packs.extend(pack.filter(|pack| packs.len() < PACK_TABLES_READ_MAX && !packs.contains(pack)));
    }
    Ok(packs)
}

/// Returns the current object at the key whose upload first stored the pack. The response reveals that key, so the
/// caller must also be allowed to list it.
fn find_referencing_object(
    caller_bucket: &CallerBucket,
    caller: &Caller,
    pack: SourceBlob,
) -> Result<(ObjectName, Object), OpError> {
    let Some(BlobState::Referenced { bucket, key, .. }) =
        keys::blobs::row(pack.segment.blob).get(caller_bucket.view.reader())?
    else {
        return Err(Rejection::NoSuchKey.into());
    };

    let name = caller_bucket.view.bucket_state(bucket)?.ok_or(Rejection::NoSuchBucket)?.name;
    let bucket = CallerBucket::in_view(Arc::clone(&caller_bucket.view), caller, &name)?;
    let listing_caller = caller.with_condition_values(ConditionValueList::default().with(&Key::Prefix, [&key]));
    authorise(&bucket.view, &listing_caller, Call::ListObjectsV2, &bucket.record, (&name).into())?;

    let object = bucket.readable_object(caller, &key)?;
    Ok((ObjectName { bucket: name, key }, object))
}

async fn open_bucket_and_blob_store(
    node: &NodeContext,
    caller: &Caller,
    name: &str,
) -> Result<(CallerBucket, AccountBlobStore), OpError> {
    let bucket = CallerBucket::open(node, caller, name).await?;
    let key = node.get_or_create_account_key(caller, bucket.record.owner).await?;
    Ok((bucket, AccountBlobStore::new(node, caller, key.account, &key.secret)))
}

/// Reads a pack's table of pieces. A damaged table is treated as empty, so that the client sends those pieces again.
async fn read_pack_table_or_empty(blob_store: &AccountBlobStore, pack: SourceBlob) -> Result<Vec<TableEntry>, OpError> {
    match pack::read_table(blob_store, pack).await {
        Err(OpError::Internal(reason)) => {
            tracing::warn!(pack = ?pack.segment.blob, why = %reason, "cannot read the table of a pack, so its pieces \
                are not offered");
            Ok(Vec::new())
        }
        result => result,
    }
}

/// Returns the pieces that lie entirely within `run`, a byte range of the pack. `offset` is the position of the run in
/// its object. The pack's other pieces are excluded, because they may belong to objects that the caller cannot read.
fn pieces_in_run(table: &[TableEntry], run: Run, offset: u64) -> impl Iterator<Item = Piece> {
    table[table.partition_point(|entry| entry.offset < run.offset)..]
        .iter()
        .take_while(move |entry| entry.offset + u64::from(entry.len) <= run.offset + run.len)
        .map(move |entry| Piece {
            offset: offset + entry.offset - run.offset,
            len: entry.len,
            fingerprint: entry.fingerprint,
        })
}
