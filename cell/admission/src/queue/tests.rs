//! Tests of fair queueing. Each account uses a few of the queues (its *shuffle shard*). A queue receives credit in each
//! round and goes into *debt* if a request costs more than its credit. A *stage* is a further step of a request that
//! was already admitted. *Early* stages are served before everything else, and *later* stages alternate with new
//! requests. A *prepaid* stage is served like an early stage, but its cost was already charged when its request was
//! admitted.

use super::*;
use proptest::prelude::*;
use std::collections::HashSet;

fn account(n: u64) -> AccountId {
    AccountId::new(AccountId::FIRST + n).expect("in range")
}

fn new_request(n: u64, cost: u64) -> QueuedWork {
    QueuedWork { account: account(n), weight: DEFAULT_SCHEDULING_WEIGHT, cost, priority: Priority::NewRequest }
}

fn capacity_available(_: &QueuedWork) -> CapacityStatus {
    CapacityStatus::Available
}

impl<T> FairQueue<T> {
    fn enqueue(&mut self, work: QueuedWork, waiter: T) -> EnqueueResult<T> {
        self.try_enqueue(work, &shuffle_shard(work.account), waiter)
    }
}

/// Returns `count` accounts whose shuffle shards have no queue in common.
fn disjoint_accounts(count: usize) -> Vec<AccountId> {
    let mut used_queues = HashSet::new();
    let mut accounts = Vec::new();
    for account in (0..100_000).map(account) {
        if shuffle_shard(account).iter().all(|queue| !used_queues.contains(queue)) {
            used_queues.extend(shuffle_shard(account));
            accounts.push(account);
        }
        if accounts.len() == count {
            break;
        }
    }

    assert_eq!(accounts.len(), count);
    accounts
}

#[test]
fn shuffle_shards_are_stable_and_have_distinct_queues() {
    assert_eq!(shuffle_shard(account(0)), GOLDEN_SHUFFLE_SHARDS[0]);
    assert_eq!(shuffle_shard(account(1)), GOLDEN_SHUFFLE_SHARDS[1]);
    assert_eq!(shuffle_shard(AccountId::new(999_999_999_999).expect("in range")), GOLDEN_SHUFFLE_SHARDS[2]);
    for n in 0..10_000 {
        let queues: HashSet<_> = shuffle_shard(account(n)).into_iter().collect();
        assert_eq!(queues.len(), QUEUES_PER_ACCOUNT);
        assert!(queues.iter().all(|queue| *queue < ADMISSION_QUEUE_COUNT));
    }
}

const GOLDEN_SHUFFLE_SHARDS: [[usize; QUEUES_PER_ACCOUNT]; 3] =
    [[53, 124, 14, 94, 31, 79, 34, 28], [70, 96, 118, 82, 46, 110, 51, 117], [124, 85, 21, 5, 70, 46, 18, 97]];

#[test]
fn shuffle_shards_are_evenly_distributed_and_unique() {
    let mut accounts_per_queue = [0_usize; ADMISSION_QUEUE_COUNT];
    let mut shuffle_shards = HashSet::new();
    for n in 0..16_000 {
        let mut shuffle_shard = shuffle_shard(account(n));
        shuffle_shard.iter().for_each(|queue| accounts_per_queue[*queue] += 1);
        shuffle_shard.sort_unstable();
        assert!(shuffle_shards.insert(shuffle_shard), "two accounts have the same shuffle shard");
    }

    assert!(accounts_per_queue.iter().all(|count| (850..1_150).contains(count)), "{accounts_per_queue:?}");
}

#[test]
fn quiet_account_does_not_wait_behind_backlog() {
    let mut queue = FairQueue::default();
    let accounts = disjoint_accounts(2);
    let make_work =
        |account, cost| QueuedWork { account, weight: DEFAULT_SCHEDULING_WEIGHT, cost, priority: Priority::NewRequest };
    for _ in 0..QUEUES_PER_ACCOUNT * QUEUE_LENGTH_MAX {
        assert!(matches!(queue.enqueue(make_work(accounts[0], 4), ()), EnqueueResult::Queued(_)));
    }

    assert!(
        matches!(queue.enqueue(make_work(accounts[0], 4), ()), EnqueueResult::Rejected(())),
        "the account's queues are full"
    );

    for _ in 0..20 {
        queue.pop_next(capacity_available).expect("a request is waiting");
    }

    assert!(matches!(queue.enqueue(make_work(accounts[1], 4), ()), EnqueueResult::Queued(_)));
    assert_eq!(queue.pop_next(capacity_available).map(|(work, ())| work.account), Some(accounts[1]));
}

