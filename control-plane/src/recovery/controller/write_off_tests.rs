//! Tests that a write-off completes even if the leader changes at any step.

use super::write_off;
use crate::{
    cells::controller::tests::run_fresh_controller_once,
    directory::{command::Command, keys, read},
    limits::{WRITE_OFF_ACCOUNTS_PER_COMMAND, WRITE_OFF_SCAN_BATCH},
    machine::tests::{c1, new_account},
    recovery::rules::compare::{CellContents, tests::stored_account},
    testing::ControlPlaneFixture,
};
use bulkhead_api::{CellState, OperationState};
use bulkhead_model::{AccountId, api::cell::StoredAccount};
use bulkhead_raft_store::StateReader as _;
use futures::{StreamExt as _, stream};

fn account(n: usize) -> AccountId {
    AccountId::new(AccountId::FIRST + n as u64).expect("in range")
}

/// Proposes the commands concurrently, so that they share disk syncs.
async fn propose_all(fixture: &ControlPlaneFixture, commands: impl Iterator<Item = Command>) {
    stream::iter(commands).for_each_concurrent(64, |command| fixture.propose(command)).await;
}

fn create_account(n: usize, cell: &str) -> Command {
    Command::CreateAccount(new_account(n as u64, &[cell]))
}

/// Creates more accounts and bucket names than a single command can write off.
async fn populated_fixture() -> ControlPlaneFixture {
    let fixture = ControlPlaneFixture::start().await;
    fixture.add_cell("c2", "us-east-1", 10_000).await;
    let activate = |n: usize| {
        let key = format!("BK{n:018}").parse().expect("20 characters");
        Command::ActivateAccount { account: account(n), key }
    };

    propose_all(&fixture, (0..=WRITE_OFF_ACCOUNTS_PER_COMMAND).map(|n| create_account(n, "c1"))).await;
    fixture.propose(create_account(1_000, "c2")).await;
    propose_all(&fixture, [0, 1, 1_000].into_iter().map(activate)).await;

    let claim = |n: usize| Command::ClaimBucket { bucket: format!("b{n:05}"), account: account([0, 1, 1_000][n % 3]) };
    propose_all(&fixture, (0..2 * WRITE_OFF_SCAN_BATCH).map(claim)).await;
    fixture
}

fn row_count(fixture: &ControlPlaneFixture, family: bulkhead_raft_store::StateColumnFamily) -> usize {
    let view = fixture.cx.directory.local_view();
    let mut cursor = view.cursor(family);
    let mut count = 0;
    cursor.seek(&[]).expect("readable");
    while cursor.entry().is_some() {
        count += 1;
        cursor.advance().expect("readable");
    }
    count
}

#[tokio::test]
async fn interrupted_write_off_finishes_and_affects_no_other_cell() {
    let fixture = populated_fixture().await;
    let c2_buckets = (0..2 * WRITE_OFF_SCAN_BATCH).filter(|n| n % 3 == 2).count();
    fixture.propose(Command::WriteOffCell { cell: c1(), progress_message: "n".into() }).await;

    // An earlier leader crashed after proposing these commands.
    fixture.propose(Command::WriteOffAccounts { cell: c1(), accounts: [account(0), account(7)].into() }).await;
    fixture.propose(Command::WriteOffBuckets { cell: c1(), buckets: ["b00000".to_owned()].into() }).await;
    write_off::run_pass(&fixture.cx.directory).await.expect("readable");
    assert_eq!([keys::ACCOUNTS, keys::EMAILS, keys::ACCESS_KEYS].map(|family| row_count(&fixture, family)), [1; 3]);
    assert_eq!(row_count(&fixture, keys::BUCKETS), c2_buckets);
    assert_eq!(
        row_count(&fixture, keys::WRITTEN_OFF),
        WRITE_OFF_ACCOUNTS_PER_COMMAND + 1 + 2 * WRITE_OFF_SCAN_BATCH - c2_buckets
    );

    let record = fixture.cell_record("c1");
    assert_eq!((record.state, record.account_count), (CellState::Dismantling { release_name: false }, 0));
    let view = fixture.cx.directory.local_view();
    let operation = read::operation(&view, record.last_operation_id.expect("it is watched")).expect("readable");
    assert_eq!(operation.expect("kept").state, OperationState::Running, "machines and files are left");
    write_off::run_pass(&fixture.cx.directory).await.expect("nothing is left to do");
}

#[tokio::test]
async fn reappeared_cell_is_retired_only_after_its_writes_are_saved_or_discarded() {
    let fixture = ControlPlaneFixture::start().await;
    fixture.propose(create_account(1, "c1")).await;
    fixture.propose(Command::WriteOffCell { cell: c1(), progress_message: "n".into() }).await;
    write_off::run_pass(&fixture.cx.directory).await.expect("readable");

    let account_in_cell = StoredAccount { keys: Vec::new(), ..stored_account(1) };
    fixture.fake_cell.lock().inventory = Some(CellContents { accounts: vec![account_in_cell], buckets: Vec::new() });
    run_fresh_controller_once(&fixture, &fixture.cx.provisioner).await;
    assert_eq!(fixture.cell_record("c1").state, CellState::Dismantling { release_name: false });

    assert_eq!(fixture.call_api(http::Method::DELETE, "/v1/cells/c1/unsent", None).await.0, 204);
    run_fresh_controller_once(&fixture, &fixture.cx.provisioner).await;
    assert_eq!(fixture.cell_record("c1").state, CellState::Retired);
}
