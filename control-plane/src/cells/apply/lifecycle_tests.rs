//! Tests of the lifecycle of a cell: which cells accept accounts, and which may be removed.

use crate::{
    directory::{
        command::{CandidateCell, Command, CommandOutcome, CommandResult, PlaceAccount, Rejection},
        keys, read,
        record::CertificateSummary,
    },
    machine::tests::{DirectoryFixture, account_id, key_id, node},
};
use bulkhead_api::{CellState, ClosedBy, OperationState};
use bulkhead_model::{
    AccountLimits, CellId, Timestamp,
    api::control_plane::{Quota, ResourceAmounts},
};

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

fn c1() -> CellId {
    "c1".parse().expect("a label")
}

fn request() -> Command {
    let capacity = ResourceAmounts { accounts: 10, bytes: 1_000, objects: 100, requests: 0 };
    let blueprint = "dev".into();
    let blueprint_hash = "h1".into();
    let region = "eu".into();
    Command::RequestCell { cell: c1(), blueprint, blueprint_hash, region, capacity }
}

fn certify(fleet: &mut DirectoryFixture, blueprint_hash: &str, expires: Timestamp) -> CommandOutcome {
    let build = "1".into();
    let digest = "d".into();
    let issued = Timestamp(0);
    let certificate_summary =
        CertificateSummary { blueprint_hash: blueprint_hash.into(), build, digest, issued, expires };
    fleet.apply(Command::CertifyCell { cell: c1(), certificate_summary, document: "{}".into() })
}

