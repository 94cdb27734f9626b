//! Limits the memory for request and response bodies on this node: one budget in bytes for each direction, granted in order of arrival.
//!
//! A buffer owns its share of the budget and returns it when its last reference is dropped, for example by a background copy or a socket's queue.
//! The share for a whole chunk is taken before its first byte arrives, so requests cannot deadlock on half-filled chunks. Part of the budget is
//! reserved for small bodies, so that large, slow ones do not block them. A client that fills its share slowly loses it once other requests
//! wait for memory ([`Budget::reclaim_requested`]).

use super::OpError;
use bulkhead_cell_limits::{
    ACCOUNT_SHARE_PERCENT, BUDGET_PIECE_TIMEOUT, BUDGET_SMALL_FRACTION, BUDGET_TIMEOUT, FILL_TIMEOUT, INLINE_BYTES_MAX,
};
use bulkhead_model::{AccountId, refusal::Reason};
use bytes::Bytes;
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    pin::pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore},
    time::{sleep, timeout},
};

/// Both budgets. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Budgets {
    pub incoming: Budget,
    pub outgoing: Budget,
}

impl Budgets {
    /// Divides `bytes` between incoming and outgoing bodies.
    pub fn new(bytes: u64) -> Self {
        let half = bytes / 2;
        let outgoing = Budget { patience: BUDGET_PIECE_TIMEOUT, ..Budget::new(half) };
        Self { incoming: Budget::new(half), outgoing }
    }
}

/// A limit on bytes held at once.
#[derive(Debug, Clone)]
pub struct Budget {
    all: Arc<Pool>,
    /// Reserved for bodies up to [`INLINE_BYTES_MAX`]. When it is used up they take from `all`.
    small: Arc<Semaphore>,
    /// What the account may hold of `all`; `None` if this is not the budget of one account.
    own: Option<Arc<Pool>>,
    accounts: Accounts,
    /// Bytes that one account may hold.
    own_bytes: usize,
    patience: Duration,
}

/// The pools of accounts that hold memory. Those of others are removed when the next account is added.
type Accounts = Arc<Mutex<HashMap<AccountId, Weak<Pool>>>>;

/// A semaphore of bytes that counts its waiters.
#[derive(Debug)]
struct Pool {
    free: Arc<Semaphore>,
    waiting: AtomicUsize,
    /// Signals a new waiter.
    begun: Notify,
}

/// A share of a budget.
#[derive(Debug)]
pub struct Share {
    _permit: OwnedSemaphorePermit,
    /// The part of the account's pool, which exists as long as any of it is held.
    _own: Option<(OwnedSemaphorePermit, Arc<Pool>)>,
}

/// Counts as waiting until it is dropped.
struct Waiter<'p>(&'p Pool);

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Pool {
    fn new(bytes: usize) -> Self {
        let free = Arc::new(Semaphore::new(bytes.min(Semaphore::MAX_PERMITS)));
        Self { free, waiting: AtomicUsize::new(0), begun: Notify::new() }
    }

    async fn take(&self, bytes: u32) -> OwnedSemaphorePermit {
        if let Ok(permit) = self.free.clone().try_acquire_many_owned(bytes) {
            return permit;
        }
        self.waiting.fetch_add(1, Ordering::SeqCst);
        self.begun.notify_waiters();
        let _waiter = Waiter(self);
        self.free.clone().acquire_many_owned(bytes).await.expect("the semaphore is never closed")
    }

    /// Returns once a request waits for bytes.
    async fn pressed(&self) {
        loop {
            // Registered before the check, so that a waiter that comes in between is not missed.
            let mut begun = pin!(self.begun.notified());
            begun.as_mut().enable();
            if self.waiting.load(Ordering::SeqCst) > 0 {
                return;
            }
            begun.await;
        }
    }
}

impl Budget {
    /// A budget of `bytes`, part of it reserved for small bodies.
    pub fn new(bytes: u64) -> Self {
        let small = bytes / BUDGET_SMALL_FRACTION;
        Self::divided(bytes - small, small)
    }

    /// A budget of `bytes` without a reserve for small bodies.
    pub fn undivided(bytes: u64) -> Self {
        Self::divided(bytes, 0)
    }

    fn divided(bytes: u64, small: u64) -> Self {
        let [bytes, small] = [bytes, small].map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
        Self {
            all: Arc::new(Pool::new(bytes)),
            small: Arc::new(Semaphore::new(small.min(Semaphore::MAX_PERMITS))),
            own: None,
            accounts: Accounts::default(),
            own_bytes: bytes.saturating_mul(ACCOUNT_SHARE_PERCENT as usize) / 100,
            patience: BUDGET_TIMEOUT,
        }
    }

    /// The same budget for one account, which may hold [`ACCOUNT_SHARE_PERCENT`] of it.
    pub fn of(&self, account: AccountId) -> Self {
        let mut accounts = self.accounts.lock();
        let known = accounts.get(&account).and_then(Weak::upgrade);
        let own = known.unwrap_or_else(|| {
            accounts.retain(|_, pool| pool.strong_count() > 0);
            let own = Arc::new(Pool::new(self.own_bytes));
            accounts.insert(account, Arc::downgrade(&own));
            own
        });
        Self { own: Some(own), ..self.clone() }
    }

