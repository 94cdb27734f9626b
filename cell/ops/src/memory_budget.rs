//! Limits the memory for request and response bodies on this node. Each direction has a budget in bytes, from which
//! memory is reserved in order of arrival.
//!
//! A buffer owns its reservation and releases it when the last reference is dropped, for example by a background write
//! or a socket's queue. Part of the budget is set aside for small bodies, so that large ones do not block them.
//!
//! No transfer depends on the speed of another's client. An upload that fills its chunk slowly moves it to the
//! [spool](super::spool) once other requests wait ([`MemoryBudget::wait_until_must_release`]). A download keeps memory
//! for a small slice, and takes more only if it is spare ([`MemoryBudget::try_acquire_spare`]).

use super::OpError;
use bulkhead_cell_limits::{
    ACCOUNT_SHARE_PERCENT, INLINE_BYTES_MAX, REQUEST_MEMORY_DIVISOR, REQUEST_MEMORY_WAIT_MAX, RESPONSE_MEMORY_WAIT_MAX,
    SMALL_BODY_RESERVE_DIVISOR,
};
use bulkhead_model::{AccountId, rejection::Reason};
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
    time::timeout,
};

/// The memory budgets for request bodies and for response bodies. Cheap to clone.
#[derive(Debug, Clone)]
pub struct MemoryBudgets {
    pub incoming: MemoryBudget,
    pub outgoing: MemoryBudget,
}

impl MemoryBudgets {
    /// Divides `bytes` between incoming and outgoing bodies.
    pub fn new(bytes: u64) -> Self {
        let incoming_bytes = bytes / REQUEST_MEMORY_DIVISOR;
        let outgoing = MemoryBudget::new(bytes - incoming_bytes).with_timeout(RESPONSE_MEMORY_WAIT_MAX);
        Self { incoming: MemoryBudget::new(incoming_bytes), outgoing }
    }
}

/// A limit on the total size of the buffers that are in memory at one time.
#[derive(Debug, Clone)]
pub struct MemoryBudget {
    shared_pool: Arc<Pool>,
    /// Memory that is set aside for bodies of up to [`INLINE_BYTES_MAX`]. When it is used up, they take memory from
    /// `shared_pool`.
    small_body_reserve: Arc<Semaphore>,
    /// Limits how much of `shared_pool` the account may hold. `None` if this is not the budget of one account.
    account_pool: Option<Arc<Pool>>,
    account_pools: AccountPools,
    /// Bytes that one account may hold.
    account_bytes_max: usize,
    timeout: Duration,
}

/// The pools of the accounts that hold memory. Entries of accounts that no longer hold any are removed when an account
/// is added.
type AccountPools = Arc<Mutex<HashMap<AccountId, Weak<Pool>>>>;

/// A semaphore of bytes that counts its waiters.
#[derive(Debug)]
struct Pool {
    total_bytes: usize,
    free_bytes: Arc<Semaphore>,
    waiter_count: AtomicUsize,
    /// Is notified when a request starts to wait for memory.
    new_waiter: Notify,
}

/// Memory that is reserved from a budget until this value is dropped.
#[derive(Debug)]
pub struct MemoryReservation {
    _permit: OwnedSemaphorePermit,
    /// The permit from the account's pool. The pool exists as long as any of its permits is held.
    _account_permit: Option<(OwnedSemaphorePermit, Arc<Pool>)>,
}

/// A guard that counts as a waiter until it is dropped.
struct Waiter<'p>(&'p Pool);

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.waiter_count.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Pool {
    fn new(bytes: usize) -> Self {
        let total_bytes = bytes.min(Semaphore::MAX_PERMITS);
        let free_bytes = Arc::new(Semaphore::new(total_bytes));
        Self { total_bytes, free_bytes, waiter_count: AtomicUsize::new(0), new_waiter: Notify::new() }
    }

    fn try_acquire_spare(&self, bytes: u32, free_percent: usize) -> Option<OwnedSemaphorePermit> {
        if self.free_bytes.available_permits() < bytes as usize + self.total_bytes / 100 * free_percent {
            return None;
        }
        self.free_bytes.clone().try_acquire_many_owned(bytes).ok()
    }

    async fn acquire_bytes(&self, bytes: u32) -> OwnedSemaphorePermit {
        if let Ok(permit) = self.free_bytes.clone().try_acquire_many_owned(bytes) {
            return permit;
        }
        self.waiter_count.fetch_add(1, Ordering::SeqCst);
        self.new_waiter.notify_waiters();
        let _waiter = Waiter(self);
        self.free_bytes.clone().acquire_many_owned(bytes).await.expect("the semaphore is never closed")
    }

    /// Returns once a request waits for bytes.
    async fn wait_for_contention(&self) {
        loop {
            // Registered before the check, so that a waiter that comes in between is not missed.
            let mut new_waiter = pin!(self.new_waiter.notified());
            new_waiter.as_mut().enable();
            if self.waiter_count.load(Ordering::SeqCst) > 0 {
                return;
            }
            new_waiter.await;
        }
    }
}

