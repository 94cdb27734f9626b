//! Distributions of object sizes. This module does no I/O.

use crate::{report::parse_size, workload::ObjectContent};
use serde::{Deserialize, Serialize};

/// A distribution of object sizes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SizeDistribution {
    /// One size: `{ fixed = "4KiB" }`.
    Fixed(ByteSize),
    /// Log-uniform between two sizes, both included: `{ log_uniform = ["1KiB", "4MiB"] }`. Each doubling is equally
    /// likely.
    LogUniform(ByteSize, ByteSize),
    /// Several sizes with weights: `{ histogram = [["4KiB", 7.0], ["1MiB", 3.0]] }`.
    Histogram(Vec<(ByteSize, f64)>),
}

/// A number of bytes, written with a unit, such as `4KiB`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ByteSize(pub u64);

impl TryFrom<String> for ByteSize {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        parse_size(&text).map(Self)
    }
}

impl From<ByteSize> for String {
    fn from(size: ByteSize) -> Self {
        crate::report::format_size(size.0)
    }
}

impl SizeDistribution {
    /// The first error in the distribution, if there is one.
    pub fn validation_error(&self) -> Option<String> {
        match self {
            Self::Fixed(_) => None,
            Self::LogUniform(from, to) if from.0 >= 1 && from <= to => None,
            Self::LogUniform(from, to) => Some(format!(
                "log_uniform needs a lower bound of at least 1B and an upper bound not below it, not {from:?} and \
                 {to:?}"
            )),
            Self::Histogram(weighted_sizes) if weighted_sizes.is_empty() => {
                Some("a histogram needs at least one size".into())
            }
            Self::Histogram(weighted_sizes)
                if weighted_sizes.iter().any(|(_, weight)| !weight.is_finite() || *weight <= 0.0) =>
            {
                Some("the weights of a histogram must be above zero".into())
            }
            Self::Histogram(_) => None,
        }
    }

    /// Returns the generated content of one version of an object. Its length is derived from the key and the version,
    /// so that a reader can compute it too.
    pub fn content_for(&self, key: &str, version: u64) -> ObjectContent {
        // An f64 between 0 and 1 has 53 bits of precision.
        ObjectContent::with_random_length(key, version, |bits| self.size_at((bits >> 11) as f64 / (1_u64 << 53) as f64))
    }

    /// Returns the size at `quantile`, which ranges from 0 to 1.
    fn size_at(&self, quantile: f64) -> u64 {
        match self {
            Self::Fixed(size) => size.0,
            Self::LogUniform(from, to) => {
                let low = (from.0 as f64).ln();
                let high = (to.0 as f64).ln();
                ((low + (high - low) * quantile).exp().round() as u64).clamp(from.0, to.0)
            }
            Self::Histogram(weighted_sizes) => {
                choose_weighted(weighted_sizes.iter().copied(), quantile).map_or(0, |size| size.0)
            }
        }
    }
}

/// Returns the item at `quantile`, from 0 to 1, if each item takes a share of that range in proportion to its weight.
pub fn choose_weighted<T>(items: impl Iterator<Item = (T, f64)> + Clone, quantile: f64) -> Option<T> {
    let mut remaining = quantile * items.clone().map(|(_, weight)| weight).sum::<f64>();
    let mut last_item = None;
    for (item, weight) in items {
        if remaining < weight {
            return Some(item);
        }
        remaining -= weight;
        last_item = Some(item);
    }
    last_item
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_follow_distribution_and_are_deterministic() {
        let log_uniform = SizeDistribution::LogUniform(ByteSize(1 << 10), ByteSize(1 << 20));
        let sizes: Vec<u64> = (0..4_000).map(|key| log_uniform.content_for(&format!("k{key}"), 1).len()).collect();
        assert!(sizes.iter().all(|size| (1 << 10..=1 << 20).contains(size)));

        let small_count = sizes.iter().filter(|size| **size < 32 << 10).count();
        assert!(
            (1_800..2_200).contains(&small_count),
            "about half of the sizes should be below 32 KiB, but {small_count} of 4,000 are"
        );
        assert_eq!(log_uniform.content_for("k", 7), log_uniform.content_for("k", 7));

        let weighted_sizes = SizeDistribution::Histogram(vec![(ByteSize(10), 3.0), (ByteSize(1_000), 1.0)]);
        let small = (0..4_000).filter(|key| weighted_sizes.content_for(&format!("k{key}"), 1).len() == 10).count();
        assert!((2_850..3_150).contains(&small), "{small}");
    }

    #[test]
    fn invalid_distributions_are_reported() {
        assert!(SizeDistribution::LogUniform(ByteSize(0), ByteSize(4)).validation_error().is_some());
        assert!(SizeDistribution::LogUniform(ByteSize(8), ByteSize(4)).validation_error().is_some());
        assert!(SizeDistribution::Histogram(Vec::new()).validation_error().is_some());
        assert!(SizeDistribution::Histogram(vec![(ByteSize(1), 0.0)]).validation_error().is_some());
        assert!(SizeDistribution::Fixed(ByteSize(0)).validation_error().is_none());
    }
}
