//! How much of its capacity a cell uses, and whether it can take more. Pure.

use crate::limits::{ACCOUNT_SHARE_PERCENT, REOPEN_PERCENT, SOFT_LIMIT_PERCENT, SOFT_LIMIT_THROUGHPUT_PERCENT};
use bulkhead_model::{
    api::control_plane::{Dimension, Figures},
    text,
};

/// The percentage of a capacity up to which a cell takes new accounts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SoftLimits {
    pub held: u64,
    pub throughput: u64,
}

/// The soft limits of every cell.
pub const SOFT_LIMITS: SoftLimits = SoftLimits { held: SOFT_LIMIT_PERCENT, throughput: SOFT_LIMIT_THROUGHPUT_PERCENT };

/// Used and declared capacity of a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Load {
    pub used: Figures,
    pub capacity: Figures,
    pub soft: SoftLimits,
}

impl Load {
    /// The soft limit of a dimension; 0 when the cell declares no capacity there.
    pub fn soft_limit(&self, dimension: Dimension) -> u64 {
        let percent = match dimension {
            Dimension::Requests => self.soft.throughput,
            Dimension::Accounts | Dimension::Bytes | Dimension::Objects => self.soft.held,
        };
        let exact = u128::from(self.capacity.get(dimension)) * u128::from(percent) / 100;
        u64::try_from(exact).unwrap_or(u64::MAX)
    }

    /// Remaining capacity of each declared dimension.
    pub fn left(&self) -> impl Iterator<Item = Left> + '_ {
        Dimension::ALL.into_iter().filter(|dimension| self.capacity.get(*dimension) > 0).map(|dimension| {
            let of = self.soft_limit(dimension);
            Left { dimension, free: of.saturating_sub(self.used.get(dimension)), of }
        })
    }

    /// The dimension with the smallest share left; the first when equal. A cell that declares no capacity has nothing left.
    pub fn scarcest(&self) -> Left {
        let none = Left { dimension: Dimension::Accounts, free: 0, of: 0 };
        self.left().reduce(|least, other| if least.is_more_than(other) { other } else { least }).unwrap_or(none)
    }

    /// Why `wanted` does not fit below the soft limits; `None` when it fits.
    pub fn refuses(&self, wanted: Figures) -> Option<String> {
        if self.left().next().is_none() {
            return Some("it declares no capacity".into());
        }
        self.left().find_map(|left| {
            let dimension = left.dimension;
            let want = wanted.get(left.dimension);
            // A used-up dimension refuses every account, even one that wants nothing of it.
            if left.free == 0 {
                let used = self.used.get(dimension);
                return Some(format!(
                    "it has reached its soft limit ({} used, limit {})",
                    amount(dimension, used),
                    amount(dimension, left.of)
                ));
            }
            (want > left.free).then(|| {
                format!("{} requested, but only {} available", amount(dimension, want), amount(dimension, left.free))
            })
        })
    }

    /// What a cell that was closed at a soft limit waits for.
    pub fn waits_for_room(&self) -> String {
        let Left { dimension, of, .. } = self.scarcest();
        let used = self.used.get(dimension);
        let most = of - percent_of(of, 100 - REOPEN_PERCENT);
        if used <= most {
            return "it has room again and will reopen when all of its nodes have reported".into();
        }
        format!(
            "it uses {} (soft limit {}) and will reopen at {} or less",
            amount(dimension, used),
            amount(dimension, of),
            amount(dimension, most)
        )
    }

    /// The most that one account may reserve, regardless of other accounts.
    pub fn share(&self, dimension: Dimension) -> u64 {
        let exact = u128::from(self.capacity.get(dimension)) * u128::from(ACCOUNT_SHARE_PERCENT) / 100;
        u64::try_from(exact).unwrap_or(u64::MAX)
    }

    /// Why `wanted` is too much for one account; `None` when it is not.
    pub fn exceeds_share(&self, wanted: Figures) -> Option<String> {
        let of_one = |dimension: &Dimension| *dimension != Dimension::Accounts && self.capacity.get(*dimension) > 0;
        let mut exceeded = Dimension::ALL.into_iter().filter(of_one).filter(|one| wanted.get(*one) > self.share(*one));
        exceeded.next().map(|one| {
            let want = wanted.get(one);
            let most = self.share(one);
            format!(
                "{} requested, but one account can reserve at most {} ({ACCOUNT_SHARE_PERCENT}% of a cell)",
                amount(one, want),
                amount(one, most)
            )
        })
    }

    /// Why an existing account cannot raise its reservation from `has` to `wanted`; `None` when it can. `used` is `has` and what the others use. Lowering
    /// is never refused. The soft limits do not apply: the capacity above them is there for growth.
    pub fn refuses_instead(&self, has: Figures, wanted: Figures) -> Option<String> {
        let raised = wanted.zip(has, |wanted, has| if wanted > has { wanted } else { 0 });
        self.exceeds_share(raised).or_else(|| {
            Dimension::ALL.into_iter().filter(|one| self.capacity.get(*one) > 0).find_map(|one| {
                let others = self.used.get(one).saturating_sub(has.get(one));
                let want = raised.get(one);
                let most = self.capacity.get(one).saturating_sub(others);
                (want > most).then(|| {
                    format!(
                        "{} requested, but only {} available; other accounts use or reserve {}",
                        amount(one, want),
                        amount(one, most),
                        amount(one, others)
                    )
                })
            })
        })
    }

    /// Whether this cell has more left in its scarcest dimension than `other` has in its own.
    pub fn has_more_headroom_than(&self, other: &Self) -> bool {
        self.scarcest().is_more_than(other.scarcest())
    }
}

