//! Tests of standbys and failovers in the directory.

use crate::{
    directory::{
        command::Outcome,
        format, keys, read,
        record::moves::{CopyRecord, CopyState, Phase},
    },
    limits::standbys::STANDBYS_MAX_V11,
    machine::tests::{Fleet, account, cell},
    transfers::{
        moves::apply::tests::{FINISH, advance, begin, copy_in, fleet, home},
        standbys::command::StandbyCommand,
    },
};
use bulkhead_api::InSync;
use bulkhead_model::{Epoch, Timestamp, api::control_plane::Figures};
use bulkhead_moves::Event;
use bulkhead_replica::Mutation;

fn phase(fleet: &Fleet, name: &str) -> Option<Phase> {
    read::moves::copy(&fleet.store, account(1), &cell(name)).expect("readable")?.phase()
}

fn note(fleet: &mut Fleet, name: &str, seen: (u64, Phase), to: Phase) {
    let account = account(1);
    let cell = cell(name);
    let seen = (Epoch(seen.0), seen.1);
    fleet.ok(StandbyCommand::NoteStandby { account, cell, seen, to, in_sync: None, trouble: None });
}

fn fail_over(fleet: &mut Fleet, to: &str) -> Outcome {
    fleet.apply(StandbyCommand::FailOver { account: account(1), to: cell(to) })
}

/// Account 1 is in c1, and has a standby in c2.
fn with_standby() -> Fleet {
    let mut fleet = fleet();
    let none = Figures::default();
    fleet.ok(StandbyCommand::AddStandby { account: account(1), cell: cell("c2"), seen: none, holds: none });
    note(&mut fleet, "c2", (1, Phase::Clearing), Phase::Copying);
    assert!(fail_over(&mut fleet, "c2").is_err(), "it is not complete yet");
    note(&mut fleet, "c2", (1, Phase::Copying), Phase::Following);
    fleet
}

#[test]
fn after_a_failover_the_first_cell_takes_nothing_until_it_is_fenced() {
    let mut fleet = with_standby();
    fail_over(&mut fleet, "c2").expect("it follows");
    assert_eq!((home(&fleet), phase(&fleet, "c2")), (("c2".into(), 2), None));
    advance(&mut fleet, 1, [FINISH]);
    assert_eq!(
        (phase(&fleet, "c1"), fleet.cell("c1").accounts, fleet.cell("c2").accounts),
        (Some(Phase::Deposed), 1, 1)
    );
    let remove = StandbyCommand::RemoveStandby { account: account(1), cell: cell("c1") };
    assert!(begin(&mut fleet, "c1").is_err() && fail_over(&mut fleet, "c1").is_err() && fleet.apply(remove).is_err());
    // Also if the account moves on meanwhile.
    begin(&mut fleet, "c3").expect("there is room");
    advance(&mut fleet, 2, [Event::Fence, Event::Switch, FINISH]);
    assert_eq!(phase(&fleet, "c1"), Some(Phase::Deposed));
}

#[test]
fn a_failover_ends_a_move_whose_source_has_died_and_passes_its_epochs() {
    for to in ["c2", "c3"] {
        let mut fleet = with_standby();
        begin(&mut fleet, to).expect("there is room");
        advance(&mut fleet, 1, [Event::Fence, Event::Retreat { gives_up: None }]);
        fail_over(&mut fleet, "c2").expect("it has followed");
        advance(&mut fleet, 1, [Event::Switch]);
        advance(&mut fleet, 3, [Event::Resumed, FINISH]);
        assert_eq!(
            (home(&fleet), copy_in(&fleet, "c3")),
            (("c2".into(), 4), (to == "c3").then_some(CopyState::Unwanted))
        );
        assert_eq!([fleet.cell("c2").reserved, fleet.cell("c3").reserved], [Figures::default(); 2]);
    }
}

#[test]
fn a_standby_outlasts_a_cancelled_switchover_and_is_copied_anew_when_its_account_moves() {
    let mut fleet = with_standby();
    begin(&mut fleet, "c2").expect("it has the copy");
    advance(&mut fleet, 1, [Event::Retreat { gives_up: Some("cancelled".into()) }]);
    advance(&mut fleet, 3, [Event::Resumed]);
    assert_eq!(phase(&fleet, "c2"), Some(Phase::Following));
    begin(&mut fleet, "c3").expect("there is room");
    advance(&mut fleet, 3, [Event::Fence, Event::Switch, FINISH]);
    note(&mut fleet, "c2", (1, Phase::Following), Phase::Following);
    assert_eq!(phase(&fleet, "c2"), Some(Phase::Clearing), "a late note changes nothing");
}

