//! Tests of the standby controller and its jobs against scripted cells.

#![expect(clippy::disallowed_methods, reason = "json! unwraps inside")]

use super::{
    DiscardProver, PendingSyncPoints, StandbyCommand, StandbyMaintainer, StandbyPhase, deposed, failovers,
    observe_standby, read, update_job,
};
use crate::{
    dispatch::{JobUpdate, NO_WORKER_ERROR_PREFIX},
    testing::{ADMIN_TOKEN, ControlPlaneFixture},
    transfers::moves::controller::jobs::{self, DueCopies},
};
use bulkhead_model::{AccountId, CellId, Epoch, api::control_plane::ResourceAmounts};
use bulkhead_service::{auth::Token, client::Client, env::Clock};
use bulkhead_transfer::{
    AccountPresence, CellClient,
    call::{
        self, AccountDigests, AccountStatus, Call, Digest, ExportedPage, ImportReceipt, NO_RAW_SPACE_MESSAGE,
        TransferFailure,
    },
    series::ImportSeries,
    standby::StandbyDigests,
    ticket::PublicKey,
    unsent_writes::{self, CandidatePage, SearchCursor, UnsentCandidate, UnsentWriteSearch},
};
use bulkhead_worker::standbys::task::{StandbyReport, UpdateStandby};
use bytes::Bytes;
use futures::FutureExt as _;
use http::Method;
use serde_json::json;
use std::{cell::Cell, collections::BTreeMap, time::Duration};
use tokio::sync::Semaphore;

const COPY: AccountPresence = AccountPresence::Copy { start_epoch: Epoch(1) };

thread_local! {
    /// Whether the script has received the call that it waits for. A test and its cells share one thread.
    static HAS_SEEN: Cell<bool> = const { Cell::new(false) };
    /// The number of such calls that the script has received.
    static CALLS: Cell<usize> = const { Cell::new(0) };
}

fn ok(response: impl serde::Serialize) -> Bytes {
    call::encode(&Ok::<_, TransferFailure>(response))
}

fn rejection(reason: &str) -> Bytes {
    call::encode(&Err::<(), _>(TransferFailure::Permanent(reason.into())))
}

fn status(presence: AccountPresence, step: u64) -> AccountStatus {
    AccountStatus {
        presence,
        import_step: step,
        position: Bytes::new(),
        next_feed_entry: Some(0),
        feed_end: 1,
        first_served_entry: 0,
        objects: 0,
        bytes: 0,
        is_busy: false,
    }
}

fn digests(rows: u64) -> AccountDigests {
    let digest = |rows| Digest { rows, sum: [0; 4] };
    AccountDigests { presence: COPY, account: digest(1), buckets: BTreeMap::from([("b".into(), digest(rows))]) }
}

fn export_response(page: Option<Bytes>) -> Bytes {
    ok((ExportedPage { page, position: Bytes::new(), is_last: true, is_busy: false }, Some(digests(1))))
}

/// Responds for both cells of a standby that is in sync.
fn respond_in_sync(call: &Call) -> Bytes {
    if let Call::ExportWithDigests { .. } = call {
        export_response(None)
    } else if let Call::Pin { .. } = call {
        ok(())
    } else if let Call::Canary(chunk) = call {
        ok(chunk)
    } else if *call == Call::AdvanceDigests {
        ok(true)
    } else if *call == Call::GetDigests {
        ok(digests(1))
    } else if matches!(call, Call::Status | Call::Order(..) | Call::BeginSeries { .. }) {
        ok(status(COPY, 0))
    } else {
        rejection("unexpected call")
    }
}

/// An account with a standby in the phase `Following`.
async fn with_standby(script: fn(&Call) -> Bytes) -> (ControlPlaneFixture, AccountId, CellId) {
    let world = ControlPlaneFixture::start().await;
    let body = json!({ "name": "a", "email": "a@example.com" });
    let (_, response) = world.call_api(Method::POST, "/v1/accounts", Some(body)).await;
    let account: AccountId = serde_json::from_value(response["account_id"].clone()).expect("an id");
    world.add_cell("c2", "eu-west", 100).await;
    HAS_SEEN.set(false);
    CALLS.set(0);
    world.fake_cell.lock().transfer_handler = Some(script);

    let cell: CellId = "c2".parse().expect("a label");
    let zero = ResourceAmounts::default();
    world
        .propose(StandbyCommand::AddStandby { account, cell: cell.clone(), observed_load: zero, stored_usage: zero })
        .await;

    let expected = (Epoch(1), StandbyPhase::Clearing);
    let to = StandbyPhase::Following;
    world
        .propose(StandbyCommand::NoteStandby {
            account,
            cell: cell.clone(),
            expected,
            to,
            in_sync: None,
            last_error: None,
        })
        .await;

    (world, account, cell)
}

