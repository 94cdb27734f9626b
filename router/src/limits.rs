//! Every bound in the router. A number that bounds something lives here or nowhere.

use crate::upstream::breaker::Rules;
use std::time::Duration;

/// Requests in flight through this router.
pub const IN_FLIGHT_MAX: usize = 8192;
/// Requests in flight to one cell. A cell that hangs must leave slots for the others.
pub const IN_FLIGHT_PER_CELL_MAX: usize = 1024;
const _: () = assert!(IN_FLIGHT_PER_CELL_MAX * 8 <= IN_FLIGHT_MAX);
/// Of these, the most that one account may have. The rest is for its neighbours in the cell.
pub const IN_FLIGHT_PER_ACCOUNT_MAX: u64 = IN_FLIGHT_PER_CELL_MAX as u64 * 3 / 4;

/// Requests that wait for messages: in all, at one cell, and of one account. They do not count as in flight.
pub const WAITING_MAX: usize = CONNECTIONS_MAX / 2;
pub const WAITING_PER_CELL_MAX: usize = 1024;
pub const WAITING_PER_ACCOUNT_MAX: u64 = 512;
/// How long one try of such a request may take: the longest wait of SQS, and then as long as any other try.
pub const WAITING_TRY_TIMEOUT: Duration = Duration::from_secs(20).saturating_add(TRY_TIMEOUT);
/// A node with waiting requests is probed if it has answered nothing for this long.
pub const WAITING_PROBE_AFTER: Duration = Duration::from_secs(4);
/// How long a stopping router lets a receive finish. The messages of an abandoned one stay hidden until their visibility timeout.
pub const WAITING_STOP_GRACE: Duration = Duration::from_secs(1);

/// Client connections. A cell that hangs ties up at most a quarter of them, since requests beyond its share are answered at once.
pub const CONNECTIONS_MAX: usize = 8192;
const _: () = assert!(IN_FLIGHT_MAX <= CONNECTIONS_MAX);
/// Default for the connections from one source address: an eighth, so that no single source takes them all.
pub const CONNECTIONS_PER_SOURCE_MAX: usize = 1024;
/// The kernel's receive buffer for a connection to a node. Without this bound, 500 clients that read nothing filled 320 MiB of receive buffers. A node 2 ms
/// away can still send 128 MiB/s over one connection.
pub const UPSTREAM_RECEIVED_BYTES: usize = 256 << 10;

/// Bodies of known length up to this are buffered, so that the request can be sent again. So are all bodies that SQS and SNS accept.
pub const REPLAY_BODY_BYTES_MAX: u64 = 64 << 10;
/// Size of an unsigned request to STS, which the router reads to find its account, and the time for that. As in the cells.
pub const QUERY_BYTES_MAX: usize = 64 << 10;
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Such requests that are read at a time. Further ones are refused at once.
pub const UNSIGNED_READ_MAX: usize = 64;
/// Bytes of a longer body that must arrive before the request goes to a cell.
pub const FIRST_BYTES: usize = 4 << 10;
/// Bytes of bodies buffered for one cell, and for all. Bodies without room are streamed, and cannot be sent again.
pub const HELD_BYTES_PER_CELL_MAX: usize = 32 << 20;
pub const HELD_BYTES_MAX: usize = 128 << 20;
const _: () = assert!(HELD_BYTES_PER_CELL_MAX * 4 <= HELD_BYTES_MAX);
/// Of the cell's, the most that one account may have.
pub const HELD_BYTES_PER_ACCOUNT_MAX: u64 = HELD_BYTES_PER_CELL_MAX as u64 * 3 / 4;
const _: () = assert!(REPLAY_BODY_BYTES_MAX as usize * 512 <= HELD_BYTES_PER_CELL_MAX);
/// A write up to this size goes to the leader if it is known. The body is part of the leader's log entry, so this saves a hop.
pub const SMALL_WRITE_BYTES_MAX: u64 = 16 << 10;
/// The largest body of one request: a part of 5 GiB, and room for `aws-chunked` framing around it.
pub const BODY_BYTES_MAX: u64 = (5 << 30) + (64 << 20);

