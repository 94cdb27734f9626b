//! Snapshots in a run with timelines: the server goes back to one, or a copy of it runs beside it.

use super::{Checked, Timeline, model::Server, operator::COPY_PROBLEM};
use crate::{
    fleet::{
        features::Invariant,
        history::{HOUR_MS, MINUTE_MS},
        sites::{DiskSnapshot, Site, site_of},
        steps::{ACCOUNT_COUNT, Step},
    },
    host::CrashKind,
    net::Network,
};
use bulkhead_control_plane::limits::backups::TARGET_CHECK_INTERVAL;
use parking_lot::Mutex;
use std::sync::Arc;

/// With a wrong clock, a server cannot tell how old its snapshot is. Older ones are started only with the right clock.
const SNAPSHOT_AGE_WITH_WRONG_CLOCK_MAX_MS: u64 = 5 * MINUTE_MS;

#[derive(Clone)]
pub struct Snapshot {
    disks: DiskSnapshot,
    server: Server,
    taken_at: u64,
    /// The number of successful backups before the snapshot. After another, the target is certainly ahead of it.
    backup_count: usize,
}

/// The requests that change the backup store, each with the site that sent it.
#[derive(Clone, Default)]
pub struct TargetWrites(Arc<Mutex<Vec<(Site, String)>>>);

impl TargetWrites {
    pub fn observe(network: &Network) -> Self {
        let writes = Self::default();
        let list = Arc::clone(&writes.0);
        network.0.lock().write_observer = Some(Box::new(move |host, bytes| {
            if bytes.starts_with(b"PUT /b/") || bytes.starts_with(b"DELETE /b/") {
                let request_line = bytes.split(|byte| *byte == b'\r').next().unwrap_or_default();
                list.lock().push((site_of(host), String::from_utf8_lossy(request_line).into_owned()));
            }
        }));
        writes
    }

    pub fn all(&self) -> Vec<(Site, String)> {
        self.0.lock().clone()
    }

    fn count(&self) -> usize {
        self.0.lock().len()
    }
}

