//! Sets the index's time back, and keeps track of dates in the future. See [`crate::dates`].

mod account;
mod sweep;

use super::{ApplyResult, coding, moves, transaction::Transaction};
use crate::{
    bookkeeping::{BlobState, CellState},
    command::CommandResponse,
    dates::{DateCommand, DateCorrection, Redating},
    format::{self, V16},
    keys,
    record::Segment,
    version::VersionId,
};
use bulkhead_cell_limits::REDATED_ROWS_PER_COMMAND;
use bulkhead_model::{AccountId, Timestamp, clock::is_far_ahead};
use bulkhead_raft_store::StoreError;

pub(super) fn run(transaction: &mut Transaction<'_>, command: DateCommand) -> ApplyResult {
    match command {
        DateCommand::SetTimeBack { to } => set_time_back(transaction, to)?,
        DateCommand::RedateAccount { account } => sweep::take_step(transaction, account)?,
        DateCommand::RedateBlobs => {
            let has_changed = redate_garbage(transaction)? || coding::redate_queues(transaction)?;
            transaction.cell_state.dates.may_have_future_blobs = has_changed;
        }
    }
    Ok(CommandResponse::Ok)
}

/// Advances the index's time to that of a command, unless it is later already.
pub(super) fn advance_time(cell_state: &mut CellState, cell_format: u8, proposed_at: Timestamp) {
    let previous_time = cell_state.last_applied_at;
    if cell_format >= V16 && previous_time != Timestamp::default() && is_far_ahead(proposed_at, previous_time) {
        cell_state.dates.steady_since = proposed_at;
        cell_state.dates.time_before_first_jump.get_or_insert(previous_time);
    }
    cell_state.last_applied_at = previous_time.max(proposed_at);
}

fn set_time_back(transaction: &mut Transaction<'_>, to: Timestamp) -> Result<(), StoreError> {
    let from = transaction.time();
    if !is_far_ahead(from, to) {
        return Ok(());
    }

    let state = &mut transaction.cell_state;
    let steady_since = Some(state.dates.steady_since).filter(|since| *since != Timestamp::default()).unwrap_or(from);
    let correction = DateCorrection { from, to, steady_since };

    // Later changes must come after all corrected dates.
    state.last_applied_at = Timestamp(to.0 + 1);
    state.dates.steady_since = to;
    state.dates.set_back_to = to;
    state.dates.time_before_first_jump.get_or_insert(from);
    state.dates.may_have_future_blobs = true;
    state.dates.latest_version_time = state.dates.latest_version_time.max(from);
    state.metering_started_at = correction.date(state.metering_started_at, to);
    state.undo_logs.enabled_at = correction.date(state.undo_logs.enabled_at, to);

    let pass = transaction.get(&keys::meta::lifecycle_pass())?;
    if pass.is_some_and(|pass| pass.started_at.max(pass.reported_at) > to) {
        transaction.delete(keys::meta::lifecycle_pass());
    }

    let mut cursor = transaction.cursor(keys::accounts::FAMILY);
    cursor.seek(&keys::accounts::record_seek_key(0))?;
    while let Some((account, _)) = keys::accounts::record_at(&*cursor)? {
        transaction.put(keys::undo::redating(account), &Redating::new(correction));
        // A copy of an undo log starts again, because its position in the source's log may be in the future.
        if transaction.get(&keys::undo::log_position(account))?.is_some() {
            transaction.delete(keys::undo::log_position(account));
        }
        cursor.advance()?;
    }
    Ok(())
}

/// Returns whether it has found garbage in the future.
fn redate_garbage(transaction: &mut Transaction<'_>) -> Result<bool, StoreError> {
    let now = transaction.time();
    let mut cursor = transaction.cursor(keys::garbage::FAMILY);
    cursor.seek(&keys::garbage::first_key_after(now))?;
    let has_future_garbage = cursor.entry().is_some();

    for _ in 0..REDATED_ROWS_PER_COMMAND {
        let Some((key, value)) = cursor.entry() else { break };
        let (released_at, blob) = keys::garbage::parse_key(key)?;
        transaction.delete(keys::garbage::row(released_at, blob));
        transaction.put(keys::garbage::row(now, blob), &format::decode::<Segment>(value)?);
        transaction.put(keys::blobs::row(blob), &BlobState::Released { at: now });
        cursor.advance()?;
    }
    Ok(has_future_garbage)
}

/// Whether a time from another cell or from a backup is so far ahead that this cell does not wait for it.
pub(super) fn is_from_wrong_clock(transaction: &Transaction<'_>, time: Timestamp) -> bool {
    transaction.cell_format >= V16 && is_far_ahead(time, transaction.time())
}

/// Records the id of a version that was written elsewhere, so that later versions of its key get greater ids.
pub(super) fn track_version_id(transaction: &mut Transaction<'_>, id: VersionId) {
    if transaction.cell_format >= V16 && id.written_at() > transaction.time() {
        let dates = &mut transaction.cell_state.dates;
        dates.latest_version_time = dates.latest_version_time.max(id.written_at());
    }
}

/// Marks an account for a sweep if a date that it has received from elsewhere is in the future.
pub(super) fn track_date(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    date: Timestamp,
) -> Result<(), StoreError> {
    if transaction.cell_format < V16 || date <= transaction.time() {
        return Ok(());
    }

    let correction = DateCorrection::for_unknown_error(transaction.time());
    let is_served = !moves::is_fenced_or_copy(transaction, account)?;
    let redating = match transaction.get(&keys::undo::redating(account))?.filter(|_| is_served) {
        None => Redating::new(correction),
        Some(running) if running.correction.from == correction.from => {
            Redating { correction, needs_another_pass: true, ..running }
        }
        Some(running) => Redating { needs_another_pass: true, ..running },
    };
    transaction.put(keys::undo::redating(account), &redating);
    Ok(())
}
