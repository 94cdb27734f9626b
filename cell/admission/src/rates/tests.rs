//! Tests that the nodes of a cell together admit as many requests as an account's limit allows. Each node has a share
//! of the limit, and the nodes lend each other shares according to demand.

use super::*;
use bulkhead_cell_limits::EARLY_REJECTIONS_PER_SAMPLE;
use bulkhead_service::env::Clock;

fn account(n: u64) -> AccountId {
    AccountId::new(AccountId::FIRST + n).expect("in range")
}

/// The limiters of a cell's nodes, which exchange loans when the test calls `exchange_loans`. `limits` applies to
/// `account(1)`, and other accounts have the default limits. The nodes use tokio's paused clock.
struct TestCell {
    nodes: Vec<RateLimiter>,
    limits: Arc<Mutex<EffectiveLimits>>,
}

impl TestCell {
    async fn new(node_count: u32, limits: EffectiveLimits) -> Self {
        let limits = Arc::new(Mutex::new(limits));
        let new_limiter = |_| {
            let limits = Arc::clone(&limits);
            let limits_source =
                move |account_id| if account_id == account(1) { *limits.lock() } else { EffectiveLimits::default() };
            let limiter = RateLimiter::new(Arc::new(limits_source), Clock::system());
            limiter.0.node_count.store(node_count, Ordering::Relaxed);
            limiter
        };

        let cell = Self { nodes: (0..node_count).map(new_limiter).collect(), limits: Arc::clone(&limits) };
        // After it starts, a node uses only its minimum share until any loans that it made before a restart have
        // expired.
        tokio::time::advance(LENT_RATE_RECLAIM_DELAY).await;
        cell
    }

    /// Runs one round, in which every node requests loans from every other node.
    fn exchange_loans(&self) {
        for (node, limiter) in self.nodes.iter().enumerate() {
            let requested_at = limiter.0.clock.now();
            let demands = limiter.finish_demand_round();
            for (peer, peer_limiter) in self.nodes.iter().enumerate().filter(|(peer, _)| *peer != node) {
                let loans = peer_limiter.lend_shares(NodeId(node as u64 + 1), demands.clone());
                limiter.record_borrowed_shares(NodeId(peer as u64 + 1), loans, requested_at);
            }
        }
    }

    /// Sends `writes_per_second[node]` evenly spaced writes per second to each node, for `seconds` seconds. Returns how
    /// many writes each node admitted.
    async fn send_writes(&self, writes_per_second: &[u64], seconds: u64) -> Vec<u64> {
        const STEPS_PER_SECOND: u64 = 50;
        let mut admitted = vec![0; self.nodes.len()];
        for step in 0..seconds * STEPS_PER_SECOND {
            for (node, limiter) in self.nodes.iter().enumerate() {
                let request_count = writes_per_second[node] * (step + 1) / STEPS_PER_SECOND
                    - writes_per_second[node] * step / STEPS_PER_SECOND;
                // Some requests are rejected early, before their signature is verified. Like the S3 front end, pass one
                // in `EARLY_REJECTIONS_PER_SAMPLE` of them on to `admit` as a sample. If the sample is rejected there
                // too, add the other early rejections to the demand.
                let is_admitted = |request_index: &u64| {
                    let is_rejected_early =
                        limiter.check_before_authentication(account(1), LimitDimension::Writes).is_err();
                    if is_rejected_early && !(step + request_index).is_multiple_of(EARLY_REJECTIONS_PER_SAMPLE) {
                        return false;
                    }

                    let is_admitted = limiter.admit(account(1), LimitDimension::Writes, 0).is_ok();
                    if is_rejected_early && !is_admitted {
                        limiter.count_early_rejections(
                            account(1),
                            LimitDimension::Writes,
                            EARLY_REJECTIONS_PER_SAMPLE - 1,
                        );
                    }
                    is_admitted
                };

                admitted[node] += (0..request_count).filter(is_admitted).count() as u64;
            }

            tokio::time::advance(Duration::from_millis(1_000 / STEPS_PER_SECOND)).await;
            if step % STEPS_PER_SECOND == STEPS_PER_SECOND - 1 {
                self.exchange_loans();
            }
        }

        admitted
    }
}

fn fifty_writes_per_second() -> EffectiveLimits {
    EffectiveLimits { write_requests: 50, ..EffectiveLimits::default() }
}

