//! Every bound of the load test. A number that bounds something belongs here.

use std::time::Duration;

/// Interval between checks of a condition.
pub const POLL: Duration = Duration::from_millis(50);
/// The largest answer that is read into memory: a listing page of 1,000 keys of 1,024 bytes, escaped.
pub const ANSWER_BYTES_MAX: usize = 16 << 20;
/// The largest error document that is read.
pub const ERROR_BYTES_MAX: usize = 64 << 10;
/// One piece of a generated body.
pub const PIECE_BYTES: usize = 128 << 10;
/// Time-out for a TCP connection on this machine or to a nearby one.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Default time-out for an answer, and for the next bytes of its body.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Writes of unknown outcome per key. Clients stop writing a key that has so many.
pub const UNKNOWNS_PER_KEY_MAX: usize = 64;
/// The longest latency a histogram records; longer ones count as this long. Microseconds.
pub const LATENCY_MAX_MICROS: u64 = 120_000_000;
/// Time-out of a `bulkhead` command.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// Violations that are kept for the report.
pub const VIOLATIONS_MAX: usize = 20;
/// Time within which a restarted process must be ready.
pub const RESTART_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for which a check is retried after all processes run again.
pub const VERIFY_TIMEOUT: Duration = Duration::from_secs(30);
/// Time within which a private cluster must serve: RocksDB opens, two cells form, an account is created.
pub const UP_TIMEOUT: Duration = Duration::from_secs(120);
/// Ports reserved for a private cluster.
pub const CLUSTER_PORTS: u16 = 110;
/// Port ranges tried before giving up.
pub const PORT_TRIES: u16 = 50;
/// Extent size of a private cluster.
pub const EXTENT_BYTES: u64 = 256 << 20;
/// Free disk space that a private cluster needs at its start, for its extents, its reserve and the data of a run.
pub const CLUSTER_FREE_BYTES: u64 = 5 << 30;
/// Requests of one account that may wait for a connection. More are counted as never sent.
pub const QUEUE_MAX: usize = 50_000;
/// Longest sleep of the thread that schedules requests, so that it soon notices a stop.
pub const CLOCKWORK_SLEEP_MAX: Duration = Duration::from_millis(50);
/// Part size of multipart uploads in a workload, the smallest that S3 allows. Bytes.
pub const MULTIPART_PART_BYTES: u64 = 5 << 20;
/// Connections that fill one account's bucket before a run.
pub const FILL_CONNECTIONS: u32 = 8;
/// Attempts to write an object that a run needs, while the service refuses for overload.
pub const FILL_TRIES: u32 = 100;
/// Accounts created until one is placed in the wanted cell.
pub const ACCOUNTS_TRIED: usize = 12;
/// Connections per account in a certification's overload phase. Four accounts together stay within the limit of one node.
pub const CROWD_MAX: u16 = 1_000;
/// Connections that fill one side of a comparison.
pub const COMPARE_FILLERS: u64 = 64;
/// Time-out of a node's admin API.
pub const ADMIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest time for which a certification fills the cell with real objects, and the connections that write them.
pub const FILLING_MAX: Duration = Duration::from_secs(10 * 60);
pub const FILLING_CONNECTIONS: usize = 64;
/// Time within which the third copies of chunks must follow the last write.
pub const COPIES_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between the writes that measure a fail-over gap.
pub const PROBE_EVERY: Duration = Duration::from_millis(10);
/// Time-out of such a write.
pub const PROBE_TIMEOUT: Duration = Duration::from_millis(400);
/// Longest time for which a gap is measured.
pub const PROBE_DEADLINE: Duration = Duration::from_secs(30);
/// Messages in one request, and the longest wait for them: the most that SQS allows.
pub const MESSAGE_BATCH: usize = 10;
pub const LONG_POLL_SECONDS: u32 = 20;
/// Points per line of an HTML report's plot; more are thinned out.
pub const PLOT_POINTS_MAX: usize = 2_000;
