//! The fleet's health report for operators.

use bulkhead_model::{
    CellId, Timestamp,
    api::cell::{RepairProgress, ShardDiskCounts},
    text,
};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use std::time::Duration;

/// All problems that the control plane has detected, the most severe first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Health")]
pub struct HealthReport {
    /// The time of the last health check.
    pub at: Timestamp,
    /// A summary of the checked components, such as `6 nodes of 2 cells`.
    #[serde(rename = "asked")]
    pub checked_summary: String,
    pub problems: Vec<Problem>,
    /// How many accounts have a backup, such as `3 of 4 accounts are backed up`.
    #[serde(rename = "backups")]
    pub backup_summary: String,
    /// When each cell will be full.
    pub forecasts: Vec<CellForecast>,
    /// Lasting limitations that are not problems, such as the single copy of a standalone cell.
    pub notices: Vec<String>,
}

/// An estimate of when a cell will be full, from its recent growth.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CellForecast {
    pub cell: CellId,
    /// The used share of the capacity in bytes or in objects, whichever is larger.
    pub used_percent: u64,
    /// Whether the cell has been observed for long enough to give an estimate.
    pub has_enough_history: bool,
    /// `null` without enough history, or if the stored bytes are not growing steadily.
    pub bytes_full_at: Option<Timestamp>,
    /// The same for the number of objects.
    pub objects_full_at: Option<Timestamp>,
}

impl CellForecast {
    pub fn full_at(&self) -> Option<Timestamp> {
        self.bytes_full_at.into_iter().chain(self.objects_full_at).min()
    }
}

impl HealthReport {
    /// The worst severity; `None` when there is no problem.
    pub fn worst_severity(&self) -> Option<Severity> {
        self.problems.iter().map(|problem| problem.severity).max()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Problem {
    pub severity: Severity,
    /// Identifies the relevant section of docs/operators/runbooks.md.
    #[serde(deserialize_with = "deserialize_any_kind")]
    pub kind: ProblemKind,
    /// The affected component, such as `node c1-2`, `cell c1` or `router 10.0.0.7:9001`.
    pub subject: String,
    #[serde(rename = "what")]
    pub description: String,
    /// The effect on tenants.
    #[serde(rename = "tenants")]
    pub tenant_impact: String,
    /// When the problem was first detected.
    pub since: Timestamp,
    /// The recommended command or other action.
    #[serde(rename = "help")]
    pub recommended_action: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// There is little or no effect on tenants yet.
    Warning,
    /// Tenants' requests are failing.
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

/// The result of confirming the clocks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClockConfirmation {
    /// The time that was confirmed.
    pub time: Timestamp,
    /// The nodes that have not accepted it yet. Each does so once it responds and its clock agrees.
    pub pending: Vec<String>,
}

/// Declares [`ProblemKind`] and the name of each variant.
macro_rules! problem_kinds {
    ($($kind:ident = $name:literal,)*) => {
        /// The type of a problem. Metrics, alerts and runbooks use the same names.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
        #[schemars(rename = "Kind")]
        pub enum ProblemKind {
            $(#[serde(rename = $name)] $kind,)*
        }

        impl ProblemKind {
            pub const ALL: [(Self, &'static str); [$($name),*].len()] = [$((Self::$kind, $name)),*];
        }
    };
}

problem_kinds! {
    AccountBackupMissing = "account-backup-missing",
    AccountBackupOld = "account-backup-old",
    DirectorySnapshotOld = "backup-old",
    BackupTargetOnFleetHost = "backup-target-on-fleet-host",
    BackupTargetUnusable = "backup-target-unusable",
    BuildRolledBack = "build-taken-back",
    BuildsDiffer = "builds-differ",
    CellClosed = "cell-closed",
    CellDown = "cell-down",
    CellFailed = "cell-failed",
    CellFull = "cell-full",
    CertificateExpires = "certificate-expires",
    ClockSkew = "clock-apart",
    ClockJumped = "clock-jumped",
    ControlPlaneDown = "control-plane-down",
    CopiesMissing = "copies-missing",
    DataUnreadable = "data-unreadable",
    DeclarationDiffers = "declaration-differs",
    DiskFailed = "disk-failed",
    DiskFull = "disk-full",
    DiskSlow = "disk-slow",
    DrillFailedOrOverdue = "drill-old",
    EndpointFailing = "endpoint-fails",
    HeadroomLow = "headroom-low",
    HealthUnknown = "health-unknown",
    HostDown = "host-down",
    HostNotReady = "host-waits",
    HostsDiffer = "hosts-differ",
    IndexDamaged = "index-damaged",
    JobFailing = "job-fails",
    MessagesLost = "messages-lost",
    NodeDown = "node-down",
    NodeNotReady = "node-waits",
    NodeWiped = "node-wiped",
    OlderCopy = "older-copy",
    OperationStuck = "operation-stuck",
    ProbesFailing = "probes-fail",
    QueuesFull = "queues-full",
    RequestsFailing = "requests-fail",
    RootKeyUnusable = "root-key-unusable",
    RouterDown = "router-down",
    SecretsNeedAttention = "secrets",
    StandbyBehind = "standby-behind",
    WorkerDown = "worker-down",
}

impl ProblemKind {
    pub fn name(self) -> &'static str {
        Self::ALL.iter().find(|(kind, _)| *kind == self).map_or("", |(_, name)| name)
    }
}

/// Reads a kind that a newer build has added as [`ProblemKind::HealthUnknown`], so that the problem is still shown.
fn deserialize_any_kind<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ProblemKind, D::Error> {
    let name = String::deserialize(deserializer)?;
    let known = ProblemKind::ALL.into_iter().find(|(_, known_name)| *known_name == name);
    Ok(known.map_or(ProblemKind::HealthUnknown, |(kind, _)| kind))
}

/// Explains why a node cannot store all its shards, if it cannot.
pub fn describe_shard_disk_shortage(
    ShardDiskCounts { needed, writable, with_free_space, .. }: ShardDiskCounts,
) -> Option<String> {
    let (usable, state) =
        if writable < needed { (writable, "in service") } else { (with_free_space, "with free space") };
    let disks = text::format_count(usable, "data disk");
    (usable < needed)
        .then(|| format!("cannot store or rebuild all its shards: it has {disks} {state} and needs {needed}"))
}

/// Describes the remaining repair work, with the time until full redundancy.
pub fn describe_repair_progress(progress: RepairProgress) -> String {
    let bytes = text::format_bytes(progress.missing_bytes);
    let rate = text::format_bytes(progress.bytes_per_second);
    match (progress.missing_bytes, progress.seconds_left) {
        (0, _) => "checking for missing chunk copies; the time until full redundancy is not known yet".into(),
        (_, None) => format!("rebuilding {bytes} of chunk copies; the time until full redundancy is not known yet"),
        (_, Some(seconds)) => {
            let time = text::format_duration(Duration::from_secs(seconds));
            format!("rebuilding {bytes} of chunk copies at {rate}/s; full redundancy in about {time}")
        }
    }
}
