//! Limits what one account holds of a cell's share of the router, so that its neighbours get the rest.

use bulkhead_model::AccountId;
use parking_lot::Mutex;
use std::{
    collections::{HashMap, hash_map::Entry},
    net::IpAddr,
    sync::Arc,
};

/// Who is charged for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Payer {
    /// The signing account. The client's connection has proved that it holds the key.
    Account(AccountId),
    /// The source address, until a cell has verified the signature: anybody can name a key. Several accounts may share an
    /// address, so each named account counts separately there.
    Stranger { from: IpAddr, names: Option<AccountId> },
}

/// What all payers hold of one resource. Payers that hold nothing are absent.
#[derive(Debug, Clone)]
pub(super) struct Accounts {
    held: Arc<Mutex<HashMap<Payer, u64>>>,
    most: u64,
}

/// What one request holds. Released on drop.
#[derive(Debug)]
pub(super) struct Part {
    payer: Payer,
    amount: u64,
    accounts: Accounts,
}

impl Accounts {
    /// At most `most` for each payer.
    pub(super) fn new(most: u64) -> Self {
        Self { held: Arc::default(), most }
    }

    /// Takes `amount` for a payer, if the payer has that much left.
    pub(super) fn take(&self, payer: Payer, amount: u64) -> Option<Part> {
        let mut held = self.held.lock();
        let of_payer = held.get(&payer).copied().unwrap_or(0);
        let sum = of_payer.checked_add(amount).filter(|sum| *sum <= self.most)?;
        if sum > 0 {
            held.insert(payer, sum);
        }
        Some(Part { payer, amount, accounts: self.clone() })
    }
}

impl Part {
    /// Charges it to `payer` from now on, even beyond the payer's limit: it is held already.
    pub(super) fn charge(&mut self, payer: Payer) {
        if payer == self.payer {
            return;
        }
        let mut held = self.accounts.held.lock();
        give_back(&mut held, self.payer, self.amount);
        if self.amount > 0 {
            *held.entry(payer).or_default() += self.amount;
        }
        self.payer = payer;
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        give_back(&mut self.accounts.held.lock(), self.payer, self.amount);
    }
}

fn give_back(held: &mut HashMap<Payer, u64>, payer: Payer, amount: u64) {
    if let Entry::Occupied(mut sum) = held.entry(payer) {
        *sum.get_mut() = sum.get().saturating_sub(amount);
        if *sum.get() == 0 {
            sum.remove();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn account(n: u64) -> Payer {
        Payer::Account(AccountId::new(AccountId::FIRST + n).expect("in range"))
    }

    #[test]
    fn an_account_has_its_part_and_no_more_whatever_others_do() {
        let accounts = Accounts::new(10);
        let first = accounts.take(account(0), 7);
        assert!(first.is_some() && accounts.take(account(0), 4).is_none());
        let rest = accounts.take(account(0), 3);
        let other = accounts.take(account(1), 10);
        assert!(rest.is_some() && other.is_some());
        drop(first);
        assert!(accounts.take(account(0), 8).is_none() && accounts.take(account(0), 7).is_some());
        drop((rest, other));
        assert!(accounts.held.lock().is_empty(), "payers that hold nothing are removed");
        assert!(accounts.take(account(2), 0).is_some() && accounts.held.lock().is_empty());
    }

    #[test]
    fn what_a_stranger_holds_is_no_accounts_and_what_turns_out_to_be_an_accounts_is() {
        let accounts = Accounts::new(10);
        let source = Payer::Stranger { from: [192, 0, 2, 1].into(), names: None };
        let strangers = accounts.take(source, 10);
        let known = accounts.take(account(0), 8);
        assert!(known.is_some() && accounts.take(source, 1).is_none());
        let mut verified = strangers.expect("there is room");
        verified.charge(account(0));
        assert!(accounts.take(source, 10).is_some(), "the address holds nothing any more");
        drop(known);
        assert!(accounts.take(account(0), 1).is_none(), "the verified request counts, even beyond the limit");
        drop(verified);
        assert!(accounts.take(account(0), 10).is_some() && accounts.held.lock().is_empty());
    }
}
