//! Tests of writing off a cell.

use crate::{
    directory::{
        command::{Command, CommandResult, Rejection},
        keys, read,
    },
    machine::tests::{DirectoryFixture, account_id, cell_id, key_id},
};
use bulkhead_api::{CellState, OperationState};
use bulkhead_model::{ClaimId, Timestamp};

/// Returns a directory with two accounts in c1, one of them deleted, and one account in c2. Each account has a bucket.
fn fixture() -> DirectoryFixture {
    let mut fixture =
        DirectoryFixture::with_cells(&["c1"], 10).with_account(1).with_account(2).add_cells(&["c2"], 1_000);
    fixture.caller = Some("ci".into());
    fixture.time = Timestamp(1_000);
    fixture.create_account(3, &["c2"]).expect("the cell has capacity");
    fixture.apply_ok(Command::ActivateAccount { account: account_id(3), key: key_id(3) });
    for (name, n) in [("photos", 1), ("films", 2), ("books", 3)] {
        fixture.apply_ok(Command::ClaimBucket { bucket: name.into(), account: account_id(n) });
    }

    fixture.apply_ok(Command::SoftDeleteAccount { account: account_id(2), undelete_window_seconds: 60 });
    fixture
}

fn write_off() -> Command {
    Command::WriteOffCell { cell: cell_id("c1"), progress_message: "n".into() }
}

#[test]
fn write_off_releases_names_and_lists_their_owners() {
    let mut fixture = fixture();
    let Ok(CommandResult::OperationStarted { operation }) = fixture.apply(write_off()) else {
        panic!("the write-off did not start an operation")
    };
    let write_off_accounts =
        || Command::WriteOffAccounts { cell: cell_id("c1"), accounts: [1, 2, 3].map(account_id).into() };
    let names = ["photos", "films", "books"].map(str::to_owned);
    let write_off_buckets = || Command::WriteOffBuckets { cell: cell_id("c1"), buckets: names.clone().into() };
    fixture.apply_ok(write_off_buckets());
    assert_eq!(fixture.store.len(keys::BUCKETS), 3, "names are not released while their account exists");

    for _ in 0..2 {
        fixture.apply_ok(write_off());
        fixture.apply_ok(write_off_accounts());
        fixture.apply_ok(write_off_buckets());
    }

    let remaining =
        [keys::ACCOUNTS, keys::EMAILS, keys::ACCESS_KEYS, keys::BUCKETS].map(|family| fixture.store.len(family));
    assert_eq!(remaining, [1; 4], "only the rows of the account in c2 remain");
    assert_eq!((fixture.cell_record("c1").account_count, fixture.store.len(keys::DELETIONS)), (0, 0));

    let meta = read::meta(&fixture.store).expect("readable");
    assert_eq!((meta.account_count, meta.bucket_count), (1, 1));

    let page_limits = (10, 10);
    let written_off = crate::recovery::read::written_off_accounts(&fixture.store, &cell_id("c1"), None, page_limits)
        .expect("readable");
    let rows: Vec<_> =
        written_off.iter().map(|(id, record, names)| (*id, record.email.as_str(), names.clone())).collect();
    let expected = [(1, "A1@example.com", "photos"), (2, "A2@example.com", "films")];
    assert_eq!(rows, expected.map(|(n, email, name)| (account_id(n), email, vec![name.to_owned()])));

    let page_length = |after, page_limits| {
        crate::recovery::read::written_off_accounts(&fixture.store, &cell_id("c1"), after, page_limits)
            .expect("readable")
            .len()
    };

    assert_eq!(
        (page_length(None, (1, 10)), page_length(None, (10, 1)), page_length(Some(account_id(1)), page_limits)),
        (1, 1, 1)
    );
    assert_eq!(
        crate::recovery::read::written_off_accounts(&fixture.store, &cell_id("c2"), None, page_limits)
            .expect("readable"),
        []
    );

    let operation = read::operation(&fixture.store, operation).expect("readable").expect("kept");
    assert_eq!(operation.state, OperationState::Running, "machines and files have not been removed yet");
    assert_eq!(
        fixture.create_account(1, &["c2"]),
        Err(Rejection::AccountIdTaken(account_id(1))),
        "the id is not reused, because policies and ACLs refer to it"
    );
    fixture.apply_ok(Command::ClaimBucket { bucket: "photos".into(), account: account_id(3) });
}

#[test]
fn written_off_cell_cannot_be_reactivated_at_any_stage() {
    let mut fixture = fixture();
    let change_count = fixture.store.len(keys::ROUTING_CHANGES);
    fixture.apply_ok(write_off());
    assert_eq!(
        fixture.store.len(keys::ROUTING_CHANGES),
        change_count + 1,
        "the cell is removed from the routing table immediately"
    );

    for to in [CellState::Active, CellState::Draining, CellState::Retired, CellState::Lost] {
        let outcome = fixture.advance_cell_state("c1", to.clone());
        assert_eq!(outcome.is_ok(), to == CellState::Lost, "{to:?}: {outcome:?}");
    }

    let early_result = fixture.advance_cell_state("c1", CellState::Dismantling { release_name: false });
    assert!(matches!(early_result, Err(Rejection::CellHasAccounts { accounts: 2, .. })), "{early_result:?}");
    assert_eq!(fixture.create_account(4, &["c1"]), Err(Rejection::NoCellHasCapacity));
    fixture.apply_ok(Command::WriteOffAccounts { cell: cell_id("c1"), accounts: [1, 2].map(account_id).into() });
    fixture.advance_cell_state("c1", CellState::Dismantling { release_name: false }).expect("it has no accounts");
    fixture.advance_cell_state("c1", CellState::Retired).expect("the cell has been dismantled");

    let retry_result = fixture.apply(write_off());
    assert!(matches!(retry_result, Err(Rejection::WrongCellState { .. })), "{retry_result:?}");
}

#[test]
fn write_off_requires_lost_cell_and_frees_each_name_once() {
    let mut fixture = fixture();
    let write_off_accounts = Command::WriteOffAccounts { cell: cell_id("c2"), accounts: [account_id(3)].into() };
    assert!(matches!(fixture.apply(write_off_accounts), Err(Rejection::WrongCellState { .. })));
    fixture.apply_ok(write_off());
    fixture.apply_ok(Command::WriteOffAccounts { cell: cell_id("c1"), accounts: [1, 2].map(account_id).into() });
    fixture.apply_ok(Command::ReleaseBucket { bucket: "photos".into(), claim: ClaimId(1) });
    fixture.apply_ok(Command::WriteOffBuckets { cell: cell_id("c1"), buckets: ["photos".to_owned()].into() });
    assert_eq!(read::meta(&fixture.store).expect("readable").bucket_count, 2);
}
