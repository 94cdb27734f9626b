//! Records the restrictions (withdrawals of access) that follow from reusing the name of a deleted bucket, queue or
//! topic.

use super::config_item_rows::ConfigItemRow;
use crate::{
    apply::transaction::Transaction,
    format,
    keys::{self, buckets},
    record::Bucket,
    restrictions::{
        self, ConfigItem, ConfigItemKind, StoredRestriction, attributes::RESOURCE_TAGS_SUFFIX,
        grants::RestrictionFilter, predecessors, withdrawals,
    },
};
use bulkhead_model::{AccountId, restrictions::Restriction};
use bulkhead_raft_store::StoreError;

/// The grants of a deleted bucket or queue are recorded under the resource's scope (its kind and name) with this
/// prefix.
pub const DELETED_SCOPE_PREFIX: &str = "deleted ";
/// A placeholder that is recorded among the grants of a deleted bucket. It indicates that the bucket's settings may
/// have allowed ACLs or public access, which a new bucket blocks by default.
pub const CUSTOM_ACCESS_PLACEHOLDER: &str = "own settings";

/// Returns the owner and the scope, such as `bucket photos`, of each resource that the command has created.
pub(super) fn created_resources(
    transaction: &Transaction<'_>,
    rows: &[ConfigItemRow],
) -> Result<Vec<(AccountId, String)>, StoreError> {
    let mut resources = Vec::new();
    for ((family, key), value) in transaction.pending_writes() {
        if *family == buckets::FAMILY
            && buckets::is_by_name_key(key)
            && let Some(bucket) = value
            && transaction.get_raw_before_transaction(*family, key)?.is_none()
        {
            resources
                .push((format::decode::<Bucket>(bucket)?.owner, format!("bucket {}", buckets::parse_name(&key[1..])?)));
        }
    }

    for row in rows.iter().filter(|row| matches!(row.item.kind, ConfigItemKind::Queue | ConfigItemKind::Topic)) {
        if transaction.get_raw_before_transaction(row.family, &row.key)?.is_none() {
            let kind = if row.item.kind == ConfigItemKind::Queue { "queue" } else { "topic" };
            resources.push((row.account, format!("{kind} {}", String::from_utf8_lossy(&row.item.name))));
        }
    }

    Ok(resources)
}

/// Withdraws the grants of a deleted resource that had the same name as `new_resource`, so that a restore cannot apply
/// them to the new resource. Returns the restrictions to add (true) or remove (false).
pub(super) fn withdraw_predecessor_grants(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    new_resource: &str,
) -> Result<Vec<(Restriction, bool)>, StoreError> {
    let mut changes = Vec::new();
    let all_restrictions = restrictions::load(transaction.view_before_command(), account)?;
    for restriction in all_restrictions.imposed() {
        if restriction.scope() == Some(&format!("{new_resource} sources")) {
            changes.push((restriction.clone(), false));
        } else if let Some(copied_restriction) = predecessors::copy_to_predecessor_scope(restriction, new_resource)
            .filter(|_| !new_resource.starts_with("topic "))
            && !predecessors::is_new_exemption(&all_restrictions, &copied_restriction)
            && let Some(original) = transaction.get(&keys::restrictions::entry(account, restriction))?
        {
            transaction.put(
                keys::restrictions::entry(account, &copied_restriction),
                &StoredRestriction { restriction: copied_restriction, ..original },
            );
        }

        if let Restriction::RevokedGrant { scope, description: statement } = restriction
            && let Some(scope) = scope.strip_prefix(DELETED_SCOPE_PREFIX)
            && scope.trim_end_matches(RESOURCE_TAGS_SUFFIX) == new_resource
        {
            let grant = Restriction::RevokedGrant { scope: scope.into(), description: statement.clone() };
            let mut default_settings_filter = RestrictionFilter::default();
            if let Some(name) = new_resource.strip_prefix("bucket ").filter(|_| statement == CUSTOM_ACCESS_PLACEHOLDER)
            {
                default_settings_filter.apply(
                    transaction,
                    account,
                    &ConfigItem::new(ConfigItemKind::BucketAccess, name),
                    None,
                )?;
            }

            let default_grants = &default_settings_filter.observed_restrictions;
            changes.extend(withdrawals::diff(&[grant].into(), default_grants, transaction.cell_format));
        }
    }

    Ok(changes)
}
