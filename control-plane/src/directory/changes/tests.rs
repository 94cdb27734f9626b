//! Tests of trackers and watches.

use super::{AccountWatch, Change, Schedule, Tracker};
use crate::{
    directory::{
        command::{Command, CreateAccount},
        keys,
    },
    limits::TRACKED_KEYS_MAX,
    machine::tests::{account, cell, key},
    testing::World,
};
use bulkhead_api::{CellState, ClosedBy};
use bulkhead_raft_store::{Family, Observer as _, StoreError};
use futures::FutureExt as _;

async fn create_account(world: &World, n: u64) {
    let display_name = "Ada".into();
    let email = format!("a{n}@example.com");
    let candidates = vec![cell("c1")];
    let request =
        CreateAccount { account: account(n), display_name, email, candidates, key: key(n), limits: Default::default() };
    world.propose(Command::CreateAccount(request)).await;
}

fn notify_written(world: &World, family: Family, keys: &[Vec<u8>]) {
    world.cx.directory.listeners.on_rows_written(&mut keys.iter().map(|key| (family, key.as_slice(), None)));
}

fn changes(world: &World, tracker: &mut Tracker) -> String {
    let mut lines = Vec::new();
    let result = tracker.update(&world.cx.directory, |change| {
        lines.push(match change {
            Change::Reset => "reset".to_owned(),
            Change::Row { key, value } => format!("{}{}", value.map_or('-', |_| '+'), String::from_utf8_lossy(key)),
        });
        Ok(())
    });

    result.expect("readable");
    lines.join(" ")
}

#[tokio::test]
async fn tracker_reports_changed_rows_and_resets_after_possible_gap() {
    let world = World::start().await;
    let mut tracker = Tracker::new(keys::CELLS, "c");
    assert_eq!(changes(&world, &mut tracker), "reset +1");
    world.add_cell("d1", "us-east-1", 100).await;
    assert_eq!(changes(&world, &mut tracker), "");
    world.add_cell("c2", "us-east-1", 100).await;
    notify_written(&world, keys::CELLS, &["c9".into()]);
    assert_eq!(changes(&world, &mut tracker), "+2 -9");

    create_account(&world, 1).await;
    assert!(tracker.update(&world.cx.directory, |_| Err(StoreError::Store("unreadable".into()))).is_err());
    assert_eq!(changes(&world, &mut tracker), "reset +1 +2", "after an error");
    world.cx.directory.listeners.on_state_replaced();
    assert_eq!(changes(&world, &mut tracker), "reset +1 +2", "after a checkpoint");
    notify_written(&world, keys::CELLS, &(0..=TRACKED_KEYS_MAX).map(|n| format!("c{n}").into()).collect::<Vec<_>>());
    assert!(changes(&world, &mut tracker) == "reset +1 +2", "after too many changes");
}

#[tokio::test]
async fn watch_wakes_only_for_own_account_and_fleet_wide_changes() {
    let world = World::start().await;
    let is_woken = |watch: &mut AccountWatch| watch.changed().now_or_never().is_some();
    let id = account(1);
    let mut watch = world.cx.directory.watch(account(1));
    drop(world.cx.directory.watch(id));
    create_account(&world, 2).await;
    assert!(!is_woken(&mut watch));
    create_account(&world, 1).await;
    assert!(is_woken(&mut watch) && !is_woken(&mut watch));
    world.set_cell_state("c1", CellState::Closed { by: ClosedBy::Operator }).await;
    assert!(is_woken(&mut watch));

    let account_keys = [keys::running_move(id), keys::copy(id, &cell("c2")), keys::tombstone(&id.to_string())];
    for key in
        account_keys.into_iter().chain([keys::HOLD_KEY.into(), keys::BACKUP_PLAN_KEY.into(), keys::drain(&cell("c2"))])
    {
        notify_written(&world, keys::META, std::slice::from_ref(&key));
        assert!(is_woken(&mut watch), "{}", String::from_utf8_lossy(&key));
    }

    world.cx.directory.listeners.on_state_replaced();
    assert!(is_woken(&mut watch));
}

#[test]
fn schedule_keeps_only_latest_time_of_each_item() {
    let mut schedule = Schedule::default();
    for (item, due) in [('a', Some(1)), ('b', Some(5)), ('c', Some(2)), ('d', Some(3)), ('a', Some(6)), ('c', None)] {
        schedule.set(item, due);
    }
    assert_eq!(schedule.due(5).collect::<String>(), "db");
}
