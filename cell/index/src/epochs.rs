//! The upload epochs of this process, and the blob ids taken from them.
//!
//! ```text
//!  current ─► older, while uploads still write under it ─► closed, by the command that opens a later one
//!      └──────────┴─► given up, when it has been open too long
//! ```
//!
//! Invariants: an epoch is used by one process only, which numbers its blobs upwards, so no blob id is used twice. An epoch stays open while
//! an upload holds a [`BlobLease`] of it, but no longer than [`EPOCH_LIFE`]: then `apply` refuses what that upload wrote.
//!
//! The key of a blob is derived from its id, so the id must not recur in another cell either, or in a cell that was restored from a copy and opens the same
//! epochs again. That is why each process begins its numbers at a random one.

use super::record::{BlobId, UploadEpoch};
use bulkhead_cell_limits::{EPOCH_LIFE, EPOCHS_PER_NODE_MAX};
use bulkhead_service::env::Rng;
use parking_lot::Mutex;
use std::{collections::BTreeMap, future::Future, sync::Arc};
use tokio::time::Instant;

/// How this process opens its next epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Opening {
    /// The process has had no epoch. Epochs that are open for its node belong to an earlier process and are closed.
    First,
    /// Closes the process's epochs up to `to`, except those in `keep`, which uploads still write under.
    Next { to: UploadEpoch, keep: Vec<UploadEpoch> },
}

/// An epoch that was opened and is not known to be closed.
#[derive(Debug)]
struct Slot {
    opened: Instant,
    next: u64,
    leases: usize,
}

#[derive(Debug, Default)]
struct State {
    slots: BTreeMap<UploadEpoch, Slot>,
    /// The epoch that new blob ids are taken from.
    current: Option<UploadEpoch>,
    /// The last epoch that was opened, closed or not.
    newest: Option<UploadEpoch>,
    /// The number of the first blob in each epoch.
    first: u64,
}

/// The upload epochs of this process.
#[derive(Debug, Default)]
pub struct UploadEpochs {
    state: Mutex<State>,
    /// Held while an epoch is opened, so that concurrent callers open only one.
    opening: tokio::sync::Mutex<()>,
}

/// A blob id whose epoch is kept open. Hold it until the blob is referenced or abandoned.
#[derive(Debug)]
pub struct BlobLease {
    blob: BlobId,
    epochs: Arc<UploadEpochs>,
}

impl BlobLease {
    pub fn blob(&self) -> BlobId {
        self.blob
    }
}

impl Drop for BlobLease {
    fn drop(&mut self) {
        if let Some(slot) = self.epochs.state.lock().slots.get_mut(&self.blob.epoch) {
            slot.leases -= 1;
        }
    }
}

impl UploadEpochs {
    pub fn new(rng: &Rng) -> Self {
        // 63 bits, so that counting up from it never overflows.
        let state = State { first: rng.u64() >> 1, ..State::default() };
        Self { state: Mutex::new(state), ..Self::default() }
    }

    /// The next blob id. Calls `open` when there is no current epoch.
    ///
    /// # Errors
    /// Those of `open`.
    pub async fn lease<E, F: Future<Output = Result<UploadEpoch, E>>>(
        self: &Arc<Self>,
        now: Instant,
        open: impl Fn(Opening) -> F,
    ) -> Result<BlobLease, E> {
        loop {
            if let Some(lease) = self.lease_current() {
                return Ok(lease);
            }
            let _one_opens = self.opening.lock().await;
            if self.state.lock().current.is_none() {
                self.open(now, &open).await?;
            }
        }
    }

    /// Opens another epoch, and closes those without uploads.
    ///
    /// # Errors
    /// Those of `open`.
    pub async fn rotate<E, F: Future<Output = Result<UploadEpoch, E>>>(
        &self,
        now: Instant,
        open: impl Fn(Opening) -> F,
    ) -> Result<(), E> {
        let _one_opens = self.opening.lock().await;
        self.open(now, &open).await
    }

    /// Stops using `epoch`, which the index has closed.
    pub fn close(&self, epoch: UploadEpoch) {
        let mut state = self.state.lock();
        state.slots.remove(&epoch);
        state.current = state.current.filter(|current| *current != epoch);
    }

    /// Epochs of this process that are not known to be closed.
    pub fn open_count(&self) -> usize {
        self.state.lock().slots.len()
    }

    async fn open<E, F: Future<Output = Result<UploadEpoch, E>>>(
        &self,
        now: Instant,
        open: &impl Fn(Opening) -> F,
    ) -> Result<(), E> {
        let opening = self.state.lock().plan(now);
        let epoch = open(opening.clone()).await?;
        self.state.lock().opened(epoch, &opening, now);
        Ok(())
    }

    fn lease_current(self: &Arc<Self>) -> Option<BlobLease> {
        let blob = self.state.lock().next_blob()?;
        Some(BlobLease { blob, epochs: Arc::clone(self) })
    }
}

impl State {
    fn next_blob(&mut self) -> Option<BlobId> {
        let epoch = self.current?;
        let slot = self.slots.get_mut(&epoch)?;
        let number = slot.next;
        slot.next += 1;
        slot.leases += 1;
        Some(BlobId { epoch, number })
    }

    /// Pure. Keeps the current epoch even without uploads, since one may start before the next epoch is open.
    fn plan(&self, now: Instant) -> Opening {
        let Some(to) = self.newest else { return Opening::First };
        let written = |(epoch, slot): &(&UploadEpoch, &Slot)| slot.leases > 0 || self.current == Some(**epoch);
        let young = |(_, slot): &(&UploadEpoch, &Slot)| now.saturating_duration_since(slot.opened) < EPOCH_LIFE;
        let kept = self.slots.iter().rev().filter(written).filter(young).map(|(epoch, _)| *epoch);
        let mut keep: Vec<_> = kept.take(EPOCHS_PER_NODE_MAX - 1).collect();
        keep.reverse();
        Opening::Next { to, keep }
    }

