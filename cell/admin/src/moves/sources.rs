//! Lists the accounts that replicate, with their destinations, and the queues of one account.

use super::replicas::all_queues;
use bulkhead_cell_index::{
    keys::{self, buckets, replication as queues, within},
    view::IndexView,
};
use bulkhead_cell_limits::moves::{LISTED_DESTINATIONS_MAX, QUEUES_MAX, SOURCES_PER_CALL};
use bulkhead_model::AccountId;
use bulkhead_moves::replication::{self, Queue, Sources};
use bulkhead_replica::{Reader as _, StoreError};

/// The served accounts that have rules or queued versions.
fn all(view: &IndexView) -> Result<Sources, StoreError> {
    let mut sources: Sources = all_queues(view)?.into_iter().map(|queue| (queue.account, [].into())).collect();
    let mut cursor = view.reader().cursor(buckets::FAMILY);
    cursor.seek(&buckets::REPLICATIONS)?;
    while let Some((rest, _)) = within(&*cursor, &buckets::REPLICATIONS) {
        let bucket = buckets::id(rest)?;
        if let Some(state) = view.bucket_state(bucket)?
            && !view.is_withheld(state.owner)?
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

/// Changes when the list of replicating accounts or their destinations does.
///
/// # Errors
/// When the index cannot be read.
pub fn revision(view: &IndexView) -> Result<u64, StoreError> {
    Ok(replication::revision(&all(view)?))
}

pub(super) fn page(view: &IndexView, after: Option<AccountId>) -> Result<Sources, StoreError> {
    Ok(all(view)?.into_iter().filter(|(account, _)| Some(*account) > after).take(SOURCES_PER_CALL).collect())
}

pub(super) fn queues_of(view: &IndexView, account: AccountId) -> Result<Vec<Queue>, StoreError> {
    let mut found = Vec::new();
    let owned = buckets::of_owner(account);
    if view.is_withheld(account)? {
        return Ok(found);
    }
    let mut names = view.reader().cursor(buckets::FAMILY);
    let mut versions = view.reader().cursor(keys::replays::FAMILY);
    names.seek(&owned)?;
    while let Some((name, _)) = within(&*names, &owned).filter(|_| found.len() < QUEUES_MAX) {
        if let Some(bucket) = view.bucket(&buckets::name(name)?)? {
            for has_failed in [false, true] {
                let prefix = queues::queue(bucket.id, has_failed);
                versions.seek(&prefix)?;
                found.extend(within(&*versions, &prefix).map(|_| Queue { account, bucket: bucket.id.0, has_failed }));
            }
        }
        names.advance()?;
    }
    Ok(found)
}
