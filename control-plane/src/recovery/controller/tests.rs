//! Tests that compare the directory with a simulated cell.

#![expect(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]

use super::*;
use crate::{
    context::controller::idle_reason,
    machine::tests::account_id,
    recovery::rules::compare::{CellContents, tests::stored_account},
    testing::ControlPlaneFixture,
};
use bulkhead_model::{ClaimId, api::cell::StoredBucket};
use http::{Method, StatusCode};
use serde_json::json;

fn cell_contents() -> CellContents {
    let bucket = StoredBucket { bucket: "photos".into(), account: account_id(1), claim: ClaimId(70) };
    CellContents { accounts: vec![stored_account(1)], buckets: vec![bucket] }
}

fn reconciler(fixture: &ControlPlaneFixture) -> DirectoryReconciler {
    let cx = &fixture.cx;
    DirectoryReconciler {
        directory: cx.directory.clone(),
        cell_admin: cx.cell_admin.clone(),
        provisioner: cx.provisioner.clone(),
        certificate_verifier: cx.certificate_verifier.clone(),
        directory_verification: cx.directory_verification.clone(),
        data_dir: fixture.cells_dir(),
        kept_copy_retention: cx.moves_config.kept_copy_retention(),
        env: cx.env.clone(),
    }
}

/// Runs the reconciler until it has verified the directory against the cells.
async fn run_until_verified(reconciler: &DirectoryReconciler) {
    let mut uncompared_cells = BTreeSet::new();
    for _ in 0..5 {
        if reconciler.run_pass(&mut uncompared_cells).await.expect("the pass succeeds") {
            return;
        }
    }
    panic!("the directory is not verified after five passes: {:?}", reconciler.directory_verification.wait_reasons());
}

/// Claims a bucket name for account `n`, as the account's cell would.
async fn claim_bucket(fixture: &ControlPlaneFixture, bucket: &str, n: u64) -> StatusCode {
    let body = json!({ "bucket": bucket, "account": account_id(n) });
    fixture.call_api(Method::POST, "/v1/buckets", Some(body)).await.0
}

