//! Per-account quotas on the router resources that are allotted to a cell, so that one account cannot use them all.

use bulkhead_model::AccountId;
use parking_lot::Mutex;
use std::{
    collections::{HashMap, hash_map::Entry},
    net::IpAddr,
    sync::Arc,
};

/// The party that is charged for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum QuotaOwner {
    /// The signing account. Used once a cell has verified a signature of that account from the client's connection.
    Account(AccountId),
    /// The source address. Used until a cell has verified the signature, because any client can claim a key. Several
    /// accounts may share an address, so each claimed account is counted separately for that address.
    Unverified { source: IpAddr, claimed_account: Option<AccountId> },
}

/// The usage of one resource by each payer. Payers with no usage have no entry.
#[derive(Debug, Clone)]
pub(super) struct PayerQuotas {
    usage: Arc<Mutex<HashMap<QuotaOwner, u64>>>,
    max_per_payer: u64,
}

/// The amount that one request holds. It is released on drop.
#[derive(Debug)]
pub(super) struct QuotaPermit {
    payer: QuotaOwner,
    amount: u64,
    quotas: PayerQuotas,
}

impl PayerQuotas {
    /// Creates quotas of `max_per_payer` for each payer.
    pub(super) fn new(max_per_payer: u64) -> Self {
        Self { usage: Arc::default(), max_per_payer }
    }

    /// Acquires `amount` for a payer, if the payer's remaining quota is sufficient.
    pub(super) fn try_acquire(&self, payer: QuotaOwner, amount: u64) -> Option<QuotaPermit> {
        let mut usage = self.usage.lock();
        let used = usage.get(&payer).copied().unwrap_or(0);
        let total = used.checked_add(amount).filter(|total| *total <= self.max_per_payer)?;
        if total > 0 {
            usage.insert(payer, total);
        }
        Some(QuotaPermit { payer, amount, quotas: self.clone() })
    }
}

impl QuotaPermit {
    /// Transfers the amount to `payer`. This may exceed the payer's limit, because the amount is already in use.
    pub(super) fn transfer_to(&mut self, payer: QuotaOwner) {
        if payer == self.payer {
            return;
        }

        let mut usage = self.quotas.usage.lock();
        release(&mut usage, self.payer, self.amount);
        if self.amount > 0 {
            *usage.entry(payer).or_default() += self.amount;
        }
        self.payer = payer;
    }
}

impl Drop for QuotaPermit {
    fn drop(&mut self) {
        release(&mut self.quotas.usage.lock(), self.payer, self.amount);
    }
}

fn release(usage: &mut HashMap<QuotaOwner, u64>, payer: QuotaOwner, amount: u64) {
    if let Entry::Occupied(mut entry) = usage.entry(payer) {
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
        let quotas = PayerQuotas::new(10);
        let first = quotas.try_acquire(account(0), 7);
        assert!(first.is_some() && quotas.try_acquire(account(0), 4).is_none());

        let rest = quotas.try_acquire(account(0), 3);
        let other = quotas.try_acquire(account(1), 10);
        assert!(rest.is_some() && other.is_some());
        drop(first);
        assert!(quotas.try_acquire(account(0), 8).is_none() && quotas.try_acquire(account(0), 7).is_some());
        drop((rest, other));
        assert!(quotas.usage.lock().is_empty(), "payers that hold nothing are removed");
        assert!(quotas.try_acquire(account(2), 0).is_some() && quotas.usage.lock().is_empty());
    }

    #[test]
    fn unverified_usage_moves_to_account_once_verified() {
        let quotas = PayerQuotas::new(10);
        let source = QuotaOwner::Unverified { source: [192, 0, 2, 1].into(), claimed_account: None };
        let unverified_permit = quotas.try_acquire(source, 10);
        let account_permit = quotas.try_acquire(account(0), 8);
        assert!(account_permit.is_some() && quotas.try_acquire(source, 1).is_none());

        let mut verified_permit = unverified_permit.expect("the quota was available");
        verified_permit.transfer_to(account(0));
        assert!(quotas.try_acquire(source, 10).is_some(), "the address holds nothing any more");
        drop(account_permit);
        assert!(quotas.try_acquire(account(0), 1).is_none(), "the verified request counts, even beyond the limit");
        drop(verified_permit);
        assert!(quotas.try_acquire(account(0), 10).is_some() && quotas.usage.lock().is_empty());
    }
}
