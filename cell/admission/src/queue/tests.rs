//! Fair queueing, checked against its promises.

use super::*;
use proptest::prelude::*;
use std::collections::HashSet;

fn account(n: u64) -> AccountId {
    AccountId::new(AccountId::FIRST + n).expect("in range")
}

fn claim(n: u64, cost: u64) -> Claim {
    Claim { account: account(n), weight: WEIGHT_NORMAL, cost, priority: Priority::New }
}

fn anyone(_: &Claim) -> Room {
    Room::Enough
}

impl<T> FairQueue<T> {
    fn ask(&mut self, claim: Claim, what: T) -> Joined<T> {
        self.join(claim, &shuffle_shard(claim.account), what)
    }
}

/// Accounts that share no queue.
fn strangers(count: usize) -> Vec<AccountId> {
    let mut taken = HashSet::new();
    let mut found = Vec::new();
    for account in (0..100_000).map(account) {
        if shuffle_shard(account).iter().all(|queue| !taken.contains(queue)) {
            taken.extend(shuffle_shard(account));
            found.push(account);
        }
        if found.len() == count {
            break;
        }
    }
    assert_eq!(found.len(), count);
    found
}

#[test]
fn hands_are_frozen_and_no_queue_is_dealt_twice() {
    assert_eq!(shuffle_shard(account(0)), GOLDEN[0]);
    assert_eq!(shuffle_shard(account(1)), GOLDEN[1]);
    assert_eq!(shuffle_shard(AccountId::new(999_999_999_999).expect("in range")), GOLDEN[2]);
    for n in 0..10_000 {
        let dealt: HashSet<_> = shuffle_shard(account(n)).into_iter().collect();
        assert_eq!(dealt.len(), QUEUES_PER_ACCOUNT);
        assert!(dealt.iter().all(|queue| *queue < QUEUES));
    }
}

const GOLDEN: [[usize; QUEUES_PER_ACCOUNT]; 3] =
    [[53, 124, 14, 94, 31, 79, 34, 28], [70, 96, 118, 82, 46, 110, 51, 117], [124, 85, 21, 5, 70, 46, 18, 97]];

#[test]
fn every_queue_is_dealt_about_as_often_and_no_two_of_many_accounts_share_all() {
    let mut dealt = [0_usize; QUEUES];
    let mut hands = HashSet::new();
    for n in 0..16_000 {
        let mut shuffle_shard = shuffle_shard(account(n));
        shuffle_shard.iter().for_each(|queue| dealt[*queue] += 1);
        shuffle_shard.sort_unstable();
        assert!(hands.insert(shuffle_shard), "two accounts have the same hand");
    }
    assert!(dealt.iter().all(|count| (850..1_150).contains(count)), "{dealt:?}");
}

#[test]
fn one_that_asks_seldom_waits_for_nobodys_backlog() {
    let mut queue = FairQueue::default();
    let two = strangers(2);
    let of = |account, cost| Claim { account, weight: WEIGHT_NORMAL, cost, priority: Priority::New };
    for _ in 0..QUEUES_PER_ACCOUNT * QUEUE_LENGTH_MAX {
        assert!(matches!(queue.ask(of(two[0], 4), ()), Joined::Waits(_)));
    }
    assert!(matches!(queue.ask(of(two[0], 4), ()), Joined::Refused(())), "its queues are full");
    for _ in 0..20 {
        queue.next(anyone).expect("waits");
    }
    assert!(matches!(queue.ask(of(two[1], 4), ()), Joined::Waits(_)));
    assert_eq!(queue.next(anyone).map(|(claim, ())| claim.account), Some(two[1]));
}

#[test]
fn an_account_without_room_lets_others_pass_and_no_room_at_all_keeps_the_turn() {
    let mut queue = FairQueue::default();
    let two = strangers(2);
    for account in [two[1], two[0]] {
        let joined = queue.ask(Claim { account, weight: WEIGHT_NORMAL, cost: 4, priority: Priority::New }, ());
        assert!(matches!(joined, Joined::Waits(_)));
    }
    assert!(queue.next(|_| Room::Full).is_none());
    let full = |claim: &Claim| if claim.account == two[0] { Room::AccountFull } else { Room::Enough };
    assert_eq!(queue.next(full).map(|(claim, ())| claim.account), Some(two[1]));
    assert!(queue.next(full).is_none());
    assert_eq!(queue.next(anyone).map(|(claim, ())| claim.account), Some(two[0]));
    assert!(queue.is_empty());
}

