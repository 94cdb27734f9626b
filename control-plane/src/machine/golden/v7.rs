//! Golden bytes of the formats that version 7 added.

use super::{
    GoldenLines, sample_account_id, sample_cell_id, sample_key_id, sample_limits, sample_node,
    v2::{certifying_cell, sample_place_account, sample_quota, stats, suspended_account},
};
use crate::{
    accounts::record::SoftDeletion,
    directory::{
        command::{
            Command, CommandOutcome, RecoveryStep, Rejection,
            recovery::{AdoptedAccount, AdoptedBucket, AdoptedCell, ImportedRow},
        },
        record::{
            Account, Cell, CertificateStatus,
            deleted_or_lost::WrittenOffAccount,
            fleet::{FleetRecord, Recovery},
        },
    },
};
use bulkhead_api::CellState;
use bulkhead_model::{
    ClaimId, Epoch, FleetId, NodeId, Timestamp,
    api::control_plane::{AccountState, ResourceAmounts},
};

const FLEET: FleetId = FleetId(0xAB);

fn steps() -> Vec<(&'static str, RecoveryStep)> {
    let adopted_cell = AdoptedCell {
        cell: sample_cell_id(),
        blueprint: "dev".into(),
        blueprint_hash: "h".into(),
        region: "eu".into(),
        capacity: ResourceAmounts { accounts: 1, bytes: 2, objects: 3, requests: 4 },
        nodes: vec![sample_node()],
        last_node_id: NodeId(9),
        created: Timestamp(300),
        is_certificate_waived: true,
    };

    let adopted_account = AdoptedAccount {
        account: sample_account_id(),
        display_name: "n".into(),
        email: "n@e".into(),
        epoch: Epoch(2),
        keys: vec![sample_key_id()],
        limits: sample_limits(),
        limits_version: 3,
        quota: sample_quota(),
        reserved: stats(),
        suspended: true,
        disabled_keys: vec![sample_key_id()],
        settings_version: 4,
    };

    let adopted_bucket = AdoptedBucket { bucket: "abc".into(), account: sample_account_id(), claim: ClaimId(7) };
    vec![
        ("Found", RecoveryStep::Found { fleet: FLEET }),
        ("Begin", RecoveryStep::Begin { fleet: FLEET, snapshot_hash: Some("d".into()) }),
        ("Import", RecoveryStep::Import { rows: vec![ImportedRow { family: 3, key: vec![1], value: vec![1, 2] }] }),
        ("FinishImport", RecoveryStep::FinishImport),
        ("Doubt", RecoveryStep::Doubt),
        ("AdoptCell", RecoveryStep::AdoptCell(adopted_cell)),
        ("AdoptAccounts", RecoveryStep::AdoptAccounts { cell: sample_cell_id(), accounts: vec![adopted_account] }),
        ("AdoptBuckets", RecoveryStep::AdoptBuckets { buckets: vec![adopted_bucket] }),
        ("DropBuckets", RecoveryStep::DropBuckets { buckets: vec![("abc".into(), ClaimId(7))] }),
        (
            "DropAccounts",
            RecoveryStep::DropAccounts { keys: vec![sample_key_id()], accounts: vec![sample_account_id()] },
        ),
        ("Trust", RecoveryStep::Trust { last_claim: ClaimId(7) }),
        ("SkipVersions", RecoveryStep::SkipVersions { to: 300 }),
    ]
}

fn reservations() -> Vec<(&'static str, Command)> {
    let account = sample_account_id();
    let reserved = stats();
    vec![
        (
            "PlaceAccountReserving",
            Command::PlaceAccountReserving {
                placement: sample_place_account(),
                default_quotas: vec![sample_quota()],
                reserved,
            },
        ),
        ("CapRequests", Command::CapRequests { account, limits: sample_limits() }),
        ("CapStorage", Command::CapStorage { account, quota: sample_quota() }),
        ("SetReservation", Command::SetReservation { account, reserved, other_accounts_usage: stats() }),
    ]
}

fn commands() -> Vec<(&'static str, Command)> {
    let account = sample_account_id();
    let cell = sample_cell_id();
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
fn version_7_encodings_match_release() {
    let mut lines = GoldenLines::default();
    for (name, recovery) in [
        ("Done", Recovery::Done),
        ("Importing", Recovery::Importing { snapshot_hash: "d".into() }),
        ("Comparing", Recovery::Comparing),
    ] {
        lines.add(&format!("Fleet.{name}"), &FleetRecord { id: FLEET, since: Timestamp(300), recovery });
    }

    let steps = steps().into_iter().map(|(name, step)| (format!("Recover.{name}"), Command::Recover(step)));
    let reservations = reservations().into_iter().map(|(name, command)| (name.to_owned(), command));
    for (name, command) in steps.chain(reservations) {
        lines.add_command(&name, command);
    }

    let cannot_reserve =
        Rejection::CannotReserve { account: sample_account_id(), cell: sample_cell_id(), reason: "w".into() };
    for (name, rejection) in [
        ("FleetKnown", Rejection::FleetIdAlreadySet(FLEET)),
        ("NotRecovering", Rejection::NotRecovering),
        ("CannotReserve", cannot_reserve),
    ] {
        lines.add(&format!("Outcome.{name}"), &CommandOutcome::Err(rejection));
    }

    let deleted_at = Timestamp(300);
    let kept_until = Timestamp(301);
    lines
        .add("Account.Deleted", &Account { state: AccountState::Deleted, ..suspended_account(deleted_at, kept_until) });
    lines.add("Cell.Lost", &Cell { state: CellState::Lost, ..certifying_cell(CertificateStatus::Waived) });
    lines.add("Deletion", &SoftDeletion { restorable_until: kept_until, previous_state: AccountState::Suspended });
    lines.add(
        "WrittenOff",
        &WrittenOffAccount {
            cell: sample_cell_id(),
            display_name: "n".into(),
            email: "n@e".into(),
            written_off_at: deleted_at,
        },
    );

    for (name, command) in commands() {
        lines.add_command(name, command);
    }

    let rejection = Rejection::AccountNotDeleted { account: sample_account_id(), state: AccountState::Active };
    lines.add("Outcome.AccountNotDeleted", &CommandOutcome::Err(rejection));
    lines.assert_version(7);
    lines.assert_matches(include_str!("v7.txt"));
}
