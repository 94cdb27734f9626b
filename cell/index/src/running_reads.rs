//! Tracks which blobs this node may still read, so that other garbage can be freed before its grace period has passed.
//!
//! A read finds its blobs in a view of the index, and pins them before it drops the view. Invariant: a blob that was
//! released before every open view was taken, and that is not pinned after that, is not read by this node.

use crate::record::BlobId;
use bulkhead_cell_limits::space::{TRANSFER_PIN_DURATION, TRANSFER_PINS_MAX};
use bulkhead_model::Timestamp;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::{Arc, Weak},
};
use tokio::time::Instant;

/// The views and pins of one node.
#[derive(Debug, Default)]
pub struct RunningReads {
    views: Mutex<ViewGenerations>,
    pin_counts: Mutex<BTreeMap<BlobId, usize>>,
    transfer_pins: Mutex<TransferPins>,
}

/// The blobs of the pages that were exported. A transfer reads them in many separate calls, so they are pinned for a
/// time.
#[derive(Debug, Default)]
struct TransferPins {
    /// The pages by number, each with the time at which its pins expire.
    pages: BTreeMap<u64, (BTreeSet<BlobId>, Instant)>,
    blobs_and_pages: BTreeSet<(BlobId, u64)>,
}

fn pages_with(blobs_and_pages: &BTreeSet<(BlobId, u64)>, blob: BlobId) -> impl Iterator<Item = u64> {
    blobs_and_pages.range((blob, 0)..=(blob, u64::MAX)).map(|(_, page)| *page)
}

/// Held by all views that were taken between two calls of [`RunningReads::oldest_view_time`].
pub(crate) type ViewGeneration = Arc<()>;

/// The generations of open views, each with a time that the index had reached before its first view was taken.
#[derive(Debug, Default)]
struct ViewGenerations {
    current: (Timestamp, ViewGeneration),
    older: Vec<(Timestamp, Weak<()>)>,
}

/// Keeps blobs from being freed before their grace period has passed.
#[derive(Debug)]
pub struct ReadPin {
    reads: Arc<RunningReads>,
    blobs: Mutex<BTreeSet<BlobId>>,
}

impl ReadPin {
    pub fn add(&self, blob: BlobId) {
        if self.blobs.lock().insert(blob) {
            *self.reads.pin_counts.lock().entry(blob).or_default() += 1;
        }
    }
}

impl Drop for ReadPin {
    fn drop(&mut self) {
        let mut pin_counts = self.reads.pin_counts.lock();
        for blob in self.blobs.get_mut().iter() {
            match pin_counts.entry(*blob) {
                Entry::Occupied(count) if *count.get() == 1 => drop(count.remove()),
                Entry::Occupied(mut count) => *count.get_mut() -= 1,
                Entry::Vacant(_) => {}
            }
        }
    }
}

impl RunningReads {
    /// Pins blobs until the result is dropped. The view in which they are found must not have been dropped yet.
    pub fn pin(self: &Arc<Self>, blobs: impl IntoIterator<Item = BlobId>) -> ReadPin {
        let pin = ReadPin { reads: Arc::clone(self), blobs: Mutex::default() };
        blobs.into_iter().for_each(|blob| pin.add(blob));
        pin
    }

    /// Renews the pins of every page that has all of these blobs, or else pins them as a new page. A page therefore
    /// stays pinned until none of its blobs has been read for [`TRANSFER_PIN_DURATION`]. A transfer that finds a blob
    /// missing anyway exports its page again.
    pub fn pin_for_transfer(&self, blobs: impl IntoIterator<Item = BlobId>, now: Instant) {
        let blobs = BTreeSet::from_iter(blobs);
        let Some(&first_blob) = blobs.first() else { return };
        let expires_at = now + TRANSFER_PIN_DURATION;
        let TransferPins { pages, blobs_and_pages } = &mut *self.transfer_pins.lock();

        let mut is_renewed = false;
        for number in pages_with(blobs_and_pages, first_blob) {
            if let Some(page) = pages.get_mut(&number).filter(|page| blobs.is_subset(&page.0)) {
                page.1 = expires_at;
                is_renewed = true;
            }
        }

        let free_pins = TRANSFER_PINS_MAX.saturating_sub(blobs_and_pages.len());
        if !is_renewed && free_pins > 0 {
            let number = pages.last_key_value().map_or(0, |(number, _)| number + 1);
            let blobs: BTreeSet<_> = blobs.into_iter().take(free_pins).collect();
            blobs_and_pages.extend(blobs.iter().map(|blob| (*blob, number)));
            pages.insert(number, (blobs, expires_at));
        }
    }

    pub fn expire_transfer_pins(&self, now: Instant) {
        let TransferPins { pages, blobs_and_pages } = &mut *self.transfer_pins.lock();
        for (number, (blobs, _)) in pages.extract_if(.., |_, (_, expires_at)| *expires_at <= now) {
            for blob in blobs {
                blobs_and_pages.remove(&(blob, number));
            }
        }
    }