#[test]
fn a_large_request_waits_for_one_turn_and_its_queue_pays_for_it_afterwards() {
    let mut queue = FairQueue::default();
    let two = strangers(2);
    let of = |account, cost| Claim { account, weight: WEIGHT_NORMAL, cost, priority: Priority::New };
    let large = QUEUE_QUANTUM * 10;
    assert!(matches!(queue.ask(of(two[0], large), ()), Joined::Waits(_)));
    assert_eq!(queue.next(anyone).map(|(claim, ())| claim.cost), Some(large), "it does not wait for more credit");
    // The debt is paid off while the other account spends as much, even if no request of the indebted account waits meanwhile.
    for _ in 0..QUEUES_PER_ACCOUNT * QUEUE_LENGTH_MAX {
        assert!(matches!(queue.ask(of(two[1], QUEUE_QUANTUM), ()), Joined::Waits(_)));
    }
    let indebted = queue.queues.iter().position(|queue| queue.credit < 0).expect("one queue owes");
    let behind = Claim { priority: Priority::Later, ..of(two[0], 4) };
    assert_eq!(queue.push(indebted, behind, ()).queue, indebted);
    let before = std::iter::from_fn(|| queue.next(anyone)).take_while(|(claim, ())| claim.account == two[1]).count();
    assert!((QUEUES_PER_ACCOUNT..=3 * QUEUES_PER_ACCOUNT).contains(&before), "{before} requests went before it");
}

#[test]
fn whose_queue_owes_is_in_nobodys_way() {
    let mut queue = FairQueue::default();
    let two = strangers(2);
    let of = |account, cost| Claim { account, weight: WEIGHT_NORMAL, cost, priority: Priority::New };
    let Joined::Waits(position) = queue.ask(of(two[0], QUEUE_QUANTUM * 10), ()) else { panic!("there is room") };
    assert!(queue.next(anyone).is_some());
    assert!(matches!(queue.ask(of(two[1], 4), ()), Joined::Waits(_)));
    assert_eq!(queue.push(position.queue, of(two[0], 1_000), ()).queue, position.queue);
    // The newest request is looked at first and does not fit. Its queue owes, so it blocks nobody.
    let no_room_for_large = |claim: &Claim| if claim.cost > 4 { Room::Full } else { Room::Enough };
    assert_eq!(queue.next(no_room_for_large).map(|(claim, ())| claim.account), Some(two[1]));
    assert!(queue.next(no_room_for_large).is_none());
}

#[test]
fn whoever_waited_too_long_is_taken_out_wherever_it_waits_and_costs_its_queue_nothing() {
    let mut queue = FairQueue::default();
    let Joined::Waits(position) = queue.ask(claim(1, 10), "late") else { panic!("there is room") };
    assert!(matches!(queue.ask(Claim { priority: Priority::Later, ..claim(1, 10) }, "begun"), Joined::Waits(_)));
    assert_eq!(queue.next_late(|_| true), None, "few wait");
    for _ in 0..QUEUE_SPARED {
        assert!(matches!(queue.ask(claim(2, 10), "in time"), Joined::Waits(_)));
    }
    assert_eq!(queue.next_late(|what| *what != "in time"), Some("late"));
    assert!(matches!(queue.ask(claim(2, 10), "in time"), Joined::Waits(_)));
    assert_eq!(queue.next_late(|what| *what != "in time"), None, "begun requests are never too late");
    assert_eq!((queue.len(), queue.queues[position.queue].credit), (QUEUE_SPARED + 2, QUANTUM));
}

#[test]
fn an_early_piece_goes_before_all_that_wait_and_its_queue_owes_it() {
    let mut queue = FairQueue::default();
    let two = strangers(2);
    let of = |account, priority| Claim { account, weight: WEIGHT_NORMAL, cost: QUEUE_QUANTUM * 4, priority };
    let waits = |joined| assert!(matches!(joined, Joined::Waits(_)));
    // This account has used more than its share already.
    waits(queue.ask(of(two[0], Priority::New), 0));
    assert!(queue.next(anyone).is_some());
    waits(queue.ask(of(two[0], Priority::Early), 1));
    waits(queue.ask(of(two[1], Priority::Early), 2));
    for n in 3..10 {
        waits(queue.ask(of(two[1], Priority::New), n));
    }
    waits(queue.ask(of(two[1], Priority::Later), 10));
    assert!(queue.next(|_| Room::Full).is_none());
    assert_eq!(queue.next(anyone).map(|(_, what)| what), Some(1), "in the order in which they came");
    assert_eq!(queue.next(anyone).map(|(_, what)| what), Some(2));
    assert!(queue.queues.iter().any(|queue| queue.credit < 0));
    assert_eq!(queue.early, 0);
}

