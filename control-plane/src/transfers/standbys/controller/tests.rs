//! Tests of the standby controller and its jobs. In each test, a function (the *script*) responds to the calls to the
//! cells.

use super::{
    CopyFailure, DeletionSafetyCheck, PendingSyncPoints, StandbyCommand, StandbyMaintainer, StandbyPhase,
    deposed_cells, failovers, observe_standby, read, update_job,
};
use crate::{
    dispatch::{JobUpdate, NO_WORKER_ERROR_PREFIX},
    machine::tests::cell_id,
    testing::{
        ADMIN_TOKEN, ControlPlaneFixture,
        cell::{empty_account_status, ok_response},
    },
    transfers::{
        moves::controller::jobs::{self, DueCopies},
        standbys::apply::tests::{add_standby_command, phase_command},
    },
};
use bulkhead_api::SyncPoint;
use bulkhead_model::{AccountId, CellId, Epoch, Timestamp};
use bulkhead_service::{auth::Token, client::Client, env::Clock};
use bulkhead_transfer::{
    AccountPresence, CellClient,
    call::{
        self, AccountDigests, AccountStatus, Call, Digest, ExportedPage, ImportReceipt, NO_RAW_SPACE_MESSAGE,
        TransferFailure,
    },
    import_session::ImportSession,
    signed_digests::{DigestKey, DigestSigner, DigestStatement, WithSignedDigests},
    standby::StandbyDigests,
    unsent_writes::{self, CandidatePage, SearchCursor, UnsentCandidate, UnsentWriteSearch},
};
use bulkhead_worker::standbys::task::{StandbyReport, UpdateStandby};
use bytes::Bytes;
use futures::FutureExt as _;
use std::{cell::Cell, collections::BTreeMap, time::Duration};
use tokio::sync::Semaphore;

const COPY_PRESENCE: AccountPresence = AccountPresence::Copy { start_epoch: Epoch(1) };

thread_local! {
    /// A flag that a script sets when it receives the call that its test is waiting for. A test and its simulated cells
    /// share one thread.
    static HAS_SEEN: Cell<bool> = const { Cell::new(false) };
    /// A counter in which a script counts the calls that matter to its test.
    static CALLS: Cell<usize> = const { Cell::new(0) };
}

fn permanent_failure_response(reason: &str) -> Bytes {
    call::encode(&Err::<(), _>(TransferFailure::Permanent(reason.into())))
}

fn status(presence: AccountPresence, import_step: u64) -> AccountStatus {
    AccountStatus { import_step, next_feed_entry: Some(0), feed_end: 1, ..empty_account_status(presence) }
}

fn digests(rows: u64) -> AccountDigests {
    let digest = |rows| Digest { rows, checksum: [0; 4] };
    AccountDigests {
        presence: COPY_PRESENCE,
        account: digest(1),
        buckets: BTreeMap::from([("b".into(), digest(rows))]),
    }
}

fn unsigned_response(response: impl serde::Serialize) -> Bytes {
    ok_response(WithSignedDigests { response, signed: None })
}

fn export_response(page: Option<Bytes>) -> Bytes {
    unsigned_response((ExportedPage { page, position: Bytes::new(), is_last: true, is_busy: false }, Some(digests(1))))
}

/// Responds for both cells of a standby that is in sync.
fn respond_in_sync(call: &Call) -> Bytes {
    if let Call::ExportWithDigests { .. } = call {
        export_response(None)
    } else if let Call::AddPermanentFeedConsumer { .. } = call {
        ok_response(())
    } else if let Call::WriteAndReadCanary(chunk) = call {
        ok_response(chunk)
    } else if *call == Call::AdvanceDigests {
        ok_response(true)
    } else if *call == Call::GetDigests {
        unsigned_response(digests(1))
    } else if matches!(call, Call::Status | Call::ChangePresenceWithProof { .. } | Call::BeginImportSession { .. }) {
        ok_response(status(COPY_PRESENCE, 0))
    } else {
        permanent_failure_response("unexpected call")
    }
}

/// Returns a fixture with an account whose standby is in the phase `Following`. `script` responds for both cells.
async fn fixture_with_standby(script: fn(&Call) -> Bytes) -> (ControlPlaneFixture, AccountId, CellId) {
    let fixture = ControlPlaneFixture::start().await;
    let account = fixture.create_account("a").await;
    fixture.add_cell("c2", "eu-west", 100).await;
    HAS_SEEN.set(false);
    CALLS.set(0);
    fixture.fake_cell.lock().transfer_handler = Some(script);

    fixture.propose(add_standby_command(account, "c2")).await;
    fixture.propose(phase_command(account, "c2", (1, StandbyPhase::Clearing), StandbyPhase::Following)).await;

    (fixture, account, cell_id("c2"))
}

