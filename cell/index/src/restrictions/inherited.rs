//! Finds the policy statements that an IAM identity inherits from its groups and managed policies.

use super::{
    statements::{PolicyDocument, canonical_text, is_denial, parse_grant},
    withdrawals::ANY_STATEMENT,
};
use crate::{
    identity::{Identity, IdentityKind, ManagedPolicy},
    keys::identities,
    version_lookup::RowReader,
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::StoreError;
use serde_json::Value;

#[derive(Clone, Copy)]
pub enum StatementSource {
    Policy,
    Group,
}

impl StatementSource {
    /// Returns the scope of the restriction entries that list which of the identity's managed policies or groups
    /// contain `Deny` statements. A scope is the string that identifies a resource in an entry.
    pub fn restriction_scope(self, identity_id: &str) -> String {
        match self {
            Self::Policy => format!("{identity_id}:policies"),
            Self::Group => format!("{identity_id}:groups"),
        }
    }

    /// Extracts the identity's id from a scope that was built by [`Self::restriction_scope`].
    pub fn parse_identity_id(scope: &str) -> Option<&str> {
        [Self::Policy, Self::Group].into_iter().find_map(|source| scope.strip_suffix(&source.restriction_scope("")))
    }

    /// Returns the id and the creation time of the policy or group.
    pub fn id_and_creation_time(
        self,
        rows: &impl RowReader,
        account: AccountId,
        name: &str,
    ) -> Result<Option<(String, Timestamp)>, StoreError> {
        Ok(match self {
            Self::Policy => {
                rows.get_row(&identities::policy(account, name))?.map(|policy| (policy.id, policy.created_at))
            }
            Self::Group => rows
                .get_row(&identities::identity(account, IdentityKind::Group, name))?
                .map(|group| (group.id, group.created_at)),
        })
    }

    /// Returns the text that refers to the policy or group in a restriction entry. This is its name, followed by the id
    /// for a group, because groups can be renamed.
    pub fn name_in_restrictions(
        self,
        rows: &impl RowReader,
        account: AccountId,
        name: &str,
    ) -> Result<String, StoreError> {
        Ok(match (self, self.id_and_creation_time(rows, account, name)?) {
            (Self::Group, Some((id, _))) => format!("{name} {id}"),
            (Self::Group | Self::Policy, _) => name.into(),
        })
    }

    pub fn statements(self, rows: &impl RowReader, account: AccountId, name: &str) -> Result<Vec<Value>, StoreError> {
        let policy_statements = |ManagedPolicy { versions, default_version, .. }| {
            let version = versions.into_iter().find(|version| version.number == default_version)?;
            Some(PolicyDocument::parse(&version.document).statements)
        };

        match self {
            // A policy without a row is a predefined one. Predefined policies contain no `Deny` statements, so a
            // generic `Allow` statement can represent it.
            Self::Policy => Ok(rows
                .get_row(&identities::policy(account, name))?
                .and_then(policy_statements)
                .unwrap_or_else(|| vec![parse_grant(ANY_STATEMENT)])),
            Self::Group => match rows.get_row(&identities::identity(account, IdentityKind::Group, name))? {
                Some(group) => identity_statements(rows, account, &group),
                None => Ok(Vec::new()),
            },
        }
    }
}

/// The `Deny` statements in the inline and attached policies of an identity and its groups.
pub fn identity_denials(
    rows: &impl RowReader,
    account: AccountId,
    identity: &Identity,
) -> Result<Vec<String>, StoreError> {
    Ok(identity_statements(rows, account, identity)?
        .iter()
        .filter(|statement| is_denial(statement))
        .map(canonical_text)
        .collect())
}

fn identity_statements(
    rows: &impl RowReader,
    account: AccountId,
    identity: &Identity,
) -> Result<Vec<Value>, StoreError> {
    let mut statements: Vec<_> =
        identity.inline_policies.iter().flat_map(|policy| PolicyDocument::parse(&policy.document).statements).collect();
    for (source, names) in
        [(StatementSource::Policy, &identity.attached_policies), (StatementSource::Group, &identity.groups)]
    {
        for name in names {
            statements.extend(source.statements(rows, account, name)?);
        }
    }
    Ok(statements)
}

/// Returns the restriction scopes of an identity's groups and managed policies.
pub fn policy_and_group_scopes(
    rows: &impl RowReader,
    account: AccountId,
    identity: &Identity,
) -> Result<Vec<String>, StoreError> {
    let mut scopes: Vec<_> =
        identity.attached_policies.iter().map(|name| format!("policy {}", name.to_ascii_lowercase())).collect();
    for name in &identity.groups {
        scopes.extend(StatementSource::Group.id_and_creation_time(rows, account, name)?.map(|(id, _)| id));
    }
    Ok(scopes)
}
