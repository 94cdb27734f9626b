//! All limits, timeouts and intervals of this crate.

use std::time::Duration;

/// The maximum number of concurrent connections of one internal listener. Further ones wait in the kernel's backlog.
pub const CONNECTIONS_MAX: usize = 4096;
/// The maximum number of connections of all public listeners of a process, on a machine that is large enough.
pub const CLIENT_CONNECTIONS_MAX: usize = 16_384;
/// The largest share of a process's client connections that one source address may have.
pub const SOURCE_CONNECTIONS_PERCENT_MAX: usize = 75;
/// The connections beyond a limit that are kept open to receive their refusal. Further ones are closed at once.
pub const REFUSED_CONNECTIONS_MAX: usize = 64;
/// How many idle connections are asked to close for one new connection, and how long each may take.
pub const EVICTION_ATTEMPTS_MAX: usize = 16;
pub const EVICTION_TIMEOUT: Duration = Duration::from_secs(1);
/// A request's body lags once it has fallen this far behind this rate. Its connection then counts as idle, until the
/// body has regained half of that time.
pub const BODY_LAG_MAX: Duration = Duration::from_secs(2);
pub const PROTECTED_BYTES_PER_SECOND_MIN: u32 = 16 << 10;
/// The maximum number of connections that wait to be accepted. The kernel caps it at `net.core.somaxconn`.
pub const LISTEN_BACKLOG: u32 = 4096;
/// The maximum size of a request line and its headers. S3 allows 8 KiB of headers; presigned URLs and proxies need
/// more.
pub const REQUEST_HEAD_BYTES_MAX: usize = 32 << 10;
/// The buffer size of a connection in each direction. A buffer never shrinks, so clients can make a server hold this
/// much for every connection.
pub const CONNECTION_BUFFER_BYTES: usize = 64 << 10;
const _: () = assert!(REQUEST_HEAD_BYTES_MAX * 2 <= CONNECTION_BUFFER_BYTES);
/// The size of a large connection buffer, and the number of connections per listener or pool that can have one at a
/// time.
pub const LARGE_BUFFER_BYTES: usize = 256 << 10;
pub const LARGE_BUFFERS_MAX: usize = 128;
/// The maximum number of response bytes that the kernel holds and has not sent yet. Bytes in flight to the client do
/// not count. Linux only.
pub const SOCKET_UNSENT_BYTES_MAX: u32 = 256 << 10;
/// Replaces [`SOCKET_UNSENT_BYTES_MAX`] until the client has taken [`FAST_CLIENT_BYTES`] without making the server wait
/// for longer than [`FAST_CLIENT_WAIT_MAX`]. The buffers of a client that reads nothing take less than that.
pub const SLOW_SOCKET_UNSENT_BYTES_MAX: u32 = 32 << 10;
pub const FAST_CLIENT_BYTES: usize = 512 << 10;
pub const FAST_CLIENT_WAIT_MAX: Duration = Duration::from_millis(150);

/// The maximum number of in-flight requests on one HTTP/2 connection. Browsers expect 100.
pub const HTTP2_REQUESTS_PER_CONNECTION_MAX: u32 = 100;
/// The default flow-control window of an HTTP/2 connection: the bytes that a client may send before a handler has read
/// them.
pub const HTTP2_WINDOW_BYTES: u32 = 128 << 10;
/// The enlarged flow-control window of an HTTP/2 connection that uploads, and the number of connections that can have
/// such a window at a time. A client can send one window of data in one round trip.
pub const HTTP2_LARGE_WINDOW_BYTES: u32 = 16 << 20;
pub const HTTP2_LARGE_WINDOWS_MAX: usize = 64;