/// If a cell refuses requests of an account, the router forwards so many times what the cell recently accepted, and so many
/// more. Counts halve every [`THROTTLE_HALF_LIFE`]. From nothing accepted, this recovers to a thousand a second within seconds.
pub const THROTTLE_FACTOR: f64 = 1.5;
pub const THROTTLE_FLOOR: f64 = 8.0;
pub const THROTTLE_HALF_LIFE: Duration = Duration::from_millis(500);
/// Accounts throttled per cell, counted for each class of requests. Beyond this, everything is forwarded.
pub const THROTTLED_MAX: usize = 4_096;

/// How long a connection is known to hold its account's key after a cell accepted a request from it: longer than a connection
/// may idle. And how many connections are remembered.
pub const SHOWN_FOR: Duration = Duration::from_secs(90);
pub const SHOWN_MAX: usize = CONNECTIONS_MAX * 2;
const _: () = assert!(SHOWN_FOR.as_secs() > bulkhead_service::limits::IDLE_TIMEOUT.as_secs());

/// How long a request that can be sent again is tried in total. Far longer than an election.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// How long one try of such a request may take until its answer begins.
pub const TRY_TIMEOUT: Duration = Duration::from_secs(10);
const _: () = assert!(TRY_TIMEOUT.as_secs() * 3 <= REQUEST_TIMEOUT.as_secs());
/// As above for a copy: up to 5 GiB are copied before the answer begins.
pub const COPY_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// How long a cell may neither read a byte of a streamed body nor answer.
pub const STREAM_STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a node may neither ask for a request's body nor answer before another node is tried.
pub const CONTINUE_TIMEOUT: Duration = Duration::from_secs(3);

/// A second try is sent to another node (a hedged request) when the first takes longer than nearly all answers of its node,
/// within these bounds.
pub const SECOND_TRY_AFTER_MIN: Duration = Duration::from_secs(1);
pub const SECOND_TRY_AFTER_MAX: Duration = Duration::from_secs(3);
const _: () = assert!(SECOND_TRY_AFTER_MAX.as_secs() < TRY_TIMEOUT.as_secs());
/// Tries of one request in total.
pub const TRIES_MAX: u32 = 32;
/// Tries of one request that may lose their connection. The request may be crashing the nodes, so no third node gets it.
pub const LOST_MAX: u32 = 2;

/// Retries that each request to a cell earns, at most. A setting may lower it.
pub const RETRIES_PER_REQUEST: f64 = 0.1;
/// Retries per second that are always allowed. Not added to the earned ones: the larger of the two counts.
pub const RETRIES_PER_SECOND_FLOOR: f64 = 50.0;
/// Retries that may be saved up.
pub const RETRIES_SAVED_MAX: f64 = 500.0;
/// Of these, the part that hedged requests leave for failed tries. Without a retry, a failed write is lost.
pub const RETRIES_KEPT_FOR_FAILED: f64 = RETRIES_SAVED_MAX / 2.0;
/// The pause before a retry is random, up to this. The bound doubles with each retry, up to the second value.
pub const BACKOFF_FIRST: Duration = Duration::from_millis(25);
pub const BACKOFF_MAX: Duration = Duration::from_millis(800);

