//! Finds the versions that must be replicated again after a destination has gone back in time.
//!
//! Sending all versions would bring back every replica that the destination's owner has ever deleted. The source
//! therefore keeps a summary of its deliveries.

use crate::{
    copy, keys,
    list::lockable::{self, Place},
    record::BucketId,
    replication::{Selected, Status},
    restrictions::{self, replication_history::History},
    version::VersionId,
    view::IndexView,
};
use bulkhead_cell_limits::moves::{CLOCK_MARGIN, DELIVERY_PERIODS_MAX, RESEND_VERSIONS_PER_CALL};
use bulkhead_model::{AccountId, Timestamp, api::cell::ResendReplicas};
use bulkhead_replica::{Reader, StoreError};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The deliveries of one account to one destination bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deliveries {
    /// The time of the latest loss whose versions have all been queued.
    pub resent_until: Timestamp,
    /// Ascending in both fields.
    periods: Vec<Period>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Period {
    end: Timestamp,
    /// No version that was delivered in this period or later was written before this time.
    oldest: Timestamp,
}

impl Deliveries {
    pub fn add(&mut self, written: Timestamp, now: Timestamp) {
        self.periods.retain(|period| period.oldest < written);
        if self.periods.last().is_none_or(|last| last.end < now) {
            self.periods.push(Period { end: now, oldest: written });
        }

        // Joins the two periods that are closest for their age, so that recent ones stay short.
        let age_per_length = |at: &usize| {
            let start = at.checked_sub(2).map_or(self.periods[0].oldest, |before| self.periods[before].end).0;
            now.0.saturating_sub(start) * 100 / self.periods[*at].end.0.saturating_sub(start).max(1)
        };
        if self.periods.len() > DELIVERY_PERIODS_MAX
            && let Some(at) = (1..self.periods.len()).max_by_key(age_per_length)
        {
            self.periods[at - 1].end = self.periods.remove(at).end;
        }
    }

    fn oldest_delivered_since(&self, time: Timestamp) -> Option<Timestamp> {
        self.periods.iter().find(|period| period.end >= time).map(|period| period.oldest)
    }
}

/// Makes completed versions pending again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resend {
    pub destination: String,
    pub versions: Vec<(BucketId, String, VersionId)>,
    /// Set with the last page.
    pub resent_until: Option<Timestamp>,
}

/// Returns the next command, and where to continue. `None` if all of the losses were handled before.
pub fn plan<R: Reader>(
    view: &IndexView<R>,
    account: AccountId,
    ResendReplicas { destination, mut losses, after }: ResendReplicas,
) -> Result<Option<(Resend, Option<Place>)>, StoreError> {
    let deliveries = keys::restrictions::deliveries(account, &destination).get(view.reader())?.unwrap_or_default();
    losses.retain(|loss| loss.at > deliveries.resent_until);
    let Some(since) = losses.iter().map(|loss| loss.since).min() else { return Ok(None) };
    let since = since.minus(CLOCK_MARGIN);
    // The summary lacks the deliveries from before format 15.
    let oldest = deliveries.oldest_delivered_since(since).map_or(since, |oldest| oldest.min(since));

    let record = restrictions::of(view.reader(), account)?;
    let mut sources = BTreeMap::new();
    for (name, bucket) in copy::buckets(view.reader(), account)? {
        if let Some(replication) = keys::buckets::replication(bucket.id).get(view.reader())?
            && replication.rules.iter().any(|rule| rule.destination.bucket == destination)
        {
            sources.insert(bucket.id, History::new(&record, &name, replication));
        }
    }

    let mut versions = Vec::new();
    let next = lockable::walk_buckets(
        view,
        account,
        |bucket| sources.contains_key(&bucket.id),
        after.as_deref().and_then(Place::parse).as_ref(),
        RESEND_VERSIONS_PER_CALL,
        |bucket, key, version, object| {
            let (status, selected) = match object {
                Some(object) => (object.replication, Selected::object(key, object)),
                None => {
                    let marker = keys::versions::marker(bucket, key, version).get(view.reader())?;
                    (marker.and_then(|marker| marker.replication), Selected::Marker { key })
                }
            };
            if status == Some(Status::Completed)
                && version.written() >= oldest
                && sources[&bucket]
                    .original_destinations(selected, version.written())
                    .iter()
                    .any(|to| to.bucket == destination)
            {
                versions.push((bucket, key.to_owned(), version));
            }
            Ok(())
        },
    )?;
    let resent_until = losses.iter().map(|loss| loss.at).max().filter(|_| next.is_none());
    Ok(Some((Resend { destination, versions, resent_until }, next)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_covers_every_delivery_and_at_most_twice_the_lost_period() {
        let now = 100_000;
        let mut deliveries = Deliveries::default();
        (1..=now).for_each(|at| deliveries.add(Timestamp(at), Timestamp(at)));

        assert_eq!(deliveries.periods.len(), DELIVERY_PERIODS_MAX);
        for age in [10, 100, 1_000, 10_000] {
            let oldest = deliveries.oldest_delivered_since(Timestamp(now - age)).expect("deliveries");
            assert!((age..=2 * age).contains(&(now - oldest.0)), "{age}: {oldest:?}");
        }
        assert_eq!(deliveries.oldest_delivered_since(Timestamp(now + 1)), None);

        deliveries.add(Timestamp(1), Timestamp(now + 1));
        assert_eq!(deliveries.oldest_delivered_since(Timestamp(now)), Some(Timestamp(1)), "a late delivery");
    }
}
