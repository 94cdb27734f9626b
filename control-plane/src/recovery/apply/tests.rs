//! Tests of the commands that rebuild the directory from snapshots and cells.

use crate::{
    directory::{
        command::{
            Command, Proposal, RecoveryStep, Rejection,
            recovery::{ImportedAccount, ImportedBucket, ImportedCell, ImportedRow, to_imported_account},
        },
        format, keys, read,
        record::fleet::RecoveryState,
    },
    machine::{
        DirectoryMachine,
        tests::{DirectoryFixture, account_id, cell_id, key_id},
    },
    recovery::rules::compare::tests::stored_account,
    routing,
};
use bulkhead_api::{CellNode, CellState};
use bulkhead_model::{
    AccountId, ClaimId, FleetId, NodeId, Timestamp,
    api::control_plane::{AccountState, Quota, ResourceAmounts},
};
use bulkhead_raft_store::StateMachine as _;

const FLEET: FleetId = FleetId(7);

pub fn imported_account(n: u64) -> ImportedAccount {
    to_imported_account(&stored_account(n), vec![key_id(n)])
}

fn bucket(name: &str, n: u64, claim: u64) -> ImportedBucket {
    ImportedBucket { bucket: name.into(), account: account_id(n), claim: ClaimId(claim) }
}

fn owner_and_committed(fixture: &DirectoryFixture, name: &str) -> Option<(AccountId, bool)> {
    read::bucket(&fixture.store, name).expect("readable").map(|bucket| (bucket.account, bucket.committed))
}

#[test]
fn fleet_id_never_changes() {
    let mut fixture = DirectoryFixture::default();
    fixture.apply_ok(Command::Recover(RecoveryStep::InitialiseFleet { fleet: FLEET }));
    fixture.apply_ok(Command::Recover(RecoveryStep::InitialiseFleet { fleet: FleetId(8) }));
    assert_eq!(read::fleet(&fixture.store).expect("readable").map(|fleet| fleet.id), Some(FLEET));
    let result =
        fixture.apply(Command::Recover(RecoveryStep::StartRecovery { fleet: FleetId(8), snapshot_hash: None }));
    assert_eq!(result, Err(Rejection::FleetIdAlreadySet(FLEET)), "a recovery can start only in an empty directory");
}

#[test]
fn import_from_cell_never_reassigns_names() {
    let mut fixture = DirectoryFixture::with_cells(&["c1", "c2"], 10).with_account(1);
    fixture.apply_ok(Command::ClaimBucket { bucket: "mine".into(), account: account_id(1) });
    let same_email = ImportedAccount { email: "a1@example.com".into(), ..imported_account(3) };
    let suspended = ImportedAccount { suspended: true, settings_version: 2, ..imported_account(4) };
    let accounts = vec![imported_account(2), same_email, suspended];
    for _ in 0..2 {
        fixture.apply_ok(Command::Recover(RecoveryStep::ImportAccounts {
            cell: cell_id("c2"),
            accounts: accounts.clone(),
        }));
    }

    let stored = |n| read::account(&fixture.store, account_id(n)).expect("readable");
    assert_eq!(stored(2).map(|stored| (stored.cell, stored.state)), Some((cell_id("c2"), AccountState::Active)));
    assert!(stored(3).is_none(), "its email address belongs to account 1");
    assert_eq!(stored(4).map(|stored| stored.state), Some(AccountState::Suspended));
    assert_eq!(
        read::access_key(&fixture.store, &key_id(2)).expect("readable").map(|key| key.account),
        Some(account_id(2))
    );

    let buckets =
        vec![bucket("theirs", 2, 40), bucket("mine", 2, 41), bucket("nobody's", 9, 42), bucket("more", 2, 43)];
    for _ in 0..2 {
        fixture.apply_ok(Command::Recover(RecoveryStep::ImportBuckets { buckets: buckets.clone() }));
    }

    assert_eq!(owner_and_committed(&fixture, "theirs"), Some((account_id(2), true)));
    assert_eq!(owner_and_committed(&fixture, "mine"), Some((account_id(1), false)), "the name has an owner");
    assert_eq!(owner_and_committed(&fixture, "nobody's"), None);

    let meta = read::meta(&fixture.store).expect("readable");
    assert_eq!((meta.account_count, meta.bucket_count, meta.last_claim), (3, 3, ClaimId(43)));
    let bucket_count = read::account(&fixture.store, account_id(2)).expect("readable").expect("adopted").bucket_count;
    let accounts_in_cell = fixture.cell_record("c2").account_count;
    assert_eq!((bucket_count, accounts_in_cell), (2, 2), "a repeated import is counted once");
}