#[test]
fn exhausted_share_blocks_one_account_and_exhausted_capacity_blocks_all() {
    let mut queue = FairQueue::default();
    let accounts = disjoint_accounts(2);
    for account in [accounts[1], accounts[0]] {
        let enqueue_result = queue.enqueue(
            QueuedWork { account, weight: DEFAULT_SCHEDULING_WEIGHT, cost: 4, priority: Priority::NewRequest },
            (),
        );
        assert!(matches!(enqueue_result, EnqueueResult::Queued(_)));
    }

    assert!(queue.pop_next(|_| CapacityStatus::Exhausted).is_none());
    let first_account_share_exhausted = |work: &QueuedWork| {
        if work.account == accounts[0] { CapacityStatus::AccountShareExhausted } else { CapacityStatus::Available }
    };
    assert_eq!(queue.pop_next(first_account_share_exhausted).map(|(work, ())| work.account), Some(accounts[1]));
    assert!(queue.pop_next(first_account_share_exhausted).is_none());
    assert_eq!(queue.pop_next(capacity_available).map(|(work, ())| work.account), Some(accounts[0]));
    assert!(queue.is_empty());
}

#[test]
fn large_request_waits_one_round_and_leaves_queue_in_debt() {
    let mut queue = FairQueue::default();
    let accounts = disjoint_accounts(2);
    let make_work =
        |account, cost| QueuedWork { account, weight: DEFAULT_SCHEDULING_WEIGHT, cost, priority: Priority::NewRequest };
    let large_cost = QUEUE_QUANTUM * 10;
    assert!(matches!(queue.enqueue(make_work(accounts[0], large_cost), ()), EnqueueResult::Queued(_)));

    assert_eq!(
        queue.pop_next(capacity_available).map(|(work, ())| work.cost),
        Some(large_cost),
        "a large request does not wait for more credit"
    );

    // The debt is paid off round by round while the other account is served, even though the indebted queue is empty at
    // first.
    for _ in 0..QUEUES_PER_ACCOUNT * QUEUE_LENGTH_MAX {
        assert!(matches!(queue.enqueue(make_work(accounts[1], QUEUE_QUANTUM), ()), EnqueueResult::Queued(_)));
    }

    let indebted_queue = queue.queues.iter().position(|queue| queue.credit < 0).expect("one queue is in debt");
    let later_stage = QueuedWork { priority: Priority::LaterStage, ..make_work(accounts[0], 4) };
    assert_eq!(queue.push(indebted_queue, later_stage, ()).queue_index, indebted_queue);

    let served_ahead_count = std::iter::from_fn(|| queue.pop_next(capacity_available))
        .take_while(|(work, ())| work.account == accounts[1])
        .count();
    assert!(
        (QUEUES_PER_ACCOUNT..=3 * QUEUES_PER_ACCOUNT).contains(&served_ahead_count),
        "{served_ahead_count} requests were served before the indebted queue"
    );
}

#[test]
fn indebted_queue_does_not_block_others() {
    let mut queue = FairQueue::default();
    let accounts = disjoint_accounts(2);
    let make_work =
        |account, cost| QueuedWork { account, weight: DEFAULT_SCHEDULING_WEIGHT, cost, priority: Priority::NewRequest };
    let EnqueueResult::Queued(position) = queue.enqueue(make_work(accounts[0], QUEUE_QUANTUM * 10), ()) else {
        panic!("the queue has space")
    };
    assert!(queue.pop_next(capacity_available).is_some());
    assert!(matches!(queue.enqueue(make_work(accounts[1], 4), ()), EnqueueResult::Queued(_)));
    assert_eq!(queue.push(position.queue_index, make_work(accounts[0], 1_000), ()).queue_index, position.queue_index);

    // The newest request is examined first and does not fit. Its queue is in debt, so it does not block other requests.
    let only_small_fits =
        |work: &QueuedWork| if work.cost > 4 { CapacityStatus::Exhausted } else { CapacityStatus::Available };
    assert_eq!(queue.pop_next(only_small_fits).map(|(work, ())| work.account), Some(accounts[1]));
    assert!(queue.pop_next(only_small_fits).is_none());
}

