//! Lists the grants and denials in each kind of configuration row, and makes the row comply with the account's
//! restrictions. A restriction records a removal of access, so that a restore or failover cannot undo it. One traversal
//! does both jobs, so the two cannot disagree.
//!
//! A grant is anything that allows access, such as an `Allow` statement or an ACL entry. A denial is a `Deny`
//! statement, a setting that blocks access, or another value that must not be lost, such as a tag. Each is identified
//! by a scope, which is a string that names the resource, and by a description. To *observe* a grant or denial is to
//! add it to [`RestrictionFilter::observed_restrictions`].

mod identities;
mod tags;

pub use identities::{DENY_ALL, remove_lockout_denial};

use super::{
    ConfigItem, ConfigItemKind,
    attributes::{DEAD_LETTER_QUEUE_SUFFIX, LATEST_VALUE_SUFFIX, RESOURCE_TAGS_SUFFIX},
    rules,
    statements::{self, PolicyDocument},
    withdrawals::{ANY_STATEMENT, Withdrawals},
};
use crate::{
    access::{BucketAccess, Grant, Grantee, ObjectOwnership, Permission, PublicAccessBlock},
    access_logging::LoggingConfig,
    format::{self, Record},
    identity::{Identity, IdentityProvider, ManagedPolicy, UserAccessKey},
    keys,
    named_key::{KeyAlias, KeyState, NamedKey},
    notification::NotificationRules,
    queue::{
        Queue, blocked_sources,
        topic::{Subscription, Topic},
    },
    replication::ReplicationConfig,
    version::{BucketTags, Tags},
    version_lookup::RowReader,
};
use bulkhead_model::{
    AccountId, Timestamp,
    restrictions::{Restriction, Restrictions},
};
use bulkhead_raft_store::{StoreError, record::append_unversioned};
use bytes::Bytes;
use serde::Serialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

const REDRIVE_POLICY: &str = "RedrivePolicy";
const REDRIVE_ALLOW_POLICY: &str = "RedriveAllowPolicy";
const WEBHOOK_DELIVERY_GRANT: &str = "delivery";
const ALIAS_PREFIX: &str = "kms:ResourceAliases=";

/// The kinds of rows that a request can replace or delete as a whole. Each is listed with the first word of its scope,
/// and with a wildcard grant that covers everything that such a row can allow.
const WILDCARD_GRANTS_BY_KIND: [(ConfigItemKind, &str, &str); 5] = [
    (ConfigItemKind::BucketAccess, "bucket", "any acl"),
    (ConfigItemKind::Replication, "bucket", rules::ANY_REPLICATION_RULE),
    (ConfigItemKind::Notifications, "bucket", rules::ANY_NOTIFICATION_RULE),
    (ConfigItemKind::Logging, "bucket", "any logs"),
    (ConfigItemKind::IdentityProvider, "provider", "any client"),
];

/// Removes withdrawn grants from rows, and adds missing denials. The default filter changes nothing.
#[derive(Default)]
pub struct RestrictionFilter {
    pub withdrawals: Withdrawals,
    /// The account's withdrawals up to this time were evicted for lack of space, so any older grant may have been
    /// withdrawn.
    evicted_until: Option<Timestamp>,
    /// Whether the row being filtered may be older than `evicted_until`, so that all of its grants are treated as
    /// withdrawn.
    treats_all_grants_as_withdrawn: bool,
    /// Whether the restrictions arrived after the cell had started to serve the account, so that the tenant may have
    /// edited the rows in the meantime.
    pub restrictions_arrived_late: bool,
    pub rewound_to: Option<Timestamp>,
    /// The condition keys to which no policy of this account refers. The policies of other accounts may still refer to
    /// them.
    pub unused_condition_keys: BTreeSet<String>,
    /// The names of the groups that were processed so far, by id.
    group_names: BTreeMap<String, String>,
    /// The grants and denials of the rows that were processed so far. Each grant is represented by the `RevokedGrant`
    /// entry that would withdraw it.
    pub observed_restrictions: BTreeSet<Restriction>,
    /// The policy texts in the rows that were processed so far, except for inline policies.
    pub policy_texts: Vec<String>,
    /// Wildcard grants that cover everything that the policies, ACLs and rules in the processed rows could allow. They
    /// are listed even for rows that currently allow nothing.
    pub wildcard_grants: BTreeSet<Restriction>,
}