impl MemoryBudget {
    /// A budget of `bytes`, part of it reserved for small bodies.
    pub fn new(bytes: u64) -> Self {
        let reserve_bytes = bytes / SMALL_BODY_RESERVE_DIVISOR;
        Self::with_small_body_reserve(bytes - reserve_bytes, reserve_bytes)
    }

    /// A budget of `bytes` without a reserve for small bodies.
    pub fn without_small_body_reserve(bytes: u64) -> Self {
        Self::with_small_body_reserve(bytes, 0)
    }

    fn with_small_body_reserve(bytes: u64, reserve_bytes: u64) -> Self {
        let [bytes, reserve_bytes] = [bytes, reserve_bytes].map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
        Self {
            shared_pool: Arc::new(Pool::new(bytes)),
            small_body_reserve: Arc::new(Semaphore::new(reserve_bytes.min(Semaphore::MAX_PERMITS))),
            account_pool: None,
            account_pools: AccountPools::default(),
            account_bytes_max: bytes.saturating_mul(ACCOUNT_SHARE_PERCENT as usize) / 100,
            timeout: REQUEST_MEMORY_WAIT_MAX,
        }
    }

    /// The same budget for one account, which may hold [`ACCOUNT_SHARE_PERCENT`] of it.
    pub fn for_account(&self, account: AccountId) -> Self {
        let mut account_pools = self.account_pools.lock();
        let existing = account_pools.get(&account).and_then(Weak::upgrade);
        let account_pool = existing.unwrap_or_else(|| {
            account_pools.retain(|_, pool| pool.strong_count() > 0);
            let account_pool = Arc::new(Pool::new(self.account_bytes_max));
            account_pools.insert(account, Arc::downgrade(&account_pool));
            account_pool
        });

        Self { account_pool: Some(account_pool), ..self.clone() }
    }

    /// The same budget, for which [`MemoryBudget::acquire`] waits up to `timeout`.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Reserves `bytes` without waiting, if `free_percent` of the node's and the account's memory stays free.
    pub fn try_acquire_spare(&self, bytes: u32, free_percent: usize) -> Option<MemoryReservation> {
        let account_permit = match &self.account_pool {
            Some(pool) => Some((pool.try_acquire_spare(bytes, free_percent)?, Arc::clone(pool))),
            None => None,
        };
        let permit = self.shared_pool.try_acquire_spare(bytes, free_percent)?;
        Some(MemoryReservation { _permit: permit, _account_permit: account_permit })
    }

    /// Reserves `bytes`, waiting behind earlier requests if necessary.
    ///
    /// # Errors
    /// Returns [`OpError::SlowDown`] if the memory is not available within the budget's timeout, which is longer for
    /// response bodies than for request bodies.
    pub async fn acquire(&self, bytes: u32) -> Result<MemoryReservation, OpError> {
        if bytes as usize <= INLINE_BYTES_MAX
            && let Ok(permit) = self.small_body_reserve.clone().try_acquire_many_owned(bytes)
        {
            return Ok(MemoryReservation { _permit: permit, _account_permit: None });
        }

        let acquire = async {
            let account_permit = match &self.account_pool {
                Some(account_pool) => Some((account_pool.acquire_bytes(bytes).await, Arc::clone(account_pool))),
                None => None,
            };
            MemoryReservation { _permit: self.shared_pool.acquire_bytes(bytes).await, _account_permit: account_permit }
        };

        timeout(self.timeout, acquire).await.map_err(|_| OpError::SlowDown(Reason::BodyMemoryExhausted))
    }

    /// Like [`MemoryBudget::acquire`], but caps `bytes` at the limit for one account.
    pub async fn acquire_up_to(&self, bytes: u64) -> Result<MemoryReservation, OpError> {
        self.acquire(self.cap_at_account_limit(bytes)).await
    }

    pub fn cap_at_account_limit(&self, bytes: u64) -> u32 {
        u32::try_from(bytes.min(self.account_bytes_max as u64)).unwrap_or(u32::MAX)
    }

    /// Returns the number of bytes that are not reserved.
    pub fn free_bytes(&self) -> usize {
        self.shared_pool.free_bytes.available_permits() + self.small_body_reserve.available_permits()
    }

    /// Completes when memory that was reserved at the time of this call must be released. That is the case once
    /// `grace` has passed and another request waits for the node's memory or for the same account's pool.
    pub async fn wait_until_must_release(&self, grace: Duration) {
        tokio::time::sleep(grace).await;
        match &self.account_pool {
            Some(account_pool) => tokio::select! {
                () = account_pool.wait_for_contention() => {}
                () = self.shared_pool.wait_for_contention() => {}
            },
            None => self.shared_pool.wait_for_contention().await,
        }
    }
}

