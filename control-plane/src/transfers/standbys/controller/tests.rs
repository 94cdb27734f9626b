//! Tests of the leader and its jobs against scripted cells.

#![expect(clippy::disallowed_methods, reason = "json! unwraps inside")]

use super::{Comparisons, Keeper, Phase, Prover, StandbyCommand, deposed, failovers, following, look, read};
use crate::{
    dispatch::{NO_WORKER, Update},
    testing::{ADMIN, World},
    transfers::moves::controller::jobs::{self, DueCopies},
};
use bulkhead_model::{AccountId, CellId, Epoch, api::control_plane::Figures};
use bulkhead_moves::{
    Link, Presence,
    call::{self, Call, Digest, Exported, Failure, NO_RAW_SPACE, Proof, Receipt, Status},
    rescue::{self, Candidate, Candidates, Rescue, Search},
    series::Series,
    standby::Digests,
    ticket::PublicKey,
};
use bulkhead_service::{auth::Token, client::Client, env::Clock};
use bulkhead_worker::standbys::task::{StandbyReport, UpdateStandby};
use bytes::Bytes;
use futures::FutureExt as _;
use http::Method;
use serde_json::json;
use std::{cell::Cell, collections::BTreeMap, time::Duration};
use tokio::sync::Semaphore;

const COPY: Presence = Presence::Copy { began: Epoch(1) };

thread_local! {
    /// Whether the script has seen the call that it waits for. A test and its cells share one thread.
    static HAS_SEEN: Cell<bool> = const { Cell::new(false) };
    /// How many such calls the script has seen.
    static CALLS: Cell<usize> = const { Cell::new(0) };
}

fn ok(answer: impl serde::Serialize) -> Bytes {
    call::encode(&Ok::<_, Failure>(answer))
}

fn refusal(why: &str) -> Bytes {
    call::encode(&Err::<(), _>(Failure::Permanent(why.into())))
}

fn status(presence: Presence, step: u64) -> Status {
    Status {
        presence,
        step,
        position: Bytes::new(),
        read_to: Some(0),
        feed_end: 1,
        served_from: 0,
        objects: 0,
        bytes: 0,
        is_busy: false,
    }
}

fn proof(rows: u64) -> Proof {
    let digest = |rows| Digest { rows, sum: [0; 4] };
    Proof { presence: COPY, account: digest(1), buckets: BTreeMap::from([("b".into(), digest(rows))]) }
}

fn exported(page: Option<Bytes>) -> Bytes {
    ok((Exported { page, position: Bytes::new(), is_last: true, is_busy: false }, Some(proof(1))))
}

/// Answers for both cells of a standby that is in sync.
fn in_sync(call: &Call) -> Bytes {
    if let Call::ExportProven { .. } = call {
        exported(None)
    } else if let Call::Pin { .. } = call {
        ok(())
    } else if let Call::Canary(chunk) = call {
        ok(chunk)
    } else if *call == Call::Sum {
        ok(true)
    } else if *call == Call::Prove {
        ok(proof(1))
    } else if matches!(call, Call::Status | Call::Order(..) | Call::BeginSeries { .. }) {
        ok(status(COPY, 0))
    } else {
        refusal("unexpected call")
    }
}

/// An account with a standby in the phase `Following`.
async fn with_standby(script: fn(&Call) -> Bytes) -> (World, AccountId, CellId) {
    let world = World::start().await;
    let body = json!({ "name": "a", "email": "a@example.com" });
    let (_, created) = world.call(Method::POST, "/v1/accounts", Some(body)).await;
    let account: AccountId = serde_json::from_value(created["account_id"].clone()).expect("an id");
    world.add_cell("c2", "eu-west", 100).await;
    HAS_SEEN.set(false);
    CALLS.set(0);
    world.cell.lock().transfers = Some(script);
    let cell: CellId = "c2".parse().expect("a label");
    let none = Figures::default();
    world.propose(StandbyCommand::AddStandby { account, cell: cell.clone(), seen: none, holds: none }).await;
    let seen = (Epoch(1), Phase::Clearing);
    let to = Phase::Following;
    world
        .propose(StandbyCommand::NoteStandby { account, cell: cell.clone(), seen, to, in_sync: None, trouble: None })
        .await;
    (world, account, cell)
}