#[test]
fn newer_limits_and_settings_of_a_cell_win_over_older_ones() {
    let mut fixture = DirectoryFixture::with_cells(&["c1"], 10).with_account(1);
    let quota = Quota { bytes: Some(5), ..Quota::default() };
    let newer =
        ImportedAccount { quota, settings_version: 3, suspended: true, keys: vec![key_id(8)], ..imported_account(1) };
    fixture.apply_ok(Command::Recover(RecoveryStep::ImportAccounts { cell: cell_id("c1"), accounts: vec![newer] }));

    let older = ImportedAccount { settings_version: 2, ..imported_account(1) };
    fixture.apply_ok(Command::Recover(RecoveryStep::ImportAccounts { cell: cell_id("c1"), accounts: vec![older] }));
    let stored = read::account(&fixture.store, account_id(1)).expect("readable").expect("known");
    assert_eq!((stored.state, stored.quota, stored.settings_version), (AccountState::Suspended, quota, 3));
    assert_eq!(stored.keys, [key_id(1), key_id(8)]);
}

#[test]
fn reservations_are_imported_from_the_cell() {
    let mut fixture = DirectoryFixture::with_cells(&["c1"], 10);
    let reserved = |bytes| ResourceAmounts { bytes, requests: 5, ..ResourceAmounts::default() };
    for (settings_version, bytes, expected) in [(1, 100, 100), (1, 100, 100), (2, 30, 30), (1, 100, 30)] {
        let imported = ImportedAccount { reserved: reserved(bytes), settings_version, ..imported_account(1) };
        fixture
            .apply_ok(Command::Recover(RecoveryStep::ImportAccounts { cell: cell_id("c1"), accounts: vec![imported] }));
        let account_reserved =
            read::account(&fixture.store, account_id(1)).expect("readable").map(|stored| stored.reserved);
        let cell_reserved = read::cell(&fixture.store, &cell_id("c1")).expect("readable").map(|stored| stored.reserved);
        assert_eq!((account_reserved, cell_reserved), (Some(reserved(expected)), Some(reserved(expected))));
    }
}

#[test]
fn account_possibly_undeleted_since_snapshot_is_not_purged() {
    for (suspended, state) in [(true, AccountState::Suspended), (false, AccountState::Active)] {
        let mut fixture = DirectoryFixture::with_cells(&["c1"], 10).with_account(1);
        fixture.apply_ok(Command::SoftDeleteAccount { account: account_id(1), undelete_window_seconds: 0 });
        let import_command = |suspended, settings_version| {
            let accounts = vec![ImportedAccount { suspended, settings_version, ..imported_account(1) }];
            Command::Recover(RecoveryStep::ImportAccounts { cell: cell_id("c1"), accounts })
        };

        let account_state = |fixture: &DirectoryFixture| {
            read::account(&fixture.store, account_id(1)).expect("readable").map(|stored| stored.state)
        };
        fixture.apply_ok(import_command(true, 1));
        assert_eq!(account_state(&fixture), Some(AccountState::Deleted), "the cell's settings version is not newer");
        fixture.apply_ok(import_command(suspended, 3));
        fixture.apply_ok(Command::PurgeDeletedAccount { account: account_id(1) });
        assert_eq!((account_state(&fixture), fixture.store.len(keys::DELETIONS)), (Some(state), 0));
    }
}