impl Timeline<'_> {
    pub(super) async fn take_snapshot(&self) -> Snapshot {
        let site = self.server.site;
        self.fleet.log(format!("# a snapshot of site {site} is taken"));
        Snapshot {
            disks: self.fleet.world.submit_and_wait(move |world| world.take_snapshot(site)).await,
            server: self.server.clone(),
            taken_at: self.fleet.now_ms(),
            backup_count: self.target.backups.len(),
        }
    }

    async fn saved_snapshot(&mut self) -> Checked<Snapshot> {
        let snapshot = self.snapshot.clone().expect("the set-up takes a snapshot");
        if self.fleet.now_ms() > snapshot.taken_at + SNAPSHOT_AGE_WITH_WRONG_CLOCK_MAX_MS {
            self.return_clock(None).await?;
        }
        Ok(snapshot)
    }

    fn is_behind_target(&self, snapshot: &Snapshot) -> bool {
        self.target.backups.len() > snapshot.backup_count
    }

    /// Starts a snapshot at `site`, and makes the clients use it. Returns the server that they have used so far.
    async fn start_snapshot(&mut self, snapshot: &Snapshot, site: Site, is_test_copy: bool) -> Checked<Server> {
        let age_ms = self.fleet.now_ms() - snapshot.taken_at;
        self.fleet.log(format!("# a snapshot from {} s ago starts at site {site}", age_ms / 1_000));
        let disks = snapshot.disks.clone();
        self.fleet.world.submit_and_wait(move |world| world.start_snapshot(&disks, site)).await;

        let previous_server = self.switch_to(Server { site, is_test_copy, ..snapshot.server.clone() }).await;
        (0..ACCOUNT_COUNT).for_each(|account| self.record_change(account));
        self.check_server().await?;
        if age_ms > HOUR_MS {
            self.confirm_clock().await?;
        }
        Ok(previous_server)
    }

    fn new_site(&mut self) -> Site {
        self.last_site += 1;
        self.last_site
    }

    async fn destroy(&self, server: Server) {
        self.fleet.log(format!("# site {} is destroyed", server.site));
        self.fleet.world.submit_and_wait(move |world| world.destroy_site(server.site)).await;
    }

    /// Makes changes that the other branch of the history does not have.
    async fn make_changes(&mut self, step: Step, branch: &str) -> Checked {
        let step = Step { step_seed: step.pick(branch, &Vec::from_iter(0..1_000)), ..step };
        for account in 0..ACCOUNT_COUNT {
            self.put_any(Step { account, ..step }).await?;
        }
        if step.with_chance_one_in("revokes", 2) {
            self.revoke(step, branch).await?;
        }
        Ok(())
    }

    pub(super) async fn roll_back(&mut self, step: Step) -> Checked {
        let snapshot = self.saved_snapshot().await?;
        if step.with_chance_one_in("revocation in the target", 2) {
            self.revoke(step, "lost revocation").await?;
            self.back_up(0).await?;
        }

        self.stop_server(CrashKind::Power).await;
        let write_count = self.target_writes.count();
        self.start_snapshot(&snapshot, self.server.site, false).await?;

        if self.is_behind_target(&snapshot) {
            self.count("rollbacks behind the target");
            self.check_is_older_copy(step, write_count).await?;
            return self.take_over().await;
        }

        // The target is ahead only if the server has written to it by itself since the snapshot. If it is not, the next
        // backup continues from a position that the lost history may have passed.
        self.make_changes(step, "rolled back").await?;
        if !self.back_up_unless_older_copy(step.account).await? {
            self.check_is_older_copy(step, self.target_writes.count()).await?;
            return self.take_over().await;
        }

        self.count("rollbacks that the target does not show");
        Ok(())
    }

    /// Checks an older copy, which must not have written to the target since the target had `write_count` writes.
    async fn check_is_older_copy(&mut self, step: Step, write_count: usize) -> Checked {
        self.wait_for_problem(COPY_PROBLEM, Invariant::OlderCopyReported).await?;
        if !self.target.revoked.is_subset(&self.server.revoked) {
            self.count("revocations applied from the target");
        }
        self.server.revoked.extend(&self.target.revoked);
        self.check_server().await?;

        self.make_changes(step, "older copy").await?;
        if step.with_chance_one_in("older copy restarts", 4) {
            self.stop_server(CrashKind::Power).await;
            self.start_server().await;
            self.check_server().await?;
            self.wait_for_problem(COPY_PROBLEM, Invariant::OlderCopyReported).await?;
        }

        self.check_writes_nothing(step.account, write_count).await
    }

    async fn check_writes_nothing(&self, account: usize, write_count: usize) -> Checked {
        let backup = self.run_backup_command(account).await;
        let mut writes = self.target_writes.all().split_off(write_count);
        writes.retain(|(site, _)| *site == self.server.site);
        self.require(!backup.is_success() && writes.is_empty(), Invariant::OlderCopyReported, || {
            format!("it sent {writes:?}, and `backup start` says: {}", backup.text)
        })
    }

    /// Checks that a running server that has lost the target notices it, at the latest when it wants to back up.
    async fn check_has_lost_target(&self, account: usize) -> Checked {
        let backup = self.run_backup_command(account).await;
        self.require(!backup.is_success(), Invariant::OlderCopyReported, || "two servers back up alternately".into())?;
        self.wait_for_problem(COPY_PROBLEM, Invariant::OlderCopyReported).await
    }

    /// Declares the older copy to be the real server.
    async fn take_over(&mut self) -> Checked {
        self.run_until_success(Invariant::OperationsFinish, "backup take-over --yes").await?;
        self.server.is_test_copy = false;
        self.target.may_be_revoked.extend(&self.server.revoked);
        self.server.revoked.extend(&self.target.revoked);

        self.wait_for_end_of_problem(COPY_PROBLEM, Invariant::OperationsFinish).await?;
        self.back_up_all().await?;
        self.resume_paused_rules().await
    }

    pub(super) async fn run_copy(&mut self, step: Step) -> Checked {
        let source = step.pick("source", &["running", "running", "running", "saved", "stopped"]);
        if source == "stopped" {
            return self.run_copy_of_stopped_server(step).await;
        }

        if step.with_chance_one_in("idle original", 2) {
            // The next file of the audit log is then not due for a while, so the copy is likely to write first.
            self.let_jobs_run().await;
        }

        let saved_snapshot = if source == "saved" { Some(self.saved_snapshot().await?) } else { None };

        // With this backup, the original has seen its own claim since any restart, pause or change of its clock.
        self.back_up(step.account).await?;
        let snapshot = match saved_snapshot {
            Some(snapshot) => snapshot,
            None => self.take_snapshot().await,
        };

        self.make_changes(step, "before the copy").await?;
        if step.with_chance_one_in("original writes first", 4) {
            self.back_up(0).await?;
        }

        let write_count = self.target_writes.count();
        let site = self.new_site();
        let original = self.start_snapshot(&snapshot, site, true).await?;
        if self.is_behind_target(&snapshot) {
            self.count("copies behind the target");
            self.check_is_older_copy(step, write_count).await?;
        } else {
            self.make_changes(step, "copy").await?;
            for account in 0..ACCOUNT_COUNT {
                if self.back_up_unless_older_copy(account).await? {
                    self.count("copies that wrote first");
                }
            }
        }

        let copy = self.switch_to(original).await;
        self.check_original_ignores_copy(step).await?;

        let original = self.switch_to(copy).await;
        self.check_has_lost_target(step.account).await?;
        self.end_copy(step, original).await
    }

    async fn check_original_ignores_copy(&mut self, step: Step) -> Checked {
        if step.with_chance_one_in("notices by itself", 8) {
            self.fleet.sleep_ms((TARGET_CHECK_INTERVAL.as_secs() + 5) * 1_000).await;
        } else {
            // The other account's newest backup may still be the copy's.
            self.put_any(step).await?;
            self.back_up(step.account).await?;
        }

        self.check_is_original().await?;
        self.check_server().await
    }

    /// Applies one of the two remedies to the copy, or none, and destroys the server that is not the real one.
    async fn end_copy(&mut self, step: Step, original: Server) -> Checked {
        match step.pick("remedy", &["none", "detach", "take-over"]) {
            "detach" => {
                let write_count = self.target_writes.count();
                self.run_until_success(Invariant::OperationsFinish, "backup detach").await?;
                self.wait_for_end_of_problem(COPY_PROBLEM, Invariant::OperationsFinish).await?;
                self.check_writes_nothing(step.account, write_count).await?;
                self.count("copies detached");
            }
            "take-over" => {
                self.take_over().await?;
                self.count("copies that took over");
                return self.check_loser_and_destroy(original, step.account).await;
            }
            _ => {}
        }

        let copy = self.switch_to(original).await;
        self.destroy(copy).await;
        Ok(())
    }

    async fn check_loser_and_destroy(&mut self, loser: Server, account: usize) -> Checked {
        let winner = self.switch_to(loser).await;
        self.check_has_lost_target(account).await?;
        let loser = self.switch_to(winner).await;
        self.destroy(loser).await;
        self.check_is_original().await
    }

    /// Starts a copy while the original is stopped. Nothing tells the two apart, so whichever starts first continues,
    /// and the other is the older copy.
    async fn run_copy_of_stopped_server(&mut self, step: Step) -> Checked {
        self.stop_server(CrashKind::Kill).await;
        let snapshot = self.take_snapshot().await;
        let site = self.new_site();
        let original = self.start_snapshot(&snapshot, site, false).await?;
        self.make_changes(step, "copy").await?;
        self.back_up(0).await?;

        let copy = self.switch_to(original).await;
        let write_count = self.target_writes.count();
        self.start_server().await;
        self.check_is_older_copy(step, write_count).await?;
        self.take_over().await?;
        self.count("copies of a stopped original");
        self.check_loser_and_destroy(copy, step.account).await
    }
}
