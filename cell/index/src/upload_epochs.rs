//! Allocates blob ids from this process's upload epochs. An upload epoch is a period in which one node writes blobs.
//! Its unreferenced blobs can be freed only after it is closed.
//!
//! ```text
//!  current ─► older, while uploads still use it ─► closed by the command that opens a later epoch
//!      └──────────┴─► abandoned, if it has been open for too long
//! ```
//!
//! Invariants: only one process uses an epoch, and it numbers its blobs in ascending order, so no blob id is used
//! twice. An epoch stays open while an upload holds a [`BlobLease`] on it, but no longer than
//! [`UPLOAD_EPOCH_LIFETIME`]. After that, `apply` rejects the upload's blobs.
//!
//! A blob's encryption key is derived from its id. The id must therefore not recur in another cell, or in a cell that
//! was restored from a copy and opens the same epochs again. For this reason, each process starts at a random blob
//! number.

use super::record::{BlobId, UploadEpoch};
use bulkhead_cell_limits::{UPLOAD_EPOCH_LIFETIME, UPLOAD_EPOCHS_PER_NODE_MAX};
use bulkhead_service::env::Rng;
use parking_lot::Mutex;
use std::{collections::BTreeMap, future::Future, sync::Arc};
use tokio::time::Instant;

/// The request with which this process opens its next epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OpenEpochRequest {
    /// Opens the process's first epoch. Any epochs that are still open for this node belong to an earlier process, and
    /// are closed.
    First,
    /// Opens another epoch, and closes the process's epochs up to `close_up_to`, except those in `keep_open`, which
    /// uploads still use.
    Next { close_up_to: UploadEpoch, keep_open: Vec<UploadEpoch> },
}

/// An epoch that was opened and is not known to be closed.
#[derive(Debug)]
struct EpochState {
    opened_at: Instant,
    next_blob_number: u64,
    lease_count: usize,
}

#[derive(Debug, Default)]
struct AllocatorState {
    open_epochs: BTreeMap<UploadEpoch, EpochState>,
    /// The epoch that new blob ids are taken from.
    current: Option<UploadEpoch>,
    /// The most recently opened epoch, even if it has since been closed.
    newest: Option<UploadEpoch>,
    /// The number of the first blob in each epoch.
    first_blob_number: u64,
}

/// The upload epochs of this process.
#[derive(Debug, Default)]
pub struct UploadEpochs {
    state: Mutex<AllocatorState>,
    /// Held while an epoch is opened, so that concurrent callers open only one.
    open_lock: tokio::sync::Mutex<()>,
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
        if let Some(epoch_state) = self.epochs.state.lock().open_epochs.get_mut(&self.blob.epoch) {
            epoch_state.lease_count -= 1;
        }
    }
}

impl UploadEpochs {
    pub fn new(rng: &Rng) -> Self {
        // Use only 63 random bits, so that incrementing the blob number never overflows.
        let state = AllocatorState { first_blob_number: rng.u64() >> 1, ..AllocatorState::default() };
        Self { state: Mutex::new(state), ..Self::default() }
    }

    /// Allocates the next blob id. Calls `open_epoch` if there is no current epoch.
    ///
    /// # Errors
    /// Fails if `open_epoch` fails.
    pub async fn lease<E, F: Future<Output = Result<UploadEpoch, E>>>(
        self: &Arc<Self>,
        now: Instant,
        open_epoch: impl Fn(OpenEpochRequest) -> F,
    ) -> Result<BlobLease, E> {
        loop {
            if let Some(lease) = self.lease_from_current_epoch() {
                return Ok(lease);
            }
            let _open_guard = self.open_lock.lock().await;
            if self.state.lock().current.is_none() {
                self.open(now, &open_epoch).await?;
            }
        }
    }

    /// Opens another epoch, and closes the epochs without uploads.
    ///
    /// # Errors
    /// Fails if `open_epoch` fails.
    pub async fn rotate<E, F: Future<Output = Result<UploadEpoch, E>>>(
        &self,
        now: Instant,
        open_epoch: impl Fn(OpenEpochRequest) -> F,
    ) -> Result<(), E> {
        let _open_guard = self.open_lock.lock().await;
        self.open(now, &open_epoch).await
    }