impl RestrictionFilter {
    pub fn new(restrictions: &Restrictions) -> Self {
        let evicted_until = restrictions.get(&Restriction::EvictionMarker).map(|entry| entry.imposed_at);
        Self { withdrawals: Withdrawals::new(restrictions), evicted_until, ..Self::default() }
    }

    pub fn can_change_rows(&self) -> bool {
        self.evicted_until.is_some() || !self.withdrawals.is_empty()
    }

    /// Returns the row's value after the restrictions have been applied, or `None` if the row should not exist.
    pub fn apply(
        &mut self,
        rows: &impl RowReader,
        account: AccountId,
        item: &ConfigItem,
        value: Option<Bytes>,
    ) -> Result<Option<Bytes>, StoreError> {
        let scope = |kind| format!("{kind} {}", String::from_utf8_lossy(&item.name));
        for (_, resource_kind, grant) in WILDCARD_GRANTS_BY_KIND.into_iter().filter(|(kind, ..)| *kind == item.kind) {
            self.wildcard_grants
                .insert(Restriction::RevokedGrant { scope: scope(resource_kind), description: grant.into() });
        }

        let stored_value = match &value {
            Some(stored_value) => stored_value.clone(),
            None if item.kind == ConfigItemKind::BucketAccess => format::encode(&BucketAccess::default()).into(),
            None if item.kind == ConfigItemKind::BucketTags => format::encode(&BucketTags::default()).into(),
            None => return Ok(None),
        };

        if let Some(until) = self.evicted_until {
            self.treats_all_grants_as_withdrawn =
                iam_entity_created_at(item.kind, &stored_value)?.is_none_or(|created| created <= until);
        }

        let new_value = match item.kind {
            ConfigItemKind::User | ConfigItemKind::Group | ConfigItemKind::Role => {
                let before: Identity = format::decode(&stored_value)?;
                let after = self.filter_identity(rows, account, item.kind, before.clone())?;
                (after != before).then(|| format::encode(&after).into())
            }
            ConfigItemKind::Policy => {
                edit_row(&stored_value, |policy| self.filter_managed_policy(&scope("policy"), policy))?
            }
            ConfigItemKind::IdentityProvider => edit_row(&stored_value, |provider: &mut IdentityProvider| {
                self.restore_latest_tags(&scope("provider"), &mut provider.tags);
                provider
                    .client_ids
                    .retain(|client| self.should_keep_grant(&scope("provider"), format!("client {client}")));
            })?,
            ConfigItemKind::KeyAlias => return self.filter_alias(rows, account, stored_value),
            ConfigItemKind::Logging => {
                let logging = self.filter_logging(&scope("bucket"), format::decode(&stored_value)?);
                return Ok(logging.map(|logging| format::encode(&logging).into()));
            }
            ConfigItemKind::KmsKey => {
                let is_missing_alias = self.is_missing_alias(rows, account, &format::decode(&stored_value)?)?;
                let withdrawn_aliases = self.withdrawn_aliases(rows, account, &format::decode(&stored_value)?)?;
                edit_row(&stored_value, |key| {
                    self.filter_kms_key(key, is_missing_alias);
                    tags::save_former_aliases(&mut key.tags, withdrawn_aliases);
                })?
            }
            ConfigItemKind::Queue if item.is_webhook() => {
                if !self.observe_grant_and_check_allowed(&scope("queue"), WEBHOOK_DELIVERY_GRANT.into()) {
                    return Ok(None);
                }
                edit_row(&stored_value, |queue| self.filter_redrive_policy(&scope("queue"), queue))?
            }
            ConfigItemKind::Queue => edit_row(&stored_value, |queue| self.filter_queue(&scope("queue"), queue))?,
            ConfigItemKind::Topic => edit_row(&stored_value, |topic| self.filter_topic(&scope("topic"), topic))?,
            ConfigItemKind::BucketAccess => {
                edit_row(&stored_value, |access| self.filter_bucket_access(&scope("bucket"), access))?
            }
            ConfigItemKind::Replication => {
                edit_row(&stored_value, |replication| self.filter_replication(&scope("bucket"), replication))?
            }
            ConfigItemKind::Notifications => {
                edit_row(&stored_value, |rules| self.filter_notifications(&scope("bucket"), rules))?
            }
            ConfigItemKind::BucketTags => edit_row(&stored_value, |BucketTags(tags): &mut BucketTags| {
                self.restore_latest_tags(&scope("bucket"), tags)
            })?,
            ConfigItemKind::AccessKey => edit_row(&stored_value, |key: &mut UserAccessKey| {
                key.is_active &= !self.treats_all_grants_as_withdrawn
            })?,
            ConfigItemKind::Lifecycle
            | ConfigItemKind::ObjectAcls
            | ConfigItemKind::ObjectTags
            | ConfigItemKind::LostKeyOrLockChange
            | ConfigItemKind::LostObjectLocks
            | ConfigItemKind::DroppedDenyStatements
            | ConfigItemKind::NewerBackup
            | ConfigItemKind::LateRevocation
            | ConfigItemKind::KeyDeletion => None,
        };

        Ok(new_value.or(value))
    }

