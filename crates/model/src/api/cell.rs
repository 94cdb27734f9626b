//! A cell node's admin API (`/admin/v1/...`, JSON, bearer token). Its users are the control plane and operators.
//!
//! Each call is declared here, except those whose types are in `crates/transfer`. A call without a response body
//! returns `204`. A call that changes the index responds after the change is committed. [`ADD_LEARNER`] and
//! [`SET_VOTERS`] must be sent to the leader, which every node reports in its status; other nodes reject them with
//! `409`. Any node accepts the other calls.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

mod access;
mod accounts;
mod disks;
mod document;
mod erasure_coding;
mod inventory;
mod jobs;
mod lifecycle;
mod locks;
mod node;
mod purge;
mod queues;
mod recovery;
mod restrictions;
mod rewind;
mod space;
mod storage;
mod summary;
mod users;

pub use access::{
    AccessExplanation, AccessReason, BlockingSetting, DecidingStatement, ExplainAccess, PolicyHolder, Requester,
};
pub use accounts::{AccountUsage, ClaimOutcome, PlaintextSecretKey, ResolveClaim, RotateCellSecrets};
pub use disks::{AddDisk, NodeDisk, NodeDiskState, RemoveDisk, RepairProgress, ReplaceDisk, ShardDiskCounts};
pub use document::{AccountDocument, AccountVersions, NewKey};
pub use erasure_coding::ErasureCodingStats;
pub use inventory::{CopyKind, JoinFleet, LargeAccount, StoredAccount, StoredBucket, StoredConfiguration, StoredCopy};
pub use jobs::{JobFailure, JobState, JobStatus, NodeJobs, ROOT_KEY_UNUSABLE_COUNTER};
pub use lifecycle::{BucketLifecycle, CellLifecycle, LifecyclePass, RULES_PER_RESPONSE_MAX, RuleOutcome};
pub use locks::{AccountLocks, FindLocks};
pub use node::{
    AccountLoad, CellUsage, FormRaftGroup, IndexFormatAndDigests, Member, MemberRole, NodeLoad, NodeStatus,
    QuarantineScope, QuarantinedRequest, SetMembers, StorageAmount,
};
pub use purge::AccountPurgeStatus;
pub use queues::{QueueProblem, QueueProblemKind, QueueScanResult};
pub use recovery::{
    FreshnessMarker, IndexCopyStatus, IndexRecovery, LastLogId, LogOutline, RecoverIndex, UncheckedAccount,
};
pub use restrictions::{AccountRestrictions, AccountsNeedingAction, ActivateCopy, ReplicaLoss, ResendReplicas};
pub use rewind::{
    BeginRewind, BucketHistoryStatus, CancelRewind, EraseHistory, KeyDeletion, PausedActions, PausedLifecycleRules,
    PlannedChange, ResumePausedActions, RewindCounts, RewindEffect, RewindPlan, RewindPlanRequest, RewindStatus,
    RewindTarget, SetBucketUndoDays, SetUndoDays, UNDO_DAYS_MAX, UndoLogStatus,
};
pub use space::{ShortenedUndoLogs, SpaceBreakdown, UndoLogReach};
pub use storage::{
    CensusStatus, DiskCondition, DiskLatency, DiskStatus, ExtentStatus, NodeStorage, ScrubProgress, ScrubRequest,
    ScrubStatus, TrashStatus,
};
pub use summary::{CellSummary, NodeSummary, RequestCounts, RequestGroup};
pub use users::{ChangeUsers, CreatedUserKey, User, UserChange, UserChangeResult, UserKey};

use super::{
    audit::{AuditQuery, AuditQueryResult},
    control_plane::{CheckReplicationDestination, DestinationCheckResult},
    custom_keys::{ChangeCustomKey, CustomKey, SavedKey, StoredKeyId},
    faults::{Fault, FaultPermit, FaultStatus, LeftoverBucket, SimulatedUsage},
    typed_endpoint::Endpoint,
    usage::{AccountUsageReport, UsageRequest},
};
use crate::{
    AccessKeyId, AccountId, NodeId, inventory::InventoryDigest, restrictions::Restrictions, tombstone::Tombstone,
};
use std::collections::BTreeMap;

