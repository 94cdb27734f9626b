//! The limits and timeouts of the router. Every such constant belongs in this file.

use crate::upstream::breaker::BreakerConfig;
use std::time::Duration;

/// Requests in flight through this router.
pub const IN_FLIGHT_MAX: usize = CONNECTIONS_MAX;
/// The maximum number of requests in flight to one cell, so that a cell that hangs leaves capacity for the others.
/// The [budgets](bulkhead_service::budgets::Budgets::cell_requests) of a small machine allow fewer.
pub const IN_FLIGHT_PER_CELL_MAX: usize = bulkhead_service::limits::CELL_REQUESTS_MAX;

/// Returns the part of a cell's limit on requests in flight that one account may use. The rest is for the cell's other
/// accounts.
pub const fn account_share(cell_limit: usize) -> u64 {
    cell_limit as u64 * 3 / 4
}

/// The maximum number of long polls (requests that wait for queue messages) in total. The next two constants limit them
/// per cell and per account. They do not count towards the limits on requests in flight.
pub const LONG_POLLS_MAX: usize = IN_FLIGHT_MAX / 4;
pub const LONG_POLLS_PER_CELL_MAX: usize = 1024;
pub const LONG_POLLS_PER_ACCOUNT_MAX: u64 = 512;
/// How long one attempt of a long poll may take: the longest wait that SQS allows, plus the timeout of an ordinary
/// attempt. An attempt sends a request to one node.
pub const LONG_POLL_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20).saturating_add(ATTEMPT_TIMEOUT);
/// A node with pending long polls is probed if it has sent no response for this long.
pub const LONG_POLL_PROBE_AFTER: Duration = Duration::from_secs(4);
/// How long a stopping router waits for an SQS `ReceiveMessage` call to finish. If the call is abandoned, the messages
/// that it received stay hidden until their visibility timeout expires.
pub const LONG_POLL_STOP_GRACE: Duration = Duration::from_secs(1);

/// The maximum number of client connections on a large machine. A cell that hangs ties up less than a third of them,
/// because further requests and long polls for that cell exceed its limits and are rejected immediately.
pub const CONNECTIONS_MAX: usize = bulkhead_service::limits::CLIENT_CONNECTIONS_MAX;
const _: () = assert!((IN_FLIGHT_PER_CELL_MAX + LONG_POLLS_PER_CELL_MAX) * 3 < CONNECTIONS_MAX);
/// The default limit on connections from one source address.
pub const CONNECTIONS_PER_SOURCE_MAX: usize = 1024;
/// The kernel's receive buffer for a connection to a node. Without this bound, 500 clients that read nothing filled 320
/// MiB of receive buffers in a test. With it, a node with a round-trip time of 2 ms can still send 128 MiB/s over one
/// connection.
pub const UPSTREAM_RECEIVE_BUFFER_BYTES: usize = 256 << 10;

/// Bodies of known length up to this size are buffered, so that the request can be sent again. All bodies that SQS and
/// SNS accept are buffered too.
pub const RESENDABLE_BODY_BYTES_MAX: u64 = 64 << 10;
/// The maximum size of an unsigned STS request, which the router reads within `UNSIGNED_STS_READ_TIMEOUT` to find its
/// account. The cells have the same limits.
pub const UNSIGNED_STS_BYTES_MAX: usize = 64 << 10;
pub const UNSIGNED_STS_READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Unsigned STS requests that are read concurrently. Further ones are rejected at once.
pub const CONCURRENT_UNSIGNED_STS_MAX: usize = 64;
/// The bytes of an unbuffered body that must arrive before the request is sent to a cell.
pub const PREFETCH_BYTES: usize = 4 << 10;
/// Bytes of bodies buffered for one cell. Bodies that do not fit are streamed, and cannot be sent again.
pub const BUFFERED_BYTES_PER_CELL_MAX: usize = 32 << 20;
pub const BUFFERED_BYTES_MAX: usize = 128 << 20;
const _: () = assert!(BUFFERED_BYTES_PER_CELL_MAX * 4 <= BUFFERED_BYTES_MAX);
/// The part of [`BUFFERED_BYTES_PER_CELL_MAX`] that one account may use.
pub const BUFFERED_BYTES_PER_ACCOUNT_MAX: u64 = BUFFERED_BYTES_PER_CELL_MAX as u64 * 3 / 4;
const _: () = assert!(RESENDABLE_BODY_BYTES_MAX as usize * 512 <= BUFFERED_BYTES_PER_CELL_MAX);
/// A write up to this size is sent to the cell's leader if the leader is known. Such a body is stored in the Raft log
/// entry, so sending it to the leader saves a network hop.
pub const SMALL_WRITE_BYTES_MAX: u64 = 16 << 10;
/// The largest body of one request: a part of 5 GiB, plus its `aws-chunked` framing.
pub const BODY_BYTES_MAX: u64 = (5 << 30) + (64 << 20);
/// The body of an SQS or SNS request that is too large is read and discarded if it has at most this size, for at most
/// this time.
pub const OVERSIZED_MESSAGE_DISCARD_BYTES_MAX: u64 = 64 << 20;
pub const OVERSIZED_MESSAGE_DISCARD_TIMEOUT: Duration = Duration::from_secs(30);

