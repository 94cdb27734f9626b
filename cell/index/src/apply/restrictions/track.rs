//! Derives restrictions from the rows that a command has changed, so that no call needs to record them itself.

use super::{
    awaits_review, namesakes, protections,
    recreated::{self, DELETED, OWN_SETTINGS},
    rewound,
    rows::{ItemRow, account_of},
    tags::{demote_labels, newly_tested_tags, record_existing},
    update,
};
use crate::{
    apply::{draft::Draft, moves},
    command::Command,
    format::{self, V15},
    identity::{Identity, UserKey},
    keys::{
        self, Row, accounts, buckets, credentials,
        tags::{AccountTag, CredentialTag},
    },
    lifecycle::Lifecycle,
    named_key::{KeyState, NamedKey},
    queue::Queue,
    replication::Replication,
    restrictions::{
        self, Item, ItemKind, Paused, RestrictCommand, Withdrawn,
        attributes::{self, LATEST_VALUE, OF_PRINCIPAL, OF_RESOURCE, SESSION_DURATION},
        grants::{self, DENY_ALL, Filter},
        replication_history, requests, revocations, texts, withdrawals,
    },
    undo::UndoCommand,
};
use bulkhead_model::{AccountId, restrictions::Subject};
use bulkhead_replica::{StoreError, record::Record};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// A request or a job has changed the rows.
    Request,
    /// They come from the undo log.
    Rewind(AccountId),
    /// They were made to comply with restrictions from the directory.
    Directory,
    /// They arrive or leave together with the account's restrictions.
    Transfer,
}

impl Source {
    pub fn of(command: &Command) -> Self {
        if let Command::Undo(UndoCommand::Rewind { account, .. }) = command {
            Self::Rewind(*account)
        } else if let Command::Restrict(
            _,
            RestrictCommand::Merge(_) | RestrictCommand::Activate { .. } | RestrictCommand::SaveKey(_),
        ) = command
        {
            Self::Directory
        } else if let Command::Move(_) | Command::DeleteAccount { .. } = command {
            Self::Transfer
        } else {
            Self::Request
        }
    }
}

/// For each account, the subjects to impose (true) or lift.
type Changes = BTreeMap<AccountId, Vec<(Subject, bool)>>;

pub fn run(draft: &mut Draft<'_>, source: Source) -> Result<(), StoreError> {
    if draft.cell_format < V15 {
        return Ok(());
    }
    if source == Source::Transfer {
        return mark_unreported(draft);
    }

    let mut rows = Vec::new();
    for ((family, key), _) in draft.writes() {
        if let Some(row) = ItemRow::at(draft, *family, key)?
            && !moves::is_withheld(draft, row.account)?
        {
            rows.push(row);
        }
    }
    rows.iter().try_for_each(|row| update_confirmations(draft, row, source))?;
    match source {
        Source::Rewind(account) if !rows.is_empty() => rewound::restrict(draft, account, &rows)?,
        Source::Directory => return Ok(()),
        Source::Request | Source::Rewind(_) | Source::Transfer => {}
    }

    for row in rows.iter().filter(|row| row.item.kind == ItemKind::Lifecycle) {
        protections::track_rules(draft, &buckets::name(&row.item.name)?)?;
    }

    let mut changes = changed_keys(draft)?;
    if source == Source::Request {
        for (account, scope) in recreated::created(draft, &rows)? {
            changes.entry(account).or_default().extend(recreated::withdraw(draft, account, &scope)?);
        }
    }
    let mut tested_tags = BTreeMap::new();
    for account in BTreeSet::from_iter(rows.iter().map(|row| row.account)) {
        let own = rows.iter().filter(|row| row.account == account);
        let mut changed = changed_grants(draft, account, own.clone(), source)?;
        changed.extend(deleted_identities(draft, own.clone())?);
        changed.extend(changed_replication(draft, own.clone())?);
        let is_inherited = own.clone().any(|row| matches!(row.item.kind, ItemKind::Group | ItemKind::Policy));
        if source == Source::Request
            && is_inherited
            && changed.iter().any(|(subject, _)| matches!(subject, Subject::Denial { .. }))
        {
            changed.extend(inherited_denials(draft, account)?);
        }
        if source == Source::Request {
            tested_tags.insert(account, newly_tested_tags(draft, account, &changed)?);
        }
        demote_labels(draft, account, &mut changed)?;
        texts::shorten(&mut changed);
        changes.entry(account).or_default().extend(changed);
    }
    let now = draft.time();
    for (account, changes) in changes.into_iter().filter(|(account, all)| !account.is_reserved() && !all.is_empty()) {
        let epoch = restrictions::recording_epoch(draft.view(), account)?;
        update(draft, account, |record| {
            withdrawals::record(record, &changes, now);
            if let Some(values) = tested_tags.remove(&account).filter(|values| !values.is_empty()) {
                record_existing(record, values, now);
            }
            epoch.into_iter().for_each(|epoch| revocations::mark(record, &changes, epoch, now));
        })?;
    }
    mark_unreported(draft)
}

