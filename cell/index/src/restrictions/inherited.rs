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
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_replica::StoreError;
use serde_json::Value;

#[derive(Clone, Copy)]
pub enum Source {
    Policy,
    Group,
}

impl Source {
    /// The scope of the entries that list an identity's sources of denials.
    pub fn scope(self, identity: &str) -> String {
        match self {
            Self::Policy => format!("{identity}:policies"),
            Self::Group => format!("{identity}:groups"),
        }
    }

    /// The id of the identity in such a scope.
    pub fn identity_in(scope: &str) -> Option<&str> {
        [Self::Policy, Self::Group].into_iter().find_map(|source| scope.strip_suffix(&source.scope("")))
    }

    /// The source's id, and when it was created.
    pub fn origin(
        self,
        rows: &impl Rows,
        account: AccountId,
        name: &str,
    ) -> Result<Option<(String, Timestamp)>, StoreError> {
        Ok(match self {
            Self::Policy => rows.row(&identities::policy(account, name))?.map(|policy| (policy.id, policy.created)),
            Self::Group => rows
                .row(&identities::identity(account, IdentityKind::Group, name))?
                .map(|group| (group.id, group.created)),
        })
    }

    /// The name. That of a group is followed by its id, because it can be renamed.
    pub fn reference(self, rows: &impl Rows, account: AccountId, name: &str) -> Result<String, StoreError> {
        Ok(match (self, self.origin(rows, account, name)?) {
            (Self::Group, Some((id, _))) => format!("{name} {id}"),
            (Self::Group | Self::Policy, _) => name.into(),
        })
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

/// The scopes of an identity's groups and managed policies.
pub fn source_scopes(rows: &impl Rows, account: AccountId, identity: &Identity) -> Result<Vec<String>, StoreError> {
    let mut scopes: Vec<_> =
        identity.attached.iter().map(|name| format!("policy {}", name.to_ascii_lowercase())).collect();
    for name in &identity.groups {
        scopes.extend(Source::Group.origin(rows, account, name)?.map(|(id, _)| id));
    }
    Ok(scopes)
}