#[test]
fn stale_records_are_dropped_only_during_recovery() {
    let mut fixture = DirectoryFixture::with_cells(&["c1"], 10).with_account(1).with_account(2);
    fixture.apply_ok(Command::Recover(RecoveryStep::ImportBuckets {
        buckets: vec![bucket("a", 1, 5), bucket("b", 1, 6)],
    }));
    let drop_buckets = || {
        Command::Recover(RecoveryStep::DropBuckets {
            buckets: vec![("a".into(), ClaimId(5)), ("b".into(), ClaimId(5))],
        })
    };
    let drop_accounts =
        || Command::Recover(RecoveryStep::DropKeysAndAccounts { keys: vec![key_id(1)], accounts: vec![account_id(2)] });
    for command in [drop_buckets(), drop_accounts()] {
        assert_eq!(fixture.apply(command), Err(Rejection::NotRecovering));
    }

    fixture.apply_ok(Command::Recover(RecoveryStep::InitialiseFleet { fleet: FLEET }));
    fixture.apply_ok(Command::Recover(RecoveryStep::MarkOutOfDate));
    fixture.apply_ok(drop_buckets());
    fixture.apply_ok(drop_accounts());
    assert_eq!(
        (owner_and_committed(&fixture, "a"), owner_and_committed(&fixture, "b")),
        (None, Some((account_id(1), true))),
        "b was claimed again"
    );

    let stored = read::account(&fixture.store, account_id(1)).expect("readable").expect("known");
    assert_eq!((stored.keys.len(), stored.bucket_count), (0, 1));
    assert!(read::account(&fixture.store, account_id(2)).expect("readable").is_none());
    assert!(read::account_id_by_email(&fixture.store, "a2@example.com").expect("readable").is_none());
    assert_eq!(read::cell(&fixture.store, &cell_id("c1")).expect("readable").map(|cell| cell.account_count), Some(1));
    fixture.apply_ok(Command::Recover(RecoveryStep::FinishComparison { last_claim: ClaimId(70) }));
    fixture.apply_ok(Command::Recover(RecoveryStep::AdvanceRoutingVersion { to: 900 }));

    let meta = read::meta(&fixture.store).expect("readable");
    assert_eq!((meta.routing_version, meta.last_claim), (900, ClaimId(70)));
    assert_eq!(
        read::fleet(&fixture.store).expect("readable").map(|fleet| fleet.recovery),
        Some(RecoveryState::NotRecovering)
    );
    assert!(
        routing::read::routing_changes_after(&fixture.store, 899, 10).expect("readable").is_none(),
        "the gap in versions forces a router to fetch the whole table"
    );
}

#[test]
fn snapshot_import_into_empty_directory_preserves_counts() {
    let mut original_directory = DirectoryFixture::with_cells(&["c1"], 10).with_account(1);
    original_directory.apply_ok(Command::ClaimBucket { bucket: "a".into(), account: account_id(1) });
    let mut rows = Vec::new();
    for family in keys::FAMILIES.iter().filter(|family| **family != keys::ROUTING_CHANGES) {
        let mut cursor = bulkhead_raft_store::StateReader::cursor(&original_directory.store, *family);
        cursor.seek(&[]).expect("readable");
        while let Some((key, value)) = cursor.entry() {
            rows.push(ImportedRow { family: family.index, key: key.into(), value: value.into() });
            cursor.advance().expect("readable");
        }
    }

    let mut recovered_directory = DirectoryFixture::default();
    let import = |rows: &[ImportedRow]| Command::Recover(RecoveryStep::ImportSnapshotRows { rows: rows.to_vec() });
    assert_eq!(recovered_directory.apply(import(&rows)), Err(Rejection::NotRecovering));
    recovered_directory
        .apply_ok(Command::Recover(RecoveryStep::StartRecovery { fleet: FLEET, snapshot_hash: Some("digest".into()) }));
    for _ in 0..2 {
        rows.chunks(3).for_each(|rows| recovered_directory.apply_ok(import(rows)));
    }

    let early_result =
        recovered_directory.apply(Command::Recover(RecoveryStep::FinishComparison { last_claim: ClaimId(0) }));
    assert_eq!(early_result, Err(Rejection::NotRecovering), "the snapshot import may be incomplete");
    recovered_directory.apply_ok(Command::Recover(RecoveryStep::FinishImport));
    assert_eq!(recovered_directory.apply(import(&rows)), Err(Rejection::NotRecovering));

    let read_state = |fixture: &DirectoryFixture| {
        let account = read::account(&fixture.store, account_id(1)).expect("readable").expect("known");
        (format::encode(&account), read::meta(&fixture.store).expect("readable"), owner_and_committed(fixture, "a"))
    };
    assert_eq!(read_state(&recovered_directory), read_state(&original_directory));
}

