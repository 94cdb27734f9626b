//! Tests of the commands that rebuild the directory from snapshots and cells.

use crate::{
    directory::{
        command::{
            Command, RecoveryStep, Refusal,
            recovery::{AdoptedAccount, AdoptedBucket, AdoptedCell, ImportedRow},
        },
        format, keys, read,
        record::fleet::Recovery,
    },
    machine::tests::{Fleet, account, cell, key},
    routing,
};
use bulkhead_api::{CellNode, CellState};
use bulkhead_model::{
    AccountId, ClaimId, Epoch, FleetId, NodeId, Timestamp,
    api::control_plane::{AccountState, Figures, Quota},
};

const FLEET: FleetId = FleetId(7);

fn step(step: RecoveryStep) -> Command {
    Command::Recover(step)
}

pub fn adopted(n: u64) -> AdoptedAccount {
    AdoptedAccount {
        account: account(n),
        display_name: format!("Account {n}"),
        email: format!("A{n}@example.com"),
        epoch: Epoch(1),
        keys: vec![key(n)],
        limits: Default::default(),
        limits_version: 0,
        quota: Quota::default(),
        reserved: Figures::default(),
        suspended: false,
        disabled_keys: Vec::new(),
        settings_version: 0,
    }
}

fn bucket(name: &str, n: u64, claim: u64) -> AdoptedBucket {
    AdoptedBucket { bucket: name.into(), account: account(n), claim: ClaimId(claim) }
}

fn owner(fleet: &Fleet, name: &str) -> Option<(AccountId, bool)> {
    read::bucket(&fleet.store, name).expect("readable").map(|bucket| (bucket.account, bucket.committed))
}

#[test]
fn a_fleet_has_one_identity_for_ever() {
    let mut fleet = Fleet::default();
    fleet.ok(step(RecoveryStep::Found { fleet: FLEET }));
    fleet.ok(step(RecoveryStep::Found { fleet: FleetId(8) }));
    assert_eq!(read::fleet(&fleet.store).expect("readable").map(|fleet| fleet.id), Some(FLEET));
    let begun = fleet.apply(step(RecoveryStep::Begin { fleet: FleetId(8), copy: None }));
    assert_eq!(begun, Err(Refusal::FleetKnown(FLEET)), "only an empty directory is filled");
}

#[test]
fn what_a_cell_holds_is_taken_over_and_nothing_is_taken_from_others() {
    let mut fleet = Fleet::with_cells(&["c1", "c2"], 10).with_account(1);
    fleet.ok(Command::ClaimBucket { bucket: "mine".into(), account: account(1) });
    let stranger = AdoptedAccount { email: "a1@example.com".into(), ..adopted(3) };
    let suspended = AdoptedAccount { suspended: true, settings_version: 2, ..adopted(4) };
    let accounts = vec![adopted(2), stranger, suspended];
    for _ in 0..2 {
        fleet.ok(step(RecoveryStep::AdoptAccounts { cell: cell("c2"), accounts: accounts.clone() }));
    }
    let known = |n| read::account(&fleet.store, account(n)).expect("readable");
    assert_eq!(known(2).map(|known| (known.cell, known.state)), Some((cell("c2"), AccountState::Active)));
    assert!(known(3).is_none(), "its address belongs to account 1");
    assert_eq!(known(4).map(|known| known.state), Some(AccountState::Suspended));
    assert_eq!(read::key(&fleet.store, &key(2)).expect("readable").map(|key| key.account), Some(account(2)));
    let buckets =
        vec![bucket("theirs", 2, 40), bucket("mine", 2, 41), bucket("nobody's", 9, 42), bucket("more", 2, 43)];
    for _ in 0..2 {
        fleet.ok(step(RecoveryStep::AdoptBuckets { buckets: buckets.clone() }));
    }
    assert_eq!(owner(&fleet, "theirs"), Some((account(2), true)));
    assert_eq!(owner(&fleet, "mine"), Some((account(1), false)), "the name has an owner");
    assert_eq!(owner(&fleet, "nobody's"), None);
    let meta = read::meta(&fleet.store).expect("readable");
    assert_eq!((meta.accounts, meta.buckets, meta.last_claim), (3, 3, ClaimId(43)));
    let held = read::account(&fleet.store, account(2)).expect("readable").expect("adopted").buckets;
    let home = fleet.cell("c2").accounts;
    assert_eq!((held, home), (2, 2), "taking over twice counts once");
}

