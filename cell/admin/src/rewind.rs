//! `/admin/v1/accounts/{account}/undo-log` and `/rewinds`: how far an account can go back, and taking it back.

use super::{Admin, accounts::id, error::AdminError};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_cell_index::{
    command::Command,
    format::{FORMAT_OF_UNDO, V14},
    keys, residence,
    rewind::{self, Counts, Planned, Position, Rewind, RewindCommand, Target, Work},
    undo::{self, UndoCommand},
    view::IndexView,
};
use bulkhead_model::{
    AccountId, Timestamp,
    api::cell::{
        AskRewindPlan, BeginRewind, CancelRewind, Effect, PlannedChange, RewindCounts, RewindPlan, RewindStatus,
        RewindTarget, SetUndoDays, UNDO_DAYS_MAX, UndoLog,
    },
    names::KEY_BYTES_MAX,
};
use bulkhead_moves::Presence;

/// A view of an account that the cell serves.
pub(super) async fn served(admin: &Admin, account: &str) -> Result<(AccountId, IndexView), AdminError> {
    admin.needs_format(FORMAT_OF_UNDO)?;
    let account = id(account)?;
    let view = admin.index.read(admin.deadline()).await?;
    view.epoch(account)?.ok_or(AdminError::NotFound)?;
    Ok((account, view))
}

pub(super) async fn show(State(admin): State<Admin>, Path(account): Path<String>) -> Result<Json<UndoLog>, AdminError> {
    admin.needs_format(FORMAT_OF_UNDO)?;
    let account = id(&account)?;
    let view = admin.index.read(admin.deadline()).await?;
    // A move may fence the account for a moment while a command waits for its rewind.
    if !matches!(residence::of(view.reader(), account)?.presence, Presence::Serving { .. } | Presence::Fenced { .. }) {
        return Err(AdminError::NotFound);
    }
    let reader = view.reader();
    let now = admin.env.clock.wall();
    let window = undo::window(reader, account)?;
    let log = keys::undo::log(account).get(reader)?.unwrap_or_default();
    Ok(Json(UndoLog {
        days: window.map_or(0, |window| window.days),
        is_default: keys::accounts::undo_days(account).get(reader)?.is_none(),
        earliest: undo::kept_window(reader, account)?.map(|window| window.earliest(now)),
        shortened_at: log.shortened,
        bytes: log.size.bytes,
        records: log.size.records,
        rewind: keys::undo::rewind(account).get(reader)?.map(status),
    }))
}

fn status(rewind: Rewind) -> RewindStatus {
    let Rewind { id, target: Target { at, bucket, prefix }, began, ended, counts, failures, is_cancelled, .. } = rewind;
    let Counts { compared, restored, deleted, buckets, identities, failed } = counts;
    let counts = RewindCounts { compared, restored, deleted, buckets, identities, failed };
    RewindStatus {
        id,
        target: RewindTarget { at, bucket, prefix },
        began,
        ended,
        counts,
        failures,
        cancelled: is_cancelled,
    }
}

pub(super) async fn set_days(
    State(admin): State<Admin>,
    Path(given): Path<String>,
    Json(SetUndoDays { days }): Json<SetUndoDays>,
) -> Result<Json<UndoLog>, AdminError> {
    if let Some(days) = days.filter(|days| *days > UNDO_DAYS_MAX) {
        return Err(AdminError::Invalid(format!("undo log retention must be 0 to {UNDO_DAYS_MAX} days, not {days}")));
    }
    let (account, _) = served(&admin, &given).await?;
    admin.execute(Command::Undo(UndoCommand::SetDays { account, days })).await?;
    show(State(admin), Path(given)).await
}

/// Checks a target, and says what is allowed.
fn checked(view: &IndexView, account: AccountId, target: RewindTarget, now: Timestamp) -> Result<Target, AdminError> {
    let RewindTarget { at, bucket, prefix } = target;
    let invalid = |why: String| Err(AdminError::Invalid(why));
    if let Some(why) = undo::refuses(view.reader(), account, at, now)? {
        return invalid(why);
    }
    if prefix.as_ref().is_some_and(|prefix| bucket.is_none() || prefix.len() > KEY_BYTES_MAX) {
        return invalid(format!("a prefix requires a bucket and must not exceed {KEY_BYTES_MAX} bytes"));
    }
    if let Some(name) = &bucket
        && (name.is_empty() || rewind::bucket(view.reader(), account, name, at)? == [None, None])
    {
        return Err(AdminError::Missing(format!(
            "account {account} has no bucket {name:?}, either now or at the requested time"
        )));
    }
    Ok(Target { at, bucket, prefix })
}

