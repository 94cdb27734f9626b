//! The limits and timeouts that only fault tests and benchmarks use. A private cluster is a temporary local fleet that
//! a test starts for itself.

use std::time::Duration;

/// The maximum resident memory of a router or node while a large object is transferred.
pub const LARGE_OBJECT_RESIDENT_BYTES_MAX: u64 = 300 << 20;
/// The part size of large uploads. With S3's limit of 10,000 parts, it allows objects of more than 300 GiB.
pub const PART_BYTES: u64 = 32 << 20;
/// The number of accounts that a test creates until one is placed in the required cell.
pub const PLACEMENT_ATTEMPTS_MAX: usize = 40;
/// The timeout of a request in fault tests. After it, the request's outcome is unknown.
pub const SCENARIO_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Time within which a killed process must stop using its simulated file system, so that it can be unmounted.
pub const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(10);
/// Time within which a node must reach the fail point (a named place in the code) at which it was configured to crash.
pub const FAIL_POINT_TIMEOUT: Duration = Duration::from_secs(20);
/// The time for which the cell of a benchmark accepts injected faults.
pub const FAULT_INJECTION_ALLOWED_DURATION: Duration = Duration::from_secs(12 * 60 * 60);
/// The longest time for which a round of a fault test runs its load before it injects the fault.
pub const FAULT_DELAY_MAX: Duration = Duration::from_millis(1500);
/// The longest time that a round of a fault test waits before it restarts killed processes.
pub const DOWNTIME_MAX: Duration = Duration::from_millis(1500);
/// Concurrent clients of a standalone server during a fault test.
pub const STANDALONE_CLIENT_COUNT: u64 = 4;
/// The number of lines of a standalone server's log that a failed fault test prints.
pub const LOG_TAIL_LINES: usize = 60;
/// The number of Raft log bytes after which a node of a small private cluster (one with `small_logs_and_extents`) takes
/// a checkpoint and truncates its log.
pub const SMALL_CHECKPOINT_LOG_BYTES: u64 = 1 << 20;
/// Extent size of a small private cluster.
pub const SMALL_EXTENT_BYTES: u64 = 64 << 20;
/// Free disk space that a small private cluster needs at its start.
pub const SMALL_CLUSTER_FREE_BYTES_MIN: u64 = 3 << 30;
/// The size of each node's disk in tests that fill a disk: the 1 GiB that a node keeps free, plus space for extents.
pub const FULL_DISK_TEST_DISK_BYTES: u64 = 2 << 30;
/// The number of acknowledged writes after which a small private cluster has truncated its Raft log, so that a node
/// that was down must catch up from a checkpoint.
pub const WRITES_TO_FORCE_LOG_TRUNCATION: u64 = 2500;
/// The duration of a network partition. It is longer than a leader election plus the timeouts that detect the
/// partition.
pub const PARTITION_DURATION: Duration = Duration::from_secs(20);
/// The longest pause of writes after a partition that leaves a majority connected. It allows for an election and hedged
/// requests.
pub const PARTITION_WRITE_PAUSE_MAX: Duration = Duration::from_secs(15);
/// The number of fault test rounds that run on one private cluster before a new cluster is started.
pub const ROUNDS_PER_CLUSTER: usize = 40;
/// The garbage collection grace period, and the scrub and census intervals, of a private cluster with
/// `fast_background_jobs`. They are the shortest that a blueprint allows.
pub const FAST_GC_GRACE_SECONDS: u64 = 10;
pub const FAST_SCRUB_SECONDS: u64 = 60;
pub const FAST_CENSUS_SECONDS: u64 = 10;
/// The interval between polls of a cell's status. Each poll runs a command that queries every node.
pub const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Time within which the move of a test account to another cell must finish.
pub const MOVE_TIMEOUT: Duration = Duration::from_secs(120);
/// The limit on the 99th percentile of the write pauses that an account's moves cause.
pub const MOVE_PAUSE_MAX: Duration = Duration::from_millis(500);
/// The maximum p99 latency of other accounts during moves, as a multiple of their p99 between moves.
pub const MOVE_NEIGHBOUR_P99_RATIO_MAX: f64 = 1.1;
/// The GET capacity that a cell declares so that test load never makes it stop accepting new accounts.
pub const HIGH_CAPACITY_GETS_PER_SECOND: u64 = 100_000;
/// Time within which a cell must restore full redundancy, after a fault that requires a full scrub and repair.
pub const FULL_REDUNDANCY_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Time within which a rewind to an earlier time must finish.
pub const REWIND_TIMEOUT: Duration = Duration::from_secs(60 * 60);
/// Time within which the space of deleted objects must be freed. A blob can be freed only after the upload epoch in
/// which it was written has closed, which takes 5 to 10 minutes. Compaction runs after that.
pub const SPACE_RECLAIM_TIMEOUT: Duration = Duration::from_secs(25 * 60);
/// Concurrent clients that write, read or delete a set of objects.
pub const OBJECT_CLIENT_COUNT: usize = 4;
/// Time within which one object must be written, read or deleted, including retries.
pub const OBJECT_OPERATION_TIMEOUT: Duration = Duration::from_secs(90);
/// Time for which a node with a damaged index is observed before it is replaced.
pub const DAMAGED_NODE_WATCH_DURATION: Duration = Duration::from_secs(20);
/// Disk space that must stay free on this machine: enough for the logs, checkpoints and preallocated extents of two
/// cells, plus the same amount for other programs.
pub const MACHINE_FREE_BYTES_MIN: u64 = 4 << 30;
/// The pause between a client's operations when latency is measured. It limits the write rate, so that overwritten data
/// that has not been collected yet does not fill the disk.
pub const PAUSE_BETWEEN_OPERATIONS: Duration = Duration::from_millis(150);
/// A cell or disk counts as full after this many consecutive rejections per client, and as recovered after this many
/// consecutive successful writes.
pub const CONSECUTIVE_WRITES_TO_CONFIRM_STATE: u32 = 5;
/// Interval between progress messages of slow steps.
pub const PROGRESS_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of requests whose results a group of probe clients records.
pub const PROBE_SAMPLES_MAX: usize = 1 << 20;
/// The maximum resident memory of a router or node while thousands of slow clients are connected.
pub const SLOW_CLIENTS_RESIDENT_BYTES_MAX: u64 = 512 << 20;
/// The default p99 latency objective of the `overload` test for all requests, in milliseconds. The `dev` blueprint
/// declares the same objective for each kind of request.
pub const OVERLOAD_P99_MS: f64 = 250.0;
/// The maximum fraction of requests that may wait for a connection in an open-loop run.
pub const CONNECTION_WAIT_FRACTION_MAX: f64 = 0.01;
/// The number of consumer processes per message queue in the `events` test, and the number of connections per consumer.
pub const CONSUMERS_PER_QUEUE: usize = 3;
pub const CONSUMER_CONNECTIONS: usize = 4;
/// Time after which the messages of a killed consumer are delivered again.
pub const CONSUMER_VISIBILITY_TIMEOUT_SECONDS: u32 = 5;
/// The visibility timeout of queue messages in benchmarks, long enough that no message is counted twice.
pub const BENCH_VISIBILITY_TIMEOUT_SECONDS: u32 = 600;
/// Time within which the account move in the `events` test must finish.
pub const EVENTS_MOVE_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// The longest pause between the uploads of a client during the account move in the `events` test.
pub const UPLOAD_PAUSE_MAX: Duration = Duration::from_secs(5);
/// The time for which an AWS SDK waits for a response, and its longest pause before a retry.
pub const SDK_TIMEOUT: Duration = Duration::from_secs(60);
pub const SDK_BACKOFF_MAX: Duration = Duration::from_secs(20);
/// The number of intervals in which `overwrites` measures the rate.
pub const OVERWRITE_INTERVALS: u32 = 20;
/// The lowest rate of overwrites in the last quarter of a run, relative to the rate in its first interval.
pub const OVERWRITE_RATE_RATIO_MIN: f64 = 1.0 / 3.0;
/// The number of distant clients that share a source address. A server limits the connections from one address.
pub const CONNECTIONS_PER_SOURCE: u32 = 100;
/// The TCP segment size and the socket buffers of a distant client.
pub const SLOW_LINK_SEGMENT_BYTES: u32 = 1400;
pub const SLOW_LINK_BUFFER_BYTES: u32 = 64 << 10;
/// The interval at which a slow client transfers its next bytes.
pub const SLOW_LINK_TICK: Duration = Duration::from_millis(500);
/// The size, interval and p99 latency limit of the GETs that run beside slow transfers.
pub const FAST_GET_BYTES: u64 = 1_000_000;
pub const FAST_GET_INTERVAL: Duration = Duration::from_millis(100);
pub const FAST_GET_P99_MAX: Duration = Duration::from_millis(100);
/// `memory-cap` writes one object beforehand for this many uploads, so that its backup has data from the start.
pub const UPLOADS_PER_EARLIER_OBJECT: u32 = 10;
/// Time within which that backup must finish.
pub const MEMORY_CAP_BACKUP_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// The header bytes that an unfinished request sends.
pub const UNFINISHED_HEADER_BYTES: usize = 30_000;
/// The time over which unfinished requests arrive, and for which each tries to connect and send.
pub const UNFINISHED_ARRIVAL_DURATION: Duration = Duration::from_secs(2);
pub const UNFINISHED_SEND_TIMEOUT: Duration = Duration::from_secs(4);
/// The number of intervals in which `soak` takes its samples.
pub const SOAK_INTERVALS: u32 = 40;
/// The number of clients in `soak` that send mixed requests, and of those that measure latency.
pub const SOAK_CLIENT_COUNT: u64 = 2;
/// The interval between the small requests of a client in `soak`.
pub const SOAK_REQUEST_INTERVAL: Duration = Duration::from_millis(200);
/// The size of the objects that fill the disks in `soak`, and the interval between their overwrites.
pub const SOAK_OBJECT_BYTES: u64 = 1 << 20;
pub const SOAK_OVERWRITE_INTERVAL: Duration = Duration::from_millis(500);
/// The longest day of lifecycle rules in `soak`.
pub const SOAK_DAY_SECONDS_MAX: u64 = 60;
/// Time within which a backup in `soak` must finish.
pub const SOAK_BACKUP_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Time after the last upload of `soak` within which all events must have arrived, and all objects have expired.
pub const SOAK_DRAIN_TIMEOUT: Duration = Duration::from_secs(10 * 60);
