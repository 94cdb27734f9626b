//! The bounds that only drills and benchmarks use.

use std::time::Duration;

/// Allowed memory of router and nodes while a large object is transferred. Bytes.
pub const RESIDENT_BYTES_MAX: u64 = 300 << 20;
/// Part size of large uploads: 10,000 parts are 320 GiB.
pub const PART_BYTES: u64 = 32 << 20;
/// Time-out of a request in fault tests; its outcome is then unknown.
pub const SCENARIO_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Time within which a killed process must release its volume.
pub const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(10);
/// Time within which a node must reach its named fail point.
pub const FAIL_POINT_TIMEOUT: Duration = Duration::from_secs(20);
/// Longest time under load before a round's fault.
pub const STRIKE_WITHIN: Duration = Duration::from_millis(1500);
/// Longest time for which a round leaves processes dead.
pub const DEAD_FOR_MAX: Duration = Duration::from_millis(1500);
/// Log bytes after which a node of a small private cluster takes a checkpoint and purges.
pub const SMALL_CHECKPOINT_LOG_BYTES: u64 = 1 << 20;
/// Extent size of a small private cluster.
pub const SMALL_EXTENT_BYTES: u64 = 64 << 20;
/// Free disk space that a small private cluster needs at its start.
pub const SMALL_CLUSTER_FREE_BYTES: u64 = 3 << 30;
/// Size of each node's disk where one of them is filled: the reserve of 1 GiB, and room for extents.
pub const SCENARIO_DISK_BYTES: u64 = 2 << 30;
/// Acknowledged writes after which a dead node can no longer catch up from the log of a small private cluster.
pub const ENTRIES_TO_LAG: u64 = 2500;
/// Length of a partition: longer than an election and the time-outs that detect the cut.
pub const CUT_FOR: Duration = Duration::from_secs(20);
/// Longest pause of writes after a cut that leaves a majority: an election and hedged requests.
pub const PARTITION_GAP_MAX: Duration = Duration::from_secs(15);
/// Rounds on one private cluster before it is replaced.
pub const ROUNDS_PER_CLUSTER: usize = 40;
/// Background intervals of a `brisk` private cluster: the shortest that a blueprint allows. Seconds.
pub const BRISK_GRACE_SECONDS: u64 = 10;
pub const BRISK_SCRUB_SECONDS: u64 = 60;
pub const BRISK_CENSUS_SECONDS: u64 = 10;
/// Interval between checks of a cell's chunks. Each runs a command that asks every node.
pub const LOOK: Duration = Duration::from_millis(500);
/// Time within which an account of a test must have moved.
pub const MOVE_TIMEOUT: Duration = Duration::from_secs(120);
/// The longest pause of an account's writes, at p99 over its moves.
pub const MOVE_PAUSE_MAX: Duration = Duration::from_millis(500);
/// The p99 of other accounts during moves, as a multiple of that between moves.
pub const MOVE_NEIGHBOURS_MAX: f64 = 1.1;
/// GETs per second that a cell declares if no load of a test may close it.
pub const AMPLE_PER_SECOND: u64 = 100_000;
/// Time within which a cell must have all copies again, after a fault that requires a full scrub and repair.
pub const WHOLE_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Time within which a restore to a moment must end.
pub const RESTORE_TIMEOUT: Duration = Duration::from_secs(60 * 60);
/// Time within which deleted space must be free: epochs close after 5 to 10 minutes, then compaction runs.
pub const SPACE_TIMEOUT: Duration = Duration::from_secs(25 * 60);
/// Concurrent clients that write, read or delete a set of objects.
pub const OBJECT_CLIENTS: usize = 4;
/// Time within which one object must be written, read or deleted, including retries.
pub const OBJECT_TIMEOUT: Duration = Duration::from_secs(90);
/// Time for which a node with a damaged index is observed before it is replaced.
pub const DAMAGED_WATCH: Duration = Duration::from_secs(20);
/// Disk space that must stay free: logs, checkpoints and preallocated extents of two cells, and as much again for other programs.
pub const MACHINE_FREE_BYTES_MIN: u64 = 4 << 30;
/// Pause between a client's operations when latency is measured, so that its garbage fits the disk.
pub const CLIENT_PAUSE: Duration = Duration::from_millis(150);
/// Consecutive refusals per client after which something counts as full, and consecutive writes after which it does not any more.
pub const REFUSALS_IN_A_ROW: u32 = 5;
/// Interval between progress messages of slow steps.
pub const PROGRESS: Duration = Duration::from_secs(60);
/// Requests that a `Pulse` records.
pub const BEATS_MAX: usize = 1 << 20;
/// Allowed memory of router and nodes while thousands of slow clients are connected. Bytes.
pub const SLOW_RESIDENT_BYTES_MAX: u64 = 512 << 20;
/// Default p99 objective of `overload` for all requests, in milliseconds. The blueprint `dev` declares it for each kind of request.
pub const OVERLOAD_P99_MS: f64 = 250.0;
/// Share of requests that may wait for a connection in an open loop.
pub const OVERLOAD_WAITED_MAX: f64 = 0.01;
/// Consumer processes per queue in `events`, and the connections of each.
pub const CONSUMERS: usize = 3;
pub const CONSUMER_CONNECTIONS: usize = 4;
/// Time after which the messages of a killed consumer are delivered again.
pub const CONSUMER_VISIBILITY_SECONDS: u32 = 5;
/// The visibility timeout in benchmarks, long enough that no message is counted twice.
pub const BENCH_VISIBILITY_SECONDS: u32 = 600;
/// Time within which the account of `events` must have moved.
pub const EVENTS_MOVE_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// The longest pause between the uploads of a client during that move.
pub const UPLOAD_PAUSE_MAX: Duration = Duration::from_secs(5);