/// A row that is written anew needs no confirmation, and its saved value is obsolete.
fn update_confirmations(draft: &mut Draft<'_>, row: &ItemRow, source: Source) -> Result<(), StoreError> {
    if row.item.kind == ItemKind::KmsKey {
        let key: Option<NamedKey> = draft.now(row.family, &row.key)?.as_deref().map(format::decode).transpose()?;
        if !key.is_some_and(|key| matches!(key.state, KeyState::PendingDeletion(_))) {
            let deletion = Item::new(ItemKind::KeyDeletion, &row.item.name);
            delete_if_stored(draft, keys::restrictions::paused(row.account, &deletion))?;
        }
    }

    // Automation that repeats a request must not end the review of an identity.
    let is_identity = matches!(row.item.kind, ItemKind::User | ItemKind::Group | ItemKind::Role | ItemKind::Provider);
    if is_identity
        && source == Source::Request
        && draft.now(row.family, &row.key)? == draft.stored(row.family, &row.key)?
    {
        return Ok(());
    }

    if is_retention_restarted(draft, row)? {
        return Ok(());
    }

    let withdrawn = keys::restrictions::withdrawn(row.account, &row.item);
    let is_just_restricted = draft.get(&withdrawn)? != withdrawn.get(draft.view())?;
    if is_just_restricted || source == Source::Directory && awaits_review(draft, row.account, &row.item)? {
        return Ok(());
    }

    let paused = keys::restrictions::paused(row.account, &row.item);
    let may_be_renamed = draft.stored(row.family, &row.key)?.is_none();
    if source == Source::Request
        && (may_be_renamed || draft.get(&withdrawn)?.is_some())
        && let Some(identity) = without_lockout(draft, row)?
    {
        if may_be_renamed {
            draft.put(paused, &Paused(row.item.clone()));
        }
        draft.put(withdrawn, &Withdrawn { item: row.item.clone(), original: Some(format::encode(&identity).into()) });
        return Ok(());
    }
    delete_if_stored(draft, withdrawn)?;

    match (row.item.kind, draft.now(row.family, &row.key)?) {
        (ItemKind::Lifecycle, Some(value)) if !format::decode::<Lifecycle>(&value)?.paused.is_empty() => {
            draft.put(paused, &Paused(row.item.clone()));
        }
        (ItemKind::Replication, Some(_)) if source != Source::Request => {}
        (ItemKind::Queue, Some(_)) if row.item.is_webhook() => {}
        _ => delete_if_stored(draft, paused)?,
    }
    Ok(())
}

/// Whether the row is a queue, and the command has changed only the start of its messages' retention.
fn is_retention_restarted(draft: &Draft<'_>, row: &ItemRow) -> Result<bool, StoreError> {
    let values = draft.stored(row.family, &row.key)?.zip(draft.now(row.family, &row.key)?);
    let Some((before, after)) = values.filter(|_| row.item.kind == ItemKind::Queue) else { return Ok(false) };

    let before: Queue = format::decode(&before)?;
    let after: Queue = format::decode(&after)?;
    Ok(before != after && Queue { restored: after.restored, ..before } == after)
}

/// If the row is an identity that is locked out, returns the identity without that denial. The identity stays listed
/// for review, because repeating a lost change does not end the lockout.
fn without_lockout(draft: &Draft<'_>, row: &ItemRow) -> Result<Option<Identity>, StoreError> {
    let is_identity = matches!(row.item.kind, ItemKind::User | ItemKind::Group | ItemKind::Role);
    let Some(value) = draft.now(row.family, &row.key)?.filter(|_| is_identity) else { return Ok(None) };

    let mut identity = format::decode(&value)?;
    Ok(grants::remove_lockout(&mut identity, row.account).then_some(identity))
}

fn delete_if_stored<T: Record>(draft: &mut Draft<'_>, row: Row<T>) -> Result<(), StoreError> {
    if draft.get(&row)?.is_some() {
        draft.delete(row);
    }
    Ok(())
}

