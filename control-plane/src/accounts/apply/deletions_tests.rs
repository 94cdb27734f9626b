//! Tests of deleting and undeleting accounts with their data.

use crate::{
    directory::{
        command::{Command, CreateAccount, Done, Refusal},
        keys, read,
        record::Account,
    },
    machine::tests::{Fleet, account, cell, key, new_account},
};
use bulkhead_api::OperationState;
use bulkhead_model::{
    Timestamp,
    api::control_plane::{AccountState, Quota},
};

const WEEK_SECONDS: u64 = 7 * 24 * 60 * 60;

/// A cell with an account that has a bucket, a second key and a quota.
fn fleet() -> Fleet {
    let mut fleet = Fleet::with_cells(&["c1"], 10).with_account(1);
    fleet.who = Some("ci".into());
    fleet.time = Timestamp(1_000);
    let quota = Quota { bytes: Some(700), ..Quota::default() };
    fleet.ok(Command::SetQuota { account: account(1), quota });
    fleet.ok(Command::CreateKey { account: account(1), key: key(2) });
    fleet.ok(Command::ActivateKey { key: key(2) });
    fleet.ok(Command::SwitchKey { account: account(1), key: key(2), disabled: true });
    fleet.ok(Command::ClaimBucket { bucket: "photos".into(), account: account(1) });
    fleet
}

fn record(fleet: &Fleet) -> Account {
    read::account(&fleet.store, account(1)).expect("readable").expect("it is there")
}

fn delete() -> Command {
    Command::SoftDeleteAccount { account: account(1), keep_seconds: WEEK_SECONDS }
}

#[test]
fn a_deleted_account_keeps_what_it_has_and_is_restored_to_the_state_it_had() {
    for was in [AccountState::Active, AccountState::Suspended] {
        let mut fleet = fleet();
        fleet.ok(Command::MoveAccount { account: account(1), to: was });
        let before = record(&fleet);
        let published = fleet.store.len(keys::CHANGES);
        let home = read::cell(&fleet.store, &cell("c1")).expect("readable");
        let Ok(Done::Operation { operation }) = fleet.apply(delete()) else { panic!("it is not deleted") };
        let operation = read::operation(&fleet.store, operation).expect("readable").expect("kept");
        assert_eq!(operation.state, OperationState::Succeeded);
        assert!(operation.steps[0].what.contains("until 1970-01-08T00:00:01Z"), "{:?}", operation.steps);

        let same_email = CreateAccount { email: "a1@example.com".into(), key: key(3), ..new_account(2, &["c1"]) };
        let taken = fleet.apply(Command::CreateAccount(same_email)).expect_err("the address is taken").to_string();
        assert!(taken.contains("bulkhead account undelete"), "{taken}");
        let refused = fleet.apply(Command::ClaimBucket { bucket: "films".into(), account: account(1) });
        assert!(matches!(refused, Err(Refusal::AccountNotActive { .. })), "{refused:?}");
        for to in [AccountState::Active, AccountState::Suspended] {
            let refused = fleet.apply(Command::MoveAccount { account: account(1), to });
            assert!(matches!(refused, Err(Refusal::IllegalAccountMove { .. })), "{refused:?}");
        }
        assert_eq!(read::cell(&fleet.store, &cell("c1")).expect("readable"), home, "its capacity stays reserved");
        assert_eq!(fleet.store.len(keys::CHANGES), published, "routers go on to send its requests to its cell");

        fleet.time = Timestamp(5_000);
        fleet.ok(Command::UndeleteAccount { account: account(1) });
        let mut after = record(&fleet);
        assert_eq!((after.state, after.since), (was, Timestamp(5_000)));
        assert_eq!(after.settings_version, before.settings_version + 2, "the cell is told twice");
        after.since = before.since;
        after.operation = before.operation;
        after.settings_version = before.settings_version;
        assert_eq!(after, before);
        let again = fleet.apply(Command::UndeleteAccount { account: account(1) });
        assert_eq!(again, Err(Refusal::AccountNotDeleted { account: account(1), state: was }));
    }
}

#[test]
fn a_deleted_account_is_purged_when_its_time_is_over_and_not_if_it_was_restored() {
    let mut fleet = fleet();
    let purge = Command::PurgeDeletedAccount { account: account(1) };
    fleet.ok(delete());
    let until = crate::accounts::read::deletion(&fleet.store, account(1)).expect("readable").expect("deleted").until;
    fleet.time = Timestamp(until.0 - 1);
    fleet.ok(delete());
    fleet.ok(purge.clone());
    assert_eq!(record(&fleet).state, AccountState::Deleted);
    fleet.time = until;
    fleet.ok(Command::UndeleteAccount { account: account(1) });
    fleet.ok(purge.clone());
    assert_eq!(record(&fleet).state, AccountState::Active);
    fleet.ok(delete());
    fleet.ok(purge.clone());
    assert_eq!(record(&fleet).state, AccountState::Deleted, "it was deleted again, for another week");
    fleet.time = Timestamp(until.0 + WEEK_SECONDS * 1_000);
    fleet.ok(purge);
    assert_eq!(record(&fleet).state, AccountState::Purging);
    assert_eq!(crate::accounts::read::deletion(&fleet.store, account(1)).expect("readable"), None);
    assert!(fleet.apply(Command::UndeleteAccount { account: account(1) }).is_err());
}

#[test]
fn a_deleted_account_without_buckets_can_be_deleted_at_once() {
    let mut fleet = Fleet::with_cells(&["c1"], 10).with_account(1);
    fleet.ok(delete());
    fleet.ok(Command::BeginDeleteAccount { account: account(1) });
    fleet.ok(Command::ForgetAccount { account: account(1) });
    assert_eq!((fleet.store.len(keys::DELETIONS), fleet.store.len(keys::EMAILS)), (0, 0));
}
