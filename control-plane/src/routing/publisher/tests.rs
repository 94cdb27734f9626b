//! Tests that replaying the routing changes gives the same table as building it from the records.

use super::{RoutingPublisher, build_table};
use crate::{
    directory::command::Command,
    machine::tests::{DirectoryFixture, account_id, cell_id, key_id},
    routing::read,
};
use bulkhead_model::{ClaimId, RoutingTable};
use proptest::{collection::vec, prelude::*};

fn arbitrary_command() -> impl Strategy<Value = Command> {
    let accounts = || (0..3u64).prop_map(account_id);
    let names = || prop_oneof![Just("photos".to_owned()), Just("films".to_owned())];
    let claims = || (0..6u64).prop_map(ClaimId);
    prop_oneof![
        (accounts(), 10..14u64).prop_map(|(account, n)| Command::CreateKey { account, key: key_id(n) }),
        (10..14u64).prop_map(|n| Command::ActivateKey { key: key_id(n) }),
        (accounts(), 0..14u64).prop_map(|(account, n)| Command::BeginDeleteKey { account, key: key_id(n) }),
        (0..14u64).prop_map(|n| Command::RemoveKeyRecord { key: key_id(n) }),
        accounts().prop_map(|account| Command::BeginDeleteAccount { account }),
        accounts().prop_map(|account| Command::RemoveAccountRecord { account }),
        accounts().prop_map(|account| Command::SoftDeleteAccount { account, undelete_window_seconds: 0 }),
        accounts().prop_map(|account| Command::UndeleteAccount { account }),
        accounts().prop_map(|account| Command::PurgeDeletedAccount { account }),
        Just(Command::WriteOffCell { cell: cell_id("c1"), progress_message: "n".into() }),
        accounts().prop_map(|account| Command::WriteOffAccounts { cell: cell_id("c1"), accounts: [account].into() }),
        names().prop_map(|name| Command::WriteOffBuckets { cell: cell_id("c1"), buckets: [name].into() }),
        (names(), accounts()).prop_map(|(bucket, account)| Command::ClaimBucket { bucket, account }),
        (names(), claims()).prop_map(|(bucket, claim)| Command::ReleaseBucket { bucket, claim }),
    ]
}

proptest! {
    #[test]
    fn replaying_all_changes_gives_same_table_as_records(commands in vec(arbitrary_command(), 0..60)) {
        let mut fixture = DirectoryFixture::with_cells(&["c1", "c2"], 100).with_account(0).with_account(1).with_account(2);
        for arbitrary_command in commands {
            // Rejected commands change nothing.
            let _ = fixture.apply(arbitrary_command);
        }
        let mut from_changes = RoutingTable::default();
        for change in read::routing_changes_after(&fixture.store, 0, usize::MAX).expect("readable").expect("all are kept") {
            from_changes.apply(change);
        }
        prop_assert_eq!(&from_changes, &build_table(&fixture.store).expect("readable"));
        let publisher = RoutingPublisher::new();
        publisher.refresh(&fixture.store).expect("readable");
        let published = publisher.table();
        prop_assert_eq!(published.as_ref(), &from_changes);
    }
}

#[test]
fn publisher_too_far_behind_rebuilds_from_records() {
    let mut fixture = DirectoryFixture::with_cells(&["c1"], 100).with_account(0);
    let publisher = RoutingPublisher::new();
    publisher.refresh(&fixture.store).expect("readable");
    for n in 1..=crate::limits::ROUTING_CHANGES_KEPT {
        fixture.apply_ok(Command::ClaimBucket { bucket: "photos".into(), account: account_id(0) });
        fixture.apply_ok(Command::ReleaseBucket { bucket: "photos".into(), claim: ClaimId(n) });
    }

    assert_eq!(read::routing_changes_after(&fixture.store, 1, 1).expect("readable"), None);
    publisher.refresh(&fixture.store).expect("readable");
    assert_eq!(*publisher.table(), build_table(&fixture.store).expect("readable"));
}