fn changed_keys(draft: &Draft<'_>) -> Result<Changes, StoreError> {
    let mut changes = Changes::new();
    for ((family, key), value) in draft.writes() {
        if *family != credentials::FAMILY || CredentialTag::of(key) != Some(CredentialTag::UserKey) {
            continue;
        }
        let id = credentials::access_key(&key[1..])?;
        let before = keys::identities::user_key(&id).get(draft.view())?;
        let Some((before, credential)) = before.zip(credentials::by_key(&id).get(draft.view())?) else { continue };

        let change = match value.as_deref().map(format::decode::<UserKey>).transpose()? {
            None => (Subject::DeletedKey(id), true),
            Some(after) if before.is_active && after.is_active => continue,
            Some(after) => (Subject::DisabledKey(id), !after.is_active),
        };
        changes.entry(credential.account).or_default().push(change);
    }
    Ok(changes)
}

/// Compares all rows together, because renaming an identity moves its grants to another row.
fn changed_grants<'r>(
    draft: &Draft<'_>,
    owner: AccountId,
    rows: impl Iterator<Item = &'r ItemRow>,
    source: Source,
) -> Result<Vec<(Subject, bool)>, StoreError> {
    let unchanged = Draft::new(draft.view(), draft.cell.clone(), draft.capacity);
    let mut before = Filter::default();
    let mut after = Filter::default();
    let mut deleted = Filter::default();
    let mut changes = Vec::new();
    let mut is_creation = true;
    let mut may_be_unrelated = false;
    let mut is_whole_row = false;
    let lacks_changes = source == Source::Request && restrictions::lacks_changes(draft.view(), owner)?;
    for row in rows {
        let ItemRow { account, item, family, key } = row;
        let old = draft.stored(*family, key)?;
        let new = draft.now(*family, key)?;
        // Deleting one of these and creating it again is another way to change it.
        is_creation &= old.is_none() && !matches!(item.kind, ItemKind::Alias | ItemKind::Logging);
        if old == new && (source != Source::Request || item.kind == ItemKind::AccessKey) {
            continue;
        }
        if lacks_changes {
            changes.extend(namesakes::ids(draft, row)?.into_iter().map(|subject| (subject, true)));
        }
        // Requests for queues record what they restate themselves.
        may_be_unrelated |= item.kind == ItemKind::Queue
            || old != new && matches!(item.kind, ItemKind::Role | ItemKind::KmsKey | ItemKind::Topic);
        if is_resource_deleted(draft, row)? {
            list_deleted(draft, row, &mut deleted, lacks_changes)?;
            continue;
        }
        is_whole_row |= item.kind != ItemKind::BucketAccess && (old.is_none() || new.is_none());
        if item.kind == ItemKind::Topic && new.is_none() {
            // Its denials must still apply if it comes back.
            let mut topic = Filter::default();
            topic.apply(&unchanged, *account, item, old)?;
            deleted.seen.extend(topic.seen.extract_if(.., attributes::is_tag));
            before.seen.extend(topic.seen.into_iter().filter(|subject| matches!(subject, Subject::Grant { .. })));
            continue;
        }
        before.apply(&unchanged, *account, item, old)?;
        after.apply(draft, *account, item, new)?;
    }

    for subject in deleted.seen.into_iter().chain(deleted.widest.into_iter().filter(|_| lacks_changes)) {
        if let Subject::Grant { scope, what } = subject {
            changes.push((Subject::Grant { scope: format!("{DELETED}{scope}"), what }, true));
        }
    }
    // The request may have restated anything in the row.
    let is_repeated = before.seen == after.seen && (!may_be_unrelated || before.documents != after.documents);
    if lacks_changes && (is_repeated || !before.seen.symmetric_difference(&after.seen).all(attributes::is_tag)) {
        assume_widest_access(&mut before, &after, is_repeated || is_whole_row);
    }
    if source == Source::Request {
        changes.extend(lifted_elsewhere(draft, owner, before.seen.intersection(&after.seen))?);
    }
    changes.extend(withdrawals::between(&before.seen, &after.seen));
    changes.extend(revocations::shortened_sessions(&changes));
    if is_creation && lacks_changes {
        // Another cell may have a resource of the same name, with other attributes.
        changes.retain(|(subject, _)| attributes::key(subject, OF_PRINCIPAL).is_none());
    } else if is_creation {
        drop_initial_attributes(&mut changes);
    }
    Ok(changes)
}

