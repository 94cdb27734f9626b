//! Blocks deliveries from a bucket or topic (the source) to a queue or topic whose policy no longer allows them. A
//! policy is checked only when a notification rule or subscription is created, so a recovery could otherwise bring back
//! one whose permission was withdrawn later.

use super::{config_item_rows::ConfigItemRow, reused_names::DELETED_SCOPE_PREFIX};
use crate::{
    apply::{identities, transaction::Transaction},
    format::{self, Record},
    keys::{
        Row, queues,
        restrictions::{paused_item, saved_original},
    },
    notification::NotificationRules,
    queue::{MessageDestination, blocked_sources, topic::Topic},
    restrictions::{
        ConfigItem, ConfigItemKind, OriginalConfigItem, PausedItem, predecessors,
        statements::{self, PolicyDocument},
        withdrawals::Withdrawals,
    },
    version::Tags,
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_policy::{NotifyingService, Policy};
use bulkhead_raft_store::StoreError;
use bulkhead_s3::messaging::MessagingService;

/// Checks the notification rules and subscriptions among `rows`, and blocks those whose permission was withdrawn.
pub(super) fn block_disallowed_sources(
    transaction: &mut Transaction<'_>,
    rows: &[ConfigItemRow],
    withdrawals: &Withdrawals,
) -> Result<(), StoreError> {
    for ConfigItemRow { account, item, family, key } in rows {
        let Some(value) = transaction.get_raw(*family, key)? else { continue };
        let (service, destinations) = if item.kind == ConfigItemKind::Notifications {
            let NotificationRules(rules) = format::decode(&value)?;
            (NotifyingService::S3, Vec::from_iter(rules.into_iter().map(|rule| rule.destination)))
        } else if item.kind == ConfigItemKind::Topic {
            let subscriptions = format::decode::<Topic>(&value)?.subscriptions.into_iter();
            let queues = subscriptions
                .flat_map(|subscription| subscription.dead_letter_queue.into_iter().chain([subscription.queue]));
            (NotifyingService::Sns, queues.map(MessageDestination::Queue).collect())
        } else {
            continue;
        };

        let name = &String::from_utf8_lossy(&item.name);
        let source = DeliverySource { owner: *account, service, name, withdrawals, now: transaction.time() };
        destinations.iter().try_for_each(|destination| source.block_if_disallowed(transaction, destination))?;
    }

    Ok(())
}

struct DeliverySource<'s> {
    owner: AccountId,
    service: NotifyingService,
    name: &'s str,
    withdrawals: &'s Withdrawals,
    now: Timestamp,
}