/// Runs one controller step, and asserts that it does not start a rebuild. Returns whether the standby is in sync
/// afterwards.
async fn step(script: fn(&Call) -> Bytes) -> Result<bool, TransferFailure> {
    let (world, account, cell) = with_standby(script).await;
    let cx = &world.cx;
    let inspection_permits = Semaphore::new(1);
    let comparisons = &PendingSyncPoints::default();
    let prover = DiscardProver::new(cx, &inspection_permits);
    let mut maintainer =
        StandbyMaintainer { cx, account, cell: &cell, prover, comparisons, update_job: None, is_pinned: false };
    let observe = || observe_standby(cx, account, &cell).expect("readable").expect("a standby");
    let result = maintainer.step(&observe()).boxed().await.expect("both cells are known");
    assert_eq!(observe().record.standby_phase(), Some(StandbyPhase::Following));
    result.map(|()| super::last_sync_point(&observe()).is_some())
}

#[tokio::test]
async fn standby_is_kept_when_its_cell_is_out_of_raw_space() {
    let script = |call: &Call| {
        if let Call::ImportPages(_) = call {
            rejection(NO_RAW_SPACE_MESSAGE)
        } else if let Call::ExportWithDigests { .. } = call {
            export_response(Some("rows".into()))
        } else {
            respond_in_sync(call)
        }
    };

    assert_eq!(step(script).await, Err(TransferFailure::Transient(format!("cell c2: {NO_RAW_SPACE_MESSAGE}"))));
}

#[tokio::test]
async fn job_fails_after_another_job_takes_over_the_copy() {
    assert_eq!(step(respond_in_sync).await, Ok(true));
    let script = |call: &Call| if *call == Call::Status { ok(status(COPY, 1 << 40)) } else { respond_in_sync(call) };
    assert_eq!(
        step(script).await,
        Err(TransferFailure::Transient("cell c2: another job has taken over the copy".into()))
    );
}

#[tokio::test]
async fn trimmed_feed_is_transient_error_if_another_worker_advanced_copy() {
    let script = |call: &Call| {
        if let Call::ExportWithDigests { .. } = call {
            HAS_SEEN.set(true);
            rejection("too far behind")
        } else if HAS_SEEN.get() {
            ok(status(COPY, 1))
        } else {
            respond_in_sync(call)
        }
    };

    assert_eq!(step(script).await, Err(TransferFailure::Transient("cell c1: too far behind".into())));
}

#[tokio::test]
async fn digest_mismatch_finishes_job_and_is_permanent_failure() {
    let (world, account, cell) =
        with_standby(|call| if *call == Call::GetDigests { ok(digests(2)) } else { respond_in_sync(call) }).await;
    let task = UpdateStandby { series: ImportSeries::from_status(Epoch(1), &status(COPY, 0)) };
    let current_cell = "c1".parse().expect("a label");
    let update =
        jobs::create_export_job(&world.cx, account, (&current_cell, &cell), Epoch(1), task).next_update().await;
    let Ok(JobUpdate::Done(report)) = update else { panic!("a later report could replace {update:?}") };
    let clock = &world.cx.env.clock;
    assert_eq!(
        update_job::evaluate(report, clock.now(), clock).err(),
        digests(1).first_difference(&digests(2)).map(TransferFailure::Permanent)
    );
}

#[tokio::test(start_paused = true)]
async fn late_report_does_not_advance_sync_point_time() {
    let clock = Clock::system();
    let minute = Duration::from_secs(60);
    let created_at = clock.now();
    tokio::time::advance(10 * minute).await;

    let report =
        StandbyReport::Digests { digests: StandbyDigests::new(&digests(1), &digests(1)), position: 7, elapsed: minute };
    let wall_before = clock.wall_time();
    let sync_point = update_job::evaluate(report, created_at, &clock).expect("equal").expect("compared");
    assert!((wall_before..=clock.wall_time()).contains(&sync_point.at.plus(9 * minute)), "{sync_point:?}");
}

#[tokio::test]
async fn failover_stops_imports_before_listing_buckets_and_keys() {
    let script = |call: &Call| {
        HAS_SEEN.set(HAS_SEEN.get() || *call == Call::BeginSeries { start_epoch: Epoch(1) });
        if *call == Call::Holdings && HAS_SEEN.get() {
            rejection("listed after the stop")
        } else {
            respond_in_sync(call)
        }
    };

    let (world, account, cell) = with_standby(script).await;
    world.propose(StandbyCommand::FailOver { account, to: cell.clone() }).await;
    let record =
        read::moves::running_move(&world.cx.directory.local_view(), account).expect("readable").expect("running");
    let target = world.cx.cell_admin.transfer_client(&cell, account).await.expect("known").expect("running");
    let result = failovers::activate(&world.cx, &target, &record).boxed().await;
    assert_eq!(result, Err(TransferFailure::Permanent("cell c2: listed after the stop".into())));
}

