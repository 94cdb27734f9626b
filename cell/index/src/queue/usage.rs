//! Reads the queue usage of an account.

use super::{MessageTotals, read};
use crate::keys::{accounts, queues, row_types::AccountRowType};
use bulkhead_model::{AccountId, api::usage::QueueUsage, blueprint::Capacity};
use bulkhead_raft_store::{StateReader, StoreError};

/// Returns the account's queue usage, or `None` if it does not use queues.
pub fn for_account(
    view: &dyn StateReader,
    capacity: &Capacity,
    account: AccountId,
) -> Result<Option<QueueUsage>, StoreError> {
    let Some(MessageTotals { messages, bytes, .. }) = queues::totals(account).get(view)? else { return Ok(None) };
    Ok(Some(QueueUsage { messages, bytes, quota_bytes: read::account_message_quota(view, capacity, account)? }))
}

/// Returns the number of messages that deleting the account would lose, or `None` if it does not use queues. The
/// messages of deleted queues and of ListenBucketNotification requests (listeners) are not counted.
pub fn queued_message_count(view: &dyn StateReader, account: AccountId) -> Result<Option<u64>, StoreError> {
    if queues::totals(account).get(view)?.is_none() {
        return Ok(None);
    }
    let mut messages = 0;
    for queue in read::queues(view, account)?.iter().filter(|queue| !queue.name.starts_with("listener/")) {
        messages += queues::backlog(account, queue.id).get(view)?.map_or(0, |backlog| backlog.messages);
    }
    Ok(Some(messages))
}

/// Returns the first account after `after` that uses queues, whether or not the cell serves it.
pub fn next_account_with_queues(
    view: &dyn StateReader,
    after: Option<AccountId>,
) -> Result<Option<AccountId>, StoreError> {
    let from = after.map(|account| [queues::totals(account).key, vec![0]].concat()).unwrap_or_default();
    let next_row =
        read::scan_account_rows::<MessageTotals>(view, &[AccountRowType::MessageTotals as u8], &from, 1)?.pop();
    next_row.map(|(key, _)| Ok(accounts::parse_key_with_name(&key)?.0)).transpose()
}