impl DeliverySource<'_> {
    fn block_if_disallowed(
        &self,
        transaction: &mut Transaction<'_>,
        destination: &MessageDestination,
    ) -> Result<(), StoreError> {
        if let MessageDestination::Queue(name) = destination
            && let Some(mut queue) = transaction.get(&queues::queue(self.owner, name))?
            && self.add_to_blocklist_if_disallowed(MessagingService::Sqs, name, &queue.tags, &mut queue.attributes)
        {
            self.store_for_review(
                transaction,
                ConfigItem::new(ConfigItemKind::Queue, name),
                queues::queue(self.owner, name),
                &queue,
            )?;
        } else if let MessageDestination::Topic(name) = destination
            && let Some(mut topic) = transaction.get(&queues::topic(self.owner, name))?
            && self.add_to_blocklist_if_disallowed(MessagingService::Sns, name, &topic.tags, &mut topic.attributes)
        {
            self.store_for_review(
                transaction,
                ConfigItem::new(ConfigItemKind::Topic, name),
                queues::topic(self.owner, name),
                &topic,
            )?;
        }

        Ok(())
    }

    /// Stores the changed queue or topic, saves its original value, and lists it for an operator to review.
    fn store_for_review<T: Record>(
        &self,
        transaction: &mut Transaction<'_>,
        item: ConfigItem,
        row: Row<T>,
        value: &T,
    ) -> Result<(), StoreError> {
        if transaction.get(&paused_item(self.owner, &item))?.is_none() {
            let original_value = transaction.get_raw(row.family, &row.key)?;
            transaction
                .put(saved_original(self.owner, &item), &OriginalConfigItem { item: item.clone(), original_value });
            transaction.put(paused_item(self.owner, &item), &PausedItem(item));
        }
        transaction.put(row, value);
        identities::increment_config_revision(transaction, self.owner)
    }

    /// Adds the source to the blocked sources in the destination's `attributes`, if the destination's policy denies it
    /// or only a withdrawn statement allowed it. Returns whether the source was newly blocked.
    fn add_to_blocklist_if_disallowed(
        &self,
        service: MessagingService,
        name: &str,
        tags: &Tags,
        attributes: &mut Tags,
    ) -> bool {
        let owner = self.owner;
        let evaluate_policy = |text: &str| {
            let region = region_in_policy(text, [name, self.name].map(|name| format!("{owner}:{name}\"")));
            let source_arn = if self.service == NotifyingService::S3 {
                format!("arn:aws:s3:::{}", self.name)
            } else {
                format!("arn:aws:sns:{region}:{owner}:{}", self.name)
            };

            let destination_arn = format!("arn:aws:{}:{region}:{owner}:{name}", service.name());
            let delivery = blocked_sources::Delivery {
                owner,
                source: &source_arn,
                destination: &destination_arn,
                destination_tags: tags,
            };
            delivery.evaluate_policy(self.service, Policy::for_messaging(text, service).ok().as_ref(), self.now)
        };

        let scope = format!("{} {name}", if service == MessagingService::Sqs { "queue" } else { "topic" });
        let allows_delivery = |statement: &String| {
            let mut document = PolicyDocument::parse("");
            document.statements.push(statements::parse_grant(statement));
            evaluate_policy(&document.into_text()).allowed
        };

        let blocklist_entry = if self.service == NotifyingService::S3 {
            blocked_sources::entry_for_bucket(self.name)
        } else {
            blocked_sources::entry_for_topic(self.name)
        };

        // Ignore the grants of a deleted queue or topic with the same name. The recreated one accepts all sources,
        // regardless of the old policy.
        let predecessor_scopes = [format!("{DELETED_SCOPE_PREFIX}{scope}"), predecessors::predecessor_scope(&scope)];
        let is_current_resource_grant = |grant: &&String| {
            predecessor_scopes
                .iter()
                .flat_map(|scope| self.withdrawals.withdrawn_grants(scope))
                .all(|other_grant| other_grant != *grant)
        };

        let was_grant_withdrawn =
            self.withdrawals.withdrawn_grants(&scope).filter(is_current_resource_grant).any(allows_delivery)
                && !self.withdrawals.still_allowed_statements(&scope).any(|statement| allows_delivery(&statement))
                && !self.withdrawals.is_denial_lifted(&format!("{scope} sources"), &blocklist_entry);

        let policy = attributes.iter().find(|(name, _)| name == "Policy").map_or("", |(_, text)| text);
        let is_policy_invalid = !policy.is_empty() && Policy::for_messaging(policy, service).is_err();
        let current_decision = evaluate_policy(policy);
        let should_block = (is_policy_invalid
            || current_decision.is_explicit_deny()
            || was_grant_withdrawn && !current_decision.allowed)
            && !blocked_sources::contains(attributes, &blocklist_entry);
        if should_block {
            let blocked_sources: Vec<_> =
                blocked_sources::sources(attributes).map(String::from).chain([blocklist_entry]).collect();
            blocked_sources::set_sources(attributes, &blocked_sources);
        }
        should_block
    }
}

/// Extracts a region from the ARNs in a policy, preferring ARNs that end with one of `preferred_suffixes`. The cell's
/// index does not store the account's region, but a policy can depend on the region only by mentioning it.
fn region_in_policy(policy: &str, preferred_suffixes: [String; 2]) -> &str {
    let arns = ["arn:aws:sqs:", "arn:aws:sns:"].into_iter().flat_map(|prefix| policy.split(prefix).skip(1));
    let best_match = arns.filter_map(|rest| rest.split_once(':')).min_by_key(|(region, rest)| {
        (region.contains('*'), *region == "*", !preferred_suffixes.iter().any(|suffix| rest.starts_with(suffix)))
    });
    best_match.map_or("", |(region, _)| region)
}