#[tokio::test(start_paused = true)]
async fn nodes_together_admit_the_limit_plus_one_burst() {
    for write_rates in [[200, 200, 200], [600, 0, 0], [500, 50, 0], [0, 10, 590]] {
        let cell = TestCell::new(3, fifty_writes_per_second()).await;
        let admitted: u64 = cell.send_writes(&write_rates, 10).await.into_iter().sum();
        assert!(admitted <= 50 * 10 + 50 + 3, "{write_rates:?}: {admitted} were admitted");
        assert!(admitted >= 50 * 10 * 8 / 10, "{write_rates:?}: {admitted} were admitted");
    }
}

#[tokio::test(start_paused = true)]
async fn share_follows_traffic_and_resets_when_peers_stop_responding() {
    let cell = TestCell::new(3, fifty_writes_per_second()).await;
    cell.send_writes(&[500, 0, 0], 5).await;
    let share = |cell: &TestCell| {
        let now = cell.nodes[0].0.clock.now();
        let table = cell.nodes[0].0.account_table.lock();
        table.accounts[&account(1)].loan_ledger.share(LimitDimension::Writes, 3, now)
    };

    assert!(share(&cell) > FULL_SHARE * 9 / 10, "{}", share(&cell));
    tokio::time::advance(LENT_RATE_RECLAIM_DELAY).await;
    assert_eq!(share(&cell), share::equal_share(3));

    let admitted_after_shift = cell.send_writes(&[0, 500, 0], 10).await;
    assert!(admitted_after_shift[1] > 50 * 10 / 2, "{admitted_after_shift:?}");
}

#[tokio::test(start_paused = true)]
async fn account_gets_its_limit_despite_busier_accounts_with_higher_limits() {
    let cell = TestCell::new(3, fifty_writes_per_second()).await;
    let mut admitted = 0;
    for _ in 0..10 {
        for account_number in 2..2 + 2 * ACCOUNTS_PER_DEMAND_REPORT_MAX as u64 {
            assert!((0..100).all(|_| cell.nodes[0].admit(account(account_number), LimitDimension::Writes, 0).is_ok()));
        }
        admitted = cell.send_writes(&[60, 0, 0], 1).await[0];
    }

    assert!(admitted >= 40, "{admitted} of 50 were admitted by the node that gets all the requests");
}

#[tokio::test(start_paused = true)]
async fn changed_limit_applies_within_one_poll_interval() {
    let cell = TestCell::new(1, fifty_writes_per_second()).await;
    cell.send_writes(&[500], 2).await;
    cell.limits.lock().write_requests = 200;
    tokio::time::advance(RATE_LIMITS_POLL_INTERVAL).await;
    let admitted = cell.send_writes(&[500], 4).await[0];
    assert!((780..=1_000).contains(&admitted), "{admitted}");
}

#[tokio::test(start_paused = true)]
async fn check_before_authentication_rejects_only_over_limit_and_takes_no_tokens() {
    let cell = TestCell::new(1, fifty_writes_per_second()).await;
    let node = &cell.nodes[0];
    let count_early_rejections = |count: usize| {
        (0..count).filter(|_| node.check_before_authentication(account(1), LimitDimension::Writes).is_err()).count()
    };
    assert_eq!(count_early_rejections(1_000), 0, "an account without requests is not rejected");

    let admitted = (0..1_000).take_while(|_| node.admit(account(1), LimitDimension::Writes, 0).is_ok()).count();
    assert_eq!((admitted, count_early_rejections(1_000)), (50, 1_000));
    tokio::time::advance(Duration::from_millis(20)).await;
    assert_eq!(count_early_rejections(1_000), 0, "checks before authentication do not consume the available token");
    assert!(node.admit(account(1), LimitDimension::Writes, 0).is_ok());
    cell.limits.lock().write_requests = 50_000;
    tokio::time::advance(RATE_LIMITS_POLL_INTERVAL).await;
    assert_eq!(count_early_rejections(1), 0, "the limit was raised");
}

#[tokio::test(start_paused = true)]
async fn unauthenticated_requests_do_not_move_shares_between_nodes() {
    let cell = TestCell::new(3, fifty_writes_per_second()).await;
    let mut admitted = 0;
    for _ in 0..10 {
        while cell.nodes[0].admit(account(1), LimitDimension::Writes, 0).is_ok() {}
        let early_rejections = (0..10_000)
            .filter(|_| cell.nodes[0].check_before_authentication(account(1), LimitDimension::Writes).is_err());
        assert_eq!(early_rejections.count(), 10_000, "the account is over its limit on this node");
        admitted += cell.send_writes(&[0, 12, 12], 1).await.into_iter().sum::<u64>();
    }

    assert!(admitted >= 220, "{admitted} of 240 were admitted by the other nodes");
}