/// Parameters of adaptive throttling in the router. If a cell rejects an account's requests, the router forwards at
/// most `THROTTLE_FACTOR` times the number that the cell recently accepted, plus `THROTTLE_EXTRA_REQUESTS`. The counts
/// of recent requests halve every [`THROTTLE_HALF_LIFE`]. Starting from zero accepted requests, the rate recovers to a
/// thousand per second within seconds.
pub const THROTTLE_FACTOR: f64 = 1.5;
pub const THROTTLE_EXTRA_REQUESTS: f64 = 8.0;
pub const THROTTLE_HALF_LIFE: Duration = Duration::from_millis(500);
/// The maximum number of accounts that are throttled per cell. An account counts once for each class of its requests,
/// such as reads or writes. The requests of further accounts are forwarded without throttling.
pub const THROTTLED_ACCOUNTS_MAX: usize = 4_096;

/// After a cell has verified the signature of a request from a connection, the router assumes for this long that the
/// connection's client holds the account's access key. This is longer than a connection may stay idle.
pub const VERIFIED_CONNECTION_TTL: Duration = Duration::from_secs(90);
pub const VERIFIED_CONNECTIONS_MAX: usize = CONNECTIONS_MAX * 2;
const _: () = assert!(VERIFIED_CONNECTION_TTL.as_secs() > bulkhead_service::limits::IDLE_TIMEOUT.as_secs());

/// The total time for all attempts of a request that can be sent again. It is far longer than a leader election.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// How long one attempt of a request with a buffered body may take until its response starts.
pub const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
const _: () = assert!(ATTEMPT_TIMEOUT.as_secs() * 3 <= REQUEST_TIMEOUT.as_secs());
/// The timeout of an attempt that can run for a long time, such as a server-side copy, which transfers up to 5 GiB
/// before its response starts.
pub const LONG_RUNNING_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// A streamed request fails if the cell neither reads a byte of its body nor responds for this long.
pub const STREAM_STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// If a node neither asks for the body (`100 Continue`) nor responds within this time, another node is tried.
pub const CONTINUE_TIMEOUT: Duration = Duration::from_secs(3);

/// The bounds of the delay before a hedged request, which is a second, concurrent attempt on another node. Within these
/// bounds, the delay is chosen so that the first node responds to nearly all requests sooner.
pub const HEDGE_DELAY_MIN: Duration = Duration::from_secs(1);
pub const HEDGE_DELAY_MAX: Duration = Duration::from_secs(3);
const _: () = assert!(HEDGE_DELAY_MAX.as_secs() < ATTEMPT_TIMEOUT.as_secs());
/// The maximum number of attempts of one request.
pub const ATTEMPTS_MAX: u32 = 32;
/// The number of attempts of one request that may lose their connection. The request may be crashing the nodes, so it
/// is not sent to a third node.
pub const LOST_CONNECTIONS_MAX: u32 = 2;

/// Each request to a cell adds at most this many retries to the cell's retry budget, which limits how many retries the
/// router sends to that cell. A setting may lower the value.
pub const RETRY_CREDIT_PER_REQUEST_MAX: f64 = 0.1;
/// The number of retries per second that is always allowed. It is a floor for the rate that results from
/// [`RETRY_CREDIT_PER_REQUEST_MAX`], and is not added to that rate.
pub const RETRIES_PER_SECOND_MIN: f64 = 50.0;
/// The maximum retry budget that can accumulate.
pub const RETRY_BUDGET_MAX: f64 = 500.0;
/// The part of the retry budget that hedged requests must not use. It is reserved for retrying failed attempts, whose
/// requests would otherwise fail.
pub const RETRIES_RESERVED_FOR_FAILURES: f64 = RETRY_BUDGET_MAX / 2.0;
/// The pause before a retry is random, up to this bound. The bound doubles with each retry, up to `RETRY_BACKOFF_MAX`.
pub const RETRY_BACKOFF_INITIAL: Duration = Duration::from_millis(25);
pub const RETRY_BACKOFF_MAX: Duration = Duration::from_millis(800);

