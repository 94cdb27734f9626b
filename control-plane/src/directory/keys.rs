//! The keyspace of the directory: each column family with its keys and values.

use bulkhead_model::{AccessKeyId, AccountId, CellId, HostName};
use bulkhead_raft_store::StateColumnFamily;

/// Account id (8 bytes, big-endian) → [`super::record::Account`].
pub const ACCOUNTS: StateColumnFamily = family(0, "accounts");
/// Email address in its normalised form → account id.
pub const EMAILS: StateColumnFamily = family(1, "emails");
/// Access key id → [`super::record::AccessKeyRecord`].
pub const ACCESS_KEYS: StateColumnFamily = family(2, "keys");
/// Bucket name → [`super::record::BucketRecord`].
pub const BUCKETS: StateColumnFamily = family(3, "buckets");
/// Cell id → [`super::record::Cell`].
pub const CELLS: StateColumnFamily = family(4, "cells");
/// Routing version (8 bytes, big-endian) → routing change; the last [`crate::limits::ROUTING_CHANGES_KEPT`] of them.
pub const ROUTING_CHANGES: StateColumnFamily = family(5, "changes");
/// Miscellaneous records:
/// - [`META_KEY`] → [`super::record::DirectoryMeta`]
/// - [`COUNTERS_KEY`] → [`super::record::Counters`]
/// - [`SETTINGS_VERSION_KEY`] → [`super::record::setting::SettingsVersion`]
/// - [`FLEET_RECORD_KEY`] → [`super::record::fleet::FleetRecord`]
/// - [`revoked_token`] → nothing
/// - [`probe_results`] → the cell's record in [`crate::monitoring::record`]
/// - [`running_move`] and [`finished_move`] → [`super::record::moves::MoveRecord`]
/// - [`account_copy`] → [`super::record::moves::CopyRecord`]
/// - [`drain`] → [`super::record::moves::Drain`]
/// - [`host`] and [`removed_host`] → the records of [`super::record::hosts`]
/// - [`invitation`] → [`crate::hosts::record::Invitation`]
pub const META: StateColumnFamily = family(6, "meta");
/// A change that a controller must still complete in a cell ([`PendingItem`]) → nothing. The entry exists exactly as
/// long as the change is pending.
pub const PENDING: StateColumnFamily = family(7, "unsettled");

/// Cell id → [`super::record::CertificateRecord`].
pub const CERTIFICATES: StateColumnFamily = family(8, "certificates");
/// Name of an anti-affinity group, a zero byte, cell id → nothing: the group has an account in that cell.
pub const ANTI_AFFINITY: StateColumnFamily = family(9, "apart");
/// Operation id (8 bytes, big-endian) → [`super::record::OperationRecord`].
pub const OPERATIONS: StateColumnFamily = family(10, "operations");
/// Number (8 bytes, big-endian) → [`super::record::AuditRecord`]; the last [`crate::limits::AUDIT_ENTRIES_KEPT`] of
/// them.
pub const AUDIT: StateColumnFamily = family(11, "audit");
/// Name of an API token → [`super::record::TokenRecord`].
pub const TOKENS: StateColumnFamily = family(12, "tokens");
/// Two kinds of rows, for the last [`crate::limits::IDEMPOTENCY_KEYS_KEPT`] requests:
/// - the byte `k` and an idempotency key → [`super::record::IdempotentRequest`]
/// - the byte `n` and a sequence number (8 bytes, big-endian) → the idempotency key, which is used to delete the oldest
///   request
pub const IDEMPOTENT_REQUESTS: StateColumnFamily = family(13, "idempotent");

/// Name of a setting → [`crate::settings::record::SettingRecord`].
pub const SETTINGS: StateColumnFamily = family(14, "settings");

/// Hash of a blueprint → [`super::record::BlueprintRecord`].
pub const BLUEPRINTS: StateColumnFamily = family(15, "blueprints");

/// Account id (8 bytes, big-endian) → [`crate::accounts::record::SoftDeletion`]. The entry exists exactly while the
/// account is deleted and can be undeleted.
pub const DELETIONS: StateColumnFamily = family(16, "deletions");

/// Accounts that were lost with their cell. There are two kinds of rows:
/// - account id (8 bytes, big-endian) → [`super::record::disaster_recovery::WrittenOffAccount`]
/// - account id and a bucket name → nothing: the account owned that bucket
pub const WRITTEN_OFF: StateColumnFamily = family(17, "written-off");

