//! `/admin/v1/accounts/{account}/undo-log` and `/restores`: reports how far back an account can be rewound, and rewinds
//! it.

use super::{Admin, accounts::parse_id, error::AdminError};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_cell_index::{
    command::Command,
    format::{UNDO_MIN_FORMAT, V14},
    keys, move_state,
    rewind::{self, PageWork, PlannedPage, Rewind, RewindCommand, RewindItemCounts, RewindPosition, RewindScope},
    undo::{self, UndoCommand},
    view::IndexView,
};
use bulkhead_model::{
    AccountId, Timestamp,
    api::cell::{
        BeginRewind, CancelRewind, Effect, PlannedChange, RewindCounts, RewindPlan, RewindPlanRequest, RewindStatus,
        RewindTarget, SetUndoDays, UNDO_DAYS_MAX, UndoLog,
    },
    names::KEY_BYTES_MAX,
};
use bulkhead_transfer::Presence;

/// Parses the account id and returns a view of the index. Fails unless the cell has the account.
pub(super) async fn served_account_view(admin: &Admin, account: &str) -> Result<(AccountId, IndexView), AdminError> {
    admin.require_format(UNDO_MIN_FORMAT)?;
    let account = parse_id(account)?;
    let view = admin.index.read(admin.deadline()).await?;
    view.epoch(account)?.ok_or(AdminError::NotFound)?;
    Ok((account, view))
}

pub(super) async fn get_undo_log(
    State(admin): State<Admin>,
    Path(account): Path<String>,
) -> Result<Json<UndoLog>, AdminError> {
    admin.require_format(UNDO_MIN_FORMAT)?;
    let account = parse_id(&account)?;
    let view = admin.index.read(admin.deadline()).await?;

    // Also accept a fenced account, because a move may fence it briefly while a client polls this endpoint for the
    // progress of a rewind.
    if !matches!(move_state::load(view.reader(), account)?.presence, Presence::Serving { .. } | Presence::Fenced { .. })
    {
        return Err(AdminError::NotFound);
    }

    let reader = view.reader();
    let now = admin.env.clock.wall();
    let window = undo::window(reader, account)?;
    let log = keys::undo::log(account).get(reader)?.unwrap_or_default();
    Ok(Json(UndoLog {
        days: window.map_or(0, |window| window.days),
        is_default: keys::accounts::undo_days(account).get(reader)?.is_none(),
        earliest: undo::retention_window(reader, account)?.map(|window| window.earliest(now)),
        shortened_at: log.shortened_at,
        bytes: log.size.bytes,
        records: log.size.records,
        rewind: keys::undo::rewind(account).get(reader)?.map(to_rewind_status),
    }))
}

