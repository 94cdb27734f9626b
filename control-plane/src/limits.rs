//! All limits of the control plane. Any number that limits something belongs here.

pub mod backups;
pub mod declarations;
pub mod health;
pub mod hosts;
pub mod lost_chunks;
pub mod rollouts;
pub mod sessions;
pub mod standbys;
pub mod workers;

use std::time::Duration;

pub use bulkhead_api::limits::{
    ACCESS_KEYS_PER_ACCOUNT_MAX, ACCOUNT_NAME_CHARS_MAX, BAKE_SECONDS_DEFAULT, BAKE_SECONDS_MAX, BAKE_SECONDS_MIN,
    CLI_REQUEST_TIMEOUT, EMAIL_BYTES_MAX, HISTORY_ENTRIES_PER_RESPONSE,
};

/// How long a cell may vouch for an account without asking again. Nodes renew a delegation after a day.
pub const DELEGATION_LIFETIME: Duration = Duration::from_hours(9 * 24);

/// The number of claimed key ids at which an account's unused claims are released. It is higher than the number of
/// custom keys that a cell allows.
pub const KEY_CLAIMS_PER_ACCOUNT_MAX: usize = 6_000;
/// How many key ids are claimed or released concurrently for one account or cell.
pub const CONCURRENT_KEY_CLAIMS: usize = 100;
/// How long the list of an account's root keys waits for its cell, if the account has claimed no key ids.
pub const UNCLAIMED_KEYS_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of bucket names that one account may hold. It is higher than a cell allows, so that the cell's
/// own limit applies first.
pub const BUCKET_CLAIMS_PER_ACCOUNT_MAX: u64 = 2_000;
/// The maximum number of cells in a fleet.
pub const CELLS_MAX: u64 = 10_000;

/// The soft limit of a cell for bytes, objects and accounts: the percentage of its capacity up to which it accepts new
/// accounts.
pub const SOFT_LIMIT_PERCENT: u64 = 70;
/// The soft limit of a cell for throughput, in percent. After the loss of an AZ, two thirds of the nodes must carry the
/// whole load.
pub const SOFT_LIMIT_THROUGHPUT_PERCENT: u64 = 60;
const _: () = assert!(SOFT_LIMIT_THROUGHPUT_PERCENT * 3 <= 2 * 100);
/// A cell that was closed at a soft limit opens again below this percentage of that limit.
pub const CELL_REOPEN_PERCENT: u64 = 90;
/// Interval between observations of a cell.
pub const CELL_OBSERVATION_INTERVAL: Duration = Duration::from_secs(2);
/// Window of the average request rate, so that a burst neither closes a cell to new accounts nor opens it.
pub const REQUEST_RATE_WINDOW: Duration = Duration::from_secs(10 * 60);
/// Age after which an observation of a cell is no longer used.
pub const CELL_OBSERVATION_AGE_MAX: Duration = Duration::from_secs(30);
/// A cell that has been down for this long no longer counts towards its region's free capacity, which may cause another
/// cell to be stamped.
pub const PROLONGED_OUTAGE_AFTER: Duration = Duration::from_secs(5 * 60);
/// When an operator's command needs a cell that was down at the last observation, it waits this long for each node's
/// status, and up to [`CELL_STARTUP_TIMEOUT`] for a cell that appears to be starting.
pub const DOWN_CELL_RECHECK_TIMEOUT: Duration = Duration::from_secs(1);
pub const CELL_STARTUP_TIMEOUT: Duration = Duration::from_secs(5);
// A planned failover may wait for two cells in turn, and both waits must fit in one API request.
const _: () =
    assert!(2 * (CELL_STARTUP_TIMEOUT.as_secs() + DOWN_CELL_RECHECK_TIMEOUT.as_secs()) < API_REQUEST_TIMEOUT.as_secs());
/// The minimum time between two observations of a cell from which a request rate is computed.
pub const REQUEST_RATE_INTERVAL_MIN: Duration = Duration::from_secs(1);
const _: () = assert!(REQUEST_RATE_INTERVAL_MIN.as_secs() < CELL_OBSERVATION_INTERVAL.as_secs());

