//! Tests of a replication job between simulated cells on loopback.

use super::plan::{self, Destinations, ReplicationSource};
use crate::cell_client::tickets::TransferAccess;
use axum::{Router, routing::post};
use bulkhead_model::{AccountId, CellId, Epoch, error_text::TransferErrorCode};
use bulkhead_service::{
    Env,
    client::Client,
    http::{self as server, ListenerOptions},
};
use bulkhead_transfer::{
    AccountPresence, CellClient, InFlightWindow, Throttle,
    call::{self, AccountStatus, Call, ImportReceipt, TransferFailure},
    replication::{self, QueuedVersion, ReplicationOutcome, ReplicationQueue, VersionOutcome},
    response::{self, CodedFailure},
    ticket::PublicKey,
};
use bulkhead_worker::{
    replication::task::ReplicationReport,
    task::{Task as _, TaskContext},
};
use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::mpsc;

/// The queue has one version for each of these buckets.
const BUCKETS: [&str; 6] = ["first", "in-other-cell", "refused", "retagged", "unknown", "unreachable"];

fn account() -> AccountId {
    AccountId::new(AccountId::FIRST).expect("in range")
}

fn cell(name: &str) -> CellId {
    name.parse().expect("a label")
}

fn ok(response: impl serde::Serialize) -> Bytes {
    call::encode(&Ok::<_, TransferFailure>(response))
}

/// Responds like a cell that cannot list its replication rules. The content of each fake replica is the name of the
/// cell for which it is encrypted.
fn respond(access: &TransferAccess, call: Call, update_sender: &mpsc::Sender<Vec<VersionOutcome>>) -> Bytes {
    let peer = access.peer_cell.as_ref().expect("a peer").to_string();
    if call == Call::Queues {
        ok(vec![ReplicationQueue { account: account(), bucket_id: 1, is_failed_queue: false }])
    } else if let Call::ReadQueue { after, .. } = call {
        let version = |bucket: &'static str| QueuedVersion {
            position: bucket.into(),
            revision: (bucket == "retagged" && peer == "c3").into(),
            replicas: Ok(vec![(bucket.into(), peer.clone().into())]),
        };
        ok(if after.is_empty() { BUCKETS.map(version).to_vec() } else { Vec::new() })
    } else if call == (Call::Deliver { replica: access.cell.to_string().into() }) {
        let presence = AccountPresence::Serving { epoch: Epoch(1) };
        let position = Bytes::new();
        ok(ImportReceipt::Imported(AccountStatus {
            presence,
            import_step: 0,
            position,
            next_feed_entry: None,
            feed_end: 0,
            first_served_entry: 0,
            objects: 0,
            bytes: 0,
            is_busy: false,
        }))
    } else if let Call::Settle { versions, .. } = call {
        update_sender.try_send(versions).expect("the channel has capacity");
        ok(())
    } else {
        response::encode::<()>(Err(CodedFailure::unknown_call()))
    }
}

async fn start_fake_cell(
    env: &Env,
    access: TransferAccess,
    update_sender: mpsc::Sender<Vec<VersionOutcome>>,
) -> CellClient {
    let cell = access.cell.clone();
    let account = access.account;
    let serve =
        move |body: Bytes| std::future::ready(respond(&access, call::decode(&body).expect("a call"), &update_sender));
    let routes = Router::new().route("/admin/v1/accounts/{account}/move", post(serve));
    let server_future = server::serve(env, ([127, 0, 0, 1], 0).into(), ListenerOptions::new("simulated"), routes);
    CellClient::new(cell, account, Client::new(None, None), &[server_future.await.expect("a free port").address])
}

