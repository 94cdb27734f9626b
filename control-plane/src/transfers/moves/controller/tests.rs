//! Tests of a cutover whose worker dies or reports too much.

use super::pace;
use crate::testing::World;
use bulkhead_model::{AccountId, CellId, ClaimId, Epoch};
use bulkhead_moves::{
    Directory, Event, Link, Move, Mover, Presence, Reports, Step, Workers,
    call::{self, Call, Digest, Failure, Proof, Status},
    copier::{CopyAccount, Progress, Stage},
    limits::FENCES_MAX,
    response,
    undo::{UndoCall, UndoStatus},
};
use bytes::Bytes;
use futures::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, ready},
    stream,
};
use std::collections::BTreeMap;

/// Reports one stage, and is then silent.
struct Reporting(Stage);

impl Workers for Reporting {
    fn start(&self, _: &Move, _: CopyAccount) -> Result<Reports, Failure> {
        Ok(stream::iter([Ok(Progress { stage: self.0.clone(), ..Progress::default() })])
            .chain(stream::pending())
            .boxed())
    }

    fn paired<'a>(&'a self, _: &'a Move) -> BoxFuture<'a, Result<(Link, Link), Failure>> {
        panic!("the rehearsal comes before the cutover")
    }
}

struct Recorded(Move);

impl Directory for Recorded {
    fn record(&self, seen: Epoch, event: Event) -> BoxFuture<'_, Result<Move, Failure>> {
        ready(Ok(self.0.after(seen, event, ClaimId(1)).expect("a valid event"))).boxed()
    }
}

fn ok(answer: impl serde::Serialize) -> Bytes {
    call::encode(&Ok::<_, Failure>(answer))
}

/// Answers for both cells.
fn with_incomplete_undo_log(call: &Call) -> Bytes {
    let presence = Presence::Copy { began: Epoch(1) };
    let position = Bytes::new();
    if *call == Call::Undo(UndoCall::Status) {
        ok(UndoStatus { is_supported: true, has_records: true, position })
    } else if let Call::Undo(UndoCall::IsComplete { .. }) = call {
        ok(false)
    } else if *call == Call::Prove {
        ok(Proof { presence, account: Digest { rows: 0, sum: [0; 4] }, buckets: BTreeMap::new() })
    } else {
        ok(Status {
            presence,
            step: 0,
            position,
            read_to: None,
            feed_end: 0,
            served_from: 0,
            objects: 0,
            bytes: 0,
            is_busy: false,
        })
    }
}

/// Returns the step after a cutover attempt.
async fn cut_over(script: fn(&Call) -> Bytes, stage: Stage, retreats: u64) -> Step {
    let world = World::start().await;
    world.cell.lock().transfers = Some(script);
    let cell: CellId = "c1".parse().expect("a label");
    let account = AccountId::new(AccountId::FIRST).expect("in range");
    let link = world.cx.cells.link(&cell, account).await.expect("known");
    let now =
        Move { epoch: Epoch(1 + 2 * retreats), step: Step::Fencing, ..Move::new(cell.clone(), cell, Epoch(1), None) };
    let mut mover = Mover::new(link.clone(), link, pace(&world.cx), Box::new(Reporting(stage)));
    mover.advance(&now, &Recorded(now.clone())).boxed().await.expect("recorded").step
}

#[tokio::test]
async fn the_death_of_a_worker_inside_the_fence_only_aborts_the_attempt() {
    assert_eq!(cut_over(with_incomplete_undo_log, Stage::Ready, 0).await, Step::Resuming { gives_up: None });
}

#[tokio::test]
async fn the_leader_checks_the_undo_log_itself() {
    // Only the last attempt records its reason.
    let step = cut_over(with_incomplete_undo_log, Stage::Complete, FENCES_MAX - 1).await;
    assert!(matches!(&step, Step::Resuming { gives_up: Some(why) } if why.contains("undo log")), "{step:?}");
}

#[tokio::test]
async fn decoding_failure_does_not_skip_the_check_of_the_undo_log() {
    let script = |call: &Call| {
        if *call == Call::Undo(UndoCall::Status) {
            response::encode(response::decode_call(&[]))
        } else {
            with_incomplete_undo_log(call)
        }
    };

    let step = cut_over(script, Stage::Complete, FENCES_MAX - 1).await;
    assert!(matches!(&step, Step::Resuming { gives_up: Some(why) } if why.contains("malformed")), "{step:?}");
}