#[tokio::test(flavor = "multi_thread")]
async fn rolled_back_directory_assigns_no_names_and_imports_cell_contents() {
    let fixture = ControlPlaneFixture::start_with_unverified_directory().await;
    fixture.fake_cell.lock().inventory = Some(cell_contents());
    assert!(
        fixture.cx.directory_verification.routing_blocker(&fixture.cx.directory).expect("readable").is_some(),
        "nothing is compared yet"
    );

    let reconciler = reconciler(&fixture);
    assert!(!reconciler.run_pass(&mut BTreeSet::new()).await.expect("a pass"), "it differs");
    assert_eq!(
        claim_bucket(&fixture, "photos", 2).await,
        StatusCode::SERVICE_UNAVAILABLE,
        "other cells may differ too"
    );
    run_until_verified(&reconciler).await;

    let request = json!({ "name": "Eve", "email": "a1@example.com" });
    let (status, body) = fixture.call_api(Method::POST, "/v1/accounts", Some(request)).await;
    assert_eq!(status, StatusCode::CONFLICT, "the email address belongs to the imported account: {body}");

    let (_, owner) = fixture.call_api(Method::GET, "/v1/buckets/photos", None).await;
    assert_eq!((&owner["account"], &owner["committed"]), (&json!(account_id(1)), &json!(true)));
    assert_eq!(claim_bucket(&fixture, "other", 1).await, StatusCode::OK);

    let (_, new_bucket) = fixture.call_api(Method::GET, "/v1/buckets/other", None).await;
    assert!(
        new_bucket["claim"].as_u64().is_some_and(|claim| claim > 70),
        "a claim id that the cell has seen is never reused: {new_bucket}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_waits_for_every_cell_but_ordinary_start_does_not() {
    let fixture = ControlPlaneFixture::start_with_unverified_directory().await;
    fixture.fake_cell.lock().forced_status = Some(StatusCode::SERVICE_UNAVAILABLE);
    let reconciler = reconciler(&fixture);
    let mut uncompared_cells = BTreeSet::new();
    assert!(reconciler.run_pass(&mut uncompared_cells).await.expect("a pass"), "a cell that is down holds nobody up");
    assert_eq!(uncompared_cells.len(), 1, "the cell is compared later");
    fixture.propose(Command::Recover(RecoveryStep::MarkOutOfDate)).await;
    assert!(!reconciler.run_pass(&mut uncompared_cells).await.expect("the pass succeeds"));

    let (_, recovery) = fixture.call_api(Method::GET, "/v1/recovery", None).await;
    assert!(
        recovery["whole"] == json!(false) && recovery["waits_for"][0].to_string().contains("cell c1"),
        "{recovery}"
    );

    let (status, recovery) = fixture.call_api(Method::POST, "/v1/recovery/finish", None).await;
    assert_eq!((status, &recovery["publishes"], &recovery["whole"]), (StatusCode::OK, &json!(true), &json!(false)));
    assert!(reconciler.run_pass(&mut uncompared_cells).await.expect("the pass succeeds"));

    assert_eq!(recovery["unheard"], json!(["c1"]));
    assert_eq!(fixture.call_api(Method::GET, "/v1/routing", None).await.0, StatusCode::OK);
    assert_eq!(
        claim_bucket(&fixture, "photos", 2).await,
        StatusCode::SERVICE_UNAVAILABLE,
        "the unreachable cell may have that name"
    );

    let stamp_request = json!({ "name": "c2", "blueprint": "dev" });
    assert_eq!(
        fixture.call_api(Method::POST, "/v1/cells", Some(stamp_request)).await.0,
        StatusCode::SERVICE_UNAVAILABLE
    );
    assert_eq!(idle_reason(&fixture.cx, false), Some("idle: a recovery is waiting for cells"));
    assert_eq!(idle_reason(&fixture.cx, true), None);

    fixture.fake_cell.lock().inventory = Some(cell_contents());
    fixture.fake_cell.lock().forced_status = None;
    for _ in 0..3 {
        reconciler.run_pass(&mut uncompared_cells).await.expect("the pass succeeds");
    }
    assert_eq!(
        claim_bucket(&fixture, "films", 1).await,
        StatusCode::SERVICE_UNAVAILABLE,
        "a backup may have that name"
    );

    fixture.cx.directory_verification.set_has_imported_from_backups(true);
    reconciler.run_pass(&mut uncompared_cells).await.expect("the pass succeeds");
    let (_, recovery) = fixture.call_api(Method::GET, "/v1/recovery", None).await;
    assert_eq!((&recovery["whole"], &recovery["unheard"]), (&json!(true), &json!([])), "{recovery}");
    assert_eq!(idle_reason(&fixture.cx, false), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_a_key_and_an_account_leaves_tombstones() {
    let fixture = ControlPlaneFixture::start().await;
    let (_, account) =
        fixture.call_api(Method::POST, "/v1/accounts", Some(json!({ "name": "Ada", "email": "a@example.com" }))).await;
    let text = |field: &str| account[field].as_str().expect("a string").to_owned();
    let id = text("account_id").parse().expect("an id");
    let key = text("access_key_id").parse().expect("a key");
    let view = || fixture.cx.directory.local_view();
    assert!(fixture.call_api(Method::DELETE, &format!("/v1/accounts/{id}/keys/{key}"), None).await.0.is_success());
    assert!(read::tombstones::is_key_deleted(&view(), id, &key).expect("readable"));
    assert_eq!(read::tombstones::purged_account(&view(), id).expect("readable"), None);
    assert!(fixture.call_api(Method::DELETE, &format!("/v1/accounts/{id}"), None).await.0.is_success());
    assert_eq!(
        read::tombstones::purged_account(&view(), id).expect("readable").map(|tombstone| tombstone.epoch),
        Some(Epoch(1))
    );
}

#[tokio::test]
async fn recovery_waits_for_large_cell_to_compute_its_digest() {
    let fixture = ControlPlaneFixture::start_with_unverified_directory().await;
    fixture.propose(Command::Recover(RecoveryStep::StartRecovery { fleet: FleetId(1), snapshot_hash: None })).await;
    fixture.fake_cell.lock().inventory = Some(cell_contents());
    fixture.fake_cell.lock().inventory_digest_delay = crate::limits::CELL_CALL_TIMEOUT + RECONCILE_INTERVAL;
    reconciler(&fixture).run_pass(&mut BTreeSet::new()).await.expect("the pass succeeds");
    assert!(read::account(&fixture.cx.directory.local_view(), account_id(1)).expect("readable").is_some());
}