    /// Waits for a share of `bytes`, behind earlier requests.
    ///
    /// # Errors
    /// [`OpError::SlowDown`] when there is none within [`BUDGET_TIMEOUT`], or [`BUDGET_PIECE_TIMEOUT`] for a response body.
    pub async fn take(&self, bytes: u32) -> Result<Share, OpError> {
        if bytes as usize <= INLINE_BYTES_MAX
            && let Ok(permit) = self.small.clone().try_acquire_many_owned(bytes)
        {
            return Ok(Share { _permit: permit, _own: None });
        }
        let taking = async {
            let own = match &self.own {
                Some(own) => Some((own.take(bytes).await, Arc::clone(own))),
                None => None,
            };
            Share { _permit: self.all.take(bytes).await, _own: own }
        };
        timeout(self.patience, taking).await.map_err(|_| OpError::SlowDown(Reason::BodyMemory))
    }

    /// Like [`Budget::take`], but takes no more than one account can ever get.
    pub async fn take_up_to(&self, bytes: u64) -> Result<Share, OpError> {
        self.take(u32::try_from(bytes.min(self.own_bytes as u64)).unwrap_or(u32::MAX)).await
    }

    /// Free bytes.
    pub fn free(&self) -> usize {
        self.all.free.available_permits() + self.small.available_permits()
    }

    /// Returns when a share taken at the time of this call must be given up: after [`FILL_TIMEOUT`], once a request waits for the node's memory or
    /// for the part of the same account.
    pub async fn reclaim_requested(&self) {
        sleep(FILL_TIMEOUT).await;
        match &self.own {
            Some(own) => tokio::select! {
                () = own.pressed() => {}
                () = self.all.pressed() => {}
            },
            None => self.all.pressed().await,
        }
    }
}

impl Share {
    /// Ties the share to `bytes`: it returns to the budget when the last clone of the result is dropped.
    pub fn hold<T: AsRef<[u8]> + Send + 'static>(self, bytes: T) -> Bytes {
        Bytes::from_owner(HeldBytes { bytes, _share: self })
    }

    /// Ties the share to the parts of a slice: it returns when all are dropped.
    pub fn hold_parts(self, parts: Vec<Bytes>) -> Vec<Bytes> {
        let share = Arc::new(self);
        parts.into_iter().map(|bytes| Bytes::from_owner(HeldBytes { bytes, _share: Arc::clone(&share) })).collect()
    }

    /// Ties the share to two forms of the same bytes: it returns when both are dropped. Each frees its own memory.
    pub fn hold_both(self, forms: [Vec<u8>; 2]) -> [Bytes; 2] {
        let share = Arc::new(self);
        forms.map(|bytes| Bytes::from_owner(HeldBytes { bytes, _share: Arc::clone(&share) }))
    }
}

struct HeldBytes<T, S> {
    bytes: T,
    _share: S,
}

impl<T: AsRef<[u8]>, S> AsRef<[u8]> for HeldBytes<T, S> {
    fn as_ref(&self) -> &[u8] {
        self.bytes.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_share_returns_with_the_last_clone_of_its_bytes() {
        let budget = Budget::new(10);
        let bytes = budget.take(7).await.expect("free").hold(vec![1, 2, 3]);
        let slice = bytes.slice(1..);
        drop(bytes);
        assert_eq!(budget.free(), 3);
        assert_eq!(&slice[..], [2, 3]);
        drop(slice);
        assert_eq!(budget.free(), 10);
    }

    #[tokio::test(start_paused = true)]
    async fn a_small_body_finds_room_though_large_ones_hold_all_there_is_for_them() {
        let chunk = 4 << 20;
        let mut held = Vec::new();
        let budget = Budget::new(64 << 20);
        while let Ok(share) = budget.take(chunk).await {
            held.push(share);
        }
        assert!(held.len() >= 13);
        for _ in 0..100 {
            held.push(budget.take(INLINE_BYTES_MAX as u32).await.expect("kept for small ones"));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn one_account_leaves_memory_to_others_and_its_own_pressure_is_its_own() {
        let account = |n| AccountId::new(AccountId::FIRST + n).expect("in range");
        let chunk = 4 << 20;
        let mut held = Vec::new();
        let budget = Budget::new(64 << 20);
        let busy = budget.of(account(1));
        let quiet = budget.of(account(2));
        while let Ok(share) = budget.of(account(1)).take(chunk).await {
            held.push(share);
        }
        drop(busy);
        held.push(quiet.take(chunk).await.expect("left to others"));
        let mut wanted = pin!(quiet.reclaim_requested());
        let again = async { while budget.of(account(1)).take(chunk).await.is_err() {} };
        tokio::select! {
            () = &mut wanted => panic!("its share is wanted, though there is memory for all but one account"),
            () = again => panic!("more than its part was given to an account"),
            () = sleep(FILL_TIMEOUT * 10) => {}
        }
        drop(held);
        assert_eq!(budget.free(), 64 << 20);
    }

    #[tokio::test(start_paused = true)]
    async fn a_share_that_is_filled_slowly_is_wanted_back_once_others_wait() {
        let budget = Budget::new(10);
        let _held = budget.take(9).await.expect("free");
        let mut wanted = pin!(budget.reclaim_requested());
        assert!(timeout(FILL_TIMEOUT * 10, &mut wanted).await.is_err(), "nobody waits");
        let (_, taken) = tokio::join!(wanted, budget.take(4));
        assert!(taken.is_err(), "nothing was given back here");
        let mut early = pin!(budget.reclaim_requested());
        let (early, _) = tokio::join!(timeout(BUDGET_TIMEOUT, &mut early), budget.take(4));
        assert!(early.is_err(), "a share that was just taken");
    }

    #[tokio::test]
    async fn whoever_waits_too_long_is_told_to_slow_down() {
        let budget = Budget { patience: Duration::from_millis(1), ..Budget::new(10) };
        let _held = budget.take(7).await.expect("free");
        assert!(matches!(budget.take(4).await, Err(OpError::SlowDown(_))));
    }
}