#[tokio::test]
async fn replicas_are_sealed_per_cell_and_only_rejection_fails_a_version() {
    let env = Env::for_tests(1);
    let (sender, mut update_receiver) = mpsc::channel(8);
    let bucket_cells = [("first", "c2"), ("in-other-cell", "c3"), ("retagged", "c3"), ("unreachable", "c4")];
    let mut destinations =
        Destinations::from(bucket_cells.map(|(bucket, cell_name)| (bucket.into(), Ok((account(), cell(cell_name))))));
    destinations.insert("refused".into(), Err(TransferFailure::Permanent("not an allowed region".into())));

    let unreachable_cells = [(cell("c4"), TransferFailure::Transient("no answer".into()))].into();
    let (accesses, task) = plan::build_job(
        ReplicationSource { cell: &cell("c1"), account: account(), job_number: 1 },
        &destinations,
        &unreachable_cells,
    );

    let mut cell_clients = Vec::new();
    assert_eq!(accesses.len(), 4, "{accesses:?}");
    for access in accesses {
        cell_clients.push(start_fake_cell(&env, access, sender.clone()).await);
    }

    let last_report = Arc::new(Mutex::new(ReplicationReport::default()));
    let throttle = Throttle::new(env.clock.clone(), u64::MAX, &InFlightWindow::default());
    let report_slot = Arc::clone(&last_report);
    let task_context = TaskContext {
        cell_clients,
        throttle,
        env: env.clone(),
        report_progress: Arc::new(move |report| *report_slot.lock() = report),
    };

    let mut status_updates = tokio::select! {
        result = task.run(task_context) => panic!("{result:?}"),
        status_updates = update_receiver.recv() => status_updates.expect("a page"),
    };

    status_updates.sort_by_key(|version| version.position.clone());
    let status_updates: Vec<_> =
        status_updates.into_iter().map(|version| (version.position, version.outcome)).collect();
    let expected = [
        ("first", ReplicationOutcome::Completed),
        ("in-other-cell", ReplicationOutcome::Completed),
        ("refused", ReplicationOutcome::Failed),
    ];
    assert_eq!(status_updates, expected.map(|(position, outcome)| (Bytes::from(position), outcome)));

    let last_report = last_report.lock().clone();
    assert_eq!(
        (last_report.completed, last_report.failed, last_report.postponed, last_report.unknown_buckets),
        (2, 1, 3, ["unknown".to_owned()].into())
    );
}

#[tokio::test]
async fn sources_of_older_cell_are_found_by_their_queues() {
    let env = Env::for_tests(1);
    let cell_client = start_fake_cell(
        &env,
        plan::sender_access(
            ReplicationSource { cell: &cell("c1"), account: AccountId::PROBE, job_number: 0 },
            &cell("c1"),
        ),
        mpsc::channel(1).0,
    )
    .await;

    assert_eq!(replication::list_sources(&cell_client).await, Ok([(account(), [].into())].into()));
    assert_eq!(cell_client.begin_replication().await, Ok(None));
}

#[tokio::test]
async fn job_starts_without_revocation_only_in_a_cell_without_tickets() {
    let unknown: fn(&Call) -> Bytes = |_| response::encode::<()>(Err(CodedFailure::unknown_call()));
    let malformed: fn(&Call) -> Bytes = |_| response::encode(response::decode_call(&[]));

    for (respond_fn, public_key, expected) in
        [(unknown, None, Some(0)), (unknown, Some(PublicKey([1; 32])), None), (malformed, None, None)]
    {
        let world = crate::testing::ControlPlaneFixture::start().await;
        world.fake_cell.lock().transfer_handler = Some(respond_fn);
        world.fake_cell.lock().public_key = public_key;

        assert_eq!(super::controller::begin_job(&world.cx, &cell("c1"), account()).await.ok(), expected);
    }
}

#[test]
fn revocation_is_recognised_in_reports_of_older_and_current_workers() {
    let older = r#"{"run":1,"completed":0,"failed":0,"postponed":0,"unknown":[],
        "trouble":"cell c1: the ticket was revoked because a newer job has begun"}"#;
    let current = r#"{"run":1,"completed":0,"failed":0,"postponed":0,"unknown":[],"trouble":"new wording","code":3}"#;

    for json in [older, current] {
        let report: ReplicationReport = serde_json::from_str(json).expect("a report");
        assert_eq!(report.error_code(), Some(TransferErrorCode::TicketRevoked));
    }
    assert_eq!(ReplicationReport::default().error_code(), None);
}

#[test]
fn attempts_are_counted_once_even_if_the_task_restarts() {
    let report = |run, completed| ReplicationReport { run_id: run, completed, ..ReplicationReport::default() };
    assert_eq!(
        [report(1, 7), report(2, 3)].map(|later_report| later_report.attempts_since(&report(1, 5))[0].1),
        [2, 3]
    );
}
