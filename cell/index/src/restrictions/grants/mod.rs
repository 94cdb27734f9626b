//! The grants and denials in each kind of row. One traversal both lists them and makes the row comply with
//! restrictions, so the two cannot disagree.

mod identities;
mod tags;

pub use identities::{DENY_ALL, remove_lockout};

use super::{
    Item, ItemKind,
    attributes::{DEAD_LETTERS, LATEST_VALUE, OF_RESOURCE},
    rules,
    statements::{self, Document},
    withdrawals::{ANY_STATEMENT, Withdrawals},
};
use crate::{
    access::{BucketAccess, Grant, Grantee, Ownership, Permission, PublicAccessBlock},
    format::{self, Record},
    history::Rows,
    identity::{Identity, IdentityProvider, ManagedPolicy, UserKey},
    keys,
    logging::Logging,
    named_key::{Alias, KeyState, NamedKey},
    notification::Notifications,
    queue::{
        Queue, blocked,
        topic::{Subscription, Topic},
    },
    replication::Replication,
    version::{BucketTags, Tags},
};
use bulkhead_model::{
    AccountId, Timestamp,
    restrictions::{Restrictions, Subject},
};
use bulkhead_replica::{StoreError, record::append};
use bytes::Bytes;
use serde::Serialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

const REDRIVE_POLICY: &str = "RedrivePolicy";
const REDRIVE_ALLOW_POLICY: &str = "RedriveAllowPolicy";
const DELIVERY: &str = "delivery";
const ALIAS: &str = "kms:ResourceAliases=";

/// The rows that a request can replace or delete as a whole, with the first word of their scope and their widest grant.
const LISTS_OF_GRANTS: [(ItemKind, &str, &str); 5] = [
    (ItemKind::BucketAccess, "bucket", "any acl"),
    (ItemKind::Replication, "bucket", rules::ANY_REPLICATION),
    (ItemKind::Notifications, "bucket", rules::ANY_NOTIFICATION),
    (ItemKind::Logging, "bucket", "any logs"),
    (ItemKind::Provider, "provider", "any client"),
];

/// Removes withdrawn grants from rows, and adds missing denials. The default filter changes nothing.
#[derive(Default)]
pub struct Filter {
    pub imposed: Withdrawals,
    /// The withdrawals up to this time are not known any more.
    forgotten_until: Option<Timestamp>,
    /// Whether the current row is old enough to be affected by those.
    withdraws_all: bool,
    /// The tenant may have edited the rows without knowing that the withdrawals were missing.
    pub is_late: bool,
    pub rewound_to: Option<Timestamp>,
    /// The condition keys that only the policies of other accounts can test.
    pub untested_keys: BTreeSet<String>,
    /// The names of the groups so far, by id.
    group_names: BTreeMap<String, String>,
    /// The grants and denials of the rows so far.
    pub seen: BTreeSet<Subject>,
    /// The texts of their policies, except inline ones.
    pub documents: Vec<String>,
    /// Grants that include everything that their policies, ACLs and rules could allow, even if those are empty.
    pub widest: BTreeSet<Subject>,
}

impl Filter {
    pub fn new(restrictions: &Restrictions) -> Self {
        let forgotten_until = restrictions.get(&Subject::Forgotten).map(|entry| entry.imposed);
        Self { imposed: Withdrawals::new(restrictions), forgotten_until, ..Self::default() }
    }

    pub fn has_effect(&self) -> bool {
        self.forgotten_until.is_some() || !self.imposed.is_empty()
    }

