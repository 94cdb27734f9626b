//! `/admin/v1/accounts/{account}/undo-log` and `/restores`: reports how far back an account can be rewound, and rewinds
//! it.

use super::{AdminState, error::AdminError};
use bulkhead_cell_index::{
    command::Command,
    keys, move_state,
    rewind::{
        self, PlannedRewindPage, Rewind, RewindCommand, RewindItemCounts, RewindPageAction, RewindPosition, RewindScope,
    },
    undo::{self, UndoCommand, bucket_history},
    view::IndexView,
};
use bulkhead_model::{
    AccountId, Timestamp,
    api::cell::{
        BeginRewind, CancelRewind, PlannedChange, RewindCounts, RewindEffect, RewindPlan, RewindPlanRequest,
        RewindStatus, RewindTarget, SetUndoDays, UNDO_DAYS_MAX, UndoLogStatus,
    },
    names::KEY_BYTES_MAX,
};
use bulkhead_transfer::AccountPresence;

/// Returns a view of the index. Fails unless the cell serves the account.
pub(super) async fn view_of_account(admin: &AdminState, account: AccountId) -> Result<IndexView, AdminError> {
    let view = admin.index.linearizable_view(admin.deadline()).await?;
    view.account_epoch(account)?.ok_or(AdminError::NoSuchAccount)?;
    Ok(view)
}

pub(super) async fn get_undo_log(admin: AdminState, account: AccountId) -> Result<UndoLogStatus, AdminError> {
    let view = admin.index.linearizable_view(admin.deadline()).await?;

    // Also accept a fenced account, because a move may fence it briefly while a client polls this endpoint for the
    // progress of a rewind.
    if !matches!(
        move_state::load(view.reader(), account)?.presence,
        AccountPresence::Serving { .. } | AccountPresence::Fenced { .. }
    ) {
        return Err(AdminError::NoSuchAccount);
    }

    let reader = view.reader();
    let now = admin.env.clock.wall_time();
    let window = undo::window(reader, account)?;
    let log = keys::undo::log(account).get(reader)?.unwrap_or_default();
    Ok(UndoLogStatus {
        days: window.map_or(0, |window| window.days),
        is_default: keys::accounts::undo_days(account).get(reader)?.is_none(),
        earliest: undo::retention_window(reader, account)?.map(|window| window.earliest_time(now)),
        shortened_at: log.shortened_at,
        is_shortened: undo::reach::of_account(reader, account, now)?.is_some_and(|reach| reach.is_shortened),
        bytes: log.size.bytes,
        records: log.size.records,
        rewind: keys::undo::latest_rewind(account).get(reader)?.map(to_rewind_status),
        buckets: super::bucket_history::statuses(reader, account, now)?,
    })
}

fn to_rewind_status(rewind: Rewind) -> RewindStatus {
    let Rewind {
        id,
        scope: RewindScope { target_time, bucket, prefix },
        started_at,
        ended_at,
        counts,
        failures,
        is_cancelled,
        ..
    } = rewind;

    let RewindItemCounts {
        compared,
        restored,
        deleted,
        restored_buckets: buckets,
        restored_identities: identities,
        failed,
    } = counts;
    let counts = RewindCounts { compared, restored, deleted, buckets, identities, failed };
    RewindStatus {
        id,
        target: RewindTarget { at: target_time, bucket, prefix },
        started_at,
        finished_at: ended_at,
        counts,
        failures,
        cancelled: is_cancelled,
    }
}

pub(super) async fn set_retention_days(
    admin: AdminState,
    account: AccountId,
    SetUndoDays { days }: SetUndoDays,
) -> Result<UndoLogStatus, AdminError> {
    if let Some(days) = days.filter(|days| *days > UNDO_DAYS_MAX) {
        return Err(AdminError::InvalidRequest(format!(
            "undo log retention must be 0 to {UNDO_DAYS_MAX} days, not {days}"
        )));
    }
    view_of_account(&admin, account).await?;
    admin.execute(Command::Undo(UndoCommand::SetDays { account, days })).await?;
    get_undo_log(admin, account).await
}

/// Validates the time, bucket and prefix of a rewind. An error describes the allowed values.
fn validate_target(
    view: &IndexView,
    account: AccountId,
    target: RewindTarget,
    now: Timestamp,
) -> Result<RewindScope, AdminError> {
    let RewindTarget { at: target_time, bucket, prefix } = target;
    let invalid = |reason: String| Err(AdminError::InvalidRequest(reason));
    if let Some(reason) = undo::past_read_rejection_reason(view.reader(), account, target_time, now)? {
        return invalid(reason);
    }
    if prefix.as_ref().is_some_and(|prefix| bucket.is_none() || prefix.len() > KEY_BYTES_MAX) {
        return invalid(format!("a prefix requires a bucket and must not exceed {KEY_BYTES_MAX} bytes"));
    }

    if let Some(name) = &bucket
        && (name.is_empty()
            || rewind::past_and_current_bucket(view.reader(), account, name, target_time)? == [None, None])
    {
        return Err(AdminError::NoSuchResource(format!(
            "account {account} has no bucket {name:?}, either now or at the requested time"
        )));
    }

    Ok(RewindScope { target_time, bucket, prefix })
}