/// Adds the grants in a row of a deleted bucket or queue to `deleted`.
fn list_deleted(draft: &Draft<'_>, row: &ItemRow, deleted: &mut Filter, lacks_changes: bool) -> Result<(), StoreError> {
    let ItemRow { account, item, family, key } = row;
    let old = draft.stored(*family, key)?;
    if item.kind == ItemKind::BucketAccess && (old.is_some() || lacks_changes) {
        let scope = format!("bucket {}", String::from_utf8_lossy(&item.name));
        deleted.seen.insert(Subject::Grant { scope, what: OWN_SETTINGS.into() });
    }
    if item.kind != ItemKind::KmsKey {
        deleted.apply(draft, *account, item, old)?;
    }
    Ok(())
}

/// The first attributes of a resource withdraw nothing. A queue or policy may replace a deleted one, though.
fn drop_initial_attributes(changes: &mut Vec<(Subject, bool)>) {
    changes.retain_mut(|(subject, _)| {
        if let Subject::Denial { scope, what } = subject
            && (scope.starts_with("queue ") || scope.starts_with("policy "))
            && scope.ends_with(LATEST_VALUE)
        {
            *subject = Subject::Hint { scope: scope.clone(), what: what.clone() };
        }
        !attributes::is_tag_of_identity(subject)
            && [OF_PRINCIPAL, SESSION_DURATION, LATEST_VALUE]
                .iter()
                .all(|kind| attributes::key(subject, kind).is_none())
    });
}

/// The missing changes may have granted anything, and a request that sets a policy, an ACL, rules or a block
/// overrides them too. A request that has changed only other parts of a row has not set its policy.
fn assume_widest_access(before: &mut Filter, after: &Filter, may_have_set_all: bool) {
    let changed = BTreeSet::from_iter(before.seen.symmetric_difference(&after.seen).filter_map(Subject::scope));
    let mut widest = BTreeSet::from_iter(before.widest.union(&after.widest).cloned());
    widest.retain(|subject| {
        may_have_set_all || !matches!(subject, Subject::Grant { scope, what } if what == withdrawals::ANY_STATEMENT && !changed.contains(&scope[..]))
    });

    let is_attribute = |subject: &Subject| {
        let kinds = [OF_PRINCIPAL, OF_RESOURCE, SESSION_DURATION, LATEST_VALUE];
        // A request that sets a logging configuration always states its prefix.
        let is_log_prefix = matches!(subject, Subject::Denial { scope, .. } if scope.starts_with("bucket ") && scope.ends_with(LATEST_VALUE));
        !is_log_prefix && kinds.iter().any(|kind| attributes::key(subject, kind).is_some())
    };
    before.seen.retain(|subject| {
        let may_be_restated = !is_attribute(subject) && !grants::is_key_deletion(subject);
        !(matches!(subject, Subject::Denial { .. }) && may_be_restated && after.seen.contains(subject))
    });

    before.seen.extend(widest);
}

/// The denials among the `kept` subjects whose removal the account has lost. A request that keeps them imposes them again.
fn lifted_elsewhere<'s>(
    draft: &Draft<'_>,
    account: AccountId,
    kept: impl Iterator<Item = &'s Subject>,
) -> Result<Vec<(Subject, bool)>, StoreError> {
    let denials = kept
        .filter(|subject| matches!(subject, Subject::Denial { what, .. } if what.is_empty() || what.starts_with('{')));
    let mut denials = Vec::from_iter(denials.map(|denial| (denial.clone(), true)));
    texts::shorten(&mut denials);

    let mut lifted = Vec::new();
    for (denial, _) in denials {
        if restrictions::entry(draft.view(), account, &denial)?.is_some_and(|entry| entry.is_lifted) {
            lifted.push((denial, true));
        }
    }
    Ok(lifted)
}

