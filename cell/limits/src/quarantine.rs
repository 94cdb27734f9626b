//! Limits of the quarantine, which temporarily blocks requests that were running when nodes crashed.

use std::time::Duration;

/// Requests in flight that are recorded, in case one of them crashes the process.
pub const TRACKED_REQUESTS_MAX: usize = 4_096;
/// Crashes of nodes that are remembered.
pub const CRASHES_KEPT_MAX: usize = 16;
/// The number of requests that are remembered for each crash, each by a fingerprint (hash). The requests that started
/// last are chosen.
pub const FINGERPRINTS_PER_CRASH_MAX: usize = 256;
/// How long a crash is remembered, and how long a request that was in flight during two crashes is rejected.
pub const QUARANTINE_DURATION: Duration = Duration::from_secs(10 * 60);
/// How long a node rejects the requests that were in flight when it crashed, so that another node executes them.
pub const LOCAL_QUARANTINE_DURATION: Duration = Duration::from_secs(60);
/// A request that was in flight during this many crashes is rejected on all nodes. If several requests were in flight
/// during the same number of crashes, so that the cause is unclear, each node executes them one at a time instead.
pub const REQUEST_CRASH_THRESHOLD: u64 = 2;
/// A node leaves a request that was in flight during its crash to the other nodes. Once this many nodes have crashed
/// with that request in flight, they execute it again, one such request at a time.
pub const CRASHED_NODES_FOR_ONE_AT_A_TIME: usize = 3;
/// The number of crashes with requests of one kind in flight, after which that kind is rejected.
pub const SIMILAR_REQUESTS_CRASH_THRESHOLD: usize = 3;
/// The maximum number of requests and request kinds that are remembered as harmless, because an operator cleared them
/// or they have since been executed without a crash.
pub const CLEARED_SUSPECTS_MAX: usize = 1_024;
const _: () = assert!(
    FINGERPRINTS_PER_CRASH_MAX * 4 <= CLEARED_SUSPECTS_MAX,
    "all requests of two crashes, and their kinds, must fit in the cleared list"
);
/// Size of a message in which nodes report crashes to each other.
pub const CRASH_REPORT_BYTES_MAX: usize = 512 << 10;