#[test]
fn cell_stamped_after_snapshot_serves_its_accounts_again() {
    let mut fixture = DirectoryFixture::default();
    let address = |port| ([127, 0, 0, 1], port).into();
    let node = CellNode {
        node: NodeId(1),
        az: "az-a".parse().expect("a valid name"),
        s3: address(1),
        admin: address(2),
        peer: address(3),
    };

    let capacity = ResourceAmounts { accounts: 10, bytes: 100, objects: 100, requests: 0 };
    let region = "us-east-1".to_owned();
    let blueprint = "dev".to_owned();
    let blueprint_hash = "h".to_owned();
    fixture.apply_ok(Command::RequestCell {
        cell: cell_id("c1"),
        blueprint: blueprint.clone(),
        blueprint_hash: blueprint_hash.clone(),
        region: region.clone(),
        capacity,
    });

    let imported_cell = |name: &str, is_certificate_waived| ImportedCell {
        cell: cell_id(name),
        blueprint: blueprint.clone(),
        blueprint_hash: blueprint_hash.clone(),
        region: region.clone(),
        capacity,
        nodes: vec![node.clone()],
        last_node_id: NodeId(1_001),
        created: Timestamp(5),
        is_certificate_waived,
    };

    for (name, is_certificate_waived) in [("c1", true), ("c2", false)] {
        fixture.apply_ok(Command::Recover(RecoveryStep::ImportCell(imported_cell(name, is_certificate_waived))));
    }

    let stored = |name| read::cell(&fixture.store, &cell_id(name)).expect("readable").expect("known");
    assert_eq!((stored("c1").state, stored("c1").nodes), (CellState::Active, vec![node.clone()]));
    assert!(
        matches!(stored("c2").state, CellState::Closed { .. }),
        "a cell without a certificate accepts no new accounts"
    );
    assert_eq!(
        (stored("c2").last_node_id, read::meta(&fixture.store).expect("readable").cell_count),
        (NodeId(1_001), 2)
    );
}

#[test]
fn temporary_cell_is_imported_closed_and_removable_from_format_13_on() {
    let id = cell_id("drill-1");
    let import_in_format = |version| {
        let mut fixture = DirectoryFixture::default();
        let command = Command::Recover(RecoveryStep::ImportCell(ImportedCell {
            cell: id.clone(),
            blueprint: "temporary-0123456789ab".into(),
            blueprint_hash: "h1".into(),
            region: "eu".into(),
            capacity: ResourceAmounts::default(),
            nodes: Vec::new(),
            last_node_id: NodeId(1_001),
            created: Timestamp(5),
            is_certificate_waived: true,
        }));

        let envelope = Proposal::from(command).encode(fixture.time, None, None);
        let output = DirectoryMachine.apply_at_version(version, &fixture.store, &envelope).expect("readable");
        fixture.store.write(output.mutations);
        fixture
    };

    assert_eq!(import_in_format(format::V12).cell_record("drill-1").state, CellState::Active);

    let mut fixture = import_in_format(format::V13);
    assert!(matches!(fixture.cell_record("drill-1").state, CellState::Closed { .. }));
    fixture.apply_ok(Command::DismantleCell { cell: id, delete_record: true });
}
