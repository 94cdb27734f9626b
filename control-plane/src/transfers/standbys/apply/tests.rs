//! Tests of standbys and failovers in the directory.

use crate::{
    directory::{
        command::CommandOutcome,
        format, keys, read,
        record::moves::{CopyRecord, CopyState, StandbyPhase},
    },
    machine::tests::{DirectoryFixture, account_id, cell_id},
    transfers::{
        moves::apply::tests::{FINISH_EVENT, apply_move_events, cell_and_epoch, copy_state_in, fixture, start_move},
        standbys::command::StandbyCommand,
    },
};
use bulkhead_api::SyncPoint;
use bulkhead_model::{AccountId, Epoch, Timestamp, api::control_plane::ResourceAmounts};
use bulkhead_raft_store::Mutation;
use bulkhead_transfer::MoveEvent;

fn standby_phase(fixture: &DirectoryFixture, name: &str) -> Option<StandbyPhase> {
    read::moves::account_copy(&fixture.store, account_id(1), &cell_id(name)).expect("readable")?.standby_phase()
}

/// Adds a standby of an account that stores nothing, in a cell without load.
pub fn add_standby_command(account: AccountId, cell: &str) -> StandbyCommand {
    let zero = ResourceAmounts::default();
    StandbyCommand::AddStandby { account, cell: cell_id(cell), observed_load: zero, stored_usage: zero }
}

/// Changes the phase of a standby that has the `expected` start epoch and phase.
pub fn phase_command(
    account: AccountId,
    cell: &str,
    expected: (u64, StandbyPhase),
    to: StandbyPhase,
) -> StandbyCommand {
    let cell = cell_id(cell);
    let expected = (Epoch(expected.0), expected.1);
    StandbyCommand::RecordStandbyState { account, cell, expected, to, sync_point: None, last_error: None }
}

fn record_phase(fixture: &mut DirectoryFixture, name: &str, expected: (u64, StandbyPhase), to: StandbyPhase) {
    fixture.apply_ok(phase_command(account_id(1), name, expected, to));
}

fn fail_over(fixture: &mut DirectoryFixture, to: &str) -> CommandOutcome {
    fixture.apply(StandbyCommand::FailOver { account: account_id(1), to: cell_id(to) })
}

/// Returns a directory in which account 1 is in c1, and has a standby in c2.
fn fixture_with_standby() -> DirectoryFixture {
    let mut fixture = fixture();
    fixture.apply_ok(add_standby_command(account_id(1), "c2"));

    record_phase(&mut fixture, "c2", (1, StandbyPhase::Clearing), StandbyPhase::Copying);
    assert!(fail_over(&mut fixture, "c2").is_err(), "the standby is not complete yet");
    record_phase(&mut fixture, "c2", (1, StandbyPhase::Copying), StandbyPhase::Following);
    fixture
}

#[test]
fn unfenced_deposed_cell_refuses_move_failover_and_removal() {
    let mut fixture = fixture_with_standby();
    fail_over(&mut fixture, "c2").expect("the standby is following");
    assert_eq!((cell_and_epoch(&fixture), standby_phase(&fixture, "c2")), (("c2".into(), 2), None));
    apply_move_events(&mut fixture, 1, [FINISH_EVENT]);
    assert_eq!(
        (
            standby_phase(&fixture, "c1"),
            fixture.cell_record("c1").account_count,
            fixture.cell_record("c2").account_count
        ),
        (Some(StandbyPhase::Deposed), 1, 1)
    );

    let remove = StandbyCommand::RemoveStandby { account: account_id(1), cell: cell_id("c1") };
    assert!(
        start_move(&mut fixture, "c1").is_err()
            && fail_over(&mut fixture, "c1").is_err()
            && fixture.apply(remove).is_err()
    );

    // The cell stays deposed even if the account moves again in the meantime.
    start_move(&mut fixture, "c3").expect("the target has capacity");
    apply_move_events(&mut fixture, 2, [MoveEvent::Fence, MoveEvent::Switch, FINISH_EVENT]);
    assert_eq!(standby_phase(&fixture, "c1"), Some(StandbyPhase::Deposed));
}

#[test]
fn failover_aborts_running_move_and_advances_past_its_epochs() {
    for to in ["c2", "c3"] {
        let mut fixture = fixture_with_standby();
        start_move(&mut fixture, to).expect("the target has capacity");
        apply_move_events(&mut fixture, 1, [MoveEvent::Fence, MoveEvent::Abort { fatal_error: None }]);
        fail_over(&mut fixture, "c2").expect("the standby was following");
        apply_move_events(&mut fixture, 1, [MoveEvent::Switch]);
        apply_move_events(&mut fixture, 3, [MoveEvent::Resumed, FINISH_EVENT]);
        assert_eq!(
            (cell_and_epoch(&fixture), copy_state_in(&fixture, "c3")),
            (("c2".into(), 4), (to == "c3").then_some(CopyState::Unwanted))
        );
        assert_eq!(
            [fixture.cell_record("c2").reserved, fixture.cell_record("c3").reserved],
            [ResourceAmounts::default(); 2]
        );
    }
}

