//! Makes requests idempotent: the outcome of a request is recorded for a while and returned if the request is retried.
//!
//! Age is measured in ticks of a replicated counter that advances at most once a minute. It is not measured by the
//! clock, because one node whose clock jumps an hour ahead would otherwise expire every outcome.

use super::{ApplyResult, transaction::Transaction};
use crate::{
    bookkeeping::RecordedOutcome,
    command::{Command, Outcome, Rejection},
    format::V14,
    keys::{self, entry_with_prefix},
};
use bulkhead_cell_limits::{
    LEGACY_OUTCOMES_MAX, OUTCOME_RETENTION_TICKS, OUTCOMES_EXPIRED_PER_COMMAND, OUTCOMES_EXPIRED_PER_TICK,
};
use bulkhead_model::RequestId;
use bulkhead_raft_store::{StateReader, StoreError};

/// Returns the recorded outcome of the request, if it was applied before.
pub(super) fn recorded_outcome(
    view: &dyn StateReader,
    request_id: Option<RequestId>,
) -> Result<Option<Outcome>, StoreError> {
    let Some(request_id) = request_id else { return Ok(None) };
    Ok(keys::mixed_records::outcome_by_request(request_id).get(view)?.map(|record| record.outcome))
}

/// Rejects a request if the table of recorded outcomes is full.
pub(super) fn check_capacity(transaction: &Transaction<'_>, request_id: Option<&RequestId>) -> ApplyResult<()> {
    // Before data format 14, use the fixed limit that older builds use, because all Raft replicas must make the same
    // decision.
    let max =
        if transaction.cell_format >= V14 { transaction.capacity.recorded_outcomes_max() } else { LEGACY_OUTCOMES_MAX };
    if request_id.is_some() && transaction.cell_state.recorded_outcome_count >= max {
        return Err(Rejection::TooManyRecentRequests { max }.into());
    }
    Ok(())
}

/// Records the outcome of a request, unless it is a temporary rejection, after which a retry may succeed.
pub(super) fn record(transaction: &mut Transaction<'_>, request_id: Option<RequestId>, outcome: &Outcome) {
    let Some(request_id) = request_id else { return };
    if outcome.as_ref().is_err_and(|rejection| !rejection.is_final()) {
        return;
    }
    let applied_tick = transaction.cell_state.tick_count;
    transaction.put(
        keys::mixed_records::outcome_by_request(request_id),
        &RecordedOutcome { applied_tick, outcome: outcome.clone() },
    );
    transaction.put(keys::mixed_records::outcome_by_age(applied_tick, request_id), &());
    transaction.cell_state.recorded_outcome_count += 1;
}

/// Returns the maximum number of outcomes that a command expires.
pub(super) fn expiry_batch_size(command: &Command) -> usize {
    if matches!(command, Command::Tick { .. }) { OUTCOMES_EXPIRED_PER_TICK } else { OUTCOMES_EXPIRED_PER_COMMAND }
}

/// Deletes up to `max_count` expired outcomes, oldest first.
pub(super) fn expire(transaction: &mut Transaction<'_>, max_count: usize) -> Result<(), StoreError> {
    let current_tick = transaction.cell_state.tick_count;
    if current_tick < transaction.cell_state.next_outcome_expiry_tick {
        return Ok(());
    }

    let mut cursor = transaction.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY);
    match transaction.cell_state.last_expired_outcome {
        Some((applied_tick, request_id)) => {
            cursor.seek(&keys::mixed_records::outcome_by_age(applied_tick, request_id).key)?
        }
        None => cursor.seek(&keys::mixed_records::OUTCOME_AGE_PREFIX)?,
    }

    for _ in 0..max_count {
        let Some((key_suffix, _)) = entry_with_prefix(&*cursor, &keys::mixed_records::OUTCOME_AGE_PREFIX) else {
            transaction.cell_state.next_outcome_expiry_tick = expiry_tick(current_tick);
            return Ok(());
        };

        let (applied_tick, request_id) = keys::mixed_records::parse_outcome_by_age_key(key_suffix)?;
        if expiry_tick(applied_tick) > current_tick {
            transaction.cell_state.next_outcome_expiry_tick = expiry_tick(applied_tick);
            return Ok(());
        }

        transaction.delete(keys::mixed_records::outcome_by_request(request_id));
        transaction.delete(keys::mixed_records::outcome_by_age(applied_tick, request_id));
        transaction.cell_state.last_expired_outcome = Some((applied_tick, request_id));
        transaction.cell_state.recorded_outcome_count = transaction.cell_state.recorded_outcome_count.saturating_sub(1);
        cursor.advance()?;
    }

    Ok(())
}

/// Returns the tick at which an outcome recorded in `applied_tick` expires. One extra tick is added, because the
/// outcome may have been recorded just before the next tick.
fn expiry_tick(applied_tick: u64) -> u64 {
    applied_tick.saturating_add(1 + OUTCOME_RETENTION_TICKS)
}
