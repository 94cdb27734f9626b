//! The undo log of an account: the values that its objects, bucket settings and identities had before each change, kept
//! for some days.
//!
//! An item's value at a past time is the value in its first record after that time, or else its current value. A new
//! object needs no record, since its modification time shows that it did not exist before. The log is ordered by item,
//! so a past state of a bucket is read in one pass ([`super::point_in_time`]). The log moves with its account
//! ([`transfer`]). An operator can remove objects from it ([`bucket_history`]).

pub mod bucket_history;
mod expiry;
pub mod reach;
pub mod transfer;

pub use expiry::{due_commands, index_bytes_of_oldest_records};

use super::{
    format,
    keys::{
        self, entry_with_prefix,
        row_types::{AccountRowType, RewindRule},
    },
    record::ObjectHead,
    rewind::RewindPage,
};
use crate::date;
use bulkhead_cell_limits::undo::RETENTION_AFTER_SUSPENSION;
use bulkhead_model::{AccountId, Timestamp, restrictions::Restriction, tagged::Tagged};
use bulkhead_policy::READ_UNDO_LOG;
use bulkhead_raft_store::{Cursor, StateReader, StoreError};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The [`UndoItem::kind`] of a current object. For all other items, the kind is the one-byte row type that starts their
/// key.
pub const OBJECT_KIND: u8 = 0;

/// Returns the types of the account-level rows that the log covers, in the order of their tags.
pub fn identity_row_types() -> impl Iterator<Item = AccountRowType> {
    AccountRowType::ALL.iter().copied().filter(|row_type| row_type.rewind_rule() == RewindRule::Restored)
}

/// Identifies a row of an account. Buckets are identified by name, so that a recreated bucket shares the history of the
/// deleted one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UndoItem<'i> {
    /// Empty for an identity.
    pub bucket: &'i str,
    pub kind: u8,
    /// Empty for a setting of a bucket.
    pub key: &'i str,
}

/// An undo record: the encoded value that a change replaced, or `None` if there was no value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreviousValue(pub Option<Bytes>);

/// The length of an account's undo log in days, if the account overrides the cell's default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndoDays(pub u16);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndoLog {
    /// Every change after this time has a record.
    pub complete_since: Timestamp,
    /// The time of the last record that was deleted.
    pub expired_up_to: Timestamp,
    /// The last time that records were deleted before they had expired.
    pub shortened_at: Option<Timestamp>,
    pub size: UndoSize,
    /// When the account arrived from another cell with its complete log.
    pub imported_at: Option<Timestamp>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndoSize {
    /// The size of the blobs that are referenced only by undo records.
    pub bytes: u64,
    pub records: u64,
}

impl UndoSize {
    /// Returns the amount by which this size exceeds `limit`.
    pub fn excess_over(self, limit: Self) -> Self {
        Self { bytes: self.bytes.saturating_sub(limit.bytes), records: self.records.saturating_sub(limit.records) }
    }
}

/// The settings and totals of all undo logs of a cell.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CellUndoState {
    /// The value of the setting `cell.undo-days`. `settings_version` is the version of the cell settings that it comes
    /// from.
    pub default_days: u16,
    pub settings_version: u64,
    /// The time since which `default_days` has been nonzero.
    pub enabled_at: Timestamp,
    /// Whether any account has ever overridden the default number of days.
    pub has_per_account_retention: bool,
    pub size: UndoSize,
    /// The number of [`BlobRefCounts`] rows.
    pub ref_count_rows: u64,
}

impl CellUndoState {
    /// Whether any account may have an undo log.
    pub fn may_have_logs(&self) -> bool {
        self.default_days > 0 || self.has_per_account_retention
    }

    /// Returns the period that an account's undo log covers, or `None` if the log is disabled. `account_days` is the
    /// account's override of the cell's default.
    pub fn window(&self, account_days: Option<UndoDays>, log: Option<UndoLog>) -> Option<UndoWindow> {
        let (days, enabled_at) =
            account_days.map_or((self.default_days, self.enabled_at), |UndoDays(days)| (days, Timestamp::default()));
        let log = log.unwrap_or_default();
        // A log that was moved here from another cell can reach back to before this cell enabled undo logs.
        let was_imported = log.imported_at.is_some_and(|imported_at| imported_at >= enabled_at);
        (days > 0).then(|| UndoWindow {
            days,
            complete_since: if was_imported { log.complete_since } else { enabled_at.max(log.complete_since) },
        })
    }
}

/// The reference counts of a blob that has more than one reference, or that only undo records reference. The blob is
/// released when its last reference is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlobRefCounts {
    pub account: AccountId,
    pub bytes: u64,
    /// The number of references from objects, versions and parts.
    pub live_refs: u64,
    pub undo_refs: u64,
}

/// How far an account's undo log reaches back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UndoWindow {
    pub days: u16,
    /// Every change after this time has a record.
    pub complete_since: Timestamp,
}

impl UndoWindow {
    /// Whether [`retention_window`] has extended the window because the account is suspended.
    pub fn is_expiry_paused(self) -> bool {
        self.days == u16::MAX
    }

