//! Tests of keeping, saving and confirming the trusted time.

use super::*;
use crate::medium::StorageMedium;
use bulkhead_model::clock::ClockJump;
use std::{fs, path::Path, time::Duration};

fn day(number: u64) -> Timestamp {
    Timestamp(1_750_000_000_000).plus(Duration::from_hours(24 * number))
}

/// Starts a process whose clock shows `clock_time`.
async fn start(dir: &Path, clock_time: Timestamp, stored_time: Timestamp) -> Arc<TrustedTimeKeeper> {
    start_with_copy(dir, SavedState::Missing, clock_time, stored_time).await
}

async fn start_with_copy(
    dir: &Path,
    copy: SavedState,
    clock_time: Timestamp,
    stored_time: Timestamp,
) -> Arc<TrustedTimeKeeper> {
    let env = Env::for_tests(1);
    env.clock.set_manual_time(clock_time);
    let keeper = TrustedTimeKeeper::new(TrustedTimeStorage::new(dir, &StorageMedium::Files), Arc::default(), env);
    keeper.restore(copy, stored_time).await;
    keeper.save().await.expect("the directory is writable");
    keeper
}

fn jump(keeper: &TrustedTimeKeeper) -> Option<(Timestamp, Timestamp)> {
    keeper.env.clock.jump().map(|ClockJump { clock_time, trusted_time }| (clock_time, trusted_time))
}

fn tell(from: &TrustedTimeKeeper, to: &TrustedTimeKeeper) {
    to.on_responses(vec![(NodeId(1), from.respond(&to.build_request(2)))], to.env.clock.now());
}

#[tokio::test(start_paused = true)]
async fn jump_is_held_across_restarts_until_the_clock_returns_or_is_confirmed() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    start(dir, day(0), Timestamp(0)).await;
    let after_reboot = day(0).plus(Duration::from_mins(30));
    assert_eq!(jump(&*start(dir, after_reboot, day(0)).await), None);

    assert_eq!(jump(&*start(dir, day(100), day(0)).await), Some((day(100), after_reboot)));
    assert_eq!(jump(&*start(dir, day(100), day(100)).await), Some((day(100), after_reboot)));
    assert_eq!(jump(&*start(dir, after_reboot, day(100)).await), None);

    let keeper = start(dir, day(365), day(0)).await;
    keeper.env.clock.confirm();
    keeper.save().await.expect("the directory is writable");
    assert_eq!(jump(&*start(dir, day(365), day(0)).await), None);
}

#[tokio::test(start_paused = true)]
async fn stored_time_in_the_future_is_a_jump_without_a_saved_time() {
    let dir = tempfile::tempdir().expect("a directory");
    let keeper = start(dir.path(), day(0), day(100)).await;
    assert_eq!((keeper.env.clock.expiry_time(), keeper.env.clock.wall_time()), (day(0), day(100)));
}

#[tokio::test(start_paused = true)]
async fn damaged_file_does_not_make_a_jump_trusted() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("TRUSTED_TIME");
    start(dir.path(), day(0), Timestamp(0)).await;

    let mut bytes = fs::read(&file).expect("the file exists");
    bytes[3] ^= 1;
    fs::write(&file, bytes).expect("writable");
    assert_eq!(jump(&*start(dir.path(), day(100), day(100)).await), Some((day(100), day(0))), "one copy is left");

    fs::write(&file, "").expect("writable");
    assert_eq!(jump(&*start(dir.path(), day(100), day(1)).await), Some((day(100), day(1))), "none is left");
    assert_eq!(jump(&*start(dir.path(), day(100), day(100)).await), Some((day(100), day(1))), "it was written again");
}

#[tokio::test(start_paused = true)]
async fn lost_file_does_not_make_a_jump_trusted() {
    let dir = tempfile::tempdir().expect("a directory");
    let first_start = start(dir.path(), day(50), day(0)).await;
    assert_eq!(jump(&first_start), None, "the data is from a release that kept no trusted time");

    let copy = first_start.pending_copy.lock().expect("a save also updates the copy");
    fs::remove_file(dir.path().join("TRUSTED_TIME")).expect("the file exists");
    let keeper = start_with_copy(dir.path(), SavedState::Intact(copy), day(100), day(100)).await;
    assert_eq!(jump(&keeper), Some((day(100), day(50))));
}

#[tokio::test(start_paused = true)]
async fn peers_that_jump_together_hold_and_a_peer_that_kept_running_confirms() {
    let dirs = [(); 4].map(|()| tempfile::tempdir().expect("a directory"));
    let running = start(dirs[0].path(), day(0), Timestamp(0)).await;
    let jumped = start(dirs[1].path(), day(0), Timestamp(0)).await;
    start(dirs[2].path(), day(0), Timestamp(0)).await;
    let restarted = start(dirs[2].path(), day(100), day(0)).await;
    let new_node = start(dirs[3].path(), day(100), Timestamp(0)).await;
    jumped.env.clock.set_manual_time(day(100));

    for (from, to) in [(&new_node, &jumped), (&restarted, &jumped), (&jumped, &restarted), (&jumped, &new_node)] {
        tell(from, to);
        assert_eq!(jump(to), Some((day(100), day(0))));
    }

    tokio::time::advance(Duration::from_hours(24 * 100)).await;
    running.env.clock.set_manual_time(day(100));
    let restarted = start(dirs[2].path(), day(100), day(0)).await;
    assert!(jump(&restarted).is_some());
    tell(&running, &restarted);
    assert_eq!(jump(&restarted), None);
}
