//! Rate and concurrency limits per account, enforced by all nodes of the cell together. The limits are stored in the
//! index. Each node has a share of them. In periodic rounds, the nodes exchange their demand and lend each other
//! shares, so that the shares follow the account's traffic.
//!
//! A request is rejected before its body is read. Bytes are charged as they are transferred, and a stream is never cut
//! off. An account that transferred too many bytes goes into debt, which delays its next request. A large upload is
//! slowed to the account's rate. Memory use is bounded by the number of active accounts. This module must not depend on
//! HTTP or on where the limits are stored.

mod account;
pub mod exchange;
mod share;
mod token_bucket;
mod upload_pacer;

pub use account::LimitExceeded;
pub use share::LimitDimension;

use account::AccountRates;
use bulkhead_cell_limits::{
    ACCOUNTS_ACTIVE_MAX, ACCOUNTS_PER_DEMAND_REPORT_MAX, BYTES_PER_DEMAND_UNIT, LENT_RATE_RECLAIM_DELAY,
    RATE_LIMITS_POLL_INTERVAL,
};
use bulkhead_model::{AccountId, EffectiveLimits, NodeId};
use bulkhead_service::env::Clock;
use parking_lot::Mutex;
use share::{DIMENSION_COUNT, FULL_SHARE, PerDimension};
use std::{
    collections::{HashMap, hash_map::Entry},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::Duration,
};
use tokio::time::Instant;
use upload_pacer::UploadPacer;

/// Reads an account's current limits.
pub type LimitsSource = Arc<dyn Fn(AccountId) -> EffectiveLimits + Send + Sync>;

/// The reason why the limiter rejects a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LimitError {
    LimitExceeded(LimitExceeded),
    /// This node already tracks the maximum number of active accounts.
    TooManyAccounts,
}

/// Enforces the limits of all active accounts on this node. Cheap to clone.
#[derive(Clone)]
pub struct RateLimiter(Arc<LimiterInner>);

struct LimiterInner {
    clock: Clock,
    limits_source: LimitsSource,
    started_at: Instant,
    /// Number of nodes in the cell.
    node_count: AtomicU32,
    account_table: Mutex<AccountTable>,
}

#[derive(Default)]
struct AccountTable {
    accounts: HashMap<AccountId, AccountRates>,
    /// The last demand that each peer reported, and the time of that report.
    peer_demands: HashMap<NodeId, (Instant, HashMap<AccountId, PerDimension>)>,
    last_round_at: Option<Instant>,
}

impl RateLimiter {
    /// Creates a limiter that tracks no accounts yet. The limits of an active account are reread from `limits_source`
    /// every [`RATE_LIMITS_POLL_INTERVAL`].
    pub fn new(limits_source: LimitsSource, clock: Clock) -> Self {
        let started_at = clock.now();
        Self(Arc::new(LimiterInner {
            clock,
            limits_source,
            started_at,
            node_count: AtomicU32::new(1),
            account_table: Mutex::default(),
        }))
    }

    /// Returns an account's limits, which apply to the whole cell.
    pub fn limits(&self, account: AccountId) -> EffectiveLimits {
        (self.0.limits_source)(account)
    }

    /// Admits a request if its account is within its limits. Dropping the permit ends the request. A write is charged
    /// its declared length, `body_len`, in advance.
    ///
    /// # Errors
    /// Fails if the account is over a limit.
    pub fn admit(
        &self,
        account: AccountId,
        request_dimension: LimitDimension,
        body_len: u64,
    ) -> Result<Permit, LimitError> {
        self.admit_with(account, request_dimension, body_len, AccountRates::start_request)
    }

    /// Checks whether [`RateLimiter::admit`] would reject a request, without charging anything. It is used for requests
    /// whose signature has not been verified yet. A rejection here is called an *early rejection*.
    ///
    /// # Errors
    /// Fails if the account is over a limit.
    pub fn check_before_authentication(
        &self,
        account: AccountId,
        request_dimension: LimitDimension,
    ) -> Result<(), LimitError> {
        // An account that is not in the table has sent no requests recently, so it cannot be over a limit.
        if !self.0.account_table.lock().accounts.contains_key(&account) {
            return Ok(());
        }

        // Refresh the limits before rejecting, because they may have been raised.
        self.ensure_account_loaded(account)?;
        let now = self.0.clock.now();
        let node_count = self.node_count();
        let mut account_table = self.0.account_table.lock();
        let Some(account_rates) = account_table.accounts.get_mut(&account) else { return Ok(()) };
        account_rates.check_before_authentication(request_dimension, node_count, now).map_err(LimitError::LimitExceeded)
    }

