//! Every bound of the process plumbing. A number that bounds something lives here or nowhere.

use std::time::Duration;

/// Connections one listener serves at a time; further clients wait in the kernel's backlog.
pub const CONNECTIONS_MAX: usize = 4096;
/// Connections that wait to be accepted. The kernel allows no more than `net.core.somaxconn`.
pub const LISTEN_BACKLOG: u32 = 4096;
/// Bytes of a request's head, request line included. S3 allows 8 KiB of headers; presigned URLs and proxies need more.
pub const HEAD_BYTES_MAX: usize = 32 << 10;
/// Bytes one connection buffers in each direction. A buffer never shrinks, so clients can make a server hold this much for every connection.
pub const CONNECTION_BUFFER_BYTES: usize = 64 << 10;
const _: () = assert!(HEAD_BYTES_MAX * 2 <= CONNECTION_BUFFER_BYTES);
/// The same for a connection with a wide buffer, and how many of a listener or a pool have one at a time.
pub const WIDE_BUFFER_BYTES: usize = 256 << 10;
pub const WIDE_BUFFERS_MAX: usize = 128;
/// Bytes of a response that the kernel holds and has not sent yet. Bytes on their way to the client do not count. Linux only.
pub const UNSENT_BYTES_MAX: u32 = 256 << 10;

/// Requests in flight on one connection over HTTP/2. Browsers expect a hundred.
pub const HTTP2_REQUESTS_MAX: u32 = 100;
/// The same for all these connections together.
pub const HTTP2_REQUESTS_IN_ALL_MAX: usize = 8192;
/// Bytes that a client may send over one connection with HTTP/2 before a handler has read them.
pub const HTTP2_WINDOW_BYTES: u32 = 128 << 10;
/// The same for a connection that uploads, of which so many exist at a time. A client can send this much in one round trip.
pub const HTTP2_WIDE_WINDOW_BYTES: u32 = 16 << 20;
pub const HTTP2_WIDE_WINDOWS_MAX: usize = 64;

/// From the first byte of a request's head to its last.
pub const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// Between two requests on one connection.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Without one byte of progress, on a request body that is awaited or a response that the client does not read.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The same for a response that is [`Pausable`](crate::http::Pausable).
pub const PAUSE_TIMEOUT: Duration = Duration::from_hours(1);
/// The minimum transfer rate in each direction, over the time spent waiting for the client. Slower clients are cut off after
/// [`SLOW_GRACE`]. 1 KiB/s is a tenth of what the worst links give, and bounds how long a client holds resources per byte.
pub const BYTES_PER_SECOND_MIN: u64 = 1 << 10;
/// How far a client may fall behind that rate. Longer than [`STALL_TIMEOUT`], so that a single pause is no reason to cut it off.
pub const SLOW_GRACE: Duration = Duration::from_secs(35);
const _: () = assert!(SLOW_GRACE.as_secs() > STALL_TIMEOUT.as_secs());
/// For requests in flight when a server is told to stop.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);
/// Bytes of a PROXY protocol header (version 2) after its first 16. The addresses take up to 216; some proxies add what they know of TLS.
pub const PROXY_HEADER_BYTES_MAX: usize = 4 << 10;
/// For a TLS handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a process checks whether its certificate was renewed.
pub const RENEWAL_POLL: Duration = Duration::from_secs(3);
/// How long before its end a certificate is a reason for warnings, and how often a process logs them.
pub const EXPIRY_WARNING: Duration = Duration::from_hours(30 * 24);
pub const EXPIRY_WARNING_INTERVAL: Duration = Duration::from_hours(24);
/// How often the same warning about a refused certificate is logged, and how many different ones in that time.
pub const REFUSAL_WARNING_INTERVAL: Duration = Duration::from_hours(1);
pub const REFUSAL_WARNINGS_MAX: usize = 100;
/// How often a process reports its certificates to the control plane, how soon it first tries again, and how long one report may take.
pub const CERTIFICATE_REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// How often routers and nodes of the control plane report that they run, and how often a process looks whether it has to report other certificates.
pub const PRESENCE_INTERVAL: Duration = Duration::from_secs(2);
pub const CERTIFICATE_REPORT_RETRY: Duration = Duration::from_secs(1);
pub const CERTIFICATE_REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// After an accept failed for want of descriptors or memory, before the next is tried.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// How long, and for how many bytes, a connection that closes before the whole request was read goes on reading, so that the
/// client sees the response and not a reset.
pub const LINGER_TIMEOUT: Duration = Duration::from_secs(2);
pub const LINGER_BYTES_MAX: usize = 4 << 20;

/// To establish a connection.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Unused connections are closed after this. It must be well below [`IDLE_TIMEOUT`], or requests race the server's close.
pub const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(20);
const _: () = assert!(POOL_IDLE_TIMEOUT.as_secs() * 2 <= IDLE_TIMEOUT.as_secs());
/// Unused connections kept for one peer.
pub const POOL_IDLE_MAX: usize = 64;
/// How often a connection is polled in a row before its task lets others run.
pub const POOL_STEPS_MAX: usize = 4;
/// The largest answer to a call between our own processes that is held in memory whole. A routing table is read piece by piece.
pub const ANSWER_BYTES_MAX: usize = 128 << 20;
/// The largest refusal that is read for its reason.
pub const REFUSAL_BYTES_MAX: usize = 64 << 10;
/// Memory that is reserved for the announced length of a response. Growing the buffer instead would copy its bytes again.
pub const RESPONSE_RESERVE_BYTES_MAX: u64 = 8 << 20;

/// The shortest bearer token: 128 bits in hex.
pub const TOKEN_CHARACTERS_MIN: usize = 32;

/// With fewer open files than this a server warns: a cell node's index alone keeps up to 512, a router a socket per connection.
pub const OPEN_FILES_LEAST: u64 = 4_096;

/// The periodic work of a process runs at multiples of this, so that one wake-up serves all of it.
pub const TIMER_GRID: Duration = Duration::from_millis(250);

/// How often observations are folded into histograms, even when nothing scrapes the metrics.
pub const METRICS_UPKEEP: Duration = Duration::from_secs(5);
/// For one export of spans, and for the last one at shutdown.
pub const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// One in this many polls fetches the settings even if their version is unchanged.
pub const SETTINGS_FULL_POLL_EVERY: u64 = 30;
/// How often settings are polled, and how long one poll may take.
pub const SETTINGS_POLL: Duration = Duration::from_secs(2);
pub const SETTINGS_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the control plane holds a long poll for settings.
pub const SETTINGS_WAIT: Duration = Duration::from_secs(20);
/// The pause between two looks at whether a process is ready, for systemd.
pub const READINESS_POLL: Duration = Duration::from_millis(200);

/// The flaws of bad builds in tests: how often a request fails, how much memory it leaks, and how many requests do.
pub const FLAW_FAILS_ONE_IN: u64 = 50;
pub const FLAW_LEAK_BYTES: usize = 512 << 10;
pub const FLAW_LEAKS_MAX: u64 = 4_096;

/// Pause of a background job after a failure. Doubled with each one that follows, up to the longest.
pub const JOB_RETRY_MIN: Duration = Duration::from_millis(250);
pub const JOB_RETRY_MAX: Duration = Duration::from_secs(5);