#[test]
fn overdue_request_is_removed_without_charging_its_queue() {
    let mut queue = FairQueue::default();
    let EnqueueResult::Queued(position) = queue.enqueue(new_request(1, 10), "late") else {
        panic!("the queue has space")
    };
    assert!(matches!(
        queue.enqueue(QueuedWork { priority: Priority::LaterStage, ..new_request(1, 10) }, "begun"),
        EnqueueResult::Queued(_)
    ));

    assert_eq!(queue.pop_overdue(|_| true), None, "no request is removed while only a few are waiting");
    for _ in 0..STANDING_QUEUE_EXEMPT_REQUESTS {
        assert!(matches!(queue.enqueue(new_request(2, 10), "in time"), EnqueueResult::Queued(_)));
    }

    assert_eq!(queue.pop_overdue(|waiter| *waiter != "in time"), Some("late"));
    assert!(matches!(queue.enqueue(new_request(2, 10), "in time"), EnqueueResult::Queued(_)));
    assert_eq!(
        queue.pop_overdue(|waiter| *waiter != "in time"),
        None,
        "stages of started requests are never removed as overdue"
    );

    assert_eq!(
        (queue.len(), queue.queues[position.queue_index].credit),
        (STANDING_QUEUE_EXEMPT_REQUESTS + 2, CREDIT_PER_ROUND)
    );
}

#[test]
fn early_stage_is_served_first_and_charged_to_its_queue() {
    let mut queue = FairQueue::default();
    let accounts = disjoint_accounts(2);
    let make_work = |account, priority| QueuedWork {
        account,
        weight: DEFAULT_SCHEDULING_WEIGHT,
        cost: QUEUE_QUANTUM * 4,
        priority,
    };
    let assert_queued = |enqueue_result| assert!(matches!(enqueue_result, EnqueueResult::Queued(_)));

    // Put the first account's queue into debt.
    assert_queued(queue.enqueue(make_work(accounts[0], Priority::NewRequest), 0));
    assert!(queue.pop_next(capacity_available).is_some());
    assert_queued(queue.enqueue(make_work(accounts[0], Priority::EarlyStage), 1));
    assert_queued(queue.enqueue(make_work(accounts[1], Priority::EarlyStage), 2));
    for n in 3..10 {
        assert_queued(queue.enqueue(make_work(accounts[1], Priority::NewRequest), n));
    }

    assert_queued(queue.enqueue(make_work(accounts[1], Priority::LaterStage), 10));
    assert!(queue.pop_next(|_| CapacityStatus::Exhausted).is_none());
    assert_eq!(
        queue.pop_next(capacity_available).map(|(_, waiter)| waiter),
        Some(1),
        "early stages are served in arrival order"
    );
    assert_eq!(queue.pop_next(capacity_available).map(|(_, waiter)| waiter), Some(2));
    assert!(queue.queues.iter().any(|queue| queue.credit < 0));
    assert_eq!(queue.early_stage_count, 0);
}

#[test]
fn prepaid_stage_is_not_charged_again() {
    let mut queue = FairQueue::default();
    let prepaid = QueuedWork { priority: Priority::PrepaidStage, ..new_request(1, QUEUE_QUANTUM * 4) };
    assert!(matches!(queue.enqueue(new_request(1, 4), "first"), EnqueueResult::Queued(_)));
    assert!(matches!(queue.enqueue(prepaid, "paid"), EnqueueResult::Queued(_)));
    assert_eq!(queue.pop_next(capacity_available).map(|(_, waiter)| waiter), Some("paid"));
    assert!(queue.queues.iter().all(|queue| queue.credit >= 0));
}

#[test]
fn stages_at_the_queue_limit_do_not_cause_new_requests_to_be_rejected() {
    let mut queue = FairQueue::default();
    let mut n = 0;
    while queue.stage_count < QUEUED_REQUESTS_MAX {
        let _ = queue.enqueue(QueuedWork { priority: Priority::LaterStage, ..new_request(n, 4) }, ());
        n += 1;
    }

    assert!(matches!(
        queue.enqueue(QueuedWork { priority: Priority::LaterStage, ..new_request(n, 4) }, ()),
        EnqueueResult::Rejected(())
    ));

    for n in 0..100 {
        assert!(matches!(queue.enqueue(new_request(n, 4), ()), EnqueueResult::Queued(_)));
    }

    assert_eq!(queue.len(), QUEUED_REQUESTS_MAX + 100);
    while queue.pop_next(capacity_available).is_some() {}
    assert_eq!((queue.len(), queue.stage_count), (0, 0));
}