    /// Stops using `epoch`, which the index has closed.
    pub fn record_closed(&self, epoch: UploadEpoch) {
        let mut state = self.state.lock();
        state.open_epochs.remove(&epoch);
        state.current = state.current.filter(|current| *current != epoch);
    }

    /// Returns the number of this process's epochs that are not known to be closed.
    pub fn open_count(&self) -> usize {
        self.state.lock().open_epochs.len()
    }

    async fn open<E, F: Future<Output = Result<UploadEpoch, E>>>(
        &self,
        now: Instant,
        open_epoch: &impl Fn(OpenEpochRequest) -> F,
    ) -> Result<(), E> {
        let open_request = self.state.lock().plan_open_request(now);
        let epoch = open_epoch(open_request.clone()).await?;
        self.state.lock().record_opened(epoch, &open_request, now);
        Ok(())
    }

    fn lease_from_current_epoch(self: &Arc<Self>) -> Option<BlobLease> {
        let blob = self.state.lock().next_blob()?;
        Some(BlobLease { blob, epochs: Arc::clone(self) })
    }
}

impl AllocatorState {
    fn next_blob(&mut self) -> Option<BlobId> {
        let epoch = self.current?;
        let epoch_state = self.open_epochs.get_mut(&epoch)?;
        let number = epoch_state.next_blob_number;
        epoch_state.next_blob_number += 1;
        epoch_state.lease_count += 1;
        Some(BlobId { epoch, number })
    }

    /// Decides which epochs the next request closes, without changing any state. Keeps the current epoch even if it has
    /// no uploads, because one may start before the next epoch is open.
    fn plan_open_request(&self, now: Instant) -> OpenEpochRequest {
        let Some(close_up_to) = self.newest else { return OpenEpochRequest::First };
        let is_in_use = |(epoch, epoch_state): &(&UploadEpoch, &EpochState)| {
            epoch_state.lease_count > 0 || self.current == Some(**epoch)
        };
        let is_within_lifetime = |(_, epoch_state): &(&UploadEpoch, &EpochState)| {
            now.saturating_duration_since(epoch_state.opened_at) < UPLOAD_EPOCH_LIFETIME
        };
        let kept_epochs =
            self.open_epochs.iter().rev().filter(is_in_use).filter(is_within_lifetime).map(|(epoch, _)| *epoch);
        let mut keep_open: Vec<_> = kept_epochs.take(UPLOAD_EPOCHS_PER_NODE_MAX - 1).collect();
        keep_open.reverse();
        OpenEpochRequest::Next { close_up_to, keep_open }
    }