/// A node's circuit breaker opens after this many failures in a row, or when the node is unreachable, unresponsive or
/// slow.
pub const NODE_BREAKER: BreakerConfig = BreakerConfig {
    failure_threshold: 5,
    min_failure_duration: Duration::ZERO,
    pause_initial: Duration::from_millis(500),
    pause_max: Duration::from_secs(4),
    trial_limit_initial: 1,
    trial_limit_max: 8,
    ramp_duration: Duration::ZERO,
};
/// A cell's circuit breaker opens after this many failures in a row over at least a second, or when the breakers of all
/// its nodes are open. The minimum duration is needed because a node that dies fails hundreds of requests at once,
/// which does not mean that its cell has failed.
pub const CELL_BREAKER: BreakerConfig = BreakerConfig {
    failure_threshold: 10,
    min_failure_duration: Duration::from_secs(1),
    pause_initial: Duration::from_millis(500),
    pause_max: Duration::from_secs(2),
    trial_limit_initial: 4,
    trial_limit_max: 256,
    ramp_duration: Duration::from_secs(2),
};
const _: () = assert!(CELL_BREAKER.trial_limit_max as usize <= IN_FLIGHT_PER_CELL_MAX);
/// How often the health of nodes is evaluated.
pub const NODE_CHECK_INTERVAL: Duration = Duration::from_millis(250);
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the answer to a readiness check on the S3 port is reused.
pub const READINESS_AGE_MAX: Duration = Duration::from_millis(500);
/// How long a readiness check waits for the node that passed the last one, before it probes all other nodes.
pub const READINESS_PROBE_HEAD_START: Duration = Duration::from_millis(100);
/// A node is slow if its reads take this multiple of its peers' median, and at least `SLOW_NODE_LATENCY_MARGIN` longer.
pub const SLOW_NODE_LATENCY_FACTOR: f64 = 3.0;
pub const SLOW_NODE_LATENCY_MARGIN: Duration = Duration::from_millis(20);
/// The minimum number of reads between two health checks that is needed to decide whether a node is slow.
pub const SLOW_NODE_SAMPLES_MIN: u64 = 5;
/// The number of consecutive health checks that must find a node slow before its circuit breaker opens.
pub const CONSECUTIVE_SLOW_CHECKS_MIN: u32 = 3;
/// One in this many reads goes to any usable node, so that the latency of nodes that seem slow or are idle stays
/// current.
pub const RANDOM_NODE_READ_ONE_IN: u64 = 64;
/// An account's reads go to one preferred node, its affinity node, until this many requests are in flight there. A node
/// of a large cell can serve far more, but the limit is per router, and there may be many routers.
pub const AFFINITY_NODE_LOAD_MAX: usize = 64;
/// An account's reads also go to other nodes if those take less than half as long as its affinity node, and are faster
/// by at least this much.
pub const AFFINITY_NODE_EXTRA_LATENCY_MAX: Duration = Duration::from_millis(2);
/// In the estimate of a node's load, a response counts as one additional read for each multiple of this size.
pub const LOAD_UNIT_BYTES: u64 = 64 << 10;
/// The maximum additional reads that one response counts as, since a slow client may take hours to read it.
pub const LOAD_UNITS_PER_RESPONSE_MAX: usize = AFFINITY_NODE_LOAD_MAX / 4;
/// Half-life of an observed latency, so that a node that was slow once is tried again.
pub const LATENCY_HALF_LIFE: Duration = Duration::from_secs(5);

/// A node that has pending requests and has started no response for this long gets no further request until it starts a
/// response or passes a probe.
pub const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(1);

