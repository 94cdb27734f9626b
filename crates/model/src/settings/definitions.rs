//! The definitions of all run-time settings. The name of a removed setting is never reused.

use super::{HostAllowlist, Value, hosts::HOSTS_MAX};
use crate::api::cell::UNDO_DAYS_MAX;
use std::fmt;

/// The allowed values of a setting, and its default.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SettingKind {
    Switch {
        default: bool,
    },
    Number {
        min: u64,
        max: u64,
        unit: &'static str,
        default: u64,
    },
    Choice {
        options: &'static [&'static str],
        default: &'static str,
    },
    /// A [`HostAllowlist`], which is empty by default.
    Hosts,
}

/// The processes that read a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SettingReader {
    /// Every router, which looks up the value by each request's cell and account.
    Routers,
    /// The nodes of each cell.
    Cells,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Setting {
    pub name: &'static str,
    pub kind: SettingKind,
    /// Whether a change must specify the version on which it is based, so that concurrent changes cannot overwrite each
    /// other.
    pub requires_expected_version: bool,
    pub read_by: SettingReader,
    /// Whether a percentage of the accounts may be given a different value.
    pub allows_percent_overrides: bool,
    pub description: &'static str,
}

pub static HEDGED_REQUESTS: Setting = Setting {
    name: "router.second-tries",
    kind: SettingKind::Choice { options: &["off", "reads", "all"], default: "all" },
    requires_expected_version: false,
    read_by: SettingReader::Routers,
    allows_percent_overrides: true,
    description: "Which requests a router also sends to a second node when the first is slow (hedged requests).",
};

pub static ACCOUNT_THROTTLING: Setting = Setting {
    name: "router.throttle",
    kind: SettingKind::Switch { default: true },
    requires_expected_version: false,
    read_by: SettingReader::Routers,
    allows_percent_overrides: true,
    description: "Whether routers reject an account's requests when they far exceed the rate that its cell recently \
        accepted.",
};

/// A rollout enables this setting for its first cell and disables it afterwards.
pub static COMPARE_NODE_PERFORMANCE: Setting = Setting {
    name: "router.compare-nodes",
    kind: SettingKind::Switch { default: false },
    requires_expected_version: false,
    read_by: SettingReader::Routers,
    allows_percent_overrides: false,
    description: "Whether routers spread requests evenly over a cell's nodes and track errors and latency per node. \
        Set automatically during rollouts.",
};

/// The upper limit of 10 guarantees that retries never add more than 10% to a cell's requests.
pub static ROUTER_RETRY_PERCENT: Setting = Setting {
    name: "router.retry-percent",
    kind: SettingKind::Number { min: 0, max: 10, unit: "retries per 100 requests", default: 10 },
    requires_expected_version: true,
    read_by: SettingReader::Routers,
    allows_percent_overrides: false,
    description: "Maximum number of retries and hedged requests that a router sends to a cell per 100 requests.",
};

/// The lower limit of this setting is the repair rate that is guaranteed under any tenant load.
pub static REPAIR_BYTES_PER_SECOND_MAX: Setting = Setting {
    name: "cell.repair-bytes-per-second",
    kind: SettingKind::Number { min: 16 << 20, max: 64 << 30, unit: "bytes/s per node", default: 64 << 30 },
    requires_expected_version: true,
    read_by: SettingReader::Cells,
    allows_percent_overrides: false,
    description: "Maximum rate at which a node repairs missing chunk copies.",
};

pub static ERASURE_CODING_PACE: Setting = Setting {
    name: "cell.coding",
    kind: SettingKind::Choice { options: &["paused", "gentle", "normal"], default: "normal" },
    requires_expected_version: true,
    read_by: SettingReader::Cells,
    allows_percent_overrides: false,
    description: "How fast blobs are erasure coded: paused codes nothing and keeps the remaining copies, gentle uses \
        the minimum rate, and normal uses spare capacity.",
};