#[test]
fn what_was_paid_for_at_its_first_turn_costs_its_queue_nothing_at_the_second() {
    let mut queue = FairQueue::default();
    let paid = Claim { priority: Priority::Prepaid, ..claim(1, QUEUE_QUANTUM * 4) };
    assert!(matches!(queue.ask(claim(1, 4), "first"), Joined::Waits(_)));
    assert!(matches!(queue.ask(paid, "paid"), Joined::Waits(_)));
    assert_eq!(queue.next(anyone).map(|(_, what)| what), Some("paid"));
    assert!(queue.queues.iter().all(|queue| queue.credit >= 0));
}

#[test]
fn pieces_of_requests_that_have_begun_lock_nobody_out() {
    let mut queue = FairQueue::default();
    let mut n = 0;
    while queue.begun < QUEUED_MAX {
        let _ = queue.ask(Claim { priority: Priority::Later, ..claim(n, 4) }, ());
        n += 1;
    }
    assert!(matches!(queue.ask(Claim { priority: Priority::Later, ..claim(n, 4) }, ()), Joined::Refused(())));
    for n in 0..100 {
        assert!(matches!(queue.ask(claim(n, 4), ()), Joined::Waits(_)));
    }
    assert_eq!(queue.len(), QUEUED_MAX + 100);
    while queue.next(anyone).is_some() {}
    assert_eq!((queue.len(), queue.begun), (0, 0));
}

#[test]
fn what_has_begun_goes_first_and_takes_turns_with_what_has_not() {
    let mut queue = FairQueue::default();
    for n in 0..QUEUES_PER_ACCOUNT * 20 {
        assert!(matches!(queue.ask(claim(1, 1), n), Joined::Waits(_)));
    }
    let begun = |n: usize| 1_000 + n;
    for n in 0..QUEUES_PER_ACCOUNT * 2 {
        assert!(matches!(queue.ask(Claim { priority: Priority::Later, ..claim(1, 1) }, begun(n)), Joined::Waits(_)));
    }
    let mut taken = Vec::new();
    while let Some((_, what)) = queue.next(anyone) {
        taken.push(what);
    }
    assert_eq!(taken.len(), QUEUES_PER_ACCOUNT * 22);
    // Queues take turns of several stages each, and were joined in the same order.
    let at = |n: usize| taken.iter().position(|what| *what == n).expect("taken");
    for queue in 0..QUEUES_PER_ACCOUNT {
        let turns = [begun(queue), queue, begun(queue + QUEUES_PER_ACCOUNT), queue + QUEUES_PER_ACCOUNT].map(at);
        assert!(turns.is_sorted(), "{turns:?} of {taken:?}");
    }
}

#[test]
fn an_early_piece_takes_nobodys_turn() {
    let mut queue = FairQueue::default();
    let mut ask = |priority, n| {
        assert!(matches!(queue.join(Claim { priority, ..claim(1, 1) }, &[0; QUEUES_PER_ACCOUNT], n), Joined::Waits(_)))
    };
    for n in 0..3 {
        ask(Priority::Later, n);
        ask(Priority::New, 10 + n);
    }
    ask(Priority::Early, 20);
    let mut taken = Vec::new();
    while let Some((_, what)) = queue.next(anyone) {
        taken.push(what);
        if what < 3 {
            assert!(matches!(
                queue.join(Claim { priority: Priority::Early, ..claim(1, 1) }, &[0; QUEUES_PER_ACCOUNT], 21 + what),
                Joined::Waits(_)
            ));
        }
    }
    assert_eq!(taken, [20, 0, 21, 10, 1, 22, 11, 2, 23, 12]);
}

#[test]
fn who_leaves_is_forgotten_once() {
    let mut queue = FairQueue::default();
    let Joined::Waits(position) = queue.ask(claim(1, 4), "a") else { panic!("there is room") };
    assert_eq!(queue.leave(position), Some("a"));
    assert_eq!(queue.leave(position), None);
    assert!(queue.next(anyone).is_none() && queue.waiting.is_empty());
}

