//! The format versions of the directory, and the formats of the records that several subjects share. How formats work is in [`bulkhead_replica::record`].

use super::{
    command::{Done, Refusal},
    record::{
        Account, AuditRecord, BlueprintRecord, Bucket, Cell, CertificateRecord, Counters, EmailHolder, IdempotencyKey,
        Idempotent, Key, Meta, OperationRecord, PublishedChange, TokenRecord,
        backups::{BackupPlan, ScheduleChanged, TargetChanged},
        fleet::{Fleet, Hold},
        generation::Generation,
        gone::{LastCheckpoint, ReservedName, StoredRestrictions, StoredTombstone, WrittenOff, WrittenOffCell},
        hosts::{HostRecord, RemovedHost},
        moves::{CopyRecord, Drain, FailoverRecord, MoveRecord},
        rollout::{BuildRollout, Proofs},
        setting::SettingsVersion,
    },
};
use bulkhead_api::CellState;
use bulkhead_model::api::control_plane::AccountState;
pub use bulkhead_replica::record::{Record, decode, encode};
use bulkhead_replica::{later_fields, records};

/// The first version of everything.
pub const V1: u8 = 1;
/// Added certificates, quotas, operations, tokens, the audit log and idempotency keys.
pub const V2: u8 = 2;
/// Added dynamic settings.
pub const V3: u8 = 3;
/// Added stored blueprints.
pub const V4: u8 = 4;
/// Added default quotas.
pub const V5: u8 = 5;
/// Added restarting a replacement whose new node died.
pub const V6: u8 = 6;
/// Added the fleet's identity and what cells know better than the directory, reservations apart from limits, lost cells, and deleted accounts that can
/// come back.
pub const V7: u8 = 7;
/// Added audit entries of changes in cells, revoking the first token, and the results of probes.
pub const V8: u8 = 8;
/// Added moves of accounts, and drains.
pub const V9: u8 = 9;
/// Added hosts, rollouts of builds, and proofs.
pub const V10: u8 = 10;
/// Added standbys, failovers and backups of accounts.
pub const V11: u8 = 11;
/// Added tombstones, the routers' ACME state, and the records that protect data during failovers, restores and recoveries.
pub const V12: u8 = 12;
/// Added restrictions, and the bucket names that written-off accounts reserve.
pub const V13: u8 = 13;
/// The newest format that this build reads.
pub const NEWEST: u8 = V13;

records! {
    V1;
    EmailHolder => "email",
    Bucket => "bucket",
    Meta => "meta",
    PublishedChange => "change";
    V2;
    IdempotencyKey => "idempotency key",
    CertificateRecord => "certificate",
    OperationRecord => "operation",
    AuditRecord => "audit entry",
    TokenRecord => "token",
    Idempotent => "idempotent request",
    Counters => "counters";
    V3;
    SettingsVersion => "version of settings";
    V4;
    BlueprintRecord => "blueprint";
    V7;
    Fleet => "fleet",
    WrittenOff => "written-off account";
    V9;
    Drain => "drain";
    V10;
    HostRecord => "host",
    RemovedHost => "removed host",
    BuildRollout => "rollout",
    Proofs => "proofs of builds";
    V11;
    FailoverRecord => "failover",
    BackupPlan => "plan of backups";
    V12;
    Generation => "generation",
    Hold => "hold of a recovery",
    StoredTombstone => "tombstone";
    V13;
    StoredRestrictions => "restrictions",
    LastCheckpoint => "a checkpoint",
    WrittenOffCell => "written-off cell",
    TargetChanged => "time of the backup target",
    ScheduleChanged => "last stop of backups",
    ReservedName => "reserved bucket name";
}

impl Record for MoveRecord {
    const WHAT: &'static str = "move";
    const NEWEST: u8 = V11;

    later_fields! { |_| V9; purpose: V11 }
}

impl Record for CopyRecord {
    const WHAT: &'static str = "copy of an account";
    const NEWEST: u8 = V11;

    later_fields! { |_| V9; standby: V11 }
}

