//! Bounds of the quarantine of requests that crash nodes.

use std::time::Duration;

/// Requests in flight that are recorded, in case one of them crashes the process.
pub const NOTED_REQUESTS_MAX: usize = 4_096;
/// Crashes of nodes that are remembered.
pub const CRASHES_KEPT_MAX: usize = 16;
/// Requests remembered for each crash: those that had begun last.
pub const SHAPES_PER_CRASH_MAX: usize = 256;
/// How long a crash is remembered, and how long a request that was in flight at two crashes is refused.
pub const QUARANTINE: Duration = Duration::from_secs(10 * 60);
/// How long a node refuses the requests that were in flight when it crashed, so that another node executes them.
pub const SUSPICION: Duration = Duration::from_secs(60);
/// A request that was in flight at so many crashes is refused everywhere. If others were there as often, each node executes them one at a
/// time.
pub const CRASHES_OF_A_REQUEST: u64 = 2;
/// When so many nodes have crashed with a request, they execute it too, one at a time. Before that it is left to the other nodes.
pub const SUSPECT_NODES_MAX: usize = 3;
/// Crashes with requests of one kind in flight before that kind is refused.
pub const CRASHES_OF_A_KIND: usize = 3;
/// Requests and kinds that are cleared: by an operator, or because they were executed since without harm.
pub const LIFTED_MAX: usize = 1_024;
const _: () = assert!(
    SHAPES_PER_CRASH_MAX * 4 <= LIFTED_MAX,
    "whatever was in flight at two crashes, itself and its kind, can be cleared"
);
/// Size of a message in which nodes tell each other about crashes.
pub const CRASHES_BYTES_MAX: usize = 512 << 10;