/// All families, each at its index.
pub const FAMILIES: &[StateColumnFamily] = &[
    ACCOUNTS,
    EMAILS,
    ACCESS_KEYS,
    BUCKETS,
    CELLS,
    ROUTING_CHANGES,
    META,
    PENDING,
    CERTIFICATES,
    ANTI_AFFINITY,
    OPERATIONS,
    AUDIT,
    TOKENS,
    IDEMPOTENT_REQUESTS,
    SETTINGS,
    BLUEPRINTS,
    DELETIONS,
    WRITTEN_OFF,
];

/// Key of [`super::record::DirectoryMeta`] in [`META`].
pub const META_KEY: &[u8] = b"meta";
/// Key of [`super::record::Counters`] in [`META`].
pub const COUNTERS_KEY: &[u8] = b"counters";
/// Key of [`super::record::setting::SettingsVersion`] in [`META`].
pub const SETTINGS_VERSION_KEY: &[u8] = b"settings";
/// Key of [`super::record::fleet::FleetRecord`] in [`META`].
pub const FLEET_RECORD_KEY: &[u8] = b"fleet";
/// The key of [`super::record::generation::VersionGeneration`] in [`META`].
pub const GENERATION_KEY: &[u8] = b"generation";
/// Key of [`super::record::fleet::DirectoryHold`] in [`META`].
pub const HOLD_KEY: &[u8] = b"hold";
/// Prefix of the keys of [`tombstone`].
pub const TOMBSTONE_PREFIX: &str = "tombstone/";
/// The keys in [`META`] of the records of [`super::record::rollout`].
pub const ROLLOUT_KEY: &[u8] = b"rollout";
pub const BUILD_PROOFS_KEY: &[u8] = b"proofs";
/// Prefix of the keys of [`revoked_token`].
pub const REVOKED_TOKEN_PREFIX: &str = "revoked/";
/// Prefix of the keys of [`probe_results`].
pub const PROBE_RESULTS_PREFIX: &str = "probed/";
/// Prefixes of the keys of [`running_move`], [`finished_move`], [`account_copy`] and [`drain`].
pub const RUNNING_MOVE_PREFIX: &str = "moving/";
pub const FINISHED_MOVE_PREFIX: &str = "moved/";
pub const COPY_PREFIX: &str = "copy/";
pub const DRAIN_PREFIX: &str = "drain/";
/// Prefixes of the keys of `lost_standby`, `reserved_bucket_name`, `restrictions` and `written_off_cell`. Since
/// directory format 13.
pub const LOST_STANDBY_PREFIX: &str = "lost-standby/";
pub const RESERVED_NAME_PREFIX: &str = "reserved-name/";
pub const ACCOUNT_RESTRICTIONS_PREFIX: &str = "restrictions/";
pub const WRITTEN_OFF_CELL_PREFIX: &str = "written-off-cell/";
/// Prefixes of the keys of [`key_claim`] and [`key_claim_of_account`]. Since directory format 13.
pub const KEY_CLAIM_PREFIX: &str = "key-claim/";
const ACCOUNT_KEY_CLAIM_PREFIX: &str = "account-key-claim/";
/// Prefixes of the keys of [`failover`] and [`unsent_writes`].
pub const FAILOVER_PREFIX: &str = "failover/";
pub const UNSENT_WRITES_PREFIX: &str = "unsent/";
/// The key in [`META`] of the backup configuration. The three prefixes that follow are for [`account_record_key`]: an
/// account's backups, its running restore, and its last finished restore.
pub const BACKUP_CONFIG_KEY: &[u8] = b"backups";
pub const BACKUP_PREFIX: &str = "backup/";
pub const RUNNING_RESTORE_PREFIX: &str = "restoring/";
pub const FINISHED_RESTORE_PREFIX: &str = "restored/";
/// Prefix of the [`account_record_key`] of [`super::record::backups::ExpiringBackups`]. Since directory format 14.
pub const EXPIRING_BACKUPS_PREFIX: &str = "expiring-backups/";
/// The key in [`META`] of [`super::record::backups::BackupTargetChangedAt`].
pub const BACKUP_TARGET_CHANGED_KEY: &[u8] = b"target-changed";
/// The keys in [`META`] of the times at which scheduled backups were last enabled and disabled
/// ([`super::record::backups::BackupScheduleChangedAt`]).
pub const BACKUPS_STARTED_KEY: &[u8] = b"started-backups";
pub const BACKUPS_STOPPED_KEY: &[u8] = b"stopped-backups";
/// Prefix of the key under which the result of an account's last restore drill is kept, once a real restore has
/// replaced it under [`FINISHED_RESTORE_PREFIX`]. Since directory format 12.
pub const PRESERVED_DRILL_PREFIX: &str = "drilled/";
/// Prefixes of the keys of [`host`], [`invitation`] and [`removed_host`].
pub const HOST_PREFIX: &str = "host/";
pub const INVITATION_PREFIX: &str = "invitation/";
pub const REMOVED_HOST_PREFIX: &str = "removed-host/";
/// Prefixes of the keys of [`removed_roles`] and [`host_replacement`]. Since directory format 13.
pub const REMOVED_ROLES_PREFIX: &str = "removed-roles/";
pub const HOST_REPLACEMENT_PREFIX: &str = "host-replacement/";
/// Prefix of the keys of [`enrolled_key`]. Since directory format 13.
pub const ENROLLED_KEY_PREFIX: &str = "enrolled-key/";
/// The key in [`META`] of [`super::record::hosts::HighestRetiredNodeId`]. Since directory format 13.
pub const RETIRED_NODE_ID_KEY: &[u8] = b"retired-node-id";
/// The keys in [`META`] of the records of [`super::record::host_config`]. Since directory format 13.
pub const HOST_CONFIG_KEY: &[u8] = b"host-config";
pub const HOST_CONFIG_CHANGED_KEY: &[u8] = b"host-config-changed";
/// The keys in [`META`] of the records of [`super::record::secrets`]. Since directory format 13.
pub const SECRET_HISTORY_KEY: &[u8] = b"secret-history";
pub const SECRET_ROTATION_KEY: &[u8] = b"secret-rotation";
/// Prefix of the keys of [`acme`]. Since directory format 12.
pub const ACME_PREFIX: &str = "acme/";
/// Prefix of the keys of [`worker`]. Since directory format 12.
pub const WORKER_PREFIX: &str = "worker/";
pub const STALLED_REPLICATION_KEY: &[u8] = b"stalled-replication";

