//! Tracks the accounts that waited longest for admission and were rejected most often in the last one to two minutes,
//! in a bounded sketch (the space-saving algorithm). This module reads no clock; the caller passes the time.
//!
//! When the sketch is full, the least active account is evicted. An account's recorded activity is never too low. It is
//! too high by at most the lowest activity in the sketch at the time when the account was added.

use bulkhead_cell_limits::{TOP_ACCOUNTS_MAX, TOP_ACCOUNTS_WINDOW};
use bulkhead_model::AccountId;
use std::{collections::HashMap, time::Duration};
use tokio::time::Instant;

/// The admission statistics of one account.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AccountAdmissionStats {
    /// The total cost of the account's admitted requests, in the units of the admission queue.
    pub charged_units: u64,
    pub wait_time: Duration,
    pub rejected_count: u64,
}

/// The statistics of the most active accounts, for the current period and the previous one.
#[derive(Debug)]
pub struct TopAccounts {
    period_started_at: Instant,
    current_period: HashMap<AccountId, Entry>,
    previous_period: HashMap<AccountId, Entry>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Entry {
    stats: AccountAdmissionStats,
    /// The cost units charged plus the number of rejections. When the map is full, the account with the lowest count is
    /// evicted.
    activity_count: u64,
}

impl TopAccounts {
    pub fn new(now: Instant) -> Self {
        Self { period_started_at: now, current_period: HashMap::new(), previous_period: HashMap::new() }
    }

    pub fn record_charge(&mut self, now: Instant, account: AccountId, units: u64, wait_time: Duration) {
        let entry = self.entry(now, account);
        entry.stats.charged_units += units;
        entry.stats.wait_time += wait_time;
        entry.activity_count += units;
    }

    pub fn record_rejections(&mut self, now: Instant, account: AccountId, requests: u64, wait_time: Duration) {
        let entry = self.entry(now, account);
        entry.stats.wait_time += wait_time;
        entry.stats.rejected_count += requests;
        entry.activity_count += requests;
    }

    fn entry(&mut self, now: Instant, account: AccountId) -> &mut Entry {
        if now >= self.period_started_at + TOP_ACCOUNTS_WINDOW {
            let ended_period = std::mem::take(&mut self.current_period);
            self.previous_period =
                if now < self.period_started_at + TOP_ACCOUNTS_WINDOW * 2 { ended_period } else { HashMap::new() };
            self.period_started_at = now;
        }

        let mut evicted_activity_count = 0;
        if !self.current_period.contains_key(&account) && self.current_period.len() >= TOP_ACCOUNTS_MAX {
            let lowest_entry = self
                .current_period
                .iter()
                .min_by_key(|(_, entry)| entry.activity_count)
                .map(|(account, entry)| (*account, entry.activity_count));

            if let Some((evicted_account, activity_count)) = lowest_entry {
                self.current_period.remove(&evicted_account);
                evicted_activity_count = activity_count;
            }
        }

        self.current_period
            .entry(account)
            .or_insert(Entry { stats: AccountAdmissionStats::default(), activity_count: evicted_activity_count })
    }

    /// Returns the tracked accounts, ordered by time waited and then by rejections, highest first.
    pub fn list(&self, now: Instant) -> Vec<(AccountId, AccountAdmissionStats)> {
        // A new period starts only when a request is recorded, so both stored periods may be out of date. Check their
        // age here.
        let periods = [(&self.current_period, TOP_ACCOUNTS_WINDOW * 2), (&self.previous_period, TOP_ACCOUNTS_WINDOW)];
        let recent_entries = periods
            .into_iter()
            .filter(|(_, max_age)| now < self.period_started_at + *max_age)
            .flat_map(|(period, _)| period);

        let mut sums: HashMap<AccountId, AccountAdmissionStats> = HashMap::new();
        for (account, entry) in recent_entries {
            let sum = sums.entry(*account).or_default();
            sum.charged_units += entry.stats.charged_units;
            sum.wait_time += entry.stats.wait_time;
            sum.rejected_count += entry.stats.rejected_count;
        }

        let mut list: Vec<_> = sums.into_iter().collect();
        list.sort_by_key(|(account, stats)| {
            std::cmp::Reverse((stats.wait_time, stats.rejected_count, stats.charged_units, *account))
        });

        list.truncate(TOP_ACCOUNTS_MAX);
        list
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::Env;

    fn account(n: u64) -> AccountId {
        AccountId::new(AccountId::FIRST + n).expect("in range")
    }

    #[test]
    fn busy_accounts_are_kept_among_many_others() {
        let now = Env::system().clock.now();
        let mut top_accounts = TopAccounts::new(now);
        for n in 0..10_000 {
            top_accounts.record_charge(now, account(n % 3), 10, Duration::from_millis(1));
            top_accounts.record_rejections(now, account(100 + n), 1, Duration::ZERO);
        }

        assert!(top_accounts.current_period.len() <= TOP_ACCOUNTS_MAX);
        let list = top_accounts.list(now);
        let busy_accounts: Vec<_> = list.iter().take(3).map(|(account, _)| *account).collect();
        assert!((0..3).all(|n| busy_accounts.contains(&account(n))), "{busy_accounts:?}");
        assert!(list[0].1.charged_units >= 33_330 && list[0].1.wait_time >= Duration::from_millis(3_333));
    }

    #[test]
    fn old_periods_expire() {
        let now = Env::system().clock.now();
        let mut top_accounts = TopAccounts::new(now);
        top_accounts.record_rejections(now, account(1), 1, Duration::ZERO);
        top_accounts.record_rejections(now + TOP_ACCOUNTS_WINDOW, account(2), 1, Duration::ZERO);
        assert_eq!(top_accounts.list(now + TOP_ACCOUNTS_WINDOW).len(), 2);
        top_accounts.record_rejections(now + TOP_ACCOUNTS_WINDOW * 2, account(3), 1, Duration::ZERO);

        let list: Vec<_> =
            top_accounts.list(now + TOP_ACCOUNTS_WINDOW * 2).into_iter().map(|(account, _)| account).collect();
        assert_eq!(list, [account(3), account(2)]);
        assert_eq!(
            top_accounts.list(now + TOP_ACCOUNTS_WINDOW * 3).len(),
            1,
            "periods expire even if no request is recorded"
        );

        assert!(top_accounts.list(now + TOP_ACCOUNTS_WINDOW * 4).is_empty());
    }
}
