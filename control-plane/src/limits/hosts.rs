//! Limits and timeouts for hosts, which are the servers that have joined the fleet.

use bulkhead_hosting::limits::{AGENT_REQUEST_TIMEOUT, HEARTBEAT_INTERVAL, REPORT_RETRY_PAUSE};
use std::time::Duration;

pub use bulkhead_api::limits::HOSTS_MAX;

/// The maximum number of stored invitations, whether used or not.
pub const INVITATIONS_MAX: usize = 16_384;
pub const INVITATION_SECONDS_MAX: u64 = 60 * 60;
/// How long an invitation is kept after it expires, so that the rejection can give the reason.
pub const INVITATION_RETENTION: Duration = Duration::from_secs(24 * 60 * 60);
/// Limits on the connections and requests of joining machines, which are unauthenticated.
pub const ENROLMENT_CONNECTIONS_MAX: usize = 256;
pub const ENROLMENT_CONNECTIONS_PER_SOURCE_MAX: usize = 8;
pub const ENROLMENT_BYTES_MAX: usize = 16 << 10;

/// How long a starting standalone server listens for a leader among the hosts. It is longer than an election.
pub const OUTDATED_COPY_WAIT: Duration = Duration::from_secs(3);

/// The highest number in `NAME-old2`, which is the name of a replaced host whose successor has taken `NAME`.
pub const FORMER_NAME_SUFFIX_MAX: u8 = 9;

/// The maximum size of the configuration that all hosts share, including its files.
pub const HOST_CONFIG_BYTES_MAX: usize = 256 << 10;

/// How long a host's TLS certificate is valid. It is renewed when [`TLS_CERTIFICATE_RENEWAL_MARGIN`] remains, so a
/// fleet can be switched off for that long without its certificates expiring.
pub const TLS_CERTIFICATE_VALIDITY_DAYS: u32 = 365;
pub const TLS_CERTIFICATE_RENEWAL_MARGIN: Duration = Duration::from_secs(275 * 24 * 60 * 60);
// A host's key must stay revoked until its last certificate has expired.
const _: () = assert!(
    TLS_CERTIFICATE_VALIDITY_DAYS as u64 * 86_400
        < bulkhead_model::restrictions::HOST_KEY_REVOCATION_RETENTION.as_secs()
);

/// The maximum number of keys with a valid certificate from `bulkhead tls request`, in all and for one address.
pub const ENROLLED_KEYS_MAX: usize = HOSTS_MAX;
pub const ENROLLED_KEYS_PER_ADDRESS_MAX: usize = 32;

/// How often the control plane checks whether a host's desired state (the processes and builds that it should run) has
/// changed while that host's long poll is waiting.
pub const DESIRED_STATE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A control plane node that has run for this long has received a report from every running host, because hosts keep
/// retrying while the node is down.
pub const FIRST_HOST_REPORT_TIMEOUT: Duration = Duration::from_secs(6);
/// A host that has not reported for this long is considered unreachable.
pub const HOST_UNREACHABLE_AFTER: Duration = Duration::from_secs(16);
const _: () = assert!(
    HOST_UNREACHABLE_AFTER.as_secs()
        > HEARTBEAT_INTERVAL.as_secs() + 2 * AGENT_REQUEST_TIMEOUT.as_secs() + REPORT_RETRY_PAUSE.as_secs()
);