fn to_rewind_status(rewind: Rewind) -> RewindStatus {
    let Rewind {
        id,
        target: RewindScope { at: target_time, bucket, prefix },
        started_at,
        ended_at,
        counts,
        failures,
        is_cancelled,
        ..
    } = rewind;

    let RewindItemCounts { compared, restored, deleted, buckets, identities, failed } = counts;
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

pub(super) async fn set_days(
    State(admin): State<Admin>,
    Path(account_param): Path<String>,
    Json(SetUndoDays { days }): Json<SetUndoDays>,
) -> Result<Json<UndoLog>, AdminError> {
    if let Some(days) = days.filter(|days| *days > UNDO_DAYS_MAX) {
        return Err(AdminError::Invalid(format!("undo log retention must be 0 to {UNDO_DAYS_MAX} days, not {days}")));
    }
    let (account, _) = served_account_view(&admin, &account_param).await?;
    admin.execute(Command::Undo(UndoCommand::SetDays { account, days })).await?;
    get_undo_log(State(admin), Path(account_param)).await
}

/// Validates a rewind target. An error describes the allowed values.
fn validate_target(
    view: &IndexView,
    account: AccountId,
    target: RewindTarget,
    now: Timestamp,
) -> Result<RewindScope, AdminError> {
    let RewindTarget { at: target_time, bucket, prefix } = target;
    let invalid = |reason: String| Err(AdminError::Invalid(reason));
    if let Some(reason) = undo::rejection_reason(view.reader(), account, target_time, now)? {
        return invalid(reason);
    }
    if prefix.as_ref().is_some_and(|prefix| bucket.is_none() || prefix.len() > KEY_BYTES_MAX) {
        return invalid(format!("a prefix requires a bucket and must not exceed {KEY_BYTES_MAX} bytes"));
    }

    if let Some(name) = &bucket
        && (name.is_empty() || rewind::bucket_states(view.reader(), account, name, target_time)? == [None, None])
    {
        return Err(AdminError::Missing(format!(
            "account {account} has no bucket {name:?}, either now or at the requested time"
        )));
    }

    Ok(RewindScope { at: target_time, bucket, prefix })
}

pub(super) async fn start(
    State(admin): State<Admin>,
    Path(account_param): Path<String>,
    Json(BeginRewind { target, id }): Json<BeginRewind>,
) -> Result<Json<UndoLog>, AdminError> {
    let (account, view) = served_account_view(&admin, &account_param).await?;
    let target = validate_target(&view, account, target, admin.env.clock.wall())?;
    drop(view);

    let command = if admin.index.replica().version() >= V14 {
        let day_ms = admin.node_context.day_length.day().millis();
        let managed_key = admin.node_context.managed_key_id(account).await?;
        Command::Rewind(RewindCommand::Begin { account, id, target, day_ms, managed_key })
    } else {
        Command::Undo(UndoCommand::BeginRewind { account, id, target })
    };

    admin.execute(command).await?;
    get_undo_log(State(admin), Path(account_param)).await
}

/// Cancels a rewind. A rewind that has already finished is left unchanged, as the response shows.
pub(super) async fn cancel(
    State(admin): State<Admin>,
    Path(account_param): Path<String>,
    Json(CancelRewind { id }): Json<CancelRewind>,
) -> Result<Json<RewindStatus>, AdminError> {
    let (account, _) = served_account_view(&admin, &account_param).await?;
    admin.require_format(V14)?;
    admin.execute(Command::Rewind(RewindCommand::Cancel { account, id })).await?;
    let last_rewind = admin.query(move |view| keys::undo::rewind(account).get(view.reader())).await?;
    let not_found = || AdminError::Missing(format!("{id} is not the most recent rewind of account {account}"));
    Ok(Json(to_rewind_status(last_rewind.filter(|last_rewind| last_rewind.id == id).ok_or_else(not_found)?)))
}

pub(super) async fn plan(
    State(admin): State<Admin>,
    Path(account): Path<String>,
    Json(RewindPlanRequest { target, from }): Json<RewindPlanRequest>,
) -> Result<Json<RewindPlan>, AdminError> {
    let (account, view) = served_account_view(&admin, &account).await?;
    let target = validate_target(&view, account, target, admin.env.clock.wall())?;
    let from = from.map_or_else(|| Ok(target.start()), |from| serde_json::from_str(&from));
    let from = from.map_err(|_| AdminError::Invalid("`from` must be the `next` value of a previous page".into()))?;
    let read_plan = move |view: &IndexView| {
        let planned_page = rewind::plan(view.reader(), account, &target, &from)?;
        let PageWork::Bucket { name, .. } = &planned_page.page.work else { return Ok((planned_page, Vec::new())) };
        let reactivated_rules = rewind::rule_changes(view.reader(), account, name, target.at)?.reactivated_rules;
        let reactivated_rules: Vec<_> = reactivated_rules.into_iter().map(|id| format!("{name}/{id}")).collect();
        Ok((planned_page, reactivated_rules))
    };

    let (PlannedPage { page, effects }, reactivated_rules) = admin.query(read_plan).await?;
    let items: Vec<_> = match page.work {
        PageWork::Identities(items) => items.into_iter().map(|(kind, name)| (rewind::kind_name(kind), name)).collect(),
        PageWork::Bucket { name, .. } => vec![("bucket", name)],
        PageWork::Objects { bucket, keys } => {
            keys.into_iter().map(|key| ("object", format!("{bucket}/{key}"))).collect()
        }
        PageWork::Fail(_) | PageWork::Nothing => Vec::new(),
    };

    let changes =
        items.into_iter().zip(effects).map(|((kind, name), effect)| PlannedChange { effect, kind: kind.into(), name });
    let to_rule_change = |name| PlannedChange { effect: Effect::BringBack, kind: "paused lifecycle rule".into(), name };
    let changes = changes.chain(reactivated_rules.into_iter().map(to_rule_change));
    let next = (page.next != RewindPosition::Done).then(|| serde_json::to_string(&page.next)).transpose();

    Ok(Json(RewindPlan {
        changes: changes.collect(),
        compared: page.compared,
        next: next.map_err(|_| AdminError::Unexpected)?,
    }))
}
