//! Tests of writing off a cell.

use crate::{
    directory::{
        command::{Command, Done, Refusal},
        keys, read,
    },
    machine::tests::{Fleet, account, cell, key},
};
use bulkhead_api::{CellState, OperationState};
use bulkhead_model::{ClaimId, Timestamp};

/// Two accounts in c1, one of them deleted, and one in c2. Each has a bucket.
fn fleet() -> Fleet {
    let mut fleet = Fleet::with_cells(&["c1"], 10).with_account(1).with_account(2).and_cells(&["c2"], 1_000);
    fleet.who = Some("ci".into());
    fleet.time = Timestamp(1_000);
    fleet.create(3, &["c2"]).expect("there is room");
    fleet.ok(Command::ActivateAccount { account: account(3), key: key(3) });
    for (name, n) in [("photos", 1), ("films", 2), ("books", 3)] {
        fleet.ok(Command::ClaimBucket { bucket: name.into(), account: account(n) });
    }
    fleet.ok(Command::SoftDeleteAccount { account: account(2), keep_seconds: 60 });
    fleet
}

fn write_off() -> Command {
    Command::WriteOffCell { cell: cell("c1"), note: "n".into() }
}

#[test]
fn what_the_accounts_of_a_lost_cell_held_is_free_again_and_their_owners_can_be_told() {
    let mut fleet = fleet();
    let Ok(Done::Operation { operation }) = fleet.apply(write_off()) else { panic!("it is not written off") };
    let all = || Command::WriteOffAccounts { cell: cell("c1"), accounts: [1, 2, 3].map(account).into() };
    let names = ["photos", "films", "books"].map(str::to_owned);
    let names = || Command::WriteOffBuckets { cell: cell("c1"), buckets: names.clone().into() };
    fleet.ok(names());
    assert_eq!(fleet.store.len(keys::BUCKETS), 3, "as long as an account is there, it could claim more names");
    for _ in 0..2 {
        fleet.ok(write_off());
        fleet.ok(all());
        fleet.ok(names());
    }
    let left = [keys::ACCOUNTS, keys::EMAILS, keys::KEYS, keys::BUCKETS].map(|family| fleet.store.len(family));
    assert_eq!(left, [1; 4], "only what the account in c2 has");
    assert_eq!((fleet.cell("c1").accounts, fleet.store.len(keys::DELETIONS)), (0, 0));
    let meta = read::meta(&fleet.store).expect("readable");
    assert_eq!((meta.accounts, meta.buckets), (1, 1));

    let most = (10, 10);
    let listed = crate::recovery::read::written_off_with(&fleet.store, &cell("c1"), None, most).expect("readable");
    let shown: Vec<_> = listed.iter().map(|(id, record, names)| (*id, record.email.as_str(), names.clone())).collect();
    let expected = [(1, "A1@example.com", "photos"), (2, "A2@example.com", "films")];
    assert_eq!(shown, expected.map(|(n, email, name)| (account(n), email, vec![name.to_owned()])));
    let page = |after, most| {
        crate::recovery::read::written_off_with(&fleet.store, &cell("c1"), after, most).expect("readable").len()
    };
    assert_eq!((page(None, (1, 10)), page(None, (10, 1)), page(Some(account(1)), most)), (1, 1, 1));
    assert_eq!(crate::recovery::read::written_off_with(&fleet.store, &cell("c2"), None, most).expect("readable"), []);

    let operation = read::operation(&fleet.store, operation).expect("readable").expect("kept");
    assert_eq!(operation.state, OperationState::Running, "machines and files are left");
    assert_eq!(fleet.create(1, &["c2"]), Err(Refusal::AccountIdTaken(account(1))), "ids are in policies and lists");
    fleet.ok(Command::ClaimBucket { bucket: "photos".into(), account: account(3) });
}

#[test]
fn a_written_off_cell_never_serves_again_however_far_its_write_off_has_come() {
    let mut fleet = fleet();
    let published = fleet.store.len(keys::CHANGES);
    fleet.ok(write_off());
    assert_eq!(fleet.store.len(keys::CHANGES), published + 1, "routers forget it at once");
    for to in [CellState::Active, CellState::Draining, CellState::Retired, CellState::Lost] {
        let outcome = fleet.advance_cell("c1", to.clone());
        assert_eq!(outcome.is_ok(), to == CellState::Lost, "{to:?}: {outcome:?}");
    }
    let early = fleet.advance_cell("c1", CellState::Dismantling { forget: false });
    assert!(matches!(early, Err(Refusal::CellHasAccounts { accounts: 2, .. })), "{early:?}");
    assert_eq!(fleet.create(4, &["c1"]), Err(Refusal::NoRoom));
    fleet.ok(Command::WriteOffAccounts { cell: cell("c1"), accounts: [1, 2].map(account).into() });
    fleet.advance_cell("c1", CellState::Dismantling { forget: false }).expect("it has no accounts");
    fleet.advance_cell("c1", CellState::Retired).expect("nothing of it is left");
    let again = fleet.apply(write_off());
    assert!(matches!(again, Err(Refusal::CellCannot { .. })), "{again:?}");
}

#[test]
fn only_a_lost_cell_loses_its_accounts_and_a_late_release_of_a_name_frees_it_once() {
    let mut fleet = fleet();
    let accounts = Command::WriteOffAccounts { cell: cell("c2"), accounts: [account(3)].into() };
    assert!(matches!(fleet.apply(accounts), Err(Refusal::CellCannot { .. })));
    fleet.ok(write_off());
    fleet.ok(Command::WriteOffAccounts { cell: cell("c1"), accounts: [1, 2].map(account).into() });
    fleet.ok(Command::ReleaseBucket { bucket: "photos".into(), claim: ClaimId(1) });
    fleet.ok(Command::WriteOffBuckets { cell: cell("c1"), buckets: ["photos".to_owned()].into() });
    assert_eq!(read::meta(&fleet.store).expect("readable").buckets, 2);
}
