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
use bulkhead_replica::{Family, Observer as _, StoreError};
use futures::FutureExt as _;

async fn create(world: &World, n: u64) {
    let display_name = "Ada".into();
    let email = format!("a{n}@example.com");
    let candidates = vec![cell("c1")];
    let create =
        CreateAccount { account: account(n), display_name, email, candidates, key: key(n), limits: Default::default() };
    world.propose(Command::CreateAccount(create)).await;
}

fn report(world: &World, family: Family, keys: &[Vec<u8>]) {
    world.cx.directory.listeners.written(&mut keys.iter().map(|key| (family, key.as_slice(), None)));
}

fn changes(world: &World, tracker: &mut Tracker) -> String {
    let mut seen = Vec::new();
    let updated = tracker.update(&world.cx.directory, |change| {
        seen.push(match change {
            Change::Reset => "reset".to_owned(),
            Change::Row { key, value } => format!("{}{}", value.map_or('-', |_| '+'), String::from_utf8_lossy(key)),
        });
        Ok(())
    });
    updated.expect("readable");
    seen.join(" ")
}

#[tokio::test]
async fn a_tracker_reports_changed_rows_and_starts_over_whenever_it_may_have_missed_one() {
    let world = World::start().await;
    let mut tracker = Tracker::new(keys::CELLS, "c");
    assert_eq!(changes(&world, &mut tracker), "reset +1");
    world.add_cell("d1", "us-east-1", 100).await;
    assert_eq!(changes(&world, &mut tracker), "");
    world.add_cell("c2", "us-east-1", 100).await;
    report(&world, keys::CELLS, &["c9".into()]);
    assert_eq!(changes(&world, &mut tracker), "+2 -9");

    create(&world, 1).await;
    assert!(tracker.update(&world.cx.directory, |_| Err(StoreError::Store("unreadable".into()))).is_err());
    assert_eq!(changes(&world, &mut tracker), "reset +1 +2", "after an error");
    world.cx.directory.listeners.replaced();
    assert_eq!(changes(&world, &mut tracker), "reset +1 +2", "after a checkpoint");
    report(&world, keys::CELLS, &(0..=TRACKED_KEYS_MAX).map(|n| format!("c{n}").into()).collect::<Vec<_>>());
    assert!(changes(&world, &mut tracker) == "reset +1 +2", "after too many changes");
}

#[tokio::test]
async fn a_watch_is_woken_by_its_own_account_and_by_the_fleet_but_not_by_other_accounts() {
    let world = World::start().await;
    let is_woken = |watch: &mut AccountWatch| watch.changed().now_or_never().is_some();
    let id = account(1);
    let mut watch = world.cx.directory.watch(account(1));
    drop(world.cx.directory.watch(id));
    create(&world, 2).await;
    assert!(!is_woken(&mut watch));
    create(&world, 1).await;
    assert!(is_woken(&mut watch) && !is_woken(&mut watch));
    world.advance("c1", CellState::Closed { by: ClosedBy::Operator }).await;
    assert!(is_woken(&mut watch));
    let own = [keys::running_move(id), keys::copy(id, &cell("c2")), keys::tombstone(&id.to_string())];
    for key in own.into_iter().chain([keys::HOLD_KEY.into(), keys::BACKUP_PLAN_KEY.into(), keys::drain(&cell("c2"))]) {
        report(&world, keys::META, std::slice::from_ref(&key));
        assert!(is_woken(&mut watch), "{}", String::from_utf8_lossy(&key));
    }
    world.cx.directory.listeners.replaced();
    assert!(is_woken(&mut watch));
}

#[test]
fn only_the_latest_time_of_a_scheduled_item_counts() {
    let mut schedule = Schedule::default();
    for (item, due) in [('a', Some(1)), ('b', Some(5)), ('c', Some(2)), ('d', Some(3)), ('a', Some(6)), ('c', None)] {
        schedule.set(item, due);
    }
    assert_eq!(schedule.due(5).collect::<String>(), "db");
}