#[test]
fn newer_limits_and_settings_of_a_cell_win_over_older_ones() {
    let mut fleet = Fleet::with_cells(&["c1"], 10).with_account(1);
    let quota = Quota { bytes: Some(5), ..Quota::default() };
    let newer = AdoptedAccount { quota, settings_version: 3, suspended: true, keys: vec![key(8)], ..adopted(1) };
    fleet.ok(step(RecoveryStep::AdoptAccounts { cell: cell("c1"), accounts: vec![newer] }));
    let older = AdoptedAccount { settings_version: 2, ..adopted(1) };
    fleet.ok(step(RecoveryStep::AdoptAccounts { cell: cell("c1"), accounts: vec![older] }));
    let known = read::account(&fleet.store, account(1)).expect("readable").expect("known");
    assert_eq!((known.state, known.quota, known.settings_version), (AccountState::Suspended, quota, 3));
    assert_eq!(known.keys, [key(1), key(8)]);
}

#[test]
fn what_a_cell_keeps_for_its_accounts_is_kept_by_a_new_directory() {
    let mut fleet = Fleet::with_cells(&["c1"], 10);
    let reserved = |bytes| Figures { bytes, requests: 5, ..Figures::default() };
    for (settings_version, bytes, expected) in [(1, 100, 100), (1, 100, 100), (2, 30, 30), (1, 100, 30)] {
        let ada = AdoptedAccount { reserved: reserved(bytes), settings_version, ..adopted(1) };
        fleet.ok(step(RecoveryStep::AdoptAccounts { cell: cell("c1"), accounts: vec![ada] }));
        let of_account = read::account(&fleet.store, account(1)).expect("readable").map(|known| known.reserved);
        let of_cell = read::cell(&fleet.store, &cell("c1")).expect("readable").map(|known| known.reserved);
        assert_eq!((of_account, of_cell), (Some(reserved(expected)), Some(reserved(expected))));
    }
}

#[test]
fn a_deleted_account_that_may_have_been_restored_since_the_copy_is_not_purged() {
    for (suspended, state) in [(true, AccountState::Suspended), (false, AccountState::Active)] {
        let mut fleet = Fleet::with_cells(&["c1"], 10).with_account(1);
        fleet.ok(Command::SoftDeleteAccount { account: account(1), keep_seconds: 0 });
        let adopt = |suspended, settings_version| {
            let accounts = vec![AdoptedAccount { suspended, settings_version, ..adopted(1) }];
            step(RecoveryStep::AdoptAccounts { cell: cell("c1"), accounts })
        };
        let known = |fleet: &Fleet| read::account(&fleet.store, account(1)).expect("readable").map(|known| known.state);
        fleet.ok(adopt(true, 1));
        assert_eq!(known(&fleet), Some(AccountState::Deleted), "the cell knows nothing newer");
        fleet.ok(adopt(suspended, 3));
        fleet.ok(Command::PurgeDeletedAccount { account: account(1) });
        assert_eq!((known(&fleet), fleet.store.len(keys::DELETIONS)), (Some(state), 0));
    }
}

#[test]
fn records_of_what_is_gone_are_dropped_only_during_a_recovery() {
    let mut fleet = Fleet::with_cells(&["c1"], 10).with_account(1).with_account(2);
    fleet.ok(step(RecoveryStep::AdoptBuckets { buckets: vec![bucket("a", 1, 5), bucket("b", 1, 6)] }));
    let drop_buckets =
        || step(RecoveryStep::DropBuckets { buckets: vec![("a".into(), ClaimId(5)), ("b".into(), ClaimId(5))] });
    let drop_accounts = || step(RecoveryStep::DropAccounts { keys: vec![key(1)], accounts: vec![account(2)] });
    for refused in [drop_buckets(), drop_accounts()] {
        assert_eq!(fleet.apply(refused), Err(Refusal::NotRecovering));
    }
    fleet.ok(step(RecoveryStep::Found { fleet: FLEET }));
    fleet.ok(step(RecoveryStep::Doubt));
    fleet.ok(drop_buckets());
    fleet.ok(drop_accounts());
    assert_eq!((owner(&fleet, "a"), owner(&fleet, "b")), (None, Some((account(1), true))), "b was claimed again");
    let known = read::account(&fleet.store, account(1)).expect("readable").expect("known");
    assert_eq!((known.keys.len(), known.buckets), (0, 1));
    assert!(read::account(&fleet.store, account(2)).expect("readable").is_none());
    assert!(read::email(&fleet.store, "a2@example.com").expect("readable").is_none());
    assert_eq!(read::cell(&fleet.store, &cell("c1")).expect("readable").map(|cell| cell.accounts), Some(1));
    fleet.ok(step(RecoveryStep::Trust { last_claim: ClaimId(70) }));
    fleet.ok(step(RecoveryStep::SkipVersions { to: 900 }));
    let meta = read::meta(&fleet.store).expect("readable");
    assert_eq!((meta.routing_version, meta.last_claim), (900, ClaimId(70)));
    assert_eq!(read::fleet(&fleet.store).expect("readable").map(|fleet| fleet.recovery), Some(Recovery::Done));
    assert!(
        routing::read::changes(&fleet.store, 899, 10).expect("readable").is_none(),
        "a router fetches the whole table"
    );
}