/// The number of operations (progress records of long-running work) that are kept. Older ones are deleted once they
/// have finished.
pub const OPERATIONS_KEPT: u64 = 1_000;
/// The number of steps that are kept for one operation.
pub const OPERATION_STEPS_MAX: usize = 64;
/// The number of audit log entries that are kept.
pub const AUDIT_ENTRIES_KEPT: u64 = 100_000;
/// The maximum number of accounts in one API response.
pub const ACCOUNTS_PER_RESPONSE: usize = 1_000;
/// The maximum number of DNS names in one API response.
pub const DNS_NAMES_PER_RESPONSE: usize = 1_000;
/// The number of idempotency keys that are kept.
pub const IDEMPOTENCY_KEYS_KEPT: u64 = 10_000;
/// The maximum size of a response that is stored under an idempotency key. Longer responses are not stored.
pub const IDEMPOTENT_RESPONSE_BYTES_MAX: usize = 16 << 10;
/// The maximum length of an idempotency key, in characters.
pub const IDEMPOTENCY_KEY_CHARS_MAX: usize = 128;
/// The number of cells that can have their own value of one setting, whether it was set for a wave of cells or for the
/// cell individually.
pub const SETTING_OVERRIDES_MAX: u64 = 1_000;
/// In a fleet with at least this many cells, routers and cells wait for changes of the settings with long polls. Long
/// polls cost less than frequent requests, but detect a hung control plane node later.
pub const SETTINGS_LONG_POLL_CELLS_MIN: u64 = 50;
/// The number of earlier values that are kept for each setting.
pub const SETTING_HISTORY_KEPT: usize = 8;
/// A cell counts as failing if at least this many requests failed between two observations, and they were at least one
/// in [`FAILED_REQUESTS_ONE_IN`] of all requests.
pub const FAILED_REQUESTS_THRESHOLD: u64 = 10;
pub const FAILED_REQUESTS_ONE_IN: u64 = 100;
/// Maximum age of an observation that shows that a cell is ready now.
pub const READY_OBSERVATION_AGE_MAX: Duration = Duration::from_secs(6);
// The cell must be observed again within the bake time, and its nodes take up to three seconds to receive a changed
// setting.
const _: () = assert!(READY_OBSERVATION_AGE_MAX.as_secs() >= 2 * CELL_OBSERVATION_INTERVAL.as_secs());
const _: () = assert!(BAKE_SECONDS_MIN >= READY_OBSERVATION_AGE_MAX.as_secs() + 3);
/// The maximum number of API tokens, in addition to the token in the configuration.
pub const TOKENS_MAX: u64 = 1_000;
/// The maximum size of a cell's certificate, which must fit one Raft entry.
pub const CERTIFICATE_BYTES_MAX: usize = 256 << 10;
/// The maximum size of the load test measurements that the API returns for a certificate.
pub const LOAD_TEST_TRACE_BYTES_MAX: usize = 8 << 20;
/// The certificate of a cell with tenants is extended this long before it expires, and is then valid for
/// [`RENEWED_CELL_CERTIFICATE_VALIDITY`].
pub const CELL_CERTIFICATE_RENEWAL_LEAD_TIME: Duration = Duration::from_hours(24);
pub const RENEWED_CELL_CERTIFICATE_VALIDITY: Duration = Duration::from_hours(90 * 24);
/// How long a certification may run. After that it is stopped, and the cell is marked as failed.
pub const CERTIFICATION_TIMEOUT: Duration = Duration::from_secs(6 * 60 * 60);
/// The number of excluded cells that are listed in the record of why an account was placed in its cell.
pub const EXCLUSION_REASONS_LISTED_MAX: usize = 32;
/// How long a purge waits after finding a version that is protected by Object Lock. This can happen if the lock was set
/// just before the account's keys were disabled.
pub const PURGE_OBJECT_LOCK_RETRY_PAUSE: Duration = Duration::from_hours(1);
/// The maximum number of days for which a deleted account can be undeleted.
pub const UNDELETE_DAYS_MAX: u64 = 3_650;
/// The value of the setting `cell.undo-days` in a new fleet.
pub const NEW_FLEET_UNDO_DAYS: u64 = 7;
/// The number of accounts or bucket names that are read from the directory in one batch when a cell is written off.
/// Those that belong to the cell are then written off by one or more commands.
pub const WRITE_OFF_SCAN_BATCH: usize = 1_000;
// A batch may take at most a quarter of a Raft entry. A bucket name takes at most 64 bytes, including its length byte.
const _: () = assert!(WRITE_OFF_SCAN_BATCH * 64 * 4 <= bulkhead_raft_store::limits::RAFT_ENTRY_BYTES_MAX);
/// The number of accounts in one write-off command. It is small because each account has many records.
pub const WRITE_OFF_ACCOUNTS_PER_COMMAND: usize = 50;
/// The number of affected accounts that are shown to the operator before a cell is written off.
pub const AFFECTED_ACCOUNTS_LISTED_MAX: usize = 20;
/// The number of accounts of a recovered cell that are checked concurrently.
pub const CONCURRENT_ACCOUNT_CHECKS: usize = 32;
/// The number of bucket names in one response about written-off accounts. An account's names are not split across
/// responses, so the last account may take the total over this limit.
pub const WRITTEN_OFF_BUCKETS_PER_RESPONSE: usize = 10_000;
/// The number of regions that an account may allow.
pub const REGIONS_MAX: usize = 16;
/// Characters in the name of a region or of an anti-affinity group.
pub const LABEL_CHARS_MAX: usize = 32;
/// The number of attempts to stamp a cell automatically when headroom is low, and the pause after the first attempt.
/// The pause doubles with each attempt.
pub const STAMP_ATTEMPTS_MAX: u32 = 4;
pub const STAMP_RETRY_PAUSE: Duration = Duration::from_secs(5 * 60);
/// Automatic stamping stops once this many cells have failed all their attempts. A single failure may be due to a bad
/// machine.
pub const FAILED_AUTO_STAMPS_MAX: usize = 2;
/// The largest percentage of a cell's capacity that one account may reserve, so that capacity remains for other
/// accounts.
pub const ACCOUNT_SHARE_PERCENT_MAX: u64 = 50;
/// The number of candidate cells that are compared for a new account. It is small, so that one account's placement does
/// not depend on the whole fleet.
pub const PLACEMENT_CANDIDATES: usize = 3;
/// The number of points of each cell on the placement hash ring. Changing it changes every placement.
pub const HASH_RING_POINTS_PER_CELL: usize = 64;
/// The number of attempts to find an unused account id, or a cell with free capacity.
pub const PLACEMENT_ATTEMPTS: usize = 4;

