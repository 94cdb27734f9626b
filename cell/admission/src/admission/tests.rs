//! Admission, queueing and refusal, in virtual time.

use super::*;
use crate::AdmittedRequest;
use bulkhead_cell_limits::{
    COST_HELD_MAX, LIMIT_FIRST, LIMIT_MIN, PARK_AFTER, QUEUE_AGE_BUSY, QUEUE_AGE_MAX, QUEUE_LENGTH_MAX, QUEUE_SPARED,
    QUEUE_STANDS_AFTER, QUEUED_MAX, QUEUES_PER_ACCOUNT, WEIGHT_NORMAL,
};
use bulkhead_service::Env;
use futures::{FutureExt as _, future::join_all, poll};
use std::{pin::pin, task::Poll};
use tokio::{task::JoinSet, time::sleep};

const LONG: Duration = Duration::from_secs(60);

fn gate() -> Admission {
    Admission::new(Env::for_tests(1).clock, true)
}

fn ask(gate: &Admission, account: u64, cost: u64) -> AdmissionRequest {
    AdmissionRequest {
        account: AccountId::new(AccountId::FIRST + account).expect("in range"),
        weight: WEIGHT_NORMAL,
        class: Class::Write,
        cost: Cost::units_of(cost),
        priority: Priority::New,
        deadline: gate.now() + LONG,
    }
}

/// Takes all units that one account may hold.
async fn fill(gate: &Admission, account: u64) -> Vec<HeldUnits> {
    let mut held = Vec::new();
    while let Some(Ok(one)) = gate.enter(ask(gate, account, 4)).now_or_never() {
        held.push(one);
    }
    held
}

