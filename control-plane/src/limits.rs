//! All bounds of the control plane. A number that bounds something belongs here.

pub mod backups;
pub mod damage;
pub mod hosts;
pub mod rollouts;
pub mod sessions;
pub mod standbys;
pub mod workers;

use std::time::Duration;

/// Characters of an account's display name.
pub const NAME_CHARS_MAX: usize = 64;
/// Bytes of an email address, as in RFC 5321.
pub const EMAIL_BYTES_MAX: usize = 254;
/// Access keys of one account, those being created or deleted included.
pub const KEYS_PER_ACCOUNT_MAX: usize = 16;
/// Bucket names that one account may hold. More than a cell allows, so that the cell's own limit applies first.
pub const CLAIMS_PER_ACCOUNT_MAX: u64 = 2_000;
/// Cells of one fleet.
pub const CELLS_MAX: u64 = 10_000;

/// Soft limit of a cell for bytes, objects and accounts: the percentage of its capacity up to which it takes new accounts.
pub const SOFT_LIMIT_PERCENT: u64 = 70;
/// Soft limit of a cell for throughput, in percent: after the loss of an AZ, two thirds of the nodes must carry everything.
pub const SOFT_LIMIT_THROUGHPUT_PERCENT: u64 = 60;
const _: () = assert!(SOFT_LIMIT_THROUGHPUT_PERCENT * 3 <= 2 * 100);
/// A cell that was closed at a soft limit opens again below this percentage of that limit.
pub const REOPEN_PERCENT: u64 = 90;
/// Interval between observations of a cell.
pub const USAGE_INTERVAL: Duration = Duration::from_secs(2);
/// Window of the average request rate, so that a burst neither closes a cell to new accounts nor opens it.
pub const RATE_WINDOW: Duration = Duration::from_secs(10 * 60);
/// Age after which an observation of a cell is no longer used.
pub const USAGE_FRESH: Duration = Duration::from_secs(30);
/// When headroom is short, a cell that has been down for this long counts as lost and another is stamped. A shorter outage needs none.
pub const OUTAGE_LASTING: Duration = Duration::from_secs(5 * 60);
/// When a command needs a cell that was last seen down: how long it waits for one node's status, and for a cell that is starting.
pub const RECHECK_TIMEOUT: Duration = Duration::from_secs(1);
pub const CELL_START_WAIT: Duration = Duration::from_secs(5);
// A planned failover may wait twice.
const _: () = assert!(2 * (CELL_START_WAIT.as_secs() + RECHECK_TIMEOUT.as_secs()) < REQUEST_DEADLINE.as_secs());
/// Minimum time between two observations for computing a rate.
pub const RATE_LEAST: Duration = Duration::from_secs(1);
const _: () = assert!(RATE_LEAST.as_secs() < USAGE_INTERVAL.as_secs());

