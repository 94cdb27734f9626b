//! Assigns local blob ids to the objects in a page of an undo log. Pure.
//!
//! A record reuses the blobs of any version or earlier record with the same key and content. Tag changes and overwrites in versioned buckets therefore
//! transfer no object data. An encrypted object also shares the [reusable](Reusable) blobs of other keys.

use super::export::LogParcel;
use crate::moves::{error::MoveError, origins::Reusable};
use bulkhead_cell_index::{
    apply::shares,
    command::Refusal,
    format,
    keys::{self, within},
    record::{BlobId, Layout, Object, Segment},
    residence,
    undo::{
        self, Before, Item, Window,
        transfer::{LogPage, LogTransfer},
    },
};
use bulkhead_model::{AccountId, Epoch};
use bulkhead_moves::{Presence, call::Blob};
use bulkhead_replica::{Reader, StoreError};
use std::collections::BTreeMap;

/// Returns the command that clears the copy's log before an import, if the log has leftover records or lacks records that the source still keeps.
///
/// # Errors
/// When the copy cannot take the log, as when this cell would keep it for fewer days than the source.
pub fn clearing(
    view: &dyn Reader,
    (account, began): (AccountId, Epoch),
    parcel: &LogParcel,
) -> Result<Option<LogTransfer>, MoveError> {
    let presence = residence::of(view, account)?.presence;
    if presence != (Presence::Copy { began }) {
        return Err(Refusal::Presence(presence).into());
    }
    if keys::undo::rewinding(account).get(view)?.is_some() {
        return Err(MoveError::Rewinding);
    }
    let days = undo::window(view, account)?.map_or(0, |window| window.days);
    if parcel.has_records && days < parcel.days {
        return Err(MoveError::FewerUndoDays { account, here: days, source_days: parcel.days });
    }
    let now = keys::meta::cell().get(view)?.unwrap_or_default().time;
    let earliest = Window { days: parcel.days, since: parcel.page.since }.earliest(now);
    let seen = keys::undo::position(account).get(view)?;
    let log = keys::undo::log(account).get(view)?;
    // A late page of another worker does not show what the source keeps now, and the log may already have been verified for the switch.
    if seen.is_some() && seen != parcel.page.from {
        return Ok(None);
    }
    let must_clear = log.is_some_and(|log| if seen.is_some() { log.since > earliest } else { log.size.records > 0 });
    Ok(must_clear.then_some(LogTransfer::Clear { seen }))
}

/// How many new ids [`page`] takes at most.
///
/// # Errors
/// When the page or the store cannot be read. The same applies to the functions below.
pub fn blobs(page: &LogPage) -> Result<usize, StoreError> {
    let objects = page.records.iter().filter_map(|record| record.object());
    objects.map(|object| Ok(format::decode::<Object>(object)?.layout.blobs())).sum()
}

/// Translates a page for the copy in `view`, with new ids from `fresh`. Also returns the blobs to copy from the source, each with its id here.
pub fn page(
    view: &dyn Reader,
    mut page: LogPage,
    mut fresh: Vec<BlobId>,
    mut reusable: Reusable,
) -> Result<(LogPage, Vec<(Blob, BlobId)>), StoreError> {
    let account = reusable.account;
    let mut wanted = Vec::new();
    let mut in_page = BTreeMap::<(String, String), Object>::new();
    for mut record in std::mem::take(&mut page.records) {
        if keys::undo::by_time(account, record.item(), record.time).get(view)?.is_some() {
            continue;
        }
        if let Some(mut object) = record.object().map(|object| format::decode::<Object>(object)).transpose()? {
            let name = (record.bucket.clone(), record.key.clone());
            let mut candidates =
                stored(view, account, record.item(), &object)?.into_iter().chain(in_page.remove(&name));
            let is_intact = |own: &Object| ids(&own.layout).into_iter().all(|blob| reusable.is_intact(blob));
            let ids = match candidates.find(|own| has_same_bytes(own, &object) && is_intact(own)) {
                Some(own) => {
                    record.is_shared = true;
                    record.body = None;
                    ids(&own.layout)
                }
                None => {
                    let unused = fresh.len();
                    let ids = assign(view, &object, (&mut reusable, &mut fresh), &mut wanted)?;
                    // Only a new blob has a body.
                    record.body = record.body.filter(|_| fresh.len() < unused);
                    ids
                }
            };
            rename(&mut object, &ids);
            record.before = Some(format::encode(&object).into());
            in_page.insert(name, object);
        }
        page.records.push(record);
    }
    Ok((page, wanted))
}