#[test]
fn later_stages_go_first_and_alternate_with_new_requests() {
    let mut queue = FairQueue::default();
    for n in 0..QUEUES_PER_ACCOUNT * 20 {
        assert!(matches!(queue.enqueue(new_request(1, 1), n), EnqueueResult::Queued(_)));
    }

    let stage_waiter_id = |n: usize| 1_000 + n;
    for n in 0..QUEUES_PER_ACCOUNT * 2 {
        assert!(matches!(
            queue.enqueue(QueuedWork { priority: Priority::LaterStage, ..new_request(1, 1) }, stage_waiter_id(n)),
            EnqueueResult::Queued(_)
        ));
    }

    let mut served = Vec::new();
    while let Some((_, waiter)) = queue.pop_next(capacity_available) {
        served.push(waiter);
    }

    assert_eq!(served.len(), QUEUES_PER_ACCOUNT * 22);
    // The account's requests and stages were distributed over its queues in the same order, so the id with which each
    // was enqueued shows which queue it is in. Within each queue, stages and new requests must alternate.
    let serve_position = |n: usize| served.iter().position(|waiter| *waiter == n).expect("every request was served");
    for queue_index in 0..QUEUES_PER_ACCOUNT {
        let positions = [
            stage_waiter_id(queue_index),
            queue_index,
            stage_waiter_id(queue_index + QUEUES_PER_ACCOUNT),
            queue_index + QUEUES_PER_ACCOUNT,
        ]
        .map(serve_position);
        assert!(positions.is_sorted(), "{positions:?} of {served:?}");
    }
}

#[test]
fn later_stages_and_new_requests_alternate_despite_early_stages() {
    let mut queue = FairQueue::default();
    let mut enqueue = |priority, n| {
        assert!(matches!(
            queue.try_enqueue(QueuedWork { priority, ..new_request(1, 1) }, &[0; QUEUES_PER_ACCOUNT], n),
            EnqueueResult::Queued(_)
        ))
    };

    for n in 0..3 {
        enqueue(Priority::LaterStage, n);
        enqueue(Priority::NewRequest, 10 + n);
    }

    enqueue(Priority::EarlyStage, 20);
    let mut served = Vec::new();
    while let Some((_, waiter)) = queue.pop_next(capacity_available) {
        served.push(waiter);
        if waiter < 3 {
            assert!(matches!(
                queue.try_enqueue(
                    QueuedWork { priority: Priority::EarlyStage, ..new_request(1, 1) },
                    &[0; QUEUES_PER_ACCOUNT],
                    21 + waiter
                ),
                EnqueueResult::Queued(_)
            ));
        }
    }

    assert_eq!(served, [20, 0, 21, 10, 1, 22, 11, 2, 23, 12]);
}

#[test]
fn queued_request_can_be_removed_only_once() {
    let mut queue = FairQueue::default();
    let EnqueueResult::Queued(position) = queue.enqueue(new_request(1, 4), "a") else { panic!("the queue has space") };
    assert_eq!(queue.remove(position), Some("a"));
    assert_eq!(queue.remove(position), None);
    assert!(queue.pop_next(capacity_available).is_none() && queue.queues_by_account.is_empty());
}

#[test]
fn request_is_evicted_when_total_queue_limit_is_reached() {
    let mut queue = FairQueue::default();
    let mut n = 0;
    while queue.len() < QUEUED_REQUESTS_MAX {
        // Six busy accounts fill their shuffle shards.
        let _ = queue.enqueue(new_request(n % 6, 4), n);
        n += 1;
    }

    let quiet_account_number =
        (6..10_000).find(|n| shuffle_shard(account(*n)).iter().any(|index| queue.queues[*index].entries.len() < 8));
    let quiet_account_number = quiet_account_number.expect("some queue is short");
    let longest_queue_len = queue.queues.iter().map(|queue| queue.entries.len()).max();
    match queue.enqueue(new_request(quiet_account_number, 4), n) {
        EnqueueResult::QueuedWithEviction(_, evicted) => {
            assert_ne!(evicted, n, "the new request is not the one evicted")
        }
        other => panic!("{other:?}, and the longest queue has {longest_queue_len:?}"),
    }
    assert_eq!(queue.len(), QUEUED_REQUESTS_MAX);
}

