//! Golden bytes of the records and commands that directory format 7 added. The labels in the golden file never change,
//! so some are former names of types and variants.

use super::{
    GoldenLines, sample_account_id, sample_cell_id, sample_key_id, sample_limits, sample_node,
    v2::{certifying_cell, sample_amounts, sample_place_account, sample_quota, suspended_account},
};
use crate::{
    accounts::record::SoftDeletion,
    directory::{
        command::{
            Command, CommandOutcome, RecoveryStep, Rejection,
            recovery::{ImportedAccount, ImportedBucket, ImportedCell, ImportedRow},
        },
        record::{
            Account, Cell, CertificateStatus,
            disaster_recovery::WrittenOffAccount,
            fleet::{FleetRecord, RecoveryState},
        },
    },
};
use bulkhead_api::CellState;
use bulkhead_model::{
    ClaimId, Epoch, FleetId, NodeId, Timestamp,
    api::control_plane::{AccountState, ResourceAmounts},
};

const FLEET: FleetId = FleetId(0xAB);

fn recovery_steps() -> Vec<(&'static str, RecoveryStep)> {
    let imported_cell = ImportedCell {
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

    let imported_account = ImportedAccount {
        account: sample_account_id(),
        display_name: "n".into(),
        email: "n@e".into(),
        epoch: Epoch(2),
        keys: vec![sample_key_id()],
        limits: sample_limits(),
        limits_version: 3,
        quota: sample_quota(),
        reserved: sample_amounts(),
        suspended: true,
        disabled_keys: vec![sample_key_id()],
        settings_version: 4,
    };

    let imported_bucket = ImportedBucket { bucket: "abc".into(), account: sample_account_id(), claim: ClaimId(7) };
    vec![
        ("Found", RecoveryStep::InitialiseFleet { fleet: FLEET }),
        ("Begin", RecoveryStep::StartRecovery { fleet: FLEET, snapshot_hash: Some("d".into()) }),
        (
            "Import",
            RecoveryStep::ImportSnapshotRows { rows: vec![ImportedRow { family: 3, key: vec![1], value: vec![1, 2] }] },
        ),
        ("FinishImport", RecoveryStep::FinishImport),
        ("Doubt", RecoveryStep::MarkOutOfDate),
        ("AdoptCell", RecoveryStep::ImportCell(imported_cell)),
        ("AdoptAccounts", RecoveryStep::ImportAccounts { cell: sample_cell_id(), accounts: vec![imported_account] }),
        ("AdoptBuckets", RecoveryStep::ImportBuckets { buckets: vec![imported_bucket] }),
        ("DropBuckets", RecoveryStep::DropBuckets { buckets: vec![("abc".into(), ClaimId(7))] }),
        (
            "DropAccounts",
            RecoveryStep::DropKeysAndAccounts { keys: vec![sample_key_id()], accounts: vec![sample_account_id()] },
        ),
        ("Trust", RecoveryStep::FinishComparison { last_claim: ClaimId(7) }),
        ("SkipVersions", RecoveryStep::AdvanceRoutingVersion { to: 300 }),
    ]
}

fn reservation_commands() -> Vec<(&'static str, Command)> {
    let account = sample_account_id();
    let reserved = sample_amounts();
    vec![
        (
            "PlaceAccountReserving",
            Command::PlaceAccountWithReservation {
                placement: sample_place_account(),
                default_quotas: vec![sample_quota()],
                reserved,
            },
        ),
        ("CapRequests", Command::SetLimitsWithoutReserving { account, limits: sample_limits() }),
        ("CapStorage", Command::SetQuotaWithoutReserving { account, quota: sample_quota() }),
        ("SetReservation", Command::SetReservation { account, reserved, other_accounts_usage: sample_amounts() }),
    ]
}

fn commands() -> Vec<(&'static str, Command)> {
    let account = sample_account_id();
    let cell = sample_cell_id();
    let bucket = "abc".to_owned();
    vec![
        ("SoftDeleteAccount", Command::SoftDeleteAccount { account, undelete_window_seconds: 300 }),
        ("RestoreAccount", Command::UndeleteAccount { account }),
        ("PurgeDeletedAccount", Command::PurgeDeletedAccount { account }),
        ("WriteOffCell", Command::WriteOffCell { cell: cell.clone(), progress_message: "n".into() }),
        ("WriteOffAccounts", Command::WriteOffAccounts { cell: cell.clone(), accounts: [account].into() }),
        ("WriteOffBuckets", Command::WriteOffBuckets { cell, buckets: [bucket].into() }),
    ]
}

#[test]
fn directory_format_7_encodings_match_release() {
    let mut lines = GoldenLines::default();
    for (name, recovery) in [
        ("Done", RecoveryState::NotRecovering),
        ("Importing", RecoveryState::Importing { snapshot_hash: "d".into() }),
        ("Comparing", RecoveryState::Comparing),
    ] {
        lines.add(&format!("Fleet.{name}"), &FleetRecord { id: FLEET, id_assigned_at: Timestamp(300), recovery });
    }

    let steps = recovery_steps().into_iter().map(|(name, step)| (format!("Recover.{name}"), Command::Recover(step)));
    let reservations = reservation_commands().into_iter().map(|(name, command)| (name.to_owned(), command));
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
    let undelete_deadline = Timestamp(301);
    lines.add(
        "Account.Deleted",
        &Account { state: AccountState::Deleted, ..suspended_account(deleted_at, undelete_deadline) },
    );
    lines.add("Cell.Lost", &Cell { state: CellState::Lost, ..certifying_cell(CertificateStatus::Waived) });
    lines.add("Deletion", &SoftDeletion { undelete_deadline, previous_state: AccountState::Suspended });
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
    lines.assert_matches(include_str!("v7.txt"));
}
