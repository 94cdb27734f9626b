//! S3's storage classes. A class affects only how soon an object is erasure-coded. Objects of every class can be read
//! immediately.
//!
//! The class is part of an object's [`ContentHeaders`], so it is copied and compared together with them. No field can
//! be added to the headers without breaking the encoding of existing records, so a class other than `STANDARD` is
//! stored as a reserved entry of the user metadata. Such a record requires data format 14.

use crate::{
    format::V14,
    record::{ContentHeaders, Object},
};
use bulkhead_raft_store::record::V1;
use serde::{Deserialize, Serialize};

/// The name of the reserved metadata entry. A header name cannot contain a colon, so no client can send it.
const STORAGE_CLASS_METADATA_KEY: &str = ":class";

/// The storage classes of S3's general-purpose buckets. Replication rules store a class's discriminant, and lifecycle
/// transitions store its position in this enum.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum StorageClass {
    #[default]
    Standard = 1,
    ReducedRedundancy = 2,
    StandardIa = 3,
    OnezoneIa = 4,
    IntelligentTiering = 5,
    GlacierIr = 6,
    Glacier = 7,
    DeepArchive = 8,
}

impl StorageClass {
    pub const ALL: [Self; 8] = [
        Self::Standard,
        Self::ReducedRedundancy,
        Self::StandardIa,
        Self::OnezoneIa,
        Self::IntelligentTiering,
        Self::GlacierIr,
        Self::Glacier,
        Self::DeepArchive,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Standard => "STANDARD",
            Self::ReducedRedundancy => "REDUCED_REDUNDANCY",
            Self::StandardIa => "STANDARD_IA",
            Self::OnezoneIa => "ONEZONE_IA",
            Self::IntelligentTiering => "INTELLIGENT_TIERING",
            Self::GlacierIr => "GLACIER_IR",
            Self::Glacier => "GLACIER",
            Self::DeepArchive => "DEEP_ARCHIVE",
        }
    }

    /// Parses the name of a class. Names are case-sensitive, because a client could otherwise evade a policy that
    /// denies a class.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|class| class.name() == name)
    }

    /// The position in S3's order of transitions. Lifecycle rules only move an object to a colder class.
    pub fn transition_rank(self) -> u8 {
        match self {
            Self::Standard | Self::ReducedRedundancy => 0,
            Self::StandardIa => 1,
            Self::IntelligentTiering => 2,
            Self::OnezoneIa => 3,
            Self::GlacierIr => 4,
            Self::Glacier => 5,
            Self::DeepArchive => 6,
        }
    }

    /// Whether the class is for infrequent access, so that erasure coding does not wait for its objects to age.
    pub fn is_erasure_coded_immediately(self) -> bool {
        match self {
            Self::Standard | Self::ReducedRedundancy | Self::IntelligentTiering => false,
            Self::StandardIa | Self::OnezoneIa | Self::GlacierIr | Self::Glacier | Self::DeepArchive => true,
        }
    }

    /// Whether AWS S3 keeps objects of this class offline, so that clients check for a completed `RestoreObject`
    /// request before they read.
    pub fn is_archival(self) -> bool {
        matches!(self, Self::Glacier | Self::DeepArchive)
    }

    /// Returns the oldest data format in which the class can be stored.
    pub fn min_format(self) -> u8 {
        if self == Self::Standard { V1 } else { V14 }
    }
}

impl ContentHeaders {
    pub fn storage_class(&self) -> StorageClass {
        let entry = self.metadata_entries.last().filter(|(name, _)| name == STORAGE_CLASS_METADATA_KEY);
        entry.and_then(|(_, class)| StorageClass::from_name(class)).unwrap_or_default()
    }

    #[must_use]
    pub fn with_storage_class(mut self, class: StorageClass) -> Self {
        self.metadata_entries.retain(|(name, _)| name != STORAGE_CLASS_METADATA_KEY);
        if class != StorageClass::Standard {
            self.metadata_entries.push((STORAGE_CLASS_METADATA_KEY.to_owned(), class.name().to_owned()));
        }
        self
    }

    /// The `x-amz-meta-` entries that the client has sent.
    pub fn user_metadata(&self) -> impl Iterator<Item = &(String, String)> {
        self.metadata_entries.iter().filter(|(name, _)| name != STORAGE_CLASS_METADATA_KEY)
    }
}

impl Object {
    /// Whether the object has the same headers as `earlier`. If both are the same object version, the storage class is
    /// ignored, because a lifecycle transition may have changed it.
    pub fn has_same_headers_as(&self, earlier: &Self) -> bool {
        self.headers == earlier.headers
            || (self.version() == earlier.version()
                && self.headers.clone().with_storage_class(earlier.headers.storage_class()) == earlier.headers)
    }
}

/// Encodes an optional class as its number, or as 0 for `None`. This is compatible with data format 13, which stores a
/// boolean here that is true for `STANDARD`.
pub(crate) mod numbered {
    use super::StorageClass;
    use serde::{Deserialize as _, Deserializer, Serializer, de::Error as _};

    pub fn serialize<S: Serializer>(class: &Option<StorageClass>, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u8(class.map_or(0, |class| class as u8))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<StorageClass>, D::Error> {
        let number = u8::deserialize(deserializer)?;
        match StorageClass::ALL.into_iter().find(|class| *class as u8 == number) {
            None if number != 0 => Err(D::Error::custom("unknown storage class")),
            class => Ok(class),
        }
    }
}