    fn record_opened(&mut self, epoch: UploadEpoch, open_request: &OpenEpochRequest, now: Instant) {
        let is_kept = |epoch: &UploadEpoch| match open_request {
            OpenEpochRequest::First => false,
            OpenEpochRequest::Next { keep_open, .. } => keep_open.contains(epoch),
        };
        self.open_epochs.retain(|epoch, _| is_kept(epoch));
        self.open_epochs
            .insert(epoch, EpochState { opened_at: now, next_blob_number: self.first_blob_number, lease_count: 0 });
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
    struct FakeCell {
        requests: RefCell<Vec<OpenEpochRequest>>,
    }

    impl FakeCell {
        async fn open(&self, open_request: OpenEpochRequest) -> Result<UploadEpoch, Infallible> {
            self.requests.borrow_mut().push(open_request);
            Ok(UploadEpoch(self.requests.borrow().len() as u64))
        }

        async fn lease(&self, epochs: &Arc<UploadEpochs>) -> BlobLease {
            match epochs.lease(now(), |open_request| self.open(open_request)).await {
                Ok(lease) => lease,
                Err(never) => match never {},
            }
        }

        async fn rotate(&self, epochs: &UploadEpochs, now: Instant) -> OpenEpochRequest {
            match epochs.rotate(now, |open_request| self.open(open_request)).await {
                Ok(()) => self.requests.borrow().last().expect("the rotation made a request").clone(),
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

    fn next_epoch_request(close_up_to: u64, keep_open: &[u64]) -> OpenEpochRequest {
        OpenEpochRequest::Next {
            close_up_to: UploadEpoch(close_up_to),
            keep_open: keep_open.iter().map(|epoch| UploadEpoch(*epoch)).collect(),
        }
    }

    #[tokio::test]
    async fn epoch_stays_open_while_an_upload_uses_it() {
        let epochs = Arc::new(UploadEpochs::default());
        let cell = FakeCell::default();
        let long_lived_lease = cell.lease(&epochs).await;
        assert_eq!(
            (long_lived_lease.blob(), cell.requests.borrow().as_slice()),
            (blob(1, 0), &[OpenEpochRequest::First][..])
        );
        assert_eq!(cell.rotate(&epochs, now()).await, next_epoch_request(1, &[1]));

        let short_lived_lease = cell.lease(&epochs).await;
        assert_eq!(short_lived_lease.blob(), blob(2, 0));
        drop(short_lived_lease);
        assert_eq!(cell.rotate(&epochs, now()).await, next_epoch_request(2, &[1, 2]), "the current epoch stays open");
        assert_eq!(
            cell.rotate(&epochs, now()).await,
            next_epoch_request(3, &[1, 3]),
            "epoch 2 has no uploads and is closed"
        );
        drop(long_lived_lease);
        assert_eq!(cell.rotate(&epochs, now()).await, next_epoch_request(4, &[4]));
        assert_eq!(epochs.open_count(), 2);
    }

    #[tokio::test]
    async fn processes_with_same_epoch_allocate_different_ids() {
        let allocate_first_blob =
            async |seed| FakeCell::default().lease(&Arc::new(UploadEpochs::new(&Rng::from_seed(seed)))).await.blob();
        let first_blob = allocate_first_blob(1).await;
        let second_blob = allocate_first_blob(2).await;
        assert!(
            first_blob.epoch == second_blob.epoch && first_blob.number.abs_diff(second_blob.number) > 1 << 40,
            "{first_blob:?} {second_blob:?}"
        );
    }

    #[tokio::test]
    async fn stalled_upload_does_not_keep_its_epoch_open() {
        let epochs = Arc::new(UploadEpochs::default());
        let cell = FakeCell::default();
        let stalled_lease = cell.lease(&epochs).await;
        let before_expiry = now() + UPLOAD_EPOCH_LIFETIME - Duration::from_secs(60);
        assert_eq!(cell.rotate(&epochs, before_expiry).await, next_epoch_request(1, &[1]));
        assert_eq!(cell.rotate(&epochs, now() + UPLOAD_EPOCH_LIFETIME).await, next_epoch_request(2, &[2]));
        drop(stalled_lease);
        assert_eq!(epochs.open_count(), 2);
    }

    #[tokio::test]
    async fn closing_current_epoch_opens_new_one_and_keeps_leased_ones() {
        let epochs = Arc::new(UploadEpochs::default());
        let cell = FakeCell::default();
        let older_lease = cell.lease(&epochs).await;
        cell.rotate(&epochs, now()).await;

        let rejected_lease = cell.lease(&epochs).await;
        epochs.record_closed(rejected_lease.blob().epoch);
        assert_eq!(cell.lease(&epochs).await.blob(), blob(3, 0));
        assert_eq!(
            cell.requests.borrow().last(),
            Some(&next_epoch_request(2, &[1])),
            "the epoch of {older_lease:?} stays open"
        );

        epochs.record_closed(rejected_lease.blob().epoch);
        assert_eq!(
            cell.lease(&epochs).await.blob(),
            blob(3, 1),
            "closing an old epoch again does not affect the current one"
        );
    }

    #[tokio::test]
    async fn failed_rotation_keeps_current_epoch() {
        let epochs = Arc::new(UploadEpochs::default());
        let cell = FakeCell::default();
        let lease = cell.lease(&epochs).await;
        let result = epochs.rotate(now(), async |_| Err::<UploadEpoch, _>("no leader")).await;
        assert_eq!(result, Err("no leader"));
        assert_eq!(cell.lease(&epochs).await.blob(), blob(1, 1));
        assert_eq!(lease.blob(), blob(1, 0));
    }
}
