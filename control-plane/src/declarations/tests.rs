//! Tests of when the directory knows what a declaration has applied.

use super::{command::DeclarationCommand, read, record::DeclarationId};
use crate::{
    directory::command::Command,
    machine::tests::{DirectoryFixture, account_id},
};

fn id(account: Option<u64>) -> DeclarationId {
    DeclarationId { account: account.map(account_id), name: "file".into() }
}

fn update(account: u64, has_more: bool) -> DeclarationCommand {
    let updates = [("item".to_owned(), Some("1".to_owned()))].into();
    DeclarationCommand::UpdateDeclaredItems { id: id(Some(account)), updates, has_more }
}

#[test]
fn records_begin_and_end_with_their_account() {
    let mut fixture = DirectoryFixture::with_cells(&["c1"], 10).with_account(1).with_account(2);
    let record = |fixture: &DirectoryFixture, account| read::items(&fixture.store, &id(account)).expect("readable");
    assert!(record(&fixture, None).is_complete && record(&fixture, Some(2)).is_complete);

    fixture.apply_ok(update(2, false));
    assert_eq!(record(&fixture, Some(2)).items.len(), 1);

    fixture.apply_ok(Command::BeginDeleteAccount { account: account_id(2) });
    fixture.apply_ok(Command::RemoveAccountRecord { account: account_id(2) });
    assert_eq!(record(&fixture, Some(2)), Default::default());
    assert!(fixture.apply(update(2, false)).is_err());
}