const fn family(index: u8, name: &'static str) -> StateColumnFamily {
    StateColumnFamily { index, name, has_large_values: false, is_listed: false }
}

/// Key of an account's record.
pub fn account(account: AccountId) -> Vec<u8> {
    account.value().to_be_bytes().to_vec()
}

/// Key of a bucket name that an account held when it was written off.
pub fn written_off_bucket(account: AccountId, bucket: &str) -> Vec<u8> {
    [&account.value().to_be_bytes(), bucket.as_bytes()].concat()
}

/// Key in [`META`] of the
/// [`super::record::disaster_recovery::StoredRestrictions`] of an account, or of the fleet if `account` is `None`.
pub fn restrictions(account: Option<AccountId>) -> Vec<u8> {
    account.map_or_else(|| "restrictions".into(), |account| format!("{ACCOUNT_RESTRICTIONS_PREFIX}{account}").into())
}

/// Key of `super::record::disaster_recovery::ReservedBucketName` in `META`.
pub fn reserved_bucket_name(bucket: &str) -> Vec<u8> {
    format!("{RESERVED_NAME_PREFIX}{bucket}").into()
}

/// Key in `META` that marks a standby whose cell was written off, until an operator replaces or removes the standby.
pub fn lost_standby(account: AccountId, cell: &CellId) -> Vec<u8> {
    format!("{LOST_STANDBY_PREFIX}{account}/{cell}").into()
}

/// Key of `super::record::disaster_recovery::WrittenOffCell` in `META`.
pub fn written_off_cell(cell: &CellId) -> Vec<u8> {
    format!("{WRITTEN_OFF_CELL_PREFIX}{cell}").into()
}

/// Key of `super::record::disaster_recovery::LastFreshnessMarker` in `META`.
pub fn freshness_marker(cell: &CellId) -> Vec<u8> {
    format!("checkpoint/{cell}").into()
}

/// Key of `super::record::expelled::ExpelledNode` in `META`.
pub fn expelled_node(cell: &CellId, node: bulkhead_model::NodeId) -> Vec<u8> {
    format!("expelled-node/{cell}/{node}").into()
}

/// Key of an access key's record.
pub fn access_key(access_key: &AccessKeyId) -> Vec<u8> {
    access_key.as_str().into()
}