/// Returns a reused or fresh id for each blob of an object, and adds the blobs that need a transfer to `wanted`.
fn assign(
    view: &dyn Reader,
    object: &Object,
    (reusable, fresh): (&mut Reusable, &mut Vec<BlobId>),
    wanted: &mut Vec<(Blob, BlobId)>,
) -> Result<Vec<BlobId>, StoreError> {
    let stored = chunked(object);
    let mut ids = Vec::new();
    for (blob, segment) in shares::blobs(&object.layout) {
        let (len, chunk_bytes) = segment.map_or((object.len, 0), |segment| (segment.len, segment.chunk_bytes));
        let origin = object.encryption.as_ref().map(|encryption| encryption.origin(blob));
        let reused = origin.map(|blob| reusable.get(view, Segment { blob, len, chunk_bytes })).transpose()?.flatten();
        let too_few = || StoreError::Corrupt { what: "a page of an undo log", why: "too few ids".into() };
        let own = reused.or_else(|| fresh.pop()).ok_or_else(too_few)?;
        wanted.extend(stored.get(ids.len()).filter(|_| reused.is_none()).map(|stored| (*stored, own)));
        origin.into_iter().for_each(|origin| reusable.add(origin, segment.is_none(), own));
        ids.push(own);
    }
    Ok(ids)
}

/// The copy's objects that may have the bytes of `object`: the current one, the version with its id, and the first records since it was written.
fn stored(view: &dyn Reader, account: AccountId, item: Item<'_>, object: &Object) -> Result<Vec<Object>, StoreError> {
    let mut found = Vec::new();
    if let Some(bucket) = keys::buckets::by_name(item.bucket).get(view)?.filter(|bucket| bucket.owner == account) {
        found.extend(keys::objects::row(bucket.id, item.key).get(view)?);
        found.extend(keys::versions::object(bucket.id, item.key, object.version().id).get(view)?);
    }
    let mut records = view.cursor(keys::replays::FAMILY);
    let of_item = keys::undo::of_item(account, item);
    records.seek(&keys::undo::before(account, item, object.modified).key)?;
    // The first record may belong to the write itself, and then holds the previous object.
    for _ in 0..2 {
        let Some((_, record)) = within(&*records, &of_item) else { break };
        found.extend(format::decode::<Before>(record)?.0.map(|object| format::decode::<Object>(&object)).transpose()?);
        records.advance()?;
    }
    Ok(found)
}

/// Whether two objects of one key, in different cells, have the same stored bytes.
fn has_same_bytes(own: &Object, other: &Object) -> bool {
    let sizes = |object| chunked(object).into_iter().map(|blob| (blob.len, blob.chunk_bytes)).collect::<Vec<_>>();
    let is_same_write = match (&own.encryption, &other.encryption) {
        (Some(_), Some(_)) => origins(own) == origins(other),
        // An unencrypted blob has no id that is stable across cells.
        (None, None) => {
            (own.modified, own.version, own.layout.blobs()) == (other.modified, other.version, other.layout.blobs())
        }
        (Some(_), None) | (None, Some(_)) => false,
    };
    is_same_write && (own.etag, own.len) == (other.etag, other.len) && sizes(own) == sizes(other)
}

fn ids(layout: &Layout) -> Vec<BlobId> {
    match layout {
        Layout::Inline(blob) => vec![*blob],
        Layout::Segments(segments) => segments.iter().map(|segment| segment.blob).collect(),
    }
}

/// The ids under which an object's blobs were encrypted.
fn origins(object: &Object) -> Vec<BlobId> {
    let origin = |blob| object.encryption.as_ref().map_or(blob, |encryption| encryption.origin(blob));
    ids(&object.layout).into_iter().map(origin).collect()
}

/// An object's blobs with their sizes in the chunk store. An inline object has none.
fn chunked(object: &Object) -> Vec<Blob> {
    let Layout::Segments(segments) = &object.layout else { return Vec::new() };
    let stored =
        segments.iter().map(|segment| if object.encryption.is_some() { segment.encrypted() } else { *segment });
    stored.map(|Segment { blob, len, chunk_bytes }| Blob { id: blob.into(), len, chunk_bytes }).collect()
}

/// Gives an object's blobs these ids, one each.
fn rename(object: &mut Object, ids: &[BlobId]) {
    let origins = ids.iter().copied().zip(origins(object));
    if let Some(encryption) = &mut object.encryption {
        encryption.origins = origins.filter(|(own, origin)| own != origin).collect();
    }
    let blobs = match &mut object.layout {
        Layout::Inline(blob) => vec![blob],
        Layout::Segments(segments) => segments.iter_mut().map(|segment| &mut segment.blob).collect(),
    };
    blobs.into_iter().zip(ids).for_each(|(blob, id)| *blob = *id);
}