    /// Applies the restrictions to a KMS alias. An alias that was reassigned points to its new key, or is removed if
    /// the account does not have that key.
    fn filter_alias(
        &mut self,
        rows: &impl RowReader,
        account: AccountId,
        stored_value: Bytes,
    ) -> Result<Option<Bytes>, StoreError> {
        let alias: KeyAlias = format::decode(&stored_value)?;
        let scope = format!("key {}{RESOURCE_TAGS_SUFFIX}", alias.key_id);
        let description = format!("{ALIAS_PREFIX}{}", alias.name);
        self.observed_restrictions
            .insert(Restriction::Denial { scope: scope.clone(), description: description.clone() });
        if !self.observe_grant_and_check_allowed(&scope, description) {
            return Ok(None);
        }

        let is_alias_target_allowed = self
            .observe_grant_and_check_allowed(&format!("{}{LATEST_VALUE_SUFFIX}", alias.name), alias.key_id.to_string());
        let latest_key_id = self.newer_recorded_value(&alias.name, Some(alias.key_id.to_string()));
        Ok(match latest_key_id.and_then(|key| key.parse().ok()) {
            Some(key) if rows.get_row(&keys::named_keys::key(account, key))?.is_some() => {
                Some(format::encode(&KeyAlias { key_id: key, ..alias }).into())
            }
            Some(_) | None => is_alias_target_allowed.then_some(stored_value),
        })
    }