/// Key in [`META`] of a [`super::record::key_claims::KeyClaim`].
pub fn key_claim(routing_id: &AccessKeyId) -> Vec<u8> {
    format!("{KEY_CLAIM_PREFIX}{routing_id}").into()
}

/// Key in [`META`] of the copy of a claim by which the claims of one account are listed.
pub fn key_claim_of_account(account: AccountId, routing_id: &AccessKeyId) -> Vec<u8> {
    format!("{}{routing_id}", account_key_claims_prefix(account)).into()
}

pub fn account_key_claims_prefix(account: AccountId) -> String {
    format!("{ACCOUNT_KEY_CLAIM_PREFIX}{account}/")
}

/// Key of a cell's record.
pub fn cell(cell: &CellId) -> Vec<u8> {
    cell.as_str().into()
}

/// Key in [`META`] that marks the configuration's admin token with this digest as revoked.
pub fn revoked_token(digest: &str) -> Vec<u8> {
    format!("{REVOKED_TOKEN_PREFIX}{digest}").into()
}

/// Key in [`META`] of the results of a cell's probes.
pub fn probe_results(cell: &CellId) -> Vec<u8> {
    format!("{PROBE_RESULTS_PREFIX}{cell}").into()
}

/// Key in [`META`] of the node that was most recently declared lost in a cell.
pub fn lost_node(cell: &CellId) -> Vec<u8> {
    format!("lost-node/{cell}").into()
}

/// Key in [`META`] that marks an account as already deleted when its cell was written off. Since directory format 12.
pub fn deleted_before_write_off(account: AccountId) -> Vec<u8> {
    format!("deleted-when-lost/{account}").into()
}

/// Key in [`META`] of an account's move that is in progress.
pub fn running_move(account: AccountId) -> Vec<u8> {
    format!("{RUNNING_MOVE_PREFIX}{account}").into()
}

/// Key in [`META`] of an account's last finished move. It exists only while no move is in progress.
pub fn finished_move(account: AccountId) -> Vec<u8> {
    format!("{FINISHED_MOVE_PREFIX}{account}").into()
}

/// Key in [`META`] of an account's copy in a cell.
pub fn account_copy(account: AccountId, cell: &CellId) -> Vec<u8> {
    format!("{COPY_PREFIX}{account}/{cell}").into()
}

/// Key in [`META`] of an account's last failover from a cell.
pub fn failover(account: AccountId, from: &CellId) -> Vec<u8> {
    format!("{FAILOVER_PREFIX}{account}/{from}").into()
}

/// Key in [`META`] of one page of the unsent writes of the account's failover from the cell `from`.
pub fn unsent_writes(account: AccountId, from: &CellId, page: u32) -> Vec<u8> {
    format!("{UNSENT_WRITES_PREFIX}{account}/{from}/{page}").into()
}

/// Key in [`META`] of an account's backup or restore record. `prefix` selects the kind of record.
pub fn account_record_key(prefix: &str, account: AccountId) -> Vec<u8> {
    format!("{prefix}{account}").into()
}

/// Key in [`META`] of the [`super::record::disaster_recovery::StoredTombstone`] with this storage key.
pub fn tombstone(storage_key: &str) -> Vec<u8> {
    format!("{TOMBSTONE_PREFIX}{storage_key}").into()
}

/// Key in [`META`] of a cell's drain.
pub fn drain(cell: &CellId) -> Vec<u8> {
    format!("{DRAIN_PREFIX}{cell}").into()
}

/// Key in [`META`] of the state of a TLS certificate that routers obtain through ACME.
pub fn acme(id: &str) -> Vec<u8> {
    format!("{ACME_PREFIX}{id}").into()
}

/// Key in [`META`] of a transfer worker.
pub fn worker(name: &str) -> Vec<u8> {
    format!("{WORKER_PREFIX}{name}").into()
}

/// Key in [`META`] of a host.
pub fn host(name: &HostName) -> Vec<u8> {
    format!("{HOST_PREFIX}{name}").into()
}

/// Key in [`META`] of the worker role of a host. Since directory format 12.
pub fn worker_role(name: &HostName) -> Vec<u8> {
    format!("worker-role/{name}").into()
}

/// Key in [`META`] of the roles that were removed from a host. Since directory format 13.
pub fn removed_roles(name: &HostName) -> Vec<u8> {
    format!("{REMOVED_ROLES_PREFIX}{name}").into()
}

