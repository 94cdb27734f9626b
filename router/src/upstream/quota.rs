//! Per-account quotas on the router resources that are allotted to a cell, so that one account cannot use them all.

use bulkhead_model::AccountId;
use parking_lot::Mutex;
use std::{
    collections::{HashMap, hash_map::Entry},
    net::IpAddr,
    sync::Arc,
};

/// The account or client address whose quota a request counts against.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum QuotaOwner {
    /// The signing account. Used once a cell has verified a signature of that account from the client's connection.
    Account(AccountId),
    /// The source address. Used until a cell has verified the signature, because any client can claim a key. Several
    /// accounts may share an address, so each claimed account is counted separately for that address.
    Unverified { source: IpAddr, claimed_account: Option<AccountId> },
}

/// The usage of one resource by each [`QuotaOwner`]. Owners with no usage have no entry.
#[derive(Debug, Clone)]
pub(super) struct OwnerQuotas {
    usage: Arc<Mutex<HashMap<QuotaOwner, u64>>>,
    max_per_owner: u64,
}

/// The amount that one request holds. It is released on drop.
#[derive(Debug)]
pub(super) struct QuotaPermit {
    owner: QuotaOwner,
    amount: u64,
    quotas: OwnerQuotas,
}

impl OwnerQuotas {
    /// Creates quotas of `max_per_owner` for each owner.
    pub(super) fn new(max_per_owner: u64) -> Self {
        Self { usage: Arc::default(), max_per_owner }
    }

    /// Acquires `amount` for an owner, if the owner's remaining quota is sufficient.
    pub(super) fn try_acquire(&self, owner: QuotaOwner, amount: u64) -> Option<QuotaPermit> {
        let mut usage = self.usage.lock();
        let used = usage.get(&owner).copied().unwrap_or(0);
        let total = used.checked_add(amount).filter(|total| *total <= self.max_per_owner)?;
        if total > 0 {
            usage.insert(owner, total);
        }
        Some(QuotaPermit { owner, amount, quotas: self.clone() })
    }
}

impl QuotaPermit {
    /// Transfers the amount to `owner`. This may exceed the owner's limit, because the amount is already in use.
    pub(super) fn transfer_to(&mut self, owner: QuotaOwner) {
        if owner == self.owner {
            return;
        }

        let mut usage = self.quotas.usage.lock();
        release(&mut usage, self.owner, self.amount);
        if self.amount > 0 {
            *usage.entry(owner).or_default() += self.amount;
        }
        self.owner = owner;
    }
}

impl Drop for QuotaPermit {
    fn drop(&mut self) {
        release(&mut self.quotas.usage.lock(), self.owner, self.amount);
    }
}

fn release(usage: &mut HashMap<QuotaOwner, u64>, owner: QuotaOwner, amount: u64) {
    if let Entry::Occupied(mut entry) = usage.entry(owner) {
        *entry.get_mut() = entry.get().saturating_sub(amount);
        if *entry.get() == 0 {
            entry.remove();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn account(n: u64) -> QuotaOwner {
        QuotaOwner::Account(AccountId::new(AccountId::FIRST + n).expect("in range"))
    }

    #[test]
    fn account_is_limited_to_its_quota_regardless_of_others() {
        let quotas = OwnerQuotas::new(10);
        let first_permit = quotas.try_acquire(account(0), 7);
        assert!(first_permit.is_some() && quotas.try_acquire(account(0), 4).is_none());

        let remainder_permit = quotas.try_acquire(account(0), 3);
        let other_account_permit = quotas.try_acquire(account(1), 10);
        assert!(remainder_permit.is_some() && other_account_permit.is_some());
        drop(first_permit);
        assert!(quotas.try_acquire(account(0), 8).is_none() && quotas.try_acquire(account(0), 7).is_some());
        drop((remainder_permit, other_account_permit));
        assert!(quotas.usage.lock().is_empty(), "owners that hold nothing are removed");
        assert!(quotas.try_acquire(account(2), 0).is_some() && quotas.usage.lock().is_empty());
    }

    #[test]
    fn unverified_usage_moves_to_account_once_verified() {
        let quotas = OwnerQuotas::new(10);
        let unverified_owner = QuotaOwner::Unverified { source: [192, 0, 2, 1].into(), claimed_account: None };
        let unverified_permit = quotas.try_acquire(unverified_owner, 10);
        let account_permit = quotas.try_acquire(account(0), 8);
        assert!(account_permit.is_some() && quotas.try_acquire(unverified_owner, 1).is_none());

        let mut verified_permit = unverified_permit.expect("the quota was available");
        verified_permit.transfer_to(account(0));
        assert!(quotas.try_acquire(unverified_owner, 10).is_some(), "the address holds nothing any more");
        drop(account_permit);
        assert!(quotas.try_acquire(account(0), 1).is_none(), "the verified request counts, even beyond the limit");
        drop(verified_permit);
        assert!(quotas.try_acquire(account(0), 10).is_some() && quotas.usage.lock().is_empty());
    }
}
