//! Limits of vouchers, with which a cell confirms a request's signature to another cell, and of the delegations that
//! allow it to issue them.

use std::time::Duration;

/// How long a voucher is valid. It covers the router's retries and the difference between the cells' clocks.
pub const VOUCHER_LIFETIME: Duration = Duration::from_secs(5 * 60);
/// A delegation is renewed when less than this remains of it, so it outlasts an outage of the control plane of a week.
pub const DELEGATION_REMAINING_MIN: Duration = Duration::from_hours(8 * 24);
/// How often a node looks for accounts that have no delegation.
pub const DELEGATION_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The longest time between two calls for delegations. The response also has the control plane's current key.
pub const DELEGATION_POLL_INTERVAL: Duration = Duration::from_secs(60);
/// The shortest time between two calls for delegations.
pub const DELEGATION_POLL_PAUSE: Duration = Duration::from_millis(100);
/// How long renewals may fail before the node reports it.
pub const DELEGATION_FAILURE_REPORTED_AFTER: Duration = Duration::from_hours(1);
pub const DELEGATION_CALL_TIMEOUT: Duration = Duration::from_secs(6);
/// How long a request waits for a missing delegation or key, and how many requests may wait.
pub const DELEGATION_WAIT_TIMEOUT: Duration = Duration::from_secs(3);
pub const DELEGATION_WAITERS_MAX: usize = 1_024;
/// How long a node still accepts the control plane's previous key, because other nodes learn of a change later.
pub const PREVIOUS_ISSUER_GRACE: Duration = Duration::from_secs(5 * 60);
/// How long a node uses the control plane's answer about the cell of a guest. A former cell can vouch for this long.
pub const GUEST_ROUTE_TTL: Duration = Duration::from_secs(60);
/// How long a guest's request waits for that answer.
pub const GUEST_ROUTE_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
pub const GUEST_ROUTES_MAX: usize = 100_000;

const _: () = assert!(DELEGATION_POLL_INTERVAL.as_secs() * 3 < PREVIOUS_ISSUER_GRACE.as_secs());