/// How long a request for an unknown access key or bucket waits for it to appear in the routing table, in case it was
/// just created.
pub const ROUTING_ENTRY_WAIT_TIMEOUT: Duration = Duration::from_millis(300);
/// Requests that may wait for an unknown key or bucket concurrently. Further ones are rejected at once.
pub const ROUTING_ENTRY_WAITERS_MAX: usize = 64;
/// How long a request waits for a newer routing table after its cell reported that it does not serve the account. After
/// `MOVE_DIGEST_CHECK_DELAY`, the router compares a hash (digest) of its table with the control plane's, in case it has
/// missed a change.
pub const MOVE_WAIT_TIMEOUT: Duration = Duration::from_secs(2);
pub const MOVE_DIGEST_CHECK_DELAY: Duration = Duration::from_millis(250);

/// The maximum number of relayed requests that one router serves at a time. The next constant limits the idle
/// connections that cell endpoints may keep open to it.
pub const RELAYED_IN_FLIGHT_MAX: usize = IN_FLIGHT_MAX / 4;
pub const RELAY_IDLE_CONNECTIONS_MAX: usize = 2048;
/// The maximum number of connections to the admin listener. Relayed requests use at most three quarters of them, so
/// that the rest remain for health checks and metrics.
pub const ADMIN_CONNECTIONS_MAX: usize = 8192;
const _: () = assert!(RELAYED_IN_FLIGHT_MAX + RELAY_IDLE_CONNECTIONS_MAX <= ADMIN_CONNECTIONS_MAX * 3 / 4);
/// How long a router waits for a relaying node that makes no progress on a request. Such a stall is caused by the
/// node's own slow client, so this is longer than the node's timeouts for that client.
pub const RELAY_STALL_TIMEOUT: Duration = Duration::from_secs(4 * 60);
/// How long a router may send no response, not even to a probe, before a node tries another router.
pub const RELAY_UNRESPONSIVE_AFTER: Duration = PROBE_TIMEOUT.saturating_mul(2);
/// The number of attempts of a relayed request that may lose their connection. Idle connections to a restarted router
/// fail in this way.
pub const RELAY_LOST_CONNECTIONS_MAX: usize = 4;
/// A relaying node prefers nearby routers. A router counts as nearby unless its probes take this much longer than those
/// of the nearest one.
pub const RELAY_NEARBY_LATENCY_MARGIN: Duration = Duration::from_millis(20);
/// One in this many relayed requests triggers a new measurement of a router's latency.
pub const RELAY_PROBE_ONE_IN: u64 = 1024;
/// How long a relaying node avoids a router that has lost contact with the control plane.
pub const RELAY_AVOID_STALE_ROUTER_FOR: Duration = Duration::from_secs(2);
/// How long a node waits for the response of a router that still responds to probes. The router's own timeouts end
/// every request sooner.
pub const RELAY_TIMEOUT: Duration = LONG_RUNNING_ATTEMPT_TIMEOUT.saturating_add(REQUEST_TIMEOUT);
/// How long a node retries a relayed request that is rejected because an account is moving. It is long enough for the
/// move to wait for running uploads and to complete its cutover.
pub const RELAY_MOVE_RETRY_TIMEOUT: Duration = Duration::from_secs(20);
const _: () = assert!(RELAY_MOVE_RETRY_TIMEOUT.as_millis() > MOVE_WAIT_TIMEOUT.as_millis());
/// The largest value of `endpoint.drain_seconds`.
pub const ENDPOINT_DRAIN_SECONDS_MAX: u64 = 300;

/// The timeout of a call to the control plane, except for long polls that wait for changes.
pub const CONTROL_PLANE_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for reading the whole routing table, which is about 200 MB with a million accounts, five million buckets
/// and two million keys.
pub const TABLE_FETCH_TIMEOUT: Duration = Duration::from_secs(60);
/// How often the routing table's digest is compared with the control plane's.
pub const DIGEST_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The pause after a failed call to the control plane is random, up to this bound. The bound doubles up to
/// `SYNC_BACKOFF_MAX`.
pub const SYNC_BACKOFF_INITIAL: Duration = Duration::from_millis(100);
pub const SYNC_BACKOFF_MAX: Duration = Duration::from_secs(5);
/// The minimum pause between two saves of the routing table. The pause is also at least `TABLE_SAVE_PAUSE_FACTOR` times
/// as long as the last save took, so that steady changes to a large table do not keep the disk busy.
pub const TABLE_SAVE_INTERVAL_MIN: Duration = Duration::from_secs(1);
pub const TABLE_SAVE_PAUSE_FACTOR: u32 = 20;