    /// Adds requests that [`RateLimiter::check_before_authentication`] rejected to the account's demand, which
    /// determines how the nodes lend each other shares. Their signatures were not verified, so the caller counts them
    /// only after an authenticated request has been rejected too.
    pub fn count_early_rejections(&self, account: AccountId, request_dimension: LimitDimension, requests: u64) {
        if let Some(account_rates) = self.0.account_table.lock().accounts.get_mut(&account) {
            account_rates.count_early_rejections(request_dimension, requests);
        }
    }

    /// Charges the additional items of an admitted batch request, such as the keys of a multi-object delete, as
    /// separate requests.
    ///
    /// # Errors
    /// Fails if the account is still in debt for an earlier batch.
    pub fn charge_batch_items(
        &self,
        account: AccountId,
        request_dimension: LimitDimension,
        item_count: u64,
        is_retry: bool,
    ) -> Result<(), LimitError> {
        let now = self.0.clock.now();
        let node_count = self.node_count();
        let mut account_table = self.0.account_table.lock();
        let account_rates = account_table.accounts.get_mut(&account).ok_or(LimitError::TooManyAccounts)?;
        account_rates
            .charge_batch_items(request_dimension, item_count, is_retry, node_count, now)
            .map_err(LimitError::LimitExceeded)
    }

    /// Admits a retry of a request that may have been executed, even over the limit, so that the client learns the
    /// outcome. The retry is added to the account's debt.
    ///
    /// # Errors
    /// Fails if the node already tracks the maximum number of active accounts.
    pub fn admit_retry(
        &self,
        account: AccountId,
        request_dimension: LimitDimension,
        body_len: u64,
    ) -> Result<Permit, LimitError> {
        self.admit_with(account, request_dimension, body_len, |account_rates, request_dimension, node_count, now| {
            account_rates.admit_retry(request_dimension, node_count, now);
            Ok(())
        })
    }

    fn admit_with(
        &self,
        account: AccountId,
        request_dimension: LimitDimension,
        body_len: u64,
        admit: impl Fn(&mut AccountRates, LimitDimension, u32, Instant) -> Result<(), LimitExceeded>,
    ) -> Result<Permit, LimitError> {
        for _ in 0..2 {
            self.ensure_account_loaded(account)?;
            let now = self.0.clock.now();
            let node_count = self.node_count();
            let mut account_table = self.0.account_table.lock();

            // Try again if `finish_demand_round` removed the account as idle after it was loaded.
            let Some(account_rates) = account_table.accounts.get_mut(&account) else { continue };
            admit(account_rates, request_dimension, node_count, now).map_err(LimitError::LimitExceeded)?;

            let prepaid_bytes = if request_dimension == LimitDimension::Writes { body_len } else { 0 };
            if prepaid_bytes > 0 {
                account_rates.prepay_upload_bytes(prepaid_bytes, node_count, now);
            }

            let scheduling_weight = account_rates.limits.weight;
            let upload = Mutex::new(UploadState { prepaid_bytes, pacer: UploadPacer::new(now) });
            return Ok(Permit {
                limiter: self.clone(),
                account,
                scheduling_weight,
                upload,
                is_concurrency_slot_released: AtomicBool::new(false),
            });
        }

        Err(LimitError::TooManyAccounts)
    }

    /// Whether every part of a rate limit that this node may have lent to a peer before restarting has expired.
    pub fn have_earlier_rate_leases_expired(&self) -> bool {
        self.0.clock.now() >= self.0.started_at + LENT_RATE_RECLAIM_DELAY
    }

    /// Returns the number of accounts that are tracked.
    pub fn active_account_count(&self) -> usize {
        self.0.account_table.lock().accounts.len()
    }

    fn node_count(&self) -> u32 {
        self.0.node_count.load(Ordering::Relaxed)
    }

    /// Ensures that the account is in the table with recent limits.
    fn ensure_account_loaded(&self, account: AccountId) -> Result<(), LimitError> {
        let now = self.0.clock.now();
        let mut is_new = false;
        {
            let mut account_table = self.0.account_table.lock();
            match account_table.accounts.get_mut(&account) {
                Some(existing) if now < existing.limits_read_at + RATE_LIMITS_POLL_INTERVAL => return Ok(()),
                // Update the timestamp now, so that concurrent requests keep using the cached limits while this request
                // reloads them.
                Some(existing) => existing.limits_read_at = now,
                None => is_new = true,
            }

            if is_new && account_table.accounts.len() >= ACCOUNTS_ACTIVE_MAX {
                return Err(LimitError::TooManyAccounts);
            }
        }

        let limits = (self.0.limits_source)(account);
        let mut account_table = self.0.account_table.lock();
        self.insert_or_update_account(&mut account_table, account, limits, now);
        Ok(())
    }

