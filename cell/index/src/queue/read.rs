//! Reads queues, topics and schedules. A queue's schedule lists its messages in the order in which they become visible.
//!
//! Every scan here has an upper bound. A busy queue leaves many RocksDB tombstones, and an unbounded cursor would step
//! over all of them to find its next row.

use super::{MessagePlacement, Queue, QueueBacklog, QueueId, topic::Topic};
use crate::{
    format::{self, Record},
    keys::{self, accounts, queues, row_types::AccountRowType},
};
use bulkhead_cell_limits::queues::{
    ACCOUNT_SHARE_DIVISOR, CELL_MESSAGE_BYTES_MAX, INVISIBLE_MESSAGES_COUNTED_MAX, MESSAGE_QUOTA_DIVISOR,
};
use bulkhead_model::{AccountId, Timestamp, blueprint::Capacity};
use bulkhead_raft_store::{StateReader, StoreError};

/// Returns up to `max` rows of the column family `accounts`, with their keys. Only keys that begin with `prefix` and
/// are not before `from` are included.
pub fn scan_account_rows<T: Record>(
    view: &dyn StateReader,
    prefix: &[u8],
    from: &[u8],
    max: usize,
) -> Result<Vec<(Vec<u8>, T)>, StoreError> {
    let mut found_rows = Vec::new();
    scan(view, from.max(prefix), &keys::prefix_end(prefix).unwrap_or_default(), |key, value| {
        found_rows.push((key.to_vec(), format::decode(value)?));
        Ok(found_rows.len() < max)
    })?;
    Ok(found_rows)
}

/// Returns all queues of an account in the order of their names, including the internal queues of webhooks and of
/// ListenBucketNotification requests.
pub fn queues(view: &dyn StateReader, account: AccountId) -> Result<Vec<Queue>, StoreError> {
    load_all(view, AccountRowType::Queue, account)
}

pub fn topics(view: &dyn StateReader, account: AccountId) -> Result<Vec<Topic>, StoreError> {
    load_all(view, AccountRowType::Topic, account)
}

fn load_all<T: Record>(view: &dyn StateReader, kind: AccountRowType, account: AccountId) -> Result<Vec<T>, StoreError> {
    Ok(scan_account_rows(view, &accounts::row_type_prefix(kind, account), &[], usize::MAX)?
        .into_iter()
        .map(|(_, row)| row)
        .collect())
}

/// Returns the message totals of up to `max` queues across all accounts, starting after `after`. Accounts that the cell
/// stores but does not serve are included.
pub fn backlogs(
    view: &dyn StateReader,
    after: Option<(AccountId, QueueId)>,
    max: usize,
) -> Result<Vec<(AccountId, QueueId, QueueBacklog)>, StoreError> {
    let from = after.map(|(account, id)| [queues::backlog(account, id).key, vec![0]].concat()).unwrap_or_default();
    let parse = |(key, backlog): (Vec<u8>, _)| {
        queues::parse_numbered_key(&key).map(|(account, id)| (account, QueueId(id), backlog))
    };
    scan_account_rows(view, &[AccountRowType::Backlog as u8], &from, max)?.into_iter().map(parse).collect()
}

/// Calls `visit` with the placement and number of each message that becomes visible between `from` and `until`,
/// inclusive. Stops early if `visit` returns false.
pub fn for_each_message_visible_between(
    view: &dyn StateReader,
    (account, id): (AccountId, QueueId),
    from: (Timestamp, u64),
    until: Timestamp,
    mut visit: impl FnMut(MessagePlacement, u64) -> Result<bool, StoreError>,
) -> Result<(), StoreError> {
    let [from, end] = [from, (until, u64::MAX)].map(|position| queues::schedule_key(account, id, position));
    scan(view, &from, &end, |key, _| {
        queues::parse_schedule_key(key).and_then(|(message_placement, number)| visit(message_placement, number))
    })
}

