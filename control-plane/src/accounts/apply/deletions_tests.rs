//! Tests of deleting and undeleting accounts with their data.

use crate::{
    directory::{
        command::{Command, CommandResult, CreateAccount, Rejection},
        keys, read,
        record::Account,
    },
    directory_time::command::TimeCommand,
    machine::tests::{DirectoryFixture, account_id, cell_id, key_id, new_account},
};
use bulkhead_api::OperationState;
use bulkhead_model::{
    Timestamp,
    api::control_plane::{AccountState, Quota},
};

const WEEK_SECONDS: u64 = 7 * 24 * 60 * 60;

/// Returns a directory with one cell and one account, which has a bucket, a second key and a quota.
fn fixture() -> DirectoryFixture {
    let mut fixture = DirectoryFixture::with_cells(&["c1"], 10).with_account(1);
    fixture.caller = Some("ci".into());
    fixture.time = Timestamp(1_000);

    let quota = Quota { bytes: Some(700), ..Quota::default() };
    fixture.apply_ok(Command::SetQuota { account: account_id(1), quota });
    fixture.apply_ok(Command::CreateKey { account: account_id(1), key: key_id(2) });
    fixture.apply_ok(Command::ActivateKey { key: key_id(2) });
    fixture.apply_ok(Command::SetKeyDisabled { account: account_id(1), key: key_id(2), disabled: true });
    fixture.apply_ok(Command::ClaimBucket { bucket: "photos".into(), account: account_id(1) });
    fixture
}

fn account_record(fixture: &DirectoryFixture) -> Account {
    read::account(&fixture.store, account_id(1)).expect("readable").expect("it is there")
}

fn soft_delete_command() -> Command {
    Command::SoftDeleteAccount { account: account_id(1), undelete_window_seconds: WEEK_SECONDS }
}

#[test]
fn deleted_account_keeps_records_and_undelete_restores_its_state() {
    for previous_state in [AccountState::Active, AccountState::Suspended] {
        let mut fixture = fixture();
        fixture.apply_ok(Command::SetAccountState { account: account_id(1), to: previous_state });
        let before = account_record(&fixture);
        let routing_change_count = fixture.store.len(keys::ROUTING_CHANGES);
        let cell_before = read::cell(&fixture.store, &cell_id("c1")).expect("readable");
        let Ok(CommandResult::OperationStarted { operation }) = fixture.apply(soft_delete_command()) else {
            panic!("the soft deletion did not return an operation")
        };
        let operation = read::operation(&fixture.store, operation).expect("readable").expect("kept");
        assert_eq!(operation.state, OperationState::Succeeded);
        assert!(operation.steps[0].description.contains("until 1970-01-08T00:00:01Z"), "{:?}", operation.steps);

        let same_email = CreateAccount { email: "a1@example.com".into(), key: key_id(3), ..new_account(2, &["c1"]) };
        let error =
            fixture.apply(Command::CreateAccount(same_email)).expect_err("the email address is taken").to_string();
        assert!(error.contains("bulkhead account undelete"), "{error}");

        let result = fixture.apply(Command::ClaimBucket { bucket: "films".into(), account: account_id(1) });
        assert!(matches!(result, Err(Rejection::AccountNotActive { .. })), "{result:?}");
        for to in [AccountState::Active, AccountState::Suspended] {
            let result = fixture.apply(Command::SetAccountState { account: account_id(1), to });
            assert!(matches!(result, Err(Rejection::InvalidAccountTransition { .. })), "{result:?}");
        }

        assert_eq!(
            read::cell(&fixture.store, &cell_id("c1")).expect("readable"),
            cell_before,
            "the deleted account's capacity must stay reserved"
        );

        assert_eq!(
            fixture.store.len(keys::ROUTING_CHANGES),
            routing_change_count,
            "routers must keep sending the account's requests to its cell"
        );

        fixture.time = Timestamp(5_000);
        fixture.apply_ok(Command::UndeleteAccount { account: account_id(1) });
        let mut after = account_record(&fixture);
        assert_eq!((after.state, after.state_entered_at), (previous_state, Timestamp(5_000)));
        assert_eq!(
            after.settings_version,
            before.settings_version + 2,
            "the deletion and the undeletion each increase the settings version"
        );

        after.state_entered_at = before.state_entered_at;
        after.last_operation_id = before.last_operation_id;
        after.settings_version = before.settings_version;
        assert_eq!(after, before);

        let second_undelete = fixture.apply(Command::UndeleteAccount { account: account_id(1) });
        assert_eq!(
            second_undelete,
            Err(Rejection::AccountNotDeleted { account: account_id(1), state: previous_state })
        );
    }
}

#[test]
fn deleted_account_is_purged_after_undelete_window_unless_undeleted() {
    let mut fixture = fixture();
    let purge = Command::PurgeDeletedAccount { account: account_id(1) };
    fixture.apply_ok(soft_delete_command());

    let undelete_deadline = crate::accounts::read::soft_deletion(&fixture.store, account_id(1))
        .expect("readable")
        .expect("the account has a soft deletion record")
        .undelete_deadline;
    fixture.time = Timestamp(undelete_deadline.0 - 1);
    fixture.apply_ok(soft_delete_command());
    fixture.apply_ok(purge.clone());
    assert_eq!(account_record(&fixture).state, AccountState::Deleted);
    fixture.time = undelete_deadline;
    fixture.apply_ok(Command::UndeleteAccount { account: account_id(1) });
    fixture.apply_ok(purge.clone());
    assert_eq!(account_record(&fixture).state, AccountState::Active);
    fixture.apply_ok(soft_delete_command());
    fixture.apply_ok(purge.clone());

    assert_eq!(
        account_record(&fixture).state,
        AccountState::Deleted,
        "a second deletion must start a new undelete window"
    );

    fixture.time = Timestamp(undelete_deadline.0 + WEEK_SECONDS * 1_000);
    fixture.apply_ok(purge);
    assert_eq!(account_record(&fixture).state, AccountState::Purging);
    assert_eq!(crate::accounts::read::soft_deletion(&fixture.store, account_id(1)).expect("readable"), None);
    assert!(fixture.apply(Command::UndeleteAccount { account: account_id(1) }).is_err());
}

#[test]
fn undelete_window_from_a_wrong_clock_restarts_when_the_clock_returns() {
    let week_ms = WEEK_SECONDS * 1_000;
    for (deleted_at, window_start) in [(2_000, 2_000), (50 * week_ms, 5_000)] {
        let mut fixture = fixture();
        fixture.time = Timestamp(deleted_at);
        fixture.apply_ok(soft_delete_command());

        for _ in 0..2 {
            fixture.time = Timestamp(50 * week_ms);
            fixture.apply_ok(TimeCommand::SetTimeBack { to: Timestamp(5_000) });
            let deletion = crate::accounts::read::soft_deletion(&fixture.store, account_id(1)).expect("readable");
            assert_eq!(deletion.map(|deletion| deletion.undelete_deadline), Some(Timestamp(window_start + week_ms)));
        }
    }
}

#[test]
fn soft_deleted_account_without_buckets_can_be_removed_immediately() {
    let mut fixture = DirectoryFixture::with_cells(&["c1"], 10).with_account(1);
    fixture.apply_ok(soft_delete_command());
    fixture.apply_ok(Command::BeginDeleteAccount { account: account_id(1) });
    fixture.apply_ok(Command::RemoveAccountRecord { account: account_id(1) });
    assert_eq!((fixture.store.len(keys::DELETIONS), fixture.store.len(keys::EMAILS)), (0, 0));
}
