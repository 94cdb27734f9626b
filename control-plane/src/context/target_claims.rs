//! The state of this process's claims of the backup target: whether the process has kept running since it last saw its
//! own claim, and whether the start of a standalone server still waits for the comparison.

use crate::{
    directory::{Directory, read, record::target_claims::TargetClaims},
    limits::backups::{PAUSE_TOLERANCE, START_COMPARISON_WAIT},
    upgrade,
};
use bulkhead_hosting::{
    error::{HostError, io_error_at},
    files::write_atomically,
};
use bulkhead_model::Timestamp;
use bulkhead_raft_store::StoreError;
use bulkhead_service::{durable::not_found_as_none, env::Clock};
use parking_lot::Mutex;
use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

const PROVISIONAL_FILE: &str = "backup-claims.json";

/// Cheap to clone.
#[derive(Clone, Default)]
pub struct TargetClaimState {
    /// Held while a claim is added. Holds the number of this process's last claim, and when it was begun.
    pub last_claim: Arc<tokio::sync::Mutex<Option<(u32, Instant)>>>,
    /// Held while the provisional claims change, or move into the directory.
    pub file_lock: Arc<tokio::sync::Mutex<()>>,
    runs: Arc<Mutex<Runs>>,
    provisional_file: PathBuf,
    provisional_claims: Arc<Mutex<Option<TargetClaims>>>,
    /// Cancelled when the start no longer waits.
    start_wait: Option<CancellationToken>,
    start_deadline: Arc<Mutex<Option<Instant>>>,
}

/// A period in which the process has run without a pause or a jump of its clock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Run(u64);

#[derive(Default)]
struct Runs {
    current: Run,
    last_check: Option<(Instant, Timestamp)>,
    saw_own_claim_in: Option<Run>,
    claimed_in: Option<Run>,
}

impl Runs {
    fn check(&mut self, now: Instant, wall_time: Timestamp) -> Run {
        if let Some((last_instant, last_wall_time)) = self.last_check.replace((now, wall_time)) {
            let elapsed = now.saturating_duration_since(last_instant);
            let expected = last_wall_time.plus(elapsed);
            let has_jumped = wall_time > expected.plus(PAUSE_TOLERANCE) || wall_time.plus(PAUSE_TOLERANCE) < expected;
            self.current.0 += u64::from(has_jumped || elapsed > PAUSE_TOLERANCE);
        }
        self.current
    }
}

/// Whether claims are recorded in the directory, and not provisionally in a file.
pub fn is_in_directory(directory: &Directory) -> bool {
    upgrade::TARGET_CLAIMS.is_open_at(directory.raft_replica().format_version())
}

pub fn is_sole_voter(directory: &Directory) -> bool {
    directory.raft_replica().status().voters.len() <= 1
}

impl TargetClaimState {
    /// Without its provisional claims, a server recognises no claim in the target, which is reported and is safe.
    pub fn open(data_dir: &Path, delays_start: bool) -> Self {
        let provisional_file = data_dir.join(PROVISIONAL_FILE);
        let claims = fs::read(&provisional_file).and_then(|bytes| Ok(serde_json::from_slice::<TargetClaims>(&bytes)?));
        let claims = not_found_as_none(claims).unwrap_or_else(|error| {
            tracing::error!(%error, "cannot read {}", provisional_file.display());
            None
        });

        Self {
            provisional_file,
            provisional_claims: Arc::new(Mutex::new(claims)),
            start_wait: delays_start.then(CancellationToken::new),
            ..Self::default()
        }
    }

    /// Returns the claims, wherever they are recorded.
    pub fn local_claims(&self, directory: &Directory) -> Result<TargetClaims, StoreError> {
        self.provisional_claims(directory).map_or_else(|| read::backups::target_claims(&directory.local_view()), Ok)
    }

    /// The file is outdated once other nodes can lead.
    pub fn provisional_claims(&self, directory: &Directory) -> Option<TargetClaims> {
        let claims = self.provisional_claims.lock().clone();
        claims.filter(|_| is_sole_voter(directory))
    }

    /// Changes the file durably, or removes it if `change` returns `None`. Blocks.
    pub fn change_provisional_claims(
        &self,
        change: impl FnOnce(Option<TargetClaims>) -> Option<TargetClaims>,
    ) -> Result<(), HostError> {
        let file = &self.provisional_file;
        let mut stored = self.provisional_claims.lock();
        let claims = change(stored.clone());
        match &claims {
            Some(claims) => {
                let text = serde_json::to_string(claims).expect("plain data");
                write_atomically(file, &text)?;
            }
            // The file must not return after a power cut, because it would replace newer claims.
            None => not_found_as_none(fs::remove_file(file))
                .and_then(|_| fs::File::open(file.parent().unwrap_or(file))?.sync_all())
                .map_err(io_error_at(file))?,
        }

        *stored = claims;
        Ok(())
    }

    /// Must be called regularly, or the process counts as paused.
    pub fn current_run(&self, clock: &Clock) -> Run {
        self.runs.lock().check(clock.now(), clock.wall_time())
    }

    /// Records that the newest claim was this fleet's own at some time in `run`.
    pub fn record_own_claim_seen(&self, run: Run) {
        self.runs.lock().saw_own_claim_in = Some(run);
    }

    pub fn has_kept_running_since_own_claim(&self, clock: &Clock) -> bool {
        let run = self.current_run(clock);
        self.runs.lock().saw_own_claim_in == Some(run)
    }

    pub fn record_claim_added(&self, run: Run) {
        self.record_own_claim_seen(run);
        self.runs.lock().claimed_in = Some(run);
    }

    pub fn has_claimed_in(&self, run: Run) -> bool {
        self.runs.lock().claimed_in == Some(run)
    }

    /// Whether this process is a standalone server, or began as one.
    pub fn is_on_server(&self) -> bool {
        self.start_wait.is_some()
    }

    pub fn is_start_waiting(&self) -> bool {
        self.start_wait.as_ref().is_some_and(|wait| !wait.is_cancelled())
    }

    pub async fn wait_for_start(self) {
        if let Some(wait) = self.start_wait {
            wait.cancelled().await;
        }
    }

    /// Starts the time limit of the wait again.
    pub fn record_start_progress(&self, clock: &Clock) {
        *self.start_deadline.lock() = Some(clock.now() + START_COMPARISON_WAIT);
    }

    pub fn is_start_overdue(&self, clock: &Clock) -> bool {
        self.start_deadline.lock().is_some_and(|deadline| clock.now() >= deadline)
    }

    pub fn end_start_wait(&self) {
        self.start_wait.iter().for_each(CancellationToken::cancel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::Env;
    use std::time::Duration;

    #[tokio::test]
    async fn pause_or_clock_jump_starts_a_new_run() {
        let start = Env::for_tests(1).clock.now();
        let mut runs = Runs::default();
        let mut check = |seconds, wall_seconds: u64| {
            runs.check(start + Duration::from_secs(seconds), Timestamp(wall_seconds * 1_000)).0
        };

        assert_eq!([check(0, 1_000), check(5, 1_006)], [0, 0]);
        assert_eq!([check(10, 2_000), check(15, 1_000), check(100, 1_085), check(105, 1_090)], [1, 2, 3, 3]);
    }
}