    fn insert_or_update_account<'t>(
        &self,
        account_table: &'t mut AccountTable,
        account: AccountId,
        limits: EffectiveLimits,
        now: Instant,
    ) -> &'t mut AccountRates {
        match account_table.accounts.entry(account) {
            Entry::Occupied(existing) => {
                let existing = existing.into_mut();
                existing.limits = limits;
                existing.limits_read_at = now;
                existing
            }
            Entry::Vacant(vacant) => {
                let node_count = self.node_count();
                let account_rates = vacant.insert(AccountRates::new(limits, node_count, now));
                // After a restart, this node does not know which of its earlier loans are still active. Record that it
                // has lent as much as it can to a dummy peer, so that it uses only its minimum share until those loans
                // have expired.
                if node_count > 1 && now < self.0.started_at + LENT_RATE_RECLAIM_DELAY {
                    let full_shares = [FULL_SHARE; DIMENSION_COUNT];
                    account_rates.loan_ledger.lend(NodeId(0), full_shares, node_count, self.0.started_at);
                }
                account_rates
            }
        }
    }

    /// Ends a round of the demand exchange. Returns the demand of the accounts that are closest to a limit, and forgets
    /// idle accounts.
    fn finish_demand_round(&self) -> Vec<(AccountId, PerDimension)> {
        let now = self.0.clock.now();
        let node_count = self.node_count();
        let mut account_table = self.0.account_table.lock();
        let elapsed = account_table
            .last_round_at
            .map_or(Duration::from_secs(1), |last_round_at| now.saturating_duration_since(last_round_at));
        account_table.last_round_at = Some(now);
        account_table.peer_demands.retain(|_, (reported_at, _)| now < *reported_at + LENT_RATE_RECLAIM_DELAY);

        let mut demands = Vec::new();
        account_table.accounts.retain(|account, account_rates| {
            account_rates.finish_round(elapsed);
            if *account_rates.demand() != [0; DIMENSION_COUNT] {
                demands.push((
                    std::cmp::Reverse(max_demand_to_limit_ratio(account_rates)),
                    *account,
                    *account_rates.demand(),
                ));
            }
            !account_rates.is_idle(node_count, now)
        });

        demands.sort_unstable();
        demands.truncate(ACCOUNTS_PER_DEMAND_REPORT_MAX);
        demands.into_iter().map(|(_, account, demand)| (account, demand)).collect()
    }

    /// Handles the demand that a peer reports. Returns the part of this node's share that the peer may use, per
    /// account.
    fn lend_shares(&self, peer: NodeId, demands: Vec<(AccountId, PerDimension)>) -> Vec<(AccountId, PerDimension)> {
        let now = self.0.clock.now();
        let node_count = self.node_count();
        let mut loans = Vec::new();
        for (account, demand) in &demands {
            // Track the account even if it has no requests on this node, because the loan must be recorded.
            if self.ensure_account_loaded(*account).is_err() {
                continue;
            }

            let mut account_table = self.0.account_table.lock();
            let desired_loan = compute_desired_loan(&account_table, *account, (peer, demand), node_count, now);
            let Some(account_rates) = account_table.accounts.get_mut(account) else { continue };
            let lent_shares = account_rates.loan_ledger.lend(peer, desired_loan, node_count, now);
            if lent_shares != [0; DIMENSION_COUNT] {
                loans.push((*account, lent_shares));
            }
        }

        self.0.account_table.lock().peer_demands.insert(peer, (now, demands.into_iter().collect()));
        loans
    }

    /// Records the loans that a peer granted in response to a request sent at `requested_at`.
    fn record_borrowed_shares(&self, peer: NodeId, loans: Vec<(AccountId, PerDimension)>, requested_at: Instant) {
        let mut account_table = self.0.account_table.lock();
        for (account, borrowed_shares) in loans {
            if let Some(account_rates) = account_table.accounts.get_mut(&account) {
                account_rates.loan_ledger.record_borrowed(peer, borrowed_shares, requested_at);
            }
        }
    }
}

/// Returns the shares that this node should lend a peer for one account, given all reported demand.
fn compute_desired_loan(
    account_table: &AccountTable,
    account: AccountId,
    (peer, demand): (NodeId, &PerDimension),
    node_count: u32,
    now: Instant,
) -> PerDimension {
    let Some(account_rates) = account_table.accounts.get(&account) else { return [0; DIMENSION_COUNT] };
    let own_demand = account_rates.current_demand();
    let recent_reports = account_table
        .peer_demands
        .iter()
        .filter(|(other, (reported_at, _))| **other != peer && now < *reported_at + LENT_RATE_RECLAIM_DELAY);

    let other_demands: Vec<PerDimension> =
        recent_reports.filter_map(|(_, (_, demands))| demands.get(&account).copied()).collect();
    let mut shares_to_lend = [0; DIMENSION_COUNT];
    for dimension in LimitDimension::ALL {
        let index = dimension.index();
        let demands: Vec<u32> =
            std::iter::once(demand[index]).chain(other_demands.iter().map(|other| other[index])).collect();
        let limit = account_rates.limits.get(dimension.limit_kind()) / demand_unit(dimension);
        shares_to_lend[index] =
            share::compute_loans(node_count, own_demand[index], &demands, limit).first().copied().unwrap_or(0);
    }

    shares_to_lend
}

