//! Tests of a standby whose cell refuses an import.

#![expect(clippy::disallowed_methods, reason = "json! unwraps inside")]

use super::{FOLLOW_PAUSE_MIN, Keeper, Phase, Prover, StandbyCommand, look};
use crate::testing::World;
use bulkhead_model::{AccountId, CellId, Epoch, api::control_plane::Figures};
use bulkhead_moves::{
    Order, Presence,
    call::{self, Call, Exported, Failure, NO_RAW_SPACE, Proof, Status},
};
use bytes::Bytes;
use http::Method;
use serde_json::json;
use tokio::sync::Semaphore;

fn status(presence: Presence) -> Bytes {
    call::encode(&Ok::<_, Failure>(Status {
        presence,
        step: 0,
        position: Bytes::new(),
        read_to: Some(0),
        feed_end: 1,
        served_from: 0,
        objects: 0,
        bytes: 0,
        is_busy: false,
    }))
}

/// Answers for both the account's cell and the standby's cell.
fn refuse_imports(call: &Call) -> Bytes {
    if let Call::Import { .. } = call {
        call::encode(&Err::<(), _>(Failure::Permanent(NO_RAW_SPACE.into())))
    } else if let Call::ExportProven { .. } = call {
        let exported = Exported { page: Some("rows".into()), position: Bytes::new(), is_last: true, is_busy: false };
        call::encode(&Ok::<_, Failure>((exported, None::<Proof>)))
    } else if let Call::Order(Order::Prepare { began, .. }, _) = call {
        status(Presence::Copy { began: *began })
    } else if let Call::Pin { .. } = call {
        call::encode(&Ok::<_, Failure>(()))
    } else {
        assert!(matches!(call, Call::Status), "{call:?}");
        status(Presence::Serving { epoch: Epoch(1) })
    }
}

#[tokio::test]
async fn a_standby_is_kept_when_its_cell_lacks_raw_space() {
    let world = World::start().await;
    let body = json!({ "name": "a", "email": "a@example.com" });
    let (_, created) = world.call(Method::POST, "/v1/accounts", Some(body)).await;
    let account: AccountId = serde_json::from_value(created["account_id"].clone()).expect("an id");
    world.add_cell("c2", "eu-west", 100).await;
    world.cell.lock().transfers = Some(refuse_imports);
    let (cell, none): (CellId, _) = ("c2".parse().expect("a label"), Figures::default());
    world.propose(StandbyCommand::AddStandby { account, cell: cell.clone(), seen: none, holds: none }).await;
    let (cx, inspections) = (&world.cx, Semaphore::new(1));
    let prover = Prover::new(cx, &inspections);
    let mut keeper =
        Keeper { cx, account, cell: &cell, prover, prepared: None, compared: None, pause: FOLLOW_PAUSE_MIN };
    let seen = || look(cx, account, &cell).expect("readable").expect("a standby");
    keeper.note(&seen(), Phase::Following, None, None).await.expect("accepted");

    let stepped = keeper.step(&seen()).await.expect("both cells are known");
    assert_eq!(seen().record.phase(), Some(Phase::Following));
    assert_eq!(stepped, Err(Failure::Transient(NO_RAW_SPACE.into()).of(&cell)));
}
