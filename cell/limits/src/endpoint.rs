//! Limits of a node's public endpoint, to which clients connect directly. The node regularly checks that each account
//! is still routed to this cell, and relays the requests that it cannot serve to a router.

use std::time::Duration;

/// A request waits for a new check of its account's route if the last check started longer ago than this.
pub const ROUTE_CHECK_TTL: Duration = Duration::from_secs(3);
/// How often the routes of accounts in use are checked.
pub const ROUTE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a request waits for a check before it is relayed.
pub const ROUTE_CHECK_WAIT_MAX: Duration = Duration::from_secs(7);
/// How long an account counts as in use after its last request.
pub const ACCOUNT_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a route check waits for the routers and the control plane together.
pub const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a route check waits for one server before it also asks the next.
pub const LOOKUP_HEDGE_DELAY: Duration = Duration::from_millis(120);
/// The number of routers that a route check asks before the control plane.
pub const LOOKUP_ROUTERS_MAX: usize = 3;
/// The maximum number of accounts in one lookup request when the routes of all accounts are checked.
pub const LOOKUP_ACCOUNTS_MAX: usize = 10_000;
/// How long a route check waits for this node's index to catch up when there is no router to relay requests to. Long
/// enough to outlast a leader election.
pub const INDEX_CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// The average time between two requests for the list of routers.
pub const ROUTER_DISCOVERY_INTERVAL: Duration = Duration::from_secs(20);
/// The time between two requests for the list of routers while the node knows no router.
pub const ROUTER_DISCOVERY_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout of a request for the list of routers.
pub const ROUTER_DISCOVERY_TIMEOUT: Duration = Duration::from_secs(6);
/// How long a router is remembered after the control plane stops listing it. Long enough to outlast a restart of the
/// router or the control plane.
pub const ROUTER_TTL: Duration = Duration::from_secs(600);
/// The minimum time between two tests of the connection to the routers.
pub const RELAY_TEST_INTERVAL: Duration = Duration::from_secs(5);
/// The pause between attempts to open the endpoint's listening sockets.
pub const LISTEN_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The number of entries in each cache of buckets, keys and accounts.
pub const CACHE_ENTRIES_MAX: usize = 4_096;

// Steady traffic never waits for a check, even if every lookup times out.
const _: () = assert!(ROUTE_CHECK_INTERVAL.as_millis() + LOOKUP_TIMEOUT.as_millis() < ROUTE_CHECK_TTL.as_millis());
const _: () =
    assert!(LOOKUP_TIMEOUT.as_millis() + INDEX_CATCH_UP_TIMEOUT.as_millis() < ROUTE_CHECK_WAIT_MAX.as_millis());