/// Whether the queue has a visible message at `now`. The scan starts at `last_checked_at`, which is the index's time at
/// an earlier check that found no visible message.
pub fn has_visible_message(
    view: &dyn StateReader,
    account_and_queue: (AccountId, QueueId),
    last_checked_at: Timestamp,
    now: Timestamp,
) -> Result<bool, StoreError> {
    let mut is_found = false;
    if let Some(backlog) =
        queues::backlog(account_and_queue.0, account_and_queue.1).get(view)?.filter(|backlog| backlog.messages > 0)
    {
        for_each_message_visible_between(
            view,
            account_and_queue,
            backlog.schedule_start.max((last_checked_at, 0)),
            now,
            |_, _| {
                is_found = true;
                Ok(false)
            },
        )?;
    }
    Ok(is_found)
}

/// Whether [`CleanUpMessages`](super::command::QueueCommand::CleanUpMessages) has work to do.
pub fn needs_message_cleanup(
    view: &dyn StateReader,
    account: AccountId,
    backlog: &QueueBacklog,
    now: Timestamp,
) -> Result<bool, StoreError> {
    let Some(name) = backlog.queue_name.as_ref().filter(|_| backlog.messages > 0) else {
        return Ok(backlog.messages > 0);
    };
    Ok(queues::queue(account, name).get(view)?.is_some_and(|queue| {
        queue.retention_started_at == Queue::RETENTION_SUSPENDED || queue.has_expired(backlog.schedule_start.0, now)
    }))
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MessageCounts {
    pub visible: u64,
    pub in_flight: u64,
    pub delayed: u64,
}

/// Counts the messages of a queue. At most [`INVISIBLE_MESSAGES_COUNTED_MAX`] messages are counted as in flight or
/// delayed, and any further ones are counted as visible. This may take tens of milliseconds.
pub fn message_counts(
    view: &dyn StateReader,
    account_and_queue: (AccountId, QueueId),
    now: Timestamp,
) -> Result<MessageCounts, StoreError> {
    let visible =
        queues::backlog(account_and_queue.0, account_and_queue.1).get(view)?.map_or(0, |backlog| backlog.messages);
    let mut counts = MessageCounts { visible, ..MessageCounts::default() };
    if visible > 0 {
        for_each_message_visible_between(
            view,
            account_and_queue,
            (now, u64::MAX),
            Timestamp(u64::MAX),
            |message_placement, _| {
                counts.visible -= 1;
                *if message_placement.is_received { &mut counts.in_flight } else { &mut counts.delayed } += 1;
                Ok(counts.visible > 0 && counts.in_flight + counts.delayed < INVISIBLE_MESSAGES_COUNTED_MAX)
            },
        )?;
    }

    Ok(counts)
}

/// Returns the limit, in bytes, on the queued messages of all accounts in the cell. It applies when clients send
/// messages.
pub fn cell_message_quota(capacity: &Capacity) -> u64 {
    (capacity.bytes / MESSAGE_QUOTA_DIVISOR).min(CELL_MESSAGE_BYTES_MAX)
}

/// Returns the limit, in bytes, on the queued messages of one account. It applies when clients send messages.
pub fn account_message_quota(
    view: &dyn StateReader,
    capacity: &Capacity,
    account: AccountId,
) -> Result<u64, StoreError> {
    let bytes = accounts::settings(account).get(view)?.and_then(|settings| settings.bytes_max).unwrap_or(u64::MAX);
    Ok((bytes / MESSAGE_QUOTA_DIVISOR).min(cell_message_quota(capacity) / ACCOUNT_SHARE_DIVISOR))
}

fn scan(
    view: &dyn StateReader,
    from: &[u8],
    end: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool, StoreError>,
) -> Result<(), StoreError> {
    let mut cursor = view.cursor_with_upper_bound(accounts::FAMILY, end);
    cursor.seek(from)?;
    while let Some((key, value)) = cursor.entry().filter(|(key, _)| *key < end)
        && visit(key, value)?
    {
        cursor.advance()?;
    }
    Ok(())
}
