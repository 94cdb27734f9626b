//! The format versions of the directory, and the formats of the records that several features share. See
//! [`bulkhead_raft_store::record`] for how formats work.

use super::{
    command::{CommandResult, Rejection},
    reason::Reason,
    record::{
        AccessKeyRecord, Account, AuditRecord, BlueprintRecord, BucketRecord, Cell, CertificateRecord, Counters,
        DirectoryMeta, EmailOwner, IdempotencyKey, IdempotentRequest, OperationRecord, RoutingChangeRecord,
        TokenRecord,
        backups::{BackupConfig, BackupScheduleChangedAt, BackupTargetChangedAt},
        disaster_recovery::{
            LastFreshnessMarker, ReservedBucketName, StoredRestrictions, StoredTombstone, WrittenOffAccount,
            WrittenOffCell,
        },
        fleet::{DirectoryHold, FleetRecord},
        generation::VersionGeneration,
        hosts::{HostRecord, RemovedHost},
        moves::{CopyRecord, Drain, FailoverRecord, MoveRecord},
        setting::SettingsVersion,
    },
};
use bulkhead_api::CellState;
use bulkhead_model::api::control_plane::AccountState;
pub use bulkhead_raft_store::record::{Record, decode, encode};
use bulkhead_raft_store::{fields_added_later, records};

/// The initial format.
pub const V1: u8 = 1;
/// Added certificates, quotas, operations, tokens, the audit log and idempotency keys.
pub const V2: u8 = 2;
/// Added dynamic settings.
pub const V3: u8 = 3;
/// Added stored blueprints.
pub const V4: u8 = 4;
/// Added default quotas.
pub const V5: u8 = 5;
/// Added the command that restarts a node replacement whose new node has failed.
pub const V6: u8 = 6;
/// Added the fleet's identity, recovery of the directory from the cells, capacity reservations that are separate from
/// limits, written-off cells, and undeleting accounts.
pub const V7: u8 = 7;
/// Added audit entries for changes in cells, revoking the initial admin token, and the results of probes.
pub const V8: u8 = 8;
/// Added moves of accounts, and drains.
pub const V9: u8 = 9;
/// Added hosts, rollouts of builds, and records of proven builds.
pub const V10: u8 = 10;
/// Added standbys, failovers and backups of accounts.
pub const V11: u8 = 11;
/// Added tombstones, the state with which routers obtain TLS certificates through ACME, and the records that protect
/// data during failovers, restores and recoveries.
pub const V12: u8 = 12;
/// Added restrictions, the bucket names that stay reserved for written-off accounts, cells that share hosts, the
/// replacement of hosts, the configuration of hosts, and the standalone cell.
pub const V13: u8 = 13;
/// Added declarations, the expiry of backups, the errors of backup jobs and the kinds of reasons, all of them tagged.
/// Also numbers the requests for backups.
pub const V14: u8 = 14;
/// The newest format that this build reads.
pub const NEWEST: u8 = V14;

records! {
    V1;
    EmailOwner => "email",
    BucketRecord => "bucket",
    DirectoryMeta => "meta",
    RoutingChangeRecord => "change";
    V2;
    IdempotencyKey => "idempotency key",
    CertificateRecord => "certificate",
    AuditRecord => "audit entry",
    TokenRecord => "token",
    IdempotentRequest => "idempotent request",
    Counters => "counters";
    V3;
    SettingsVersion => "version of settings";
    V4;
    BlueprintRecord => "blueprint";
    V7;
    FleetRecord => "fleet",
    WrittenOffAccount => "written-off account";
    V9;
    Drain => "drain";
    V10;
    HostRecord => "host",
    RemovedHost => "removed host";
    V11;
    FailoverRecord => "failover",
    BackupConfig => "plan of backups";
    V12;
    VersionGeneration => "generation",
    DirectoryHold => "hold of a recovery",
    StoredTombstone => "tombstone";
    V13;
    StoredRestrictions => "restrictions",
    LastFreshnessMarker => "a checkpoint",
    WrittenOffCell => "written-off cell",
    BackupTargetChangedAt => "time of the backup target",
    BackupScheduleChangedAt => "last stop of backups",
    ReservedBucketName => "reserved bucket name";
}

impl Record for MoveRecord {
    const TYPE_NAME: &'static str = "move";
    const NEWEST_FORMAT: u8 = V11;

    fields_added_later! { |_| V9; purpose: V11 }
}

impl Record for CopyRecord {
    const TYPE_NAME: &'static str = "copy of an account";
    const NEWEST_FORMAT: u8 = V14;

    fields_added_later! { |copy| Reason::format_version(copy.last_error.as_ref()).max(V9); standby: V11 }
}

impl Record for OperationRecord {
    const TYPE_NAME: &'static str = "operation";
    const NEWEST_FORMAT: u8 = V14;

    fields_added_later! { |_| V2; last_step_kind: V14 }
}

impl Record for Account {
    const TYPE_NAME: &'static str = "account";
    const NEWEST_FORMAT: u8 = V7;

    fields_added_later! { |account| match account.state {
            AccountState::Creating | AccountState::Active | AccountState::Deleting => V1,
            AccountState::Suspended | AccountState::Purging => V2,
            AccountState::Deleted => V7,
        };
        quota: V2,
        reserved: V2,
        allowed_regions: V2,
        anti_affinity_group: V2,
        placement: V2,
        last_operation_id: V2,
        settings_version: V2,
        confirmed_settings_version: V2,
    }
}

impl Record for AccessKeyRecord {
    const TYPE_NAME: &'static str = "key";
    const NEWEST_FORMAT: u8 = V2;

    fields_added_later! { |_| V1; disabled: V2 }
}

impl Record for Cell {
    const TYPE_NAME: &'static str = "cell";
    const NEWEST_FORMAT: u8 = V13;

    fields_added_later! { |cell| match cell.state {
            _ if cell.is_standalone() => V13,
            CellState::Provisioning | CellState::Forming | CellState::Active | CellState::Failed { .. } => V1,
            CellState::Requested
            | CellState::Certifying
            | CellState::Closed { .. }
            | CellState::Draining
            | CellState::Dismantling { .. }
            | CellState::Retired => V2,
            CellState::Lost => V7,
        };
        region: V2,
        declared_capacity: V2,
        reserved: V2,
        certificate: V2,
        last_operation_id: V2,
    }
}

// Outcomes are not stored, so all variants share a format. Release 0.1.0 rejects an outcome with a format above 12.
records! {
    V12;
    CommandResult => "what a command did",
    Rejection => "a refusal";
}

/// Whether the commands of a directory with this format can carry an expiry time.
pub fn has_expiry_time(format_version: u8) -> bool {
    format_version >= V14
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::AccountId;

    #[test]
    fn truncated_overlong_or_newer_record_is_rejected() {
        let valid = encode(&EmailOwner(AccountId::new(AccountId::FIRST).expect("in range")));
        let longer = [valid.as_slice(), &[0]].concat();
        let newer = [&[3], &valid[1..]].concat();
        for invalid in [&[][..], &valid[..2], &longer, &newer] {
            assert!(decode::<EmailOwner>(invalid).is_err(), "{invalid:?}");
        }
    }
}
