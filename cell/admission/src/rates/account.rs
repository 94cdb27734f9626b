//! The rate-limit state of one account on this node: token buckets, requests in flight, recent demand and loans. The
//! nodes of a cell periodically exchange their demand (a *round*), and lend each other shares of the account's limits
//! (*loans*). A *dimension* is one limited quantity, such as writes per second or uploaded bytes per second. This
//! module reads no clock; the caller passes the time.

use super::{
    share::{DIMENSION_COUNT, LimitDimension, LoanLedger, PerDimension},
    token_bucket::{Rate, TokenBucket},
};
use bulkhead_cell_limits::{BYTES_PER_DEMAND_UNIT, RETRY_AFTER_MAX};
use bulkhead_model::EffectiveLimits;
use std::time::Duration;
use tokio::time::Instant;

/// The limit that was exceeded, and when to retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LimitExceeded {
    pub dimension: LimitDimension,
    pub retry_after: Duration,
}

/// The rate-limit state of an account that has recently sent requests.
#[derive(Debug)]
pub struct AccountRates {
    pub limits: EffectiveLimits,
    /// When `limits` were last read.
    pub limits_read_at: Instant,
    pub loan_ledger: LoanLedger,
    /// The token buckets by dimension. The bucket for concurrency is unused.
    token_buckets: [TokenBucket; DIMENSION_COUNT],
    in_flight_count: u32,
    /// Counts since the last round: requests received, bytes transferred, and the maximum number of concurrent
    /// requests.
    current_round_counts: [u64; DIMENSION_COUNT],
    /// The demand per second (for concurrency, the number of concurrent requests), smoothed over a few rounds.
    demand: PerDimension,
}

/// The minimum capacity of a token bucket, which is enough for one request. A request is admitted as long as its byte
/// bucket is not empty, whatever its size, so those buckets need no larger minimum.
const MIN_BUCKET_CAPACITY: u64 = 1;

impl AccountRates {
    /// Creates the state of an account, with full token buckets.
    pub fn new(limits: EffectiveLimits, node_count: u32, now: Instant) -> Self {
        let ledger = LoanLedger::default();
        let token_buckets = LimitDimension::ALL.map(|dimension| {
            let share = ledger.share(dimension, node_count, now);
            TokenBucket::full(
                Rate {
                    cell_tokens_per_second: limits.get(dimension.limit_kind()),
                    share,
                    min_capacity: MIN_BUCKET_CAPACITY,
                },
                now,
            )
        });

        Self {
            limits,
            limits_read_at: now,
            loan_ledger: ledger,
            token_buckets,
            in_flight_count: 0,
            current_round_counts: [0; DIMENSION_COUNT],
            demand: [0; DIMENSION_COUNT],
        }
    }

    /// Admits a request. `request_dimension` is the dimension that counts it: reads, writes, lists or deletes. The
    /// request is in flight until [`AccountRates::release_concurrency_slot`] is called.
    ///
    /// # Errors
    /// Returns the first limit that the account exceeds. Nothing is charged in that case.
    pub fn start_request(
        &mut self,
        request_dimension: LimitDimension,
        node_count: u32,
        now: Instant,
    ) -> Result<(), LimitExceeded> {
        self.current_round_counts[request_dimension.index()] += 1;
        let peak_concurrency = &mut self.current_round_counts[LimitDimension::ConcurrentRequests.index()];
        *peak_concurrency = (*peak_concurrency).max(u64::from(self.in_flight_count) + 1);
        self.check_concurrency_and_bytes(request_dimension, node_count, now)?;

        let (bucket, rate) = self.refilled_bucket(request_dimension, node_count, now);
        if !bucket.try_take(1) {
            return Err(limit_exceeded(request_dimension, bucket.time_until_available(rate, 1)));
        }

        self.in_flight_count += 1;
        Ok(())
    }

    /// Checks whether [`AccountRates::start_request`] would reject a request, without charging or counting it. A
    /// rejection here is called an *early rejection*. The request's signature has not been verified yet, so it must not
    /// affect the demand, which determines how much of a limit the nodes lend each other.
    ///
    /// # Errors
    /// Returns the first limit that the account exceeds.
    pub fn check_before_authentication(
        &mut self,
        request_dimension: LimitDimension,
        node_count: u32,
        now: Instant,
    ) -> Result<(), LimitExceeded> {
        self.check_concurrency_and_bytes(request_dimension, node_count, now)?;
        let (bucket, rate) = self.refilled_bucket(request_dimension, node_count, now);
        let mut bucket_copy = *bucket;
        if bucket_copy.try_take(1) {
            Ok(())
        } else {
            Err(limit_exceeded(request_dimension, bucket.time_until_available(rate, 1)))
        }
    }