pub(super) async fn start(
    admin: AdminState,
    account: AccountId,
    BeginRewind { target, id }: BeginRewind,
) -> Result<UndoLogStatus, AdminError> {
    let view = view_of_account(&admin, account).await?;
    let scope = validate_target(&view, account, target, admin.env.clock.wall_time())?;
    drop(view);

    let day_length_ms = admin.node_context.day_length.day_length().millis();
    let managed_key_id = admin.node_context.managed_key_id(account).await?;
    let command = Command::Rewind(RewindCommand::Begin { account, id, scope, day_length_ms, managed_key_id });

    admin.execute(command).await?;
    get_undo_log(admin, account).await
}

/// Cancels a rewind. A rewind that has already finished is left unchanged, as the response shows.
pub(super) async fn cancel(
    admin: AdminState,
    account: AccountId,
    CancelRewind { id }: CancelRewind,
) -> Result<RewindStatus, AdminError> {
    view_of_account(&admin, account).await?;
    admin.execute(Command::Rewind(RewindCommand::Cancel { account, id })).await?;
    let last_rewind =
        admin.run_linearizable_read(move |view| keys::undo::latest_rewind(account).get(view.reader())).await?;
    let not_found = || AdminError::NoSuchResource(format!("{id} is not the most recent rewind of account {account}"));
    Ok(to_rewind_status(last_rewind.filter(|last_rewind| last_rewind.id == id).ok_or_else(not_found)?))
}

pub(super) async fn preview_rewind(
    admin: AdminState,
    account: AccountId,
    RewindPlanRequest { target, from }: RewindPlanRequest,
) -> Result<RewindPlan, AdminError> {
    let view = view_of_account(&admin, account).await?;
    let scope = validate_target(&view, account, target, admin.env.clock.wall_time())?;
    let without_history =
        if from.is_none() { bucket_history::gaps_in_scope(view.reader(), account, &scope)? } else { Vec::new() };
    let from = from.map_or_else(|| Ok(scope.start_position()), |from| serde_json::from_str(&from));
    let from =
        from.map_err(|_| AdminError::InvalidRequest("`from` must be the `next` value of a previous page".into()))?;
    let read_plan = move |view: &IndexView| {
        let planned_page = rewind::plan_page(view.reader(), account, &scope, &from)?;
        let RewindPageAction::Bucket { name, .. } = &planned_page.page.action else {
            return Ok((planned_page, Vec::new()));
        };
        let reactivated_rules =
            rewind::rule_changes(view.reader(), account, name, scope.target_time)?.reactivated_rule_ids;
        let reactivated_rules: Vec<_> = reactivated_rules.into_iter().map(|id| format!("{name}/{id}")).collect();
        Ok((planned_page, reactivated_rules))
    };

    let (PlannedRewindPage { page, effects }, reactivated_rules) = admin.run_linearizable_read(read_plan).await?;
    let items: Vec<_> = match page.action {
        RewindPageAction::Identities(items) => {
            items.into_iter().map(|(kind, name)| (rewind::identity_kind_name(kind), name)).collect()
        }
        RewindPageAction::Bucket { name, .. } => vec![("bucket", name)],
        RewindPageAction::Objects { bucket, keys } => {
            keys.into_iter().map(|key| ("object", format!("{bucket}/{key}"))).collect()
        }
        RewindPageAction::RecordFailure(_) | RewindPageAction::Nothing => Vec::new(),
    };

    let changes =
        items.into_iter().zip(effects).map(|((kind, name), effect)| PlannedChange { effect, kind: kind.into(), name });
    let to_rule_change =
        |name| PlannedChange { effect: RewindEffect::Recreate, kind: "paused lifecycle rule".into(), name };
    let changes = changes.chain(reactivated_rules.into_iter().map(to_rule_change));
    let next =
        (page.next_position != RewindPosition::Done).then(|| serde_json::to_string(&page.next_position)).transpose();

    Ok(RewindPlan {
        changes: changes.collect(),
        compared: page.compared_count,
        next: next.map_err(|_| AdminError::UnexpectedOutcome)?,
        without_history,
    })
}
