//! Tests of the lifecycle of a cell: which cells accept accounts, and which may be removed.

use crate::{
    directory::{
        command::{CandidateCell, Command, CommandOutcome, CommandResult, PlaceAccount, Rejection},
        keys, read,
    },
    machine::tests::{DirectoryFixture, account_id, c1, key_id, node},
};
use bulkhead_api::{CellState, ClosedBy, OperationState};
use bulkhead_model::{
    AccountLimits, Timestamp,
    api::control_plane::{Quota, ResourceAmounts},
};

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

fn request_cell_command() -> Command {
    let capacity = ResourceAmounts { accounts: 10, bytes: 1_000, objects: 100, requests: 0 };
    let blueprint = "dev".into();
    let blueprint_hash = "h1".into();
    let region = "eu".into();
    Command::RequestCell { cell: c1(), blueprint, blueprint_hash, region, capacity }
}

fn certify(fixture: &mut DirectoryFixture, blueprint_hash: &str, expires: Timestamp) -> CommandOutcome {
    fixture.certify(c1(), blueprint_hash, "1", expires)
}

fn place_account(fixture: &mut DirectoryFixture, n: u64) -> CommandOutcome {
    fixture.apply(Command::PlaceAccount(PlaceAccount {
        account: account_id(n),
        display_name: "n".into(),
        email: format!("a{n}@example.com"),
        key: key_id(n),
        limits: AccountLimits::default(),
        quota: Quota::default(),
        regions: Vec::new(),
        anti_affinity_group: None,
        candidates: vec![CandidateCell { cell: c1(), usage: ResourceAmounts::default() }],
        excluded_cells: Vec::new(),
    }))
}

fn rejection_message(outcome: CommandOutcome) -> String {
    outcome.expect_err("the command is rejected").to_string()
}

/// Returns a directory with one cell that waits for its certificate.
fn fixture_with_certifying_cell() -> DirectoryFixture {
    let mut fixture = DirectoryFixture { time: Timestamp(DAY_MS), ..DirectoryFixture::default() };
    fixture.apply_ok(request_cell_command());
    fixture.apply_ok(Command::SetCellNodes { cell: c1(), nodes: vec![node()] });
    for to in [CellState::Provisioning, CellState::Forming, CellState::Certifying] {
        fixture.advance_cell_state("c1", to).expect("the transition is valid");
    }
    fixture
}

#[test]
fn cell_accepts_accounts_only_with_a_valid_certificate() {
    let mut fixture = fixture_with_certifying_cell();
    assert!(rejection_message(place_account(&mut fixture, 1)).contains("c1: it is certifying"));
    assert!(matches!(
        fixture.advance_cell_state("c1", CellState::Active),
        Err(Rejection::InvalidCellTransition { .. })
    ));
    assert!(rejection_message(certify(&mut fixture, "h2", Timestamp(2 * DAY_MS))).contains("for blueprint h2"));
    assert!(rejection_message(certify(&mut fixture, "h1", Timestamp(DAY_MS))).contains("expired"));
    assert_eq!(
        fixture.cell_record("c1").state,
        CellState::Certifying,
        "a rejected certificate does not change the state"
    );

    let routing_change_count = fixture.store.len(keys::ROUTING_CHANGES);
    certify(&mut fixture, "h1", Timestamp(2 * DAY_MS)).expect("the certificate is valid");
    assert_eq!(fixture.store.len(keys::ROUTING_CHANGES), routing_change_count + 1, "the cell is published to routers");

    let operation = fixture.cell_record("c1").last_operation_id.expect("the cell has an operation");
    let operation = read::operation(&fixture.store, operation).expect("readable").expect("kept");
    assert_eq!(operation.state, OperationState::Succeeded);
    assert!(matches!(place_account(&mut fixture, 1), Ok(CommandResult::AccountPlaced { .. })));
    fixture.time = Timestamp(2 * DAY_MS);
    assert!(rejection_message(place_account(&mut fixture, 2)).contains("its certificate expired"));
}

#[test]
fn active_cell_without_certificate_accepts_no_new_accounts() {
    let mut fixture = DirectoryFixture::with_cells(&["c1"], 10).with_account(1);
    assert!(rejection_message(place_account(&mut fixture, 2)).contains("c1: it has no certificate"));
    certify(&mut fixture, "h1", Timestamp(DAY_MS)).expect("the certificate is valid");
    assert!(place_account(&mut fixture, 2).is_ok());
}

#[test]
fn command_based_on_stale_cell_state_is_rejected() {
    let mut fixture = fixture_with_certifying_cell();
    let stale_state_entered_at = fixture.cell_record("c1").state_entered_at;
    fixture.time = Timestamp(DAY_MS + 5);
    fixture.advance_cell_state("c1", CellState::Failed { reason: "w".into() }).expect("the transition is valid");

    let stale_command = Command::AdvanceCellState {
        cell: c1(),
        expected_state_entered_at: stale_state_entered_at,
        to: CellState::Provisioning,
        progress_message: "n".into(),
    };
    assert!(matches!(fixture.apply(stale_command), Err(Rejection::CellStateChanged { .. })));

    let outcome =
        fixture.apply(Command::WaiveCertificate { cell: c1(), expected_state_entered_at: stale_state_entered_at });
    assert!(matches!(outcome, Err(Rejection::CellStateChanged { .. })));
}

