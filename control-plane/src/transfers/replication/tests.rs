//! A replication job between simulated cells on loopback.

use super::plan::{self, Destinations, Source};
use crate::cell_client::tickets::Access;
use axum::{Router, routing::post};
use bulkhead_model::{AccountId, CellId, Epoch, error_text::ErrorCode};
use bulkhead_moves::{
    Link, Pace, Presence, Window,
    call::{self, Call, Failure, Receipt, Status},
    replication::{self, Outcome, Queue, Queued, Settled},
    response::{self, CodedFailure},
    ticket::PublicKey,
};
use bulkhead_service::{
    Env,
    client::Client,
    http::{self as server, Options},
};
use bulkhead_worker::{
    replication::task::Replicated,
    task::{Run, Task as _},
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

fn ok(answer: impl serde::Serialize) -> Bytes {
    call::encode(&Ok::<_, Failure>(answer))
}

/// Answers like a cell that cannot list its rules. A replica consists of the name of the cell to which it is sealed.
fn answer(access: &Access, call: Call, settled: &mpsc::Sender<Vec<Settled>>) -> Bytes {
    let peer = access.peer.as_ref().expect("a peer").to_string();
    if call == Call::Queues {
        ok(vec![Queue { account: account(), bucket: 1, has_failed: false }])
    } else if let Call::Queued { after, .. } = call {
        let version = |bucket: &'static str| Queued {
            place: bucket.into(),
            revision: (bucket == "retagged" && peer == "c3").into(),
            replicas: Ok(vec![(bucket.into(), peer.clone().into())]),
        };
        ok(if after.is_empty() { BUCKETS.map(version).to_vec() } else { Vec::new() })
    } else if call == (Call::Deliver { replica: access.cell.to_string().into() }) {
        let presence = Presence::Serving { epoch: Epoch(1) };
        let position = Bytes::new();
        ok(Receipt::Imported(Status {
            presence,
            step: 0,
            position,
            read_to: None,
            feed_end: 0,
            served_from: 0,
            objects: 0,
            bytes: 0,
            is_busy: false,
        }))
    } else if let Call::Settle { versions, .. } = call {
        settled.try_send(versions).expect("room");
        ok(())
    } else {
        response::encode::<()>(Err(CodedFailure::unknown_call()))
    }
}

async fn link(env: &Env, access: Access, settled: mpsc::Sender<Vec<Settled>>) -> Link {
    let cell = access.cell.clone();
    let account = access.account;
    let serve = move |body: Bytes| std::future::ready(answer(&access, call::decode(&body).expect("a call"), &settled));
    let routes = Router::new().route("/admin/v1/accounts/{account}/move", post(serve));
    let running = server::serve(env, ([127, 0, 0, 1], 0).into(), Options::new("simulated"), routes);
    Link::new(cell, account, Client::new(None, None), &[running.await.expect("a free port").address])
}

#[tokio::test]
async fn each_cell_gets_replicas_sealed_to_it_and_only_a_refusal_fails_a_version() {
    let env = Env::for_tests(1);
    let (sender, mut settled) = mpsc::channel(8);
    let homes = [("first", "c2"), ("in-other-cell", "c3"), ("retagged", "c3"), ("unreachable", "c4")];
    let mut destinations = Destinations::from(homes.map(|(bucket, home)| (bucket.into(), Ok((account(), cell(home))))));
    destinations.insert("refused".into(), Err(Failure::Permanent("not an allowed region".into())));
    let unreachable = [(cell("c4"), Failure::Transient("no answer".into()))].into();
    let (accesses, task) = plan::job(Source { cell: &cell("c1"), account: account(), job: 1 }, &destinations, &unreachable);
    let mut links = Vec::new();
    assert_eq!(accesses.len(), 4, "{accesses:?}");
    for access in accesses {
        links.push(link(&env, access, sender.clone()).await);
    }
    let last = Arc::new(Mutex::new(Replicated::default()));
    let pace = Pace::new(env.clock.clone(), u64::MAX, &Window::default());
    let reported = Arc::clone(&last);
    let run = Run { links, pace, env: env.clone(), report: Arc::new(move |report| *reported.lock() = report) };
    let mut settled = tokio::select! {
        ended = task.run(run) => panic!("{ended:?}"),
        settled = settled.recv() => settled.expect("a page"),
    };
    settled.sort_by_key(|version| version.place.clone());
    let settled: Vec<_> = settled.into_iter().map(|version| (version.place, version.outcome)).collect();
    let expected = [("first", Outcome::Completed), ("in-other-cell", Outcome::Completed), ("refused", Outcome::Failed)];
    assert_eq!(settled, expected.map(|(place, outcome)| (Bytes::from(place), outcome)));
    let last = last.lock().clone();
    assert_eq!((last.completed, last.failed, last.postponed, last.unknown), (2, 1, 3, ["unknown".to_owned()].into()));
}

#[tokio::test]
async fn the_sources_of_an_older_cell_are_found_by_their_queues() {
    let env = Env::for_tests(1);
    let link = link(
        &env,
        plan::sender(Source { cell: &cell("c1"), account: AccountId::PROBE, job: 0 }, &cell("c1")),
        mpsc::channel(1).0,
    )
    .await;
    assert_eq!(replication::sources(&link).await, Ok([(account(), [].into())].into()));
    assert_eq!(link.begin_replication().await, Ok(None));
}

#[tokio::test]
async fn job_starts_without_revocation_only_in_a_cell_without_tickets() {
    let unknown: fn(&Call) -> Bytes = |_| response::encode::<()>(Err(CodedFailure::unknown_call()));
    let malformed: fn(&Call) -> Bytes = |_| response::encode(response::decode_call(&[]));

    for (script, public_key, expected) in
        [(unknown, None, Some(0)), (unknown, Some(PublicKey([1; 32])), None), (malformed, None, None)]
    {
        let world = crate::testing::World::start().await;
        world.cell.lock().transfers = Some(script);
        world.cell.lock().public_key = public_key;

        assert_eq!(super::controller::begin_job(&world.cx, &cell("c1"), account()).await.ok(), expected);
    }
}

#[test]
fn revocation_is_recognised_in_reports_of_older_and_current_workers() {
    let older = r#"{"run":1,"completed":0,"failed":0,"postponed":0,"unknown":[],
        "trouble":"cell c1: the ticket was revoked because a newer job has begun"}"#;
    let current = r#"{"run":1,"completed":0,"failed":0,"postponed":0,"unknown":[],"trouble":"new wording","code":3}"#;

    for json in [older, current] {
        let report: Replicated = serde_json::from_str(json).expect("a report");
        assert_eq!(report.error_code(), Some(ErrorCode::TicketRevoked));
    }
    assert_eq!(Replicated::default().error_code(), None);
}

#[test]
fn attempts_are_counted_once_even_if_the_task_restarts() {
    let report = |run, completed| Replicated { run, completed, ..Replicated::default() };
    assert_eq!([report(1, 7), report(2, 3)].map(|later| later.since(&report(1, 5))[0].1), [2, 3]);
}