/// Operations kept. Older ones are deleted once they have ended.
pub const OPERATIONS_KEPT: u64 = 1_000;
/// Steps kept of one operation.
pub const OPERATION_STEPS_MAX: usize = 64;
/// Entries kept of the audit log.
pub const AUDIT_KEPT: u64 = 100_000;
/// Audit entries in one response.
pub const AUDIT_PER_ANSWER: usize = 500;
/// Accounts in one response.
pub const ACCOUNTS_PER_ANSWER: usize = 1_000;
/// DNS names in one response.
pub const DNS_NAMES_PER_ANSWER: usize = 1_000;
/// Idempotency keys kept.
pub const IDEMPOTENT_KEPT: u64 = 10_000;
/// Bytes of a response that is stored under an idempotency key. Longer ones are not stored.
pub const IDEMPOTENT_BYTES_MAX: usize = 16 << 10;
/// Characters of an idempotency key.
pub const IDEMPOTENCY_KEY_CHARS_MAX: usize = 128;
/// Cells that one setting may have its own values for, in waves and singly.
pub const SETTING_TARGETS_MAX: u64 = 1_000;
/// From this many cells on, processes wait for settings with long polls. These cost less, but notice a hung control plane node later.
pub const LONG_POLL_CELLS: u64 = 50;
/// Earlier values kept of a setting.
pub const SETTING_HISTORY_KEPT: usize = 8;
/// Time for which cells are watched before a rollout reaches the next one, in seconds: the default, the minimum and the maximum.
pub const BAKE_SECONDS: u64 = 60;
pub const BAKE_SECONDS_MIN: u64 = 10;
pub const BAKE_SECONDS_MAX: u64 = 86_400;
/// A cell is failing when at least this many requests failed between two observations, and at least one in this many.
pub const FAILING_REQUESTS: u64 = 10;
pub const FAILING_ONE_IN: u64 = 100;
/// Maximum age of an observation that shows that a cell is ready now.
pub const SETTING_SEEN: Duration = Duration::from_secs(6);
// While a change bakes, the cell must be observed again: its nodes take up to three seconds to receive the change.
const _: () = assert!(SETTING_SEEN.as_secs() >= 2 * USAGE_INTERVAL.as_secs());
const _: () = assert!(BAKE_SECONDS_MIN >= SETTING_SEEN.as_secs() + 3);
/// API tokens beside the one in the configuration.
pub const TOKENS_MAX: u64 = 1_000;
/// Bytes of a certificate. It must fit one Raft entry.
pub const CERTIFICATE_BYTES_MAX: usize = 256 << 10;
/// Bytes of the measurements behind a certificate that the API returns.
pub const TRACE_BYTES_MAX: usize = 8 << 20;
/// The certificate of a cell with tenants is extended this long before it expires, and for this long.
pub const RENEWAL_DUE: Duration = Duration::from_hours(24);
pub const RENEWAL_HOLDS: Duration = Duration::from_hours(90 * 24);
/// Deadline of a certification, after which it is stopped and the cell fails.
pub const CERTIFICATION_DEADLINE: Duration = Duration::from_secs(6 * 60 * 60);
/// Cells that were no candidates and are named in the recorded reason for a placement.
pub const LEFT_OUT_MAX: usize = 32;
/// Objects of a purged account that are deleted concurrently, and pages of 1,000 objects before the next account has its turn.
pub const PURGE_AT_ONCE: usize = 16;
pub const PURGE_PAGES: usize = 10;
/// How long a purge waits after it met a locked version. Such a lock was set in the moment before the account's keys were disabled.
pub const PURGE_LOCKED_PAUSE: Duration = Duration::from_hours(1);
/// The most days for which a deleted account can be undeleted.
pub const RESTORE_DAYS_MAX: u64 = 3_650;
/// The setting `cell.undo-days` of a new fleet.
pub const NEW_UNDO_DAYS: u64 = 7;
/// Accounts or bucket names that are read at a time when a cell is written off. Those of the cell then go into one command, or several.
pub const WRITE_OFF_SCAN: usize = 1_000;
// A bucket name has at most 63 bytes, and a byte for its length.
const _: () = assert!(WRITE_OFF_SCAN * 64 * 4 <= bulkhead_replica::limits::SMALL_ENTRY_BYTES_MAX);
/// Accounts in one command that writes them off. Each has many records.
pub const WRITE_OFF_ACCOUNTS: usize = 50;
/// Accounts that are named before a cell is written off.
pub const AT_STAKE_SHOWN: usize = 20;
/// The accounts of a recovered cell that are checked at the same time.
pub const ACCOUNTS_CHECKED_AT_ONCE: usize = 32;
/// Bucket names in one response about written-off accounts. The last account in it may bring more.
pub const WRITTEN_OFF_BUCKETS_PER_ANSWER: usize = 10_000;
/// Regions an account may name.
pub const REGIONS_MAX: usize = 16;
/// Characters in the name of a region or of an anti-affinity group.
pub const LABEL_CHARS_MAX: usize = 32;
/// Attempts to stamp a cell when headroom is short, and the pause after the first. The pause doubles with each attempt.
pub const STAMP_ATTEMPTS: u32 = 4;
pub const STAMP_PAUSE: Duration = Duration::from_secs(5 * 60);
/// Cells that may fail all attempts before automatic stamping stops: a single failure may be due to a bad machine.
pub const CELLS_GIVEN_UP_MAX: usize = 2;
/// The most that one account may reserve of a cell's capacity, in percent, so that there is room for others.
pub const ACCOUNT_SHARE_PERCENT: u64 = 50;
/// Cells compared for a new account: few, so that one account's placement does not depend on the whole fleet.
pub const PLACEMENT_CANDIDATES: usize = 3;
/// Points of one cell on the placement ring. Changing it changes every placement.
pub const RING_POINTS: usize = 64;
/// Attempts to find a free account id or a cell that still has room.
pub const PLACEMENT_ATTEMPTS: usize = 4;