/// Takes one step, which must not begin a rebuild. Returns whether the standby is in sync afterwards.
async fn step(script: fn(&Call) -> Bytes) -> Result<bool, Failure> {
    let (world, account, cell) = with_standby(script).await;
    let cx = &world.cx;
    let inspections = Semaphore::new(1);
    let comparisons = &Comparisons::default();
    let prover = Prover::new(cx, &inspections);
    let mut keeper = Keeper { cx, account, cell: &cell, prover, comparisons, following: None, is_pinned: false };
    let seen = || look(cx, account, &cell).expect("readable").expect("a standby");
    let stepped = keeper.step(&seen()).boxed().await.expect("both cells are known");
    assert_eq!(seen().record.phase(), Some(Phase::Following));
    stepped.map(|()| super::in_sync(&seen()).is_some())
}

#[tokio::test]
async fn a_standby_is_kept_when_its_cell_lacks_raw_space() {
    let script = |call: &Call| {
        if let Call::ImportPages(_) = call {
            refusal(NO_RAW_SPACE)
        } else if let Call::ExportProven { .. } = call {
            exported(Some("rows".into()))
        } else {
            in_sync(call)
        }
    };
    assert_eq!(step(script).await, Err(Failure::Transient(format!("cell c2: {NO_RAW_SPACE}"))));
}

#[tokio::test]
async fn a_job_works_only_in_its_own_series() {
    assert_eq!(step(in_sync).await, Ok(true));
    let script = |call: &Call| if *call == Call::Status { ok(status(COPY, 1 << 40)) } else { in_sync(call) };
    assert_eq!(step(script).await, Err(Failure::Transient("cell c2: another job has taken over the copy".into())));
}

#[tokio::test]
async fn a_trimmed_feed_is_not_a_permanent_failure_if_another_worker_has_advanced_the_copy() {
    let script = |call: &Call| {
        if let Call::ExportProven { .. } = call {
            HAS_SEEN.set(true);
            refusal("too far behind")
        } else if HAS_SEEN.get() {
            ok(status(COPY, 1))
        } else {
            in_sync(call)
        }
    };
    assert_eq!(step(script).await, Err(Failure::Transient("cell c1: too far behind".into())));
}

#[tokio::test]
async fn different_digests_end_the_job_and_the_leader_rejects_them() {
    let (world, account, cell) =
        with_standby(|call| if *call == Call::Prove { ok(proof(2)) } else { in_sync(call) }).await;
    let task = UpdateStandby { series: Series::of(Epoch(1), &status(COPY, 0)) };
    let home = "c1".parse().expect("a label");
    let update = jobs::to_copy(&world.cx, account, (&home, &cell), Epoch(1), task).next().await;
    let Ok(Update::Done(report)) = update else { panic!("a later report could replace {update:?}") };
    let clock = &world.cx.env.clock;
    assert_eq!(
        following::evaluate(report, clock.now(), clock).err(),
        proof(1).difference(&proof(2)).map(Failure::Permanent)
    );
}

#[tokio::test(start_paused = true)]
async fn a_late_report_does_not_make_a_standby_look_fresh() {
    let clock = Clock::system();
    let minute = Duration::from_secs(60);
    let created = clock.now();
    tokio::time::advance(10 * minute).await;
    let report = StandbyReport::Digests { digests: Digests::new(&proof(1), &proof(1)), position: 7, after: minute };
    let before = clock.wall();
    let in_sync = following::evaluate(report, created, &clock).expect("equal").expect("compared");
    assert!((before..=clock.wall()).contains(&in_sync.at.plus(9 * minute)), "{in_sync:?}");
}

#[tokio::test]
async fn a_failover_stops_imports_before_it_lists_the_buckets_and_keys() {
    let script = |call: &Call| {
        HAS_SEEN.set(HAS_SEEN.get() || *call == Call::BeginSeries { began: Epoch(1) });
        if *call == Call::Holdings && HAS_SEEN.get() { refusal("listed after the stop") } else { in_sync(call) }
    };
    let (world, account, cell) = with_standby(script).await;
    world.propose(StandbyCommand::FailOver { account, to: cell.clone() }).await;
    let record = read::moves::running(&world.cx.directory.local_view(), account).expect("readable").expect("running");
    let target = world.cx.cells.link(&cell, account).await.expect("known").expect("running");
    let activated = failovers::activate(&world.cx, &target, &record).boxed().await;
    assert_eq!(activated, Err(Failure::Permanent("cell c2: listed after the stop".into())));
}