pub static COMPACTION_PACE: Setting = Setting {
    name: "cell.compaction",
    kind: SettingKind::Choice { options: &["gentle", "normal", "eager"], default: "normal" },
    requires_expected_version: false,
    read_by: SettingReader::Cells,
    allows_percent_overrides: false,
    description: "How fast compaction frees disk space: gentle uses the minimum rate, normal uses spare capacity, and \
        eager does so even when the disk is busy.",
};

/// Only cells of the blueprints `dev` and `dev-coded` apply this setting, because a short day deletes a tenant's
/// objects too early.
pub static LIFECYCLE_DAY_SECONDS: Setting = Setting {
    name: "cell.lifecycle-day-seconds",
    kind: SettingKind::Number { min: 1, max: 86_400, unit: "seconds", default: 86_400 },
    requires_expected_version: true,
    read_by: SettingReader::Cells,
    allows_percent_overrides: false,
    description: "Length of a day for lifecycle rules, for testing. Applies only to the dev and dev-coded blueprints.",
};

pub static NEW_BUCKETS_ALLOW_ACLS: Setting = Setting {
    name: "cell.buckets-with-acls",
    kind: SettingKind::Switch { default: false },
    requires_expected_version: false,
    read_by: SettingReader::Cells,
    allows_percent_overrides: false,
    description: "Whether new buckets have ACLs enabled and Block Public Access disabled, as in S3 before April 2023. \
        Use this for clients that send ACLs.",
};

/// Tenants choose the OpenID Connect providers whose keys the nodes fetch, so the operator must control which hosts the
/// nodes may call.
pub static IDENTITY_PROVIDER_HOSTS: Setting = Setting {
    name: "cell.identity-provider-hosts",
    kind: SettingKind::Hosts,
    requires_expected_version: false,
    read_by: SettingReader::Cells,
    allows_percent_overrides: false,
    description: "Hosts from which nodes may fetch identity provider keys for AssumeRoleWithWebIdentity.",
};

pub static WEBHOOK_HOSTS: Setting = Setting {
    name: "cell.webhook-hosts",
    kind: SettingKind::Hosts,
    requires_expected_version: false,
    read_by: SettingReader::Cells,
    allows_percent_overrides: false,
    description: "Hosts to which nodes may deliver the messages of SNS topics.",
};

pub static AUDIT_SHOWS_OBJECT_KEYS: Setting = Setting {
    name: "cell.audit-object-keys",
    kind: SettingKind::Switch { default: false },
    requires_expected_version: false,
    read_by: SettingReader::Cells,
    allows_percent_overrides: false,
    description: "Whether operators can see object keys in the change journal. If false, they can search only by exact \
        key.",
};

pub static AUDIT_JOURNAL_BYTES_MAX: Setting = Setting {
    name: "cell.audit-bytes",
    kind: SettingKind::Number { min: 16 << 20, max: 64 << 30, unit: "bytes per node", default: 1 << 30 },
    requires_expected_version: true,
    read_by: SettingReader::Cells,
    allows_percent_overrides: false,
    description: "Maximum disk space for the change journal. When it is full, the oldest entries are deleted.",
};

pub static ACCESS_LOG_INTERVAL_SECONDS: Setting = Setting {
    name: "cell.access-log-seconds",
    kind: SettingKind::Number { min: 1, max: 3_600, unit: "seconds", default: 60 },
    requires_expected_version: false,
    read_by: SettingReader::Cells,
    allows_percent_overrides: false,
    description: "How long a node collects access logs before it delivers them to tenants' buckets.",
};

pub static ENCRYPT_EXISTING_OBJECTS: Setting = Setting {
    name: "cell.encrypt-old-objects",
    kind: SettingKind::Switch { default: false },
    requires_expected_version: false,
    read_by: SettingReader::Cells,
    allows_percent_overrides: false,
    description: "Whether to encrypt existing unencrypted objects in the background. ETags, dates, versions and locks \
        are preserved.",
};

