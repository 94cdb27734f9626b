//! Golden bytes of the records and commands that directory format 2 added. The labels in the golden file never change,
//! so some are former names of types and variants.

use super::{GoldenLines, sample_account_id, sample_cell_id, sample_key_id, sample_limits, sample_node};
use crate::directory::{
    command::{CandidateCell, Command, CommandOutcome, CommandResult, PlaceAccount, Rejection},
    reason::Reason,
    record::{
        AccessKeyRecord, Account, AuditRecord, Cell, CertificateRecord, CertificateStatus, CertificateSummary,
        Counters, IdempotencyKey, IdempotentRequest, KeyState, OperationRecord, StoredResponse, TokenRecord,
    },
};
use bulkhead_api::{
    CellState, ClosedBy, OperationKind, OperationState, OperationStep, PlacementCandidate, PlacementDecision, Role,
};
use bulkhead_model::{
    Epoch, NodeId, Timestamp,
    api::control_plane::{AccountState, Quota, ResourceAmounts, ResourceKind},
};

pub(super) fn sample_amounts() -> ResourceAmounts {
    ResourceAmounts { accounts: 1, bytes: 300, objects: 3, requests: 4 }
}

pub(super) fn sample_quota() -> Quota {
    Quota { bytes: Some(300), objects: None, buckets: Some(2) }
}

fn certificate_summary() -> CertificateSummary {
    let blueprint_hash = "h".into();
    let build = "0.1.0".into();
    let digest = "d".into();
    CertificateSummary { blueprint_hash, build, digest, issued_at: Timestamp(300), expires_at: Timestamp(301) }
}

pub(super) fn sample_place_account() -> PlaceAccount {
    PlaceAccount {
        account: sample_account_id(),
        display_name: "n".into(),
        email: "n@e".into(),
        key: sample_key_id(),
        limits: sample_limits(),
        quota: sample_quota(),
        regions: vec!["eu".into()],
        anti_affinity_group: Some("g".into()),
        candidates: vec![CandidateCell { cell: sample_cell_id(), usage: sample_amounts() }],
        excluded_cells: vec![(sample_cell_id(), "w".into())],
    }
}

fn commands() -> Vec<(&'static str, Command)> {
    let account = sample_account_id();
    let key = sample_key_id();
    let cell = sample_cell_id();
    let name = || "n".to_owned();
    let response = Some(StoredResponse { status: 201, body: "b".into() });

    let request = Command::RequestCell {
        cell: cell.clone(),
        blueprint: "dev".into(),
        blueprint_hash: "h".into(),
        region: "eu".into(),
        capacity: sample_amounts(),
    };

    let advance = |to| Command::AdvanceCellState {
        cell: cell.clone(),
        expected_state_entered_at: Timestamp(300),
        to,
        progress_message: name(),
    };
    let certify =
        Command::CertifyCell { cell: cell.clone(), certificate_summary: certificate_summary(), document: "d".into() };
    let record_step = Command::RecordOperationProgress {
        operation: 7,
        step: Some(Reason::from(name())),
        state: OperationState::Failed { reason: name() },
    };

    vec![
        ("RequestCell", request),
        ("ResumeCell", Command::ResumeCell { cell: cell.clone() }),
        ("AdvanceCell.Certifying", advance(CellState::Certifying)),
        ("AdvanceCell.Requested", advance(CellState::Requested)),
        ("AdvanceCell.Draining", advance(CellState::Draining)),
        ("AdvanceCell.Retired", advance(CellState::Retired)),
        ("AdvanceCell.Dismantling", advance(CellState::Dismantling { release_name: true })),
        ("AdvanceCell.Operator", advance(CellState::Closed { by: ClosedBy::Operator })),
        ("AdvanceCell.SoftLimit", advance(CellState::Closed { by: ClosedBy::SoftLimit { reason: name() } })),
        ("AdvanceCell.Certificate", advance(CellState::Closed { by: ClosedBy::Certificate { reason: name() } })),
        ("CertifyCell", certify),
        (
            "WaiveCertificate",
            Command::WaiveCertificate { cell: cell.clone(), expected_state_entered_at: Timestamp(300) },
        ),
        ("DismantleCell", Command::DismantleCell { cell: cell.clone(), delete_record: true }),
        ("ForgetCell", Command::RemoveCellRecord { cell }),
        ("PlaceAccount", Command::PlaceAccount(sample_place_account())),
        ("SetQuota", Command::SetQuota { account, quota: sample_quota() }),
        ("MoveAccount.Suspended", Command::SetAccountState { account, to: AccountState::Suspended }),
        ("MoveAccount.Purging", Command::SetAccountState { account, to: AccountState::Purging }),
        ("SwitchKey", Command::SetKeyDisabled { account, key, disabled: true }),
        ("SettingsInForce", Command::ConfirmSettingsApplied { account, version: 3 }),
        ("BeginOperation", Command::BeginOperation { kind: OperationKind::ReplaceNode, target: name() }),
        ("NoteOperation", record_step),
        ("CreateToken", Command::CreateToken { name: name(), role: Role::Operator, digest: "d".into() }),
        ("RevokeToken", Command::RevokeToken { name: name() }),
        ("BeginIdempotent", Command::BeginIdempotentRequest { key: name(), request_digest: "r".into() }),
        ("FinishIdempotent", Command::FinishIdempotentRequest { key: name(), response }),
    ]
}