fn place_account(fleet: &mut DirectoryFixture, n: u64) -> CommandOutcome {
    fleet.apply(Command::PlaceAccount(PlaceAccount {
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
    outcome.expect_err("refused").to_string()
}

/// A fleet with one cell that waits for its certificate.
fn fleet_with_certifying_cell() -> DirectoryFixture {
    let mut fleet = DirectoryFixture { time: Timestamp(DAY_MS), ..DirectoryFixture::default() };
    fleet.apply_ok(request());
    fleet.apply_ok(Command::PlanCell { cell: c1(), nodes: vec![node()] });
    for to in [CellState::Provisioning, CellState::Forming, CellState::Certifying] {
        fleet.advance_cell("c1", to).expect("the transition is valid");
    }
    fleet
}

#[test]
fn cell_accepts_accounts_only_with_a_valid_certificate() {
    let mut fleet = fleet_with_certifying_cell();
    assert!(rejection_message(place_account(&mut fleet, 1)).contains("c1: it is certifying"));
    assert!(matches!(fleet.advance_cell("c1", CellState::Active), Err(Rejection::InvalidCellTransition { .. })));
    assert!(rejection_message(certify(&mut fleet, "h2", Timestamp(2 * DAY_MS))).contains("for blueprint h2"));
    assert!(rejection_message(certify(&mut fleet, "h1", Timestamp(DAY_MS))).contains("expired"));
    assert_eq!(
        fleet.cell_record("c1").state,
        CellState::Certifying,
        "a rejected certificate does not change the state"
    );

    let change_count = fleet.store.len(keys::ROUTING_CHANGES);
    certify(&mut fleet, "h1", Timestamp(2 * DAY_MS)).expect("the certificate is valid");
    assert_eq!(fleet.store.len(keys::ROUTING_CHANGES), change_count + 1, "the cell is published to routers");

    let operation = fleet.cell_record("c1").last_operation_id.expect("the cell has an operation");
    let operation = read::operation(&fleet.store, operation).expect("readable").expect("kept");
    assert_eq!(operation.state, OperationState::Succeeded);
    assert!(matches!(place_account(&mut fleet, 1), Ok(CommandResult::AccountPlaced { .. })));
    fleet.time = Timestamp(2 * DAY_MS);
    assert!(rejection_message(place_account(&mut fleet, 2)).contains("its certificate expired"));
}

#[test]
fn format_1_cell_accepts_no_new_accounts_until_certified() {
    let mut fleet = DirectoryFixture::with_cells(&["c1"], 10).with_account(1);
    assert!(rejection_message(place_account(&mut fleet, 2)).contains("c1: it has no certificate"));
    certify(&mut fleet, "h1", Timestamp(DAY_MS)).expect("the certificate is valid");
    assert!(place_account(&mut fleet, 2).is_ok());
}

#[test]
fn command_based_on_stale_cell_state_is_rejected() {
    let mut fleet = fleet_with_certifying_cell();
    let stale_since = fleet.cell_record("c1").state_entered_at;
    fleet.time = Timestamp(DAY_MS + 5);
    fleet.advance_cell("c1", CellState::Failed { why: "w".into() }).expect("the transition is valid");

    let stale_command =
        Command::AdvanceCell { cell: c1(), expected_since: stale_since, to: CellState::Provisioning, note: "n".into() };
    assert!(matches!(fleet.apply(stale_command), Err(Rejection::CellStateChanged { .. })));

    let outcome = fleet.apply(Command::WaiveCertificate { cell: c1(), expected_since: stale_since });
    assert!(matches!(outcome, Err(Rejection::CellStateChanged { .. })));
}

#[test]
fn closed_cell_keeps_accounts_and_reopens_only_with_valid_certificate() {
    let mut fleet = fleet_with_certifying_cell();
    certify(&mut fleet, "h1", Timestamp(2 * DAY_MS)).expect("the certificate is valid");
    place_account(&mut fleet, 1).expect("the cell has capacity");

    let change_count = fleet.store.len(keys::ROUTING_CHANGES);
    let by = ClosedBy::Certificate { why: "another build".into() };
    fleet.advance_cell("c1", CellState::Closed { by }).expect("the transition is valid");
    assert!(rejection_message(place_account(&mut fleet, 2)).contains("c1: another build"));
    assert_eq!(fleet.store.len(keys::ROUTING_CHANGES), change_count, "closing a cell publishes no routing change");
    fleet.time = Timestamp(3 * DAY_MS);
    assert!(matches!(fleet.advance_cell("c1", CellState::Active), Err(Rejection::CellNotCertified { .. })));
    certify(&mut fleet, "h1", Timestamp(4 * DAY_MS)).expect("the certificate is valid");
    assert_eq!(fleet.cell_record("c1").state, CellState::Active, "a new certificate reopens the cell");
}

#[test]
fn cell_is_removed_only_when_it_has_no_accounts() {
    let mut fleet = fleet_with_certifying_cell();
    certify(&mut fleet, "h1", Timestamp(2 * DAY_MS)).expect("the certificate is valid");
    place_account(&mut fleet, 1).expect("the cell has capacity");
    assert!(matches!(
        fleet.advance_cell("c1", CellState::Draining),
        Err(Rejection::CellHasAccounts { accounts: 1, .. })
    ));

    for forget in [true, false] {
        let outcome = fleet.apply(Command::DismantleCell { cell: c1(), delete_record: forget });
        assert!(matches!(outcome, Err(Rejection::CellHasAccounts { .. })), "{outcome:?}");
    }

    fleet.apply_ok(Command::BeginDeleteAccount { account: account_id(1) });
    fleet.apply_ok(Command::ForgetAccount { account: account_id(1) });
    let outcome = fleet.apply(Command::DismantleCell { cell: c1(), delete_record: true });
    assert!(
        matches!(outcome, Err(Rejection::WrongCellState { .. })),
        "a cell that was once active can be retired, but its record cannot be deleted"
    );

    fleet.advance_cell("c1", CellState::Draining).expect("the cell has no accounts");
    fleet.apply_ok(Command::DismantleCell { cell: c1(), delete_record: false });
    assert!(matches!(fleet.apply(Command::ForgetCell { cell: c1() }), Err(Rejection::WrongCellState { .. })));
    fleet.advance_cell("c1", CellState::Retired).expect("a cell that is being removed can be retired");
    assert!(fleet.cell_record("c1").nodes.is_empty());
    assert!(
        matches!(fleet.apply(request()), Err(Rejection::WrongCellState { .. })),
        "the name of a retired cell cannot be reused"
    );
}

#[test]
fn failed_cell_can_be_resumed_or_removed_to_free_its_name() {
    let mut fleet = fleet_with_certifying_cell();
    fleet.advance_cell("c1", CellState::Failed { why: "w".into() }).expect("the transition is valid");
    fleet.apply_ok(Command::ResumeCell { cell: c1() });
    assert_eq!(fleet.cell_record("c1").state, CellState::Provisioning);
    assert!(matches!(fleet.apply(Command::ResumeCell { cell: c1() }), Err(Rejection::WrongCellState { .. })));
    for _ in 0..2 {
        fleet.apply_ok(Command::DismantleCell { cell: c1(), delete_record: true });
    }
    for _ in 0..2 {
        fleet.apply_ok(Command::ForgetCell { cell: c1() });
    }

    assert_eq!(read::cell(&fleet.store, &c1()).expect("readable"), None);
    fleet.apply_ok(request());
}

#[test]
fn reservations_are_counted_exactly_and_released() {
    let mut fleet = fleet_with_certifying_cell();
    certify(&mut fleet, "h1", Timestamp(2 * DAY_MS)).expect("the certificate is valid");
    place_account(&mut fleet, 1).expect("the cell has capacity");

    let quota = |bytes| Quota { bytes: Some(bytes), ..Quota::default() };
    fleet.caller = Some("ci".into());
    fleet.apply_ok(Command::ActivateAccount { account: account_id(1), key: key_id(1) });
    fleet.apply_ok(Command::SetQuota { account: account_id(1), quota: quota(700) });
    assert_eq!(fleet.cell_record("c1").reserved.bytes, 700);
    assert!(rejection_message(place_account(&mut fleet, 2)).contains("(700 B used"));
    fleet.apply_ok(Command::SetQuota { account: account_id(1), quota: quota(300) });
    place_account(&mut fleet, 2).expect("the cell has capacity again");
    fleet.apply_ok(Command::BeginDeleteAccount { account: account_id(1) });
    fleet.apply_ok(Command::ForgetAccount { account: account_id(1) });
    assert_eq!((fleet.cell_record("c1").reserved.bytes, fleet.cell_record("c1").account_count), (0, 1));
}