    fn opened(&mut self, epoch: UploadEpoch, opening: &Opening, now: Instant) {
        let kept = |slot: &UploadEpoch| match opening {
            Opening::First => false,
            Opening::Next { keep, .. } => keep.contains(slot),
        };
        self.slots.retain(|slot, _| kept(slot));
        self.slots.insert(epoch, Slot { opened: now, next: self.first, leases: 0 });
        self.current = Some(epoch);
        self.newest = Some(epoch);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::Env;
    use std::{cell::RefCell, convert::Infallible, time::Duration};

    /// Opens epochs 1, 2, 3, … and records each request.
    #[derive(Default)]
    struct Cell {
        asked: RefCell<Vec<Opening>>,
    }

    impl Cell {
        async fn open(&self, opening: Opening) -> Result<UploadEpoch, Infallible> {
            self.asked.borrow_mut().push(opening);
            Ok(UploadEpoch(self.asked.borrow().len() as u64))
        }

        async fn lease(&self, epochs: &Arc<UploadEpochs>) -> BlobLease {
            match epochs.lease(now(), |opening| self.open(opening)).await {
                Ok(lease) => lease,
                Err(never) => match never {},
            }
        }

        async fn rotate(&self, epochs: &UploadEpochs, now: Instant) -> Opening {
            match epochs.rotate(now, |opening| self.open(opening)).await {
                Ok(()) => self.asked.borrow().last().expect("it was asked").clone(),
                Err(never) => match never {},
            }
        }
    }

    fn now() -> Instant {
        Env::system().clock.now()
    }

    fn blob(epoch: u64, number: u64) -> BlobId {
        BlobId { epoch: UploadEpoch(epoch), number }
    }

    fn next(to: u64, keep: &[u64]) -> Opening {
        Opening::Next { to: UploadEpoch(to), keep: keep.iter().map(|epoch| UploadEpoch(*epoch)).collect() }
    }

    #[tokio::test]
    async fn an_epoch_stays_open_while_an_upload_writes_under_it() {
        let epochs = Arc::new(UploadEpochs::default());
        let cell = Cell::default();
        let slow = cell.lease(&epochs).await;
        assert_eq!((slow.blob(), cell.asked.borrow().as_slice()), (blob(1, 0), &[Opening::First][..]));
        assert_eq!(cell.rotate(&epochs, now()).await, next(1, &[1]));
        let quick = cell.lease(&epochs).await;
        assert_eq!(quick.blob(), blob(2, 0));
        drop(quick);
        assert_eq!(cell.rotate(&epochs, now()).await, next(2, &[1, 2]), "the current one is kept");
        assert_eq!(cell.rotate(&epochs, now()).await, next(3, &[1, 3]), "drained");
        drop(slow);
        assert_eq!(cell.rotate(&epochs, now()).await, next(4, &[4]));
        assert_eq!(epochs.open_count(), 2);
    }

    #[tokio::test]
    async fn two_processes_that_open_the_same_epoch_give_out_different_ids() {
        let first =
            async |seed| Cell::default().lease(&Arc::new(UploadEpochs::new(&Rng::from_seed(seed)))).await.blob();
        let one = first(1).await;
        let other = first(2).await;
        assert!(one.epoch == other.epoch && one.number.abs_diff(other.number) > 1 << 40, "{one:?} {other:?}");
    }

    #[tokio::test]
    async fn an_upload_that_takes_too_long_does_not_hold_its_epoch() {
        let epochs = Arc::new(UploadEpochs::default());
        let cell = Cell::default();
        let stalled = cell.lease(&epochs).await;
        let before = now() + EPOCH_LIFE - Duration::from_secs(60);
        assert_eq!(cell.rotate(&epochs, before).await, next(1, &[1]));
        assert_eq!(cell.rotate(&epochs, now() + EPOCH_LIFE).await, next(2, &[2]));
        drop(stalled);
        assert_eq!(epochs.open_count(), 2);
    }

    #[tokio::test]
    async fn a_closed_epoch_is_followed_by_a_new_one_and_holds_no_other() {
        let epochs = Arc::new(UploadEpochs::default());
        let cell = Cell::default();
        let other = cell.lease(&epochs).await;
        cell.rotate(&epochs, now()).await;
        let refused = cell.lease(&epochs).await;
        epochs.close(refused.blob().epoch);
        assert_eq!(cell.lease(&epochs).await.blob(), blob(3, 0));
        assert_eq!(cell.asked.borrow().last(), Some(&next(2, &[1])), "{other:?} is still written");
        epochs.close(refused.blob().epoch);
        assert_eq!(cell.lease(&epochs).await.blob(), blob(3, 1), "a late word of an old epoch closes no new one");
    }

    #[tokio::test]
    async fn an_epoch_that_was_not_opened_leaves_things_as_they_were() {
        let epochs = Arc::new(UploadEpochs::default());
        let cell = Cell::default();
        let lease = cell.lease(&epochs).await;
        let failed = epochs.rotate(now(), async |_| Err::<UploadEpoch, _>("no leader")).await;
        assert_eq!(failed, Err("no leader"));
        assert_eq!(cell.lease(&epochs).await.blob(), blob(1, 1));
        assert_eq!(lease.blob(), blob(1, 0));
    }
}