/// The maximum time from the first byte of a request to the end of its headers.
pub const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum time between two requests on one connection.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum time without progress while waiting for a request body, or for the client to read a response.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Replaces [`STALL_TIMEOUT`] for a response with the [`AllowReadPauses`](crate::http::AllowReadPauses) extension.
pub const READ_PAUSE_TIMEOUT: Duration = Duration::from_hours(1);
/// The minimum transfer rate in each direction, measured over the time spent waiting for the client. A client that
/// falls behind by more than [`SLOW_CLIENT_LAG_MAX`] is disconnected. 1 KiB/s is a tenth of the rate of the slowest
/// network links, and limits how long a transfer of a given size can occupy resources.
pub const BYTES_PER_SECOND_MIN: u64 = 1 << 10;
/// How far a client may fall behind the minimum rate. Longer than [`STALL_TIMEOUT`], so that a single pause does not
/// exceed it.
pub const SLOW_CLIENT_LAG_MAX: Duration = Duration::from_secs(35);
const _: () = assert!(SLOW_CLIENT_LAG_MAX.as_secs() > STALL_TIMEOUT.as_secs());
/// How long in-flight requests may continue after a server is asked to stop.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum size of a version 2 PROXY protocol header after its first 16 bytes. The addresses take up to 216 bytes;
/// some proxies add TLS details.
pub const PROXY_HEADER_BYTES_MAX: usize = 4 << 10;
/// The timeout of a TLS handshake.
pub const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a process checks whether its TLS certificate was renewed, and whether keys were revoked.
pub const TLS_RENEWAL_POLL_INTERVAL: Duration = Duration::from_secs(3);
/// How often, and with which pause, a starting process reads TLS files again that may be partly replaced.
pub const TLS_REREADS_MAX: usize = 40;
pub const TLS_REREAD_PAUSE: Duration = Duration::from_millis(50);
/// How long before a TLS certificate expires the warnings start, and how often a process logs them.
pub const TLS_EXPIRY_WARNING_LEAD_TIME: Duration = Duration::from_hours(30 * 24);
pub const TLS_EXPIRY_WARNING_INTERVAL: Duration = Duration::from_hours(24);
/// How often the same warning about a rejected TLS certificate is logged, and the maximum number of different warnings
/// in that interval.
pub const TLS_REJECTION_WARNING_INTERVAL: Duration = Duration::from_hours(1);
pub const TLS_REJECTION_WARNINGS_MAX: usize = 100;
/// How often a process reports its TLS certificates to the control plane.
pub const CERTIFICATE_REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// How often routers and control-plane nodes send the certificate report, which also shows that they are running, and
/// how often any process checks whether it has new certificates to report. The next two constants are the initial retry
/// delay and the timeout of a certificate report.
pub const LIVENESS_REPORT_INTERVAL: Duration = Duration::from_secs(2);
pub const CERTIFICATE_REPORT_RETRY_DELAY: Duration = Duration::from_secs(1);
pub const CERTIFICATE_REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after an accept fails for lack of file descriptors or memory.
pub const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// If a connection is closed before the whole request was read, the server first reads and discards input for up to
/// this time and this many bytes, so that the client sees the response and not a reset.
pub const LINGER_TIMEOUT: Duration = Duration::from_secs(2);
pub const LINGER_BYTES_MAX: usize = 4 << 20;

/// The timeout for establishing a connection within the fleet.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for establishing a connection to one address of a server outside the fleet.
pub const EXTERNAL_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long one address of a host may be silent before the next is tried as well, and how many are tried.
pub const CONNECT_ATTEMPT_DELAY: Duration = Duration::from_millis(250);
pub const CONNECT_ADDRESSES_MAX: usize = 16;
/// Idle pooled connections are closed after this time. It must be well below [`IDLE_TIMEOUT`], or a request could be
/// sent just as the server closes the connection.
pub const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(20);
const _: () = assert!(POOL_IDLE_TIMEOUT.as_secs() * 2 <= IDLE_TIMEOUT.as_secs());
/// The maximum number of idle connections kept for one peer.
pub const POOL_IDLE_CONNECTIONS_MAX: usize = 64;
/// How many times in a row a connection is polled before its task yields.
pub const POOL_CONSECUTIVE_POLLS_MAX: usize = 4;
/// The largest response to a call between Bulkhead processes that is buffered in memory. A routing table is streamed
/// instead.
pub const RESPONSE_BYTES_MAX: usize = 128 << 20;
/// The largest error response that is read to obtain its reason.
pub const ERROR_RESPONSE_BYTES_MAX: usize = 64 << 10;
/// The maximum memory that is reserved up front for the declared length of a response. Growing the buffer instead would
/// copy its bytes again.
pub const RESPONSE_PREALLOCATION_BYTES_MAX: u64 = 8 << 20;

/// The shortest bearer token: 128 bits in hex.
pub const TOKEN_CHARACTERS_MIN: usize = 32;

