//! Versions, tags, retention and legal holds of objects, and the bucket settings that enable versioning and object
//! lock.

use super::{access::Grants, record::Object};
use bulkhead_model::Timestamp;
use serde::{Deserialize, Serialize};

/// A list of tags as key-value pairs. The order is preserved, and the keys are distinct.
pub type Tags = Vec<(String, String)>;

/// The tags of a bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketTags(pub Tags);

/// Identifies a version of a key, and orders the key's history: a later version has a greater id. Clients see 32 hex
/// digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct VersionId(pub u128);

impl VersionId {
    /// Creates the id of a version that is written at `time` and has the sequence number `number` in its bucket.
    pub fn new(time: Timestamp, number: u64) -> Self {
        Self((u128::from(time.0) << 64) | u128::from(number))
    }

    /// The number of the version in its bucket.
    pub fn number(self) -> u64 {
        u64::try_from(self.0 & u128::from(u64::MAX)).unwrap_or(u64::MAX)
    }

    /// The time at which the version was written.
    pub fn written_at(self) -> Timestamp {
        Timestamp(u64::try_from(self.0 >> 64).unwrap_or(u64::MAX))
    }
}

/// The version of a stored object or delete marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    pub id: VersionId,
    /// Whether the version was written while versioning was not enabled. Clients see its id as `null`. A key has at
    /// most one such version.
    pub is_null: bool,
}

impl Version {
    /// Returns the version of an object that was written before its bucket had versioning. It sorts before all other
    /// versions of its key.
    pub fn before_versioning(written_at: Timestamp) -> Self {
        Self { id: VersionId::new(written_at, 0), is_null: true }
    }

    pub fn client_version_id(self) -> ClientVersionId {
        if self.is_null { ClientVersionId::Null } else { ClientVersionId::Id(self.id) }
    }
}

/// A version id as clients specify it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ClientVersionId {
    /// `null`: the version written without versioning.
    Null,
    Id(VersionId),
}

/// Tags, retention, legal hold and ACL of a version. Clients can change them without a new version.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionAttributes {
    pub tags: Tags,
    pub retention: Option<Retention>,
    pub has_legal_hold: bool,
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
    /// May be shortened or removed by principals with the permission to bypass it.
    Governance,
    /// Can only be extended.
    Compliance,
}

impl Object {
    pub fn version(&self) -> Version {
        self.version.unwrap_or_else(|| Version::before_versioning(self.modified_at))
    }
}

/// The properties of a bucket that determine how writes and reads behave. They are stored twice: in the `Bucket` row,
/// which is found by name, and in the `BucketState` row, which is found by id.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketMode {
    pub versioning: Versioning,
    pub object_lock: Option<ObjectLockConfig>,
    /// Whether the bucket has lifecycle rules.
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

/// The object lock configuration of a bucket, which allows versions to have retention periods and legal holds. Once
/// enabled, it cannot be disabled.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectLockConfig {
    /// The retention for new objects that do not specify one.
    #[serde(rename = "default")]
    pub default_retention: Option<DefaultRetention>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DefaultRetention {
    pub mode: RetentionMode,
    pub period: RetentionPeriod,
}

/// A length of time in the unit that the client chose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetentionPeriod {
    Days(u32),
    Years(u32),
}

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

impl DefaultRetention {
    /// The retention of an object written at `time`. Its end is rounded up to a whole second.
    pub fn starting_at(self, time: Timestamp) -> Retention {
        let days = match self.period {
            RetentionPeriod::Days(days) => u64::from(days),
            RetentionPeriod::Years(years) => u64::from(years) * 365,
        };
        Retention::new(self.mode, Timestamp(time.0.saturating_add(days.saturating_mul(DAY_MS))))
    }
}

impl Retention {
    /// Creates a retention that lasts until `until`, rounded up to a whole second, which is the precision that clients
    /// see.
    pub fn new(mode: RetentionMode, until: Timestamp) -> Self {
        Self { mode, until: Timestamp(until.0.div_ceil(1_000).saturating_mul(1_000)) }
    }
}

/// A delete marker: the key has no object, although older versions exist.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteMarker {
    pub is_null: bool,
    /// The replication status. Before data format 15, this is `None` once the marker has been replicated.
    pub replication_status: Option<super::replication::ReplicationStatus>,
}