    /// Returns the value that the row should have.
    pub fn apply(
        &mut self,
        rows: &impl Rows,
        account: AccountId,
        item: &Item,
        value: Option<Bytes>,
    ) -> Result<Option<Bytes>, StoreError> {
        let scope = |kind| format!("{kind} {}", String::from_utf8_lossy(&item.name));
        for (_, resource, grant) in LISTS_OF_GRANTS.into_iter().filter(|(kind, ..)| *kind == item.kind) {
            self.widest.insert(Subject::Grant { scope: scope(resource), what: grant.into() });
        }

        let stored = match &value {
            Some(stored) => stored.clone(),
            None if item.kind == ItemKind::BucketAccess => format::encode(&BucketAccess::default()).into(),
            None if item.kind == ItemKind::BucketTags => format::encode(&BucketTags::default()).into(),
            None => return Ok(None),
        };

        if let Some(until) = self.forgotten_until {
            self.withdraws_all = identity_created(item.kind, &stored)?.is_none_or(|created| created <= until);
        }

        let changed = match item.kind {
            ItemKind::User | ItemKind::Group | ItemKind::Role => {
                let before: Identity = format::decode(&stored)?;
                let after = self.identity(rows, account, item.kind, before.clone())?;
                (after != before).then(|| format::encode(&after).into())
            }
            ItemKind::Policy => edit(&stored, |policy| self.managed_policy(&scope("policy"), policy))?,
            ItemKind::Provider => edit(&stored, |provider: &mut IdentityProvider| {
                self.tags(&scope("provider"), &mut provider.tags);
                provider.clients.retain(|client| self.keeps(&scope("provider"), format!("client {client}")));
            })?,
            ItemKind::Alias => return self.alias(rows, account, stored),
            ItemKind::Logging => {
                let logging = self.logging(&scope("bucket"), format::decode(&stored)?);
                return Ok(logging.map(|logging| format::encode(&logging).into()));
            }
            ItemKind::KmsKey => {
                let lacks_alias = self.lacks_alias(rows, account, &format::decode(&stored)?)?;
                let lost_aliases = self.lost_aliases(rows, account, &format::decode(&stored)?)?;
                edit(&stored, |key| {
                    self.kms_key(key, lacks_alias);
                    tags::save_aliases(&mut key.tags, lost_aliases);
                })?
            }
            ItemKind::Queue if item.is_webhook() => {
                if !self.is_current(&scope("queue"), DELIVERY.into()) {
                    return Ok(None);
                }
                edit(&stored, |queue| self.dead_letters(&scope("queue"), queue))?
            }
            ItemKind::Queue => edit(&stored, |queue| self.queue(&scope("queue"), queue))?,
            ItemKind::Topic => edit(&stored, |topic| self.topic(&scope("topic"), topic))?,
            ItemKind::BucketAccess => edit(&stored, |access| self.bucket_access(&scope("bucket"), access))?,
            ItemKind::Replication => edit(&stored, |replication| self.replication(&scope("bucket"), replication))?,
            ItemKind::Notifications => edit(&stored, |rules| self.notifications(&scope("bucket"), rules))?,
            ItemKind::BucketTags => {
                edit(&stored, |BucketTags(tags): &mut BucketTags| self.tags(&scope("bucket"), tags))?
            }
            ItemKind::AccessKey => edit(&stored, |key: &mut UserKey| key.is_active &= !self.withdraws_all)?,
            ItemKind::Lifecycle
            | ItemKind::ObjectAcls
            | ItemKind::ObjectTags
            | ItemKind::ObjectProtection
            | ItemKind::ObjectLocks
            | ItemKind::ForgottenDenials
            | ItemKind::NewerBackup
            | ItemKind::LateRevocation
            | ItemKind::KeyDeletion => None,
        };
        Ok(changed.or(value))
    }

    /// An alias that was moved follows to its new key, or is left out if the account lacks that key.
    fn alias(&mut self, rows: &impl Rows, account: AccountId, stored: Bytes) -> Result<Option<Bytes>, StoreError> {
        let alias: Alias = format::decode(&stored)?;
        let scope = format!("key {}{OF_RESOURCE}", alias.key);
        let what = format!("{ALIAS}{}", alias.name);
        self.seen.insert(Subject::Denial { scope: scope.clone(), what: what.clone() });
        if !self.is_current(&scope, what) {
            return Ok(None);
        }

        let is_current = self.is_current(&format!("{}{LATEST_VALUE}", alias.name), alias.key.to_string());
        let latest = self.latest(&alias.name, Some(alias.key.to_string()));
        Ok(match latest.and_then(|key| key.parse().ok()) {
            Some(key) if rows.row(&keys::named_keys::key(account, key))?.is_some() => {
                Some(format::encode(&Alias { key, ..alias }).into())
            }
            Some(_) | None => is_current.then_some(stored),
        })
    }