    /// Increases the demand by the number of requests that [`AccountRates::check_before_authentication`] rejected.
    pub fn count_early_rejections(&mut self, request_dimension: LimitDimension, requests: u64) {
        self.current_round_counts[request_dimension.index()] += requests;
    }

    /// Checks the limit on requests in flight, and that the account is not in debt for bytes in the direction that this
    /// kind of request transfers.
    fn check_concurrency_and_bytes(
        &mut self,
        request_dimension: LimitDimension,
        node_count: u32,
        now: Instant,
    ) -> Result<(), LimitExceeded> {
        let concurrency_limit = self.rate(LimitDimension::ConcurrentRequests, node_count, now);
        // Round up, so that the shares of three nodes add up to the whole limit.
        let max_in_flight = (u64::from(concurrency_limit.share) * concurrency_limit.cell_tokens_per_second)
            .div_ceil(u64::from(super::share::FULL_SHARE));
        if u64::from(self.in_flight_count) >= max_in_flight.max(MIN_BUCKET_CAPACITY) {
            return Err(LimitExceeded {
                dimension: LimitDimension::ConcurrentRequests,
                retry_after: Duration::from_secs(1),
            });
        }

        if let Some(byte_dimension) = byte_dimension_for(request_dimension) {
            let bucket_and_rate = self.refilled_bucket(byte_dimension, node_count, now);
            if bucket_and_rate.0.is_empty() {
                return Err(limit_exceeded(
                    byte_dimension,
                    bucket_and_rate.0.time_until_available(bucket_and_rate.1, 1),
                ));
            }
        }

        Ok(())
    }

    /// Admits and charges a retried request, even if the account is over its limit.
    pub fn admit_retry(&mut self, request_dimension: LimitDimension, node_count: u32, now: Instant) {
        self.current_round_counts[request_dimension.index()] += 1;
        self.refilled_bucket(request_dimension, node_count, now).0.charge(1);
        self.in_flight_count += 1;
    }

    /// Charges each additional item of a batch request, such as a key of a multi-object delete, as a separate request.
    /// A batch may be larger than the token bucket, so the account can go into debt by one batch.
    ///
    /// # Errors
    /// Fails if the account is already in debt for requests, unless this is a retry. Nothing is charged in that case.
    pub fn charge_batch_items(
        &mut self,
        request_dimension: LimitDimension,
        item_count: u64,
        is_retry: bool,
        node_count: u32,
        now: Instant,
    ) -> Result<(), LimitExceeded> {
        self.current_round_counts[request_dimension.index()] += item_count;
        let (bucket, rate) = self.refilled_bucket(request_dimension, node_count, now);
        if !is_retry && !bucket.try_take(0) {
            return Err(limit_exceeded(request_dimension, bucket.time_until_available(rate, 1)));
        }
        bucket.charge(item_count);
        Ok(())
    }

    /// Stops counting a request as in flight.
    pub fn release_concurrency_slot(&mut self) {
        self.in_flight_count = self.in_flight_count.saturating_sub(1);
    }

    /// Charges `byte_count` transferred bytes, of which `prepaid_bytes` were already charged by
    /// [`AccountRates::prepay_upload_bytes`]. Returns this node's share of the limit, in bytes per second.
    pub fn charge_bytes(
        &mut self,
        byte_dimension: LimitDimension,
        byte_count: u64,
        prepaid_bytes: u64,
        node_count: u32,
        now: Instant,
    ) -> u64 {
        self.current_round_counts[byte_dimension.index()] += byte_count;
        let (bucket, rate) = self.refilled_bucket(byte_dimension, node_count, now);
        bucket.charge(byte_count.saturating_sub(prepaid_bytes));
        rate.node_tokens_per_second()
    }

    /// Charges for a body before it arrives, so that uploads that start at the same time cannot all be admitted against
    /// the same tokens.
    pub fn prepay_upload_bytes(&mut self, byte_count: u64, node_count: u32, now: Instant) {
        self.refilled_bucket(LimitDimension::BytesIn, node_count, now).0.charge(byte_count);
    }

    /// Refunds the charge for bytes that did not arrive.
    pub fn refund_upload_bytes(&mut self, byte_count: u64, node_count: u32, now: Instant) {
        self.refilled_bucket(LimitDimension::BytesIn, node_count, now).0.refund(byte_count);
    }

    /// The demand per second, as of the last round.
    pub fn demand(&self) -> &PerDimension {
        &self.demand
    }

