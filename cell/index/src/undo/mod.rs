//! The undo log of an account: what its objects, bucket settings and identities were before each change, for some days.
//!
//! An item's value at a moment is that of its first record after the moment, or else its present one. A new object needs no record, since its date says
//! that it did not exist before. The log is ordered by item, so a bucket at a moment is read in one pass ([`super::past`]). It moves with its account ([`transfer`]).

mod expiry;
pub mod transfer;

pub use expiry::{DiskShortage, disk_limit, due};

use super::{
    format,
    keys::{self, tags::AccountTag, within},
    record::ObjectHead,
    rewind::{Page, Target},
};
use crate::date;
use bulkhead_cell_limits::undo::KEPT_AFTER_SUSPENSION;
use bulkhead_model::{AccountId, Timestamp, restrictions::Subject};
use bulkhead_replica::{Cursor, Reader, StoreError};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The kind of a current object. Other items have the tag of their row.
pub const OBJECT: u8 = 0;
/// The rows of an account itself that the log covers. Access keys and named keys are not among them: once deleted, they never come back.
pub const IDENTITIES: [AccountTag; 5] =
    [AccountTag::User, AccountTag::Group, AccountTag::Policy, AccountTag::Role, AccountTag::Provider];

/// A row of an account. Buckets go by their names, so that one which is made again continues its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Item<'i> {
    /// Empty for an identity.
    pub bucket: &'i str,
    pub kind: u8,
    /// Empty for a setting of a bucket.
    pub key: &'i str,
}

/// A record: the encoded value that a change has replaced; `None` if there was none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Before(pub Option<Bytes>);

/// The days of an account that does not follow the cell's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndoDays(pub u16);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndoLog {
    /// Every change after this moment has its record.
    pub since: Timestamp,
    /// The time of the last record that was deleted.
    pub forgotten: Timestamp,
    /// When records were last deleted before their time.
    pub shortened: Option<Timestamp>,
    pub size: UndoSize,
    /// When the account arrived from another cell with its complete log.
    pub arrived: Option<Timestamp>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndoSize {
    /// The size of the blobs that only records reference.
    pub bytes: u64,
    pub records: u64,
}

impl UndoSize {
    /// By how much this size exceeds `limit`.
    pub fn above(self, limit: Self) -> Self {
        Self { bytes: self.bytes.saturating_sub(limit.bytes), records: self.records.saturating_sub(limit.records) }
    }
}

/// All undo logs of a cell.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CellUndo {
    /// The setting `cell.undo-days`, and the version of the settings that it comes from.
    pub days: u16,
    pub settings: u64,
    /// Since when `days` is not 0.
    pub since: Timestamp,
    /// An account has had days of its own.
    pub has_exceptions: bool,
    pub size: UndoSize,
    /// Number of [`Shares`] rows.
    pub shared: u64,
}

impl CellUndo {
    /// Whether any account may have an undo log.
    pub fn is_used(&self) -> bool {
        self.days > 0 || self.has_exceptions
    }

    /// The window of an account with these rows.
    pub fn window(&self, own: Option<UndoDays>, log: Option<UndoLog>) -> Option<Window> {
        let (days, began) = own.map_or((self.days, self.since), |UndoDays(days)| (days, Timestamp::default()));
        let log = log.unwrap_or_default();
        // A log that has arrived covers the time before this cell began to keep logs.
        let has_arrived = log.arrived.is_some_and(|arrived| arrived >= began);
        (days > 0).then(|| Window { days, since: if has_arrived { log.since } else { began.max(log.since) } })
    }
}

/// The references to a blob that has more than one, or only those of records. The blob is released with the last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shares {
    pub account: AccountId,
    pub bytes: u64,
    /// Objects, versions and parts.
    pub rows: u64,
    pub records: u64,
}

/// How far an account's undo log reaches back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window {
    pub days: u16,
    /// Every change after this moment has its record.
    pub since: Timestamp,
}

