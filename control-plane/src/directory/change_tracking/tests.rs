//! Tests of [`ChangeTracker`] and [`AccountWatch`].

use super::{AccountWatch, ChangeTracker, TableChange, TimeOrderedMap};
use crate::{
    directory::{command::Command, keys},
    limits::TRACKED_CHANGED_KEYS_MAX,
    machine::tests::{account_id, cell_id, new_account},
    testing::ControlPlaneFixture,
};
use bulkhead_api::{CellState, ClosedBy};
use bulkhead_raft_store::{StateColumnFamily, StateObserver as _, StoreError};
use futures::FutureExt as _;

async fn create_account(fixture: &ControlPlaneFixture, n: u64) {
    fixture.propose(Command::CreateAccount(new_account(n, &["c1"]))).await;
}

fn notify_written(fixture: &ControlPlaneFixture, family: StateColumnFamily, keys: &[Vec<u8>]) {
    fixture.cx.directory.listeners.on_rows_written(&mut keys.iter().map(|key| (family, key.as_slice(), None)));
}

fn describe_changes(fixture: &ControlPlaneFixture, tracker: &mut ChangeTracker) -> String {
    let mut lines = Vec::new();
    let result = tracker.visit_changes(&fixture.cx.directory, |change| {
        lines.push(match change {
            TableChange::Reset => "reset".to_owned(),
            TableChange::Row { key, value } => {
                format!("{}{}", value.map_or('-', |_| '+'), String::from_utf8_lossy(key))
            }
        });
        Ok(())
    });

    result.expect("readable");
    lines.join(" ")
}

#[tokio::test]
async fn tracker_reports_changed_rows_and_resets_if_it_may_have_missed_any() {
    let fixture = ControlPlaneFixture::start().await;
    let mut tracker = ChangeTracker::new(keys::CELLS, "c");
    assert_eq!(describe_changes(&fixture, &mut tracker), "reset +1");
    fixture.add_cell("d1", "us-east-1", 100).await;
    assert_eq!(describe_changes(&fixture, &mut tracker), "");
    fixture.add_cell("c2", "us-east-1", 100).await;
    notify_written(&fixture, keys::CELLS, &["c9".into()]);
    assert_eq!(describe_changes(&fixture, &mut tracker), "+2 -9");

    create_account(&fixture, 1).await;
    assert!(tracker.visit_changes(&fixture.cx.directory, |_| Err(StoreError::Store("unreadable".into()))).is_err());
    assert_eq!(describe_changes(&fixture, &mut tracker), "reset +1 +2", "after an error");
    fixture.cx.directory.listeners.on_state_replaced();
    assert_eq!(describe_changes(&fixture, &mut tracker), "reset +1 +2", "after a Raft checkpoint was installed");
    notify_written(
        &fixture,
        keys::CELLS,
        &(0..=TRACKED_CHANGED_KEYS_MAX).map(|n| format!("c{n}").into()).collect::<Vec<_>>(),
    );
    assert!(describe_changes(&fixture, &mut tracker) == "reset +1 +2", "after too many changes");
}

#[tokio::test]
async fn watch_wakes_only_for_own_account_and_fleet_wide_changes() {
    let fixture = ControlPlaneFixture::start().await;
    let is_woken = |watch: &mut AccountWatch| watch.changed().now_or_never().is_some();
    let id = account_id(1);
    let mut watch = fixture.cx.directory.watch_account(account_id(1));
    drop(fixture.cx.directory.watch_account(id));
    create_account(&fixture, 2).await;
    assert!(!is_woken(&mut watch));
    create_account(&fixture, 1).await;
    assert!(is_woken(&mut watch) && !is_woken(&mut watch));
    fixture.set_cell_state("c1", CellState::Closed { by: ClosedBy::Operator }).await;
    assert!(is_woken(&mut watch));

    let account_keys =
        [keys::running_move(id), keys::account_copy(id, &cell_id("c2")), keys::tombstone(&id.to_string())];
    for key in account_keys.into_iter().chain([
        keys::HOLD_KEY.into(),
        keys::BACKUP_CONFIG_KEY.into(),
        keys::drain(&cell_id("c2")),
    ]) {
        notify_written(&fixture, keys::META, std::slice::from_ref(&key));
        assert!(is_woken(&mut watch), "{}", String::from_utf8_lossy(&key));
    }

    fixture.cx.directory.listeners.on_state_replaced();
    assert!(is_woken(&mut watch));
}

#[test]
fn schedule_keeps_only_latest_time_of_each_item() {
    let mut schedule = TimeOrderedMap::default();
    for (item, due) in [('a', Some(1)), ('b', Some(5)), ('c', Some(2)), ('d', Some(3)), ('a', Some(6)), ('c', None)] {
        schedule.set(item, due);
    }
    assert_eq!(schedule.due_items(5).collect::<String>(), "db");
}