/// Key in [`META`] of the replacement of a host, by the name of the old host. Since directory format 13.
pub fn host_replacement(name: &HostName) -> Vec<u8> {
    format!("{HOST_REPLACEMENT_PREFIX}{name}").into()
}

/// Key in [`META`] of a node's share of its host, by the node's name. Since directory format 13.
pub fn allocation(node: &str) -> Vec<u8> {
    format!("allocation/{node}").into()
}

/// Key in [`META`] of the purpose of a cell. Since directory format 13.
pub fn cell_purpose(cell: &CellId) -> Vec<u8> {
    format!("cell-purpose/{cell}").into()
}

/// Key in [`META`] of an invitation, by the digest of its token.
pub fn invitation(digest: &str) -> Vec<u8> {
    format!("{INVITATION_PREFIX}{digest}").into()
}

/// Key in [`META`] of a removed host, by the digest of its token.
pub fn removed_host(digest: &str) -> Vec<u8> {
    format!("{REMOVED_HOST_PREFIX}{digest}").into()
}

/// Key of the record of the TLS key with this digest.
pub fn enrolled_key(digest: &str) -> Vec<u8> {
    format!("{ENROLLED_KEY_PREFIX}{digest}").into()
}

/// Key of a routing change.
pub fn routing_change(version: u64) -> Vec<u8> {
    version.to_be_bytes().to_vec()
}

/// Key of a numbered record, such as an operation or an audit entry.
pub fn numbered_record(number: u64) -> Vec<u8> {
    number.to_be_bytes().to_vec()
}

/// Key of an idempotent request.
pub fn idempotent_request(key: &str) -> Vec<u8> {
    [b"k", key.as_bytes()].concat()
}

/// Key of the entry that maps a number to an idempotency key.
pub fn idempotency_sequence_number(number: u64) -> Vec<u8> {
    [b"n".as_slice(), &number.to_be_bytes()].concat()
}

/// Key of the entry that records that an anti-affinity group has an account in a cell.
pub fn anti_affinity(group: &str, cell: &CellId) -> Vec<u8> {
    [group.as_bytes(), &[0], cell.as_str().as_bytes()].concat()
}

/// A change that is recorded in the directory, and that a controller must still complete in the cell.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum PendingItem {
    /// An account that is being created or deleted.
    Account(AccountId),
    /// An access key that is being created or deleted.
    AccessKey(AccessKeyId),
    /// A bucket name that was claimed, and that the cell has not confirmed yet.
    BucketClaim(String),
    /// The account's limits were changed, and the cell has not confirmed the change.
    Limits(AccountId),
    /// The account's quota, suspension or disabled keys were changed, and the cell has not confirmed the change.
    Settings(AccountId),
}

impl PendingItem {
    /// Returns the item's key in [`PENDING`]: a letter for the kind, then the id as text.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Account(account) => format!("a{account}").into(),
            Self::AccessKey(key) => format!("k{key}").into(),
            Self::BucketClaim(bucket) => format!("b{bucket}").into(),
            Self::Limits(account) => format!("l{account}").into(),
            Self::Settings(account) => format!("s{account}").into(),
        }
    }

    /// Parses a key of [`PENDING`]. Returns `None` if the key is not valid.
    pub fn decode(key: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(key).ok()?;
        let (kind, id) = text.split_at_checked(1)?;
        match kind {
            "a" => id.parse().ok().map(Self::Account),
            "k" => id.parse().ok().map(Self::AccessKey),
            "b" => Some(Self::BucketClaim(id.into())),
            "l" => id.parse().ok().map(Self::Limits),
            "s" => id.parse().ok().map(Self::Settings),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_family_is_at_its_index() {
        for (position, family) in FAMILIES.iter().enumerate() {
            assert_eq!(usize::from(family.index), position, "{}", family.name);
        }
    }

    #[test]
    fn pending_item_key_round_trips() {
        let account = AccountId::new(123_456_789_012).expect("twelve digits");
        let key = "BKAAAAAAAAAAAAAAAAAA".parse().expect("an access key id");
        let items = [
            PendingItem::Account(account),
            PendingItem::AccessKey(key),
            PendingItem::BucketClaim("abc".into()),
            PendingItem::Limits(account),
            PendingItem::Settings(account),
        ];

        for item in items {
            assert_eq!(PendingItem::decode(&item.encode()), Some(item));
        }
        assert_eq!(PendingItem::decode(b"?x"), None);
    }
}
