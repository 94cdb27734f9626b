//! Pure rules for how much of its capacity a cell uses, and whether it can accept more. Capacity has four dimensions:
//! accounts, bytes, objects and requests per second.

use crate::limits::{
    ACCOUNT_SHARE_PERCENT_MAX, CELL_REOPEN_PERCENT, SOFT_LIMIT_PERCENT, SOFT_LIMIT_THROUGHPUT_PERCENT,
};
use bulkhead_model::{
    api::control_plane::{ResourceAmounts, ResourceKind},
    text,
};

/// The percentages of capacity up to which a cell accepts new accounts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SoftLimits {
    pub storage_percent: u64,
    pub throughput_percent: u64,
}

/// The soft limits of every ordinary cell.
pub const SOFT_LIMITS: SoftLimits =
    SoftLimits { storage_percent: SOFT_LIMIT_PERCENT, throughput_percent: SOFT_LIMIT_THROUGHPUT_PERCENT };

/// Used and declared capacity of a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CapacityUsage {
    pub used: ResourceAmounts,
    pub capacity: ResourceAmounts,
    /// `None` for the standalone cell. Even a single account may use all of it.
    pub soft_limits: Option<SoftLimits>,
}

impl CapacityUsage {
    /// Returns the soft limit of a dimension, or 0 if the cell declares no capacity in it.
    pub fn soft_limit(&self, dimension: ResourceKind) -> u64 {
        let percent = self.soft_limits.map_or(100, |soft_limits| match dimension {
            ResourceKind::Requests => soft_limits.throughput_percent,
            ResourceKind::Accounts | ResourceKind::Bytes | ResourceKind::Objects => soft_limits.storage_percent,
        });
        let exact = u128::from(self.capacity.get(dimension)) * u128::from(percent) / 100;
        u64::try_from(exact).unwrap_or(u64::MAX)
    }