/// Bytes of a record of the directory, and the limit before format 12. A record must fit one Raft entry.
pub const RECORD_BYTES_MAX: usize = 4 << 20;
pub const RECORD_BYTES_MAX_V11: usize = 1 << 20;
const _: () = assert!(RECORD_BYTES_MAX < bulkhead_replica::limits::RAFT_ENTRY_BYTES_MAX);
const _: () = assert!(RECORD_BYTES_MAX_V11 < bulkhead_replica::limits::SMALL_ENTRY_BYTES_MAX);
/// Bytes of records in one command of a recovery, and accounts or buckets in one. Each must fit one Raft entry.
pub const IMPORT_BYTES: usize = 256 << 10;
pub const ADOPTED_ACCOUNTS: usize = 200;
pub const ADOPTED_BUCKETS: usize = 1_000;
/// Commands with accounts that a recovery proposes at once, so that they can share a sync of the log.
pub const ADOPTIONS_AT_ONCE: usize = 5;
/// Admin tokens that a search for cells fetches at once. Each may start a process.
pub const TOKENS_AT_ONCE: usize = 32;
/// Names of cells in the notes that every cell keeps for a recovery. The notes must fit one call of a cell's admin API.
pub const NOTED_CELLS_MAX: usize = 2_000;
pub const NOTED_NAMES_MAX: usize = 2_000;
pub const NOTED_WRITE_OFFS_MAX: usize = 20;
pub const NOTED_ACCOUNTS_MAX: usize = 2_000;
/// The processes that the notes list with their builds. A larger fleet has only finished rollouts in its notes.
pub const NOTED_PROCESSES_MAX: usize = 1_000;
/// Addresses of nodes that an operator can give to a running recovery.
pub const NAMED_NODES_MAX: usize = 10_000;
/// How long `control-plane recovery --finish` waits for the comparison with the cells that answer.
pub const FINISH_WAIT: Duration = Duration::from_secs(10);
/// How long a responsive node may take to summarise its accounts and buckets.
pub const HOLDINGS_DEADLINE: Duration = Duration::from_secs(120);
/// During a comparison: the nodes that are identified, the cells that are summarised, and the cells that are listed at the same time.
pub const NODES_FOUND_AT_ONCE: usize = 1_024;
pub const CELLS_SUMMED_AT_ONCE: usize = 128;
pub const CELLS_LISTED_AT_ONCE: usize = 16;
/// Contradictions that a comparison with the cells lists.
pub const CONFLICTS_MAX: usize = 1_000;
/// Interval between comparisons with cells that did not answer.
pub const COMPARE_PAUSE: Duration = Duration::from_secs(5);
/// Node ids that are left out when a cell's record is made from its nodes: those of abandoned replacements may be among them.
pub const NODE_IDS_SKIPPED: u64 = 1_000;
/// Seconds between two scheduled snapshots of the directory, and days for which they are kept.
pub const BACKUP_SECONDS_MIN: u64 = 60;
pub const BACKUP_DAYS_MAX: u64 = 3_650;

/// How far a router's table may be ahead of a directory that went back.
pub const ROUTING_JUMP_MAX: u64 = 1 << 53;
/// Distance between the first versions of two generations that start one second apart. Far more changes than the directory can make in a second,
/// and small enough for versions to be exact in JSON and in metrics until the year 2242.
pub const GENERATION_VERSIONS: u64 = 1 << 20;

/// Routing changes kept for the feed; a router further behind usually fetches the full table.
pub const CHANGES_KEPT: u64 = 10_000;
/// Changes in one answer of the feed.
pub const CHANGES_PER_ANSWER: usize = 1_000;
const _: () = assert!(CHANGES_PER_ANSWER as u64 <= CHANGES_KEPT);
/// Entries up to which a routing table is served as JSON: about 50 MB. Larger tables are served in binary form only.
pub const JSON_TABLE_ENTRIES_MAX: usize = 1_000_000;
/// How often a leader confirms, while a router waits for changes, that this node is up to date.
pub const FEED_CONFIRM: Duration = Duration::from_secs(2);
/// How often the published table is refreshed from the directory. Commands proposed through this node refresh it at once.
pub const PUBLISH_INTERVAL: Duration = Duration::from_millis(250);

