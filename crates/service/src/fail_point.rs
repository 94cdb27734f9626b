//! Named points at which a process aborts, so that a crash test can target the critical moments.
//!
//! Fail points are always compiled in, and do nothing unless armed (enabled): reaching one costs an atomic read. An
//! environment variable arms a point, in test processes only. Other processes refuse to start if the variable is set,
//! because a variable that was left set by mistake would crash a node.

use std::sync::{
    OnceLock,
    atomic::{AtomicU64, Ordering},
};

/// The environment variable that arms a point. Its value is `name:count`: abort when point `name` is reached for the
/// `count`th time.
pub const ENV_VARIABLE: &str = "BULKHEAD_FAIL_POINT";

static ARMED: OnceLock<ArmedPoint> = OnceLock::new();

/// A point between two steps of an operation, at which a crash leaves only the first step done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailPoint {
    /// Entries are written to the Raft log but not synced.
    LogAppended,
    /// Entries are synced but not acknowledged.
    LogSynced,
    /// The log no longer has the entries that a checkpoint covers, but their files still exist.
    LogPurged,
    /// A batch of log entries is applied to the state, but no result has been sent to the callers.
    StateWritten,
    /// Chunks are written to their extent but not synced.
    ChunkWritten,
    /// Chunks are synced but not acknowledged.
    ChunkSynced,
    /// A checkpoint is complete but does not have its final name yet.
    CheckpointCreated,
    /// A checkpoint from the leader is complete but does not have its final name yet.
    CheckpointReceived,
    /// A received checkpoint has become a complete new database (a *generation*), but the old one is still in use.
    GenerationLinked,
    /// The new database generation is in use, but the old one still exists.
    GenerationSwitched,
    /// A request that a test has marked to crash the node, in order to test quarantine, is about to be executed.
    CrashTestRequest,
    /// The control plane has executed a step of a cell's lifecycle, but has not recorded it.
    CellStepExecuted,
    /// A step of a cell's lifecycle is recorded, but the next one has not been executed.
    CellStepRecorded,
    /// A process has been started, but its pid is not recorded.
    ProcessStarted,
    /// A cell or the directory has confirmed a step of a move, and the next one has not been executed.
    MoveStep,
    /// The source cell of an account move is fenced, but the directory has not yet recorded the switch to the target.
    MoveFenced,
    /// A step of a backup or restore has been executed, and the next one has not.
    BackupStep,
    /// A cell has responded to a transfer worker's call, other than a status call.
    WorkerCall,
    /// A transfer worker has seen that the source of a move is fenced, but has not yet copied the last changes.
    WorkerCutover,
}

/// An invalid fail point setting, which prevents the process from starting.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FailPointError {
    #[error(
        "{ENV_VARIABLE} is allowed only on nodes of the dev blueprint and on a control plane that listens on loopback; \
         unset it"
    )]
    NotAllowed,
    #[error("{ENV_VARIABLE} is {found:?}, but must be NAME:COUNT with a count of at least 1; names: {valid_names}")]
    Malformed { found: String, valid_names: String },
}

#[derive(Debug)]
struct ArmedPoint {
    point: FailPoint,
    remaining_hits: AtomicU64,
}

impl FailPoint {
    const ALL: [Self; 19] = [
        Self::LogAppended,
        Self::LogSynced,
        Self::LogPurged,
        Self::StateWritten,
        Self::ChunkWritten,
        Self::ChunkSynced,
        Self::CheckpointCreated,
        Self::CheckpointReceived,
        Self::GenerationLinked,
        Self::GenerationSwitched,
        Self::CrashTestRequest,
        Self::CellStepExecuted,
        Self::CellStepRecorded,
        Self::ProcessStarted,
        Self::MoveStep,
        Self::MoveFenced,
        Self::BackupStep,
        Self::WorkerCall,
        Self::WorkerCutover,
    ];

    /// Returns the name by which the environment variable refers to this point.
    pub fn name(self) -> &'static str {
        match self {
            Self::LogAppended => "log-appended",
            Self::LogSynced => "log-synced",
            Self::LogPurged => "log-purged",
            Self::StateWritten => "state-written",
            Self::ChunkWritten => "chunk-written",
            Self::ChunkSynced => "chunk-synced",
            Self::CheckpointCreated => "checkpoint-made",
            Self::CheckpointReceived => "checkpoint-received",
            Self::GenerationLinked => "generation-linked",
            Self::GenerationSwitched => "generation-switched",
            Self::CrashTestRequest => "poison-request",
            Self::CellStepExecuted => "cell-step-taken",
            Self::CellStepRecorded => "cell-step-recorded",
            Self::ProcessStarted => "process-started",
            Self::MoveStep => "move-step",
            Self::MoveFenced => "move-fenced",
            Self::BackupStep => "backup-step",
            Self::WorkerCall => "worker-call",
            Self::WorkerCutover => "worker-cutover",
        }
    }

    /// Marks this point in the code. Aborts the process if the point is armed and its count is reached.
    pub fn hit(self) {
        if let Some(armed) = ARMED.get()
            && armed.count_hit_and_check_abort(self)
        {
            eprintln!("aborting at {}, as requested by {ENV_VARIABLE}", self.name());
            std::process::abort();
        }
    }
}

impl ArmedPoint {
    fn parse(text: &str) -> Result<Self, FailPointError> {
        let try_parse = || {
            let (name, count) = text.split_once(':')?;
            let point = FailPoint::ALL.into_iter().find(|point| point.name() == name)?;
            let remaining_hits = count.parse().ok().filter(|count| *count > 0)?;
            Some(Self { point, remaining_hits: AtomicU64::new(remaining_hits) })
        };
        let valid_names = FailPoint::ALL.map(FailPoint::name).join(", ");
        try_parse().ok_or_else(|| FailPointError::Malformed { found: text.to_owned(), valid_names })
    }

    fn count_hit_and_check_abort(&self, hit_point: FailPoint) -> bool {
        self.point == hit_point && self.remaining_hits.fetch_sub(1, Ordering::Relaxed) == 1
    }
}

/// Arms the point given in the environment variable, if it is set. Called once, at startup.
///
/// # Errors
/// Fails if the variable is set and `is_allowed` is false, or its value is malformed.
pub fn enable_from_env(is_allowed: bool) -> Result<(), FailPointError> {
    let Some(text) = std::env::var_os(ENV_VARIABLE) else { return Ok(()) };
    if !is_allowed {
        return Err(FailPointError::NotAllowed);
    }
    let armed = ArmedPoint::parse(&text.to_string_lossy())?;
    ARMED.get_or_init(|| armed);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_armed_point_triggers_at_the_requested_count() {
        let armed = ArmedPoint::parse("chunk-written:3").expect("a known point");
        let hits = [FailPoint::ChunkWritten, FailPoint::LogAppended, FailPoint::ChunkWritten, FailPoint::ChunkWritten];
        assert_eq!(hits.map(|point| armed.count_hit_and_check_abort(point)), [false, false, false, true]);
    }

    #[test]
    fn unknown_names_and_counts_are_rejected() {
        for text in ["", "chunk-written", "chunk-written:0", "chunk-written:x", "chunk_written:1"] {
            assert!(ArmedPoint::parse(text).is_err(), "{text:?} was accepted");
        }
    }
}