/// The maximum number of accounts in one page of a cell's inventory (`/admin/v1/holdings`).
pub const INVENTORY_PAGE_ACCOUNTS_MAX: usize = 500;
/// The maximum number of buckets in one page of a cell's inventory.
pub const INVENTORY_PAGE_BUCKETS_MAX: usize = 5_000;

/// Declares endpoints, and collects their paths.
macro_rules! admin_endpoints {
    ($(pub const $name:ident: $type:ty = Endpoint::$method:ident($path:literal, $summary:literal $(,)?);)*) => {
        $(
            #[doc = $summary]
            pub const $name: $type = Endpoint::$method($path, $summary);
        )*

        /// The paths that the [table of internal calls](super::access::table) opens to operators.
        pub(super) const PATHS: &[&str] = &[$($path),*];
    };
}

admin_endpoints! {
    // The node and its Raft group.
    pub const FORM_RAFT_GROUP: Endpoint<FormRaftGroup, ()> =
        Endpoint::post("/admin/v1/form", "Forms the cell's Raft group");
    pub const NODE_STATUS: Endpoint<(), NodeStatus> = Endpoint::get("/admin/v1/status", "This node's view of the cell");
    pub const CELL_SUMMARY: Endpoint<(), CellSummary> = Endpoint::get("/admin/v1/summary", "The state of all nodes");
    pub const REPLICA_STATUS: Endpoint<(), IndexFormatAndDigests> =
        Endpoint::get("/admin/v1/replica", "The format and digests of this node's index");
    pub const NODE_STORAGE: Endpoint<(), NodeStorage> =
        Endpoint::get("/admin/v1/storage", "This node's disks and chunks");
    pub const NODE_LOAD: Endpoint<(), NodeLoad> = Endpoint::get("/admin/v1/load", "This node's tenant load");
    pub const NODE_JOBS: Endpoint<(), NodeJobs> = Endpoint::get("/admin/v1/jobs", "This node's background jobs");
    pub const COMPARE_CLOCK: Endpoint<crate::clock::ClockReport, Option<crate::clock::ClockReport>> =
        Endpoint::post("/admin/v1/clock", "Lets the caller's clock confirm this node's, and returns the node's");
    pub const SEARCH_JOURNAL: Endpoint<AuditQuery, AuditQueryResult> =
        Endpoint::post("/admin/v1/changes", "Searches this node's change journal");
    pub const QUARANTINED_REQUESTS: Endpoint<(), Vec<QuarantinedRequest>> =
        Endpoint::get("/admin/v1/quarantine", "The requests that this node rejects");
    pub const LIFT_QUARANTINE: Endpoint<(), (), 1> = Endpoint::delete(
        "/admin/v1/quarantine/{shape}",
        "Ends a quarantine here, and on the other nodes within seconds",
    );
    pub const ADD_LEARNER: Endpoint<Member, ()> = Endpoint::post("/admin/v1/members", "Adds a learner");
    pub const SET_VOTERS: Endpoint<SetMembers, ()> =
        Endpoint::put("/admin/v1/voters", "Sets the members; 400 if the AZs of an erasure-coded cell would change");
    pub const SCRUB: Endpoint<ScrubRequest, ScrubProgress> = Endpoint::post("/admin/v1/scrub", "Scrubs this node");

    // Disks. A disk in service that is removed or replaced is only taken offline, and is returned in that state.
    pub const ADD_DISK: Endpoint<AddDisk, NodeDisk> = Endpoint::post("/admin/v1/disks", "Adds a disk to this node");
    pub const REMOVE_DISK: Endpoint<RemoveDisk, NodeDisk> = Endpoint::post("/admin/v1/disks/remove", "Removes a disk");
    pub const REPLACE_DISK: Endpoint<ReplaceDisk, NodeDisk> =
        Endpoint::post("/admin/v1/disks/replace", "Replaces a disk, and returns the new one");

    // The cell as a whole.
    pub const JOIN_FLEET: Endpoint<JoinFleet, ()> =
        Endpoint::put("/admin/v1/fleet", "Joins a fleet; 409 in another fleet");
    pub const PUT_RECOVERY_NOTES: Endpoint<String, ()> =
        Endpoint::put("/admin/v1/fleet/notes", "Stores the text that a recovery of the directory needs");
    pub const ROTATE_SECRETS: Endpoint<RotateCellSecrets, Option<AccountId>> =
        Endpoint::post("/admin/v1/secrets/rotate", "Rotates a page of secrets, and returns the next value of `after`");
    pub const PROBE_ACCOUNT_KEY: Endpoint<(), PlaintextSecretKey> =
        Endpoint::post("/admin/v1/probe", "Creates the account for probes if necessary, and returns its secret");
    pub const LIFECYCLE_RESULTS: Endpoint<(), CellLifecycle> =
        Endpoint::get("/admin/v1/lifecycle", "The results of lifecycle rules");
    pub const RESOLVE_CLAIM: Endpoint<ResolveClaim, ClaimOutcome> =
        Endpoint::post("/admin/v1/claims/settle", "Reports whether a claim created a bucket; if not, it never will");
    pub const CHECK_DESTINATION: Endpoint<CheckReplicationDestination, DestinationCheckResult> =
        Endpoint::post("/admin/v1/destinations/check", "Checks a replication destination");
    pub const USAGE_HISTORY_PAGE: Endpoint<UsageRequest, Vec<AccountUsageReport>> =
        Endpoint::post("/admin/v1/usage", "The usage of the accounts that follow `?after=ACCOUNT`");

    // The inventory. A list that has pages continues at `?after=CURSOR`, and ends with an empty page.
    pub const INVENTORY_DIGEST: Endpoint<(), InventoryDigest> =
        Endpoint::get("/admin/v1/holdings", "A digest of the accounts, keys and bucket names");
    pub const STORED_ACCOUNTS: Endpoint<(), Vec<StoredAccount>> =
        Endpoint::get("/admin/v1/holdings/accounts", "A page of accounts");
    pub const STORED_BUCKETS: Endpoint<(), Vec<StoredBucket>> =
        Endpoint::get("/admin/v1/holdings/buckets", "A page of buckets");
    pub const STORED_COPIES: Endpoint<(), Vec<StoredCopy>> =
        Endpoint::get("/admin/v1/holdings/copies", "A page of unserved accounts");
    pub const STORED_TOMBSTONES: Endpoint<(), Vec<Tombstone>> =
        Endpoint::get("/admin/v1/holdings/tombstones", "A page of tombstones");
    pub const STORED_KEY_IDS: Endpoint<(), Vec<StoredKeyId>> =
        Endpoint::get("/admin/v1/holdings/key-ids", "A page of ids of custom keys");
    pub const STORED_RESTRICTIONS: Endpoint<(), Vec<AccountRestrictions>> =
        Endpoint::get("/admin/v1/holdings/restrictions", "A page of restrictions");
    pub const STORED_CONFIGURATION: Endpoint<(), StoredConfiguration> =
        Endpoint::get("/admin/v1/holdings/configuration", "The cell's copy of the fleet's configuration");
    pub const LARGEST_ACCOUNTS: Endpoint<(), Vec<LargeAccount>> =
        Endpoint::get("/admin/v1/holdings/largest", "The few largest accounts");

    // Accounts.
    pub const PUT_ACCOUNT: Endpoint<AccountDocument, (), 1> =
        Endpoint::put("/admin/v1/accounts/{account}/document", "Creates or updates an account");
    pub const ACCOUNT_USAGE: Endpoint<(), AccountUsage, 1> =
        Endpoint::get("/admin/v1/accounts/{account}", "The current usage");
    pub const DELETE_ACCOUNT: Endpoint<(), (), 1> =
        Endpoint::delete("/admin/v1/accounts/{account}", "Deletes an account; 409 while it has buckets");
    pub const PURGE_ACCOUNT: Endpoint<(), AccountPurgeStatus, 1> = Endpoint::post(
        "/admin/v1/accounts/{account}/purge",
        "Deletes data at `?epoch=N`; repeat until no buckets remain",
    );
    pub const USAGE_HISTORY: Endpoint<UsageRequest, AccountUsageReport, 1> =
        Endpoint::post("/admin/v1/accounts/{account}/usage", "The usage over time");
    pub const FIND_LOCKS: Endpoint<FindLocks, AccountLocks, 1> =
        Endpoint::post("/admin/v1/accounts/{account}/locks", "Searches a page of versions for object locks");
    pub const RESEND_REPLICAS: Endpoint<ResendReplicas, Option<String>, 1> =
        Endpoint::post("/admin/v1/accounts/{account}/resend", "Replicates a page again, and returns the next cursor");
    pub const ACTIVATE_COPY: Endpoint<ActivateCopy, (), 1> =
        Endpoint::post("/admin/v1/accounts/{account}/activation", "Serves a copy that may be missing changes");

    // Access to an account.
    pub const PUT_KEY: Endpoint<PlaintextSecretKey, (), 2> =
        Endpoint::put("/admin/v1/accounts/{account}/keys/{key}", "Creates a root key");
    pub const DELETE_KEY: Endpoint<(), (), 2> =
        Endpoint::delete("/admin/v1/accounts/{account}/keys/{key}", "Deletes a root key");
    pub const REKEY_ACCOUNT: Endpoint<(), (), 1> =
        Endpoint::post("/admin/v1/accounts/{account}/rekey", "Ends all sessions and share links");
    pub const USERS: Endpoint<(), Vec<User>, 1> = Endpoint::get("/admin/v1/accounts/{account}/users", "The users");
    pub const CHANGE_USERS: Endpoint<ChangeUsers, UserChangeResult, 1> =
        Endpoint::post("/admin/v1/accounts/{account}/users", "Changes the users, once for each request id");
    pub const PRINCIPAL_IDS: Endpoint<Vec<String>, BTreeMap<String, String>, 1> =
        Endpoint::post("/admin/v1/accounts/{account}/principals", "The unique ids of the principals with these ARNs");
    pub const CUSTOM_KEYS: Endpoint<(), Vec<CustomKey>, 1> =
        Endpoint::get("/admin/v1/accounts/{account}/custom-keys", "The custom keys");
    pub const CHANGE_CUSTOM_KEY: Endpoint<ChangeCustomKey, Option<SavedKey>, 1> =
        Endpoint::post("/admin/v1/accounts/{account}/custom-keys", "Changes a custom key, once for each request id");
    pub const SETTLE_KEY_CLAIMS: Endpoint<Option<AccessKeyId>, Vec<AccessKeyId>, 1> = Endpoint::post(
        "/admin/v1/accounts/{account}/custom-keys/settle",
        "Returns the given id if that key exists. Otherwise voids all earlier claims, and returns all ids",
    );
    pub const EXPLAIN_ACCESS: Endpoint<ExplainAccess, AccessExplanation, 1> =
        Endpoint::post("/admin/v1/accounts/{account}/access", "Explains whether a request would be allowed");
    pub const RESTRICTIONS: Endpoint<(), Restrictions, 1> =
        Endpoint::get("/admin/v1/accounts/{account}/restrictions", "The records of withdrawn access");
    pub const MERGE_RESTRICTIONS: Endpoint<Restrictions, (), 1> =
        Endpoint::post("/admin/v1/accounts/{account}/restrictions", "Adds restrictions");

    // Rewinds of an account.
    pub const UNDO_LOG: Endpoint<(), UndoLogStatus, 1> =
        Endpoint::get("/admin/v1/accounts/{account}/undo-log", "How far back the account can be rewound");
    pub const SET_UNDO_DAYS: Endpoint<SetUndoDays, UndoLogStatus, 1> =
        Endpoint::put("/admin/v1/accounts/{account}/undo-log", "Sets the undo period");
    pub const SET_BUCKET_UNDO_DAYS: Endpoint<SetBucketUndoDays, UndoLogStatus, 1> =
        Endpoint::put("/admin/v1/accounts/{account}/undo-log/bucket", "Sets a bucket's undo period");
    pub const ERASE_HISTORY: Endpoint<EraseHistory, UndoLogStatus, 1> =
        Endpoint::post("/admin/v1/accounts/{account}/undo-log/erase", "Removes objects from the undo log");
    pub const BEGIN_REWIND: Endpoint<BeginRewind, UndoLogStatus, 1> =
        Endpoint::post("/admin/v1/accounts/{account}/restores", "Starts a rewind");
    pub const PLAN_REWIND: Endpoint<RewindPlanRequest, RewindPlan, 1> =
        Endpoint::post("/admin/v1/accounts/{account}/restores/plan", "Previews a rewind");
    pub const CANCEL_REWIND: Endpoint<CancelRewind, RewindStatus, 1> =
        Endpoint::post("/admin/v1/accounts/{account}/restores/cancel", "Cancels a rewind");
    pub const PAUSED_ACTIONS: Endpoint<(), PausedActions, 1> =
        Endpoint::get("/admin/v1/accounts/{account}/timers", "The actions that a rewind has paused");
    pub const RESUME_PAUSED_ACTIONS: Endpoint<ResumePausedActions, PausedActions, 1> =
        Endpoint::post("/admin/v1/accounts/{account}/timers/confirm", "Resumes paused actions");

    // Recovery of a cell that has lost a majority of its voters.
    pub const INDEX_COPY_STATUS: Endpoint<(), IndexCopyStatus> =
        Endpoint::get("/admin/v1/recovery/index", "The state of this node's index");
    pub const EXPEL_NODES: Endpoint<Vec<NodeId>, ()> = Endpoint::post("/admin/v1/recovery/expel", "Expels nodes");
    pub const CLEAR_EXPULSION: Endpoint<(), ()> =
        Endpoint::delete("/admin/v1/recovery/expel", "Clears the record of this node's expulsion");
    pub const LOCAL_RESTRICTIONS: Endpoint<(), Vec<AccountRestrictions>> =
        Endpoint::get("/admin/v1/recovery/restrictions", "A page of the restrictions in this node's index");
    pub const RECOVER_INDEX: Endpoint<RecoverIndex, ()> =
        Endpoint::post("/admin/v1/recovery", "Recovers the cell from this node's index");
    pub const LATEST_RECOVERY: Endpoint<(), Option<IndexRecovery>> =
        Endpoint::get("/admin/v1/recovery", "The latest recovery");
    pub const WRITE_FRESHNESS_MARKER: Endpoint<FreshnessMarker, ()> = Endpoint::put(
        "/admin/v1/recovery/checkpoint",
        "Writes a time that later reveals whether old disks were restored",
    );
    pub const UNCHECKED_ACCOUNTS: Endpoint<(), Vec<UncheckedAccount>> =
        Endpoint::get("/admin/v1/holdings/unchecked", "A page of the accounts not checked since the recovery");
    pub const RESUME_RECOVERED_ACCOUNT: Endpoint<AccountDocument, (), 1> =
        Endpoint::put("/admin/v1/recovery/accounts/{account}", "Serves the account again");
    pub const MARK_ACCOUNT_CHECKED: Endpoint<(), (), 1> =
        Endpoint::delete("/admin/v1/recovery/accounts/{account}", "Marks the account as checked");
    pub const FINISH_RECOVERY: Endpoint<(), ()> = Endpoint::post("/admin/v1/recovery/finish", "Finishes the recovery");

    // Fault injection.
    pub const ALLOW_FAULTS: Endpoint<FaultPermit, ()> =
        Endpoint::put("/admin/v1/drill", "Grants a permit; 409 if the node must not get one");
    pub const FAULT_STATUS: Endpoint<(), FaultStatus> =
        Endpoint::get("/admin/v1/drill", "The permit and the active faults");
    pub const DISALLOW_FAULTS: Endpoint<(), ()> =
        Endpoint::delete("/admin/v1/drill", "Clears every fault and the permit");
    pub const LEFTOVER_BUCKETS: Endpoint<(), Vec<LeftoverBucket>> =
        Endpoint::get("/admin/v1/drill/left", "The buckets of interrupted certifications");
    pub const INJECT_FAULT: Endpoint<Fault, ()> =
        Endpoint::post("/admin/v1/drill/fault", "Injects a fault; 409 without a permit");
    pub const SET_SIMULATED_USAGE: Endpoint<SimulatedUsage, ()> = Endpoint::put(
        "/admin/v1/drill/ballast",
        "Makes the cell appear fuller; 409 without a permit for certification",
    );
}
