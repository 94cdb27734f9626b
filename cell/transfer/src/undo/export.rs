//! Exports the next page (batch of records) of an account's undo log from one consistent view of the index, for the
//! account's copy in another cell. Exporting has no side effects.
//!
//! Undo records are ordered by time, then by item (the object, setting or identity that changed). Records of the
//! current millisecond are left for a later page, because new ones could still sort before the last one read.

use crate::{error::TransferError, export::counted_blob_bytes};
use bulkhead_cell_index::{
    command::Rejection,
    format::{self, Record, V14},
    keys::{self, entry_with_prefix, inline},
    move_state,
    record::{Layout, Object},
    undo::{
        self, PreviousValue, UndoItem,
        transfer::{FencedSourceState, TransferredUndoRecord, UndoLogPage, UndoLogPosition},
    },
};
use bulkhead_cell_limits::{
    moves::{PAGE_BLOB_BYTES, PAGE_ROWS_MAX},
    undo::UNDO_LOG_PAGE_BYTES_MAX,
};
use bulkhead_model::AccountId;
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_transfer::AccountPresence;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A page of an undo log in transit. Its objects use the source's blob ids.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndoTransferPage {
    pub page: UndoLogPage,
    /// The number of days for which the source cell keeps the account's undo records.
    pub retention_days: u16,
    /// Whether the source's undo log has any records, in this page or elsewhere.
    pub has_records: bool,
}

impl Record for UndoTransferPage {
    const TYPE_NAME: &'static str = "a page of an undo log";
    const NEWEST_FORMAT: u8 = V14;

    fn version(&self) -> u8 {
        Self::NEWEST_FORMAT
    }
}

pub struct ExportedUndoPage {
    /// `None` if there is nothing to send, because the page would not advance the copy's position in the log.
    pub transfer_page: Option<UndoTransferPage>,
    /// Whether the copy has all records once it has imported this page. While the source cell still serves the account,
    /// records of the current millisecond are not counted.
    pub is_last: bool,
    /// Whether the export is blocked by records of the current millisecond. If so, the caller must advance the index's
    /// clock and export again.
    pub must_advance_time: bool,
}

/// Exports the page after `from`.
///
/// # Errors
/// Fails if the cell does not have the account, or if the store cannot be read.
pub fn export_page(
    view: &dyn StateReader,
    account: AccountId,
    from: Option<UndoLogPosition>,
) -> Result<ExportedUndoPage, TransferError> {
    let fenced_epoch = match move_state::load(view, account)?.presence {
        AccountPresence::Serving { .. } => None,
        AccountPresence::Fenced { epoch } => Some(epoch),
        presence @ (AccountPresence::Absent { .. } | AccountPresence::Copy { .. }) => {
            return Err(Rejection::UnexpectedAccountState(presence).into());
        }
    };

    // While dates are being corrected, records move to earlier positions in the log.
    let is_redating = bulkhead_cell_index::dates::is_redating(view, account)?;
    let Some(window) = undo::window(view, account)?.filter(|_| !is_redating) else {
        return Ok(ExportedUndoPage { transfer_page: None, is_last: true, must_advance_time: false });
    };
    let now = keys::meta::cell_state().get(view)?.unwrap_or_default().last_applied_at;
    let window_start = undo::retention_window(view, account)?.unwrap_or(window).earliest_time(now);
    let time_prefix = keys::undo::time_prefix(account);
    let mut last_key = from.as_ref().map(|from| from.last_record_key.clone()).unwrap_or_default();
    let mut cursor = view.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY);

    // Skip the records up to `window_start`, because no rewind can go back that far.
    let start_key = [&last_key[..], &[0]].concat().max((window_start.0 + 1).to_be_bytes().to_vec());
    cursor.seek(&[&time_prefix[..], &start_key].concat())?;

    let mut records = Vec::new();
    let mut page_bytes = 0;
    let mut blob_bytes = 0;
    let mut is_page_full = false;
    let mut reached_current_millisecond = false;

    while let Some((time_and_item, _)) = entry_with_prefix(&*cursor, &time_prefix) {
        let (record, record_blob_bytes) = read_record(view, account, time_and_item)?;
        let [value_bytes, body_bytes] =
            [&record.previous_value, &record.inline_body].map(|part| part.as_ref().map_or(0, Bytes::len));
        page_bytes += time_and_item.len() + 2 * value_bytes + body_bytes;
        reached_current_millisecond = record.time >= now;
        is_page_full = records.len() == PAGE_ROWS_MAX
            || !records.is_empty() && (page_bytes > UNDO_LOG_PAGE_BYTES_MAX || blob_bytes >= PAGE_BLOB_BYTES);
        if reached_current_millisecond || is_page_full {
            break;
        }

        records.push(record);
        last_key = Bytes::copy_from_slice(time_and_item);
        blob_bytes += record_blob_bytes;
        cursor.advance()?;
    }

    let is_last = !(is_page_full || reached_current_millisecond && fenced_epoch.is_some());
    let must_advance_time =
        reached_current_millisecond && !is_page_full && (fenced_epoch.is_some() || records.is_empty());
    let feed_end = keys::feeds::feed(account).get(view)?.ok_or(TransferError::TooFarBehindFeed)?.next_entry;
    let to = UndoLogPosition {
        last_record_key: last_key,
        fenced_source: fenced_epoch.filter(|_| is_last).map(|epoch| FencedSourceState { epoch, feed_end }),
    };

    let log = keys::undo::log(account).get(view)?.unwrap_or_default();
    let advances_position = from.as_ref() != Some(&to);
    let page = UndoLogPage {
        from,
        to,
        source_time: now,
        complete_since: window_start,
        shortened_at: log.shortened_at,
        records,
    };
    let transfer_page = advances_position.then_some(UndoTransferPage {
        page,
        retention_days: window.days,
        has_records: log.size.records > 0,
    });
    Ok(ExportedUndoPage { transfer_page, is_last, must_advance_time })
}

/// Returns the record with this time and item, and the number of blob bytes that it counts against the page's limit
/// (see [`counted_blob_bytes`]).
fn read_record(
    view: &dyn StateReader,
    account: AccountId,
    time_and_item: &[u8],
) -> Result<(TransferredUndoRecord, u64), StoreError> {
    let missing_part_error =
        |part: &str| StoreError::Corrupt { subject: "an undo record", reason: format!("its {part} is missing") };
    let (time, bucket, kind, key) = keys::undo::parse_time_key(time_and_item)?;
    let row = keys::undo::previous_value(account, UndoItem { bucket: &bucket, kind, key: &key }, time);
    let PreviousValue(previous_value) = row.get(view)?.ok_or_else(|| missing_part_error("value"))?;
    let mut record = TransferredUndoRecord {
        time,
        bucket,
        kind,
        key,
        previous_value,
        inline_body: None,
        reuses_existing_blobs: false,
    };
    let Some(object) = record.object().map(|object| format::decode::<Object>(object)).transpose()? else {
        return Ok((record, 0));
    };

    let blob = match object.layout {
        Layout::Inline(blob) => blob,
        Layout::Segments(segments) => {
            let bytes = segments.iter().map(|segment| segment.len).sum();
            return Ok((record, counted_blob_bytes(object.manifest.is_some(), object.len, bytes)));
        }
    };

    let body = view.get(inline::FAMILY, &inline::key(blob))?.ok_or_else(|| missing_part_error("inline body"))?;
    record.inline_body = Some(format::decode_inline_body(&body)?);
    Ok((record, 0))
}
