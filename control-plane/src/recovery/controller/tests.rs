//! Tests of the comparison with a simulated cell.

#![expect(clippy::disallowed_methods, reason = "json! unwraps inside")]

use super::*;
use crate::{context::controller::why_idle, recovery::rules::compare::Held, testing::World};
use bulkhead_model::{
    AccountId, ClaimId,
    api::{
        cell::{HeldAccount, HeldBucket},
        control_plane::{Figures, Quota},
    },
};
use http::{Method, StatusCode};
use serde_json::json;

fn account(n: u64) -> AccountId {
    AccountId::new(AccountId::FIRST + n).expect("in range")
}

fn held_account(n: u64) -> HeldAccount {
    HeldAccount {
        account: account(n),
        display_name: "Ada".into(),
        email: format!("a{n}@example.com"),
        epoch: Epoch(1),
        keys: vec![format!("BK{n:018}").parse().expect("20 characters")],
        limits: Default::default(),
        limits_version: 0,
        quota: Quota::default(),
        reserved: Figures::default(),
        suspended: false,
        disabled_keys: Vec::new(),
        settings_version: 0,
    }
}

fn held() -> Held {
    let bucket = HeldBucket { bucket: "photos".into(), account: account(1), claim: ClaimId(70) };
    Held { accounts: vec![held_account(1)], buckets: vec![bucket] }
}

fn keeper(world: &World) -> Keeper {
    let cx = &world.cx;
    Keeper {
        directory: cx.directory.clone(),
        cells: cx.cells.clone(),
        provisioner: cx.provisioner.clone(),
        certifier: cx.certifier.clone(),
        trust: cx.trust.clone(),
        data: world.cells_dir(),
        keep: cx.moves.keep(),
        env: cx.env.clone(),
    }
}

/// Passes until the directory may be relied on.
async fn settle(keeper: &Keeper) {
    let mut silent = BTreeSet::new();
    for _ in 0..5 {
        if keeper.pass(&mut silent).await.expect("a pass") {
            return;
        }
    }
    panic!("it is not whole after five passes: {:?}", keeper.trust.waits());
}

