//! Tests of standbys and failovers in the directory.

use crate::{
    directory::{
        command::CommandOutcome,
        format, keys, read,
        record::moves::{CopyRecord, CopyState, StandbyPhase},
    },
    limits::standbys::STANDBYS_MAX_V11,
    machine::tests::{DirectoryFixture, account_id, cell_id},
    transfers::{
        moves::apply::tests::{FINISH, advance, cell_and_epoch, copy_state_in, fleet, start_move},
        standbys::command::StandbyCommand,
    },
};
use bulkhead_api::SyncPoint;
use bulkhead_model::{Epoch, Timestamp, api::control_plane::ResourceAmounts};
use bulkhead_raft_store::Mutation;
use bulkhead_transfer::MoveEvent;

fn phase(fleet: &DirectoryFixture, name: &str) -> Option<StandbyPhase> {
    read::moves::account_copy(&fleet.store, account_id(1), &cell_id(name)).expect("readable")?.standby_phase()
}

fn record_phase(fleet: &mut DirectoryFixture, name: &str, expected: (u64, StandbyPhase), to: StandbyPhase) {
    let account = account_id(1);
    let cell = cell_id(name);
    let expected = (Epoch(expected.0), expected.1);
    fleet.apply_ok(StandbyCommand::NoteStandby { account, cell, expected, to, in_sync: None, last_error: None });
}

fn fail_over(fleet: &mut DirectoryFixture, to: &str) -> CommandOutcome {
    fleet.apply(StandbyCommand::FailOver { account: account_id(1), to: cell_id(to) })
}

/// Returns a fleet in which account 1 is in c1, and has a standby in c2.
fn with_standby() -> DirectoryFixture {
    let mut fleet = fleet();
    let zero = ResourceAmounts::default();
    fleet.apply_ok(StandbyCommand::AddStandby {
        account: account_id(1),
        cell: cell_id("c2"),
        observed_load: zero,
        stored_usage: zero,
    });

    record_phase(&mut fleet, "c2", (1, StandbyPhase::Clearing), StandbyPhase::Copying);
    assert!(fail_over(&mut fleet, "c2").is_err(), "the standby is not complete yet");
    record_phase(&mut fleet, "c2", (1, StandbyPhase::Copying), StandbyPhase::Following);
    fleet
}

#[test]
fn deposed_cell_accepts_nothing_until_it_is_fenced() {
    let mut fleet = with_standby();
    fail_over(&mut fleet, "c2").expect("the standby is following");
    assert_eq!((cell_and_epoch(&fleet), phase(&fleet, "c2")), (("c2".into(), 2), None));
    advance(&mut fleet, 1, [FINISH]);
    assert_eq!(
        (phase(&fleet, "c1"), fleet.cell_record("c1").account_count, fleet.cell_record("c2").account_count),
        (Some(StandbyPhase::Deposed), 1, 1)
    );

    let remove = StandbyCommand::RemoveStandby { account: account_id(1), cell: cell_id("c1") };
    assert!(
        start_move(&mut fleet, "c1").is_err() && fail_over(&mut fleet, "c1").is_err() && fleet.apply(remove).is_err()
    );

    // The cell stays deposed even if the account moves again in the meantime.
    start_move(&mut fleet, "c3").expect("the target has capacity");
    advance(&mut fleet, 2, [MoveEvent::Fence, MoveEvent::Switch, FINISH]);
    assert_eq!(phase(&fleet, "c1"), Some(StandbyPhase::Deposed));
}

#[test]
fn failover_aborts_running_move_and_advances_past_its_epochs() {
    for to in ["c2", "c3"] {
        let mut fleet = with_standby();
        start_move(&mut fleet, to).expect("the target has capacity");
        advance(&mut fleet, 1, [MoveEvent::Fence, MoveEvent::Abort { fatal_error: None }]);
        fail_over(&mut fleet, "c2").expect("the standby was following");
        advance(&mut fleet, 1, [MoveEvent::Switch]);
        advance(&mut fleet, 3, [MoveEvent::Resumed, FINISH]);
        assert_eq!(
            (cell_and_epoch(&fleet), copy_state_in(&fleet, "c3")),
            (("c2".into(), 4), (to == "c3").then_some(CopyState::Unwanted))
        );
        assert_eq!(
            [fleet.cell_record("c2").reserved, fleet.cell_record("c3").reserved],
            [ResourceAmounts::default(); 2]
        );
    }
}

#[test]
fn standby_survives_cancelled_switchover_and_is_rebuilt_after_move() {
    let mut fleet = with_standby();
    start_move(&mut fleet, "c2").expect("the target has the standby");
    advance(&mut fleet, 1, [MoveEvent::Abort { fatal_error: Some("cancelled".into()) }]);
    advance(&mut fleet, 3, [MoveEvent::Resumed]);
    assert_eq!(phase(&fleet, "c2"), Some(StandbyPhase::Following));
    start_move(&mut fleet, "c3").expect("the target has capacity");
    advance(&mut fleet, 3, [MoveEvent::Fence, MoveEvent::Switch, FINISH]);
    record_phase(&mut fleet, "c2", (1, StandbyPhase::Following), StandbyPhase::Following);
    assert_eq!(phase(&fleet, "c2"), Some(StandbyPhase::Clearing), "an outdated update is ignored");
}