/// Connections to the API. Each node, router and host keeps a few open.
pub const API_CONNECTIONS_MAX: usize = 65_536;
/// Bytes of a request body of the API.
pub const BODY_BYTES_MAX: usize = 512 << 10;
const _: () = assert!(CERTIFICATE_BYTES_MAX < BODY_BYTES_MAX);
/// States of ACME certificates in the directory. `apply` depends on this number, so changing it needs a new command.
pub const ACME_STATES_MAX: usize = 64;
/// Bytes of one such state, and of its id.
pub const ACME_STATE_BYTES_MAX: usize = 96 << 10;
pub const ACME_ID_BYTES_MAX: usize = 64;
const _: () = assert!(2 * ACME_STATE_BYTES_MAX < BODY_BYTES_MAX);
/// Deadline of one API request, except for the feed and stamping.
pub const REQUEST_DEADLINE: Duration = Duration::from_secs(15);
/// Deadline of one command or read of the directory.
pub const DIRECTORY_DEADLINE: Duration = Duration::from_secs(5);
/// How long to wait until all nodes are known to read a format version. Nodes of the same build agree on it within this time.
pub const VERSION_TIMEOUT: Duration = Duration::from_secs(2);
/// How long showing an account waits for a node to report the address of its endpoint.
pub const ENDPOINT_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// Deadline of one call to the admin API of one node of a cell.
pub const CELL_CALL_DEADLINE: Duration = Duration::from_secs(4);
/// How often a cell's public key is fetched again. The key changes only if the cell loses that part of its index.
pub const PUBLIC_KEY_CACHED: Duration = Duration::from_secs(600);
/// How long a cell counts as too old for tickets before it is asked again.
pub const OLD_FORMAT_CACHED: Duration = Duration::from_secs(1);
/// How long the CLI waits for a response. Longer than the server's own deadline.
pub const API_TIMEOUT: Duration = Duration::from_secs(30);
const _: () = assert!(API_TIMEOUT.as_secs() > REQUEST_DEADLINE.as_secs());
/// How long an account's versions are searched for locks before a purge. The last call to the cell may begin then.
pub const LOCK_SEARCH: Duration = Duration::from_secs(10);
const _: () = assert!(API_TIMEOUT.as_secs() > LOCK_SEARCH.as_secs() + REQUEST_DEADLINE.as_secs());

/// A claim still pending after this long is settled with the cell.
pub const CLAIM_PENDING: Duration = Duration::from_secs(60);
/// An account or key still being created after this long is undone.
pub const CREATION_GRACE: Duration = Duration::from_secs(60);
/// How long a deletion waits for the number of the account's queued messages before it leaves the check to the cell.
pub const MESSAGE_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
// The creating request must have given up before its work is undone.
const _: () = assert!(CREATION_GRACE.as_secs() > 2 * REQUEST_DEADLINE.as_secs());
/// Failed passes in a row after which the operation on a cell says what is wrong.
pub const FAILED_PASSES_TOLD: u32 = 6;
/// Interval between the passes of each controller.
pub const RECONCILE_INTERVAL: Duration = Duration::from_millis(500);
/// How often a pass that is waiting checks whether this node still leads. Before each step it checks anyway.
pub const LEAD_LOOK: Duration = Duration::from_millis(250);
/// How long a controller is shown as failing after one of its workers has failed.
pub const WORKER_FAILURE_SHOWN: Duration = Duration::from_secs(5);
/// Cells that one round visits, on average, although nothing has changed for them.
pub const STEADY_CELLS_PER_ROUND: usize = 32;

