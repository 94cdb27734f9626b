//! `/admin/v1/accounts/{account}/timers`: lists the items, such as lifecycle rules, that were paused after a rewind,
//! failover or recovery, and resumes them when an operator confirms them. Also lists the KMS keys that are pending
//! deletion.

use super::{AdminState, error::AdminError, rewind::view_of_account};
use bulkhead_cell_index::{
    account_scan,
    command::Command,
    encryption::NamedKeyId,
    keys,
    named_key::KeyState,
    restrictions::{self, ConfigItem, ConfigItemKind, RestrictionCommand},
    view::IndexView,
};
use bulkhead_cell_limits::undo::PAUSED_RULES_LISTED_MAX;
use bulkhead_model::{
    AccountId,
    api::cell::{KeyDeletion, PausedActions, PausedLifecycleRules, ResumePausedActions},
};
use bulkhead_raft_store::StoreError;

pub(super) async fn get_paused_actions(admin: AdminState, account: AccountId) -> Result<PausedActions, AdminError> {
    view_of_account(&admin, account).await?;
    admin.run_linearizable_read(move |view| load_paused_actions(view, account)).await
}

pub(super) async fn resume_paused_actions(
    admin: AdminState,
    account: AccountId,
    ResumePausedActions { bucket, restore_access, object_access_only }: ResumePausedActions,
) -> Result<PausedActions, AdminError> {
    let view = view_of_account(&admin, account).await?;
    if let Some(name) = &bucket
        && keys::buckets::by_name(name).get(view.reader())?.is_none_or(|bucket| bucket.owner != account)
    {
        return Err(AdminError::NoSuchResource(format!("account {account} has no bucket {name:?}")));
    }

    drop(view);
    let command = if object_access_only {
        Command::Restriction(account, RestrictionCommand::ResumeObjectAclsAndTags { bucket })
    } else {
        Command::Restriction(
            account,
            RestrictionCommand::ConfirmPausedItems { bucket, restores_withdrawn_access: restore_access },
        )
    };

    admin.execute(command).await?;
    get_paused_actions(admin, account).await
}

fn load_paused_actions(view: &IndexView, account: AccountId) -> Result<PausedActions, StoreError> {
    let mut paused_actions = PausedActions::default();
    for (name, bucket) in account_scan::buckets(view.reader(), account)? {
        let paused_rules = view.lifecycle(bucket.id)?.map(|lifecycle| lifecycle.paused_rule_ids).unwrap_or_default();
        if !paused_rules.is_empty() {
            let count = paused_rules.len() as u64;
            let rules = paused_rules.into_iter().take(PAUSED_RULES_LISTED_MAX).collect();
            paused_actions.paused_rules.push(PausedLifecycleRules { bucket: name, count, rules });
        }
    }

    for id in keys::named_keys::ids(view.reader(), account)? {
        if let Some(KeyState::PendingDeletion(deletion)) = view.named_key(account, id)?.map(|key| key.state) {
            paused_actions
                .key_deletions
                .push(KeyDeletion { key: id.to_string(), at: deletion.earliest_deletion_time() });
        }
    }

    let paused_items = restrictions::paused_config_items(view.reader(), account)?;
    let items_changed_by_restrictions = restrictions::original_config_items(view.reader(), account)?;
    let describe_items_of_kind =
        |kind| paused_items.iter().filter(|item| item.kind == kind).map(describe_item).collect();
    paused_actions.keys_revoked_late = describe_items_of_kind(ConfigItemKind::LateRevocation);
    for item in paused_items.iter().filter(|item| item.is_outbound_delivery()) {
        let is_removed = restrictions::is_removed_webhook(view.reader(), account, item)?;
        let warning = if is_removed {
            " (unsubscribed: --confirm deletes its messages unless you add --restore-access)"
        } else {
            ""
        };
        paused_actions.paused_replication_and_webhooks.push(describe_item(item) + warning);
    }

    paused_actions.withdrawn_access =
        items_changed_by_restrictions.iter().map(|original| describe_item(&original.item)).collect();
    paused_actions.newer_backups = describe_items_of_kind(ConfigItemKind::NewerBackup);
    paused_actions.paused_key_deletions = describe_items_of_kind(ConfigItemKind::KeyDeletion);
    paused_actions.paused_object_access =
        paused_items.iter().filter(|item| item.is_object_acls_or_tags()).map(describe_item).collect();
    paused_actions.outdated_keys_or_locks = describe_items_of_kind(ConfigItemKind::LostKeyOrLockChange);
    paused_actions.outdated_keys_or_locks.append(&mut describe_items_of_kind(ConfigItemKind::DroppedDenyStatements));
    paused_actions.paused_object_access.sort();
    paused_actions.paused_replication_and_webhooks.sort();
    paused_actions.withdrawn_access.sort();
    Ok(paused_actions)
}

fn describe_item(item: &ConfigItem) -> String {
    let name = String::from_utf8_lossy(&item.name);
    let kind = match item.kind {
        ConfigItemKind::KmsKey | ConfigItemKind::KeyDeletion => {
            return format!("KMS key {}", NamedKeyId(item.name[..].try_into().unwrap_or_default()));
        }
        ConfigItemKind::Queue if item.is_webhook() => return name.replace('/', " subscription "),
        ConfigItemKind::DroppedDenyStatements => {
            return "whole account (too many changes to record: versioning and Deny statements may be missing)".into();
        }
        ConfigItemKind::LateRevocation if name == restrictions::CHAINED_ROLE_SESSIONS => {
            return "sessions and share links (those that may stem from the withdrawn access have ended)".into();
        }
        ConfigItemKind::LateRevocation if name.starts_with(restrictions::LOST_ACCESS_PREFIX) => return name.into(),
        ConfigItemKind::NewerBackup => "backup of",
        ConfigItemKind::KeyAlias => "KMS",
        ConfigItemKind::AccessKey | ConfigItemKind::LateRevocation => "access key",
        ConfigItemKind::ObjectAcls => "ACLs of the objects in bucket",
        ConfigItemKind::ObjectTags => "tags of the objects in bucket",
        ConfigItemKind::Notifications => "notifications of bucket",
        ConfigItemKind::Logging => "access logging of bucket",
        ConfigItemKind::BucketTags => "tags of bucket",
        ConfigItemKind::Policy => "policy",
        ConfigItemKind::Group => "group",
        ConfigItemKind::User => "user",
        ConfigItemKind::Role => "role",
        ConfigItemKind::IdentityProvider => "identity provider",
        ConfigItemKind::Queue => "queue",
        ConfigItemKind::Topic => "topic",
        ConfigItemKind::BucketAccess | ConfigItemKind::LostKeyOrLockChange | ConfigItemKind::LostObjectLocks => {
            "bucket"
        }
        ConfigItemKind::Replication => "replication of bucket",
        ConfigItemKind::Lifecycle => "lifecycle rules of bucket",
    };

    format!("{kind} {name}")
}