#[tokio::test]
async fn a_copy_is_due_only_when_its_record_changes_or_its_future_ends() {
    let (world, account, cell) = with_standby(in_sync).await;
    let due = |copies: &mut DueCopies, is_running| copies.take(&world.cx, |_| is_running).expect("readable").len();
    let copies = &mut DueCopies::default();
    assert_eq!([due(copies, false), due(copies, false)], [1, 0]);
    copies.run((account, cell.clone()), async {}).await;
    assert_eq!([due(copies, true), due(copies, false), due(copies, false)], [0, 1, 0]);
    world.propose(StandbyCommand::RemoveStandby { account, cell }).await;
    assert_eq!(due(copies, false), 1);
}

fn unsent(is_lacking: bool) -> Vec<Candidate> {
    Vec::from_iter(is_lacking.then(|| Candidate { name: "b/k".into(), is_locked: false, summary: Bytes::new() }))
}

/// Answers for both cells of a failover. The second page has an unsent write, which the serving cell lacks until it was stored `TIMES` times.
fn with_unsent<const TIMES: usize>(call: &Call) -> Bytes {
    if let Call::Rescue(rescue::Call::Candidates { from, .. }) = call {
        let is_first = *from == Search::ALL;
        ok(Candidates { found: unsent(!is_first), next: is_first.then_some(Search::Messages { from: 0 }) })
    } else if let Call::Rescue(rescue::Call::Lacking(_)) = call {
        ok(unsent(CALLS.get() < TIMES))
    } else if let Call::Rescue(rescue::Call::Read { summary }) = call {
        ok(summary)
    } else if let Call::Rescue(rescue::Call::Store { .. }) = call {
        CALLS.set(CALLS.get() + 1);
        ok(Receipt::Imported(status(COPY, 0)))
    } else {
        ok(status(Presence::Fenced { epoch: Epoch(1) }, 0))
    }
}

/// Returns the next phase of a deposed cell whose account allows only `region`, or the recorded reason why the cell keeps the account.
async fn depose(script: fn(&Call) -> Bytes, region: &str) -> Result<Phase, String> {
    let (world, account, cell) = with_standby(script).await;
    let cx = &world.cx;
    let seen = (Epoch(1), Phase::Following);
    let to = Phase::Deposed;
    world.cell.lock().public_key = Some(PublicKey([1; 32]));
    world.propose(StandbyCommand::SetRegions { account, regions: vec![region.into()] }).await;
    world
        .propose(StandbyCommand::NoteStandby { account, cell: cell.clone(), seen, to, in_sync: None, trouble: None })
        .await;
    let old = cx.cells.link(&cell, account).await.expect("known").expect("running");
    let home = cx.cells.link(&"c1".parse().expect("a label"), account).await.expect("known");
    let mut watch = cx.directory.watch(account);
    let mut deposing = deposed::depose(cx, &old, home.as_ref()).boxed();
    loop {
        look(cx, account, &cell).expect("readable").expect("a standby").record.trouble.map_or(Ok(()), Err)?;
        tokio::select! {
            biased;
            () = watch.changed() => {}
            ended = &mut deposing => return Ok(ended.expect("readable").expect("a failure is recorded first")),
        }
    }
}

#[tokio::test]
async fn unsent_writes_are_kept_until_the_serving_cell_confirms_them() {
    assert_eq!(depose(with_unsent::<2>, "us-east-1").await, Ok(Phase::Clearing));
    let why = depose(with_unsent::<99>, "us-east-1").await.expect_err("the write has not arrived");
    assert!(why.ends_with("b/k: a transfer worker reported it as copied, but cell c1 does not have it"), "{why}");
}

#[tokio::test]
async fn unsent_writes_report_that_they_wait_for_a_worker() {
    assert_eq!(depose(with_unsent::<1>, "eu-west").await, Err(format!("{NO_WORKER} (eu-west); start one there")));
}

#[tokio::test]
async fn one_node_can_confirm_an_unsent_message_but_a_failed_node_cannot() {
    // Each confirmation asks one node, and then both.
    let script = |_: &Call| match CALLS.replace(CALLS.get() + 1) {
        1 => refusal("down"),
        number => ok(unsent(number != 5)),
    };
    let (world, account, cell) = with_standby(script).await;
    let client = Client::new(Some(&Token::new(ADMIN).expect("long enough")), None);
    let home = &Link::new(cell, account, client, &[world.admin; 2]);
    let pass = Rescue { deposed: home, home, search: None, failed_over: None };
    for is_lacking in [true, false] {
        assert_eq!(pass.unconfirmed(unsent(true)).await, Ok(unsent(is_lacking)));
    }
}
