//! Tests that the controllers finish work that a crash interrupted, with one test for each point at which a process may
//! crash.

use crate::{
    buckets::controller::ClaimReconciler,
    context::per_cell_controller::run_once,
    directory::{
        command::{Command, CreateAccount},
        keys::PendingItem,
        read,
    },
    limits::{CREATION_TIMEOUT, PENDING_CLAIM_TIMEOUT},
    machine::tests::{account_id, key_id, new_account},
    testing::ControlPlaneFixture,
};
use bulkhead_model::{
    AccountLimits, ClaimId, Epoch,
    api::control_plane::AccountState,
    tombstone::{DeletedResource, Tombstone},
};
use http::StatusCode;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

async fn reserve_account(fixture: &ControlPlaneFixture) {
    let command = CreateAccount { account: account_id(0), ..new_account(1, &["c1"]) };
    fixture.propose(Command::CreateAccount(command)).await;
}

async fn start_with_active_account() -> ControlPlaneFixture {
    let fixture = ControlPlaneFixture::start().await;
    reserve_account(&fixture).await;
    fixture.propose(Command::ActivateAccount { account: account_id(0), key: key_id(1) }).await;
    fixture
}

async fn run_account_controller(fixture: &ControlPlaneFixture) {
    run_once(&mut super::AccountReconciler(fixture.cx.clone())).await.expect("readable");
}

async fn run_claim_controller(fixture: &ControlPlaneFixture) {
    run_once(&mut ClaimReconciler::new(fixture.cx.clone())).await.expect("readable");
}

fn account_state(fixture: &ControlPlaneFixture) -> Option<AccountState> {
    let record = read::account(&fixture.cx.directory.local_view(), account_id(0)).expect("readable");
    record.map(|record| record.state)
}

fn pending_items(fixture: &ControlPlaneFixture) -> Vec<PendingItem> {
    read::pending_items(&fixture.cx.directory.local_view(), &[], 10).expect("readable")
}

#[tokio::test]
async fn interrupted_creation_is_undone_only_after_creation_timeout() {
    for completed_cell_writes in 0..=2 {
        let fixture = ControlPlaneFixture::start().await;
        reserve_account(&fixture).await;
        if completed_cell_writes >= 1 {
            fixture.fake_cell.lock().accounts.insert(account_id(0));
        }
        if completed_cell_writes >= 2 {
            fixture.fake_cell.lock().keys.insert(key_id(1), "s".repeat(40));
        }

        fixture.advance_clock(CREATION_TIMEOUT - SECOND);
        run_account_controller(&fixture).await;
        assert_eq!(account_state(&fixture), Some(AccountState::Creating), "after {completed_cell_writes} writes");
        fixture.advance_clock(SECOND);
        run_account_controller(&fixture).await;
        assert_eq!(account_state(&fixture), None, "after {completed_cell_writes} writes");
        assert!(fixture.fake_cell.lock().accounts.is_empty() && fixture.fake_cell.lock().keys.is_empty());
        assert!(pending_items(&fixture).is_empty());
        reserve_account(&fixture).await;
    }
}

#[tokio::test]
async fn interrupted_deletion_finishes_once_cell_accepts_calls_again() {
    let fixture = start_with_active_account().await;
    fixture.fake_cell.lock().accounts.insert(account_id(0));
    fixture.propose(Command::BeginDeleteAccount { account: account_id(0) }).await;
    fixture.fake_cell.lock().forced_status = Some(StatusCode::FORBIDDEN);
    run_account_controller(&fixture).await;
    assert_eq!(account_state(&fixture), Some(AccountState::Deleting));
    fixture.fake_cell.lock().forced_status = None;
    run_account_controller(&fixture).await;
    assert_eq!(account_state(&fixture), None);
    assert!(fixture.fake_cell.lock().accounts.is_empty());
}

#[tokio::test]
async fn interrupted_key_creation_or_deletion_removes_key_everywhere() {
    let fixture = start_with_active_account().await;
    fixture.fake_cell.lock().keys.extend([(key_id(2), "s".repeat(40)), (key_id(3), "s".repeat(40))]);
    for n in [2, 3] {
        fixture.propose(Command::CreateKey { account: account_id(0), key: key_id(n) }).await;
    }

    fixture.propose(Command::ActivateKey { key: key_id(3) }).await;
    fixture.propose(Command::BeginDeleteKey { account: account_id(0), key: key_id(3) }).await;
    fixture.advance_clock(CREATION_TIMEOUT);
    run_account_controller(&fixture).await;
    assert!(fixture.fake_cell.lock().keys.is_empty() && pending_items(&fixture).is_empty());

    let record = read::account(&fixture.cx.directory.local_view(), account_id(0)).expect("readable").expect("active");
    assert_eq!(record.keys, [key_id(1)]);
}

