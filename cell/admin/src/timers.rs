//! `/admin/v1/accounts/{account}/timers`: whatever awaits a confirmation, and named keys that are pending deletion.

use super::{Admin, error::AdminError, rewind::served};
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
    restrictions::{self, Item, ItemKind, RestrictCommand},
    rewind::RewindCommand,
    view::IndexView,
};
use bulkhead_cell_limits::undo::PAUSED_RULES_SHOWN;
use bulkhead_model::{
    AccountId,
    api::cell::{ConfirmRules, KeyDeletion, PausedRules, Timers},
};
use bulkhead_replica::StoreError;

pub(super) async fn show(State(admin): State<Admin>, Path(account): Path<String>) -> Result<Json<Timers>, AdminError> {
    let (account, _) = served(&admin, &account).await?;
    admin.needs_format(V14)?;
    Ok(Json(admin.query(move |view| timers(view, account)).await?))
}

pub(super) async fn confirm(
    State(admin): State<Admin>,
    Path(given): Path<String>,
    Json(ConfirmRules { bucket, restore_access, object_access }): Json<ConfirmRules>,
) -> Result<Json<Timers>, AdminError> {
    let (account, view) = served(&admin, &given).await?;
    admin.needs_format(V14)?;
    if let Some(name) = &bucket
        && keys::buckets::by_name(name).get(view.reader())?.is_none_or(|bucket| bucket.owner != account)
    {
        return Err(AdminError::Missing(format!("account {account} has no bucket {name:?}")));
    }
    drop(view);
    let command = if object_access {
        admin.needs_format(V15)?;
        Command::Restrict(account, RestrictCommand::ResumeObjectAccess { bucket })
    } else if admin.index.replica().version() < V15 {
        Command::Rewind(RewindCommand::ConfirmRules { account, bucket })
    } else {
        Command::Restrict(account, RestrictCommand::Confirm { bucket, restores_access: restore_access })
    };
    admin.execute(command).await?;
    show(State(admin), Path(given)).await
}

fn timers(view: &IndexView, account: AccountId) -> Result<Timers, StoreError> {
    let mut timers = Timers::default();
    for (name, bucket) in copy::buckets(view.reader(), account)? {
        let paused = view.lifecycle(bucket.id)?.map(|lifecycle| lifecycle.paused).unwrap_or_default();
        if !paused.is_empty() {
            let count = paused.len() as u64;
            let rules = paused.into_iter().take(PAUSED_RULES_SHOWN).collect();
            timers.paused_rules.push(PausedRules { bucket: name, count, rules });
        }
    }
    for id in keys::named_keys::ids(view.reader(), account)? {
        if let Some(KeyState::PendingDeletion(deletion)) = view.named_key(account, id)?.map(|key| key.state) {
            timers.key_deletions.push(KeyDeletion { key: id.to_string(), at: deletion.due() });
        }
    }

    let paused = restrictions::paused(view.reader(), account)?;
    let withdrawn = restrictions::withdrawn(view.reader(), account)?;
    let of_kind = |kind| paused.iter().filter(|item| item.kind == kind).map(describe).collect();
    timers.late_revocations = of_kind(ItemKind::LateRevocation);
    for item in paused.iter().filter(|item| item.is_delivery()) {
        let is_removed = restrictions::is_removed_webhook(view.reader(), account, item)?;
        let warning = if is_removed {
            " (unsubscribed: --confirm deletes its messages unless you add --restore-access)"
        } else {
            ""
        };
        timers.paused_deliveries.push(describe(item) + warning);
    }
    timers.withdrawn_access = withdrawn.iter().map(|withdrawn| describe(&withdrawn.item)).collect();
    timers.newer_backups = of_kind(ItemKind::NewerBackup);
    timers.paused_key_deletions = of_kind(ItemKind::KeyDeletion);
    timers.paused_object_access = paused.iter().filter(|item| item.is_object_access()).map(describe).collect();
    timers.outdated_protection = of_kind(ItemKind::ObjectProtection);
    timers.outdated_protection.append(&mut of_kind(ItemKind::ForgottenDenials));
    timers.paused_object_access.sort();
    timers.paused_deliveries.sort();
    timers.withdrawn_access.sort();
    Ok(timers)
}

fn describe(item: &Item) -> String {
    let name = String::from_utf8_lossy(&item.name);
    let kind = match item.kind {
        ItemKind::KmsKey | ItemKind::KeyDeletion => {
            return format!("KMS key {}", NamedKeyId(item.name[..].try_into().unwrap_or_default()));
        }
        ItemKind::Queue if item.is_webhook() => return name.replace('/', " subscription "),
        ItemKind::ForgottenDenials => {
            return "whole account (too many changes to record: versioning and Deny statements may be missing)".into();
        }
        ItemKind::LateRevocation if name == restrictions::CHAINED_SESSIONS => {
            return "sessions and share links (those that may stem from the withdrawn access have ended)".into();
        }
        ItemKind::LateRevocation if name.starts_with(restrictions::PRINCIPALS_OF) => return name.into(),
        ItemKind::NewerBackup => "backup of",
        ItemKind::Alias => "KMS",
        ItemKind::AccessKey | ItemKind::LateRevocation => "access key",
        ItemKind::ObjectAcls => "ACLs of the objects in bucket",
        ItemKind::ObjectTags => "tags of the objects in bucket",
        ItemKind::Notifications => "notifications of bucket",
        ItemKind::Logging => "access logging of bucket",
        ItemKind::BucketTags => "tags of bucket",
        ItemKind::Policy => "policy",
        ItemKind::Group => "group",
        ItemKind::User => "user",
        ItemKind::Role => "role",
        ItemKind::Provider => "identity provider",
        ItemKind::Queue => "queue",
        ItemKind::Topic => "topic",
        ItemKind::BucketAccess | ItemKind::ObjectProtection | ItemKind::ObjectLocks => "bucket",
        ItemKind::Replication => "replication of bucket",
        ItemKind::Lifecycle => "lifecycle rules of bucket",
    };
    format!("{kind} {name}")
}