    /// Returns the demand that determines loans: the demand as of the last round, or the count in the current round if
    /// that is higher.
    pub fn current_demand(&self) -> PerDimension {
        let mut current_demand = self.demand;
        for (demand, count) in current_demand.iter_mut().zip(self.current_round_counts) {
            *demand = u32::try_from(count).unwrap_or(u32::MAX).max(*demand);
        }

        for byte_dimension in [LimitDimension::BytesIn, LimitDimension::BytesOut] {
            let count = self.current_round_counts[byte_dimension.index()] / BYTES_PER_DEMAND_UNIT;
            current_demand[byte_dimension.index()] =
                u32::try_from(count).unwrap_or(u32::MAX).max(self.demand[byte_dimension.index()]);
        }

        current_demand
    }

    /// Ends a round that lasted `duration`. The new demand is the mean of the old demand and this round's.
    pub fn finish_round(&mut self, duration: Duration) {
        let milliseconds = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX).max(1);
        let in_flight_count = u64::from(self.in_flight_count);
        for dimension in LimitDimension::ALL {
            let count = std::mem::take(&mut self.current_round_counts[dimension.index()]);
            let round_demand = match dimension {
                LimitDimension::ConcurrentRequests => count.max(in_flight_count),
                LimitDimension::BytesIn | LimitDimension::BytesOut => {
                    count.div_ceil(BYTES_PER_DEMAND_UNIT).saturating_mul(1_000) / milliseconds
                }
                LimitDimension::Reads | LimitDimension::Writes | LimitDimension::Lists | LimitDimension::Deletes => {
                    count.saturating_mul(1_000).div_ceil(milliseconds)
                }
            };

            let smoothed_demand = &mut self.demand[dimension.index()];
            *smoothed_demand = u32::try_from(
                (u64::from(*smoothed_demand) + round_demand + u64::from(round_demand > u64::from(*smoothed_demand)))
                    / 2,
            )
            .unwrap_or(u32::MAX);
        }
    }

    /// Whether the account's state can be dropped: it has no requests in flight, debts, loans or demand.
    pub fn is_idle(&self, node_count: u32, now: Instant) -> bool {
        let is_full = |dimension: LimitDimension| {
            let rate = self.rate(dimension, node_count, now);
            let mut bucket = self.token_buckets[dimension.index()];
            bucket.refill(rate, now);
            bucket.is_full(rate)
        };

        self.in_flight_count == 0
            && self.demand == [0; DIMENSION_COUNT]
            && self.current_round_counts == [0; DIMENSION_COUNT]
            && self.loan_ledger.has_no_active_loans(now)
            && LimitDimension::ALL.into_iter().all(is_full)
    }

    fn rate(&self, dimension: LimitDimension, node_count: u32, now: Instant) -> Rate {
        let share = self.loan_ledger.share(dimension, node_count, now);
        Rate {
            cell_tokens_per_second: self.limits.get(dimension.limit_kind()),
            share,
            min_capacity: MIN_BUCKET_CAPACITY,
        }
    }

    fn refilled_bucket(
        &mut self,
        dimension: LimitDimension,
        node_count: u32,
        now: Instant,
    ) -> (&mut TokenBucket, Rate) {
        let rate = self.rate(dimension, node_count, now);
        let bucket = &mut self.token_buckets[dimension.index()];
        bucket.refill(rate, now);
        (bucket, rate)
    }
}

/// Returns the byte limit (in or out) that applies to this kind of request. While the account is in debt for that
/// limit, such requests are rejected.
fn byte_dimension_for(request_dimension: LimitDimension) -> Option<LimitDimension> {
    match request_dimension {
        LimitDimension::Reads | LimitDimension::Lists => Some(LimitDimension::BytesOut),
        LimitDimension::Writes => Some(LimitDimension::BytesIn),
        LimitDimension::Deletes
        | LimitDimension::BytesIn
        | LimitDimension::BytesOut
        | LimitDimension::ConcurrentRequests => None,
    }
}