impl Record for Account {
    const WHAT: &'static str = "account";
    const NEWEST: u8 = V7;

    later_fields! { |account| match account.state {
            AccountState::Creating | AccountState::Active | AccountState::Deleting => V1,
            AccountState::Suspended | AccountState::Purging => V2,
            AccountState::Deleted => V7,
        };
        quota: V2,
        reserved: V2,
        regions: V2,
        apart: V2,
        placed: V2,
        operation: V2,
        settings_version: V2,
        settings_in_cell: V2,
    }
}

impl Record for Key {
    const WHAT: &'static str = "key";
    const NEWEST: u8 = V2;

    later_fields! { |_| V1; disabled: V2 }
}

impl Record for Cell {
    const WHAT: &'static str = "cell";
    const NEWEST: u8 = V7;

    later_fields! { |cell| match cell.state {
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
        declared: V2,
        reserved: V2,
        vouched: V2,
        operation: V2,
    }
}

impl Record for Done {
    const WHAT: &'static str = "what a command did";
    const NEWEST: u8 = V3;

    fn version(&self) -> u8 {
        match self {
            Self::Ok | Self::AccountPlaced { .. } | Self::Claimed { .. } => V1,
            Self::Operation { .. } | Self::First | Self::Again { .. } => V2,
            Self::Setting { .. } => V3,
        }
    }
}

impl Record for Refusal {
    const WHAT: &'static str = "a refusal";
    const NEWEST: u8 = V12;

    fn version(&self) -> u8 {
        match self {
            Self::AccountIdTaken(_)
            | Self::KeyIdTaken
            | Self::EmailTaken { .. }
            | Self::NoRoom
            | Self::NoSuchAccount(_)
            | Self::AccountNotActive { .. }
            | Self::AccountNotDeleting { .. }
            | Self::AccountNotEmpty { .. }
            | Self::TooManyKeys { .. }
            | Self::NoSuchKey { .. }
            | Self::KeyGone(_)
            | Self::KeyNotDeleting(_)
            | Self::NoSuchCell(_)
            | Self::CellExists { .. }
            | Self::TooManyCells { .. }
            | Self::IllegalCellMove { .. }
            | Self::CellPlanned(_)
            | Self::CellNotActive { .. }
            | Self::NoSuchNode { .. }
            | Self::ReplacementUnderWay { .. }
            | Self::NoSuchReplacement { .. }
            | Self::BucketTaken
            | Self::TooManyBuckets { .. } => V1,
            Self::CellMoved { .. }
            | Self::CellHasAccounts { .. }
            | Self::CellCannot { .. }
            | Self::CellUnvouched { .. }
            | Self::NoCellFits { .. }
            | Self::NoSuchOperation(_)
            | Self::TokenExists(_)
            | Self::NoSuchToken(_)
            | Self::TooManyTokens { .. }
            | Self::IdempotencyMismatch(_)
            | Self::IllegalAccountMove { .. } => V2,
            Self::SettingStale { .. }
            | Self::SettingUnderWay { .. }
            | Self::NoRollout(_)
            | Self::NothingToRollBack(_)
            | Self::TooManyTargets { .. } => V3,
            Self::FleetKnown(_) | Self::NotRecovering | Self::CannotReserve { .. } | Self::AccountNotDeleted { .. } => {
                V7
            }
            Self::CannotMove { .. } => V9,
            Self::NoSuchHost(_) | Self::Host { .. } | Self::Rollout { .. } => V10,
            Self::Standby { .. } | Self::Backup { .. } => V11,
            Self::Conflict { .. } => V12,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::AccountId;

    #[test]
    fn what_is_cut_short_too_long_or_of_another_version_is_refused() {
        let good = encode(&EmailHolder(AccountId::new(AccountId::FIRST).expect("in range")));
        let longer = [good.as_slice(), &[0]].concat();
        let newer = [&[3], &good[1..]].concat();
        for bad in [&[][..], &good[..2], &longer, &newer] {
            assert!(decode::<EmailHolder>(bad).is_err(), "{bad:?}");
        }
    }
}