#[tokio::test(start_paused = true)]
async fn account_over_its_limit_does_not_affect_other_accounts() {
    let cell = TestCell::new(3, fifty_writes_per_second()).await;
    cell.send_writes(&[500, 500, 500], 2).await;
    for limiter in &cell.nodes {
        assert!((0..10).any(|_| limiter.admit(account(1), LimitDimension::Writes, 0).is_err()));
        assert!(limiter.admit(account(2), LimitDimension::Writes, 0).is_ok());
    }
}

#[tokio::test(start_paused = true)]
async fn retry_is_admitted_over_the_limit_and_adds_debt() {
    let cell = TestCell::new(1, EffectiveLimits { write_requests: 10, ..EffectiveLimits::default() }).await;
    let node = &cell.nodes[0];
    let first_rejection = || (0..1_000).find_map(|_| node.admit(account(1), LimitDimension::Writes, 0).err());
    assert!(matches!(first_rejection(), Some(LimitError::LimitExceeded(_))));

    let retries: Vec<_> = (0..20).map(|_| node.admit_retry(account(1), LimitDimension::Writes, 0)).collect();
    assert!(retries.iter().all(Result::is_ok));
    tokio::time::advance(Duration::from_millis(1_900)).await;
    assert!(node.admit(account(1), LimitDimension::Writes, 0).is_err(), "the account has two seconds of debt");
    tokio::time::advance(Duration::from_millis(300)).await;
    assert!(node.admit(account(1), LimitDimension::Writes, 0).is_ok());
}

#[tokio::test(start_paused = true)]
async fn concurrent_uploads_are_charged_in_advance() {
    let cell = TestCell::new(1, EffectiveLimits { bytes_in: 1 << 20, ..EffectiveLimits::default() }).await;
    let admit_upload = || cell.nodes[0].admit(account(1), LimitDimension::Writes, 4 << 20);
    let first_upload = admit_upload().expect("the account has no debt");
    assert!(admit_upload().is_err(), "the first upload was charged four seconds of bytes in advance");
    assert!(first_upload.record_received(1 << 20) > Duration::from_millis(300), "a large body is slowed");
    drop(first_upload);
    tokio::time::advance(Duration::from_millis(1)).await;
    assert!(admit_upload().is_ok(), "the charge for bytes that never arrived is refunded");
}

#[tokio::test(start_paused = true)]
async fn idle_accounts_are_evicted_and_table_is_bounded() {
    let cell = TestCell::new(1, fifty_writes_per_second()).await;
    for n in 0..ACCOUNTS_ACTIVE_MAX as u64 {
        assert!(cell.nodes[0].admit(account(n), LimitDimension::Reads, 0).is_ok());
    }

    let extra_account = account(ACCOUNTS_ACTIVE_MAX as u64);
    assert_eq!(cell.nodes[0].admit(extra_account, LimitDimension::Reads, 0).err(), Some(LimitError::TooManyAccounts));
    for _ in 0..12 {
        tokio::time::advance(Duration::from_secs(1)).await;
        cell.exchange_loans();
    }

    assert_eq!(cell.nodes[0].active_account_count(), 0);
    assert!(cell.nodes[0].admit(extra_account, LimitDimension::Reads, 0).is_ok());
}

#[tokio::test(start_paused = true)]
async fn newly_started_node_uses_only_its_minimum_share() {
    let limiter = RateLimiter::new(Arc::new(|_| fifty_writes_per_second()), Clock::system());
    limiter.0.node_count.store(3, Ordering::Relaxed);
    let count_admitted = |limiter: &RateLimiter| {
        (0..100).filter(|_| limiter.admit(account(1), LimitDimension::Writes, 0).is_ok()).count()
    };
    assert!(count_admitted(&limiter) <= 2, "the minimum share is about 3% of 50");
    tokio::time::advance(LENT_RATE_RECLAIM_DELAY + Duration::from_secs(1)).await;
    assert!((16..=17).contains(&count_admitted(&limiter)), "the equal share is a third of 50");
}