fn limit_exceeded(dimension: LimitDimension, wait: Duration) -> LimitExceeded {
    LimitExceeded { dimension, retry_after: wait.min(RETRY_AFTER_MAX) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Clock;

    fn test_limits() -> EffectiveLimits {
        EffectiveLimits { write_requests: 30, concurrent_requests: 6, bytes_in: 1 << 20, ..EffectiveLimits::default() }
    }

    #[test]
    fn each_dimension_has_own_rate_and_rejection_gives_retry_time() {
        let now = Clock::system().now();
        let mut account_rates = AccountRates::new(test_limits(), 1, now);
        for _ in 0..30 {
            account_rates.start_request(LimitDimension::Writes, 1, now).expect("within the burst");
            account_rates.release_concurrency_slot();
        }

        let error =
            account_rates.start_request(LimitDimension::Writes, 1, now).expect_err("the write rate is exceeded");
        assert_eq!(error.dimension, LimitDimension::Writes);
        assert!(error.retry_after > Duration::ZERO && error.retry_after <= Duration::from_millis(34), "{error:?}");
        account_rates.start_request(LimitDimension::Reads, 1, now).expect("reads have their own limit");
        account_rates
            .start_request(LimitDimension::Writes, 1, now + error.retry_after)
            .expect("admitted after the retry time");
    }

    #[test]
    fn concurrency_is_split_across_nodes_but_allows_one_request() {
        let now = Clock::system().now();
        let mut account_rates = AccountRates::new(test_limits(), 3, now);
        account_rates
            .start_request(LimitDimension::Reads, 3, now)
            .expect("the first request is within this node's share of two");
        account_rates
            .start_request(LimitDimension::Reads, 3, now)
            .expect("the second request is within this node's share of two");

        let error = account_rates
            .start_request(LimitDimension::Reads, 3, now)
            .expect_err("the third request exceeds this node's share");
        assert_eq!(error.dimension, LimitDimension::ConcurrentRequests);
        account_rates.release_concurrency_slot();
        account_rates.start_request(LimitDimension::Reads, 3, now).expect("a request has finished");

        let mut rates_with_concurrency_one =
            AccountRates::new(EffectiveLimits { concurrent_requests: 1, ..test_limits() }, 3, now);
        rates_with_concurrency_one.start_request(LimitDimension::Reads, 3, now).expect("one request is always allowed");
    }

    #[test]
    fn upload_byte_debt_delays_writes_but_not_reads() {
        let now = Clock::system().now();
        let mut account_rates = AccountRates::new(test_limits(), 1, now);
        account_rates.start_request(LimitDimension::Writes, 1, now).expect("the account has no debt");
        account_rates.charge_bytes(LimitDimension::BytesIn, 4 << 20, 0, 1, now);
        account_rates.release_concurrency_slot();

        let error = account_rates
            .start_request(LimitDimension::Writes, 1, now)
            .expect_err("the account has three seconds of byte debt");
        assert_eq!((error.dimension, error.retry_after.as_secs()), (LimitDimension::BytesIn, 3));
        account_rates.start_request(LimitDimension::Reads, 1, now).expect("reads are not affected by upload debt");
        account_rates.release_concurrency_slot();
        account_rates
            .start_request(LimitDimension::Writes, 1, now + Duration::from_millis(3_001))
            .expect("the debt is paid off");
    }

    #[test]
    fn prepaid_body_is_charged_once_and_unreceived_bytes_are_refunded() {
        let now = Clock::system().now();
        let mut account_rates = AccountRates::new(test_limits(), 1, now);
        account_rates.prepay_upload_bytes(4 << 20, 1, now);

        let retry_after = |account_rates: &mut AccountRates| {
            account_rates
                .start_request(LimitDimension::Writes, 1, now)
                .expect_err("the account has byte debt")
                .retry_after
        };
        assert_eq!(retry_after(&mut account_rates).as_secs(), 3);
        account_rates.charge_bytes(LimitDimension::BytesIn, 1 << 20, 1 << 20, 1, now);
        assert_eq!(retry_after(&mut account_rates).as_secs(), 3, "prepaid bytes are not charged again");
        account_rates.refund_upload_bytes(3 << 20, 1, now);
        assert!(
            account_rates.start_request(LimitDimension::Writes, 1, now).is_err(),
            "the received bytes used up the bucket"
        );
        account_rates
            .start_request(LimitDimension::Writes, 1, now + Duration::from_millis(1))
            .expect("the unreceived bytes were refunded");
    }

    #[test]
    fn demand_of_one_request_is_reported() {
        let now = Clock::system().now();
        let mut account_rates = AccountRates::new(test_limits(), 1, now);
        account_rates.start_request(LimitDimension::Writes, 1, now).expect("within the burst");
        account_rates.release_concurrency_slot();
        account_rates.finish_round(Duration::from_secs(1));
        assert_eq!(account_rates.demand()[LimitDimension::Writes.index()], 1);
        account_rates.finish_round(Duration::from_secs(1));
        assert_eq!(account_rates.demand()[LimitDimension::Writes.index()], 0);
    }

    #[test]
    fn demand_includes_rejected_requests_and_decays() {
        let now = Clock::system().now();
        let mut account_rates = AccountRates::new(test_limits(), 1, now);
        for _ in 0..500 {
            let _ = account_rates.start_request(LimitDimension::Writes, 1, now);
        }

        (0..6).for_each(|_| account_rates.release_concurrency_slot());
        account_rates.finish_round(Duration::from_secs(1));
        assert_eq!(account_rates.demand()[LimitDimension::Writes.index()], 250);
        assert!(!account_rates.is_idle(1, now));
        (0..20).for_each(|_| account_rates.finish_round(Duration::from_secs(1)));
        assert!(account_rates.is_idle(1, now + Duration::from_secs(2)), "{account_rates:?}");
    }
}