#[test]
fn standby_survives_cancelled_switchover_and_is_rebuilt_after_move() {
    let mut fixture = fixture_with_standby();
    start_move(&mut fixture, "c2").expect("the target has the standby");
    apply_move_events(&mut fixture, 1, [MoveEvent::Abort { fatal_error: Some("cancelled".into()) }]);
    apply_move_events(&mut fixture, 3, [MoveEvent::Resumed]);
    assert_eq!(standby_phase(&fixture, "c2"), Some(StandbyPhase::Following));
    start_move(&mut fixture, "c3").expect("the target has capacity");
    apply_move_events(&mut fixture, 3, [MoveEvent::Fence, MoveEvent::Switch, FINISH_EVENT]);
    record_phase(&mut fixture, "c2", (1, StandbyPhase::Following), StandbyPhase::Following);
    assert_eq!(standby_phase(&fixture, "c2"), Some(StandbyPhase::Clearing), "an outdated update is ignored");
}

fn fail_over_to_copy(fixture: &mut DirectoryFixture, to: &str, is_stale: bool) -> CommandOutcome {
    fixture.apply(StandbyCommand::FailOverToCopy { account: account_id(1), to: cell_id(to), is_stale })
}

#[test]
fn kept_copy_takes_over_even_during_move_back() {
    for is_moving_back in [false, true] {
        let mut fixture = fixture();
        start_move(&mut fixture, "c2").expect("the target has capacity");
        assert!(fail_over_to_copy(&mut fixture, "c2", true).is_err(), "the first copy is not complete");
        apply_move_events(&mut fixture, 1, [MoveEvent::Fence, MoveEvent::Switch, FINISH_EVENT]);
        if is_moving_back {
            start_move(&mut fixture, "c1").expect("the target has the kept copy");
        }

        assert!(fail_over(&mut fixture, "c1").is_err(), "`FailOver` accepts only standbys");
        fail_over_to_copy(&mut fixture, "c1", false).expect("the kept copy is following");
        apply_move_events(&mut fixture, 2, [FINISH_EVENT]);
        assert_eq!(
            (cell_and_epoch(&fixture), standby_phase(&fixture, "c2")),
            (("c1".into(), 3), Some(StandbyPhase::Deposed))
        );
        assert_eq!(["c1", "c2"].map(|name| fixture.cell_record(name).account_count), [1, 1]);
        assert_eq!(fixture.cell_record("c1").reserved, ResourceAmounts::default());
        assert!(fail_over_to_copy(&mut fixture, "c2", true).is_err(), "the deposed cell is not fenced yet");
    }
}

#[test]
fn unsent_changes_are_unknown_after_failover_to_stale_copy() {
    let mut fixture = fixture();
    for (to, epoch) in [("c2", 1), ("c3", 2)] {
        start_move(&mut fixture, to).expect("the target has capacity");
        apply_move_events(&mut fixture, epoch, [MoveEvent::Fence, MoveEvent::Switch, FINISH_EVENT]);
    }

    assert!(fail_over_to_copy(&mut fixture, "c1", false).is_err(), "the copy has stopped following");
    fail_over_to_copy(&mut fixture, "c1", true).expect("the stale copy is complete");
    let failover = crate::transfers::standbys::read::failover(&fixture.store, account_id(1), &cell_id("c3"))
        .expect("readable")
        .expect("recorded");
    assert!(matches!(failover.unsent_count_and_error, Some((0, Some(_)))), "{failover:?}");
}

#[test]
fn outdated_sync_points_are_ignored() {
    let record_sync_point = |fixture: &mut DirectoryFixture, copy_epoch, at| {
        let entry =
            ((account_id(1), cell_id("c2")), (Epoch(copy_epoch), SyncPoint { feed_position: 1, at: Timestamp(at) }));
        fixture.apply_ok(StandbyCommand::RecordSyncPoints { standbys: vec![entry] });
        Some(
            read::moves::account_copy(&fixture.store, account_id(1), &cell_id("c2"))
                .expect("readable")?
                .standby?
                .sync_point?
                .at
                .0,
        )
    };

    let fixture = &mut fixture_with_standby();
    assert_eq!(
        [record_sync_point(fixture, 1, 5), record_sync_point(fixture, 1, 4), record_sync_point(fixture, 2, 6)],
        [Some(5); 3]
    );
    record_sync_point(fixture, 1, 1 << 50);
    assert_eq!(record_sync_point(fixture, 1, 6), Some(6), "the last one was dated in the future");

    record_phase(fixture, "c2", (1, StandbyPhase::Following), StandbyPhase::Clearing);
    assert_eq!((record_sync_point(fixture, 1, 7), standby_phase(fixture, "c2")), (None, Some(StandbyPhase::Clearing)));
}

#[test]
fn only_legacy_command_enforces_fleet_standby_limit() {
    let mut fixture = fixture();
    let zero = ResourceAmounts::default();
    let value = format::encode(&CopyRecord::for_standby(Epoch(1), StandbyPhase::Following, None));
    let put = |n| Mutation::Put {
        family: keys::META,
        key: keys::account_copy(account_id(n), &cell_id("c3")),
        value: value.clone(),
    };
    fixture.store.write((10..).take(4_096).map(put).collect::<Vec<_>>());

    let legacy_result = fixture.apply(StandbyCommand::AddStandbyV11 {
        account: account_id(1),
        cell: cell_id("c2"),
        observed_load: zero,
        stored_usage: zero,
    });

    assert!(legacy_result.is_err_and(|rejection| rejection.to_string().contains("limit of 4096 standbys")));
    fixture.apply_ok(add_standby_command(account_id(1), "c2"));
    assert_eq!(standby_phase(&fixture, "c2"), Some(StandbyPhase::Clearing));
}
