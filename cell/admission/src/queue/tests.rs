//! Tests of fair queueing. A *stage* is a further step of a request that was already admitted. *Early* stages are
//! served before everything else, and *later* stages alternate with new requests. A *prepaid* stage is served like an
//! early stage, but its cost was already charged when its request was admitted.

use super::*;
use proptest::prelude::*;

fn account(n: u64) -> AccountId {
    AccountId::new(AccountId::FIRST + n).expect("in range")
}

fn new_request(n: u64, cost: u64) -> QueuedWork {
    QueuedWork {
        account: account(n),
        weight: DEFAULT_SCHEDULING_WEIGHT,
        cost,
        priority: Priority::NewRequest,
        is_write: false,
    }
}

fn stage(n: u64, cost: u64, priority: Priority) -> QueuedWork {
    QueuedWork { priority, ..new_request(n, cost) }
}

fn capacity_available(_: &QueuedWork) -> CapacityStatus {
    CapacityStatus::Available
}

impl<T: std::fmt::Debug> FairQueue<T> {
    fn enqueue(&mut self, work: QueuedWork, waiter: T) -> QueuePosition {
        match self.try_enqueue(work, waiter) {
            EnqueueResult::Queued(position) => position,
            other => panic!("the queue has no space: {other:?}"),
        }
    }

    fn serve(&mut self) -> Option<T> {
        self.pop_next(capacity_available).map(|(_, waiter)| waiter)
    }

    fn serve_all(&mut self) -> Vec<T> {
        std::iter::from_fn(|| self.serve()).collect()
    }
}

#[test]
fn quiet_account_does_not_wait_behind_backlog() {
    let mut queue = FairQueue::default();
    for _ in 0..ACCOUNT_QUEUED_REQUESTS_MAX {
        queue.enqueue(new_request(1, 4), "busy");
    }
    assert!(matches!(queue.try_enqueue(new_request(1, 4), "busy"), EnqueueResult::Rejected(_)));

    for _ in 0..20 {
        assert_eq!(queue.serve(), Some("busy"));
        queue.enqueue(new_request(2, 1), "quiet");
        assert_eq!(queue.serve(), Some("quiet"));
    }
}

#[test]
fn uploads_of_one_account_are_served_in_order_despite_their_commits() {
    let mut queue = FairQueue::default();
    for upload in 0..64 {
        queue.enqueue(new_request(1, 32), Some(upload));
    }

    for upload in 0..1_000 {
        assert_eq!(queue.serve(), Some(Some(upload)));
        queue.enqueue(stage(1, 4, Priority::EarlyStage), None);
        queue.enqueue(new_request(1, 32), Some(upload + 64));
        assert_eq!(queue.serve(), Some(None));
    }
}

#[test]
fn exhausted_share_blocks_one_account_and_exhausted_capacity_blocks_all() {
    let mut queue = FairQueue::default();
    queue.enqueue(new_request(1, 4), 1);
    queue.enqueue(new_request(2, 4), 2);
    let first_account_has =
        |status| move |work: &QueuedWork| if work.account == account(1) { status } else { CapacityStatus::Available };

    assert!(queue.pop_next(first_account_has(CapacityStatus::Exhausted)).is_none());
    let share_exhausted = first_account_has(CapacityStatus::AccountShareExhausted);
    assert_eq!(queue.pop_next(share_exhausted).map(|(_, waiter)| waiter), Some(2));
    assert!(queue.pop_next(share_exhausted).is_none());
    assert_eq!(queue.serve_all(), [1]);
}

#[test]
fn large_request_is_served_at_once_and_delays_the_next_request_of_its_account() {
    let mut queue = FairQueue::default();
    queue.enqueue(new_request(1, 100), "large");
    for _ in 0..20 {
        queue.enqueue(new_request(2, 10), "small");
    }

    assert_eq!(queue.serve(), Some("large"));
    queue.enqueue(new_request(1, 100), "large");
    assert_eq!(queue.serve_all().iter().position(|waiter| *waiter == "large"), Some(11));
}

