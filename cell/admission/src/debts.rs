//! The work that accounts have caused beyond what they were charged at admission, such as evaluating long policies.
//!
//! The account's following requests pay for it. They hold more of the concurrency limit, so that fewer of them run at
//! once, and they wait longer behind other accounts.

use bulkhead_cell_limits::{DEBT_INSTALMENTS, INDEBTED_ACCOUNTS_MAX, STAGE_UNITS_MAX};
use bulkhead_model::AccountId;
use std::collections::BTreeMap;

/// The units that each account owes.
#[derive(Default)]
pub struct Debts(BTreeMap<AccountId, u64>);

impl Debts {
    pub fn add(&mut self, account: AccountId, units: u64) {
        if self.0.len() >= INDEBTED_ACCOUNTS_MAX && !self.0.contains_key(&account) {
            let mean = self.0.values().sum::<u64>() / self.0.len() as u64;
            self.0.retain(|_, debt| *debt > mean);
        }
        *self.0.entry(account).or_default() += units;
    }

    /// Returns the units to add to the cost of a new request. One request pays only a part of a large debt, because
    /// the requests that arrive with it would otherwise all run at once.
    pub fn take_instalment(&mut self, account: AccountId) -> u64 {
        let Some(debt) = self.0.get_mut(&account) else { return 0 };
        let instalment = (*debt / DEBT_INSTALMENTS).max(STAGE_UNITS_MAX).min(*debt);
        *debt -= instalment;
        if *debt == 0 {
            self.0.remove(&account);
        }
        instalment
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debts_are_bounded_and_the_largest_are_kept() {
        let account = |number: usize| AccountId::new(AccountId::FIRST + number as u64).expect("in range");
        let mut debts = Debts::default();
        debts.add(account(0), 1_000);
        (1..3 * INDEBTED_ACCOUNTS_MAX).for_each(|number| debts.add(account(number), 1));

        assert!(debts.0.len() <= INDEBTED_ACCOUNTS_MAX);
        let instalments = std::iter::repeat_with(|| debts.take_instalment(account(0)));
        assert_eq!(instalments.take_while(|units| *units > 0).sum::<u64>(), 1_000);
    }
}