#[tokio::test]
async fn undelivered_limits_are_retried_and_latest_version_wins() {
    let fixture = start_with_active_account().await;
    fixture.fake_cell.lock().accounts.insert(account_id(0));
    fixture.fake_cell.lock().forced_status = Some(StatusCode::SERVICE_UNAVAILABLE);
    for write_limit in [50, 60] {
        let limits = AccountLimits { write_requests: Some(write_limit), ..AccountLimits::default() };
        fixture.propose(Command::SetLimits { account: account_id(0), limits }).await;
    }

    fixture.fake_cell.lock().forced_status = Some(StatusCode::FORBIDDEN);
    run_account_controller(&fixture).await;
    assert_eq!(pending_items(&fixture), [PendingItem::Limits(account_id(0))]);
    fixture.fake_cell.lock().forced_status = None;
    run_account_controller(&fixture).await;

    let delivered_limits =
        fixture.fake_cell.lock().limits.get(&account_id(0)).copied().expect("the cell received the limits");
    assert_eq!((delivered_limits.version, delivered_limits.limits.write_requests), (2, Some(60)));
    let record = read::account(&fixture.cx.directory.local_view(), account_id(0)).expect("readable").expect("there");
    assert_eq!((record.limits_version, record.confirmed_limits_version), (2, 2));
    assert!(pending_items(&fixture).is_empty());
}

#[tokio::test]
async fn pending_claim_is_committed_if_bucket_exists_else_released() {
    let fixture = start_with_active_account().await;
    for bucket in ["photos", "films"] {
        fixture.propose(Command::ClaimBucket { bucket: bucket.into(), account: account_id(0) }).await;
    }

    fixture.fake_cell.lock().buckets.insert("photos".into());
    fixture.advance_clock(PENDING_CLAIM_TIMEOUT - SECOND);
    run_claim_controller(&fixture).await;
    assert!(
        fixture.fake_cell.lock().resolve_claim_requests.is_empty(),
        "a recent claim must not be checked, because the bucket creation may still be running"
    );

    fixture.advance_clock(SECOND);
    run_claim_controller(&fixture).await;
    let view = fixture.cx.directory.local_view();
    let photos = read::bucket(&view, "photos").expect("readable").expect("kept");
    assert_eq!((photos.claim, photos.committed), (ClaimId(1), true));
    assert_eq!(read::bucket(&view, "films").expect("readable"), None);
    assert!(pending_items(&fixture).is_empty());
    run_claim_controller(&fixture).await;
    assert_eq!(fixture.fake_cell.lock().resolve_claim_requests.len(), 2, "a resolved claim must not be checked again");
}

#[tokio::test]
async fn claim_stays_pending_while_its_cell_returns_errors() {
    let fixture = start_with_active_account().await;
    fixture.propose(Command::ClaimBucket { bucket: "photos".into(), account: account_id(0) }).await;
    fixture.fake_cell.lock().forced_status = Some(StatusCode::NOT_FOUND);
    fixture.advance_clock(PENDING_CLAIM_TIMEOUT);
    run_claim_controller(&fixture).await;
    assert!(read::bucket(&fixture.cx.directory.local_view(), "photos").expect("readable").is_some());
}

#[tokio::test]
async fn pending_claim_of_a_deleted_bucket_is_released_with_its_tombstone() {
    let fixture = start_with_active_account().await;
    for bucket in ["deleted", "never-created"] {
        fixture.propose(Command::ClaimBucket { bucket: bucket.into(), account: account_id(0) }).await;
    }

    let deleted_bucket = DeletedResource::Bucket { name: "deleted".into(), claim: ClaimId(1) };
    fixture.fake_cell.lock().tombstones =
        vec![Tombstone { account: account_id(0), resource: deleted_bucket, epoch: Epoch(1) }];
    fixture.advance_clock(PENDING_CLAIM_TIMEOUT);
    run_claim_controller(&fixture).await;

    let view = fixture.cx.directory.local_view();
    let is_deleted =
        |bucket| read::tombstones::is_bucket_deleted(&view, account_id(0), bucket, Epoch(1)).expect("readable");
    assert_eq!([("deleted", ClaimId(1)), ("never-created", ClaimId(2))].map(is_deleted), [true, false]);
    assert!(pending_items(&fixture).is_empty());
}