/// Runs one controller step, and asserts that it does not start a rebuild of the standby. Returns whether the standby
/// has been verified to match the account.
async fn run_one_step(script: fn(&Call) -> Bytes) -> Result<bool, TransferFailure> {
    let (fixture, account, cell) = fixture_with_standby(script).await;
    let cx = &fixture.cx;
    let verification_permits = Semaphore::new(1);
    let pending_sync_points = &PendingSyncPoints::default();
    let safety_check = DeletionSafetyCheck::new(cx, &verification_permits);
    let mut maintainer = StandbyMaintainer {
        cx,
        account,
        cell: &cell,
        safety_check,
        pending_sync_points,
        update_job: None,
        is_feed_retained: false,
    };
    let observe = || observe_standby(cx, account, &cell).expect("readable").expect("a standby");
    let result = maintainer.step(&observe()).boxed().await.expect("both cells are known");
    let result = result.map_err(|failure| {
        let CopyFailure::Transfer(failure) = failure else { panic!("{failure}") };
        failure
    });
    assert_eq!(observe().record.standby_phase(), Some(StandbyPhase::Following));
    result.map(|()| super::last_sync_point(&observe()).is_some())
}

#[tokio::test]
async fn standby_is_kept_when_its_cell_is_out_of_raw_space() {
    let script = |call: &Call| {
        if let Call::ImportPages(_) = call {
            permanent_failure_response(NO_RAW_SPACE_MESSAGE)
        } else if let Call::ExportWithDigests { .. } = call {
            export_response(Some("rows".into()))
        } else {
            respond_in_sync(call)
        }
    };

    assert_eq!(run_one_step(script).await, Err(TransferFailure::Transient(format!("cell c2: {NO_RAW_SPACE_MESSAGE}"))));
}

#[tokio::test]
async fn unsigned_comparison_does_not_verify_the_standby() {
    let reason = "the cells have not signed the checksums that the worker reported";
    assert_eq!(run_one_step(respond_in_sync).await, Err(TransferFailure::Transient(reason.into())));
}

#[tokio::test]
async fn job_fails_after_another_job_takes_over_the_copy() {
    let script = |call: &Call| {
        if *call == Call::Status { ok_response(status(COPY_PRESENCE, 1 << 40)) } else { respond_in_sync(call) }
    };
    assert_eq!(
        run_one_step(script).await,
        Err(TransferFailure::Transient("cell c2: another job has taken over the copy".into()))
    );
}

#[tokio::test]
async fn trimmed_feed_is_transient_error_if_another_worker_advanced_copy() {
    let script = |call: &Call| {
        if let Call::ExportWithDigests { .. } = call {
            HAS_SEEN.set(true);
            permanent_failure_response("too far behind")
        } else if HAS_SEEN.get() {
            ok_response(status(COPY_PRESENCE, 1))
        } else {
            respond_in_sync(call)
        }
    };

    assert_eq!(run_one_step(script).await, Err(TransferFailure::Transient("cell c1: too far behind".into())));
}

#[tokio::test]
async fn digest_mismatch_finishes_job_and_is_permanent_failure() {
    let (fixture, account, cell) = fixture_with_standby(|call| {
        if *call == Call::GetDigests { unsigned_response(digests(2)) } else { respond_in_sync(call) }
    })
    .await;
    let task = UpdateStandby { import_session: ImportSession::from_status(Epoch(1), &status(COPY_PRESENCE, 0)) };
    let current_cell = "c1".parse().expect("a valid name");
    let update =
        jobs::create_export_job(&fixture.cx, account, (&current_cell, &cell), Epoch(1), None, task).next_update().await;
    let Ok(JobUpdate::Done(report)) = update else { panic!("a later report could replace {update:?}") };
    let clock = &fixture.cx.env.clock;
    assert_eq!(
        update_job::report_to_sync_point(report, clock.now(), clock).err(),
        digests(1).first_difference(&digests(2)).map(TransferFailure::Permanent)
    );
}

/// Evaluates what a worker has reported in a job whose cells sign their digests.
async fn evaluate_signed_job(
    script: fn(&Call) -> Bytes,
    report: impl FnOnce(DigestKey) -> Result<StandbyReport, TransferFailure>,
) -> Result<Option<SyncPoint>, TransferFailure> {
    let (fixture, account, cell) = fixture_with_standby(script).await;
    let cx = &fixture.cx;
    let client = &cx.cell_admin.transfer_client(&cell, account).await.expect("known").expect("running");
    let import_session = ImportSession::from_status(Epoch(1), &status(COPY_PRESENCE, 0));
    let mut job = update_job::UpdateJob::start(cx, (client, client), import_session);
    job.evaluate(report(job.digest_key), (client, client), &cx.env.clock).await
}

