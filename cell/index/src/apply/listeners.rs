//! Adds and removes the listeners of buckets, each together with its hidden queue. A listener gets every event for as long as that queue exists.

use super::{Decision, draft::Draft, moves, queues, usage};
use crate::{
    command::{Done, Refusal},
    keys::{self, accounts, tags::AccountTag},
    notification::{ListenCommand, Listener, Listeners, listener_queue},
    queue::{Queue, QueueId, command::QueueRefusal, read},
};
use bulkhead_cell_limits::notifications::{
    LISTENER_LEASE, LISTENER_QUOTA_DIVISOR, LISTENERS_MAX, LISTENERS_PER_ACCOUNT_MAX,
};
use bulkhead_model::AccountId;
use bulkhead_replica::StoreError;

pub(super) fn run(
    draft: &mut Draft<'_>,
    (account, bucket): (AccountId, &str),
    id: QueueId,
    command: ListenCommand,
) -> Decision {
    let Listeners(mut listeners) = draft.get(&keys::queues::listeners(account, bucket))?.unwrap_or_default();
    let name = listener_queue(id);
    let now = draft.time();
    match (command, listeners.iter().position(|listener| listener.id == id)) {
        (ListenCommand::Open(bucket, filter), None) => {
            usage::bucket(draft, bucket)?;
            check_count(draft, account)?;
            listeners.push(Listener { id, filter, expires: now.plus(LISTENER_LEASE) });
            queues::set(draft, account, &name, Some(Queue::new(name.clone(), id, now)));
        }
        (ListenCommand::Renew, Some(at)) => {
            check_backlog(draft, account, id)?;
            listeners[at].expires = now.plus(LISTENER_LEASE);
        }
        (ListenCommand::Renew, None) => return Err(QueueRefusal::NoSuchQueue.into()),
        (ListenCommand::Close, Some(at)) => {
            listeners.remove(at);
            queues::set(draft, account, &name, None);
        }
        (ListenCommand::Open(..), Some(_)) | (ListenCommand::Close, None) => return Ok(Done::Ok),
    }
    store(draft, account, bucket, listeners);
    Ok(Done::Ok)
}

/// Removes the listeners whose leases have ended, including those that came along in a move or a restore.
pub(super) fn expire(draft: &mut Draft<'_>) -> Result<(), StoreError> {
    if !draft.cell.queues.is_used {
        return Ok(());
    }
    for (account, bucket, listeners) in served(draft)? {
        let (ended, live): (Vec<_>, _) = listeners.into_iter().partition(|listener| listener.expires <= draft.time());
        if !ended.is_empty() {
            ended.iter().for_each(|listener| queues::set(draft, account, &listener_queue(listener.id), None));
            store(draft, account, &bucket, live);
        }
    }
    Ok(())
}

/// The listeners of all accounts that the cell serves, by account and bucket.
fn served(draft: &Draft<'_>) -> Result<Vec<(AccountId, String, Vec<Listener>)>, StoreError> {
    let mut served = Vec::new();
    for (key, Listeners(listeners)) in read::rows(draft.view(), &[AccountTag::Listeners as u8], &[], usize::MAX)? {
        let (account, bucket) = accounts::of_named(&key)?;
        if !moves::is_withheld(draft, account)? {
            served.push((account, bucket, listeners));
        }
    }
    Ok(served)
}

fn check_count(draft: &Draft<'_>, account: AccountId) -> Decision<()> {
    let mut own = 0;
    let mut all = 0;
    for (of, _, listeners) in served(draft)? {
        all += listeners.len() as u64;
        own += if of == account { listeners.len() as u64 } else { 0 };
    }
    let reached = [(own, LISTENERS_PER_ACCOUNT_MAX), (all, LISTENERS_MAX)].into_iter().find(|(used, max)| used >= max);
    reached.map_or(Ok(()), |(_, max)| Err(Refusal::TooManyFollowers { max }.into()))
}

/// Keeps lagging listeners from using up the quota that the account's other queues need.
fn check_backlog(draft: &Draft<'_>, account: AccountId, id: QueueId) -> Decision<()> {
    let max = read::quota(draft.view(), draft.capacity, account)? / LISTENER_QUOTA_DIVISOR;
    let used = draft.get(&keys::queues::totals(account))?.map_or(0, |totals| totals.bytes);
    let own = draft.get(&keys::queues::backlog(account, id))?.map_or(0, |backlog| backlog.bytes);
    if used > max && own > max / LISTENERS_PER_ACCOUNT_MAX {
        Err(QueueRefusal::AccountFull { used, max }.into())
    } else {
        Ok(())
    }
}

fn store(draft: &mut Draft<'_>, account: AccountId, bucket: &str, listeners: Vec<Listener>) {
    let row = keys::queues::listeners(account, bucket);
    if listeners.is_empty() { draft.delete(row) } else { draft.put(row, &Listeners(listeners)) }
}