#[tokio::test]
async fn copy_is_due_only_when_record_changes_or_future_finishes() {
    let (world, account, cell) = with_standby(respond_in_sync).await;
    let due_count =
        |copies: &mut DueCopies, is_running| copies.take_idle(&world.cx, |_| is_running).expect("readable").len();
    let copies = &mut DueCopies::default();
    assert_eq!([due_count(copies, false), due_count(copies, false)], [1, 0]);
    copies.requeue_when_done((account, cell.clone()), async {}).await;
    assert_eq!([due_count(copies, true), due_count(copies, false), due_count(copies, false)], [0, 1, 0]);
    world.propose(StandbyCommand::RemoveStandby { account, cell }).await;
    assert_eq!(due_count(copies, false), 1);
}

fn unsent_writes(is_missing: bool) -> Vec<UnsentCandidate> {
    Vec::from_iter(is_missing.then(|| UnsentCandidate { name: "b/k".into(), is_locked: false, summary: Bytes::new() }))
}

/// Responds for both cells of a failover. The second page has an unsent write, which the serving cell reports as
/// missing until it has been stored `STORE_COUNT` times.
fn respond_with_unsent<const STORE_COUNT: usize>(call: &Call) -> Bytes {
    if let Call::Rescue(unsent_writes::UnsentWriteCall::Candidates { from, .. }) = call {
        let is_first = *from == SearchCursor::FULL_SCAN;
        ok(CandidatePage {
            candidates: unsent_writes(!is_first),
            next: is_first.then_some(SearchCursor::Messages { from: 0 }),
        })
    } else if let Call::Rescue(unsent_writes::UnsentWriteCall::Missing(_)) = call {
        ok(unsent_writes(CALLS.get() < STORE_COUNT))
    } else if let Call::Rescue(unsent_writes::UnsentWriteCall::Read { summary }) = call {
        ok(summary)
    } else if let Call::Rescue(unsent_writes::UnsentWriteCall::Store { .. }) = call {
        CALLS.set(CALLS.get() + 1);
        ok(ImportReceipt::Imported(status(COPY, 0)))
    } else {
        ok(status(AccountPresence::Fenced { epoch: Epoch(1) }, 0))
    }
}

/// Returns the next phase of a deposed cell whose account allows only `region`, or the recorded reason why the cell
/// keeps the account.
async fn depose(script: fn(&Call) -> Bytes, region: &str) -> Result<StandbyPhase, String> {
    let (world, account, cell) = with_standby(script).await;
    let cx = &world.cx;
    let expected = (Epoch(1), StandbyPhase::Following);
    let to = StandbyPhase::Deposed;
    world.fake_cell.lock().public_key = Some(PublicKey([1; 32]));
    world.propose(StandbyCommand::SetRegions { account, regions: vec![region.into()] }).await;

    world
        .propose(StandbyCommand::NoteStandby {
            account,
            cell: cell.clone(),
            expected,
            to,
            in_sync: None,
            last_error: None,
        })
        .await;

    let deposed_client = cx.cell_admin.transfer_client(&cell, account).await.expect("known").expect("running");
    let serving_client = cx.cell_admin.transfer_client(&"c1".parse().expect("a label"), account).await.expect("known");
    let mut watch = cx.directory.watch_account(account);
    let mut depose_future = deposed::convert_to_standby(cx, &deposed_client, serving_client.as_ref()).boxed();
    loop {
        observe_standby(cx, account, &cell)
            .expect("readable")
            .expect("a standby")
            .record
            .last_error
            .map_or(Ok(()), Err)?;

        tokio::select! {
            biased;
            () = watch.changed() => {}
            result = &mut depose_future => return Ok(result.expect("readable").expect("a failure is recorded first")),
        }
    }
}

#[tokio::test]
async fn unsent_writes_are_kept_until_the_serving_cell_confirms_them() {
    assert_eq!(depose(respond_with_unsent::<2>, "us-east-1").await, Ok(StandbyPhase::Clearing));
    let reason = depose(respond_with_unsent::<99>, "us-east-1").await.expect_err("the write has not arrived");
    assert!(reason.ends_with("b/k: a transfer worker reported it as copied, but cell c1 does not have it"), "{reason}");
}

#[tokio::test]
async fn copying_unsent_writes_reports_missing_worker() {
    assert_eq!(
        depose(respond_with_unsent::<1>, "eu-west").await,
        Err(format!("{NO_WORKER_ERROR_PREFIX} (eu-west); start one there"))
    );
}

#[tokio::test]
async fn one_node_can_confirm_an_unsent_message_but_a_failed_node_cannot() {
    // Each confirmation makes three calls: first to one node, and then to both.
    let script = |_: &Call| match CALLS.replace(CALLS.get() + 1) {
        1 => rejection("down"),
        number => ok(unsent_writes(number != 5)),
    };

    let (world, account, cell) = with_standby(script).await;
    let client = Client::new(Some(&Token::new(ADMIN_TOKEN).expect("long enough")), None);
    let cell_client = &CellClient::new(cell, account, client, &[world.cell_admin_address; 2]);
    let pass =
        UnsentWriteSearch { deposed_cell: cell_client, serving_cell: cell_client, cursor: None, failed_over_at: None };
    for is_missing in [true, false] {
        assert_eq!(pass.find_missing_on_all_nodes(unsent_writes(true)).await, Ok(unsent_writes(is_missing)));
    }
}