#[test]
fn closed_cell_keeps_accounts_and_reopens_only_with_valid_certificate() {
    let mut fixture = fixture_with_certifying_cell();
    certify(&mut fixture, "h1", Timestamp(2 * DAY_MS)).expect("the certificate is valid");
    place_account(&mut fixture, 1).expect("the cell has capacity");

    let routing_change_count = fixture.store.len(keys::ROUTING_CHANGES);
    let by = ClosedBy::Certificate { reason: "another build".into() };
    fixture.advance_cell_state("c1", CellState::Closed { by }).expect("the transition is valid");
    assert!(rejection_message(place_account(&mut fixture, 2)).contains("c1: another build"));
    assert_eq!(
        fixture.store.len(keys::ROUTING_CHANGES),
        routing_change_count,
        "closing a cell publishes no routing change"
    );
    fixture.time = Timestamp(3 * DAY_MS);
    assert!(matches!(fixture.advance_cell_state("c1", CellState::Active), Err(Rejection::CellNotCertified { .. })));
    certify(&mut fixture, "h1", Timestamp(4 * DAY_MS)).expect("the certificate is valid");
    assert_eq!(fixture.cell_record("c1").state, CellState::Active, "a new certificate reopens the cell");
}

#[test]
fn cell_is_removed_only_when_it_has_no_accounts() {
    let mut fixture = fixture_with_certifying_cell();
    certify(&mut fixture, "h1", Timestamp(2 * DAY_MS)).expect("the certificate is valid");
    place_account(&mut fixture, 1).expect("the cell has capacity");
    assert!(matches!(
        fixture.advance_cell_state("c1", CellState::Draining),
        Err(Rejection::CellHasAccounts { accounts: 1, .. })
    ));

    for delete_record in [true, false] {
        let outcome = fixture.apply(Command::DismantleCell { cell: c1(), delete_record });
        assert!(matches!(outcome, Err(Rejection::CellHasAccounts { .. })), "{outcome:?}");
    }

    fixture.apply_ok(Command::BeginDeleteAccount { account: account_id(1) });
    fixture.apply_ok(Command::RemoveAccountRecord { account: account_id(1) });
    let outcome = fixture.apply(Command::DismantleCell { cell: c1(), delete_record: true });
    assert!(
        matches!(outcome, Err(Rejection::WrongCellState { .. })),
        "a cell that was once active can be retired, but its record cannot be deleted"
    );

    fixture.advance_cell_state("c1", CellState::Draining).expect("the cell has no accounts");
    fixture.apply_ok(Command::DismantleCell { cell: c1(), delete_record: false });
    assert!(matches!(fixture.apply(Command::RemoveCellRecord { cell: c1() }), Err(Rejection::WrongCellState { .. })));
    fixture.advance_cell_state("c1", CellState::Retired).expect("a cell that is being removed can be retired");
    assert!(fixture.cell_record("c1").nodes.is_empty());
    assert!(
        matches!(fixture.apply(request_cell_command()), Err(Rejection::WrongCellState { .. })),
        "the name of a retired cell cannot be reused"
    );
}

#[test]
fn failed_cell_can_be_resumed_or_removed_to_free_its_name() {
    let mut fixture = fixture_with_certifying_cell();
    fixture.advance_cell_state("c1", CellState::Failed { reason: "w".into() }).expect("the transition is valid");
    fixture.apply_ok(Command::ResumeCell { cell: c1() });
    assert_eq!(fixture.cell_record("c1").state, CellState::Provisioning);
    assert!(matches!(fixture.apply(Command::ResumeCell { cell: c1() }), Err(Rejection::WrongCellState { .. })));
    for _ in 0..2 {
        fixture.apply_ok(Command::DismantleCell { cell: c1(), delete_record: true });
    }
    for _ in 0..2 {
        fixture.apply_ok(Command::RemoveCellRecord { cell: c1() });
    }

    assert_eq!(read::cell(&fixture.store, &c1()).expect("readable"), None);
    fixture.apply_ok(request_cell_command());
}

#[test]
fn capacity_reserved_by_quotas_is_counted_and_released() {
    let mut fixture = fixture_with_certifying_cell();
    certify(&mut fixture, "h1", Timestamp(2 * DAY_MS)).expect("the certificate is valid");
    place_account(&mut fixture, 1).expect("the cell has capacity");

    let quota = |bytes| Quota { bytes: Some(bytes), ..Quota::default() };
    fixture.caller = Some("ci".into());
    fixture.apply_ok(Command::ActivateAccount { account: account_id(1), key: key_id(1) });
    fixture.apply_ok(Command::SetQuota { account: account_id(1), quota: quota(700) });
    assert_eq!(fixture.cell_record("c1").reserved.bytes, 700);
    assert!(rejection_message(place_account(&mut fixture, 2)).contains("(700 B used"));
    fixture.apply_ok(Command::SetQuota { account: account_id(1), quota: quota(300) });
    place_account(&mut fixture, 2).expect("the cell has capacity again");
    fixture.apply_ok(Command::BeginDeleteAccount { account: account_id(1) });
    fixture.apply_ok(Command::RemoveAccountRecord { account: account_id(1) });
    assert_eq!((fixture.cell_record("c1").reserved.bytes, fixture.cell_record("c1").account_count), (0, 1));
}
