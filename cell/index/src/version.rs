//! Versions, tags, retention and legal holds of objects, and the bucket settings that enable versioning and object
//! lock.

use super::{access::Grants, record::Object};
use bulkhead_model::{Timestamp, api::import};
use serde::{Deserialize, Serialize};

/// A list of tags as key-value pairs. The order is preserved, and the keys are distinct.
pub type Tags = Vec<(String, String)>;

/// The tags of a bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketTags(pub Tags);

/// Identifies a version of a key, and orders the key's history: a later version has a greater id. Clients see 32 hex
/// digits, unless the version has another [`VersionName`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct VersionId(pub u128);

impl VersionId {
    /// Creates the id of a version that is written at `time` and has the sequence number `number` in its bucket.
    pub fn new(time: Timestamp, number: u64) -> Self {
        Self((u128::from(time.0) << 64) | u128::from(number))
    }

    /// Parses exactly 32 lower-case hex digits.
    pub fn parse(text: &str) -> Option<Self> {
        let is_valid = text.len() == 32 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        u128::from_str_radix(text, 16).ok().filter(|_| is_valid).map(Self)
    }

    /// The number of the version in its bucket.
    pub fn number(self) -> u64 {
        u64::try_from(self.0 & u128::from(u64::MAX)).unwrap_or(u64::MAX)
    }

    /// The time at which the version was written. Unlike its date, this is never [corrected](crate::dates).
    pub fn written_at(self) -> Timestamp {
        Timestamp(u64::try_from(self.0 >> 64).unwrap_or(u64::MAX))
    }
}

/// The version of a stored object or delete marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    pub id: VersionId,
    pub name: VersionName,
}

/// The id under which clients see a version. No two versions of a key have the same one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum VersionName {
    /// Its [`VersionId`].
    #[default]
    Own,
    /// `null`, because the version was written while versioning was not enabled.
    Null,
    /// The id that it had in the service from which it was imported. Requires data format 15.
    Foreign(ForeignVersionId),
}

impl VersionName {
    pub fn is_foreign(self) -> bool {
        matches!(self, Self::Foreign(_))
    }
}

/// A version id that another service has assigned. It is stored inline, so that versions are cheap to copy.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ForeignVersionId([u8; *import::VERSION_ID_BYTES.end()]);

impl ForeignVersionId {
    pub fn parse(text: &str) -> Option<Self> {
        let mut bytes = [0; _];
        bytes.get_mut(..text.len())?.copy_from_slice(text.as_bytes());
        (text != "null" && import::is_valid_version_id(text)).then_some(Self(bytes))
    }

    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).expect("the id was validated as ASCII").trim_end_matches('\0')
    }
}

impl TryFrom<String> for ForeignVersionId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::parse(&text).ok_or("not a version id")
    }
}

impl From<ForeignVersionId> for String {
    fn from(id: ForeignVersionId) -> Self {
        id.as_str().to_owned()
    }
}

impl std::fmt::Debug for ForeignVersionId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.as_str().fmt(f)
    }
}

impl Version {
    /// Returns the version of an object that was written before its bucket had versioning. It sorts before all other
    /// versions of its key.
    pub fn before_versioning(written_at: Timestamp) -> Self {
        Self { id: VersionId::new(written_at, 0), name: VersionName::Null }
    }

    pub fn is_null(self) -> bool {
        self.name == VersionName::Null
    }

    pub fn client_version_id(self) -> ClientVersionId {
        match self.name {
            VersionName::Own => ClientVersionId::Id(self.id),
            VersionName::Null => ClientVersionId::Null,
            VersionName::Foreign(id) => {
                VersionId::parse(id.as_str()).map_or(ClientVersionId::Foreign(id), ClientVersionId::Id)
            }
        }
    }
}

/// A version id as clients specify it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ClientVersionId {
    /// `null`: the version written without versioning.
    Null,
    /// 32 hex digits. Usually this is the version's own id, but a foreign id can have the same form.
    Id(VersionId),
    /// Any other foreign id. Requires data format 15.
    Foreign(ForeignVersionId),
}

impl ClientVersionId {
    pub fn parse(text: &str) -> Option<Self> {
        if text == "null" {
            return Some(Self::Null);
        }
        VersionId::parse(text).map(Self::Id).or_else(|| ForeignVersionId::parse(text).map(Self::Foreign))
    }

    /// Returns the name of a version that clients see under this id, although it has another [`VersionId`].
    pub fn to_name(self) -> VersionName {
        ForeignVersionId::parse(&self.to_string()).map_or(VersionName::Null, VersionName::Foreign)
    }

    pub fn is_foreign(self) -> bool {
        matches!(self, Self::Foreign(_))
    }
}

impl std::fmt::Display for ClientVersionId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Null => f.write_str("null"),
            Self::Id(VersionId(id)) => write!(f, "{id:032x}"),
            Self::Foreign(id) => f.write_str(id.as_str()),
        }
    }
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
    pub name: VersionName,
    /// The replication status. Before data format 15, this is `None` once the marker has been replicated.
    pub replication_status: Option<super::replication::ReplicationStatus>,
    /// When the marker was written, if its id has a time from a wrong clock. Requires data format 16.
    pub corrected_date: Option<Timestamp>,
}

impl DeleteMarker {
    /// When the marker with this id was written.
    pub fn date(self, id: VersionId) -> Timestamp {
        self.corrected_date.unwrap_or(id.written_at())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_id_round_trips_through_text() {
        let own_id = "0123456789abcdef0123456789abcdef";
        for text in ["null", own_id, "0123456789ABCDEF0123456789ABCDEF", "3e9c5f0a-7b1d-4c58-9a44-0d6f2b8e1c77"] {
            let id = ClientVersionId::parse(text).expect("valid");
            assert_eq!(id.to_string(), text);
            assert_eq!(id.is_foreign(), !["null", own_id].contains(&text), "{text}");
            assert_eq!(Version { id: VersionId(1), name: id.to_name() }.client_version_id(), id);
        }

        for text in ["", "NULL", "1", "3e9c5f0a 7b1d 4c58 9a44", &"a".repeat(47)] {
            assert_eq!(ClientVersionId::parse(text), None, "{text}");
        }
    }
}