/// Off by default, because leases depend on clocks, which many hypervisors stop while they pause a machine.
pub static READ_LEASES: Setting = Setting {
    name: "cell.read-leases",
    kind: SettingKind::Switch { default: false },
    requires_expected_version: false,
    read_by: SettingReader::Cells,
    allows_percent_overrides: false,
    description: "Whether nodes read busy buckets without asking the leader. Turn it on only on physical \
        machines: a virtual machine that was paused can return stale data.",
};

/// A new fleet sets this to 7. The default is 0, because an upgrade must not start retaining data that tenants have
/// deleted.
pub static UNDO_DAYS: Setting = Setting {
    name: "cell.undo-days",
    kind: SettingKind::Number { min: 0, max: UNDO_DAYS_MAX as u64, unit: "days", default: 0 },
    requires_expected_version: true,
    read_by: SettingReader::Cells,
    allows_percent_overrides: false,
    description: "How far back accounts can be rewound. Overwritten and deleted objects use disk space for this long. \
        Lowering the value permanently deletes older records.",
};

/// All settings.
pub static ALL_SETTINGS: [&Setting; 17] = [
    &HEDGED_REQUESTS,
    &ACCOUNT_THROTTLING,
    &COMPARE_NODE_PERFORMANCE,
    &ROUTER_RETRY_PERCENT,
    &REPAIR_BYTES_PER_SECOND_MAX,
    &COMPACTION_PACE,
    &ERASURE_CODING_PACE,
    &LIFECYCLE_DAY_SECONDS,
    &NEW_BUCKETS_ALLOW_ACLS,
    &IDENTITY_PROVIDER_HOSTS,
    &WEBHOOK_HOSTS,
    &AUDIT_SHOWS_OBJECT_KEYS,
    &AUDIT_JOURNAL_BYTES_MAX,
    &ACCESS_LOG_INTERVAL_SECONDS,
    &ENCRYPT_EXISTING_OBJECTS,
    &UNDO_DAYS,
    &READ_LEASES,
];

pub fn find_setting(name: &str) -> Option<&'static Setting> {
    ALL_SETTINGS.into_iter().find(|setting| setting.name == name)
}

impl SettingKind {
    /// Whether a value has this kind and is within its bounds.
    pub fn allows(&self, value: &Value) -> bool {
        match (self, value) {
            (Self::Switch { .. }, Value::Switch(_)) => true,
            (Self::Number { min, max, .. }, Value::Number(number)) => (min..=max).contains(&number),
            (Self::Choice { options, .. }, Value::Choice(text)) => options.contains(&text.as_str()),
            (Self::Hosts, Value::Choice(text)) => HostAllowlist::parse(text).is_some(),
            (Self::Switch { .. } | Self::Number { .. } | Self::Choice { .. } | Self::Hosts, _) => false,
        }
    }

    pub fn default_value(&self) -> Value {
        match *self {
            Self::Switch { default } => Value::Switch(default),
            Self::Number { default, .. } => Value::Number(default),
            Self::Choice { default, .. } => Value::Choice(default.to_owned()),
            Self::Hosts => Value::Choice(HostAllowlist::EMPTY_KEYWORD.to_owned()),
        }
    }
}

/// Describes the allowed values.
impl fmt::Display for SettingKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Switch { .. } => f.write_str("true or false"),
            Self::Number { min, max, unit, .. } => write!(f, "{min} to {max} ({unit})"),
            Self::Choice { options, .. } => write!(f, "one of {}", options.join(", ")),
            Self::Hosts => write!(
                f,
                "{} or up to {HOSTS_MAX} hosts separated by commas, such as token.example.org,k8s.example.org:6443 \
                 (http:// is allowed only for loopback addresses)",
                HostAllowlist::EMPTY_KEYWORD
            ),
        }
    }
}