/// Returns the account's highest ratio of demand to limit, in millionths. Accounts with the highest ratios are reported
/// first, because they need loans most.
fn max_demand_to_limit_ratio(account_rates: &AccountRates) -> u64 {
    let ratio = |dimension: LimitDimension| {
        let limit = account_rates.limits.get(dimension.limit_kind()) / demand_unit(dimension);
        u64::from(account_rates.demand()[dimension.index()]) * u64::from(FULL_SHARE) / limit.max(1)
    };
    LimitDimension::ALL.map(ratio).into_iter().max().unwrap_or_default()
}

/// Returns the size of the unit in which demand is reported for a dimension: a number of bytes, or one request.
fn demand_unit(dimension: LimitDimension) -> u64 {
    match dimension {
        LimitDimension::BytesIn | LimitDimension::BytesOut => BYTES_PER_DEMAND_UNIT,
        LimitDimension::Reads
        | LimitDimension::Writes
        | LimitDimension::Lists
        | LimitDimension::Deletes
        | LimitDimension::ConcurrentRequests => 1,
    }
}

/// An admitted request. Dropping it ends the request.
pub struct Permit {
    limiter: RateLimiter,
    account: AccountId,
    scheduling_weight: u64,
    upload: Mutex<UploadState>,
    is_concurrency_slot_released: AtomicBool,
}

/// The accounting state of the request body that is being received.
struct UploadState {
    /// The number of bytes that were charged in advance but have not arrived yet.
    prepaid_bytes: u64,
    pacer: UploadPacer,
}

impl Permit {
    /// The account's weight in the admission queue, relative to other accounts.
    pub fn scheduling_weight(&self) -> u64 {
        self.scheduling_weight
    }

    /// Charges received bytes. Returns how long to wait before reading more, so that a large body stays within the
    /// account's rate.
    #[must_use]
    pub fn record_received(&self, bytes: u64) -> Duration {
        let mut upload = self.upload.lock();
        let prepaid_bytes = bytes.min(upload.prepaid_bytes);
        upload.prepaid_bytes -= prepaid_bytes;
        match self.charge_bytes(LimitDimension::BytesIn, bytes, prepaid_bytes) {
            Some(bytes_per_second) => upload.pacer.record_received(bytes, bytes_per_second, self.limiter.0.clock.now()),
            None => Duration::ZERO,
        }
    }

    /// Stops counting the request against the concurrency limit while it long-polls a message queue. Long polls have a
    /// separate limit.
    pub fn exclude_from_concurrency_limit(&self) {
        if !self.is_concurrency_slot_released.swap(true, Ordering::Relaxed)
            && let Some(account_rates) = self.limiter.0.account_table.lock().accounts.get_mut(&self.account)
        {
            account_rates.release_concurrency_slot();
        }
    }

    /// Charges sent bytes.
    pub fn record_sent(&self, bytes: u64) {
        self.charge_bytes(LimitDimension::BytesOut, bytes, 0);
    }

    /// Charges transferred bytes. Returns the number of bytes per second that the account may use on this node.
    fn charge_bytes(&self, dimension: LimitDimension, bytes: u64, prepaid_bytes: u64) -> Option<u64> {
        let now = self.limiter.0.clock.now();
        let node_count = self.limiter.node_count();
        let mut account_table = self.limiter.0.account_table.lock();
        let account_rates = account_table.accounts.get_mut(&self.account)?;
        Some(account_rates.charge_bytes(dimension, bytes, prepaid_bytes, node_count, now))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let unused_prepaid_bytes = std::mem::take(&mut self.upload.get_mut().prepaid_bytes);
        let now = self.limiter.0.clock.now();
        let node_count = self.limiter.node_count();
        if let Some(account_rates) = self.limiter.0.account_table.lock().accounts.get_mut(&self.account) {
            if !*self.is_concurrency_slot_released.get_mut() {
                account_rates.release_concurrency_slot();
            }
            if unused_prepaid_bytes > 0 {
                account_rates.refund_upload_bytes(unused_prepaid_bytes, node_count, now);
            }
        }
    }
}

#[cfg(test)]
mod tests;
