//! The erasure coding schemes that a blueprint can choose.

use serde::{Deserialize, Serialize};
use std::fmt;

/// How many data shards and parity shards a chunk has. Each AZ stores a third of the shards.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ErasureScheme {
    /// Survives the loss of an AZ and one more disk, or of any four disks.
    #[default]
    #[serde(rename = "5+4")]
    FivePlusFour,
    /// Survives the loss of an AZ and one more disk, or of any six disks.
    #[serde(rename = "9+6")]
    NinePlusSix,
    /// Survives the loss of an AZ and nothing else, or of any two disks.
    #[serde(rename = "4+2-no-az-margin")]
    FourPlusTwo,
}

impl ErasureScheme {
    pub const ALL: [Self; 3] = [Self::FivePlusFour, Self::NinePlusSix, Self::FourPlusTwo];

    /// Identifies the scheme in shard ids and in the index. These numbers are stored and must never change.
    pub const fn number(self) -> u8 {
        match self {
            Self::FivePlusFour => 1,
            Self::NinePlusSix => 2,
            Self::FourPlusTwo => 3,
        }
    }

    pub const fn from_number(number: u8) -> Option<Self> {
        match number {
            1 => Some(Self::FivePlusFour),
            2 => Some(Self::NinePlusSix),
            3 => Some(Self::FourPlusTwo),
            _ => None,
        }
    }

    /// The number of data shards, which is also the number of shards needed to read a chunk.
    pub const fn data_shards(self) -> usize {
        match self {
            Self::FivePlusFour => 5,
            Self::NinePlusSix => 9,
            Self::FourPlusTwo => 4,
        }
    }

    /// The number of parity shards, which is also the number of shards that may be lost.
    pub const fn parity_shards(self) -> usize {
        match self {
            Self::FivePlusFour => 4,
            Self::NinePlusSix => 6,
            Self::FourPlusTwo => 2,
        }
    }

    pub const fn total_shards(self) -> usize {
        self.data_shards() + self.parity_shards()
    }

    pub const fn shards_per_az(self) -> usize {
        self.total_shards() / 3
    }

    /// The size of all shards of `bytes` of data, without headers and padding.
    pub const fn raw_bytes(self, bytes: u64) -> u64 {
        bytes.div_ceil(self.data_shards() as u64).saturating_mul(self.total_shards() as u64)
    }

    /// The name in a blueprint.
    pub const fn name(self) -> &'static str {
        match self {
            Self::FivePlusFour => "5+4",
            Self::NinePlusSix => "9+6",
            Self::FourPlusTwo => "4+2-no-az-margin",
        }
    }
}

impl fmt::Display for ErasureScheme {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(self.name())
    }
}

/// The `[redundancy.erasure]` section of a blueprint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ErasureConfig {
    pub scheme: ErasureScheme,
    /// The age in seconds at which a blob is erasure-coded. Until then it has three copies.
    #[serde(rename = "after_seconds")]
    pub coding_delay_seconds: u64,
    /// Smaller blobs stay replicated.
    pub blob_bytes_min: u64,
}

impl Default for ErasureConfig {
    fn default() -> Self {
        Self { scheme: ErasureScheme::default(), coding_delay_seconds: 24 * 60 * 60, blob_bytes_min: 1 << 20 }
    }
}
