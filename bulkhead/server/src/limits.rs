//! The server's limits, timeouts and intervals.

use std::time::Duration;

/// How long the server waits for its own control plane node, and then for its cell node.
pub const PART_READY_TIMEOUT: Duration = Duration::from_secs(600);
/// The pause before a failed call to the control plane is retried.
pub const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The interval at which a wait is logged, and at which failed reports are retried.
pub const WAIT_LOG_INTERVAL: Duration = Duration::from_secs(2);
/// The disk must change its size by this many thousandths before the cell's capacity follows. Some file systems report
/// a slightly different size after every write.
pub const CAPACITY_CHANGE_PERMILLE_MIN: u64 = 10;

/// How often memory that has been freed is returned to the system.
pub const MEMORY_RELEASE_INTERVAL: Duration = Duration::from_secs(2);
/// With less memory than this, freed memory is returned at once. That costs page faults, but the allocator would
/// otherwise keep about 70 MiB under load.
pub const SCARCE_MEMORY_BYTES: u64 = 512 << 20;
/// The maximum number of connections to the listener for metrics and health checks.
pub const METRICS_CONNECTIONS_MAX: usize = 32;

/// How long a server whose router cannot start waits for its fleet to send another configuration.
pub const NEW_CONFIGURATION_TIMEOUT: Duration = Duration::from_secs(10);

/// The server checks its certificate as of this long before it expires.
pub const CERTIFICATE_CHECK_MARGIN: Duration = Duration::from_hours(24);

/// How long a server that has data waits for its declarations before it serves clients.
pub const DECLARATIONS_WAIT: Duration = Duration::from_secs(30);
/// The first pause before a declaration is retried. It doubles with each failure.
pub const DECLARATION_RETRY_PAUSE: Duration = Duration::from_secs(2);
/// How often the server looks whether an account that its declarations depend on has changed its state.
pub const ACCOUNT_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How often a server with an unfinished upgrade checks its health.
pub const UPGRADE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How much healthy time it counts before it saves the total.
pub const UPGRADE_SAVE_INTERVAL: Duration = Duration::from_secs(60);
