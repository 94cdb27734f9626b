//! Versions, tags and locks of objects, and the modes of buckets that allow them.

use super::{access::Grants, record::Object};
use bulkhead_model::Timestamp;
use serde::{Deserialize, Serialize};

/// Tags in their order. Keys are distinct.
pub type Tags = Vec<(String, String)>;

/// The tags of a bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketTags(pub Tags);

/// Identifies a version of a key, and gives its place in the key's history: a later version has a greater id. Clients see 32 hex digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct VersionId(pub u128);

impl VersionId {
    /// The version written at `time` as the bucket's `number`th.
    pub fn new(time: Timestamp, number: u64) -> Self {
        Self((u128::from(time.0) << 64) | u128::from(number))
    }

    /// The number of the version in its bucket.
    pub fn number(self) -> u64 {
        u64::try_from(self.0 & u128::from(u64::MAX)).unwrap_or(u64::MAX)
    }

    /// When it was written.
    pub fn written(self) -> Timestamp {
        Timestamp(u64::try_from(self.0 >> 64).unwrap_or(u64::MAX))
    }
}

/// The version of a stored object or delete marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    pub id: VersionId,
    /// Written while versioning was suspended: clients know it as `null`. A key has at most one such version.
    pub is_null: bool,
}

impl Version {
    /// The version of an object written before its bucket had versioning: the oldest of its key.
    pub fn before_versioning(written: Timestamp) -> Self {
        Self { id: VersionId::new(written, 0), is_null: true }
    }

    pub fn name(self) -> VersionName {
        if self.is_null { VersionName::Null } else { VersionName::Id(self.id) }
    }
}

/// How clients name a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum VersionName {
    /// `null`: the version written without versioning.
    Null,
    Id(VersionId),
}

/// Tags, retention, legal hold and ACL of a version. Clients can change them without a new version.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marks {
    pub tags: Tags,
    pub retention: Option<Retention>,
    pub legal_hold: bool,
    /// The grants of the ACL.
    pub acl: Grants,
}

/// Protects a version from deletion until a date.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    pub mode: RetentionMode,
    pub until: Timestamp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetentionMode {
    /// May be shortened and removed by those with the permission to bypass it.
    Governance,
    /// Can only be extended.
    Compliance,
}

impl Object {
    pub fn version(&self) -> Version {
        self.version.unwrap_or_else(|| Version::before_versioning(self.modified))
    }
}

/// The properties of a bucket that decide what writes and reads do. Stored with the bucket's name and with its totals.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketMode {
    pub versioning: Versioning,
    pub object_lock: Option<ObjectLock>,
    /// The bucket has lifecycle rules.
    pub has_lifecycle: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Versioning {
    /// Versioning was never enabled.
    #[default]
    Never,
    Enabled,
    Suspended,
}

/// Object lock is on: versions may have retention and legal holds. It cannot be switched off.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectLock {
    /// For new objects that state none.
    pub default: Option<DefaultRetention>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DefaultRetention {
    pub mode: RetentionMode,
    pub period: Period,
}

/// A length of time in the unit that the client chose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Period {
    Days(u32),
    Years(u32),
}

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

impl DefaultRetention {
    /// The retention of an object written at `time`, in whole seconds.
    pub fn from(self, time: Timestamp) -> Retention {
        let days = match self.period {
            Period::Days(days) => u64::from(days),
            Period::Years(years) => u64::from(years) * 365,
        };
        Retention::new(self.mode, Timestamp(time.0.saturating_add(days.saturating_mul(DAY_MS))))
    }
}

impl Retention {
    /// Retention until a date, rounded up to the whole second that clients see.
    pub fn new(mode: RetentionMode, until: Timestamp) -> Self {
        Self { mode, until: Timestamp(until.0.div_ceil(1_000).saturating_mul(1_000)) }
    }
}

/// A delete marker: the key has no object, although older versions exist.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    pub is_null: bool,
    /// Before format 15, a marker that has been replicated has no status.
    pub replication: Option<super::replication::Status>,
}