/// How long background work may take to finish at shutdown.
pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// Of the requests that succeeded or got a `503`, one in this many is logged at level info.
pub const REQUESTS_PER_LOG_SAMPLE: u128 = 64;

/// How long an ACME certificate authority (CA) may take to issue a TLS certificate.
pub const ACME_TIMEOUT: Duration = Duration::from_secs(120);
/// The time from publishing a DNS challenge until the CA is asked to validate it. By then, every DNS server
/// either serves the challenge or answers `SERVFAIL`, and its earlier answers have expired from caches.
pub const ACME_DNS_PROPAGATION_DELAY: Duration = Duration::from_secs(15);
/// How often a node asks a router for the certificate of account names, before and after it has received one, and the
/// timeout of one request.
pub const ACCOUNT_CERTIFICATE_INITIAL_POLL_INTERVAL: Duration = Duration::from_secs(2);
pub const ACCOUNT_CERTIFICATE_POLL_INTERVAL: Duration = Duration::from_secs(10);
pub const ACCOUNT_CERTIFICATE_TIMEOUT: Duration = Duration::from_secs(5);
pub const ACME_RESPONSE_BYTES_MAX: usize = 1 << 20;
/// The pauses that all routers observe after consecutive failed certificate orders. The last one repeats. Let's Encrypt
/// allows five failed validations of a name per hour.
pub const ACME_BACKOFF: [Duration; 6] = [
    Duration::from_secs(20),
    Duration::from_mins(1),
    Duration::from_mins(10),
    Duration::from_mins(50),
    Duration::from_hours(2),
    Duration::from_hours(4),
];
/// The longest `Retry-After` that is honoured. The rate limits of Let's Encrypt span at most a week.
pub const ACME_RETRY_AFTER_MAX: Duration = Duration::from_hours(7 * 24);
/// The minimum time from a successful order to the next one, in case the CA suggests renewing every new certificate
/// immediately.
pub const ACME_PAUSE_AFTER_SUCCESS: Duration = Duration::from_hours(1);
/// The initial pause of a single router after it failed before placing an order, for example because it could not reach
/// the CA. The pause doubles with each failure.
pub const ACME_LOCAL_RETRY_DELAY_INITIAL: Duration = Duration::from_secs(10);
pub const ACME_LOCAL_RETRY_DELAY_MAX: Duration = Duration::from_hours(1);
/// Bounds of the pause between two queries to the CA for the suggested renewal time.
pub const ACME_RENEWAL_INFO_INTERVAL_MIN: Duration = Duration::from_mins(1);
pub const ACME_RENEWAL_INFO_INTERVAL_MAX: Duration = Duration::from_hours(6);
/// How often a router reads the ACME state that all routers share through the control plane, and the timeout of one
/// read or write of it.
pub const ACME_POLL_INTERVAL: Duration = Duration::from_secs(3);
pub const ACME_SHARED_STATE_TIMEOUT: Duration = Duration::from_secs(15);
/// After one router has started an order, the other routers wait this long for its result before they may order.
pub const ACME_ORDER_LEASE: Duration = Duration::from_mins(3);
const _: () = assert!(ACME_TIMEOUT.as_secs() + 3 * ACME_SHARED_STATE_TIMEOUT.as_secs() < ACME_ORDER_LEASE.as_secs());
/// How long the control plane must be unavailable before a router that urgently needs a certificate orders its own.
pub const ACME_INDEPENDENT_ORDER_DELAY: Duration = Duration::from_mins(10);
/// How long a stopping router waits for a certificate order that it has in progress.
pub const ACME_STOP_GRACE: Duration = Duration::from_secs(3);
const _: () = assert!(ACME_STOP_GRACE.as_secs() < SHUTDOWN_TIMEOUT.as_secs());
/// The validity of the self-signed certificate that is served until the first order succeeds. It is short enough that
/// `bulkhead health` warns about its expiry.
pub const ACME_SELF_SIGNED_VALIDITY: Duration = Duration::from_hours(24);
/// The validity of a node's placeholder for the certificate of account names. It is long enough to cause no warning
/// about its expiry, because `bulkhead health` reports the missing certificate instead.
pub const ACCOUNT_CERTIFICATE_PLACEHOLDER_VALIDITY: Duration = Duration::from_hours(10 * 365 * 24);
/// The maximum length, in characters, of a failed order's error message in the shared ACME state.
pub const ACME_ERROR_CHARS_MAX: usize = 1_000;
