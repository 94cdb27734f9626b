//! The index's records and commands for transferring an account's undo log (the previous values of changed items) from
//! a source cell to the account's copy in another cell.
//!
//! Invariant: a copy with an [`UndoLogPosition`] has every record of the account after
//! [`UndoLog::complete_since`](super::UndoLog::complete_since) up to that position. The records of a copy without a
//! position are obsolete, and are deleted.

use super::UndoItem;
use bulkhead_model::{Epoch, Timestamp, upgrade_floor::INDEX_FORMAT_FLOOR};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// How much of the account's undo log has been imported into the account's copy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndoLogPosition {
    /// The time and item of the last imported record, encoded as in its row key. Empty before the first record.
    pub last_record_key: Bytes,
    /// Set if the source cell had stopped serving the account (was fenced) and had no further records.
    pub fenced_source: Option<FencedSourceState>,
}

/// The state of a source cell that is fenced, so that the account no longer changes there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FencedSourceState {
    pub epoch: Epoch,
    /// The end of the account's change feed. The imported undo log is valid only if the copy has also applied the
    /// change feed up to this point.
    pub feed_end: u64,
}

/// Consecutive records of a log, in the order of time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndoLogPage {
    /// The position of the copy before this page; `None` for the first page.
    pub from: Option<UndoLogPosition>,
    pub to: UndoLogPosition,
    /// The current time of the source cell's index, which is later than that of every record.
    pub source_time: Timestamp,
    /// The earliest time that the source's log covers.
    pub complete_since: Timestamp,
    pub shortened_at: Option<Timestamp>,
    pub records: Vec<TransferredUndoRecord>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferredUndoRecord {
    pub time: Timestamp,
    pub bucket: String,
    pub kind: u8,
    pub key: String,
    pub previous_value: Option<Bytes>,
    /// The body of an object that is stored in the index. Omitted if the copy already has it: see
    /// `reuses_existing_blobs`.
    pub inline_body: Option<Bytes>,
    /// Whether the copy already has the object's blobs, as part of a version or an earlier undo record of the same key.
    /// Even if this is false, an encrypted object may reference some blobs that the copy has.
    pub reuses_existing_blobs: bool,
}

impl TransferredUndoRecord {
    pub fn item(&self) -> UndoItem<'_> {
        UndoItem { bucket: &self.bucket, kind: self.kind, key: &self.key }
    }

    /// The encoded object, if the record has one.
    pub fn object(&self) -> Option<&Bytes> {
        self.previous_value.as_ref().filter(|_| self.kind == super::OBJECT_KIND)
    }
}

impl UndoLogPage {
    /// Returns the data format that a cell needs to import the page.
    pub fn required_format(&self) -> u8 {
        let value_formats = self.records.iter().filter_map(|record| record.previous_value.as_ref()?.first().copied());
        value_formats.fold(INDEX_FORMAT_FLOOR, u8::max)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UndoLogTransfer {
    /// Advances the time of the index. Records can be exported only when no more can be added with the same timestamp,
    /// so this makes the latest ones exportable.
    AdvanceTime,
    /// Imports a page. Does nothing unless the page starts at the copy's position, and the existing blobs that it
    /// refers to are still referenced.
    Import { copy_epoch: Epoch, page: Box<UndoLogPage> },
    /// Deletes a copy's position and some of its records, so that its log can start again. Does nothing if the position
    /// is no longer `expected_position`.
    Clear { expected_position: Option<UndoLogPosition> },
    /// Runs in the source cell after the account has left, and stores the undo log position that the target cell has
    /// reached. Does nothing unless the source is still fenced at the epoch that the position records.
    StorePosition(UndoLogPosition),
}
