//! All limits, timeouts and intervals of the DNS server.

use std::time::Duration;

/// The pause between two scans of the routing table for new nodes.
pub const NODE_SCAN_INTERVAL: Duration = Duration::from_millis(500);
/// The pause between two probes of a node.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(2);
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay between the first probes of consecutive nodes, which spreads out the TLS handshakes of a large fleet.
pub const PROBE_STAGGER: Duration = Duration::from_millis(1);

pub const ADDRESS_TTL_SECONDS: u32 = 5;
// Even if a node hangs just after a probe, its address must expire from resolver caches within ten seconds.
const _: () = assert!(PROBE_INTERVAL.as_secs() + PROBE_TIMEOUT.as_secs() + (ADDRESS_TTL_SECONDS as u64) < 10);
/// The TTL of the SOA record, which is also the time for which resolvers cache a negative answer.
pub const SOA_TTL_SECONDS: u32 = 5;
pub const NS_TTL_SECONDS: u32 = 3600;

/// The pause between two requests to the control plane for the DNS zone.
pub const ZONE_POLL_INTERVAL: Duration = Duration::from_secs(2);
pub const ACME_CHALLENGE_TTL_SECONDS: u32 = SOA_TTL_SECONDS;
/// The ACME challenge is served only for this long after the zone was requested from the control plane.
pub const ACME_CHALLENGE_AGE_MAX: Duration = Duration::from_secs(9);
// Every answer with an earlier challenge, or with none, must expire before the CA is asked to look up a new one.
const _: () = assert!(
    ACME_CHALLENGE_AGE_MAX.as_secs() + (ACME_CHALLENGE_TTL_SECONDS as u64)
        < bulkhead_router::limits::ACME_DNS_PROPAGATION_DELAY.as_secs()
);
/// The pause between two requests for the zone while no zone is known yet.
pub const ZONE_INITIAL_POLL_INTERVAL: Duration = Duration::from_secs(1);
pub const ZONE_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The largest query, and the largest UDP response. A datagram of this size fits the minimum MTU of IPv6.
pub const MESSAGE_BYTES_MAX: u16 = 1232;
/// The maximum number of TCP connections for each listen address.
pub const CONNECTIONS_MAX: usize = 1024;
pub const CONNECTIONS_PER_SOURCE_MAX: usize = 32;
/// The time that a TCP client has to send its next query and accept the response.
pub const TCP_QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a listening socket fails, for example for lack of file descriptors.
pub const SOCKET_ERROR_PAUSE: Duration = Duration::from_millis(100);

pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