    /// Remaining capacity of each declared dimension.
    pub fn remaining(&self) -> impl Iterator<Item = RemainingCapacity> + '_ {
        ResourceKind::ALL.into_iter().filter(|dimension| self.capacity.get(*dimension) > 0).map(|dimension| {
            let limit = self.soft_limit(dimension);
            RemainingCapacity { dimension, free: limit.saturating_sub(self.used.get(dimension)), limit }
        })
    }

    /// Returns the dimension with the smallest fraction of its capacity remaining, or the first of several equal ones.
    /// A cell that declares no capacity has nothing remaining.
    pub fn scarcest_dimension(&self) -> RemainingCapacity {
        let empty = RemainingCapacity { dimension: ResourceKind::Accounts, free: 0, limit: 0 };
        self.remaining()
            .reduce(|scarcest, other| if scarcest.has_larger_share_than(other) { other } else { scarcest })
            .unwrap_or(empty)
    }

    /// Returns the reason why `requested` does not fit below the soft limits, or `None` if it fits.
    pub fn rejection_reason(&self, requested: ResourceAmounts) -> Option<String> {
        if self.remaining().next().is_none() {
            return Some("it declares no capacity".into());
        }

        self.remaining().find_map(|remaining| {
            let dimension = remaining.dimension;
            let requested_amount = requested.get(remaining.dimension);
            // An exhausted dimension rejects every account, even one that requests none of it.
            if remaining.free == 0 && self.soft_limits.is_some() {
                let used = self.used.get(dimension);
                return Some(format!(
                    "it has reached its soft limit ({} used, limit {})",
                    format_amount(dimension, used),
                    format_amount(dimension, remaining.limit)
                ));
            }

            (requested_amount > remaining.free).then(|| {
                format!(
                    "{} requested, but only {} available",
                    format_amount(dimension, requested_amount),
                    format_amount(dimension, remaining.free)
                )
            })
        })
    }

    /// Describes the condition under which a cell that was closed at a soft limit will reopen.
    pub fn describe_reopen_condition(&self) -> String {
        let RemainingCapacity { dimension, limit, .. } = self.scarcest_dimension();
        let used = self.used.get(dimension);
        let reopen_threshold = limit - percent_of(limit, 100 - CELL_REOPEN_PERCENT);
        if used <= reopen_threshold {
            return "it has room again and will reopen when all of its nodes have reported".into();
        }

        format!(
            "it uses {} (soft limit {}) and will reopen at {} or less",
            format_amount(dimension, used),
            format_amount(dimension, limit),
            format_amount(dimension, reopen_threshold)
        )
    }

    /// Returns the maximum that one account may reserve, regardless of other accounts.
    pub fn max_per_account(&self, dimension: ResourceKind) -> u64 {
        let exact = u128::from(self.capacity.get(dimension)) * u128::from(self.account_share_percent()) / 100;
        u64::try_from(exact).unwrap_or(u64::MAX)
    }

    fn account_share_percent(&self) -> u64 {
        if self.soft_limits.is_some() { ACCOUNT_SHARE_PERCENT_MAX } else { 100 }
    }

    /// Returns the reason why `requested` is too much for one account, or `None` if it is not.
    pub fn account_share_rejection_reason(&self, requested: ResourceAmounts) -> Option<String> {
        let is_limited =
            |dimension: &ResourceKind| *dimension != ResourceKind::Accounts && self.capacity.get(*dimension) > 0;
        let mut exceeded = ResourceKind::ALL
            .into_iter()
            .filter(is_limited)
            .filter(|dimension| requested.get(*dimension) > self.max_per_account(*dimension));

        exceeded.next().map(|dimension| {
            let requested_amount = requested.get(dimension);
            let max_amount = self.max_per_account(dimension);
            format!(
                "{} requested, but one account can reserve at most {} ({}% of a cell)",
                format_amount(dimension, requested_amount),
                format_amount(dimension, max_amount),
                self.account_share_percent()
            )
        })
    }

    /// Returns the reason why an existing account cannot raise its reserved capacity from `current` to `requested`, or
    /// `None` if it can. `self.used` includes both `current` and the usage of other accounts. Lowering a reservation is
    /// never rejected. The soft limits do not apply, because the capacity above them is meant for the growth of
    /// existing accounts.
    pub fn increase_rejection_reason(&self, current: ResourceAmounts, requested: ResourceAmounts) -> Option<String> {
        let raised_amounts =
            requested.zip_with(current, |requested, current| if requested > current { requested } else { 0 });
        self.account_share_rejection_reason(raised_amounts).or_else(|| {
            ResourceKind::ALL.into_iter().filter(|dimension| self.capacity.get(*dimension) > 0).find_map(|dimension| {
                let used_by_others = self.used.get(dimension).saturating_sub(current.get(dimension));
                let requested_amount = raised_amounts.get(dimension);
                let max_amount = self.capacity.get(dimension).saturating_sub(used_by_others);
                (requested_amount > max_amount).then(|| {
                    format!(
                        "{} requested, but only {} available; other accounts use or reserve {}",
                        format_amount(dimension, requested_amount),
                        format_amount(dimension, max_amount),
                        format_amount(dimension, used_by_others)
                    )
                })
            })
        })
    }

    /// Whether this cell has a larger share remaining in its scarcest dimension than `other` has in its scarcest
    /// dimension.
    pub fn has_larger_free_share_than(&self, other: &Self) -> bool {
        self.scarcest_dimension().has_larger_share_than(other.scarcest_dimension())
    }
}

/// Capacity left below the soft limit of one dimension.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RemainingCapacity {
    pub dimension: ResourceKind,
    pub free: u64,
    pub limit: u64,
}

impl RemainingCapacity {
    /// Returns the free capacity in thousandths of the soft limit.
    pub fn free_permille(self) -> u64 {
        let exact = u128::from(self.free) * 1_000 / u128::from(self.limit.max(1));
        u64::try_from(exact).unwrap_or(u64::MAX)
    }

    /// Whether a larger share remains than in `other`. Compares the fractions exactly, without dividing.
    fn has_larger_share_than(self, other: Self) -> bool {
        u128::from(self.free) * u128::from(other.limit) > u128::from(other.free) * u128::from(self.limit)
    }
}

/// Formats a value with the unit of its dimension, such as `1.5 GiB` or `3 objects`.
pub fn format_amount(dimension: ResourceKind, value: u64) -> String {
    match dimension {
        ResourceKind::Accounts => text::format_count(value, "account"),
        ResourceKind::Bytes => text::format_bytes(value),
        ResourceKind::Objects => text::format_count(value, "object"),
        ResourceKind::Requests => format!("{}/s", text::format_count(value, "request")),
    }
}

/// Returns `percent` percent of `value`, rounded up.
fn percent_of(value: u64, percent: u64) -> u64 {
    u64::try_from((u128::from(value) * u128::from(percent)).div_ceil(100)).unwrap_or(u64::MAX)
}
