//! Idempotency: the outcome of a request is recorded for a while and returned when the request is repeated.
//!
//! Age is counted in ticks, not by the clock: one node whose clock jumps an hour ahead would expire every outcome.

use super::{Decision, draft::Draft};
use crate::{
    bookkeeping::RecordedOutcome,
    command::{Command, Outcome, Refusal},
    format::V14,
    keys::{self, within},
};
use bulkhead_cell_limits::{REPLAY_TICKS, REPLAYS_EXPIRED_PER_COMMAND, REPLAYS_EXPIRED_PER_TICK, REPLAYS_MAX};
use bulkhead_model::RequestId;
use bulkhead_replica::{Reader, StoreError};

/// The recorded outcome of this request.
pub(super) fn recorded(view: &dyn Reader, request: Option<RequestId>) -> Result<Option<Outcome>, StoreError> {
    let Some(request) = request else { return Ok(None) };
    Ok(keys::replays::by_request(request).get(view)?.map(|replay| replay.outcome))
}

/// Refuses a request when there is no room to record its outcome.
pub(super) fn check_room(draft: &Draft<'_>, request: Option<&RequestId>) -> Decision<()> {
    // Builds from before format 14 refuse at the fixed limit, and all replicas must decide alike.
    let max = if draft.cell_format >= V14 { draft.capacity.outcomes_max() } else { REPLAYS_MAX };
    if request.is_some() && draft.cell.replays >= max {
        return Err(Refusal::TooManyRecent { max }.into());
    }
    Ok(())
}

/// Records the outcome of a request, unless it is a refusal that another attempt may avoid.
pub(super) fn record(draft: &mut Draft<'_>, request: Option<RequestId>, outcome: &Outcome) {
    let Some(request) = request else { return };
    if outcome.as_ref().is_err_and(|refusal| !refusal.is_final()) {
        return;
    }
    let applied = draft.cell.ticks;
    draft.put(keys::replays::by_request(request), &RecordedOutcome { applied, outcome: outcome.clone() });
    draft.put(keys::replays::by_age(applied, request), &());
    draft.cell.replays += 1;
}

/// How many outcomes a command expires at most.
pub(super) fn expired_at_most(command: &Command) -> usize {
    if matches!(command, Command::Tick { .. }) { REPLAYS_EXPIRED_PER_TICK } else { REPLAYS_EXPIRED_PER_COMMAND }
}

/// Deletes expired outcomes, oldest first, at most `most`.
pub(super) fn expire(draft: &mut Draft<'_>, most: usize) -> Result<(), StoreError> {
    let now = draft.cell.ticks;
    if now < draft.cell.expire_at {
        return Ok(());
    }
    let mut cursor = draft.cursor(keys::replays::FAMILY);
    match draft.cell.expired_to {
        Some((applied, request)) => cursor.seek(&keys::replays::by_age(applied, request).key)?,
        None => cursor.seek(&keys::replays::AGES)?,
    }
    for _ in 0..most {
        let Some((rest, _)) = within(&*cursor, &keys::replays::AGES) else {
            draft.cell.expire_at = expiry(now);
            return Ok(());
        };
        let (applied, request) = keys::replays::age(rest)?;
        if expiry(applied) > now {
            draft.cell.expire_at = expiry(applied);
            return Ok(());
        }
        draft.delete(keys::replays::by_request(request));
        draft.delete(keys::replays::by_age(applied, request));
        draft.cell.expired_to = Some((applied, request));
        draft.cell.replays = draft.cell.replays.saturating_sub(1);
        cursor.advance()?;
    }
    Ok(())
}

/// The tick in which an outcome recorded in tick `applied` expires. The first tick after it may follow at once, so it does not count.
fn expiry(applied: u64) -> u64 {
    applied.saturating_add(1 + REPLAY_TICKS)
}
