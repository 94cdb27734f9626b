//! Finds the statements that an identity has through its groups and managed policies.

use super::{
    statements::{Document, canonical, is_denial, parse},
    withdrawals::ANY_STATEMENT,
};
use crate::{
    history::Rows,
    identity::{Identity, IdentityKind, ManagedPolicy},
    keys::identities,
};
use bulkhead_model::AccountId;
use bulkhead_replica::StoreError;
use serde_json::Value;

#[derive(Clone, Copy)]
pub enum Source {
    Policy,
    Group,
}

impl Source {
    pub fn name(self) -> &'static str {
        match self {
            Self::Policy => "policy",
            Self::Group => "group",
        }
    }

    pub fn those_with_denials(
        self,
        rows: &impl Rows,
        account: AccountId,
        names: &[String],
    ) -> Result<Vec<String>, StoreError> {
        let mut found = Vec::new();
        for name in names {
            if self.statements(rows, account, name)?.iter().any(is_denial) {
                found.push(name.clone());
            }
        }
        Ok(found)
    }

    pub fn statements(self, rows: &impl Rows, account: AccountId, name: &str) -> Result<Vec<Value>, StoreError> {
        let of_policy = |ManagedPolicy { versions, default, .. }| {
            let version = versions.into_iter().find(|version| version.number == default)?;
            Some(Document::parse(&version.document).statements)
        };
        match self {
            // The predefined policies have no rows, and deny nothing.
            Self::Policy => Ok(rows
                .row(&identities::policy(account, name))?
                .and_then(of_policy)
                .unwrap_or_else(|| vec![parse(ANY_STATEMENT)])),
            Self::Group => match rows.row(&identities::identity(account, IdentityKind::Group, name))? {
                Some(group) => statements_of(rows, account, &group),
                None => Ok(Vec::new()),
            },
        }
    }
}

/// The `Deny` statements in the inline and attached policies of an identity and its groups.
pub fn denials_of(rows: &impl Rows, account: AccountId, identity: &Identity) -> Result<Vec<String>, StoreError> {
    Ok(statements_of(rows, account, identity)?.iter().filter(|one| is_denial(one)).map(canonical).collect())
}

fn statements_of(rows: &impl Rows, account: AccountId, identity: &Identity) -> Result<Vec<Value>, StoreError> {
    let mut all: Vec<_> = identity.policies.iter().flat_map(|one| Document::parse(&one.document).statements).collect();
    for (source, names) in [(Source::Policy, &identity.attached), (Source::Group, &identity.groups)] {
        for name in names {
            all.extend(source.statements(rows, account, name)?);
        }
    }
    Ok(all)
}