    pub fn is_pinned(&self, blob: BlobId) -> bool {
        self.pin_counts.lock().contains_key(&blob)
            || pages_with(&self.transfer_pins.lock().blobs_and_pages, blob).next().is_some()
    }

    /// Call this before taking a view, and keep the result as long as the view.
    pub(crate) fn view_generation(&self) -> ViewGeneration {
        Arc::clone(&self.views.lock().current.1)
    }

    /// Returns a time such that all open and future views show every earlier release. `index_time` is a time that the
    /// local index has reached.
    pub fn oldest_view_time(&self, index_time: Timestamp) -> Timestamp {
        let mut views = self.views.lock();
        let (time, generation) = std::mem::replace(&mut views.current, (index_time, Arc::default()));
        views.older.push((time, Arc::downgrade(&generation)));
        drop(generation);
        views.older.retain(|(_, generation)| generation.strong_count() > 0);

        // After the index's time was set back, a blob that an open view shows can be released at any time.
        if index_time < time {
            views.older.iter_mut().for_each(|(time, _)| *time = Timestamp::default());
        }
        views.older.first().map_or(index_time, |(time, _)| *time)
    }
}

/// The released blobs that no read uses, on one node or in the whole cell.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnreadGarbage {
    pub released_before: Timestamp,
    /// The exceptions, each with the time of its release.
    pub in_use: BTreeMap<BlobId, Timestamp>,
}

impl UnreadGarbage {
    pub fn contains(&self, blob: BlobId, released_at: Timestamp) -> bool {
        released_at < self.released_before && !self.in_use.contains_key(&blob)
    }

    /// Returns the blobs that are in both sets.
    #[must_use]
    pub fn intersection(mut self, other: Self) -> Self {
        self.released_before = self.released_before.min(other.released_before);
        self.in_use.extend(other.in_use);
        self
    }

    /// Returns the blobs that are in either set.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        let exceptions = self.in_use.iter().chain(&other.in_use).map(|(blob, time)| (*blob, *time));
        Self {
            released_before: self.released_before.max(other.released_before),
            in_use: exceptions
                .filter(|&(blob, time)| !self.contains(blob, time) && !other.contains(blob, time))
                .collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Clock;

    #[test]
    fn open_view_holds_back_the_oldest_view_time() {
        let reads = RunningReads::default();
        assert_eq!(reads.oldest_view_time(Timestamp(10)), Timestamp(10));

        let view = reads.view_generation();
        assert_eq!([20, 30].map(|time| reads.oldest_view_time(Timestamp(time))), [Timestamp(10); 2]);
        assert_eq!(reads.oldest_view_time(Timestamp(15)), Timestamp(0), "the time was set back");
        drop(view);
        assert_eq!(reads.oldest_view_time(Timestamp(16)), Timestamp(16));
    }

    #[test]
    fn blob_is_pinned_until_its_last_read_or_transfer_ends() {
        let reads = Arc::<RunningReads>::default();
        let blob = BlobId::from(1);
        let mut pins = vec![reads.pin([blob, blob]), reads.pin([blob])];
        while let Some(_pin) = pins.pop() {
            assert!(reads.is_pinned(blob));
        }
        assert!(!reads.is_pinned(blob));

        let now = Clock::system().now();
        reads.pin_for_transfer([blob], now);
        reads.expire_transfer_pins(now + TRANSFER_PIN_DURATION / 2);
        assert!(reads.is_pinned(blob));
        reads.expire_transfer_pins(now + TRANSFER_PIN_DURATION);
        assert!(!reads.is_pinned(blob));
    }

    #[test]
    fn read_of_one_blob_renews_every_page_that_has_it() {
        let reads = RunningReads::default();
        let blobs = [1, 2, 3, 4].map(BlobId::from);
        let now = Clock::system().now();
        for page in [&blobs[..2], &blobs[1..3], &blobs[3..]] {
            reads.pin_for_transfer(page.iter().copied(), now);
        }

        reads.pin_for_transfer([blobs[1]], now + TRANSFER_PIN_DURATION / 2);
        reads.expire_transfer_pins(now + TRANSFER_PIN_DURATION);
        assert_eq!(blobs.map(|blob| reads.is_pinned(blob)), [true, true, true, false]);
        reads.expire_transfer_pins(now + TRANSFER_PIN_DURATION * 2);
        assert_eq!(blobs.map(|blob| reads.is_pinned(blob)), [false; 4]);
    }

    #[test]
    fn union_and_intersection_of_unread_garbage_are_exact() {
        // Blob `n` was released at time `n`.
        let unread = |before, in_use: &[u64]| UnreadGarbage {
            released_before: Timestamp(before),
            in_use: in_use.iter().map(|n| (u128::from(*n).into(), Timestamp(*n))).collect(),
        };
        let members = |set: UnreadGarbage| -> Vec<u64> {
            (0..9).filter(|n| set.contains(u128::from(*n).into(), Timestamp(*n))).collect()
        };

        let first = unread(4, &[1, 2]);
        let second = unread(7, &[2, 3, 5]);
        assert_eq!(members(first.union(&second)), [0, 1, 3, 4, 6]);
        assert_eq!(members(first.intersection(second)), [0]);
    }
}