#[test]
fn idle_account_does_not_save_up_its_share() {
    let mut queue = FairQueue::default();
    for _ in 0..200 {
        queue.enqueue(new_request(1, 4), 1);
    }
    for _ in 0..100 {
        queue.serve();
    }
    for _ in 0..100 {
        queue.enqueue(new_request(2, 4), 2);
    }

    assert_eq!(queue.serve_all()[..6], [2, 1, 2, 1, 2, 1]);
}

#[test]
fn only_new_requests_of_a_long_queue_are_removed_as_overdue() {
    let mut queue = FairQueue::default();
    queue.enqueue(stage(1, 10, Priority::LaterStage), "started");
    queue.enqueue(new_request(1, 10), "late");
    assert_eq!(queue.pop_overdue(|_| true), None, "no request is removed while only a few are waiting");

    for _ in 0..=STANDING_QUEUE_EXEMPT_REQUESTS {
        queue.enqueue(new_request(2, 10), "in time");
    }
    assert_eq!(queue.pop_overdue(|waiter| *waiter != "in time"), Some("late"));
    assert_eq!(queue.pop_overdue(|waiter| *waiter != "in time"), None);
}

#[test]
fn early_stages_are_served_first_and_charged() {
    let mut queue = FairQueue::default();
    queue.enqueue(new_request(1, 4), "request of 1");
    queue.enqueue(new_request(2, 4), "request of 2");
    queue.enqueue(stage(1, 8, Priority::EarlyStage), "stage of 1");
    queue.enqueue(stage(2, 4, Priority::EarlyStage), "stage of 2");
    assert_eq!(queue.serve_all(), ["stage of 1", "stage of 2", "request of 2", "request of 1"]);
}

#[test]
fn prepaid_stage_is_not_charged_again() {
    let mut queue = FairQueue::default();
    queue.enqueue(new_request(1, 4), "first");
    queue.enqueue(new_request(2, 4), "second");
    queue.enqueue(stage(1, 64, Priority::PrepaidStage), "paid");
    assert_eq!(queue.serve_all(), ["paid", "first", "second"]);
}

#[test]
fn stages_at_the_queue_limit_do_not_cause_new_requests_to_be_rejected() {
    let mut queue = FairQueue::default();
    for n in 0..QUEUED_STAGES_MAX as u64 {
        queue.enqueue(stage(n % 4, 4, Priority::LaterStage), ());
    }
    assert!(matches!(queue.try_enqueue(stage(4, 4, Priority::LaterStage), ()), EnqueueResult::Rejected(())));

    for n in 0..100 {
        queue.enqueue(new_request(n, 4), ());
    }
    assert_eq!(queue.serve_all().len(), QUEUED_STAGES_MAX + 100);
}

#[test]
fn later_stages_and_new_requests_alternate_despite_early_stages() {
    let mut queue = FairQueue::default();
    for n in 0..3 {
        queue.enqueue(new_request(1, 1), 10 + n);
        queue.enqueue(stage(1, 1, Priority::LaterStage), n);
    }

    queue.enqueue(stage(1, 1, Priority::EarlyStage), 20);
    let mut served = Vec::new();
    while let Some(waiter) = queue.serve() {
        served.push(waiter);
        if waiter < 3 {
            queue.enqueue(stage(1, 1, Priority::EarlyStage), 21 + waiter);
        }
    }

    assert_eq!(served, [20, 10, 0, 21, 11, 1, 22, 12, 2, 23]);
}

