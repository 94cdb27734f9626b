//! Reports the resources whose policies or ACLs allowed access for too long, because the cell learned of a revocation
//! only after it had served the account without it.

use super::{objects, sessions::report_late_revocation};
use crate::{
    access::ObjectOwnership,
    account_scan,
    apply::transaction::Transaction,
    identity::IdentityKind,
    keys::{buckets, identities},
    restrictions::{ConfigItem, ConfigItemKind, LOST_ACCESS_PREFIX, revocations::RevocationKind, statements},
};
use bulkhead_model::{
    AccountId,
    restrictions::{Restriction, Restrictions},
};
use bulkhead_raft_store::StoreError;
use serde_json::Value;

pub(super) fn report_affected_resources(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    late_restrictions: &Restrictions,
) -> Result<(), StoreError> {
    let mut revoked_statements = String::new();
    for restriction in
        late_restrictions.imposed().filter(|restriction| RevocationKind::from_restriction(restriction).is_some())
    {
        if let Restriction::RevokedGrant { scope, description: statement }
        | Restriction::Denial { scope, description: statement } = restriction
            && let Some((kind @ ("bucket" | "queue" | "topic" | "key"), name)) = scope.split_once(' ')
            && !name.contains([' ', ':'])
        {
            report_late_revocation(transaction, account, &format!("{LOST_ACCESS_PREFIX}{scope}"));
            revoked_statements += statement;
            if kind == "bucket" && concerns_object_acls(statement) && has_acls_enabled(transaction, name)? {
                objects::pause_items(transaction, account, vec![ConfigItem::new(ConfigItemKind::ObjectAcls, name)])?;
            }
        }
    }

    // Also report the access keys of the users that the revoked statements mention. Stored statements contain the ids
    // of those users.
    for id in account_scan::access_key_ids(transaction.view_before_command(), account, &[], usize::MAX)? {
        if let Some(key) = transaction.get(&identities::user_access_key(&id))?
            && let Some(user) = transaction.get(&identities::identity(account, IdentityKind::User, &key.user))?
            && revoked_statements.contains(&user.id)
        {
            report_late_revocation(transaction, account, id.as_str());
        }
    }

    Ok(())
}

/// Whether the statement covers changes of object ACLs. With that permission, a principal may have granted itself
/// access that outlasts the revocation.
fn concerns_object_acls(statement: &str) -> bool {
    let Value::Object(mut fields) = statements::parse_grant(statement) else { return false };
    fields.retain(|name, _| name.ends_with("Action"));
    let actions = Value::Object(fields);
    ["s3:putobjectacl", "s3:putobjectversionacl"]
        .into_iter()
        .any(|action| statements::grant_covers(&actions, &Value::from_iter([("Action", action)])))
}

fn has_acls_enabled(transaction: &Transaction<'_>, bucket: &str) -> Result<bool, StoreError> {
    let Some(bucket) = transaction.get(&buckets::by_name(bucket))? else { return Ok(false) };
    Ok(transaction
        .get(&buckets::access(bucket.id))?
        .is_some_and(|access| access.ownership != ObjectOwnership::BucketOwnerEnforced))
}