/// The maximum size of a directory record. A record must fit one Raft entry.
pub const RECORD_BYTES_MAX: usize = 4 << 20;
const _: () = assert!(RECORD_BYTES_MAX < bulkhead_raft_store::limits::RAFT_ENTRY_BYTES_MAX);
/// The batch sizes of a recovery of the directory. One command holds at most this many bytes of snapshot rows, this
/// many accounts, or this many entries such as buckets and tombstones. Each command must fit one Raft entry.
pub const IMPORT_BYTES_PER_COMMAND: usize = 256 << 10;
pub const RECOVERY_ACCOUNTS_PER_COMMAND: usize = 200;
pub const RECOVERY_ENTRIES_PER_COMMAND: usize = 1_000;
/// The number of account import commands that a recovery proposes concurrently, so that they can share one sync of the
/// Raft log.
pub const CONCURRENT_ACCOUNT_IMPORTS: usize = 5;
/// The number of cell admin tokens that are fetched concurrently while a recovery of the directory searches for cells.
/// Each fetch may start a process.
pub const CONCURRENT_TOKEN_FETCHES: usize = 32;
/// Limits on the cells, reserved bucket names, write-offs and backed-up accounts in the recovery notes. The notes are a
/// summary of the fleet that every cell stores in case the directory is lost, and must fit one call of a cell's admin
/// API.
pub const RECOVERY_NOTES_CELLS_MAX: usize = 2_000;
pub const RECOVERY_NOTES_BUCKET_NAMES_MAX: usize = 2_000;
pub const RECOVERY_NOTES_WRITE_OFFS_MAX: usize = 20;
pub const RECOVERY_NOTES_ACCOUNTS_MAX: usize = 2_000;
/// The number of processes that the recovery notes list with their builds. The notes of a larger fleet record only
/// finished rollouts.
pub const RECOVERY_NOTES_PROCESSES_MAX: usize = 1_000;
/// The maximum number of node addresses that an operator can give to a running recovery of the directory.
pub const OPERATOR_SUPPLIED_NODES_MAX: usize = 10_000;
/// How long `control-plane recovery --finish` waits until the directory has been compared with the cells that respond.
pub const RECOVERY_FINISH_WAIT: Duration = Duration::from_secs(10);
/// How long a responsive node may take to compute the digest of its accounts and buckets.
pub const INVENTORY_DIGEST_TIMEOUT: Duration = Duration::from_secs(120);
/// The concurrency of each stage in a comparison of the directory with the cells: identifying nodes, requesting a
/// digest of each cell's accounts and buckets, and listing the contents of cells.
pub const CONCURRENT_NODE_IDENTIFICATIONS: usize = 1_024;
pub const CONCURRENT_DIGEST_REQUESTS: usize = 128;
pub const CONCURRENT_CELL_LISTINGS: usize = 16;
/// The maximum number of conflicts that a comparison of the directory with the cells reports.
pub const RECOVERY_CONFLICTS_MAX: usize = 1_000;
/// The pause before the directory is compared again with cells that did not respond.
pub const CELL_COMPARISON_RETRY_PAUSE: Duration = Duration::from_secs(5);
/// The number of node ids that are skipped when a cell's record is rebuilt from its nodes, because abandoned
/// replacements may have used them.
pub const NODE_IDS_SKIPPED_ON_RECOVERY: u64 = 1_000;
/// The minimum interval between scheduled snapshots of the directory, and the maximum number of days for which they are
/// kept.
pub const SNAPSHOT_INTERVAL_SECONDS_MIN: u64 = 60;
pub const SNAPSHOT_RETENTION_DAYS_MAX: u64 = 3_650;