/// Capacity left below the soft limit of one dimension.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Left {
    pub dimension: Dimension,
    pub free: u64,
    pub of: u64,
}

impl Left {
    /// Thousandths of the soft limit.
    pub fn permille(self) -> u64 {
        let exact = u128::from(self.free) * 1_000 / u128::from(self.of.max(1));
        u64::try_from(exact).unwrap_or(u64::MAX)
    }

    /// Whether a larger share is left than in `other`. Exact: compares fractions without dividing.
    fn is_more_than(self, other: Self) -> bool {
        u128::from(self.free) * u128::from(other.of) > u128::from(other.free) * u128::from(self.of)
    }
}

/// A figure with the unit of its dimension, such as `1.5 GiB` or `3 objects`.
pub fn amount(dimension: Dimension, figure: u64) -> String {
    match dimension {
        Dimension::Accounts => text::count(figure, "account"),
        Dimension::Bytes => text::bytes(figure),
        Dimension::Objects => text::count(figure, "object"),
        Dimension::Requests => format!("{}/s", text::count(figure, "request")),
    }
}

/// Rounded up.
fn percent_of(figure: u64, percent: u64) -> u64 {
    u64::try_from((u128::from(figure) * u128::from(percent)).div_ceil(100)).unwrap_or(u64::MAX)
}

/// Reserved accounts and capacity of a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AccountLoad {
    /// Accounts reserved, those being created included.
    pub accounts: u64,
    /// Accounts the cell is declared to hold.
    pub capacity: u64,
}

impl AccountLoad {
    /// Number of accounts at which the cell is closed to new ones.
    pub fn soft_limit(self) -> u64 {
        self.capacity.saturating_mul(SOFT_LIMIT_PERCENT) / 100
    }

    /// Whether another account fits below the soft limit.
    pub fn has_room(self) -> bool {
        self.accounts < self.soft_limit()
    }

    /// Whether a larger share of this cell is free than of `other`. Exact: compares fractions without dividing.
    pub fn has_more_headroom_than(self, other: Self) -> bool {
        let free = |load: Self| u128::from(load.soft_limit().saturating_sub(load.accounts));
        free(self) * u128::from(other.soft_limit()) > free(other) * u128::from(self.soft_limit())
    }
}
