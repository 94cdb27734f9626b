//! Limits of a node's public endpoint.

use std::time::Duration;

/// A request waits for a new check of its account's route if the last check started longer ago than this.
pub const CHECK_VALID: Duration = Duration::from_secs(3);
/// How often the routes of accounts in use are checked.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a request waits for a check before it is relayed.
pub const CHECK_WAIT_MAX: Duration = Duration::from_secs(7);
/// How long an account counts as in use after its last request.
pub const IN_USE_FOR: Duration = Duration::from_secs(30);
/// How long a check waits for the routers and the control plane together.
pub const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a check waits for one server before it also asks the next.
pub const LOOKUP_HEDGE: Duration = Duration::from_millis(120);
/// The number of routers that a check asks before the control plane.
pub const LOOKUP_ROUTERS_MAX: usize = 3;
/// The number of accounts in one call of a full check.
pub const LOOKUP_ACCOUNTS_MAX: usize = 10_000;
/// How long a check waits for the index if no router could take the requests instead. Covers an election.
pub const INDEX_TIMEOUT: Duration = Duration::from_secs(5);
/// The average time between two requests for the list of routers.
pub const DISCOVERY_INTERVAL: Duration = Duration::from_secs(20);
/// The same while the node knows no router.
pub const DISCOVERY_RETRY: Duration = Duration::from_millis(500);
/// The timeout of such a request.
pub const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(6);
/// How long a router is remembered after the control plane stops listing it. Covers restarts of either.
pub const ROUTER_KEPT: Duration = Duration::from_secs(600);
/// The minimum time between two tests of the connection to the routers.
pub const RELAY_TEST_INTERVAL: Duration = Duration::from_secs(5);
/// The pause between attempts to open the listeners.
pub const LISTEN_RETRY: Duration = Duration::from_secs(2);
/// The number of entries in each cache of buckets, keys and accounts.
pub const CACHE_ENTRIES_MAX: usize = 4_096;

// Steady traffic never waits for a check, even if every lookup times out.
const _: () = assert!(CHECK_INTERVAL.as_millis() + LOOKUP_TIMEOUT.as_millis() < CHECK_VALID.as_millis());
const _: () = assert!(LOOKUP_TIMEOUT.as_millis() + INDEX_TIMEOUT.as_millis() < CHECK_WAIT_MAX.as_millis());