/// How many versions a router's routing table may be ahead of a directory that was restored to an earlier state.
pub const ROUTING_VERSION_GAP_MAX: u64 = 1 << 53;
/// The size of a generation, which is a range of routing and settings version numbers. A recovered directory starts a
/// new generation, whose first version is the Unix time in seconds multiplied by this value. It is far more than the
/// number of changes that the directory can make in a second, and small enough for versions to be exact in JSON and in
/// metrics until the year 2242.
pub const VERSIONS_PER_GENERATION: u64 = 1 << 20;

/// The number of routing changes that are kept for the feed from which routers update their tables. A router that is
/// further behind usually fetches the full table.
pub const ROUTING_CHANGES_KEPT: u64 = 10_000;
/// The number of routing changes in one response to a router.
pub const ROUTING_CHANGES_PER_RESPONSE: usize = 1_000;
const _: () = assert!(ROUTING_CHANGES_PER_RESPONSE as u64 <= ROUTING_CHANGES_KEPT);
/// The maximum number of entries in a routing table that is served as JSON, about 50 MB. Larger tables are served in
/// binary form only.
pub const JSON_TABLE_ENTRIES_MAX: usize = 1_000_000;
/// How often this node confirms with the leader that it is up to date, while a router waits for changes.
pub const ROUTING_FRESHNESS_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How often the routing table that is served to routers is refreshed from the directory. Commands proposed through
/// this node refresh it at once.
pub const ROUTING_PUBLISH_INTERVAL: Duration = Duration::from_millis(250);