#[derive(Debug, Clone)]
enum Step {
    Enqueue { account: u64, cost: u64 },
    PopNext,
    Remove(usize),
}

fn step_strategy() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => (0_u64..12, 1_u64..200).prop_map(|(account, cost)| Step::Enqueue { account, cost }),
        2 => Just(Step::PopNext),
        1 => any::<usize>().prop_map(Step::Remove),
    ]
}

proptest! {
    /// No request is lost or served twice, and every waiting request is served.
    #[test]
    fn queue_matches_multiset_model(steps in prop::collection::vec(step_strategy(), 1..400)) {
        let mut queue = FairQueue::default();
        let mut model = Vec::<(QueuePosition, QueuedWork, usize)>::new();
        for (index, step) in steps.into_iter().enumerate() {
            match step {
                Step::Enqueue { account, cost } => {
                    let work = new_request(account, cost);
                    match queue.enqueue(work, index) {
                        EnqueueResult::Queued(position) => model.push((position, work, index)),
                        EnqueueResult::QueuedWithEviction(..) | EnqueueResult::Rejected(_) => prop_assert!(false, "there is room"),
                    }
                }
                Step::PopNext => match queue.pop_next(capacity_available) {
                    None => prop_assert!(model.is_empty()),
                    Some((work, waiter)) => {
                        let model_index = model.iter().position(|(_, other, index)| (*other, *index) == (work, waiter));
                        prop_assert!(model_index.is_some());
                        model.remove(model_index.expect("just seen"));
                    }
                },
                Step::Remove(pick) if !model.is_empty() => {
                    let (position, _, waiter) = model.swap_remove(pick % model.len());
                    prop_assert_eq!(queue.remove(position), Some(waiter));
                }
                Step::Remove(_) => {}
            }
            prop_assert_eq!(queue.len(), model.len());
            let waiting: usize = queue.queues_by_account.values().flatten().map(|(_, count)| count).sum();
            prop_assert_eq!(waiting, model.len());
        }
    }

    /// Accounts that always have requests waiting receive capacity in proportion to their weights, regardless of the
    /// costs and of how many queues they fill. Each account may deviate by one round's credit and one request per
    /// queue. A workload is an account's weight, the cost of each of its requests, and the number of requests that it
    /// keeps waiting (`depth`). `turns` is the total number of requests that are served.
    #[test]
    fn backlogged_accounts_share_by_weight(
        workloads in prop::collection::vec((1_u32..=4, 1_u64..=40, 1_usize..=100), 2..=5),
        turns in 200_usize..2_000,
    ) {
        let accounts = disjoint_accounts(workloads.len());
        let mut queue = FairQueue::default();
        let work_items: Vec<_> = accounts.iter().zip(&workloads).map(|(account, (weight, cost, _))| {
            QueuedWork { account: *account, weight: DEFAULT_SCHEDULING_WEIGHT * weight, cost: *cost, priority: Priority::NewRequest }
        }).collect();
        for (work, (_, _, depth)) in work_items.iter().zip(&workloads) {
            for _ in 0..*depth {
                prop_assert!(matches!(queue.enqueue(*work, ()), EnqueueResult::Queued(_)));
            }
        }
        let mut spent = vec![0_u64; work_items.len()];
        for _ in 0..turns {
            let (work, ()) = queue.pop_next(capacity_available).expect("there is always a backlog");
            let account_index = work_items.iter().position(|other| *other == work).expect("known");
            spent[account_index] += work.cost;
            prop_assert!(matches!(queue.enqueue(work, ()), EnqueueResult::Queued(_)));
        }
        // `share` is the total cost of an account's served requests divided by its weight, and `slack` is how far that
        // value may deviate.
        let share = |index: usize| spent[index] as f64 / f64::from(workloads[index].0);
        let slack = |index: usize| 2.0 * (QUEUE_QUANTUM as f64 + (workloads[index].1 * QUEUES_PER_ACCOUNT as u64) as f64);
        for first in 0..work_items.len() {
            for other in 0..work_items.len() {
                let ahead = share(first) - share(other);
                let bound = slack(first) + slack(other);
                prop_assert!(ahead <= bound, "{first} is {ahead} ahead of {other}, and may be {bound}: {spent:?}");
            }
        }
    }
}
