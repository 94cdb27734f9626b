//! The [`endpoints`] of the control plane's API (`/v1/...`, JSON), and the types that only operators and hosts use.
//!
//! Routers and cells must not depend on this crate. Their part of the API is in [`bulkhead_model::api::control_plane`].
//!
//! `GET /v1/openapi.json` describes every call; it is generated from the table of routes and these types. A write may
//! carry an [idempotency key](bulkhead_model::api::control_plane::IDEMPOTENCY_KEY_HEADER). If it is retried with the
//! same key, it is executed only once. A long-running call returns `202` and an [`Operation`] to poll at
//! `GET /v1/operations/{operation}`.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

mod accounts;
mod audit_backup;
mod backups;
mod cell_recovery;
mod cells;
pub mod certificate;
pub mod dates;
mod dns;
pub mod endpoints;
mod fleet;
pub mod health;
pub mod hosts;
pub mod limits;
mod moves;
mod operations;
pub mod periods;
pub mod rollout;
mod settings;
pub mod single_server;
pub mod slo;
mod standbys;
mod status;
mod tls;
mod unsent;
mod write_off;

pub use accounts::{
    AccessKeyInfo, Account, Bucket, CreateAccount, CreateUser, CreateUserKey, CreatedAccount, CreatedKey,
    InvalidAccount, KeyOwner, check_email, check_name,
};
pub use audit_backup::{
    AuditFile, AuditFileContents, AuditFilePage, AuditFinding, AuditFindingKind, AuditVerification,
    BackedUpAuditEntries,
};
pub use backups::{
    AccountBackupStatus, BackupOverview, BackupPoint, BackupProgress, BackupRequests, BackupRestore,
    BackupRestoreRequest, BackupScope, BackupTarget, RestoreKind, RestoreOutcome, StoredBackups,
};
pub use cell_recovery::{BlockedAccount, CellRecovery, CellRecoveryPlan};
pub use cells::{
    Cell, CellLoad, CellNode, CellNodeJobs, CellNodeLoad, CellNodeStorage, CellState, CellStorage, ClosedBy,
    NodeQuarantine, NodeReplacement, ReplaceStep, StampCell, is_being_stamped, is_routed, is_routed_or_being_stamped,
    state_name,
};
pub use dns::{DnsName, DnsPage};
pub use fleet::{
    BlueprintHeadroom, CellCertificate, DimensionUsage, FleetCell, FleetOverview, PlacementCandidate,
    PlacementDecision, PlacementExplanation,
};
pub use moves::{AccountMove, KeptCopy, MoveOverview, MoveProgress, MoveRequest, MoveState, ProposedMove};
pub use operations::{
    AuditEntry, CellNodeAddress, CreateSession, CreateToken, CreatedSession, CreatedToken, INTERNAL_CALLER, Operation,
    OperationKind, OperationState, OperationStep, RecoveryStatus, Role, TokenInfo,
};
pub use settings::{
    ConfiguredValues, PastValues, RollBackSetting, SetSetting, Setting, SettingRollout, SettingTarget, UpdatedCell,
    values_after_change,
};
pub use standbys::{AddStandby, Failover, FailoverRequest, SetRegions, Standby, StandbyState, SyncPoint};
pub use status::{ControlPlaneStatus, MetricsTarget};
pub use tls::{ExpiringTlsCertificate, TlsStatus};
pub use unsent::{
    AbandonedVersions, CellWithUnsentVersions, ListUnsentRequest, MergeUnsentRequest, ReadUnsentRequest, UnsentBytes,
    UnsentMergeResult, UnsentVersions,
};
pub use write_off::{AffectedAccount, AffectedCopy, WriteOffImpact, WrittenOffAccount};