    /// Whether the key has since been given an alias, which a `Deny` statement may test.
    fn lacks_alias(&self, rows: &impl Rows, account: AccountId, key: &NamedKey) -> Result<bool, StoreError> {
        let scope = format!("key {}{OF_RESOURCE}", key.id);
        for name in self.imposed.denials(&scope).filter_map(|denial| denial.strip_prefix(ALIAS)) {
            if rows.row(&keys::named_keys::alias(account, name))?.is_none_or(|alias| alias.key != key.id) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn kms_key(&mut self, key: &mut NamedKey, lacks_alias: bool) {
        let scope = format!("key {}", key.id);
        self.tags(&scope, &mut key.tags);
        self.required_policy(&scope, &mut key.policy);
        if matches!(key.state, KeyState::PendingDeletion(_)) {
            self.seen.insert(key_deletion(key));
        }
        let is_blocked = self.block(&scope, "use", key.state != KeyState::Enabled);
        if (is_blocked || lacks_alias) && key.state == KeyState::Enabled {
            key.state = KeyState::Disabled;
        }
    }

    fn bucket_access(&mut self, scope: &str, access: &mut BucketAccess) {
        let mut policy = access.policy.take().unwrap_or_default();
        self.policy(scope, &mut policy);
        access.policy = Some(policy).filter(|policy| !policy.is_empty());

        access.grants = access.grants.iter().flat_map(|grant| self.acl_grant(scope, grant)).collect();
        if self.block(scope, "acls", access.ownership == Ownership::Enforced) {
            access.ownership = Ownership::Enforced;
        }

        let open = PublicAccessBlock { new_acls: false, acls: false, new_policies: false, policies: false };
        let before = access.block.unwrap_or(open);
        let after = PublicAccessBlock {
            new_acls: self.block(scope, "new public acls", before.new_acls),
            acls: self.block(scope, "public acls", before.acls),
            new_policies: self.block(scope, "new public policies", before.new_policies),
            policies: self.block(scope, "public policies", before.policies),
        };
        if after != before {
            access.block = Some(after);
        }
    }

    /// The parts of a grant that were not withdrawn.
    fn acl_grant(&mut self, scope: &str, grant: &Grant) -> Vec<Grant> {
        let grantee = match &grant.to {
            Grantee::Everyone => "everyone",
            Grantee::AnyAccount => "any account",
            Grantee::Account(id) => id,
        };
        let (kept, withdrawn): (Vec<_>, Vec<_>) =
            [Permission::Read, Permission::Write, Permission::ReadAcl, Permission::WriteAcl]
                .into_iter()
                .filter(|part| [*part, Permission::FullControl].contains(&grant.permission))
                .partition(|part| self.keeps(scope, format!("acl {} {grantee}", *part as u8)));

        if withdrawn.is_empty() {
            return vec![grant.clone()];
        }
        kept.into_iter().map(|permission| Grant { to: grant.to.clone(), permission }).collect()
    }

    fn replication(&mut self, scope: &str, Replication { role, rules }: &mut Replication) {
        let count = rules.len();
        for rule in std::mem::take(rules) {
            let grant = rule.is_enabled.then(|| rules::of_replication(role, &rule));
            match grant.and_then(|grant| self.remaining_parts(scope, grant)) {
                Some(parts) => rules.extend(rules::narrow_replication(&rule, &parts)),
                None => rules.push(rule),
            }
        }
        if rules.len() > count {
            rules::separate_priorities(rules);
        }

        for exception in self.missing_denials(&format!("{scope} exceptions"), rules::exceptions(rules)) {
            rules::apply_to_all(&exception, rules);
        }
    }

    fn logging(&mut self, scope: &str, mut logging: Logging) -> Option<Logging> {
        let grant = format!("logs {}", logging.target);
        logging.prefix =
            self.latest(&format!("{scope} {grant}"), Some(logging.prefix.clone())).unwrap_or(logging.prefix);
        self.is_current(scope, grant).then_some(logging)
    }

    fn notifications(&mut self, scope: &str, Notifications(rules): &mut Notifications) {
        for rule in std::mem::take(rules) {
            match self.remaining_parts(scope, rules::of_notification(&rule)) {
                _ if self.withdraws_all => {}
                Some(parts) => rules.extend(rules::narrow_notification(&rule, &parts)),
                None => rules.push(rule),
            }
        }
    }

    /// `None` if no part of the grant was withdrawn.
    fn remaining_parts(&mut self, scope: &str, grant: Value) -> Option<Vec<Value>> {
        (!self.is_current(scope, grant.to_string())).then(|| self.imposed.remainders(scope, &[grant]))
    }

    fn queue(&mut self, scope: &str, queue: &mut Queue) {
        self.tags(scope, &mut queue.tags);
        self.redrive_allow_policy(scope, &mut queue.attributes);
        self.policy_attribute(scope, &mut queue.attributes);
        self.dead_letters(scope, queue);

        // A shorter period from the past would delete messages that the tenant expects to find.
        let latest = self.latest(&format!("{scope} retention"), Some(queue.retention_seconds.to_string()));
        if let Some(seconds) = latest.and_then(|seconds| seconds.parse().ok()) {
            queue.retention_seconds = queue.retention_seconds.max(seconds);
        }
    }

    fn dead_letters(&mut self, scope: &str, queue: &mut Queue) {
        if let Some(to) = &queue.dead_letters {
            // This only tells that a cell with another setting may drop messages.
            self.seen.insert(Subject::Denial { scope: format!("{scope}{DEAD_LETTERS}"), what: digest(to) });
        }
        if queue.dead_letters.take_if(|to| !self.is_current(scope, format!("dead letters {}", to.queue))).is_some() {
            queue.attributes.retain(|(name, _)| name != REDRIVE_POLICY);
        }
    }

    fn topic(&mut self, scope: &str, topic: &mut Topic) {
        self.tags(scope, &mut topic.tags);
        self.policy_attribute(scope, &mut topic.attributes);
        topic.subscriptions.retain(|one| self.keeps(scope, format!("subscription {}", one.queue)));
        // Only a request that cannot find the subscription records its id.
        topic
            .subscriptions
            .retain(|one| self.imposed.grants(scope).all(|grant| *grant != format!("subscription id {}", one.id)));

        for Subscription { queue, dead_letter_queue, attributes, .. } in &mut topic.subscriptions {
            // Without its latest dead-letter queue, the subscription could drop messages.
            let policy = attributes.iter().find(|(name, _)| name == REDRIVE_POLICY);
            let present = dead_letter_queue.as_ref().zip(policy).map(|(to, (_, policy))| format!("{to} {policy}"));
            let latest = self.latest(&format!("{scope} {queue} redrive"), present);
            if let Some((to, policy)) = latest.as_ref().and_then(|latest| latest.split_once(' ')) {
                *dead_letter_queue = Some(to.into());
                tags::set(attributes, REDRIVE_POLICY, policy);
            }

            if dead_letter_queue.take_if(|to| !self.is_current(scope, format!("dead letters {queue} {to}"))).is_some() {
                attributes.retain(|(name, _)| name != REDRIVE_POLICY);
            }
        }
    }

    /// The last value that an attribute was given, if that is not the `present` one.
    fn latest(&mut self, scope: &str, present: Option<String>) -> Option<String> {
        self.missing_denials(&format!("{scope}{LATEST_VALUE}"), Vec::from_iter(present)).pop()
    }

    fn redrive_allow_policy(&mut self, scope: &str, attributes: &mut Tags) {
        let present = attributes.iter().find(|(name, _)| name == REDRIVE_ALLOW_POLICY).map(|(_, value)| value.clone());
        if let Some(latest) = self.latest(scope, present) {
            attributes.retain(|(name, _)| name != REDRIVE_ALLOW_POLICY);
            attributes.push((REDRIVE_ALLOW_POLICY.into(), latest));
        }
    }

    fn policy_attribute(&mut self, scope: &str, attributes: &mut Tags) {
        let mut blocked: Vec<_> = blocked::sources(attributes).map(str::to_owned).collect();
        let missing = self.missing_denials(&format!("{scope} sources"), blocked.clone());
        if !missing.is_empty() {
            blocked.extend(missing);
            blocked::set(attributes, &blocked);
        }

        let stored = attributes.iter().find(|(name, _)| name == "Policy");
        let before = stored.map(|(_, policy)| policy.clone()).unwrap_or_default();
        let mut after = before.clone();
        self.policy(scope, &mut after);
        if after != before {
            attributes.retain(|(name, _)| name != "Policy");
            attributes.extend((!after.is_empty()).then(|| ("Policy".to_owned(), after)));
        }
    }

    fn required_policy(&mut self, scope: &str, text: &mut String) {
        let mut before = Document::parse(text);
        self.policy(scope, text);
        if text.is_empty() {
            before.disable();
            *text = before.into_text();
        }
    }

    /// An empty text stands for a missing policy.
    fn policy(&mut self, scope: &str, text: &mut String) {
        self.widest.insert(Subject::Grant { scope: scope.into(), what: ANY_STATEMENT.into() });
        self.documents.push(text.clone());
        let missing = self.missing_denials(scope, Document::parse(text).denials());
        self.statements(scope, text, &missing);
    }

    fn statements(&mut self, scope: &str, text: &mut String, added: &[String]) {
        let mut document = Document::parse(text);
        let is_withdrawn = |one: &mut _| !statements::is_denial(one) && !self.keeps(scope, statements::canonical(one));
        let withdrawn: Vec<_> = document.statements.extract_if(.., is_withdrawn).collect();
        if withdrawn.is_empty() && added.is_empty() {
            return;
        }

        if !self.withdraws_all {
            // A part that repeats a kept statement would outlast the removal of that statement.
            let kept: Vec<_> =
                document.statements.iter().map(|one| statements::parse(&statements::canonical(one))).collect();
            let parts = self.imposed.remainders(scope, &withdrawn).into_iter();
            let parts = parts.filter(|part| !kept.iter().any(|other| statements::includes(other, part)));
            document.statements.extend(parts.filter_map(|part| match scope.strip_prefix("bucket ") {
                Some(bucket) => statements::fit_to_bucket(part, bucket),
                None => Some(part),
            }));
        }
        document.statements.extend(added.iter().map(|denial| statements::parse(denial)));
        *text = document.into_text();
    }

    fn keeps(&mut self, scope: &str, what: String) -> bool {
        self.is_current(scope, what) && !self.withdraws_all
    }

    /// Whether a grant is not known to be withdrawn.
    fn is_current(&mut self, scope: &str, what: String) -> bool {
        let grant = statements::parse(&what);
        let is_withdrawn = self.imposed.is_withdrawn(scope, &grant);
        self.seen.insert(Subject::Grant { scope: scope.into(), what });
        !is_withdrawn
    }

    /// Returns whether a setting that blocks access should be on.
    fn block(&mut self, scope: &str, name: &str, is_on: bool) -> bool {
        let missing = self.missing_denials(&format!("{scope} {name}"), Vec::from_iter(is_on.then(String::new)));
        is_on || !missing.is_empty()
    }

    fn missing_denials(&mut self, scope: &str, present: Vec<String>) -> Vec<String> {
        let missing = self.imposed.denials(scope).filter(|denial| !present.contains(denial)).cloned().collect();
        self.seen.extend(present.into_iter().map(|what| Subject::Denial { scope: scope.into(), what }));
        missing
    }
}

/// When an identity, its access key or a managed policy was created. Their ids are never reused.
fn identity_created(kind: ItemKind, stored: &[u8]) -> Result<Option<Timestamp>, StoreError> {
    Ok(if matches!(kind, ItemKind::User | ItemKind::Group | ItemKind::Role) {
        Some(format::decode::<Identity>(stored)?.created)
    } else if kind == ItemKind::Policy {
        Some(format::decode::<ManagedPolicy>(stored)?.created)
    } else if kind == ItemKind::AccessKey {
        Some(format::decode::<UserKey>(stored)?.created)
    } else {
        None
    })
}

/// Records that a key is pending deletion or has been destroyed.
pub fn key_deletion(key: &NamedKey) -> Subject {
    Subject::Denial { scope: format!("key {} deletion", key.id), what: String::new() }
}

/// Records that a webhook was unsubscribed.
pub fn delivery(webhook: &Item) -> Subject {
    Subject::Grant { scope: format!("queue {}", String::from_utf8_lossy(&webhook.name)), what: DELIVERY.into() }
}

pub fn is_key_deletion(subject: &Subject) -> bool {
    matches!(subject, Subject::Denial { scope, .. } if scope.starts_with("key ") && scope.ends_with(" deletion"))
}

pub(super) fn digest(rule: &impl Serialize) -> String {
    format!("{:032x}", xxhash_rust::xxh3::xxh3_128(&append(rule, Vec::new())))
}

/// Returns the new value of a row, or `None` if `change` leaves it as it is.
fn edit<T: Record + Clone + PartialEq>(
    stored: &[u8],
    change: impl FnOnce(&mut T),
) -> Result<Option<Bytes>, StoreError> {
    let before: T = format::decode(stored)?;
    let mut after = before.clone();
    change(&mut after);
    Ok((after != before).then(|| format::encode(&after).into()))
}