    /// Whether the restrictions record an alias that the key does not have in this cell. A `Deny` statement may depend
    /// on that alias.
    fn is_missing_alias(&self, rows: &impl RowReader, account: AccountId, key: &NamedKey) -> Result<bool, StoreError> {
        let scope = format!("key {}{RESOURCE_TAGS_SUFFIX}", key.id);
        for name in self.withdrawals.imposed_denials(&scope).filter_map(|denial| denial.strip_prefix(ALIAS_PREFIX)) {
            if rows.get_row(&keys::named_keys::alias(account, name))?.is_none_or(|alias| alias.key_id != key.id) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn filter_kms_key(&mut self, key: &mut NamedKey, is_missing_alias: bool) {
        let scope = format!("key {}", key.id);
        self.restore_latest_tags(&scope, &mut key.tags);
        self.filter_policy_keeping_nonempty(&scope, &mut key.policy);
        if matches!(key.state, KeyState::PendingDeletion(_)) {
            self.observed_restrictions.insert(key_deletion_restriction(key));
        }

        let is_blocked = self.should_enable_blocking_setting(&scope, "use", key.state != KeyState::Enabled);
        if (is_blocked || is_missing_alias) && key.state == KeyState::Enabled {
            key.state = KeyState::Disabled;
        }
    }

    fn filter_bucket_access(&mut self, scope: &str, access: &mut BucketAccess) {
        let mut policy = access.policy.take().unwrap_or_default();
        self.filter_policy(scope, &mut policy);
        access.policy = Some(policy).filter(|policy| !policy.is_empty());

        access.acl_grants = access.acl_grants.iter().flat_map(|grant| self.filter_acl_grant(scope, grant)).collect();
        if self.should_enable_blocking_setting(scope, "acls", access.ownership == ObjectOwnership::BucketOwnerEnforced)
        {
            access.ownership = ObjectOwnership::BucketOwnerEnforced;
        }

        let all_blocks_off = PublicAccessBlock {
            block_public_acls: false,
            ignore_public_acls: false,
            block_public_policy: false,
            restrict_public_buckets: false,
        };

        let before = access.public_access_block.unwrap_or(all_blocks_off);
        let after = PublicAccessBlock {
            block_public_acls: self.should_enable_blocking_setting(scope, "new public acls", before.block_public_acls),
            ignore_public_acls: self.should_enable_blocking_setting(scope, "public acls", before.ignore_public_acls),
            block_public_policy: self.should_enable_blocking_setting(
                scope,
                "new public policies",
                before.block_public_policy,
            ),
            restrict_public_buckets: self.should_enable_blocking_setting(
                scope,
                "public policies",
                before.restrict_public_buckets,
            ),
        };

        if after != before {
            access.public_access_block = Some(after);
        }
    }

    /// Returns the permissions of an ACL grant that were not withdrawn. `FULL_CONTROL` is split into its four
    /// permissions if any of them was withdrawn.
    fn filter_acl_grant(&mut self, scope: &str, grant: &Grant) -> Vec<Grant> {
        let grantee = match &grant.grantee {
            Grantee::AllUsers => "everyone",
            Grantee::AuthenticatedUsers => "any account",
            Grantee::Account(id) => id,
        };

        let (kept_permissions, withdrawn_permissions): (Vec<_>, Vec<_>) =
            [Permission::Read, Permission::Write, Permission::ReadAcl, Permission::WriteAcl]
                .into_iter()
                .filter(|permission| [*permission, Permission::FullControl].contains(&grant.permission))
                .partition(|permission| self.should_keep_grant(scope, format!("acl {} {grantee}", *permission as u8)));

        if withdrawn_permissions.is_empty() {
            return vec![grant.clone()];
        }
        kept_permissions.into_iter().map(|permission| Grant { grantee: grant.grantee.clone(), permission }).collect()
    }

    fn filter_replication(&mut self, scope: &str, ReplicationConfig { role_arn: role, rules }: &mut ReplicationConfig) {
        let original_count = rules.len();
        for rule in std::mem::take(rules) {
            let grant = rule.is_enabled.then(|| rules::replication_statement(role, &rule));
            match grant.and_then(|grant| self.allowed_parts_if_withdrawn(scope, grant)) {
                Some(parts) => rules.extend(rules::narrow_replication_rule(&rule, &parts)),
                None => rules.push(rule),
            }
        }

        if rules.len() > original_count {
            rules::make_priorities_unique(rules);
        }

        for replication_exception in
            self.observe_denials_and_find_missing(&format!("{scope} exceptions"), rules::replication_exceptions(rules))
        {
            rules::apply_replication_exception(&replication_exception, rules);
        }
    }

    fn filter_logging(&mut self, scope: &str, mut logging: LoggingConfig) -> Option<LoggingConfig> {
        let grant = format!("logs {}", logging.target_bucket);
        logging.prefix = self
            .newer_recorded_value(&format!("{scope} {grant}"), Some(logging.prefix.clone()))
            .unwrap_or(logging.prefix);
        self.observe_grant_and_check_allowed(scope, grant).then_some(logging)
    }

    fn filter_notifications(&mut self, scope: &str, NotificationRules(rules): &mut NotificationRules) {
        for rule in std::mem::take(rules) {
            match self.allowed_parts_if_withdrawn(scope, rules::notification_statement(&rule)) {
                _ if self.treats_all_grants_as_withdrawn => {}
                Some(parts) => rules.extend(rules::narrow_notification_rule(&rule, &parts)),
                None => rules.push(rule),
            }
        }
    }

    /// Returns the parts of a grant that are still allowed, or `None` if no part of it was withdrawn.
    fn allowed_parts_if_withdrawn(&mut self, scope: &str, grant: Value) -> Option<Vec<Value>> {
        (!self.observe_grant_and_check_allowed(scope, grant.to_string()))
            .then(|| self.withdrawals.still_allowed_parts(scope, &[grant]))
    }

    fn filter_queue(&mut self, scope: &str, queue: &mut Queue) {
        self.restore_latest_tags(scope, &mut queue.tags);
        self.filter_redrive_allow_policy(scope, &mut queue.attributes);
        self.filter_policy_attribute(scope, &mut queue.attributes);
        self.filter_redrive_policy(scope, queue);

        // Keep the longer retention period, because restoring a shorter one would delete messages that the tenant
        // expects to find.
        let latest_value =
            self.newer_recorded_value(&format!("{scope} retention"), Some(queue.retention_seconds.to_string()));
        if let Some(seconds) = latest_value.and_then(|seconds| seconds.parse().ok()) {
            queue.retention_seconds = queue.retention_seconds.max(seconds);
        }
    }

    fn filter_redrive_policy(&mut self, scope: &str, queue: &mut Queue) {
        if let Some(target) = &queue.redrive_policy {
            // This entry is never applied to a queue. It only records the setting, because a cell with a different
            // dead-letter queue may drop messages.
            self.observed_restrictions.insert(Restriction::Denial {
                scope: format!("{scope}{DEAD_LETTER_QUEUE_SUFFIX}"),
                description: value_digest(target),
            });
        }

        if queue
            .redrive_policy
            .take_if(|target| {
                !self.observe_grant_and_check_allowed(scope, format!("dead letters {}", target.dead_letter_queue))
            })
            .is_some()
        {
            queue.attributes.retain(|(name, _)| name != REDRIVE_POLICY);
        }
    }

    fn filter_topic(&mut self, scope: &str, topic: &mut Topic) {
        self.restore_latest_tags(scope, &mut topic.tags);
        self.filter_policy_attribute(scope, &mut topic.attributes);
        topic
            .subscriptions
            .retain(|subscription| self.should_keep_grant(scope, format!("subscription {}", subscription.queue)));

        // Also remove subscriptions that were withdrawn by id. An Unsubscribe request records the id if it cannot find
        // the subscription in its own cell.
        topic.subscriptions.retain(|subscription| {
            self.withdrawals
                .withdrawn_grants(scope)
                .all(|grant| *grant != format!("subscription id {}", subscription.id))
        });

        for Subscription { queue, dead_letter_queue, attributes, .. } in &mut topic.subscriptions {
            // Restore the most recently configured dead-letter queue, without which the subscription could drop
            // messages.
            let policy = attributes.iter().find(|(name, _)| name == REDRIVE_POLICY);
            let current_value =
                dead_letter_queue.as_ref().zip(policy).map(|(target, (_, policy))| format!("{target} {policy}"));
            let latest_value = self.newer_recorded_value(&format!("{scope} {queue} redrive"), current_value);

            if let Some((target, policy)) = latest_value.as_ref().and_then(|latest_value| latest_value.split_once(' '))
            {
                *dead_letter_queue = Some(target.into());
                tags::set_tag(attributes, REDRIVE_POLICY, policy);
            }

            if dead_letter_queue
                .take_if(|target| {
                    !self.observe_grant_and_check_allowed(scope, format!("dead letters {queue} {target}"))
                })
                .is_some()
            {
                attributes.retain(|(name, _)| name != REDRIVE_POLICY);
            }
        }
    }

    /// Returns the value to which the attribute was last set according to the restrictions, or `None` if none is
    /// recorded or it equals `current_value`.
    fn newer_recorded_value(&mut self, scope: &str, current_value: Option<String>) -> Option<String> {
        self.observe_denials_and_find_missing(&format!("{scope}{LATEST_VALUE_SUFFIX}"), Vec::from_iter(current_value))
            .pop()
    }

    fn filter_redrive_allow_policy(&mut self, scope: &str, attributes: &mut Tags) {
        let current_value =
            attributes.iter().find(|(name, _)| name == REDRIVE_ALLOW_POLICY).map(|(_, value)| value.clone());
        if let Some(latest_value) = self.newer_recorded_value(scope, current_value) {
            attributes.retain(|(name, _)| name != REDRIVE_ALLOW_POLICY);
            attributes.push((REDRIVE_ALLOW_POLICY.into(), latest_value));
        }
    }

    fn filter_policy_attribute(&mut self, scope: &str, attributes: &mut Tags) {
        let mut blocked_sources: Vec<_> = blocked_sources::sources(attributes).map(str::to_owned).collect();
        let missing_sources =
            self.observe_denials_and_find_missing(&format!("{scope} sources"), blocked_sources.clone());
        if !missing_sources.is_empty() {
            blocked_sources.extend(missing_sources);
            blocked_sources::set_sources(attributes, &blocked_sources);
        }

        let policy_attribute = attributes.iter().find(|(name, _)| name == "Policy");
        let before = policy_attribute.map(|(_, policy)| policy.clone()).unwrap_or_default();
        let mut after = before.clone();
        self.filter_policy(scope, &mut after);
        if after != before {
            attributes.retain(|(name, _)| name != "Policy");
            attributes.extend((!after.is_empty()).then(|| ("Policy".to_owned(), after)));
        }
    }

    fn filter_policy_keeping_nonempty(&mut self, scope: &str, text: &mut String) {
        let mut original_policy = PolicyDocument::parse(text);
        self.filter_policy(scope, text);
        if text.is_empty() {
            original_policy.disable();
            *text = original_policy.into_text();
        }
    }

    /// Applies the restrictions to a policy document. An empty `text` represents a missing policy.
    fn filter_policy(&mut self, scope: &str, text: &mut String) {
        self.wildcard_grants
            .insert(Restriction::RevokedGrant { scope: scope.into(), description: ANY_STATEMENT.into() });
        self.policy_texts.push(text.clone());
        let missing_statements = self.observe_denials_and_find_missing(scope, PolicyDocument::parse(text).denials());
        self.filter_statements(scope, text, &missing_statements);
    }

    fn filter_statements(&mut self, scope: &str, text: &mut String, added_denials: &[String]) {
        let mut document = PolicyDocument::parse(text);
        let is_withdrawn = |statement: &mut _| {
            !statements::is_denial(statement) && !self.should_keep_grant(scope, statements::canonical_text(statement))
        };
        let withdrawn_statements: Vec<_> = document.statements.extract_if(.., is_withdrawn).collect();
        if withdrawn_statements.is_empty() && added_denials.is_empty() {
            return;
        }

        if !self.treats_all_grants_as_withdrawn {
            // Add back the parts of the withdrawn statements that are still allowed. Skip a part that another statement
            // already covers, because the duplicate would keep granting access after that statement was removed.
            let kept_statements: Vec<_> = document
                .statements
                .iter()
                .map(|statement| statements::parse_grant(&statements::canonical_text(statement)))
                .collect();

            let parts = self.withdrawals.still_allowed_parts(scope, &withdrawn_statements).into_iter();
            let parts = parts.filter(|part| !kept_statements.iter().any(|other| statements::grant_covers(other, part)));
            document.statements.extend(parts.filter_map(|part| match scope.strip_prefix("bucket ") {
                Some(bucket) => statements::remove_inapplicable_actions(part, bucket),
                None => Some(part),
            }));
        }

        document.statements.extend(added_denials.iter().map(|denial| statements::parse_grant(denial)));
        *text = document.into_text();
    }

    fn should_keep_grant(&mut self, scope: &str, description: String) -> bool {
        self.observe_grant_and_check_allowed(scope, description) && !self.treats_all_grants_as_withdrawn
    }

    /// Adds the grant to `observed_restrictions`, and returns true unless a recorded withdrawal affects it.
    fn observe_grant_and_check_allowed(&mut self, scope: &str, description: String) -> bool {
        let grant = statements::parse_grant(&description);
        let is_withdrawn = self.withdrawals.is_withdrawn(scope, &grant);
        self.observed_restrictions.insert(Restriction::RevokedGrant { scope: scope.into(), description });
        !is_withdrawn
    }

    /// Returns whether a setting that blocks access should be on, either because it already is or because a restriction
    /// requires it.
    fn should_enable_blocking_setting(&mut self, scope: &str, name: &str, is_on: bool) -> bool {
        let missing_denials =
            self.observe_denials_and_find_missing(&format!("{scope} {name}"), Vec::from_iter(is_on.then(String::new)));
        is_on || !missing_denials.is_empty()
    }

    fn observe_denials_and_find_missing(&mut self, scope: &str, present_denials: Vec<String>) -> Vec<String> {
        let absent_denials = self
            .withdrawals
            .imposed_denials(scope)
            .filter(|denial| !present_denials.contains(denial))
            .cloned()
            .collect();
        self.observed_restrictions.extend(
            present_denials.into_iter().map(|description| Restriction::Denial { scope: scope.into(), description }),
        );
        absent_denials
    }
}

/// Returns when an identity, an access key or a managed policy was created, or `None` for other kinds of rows. Their
/// ids are never reused, so no withdrawal before that time can apply to them.
fn iam_entity_created_at(kind: ConfigItemKind, stored_value: &[u8]) -> Result<Option<Timestamp>, StoreError> {
    Ok(if matches!(kind, ConfigItemKind::User | ConfigItemKind::Group | ConfigItemKind::Role) {
        Some(format::decode::<Identity>(stored_value)?.created_at)
    } else if kind == ConfigItemKind::Policy {
        Some(format::decode::<ManagedPolicy>(stored_value)?.created_at)
    } else if kind == ConfigItemKind::AccessKey {
        Some(format::decode::<UserAccessKey>(stored_value)?.created_at)
    } else {
        None
    })
}

/// Returns the restriction that records that a KMS key is pending deletion or has been destroyed.
pub fn key_deletion_restriction(key: &NamedKey) -> Restriction {
    Restriction::Denial { scope: format!("key {} deletion", key.id), description: String::new() }
}

/// Returns the restriction that records that a webhook was unsubscribed.
pub fn webhook_restriction(webhook: &ConfigItem) -> Restriction {
    Restriction::RevokedGrant {
        scope: format!("queue {}", String::from_utf8_lossy(&webhook.name)),
        description: WEBHOOK_DELIVERY_GRANT.into(),
    }
}

pub fn is_key_deletion(restriction: &Restriction) -> bool {
    matches!(restriction, Restriction::Denial { scope, .. } if scope.starts_with("key ") && scope.ends_with(" deletion"))
}

pub(super) fn value_digest(value: &impl Serialize) -> String {
    format!("{:032x}", xxhash_rust::xxh3::xxh3_128(&append_unversioned(value, Vec::new())))
}

/// Returns the new value of a row, or `None` if `change` leaves it as it is.
fn edit_row<T: Record + Clone + PartialEq>(
    stored_value: &[u8],
    change: impl FnOnce(&mut T),
) -> Result<Option<Bytes>, StoreError> {
    let before: T = format::decode(stored_value)?;
    let mut after = before.clone();
    change(&mut after);
    Ok((after != before).then(|| format::encode(&after).into()))
}