#[test]
fn a_copy_is_imported_into_an_empty_directory_and_counts_as_it_did() {
    let mut old = Fleet::with_cells(&["c1"], 10).with_account(1);
    old.ok(Command::ClaimBucket { bucket: "a".into(), account: account(1) });
    let mut rows = Vec::new();
    for family in keys::FAMILIES.iter().filter(|family| **family != keys::CHANGES) {
        let mut cursor = bulkhead_replica::Reader::cursor(&old.store, *family);
        cursor.seek(&[]).expect("readable");
        while let Some((key, value)) = cursor.entry() {
            rows.push(ImportedRow { family: family.index, key: key.into(), value: value.into() });
            cursor.advance().expect("readable");
        }
    }
    let mut new = Fleet::default();
    let import = |rows: &[ImportedRow]| step(RecoveryStep::Import { rows: rows.to_vec() });
    assert_eq!(new.apply(import(&rows)), Err(Refusal::NotRecovering));
    new.ok(step(RecoveryStep::Begin { fleet: FLEET, copy: Some("digest".into()) }));
    for _ in 0..2 {
        rows.chunks(3).for_each(|rows| new.ok(import(rows)));
    }
    let too_early = new.apply(step(RecoveryStep::Trust { last_claim: ClaimId(0) }));
    assert_eq!(too_early, Err(Refusal::NotRecovering), "the copy may not be whole yet");
    new.ok(step(RecoveryStep::FinishImport));
    assert_eq!(new.apply(import(&rows)), Err(Refusal::NotRecovering));
    let read = |fleet: &Fleet| {
        let account = read::account(&fleet.store, account(1)).expect("readable").expect("known");
        (format::encode(&account), read::meta(&fleet.store).expect("readable"), owner(fleet, "a"))
    };
    assert_eq!(read(&new), read(&old));
}

#[test]
fn a_cell_that_was_finished_after_the_copy_serves_its_accounts_again() {
    let mut fleet = Fleet::default();
    let at = |port| ([127, 0, 0, 1], port).into();
    let node = CellNode { node: NodeId(1), az: "az-a".parse().expect("a label"), s3: at(1), admin: at(2), peer: at(3) };
    let capacity = Figures { accounts: 10, bytes: 100, objects: 100, requests: 0 };
    let region = "us-east-1".to_owned();
    let blueprint = "dev".to_owned();
    let blueprint_hash = "h".to_owned();
    fleet.ok(Command::RequestCell {
        cell: cell("c1"),
        blueprint: blueprint.clone(),
        blueprint_hash: blueprint_hash.clone(),
        region: region.clone(),
        capacity,
    });
    let adopted = |name: &str, waived| AdoptedCell {
        cell: cell(name),
        blueprint: blueprint.clone(),
        blueprint_hash: blueprint_hash.clone(),
        region: region.clone(),
        capacity,
        nodes: vec![node.clone()],
        last_node: NodeId(1_001),
        created: Timestamp(5),
        waived,
    };
    for (name, waived) in [("c1", true), ("c2", false)] {
        fleet.ok(step(RecoveryStep::AdoptCell(adopted(name, waived))));
    }
    let known = |name| read::cell(&fleet.store, &cell(name)).expect("readable").expect("known");
    assert_eq!((known("c1").state, known("c1").nodes), (CellState::Active, vec![node.clone()]));
    assert!(matches!(known("c2").state, CellState::Closed { .. }), "without a certificate it takes no new accounts");
    assert_eq!((known("c2").last_node, read::meta(&fleet.store).expect("readable").cells), (NodeId(1_001), 2));
}
