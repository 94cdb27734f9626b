//! Sets the directory's time back when it is far ahead of the leader's.
//!
//! A clock that jumps back does not move the leader's time until it is confirmed, so it cannot cause this.

use super::command::TimeCommand;
use crate::{
    context::{Context, controller::Controller},
    directory::{DirectoryError, read},
    limits::RECONCILE_INTERVAL,
    upgrade::TIME_CORRECTION,
};
use bulkhead_model::clock::is_far_ahead;
use bulkhead_service::jobs::Job;
use std::time::Duration;

pub struct DirectoryTimeController(pub Context);

impl Job for DirectoryTimeController {
    const NAME: &'static str = "time";
    type Error = DirectoryError;

    async fn step(&mut self) -> Result<Duration, DirectoryError> {
        let Context { directory, env, .. } = &self.0;
        let stored_time = read::meta(&directory.local_view())?.last_command_at;
        let now = env.clock.wall_time();
        if is_far_ahead(stored_time, now)
            && env.clock.jump().is_none()
            && !env.clock.may_be_wrong()
            && TIME_CORRECTION.is_open_at(directory.raft_replica().format_version())
        {
            tracing::warn!("the time of the stored settings is ahead of the clock; setting it back");
            directory.propose(TimeCommand::SetTimeBack { to: now }).await?;
        }
        Ok(RECONCILE_INTERVAL)
    }
}

impl Controller for DirectoryTimeController {
    const RUNS_ON_HOLD: bool = true;
    const WAKES_ON_CHANGE: bool = false;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{directory::command::Command, testing::ControlPlaneFixture};

    #[tokio::test]
    async fn time_goes_back_when_the_clock_returns_but_not_when_it_jumps_back() {
        let fixture = ControlPlaneFixture::start().await;
        assert!(fixture.cx.directory.wait_for_gate(TIME_CORRECTION).await);
        let clock = &fixture.cx.env.clock;
        let now = clock.wall_time();
        let future = now.plus(Duration::from_hours(2_400));
        clock.set_trusted_time(now, now);
        clock.set_manual_time(future);
        fixture.propose(Command::RecordAuditEntry { action: "Test".into(), target: "test".into() }).await;

        let mut controller = DirectoryTimeController(fixture.cx.clone());
        for (clock_time, expected) in [(future, future), (now.minus(Duration::from_hours(48)), future), (now, now)] {
            clock.set_manual_time(clock_time);
            controller.step().await.expect("the directory has a leader");
            assert_eq!(read::meta(&fixture.cx.directory.local_view()).expect("readable").last_command_at, expected);
        }
    }
}
