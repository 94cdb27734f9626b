//! Tests of a replication job between simulated cells on loopback.

use super::plan::{self, Destinations, ReplicationSource};
use crate::{
    cell_client::tickets::TransferAccess,
    machine::tests::{account_id, cell_id},
    testing::cell::{empty_account_status, ok_response},
};
use axum::{Router, routing::post};
use bulkhead_model::Epoch;
use bulkhead_service::{
    Env,
    client::Client,
    http::{self as server, ListenerOptions},
};
use bulkhead_transfer::{
    AccountPresence, CellClient, InFlightWindow, Throttle,
    call::{self, AccountStatus, Call, ImportReceipt, TransferFailure},
    replication::{QueuedVersion, ReplicationOutcome, ReplicationQueue, VersionReplicationOutcome, WithReceipt},
    response::{self, FailureWithCode},
};
use bulkhead_worker::{
    replication::task::ReplicationReport,
    task::{Task as _, TaskContext},
};
use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::mpsc;

/// The destination buckets. The simulated replication queue has one object version for each of them.
const BUCKETS: [&str; 6] = ["first", "in-other-cell", "refused", "retagged", "unknown", "unreachable"];

/// Responds like a cell. The content of each fake replica is the name of the cell for which it is encrypted.
fn respond(
    access: &TransferAccess,
    call: Call,
    outcome_sender: &mpsc::Sender<Vec<VersionReplicationOutcome>>,
) -> Bytes {
    let peer = access.peer_cell.as_ref().expect("a peer").to_string();
    if call == Call::ListReplicationQueues {
        ok_response(vec![ReplicationQueue { account: account_id(0), bucket_id: 1, is_failed_queue: false }])
    } else if let Call::ReadQueue { after, .. } = call {
        let version = |bucket: &'static str| QueuedVersion {
            position: bucket.into(),
            attributes_hash: (bucket == "retagged" && peer == "c3").into(),
            replicas: Ok(vec![(bucket.into(), peer.clone().into())]),
        };
        ok_response(if after.is_empty() { BUCKETS.map(version).to_vec() } else { Vec::new() })
    } else if call == (Call::StoreReplica { replica: access.cell.to_string().into() }) {
        let presence = AccountPresence::Serving { epoch: Epoch(1) };
        let position = Bytes::new();
        let response = ImportReceipt::Imported(AccountStatus { position, ..empty_account_status(presence) });
        ok_response(WithReceipt { response, receipt: None })
    } else if let Call::RecordReplicationOutcomes { versions, .. } = call {
        outcome_sender.try_send(versions).expect("the channel has capacity");
        ok_response(())
    } else {
        response::encode::<()>(Err(FailureWithCode::unknown_call()))
    }
}

async fn start_fake_cell(
    env: &Env,
    access: TransferAccess,
    outcome_sender: mpsc::Sender<Vec<VersionReplicationOutcome>>,
) -> CellClient {
    let cell = access.cell.clone();
    let account = access.account;
    let handler =
        move |body: Bytes| std::future::ready(respond(&access, call::decode(&body).expect("a call"), &outcome_sender));
    let routes = Router::new().route("/admin/v1/accounts/{account}/move", post(handler));
    let server_future = server::serve(env, ([127, 0, 0, 1], 0).into(), ListenerOptions::new("simulated"), routes);
    CellClient::new(cell, account, Client::new(None, None), &[server_future.await.expect("a free port").address])
}

#[tokio::test]
async fn replicas_are_encrypted_per_cell_and_only_rejection_fails_a_version() {
    let env = Env::for_tests(1);
    let (sender, mut outcome_receiver) = mpsc::channel(8);
    let bucket_cells = [("first", "c2"), ("in-other-cell", "c3"), ("retagged", "c3"), ("unreachable", "c4")];
    let mut destinations = Destinations::from(
        bucket_cells.map(|(bucket, cell_name)| (bucket.into(), Ok((account_id(0), cell_id(cell_name))))),
    );
    destinations.insert("refused".into(), Err(TransferFailure::Permanent("not an allowed region".into())));

    let unreachable_cells = [(cell_id("c4"), TransferFailure::Transient("no answer".into()))].into();
    let (accesses, task) = plan::build_job(
        ReplicationSource { cell: &cell_id("c1"), account: account_id(0), job_number: 1 },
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
    let shared_report = Arc::clone(&last_report);
    let task_context = TaskContext {
        cell_clients,
        throttle,
        env: env.clone(),
        report_progress: Arc::new(move |report| *shared_report.lock() = report),
    };

    let mut outcomes = tokio::select! {
        result = task.run(task_context) => panic!("{result:?}"),
        outcomes = outcome_receiver.recv() => outcomes.expect("a page"),
    };

    outcomes.sort_by_key(|version| version.position.clone());
    let outcomes: Vec<_> = outcomes.into_iter().map(|version| (version.position, version.outcome)).collect();
    let expected = [
        ("first", ReplicationOutcome::Completed),
        ("in-other-cell", ReplicationOutcome::Completed),
        ("refused", ReplicationOutcome::Failed),
    ];
    assert_eq!(outcomes, expected.map(|(position, outcome)| (Bytes::from(position), outcome)));

    let last_report = last_report.lock().clone();
    assert_eq!(
        (last_report.completed, last_report.failed, last_report.postponed, last_report.unrouted_buckets),
        (2, 1, 3, ["unknown".to_owned()].into())
    );
}

#[test]
fn attempts_are_counted_once_even_if_the_task_restarts() {
    let report = |run_id, completed| ReplicationReport { run_id, completed, ..ReplicationReport::default() };
    assert_eq!(
        [report(1, 7), report(2, 3)].map(|later_report| later_report.attempts_since(&report(1, 5))[0].1),
        [2, 3]
    );
}
