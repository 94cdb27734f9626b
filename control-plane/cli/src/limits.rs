//! Timeouts, defaults and output limits of the CLI.

use std::time::Duration;

/// Number of example names that a rewind preview shows for each kind of change.
pub const REWIND_PREVIEW_EXAMPLES_MAX: u64 = 3;
/// How often the CLI polls work that a controller of the control plane does in steps.
pub const PROGRESS_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often the CLI polls a running rewind.
pub const REWIND_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the CLI waits by default for a recovery of the control plane, or for the replacement of one of its nodes.
pub const CONTROL_PLANE_RECOVERY_WAIT_SECONDS: u64 = 300;
/// Maximum size of a fleet file, and of each file that it refers to.
pub const TEXT_FILE_BYTES_MAX: u64 = 64 << 20;
/// Maximum size of the part of an error message that quotes such a file.
pub const FILE_ERROR_BYTES_MAX: usize = 2 << 10;
/// Maximum size of an API response.
pub const API_RESPONSE_BYTES_MAX: usize = 64 << 20;
/// How long the CLI waits by default for an operation to finish.
pub const OPERATION_WAIT_SECONDS: u64 = 3_600;
/// How long a restore waits for the deletion of the unused root account that it replaces.
pub const ROOT_REMOVAL_WAIT: Duration = Duration::from_secs(300);
/// How many accounts `--restore` starts at once, and how long it waits for them.
pub const RESTORE_BATCH_ACCOUNTS: usize = 1_000;
pub const RESTORE_WAIT_SECONDS: u64 = 90 * 24 * 3_600;
/// How long the CLI waits by default for a cell's node to be replaced.
pub const NODE_REPLACEMENT_WAIT_SECONDS: u64 = 3_600;
/// How long `dev up` waits for the creation of a cell or for an upgrade. This allows for two consecutive load tests
/// (certifications) on a busy machine.
pub const DEV_OPERATION_TIMEOUT: Duration = Duration::from_secs(300);
/// How long `dev up` waits for each process to become ready.
pub const DEV_READY_TIMEOUT: Duration = Duration::from_secs(120);
/// Validity of the TLS certificates of a development fleet, which are never renewed.
pub const DEV_CERTIFICATE_VALIDITY_DAYS: u32 = 3_650;
/// Default validity of a CA that an operator creates, and of the certificates that it issues.
pub const DEFAULT_CA_VALIDITY_DAYS: u32 = 3_650;
pub const CERTIFICATE_VALIDITY_DAYS: u32 = 90;

