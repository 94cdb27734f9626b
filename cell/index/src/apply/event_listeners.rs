//! Adds and removes event listeners, the clients that stream the events of a bucket or an account. Each listener has
//! an internal queue, and gets every event for as long as that queue exists.

use super::{ApplyResult, moves, queues, transaction::Transaction, usage};
use crate::{
    command::{CommandResponse, Rejection},
    keys::{self, accounts, row_types::AccountRowType},
    notification::{EventFilter, Listener, ListenerCommand, Listeners, listener_queue_name},
    queue::{Queue, QueueId, command::QueueRejection, read},
};
use bulkhead_cell_limits::notifications::{
    LISTENER_LEASE_DURATION, LISTENER_QUOTA_DIVISOR, LISTENERS_PER_ACCOUNT_MAX, LISTENERS_PER_CELL_MAX,
};
use bulkhead_model::AccountId;
use bulkhead_raft_store::StoreError;

pub(super) fn run(
    transaction: &mut Transaction<'_>,
    (account, bucket): (AccountId, &str),
    id: QueueId,
    command: ListenerCommand,
) -> ApplyResult {
    let Listeners(mut listeners) =
        transaction.get(&keys::queues::event_listeners(account, bucket))?.unwrap_or_default();
    let name = listener_queue_name(id);
    let now = transaction.time();
    match (command, listeners.iter().position(|listener| listener.id == id)) {
        (ListenerCommand::Open(bucket, filter), None) => {
            usage::load_bucket_state(transaction, bucket)?;
            listeners.push(open(transaction, account, id, filter)?);
        }
        (ListenerCommand::OpenForAccount(filter), None) => {
            transaction.get(&accounts::totals(account))?.ok_or(Rejection::NoSuchAccount)?;
            listeners.push(open(transaction, account, id, filter)?);
        }
        (ListenerCommand::Renew, Some(index)) => {
            check_backlog(transaction, account, id)?;
            listeners[index].expires_at = now.plus(LISTENER_LEASE_DURATION);
        }
        (ListenerCommand::Renew, None) => return Err(QueueRejection::NoSuchQueue.into()),
        (ListenerCommand::Close, Some(index)) => {
            listeners.remove(index);
            queues::put_or_delete(transaction, account, &name, None);
        }
        (ListenerCommand::Open(..) | ListenerCommand::OpenForAccount(_), Some(_)) | (ListenerCommand::Close, None) => {
            return Ok(CommandResponse::Ok);
        }
    }

    store_listeners(transaction, account, bucket, listeners);
    Ok(CommandResponse::Ok)
}

/// Creates the queue of a new listener, and returns the listener.
fn open(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    id: QueueId,
    filter: EventFilter,
) -> ApplyResult<Listener> {
    check_listener_limits(transaction, account)?;
    let name = listener_queue_name(id);
    let now = transaction.time();
    queues::put_or_delete(transaction, account, &name, Some(Queue::new(name.clone(), id, now)));
    Ok(Listener { id, filter, expires_at: now.plus(LISTENER_LEASE_DURATION) })
}

/// Removes the listeners whose leases have expired, including those that were imported by a move or a restore.
pub(super) fn remove_expired(transaction: &mut Transaction<'_>) -> Result<(), StoreError> {
    if !transaction.cell_state.queues.has_ever_been_used {
        return Ok(());
    }

    for (account, bucket, listeners) in listeners_of_served_accounts(transaction)? {
        let (expired_listeners, live_listeners): (Vec<_>, _) =
            listeners.into_iter().partition(|listener| listener.expires_at <= transaction.time());
        if !expired_listeners.is_empty() {
            expired_listeners.iter().for_each(|listener| {
                queues::put_or_delete(transaction, account, &listener_queue_name(listener.id), None)
            });
            store_listeners(transaction, account, &bucket, live_listeners);
        }
    }

    Ok(())
}

/// The listeners of all accounts that the cell serves, by account and bucket.
fn listeners_of_served_accounts(
    transaction: &Transaction<'_>,
) -> Result<Vec<(AccountId, String, Vec<Listener>)>, StoreError> {
    let mut bucket_listeners = Vec::new();
    for (key, Listeners(listeners)) in
        read::scan_account_rows(transaction.view_before_command(), &[AccountRowType::Listeners as u8], &[], usize::MAX)?
    {
        let (account, bucket) = accounts::parse_key_with_name(&key)?;
        if !moves::is_fenced_or_copy(transaction, account)? {
            bucket_listeners.push((account, bucket, listeners));
        }
    }

    Ok(bucket_listeners)
}

fn check_listener_limits(transaction: &Transaction<'_>, account: AccountId) -> ApplyResult<()> {
    let mut account_listener_count = 0;
    let mut cell_listener_count = 0;
    for (owner, _, listeners) in listeners_of_served_accounts(transaction)? {
        cell_listener_count += listeners.len() as u64;
        account_listener_count += if owner == account { listeners.len() as u64 } else { 0 };
    }

    let reached_limit =
        [(account_listener_count, LISTENERS_PER_ACCOUNT_MAX), (cell_listener_count, LISTENERS_PER_CELL_MAX)]
            .into_iter()
            .find(|(used, max)| used >= max);
    reached_limit.map_or(Ok(()), |(_, max)| Err(Rejection::TooManyConsumersOrListeners { max }.into()))
}

/// Rejects the renewal of a listener that has fallen too far behind, so that its backlog cannot use up the quota that
/// the account's other queues need.
fn check_backlog(transaction: &Transaction<'_>, account: AccountId, id: QueueId) -> ApplyResult<()> {
    let account_threshold_bytes =
        read::account_message_quota(transaction.view_before_command(), transaction.capacity, account)?
            / LISTENER_QUOTA_DIVISOR;
    let used_bytes = transaction.get(&keys::queues::totals(account))?.map_or(0, |totals| totals.bytes);
    let backlog_bytes = transaction.get(&keys::queues::backlog(account, id))?.map_or(0, |backlog| backlog.bytes);
    if used_bytes > account_threshold_bytes && backlog_bytes > account_threshold_bytes / LISTENERS_PER_ACCOUNT_MAX {
        Err(QueueRejection::AccountQuotaExceeded { used: used_bytes, max: account_threshold_bytes }.into())
    } else {
        Ok(())
    }
}

fn store_listeners(transaction: &mut Transaction<'_>, account: AccountId, bucket: &str, listeners: Vec<Listener>) {
    let row = keys::queues::event_listeners(account, bucket);
    if listeners.is_empty() { transaction.delete(row) } else { transaction.put(row, &Listeners(listeners)) }
}