/// Claims a name for a second account, as its cell does.
async fn claim(world: &World, bucket: &str, n: u64) -> StatusCode {
    let body = json!({ "bucket": bucket, "account": account(n) });
    world.call(Method::POST, "/v1/buckets", Some(body)).await.0
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_that_went_back_gives_no_name_away_and_takes_over_what_the_cell_holds() {
    let world = World::start_unconfirmed().await;
    world.cell.lock().held = Some(held());
    assert!(world.cx.trust.doubt(&world.cx.directory).expect("readable").is_some(), "nothing is compared yet");
    let keeper = keeper(&world);
    assert!(!keeper.pass(&mut BTreeSet::new()).await.expect("a pass"), "it differs");
    assert_eq!(claim(&world, "photos", 2).await, StatusCode::SERVICE_UNAVAILABLE, "others may differ too");
    settle(&keeper).await;
    let accounts = json!({ "name": "Eve", "email": "a1@example.com" });
    let (status, body) = world.call(Method::POST, "/v1/accounts", Some(accounts)).await;
    assert_eq!(status, StatusCode::CONFLICT, "the address belongs to the account that was taken over: {body}");
    let (_, owner) = world.call(Method::GET, "/v1/buckets/photos", None).await;
    assert_eq!((&owner["account"], &owner["committed"]), (&json!(account(1)), &json!(true)));
    assert_eq!(claim(&world, "other", 1).await, StatusCode::OK);
    let (_, new) = world.call(Method::GET, "/v1/buckets/other", None).await;
    assert!(
        new["claim"].as_u64().is_some_and(|claim| claim > 70),
        "a claim that the cell has seen is never repeated: {new}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_waits_for_every_cell_and_an_ordinary_start_does_not() {
    let world = World::start_unconfirmed().await;
    world.cell.lock().broken = Some(StatusCode::SERVICE_UNAVAILABLE);
    let keeper = keeper(&world);
    let mut silent = BTreeSet::new();
    assert!(keeper.pass(&mut silent).await.expect("a pass"), "a cell that is down holds nobody up");
    assert_eq!(silent.len(), 1, "it is compared later");
    world.propose(Command::Recover(RecoveryStep::Doubt)).await;
    assert!(!keeper.pass(&mut silent).await.expect("a pass"));
    let (_, shown) = world.call(Method::GET, "/v1/recovery", None).await;
    assert!(shown["whole"] == json!(false) && shown["waits_for"][0].to_string().contains("cell c1"), "{shown}");
    let (status, shown) = world.call(Method::POST, "/v1/recovery/finish", None).await;
    assert_eq!((status, &shown["publishes"], &shown["whole"]), (StatusCode::OK, &json!(true), &json!(false)));
    assert!(keeper.pass(&mut silent).await.expect("a pass"));

    assert_eq!(shown["unheard"], json!(["c1"]));
    assert_eq!(world.call(Method::GET, "/v1/routing", None).await.0, StatusCode::OK);
    assert_eq!(claim(&world, "photos", 2).await, StatusCode::SERVICE_UNAVAILABLE, "the silent cell may have that name");
    let stamp = json!({ "name": "c2", "blueprint": "dev" });
    assert_eq!(world.call(Method::POST, "/v1/cells", Some(stamp)).await.0, StatusCode::SERVICE_UNAVAILABLE);
    assert_eq!(why_idle(&world.cx, false), Some("idle: a recovery is waiting for cells"));
    assert_eq!(why_idle(&world.cx, true), None);

    world.cell.lock().held = Some(held());
    world.cell.lock().broken = None;
    for _ in 0..3 {
        keeper.pass(&mut silent).await.expect("a pass");
    }
    assert_eq!(claim(&world, "films", 1).await, StatusCode::SERVICE_UNAVAILABLE, "a backup may have that name");

    world.cx.trust.set_has_read_backups(true);
    keeper.pass(&mut silent).await.expect("a pass");
    let (_, shown) = world.call(Method::GET, "/v1/recovery", None).await;
    assert_eq!((&shown["whole"], &shown["unheard"]), (&json!(true), &json!([])), "{shown}");
    assert_eq!(why_idle(&world.cx, false), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_a_key_and_an_account_leaves_tombstones() {
    let world = World::start().await;
    assert!(world.cx.directory.reads(format::V12).await);
    let (_, created) =
        world.call(Method::POST, "/v1/accounts", Some(json!({ "name": "Ada", "email": "a@example.com" }))).await;
    let text = |field: &str| created[field].as_str().expect("a string").to_owned();
    let id = text("account_id").parse().expect("an id");
    let key = text("access_key_id").parse().expect("a key");
    let view = || world.cx.directory.local_view();
    assert!(world.call(Method::DELETE, &format!("/v1/accounts/{id}/keys/{key}"), None).await.0.is_success());
    assert!(read::tombstones::is_key_deleted(&view(), id, &key).expect("readable"));
    assert_eq!(read::tombstones::purged(&view(), id).expect("readable"), None);
    assert!(world.call(Method::DELETE, &format!("/v1/accounts/{id}"), None).await.0.is_success());
    assert_eq!(
        read::tombstones::purged(&view(), id).expect("readable").map(|tombstone| tombstone.epoch),
        Some(Epoch(1))
    );
}

#[tokio::test]
async fn a_recovery_waits_for_a_large_cell_to_summarise_its_accounts() {
    let world = World::start_unconfirmed().await;
    world.propose(Command::Recover(RecoveryStep::Begin { fleet: FleetId(1), copy: None })).await;
    world.cell.lock().held = Some(held());
    world.cell.lock().sum_takes = crate::limits::CELL_CALL_DEADLINE + RECONCILE_INTERVAL;
    keeper(&world).pass(&mut BTreeSet::new()).await.expect("a pass");
    assert!(read::account(&world.cx.directory.local_view(), account(1)).expect("readable").is_some());
}
