//! Blocks the buckets and topics that a queue's or topic's policy has shut out while they were not connected to it.

use super::{recreated::DELETED, rows::ItemRow};
use crate::{
    apply::{draft::Draft, identities},
    format::{self, Record},
    keys::{
        Row, queues,
        restrictions::{paused, withdrawn},
    },
    notification::Notifications,
    queue::{Destination, blocked, topic::Topic},
    restrictions::{
        Item, ItemKind, Paused, Withdrawn, predecessors,
        statements::{self, Document},
        withdrawals::Withdrawals,
    },
    version::Tags,
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_policy::{Notifier, Policy};
use bulkhead_replica::StoreError;
use bulkhead_s3::messaging::Service;

/// Checks the notification rules and subscriptions among `rows`.
pub(super) fn block(draft: &mut Draft<'_>, rows: &[ItemRow], withdrawals: &Withdrawals) -> Result<(), StoreError> {
    for ItemRow { account, item, family, key } in rows {
        let Some(value) = draft.now(*family, key)? else { continue };
        let (service, destinations) = if item.kind == ItemKind::Notifications {
            let Notifications(rules) = format::decode(&value)?;
            (Notifier::S3, Vec::from_iter(rules.into_iter().map(|rule| rule.destination)))
        } else if item.kind == ItemKind::Topic {
            let subscriptions = format::decode::<Topic>(&value)?.subscriptions.into_iter();
            let queues = subscriptions.flat_map(|one| one.dead_letter_queue.into_iter().chain([one.queue]));
            (Notifier::Sns, queues.map(Destination::Queue).collect())
        } else {
            continue;
        };

        let name = &String::from_utf8_lossy(&item.name);
        let source = Source { owner: *account, service, name, withdrawals, now: draft.time() };
        destinations.iter().try_for_each(|destination| source.check(draft, destination))?;
    }
    Ok(())
}

struct Source<'s> {
    owner: AccountId,
    service: Notifier,
    name: &'s str,
    withdrawals: &'s Withdrawals,
    now: Timestamp,
}

impl Source<'_> {
    fn check(&self, draft: &mut Draft<'_>, destination: &Destination) -> Result<(), StoreError> {
        if let Destination::Queue(name) = destination
            && let Some(mut queue) = draft.get(&queues::queue(self.owner, name))?
            && self.block(Service::Sqs, name, &queue.tags, &mut queue.attributes)
        {
            self.store(draft, Item::new(ItemKind::Queue, name), queues::queue(self.owner, name), &queue)?;
        } else if let Destination::Topic(name) = destination
            && let Some(mut topic) = draft.get(&queues::topic(self.owner, name))?
            && self.block(Service::Sns, name, &topic.tags, &mut topic.attributes)
        {
            self.store(draft, Item::new(ItemKind::Topic, name), queues::topic(self.owner, name), &topic)?;
        }
        Ok(())
    }

    /// Changes the destination, and lists it for review.
    fn store<T: Record>(&self, draft: &mut Draft<'_>, item: Item, row: Row<T>, value: &T) -> Result<(), StoreError> {
        if draft.get(&paused(self.owner, &item))?.is_none() {
            let original = draft.now(row.family, &row.key)?;
            draft.put(withdrawn(self.owner, &item), &Withdrawn { item: item.clone(), original });
            draft.put(paused(self.owner, &item), &Paused(item));
        }
        draft.put(row, value);
        identities::next_revision(draft, self.owner)
    }

    /// Blocks the source if the destination denies it, or only a withdrawn statement allows it. Returns whether that is new.
    fn block(&self, service: Service, name: &str, tags: &Tags, attributes: &mut Tags) -> bool {
        let owner = self.owner;
        let decide = |text: &str| {
            let region = region_in(text, [name, self.name].map(|name| format!("{owner}:{name}\"")));
            let source = if self.service == Notifier::S3 {
                format!("arn:aws:s3:::{}", self.name)
            } else {
                format!("arn:aws:sns:{region}:{owner}:{}", self.name)
            };
            let destination = format!("arn:aws:{}:{region}:{owner}:{name}", service.name());
            let delivery = blocked::Delivery { owner, source: &source, destination: &destination, tags };
            delivery.decide(self.service, Policy::of_messaging(text, service).ok().as_ref(), self.now)
        };

        let scope = format!("{} {name}", if service == Service::Sqs { "queue" } else { "topic" });
        let allows = |statement: &String| {
            let mut document = Document::parse("");
            document.statements.push(statements::parse(statement));
            decide(&document.into_text()).allowed
        };
        let source = if self.service == Notifier::S3 { blocked::bucket(self.name) } else { blocked::topic(self.name) };
        // A destination that is created again accepts all sources, whatever the earlier one allowed.
        let earlier = [format!("{DELETED}{scope}"), predecessors::scope(&scope)];
        let is_own = |grant: &&String| {
            earlier.iter().flat_map(|scope| self.withdrawals.grants(scope)).all(|other| other != *grant)
        };
        let has_lost_grant = self.withdrawals.grants(&scope).filter(is_own).any(allows)
            && !self.withdrawals.kept(&scope).any(|statement| allows(&statement))
            && !self.withdrawals.is_lifted(&format!("{scope} sources"), &source);

        let policy = attributes.iter().find(|(name, _)| name == "Policy").map_or("", |(_, text)| text);
        let is_unreadable = !policy.is_empty() && Policy::of_messaging(policy, service).is_err();
        let present = decide(policy);
        let is_new = (is_unreadable || present.is_explicit_deny() || has_lost_grant && !present.allowed)
            && !blocked::contains(attributes, &source);
        if is_new {
            let all: Vec<_> = blocked::sources(attributes).map(String::from).chain([source]).collect();
            blocked::set(attributes, &all);
        }
        is_new
    }
}

/// The index does not know the region in the account's ARNs, but a policy can depend on it only by stating it.
/// ARNs with one of the `known_ends` are preferred.
fn region_in(policy: &str, known_ends: [String; 2]) -> &str {
    let arns = ["arn:aws:sqs:", "arn:aws:sns:"].into_iter().flat_map(|prefix| policy.split(prefix).skip(1));
    let best = arns.filter_map(|rest| rest.split_once(':')).min_by_key(|(region, rest)| {
        (region.contains('*'), *region == "*", !known_ends.iter().any(|end| rest.starts_with(end)))
    });
    best.map_or("", |(region, _)| region)
}