impl Window {
    /// The earliest moment that may be asked for.
    pub fn earliest(self, now: Timestamp) -> Timestamp {
        self.since.max(now.minus(Duration::from_secs(u64::from(self.days) * 24 * 60 * 60)))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UndoCommand {
    /// Sets the days of all accounts without their own, unless the cell knows newer settings.
    SetDefault {
        days: u16,
        settings: u64,
    },
    SetDays {
        account: AccountId,
        days: Option<u16>,
    },
    /// Deletes some of an account's oldest records, up to this time. Those that a running rewind needs stay.
    Forget {
        account: AccountId,
        to: Timestamp,
        is_early: bool,
    },
    /// Does nothing if the last rewind has this id.
    BeginRewind {
        account: AccountId,
        id: u32,
        target: Target,
    },
    /// Does nothing unless the rewind has made exactly `step` steps.
    Rewind {
        account: AccountId,
        id: u32,
        step: u64,
        page: Page,
    },
    // From here on: format 14.
    Transfer {
        account: AccountId,
        transfer: transfer::LogTransfer,
    },
}

/// The window of an account; `None` if it has no undo log.
pub fn window(view: &dyn Reader, account: AccountId) -> Result<Option<Window>, StoreError> {
    let cell = keys::meta::cell().get(view)?.unwrap_or_default();
    Ok(cell.undo.window(keys::accounts::undo_days(account).get(view)?, keys::undo::log(account).get(view)?))
}

/// Like [`window`], except that no record expires while the account is suspended or deleted, or shortly afterwards.
pub fn kept_window(view: &dyn Reader, account: AccountId) -> Result<Option<Window>, StoreError> {
    let mut is_kept = keys::accounts::settings(account).get(view)?.is_some_and(|settings| settings.suspended);
    let now = keys::meta::cell().get(view)?.unwrap_or_default().time;
    for subject in [Subject::Suspension, Subject::Deletion] {
        let stored = keys::restrictions::entry(account, &subject).get(view)?;
        is_kept |=
            stored.is_some_and(|stored| !stored.entry.is_lifted || now < stored.applied.plus(KEPT_AFTER_SUSPENSION));
    }

    Ok(window(view, account)?.map(|window| if is_kept { Window { days: u16::MAX, ..window } } else { window }))
}

/// Why an account cannot be seen as it was at a moment.
pub fn refuses(
    view: &dyn Reader,
    account: AccountId,
    at: Timestamp,
    now: Timestamp,
) -> Result<Option<String>, StoreError> {
    let Some(window) = kept_window(view, account)? else {
        return Ok(Some(format!("account {account} has no undo log")));
    };
    let earliest = window.earliest(now);
    let [asked, from, to] = [at, earliest, now].map(date::document_date);
    Ok((!(earliest..=now).contains(&at))
        .then(|| format!("{asked} is outside the undo log of account {account}, which covers {from} to {to}")))
}

/// The value that an item had at a moment, given its present one. `records` is a cursor of the log's family.
pub fn value_at(
    records: &mut dyn Cursor,
    (account, item): (AccountId, Item<'_>),
    at: Timestamp,
    present: Option<&[u8]>,
) -> Result<Option<Bytes>, StoreError> {
    records.seek(&keys::undo::before(account, item, Timestamp(at.0.saturating_add(1))).key)?;
    let value = match within(records, &keys::undo::of_item(account, item)) {
        Some((_, record)) => format::decode::<Before>(record)?.0,
        None => present.map(Bytes::copy_from_slice),
    };
    match value {
        Some(object) if item.kind == OBJECT && !existed_at(&object, at)? => Ok(None),
        value => Ok(value),
    }
}

/// Whether an encoded object was written by this moment.
pub fn existed_at(object: &[u8], at: Timestamp) -> Result<bool, StoreError> {
    Ok(format::decode::<ObjectHead>(object)?.modified <= at)
}
