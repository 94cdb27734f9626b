//! Reports the resources whose policies or ACLs have admitted principals because a revocation arrived late.

use super::{objects, sessions::report};
use crate::{
    access::Ownership,
    apply::draft::Draft,
    copy,
    identity::IdentityKind,
    keys::{buckets, identities},
    restrictions::{Item, ItemKind, PRINCIPALS_OF, revocations::Revocation, statements},
};
use bulkhead_model::{
    AccountId,
    restrictions::{Restrictions, Subject},
};
use bulkhead_replica::StoreError;
use serde_json::Value;

pub(super) fn report_late(draft: &mut Draft<'_>, account: AccountId, late: &Restrictions) -> Result<(), StoreError> {
    let mut texts = String::new();
    for subject in late.imposed().filter(|subject| Revocation::of(subject).is_some()) {
        if let Subject::Grant { scope, what } | Subject::Denial { scope, what } = subject
            && let Some((kind @ ("bucket" | "queue" | "topic" | "key"), name)) = scope.split_once(' ')
            && !name.contains([' ', ':'])
        {
            report(draft, account, &format!("{PRINCIPALS_OF}{scope}"));
            texts += what;
            if kind == "bucket" && concerns_object_acls(what) && has_acls(draft, name)? {
                objects::pause(draft, account, vec![Item::new(ItemKind::ObjectAcls, name)])?;
            }
        }
    }

    // A stored policy has the id of each user that it names.
    for id in copy::access_keys(draft.view(), account, &[], usize::MAX)? {
        if let Some(key) = draft.get(&identities::user_key(&id))?
            && let Some(user) = draft.get(&identities::identity(account, IdentityKind::User, &key.user))?
            && texts.contains(&user.id)
        {
            report(draft, account, id.as_str());
        }
    }
    Ok(())
}

/// With such a permission, a principal may have granted itself access that outlasts the revocation.
fn concerns_object_acls(statement: &str) -> bool {
    let Value::Object(mut fields) = statements::parse(statement) else { return false };
    fields.retain(|name, _| name.ends_with("Action"));
    let actions = Value::Object(fields);
    ["s3:putobjectacl", "s3:putobjectversionacl"]
        .into_iter()
        .any(|action| statements::includes(&actions, &Value::from_iter([("Action", action)])))
}

fn has_acls(draft: &Draft<'_>, bucket: &str) -> Result<bool, StoreError> {
    let Some(bucket) = draft.get(&buckets::by_name(bucket))? else { return Ok(false) };
    Ok(draft.get(&buckets::access(bucket.id))?.is_some_and(|access| access.ownership != Ownership::Enforced))
}