/// A program without [budgets](crate::budgets) warns if its limit on open files is lower than this.
pub const OPEN_FILES_WARNING_BELOW: u64 = 4_096;
/// A program with budgets does not start with less than these.
pub const MEMORY_BYTES_MIN: u64 = 256 << 20;
pub const OPEN_FILES_MIN: u64 = 1_024;
/// Bodies get the memory beyond the first of these constants, divided by the second, but at most the third.
pub const MEMORY_WITHOUT_BODIES_BYTES: u64 = 64 << 20;
pub const BODY_MEMORY_DIVISOR: u64 = 3;
pub const BODY_BYTES_MAX: u64 = 8 << 30;
/// Client connections get the memory beyond the first of these constants, divided by the second. The third is the
/// estimate for one connection whose buffer is full.
pub const MEMORY_WITHOUT_CLIENTS_BYTES: u64 = 160 << 20;
pub const CLIENT_MEMORY_DIVISOR: u64 = 2;
pub const CLIENT_CONNECTION_MEMORY_BYTES: u64 = 80 << 10;
const _: () =
    assert!(MEMORY_WITHOUT_BODIES_BYTES < MEMORY_BYTES_MIN && MEMORY_WITHOUT_CLIENTS_BYTES < MEMORY_BYTES_MIN);
/// The share of the memory for one cache or write buffer, and for the bodies that a router buffers.
pub const CACHE_MEMORY_DIVISOR: u64 = 32;
pub const BUFFERED_BODY_MEMORY_DIVISOR: u64 = 8;
/// The memory that a process needs for each connection with large buffers, and for each with a large HTTP/2 window.
pub const MEMORY_BYTES_PER_LARGE_BUFFER: u64 = 16 << 20;
pub const MEMORY_BYTES_PER_LARGE_WINDOW: u64 = 256 << 20;
/// The share of the memory for backups, restores and moves: in a standalone server, and in any other process.
pub const STANDALONE_TRANSFER_MEMORY_DIVISOR: u64 = 24;
pub const TRANSFER_MEMORY_DIVISOR: u64 = 4;
/// The memory that a router needs for each request that one cell may have in flight. A stalled download takes up to
/// half of that, mostly in the kernel's buffer for the connection to its node.
pub const MEMORY_BYTES_PER_CELL_REQUEST: u64 = 1 << 20;
/// The most requests that a router has in flight to one cell, so that a few hung cells leave connections for others.
pub const CELL_REQUESTS_MAX: usize = CLIENT_CONNECTIONS_MAX / 4;
/// The share of the open files for all client connections, and for the connections of all internal listeners.
pub const CLIENT_OPEN_FILES_DIVISOR: u64 = 3;
pub const INTERNAL_OPEN_FILES_DIVISOR: u64 = 2;
/// The most internal listeners of a standalone server, and of any other process.
pub const STANDALONE_LISTENERS_MAX: u64 = 6;
pub const LISTENERS_MAX: u64 = 3;

/// The timers of periodic work are rounded to multiples of this interval, so that one wake-up serves all of them.
pub const TIMER_GRANULARITY: Duration = Duration::from_millis(250);

/// How often recorded samples are aggregated into histograms, even when nothing scrapes the metrics.
pub const METRICS_UPKEEP_INTERVAL: Duration = Duration::from_secs(5);
/// The timeout of a span export, including the final one at shutdown.
pub const SPAN_EXPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// One in this many polls of the control plane fetches all runtime settings, even if their version is unchanged.
pub const SETTINGS_POLLS_PER_FULL_FETCH: u64 = 30;
/// How often settings are polled, and how long one poll may take.
pub const SETTINGS_POLL_INTERVAL: Duration = Duration::from_secs(2);
pub const SETTINGS_POLL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the control plane waits for a change before it responds to a long poll for settings.
pub const SETTINGS_LONG_POLL_WAIT: Duration = Duration::from_secs(20);
/// The interval between readiness checks for systemd notifications.
pub const READINESS_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Parameters of the bugs that tests inject (see the `injected_bug` module): the number of requests per injected
/// failure, the memory that each request leaks, and the number of requests that leak.
pub const INJECTED_BUG_REQUESTS_PER_FAILURE: u64 = 50;
pub const INJECTED_BUG_LEAK_BYTES: usize = 512 << 10;
pub const INJECTED_BUG_LEAKING_REQUESTS_MAX: u64 = 4_096;

/// The minimum and maximum backoff of a background job. The pause doubles with each consecutive failure.
pub const JOB_RETRY_DELAY_MIN: Duration = Duration::from_millis(250);
pub const JOB_RETRY_DELAY_MAX: Duration = Duration::from_secs(5);

/// The healthy running time after which the upgrade of a standalone server finishes by itself.
pub const UPGRADE_HEALTHY_TIME: Duration = Duration::from_hours(7 * 24);
