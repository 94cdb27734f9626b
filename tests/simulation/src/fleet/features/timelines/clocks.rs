//! Wrong clocks in a run with timelines, and time that really passes.

use super::{Checked, Timeline, model::Version, operator::CLOCK_PROBLEM, pick_restart};
use crate::{
    fleet::{
        features::{Invariant, objects},
        history::{DAY_MS, HOUR_MS, MINUTE_MS},
        steps::{ACCOUNT_COUNT, Step},
    },
    host::CrashKind,
};
use bulkhead_api::{BackupOverview, periods::format_with_millis};
use bulkhead_control_plane::directory::rules::cell::format_time;
use bulkhead_model::Timestamp;

const CLOCK_ERRORS_MS: [u64; 6] = [3 * HOUR_MS, 5 * DAY_MS, 40 * DAY_MS, 40 * DAY_MS, 400 * DAY_MS, 3_650 * DAY_MS];
/// The time that jobs are given to act on a new time.
const REACTION_MS: u64 = 2_000;
/// The number of writes, `REACTION_MS` apart, of which one must get the right date after the clock has returned.
const DATE_ATTEMPTS: usize = 10;

impl Timeline<'_> {
    async fn set_clock(&mut self, error_ms: i64, restart: Option<CrashKind>) {
        if let Some(crash_kind) = restart {
            self.stop_server(crash_kind).await;
        }

        self.clock_error_ms = error_ms;
        let now = self.fleet.now_ms();
        let [shown, truth] = [now.saturating_add_signed(error_ms), now].map(|time| format_time(Timestamp(time)));
        self.fleet.log(format!("# the clocks show {shown} at {truth}"));
        self.fleet.world.submit_and_wait(move |world| world.set_clock_error(error_ms)).await;

        if restart.is_some() {
            self.start_server().await;
        }
    }

    /// Lets enough time pass for the lifecycle job and the other periodic jobs to run.
    pub(super) async fn let_jobs_run(&self) {
        // Skipped time would make the requests of a backup that the last step has started time out.
        self.fleet.sleep_ms(REACTION_MS).await;
        self.fleet.jump_clocks(2 * MINUTE_MS).await;
        self.fleet.sleep_ms(REACTION_MS).await;
    }

    pub(super) async fn set_wrong_clock(&mut self, step: Step) -> Checked {
        let error_ms = step.pick("error", &CLOCK_ERRORS_MS).cast_signed() * step.pick("direction", &[1, 1, -1]);
        self.set_clock(error_ms, pick_restart(step)).await;

        // The locks must hold from the first request on, and also once the jump has been noticed.
        self.check_server().await?;
        self.wait_for_problem(CLOCK_PROBLEM, Invariant::HealthReportsRisks).await?;
        self.put_any(step).await?;
        self.let_jobs_run().await;
        self.check_server().await
    }

    /// Sometimes corrects the clock during a backup.
    pub(super) async fn set_right_clock(&mut self, step: Step) -> Checked {
        if self.clock_error_ms != 0 && step.with_chance_one_in("during a backup", 2) {
            self.run_command(&format!("backup start {} --wait 0", self.fleet.account_id(step.account))).await;
            self.fleet.sleep_ms(step.pick("correct after", &[50, 100, 200, 400])).await;
        }
        self.return_clock(pick_restart(step)).await
    }

    /// Corrects the clock if it is wrong, and checks that the server recovers without an operator.
    pub(super) async fn return_clock(&mut self, restart: Option<CrashKind>) -> Checked {
        if self.clock_error_ms == 0 {
            return Ok(());
        }

        self.set_clock(0, restart).await;
        self.check_server().await?;
        self.wait_for_end_of_problem(CLOCK_PROBLEM, Invariant::ClockRecovers).await?;
        self.check_dates().await?;
        self.check_backup_schedule().await?;
        self.check_rewind().await?;
        self.count("clocks returned");
        Ok(())
    }

    fn new_plain_version(&self, key: &'static str) -> Version {
        objects::new_write(self.fleet, 0, objects::unversioned_bucket(0), key, false).into()
    }

    async fn check_dates(&mut self) -> Checked {
        let mut date = String::new();
        for _ in 0..DATE_ATTEMPTS {
            let version = self.new_plain_version("dated");
            let label = version.write.label();
            self.put(version).await?;

            date = self.list(0).await?.remove(&label).map(|listed| listed.last_modified).unwrap_or_default();
            let now = self.fleet.now_ms();
            if (format_time(Timestamp(now - MINUTE_MS))..format_time(Timestamp(now + MINUTE_MS))).contains(&date) {
                return Ok(());
            }
            self.fleet.sleep_ms(REACTION_MS).await;
        }

        self.require(false, Invariant::ClockRecovers, || format!("a new object is dated {date}"))
    }

    async fn check_backup_schedule(&self) -> Checked {
        let is_due_within_a_day = async || {
            let overview: BackupOverview = self.fleet.query_cli("backup list").await?;
            let limit = self.fleet.now_ms() + DAY_MS + HOUR_MS;
            let due_times: Vec<_> = overview.accounts.iter().map(|status| status.due_at).collect();
            if due_times.len() == ACCOUNT_COUNT && due_times.iter().all(|due_at| due_at.0 <= limit) {
                return Ok(());
            }
            Err(format!("the next backups are due at {:?}", Vec::from_iter(due_times.into_iter().map(format_time))))
        };
        self.eventually(Invariant::ClockRecovers, is_due_within_a_day).await
    }

    /// Checks that a rewind to a moment ago undoes one write, and none that was dated by the wrong clock.
    async fn check_rewind(&mut self) -> Checked {
        self.fleet.sleep_ms(1_100).await;
        let time = format_with_millis(Timestamp(self.fleet.now_ms()));
        self.fleet.sleep_ms(200).await;

        let contents_before = self.server.accounts[0].clone();
        self.put(self.new_plain_version("rewound")).await?;
        let command_line = format!("account rewind {} --at {time} --yes --wait 30", self.fleet.account_id(0));
        self.run_until_success(Invariant::ClockRecovers, &command_line).await?;

        self.server.accounts[0] = contents_before;
        self.record_change(0);
        self.check_server().await?;
        self.resume_paused_rules().await
    }

    /// Lets days pass while the server runs.
    pub(super) async fn let_time_pass(&mut self, step: Step) -> Checked {
        self.fleet.jump_clocks(step.pick("days", &[2, 2, 8, 35]) * DAY_MS).await;
        self.fleet.sleep_ms(REACTION_MS).await;
        self.check_server().await?;
        if self.clock_error_ms == 0 {
            self.wait_for_end_of_problem(CLOCK_PROBLEM, Invariant::ClockRecovers).await?;
        }
        Ok(())
    }

    /// Keeps the server off for a long time. A wrong clock could hide that, so it is corrected first.
    pub(super) async fn switch_off(&mut self, step: Step) -> Checked {
        self.return_clock(None).await?;
        self.stop_server(step.pick("how", &[CrashKind::Kill, CrashKind::Power])).await;
        self.fleet.jump_clocks(step.pick("downtime", &[3 * HOUR_MS, 8 * DAY_MS, 400 * DAY_MS])).await;
        self.start_server().await;

        self.check_server().await?;
        self.confirm_clock().await?;
        self.let_jobs_run().await;
        self.check_server().await?;
        self.check_is_original().await
    }

    /// Checks that a server that has missed hours reports it, and needs one command.
    pub(super) async fn confirm_clock(&self) -> Checked {
        self.wait_for_problem(CLOCK_PROBLEM, Invariant::HealthReportsRisks).await?;
        self.run_until_success(Invariant::ClockRecovers, "clock confirm").await?;
        self.wait_for_end_of_problem(CLOCK_PROBLEM, Invariant::ClockRecovers).await?;
        self.count("clocks confirmed");
        Ok(())
    }
}
