//! Tests of admission, queueing and rejection, in virtual time. An admitted request holds *units* of the concurrency
//! limit in proportion to its cost. A *stage* is a later step of a request that is admitted separately.

use super::*;
use crate::AdmittedRequest;
use bulkhead_cell_limits::{
    ACCOUNT_QUEUED_REQUESTS_MAX, CONCURRENCY_LIMIT_INITIAL, CONCURRENCY_LIMIT_MIN, DEFAULT_SCHEDULING_WEIGHT,
    QUEUE_WAIT_MAX, QUEUED_REQUESTS_MAX, RELEASE_UNITS_AFTER, STAGE_UNITS_MAX, STANDING_QUEUE_EXEMPT_REQUESTS,
    STANDING_QUEUE_STARTS_AFTER, STANDING_QUEUE_WAIT_MAX,
};
use bulkhead_service::Env;
use futures::{FutureExt as _, future::join_all, poll};
use std::{pin::pin, task::Poll};
use tokio::{task::JoinSet, time::sleep};

const LONG_DURATION: Duration = Duration::from_secs(60);

pub(super) fn new_gate() -> AdmissionGate {
    AdmissionGate::new(Env::for_tests(1).clock, true)
}

pub(super) fn new_request(gate: &AdmissionGate, account: u64, cost: u64) -> AdmissionRequest {
    AdmissionRequest {
        account: AccountId::new(AccountId::FIRST + account).expect("in range"),
        weight: DEFAULT_SCHEDULING_WEIGHT,
        class: CallClass::Write,
        cost: Cost::from_units(cost),
        priority: Priority::NewRequest,
        deadline: gate.now() + LONG_DURATION,
    }
}

/// Admits requests of one account until it holds its maximum share of the concurrency limit, and returns their permits.
async fn exhaust_account_share(gate: &AdmissionGate, account: u64) -> Vec<AdmissionPermit> {
    let mut permits = Vec::new();
    while let Some(Ok(permit)) = gate.admit(new_request(gate, account, 4)).now_or_never() {
        permits.push(permit);
    }
    permits
}

/// Queues requests of account 1 until its queue is full, and checks that the next request is rejected.
async fn fill_account_queue(gate: &AdmissionGate) -> impl Future + Unpin {
    let admit = || Box::pin(gate.admit(new_request(gate, 1, 4)));
    let mut queued_requests = join_all((0..ACCOUNT_QUEUED_REQUESTS_MAX).map(|_| admit()).collect::<Vec<_>>());
    assert!(poll!(&mut queued_requests).is_pending());
    assert_eq!(admit().now_or_never().and_then(Result::err), Some(AdmissionError::QueueFull));
    queued_requests
}

async fn admit_request(gate: &AdmissionGate, cost: u64) -> Arc<AdmittedRequest> {
    AdmittedRequest::admit(gate, new_request(gate, 1, cost)).await.expect("the gate has capacity")
}

#[tokio::test(start_paused = true)]
async fn steps_of_a_request_are_paid_by_the_next_requests_of_its_account() {
    use bulkhead_cell_limits::STEPS_PER_UNIT;
    let gate = new_gate();
    let held_units = async |account| gate.admit(new_request(&gate, account, 1)).await.expect("capacity").units;

    let request = admit_request(&gate, 1).await;
    request.charge_steps(STEPS_PER_UNIT - 1);
    assert_eq!(held_units(1).await, 1);

    request.charge_steps((STAGE_UNITS_MAX + 2) * STEPS_PER_UNIT + 1);
    assert_eq!(held_units(2).await, 1);
    assert_eq!([held_units(1).await, held_units(1).await, held_units(1).await], [STAGE_UNITS_MAX, 4, 1]);
}

