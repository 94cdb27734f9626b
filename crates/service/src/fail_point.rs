//! Named points at which a process aborts, so that a crash test can hit the moments that matter.
//!
//! Always compiled, and inert unless armed: passing a point costs one atomic read. An environment variable arms a point, in test processes
//! only: other processes refuse to start with the variable, because a forgotten one would kill a node.

use std::sync::{
    OnceLock,
    atomic::{AtomicU64, Ordering},
};

/// Holds `name:count`: abort at the `count`th passing of point `name`.
pub const VARIABLE: &str = "BULKHEAD_FAIL_POINT";

static ARMED: OnceLock<Armed> = OnceLock::new();

/// A moment between two steps, where a crash leaves only the first one done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailPoint {
    /// Entries are written to the Raft log but not synced.
    LogAppended,
    /// Entries are synced but not acknowledged.
    LogSynced,
    /// The log no longer has the entries that a checkpoint covers, but their files still exist.
    LogPurged,
    /// A batch is applied to the state, but no outcome has been sent.
    StateWritten,
    /// Chunks are written to their extent but not synced.
    ChunkWritten,
    /// Chunks are synced but not acknowledged.
    ChunkSynced,
    /// A checkpoint is complete but does not have its final name yet.
    CheckpointMade,
    /// A checkpoint from the leader is complete but does not have its final name yet.
    CheckpointReceived,
    /// A received checkpoint is a complete database, but the old one is still in use.
    GenerationLinked,
    /// The new database is in use, but the old one still exists.
    GenerationSwitched,
    /// A request that is marked as poison is about to be executed.
    PoisonRequest,
    /// A step of a cell's lifecycle was taken but not recorded.
    CellStepTaken,
    /// The step is recorded, but the next one was not taken.
    CellStepRecorded,
    /// A process runs, but its pid is not recorded.
    ProcessStarted,
    /// A cell or the directory has confirmed a step of a move, and the next one was not taken.
    MoveStep,
    /// The source of a move is fenced, and the directory has not decided.
    MoveFenced,
    /// A step of a backup or of a restore from one was taken, and the next one was not.
    BackupStep,
    /// A cell has answered a transfer worker's call, other than one for its status.
    WorkerCall,
    /// A transfer worker has seen the fence of a move, and has not copied the last changes.
    WorkerCutover,
}

/// Why a process does not start.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FailPointError {
    #[error(
        "{VARIABLE} is allowed only on nodes of the dev blueprint and on a control plane that listens on loopback; unset it"
    )]
    NotHere,
    #[error("{VARIABLE} is {found:?}, but must be NAME:COUNT with a count of at least 1; names: {known}")]
    Malformed { found: String, known: String },
}

#[derive(Debug)]
struct Armed {
    point: FailPoint,
    left: AtomicU64,
}

impl FailPoint {
    const ALL: [Self; 19] = [
        Self::LogAppended,
        Self::LogSynced,
        Self::LogPurged,
        Self::StateWritten,
        Self::ChunkWritten,
        Self::ChunkSynced,
        Self::CheckpointMade,
        Self::CheckpointReceived,
        Self::GenerationLinked,
        Self::GenerationSwitched,
        Self::PoisonRequest,
        Self::CellStepTaken,
        Self::CellStepRecorded,
        Self::ProcessStarted,
        Self::MoveStep,
        Self::MoveFenced,
        Self::BackupStep,
        Self::WorkerCall,
        Self::WorkerCutover,
    ];

    /// The name in the variable.
    pub fn name(self) -> &'static str {
        match self {
            Self::LogAppended => "log-appended",
            Self::LogSynced => "log-synced",
            Self::LogPurged => "log-purged",
            Self::StateWritten => "state-written",
            Self::ChunkWritten => "chunk-written",
            Self::ChunkSynced => "chunk-synced",
            Self::CheckpointMade => "checkpoint-made",
            Self::CheckpointReceived => "checkpoint-received",
            Self::GenerationLinked => "generation-linked",
            Self::GenerationSwitched => "generation-switched",
            Self::PoisonRequest => "poison-request",
            Self::CellStepTaken => "cell-step-taken",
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
    pub fn pass(self) {
        if let Some(armed) = ARMED.get()
            && armed.is_due(self)
        {
            eprintln!("aborting at {}, as requested by {VARIABLE}", self.name());
            std::process::abort();
        }
    }
}

impl Armed {
    fn parse(text: &str) -> Result<Self, FailPointError> {
        let parsed = || {
            let (name, count) = text.split_once(':')?;
            let point = FailPoint::ALL.into_iter().find(|point| point.name() == name)?;
            let left = count.parse().ok().filter(|count| *count > 0)?;
            Some(Self { point, left: AtomicU64::new(left) })
        };
        let known = FailPoint::ALL.map(FailPoint::name).join(", ");
        parsed().ok_or_else(|| FailPointError::Malformed { found: text.to_owned(), known })
    }

    fn is_due(&self, passed: FailPoint) -> bool {
        self.point == passed && self.left.fetch_sub(1, Ordering::Relaxed) == 1
    }
}

/// Arms the point that the environment variable names, if it is set. Called once, at start.
///
/// # Errors
/// When the variable is set and `allowed` is false, or its value is malformed.
pub fn arm(allowed: bool) -> Result<(), FailPointError> {
    let Some(text) = std::env::var_os(VARIABLE) else { return Ok(()) };
    if !allowed {
        return Err(FailPointError::NotHere);
    }
    let armed = Armed::parse(&text.to_string_lossy())?;
    ARMED.get_or_init(|| armed);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_point_is_due_at_the_passing_that_was_asked_for_and_no_other_is() {
        let armed = Armed::parse("chunk-written:3").expect("a known point");
        let passes =
            [FailPoint::ChunkWritten, FailPoint::LogAppended, FailPoint::ChunkWritten, FailPoint::ChunkWritten];
        assert_eq!(passes.map(|point| armed.is_due(point)), [false, false, false, true]);
    }

    #[test]
    fn unknown_names_and_counts_are_refused() {
        for text in ["", "chunk-written", "chunk-written:0", "chunk-written:x", "chunk_written:1"] {
            assert!(Armed::parse(text).is_err(), "{text:?} was accepted");
        }
    }
}