impl MemoryReservation {
    /// Ties the reservation to `bytes`. It is released when the last clone of the result is dropped.
    pub fn attach_to<T: AsRef<[u8]> + Send + 'static>(self, bytes: T) -> Bytes {
        Bytes::from_owner(ReservedBytes { bytes, _reservation: self })
    }

    /// Ties the reservation to two buffers, such as the plaintext and the ciphertext of one chunk. It is released when
    /// both have been dropped, but each buffer frees its own memory when it is dropped.
    pub fn attach_to_pair(self, buffers: [Vec<u8>; 2]) -> [Bytes; 2] {
        let reservation = Arc::new(self);
        buffers.map(|bytes| Bytes::from_owner(ReservedBytes { bytes, _reservation: Arc::clone(&reservation) }))
    }
}

/// Ties `guard`, such as a reservation, to several buffers. It is dropped when all of them have been dropped.
pub fn attach_to_buffers<G: Send + Sync + 'static>(guard: G, buffers: Vec<Bytes>) -> Vec<Bytes> {
    let guard = Arc::new(guard);
    buffers
        .into_iter()
        .map(|bytes| Bytes::from_owner(ReservedBytes { bytes, _reservation: Arc::clone(&guard) }))
        .collect()
}

struct ReservedBytes<T, S> {
    bytes: T,
    _reservation: S,
}

impl<T: AsRef<[u8]>, S> AsRef<[u8]> for ReservedBytes<T, S> {
    fn as_ref(&self) -> &[u8] {
        self.bytes.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_limits::CHUNK_FILL_TIMEOUT;
    use tokio::time::sleep;

    #[tokio::test]
    async fn reservation_is_released_with_the_last_clone_of_its_bytes() {
        let budget = MemoryBudget::new(10);
        let bytes = budget.acquire(7).await.expect("the budget has enough memory").attach_to(vec![1, 2, 3]);
        let slice = bytes.slice(1..);
        drop(bytes);
        assert_eq!(budget.free_bytes(), 3);
        assert_eq!(&slice[..], [2, 3]);
        drop(slice);
        assert_eq!(budget.free_bytes(), 10);
    }

    #[tokio::test(start_paused = true)]
    async fn small_body_gets_memory_when_large_bodies_exhaust_their_pool() {
        let chunk_bytes = 4 << 20;
        let mut reservations = Vec::new();
        let budget = MemoryBudget::new(64 << 20);
        while let Ok(reservation) = budget.acquire(chunk_bytes).await {
            reservations.push(reservation);
        }

        assert!(reservations.len() >= 13);
        for _ in 0..100 {
            reservations.push(
                budget.acquire(INLINE_BYTES_MAX as u32).await.expect("the reserve for small bodies is still free"),
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn busy_account_leaves_memory_to_others_and_does_not_reclaim_theirs() {
        let account = |n| AccountId::new(AccountId::FIRST + n).expect("in range");
        let chunk_bytes = 4 << 20;
        let mut reservations = Vec::new();
        let budget = MemoryBudget::new(64 << 20);
        let busy_account_budget = budget.for_account(account(1));
        let quiet_account_budget = budget.for_account(account(2));
        while let Ok(reservation) = budget.for_account(account(1)).acquire(chunk_bytes).await {
            reservations.push(reservation);
        }

        drop(busy_account_budget);
        reservations.push(quiet_account_budget.acquire(chunk_bytes).await.expect("memory remains for other accounts"));
        let mut must_release = pin!(quiet_account_budget.wait_until_must_release(CHUNK_FILL_TIMEOUT));
        let acquire_over_account_limit =
            async { while budget.for_account(account(1)).acquire(chunk_bytes).await.is_err() {} };
        tokio::select! {
            () = &mut must_release => panic!("one account had to release its memory because a different account \
                reached its own limit"),
            () = acquire_over_account_limit => panic!("an account got more than its limit"),
            () = sleep(CHUNK_FILL_TIMEOUT * 10) => {}
        }

        drop(reservations);
        assert_eq!(budget.free_bytes(), 64 << 20);
    }

    #[tokio::test(start_paused = true)]
    async fn slowly_filled_buffer_is_reclaimed_once_others_wait() {
        let budget = MemoryBudget::new(10);
        let _reservation = budget.acquire(9).await.expect("the budget has enough memory");
        let mut must_release = pin!(budget.wait_until_must_release(CHUNK_FILL_TIMEOUT));
        assert!(
            timeout(CHUNK_FILL_TIMEOUT * 10, &mut must_release).await.is_err(),
            "the memory need not be released while no request waits"
        );

        let (_, result) = tokio::join!(must_release, budget.acquire(4));
        assert!(result.is_err(), "the memory is still reserved, so the waiter times out");
        let mut early_must_release = pin!(budget.wait_until_must_release(CHUNK_FILL_TIMEOUT));
        let (early_result, _) =
            tokio::join!(timeout(CHUNK_FILL_TIMEOUT / 2, &mut early_must_release), budget.acquire(4));
        assert!(early_result.is_err(), "a new reservation is not reclaimed before the fill timeout");
    }

    #[tokio::test]
    async fn waiting_too_long_returns_slow_down() {
        let budget = MemoryBudget { timeout: Duration::from_millis(1), ..MemoryBudget::new(10) };
        let _reservation = budget.acquire(7).await.expect("the budget has enough memory");
        assert!(matches!(budget.acquire(4).await, Err(OpError::SlowDown(_))));
    }
}
