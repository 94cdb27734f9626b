//! Exports the next page of an account's undo log from one consistent view of the index. Pure.
//!
//! Records are ordered by time, then by item. Records of the current millisecond are left for a later page, because new ones could still sort before
//! the last one read.

use crate::moves::{error::MoveError, export::blob_weight};
use bulkhead_cell_index::{
    command::Refusal,
    format::{self, Record, V14},
    keys::{self, inline, within},
    record::{Layout, Object},
    residence,
    undo::{
        self, Before, Item,
        transfer::{LogEnd, LogPage, LogPosition, MovedRecord},
    },
};
use bulkhead_cell_limits::{
    moves::{PAGE_BLOB_BYTES, PAGE_ROWS_MAX},
    undo::LOG_PAGE_BYTES_MAX,
};
use bulkhead_model::AccountId;
use bulkhead_moves::Presence;
use bulkhead_replica::{Reader, StoreError};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A page in transit. Its objects have the source's ids of blobs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogParcel {
    pub page: LogPage,
    /// The days for which the source keeps the account's records.
    pub days: u16,
    /// Whether the whole log has any records.
    pub has_records: bool,
}

impl Record for LogParcel {
    const WHAT: &'static str = "a page of an undo log";
    const NEWEST: u8 = V14;

    fn version(&self) -> u8 {
        Self::NEWEST
    }
}

pub struct Found {
    /// `None` if the copy's position stays the same.
    pub parcel: Option<LogParcel>,
    /// The copy has all records after this page, except for those of the current millisecond if the account is still being served.
    pub is_last: bool,
    /// The page should have the records of the current millisecond. The caller advances the time, and reads again.
    pub must_advance: bool,
}

/// The page after `from`.
///
/// # Errors
/// When the cell does not have the account, or the store cannot be read.
pub fn page(view: &dyn Reader, account: AccountId, from: Option<LogPosition>) -> Result<Found, MoveError> {
    let fenced = match residence::of(view, account)?.presence {
        Presence::Serving { .. } => None,
        Presence::Fenced { epoch } => Some(epoch),
        presence @ (Presence::Absent { .. } | Presence::Copy { .. }) => return Err(Refusal::Presence(presence).into()),
    };
    let Some(window) = undo::window(view, account)? else {
        return Ok(Found { parcel: None, is_last: true, must_advance: false });
    };
    let time = keys::meta::cell().get(view)?.unwrap_or_default().time;
    let since = undo::kept_window(view, account)?.unwrap_or(window).earliest(time);
    let times = keys::undo::times(account);
    let mut after = from.as_ref().map(|from| from.after.clone()).unwrap_or_default();
    let mut cursor = view.cursor(keys::replays::FAMILY);
    // No available rewind needs the records up to `since`.
    let first = [&after[..], &[0]].concat().max((since.0 + 1).to_be_bytes().to_vec());
    cursor.seek(&[&times[..], &first].concat())?;
    let mut records = Vec::new();
    let mut bytes = 0;
    let mut blob_bytes = 0;
    let mut is_full = false;
    let mut is_held_back = false;
    while let Some((rest, _)) = within(&*cursor, &times) {
        let (record, blobs) = read(view, account, rest)?;
        let [value, body] = [&record.before, &record.body].map(|part| part.as_ref().map_or(0, Bytes::len));
        bytes += rest.len() + 2 * value + body;
        is_held_back = record.time >= time;
        is_full = records.len() == PAGE_ROWS_MAX
            || !records.is_empty() && (bytes > LOG_PAGE_BYTES_MAX || blob_bytes >= PAGE_BLOB_BYTES);
        if is_held_back || is_full {
            break;
        }
        records.push(record);
        after = Bytes::copy_from_slice(rest);
        blob_bytes = blob_bytes + blobs;
        cursor.advance()?;
    }
    let is_last = !(is_full || is_held_back && fenced.is_some());
    let must_advance = is_held_back && !is_full && (fenced.is_some() || records.is_empty());
    let feed = keys::feeds::feed(account).get(view)?.ok_or(MoveError::Behind)?.next;
    let to = LogPosition { after, end: fenced.filter(|_| is_last).map(|epoch| LogEnd { epoch, feed }) };
    let log = keys::undo::log(account).get(view)?.unwrap_or_default();
    let is_new = from.as_ref() != Some(&to);
    let page = LogPage { from, to, time, since, shortened: log.shortened, records };
    let parcel = is_new.then_some(LogParcel { page, days: window.days, has_records: log.size.records > 0 });
    Ok(Found { parcel, is_last, must_advance })
}

/// The record with this time and item, and the [weight](blob_weight) of its blobs.
fn read(view: &dyn Reader, account: AccountId, time_and_item: &[u8]) -> Result<(MovedRecord, u64), StoreError> {
    let missing = |what: &str| StoreError::Corrupt { what: "an undo record", why: format!("its {what} is missing") };
    let (time, bucket, kind, key) = keys::undo::parse_time(time_and_item)?;
    let row = keys::undo::before(account, Item { bucket: &bucket, kind, key: &key }, time);
    let Before(before) = row.get(view)?.ok_or_else(|| missing("value"))?;
    let mut record = MovedRecord { time, bucket, kind, key, before, body: None, is_shared: false };
    let Some(object) = record.object().map(|object| format::decode::<Object>(object)).transpose()? else {
        return Ok((record, 0));
    };
    let blob = match object.layout {
        Layout::Inline(blob) => blob,
        Layout::Segments(segments) => {
            let bytes = segments.iter().map(|segment| segment.len).sum();
            return Ok((record, blob_weight(object.manifest.is_some(), object.len, bytes)));
        }
    };
    let body = view.get(inline::FAMILY, &inline::key(blob))?.ok_or_else(|| missing("inline body"))?;
    record.body = Some(format::decode_body(&body)?);
    Ok((record, 0))
}