#[tokio::test]
async fn sync_point_has_only_what_the_cells_have_signed() {
    let report = |digests| Ok(StandbyReport::Digests { digests, position: 99, elapsed: Duration::from_secs(3_600) });
    for rows in [1, 2] {
        let unsigned = |_| report(StandbyDigests::new(&digests(1), &digests(rows)));
        let result = evaluate_signed_job(respond_in_sync, unsigned).await;
        assert!(matches!(result, Err(TransferFailure::Transient(_))), "{result:?}");
    }

    let signed_long_ago = |key: DigestKey| {
        let sign = |signer| key.sign(signer, DigestStatement::new(&digests(1), b"position", 7, Timestamp(5)));
        let mut digests = StandbyDigests::new(&digests(1), &digests(1));
        digests.signed = Some(Box::new([DigestSigner::Primary, DigestSigner::Standby].map(sign)));
        report(digests)
    };
    let sync_point = evaluate_signed_job(respond_in_sync, signed_long_ago).await;
    assert_eq!(sync_point, Ok(Some(SyncPoint { feed_position: 7, at: Timestamp(5) })));
}

#[tokio::test]
async fn failure_is_permanent_only_if_a_cell_confirms_it() {
    let report = |_| Err(TransferFailure::Permanent("the worker's claim".into()));
    let can_export =
        |call: &Call| if matches!(call, Call::CheckExport { .. }) { ok_response(()) } else { respond_in_sync(call) };
    let result = evaluate_signed_job(can_export, report).await;
    assert_eq!(result, Err(TransferFailure::Transient("the worker's claim".into())));

    let cannot_export = |call: &Call| match call {
        Call::CheckExport { .. } => permanent_failure_response("too far behind"),
        _ => respond_in_sync(call),
    };
    let result = evaluate_signed_job(cannot_export, report).await;
    assert_eq!(result, Err(TransferFailure::Permanent("cell c2: too far behind".into())));
}

#[tokio::test(start_paused = true)]
async fn sync_point_has_time_of_comparison_not_of_late_report() {
    let clock = Clock::system();
    let minute = Duration::from_secs(60);
    let created_at = clock.now();
    tokio::time::advance(10 * minute).await;

    let report =
        StandbyReport::Digests { digests: StandbyDigests::new(&digests(1), &digests(1)), position: 7, elapsed: minute };
    let wall_before = clock.wall_time();
    let sync_point = update_job::report_to_sync_point(report, created_at, &clock).expect("equal").expect("compared");
    assert!((wall_before..=clock.wall_time()).contains(&sync_point.at.plus(9 * minute)), "{sync_point:?}");
}

#[tokio::test]
async fn failover_stops_imports_before_listing_buckets_and_keys() {
    let script = |call: &Call| {
        HAS_SEEN.set(HAS_SEEN.get() || *call == Call::BeginImportSession { start_epoch: Epoch(1) });
        if *call == Call::GetInventory && HAS_SEEN.get() {
            permanent_failure_response("listed after the stop")
        } else {
            respond_in_sync(call)
        }
    };

    let (fixture, account, cell) = fixture_with_standby(script).await;
    fixture.propose(StandbyCommand::FailOver { account, to: cell.clone() }).await;
    let record =
        read::moves::running_move(&fixture.cx.directory.local_view(), account).expect("readable").expect("running");
    let target = fixture.cx.cell_admin.transfer_client(&cell, account).await.expect("known").expect("running");
    let result = failovers::activate(&fixture.cx, &target, &record).boxed().await;
    assert_eq!(result, Err(TransferFailure::Permanent("cell c2: listed after the stop".into())));
}

#[tokio::test]
async fn copy_is_due_only_when_record_changes_or_its_work_finishes() {
    let (fixture, account, cell) = fixture_with_standby(respond_in_sync).await;
    let due_count = |copies: &mut DueCopies, is_running| {
        copies.take_not_running(&fixture.cx, |_| is_running).expect("readable").len()
    };
    let copies = &mut DueCopies::default();
    assert_eq!([due_count(copies, false), due_count(copies, false)], [1, 0]);
    copies.requeue_when_done((account, cell.clone()), async {}).await;
    assert_eq!([due_count(copies, true), due_count(copies, false), due_count(copies, false)], [0, 1, 0]);
    fixture.propose(StandbyCommand::RemoveStandby { account, cell }).await;
    assert_eq!(due_count(copies, false), 1);
}

fn unsent_writes(is_missing: bool) -> Vec<UnsentCandidate> {
    Vec::from_iter(is_missing.then(|| UnsentCandidate {
        name: "b/k".into(),
        is_locked: false,
        descriptor: Bytes::new(),
    }))
}

