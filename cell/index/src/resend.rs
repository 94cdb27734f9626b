//! Finds the versions that must be replicated again after a destination bucket has lost replicas, for example in a
//! failover or restore.
//!
//! Resending all versions would bring back every replica that the destination's owner has ever deleted. The source
//! therefore keeps a summary of when it delivered versions, and resends only those that may have been delivered during
//! the lost period.

use crate::{
    account_scan, keys,
    list::version_scan::{self, VersionScanPosition},
    record::BucketId,
    replication::{ReplicationCandidate, ReplicationStatus},
    restrictions::{self, replication_history::ReplicationHistory},
    version::VersionId,
    view::IndexView,
};
use bulkhead_cell_limits::moves::{
    CROSS_CELL_CLOCK_SKEW_MAX, REPLICATION_SUMMARY_PERIODS_MAX, RESEND_VERSIONS_PER_CALL,
};
use bulkhead_model::{AccountId, Timestamp, api::cell::ResendReplicas};
use bulkhead_raft_store::{StateReader, StoreError};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A summary of when one account has replicated versions to one destination bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationSummary {
    /// The time of the destination's latest data loss for which all affected versions have been queued again.
    pub last_handled_loss_at: Timestamp,
    /// Sorted so that both fields of [`DeliveryPeriod`] ascend.
    periods: Vec<DeliveryPeriod>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct DeliveryPeriod {
    end: Timestamp,
    /// The earliest write time among the versions that were delivered in this period or a later one.
    oldest_written_at: Timestamp,
}

impl ReplicationSummary {
    pub fn record_delivery(&mut self, written_at: Timestamp, now: Timestamp) {
        self.periods.retain(|period| period.oldest_written_at < written_at);
        if self.periods.last().is_none_or(|last| last.end < now) {
            self.periods.push(DeliveryPeriod { end: now, oldest_written_at: written_at });
        }

        // If there are too many periods, merge the two adjacent ones that are shortest relative to their age. This
        // keeps the summary most precise for recent deliveries.
        let age_to_length_ratio = |index: &usize| {
            let start = index
                .checked_sub(2)
                .map_or(self.periods[0].oldest_written_at, |earlier_index| self.periods[earlier_index].end)
                .0;
            now.0.saturating_sub(start) * 100 / self.periods[*index].end.0.saturating_sub(start).max(1)
        };

        if self.periods.len() > REPLICATION_SUMMARY_PERIODS_MAX
            && let Some(index) = (1..self.periods.len()).max_by_key(age_to_length_ratio)
        {
            self.periods[index - 1].end = self.periods.remove(index).end;
        }
    }

    fn oldest_write_delivered_since(&self, time: Timestamp) -> Option<Timestamp> {
        self.periods.iter().find(|period| period.end >= time).map(|period| period.oldest_written_at)
    }
}

/// A command that marks replicated versions as pending, so that they are replicated again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResendVersions {
    pub destination: String,
    pub versions: Vec<(BucketId, String, VersionId)>,
    /// The new value of [`ReplicationSummary::last_handled_loss_at`]. Only the last page of a scan sets it.
    pub last_handled_loss_at: Option<Timestamp>,
}

/// Returns the next command and the position at which the scan of versions continues, or `None` if the versions have
/// already been queued again for all of the destination's data losses.
pub fn next_resend_command<R: StateReader>(
    view: &IndexView<R>,
    account: AccountId,
    ResendReplicas { destination, mut losses, after }: ResendReplicas,
) -> Result<Option<(ResendVersions, Option<VersionScanPosition>)>, StoreError> {
    let summary =
        keys::restrictions::replication_summary(account, &destination).get(view.reader())?.unwrap_or_default();
    losses.retain(|loss| loss.occurred_at > summary.last_handled_loss_at);
    let Some(lost_since) = losses.iter().map(|loss| loss.since).min() else { return Ok(None) };
    let lost_since = lost_since.minus(CROSS_CELL_CLOCK_SKEW_MAX);
    // Deliveries before data format 15 are not in the summary, so always resend at least the versions that were written
    // during the lost period.
    let oldest_written_at = summary
        .oldest_write_delivered_since(lost_since)
        .map_or(lost_since, |oldest_written_at| oldest_written_at.min(lost_since));

    let account_restrictions = restrictions::load(view.reader(), account)?;
    let mut history_by_source_bucket = BTreeMap::new();
    for (name, bucket) in account_scan::buckets(view.reader(), account)? {
        if let Some(replication) = keys::buckets::replication(bucket.id).get(view.reader())?
            && replication.rules.iter().any(|rule| rule.destination.bucket == destination)
        {
            history_by_source_bucket
                .insert(bucket.id, ReplicationHistory::new(&account_restrictions, &name, replication));
        }
    }

    let mut versions = Vec::new();
    let next_position = version_scan::scan_buckets(
        view,
        account,
        |bucket| history_by_source_bucket.contains_key(&bucket.id),
        after.as_deref().and_then(VersionScanPosition::parse).as_ref(),
        RESEND_VERSIONS_PER_CALL,
        |bucket, key, version, object| {
            let (status, replication_candidate) = match object {
                Some(object) => (object.replication_status, ReplicationCandidate::object(key, object)),
                None => {
                    let marker = keys::versions::delete_marker(bucket, key, version).get(view.reader())?;
                    (marker.and_then(|marker| marker.replication_status), ReplicationCandidate::DeleteMarker { key })
                }
            };

            if status == Some(ReplicationStatus::Completed)
                && version.written_at() >= oldest_written_at
                && history_by_source_bucket[&bucket]
                    .original_destinations(
                        replication_candidate,
                        crate::bucket_import::replication_time(view.reader(), bucket, version)?,
                    )
                    .iter()
                    .any(|target| target.bucket == destination)
            {
                versions.push((bucket, key.to_owned(), version));
            }

            Ok(())
        },
    )?;

    let last_handled_loss_at = losses.iter().map(|loss| loss.occurred_at).max().filter(|_| next_position.is_none());
    Ok(Some((ResendVersions { destination, versions, last_handled_loss_at }, next_position)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_covers_lost_period_and_at_most_twice_as_much() {
        let now = 100_000;
        let mut summary = ReplicationSummary::default();
        (1..=now).for_each(|time_ms| summary.record_delivery(Timestamp(time_ms), Timestamp(time_ms)));

        assert_eq!(summary.periods.len(), REPLICATION_SUMMARY_PERIODS_MAX);
        for age in [10, 100, 1_000, 10_000] {
            let oldest_written_at =
                summary.oldest_write_delivered_since(Timestamp(now - age)).expect("the summary must cover this time");
            assert!((age..=2 * age).contains(&(now - oldest_written_at.0)), "{age}: {oldest_written_at:?}");
        }
        assert_eq!(summary.oldest_write_delivered_since(Timestamp(now + 1)), None);

        summary.record_delivery(Timestamp(1), Timestamp(now + 1));
        assert_eq!(
            summary.oldest_write_delivered_since(Timestamp(now)),
            Some(Timestamp(1)),
            "the late delivery of an old version must be included"
        );
    }
}
