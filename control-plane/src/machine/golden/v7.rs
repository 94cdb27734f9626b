//! Golden bytes of the formats that version 7 added.

use super::{
    Lines, account, cell, key, limits, node,
    v2::{certifying, figures, place, quota, suspended},
};
use crate::{
    accounts::record::Deletion,
    directory::{
        command::{
            Command, Outcome, RecoveryStep, Refusal,
            recovery::{AdoptedAccount, AdoptedBucket, AdoptedCell, ImportedRow},
        },
        record::{
            Account, Cell, Vouched,
            fleet::{Fleet, Recovery},
            gone::WrittenOff,
        },
    },
};
use bulkhead_api::CellState;
use bulkhead_model::{
    ClaimId, Epoch, FleetId, NodeId, Timestamp,
    api::control_plane::{AccountState, Figures},
};

const FLEET: FleetId = FleetId(0xAB);

fn steps() -> Vec<(&'static str, RecoveryStep)> {
    let adopted_cell = AdoptedCell {
        cell: cell(),
        blueprint: "dev".into(),
        blueprint_hash: "h".into(),
        region: "eu".into(),
        capacity: Figures { accounts: 1, bytes: 2, objects: 3, requests: 4 },
        nodes: vec![node()],
        last_node: NodeId(9),
        created: Timestamp(300),
        waived: true,
    };
    let adopted_account = AdoptedAccount {
        account: account(),
        display_name: "n".into(),
        email: "n@e".into(),
        epoch: Epoch(2),
        keys: vec![key()],
        limits: limits(),
        limits_version: 3,
        quota: quota(),
        reserved: figures(),
        suspended: true,
        disabled_keys: vec![key()],
        settings_version: 4,
    };
    let adopted_bucket = AdoptedBucket { bucket: "abc".into(), account: account(), claim: ClaimId(7) };
    vec![
        ("Found", RecoveryStep::Found { fleet: FLEET }),
        ("Begin", RecoveryStep::Begin { fleet: FLEET, copy: Some("d".into()) }),
        ("Import", RecoveryStep::Import { rows: vec![ImportedRow { family: 3, key: vec![1], value: vec![1, 2] }] }),
        ("FinishImport", RecoveryStep::FinishImport),
        ("Doubt", RecoveryStep::Doubt),
        ("AdoptCell", RecoveryStep::AdoptCell(adopted_cell)),
        ("AdoptAccounts", RecoveryStep::AdoptAccounts { cell: cell(), accounts: vec![adopted_account] }),
        ("AdoptBuckets", RecoveryStep::AdoptBuckets { buckets: vec![adopted_bucket] }),
        ("DropBuckets", RecoveryStep::DropBuckets { buckets: vec![("abc".into(), ClaimId(7))] }),
        ("DropAccounts", RecoveryStep::DropAccounts { keys: vec![key()], accounts: vec![account()] }),
        ("Trust", RecoveryStep::Trust { last_claim: ClaimId(7) }),
        ("SkipVersions", RecoveryStep::SkipVersions { to: 300 }),
    ]
}

fn reservations() -> Vec<(&'static str, Command)> {
    let account = account();
    let reserved = figures();
    vec![
        ("PlaceAccountReserving", Command::PlaceAccountReserving { place: place(), defaults: vec![quota()], reserved }),
        ("CapRequests", Command::CapRequests { account, limits: limits() }),
        ("CapStorage", Command::CapStorage { account, quota: quota() }),
        ("SetReservation", Command::SetReservation { account, reserved, others: figures() }),
    ]
}

fn commands() -> Vec<(&'static str, Command)> {
    let account = account();
    let cell = cell();
    let bucket = "abc".to_owned();
    vec![
        ("SoftDeleteAccount", Command::SoftDeleteAccount { account, keep_seconds: 300 }),
        ("RestoreAccount", Command::UndeleteAccount { account }),
        ("PurgeDeletedAccount", Command::PurgeDeletedAccount { account }),
        ("WriteOffCell", Command::WriteOffCell { cell: cell.clone(), note: "n".into() }),
        ("WriteOffAccounts", Command::WriteOffAccounts { cell: cell.clone(), accounts: [account].into() }),
        ("WriteOffBuckets", Command::WriteOffBuckets { cell, buckets: [bucket].into() }),
    ]
}

#[test]
fn everything_that_version_7_brought_has_the_bytes_it_was_released_with() {
    let mut lines = Lines::default();
    for (name, recovery) in [
        ("Done", Recovery::Done),
        ("Importing", Recovery::Importing { copy: "d".into() }),
        ("Comparing", Recovery::Comparing),
    ] {
        lines.add(&format!("Fleet.{name}"), &Fleet { id: FLEET, since: Timestamp(300), recovery });
    }
    let steps = steps().into_iter().map(|(name, step)| (format!("Recover.{name}"), Command::Recover(step)));
    let reservations = reservations().into_iter().map(|(name, command)| (name.to_owned(), command));
    for (name, command) in steps.chain(reservations) {
        lines.command(&name, command);
    }
    let cannot = Refusal::CannotReserve { account: account(), cell: cell(), why: "w".into() };
    for (name, refusal) in [
        ("FleetKnown", Refusal::FleetKnown(FLEET)),
        ("NotRecovering", Refusal::NotRecovering),
        ("CannotReserve", cannot),
    ] {
        lines.add(&format!("Outcome.{name}"), &Outcome::Err(refusal));
    }
    let at = Timestamp(300);
    let until = Timestamp(301);
    lines.add("Account.Deleted", &Account { state: AccountState::Deleted, ..suspended(at, until) });
    lines.add("Cell.Lost", &Cell { state: CellState::Lost, ..certifying(Vouched::Waived) });
    lines.add("Deletion", &Deletion { until, was: AccountState::Suspended });
    lines.add("WrittenOff", &WrittenOff { cell: cell(), display_name: "n".into(), email: "n@e".into(), at });
    for (name, command) in commands() {
        lines.command(name, command);
    }
    let refusal = Refusal::AccountNotDeleted { account: account(), state: AccountState::Active };
    lines.add("Outcome.AccountNotDeleted", &Outcome::Err(refusal));
    lines.assert_version(7);
    lines.assert_pinned(include_str!("v7.txt"));
}