#[tokio::test(start_paused = true)]
async fn admitted_request_holds_its_cost_until_dropped() {
    let gate = new_gate();
    let first = gate.admit(new_request(&gate, 1, 10)).await.expect("the gate has capacity");
    let second = gate.admit(new_request(&gate, 2, 1_000_000)).await.expect("the gate has capacity");
    assert_eq!(gate.load().units_in_use, 10 + STAGE_UNITS_MAX);
    drop(first);
    drop(second);

    let never_polled = gate.admit(new_request(&gate, 1, 4));
    drop(never_polled);
    assert_eq!((gate.load().units_in_use, gate.load().queued_count), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn probe_requests_do_not_count_as_tenant_load() {
    let gate = new_gate();
    gate.admit(AdmissionRequest { account: AccountId::PROBE, ..new_request(&gate, 1, 4) })
        .await
        .expect("the gate has capacity");
    gate.admit(new_request(&gate, 1, 4)).await.expect("the gate has capacity");
    assert_eq!(gate.load().admitted_count, 1);
}

#[tokio::test(start_paused = true)]
async fn busy_account_leaves_capacity_for_other_accounts() {
    let gate = new_gate();
    let permits = exhaust_account_share(&gate, 1).await;
    assert_eq!(gate.load().units_in_use, CONCURRENCY_LIMIT_INITIAL * ACCOUNT_SHARE_PERCENT / 100);

    // Once the permits are released, all of these requests fit within the account's share at the same time.
    let backlog: Vec<_> =
        (0..CONCURRENCY_LIMIT_MIN / 4).map(|_| Box::pin(gate.admit(new_request(&gate, 1, 4)))).collect();
    let mut backlog = join_all(backlog);
    assert!(poll!(&mut backlog).is_pending());
    assert!(gate.admit(new_request(&gate, 2, 4)).now_or_never().is_some_and(|result| result.is_ok()));
    assert_eq!(gate.utilisation_percent(), 100);
    drop(permits);

    let results = backlog.await;
    assert!(results.iter().all(Result::is_ok));
}

#[tokio::test(start_paused = true)]
async fn request_past_max_wait_or_deadline_is_rejected_and_counted() {
    let gate = new_gate();
    let _permits = (exhaust_account_share(&gate, 1).await, exhaust_account_share(&gate, 2).await);
    let mut old_request = pin!(gate.admit(new_request(&gate, 1, 4)));
    assert!(poll!(old_request.as_mut()).is_pending());
    sleep(QUEUE_WAIT_MAX / 2).await;

    let mut other_request = Box::pin(gate.admit(new_request(&gate, 2, 4)));
    assert!(poll!(&mut other_request).is_pending());
    assert_eq!(old_request.await.err(), Some(AdmissionError::QueuedTooLong));
    drop(other_request);

    let near_deadline =
        AdmissionRequest { deadline: gate.now() + Duration::from_millis(10), ..new_request(&gate, 1, 4) };
    assert_eq!(gate.admit(near_deadline).await.err(), Some(AdmissionError::DeadlineExceeded));

    let past_deadline = AdmissionRequest { deadline: gate.now(), ..new_request(&gate, 2, 4) };
    assert_eq!(
        gate.admit(past_deadline).await.err(),
        Some(AdmissionError::DeadlineExceeded),
        "an expired request is rejected even if there is capacity"
    );

    let load = gate.load();
    assert_eq!(
        load.rejected_counts,
        [(AdmissionError::QueueFull, 0), (AdmissionError::QueuedTooLong, 1), (AdmissionError::DeadlineExceeded, 2)]
    );
    assert_eq!((load.queued_count, load.top_accounts[0].1.rejected_count), (0, 2));
}

#[tokio::test(start_paused = true)]
async fn full_queue_rejects_immediately() {
    let gate = new_gate();
    let permits = exhaust_account_share(&gate, 1).await;
    let queued_requests = fill_account_queue(&gate).await;

    assert!(
        gate.admit(new_request(&gate, 2, 4)).now_or_never().is_some_and(|result| result.is_ok()),
        "another account's queue is not full"
    );

    let rejection_before_authentication = |account, time_to_deadline| {
        let account = AccountId::new(AccountId::FIRST + account).expect("in range");
        gate.check_before_authentication(account, gate.now() + time_to_deadline).err()
    };

    assert_eq!(
        (rejection_before_authentication(1, LONG_DURATION), rejection_before_authentication(2, LONG_DURATION)),
        (Some(AdmissionError::QueueFull), None)
    );
    assert_eq!(
        rejection_before_authentication(2, Duration::ZERO),
        Some(AdmissionError::DeadlineExceeded),
        "its deadline has passed"
    );
    assert!(gate.load().queued_count <= QUEUED_REQUESTS_MAX);
    drop(queued_requests);
    assert_eq!(gate.load().queued_count, 0, "requests that no longer wait are removed");
    drop(permits);
    assert_eq!(gate.load().units_in_use, 0);
}

#[tokio::test(start_paused = true)]
async fn retry_with_unknown_outcome_bypasses_full_queue() {
    let gate = new_gate();
    let mut permits = exhaust_account_share(&gate, 1).await;
    let mut queued_requests = fill_account_queue(&gate).await;

    let mut retry =
        Box::pin(gate.admit(AdmissionRequest { priority: Priority::EarlyStage, ..new_request(&gate, 1, 4) }));
    assert!(poll!(&mut retry).is_pending(), "there is no capacity yet");
    assert!(permits.pop().is_some());
    assert!(poll!(&mut retry).is_ready(), "the retry gets the first free units");
    assert!(poll!(&mut queued_requests).is_pending());
}

#[tokio::test(start_paused = true)]
async fn units_granted_to_cancelled_request_pass_to_next_waiter() {
    let gate = new_gate();
    let mut permits = exhaust_account_share(&gate, 1).await;
    let mut first = Box::pin(gate.admit(new_request(&gate, 1, 4)));
    assert!(poll!(&mut first).is_pending());

    // The only waiting request is admitted, but is cancelled before it observes the decision.
    permits.pop();
    assert_eq!(gate.load().queued_count, 0);

    let mut second = Box::pin(gate.admit(new_request(&gate, 1, 4)));
    assert!(poll!(&mut second).is_pending());
    drop(first);
    assert!(matches!(poll!(&mut second), Poll::Ready(Ok(_))));
}

#[tokio::test(start_paused = true)]
async fn slow_client_holds_no_units() {
    let gate = new_gate();
    let admitted_request = admit_request(&gate, 10).await;
    assert_eq!(gate.load().units_in_use, 10);

    let slow_body = async {
        sleep(LONG_DURATION).await;
        Ok::<_, AdmissionError>(())
    };

    let mut body = pin!(admitted_request.await_input_before_commit(slow_body));
    assert!(poll!(&mut body).is_pending());
    sleep(RELEASE_UNITS_AFTER * 2).await;
    assert!(poll!(&mut body).is_pending());
    assert_eq!(gate.load().units_in_use, 0);
    body.await.expect("the gate has capacity");
    assert_eq!(gate.load().units_in_use, 4, "the commit is admitted separately");
    admitted_request.finish(true);
    assert_eq!(gate.load().units_in_use, 0);
}

#[tokio::test(start_paused = true)]
async fn burst_of_slow_uploads_is_admitted_without_a_queue() {
    let gate = new_gate();
    let mut uploads = JoinSet::new();
    for _ in 0..2_000 {
        let request = admit_request(&gate, 32).now_or_never().expect("no upload has to wait");
        uploads.spawn(async move {
            request.await_input_before_commit(std::future::pending::<Result<(), AdmissionError>>()).await
        });
        sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn stages_of_slow_transfers_do_not_keep_new_requests_waiting() {
    let gate = new_gate();
    let slow_transfer = admit_request(&gate, 1).await;
    slow_transfer.release_permit();
    sleep(bulkhead_cell_limits::EARLY_STAGE_PERIOD).await;

    let mut permits = exhaust_account_share(&gate, 1).await;
    let mut stages = Box::pin(join_all([4; 10].map(|units| slow_transfer.admit_stage(Cost::from_units(units)))));
    assert!(poll!(&mut stages).is_pending());
    let mut request = Box::pin(gate.admit(new_request(&gate, 1, 4)));
    assert!(poll!(&mut request).is_pending());

    permits.truncate(permits.len() - 2);
    assert!(matches!(poll!(&mut request), Poll::Ready(Ok(_))));
}

#[tokio::test(start_paused = true)]
async fn chunks_of_slow_uploads_leave_room_for_a_request_of_their_account() {
    let gate = new_gate();
    let upload = admit_request(&gate, 1).await;
    upload.release_permit();
    sleep(bulkhead_cell_limits::EARLY_STAGE_PERIOD).await;

    let mut chunks = Box::pin(join_all([32; 20].map(|units| upload.admit_stage(Cost::from_units(units)))));
    assert!(poll!(&mut chunks).is_pending());
    assert!(gate.admit(new_request(&gate, 1, STAGE_UNITS_MAX)).now_or_never().is_some_and(|result| result.is_ok()));
}

#[tokio::test(start_paused = true)]
async fn fast_client_runs_first_stage_without_queueing_again() {
    let gate = new_gate();
    let request_with_enough_units = admit_request(&gate, 16).await;
    let request_with_too_few_units = admit_request(&gate, 4).await;
    let request_without_permit = admit_request(&gate, 16).await;
    request_without_permit.release_permit();

    let _other_permits = (exhaust_account_share(&gate, 1).await, exhaust_account_share(&gate, 2).await);
    let held_before = gate.load().units_in_use;
    let stage_permit = request_with_enough_units
        .admit_stage(Cost::from_units(16))
        .now_or_never()
        .and_then(Result::ok)
        .expect("the first stage reuses the request's units");

    assert_eq!(gate.load().units_in_use, held_before);
    for admitted_request in [request_with_too_few_units, request_without_permit] {
        assert!(
            admitted_request.admit_stage(Cost::from_units(16)).now_or_never().is_none(),
            "a request that holds too few units must queue again"
        );
    }

    drop(stage_permit);
    assert_eq!(
        gate.load().units_in_use,
        held_before - STAGE_UNITS_MAX - 4,
        "a request holds no units while its stage is queued"
    );
}

#[tokio::test(start_paused = true)]
async fn fast_client_does_not_lose_its_units_to_queued_stage() {
    let gate = new_gate();
    let fast_request = admit_request(&gate, 16).await;
    let request_without_permit = admit_request(&gate, 16).await;
    request_without_permit.release_permit();

    let _other_permits = (exhaust_account_share(&gate, 1).await, exhaust_account_share(&gate, 2).await);
    let mut queued_stage = pin!(request_without_permit.admit_stage(Cost::from_units(16)));
    assert!(poll!(queued_stage.as_mut()).is_pending());
    assert!(fast_request.admit_stage(Cost::from_units(16)).now_or_never().is_some());
}

#[tokio::test(start_paused = true)]
async fn request_holds_only_the_cost_of_its_current_stage() {
    let gate = new_gate();
    let admitted_request = admit_request(&gate, 4).await;
    let stage_permit =
        admitted_request.admit_stage(Cost::from_units(STAGE_UNITS_MAX - 1)).await.expect("the gate has capacity");
    assert_eq!(gate.load().units_in_use, STAGE_UNITS_MAX - 1);
    drop(stage_permit);
    assert_eq!(gate.load().units_in_use, 0);
}

#[tokio::test(start_paused = true)]
async fn latency_of_failed_request_is_not_sampled() {
    let gate = new_gate();
    for succeeded in [false, true] {
        let admitted_request = admit_request(&gate, 4).await;
        admitted_request.finish(succeeded);
        let was_sampled = !gate.0.state.lock().concurrency_limit.has_no_samples();
        assert_eq!((gate.load().units_in_use, was_sampled), (0, succeeded));
    }
}

#[test]
fn exhausted_account_share_takes_precedence_over_exhausted_limit() {
    assert_eq!(check_capacity(100, 50, 10, 15), CapacityStatus::Available);
    assert_eq!(check_capacity(100, 90, 10, 15), CapacityStatus::Exhausted);
    assert_eq!(check_capacity(100, 65, 65, 15), CapacityStatus::AccountShareExhausted);
    assert_eq!(check_capacity(100, 90, 65, 15), CapacityStatus::AccountShareExhausted);
}

/// Runs a request that executes for `work_time` once admitted. Returns how long it waited for admission.
fn run_request(
    gate: &AdmissionGate,
    account: u64,
    work_time: Duration,
) -> impl Future<Output = Result<Duration, AdmissionError>> + use<> {
    let request = new_request(gate, account, 4);
    let gate = gate.clone();
    async move {
        let arrived_at = gate.now();
        let _permit = gate.admit(request).await?;
        let wait_time = gate.now() - arrived_at;
        sleep(work_time).await;
        Ok(wait_time)
    }
}

#[tokio::test(start_paused = true)]
async fn stall_without_completions_rejects_no_requests() {
    let gate = new_gate();
    let permits = exhaust_account_share(&gate, 1).await;
    let mut queued_requests = JoinSet::new();
    for _ in 0..300 {
        queued_requests.spawn(run_request(&gate, 1, Duration::from_millis(5)));
    }

    // Simulate a leader election, during which no admitted request finishes.
    sleep(Duration::from_millis(2_500)).await;
    drop(permits);

    let results = queued_requests.join_all().await;
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!(gate.load().rejected_counts.map(|(_, count)| count), [0; 3]);
}

#[tokio::test(start_paused = true)]
async fn overload_keeps_waits_short_and_rejects_nothing_of_light_account() {
    let gate = new_gate();
    // The gate admits 64 requests at a time, for 50 ms each, which is 1,280 per second. Two busy accounts send 2,000
    // per second.
    let work_time = Duration::from_millis(50);
    let started_at = gate.now();
    let mut busy_requests = JoinSet::new();
    let mut light_account_requests = JoinSet::new();

    for millisecond in 0..5_000_u64 {
        for account in [1, 3] {
            let request = run_request(&gate, account, work_time);
            let is_after_warmup = gate.now() >= started_at + STANDING_QUEUE_STARTS_AFTER * 2;
            busy_requests.spawn(async move { (is_after_warmup, request.await) });
        }

        if millisecond % 20 == 0 {
            light_account_requests.spawn(run_request(&gate, 2, work_time));
        }
        sleep(Duration::from_millis(1)).await;
    }

    let light_account_results = light_account_requests.join_all().await;
    assert!(light_account_results.iter().all(Result::is_ok), "{light_account_results:?}");
    let busy_results = busy_requests.join_all().await;
    let served_count = busy_results.iter().filter(|(_, result)| result.is_ok()).count();
    assert!(served_count >= 960 * 4, "{served_count} were served");

    let mut waits: Vec<_> = busy_results
        .iter()
        .filter(|(is_after_warmup, _)| *is_after_warmup)
        .filter_map(|(_, result)| result.ok())
        .collect();

    waits.sort_unstable();
    let median_wait = waits[waits.len() / 2];
    let max_wait = waits[waits.len() - 1];

    // Allow 50% over the maximum wait, because the gate does not reject overdue requests while only a few are waiting.
    assert!(
        max_wait <= STANDING_QUEUE_WAIT_MAX * 3 / 2 && median_wait >= STANDING_QUEUE_WAIT_MAX / 5,
        "{median_wait:?}, {max_wait:?}"
    );
}

/// Runs clients of one account until `until`. Each client sends its next request as soon as it has a response. Returns
/// how long each request waited, or why it was rejected.
async fn run_clients(
    gate: &AdmissionGate,
    account: u64,
    clients: usize,
    work_time: Duration,
    until: Instant,
) -> Vec<WaitResult> {
    let clients = (0..clients).map(|_| async {
        let mut results = Vec::new();
        while gate.now() < until {
            let arrived_at = gate.now();
            // Use the same deadline as a router would.
            let request =
                AdmissionRequest { deadline: arrived_at + Duration::from_secs(10), ..new_request(gate, account, 4) };
            let admitted_request = match AdmittedRequest::admit(gate, request).await {
                Ok(admitted_request) => admitted_request,
                Err(reason) => {
                    results.push(Err(reason));
                    sleep(Duration::from_millis(10)).await;
                    continue;
                }
            };

            results.push(Ok(gate.now() - arrived_at));
            sleep(work_time).await;
            admitted_request.finish(true);
        }

        results
    });

    join_all(clients).await.concat()
}

type WaitResult = Result<Duration, AdmissionError>;

#[tokio::test(start_paused = true)]
async fn single_account_on_slow_disk_is_not_rejected_and_blocks_no_others() {
    let gate = new_gate();
    let fast_work_time = Duration::from_millis(30);
    let slow_work_time = Duration::from_millis(300);
    run_clients(&gate, 1, 64, fast_work_time, gate.now() + Duration::from_secs(5)).await;

    // The work is now ten times slower. The concurrency limit shrinks to its minimum, three requests execute at a time,
    // and the last of the 64 clients waits for 6 s.
    let single_account_results = run_clients(&gate, 1, 64, slow_work_time, gate.now() + Duration::from_secs(30)).await;
    let rejected_count = single_account_results.iter().filter(|result| result.is_err()).count();
    assert_eq!(rejected_count, 0, "of {}", single_account_results.len());
    assert!(
        single_account_results.iter().flatten().max() > Some(&QUEUE_WAIT_MAX),
        "the test is meaningless unless a request waited longer than `QUEUE_WAIT_MAX`"
    );

    let until = gate.now() + Duration::from_secs(10);
    let (_, other_account_results) =
        tokio::join!(run_clients(&gate, 1, 64, slow_work_time, until), run_clients(&gate, 2, 1, slow_work_time, until));
    assert!(
        other_account_results.len() > 20
            && other_account_results.iter().all(|result| result.is_ok_and(|wait_time| wait_time <= slow_work_time)),
        "{other_account_results:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn few_closed_loop_clients_are_never_rejected_despite_slow_work() {
    let gate = new_gate();
    let clients = (0..48 + STANDING_QUEUE_EXEMPT_REQUESTS).map(|_| async {
        for _ in 0..20 {
            run_request(&gate, 1, STANDING_QUEUE_STARTS_AFTER / 2).await?;
        }
        Ok::<_, AdmissionError>(())
    });

    let results = join_all(clients).await;
    assert!(results.iter().all(Result::is_ok), "{results:?}");
}

#[tokio::test(start_paused = true)]
async fn multi_stage_requests_do_not_deadlock() {
    let gate = new_gate();
    let requests = (0..2_000).map(|n| {
        let gate = gate.clone();
        async move {
            let admitted_request = AdmittedRequest::admit(&gate, new_request(&gate, n % 20, 1)).await?;
            for _ in 0..3 {
                let _stage_permit = admitted_request.admit_stage(Cost::from_units(64)).await?;
                sleep(Duration::from_micros(100)).await;
            }
            Ok::<_, AdmissionError>(())
        }
    });

    let results = join_all(requests).await;
    assert!(results.iter().filter(|result| result.is_ok()).count() >= 1_000);
    assert_eq!((gate.load().units_in_use, gate.load().queued_count), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn disabled_gate_admits_everything() {
    let gate = AdmissionGate::new(Env::for_tests(1).clock, false);
    let permits: Vec<_> = join_all((0..10_000).map(|_| gate.admit(new_request(&gate, 1, 100)))).await;
    assert!(permits.iter().all(Result::is_ok));
    assert_eq!(gate.load().units_in_use, 0);
}