/// Responds for both the deposed cell and the serving cell. The second page of the search for unsent writes has one
/// write, which the serving cell reports as missing until it has been stored `STORES_UNTIL_PRESENT` times.
fn respond_with_unsent<const STORES_UNTIL_PRESENT: usize>(call: &Call) -> Bytes {
    if let Call::UnsentWrite(unsent_writes::UnsentWriteCall::ListCandidates { from, .. }) = call {
        let is_first = *from == SearchCursor::FULL_SCAN;
        ok_response(CandidatePage {
            candidates: unsent_writes(!is_first),
            next: is_first.then_some(SearchCursor::Messages { from: 0 }),
        })
    } else if let Call::UnsentWrite(unsent_writes::UnsentWriteCall::FilterMissing(_)) = call {
        ok_response(unsent_writes(CALLS.get() < STORES_UNTIL_PRESENT))
    } else if let Call::UnsentWrite(unsent_writes::UnsentWriteCall::Read { descriptor }) = call {
        ok_response(descriptor)
    } else if let Call::UnsentWrite(unsent_writes::UnsentWriteCall::Store { .. }) = call {
        CALLS.set(CALLS.get() + 1);
        ok_response(ImportReceipt::Imported(status(COPY_PRESENCE, 0)))
    } else {
        ok_response(status(AccountPresence::Fenced { epoch: Epoch(1) }, 0))
    }
}

/// Converts a deposed cell to a standby, for an account that may be stored only in `region`. Returns the standby's next
/// phase, or the recorded reason why the conversion cannot finish.
async fn convert_deposed_cell(script: fn(&Call) -> Bytes, region: &str) -> Result<StandbyPhase, String> {
    let (fixture, account, cell) = fixture_with_standby(script).await;
    let cx = &fixture.cx;
    fixture.propose(StandbyCommand::SetRegions { account, regions: vec![region.into()] }).await;
    fixture.propose(phase_command(account, "c2", (1, StandbyPhase::Following), StandbyPhase::Deposed)).await;

    let deposed_client = cx.cell_admin.transfer_client(&cell, account).await.expect("known").expect("running");
    let serving_client =
        cx.cell_admin.transfer_client(&"c1".parse().expect("a valid name"), account).await.expect("known");
    let mut watch = cx.directory.watch_account(account);
    let mut conversion = deposed_cells::convert_to_standby(cx, &deposed_client, serving_client.as_ref()).boxed();
    loop {
        observe_standby(cx, account, &cell)
            .expect("readable")
            .expect("a standby")
            .record
            .error_text()
            .map_or(Ok(()), Err)?;

        tokio::select! {
            biased;
            () = watch.changed() => {}
            result = &mut conversion => return Ok(result.expect("readable").expect("a failure is recorded first")),
        }
    }
}

#[tokio::test]
async fn unsent_writes_are_kept_until_the_serving_cell_confirms_them() {
    assert_eq!(convert_deposed_cell(respond_with_unsent::<2>, "us-east-1").await, Ok(StandbyPhase::Clearing));
    let reason =
        convert_deposed_cell(respond_with_unsent::<99>, "us-east-1").await.expect_err("the write has not arrived");
    assert!(reason.ends_with("b/k: a transfer worker reported it as copied, but cell c1 does not have it"), "{reason}");
}

#[tokio::test]
async fn copying_unsent_writes_reports_missing_worker() {
    assert_eq!(
        convert_deposed_cell(respond_with_unsent::<1>, "eu-west").await,
        Err(format!("{NO_WORKER_ERROR_PREFIX} (eu-west); start one there"))
    );
}

#[tokio::test]
async fn unsent_write_is_missing_unless_some_node_confirms_it() {
    // Each call of `find_missing_on_all_nodes` makes three calls to the cell: first one to any node, and then one to
    // each of the two nodes.
    let script = |_: &Call| match CALLS.replace(CALLS.get() + 1) {
        1 => permanent_failure_response("down"),
        call_number => ok_response(unsent_writes(call_number != 5)),
    };

    let (fixture, account, cell) = fixture_with_standby(script).await;
    let client = Client::new(Some(&Token::new(ADMIN_TOKEN).expect("long enough")), None);
    let cell_client = &CellClient::new(cell, account, client, &[fixture.cell_admin_address; 2]);
    let search =
        UnsentWriteSearch { deposed_cell: cell_client, serving_cell: cell_client, cursor: None, failed_over_at: None };
    for is_missing in [true, false] {
        assert_eq!(search.find_missing_on_all_nodes(unsent_writes(true)).await, Ok(unsent_writes(is_missing)));
    }
}