/// `bulkhead tls renew`, and a control-plane host that starts, renew the certificates that expire within this time.
pub const CERTIFICATE_RENEWAL_DAYS: u32 = 30;
/// Port at which the CLI looks for a control plane by default.
pub const DEFAULT_API_PORT: u16 = 9002;
/// How long `dev up` waits for another `dev up` in the same data directory.
pub const DEV_UP_LOCK_TIMEOUT: Duration = Duration::from_secs(300);
/// How long `dev up` waits for the lock on a control plane node's database to be released. A killed process holds the
/// lock until its last write finishes.
pub const DATABASE_UNLOCK_TIMEOUT: Duration = Duration::from_secs(10);
/// `dev up` stops waiting for a node once the node has exited this many times.
pub const DEV_NODE_EXITS_MAX: usize = 2;
/// `dev up --foreground` fails once the control plane has been gone for this long. An upgrade restarts it sooner.
pub const DEV_CONTROL_PLANE_MISSING_SECONDS_MAX: u32 = 5;
/// The free disk space that a new local fleet requires. Cells reject writes when less than about 1 GiB is free.
pub const NEW_FLEET_FREE_BYTES_MIN: u64 = 2 << 30;
/// How often progress is printed when standard error is not a terminal.
pub const PROGRESS_LINE_INTERVAL: Duration = Duration::from_secs(5);
/// Default validity of an invitation, the token that lets a host join the fleet.
pub const INVITATION_VALIDITY_SECONDS: u64 = 15 * 60;
/// How long `host join` retries if the control plane is unreachable.
pub const HOST_JOIN_TIMEOUT: Duration = Duration::from_secs(15);
/// Validity of the CA that `bulkhead init` creates.
pub const INIT_CA_VALIDITY_DAYS: u32 = 20 * 365;
/// The smallest size that `init` accepts for the first cell. A smaller number probably lacks its unit.
pub const FIRST_CELL_BYTES_MIN: u64 = 64 << 20;
/// How long `init` waits for the hosts to restart their processes after it has applied a fleet file.
pub const INIT_CONFIGURATION_WAIT_SECONDS: u64 = 600;
/// How many times `init` stamps the first cell again with lower rates.
pub const MEASURED_RATE_ATTEMPTS_MAX: u32 = 3;
/// The lowest PUTs, GETs, lists and bytes per second that `init` offers for slow machines.
pub const MEASURED_RATES_MIN: [u64; 4] = [5, 5, 1, 512 << 10];
/// For slow machines: the p99 latency objective, the longest pause of writes after a leader fails, and the duration of
/// the load test's overload and recovery phases.
pub const MEASURED_OBJECTIVE_MS: u64 = 5_000;
pub const MEASURED_FAILOVER_GAP_MS: u64 = 10_000;
pub const MEASURED_OVERLOAD_PHASE_MS: u64 = 5_000;
/// A slow machine takes longer to drain the backlog of an overload.
pub const MEASURED_RECOVERY_PHASE_MS: u64 = 20_000;
/// The smallest device that `disk prepare` accepts. A node keeps this much free on each disk.
pub const PREPARED_DISK_BYTES_MIN: u64 = 1 << 30;
/// The highest number that `disk prepare` uses as the name of a mount point.
pub const DISK_NUMBER_MAX: u32 = 9_999;
/// How many times a question is asked before an invalid answer fails the command.
pub const PROMPT_ATTEMPTS_MAX: usize = 5;
/// Defaults for the bake after each wave of a rollout: how long the updated processes are monitored, and how many
/// requests of each kind they must serve.
pub const DEFAULT_BAKE_SECONDS: u64 = 600;
pub const DEFAULT_BAKE_REQUESTS: u64 = 1_000;
/// `dev up` uses a shorter bake, because a user is waiting for the command.
pub const DEV_BAKE_SECONDS: u64 = 2;
pub const DEV_BAKE_REQUESTS: u64 = 100;
/// How long `login` waits for the user to sign in, and then for the browser to receive the page that shows the result.
pub const LOGIN_TIMEOUT: Duration = Duration::from_secs(600);
pub const LOGIN_RESULT_PAGE_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of each request that `login` sends to the fleet's web console.
pub const CONSOLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a command waits for the lock on the file of saved logins, and the interval between attempts. The lock's
/// holder may be renewing a login, which takes two requests.
pub const LOGIN_LOCK_TIMEOUT: Duration = CONSOLE_TIMEOUT.saturating_mul(3);
pub const LOGIN_LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// The duration requested for a role session that can be renewed. Every IAM role allows sessions of at least this
/// length.
pub const RENEWABLE_SESSION_SECONDS: u32 = 3_600;
/// A saved login's credentials are renewed this long before they expire. botocore uses the same margin, and would
/// otherwise request new credentials before every request.
pub const CREDENTIALS_RENEWAL_MARGIN: Duration = Duration::from_secs(15 * 60);
/// If renewal fails, the old credentials are used provided that they remain valid for at least this long.
pub const CREDENTIALS_VALIDITY_MIN: Duration = Duration::from_secs(60);
/// Minimum and maximum length of the name of a role session.
pub const SESSION_NAME_LENGTH_BOUNDS: (usize, usize) = (2, 64);
/// The number of unsent writes that the CLI concurrently merges into the account after a failover.
pub const CONCURRENT_UNSENT_MERGES_MAX: usize = 8;
/// When an unsent write is downloaded, at most this many characters of its object key are used in the file name.
pub const KEY_CHARS_IN_FILE_NAME_MAX: usize = 180;
/// The number of cells whose usage is fetched concurrently.
pub const CONCURRENT_USAGE_FETCHES_MAX: usize = 16;
/// Validity of an import key. It matters only if the command is killed, or runs for this long.
pub const IMPORT_KEY_VALIDITY: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// How many findings of each kind the JSON output of `bulkhead import` contains.
pub const IMPORT_JSON_FINDINGS_MAX: usize = 1_000;
/// How often `bulkhead import` redraws its progress bar.
pub const IMPORT_REDRAW_INTERVAL: Duration = Duration::from_millis(200);

/// How long `tls revoke` waits for the other machines to confirm a revocation.
pub const REVOCATION_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum duration of a call to the Kubernetes API.
pub const KUBERNETES_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a pod of the Helm chart checks for work.
pub const KUBERNETES_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// An init container fails if it has not joined after this long, which shows in the pod's status.
pub const KUBERNETES_JOIN_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// Another pod becomes the controller if the lease has not been renewed for this long.
pub const CONTROLLER_LEASE_DURATION: Duration = Duration::from_secs(15);
/// The longest pause before a pod repeats a task that has failed.
pub const CONTROLLER_RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);
/// How long a controller that is stopped waits for a fleet file that it is applying. The pod's grace period is longer.
pub const CONTROLLER_STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// How often the controller checks whether a rotation or a new backup target has outdated the recovery file.
pub const RECOVERY_FILE_SAVE_INTERVAL: Duration = Duration::from_secs(60);

/// The memory of the password hash under which a declared secret is recorded. One hash takes about 10 ms.
pub const SECRET_DIGEST_MEMORY_KIB: u32 = 12 << 10;
/// How often a server or a pod compares the fleet with its declarations, to keep the health report current.
pub const DECLARATION_CHECK_INTERVAL: Duration = Duration::from_secs(600);