fn fail_over_to_copy(fleet: &mut DirectoryFixture, to: &str, is_stale: bool) -> CommandOutcome {
    fleet.apply(StandbyCommand::FailOverToCopy { account: account_id(1), to: cell_id(to), is_stale })
}

#[test]
fn kept_copy_takes_over_even_during_move_back() {
    for is_moving_back in [false, true] {
        let mut fleet = fleet();
        start_move(&mut fleet, "c2").expect("the target has capacity");
        assert!(fail_over_to_copy(&mut fleet, "c2", true).is_err(), "the first copy is not complete");
        advance(&mut fleet, 1, [MoveEvent::Fence, MoveEvent::Switch, FINISH]);
        if is_moving_back {
            start_move(&mut fleet, "c1").expect("the target has the kept copy");
        }

        assert!(fail_over(&mut fleet, "c1").is_err(), "`FailOver` accepts only standbys");
        fail_over_to_copy(&mut fleet, "c1", false).expect("the kept copy is following");
        advance(&mut fleet, 2, [FINISH]);
        assert_eq!((cell_and_epoch(&fleet), phase(&fleet, "c2")), (("c1".into(), 3), Some(StandbyPhase::Deposed)));
        assert_eq!(["c1", "c2"].map(|name| fleet.cell_record(name).account_count), [1, 1]);
        assert_eq!(fleet.cell_record("c1").reserved, ResourceAmounts::default());
        assert!(fail_over_to_copy(&mut fleet, "c2", true).is_err(), "the deposed cell is not fenced yet");
    }
}

#[test]
fn unsent_changes_are_unknown_after_failover_to_stale_copy() {
    let mut fleet = fleet();
    for (to, epoch) in [("c2", 1), ("c3", 2)] {
        start_move(&mut fleet, to).expect("the target has capacity");
        advance(&mut fleet, epoch, [MoveEvent::Fence, MoveEvent::Switch, FINISH]);
    }

    assert!(fail_over_to_copy(&mut fleet, "c1", false).is_err(), "the copy has stopped following");
    fail_over_to_copy(&mut fleet, "c1", true).expect("the stale copy is complete");
    let failover = crate::transfers::standbys::read::failover(&fleet.store, account_id(1), &cell_id("c3"))
        .expect("readable")
        .expect("recorded");
    assert!(matches!(failover.unsent_summary, Some((0, Some(_)))), "{failover:?}");
}

#[test]
fn outdated_sync_points_are_ignored() {
    let record_comparison = |fleet: &mut DirectoryFixture, copy_epoch, at| {
        let entry =
            ((account_id(1), cell_id("c2")), (Epoch(copy_epoch), SyncPoint { feed_position: 1, at: Timestamp(at) }));
        fleet.apply_ok(StandbyCommand::NoteInSync { standbys: vec![entry] });
        Some(
            read::moves::account_copy(&fleet.store, account_id(1), &cell_id("c2"))
                .expect("readable")?
                .standby?
                .sync_point?
                .at
                .0,
        )
    };

    let fleet = &mut with_standby();
    assert_eq!(
        [record_comparison(fleet, 1, 5), record_comparison(fleet, 1, 4), record_comparison(fleet, 2, 6)],
        [Some(5); 3]
    );

    record_phase(fleet, "c2", (1, StandbyPhase::Following), StandbyPhase::Clearing);
    assert_eq!((record_comparison(fleet, 1, 7), phase(fleet, "c2")), (None, Some(StandbyPhase::Clearing)));
}

#[test]
fn only_legacy_command_enforces_legacy_limit() {
    let mut fleet = fleet();
    let zero = ResourceAmounts::default();
    let value = format::encode(&CopyRecord::for_standby(Epoch(1), StandbyPhase::Following, None));
    let put = |n| Mutation::Put {
        family: keys::META,
        key: keys::account_copy(account_id(n), &cell_id("c3")),
        value: value.clone(),
    };
    fleet.store.write((10..).take(STANDBYS_MAX_V11).map(put).collect::<Vec<_>>());

    let legacy_result = fleet.apply(StandbyCommand::AddStandby {
        account: account_id(1),
        cell: cell_id("c2"),
        observed_load: zero,
        stored_usage: zero,
    });

    assert!(legacy_result.is_err_and(|rejection| rejection.to_string().contains("limit of 4096 standbys")));
    fleet.apply_ok(StandbyCommand::AddCheckedStandby {
        account: account_id(1),
        cell: cell_id("c2"),
        observed_load: zero,
        stored_usage: zero,
    });

    assert_eq!(phase(&fleet, "c2"), Some(StandbyPhase::Clearing));
}