#[test]
fn full_queue_evicts_newest_request_of_longest_backlog() {
    let mut queue = FairQueue::default();
    let accounts = [[0, 1, 2, 3].repeat(400), vec![4; QUEUED_REQUESTS_MAX - 1_600]].concat();
    for (index, n) in accounts.into_iter().enumerate() {
        queue.enqueue(new_request(n, 4), index);
    }

    assert!(matches!(queue.try_enqueue(new_request(4, 4), 0), EnqueueResult::Rejected(_)));
    let result = queue.try_enqueue(new_request(5, 4), 0);
    assert!(matches!(result, EnqueueResult::QueuedWithEviction(_, index) if index == QUEUED_REQUESTS_MAX - 1));
    assert_eq!(queue.len(), QUEUED_REQUESTS_MAX);
}

#[test]
fn tracked_accounts_are_bounded_while_the_queue_never_drains() {
    let mut queue = FairQueue::default();
    queue.enqueue(new_request(0, 4), ());
    for n in 1..3 * TRACKED_ACCOUNTS_MAX as u64 {
        let position = queue.enqueue(new_request(n, 4), ());
        assert_eq!(queue.remove(position), Some(()));
    }

    assert!(queue.accounts.len() <= TRACKED_ACCOUNTS_MAX);
    assert_eq!(queue.serve_all().len(), 1);
}

#[derive(Debug, Clone)]
enum Step {
    Enqueue(QueuedWork),
    PopNext,
    Remove(usize),
}

fn step_strategy() -> impl Strategy<Value = Step> {
    use Priority::{EarlyStage, LaterStage, NewRequest, PrepaidStage};
    let priority = prop::sample::select(vec![PrepaidStage, EarlyStage, LaterStage, NewRequest]);
    prop_oneof![
        3 => (0_u64..12, 1_u64..200, priority).prop_map(|(n, cost, priority)| Step::Enqueue(stage(n, cost, priority))),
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
                Step::Enqueue(work) => model.push((queue.enqueue(work, index), work, index)),
                Step::PopNext => match queue.pop_next(capacity_available) {
                    None => prop_assert!(model.is_empty()),
                    Some(served) => {
                        let model_index = model.iter().position(|(_, work, index)| (*work, *index) == served);
                        let (position, ..) = model.remove(model_index.expect("the served work was waiting"));
                        prop_assert_eq!(queue.remove(position), None);
                    }
                },
                Step::Remove(pick) if !model.is_empty() => {
                    let (position, _, waiter) = model.swap_remove(pick % model.len());
                    prop_assert_eq!(queue.remove(position), Some(waiter));
                }
                Step::Remove(_) => {}
            }

            prop_assert_eq!(queue.len(), model.len());
            let accounts: BTreeSet<_> = model.iter().map(|(_, work, _)| work.account).collect();
            prop_assert_eq!(queue.has_multiple_accounts(), accounts.len() > 1);
        }
    }

    /// Accounts that always have requests waiting receive capacity in proportion to their weights, to within one
    /// request. A workload is an account's weight, the cost of its requests, and the number of them that it keeps
    /// waiting.
    #[test]
    fn backlogged_accounts_share_by_weight(
        workloads in prop::collection::vec((1_u32..=4, 1_u64..=40, 1_usize..=100), 2..=5),
        served_count in 200_usize..2_000,
    ) {
        let mut queue = FairQueue::default();
        for (index, (weight, cost, depth)) in workloads.iter().enumerate() {
            for _ in 0..*depth {
                let weight = DEFAULT_SCHEDULING_WEIGHT * weight;
                queue.enqueue(QueuedWork { weight, ..new_request(index as u64, *cost) }, index);
            }
        }

        let mut shares = vec![0.0; workloads.len()];
        for _ in 0..served_count {
            let (work, index) = queue.pop_next(capacity_available).expect("there is always a backlog");
            shares[index] += work.cost as f64 / f64::from(workloads[index].0);
            queue.enqueue(work, index);
        }

        let smallest_share = shares.iter().copied().fold(f64::MAX, f64::min);
        for (share, (_, cost, _)) in shares.iter().zip(&workloads) {
            prop_assert!(share - smallest_share <= *cost as f64 + 2.0, "{shares:?}");
        }
    }
}