/// A node's breaker opens after this many failures in a row, or when the node is unreachable, silent or slow.
pub const NODE_BREAKER: Rules = Rules {
    failures: 5,
    failing_for: Duration::ZERO,
    pause_first: Duration::from_millis(500),
    pause_max: Duration::from_secs(4),
    trials_first: 1,
    trials_last: 8,
    ramp: Duration::ZERO,
};
/// A cell's breaker opens after this many failures in a row over at least a second, or when those of all its nodes are open. A
/// node that dies fails hundreds of requests at once, which says nothing about its cell.
pub const CELL_BREAKER: Rules = Rules {
    failures: 10,
    failing_for: Duration::from_secs(1),
    pause_first: Duration::from_millis(500),
    pause_max: Duration::from_secs(2),
    trials_first: 4,
    trials_last: 256,
    ramp: Duration::from_secs(2),
};
const _: () = assert!(CELL_BREAKER.trials_last as usize <= IN_FLIGHT_PER_CELL_MAX);
/// How often nodes are judged, and how long one probe may take.
pub const JUDGE_EVERY: Duration = Duration::from_millis(250);
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// A node is slow if its reads take this many times the median of its peers, and this much longer.
pub const SLOW_FACTOR: f64 = 3.0;
pub const SLOW_BY_MIN: Duration = Duration::from_millis(20);
/// Reads between two judgements that are enough to judge a node.
pub const SLOW_SAMPLES_MIN: u64 = 5;
/// Judgements in a row that must find a node slow.
pub const SLOW_JUDGEMENTS: u32 = 3;
/// One read in so many goes to any usable node, so that the latency of nodes that seem slow or are idle stays current.
pub const EXPLORE_ONE_IN: u64 = 64;
/// An account's reads go to one node until this many are under way there. One node of a large cell answers far more, but there may be many routers.
pub const AFFINITY_LOAD_MAX: usize = 64;
/// They also go to others if those take less than half as long, and this much less.
pub const AFFINITY_SLOWER_MAX: Duration = Duration::from_millis(2);
/// Each so many bytes of an answer count as one more read.
pub const PIECE_BYTES: u64 = 64 << 10;
/// The most that one answer counts in addition, since a slow client may take hours to read it.
pub const PIECES_MAX: usize = AFFINITY_LOAD_MAX / 4;
/// Half-life of an observed latency, so that a node that was slow once is tried again.
pub const LATENCY_HALF_LIFE: Duration = Duration::from_secs(5);

/// A node that owes answers and has begun none for this long gets no further request until it begins one or answers a probe.
pub const SILENCE_MAX: Duration = Duration::from_secs(1);

/// How long a request for an unknown key or bucket waits for the change feed to bring it.
pub const UNKNOWN_TIMEOUT: Duration = Duration::from_millis(300);
/// Requests that may wait so at a time. Further ones are refused at once.
pub const UNKNOWN_WAITING_MAX: usize = 64;
/// How long a request is held after its cell said that it does not serve the account, and after how long the table's digest is compared for it.
pub const MOVED_TIMEOUT: Duration = Duration::from_secs(2);
pub const MOVED_REFETCH_AFTER: Duration = Duration::from_millis(250);

/// Relayed requests in flight through a router, and connections that nodes may keep open to it between requests.
pub const RELAYED_MAX: usize = IN_FLIGHT_MAX / 2;
pub const RELAY_IDLE_CONNECTIONS_MAX: usize = 2048;
/// Connections of the admin listener. The relay leaves a quarter of them to health checks and metrics.
pub const ADMIN_CONNECTIONS_MAX: usize = 8192;
const _: () = assert!(RELAYED_MAX + RELAY_IDLE_CONNECTIONS_MAX <= ADMIN_CONNECTIONS_MAX * 3 / 4);
/// How long a node may stall on a relayed request. Longer than the node's limits for the slow client that causes it.
pub const RELAY_STALL_TIMEOUT: Duration = Duration::from_secs(4 * 60);
/// How long a router may answer nothing, not even a probe, before a node tries another router.
pub const RELAY_SILENCE_MAX: Duration = PROBE_TIMEOUT.saturating_mul(2);
/// Tries of a relayed request that may lose their connection. Idle connections to a restarted router fail in this way.
pub const RELAY_LOST_MAX: usize = 4;
/// A router counts as distant if its probes take this much longer than those of the nearest one.
pub const RELAY_DISTANT: Duration = Duration::from_millis(20);
/// One relayed request in so many measures a router's distance again.
pub const RELAY_PROBE_ONE_IN: u64 = 1024;
/// How long a node remembers that a router has lost contact with the control plane.
pub const RELAY_STALE_FOR: Duration = Duration::from_secs(2);
/// How long a node waits for a router that is alive. The router's own limits end every request sooner.
pub const RELAY_TIMEOUT: Duration = COPY_TIMEOUT.saturating_add(REQUEST_TIMEOUT);
/// How long a node retries a relayed request that is refused because an account is moving. Covers the time that
/// a move waits for uploads, and its cutover.
pub const RELAY_MOVING_TIMEOUT: Duration = Duration::from_secs(20);
const _: () = assert!(RELAY_MOVING_TIMEOUT.as_millis() > MOVED_TIMEOUT.as_millis());
/// The largest value of `endpoint.drain_seconds`.
pub const ENDPOINT_DRAIN_SECONDS_MAX: u64 = 300;