    /// Returns the earliest time to which the account can be rewound, or at which it can be read.
    pub fn earliest_time(self, now: Timestamp) -> Timestamp {
        self.complete_since.max(now.minus(Duration::from_secs(u64::from(self.days) * 24 * 60 * 60)))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UndoCommand {
    /// Sets the number of days for all accounts without an override, unless the cell has newer settings.
    SetDefaultDays {
        days: u16,
        settings_version: u64,
    },
    SetDays {
        account: AccountId,
        days: Option<u16>,
    },
    /// Deletes some of an account's oldest records, up to the time `up_to`. Records that a running rewind needs are
    /// kept.
    ExpireRecords {
        account: AccountId,
        up_to: Timestamp,
        is_before_retention_ends: bool,
    },
    BeginRewindV12(crate::legacy::BeginRewind),
    /// Applies one page of a rewind. Does nothing unless exactly `expected_page_count` pages have been applied so far.
    ApplyRewindPage {
        account: AccountId,
        id: u32,
        expected_page_count: u64,
        page: RewindPage,
    },
    // The variants below require data format 14.
    TransferLog {
        account: AccountId,
        transfer: transfer::UndoLogTransfer,
    },
    /// Requires data format 16.
    BucketHistory(Tagged<bucket_history::ChangeHistory>),
}

/// Returns the period that an account's undo log covers, or `None` if it has no undo log.
pub fn window(view: &dyn StateReader, account: AccountId) -> Result<Option<UndoWindow>, StoreError> {
    let cell_state = keys::meta::cell_state().get(view)?.unwrap_or_default();
    Ok(cell_state.undo_logs.window(keys::accounts::undo_days(account).get(view)?, keys::undo::log(account).get(view)?))
}

/// Like [`window`], except that no record expires while the account is suspended or deleted, or shortly afterwards.
pub fn retention_window(view: &dyn StateReader, account: AccountId) -> Result<Option<UndoWindow>, StoreError> {
    let mut is_expiry_paused =
        keys::accounts::settings(account).get(view)?.is_some_and(|account_settings| account_settings.is_suspended);
    let now = keys::meta::cell_state().get(view)?.unwrap_or_default().last_applied_at;
    for restriction in [Restriction::Suspension, Restriction::AccountDeletion] {
        let stored_restriction = keys::restrictions::entry(account, &restriction).get(view)?;
        is_expiry_paused |= stored_restriction.is_some_and(|stored_restriction| {
            !stored_restriction.state.is_lifted || now < stored_restriction.applied_at.plus(RETENTION_AFTER_SUSPENSION)
        });
    }

    Ok(window(view, account)?
        .map(|window| if is_expiry_paused { UndoWindow { days: u16::MAX, ..window } } else { window }))
}

/// Returns the reason why an account cannot be rewound to `time`, or `None` if it can.
pub fn past_read_rejection_reason(
    view: &dyn StateReader,
    account: AccountId,
    time: Timestamp,
    now: Timestamp,
) -> Result<Option<String>, StoreError> {
    let Some(window) = retention_window(view, account)? else {
        return Ok(Some(format!("account {account} has no undo log")));
    };
    if crate::dates::is_redating(view, account)? {
        return Ok(Some(format!(
            "the dates of account {account} are being corrected, because a clock was ahead; try again shortly"
        )));
    }

    let earliest = window.earliest_time(now);
    let [requested_date, from, to] = [time, earliest, now].map(date::xml_date);
    Ok((!(earliest..=now).contains(&time))
        .then(|| format!("{requested_date} is outside the undo log of account {account}, which covers {from} to {to}")))
}

/// Returns the value that an item had at `time`, given its current value. `undo_cursor` must be a cursor over the
/// column family that stores the undo log.
pub fn value_at(
    undo_cursor: &mut dyn Cursor,
    (account, item): (AccountId, UndoItem<'_>),
    time: Timestamp,
    current: Option<&[u8]>,
) -> Result<Option<Bytes>, StoreError> {
    undo_cursor.seek(&keys::undo::previous_value(account, item, Timestamp(time.0.saturating_add(1))).key)?;
    let value = match entry_with_prefix(undo_cursor, &keys::undo::item_prefix(account, item)) {
        Some((_, record)) => format::decode::<PreviousValue>(record)?.0,
        None => current.map(Bytes::copy_from_slice),
    };

    match value {
        Some(object) if item.kind == OBJECT_KIND && !existed_at(&object, time)? => Ok(None),
        value => Ok(value),
    }
}

/// Whether an encoded object was written at or before `time`.
pub fn existed_at(object: &[u8], time: Timestamp) -> Result<bool, StoreError> {
    Ok(format::decode::<ObjectHead>(object)?.modified_at <= time)
}

/// Whether an encoded record contains the name of the action for reading the undo log, which the nodes of a cell with a
/// data format before 16 may not know.
pub fn mentions_read_action(record: &[u8]) -> bool {
    record.windows(READ_UNDO_LOG.len()).any(|text| text.eq_ignore_ascii_case(READ_UNDO_LOG.as_bytes()))
}