/// The maximum number of connections to the API. Each node, router and host keeps a few open.
pub const API_CONNECTIONS_MAX: usize = 65_536;
/// The maximum size of a request body of the API.
pub const BODY_BYTES_MAX: usize = 512 << 10;
const _: () = assert!(CERTIFICATE_BYTES_MAX < BODY_BYTES_MAX);
/// The maximum number of states of ACME (automatically issued TLS) certificates in the directory. The outcome of a
/// logged command depends on this number, so changing it requires a new command.
pub const ACME_STATES_MAX: usize = 64;
/// The maximum size of one ACME certificate state, and of its id.
pub const ACME_STATE_BYTES_MAX: usize = 96 << 10;
pub const ACME_ID_BYTES_MAX: usize = 64;
const _: () = assert!(2 * ACME_STATE_BYTES_MAX < BODY_BYTES_MAX);
/// The timeout of one API request. It does not apply to stamping a cell, or to long polls for routing changes.
pub const API_REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Deadline of one command or read of the directory.
pub const DIRECTORY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait until all control plane nodes are known to support a version of the directory's format. Nodes of
/// the same build agree on it within this time.
pub const FORMAT_VERSION_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a request for an account's details waits for a node to report the address of its cell endpoint.
pub const ENDPOINT_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// Deadline of one call to the admin API of one node of a cell.
pub const CELL_CALL_TIMEOUT: Duration = Duration::from_secs(4);
/// How often a cell's public key is fetched again. Apart from rotations, which reset the cache, the key changes only
/// if the cell loses that part of its index.
pub const PUBLIC_KEY_CACHE_TTL: Duration = Duration::from_secs(600);
const _: () = assert!(CLI_REQUEST_TIMEOUT.as_secs() > API_REQUEST_TIMEOUT.as_secs());
/// How long an account's object versions are searched for Object Lock protection before a purge. The last call to the
/// cell may start at the end of this time.
pub const OBJECT_LOCK_SEARCH_TIMEOUT: Duration = Duration::from_secs(10);
const _: () =
    assert!(CLI_REQUEST_TIMEOUT.as_secs() > OBJECT_LOCK_SEARCH_TIMEOUT.as_secs() + API_REQUEST_TIMEOUT.as_secs());

/// A bucket name reservation (claim) that is still pending after this long is resolved by querying the cell.
pub const PENDING_CLAIM_TIMEOUT: Duration = Duration::from_secs(60);
/// The creation of an account or access key is rolled back if it has not finished after this long.
pub const CREATION_TIMEOUT: Duration = Duration::from_secs(60);
/// How long an account deletion waits for the count of the account's queued messages. After that it proceeds, and the
/// cell rejects the deletion if there are any.
pub const QUEUED_MESSAGE_COUNT_TIMEOUT: Duration = Duration::from_secs(2);
// The request that started a creation must have timed out before the creation is rolled back.
const _: () = assert!(CREATION_TIMEOUT.as_secs() > 2 * API_REQUEST_TIMEOUT.as_secs());
/// The number of consecutive failed passes of the cell controller after which the error is recorded in the cell's
/// operation.
pub const FAILED_PASSES_BEFORE_REPORT: u32 = 6;
/// Interval between the passes of each controller.
pub const RECONCILE_INTERVAL: Duration = Duration::from_millis(500);
/// How often a controller that is waiting checks whether this node is still leader. It also checks before each step.
pub const LEADERSHIP_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long a controller is shown as failing after one of its concurrent tasks has failed.
pub const TASK_FAILURE_REPORT_DURATION: Duration = Duration::from_secs(5);
/// The average number of idle cells (those with no lifecycle change in progress) that the cell controller checks in one
/// round.
pub const IDLE_CELLS_CHECKED_PER_ROUND: usize = 32;