/// A new node becomes a voter once it is at most this many entries behind the leader. Further behind, it would slow every commit after the loss of another
/// node.
pub const CAUGHT_UP_ENTRIES: u64 = 1_000;
/// How long a cell may stay in `Provisioning` or `Forming`.
pub const CELL_STEP_DEADLINE: Duration = Duration::from_secs(90);
/// Like [`CELL_STEP_DEADLINE`], for nodes on machines that must start first and fetch their build.
pub const MACHINE_STEP_DEADLINE: Duration = Duration::from_secs(30 * 60);
/// Deadlines of terraform: for `init`, for every other step, and for waiting for another run's state lock. The second includes the third and the creation
/// of machines.
pub const TERRAFORM_INIT_TIMEOUT: Duration = Duration::from_secs(5 * 60);
pub const TERRAFORM_TIMEOUT: Duration = Duration::from_secs(60 * 60);
pub const TERRAFORM_LOCK_TIMEOUT: Duration = Duration::from_secs(30 * 60);
const _: () = assert!(TERRAFORM_LOCK_TIMEOUT.as_secs() < TERRAFORM_TIMEOUT.as_secs());
/// How long an interrupted terraform may take to save its state.
pub const TERRAFORM_GRACE: Duration = Duration::from_secs(120);
/// Pause after a failure of terraform before it is retried automatically, when a cell is removed or a node replaced.
pub const TERRAFORM_PAUSE: Duration = Duration::from_secs(60);
/// Attempts to apply a plan that becomes stale because of another terraform run.
pub const TERRAFORM_ATTEMPTS: u32 = 3;
/// Lines and characters of terraform's error output that become the reason of a failure.
pub const COMPLAINT_LINES_MAX: usize = 8;
pub const COMPLAINT_CHARS_MAX: usize = 600;
/// Deadline of the command that prints a cell's admin token.
pub const TOKEN_TIMEOUT: Duration = Duration::from_secs(15);
/// Ports tried above the base for one cell.
pub const PORTS_TRIED_MAX: u16 = 10_000;
/// Processes whose TLS certificates are known, and certificates of one process: the first to expire are kept.
pub const REPORTS_MAX: usize = 100_000;
pub const CERTIFICATES_REPORTED_MAX: usize = 100;
/// How long a cell's summary may take before its nodes are asked directly.
pub const SUMMARY_TIMEOUT: Duration = Duration::from_secs(1);
const _: () = assert!(
    SUMMARY_TIMEOUT.as_secs() + 2 * CELL_CALL_DEADLINE.as_secs() < 10,
    "a hung node is reported within ten seconds, even while another node of its cell hangs"
);
/// Nodes that are asked directly for their whole state at the same time. More than one cell can have.
pub const NODES_ASKED_AT_ONCE: usize = 64;
/// Age after which the state of a cell's nodes is unknown. Longer than two observations of a hung cell.
pub const REPORT_FRESH: Duration = Duration::from_secs(15);
/// Cells without an observation that one health check asks itself.
pub const UNOBSERVED_CELLS_ASKED: usize = 16;
/// The longest delay between the first observations or probes of two successive cells.
pub const STAGGER_MAX: Duration = Duration::from_millis(50);
/// Routers through which a cell is probed in one round.
pub const ROUTERS_PER_PROBE: usize = 2;
/// How long the headroom controller relies on a verified certificate while nothing about its cell changes.
pub const CERTIFICATE_VERIFIED_FOR: Duration = Duration::from_secs(60);
/// How often the metrics of the fleet's problems are updated.
pub const HEALTH_INTERVAL: Duration = Duration::from_secs(3);
/// A region with less headroom, in percent of one cell, has a problem, also if its next cell is stamped later or by hand.
pub const HEADROOM_LOW_PERCENT: u64 = 20;
/// Problems that are kept and shown.
pub const PROBLEMS_MAX: usize = 1_000;
/// Multiplied by the number of cells, the least time between two checkpoints of one cell.
pub const CHECKPOINT_SPACING: Duration = Duration::from_millis(100);
/// How long `health` reports that a cell was started from older disks.
pub const ROLLBACK_REPORTED: Duration = Duration::from_hours(24);
/// How long `health` reports a retired cell after its last call. Nodes call at least every 30 seconds.
pub const RETURNED_CELL_REPORTED: Duration = Duration::from_secs(90);
/// A router or node of the control plane that has not reported for this long does not run.
pub const PRESENCE_LOST: Duration = Duration::from_secs(6);
const _: () =
    assert!(PRESENCE_LOST.as_secs() + HEALTH_INTERVAL.as_secs() < 10, "every fault is named within ten seconds");
/// Failures in a row after which a background job is a problem.
pub const JOB_FAILURES_SHOWN: u32 = 3;
/// An operation without a new step for this long is stuck.
pub const OPERATION_STUCK: Duration = Duration::from_secs(20 * 60);
/// Recent operations that are looked at.
pub const OPERATIONS_CHECKED: usize = 100;
/// How long the certificates of a process that no longer reports them are remembered. It may have been removed, or its certificate has expired.
pub const REPORT_KEPT: Duration = Duration::from_hours(7 * 24);
/// Pause between two checks of an awaited condition.
pub const POLL_PAUSE: Duration = Duration::from_millis(100);

