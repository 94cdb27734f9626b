//! Collects the changes and the differences of one account, by the three-way [`Merge`].

use super::{
    accounts::DeclaredAccount,
    plan::{AccountChange, AccountKey, Action, Change, Plan},
    source::child,
};
use bulkhead_model::{
    AccountId,
    api::declarations::{Decision, Merge, digest},
};
use serde::Serialize;

/// The state of the account, user, key or bucket to which an item belongs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    Existing,
    /// This plan creates it, so it gets everything that is declared.
    New,
    /// It was deleted by hand, and stays deleted.
    Missing,
}

pub struct Planner<'a> {
    pub account: &'a DeclaredAccount<'a>,
    pub key: AccountKey,
    pub merge: Merge,
    /// Whether a declared policy is meant to be complete, so that other statements in it are differences.
    pub declares_whole_policies: bool,
    pub plan: Plan,
}

impl<'a> Planner<'a> {
    pub fn new(account: &'a DeclaredAccount<'a>, key: AccountKey, merge: Merge) -> Self {
        Self { account, key, merge, declares_whole_policies: true, plan: Plan::default() }
    }

    pub fn account_id(&self) -> Option<AccountId> {
        match self.key {
            AccountKey::Existing(id) => Some(id),
            AccountKey::New(_) => None,
        }
    }

    /// Declares an item. If the result is [`Decision::Apply`], add its change next.
    pub fn decide(&mut self, owner: Presence, item: &str, value: &str, is_current: bool) -> Decision {
        match owner {
            Presence::Missing => {
                self.merge.settle(item, Some(value));
                Decision::Matches
            }
            Presence::New if !is_current => {
                self.merge.stage(item, Some(value));
                Decision::Apply
            }
            Presence::New | Presence::Existing => self.merge.decide(item, value, is_current),
        }
    }

    /// Declares a value, and returns whether to set it. `subject` names the value if it stays different.
    pub fn should_set<T: Serialize + PartialEq>(
        &mut self,
        owner: Presence,
        item: &str,
        subject: &str,
        declared: &T,
        current: &T,
    ) -> bool {
        let decision = self.decide(owner, item, &digest(declared), declared == current);
        if decision == Decision::Keep {
            self.add_difference(&format!("{subject} is not as declared"));
        }
        decision == Decision::Apply
    }

    /// Declares that something exists. If the result is [`Presence::New`], add its creation next.
    pub fn declare(&mut self, item: &str, subject: &str, exists: bool) -> Presence {
        match self.merge.decide(item, EXISTS, exists) {
            Decision::Matches => Presence::Existing,
            Decision::Apply => Presence::New,
            Decision::Keep => {
                self.add_difference(&format!("{subject} does not exist"));
                Presence::Missing
            }
        }
    }

    /// Adds the change for the items that were decided last. `keys` is their path within the account's table.
    pub fn add(&mut self, keys: &[&str], description: &str, change: AccountChange) {
        let label = self.account.label;
        self.plan.changes.push(Change {
            position: self.account.source.position(&child(&["accounts", label], keys)),
            descriptions: vec![format!("account {label}: {description}")],
            action: Action::ChangeAccount(self.key.clone(), change),
            scope: Some(self.key.clone()),
            updates: self.merge.take_staged(),
        });
    }

    /// Reports that the items that were decided last cannot be applied.
    pub fn fail(&mut self, keys: &[&str], reason: impl std::fmt::Display) {
        self.merge.take_staged();
        self.plan.errors.push(self.account.error(keys, reason));
    }

    pub fn add_difference(&mut self, text: &str) {
        self.plan.differences.push(format!("account {}: {text}", self.account.label));
    }

    pub fn add_warning(&mut self, text: &str) {
        self.plan.warnings.push(format!("account {}: {text}", self.account.label));
    }

    /// Returns the plan, which begins by recording the items that need no change.
    pub fn finish(mut self) -> Plan {
        let position = self.account.source.position(&["accounts", self.account.label]);
        self.plan.record_first(position, Some(self.key), &mut self.merge);
        self.plan
    }
}

/// The value of an item that only says that something exists.
pub const EXISTS: &str = "exists";