/// A new node becomes a voter once it is at most this many entries behind the leader. A node that is further behind
/// would slow every commit after the loss of another node.
pub const CAUGHT_UP_LAG_ENTRIES_MAX: u64 = 1_000;
/// How long a cell may stay in `Provisioning` or `Forming`.
pub const STAMPING_STEP_TIMEOUT: Duration = Duration::from_secs(90);
/// Like [`STAMPING_STEP_TIMEOUT`], for nodes whose machines must first boot and download their build.
pub const MACHINE_STARTUP_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// The timeout of `terraform init`. Every other Terraform step uses [`TERRAFORM_TIMEOUT`], which includes the creation
/// of machines and the wait for another run's state lock ([`TERRAFORM_LOCK_TIMEOUT`]).
pub const TERRAFORM_INIT_TIMEOUT: Duration = Duration::from_secs(5 * 60);
pub const TERRAFORM_TIMEOUT: Duration = Duration::from_secs(60 * 60);
pub const TERRAFORM_LOCK_TIMEOUT: Duration = Duration::from_secs(30 * 60);
const _: () = assert!(TERRAFORM_LOCK_TIMEOUT.as_secs() < TERRAFORM_TIMEOUT.as_secs());
/// How long an interrupted terraform may take to save its state.
pub const TERRAFORM_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(120);
/// The pause before Terraform is run again after it has failed to remove a cell or to replace a node.
pub const TERRAFORM_RETRY_PAUSE: Duration = Duration::from_secs(60);
/// The number of attempts to apply a Terraform plan that becomes stale because of another Terraform run.
pub const TERRAFORM_ATTEMPTS_MAX: u32 = 3;
/// The number of lines and characters of Terraform's error output that are included in the reason for a failure.
pub const TERRAFORM_ERROR_LINES_MAX: usize = 8;
pub const TERRAFORM_ERROR_CHARS_MAX: usize = 600;
/// The timeout of the external program that prints a cell's admin token.
pub const TOKEN_COMMAND_TIMEOUT: Duration = Duration::from_secs(15);
/// The number of ports above the base port that the local provisioner tries for the nodes of one cell.
pub const PORTS_TRIED_MAX: u16 = 10_000;
/// The number of processes whose TLS certificates are tracked, and the number of certificates per process. The
/// certificates that expire first are kept.
pub const TLS_REPORTS_MAX: usize = 100_000;
pub const TLS_CERTIFICATES_PER_PROCESS_MAX: usize = 100;
/// How long to wait for one node to report the state of its whole cell before each node is queried directly.
pub const CELL_SUMMARY_TIMEOUT: Duration = Duration::from_secs(1);
const _: () = assert!(
    CELL_SUMMARY_TIMEOUT.as_secs() + 2 * CELL_CALL_TIMEOUT.as_secs() < 10,
    "a hung node is reported within ten seconds, even while another node of its cell hangs"
);
/// The number of nodes that are queried concurrently for their full state. It exceeds the maximum number of nodes in a
/// cell.
pub const CONCURRENT_NODE_QUERIES: usize = 64;
/// The age after which a report of the state of a cell's nodes is no longer used. It is longer than two observations of
/// a hung cell take.
pub const CELL_REPORT_AGE_MAX: Duration = Duration::from_secs(15);
/// The maximum number of cells that one health check queries directly because they have no recent observation.
pub const UNOBSERVED_CELLS_QUERIED_MAX: usize = 16;
/// How long a confirmation of the clocks waits for a cell.
pub const CLOCK_CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);
/// Observations and probes of different cells start at staggered times. This is the maximum delay between two
/// successive cells.
pub const STAGGER_DELAY_MAX: Duration = Duration::from_millis(50);
/// The number of routers through which a cell is probed in one round.
pub const ROUTERS_PER_PROBE: usize = 2;
/// How long the headroom controller reuses the result of verifying a cell's certificate, as long as nothing about the
/// cell changes.
pub const CERTIFICATE_VERIFICATION_TTL: Duration = Duration::from_secs(60);
/// How often the metrics that count the fleet's health problems are updated.
pub const HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// A region with less free capacity than this, in percent of one cell, is reported as a problem, regardless of the
/// threshold for automatic stamping.
pub const HEADROOM_LOW_PERCENT: u64 = 20;
/// The maximum number of health problems that are kept and displayed.
pub const HEALTH_PROBLEMS_MAX: usize = 1_000;
/// A freshness marker is a timestamp that reveals a rollback of a cell's disks. The minimum time between two markers of
/// one cell is this value multiplied by the number of cells.
pub const FRESHNESS_MARKER_INTERVAL_PER_CELL: Duration = Duration::from_millis(100);
/// How long `bulkhead health` reports that a cell was started from outdated copies of its disks.
pub const DISK_ROLLBACK_REPORT_DURATION: Duration = Duration::from_hours(24);
/// How long `health` reports a retired cell after one of its nodes last contacted the control plane. Nodes do so at
/// least every 30 seconds.
pub const RETIRED_CELL_CONTACT_REPORT_DURATION: Duration = Duration::from_secs(90);
/// A router or control plane node that has not reported for this long is considered down.
pub const PROCESS_DOWN_AFTER: Duration = Duration::from_secs(6);
const _: () = assert!(
    PROCESS_DOWN_AFTER.as_secs() + HEALTH_CHECK_INTERVAL.as_secs() < 10,
    "every fault is reported within ten seconds"
);
/// The number of consecutive failures after which a background job is reported as a problem.
pub const JOB_FAILURES_BEFORE_REPORT: u32 = 3;
/// An operation that has recorded no progress for this long is considered stuck.
pub const OPERATION_STUCK_AFTER: Duration = Duration::from_secs(20 * 60);
/// The number of recent operations that a health check examines.
pub const OPERATIONS_PER_HEALTH_CHECK: usize = 100;
/// How long the reported TLS certificates of a process are remembered after it stops reporting them. The process may
/// have been removed, or its certificate may have expired.
pub const TLS_REPORT_RETENTION: Duration = Duration::from_hours(7 * 24);
/// Pause between two checks of an awaited condition.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The number of changed keys that are tracked for one reader of a directory table. After more changes, the reader
/// reads the whole table again.
pub const TRACKED_CHANGED_KEYS_MAX: usize = 100_000;
/// The size of the directory's block cache.
pub const DIRECTORY_CACHE_BYTES: u64 = 32 << 20;
/// The number of bytes of Raft log after which the directory takes a checkpoint.
pub const DIRECTORY_CHECKPOINT_LOG_BYTES: u64 = 32 << 20;
/// How long background work may take to finish at shutdown.
pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// A disk is slow when its p99 latency exceeds both this multiple of the median for its cell and
/// [`SLOW_DISK_MIN_MICROSECONDS`]. Disks with fewer than [`SLOW_DISK_SAMPLES_MIN`] operations in the last minute are
/// not evaluated.
pub const SLOW_DISK_RATIO: u64 = 4;
pub const SLOW_DISK_MIN_MICROSECONDS: u64 = 20_000;
pub const SLOW_DISK_SAMPLES_MIN: u64 = 100;

