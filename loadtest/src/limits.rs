//! The limits and timeouts of the load test. Every such constant belongs in this file. A temporary fleet is a local
//! fleet that a test starts for itself.

use std::time::Duration;

/// Interval between checks of a condition.
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often a certificate and a key that do not match are read again.
pub const TLS_REREADS_MAX: usize = 40;
/// The largest response that is read into memory: a listing page of 1,000 keys of 1,024 bytes, escaped.
pub const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// The largest body that is read for an error or another short XML response.
pub const SHORT_RESPONSE_BYTES_MAX: usize = 64 << 10;
/// The size of the buffers in which a request body is generated and sent.
pub const BODY_BUFFER_BYTES: usize = 128 << 10;
/// The timeout for a TCP connection to this machine or a nearby one.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Default timeout for a response, and for the next bytes of its body.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of writes with unknown outcome that are tracked per key. Beyond it, a client either stops writing
/// the key or stops checking its reads.
pub const UNKNOWN_WRITES_PER_KEY_MAX: usize = 64;
/// The longest latency that a histogram records, in microseconds. Longer latencies are recorded as this value.
pub const LATENCY_MAX_MICROS: u64 = 120_000_000;
/// The timeout of a `bulkhead` command.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of consistency violations that are kept for the report.
pub const REPORTED_VIOLATIONS_MAX: usize = 20;
/// Time within which a restarted process must be ready.
pub const RESTART_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a request or check is retried while it waits for the service to become available, for example after a
/// restart.
pub const AVAILABILITY_TIMEOUT: Duration = Duration::from_secs(30);
/// Time within which `bulkhead dev up` must have started a temporary fleet. It opens RocksDB, forms two cells and
/// creates an account.
pub const DEV_UP_TIMEOUT: Duration = Duration::from_secs(120);
/// The number of ports reserved for a temporary fleet.
pub const TEMPORARY_FLEET_PORT_COUNT: u16 = 110;
/// The number of port ranges that are tried when searching for free ports for a temporary fleet.
pub const PORT_RANGE_ATTEMPTS_MAX: u16 = 50;
/// The extent size of a temporary fleet.
pub const TEMPORARY_FLEET_EXTENT_BYTES: u64 = 256 << 20;
/// Free disk space that a temporary fleet needs at its start, for its extents, its reserved space and the data of a
/// run.
pub const TEMPORARY_FLEET_FREE_BYTES_MIN: u64 = 5 << 30;
/// The maximum number of requests of one account that may wait for a connection. Further requests are counted as never
/// sent.
pub const QUEUED_REQUESTS_MAX: usize = 50_000;
/// Longest sleep of the thread that schedules requests, so that it soon notices a stop.
pub const SCHEDULER_SLEEP_MAX: Duration = Duration::from_millis(50);
/// The part size of multipart uploads in a workload, which is the smallest that S3 allows.
pub const MULTIPART_PART_BYTES: u64 = 5 << 20;
/// The number of connections that write one account's objects before a run, or read them back afterwards.
pub const FILL_AND_VERIFY_CONNECTIONS: u32 = 8;
/// The maximum number of attempts to write one of a run's initial objects while the service is overloaded or does not
/// respond.
pub const FILL_WRITE_ATTEMPTS_MAX: u32 = 100;
/// The maximum number of attempts to create an account that a test can use, for example one that is placed in the
/// desired cell.
pub const ACCOUNT_CREATION_ATTEMPTS_MAX: usize = 12;
/// The maximum number of connections per account in a certification's overload phase. The four test accounts together
/// stay within the connection limit of one node.
pub const OVERLOAD_CONNECTIONS_MAX: u16 = 1_000;
/// The number of connections that write the initial objects to each service in a performance comparison.
pub const COMPARE_FILL_CONNECTIONS: u64 = 64;
/// The longest unmeasured time for which clients run before a window of a performance comparison starts.
pub const COMPARE_RAMP_UP_MAX: Duration = Duration::from_millis(500);
/// The number of keys with which a DELETE benchmark estimates how many keys it needs for its duration.
pub const COMPARE_FIRST_DELETE_BATCH_KEYS: u64 = 200;
/// The maximum number of keys that a DELETE benchmark writes at once.
pub const COMPARE_DELETE_BATCH_KEYS_MAX: u64 = 200_000;
/// The timeout of a call to a node's admin API.
pub const ADMIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest time for which a certification fills the cell with real objects.
pub const FILL_DURATION_MAX: Duration = Duration::from_secs(10 * 60);
pub const CELL_FILL_CONNECTIONS: usize = 64;
/// Time after the last write within which every chunk must have all three copies. A write is acknowledged before its
/// third copy is made.
pub const ALL_COPIES_WRITTEN_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between the probe writes that measure for how long the cell accepts no writes after its leader is
/// killed.
pub const WRITE_PROBE_INTERVAL: Duration = Duration::from_millis(10);
/// The timeout of each of those probe writes.
pub const WRITE_PROBE_TIMEOUT: Duration = Duration::from_millis(400);
/// The longest time for which probe writes are sent after the leader is killed.
pub const WRITE_PROBE_DURATION_MAX: Duration = Duration::from_secs(30);
/// The number of queue messages in one batch request. This and [`LONG_POLL_SECONDS`] are the maximums that SQS allows.
pub const MESSAGE_BATCH_SIZE: usize = 10;
pub const LONG_POLL_SECONDS: u32 = 20;
/// The maximum number of points per line in an HTML report's plot. Longer series are downsampled.
pub const PLOT_POINTS_MAX: usize = 2_000;