pub(super) async fn begin(
    State(admin): State<Admin>,
    Path(given): Path<String>,
    Json(BeginRewind { target, id }): Json<BeginRewind>,
) -> Result<Json<UndoLog>, AdminError> {
    let (account, view) = served(&admin, &given).await?;
    let target = checked(&view, account, target, admin.env.clock.wall())?;
    drop(view);
    let command = if admin.index.replica().version() >= V14 {
        let day_ms = admin.calls.days.day().millis();
        let managed_key = admin.calls.managed_key_id(account).await?;
        Command::Rewind(RewindCommand::Begin { account, id, target, day_ms, managed_key })
    } else {
        Command::Undo(UndoCommand::BeginRewind { account, id, target })
    };
    admin.execute(command).await?;
    show(State(admin), Path(given)).await
}

/// Stops a rewind. One that has already ended stays as it is, which the answer shows.
pub(super) async fn cancel(
    State(admin): State<Admin>,
    Path(given): Path<String>,
    Json(CancelRewind { id }): Json<CancelRewind>,
) -> Result<Json<RewindStatus>, AdminError> {
    let (account, _) = served(&admin, &given).await?;
    admin.needs_format(V14)?;
    admin.execute(Command::Rewind(RewindCommand::Cancel { account, id })).await?;
    let last = admin.query(move |view| keys::undo::rewind(account).get(view.reader())).await?;
    let missing = || AdminError::Missing(format!("{id} is not the most recent rewind of account {account}"));
    Ok(Json(status(last.filter(|last| last.id == id).ok_or_else(missing)?)))
}

pub(super) async fn plan(
    State(admin): State<Admin>,
    Path(account): Path<String>,
    Json(AskRewindPlan { target, from }): Json<AskRewindPlan>,
) -> Result<Json<RewindPlan>, AdminError> {
    let (account, view) = served(&admin, &account).await?;
    let target = checked(&view, account, target, admin.env.clock.wall())?;
    let from = from.map_or_else(|| Ok(target.start()), |from| serde_json::from_str(&from));
    let from = from.map_err(|_| AdminError::Invalid("`from` must be the `next` value of a previous page".into()))?;
    let read = move |view: &IndexView| {
        let planned = rewind::plan(view.reader(), account, &target, &from)?;
        let Work::Bucket { name, .. } = &planned.page.work else { return Ok((planned, Vec::new())) };
        let revived = rewind::rule_changes(view.reader(), account, name, target.at)?.revived;
        let revived: Vec<_> = revived.into_iter().map(|id| format!("{name}/{id}")).collect();
        Ok((planned, revived))
    };
    let (Planned { page, effects }, revived) = admin.query(read).await?;
    let items: Vec<_> = match page.work {
        Work::Identities(items) => items.into_iter().map(|(kind, name)| (rewind::kind_name(kind), name)).collect(),
        Work::Bucket { name, .. } => vec![("bucket", name)],
        Work::Objects { bucket, keys } => keys.into_iter().map(|key| ("object", format!("{bucket}/{key}"))).collect(),
        Work::Fail(_) | Work::Nothing => Vec::new(),
    };
    let changes =
        items.into_iter().zip(effects).map(|((kind, name), effect)| PlannedChange { effect, kind: kind.into(), name });
    let rule = |name| PlannedChange { effect: Effect::BringBack, kind: "paused lifecycle rule".into(), name };
    let changes = changes.chain(revived.into_iter().map(rule));
    let next = (page.next != Position::Done).then(|| serde_json::to_string(&page.next)).transpose();
    Ok(Json(RewindPlan {
        changes: changes.collect(),
        compared: page.compared,
        next: next.map_err(|_| AdminError::Unexpected)?,
    }))
}
