//! Sets the index's time back after a clock was ahead, and brings what that clock has dated back to the present.
//!
//! [`DateCommand::SetTimeBack`] marks every account with a [`Redating`], as does the import of rows from the future.
//! The leader then sweeps each marked account in bounded steps. Until that has finished, the account's undo log is out
//! of order and cannot be used. Version ids never change, so a key's next version gets an id after its newest one.
//!
//! A period that protects data, such as a default retention or the wait before a key is deleted, is not shifted but
//! starts again. It then cannot end early even if the clock's error has varied.

use crate::{
    keys::{self, entry_with_prefix},
    move_state,
    record::BucketId,
};
use bulkhead_cell_limits::REDATED_ACCOUNTS_PER_SEARCH;
use bulkhead_model::{AccountId, Timestamp, clock::is_far_ahead};
use bulkhead_raft_store::{StateReader, StoreError};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum DateCommand {
    /// Does nothing unless the index's time is far ahead of `to`.
    SetTimeBack { to: Timestamp },
    /// Takes the next step of an account's [`Redating`].
    RedateAccount { account: AccountId },
    /// Restarts the waiting periods of some blobs that were written, coded or released in the future.
    RedateBlobs,
}

/// What the cell remembers about jumps of its time. Requires data format 16.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CellDateState {
    /// The time since which the index's time has advanced without a jump, or 0 if that is unknown.
    pub steady_since: Timestamp,
    /// No version id has a later time than this one, unless the index's time is later still.
    pub latest_version_time: Timestamp,
    /// The time to which the index's time was last set back.
    pub set_back_to: Timestamp,
    /// The index's time before its first jump in format 16. It has had no later time in an older format.
    pub time_before_first_jump: Option<Timestamp>,
    /// Whether [`DateCommand::RedateBlobs`] has work left.
    pub may_have_future_blobs: bool,
}

/// Maps dates from the future to the present. The result is never before the true time, so nothing expires early.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DateCorrection {
    /// The wrong time when the true time was `to`.
    pub from: Timestamp,
    pub to: Timestamp,
    /// The wrong time since which the error has been constant. Earlier dates count as this one.
    pub steady_since: Timestamp,
}

impl DateCorrection {
    /// For dates whose error is unknown. They all become `now`.
    pub fn for_unknown_error(now: Timestamp) -> Self {
        Self { from: Timestamp(u64::MAX), to: now, steady_since: Timestamp(u64::MAX) }
    }

    /// Corrects a time at which something is due.
    pub fn due_time(self, time: Timestamp) -> Timestamp {
        Timestamp(time.max(self.steady_since).0.saturating_sub(self.from.0.saturating_sub(self.to.0)))
    }

    /// Corrects the time at which something has happened, if that is after `now`.
    pub fn date(self, time: Timestamp, now: Timestamp) -> Timestamp {
        if time > now { self.due_time(time).min(self.to) } else { time }
    }
}

/// The progress of the sweep of an account that may have dates in the future.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Redating {
    pub correction: DateCorrection,
    pub step: RedatingStep,
    /// The key of the first row that the step has yet to examine.
    pub next_key: Vec<u8>,
    /// The key of the last undo record from before the correction that the sweep has passed.
    pub last_record_key: Vec<u8>,
    /// Whether this pass has found an object in the future. Another pass then follows, because a write may have moved
    /// such an object behind the sweep.
    pub needs_another_pass: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RedatingStep {
    Messages,
    /// The current objects of the account's first bucket that has at least this id.
    Objects(BucketId),
    Versions(BucketId),
    Uploads(BucketId),
    Parts(BucketId),
    UndoRecords,
}

impl Redating {
    pub fn new(correction: DateCorrection) -> Self {
        Self {
            correction,
            step: RedatingStep::Messages,
            next_key: Vec::new(),
            last_record_key: Vec::new(),
            needs_another_pass: false,
        }
    }
}

/// Whether the index's time has been set back since this trusted time.
pub fn was_set_back_since(view: &dyn StateReader, time: Timestamp) -> Result<bool, StoreError> {
    Ok(keys::meta::cell_state().get(view)?.is_some_and(|state| state.dates.set_back_to >= time))
}

/// Whether the account may still have dates in the future.
pub fn is_redating(view: &dyn StateReader, account: AccountId) -> Result<bool, StoreError> {
    Ok(keys::undo::redating(account).get(view)?.is_some())
}

/// Only the cell that serves an account changes it, and a running rewind needs its undo log to stay as it is.
pub(crate) fn can_redate(view: &dyn StateReader, account: AccountId) -> Result<bool, StoreError> {
    Ok(!move_state::is_fenced_or_copy(view, account)?
        && keys::undo::running_rewind_marker(account).get(view)?.is_none())
}

/// Finds the next command that corrects dates. Accounts take turns.
#[derive(Debug, Default)]
pub struct DateCommandSearch {
    last_account: Option<AccountId>,
}

impl DateCommandSearch {
    /// `now` is the true time, if it is known.
    pub fn next_command(
        &mut self,
        view: &dyn StateReader,
        now: Option<Timestamp>,
    ) -> Result<Option<DateCommand>, StoreError> {
        let cell_state = keys::meta::cell_state().get(view)?.unwrap_or_default();
        if let Some(to) = now.filter(|now| is_far_ahead(cell_state.last_applied_at, *now)) {
            return Ok(Some(DateCommand::SetTimeBack { to }));
        }

        let continues_round = self.last_account.is_some();
        let mut account = self.next_account(view)?;
        if account.is_none() && continues_round && self.last_account.is_none() {
            account = self.next_account(view)?;
        }
        if let Some(account) = account {
            return Ok(Some(DateCommand::RedateAccount { account }));
        }

        Ok(cell_state.dates.may_have_future_blobs.then_some(DateCommand::RedateBlobs))
    }

    fn next_account(&mut self, view: &dyn StateReader) -> Result<Option<AccountId>, StoreError> {
        let prefix = keys::undo::REDATING_PREFIX;
        let key_after = |account| [keys::undo::redating(account).key, vec![0]].concat();
        let mut cursor = view.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY);
        cursor.seek(&self.last_account.map_or(prefix.to_vec(), key_after))?;

        for _ in 0..REDATED_ACCOUNTS_PER_SEARCH {
            self.last_account =
                entry_with_prefix(&*cursor, &prefix).map(|(rest, _)| keys::undo::parse_account(rest)).transpose()?;
            let Some(account) = self.last_account else { break };
            if can_redate(view, account)? {
                return Ok(Some(account));
            }
            cursor.advance()?;
        }
        Ok(None)
    }
}
