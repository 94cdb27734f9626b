//! What is wrong with the fleet, for operators.

use bulkhead_model::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Every problem that the control plane knows of, the worst first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Health {
    /// When everything was last asked.
    pub at: Timestamp,
    /// What was asked, such as `6 nodes of 2 cells`.
    pub asked: String,
    pub problems: Vec<Problem>,
    /// How many accounts have a backup, such as `3 of 4 accounts are backed up`. Empty if the control plane runs an older build.
    #[serde(default)]
    pub backups: String,
}

impl Health {
    /// The worst severity; `None` when there is no problem.
    pub fn worst(&self) -> Option<Severity> {
        self.problems.iter().map(|problem| problem.severity).max()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Problem {
    pub severity: Severity,
    /// Names the section of docs/operators/runbooks.md that helps.
    pub kind: Kind,
    /// What has the problem, such as `node c1-2`, `cell c1` and `router 10.0.0.7:9001`.
    pub subject: String,
    pub what: String,
    /// What tenants notice.
    pub tenants: String,
    /// When it was first seen.
    pub since: Timestamp,
    /// The command that helps, or what else to do.
    pub help: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Tenants notice nothing yet, or little.
    Warning,
    /// Requests of tenants fail.
    Outage,
}

impl Severity {
    pub fn name(self) -> &'static str {
        match self {
            Self::Warning => "warning",
            Self::Outage => "outage",
        }
    }
}

/// What sort of problem it is. Metrics, alerts and runbooks use the same names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    AccountBackupMissing,
    AccountBackupOld,
    BackupOld,
    BuildTakenBack,
    BuildsDiffer,
    CellClosed,
    CellDown,
    CellFailed,
    CertificateExpires,
    ClockApart,
    ControlPlaneDown,
    CopiesMissing,
    DataUnreadable,
    DiskFailed,
    DiskFull,
    DiskSlow,
    DrillOld,
    EndpointFails,
    HeadroomLow,
    HealthUnknown,
    HostDown,
    HostWaits,
    IndexDamaged,
    JobFails,
    MessagesLost,
    NodeDown,
    NodeWaits,
    NodeWiped,
    OperationStuck,
    ProbesFail,
    QueuesFull,
    RequestsFail,
    RootKeyUnusable,
    RouterDown,
    StandbyBehind,
    WorkerDown,
}

impl Kind {
    pub const ALL: [(Self, &'static str); 36] = [
        (Self::AccountBackupMissing, "account-backup-missing"),
        (Self::AccountBackupOld, "account-backup-old"),
        (Self::BackupOld, "backup-old"),
        (Self::BuildTakenBack, "build-taken-back"),
        (Self::BuildsDiffer, "builds-differ"),
        (Self::CellClosed, "cell-closed"),
        (Self::CellDown, "cell-down"),
        (Self::CellFailed, "cell-failed"),
        (Self::CertificateExpires, "certificate-expires"),
        (Self::ClockApart, "clock-apart"),
        (Self::ControlPlaneDown, "control-plane-down"),
        (Self::CopiesMissing, "copies-missing"),
        (Self::DataUnreadable, "data-unreadable"),
        (Self::DiskFailed, "disk-failed"),
        (Self::DiskFull, "disk-full"),
        (Self::DiskSlow, "disk-slow"),
        (Self::DrillOld, "drill-old"),
        (Self::EndpointFails, "endpoint-fails"),
        (Self::HeadroomLow, "headroom-low"),
        (Self::HealthUnknown, "health-unknown"),
        (Self::HostDown, "host-down"),
        (Self::HostWaits, "host-waits"),
        (Self::IndexDamaged, "index-damaged"),
        (Self::JobFails, "job-fails"),
        (Self::MessagesLost, "messages-lost"),
        (Self::NodeDown, "node-down"),
        (Self::NodeWaits, "node-waits"),
        (Self::NodeWiped, "node-wiped"),
        (Self::OperationStuck, "operation-stuck"),
        (Self::ProbesFail, "probes-fail"),
        (Self::QueuesFull, "queues-full"),
        (Self::RequestsFail, "requests-fail"),
        (Self::RootKeyUnusable, "root-key-unusable"),
        (Self::RouterDown, "router-down"),
        (Self::StandbyBehind, "standby-behind"),
        (Self::WorkerDown, "worker-down"),
    ];

    pub fn name(self) -> &'static str {
        Self::ALL.iter().find(|(kind, _)| *kind == self).map_or("", |(_, name)| name)
    }
}