fn rejections() -> Vec<(&'static str, Rejection)> {
    let account = sample_account_id();
    let cell = sample_cell_id();
    let text = || "t".to_owned();
    vec![
        ("CellMoved", Rejection::CellStateChanged { cell: cell.clone(), state: text() }),
        ("CellHasAccounts", Rejection::CellHasAccounts { cell: cell.clone(), accounts: 2 }),
        ("CellCannot", Rejection::WrongCellState { cell: cell.clone(), state: text(), accepted_states: text() }),
        ("CellUnvouched", Rejection::CellNotCertified { cell, reason: text() }),
        ("NoCellFits", Rejection::NoCellFits { reason: text() }),
        ("NoSuchOperation", Rejection::NoSuchOperation(7)),
        ("TokenExists", Rejection::TokenExists(text())),
        ("NoSuchToken", Rejection::NoSuchToken(text())),
        ("TooManyTokens", Rejection::TooManyTokens { tokens: 2, max: 2 }),
        ("IdempotencyMismatch", Rejection::IdempotencyMismatch(text())),
        (
            "IllegalAccountMove",
            Rejection::InvalidAccountTransition { account, state: AccountState::Purging, to: AccountState::Active },
        ),
    ]
}

pub(super) fn suspended_account(created: Timestamp, entered_at: Timestamp) -> Account {
    let placement_candidate = PlacementCandidate {
        cell: sample_cell_id(),
        scarcest_dimension: ResourceKind::Bytes,
        free_permille: 500,
        rejection_reason: Some("w".into()),
    };

    let placement_decision = PlacementDecision {
        at: created,
        candidates: vec![placement_candidate],
        excluded: vec![(sample_cell_id(), "w".into())],
    };
    Account {
        display_name: "n".into(),
        email: "n@e".into(),
        cell: sample_cell_id(),
        epoch: Epoch(4),
        state: AccountState::Suspended,
        created_at: created,
        state_entered_at: entered_at,
        bucket_count: 2,
        keys: vec![sample_key_id()],
        limits: sample_limits(),
        limits_version: 3,
        confirmed_limits_version: 2,
        quota: sample_quota(),
        reserved: sample_amounts(),
        allowed_regions: vec!["eu".into()],
        anti_affinity_group: Some("g".into()),
        placement: Some(placement_decision),
        last_operation_id: Some(7),
        settings_version: 2,
        confirmed_settings_version: 1,
    }
}

pub(super) fn certifying_cell(certificate: CertificateStatus) -> Cell {
    Cell {
        blueprint: "dev".into(),
        blueprint_hash: "h".into(),
        accounts_max: 300,
        account_count: 2,
        state: CellState::Certifying,
        nodes: vec![sample_node()],
        last_node_id: NodeId(4),
        replacement: None,
        created: Timestamp(300),
        state_entered_at: Timestamp(301),
        region: "eu".into(),
        declared_capacity: sample_amounts(),
        reserved: sample_amounts(),
        certificate,
        last_operation_id: Some(7),
    }
}

fn add_records(lines: &mut GoldenLines) {
    let created = Timestamp(300);
    let entered_at = Timestamp(301);
    lines.add("Account", &suspended_account(created, entered_at));
    lines.add(
        "Key",
        &AccessKeyRecord { account: sample_account_id(), state: KeyState::Active, created_at: created, disabled: true },
    );
    for (name, certificate) in
        [("Cell.Waived", CertificateStatus::Waived), ("Cell.By", CertificateStatus::Certified(certificate_summary()))]
    {
        lines.add(name, &certifying_cell(certificate));
    }

    lines.add("Certificate", &CertificateRecord { document: "d".into() });
    let step = OperationStep { at: created, description: "w".into() };
    for (name, kind, state) in [
        ("Operation.StampCell", OperationKind::StampCell, OperationState::Running),
        ("Operation.DismantleCell", OperationKind::DismantleCell, OperationState::Succeeded),
        ("Operation.PurgeAccount", OperationKind::PurgeAccount, OperationState::Failed { reason: "w".into() }),
    ] {
        let target = "c1".into();
        let started_by = "ci".into();
        lines.add(
            name,
            &OperationRecord {
                kind,
                target,
                state,
                steps: vec![step.clone()],
                started_at: created,
                started_by,
                last_step_kind: None,
            },
        );
    }

    let caller = "ci".into();
    let action = "SetLimits".into();
    let target = "t".into();
    let before = None;
    let after = Some("{}".into());
    lines.add("Audit", &AuditRecord { at: created, caller, action, target, before, after });
    lines.add("Token", &TokenRecord { role: Role::ReadOnly, digest: "d".into(), created_at: created });

    let response = Some(StoredResponse { status: 201, body: "b".into() });
    lines.add("Idempotent", &IdempotentRequest { request_digest: "r".into(), started_at: created, response });
    lines.add("IdempotentNumber", &IdempotencyKey("k".into()));
    lines.add("Counters", &Counters { last_operation_id: 1, last_audit_entry_id: 2, idempotent_request_count: 3 });
}

#[test]
fn directory_format_2_encodings_match_release() {
    let mut lines = GoldenLines::default();
    add_records(&mut lines);
    for (name, command) in commands() {
        lines.add_command(name, command);
    }

    let response = Some(StoredResponse { status: 201, body: "b".into() });
    for (name, result) in [
        ("Operation", CommandResult::OperationStarted { operation: 7 }),
        ("First", CommandResult::NewRequest),
        ("Again", CommandResult::DuplicateRequest { response }),
    ] {
        lines.add(&format!("Outcome.{name}"), &CommandOutcome::Ok(result));
    }

    for (name, rejection) in rejections() {
        lines.add(&format!("Outcome.{name}"), &CommandOutcome::Err(rejection));
    }

    lines.assert_matches(include_str!("v2.txt"));
}
