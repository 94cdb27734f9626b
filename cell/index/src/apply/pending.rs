//! Indexes the rows that wait for delivery: versions that are not replicated yet, and messages for consumers, webhooks and listeners.
//!
//! Each such row states its own status, and its index entry follows from that. The entries are derived after every command, including imports. So
//! pending work needs no code of its own in moves, standbys or backups.

use super::{draft::Draft, queues::totals::Totals, replicas};
use crate::keys::{
    accounts, buckets, objects,
    tags::{AccountTag, Belongs, BucketTag},
    versions,
};
use bulkhead_replica::StoreError;

pub(super) fn index(draft: &mut Draft<'_>) -> Result<(), StoreError> {
    let mut gone = Vec::new();
    let mut new = Vec::new();
    let mut totals = Totals::new(draft);
    let mut replicates = draft.cell.replicates;
    let mut notifies = false;
    for ((family, key), value) in draft.writes() {
        notifies |= *family == buckets::FAMILY && BucketTag::of(key) == Some(BucketTag::Notifications);
        let is_version = [objects::FAMILY, versions::FAMILY].contains(family);
        let is_of_queues = *family == accounts::FAMILY
            && AccountTag::of(key).is_some_and(|kind| kind.is_of_queues() && kind.belongs() != Belongs::ToCell);
        if !is_version && !is_of_queues {
            continue;
        }
        // A cell that has never replicated saves this read.
        let before = if is_of_queues || draft.cell.replicates { draft.stored(*family, key)? } else { None };
        for (value, entries, is_added) in [(before.as_deref(), &mut gone, false), (value.as_deref(), &mut new, true)] {
            let Some(value) = value else { continue };
            let entry = if is_version {
                replicas::queued(*family, key, value)?
            } else {
                totals.count(draft, key, value, is_added)?
            };
            replicates |= is_version && entry.is_some();
            entries.extend(entry);
        }
    }
    draft.cell.replicates = replicates;
    totals.store(draft);
    draft.cell.queues.is_used |= notifies;
    gone.into_iter().for_each(|row| draft.delete(row));
    new.into_iter().for_each(|row| draft.put(row, &()));
    Ok(())
}
