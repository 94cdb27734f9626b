//! Bounds of hosts and their agents.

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

/// The pauses of an agent between two passes, two checks for a changed report, and after a build could not be fetched.
pub const AGENT_INTERVAL: Duration = Duration::from_millis(500);
pub const REPORT_INTERVAL: Duration = Duration::from_millis(500);
pub const FETCH_PAUSE: Duration = Duration::from_secs(10);
/// Timeout of an agent's call.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(2);
pub const READINESS_BYTES_MAX: usize = 64 << 10;
/// How long the control plane delays its answer to a report while the orders are unchanged. An idle host reports this often.
pub const HEARTBEAT: Duration = Duration::from_secs(10);
/// How often the control plane checks whether a delayed answer may have changed.
pub const ORDERS_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The pause before a report is sent again to a node that failed.
pub const REPORT_RETRY: Duration = Duration::from_secs(1);
/// A node of the control plane that has run for this long has heard from all hosts, because they retried while it was down.
pub const LISTENED_AFTER: Duration = Duration::from_secs(6);
/// A host that has not reported for this long is silent.
pub const SILENT_AFTER: Duration = Duration::from_secs(16);
const _: () =
    assert!(SILENT_AFTER.as_secs() > HEARTBEAT.as_secs() + 2 * CALL_TIMEOUT.as_secs() + REPORT_RETRY.as_secs());
/// How long a program may take to check its configuration, and the pause before a wrong one is checked again.
pub const CONFIG_CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// A log is begun anew at this size, and the one before is kept.
pub const LOG_BYTES_MAX: u64 = 64 << 20;

/// The length of a build's name.
pub const BUILD_NAME_MAX: usize = 64;
/// The size of a program, and the time for fetching it.
pub const BUILD_BYTES_MAX: usize = 1 << 30;
pub const BUILD_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// Builds that a host keeps beside those it needs, to go back to.
pub const BUILDS_KEPT: usize = 3;

/// A disk is measured for this long, or with this many bytes, for each of two sizes of writes.
pub const MEASURED_FOR: Duration = Duration::from_secs(1);
pub const MEASURED_BYTES: u64 = 128 << 20;
pub const REACH_TIMEOUT: Duration = Duration::from_secs(3);
/// What a machine needs to join, and below what it is warned.
pub const DISK_BYTES_MIN: u64 = 8 << 30;
pub const MEMORY_BYTES_MIN: u64 = 1 << 30;
pub const MEMORY_BYTES_ADVISED: u64 = 12 << 30;
pub const SYNCS_MIN: u64 = 10;
pub const SYNCS_ADVISED: u64 = 200;
