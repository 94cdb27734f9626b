//! `/admin/v1/accounts/{account}/undo-log/bucket` and `/erase`: removes the objects of a bucket from the undo log.

use super::{
    AdminState,
    error::AdminError,
    rewind::{get_undo_log, view_of_account},
};
use bulkhead_cell_index::{
    command::Command,
    keys, rewind,
    undo::{
        self,
        bucket_history::{self, BucketHistory, BucketHistoryCommand, Erasure},
    },
};
use bulkhead_cell_limits::undo::ERASURES_PER_BUCKET_MAX;
use bulkhead_model::{
    AccountId, Timestamp,
    api::cell::{BucketHistoryStatus, EraseHistory, SetBucketUndoDays, UndoLogStatus},
    names::KEY_BYTES_MAX,
};
use bulkhead_raft_store::{StateReader, StoreError};

pub(super) async fn set_days(
    admin: AdminState,
    account: AccountId,
    SetBucketUndoDays { bucket, days }: SetBucketUndoDays,
) -> Result<UndoLogStatus, AdminError> {
    let view = view_of_account(&admin, account).await?;
    crate::upgrade::require_bucket_history(&admin)?;
    load_history(view.reader(), account, &bucket)?;

    let account_days = undo::window(view.reader(), account)?.map_or(0, |window| window.days);
    if let Some(days) = days.filter(|days| *days > account_days) {
        return Err(AdminError::InvalidRequest(format!(
            "a bucket cannot keep its history for {days} days, because its account keeps {account_days}; raise the \
             account's retention period first"
        )));
    }
    drop(view);

    let command = BucketHistoryCommand::SetDays(days);
    admin.execute(Command::Undo(command.for_bucket(account, bucket))).await?;
    get_undo_log(admin, account).await
}

pub(super) async fn erase(
    admin: AdminState,
    account: AccountId,
    EraseHistory { bucket, key, is_prefix }: EraseHistory,
) -> Result<UndoLogStatus, AdminError> {
    if key.len() > KEY_BYTES_MAX || key.is_empty() && !is_prefix {
        return Err(AdminError::InvalidRequest(format!("a key must have 1 to {KEY_BYTES_MAX} bytes")));
    }

    let view = view_of_account(&admin, account).await?;
    crate::upgrade::require_bucket_history(&admin)?;
    let history = load_history(view.reader(), account, &bucket)?;

    let log_start = log_start(view.reader(), account, admin.env.clock.wall_time())?;
    let erasure = Erasure { key, is_prefix, erased_at: Timestamp(u64::MAX) };
    let remaining = history.erasures.iter().filter(|other| other.erased_at > log_start && !erasure.includes(other));
    if remaining.count() >= ERASURES_PER_BUCKET_MAX {
        return Err(AdminError::InvalidRequest(format!(
            "bucket {bucket} already has {ERASURES_PER_BUCKET_MAX} erased keys and prefixes in the undo log; erase a \
             prefix that includes some of them, or wait until the oldest expire"
        )));
    }
    drop(view);

    let command = BucketHistoryCommand::Erase { key: erasure.key, is_prefix };
    admin.execute(Command::Undo(command.for_bucket(account, bucket))).await?;
    get_undo_log(admin, account).await
}

/// Loads the history of a bucket, which may have been deleted. Fails if nothing is known of a bucket with this name, so
/// that a mistyped name is not reported as erased.
fn load_history(view: &dyn StateReader, account: AccountId, bucket: &str) -> Result<BucketHistory, AdminError> {
    match keys::accounts::bucket_history(account, bucket).get(view)? {
        Some(history) => Ok(history),
        None if rewind::next_bucket(view, account, bucket)?.as_deref() == Some(bucket) => Ok(BucketHistory::default()),
        None => Err(AdminError::NoSuchResource(format!(
            "account {account} has no bucket {bucket:?}, either now or in its undo log"
        ))),
    }
}

fn log_start(view: &dyn StateReader, account: AccountId, now: Timestamp) -> Result<Timestamp, StoreError> {
    Ok(undo::retention_window(view, account)?.map_or(now, |window| window.earliest_time(now)))
}

/// Lists the buckets of which the undo log keeps less than of the account. The list has no object keys, because every
/// operator may read it.
pub(super) fn statuses(
    view: &dyn StateReader,
    account: AccountId,
    now: Timestamp,
) -> Result<Vec<BucketHistoryStatus>, StoreError> {
    let log_start = log_start(view, account, now)?;
    let mut statuses = Vec::new();
    for (bucket, history) in bucket_history::list(view, account)? {
        let erasures = history.erasures.iter().filter(|erasure| erasure.erased_at > log_start).count();
        let is_deleting = keys::undo::sweep_position(account, &bucket).get(view)?.is_some();
        if history.days.is_some() || erasures > 0 || is_deleting {
            statuses.push(BucketHistoryStatus { bucket, days: history.days, erasures, is_deleting });
        }
    }

    Ok(statuses)
}