#[tokio::test(start_paused = true)]
async fn what_is_executed_holds_its_cost_and_gives_it_back_however_it_ends() {
    let gate = gate();
    let one = gate.enter(ask(&gate, 1, 10)).await.expect("room");
    let other = gate.enter(ask(&gate, 2, 1_000_000)).await.expect("room");
    assert_eq!(gate.load().held, 10 + COST_HELD_MAX);
    drop(one);
    drop(other);
    let never = gate.enter(ask(&gate, 1, 4));
    drop(never);
    assert_eq!((gate.load().held, gate.load().queued), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn the_requests_of_probes_do_not_count_as_load_of_tenants() {
    let gate = gate();
    gate.enter(AdmissionRequest { account: AccountId::PROBE, ..ask(&gate, 1, 4) }).await.expect("room");
    gate.enter(ask(&gate, 1, 4)).await.expect("room");
    assert_eq!(gate.load().admitted, 1);
}

#[tokio::test(start_paused = true)]
async fn a_busy_account_leaves_room_for_one_that_is_not() {
    let gate = gate();
    let held = fill(&gate, 1).await;
    assert_eq!(gate.load().held, LIMIT_FIRST * ACCOUNT_SHARE_PERCENT / 100);
    // Together they fit the account's share.
    let backlog: Vec<_> = (0..LIMIT_MIN / 4).map(|_| Box::pin(gate.enter(ask(&gate, 1, 4)))).collect();
    let mut backlog = join_all(backlog);
    assert!(poll!(&mut backlog).is_pending());
    assert!(gate.enter(ask(&gate, 2, 4)).now_or_never().is_some_and(|entered| entered.is_ok()));
    assert_eq!(gate.utilisation(), 100);
    drop(held);
    let entered = backlog.await;
    assert!(entered.iter().all(Result::is_ok));
}

#[tokio::test(start_paused = true)]
async fn whoever_waits_too_long_or_past_its_deadline_is_refused_and_counted() {
    let gate = gate();
    let _held = (fill(&gate, 1).await, fill(&gate, 2).await);
    let mut old = pin!(gate.enter(ask(&gate, 1, 4)));
    assert!(poll!(old.as_mut()).is_pending());
    sleep(QUEUE_AGE_MAX / 2).await;
    let mut another = Box::pin(gate.enter(ask(&gate, 2, 4)));
    assert!(poll!(&mut another).is_pending());
    assert_eq!(old.await.err(), Some(AdmissionError::TooOld));
    drop(another);
    let soon = AdmissionRequest { deadline: gate.now() + Duration::from_millis(10), ..ask(&gate, 1, 4) };
    assert_eq!(gate.enter(soon).await.err(), Some(AdmissionError::Deadline));
    let over = AdmissionRequest { deadline: gate.now(), ..ask(&gate, 2, 4) };
    assert_eq!(gate.enter(over).await.err(), Some(AdmissionError::Deadline), "even if there is room");
    let load = gate.load();
    assert_eq!(
        load.refused,
        [(AdmissionError::QueueFull, 0), (AdmissionError::TooOld, 1), (AdmissionError::Deadline, 2)]
    );
    assert_eq!((load.queued, load.accounts[0].1.refused), (0, 2));
}

#[tokio::test(start_paused = true)]
async fn a_full_queue_refuses_at_once() {
    let gate = gate();
    let held = fill(&gate, 1).await;
    let waiting: Vec<_> =
        (0..QUEUES_PER_ACCOUNT * QUEUE_LENGTH_MAX).map(|_| Box::pin(gate.enter(ask(&gate, 1, 4)))).collect();
    let mut waiting = join_all(waiting);
    assert!(poll!(&mut waiting).is_pending());
    assert_eq!(gate.enter(ask(&gate, 1, 4)).now_or_never().and_then(Result::err), Some(AdmissionError::QueueFull));
    assert!(
        gate.enter(ask(&gate, 2, 4)).now_or_never().is_some_and(|entered| entered.is_ok()),
        "another's is not full"
    );
    let turned_away = |account, wait| {
        let account = AccountId::new(AccountId::FIRST + account).expect("in range");
        gate.reject_early(account, gate.now() + wait).err()
    };
    assert_eq!((turned_away(1, LONG), turned_away(2, LONG)), (Some(AdmissionError::QueueFull), None));
    assert_eq!(turned_away(2, Duration::ZERO), Some(AdmissionError::Deadline), "its deadline has passed");
    assert!(gate.load().queued <= QUEUED_MAX);
    drop(waiting);
    assert_eq!(gate.load().queued, 0, "requests that no longer wait are removed");
    drop(held);
    assert_eq!(gate.load().held, 0);
}

#[tokio::test(start_paused = true)]
async fn a_repetition_of_unknown_outcome_goes_before_a_queue_that_stands() {
    let gate = gate();
    let mut held = fill(&gate, 1).await;
    let waiting: Vec<_> =
        (0..QUEUES_PER_ACCOUNT * QUEUE_LENGTH_MAX).map(|_| Box::pin(gate.enter(ask(&gate, 1, 4)))).collect();
    let mut waiting = join_all(waiting);
    assert!(poll!(&mut waiting).is_pending());
    assert_eq!(gate.enter(ask(&gate, 1, 4)).now_or_never().and_then(Result::err), Some(AdmissionError::QueueFull));
    let mut again = Box::pin(gate.enter(AdmissionRequest { priority: Priority::Early, ..ask(&gate, 1, 4) }));
    assert!(poll!(&mut again).is_pending(), "there is no room yet");
    assert!(held.pop().is_some());
    assert!(poll!(&mut again).is_ready(), "it gets the first free units");
    assert!(poll!(&mut waiting).is_pending());
}

#[tokio::test(start_paused = true)]
async fn a_turn_that_comes_to_one_that_has_left_goes_to_the_next() {
    let gate = gate();
    let mut held = fill(&gate, 1).await;
    let mut first = Box::pin(gate.enter(ask(&gate, 1, 4)));
    assert!(poll!(&mut first).is_pending());
    // The only waiting request gets its turn, and leaves before it learns of it.
    held.pop();
    assert_eq!(gate.load().queued, 0);
    let mut second = Box::pin(gate.enter(ask(&gate, 1, 4)));
    assert!(poll!(&mut second).is_pending());
    drop(first);
    assert!(matches!(poll!(&mut second), Poll::Ready(Ok(_))));
}

#[tokio::test(start_paused = true)]
async fn a_slow_client_holds_nothing() {
    let gate = gate();
    let admitted = AdmittedRequest::enter(&gate, ask(&gate, 1, 10)).await.expect("room");
    assert_eq!(gate.load().held, 10);
    let slowly = async {
        sleep(LONG).await;
        Ok::<_, AdmissionError>(())
    };
    let mut body = pin!(admitted.before_commit(slowly));
    assert!(poll!(&mut body).is_pending());
    sleep(PARK_AFTER * 2).await;
    assert!(poll!(&mut body).is_pending());
    assert_eq!(gate.load().held, 0);
    body.await.expect("room");
    assert_eq!(gate.load().held, 4, "its commit waits for its turn again");
    admitted.end(true);
    assert_eq!(gate.load().held, 0);
}

#[tokio::test(start_paused = true)]
async fn a_body_that_comes_at_once_has_its_first_piece_written_without_another_turn() {
    let gate = gate();
    let passes = async |cost| AdmittedRequest::enter(&gate, ask(&gate, 1, cost)).await.expect("room");
    let enough = passes(16).await;
    let little = passes(4).await;
    let slow = passes(16).await;
    slow.park();
    let _others = (fill(&gate, 1).await, fill(&gate, 2).await);
    let before = gate.load().held;
    let piece = enough.stage(Cost::units_of(16)).now_or_never().and_then(Result::ok).expect("it has had its turn");
    assert_eq!(gate.load().held, before);
    for waits in [little, slow] {
        assert!(
            waits.stage(Cost::units_of(16)).now_or_never().is_none(),
            "what it held is not enough, or others have it"
        );
    }
    drop(piece);
    assert_eq!(gate.load().held, before - COST_HELD_MAX - 4, "a request that waits for a piece's turn holds nothing");
}

#[tokio::test(start_paused = true)]
async fn a_body_that_comes_at_once_does_not_lose_its_turn_to_one_that_waits() {
    let gate = gate();
    let passes = async || AdmittedRequest::enter(&gate, ask(&gate, 1, 16)).await.expect("room");
    let at_once = passes().await;
    let slow = passes().await;
    slow.park();
    let _others = (fill(&gate, 1).await, fill(&gate, 2).await);
    let mut waits = pin!(slow.stage(Cost::units_of(16)));
    assert!(poll!(waits.as_mut()).is_pending());
    assert!(at_once.stage(Cost::units_of(16)).now_or_never().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_piece_holds_its_own_cost_and_the_request_nothing_besides() {
    let gate = gate();
    let admitted = AdmittedRequest::enter(&gate, ask(&gate, 1, 4)).await.expect("room");
    let piece = admitted.stage(Cost::units_of(COST_HELD_MAX - 1)).await.expect("room");
    assert_eq!(gate.load().held, COST_HELD_MAX - 1);
    drop(piece);
    assert_eq!(gate.load().held, 0);
}

#[tokio::test(start_paused = true)]
async fn what_fails_tells_nothing_of_how_long_work_takes() {
    let gate = gate();
    for succeeded in [false, true] {
        let admitted = AdmittedRequest::enter(&gate, ask(&gate, 1, 4)).await.expect("room");
        admitted.end(succeeded);
        let sampled = !gate.0.state.lock().adaptive.is_untold();
        assert_eq!((gate.load().held, sampled), (0, succeeded));
    }
}

#[test]
fn an_account_that_has_its_share_is_in_nobodys_way_though_there_is_no_room_for_it_at_all() {
    assert_eq!(room(100, 50, 10, 15), Room::Enough);
    assert_eq!(room(100, 90, 10, 15), Room::Full);
    assert_eq!(room(100, 65, 65, 15), Room::AccountFull);
    assert_eq!(room(100, 90, 65, 15), Room::AccountFull);
}

/// A request that is executed for `works` once admitted. Returns how long it waited for admission.
fn arrive(
    gate: &Admission,
    account: u64,
    works: Duration,
) -> impl Future<Output = Result<Duration, AdmissionError>> + use<> {
    let (gate, ask) = (gate.clone(), ask(gate, account, 4));
    async move {
        let came = gate.now();
        let _held = gate.enter(ask).await?;
        let waited = gate.now() - came;
        sleep(works).await;
        Ok(waited)
    }
}

#[tokio::test(start_paused = true)]
async fn a_time_in_which_nothing_ends_refuses_nobody() {
    let gate = gate();
    let held = fill(&gate, 1).await;
    let mut waiting = JoinSet::new();
    for _ in 0..300 {
        waiting.spawn(arrive(&gate, 1, Duration::from_millis(5)));
    }
    // As in an election: admitted requests end when there is a leader again.
    sleep(Duration::from_millis(2_500)).await;
    drop(held);
    let ended = waiting.join_all().await;
    assert!(ended.iter().all(Result::is_ok), "{ended:?}");
    assert_eq!(gate.load().refused.map(|(_, count)| count), [0; 3]);
}

#[tokio::test(start_paused = true)]
async fn under_a_load_that_lasts_waiting_is_short_and_who_asks_seldom_is_not_refused() {
    let gate = gate();
    // The gate admits 64 at a time, for 50 ms each: 1,280 a second. Two busy accounts ask for 2,000.
    let works = Duration::from_millis(50);
    let begun = gate.now();
    let mut busy = JoinSet::new();
    let mut quiet = JoinSet::new();
    for at in 0..5_000_u64 {
        for account in [1, 3] {
            let one = arrive(&gate, account, works);
            let late = gate.now() >= begun + QUEUE_STANDS_AFTER * 2;
            busy.spawn(async move { (late, one.await) });
        }
        if at % 20 == 0 {
            quiet.spawn(arrive(&gate, 2, works));
        }
        sleep(Duration::from_millis(1)).await;
    }
    let quiet = quiet.join_all().await;
    assert!(quiet.iter().all(Result::is_ok), "{quiet:?}");
    let busy = busy.join_all().await;
    let served = busy.iter().filter(|(_, one)| one.is_ok()).count();
    assert!(served >= 960 * 4, "{served} were served");
    let mut waits: Vec<_> = busy.iter().filter(|(late, _)| *late).filter_map(|(_, one)| one.ok()).collect();
    waits.sort_unstable();
    let middle = waits[waits.len() / 2];
    let most = waits[waits.len() - 1];
    // The last few waiting requests are not refused.
    assert!(most <= QUEUE_AGE_BUSY * 3 / 2 && middle >= QUEUE_AGE_BUSY / 5, "{middle:?}, {most:?}");
}

/// Clients of one account, each sending its next request as soon as it has an answer, until `until`. Returns how long each
/// request waited, or why it was refused.
async fn busy(gate: &Admission, account: u64, clients: usize, works: Duration, until: Instant) -> Vec<Seen> {
    let clients = (0..clients).map(|_| async {
        let mut seen = Vec::new();
        while gate.now() < until {
            let came = gate.now();
            // The deadline that a router sets.
            let ask = AdmissionRequest { deadline: came + Duration::from_secs(10), ..ask(gate, account, 4) };
            let admitted = match AdmittedRequest::enter(gate, ask).await {
                Ok(admitted) => admitted,
                Err(why) => {
                    seen.push(Err(why));
                    sleep(Duration::from_millis(10)).await;
                    continue;
                }
            };
            seen.push(Ok(gate.now() - came));
            sleep(works).await;
            admitted.end(true);
        }
        seen
    });
    join_all(clients).await.concat()
}

type Seen = Result<Duration, AdmissionError>;

#[tokio::test(start_paused = true)]
async fn an_account_that_is_alone_on_a_slow_disk_is_not_refused_and_is_in_nobodys_way() {
    let gate = gate();
    let fast = Duration::from_millis(30);
    let slow = Duration::from_millis(300);
    busy(&gate, 1, 64, fast, gate.now() + Duration::from_secs(5)).await;
    // Ten times slower: the limit shrinks to its minimum, three requests are executed at a time, and the last of 64 waits for 6
    // s.
    let alone = busy(&gate, 1, 64, slow, gate.now() + Duration::from_secs(30)).await;
    let refused = alone.iter().filter(|seen| seen.is_err()).count();
    assert_eq!(refused, 0, "of {}", alone.len());
    assert!(
        alone.iter().flatten().max() > Some(&QUEUE_AGE_MAX),
        "they did not have to wait for long: this shows nothing"
    );
    let until = gate.now() + Duration::from_secs(10);
    let (_, beside) = tokio::join!(busy(&gate, 1, 64, slow, until), busy(&gate, 2, 1, slow, until));
    assert!(beside.len() > 20 && beside.iter().all(|seen| seen.is_ok_and(|waited| waited <= slow)), "{beside:?}");
}

#[tokio::test(start_paused = true)]
async fn a_few_clients_that_wait_for_their_answers_are_never_refused_however_long_work_takes() {
    let gate = gate();
    let clients = (0..48 + QUEUE_SPARED).map(|_| async {
        for _ in 0..20 {
            arrive(&gate, 1, QUEUE_STANDS_AFTER / 2).await?;
        }
        Ok::<_, AdmissionError>(())
    });
    let ended = join_all(clients).await;
    assert!(ended.iter().all(Result::is_ok), "{ended:?}");
}

#[tokio::test(start_paused = true)]
async fn requests_in_pieces_do_not_wait_for_each_other_for_ever() {
    let gate = gate();
    let passes = (0..2_000).map(|n| {
        let gate = gate.clone();
        async move {
            let admitted = AdmittedRequest::enter(&gate, ask(&gate, n % 20, 1)).await?;
            for _ in 0..3 {
                let _piece = admitted.stage(Cost::units_of(64)).await?;
                sleep(Duration::from_micros(100)).await;
            }
            Ok::<_, AdmissionError>(())
        }
    });
    let ended = join_all(passes).await;
    assert!(ended.iter().filter(|ended| ended.is_ok()).count() >= 1_000);
    assert_eq!((gate.load().held, gate.load().queued), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn switched_off_everything_is_let_in() {
    let gate = Admission::new(Env::for_tests(1).clock, false);
    let held: Vec<_> = join_all((0..10_000).map(|_| gate.enter(ask(&gate, 1, 100)))).await;
    assert!(held.iter().all(Result::is_ok));
    assert_eq!(gate.load().held, 0);
}