/// A deleted user or role that comes back is denied everything, because the policies of resources may still name it.
/// A deleted group loses the permissions that only another cell has given it.
fn deleted_identities<'r>(
    draft: &Draft<'_>,
    rows: impl Iterator<Item = &'r ItemRow>,
) -> Result<Vec<(Subject, bool)>, StoreError> {
    let mut before = BTreeMap::new();
    let mut after = BTreeSet::new();
    for ItemRow { account, item, family, key } in
        rows.filter(|row| matches!(row.item.kind, ItemKind::User | ItemKind::Group | ItemKind::Role))
    {
        if item.kind == ItemKind::Group && !restrictions::lacks_changes(draft.view(), *account)? {
            continue;
        }
        if let Some(old) = draft.stored(*family, key)? {
            before.insert(format::decode::<Identity>(&old)?.id, item.kind);
        }
        if let Some(new) = draft.now(*family, key)? {
            after.insert(format::decode::<Identity>(&new)?.id);
        }
    }

    let mut changes = Vec::new();
    for (id, kind) in before.into_iter().filter(|(id, _)| !after.contains(id)) {
        if kind == ItemKind::Group {
            changes.extend(requests::deleted(&id).into_iter().map(|subject| (subject, true)));
            continue;
        }
        if kind == ItemKind::Role {
            changes.push((Subject::RoleSessions(id.clone()), true));
        }
        changes.push((Subject::Denial { scope: id, what: DENY_ALL.into() }, true));
    }
    Ok(changes)
}

/// Records the history of the replication rules. A late change of tags must also reach the replicas that a removed rule
/// has made.
fn changed_replication<'r>(
    draft: &Draft<'_>,
    rows: impl Iterator<Item = &'r ItemRow>,
) -> Result<Vec<(Subject, bool)>, StoreError> {
    let mut subjects = Vec::new();
    for ItemRow { account, item, family, key } in rows.filter(|row| row.item.kind == ItemKind::Replication) {
        let source = buckets::name(&item.name)?;
        let before: Option<Replication> = draft.stored(*family, key)?.as_deref().map(format::decode).transpose()?;
        let after: Option<Replication> = draft.now(*family, key)?.as_deref().map(format::decode).transpose()?;
        subjects.extend(replication_history::entry(&source, before.as_ref(), after.as_ref(), draft.time()));

        if let Some(Replication { rules, .. }) = before
            && restrictions::lacks_changes(draft.view(), *account)?
            && let Some(epoch) = restrictions::recording_epoch(draft.view(), *account)?
        {
            subjects.extend(rules.iter().map(|rule| Subject::copy(&source, &rule.destination.bucket, epoch)));
        }
    }
    Ok(subjects.into_iter().map(|subject| (subject, true)).collect())
}

/// The denials that identities have gained or lost through a group or a managed policy.
fn inherited_denials(draft: &Draft<'_>, account: AccountId) -> Result<Vec<(Subject, bool)>, StoreError> {
    let unchanged = Draft::new(draft.view(), draft.cell.clone(), draft.capacity);
    let mut before = Filter::default();
    let mut after = Filter::default();
    for ItemRow { item, family, key, .. } in ItemRow::all(draft, account)? {
        let value = draft.now(family, &key)?;
        if matches!(item.kind, ItemKind::User | ItemKind::Group | ItemKind::Role)
            && value == draft.stored(family, &key)?
        {
            before.apply(&unchanged, account, &item, value.clone())?;
            after.apply(draft, account, &item, value)?;
        }
    }
    Ok(withdrawals::between(&before.seen, &after.seen))
}

/// Deleting a bucket, a queue or a KMS key says nothing about who should have access if it is restored.
fn is_resource_deleted(draft: &Draft<'_>, row: &ItemRow) -> Result<bool, StoreError> {
    if row.family == buckets::FAMILY {
        return Ok(draft.get(&buckets::state(buckets::id(&row.key[1..])?))?.is_none());
    }
    // A purge deletes the queues of webhooks without unsubscribing them.
    let is_topic = |family, key: &[u8]| family == accounts::FAMILY && AccountTag::of(key) == Some(AccountTag::Topic);
    let is_unsubscribed = row.item.is_webhook() && draft.writes().any(|((family, key), _)| is_topic(*family, key));
    let holds_data = matches!(row.item.kind, ItemKind::KmsKey | ItemKind::Queue) && !is_unsubscribed;
    Ok(holds_data && draft.now(row.family, &row.key)?.is_none())
}

/// Copies report too, because their source may be lost before the control plane has asked it.
fn mark_unreported(draft: &mut Draft<'_>) -> Result<(), StoreError> {
    let mut changed = BTreeSet::new();
    for ((family, key), value) in draft.writes() {
        if *family == accounts::FAMILY && AccountTag::of(key) == Some(AccountTag::Restriction) && value.is_some() {
            changed.insert(account_of(key)?);
        }
    }
    changed.into_iter().for_each(|account| draft.put(keys::restrictions::unreported(account), &()));
    Ok(())
}