#[test]
fn when_all_is_full_the_longest_queue_makes_room() {
    let mut queue = FairQueue::default();
    let mut n = 0;
    while queue.len() < QUEUED_MAX {
        // Six busy accounts fill their hands.
        let _ = queue.ask(claim(n % 6, 4), n);
        n += 1;
    }
    let quiet = (6..10_000).find(|n| shuffle_shard(account(*n)).iter().any(|at| queue.queues[*at].entries.len() < 8));
    let quiet = quiet.expect("some queue is short");
    let longest = queue.queues.iter().map(|queue| queue.entries.len()).max();
    match queue.ask(claim(quiet, 4), n) {
        Joined::Instead(_, gone) => assert_ne!(gone, n, "the new request stays"),
        other => panic!("{other:?}, and the longest queue has {longest:?}"),
    }
    assert_eq!(queue.len(), QUEUED_MAX);
}

#[derive(Debug, Clone)]
enum Step {
    Join { account: u64, cost: u64 },
    Next,
    Leave(usize),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => (0_u64..12, 1_u64..200).prop_map(|(account, cost)| Step::Join { account, cost }),
        2 => Just(Step::Next),
        1 => any::<usize>().prop_map(Step::Leave),
    ]
}

proptest! {
    /// No request is lost or served twice, and every waiting request is served.
    #[test]
    fn as_a_bag_does(steps in prop::collection::vec(step(), 1..400)) {
        let mut queue = FairQueue::default();
        let mut model = Vec::<(QueuePosition, Claim, usize)>::new();
        for (at, step) in steps.into_iter().enumerate() {
            match step {
                Step::Join { account, cost } => {
                    let claim = claim(account, cost);
                    match queue.ask(claim, at) {
                        Joined::Waits(position) => model.push((position, claim, at)),
                        Joined::Instead(..) | Joined::Refused(_) => prop_assert!(false, "there is room"),
                    }
                }
                Step::Next => match queue.next(anyone) {
                    None => prop_assert!(model.is_empty()),
                    Some((claim, what)) => {
                        let found = model.iter().position(|(_, other, at)| (*other, *at) == (claim, what));
                        prop_assert!(found.is_some());
                        model.remove(found.expect("just seen"));
                    }
                },
                Step::Leave(pick) if !model.is_empty() => {
                    let (position, _, what) = model.swap_remove(pick % model.len());
                    prop_assert_eq!(queue.leave(position), Some(what));
                }
                Step::Leave(_) => {}
            }
            prop_assert_eq!(queue.len(), model.len());
            let waiting: usize = queue.waiting.values().flatten().map(|(_, count)| count).sum();
            prop_assert_eq!(waiting, model.len());
        }
    }

    /// Accounts with a backlog share by weight, to within one round and one request each, whatever the costs and however many
    /// queues they fill.
    #[test]
    fn a_backlog_gets_its_weights_share(
        shapes in prop::collection::vec((1_u32..=4, 1_u64..=40, 1_usize..=100), 2..=5),
        turns in 200_usize..2_000,
    ) {
        let accounts = strangers(shapes.len());
        let mut queue = FairQueue::default();
        let claims: Vec<_> = accounts.iter().zip(&shapes).map(|(account, (weight, cost, _))| {
            Claim { account: *account, weight: WEIGHT_NORMAL * weight, cost: *cost, priority: Priority::New }
        }).collect();
        for (claim, (_, _, depth)) in claims.iter().zip(&shapes) {
            for _ in 0..*depth {
                prop_assert!(matches!(queue.ask(*claim, ()), Joined::Waits(_)));
            }
        }
        let mut spent = vec![0_u64; claims.len()];
        for _ in 0..turns {
            let (claim, ()) = queue.next(anyone).expect("there is always a backlog");
            let of = claims.iter().position(|other| *other == claim).expect("known");
            spent[of] += claim.cost;
            prop_assert!(matches!(queue.ask(claim, ()), Joined::Waits(_)));
        }
        // Units spent divided by weight, and how far they may be off.
        let share = |at: usize| spent[at] as f64 / f64::from(shapes[at].0);
        let slack = |at: usize| 2.0 * (QUEUE_QUANTUM as f64 + (shapes[at].1 * QUEUES_PER_ACCOUNT as u64) as f64);
        for one in 0..claims.len() {
            for other in 0..claims.len() {
                let ahead = share(one) - share(other);
                let bound = slack(one) + slack(other);
                prop_assert!(ahead <= bound, "{one} is {ahead} ahead of {other}, and may be {bound}: {spent:?}");
            }
        }
    }
}
