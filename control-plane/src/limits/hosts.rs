//! Bounds of hosts.

use bulkhead_hosting::limits::{CALL_TIMEOUT, HEARTBEAT, REPORT_RETRY};
use std::time::Duration;

/// Hosts of a fleet. Each keeps a connection to every node of the control plane.
pub const HOSTS_MAX: usize = 16_384;
/// Invitations that are kept, used or not.
pub const INVITATIONS_MAX: usize = 16_384;
/// The same limits for commands of format 10, which every build must apply alike.
pub const HOSTS_MAX_V10: usize = 512;
pub const INVITATIONS_MAX_V10: usize = 1_024;
pub const INVITATION_SECONDS_MAX: u64 = 60 * 60;
/// How long an invitation is kept after its end, to say why it is refused.
pub const INVITATION_KEPT: Duration = Duration::from_secs(24 * 60 * 60);
/// Connections of machines that join. Anybody may open one.
pub const ENROLMENT_CONNECTIONS_MAX: usize = 256;
pub const ENROLMENT_CONNECTIONS_PER_SOURCE_MAX: usize = 8;
pub const ENROLMENT_BYTES_MAX: usize = 16 << 10;

/// How long a host's certificate is valid, and how much of that is left when it is renewed. A fleet may be switched off for so long.
pub const CERTIFICATE_DAYS: u32 = 365;
pub const CERTIFICATE_RENEWED: Duration = Duration::from_secs(275 * 24 * 60 * 60);

/// How often the control plane checks whether a delayed answer may have changed.
pub const ORDERS_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A node of the control plane that has run for this long has heard from all hosts, because they retried while it was down.
pub const LISTENED_AFTER: Duration = Duration::from_secs(6);
/// A host that has not reported for this long is silent.
pub const SILENT_AFTER: Duration = Duration::from_secs(16);
const _: () =
    assert!(SILENT_AFTER.as_secs() > HEARTBEAT.as_secs() + 2 * CALL_TIMEOUT.as_secs() + REPORT_RETRY.as_secs());