/// Changed keys that are remembered for one reader of a table. After more changes it reads the whole table again.
pub const TRACKED_KEYS_MAX: usize = 100_000;
/// Block cache of the directory, bytes.
pub const DIRECTORY_CACHE_BYTES: u64 = 32 << 20;
/// Log bytes after which the directory takes a checkpoint.
pub const DIRECTORY_CHECKPOINT_LOG_BYTES: u64 = 32 << 20;
/// How long background work may take to end at shutdown.
pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// A disk is slow when its p99 latency exceeds both this multiple of the median of its cell's nodes and the floor. Disks with fewer operations in the last
/// minute are not judged.
pub const SLOW_DISK_RATIO: u64 = 4;
pub const SLOW_DISK_FLOOR_MICROSECONDS: u64 = 20_000;
pub const SLOW_DISK_SAMPLES_MIN: u64 = 100;

/// Cells whose journals of changes one call searches at the same time.
pub const CELLS_SEARCHED_AT_ONCE: usize = 32;
/// Seconds between two rounds of probes, unless the configuration says otherwise.
pub const PROBE_SECONDS: u64 = 5;
/// The most seconds between two rounds.
pub const PROBE_SECONDS_MAX: u64 = 30;
/// A probe fails if its four requests take longer together. Longer than an election, which tenants only wait for.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the directory gets the results of probes while all is well. A leader that ends loses those since.
pub const PROBES_NOTED_EVERY: Duration = Duration::from_secs(60);
/// Results of probes that are older say nothing about the present.
pub const PROBES_FRESH: Duration = Duration::from_secs(3 * PROBE_SECONDS_MAX);
/// Probes that have failed for so long are a problem.
pub const PROBES_FAIL_AFTER: Duration = Duration::from_secs(10);
/// Failed tenant requests are an outage if they reach this share in each of the last intervals that had any requests.
pub const REQUESTS_FAIL_PERCENT: u64 = 5;
/// The number of those intervals. An election or a restart touches at most two.
pub const REQUESTS_FAIL_INTERVALS: usize = 3;
/// Fewer failed requests than this are never an outage.
pub const REQUESTS_FAIL_MIN: u64 = 3;
/// Days over which error budgets are counted, today included.
pub const SLO_DAYS: u64 = 28;
/// Breaches that are kept of a cell.
pub const BREACHES_MAX: usize = 100;
/// Characters of the symptom and of the cause of a breach.
pub const BREACH_TEXT_MAX: usize = 200;

/// Moves that are under way in a fleet.
pub const MOVES_MAX: usize = 64;
/// Bounds of the configuration of moves.
pub const KEEP_DAYS_MAX: u64 = 365;
pub const MOVE_BYTES_PER_SECOND_MIN: u64 = 1 << 20;
/// Pause before a step of a move is tried again.
pub const MOVE_RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The longest sleep before a kept copy's expiry is checked again, in case the clock has jumped.
pub const COPY_EXPIRY_LOOK: Duration = Duration::from_secs(60);
/// A move or a kept copy that has failed for this long is shown as being in trouble. Longer than an election.
pub const TROUBLE_AFTER: Duration = Duration::from_secs(5);
/// Accounts that a drain reads at a time, the pauses between two such reads and between two rounds, and how long an account that could not move waits.
pub const DRAIN_SCAN: usize = 4_096;
pub const DRAIN_LOOK: Duration = Duration::from_millis(50);
pub const DRAIN_SCAN_PAUSE: Duration = Duration::from_secs(1);
pub const DRAIN_RETRY: Duration = Duration::from_secs(30);
/// Ended moves are remembered for as long as copies are kept, but at least this long. So many are listed, and forgotten by one command.
pub const MOVES_REMEMBERED: Duration = Duration::from_secs(24 * 60 * 60);
pub const MOVES_SHOWN: usize = 1_000;
pub const MOVES_FORGOTTEN_AT_ONCE: usize = 4_096;
/// How often old moves are forgotten, and proposed ones begun.
pub const MOVES_UPKEEP_EVERY: Duration = Duration::from_secs(60);