/// The number of cells whose request journals one API call searches concurrently.
pub const CONCURRENT_JOURNAL_SEARCHES: usize = 32;
/// The default number of seconds between two rounds of probes.
pub const PROBE_INTERVAL_SECONDS_DEFAULT: u64 = 5;
/// The maximum number of seconds between two rounds of probes.
pub const PROBE_INTERVAL_SECONDS_MAX: u64 = 30;
/// A probe fails if its four requests take longer than this in total. The timeout is longer than a Raft election,
/// because an election only delays tenants' requests and does not fail them.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often probe results are written to the directory while nothing is failing. If the leader stops, the results
/// since the last write are lost.
pub const PROBE_RECORD_INTERVAL: Duration = Duration::from_secs(60);
/// Probe results that are older than this are too stale to describe a cell's current state.
pub const PROBE_RESULT_AGE_MAX: Duration = Duration::from_secs(3 * PROBE_INTERVAL_SECONDS_MAX);
/// Probes that have been failing for this long are reported as a problem.
pub const PROBE_FAILURE_REPORT_AFTER: Duration = Duration::from_secs(10);
/// A cell counts as having an outage if at least this percentage of tenant requests failed in each of the last
/// [`OUTAGE_INTERVALS`] measurement intervals that had any requests.
pub const OUTAGE_FAILURE_PERCENT: u64 = 5;
/// The number of intervals in which [`OUTAGE_FAILURE_PERCENT`] must be reached. An election or a restart affects at
/// most two.
pub const OUTAGE_INTERVALS: usize = 3;
/// Fewer failed requests than this are never an outage.
pub const OUTAGE_FAILED_REQUESTS_MIN: u64 = 3;
/// Days over which error budgets are counted, today included.
pub const SLO_WINDOW_DAYS: u64 = 28;
/// The number of SLO breaches that are kept for each cell.
pub const SLO_BREACHES_MAX: usize = 100;
/// The maximum length of the symptom and of the cause of an SLO breach, in characters.
pub const SLO_BREACH_TEXT_CHARS_MAX: usize = 200;

