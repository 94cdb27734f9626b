//! Keeps the revocations of a deleted bucket or queue in force when its name is used again.
//!
//! A revocation is recorded as a restriction entry, whose scope contains the resource's name. Granting access to the
//! new resource would therefore cancel the entries of the old one. To prevent that, the old entries are copied to a
//! separate predecessor scope. If the account is restored to a time before the revocation, the copied entry revokes the
//! access again.

use super::{attributes::LATEST_VALUE_SUFFIX, withdrawals};
use bulkhead_model::restrictions::{Restriction, Restrictions};

const PREDECESSOR_SCOPE_PREFIX: &str = "earlier ";

pub fn predecessor_scope(original_scope: &str) -> String {
    format!("{PREDECESSOR_SCOPE_PREFIX}{original_scope}")
}

/// Returns a copy of `restriction` in the predecessor scope, or `None` if the restriction does not apply to `resource`.
/// The resource is given by kind and name, such as `queue jobs`.
pub fn copy_to_predecessor_scope(restriction: &Restriction, resource: &str) -> Option<Restriction> {
    with_scope(restriction, |original_scope| {
        let rest = original_scope.strip_prefix(resource)?;
        let is_same_resource = rest.is_empty() || rest.starts_with([' ', ':']);
        (is_same_resource && !rest.ends_with(LATEST_VALUE_SUFFIX)).then(|| predecessor_scope(original_scope))
    })
}

/// Whether this is a predecessor scope. Its entries may come from several earlier resources with the same name.
pub fn is_predecessor_scope(scope: &str) -> bool {
    scope.starts_with(PREDECESSOR_SCOPE_PREFIX)
}

/// Whether `copied_entry` is a `Restriction::StillAllowedPart` that would newly exempt part of a revoked grant. That is
/// the case if the same grant was revoked, without this exemption, for an earlier resource with the same name.
pub fn is_new_exemption(restrictions: &Restrictions, copied_entry: &Restriction) -> bool {
    let Restriction::StillAllowedPart { scope, revoked_grant, description } = copied_entry else { return false };
    let withdrawal = Restriction::RevokedGrant { scope: scope.clone(), description: revoked_grant.clone() };
    let is_recorded =
        restrictions.get(copied_entry).is_some() && !withdrawals::is_outdated_exception(restrictions, copied_entry);
    !description.starts_with('[') && restrictions.get(&withdrawal).is_some() && !is_recorded
}

pub fn with_original_scope(copied_entry: &Restriction) -> Option<Restriction> {
    with_scope(copied_entry, |scope| scope.strip_prefix(PREDECESSOR_SCOPE_PREFIX).map(String::from))
}

fn with_scope(restriction: &Restriction, change: impl Fn(&str) -> Option<String>) -> Option<Restriction> {
    let mut new_restriction = restriction.clone();
    let (Restriction::RevokedGrant { scope, .. }
    | Restriction::Denial { scope, .. }
    | Restriction::StillAllowedPart { scope, .. }) = &mut new_restriction
    else {
        return None;
    };
    *scope = change(scope)?;
    Some(new_restriction)
}