/// Timeout of a call to the control plane that does not wait for changes.
pub const CONTROL_PLANE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of reading the whole table: some 200 MB with a million accounts, five million buckets and two million keys.
pub const TABLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How often the table's digest is compared with the control plane's.
pub const REFETCH_EVERY: Duration = Duration::from_secs(60);
/// The pause after a failed call to the control plane is random, up to this. The bound doubles up to the second value.
pub const SYNC_BACKOFF_FIRST: Duration = Duration::from_millis(100);
pub const SYNC_BACKOFF_MAX: Duration = Duration::from_secs(5);
/// The table is saved at most this often, and saving takes at most one in so many parts of the time, so that steady changes to
/// a large table do not keep the disk busy.
pub const SAVE_EVERY: Duration = Duration::from_secs(1);
pub const SAVE_ONE_IN: u32 = 20;

/// How long a voucher is used before its cell is asked again, and how long at most if that cell does not answer. Cells accept one for five minutes.
pub const VOUCHER_FRESH: Duration = Duration::from_secs(60);
pub const VOUCHER_OLD: Duration = Duration::from_secs(4 * 60);
/// Vouchers kept, of up to 20 KiB each.
pub const VOUCHERS_KEPT_MAX: usize = 1_024;

/// How long background work may take to end at shutdown.
pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// Of the requests that succeeded or got a `503`, one in so many is logged at level info.
pub const REQUEST_EVENT_SAMPLE: u128 = 64;

/// How long a CA may take to issue a certificate, and the bytes of one of its answers.
pub const ACME_TIMEOUT: Duration = Duration::from_secs(120);
pub const ACME_ANSWER_BYTES_MAX: usize = 1 << 20;
/// The fleet's pauses after consecutive failed orders; the last one repeats. Let's Encrypt allows five failed validations of a name per hour.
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
/// The pause after a successful order, in case the CA asks to renew every new certificate at once.
pub const ACME_REORDER_PAUSE: Duration = Duration::from_hours(1);
/// One router's pause after it failed before placing an order. The pause doubles with each failure.
pub const ACME_RETRY: Duration = Duration::from_secs(10);
pub const ACME_RETRY_MAX: Duration = Duration::from_hours(1);
/// Bounds of the pause between two requests for renewal information.
pub const ACME_ARI_PAUSE_MIN: Duration = Duration::from_mins(1);
pub const ACME_ARI_PAUSE_MAX: Duration = Duration::from_hours(6);
/// How often a router reads the fleet's ACME state, and the timeout of one read or write.
pub const ACME_POLL: Duration = Duration::from_secs(3);
pub const ACME_SHARE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long other routers wait for the result of an order.
pub const ACME_LEASE: Duration = Duration::from_mins(3);
const _: () = assert!(ACME_TIMEOUT.as_secs() + 3 * ACME_SHARE_TIMEOUT.as_secs() < ACME_LEASE.as_secs());
/// How long the control plane must be unavailable before a router that urgently needs a certificate orders its own.
pub const ACME_ALONE_AFTER: Duration = Duration::from_mins(10);
/// How long a stopping router waits for its order.
pub const ACME_STOP_GRACE: Duration = Duration::from_secs(3);
const _: () = assert!(ACME_STOP_GRACE.as_secs() < SHUTDOWN_TIMEOUT.as_secs());
/// Validity of the self-signed certificate that precedes the first order: short enough for `bulkhead health` to warn.
pub const ACME_STAND_IN: Duration = Duration::from_hours(24);
/// Characters of a failed order's error that routers share.
pub const ACME_ERROR_CHARS_MAX: usize = 1_000;