fn fail_over_to_copy(fleet: &mut Fleet, to: &str, is_stale: bool) -> Outcome {
    fleet.apply(StandbyCommand::FailOverToCopy { account: account(1), to: cell(to), is_stale })
}

#[test]
fn the_copy_that_a_move_has_left_takes_over_even_during_a_move_back_to_it() {
    for is_moving_back in [false, true] {
        let mut fleet = fleet();
        begin(&mut fleet, "c2").expect("there is room");
        assert!(fail_over_to_copy(&mut fleet, "c2", true).is_err(), "the first copy is not complete");
        advance(&mut fleet, 1, [Event::Fence, Event::Switch, FINISH]);
        if is_moving_back {
            begin(&mut fleet, "c1").expect("it has the copy");
        }
        assert!(fail_over(&mut fleet, "c1").is_err(), "the older command keeps its meaning");
        fail_over_to_copy(&mut fleet, "c1", false).expect("it follows");
        advance(&mut fleet, 2, [FINISH]);
        assert_eq!((home(&fleet), phase(&fleet, "c2")), (("c1".into(), 3), Some(Phase::Deposed)));
        assert_eq!(["c1", "c2"].map(|name| fleet.cell(name).accounts), [1, 1]);
        assert_eq!(fleet.cell("c1").reserved, Figures::default());
        assert!(fail_over_to_copy(&mut fleet, "c2", true).is_err(), "it is not fenced yet");
    }
}

#[test]
fn after_a_failover_to_a_stale_copy_the_unsent_changes_are_unknown() {
    let mut fleet = fleet();
    for (to, epoch) in [("c2", 1), ("c3", 2)] {
        begin(&mut fleet, to).expect("there is room");
        advance(&mut fleet, epoch, [Event::Fence, Event::Switch, FINISH]);
    }
    assert!(fail_over_to_copy(&mut fleet, "c1", false).is_err(), "it has stopped following");
    fail_over_to_copy(&mut fleet, "c1", true).expect("it is complete");
    let failover = crate::transfers::standbys::read::failover(&fleet.store, account(1), &cell("c3"))
        .expect("readable")
        .expect("recorded");
    assert!(matches!(failover.unsent, Some((0, Some(_)))), "{failover:?}");
}

#[test]
fn a_late_batch_of_comparisons_changes_nothing() {
    let compared = |fleet: &mut Fleet, began, at| {
        let entry = ((account(1), cell("c2")), (Epoch(began), InSync { position: 1, at: Timestamp(at) }));
        fleet.ok(StandbyCommand::NoteInSync { standbys: vec![entry] });
        Some(read::moves::copy(&fleet.store, account(1), &cell("c2")).expect("readable")?.standby?.in_sync?.at.0)
    };
    let fleet = &mut with_standby();
    assert_eq!([compared(fleet, 1, 5), compared(fleet, 1, 4), compared(fleet, 2, 6)], [Some(5); 3]);
    note(fleet, "c2", (1, Phase::Following), Phase::Clearing);
    assert_eq!((compared(fleet, 1, 7), phase(fleet, "c2")), (None, Some(Phase::Clearing)));
}

#[test]
fn only_the_older_command_has_the_older_limit() {
    let mut fleet = fleet();
    let none = Figures::default();
    let value = format::encode(&CopyRecord::of_standby(Epoch(1), Phase::Following, None));
    let put = |n| Mutation::Put { family: keys::META, key: keys::copy(account(n), &cell("c3")), value: value.clone() };
    fleet.store.write((10..).take(STANDBYS_MAX_V11).map(put).collect::<Vec<_>>());
    let older =
        fleet.apply(StandbyCommand::AddStandby { account: account(1), cell: cell("c2"), seen: none, holds: none });
    assert!(older.is_err_and(|refusal| refusal.to_string().contains("limit of 4096 standbys")));
    fleet.ok(StandbyCommand::AddCheckedStandby { account: account(1), cell: cell("c2"), seen: none, holds: none });
    assert_eq!(phase(&fleet, "c2"), Some(Phase::Clearing));
}