/// The maximum number of account moves that are in progress in a fleet.
pub const CONCURRENT_MOVES_MAX: usize = 64;
/// The maximum of the setting `moves.keep_days`, and the minimum of `moves.bytes_per_second`.
pub const KEPT_COPY_DAYS_MAX: u64 = 365;
pub const MOVE_BYTES_PER_SECOND_MIN: u64 = 1 << 20;
/// Pause before a step of a move is tried again.
pub const MOVE_RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The longest sleep before the expiry of a kept copy (the copy that a move leaves in the source cell) is checked
/// again, in case the clock has jumped.
pub const COPY_EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// A move, a kept copy or a node replacement that has been failing or waiting for this long is reported to operators.
/// This time is longer than a Raft election takes.
pub const STALL_REPORT_AFTER: Duration = Duration::from_secs(5);
/// The pacing of a cell drain: the accounts in one batch, the pause between batches, the pause between full scans, and
/// the pause before an account that could not move is retried.
pub const DRAIN_BATCH_ACCOUNTS: usize = 4_096;
pub const DRAIN_BATCH_PAUSE: Duration = Duration::from_millis(50);
pub const DRAIN_SCAN_PAUSE: Duration = Duration::from_secs(1);
pub const DRAIN_RETRY_PAUSE: Duration = Duration::from_secs(30);
/// The record of a finished move is kept for as long as the copy that the move left in the source cell, but at least
/// this long. The next two constants limit how many moves are listed, and how many records one command deletes.
pub const FINISHED_MOVE_RETENTION: Duration = Duration::from_secs(24 * 60 * 60);
pub const MOVES_LISTED_MAX: usize = 1_000;
pub const MOVES_DELETED_PER_COMMAND: usize = 4_096;
/// How often the records of old moves are deleted, and the moves that the control plane proposes automatically are
/// started.
pub const MOVES_MAINTENANCE_INTERVAL: Duration = Duration::from_secs(60);

/// How long no process must have needed the machine token before a fleet on hosts retires it by itself.
pub const MACHINE_TOKEN_SILENCE_MIN: Duration = Duration::from_secs(10 * 60);
/// How often a running rotation of secrets checks whether the hosts have finished its step.
pub const ROTATION_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long a rotation may take before `bulkhead health` reports it.
pub const ROTATION_DURATION_EXPECTED: Duration = Duration::from_secs(15 * 60);
/// The maximum number of values in the file of a key. Each rotation adds one.
pub const KEY_HISTORY_MAX: usize = 500;
/// How long a certificate from `bulkhead tls request` is valid.
pub const REQUESTED_CERTIFICATE_VALIDITY_DAYS: u32 = 90;
pub const ROTATED_CA_VALIDITY_DAYS: u32 = 20 * 365;
