//! `/admin/v1/accounts/{account}/timers`: lists the items, such as lifecycle rules, that were paused after a rewind,
//! failover or recovery, and resumes them when an operator confirms them. Also lists the KMS keys that are pending
//! deletion.

use super::{AdminState, error::AdminError, rewind::served_account_view};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_cell_index::{
    command::Command,
    copy,
    encryption::NamedKeyId,
    format::{V14, V15},
    keys,
    named_key::KeyState,
    restrictions::{self, ConfigItem, ConfigItemKind, RestrictionCommand},
    rewind::RewindCommand,
    view::IndexView,
};
use bulkhead_cell_limits::undo::PAUSED_RULES_LISTED_MAX;
use bulkhead_model::{
    AccountId,
    api::cell::{ConfirmRules, KeyDeletion, PausedActions, PausedRules},
};
use bulkhead_raft_store::StoreError;

pub(super) async fn get_timers(
    State(admin): State<AdminState>,
    Path(account): Path<String>,
) -> Result<Json<PausedActions>, AdminError> {
    let (account, _) = served_account_view(&admin, &account).await?;
    admin.require_format(V14)?;
    Ok(Json(admin.query(move |view| load_timers(view, account)).await?))
}

pub(super) async fn confirm(
    State(admin): State<AdminState>,
    Path(account_param): Path<String>,
    Json(ConfirmRules { bucket, restore_access, object_access }): Json<ConfirmRules>,
) -> Result<Json<PausedActions>, AdminError> {
    let (account, view) = served_account_view(&admin, &account_param).await?;
    admin.require_format(V14)?;
    if let Some(name) = &bucket
        && keys::buckets::by_name(name).get(view.reader())?.is_none_or(|bucket| bucket.owner != account)
    {
        return Err(AdminError::NoSuchResource(format!("account {account} has no bucket {name:?}")));
    }

    drop(view);
    let command = if object_access {
        admin.require_format(V15)?;
        Command::Restrict(account, RestrictionCommand::ResumeObjectAccess { bucket })
    } else if admin.index.replica().format_version() < V15 {
        Command::Rewind(RewindCommand::ConfirmLifecycleRules { account, bucket })
    } else {
        Command::Restrict(account, RestrictionCommand::ConfirmPausedItems { bucket, restores_access: restore_access })
    };

    admin.execute(command).await?;
    get_timers(State(admin), Path(account_param)).await
}

fn load_timers(view: &IndexView, account: AccountId) -> Result<PausedActions, StoreError> {
    let mut timers = PausedActions::default();
    for (name, bucket) in copy::buckets(view.reader(), account)? {
        let paused_rules = view.lifecycle(bucket.id)?.map(|lifecycle| lifecycle.paused_rule_ids).unwrap_or_default();
        if !paused_rules.is_empty() {
            let count = paused_rules.len() as u64;
            let rules = paused_rules.into_iter().take(PAUSED_RULES_LISTED_MAX).collect();
            timers.paused_rules.push(PausedRules { bucket: name, count, rules });
        }
    }

    for id in keys::named_keys::ids(view.reader(), account)? {
        if let Some(KeyState::PendingDeletion(deletion)) = view.named_key(account, id)?.map(|key| key.state) {
            timers.key_deletions.push(KeyDeletion { key: id.to_string(), at: deletion.due_at() });
        }
    }

    let paused_items = restrictions::paused_items(view.reader(), account)?;
    let withdrawn_items = restrictions::withdrawn_items(view.reader(), account)?;
    let describe_kind = |kind| paused_items.iter().filter(|item| item.kind == kind).map(describe).collect();
    timers.late_revocations = describe_kind(ConfigItemKind::LateRevocation);
    for item in paused_items.iter().filter(|item| item.is_outbound_delivery()) {
        let is_removed = restrictions::is_removed_webhook(view.reader(), account, item)?;
        let warning = if is_removed {
            " (unsubscribed: --confirm deletes its messages unless you add --restore-access)"
        } else {
            ""
        };
        timers.paused_deliveries.push(describe(item) + warning);
    }

    timers.withdrawn_access = withdrawn_items.iter().map(|withdrawn| describe(&withdrawn.item)).collect();
    timers.newer_backups = describe_kind(ConfigItemKind::NewerBackup);
    timers.paused_key_deletions = describe_kind(ConfigItemKind::KeyDeletion);
    timers.paused_object_access = paused_items.iter().filter(|item| item.is_object_access()).map(describe).collect();
    timers.outdated_protection = describe_kind(ConfigItemKind::ObjectProtection);
    timers.outdated_protection.append(&mut describe_kind(ConfigItemKind::DroppedDenials));
    timers.paused_object_access.sort();
    timers.paused_deliveries.sort();
    timers.withdrawn_access.sort();
    Ok(timers)
}

fn describe(item: &ConfigItem) -> String {
    let name = String::from_utf8_lossy(&item.name);
    let kind = match item.kind {
        ConfigItemKind::KmsKey | ConfigItemKind::KeyDeletion => {
            return format!("KMS key {}", NamedKeyId(item.name[..].try_into().unwrap_or_default()));
        }
        ConfigItemKind::Queue if item.is_webhook() => return name.replace('/', " subscription "),
        ConfigItemKind::DroppedDenials => {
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
        ConfigItemKind::BucketAccess | ConfigItemKind::ObjectProtection | ConfigItemKind::ObjectLocks => "bucket",
        ConfigItemKind::Replication => "replication of bucket",
        ConfigItemKind::Lifecycle => "lifecycle rules of bucket",
    };

    format!("{kind} {name}")
}
