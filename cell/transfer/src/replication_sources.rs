//! Lists the accounts that use bucket replication, with their destination buckets, and the replication queues of one
//! account.

use super::replicas::all_replication_queues;
use bulkhead_cell_index::{
    keys::{self, buckets, entry_with_prefix, replication as queues},
    view::IndexView,
};
use bulkhead_cell_limits::moves::{LISTED_DESTINATIONS_MAX, LISTED_QUEUES_MAX, REPLICATING_ACCOUNTS_PER_CALL};
use bulkhead_model::AccountId;
use bulkhead_raft_store::{StateReader as _, StoreError};
use bulkhead_transfer::replication::{self, ReplicationQueue, ReplicationSources};

/// Returns the accounts that this cell serves and that have replication rules or versions queued for replication, each
/// with its destination buckets.
fn all_sources(view: &IndexView) -> Result<ReplicationSources, StoreError> {
    let mut sources: ReplicationSources =
        all_replication_queues(view)?.into_iter().map(|queue| (queue.account, [].into())).collect();
    let mut cursor = view.reader().cursor(buckets::FAMILY);
    cursor.seek(&buckets::REPLICATION_PREFIX)?;
    while let Some((key_suffix, _)) = entry_with_prefix(&*cursor, &buckets::REPLICATION_PREFIX) {
        let bucket = buckets::parse_id(key_suffix)?;
        if let Some(state) = view.bucket_state(bucket)?
            && !view.is_fenced_or_copy(state.owner)?
            && let Some(replication) = buckets::replication(bucket).get(view.reader())?
        {
            let destinations = sources.entry(state.owner).or_default();
            for rule in replication.rules {
                if rule.is_enabled && destinations.len() < LISTED_DESTINATIONS_MAX {
                    destinations.insert(rule.destination.bucket);
                }
            }
        }

        cursor.advance()?;
    }

    Ok(sources)
}

/// Returns a number that changes whenever the replicating accounts or their destinations change.
///
/// # Errors
/// Fails if the index cannot be read.
pub fn sources_digest(view: &IndexView) -> Result<u64, StoreError> {
    Ok(replication::sources_digest(&all_sources(view)?))
}

pub(super) fn list_page(view: &IndexView, after: Option<AccountId>) -> Result<ReplicationSources, StoreError> {
    Ok(all_sources(view)?
        .into_iter()
        .filter(|(account, _)| Some(*account) > after)
        .take(REPLICATING_ACCOUNTS_PER_CALL)
        .collect())
}

pub(super) fn account_queues(view: &IndexView, account: AccountId) -> Result<Vec<ReplicationQueue>, StoreError> {
    let mut queues = Vec::new();
    let owner_prefix = buckets::owner_prefix(account);
    if view.is_fenced_or_copy(account)? {
        return Ok(queues);
    }

    let mut bucket_cursor = view.reader().cursor(buckets::FAMILY);
    let mut queue_cursor = view.reader().cursor(keys::mixed_records::MIXED_RECORDS_FAMILY);
    bucket_cursor.seek(&owner_prefix)?;
    while let Some((name, _)) =
        entry_with_prefix(&*bucket_cursor, &owner_prefix).filter(|_| queues.len() < LISTED_QUEUES_MAX)
    {
        if let Some(bucket) = view.bucket(&buckets::parse_name(name)?)? {
            for is_failed_queue in [false, true] {
                let prefix = queues::queue_prefix(bucket.id, is_failed_queue);
                queue_cursor.seek(&prefix)?;
                queues.extend(entry_with_prefix(&*queue_cursor, &prefix).map(|_| ReplicationQueue {
                    account,
                    bucket_id: bucket.id.0,
                    is_failed_queue,
                }));
            }
        }

        bucket_cursor.advance()?;
    }

    Ok(queues)
}
