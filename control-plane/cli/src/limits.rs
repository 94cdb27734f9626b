//! The bounds of the command line: how long it waits, and how much it shows.

use std::time::Duration;

/// Names that the preview of a rewind shows for each kind of change, and how often the command line asks how far a rewind is.
pub const CHANGES_SHOWN: u64 = 3;
pub const REWIND_WATCH_PAUSE: Duration = Duration::from_millis(250);
/// How long the CLI waits by default until a directory was made again, or a node of the control plane was replaced.
pub const RECOVER_WAIT_SECONDS: u64 = 300;
/// Bytes of a response that the CLI reads.
pub const API_ANSWER_BYTES_MAX: usize = 64 << 20;
/// How long the CLI watches an operation by default.
pub const WATCH_SECONDS: u64 = 3_600;
/// How long the CLI waits for a replacement by default.
pub const REPLACE_WAIT_SECONDS: u64 = 3_600;
/// How long `dev up` waits for its cells to be stamped: two certifications in a row on a busy machine.
pub const DEV_STAMP_WAIT: Duration = Duration::from_secs(300);
/// How long `dev up` waits for each process to become ready.
pub const DEV_TIMEOUT: Duration = Duration::from_secs(120);
/// Validity of the certificates of a development fleet, which are never renewed.
pub const DEV_CERTIFICATE_DAYS: u32 = 3_650;
/// Default validity of a CA that an operator creates, and of the certificates that it issues.
pub const AUTHORITY_DAYS: u32 = 3_650;
pub const CERTIFICATE_DAYS: u32 = 90;
/// Port at which the CLI looks for a control plane by default.
pub const DEFAULT_API_PORT: u16 = 9002;
/// How long `dev up` waits for another one that is at work in the same directory.
pub const OTHER_START_WAIT: Duration = Duration::from_secs(300);
/// How long `dev up` waits for a directory to be free whose control plane does not run. A killed process holds it until its last write has ended.
pub const ELSEWHERE_WAIT: Duration = Duration::from_secs(10);
/// How often a node of a cell may end while `dev up` waits for it. The control plane starts it again each time.
pub const NODE_ENDS_MAX: usize = 2;
/// Free space that the disk of a new fleet on one machine must have. Cells refuse writes when less than about 1 GiB is free.
pub const NEW_FLEET_FREE_BYTES_MIN: u64 = 2 << 30;
/// How often the CLI prints the progress of a move.
pub const MOVE_TOLD_EVERY: Duration = Duration::from_secs(5);
/// How long an invitation is valid by default, and at most.
pub const INVITATION_SECONDS: u64 = 15 * 60;
/// How long a machine that joins tries to reach the control plane, which may be restarting.
pub const ENROLMENT_PATIENCE: Duration = Duration::from_secs(15);
pub const CA_DAYS: u32 = 20 * 365;
/// How long a wave is watched by default, and how many requests of each kind it must answer: by default, and at most.
pub const WAVE_SECONDS: u64 = 600;
pub const WAVE_REQUESTS: u64 = 1_000;
/// The same for `dev up`, whose user waits.
pub const DEV_WAVE_SECONDS: u64 = 2;
pub const DEV_WAVE_REQUESTS: u64 = 100;
/// Kept versions that the command line merges at once.
pub const MERGES_AT_ONCE: usize = 8;
/// Characters of an object's key in the name of its downloaded file.
pub const FILE_KEY_CHARS_MAX: usize = 180;
