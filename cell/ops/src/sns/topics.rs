//! Creates, changes and deletes SNS topics, and publishes to them. Topics are changed through the same mechanism as the
//! account's IAM identities.

use super::{
    SnsOps,
    attributes::{self, MESSAGE_SIZE_ATTRIBUTE},
    delete_webhook_queue,
    delivery_policy::TopicDeliveryPolicy,
    invalid_parameter, store_topic,
    webhook::is_webhook_queue,
};
use crate::{
    OpError,
    context::run_blocking,
    identities::{self, IdentityError},
    queues::{
        self,
        access::{self, AddPermissionParams, MessagingService, POLICY_ATTRIBUTE},
        content::MessageContent,
    },
};
use bulkhead_cell_index::{
    identity::AccountConfigChange,
    keys,
    queue::{MessageDestination, MessageId, read, topic::Topic},
    restrictions::request_restrictions,
    version::Tags,
};
use bulkhead_cell_limits::{
    queues::TOPICS_PER_ACCOUNT_MAX,
    sns::{TOPIC_MESSAGE_BYTES_DEFAULT, TOPIC_NAME_BYTES_MAX},
};
use std::collections::BTreeMap;

impl SnsOps<'_> {
    /// Creates a topic and returns its ARN. Also succeeds if the topic already exists with these attributes and tags.
    pub async fn create(self, name: &str, attributes: &Tags, tags: &Tags) -> Result<String, OpError> {
        if name.strip_suffix(".fifo").is_some() {
            return Err(invalid_parameter(
                "FIFO topics are not supported. Create a standard topic, without the suffix .fifo.",
            ));
        }

        if !(1..=TOPIC_NAME_BYTES_MAX).contains(&name.len())
            || !name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
        {
            return Err(invalid_parameter(format!(
                "A topic name must be 1 to {TOPIC_NAME_BYTES_MAX} letters, digits, hyphens or underscores."
            )));
        }

        identities::commit_edit(self.node, self.caller, |edit| {
            let existing = keys::queues::topic(edit.account, name).get(edit.view.reader())?;
            self.authorise("sns:CreateTopic", name, existing.as_ref())?;
            let mut topic = existing.clone().unwrap_or_else(|| Topic {
                name: name.to_owned(),
                created_at: edit.now,
                subscriptions: Vec::new(),
                attributes: Tags::new(),
                tags: Tags::new(),
            });

            if !tags.is_empty() {
                self.authorise("sns:TagResource", name, existing.as_ref())?;
                add_tags(&mut topic, tags)?;
            }

            attributes
                .iter()
                .try_for_each(|(name, value)| attributes::set_topic_attribute(edit, &mut topic, name, value))?;

            match existing {
                Some(existing) if existing == topic || edit.was_already_executed => Ok(()),
                Some(_) => Err(invalid_parameter("The topic already exists with different attributes or tags.")),
                None if read::topics(edit.view.reader(), edit.account)?.len() >= TOPICS_PER_ACCOUNT_MAX => {
                    let message = format!("An account can have at most {TOPICS_PER_ACCOUNT_MAX} topics.");
                    Err(OpError::Messaging { code: "TopicLimitExceeded", message })
                }
                None => store_topic(edit, topic),
            }
        })
        .await?;

        Ok(self.arn(name))
    }

    /// Deletes a topic and the undelivered messages of its webhooks. Succeeds if the topic does not exist.
    pub async fn delete(self, arn: &str) -> Result<(), OpError> {
        identities::commit_edit(self.node, self.caller, |edit| {
            if edit.was_already_executed {
                return Ok(());
            }

            if let Some(topic) = self.find_authorised_topic(edit.view, "sns:DeleteTopic", arn)? {
                topic.subscriptions.into_iter().for_each(|subscription| delete_webhook_queue(edit, subscription));
                edit.changes.push(AccountConfigChange::Topic { name: topic.name, topic: None });
            }

            edit.record_restrictions_if_needed(request_restrictions::for_resource_deleted(&format!(
                "topic {}",
                arn.rsplit(':').next().unwrap_or(arn)
            )))
        })
        .await
    }

    /// Returns the ARNs of all topics.
    pub async fn list(self) -> Result<Vec<String>, OpError> {
        Ok(self.all_topics("sns:ListTopics").await?.iter().map(|topic| self.arn(&topic.name)).collect())
    }

    pub(super) async fn all_topics(self, action: &str) -> Result<Vec<Topic>, OpError> {
        self.authorise(action, "*", None)?;
        let view = self.node.linearizable_view(self.caller).await?;
        let account = self.caller.account;
        run_blocking(self.node, move || Ok(read::topics(view.reader(), account)?)).await
    }

    pub async fn attributes(self, arn: &str) -> Result<BTreeMap<String, String>, OpError> {
        let view = self.node.linearizable_view(self.caller).await?;
        let owner = self.caller.account;
        let topic = self.require_authorised_topic(&view, "sns:GetTopicAttributes", arn)?;

        // Report a default policy if the topic has none, because Terraform expects every topic to have one. The default
        // has the same effect as no policy.
        let policy = access::render_policy(&view, &topic.attributes)?.unwrap_or_else(|| {
            let statement_fields = format!(r#""Effect":"Allow","Principal":{{"AWS":"arn:aws:iam::{owner}:root"}},"Action":"SNS:*","Resource":"{arn}""#);
            format!(r#"{{"Version":"2012-10-17","Statement":[{{"Sid":"Owner",{statement_fields}}}]}}"#)
        });

        let confirmed_count = topic.subscriptions.iter().filter(|subscription| subscription.is_confirmed).count();
        let derived_attributes = [
            (POLICY_ATTRIBUTE, policy),
            ("EffectiveDeliveryPolicy", TopicDeliveryPolicy::effective_json(&topic)?),
            ("TopicArn", arn.to_owned()),
            ("Owner", owner.to_string()),
            (
                "DisplayName",
                attributes::attribute_value(&topic.attributes, "DisplayName").unwrap_or_default().to_owned(),
            ),
            ("SubscriptionsConfirmed", confirmed_count.to_string()),
            ("SubscriptionsPending", (topic.subscriptions.len() - confirmed_count).to_string()),
            ("SubscriptionsDeleted", "0".to_owned()),
        ];

        let mut all_attributes = BTreeMap::from_iter(topic.attributes);
        all_attributes.extend(derived_attributes.map(|(name, value)| (name.to_owned(), value)));
        Ok(all_attributes)
    }

    pub async fn set_attribute(self, arn: &str, name: &str, value: &str) -> Result<(), OpError> {
        self.update_topic("sns:SetTopicAttributes", arn, |edit, topic| {
            attributes::set_topic_attribute(edit, topic, name, value)
        })
        .await
    }

    pub async fn add_permission(self, arn: &str, permission: AddPermissionParams<'_>) -> Result<(), OpError> {
        self.update_topic("sns:AddPermission", arn, |_, topic| {
            access::add_permission(MessagingService::Sns, arn, &mut topic.attributes, permission)
        })
        .await
    }

    pub async fn remove_permission(self, arn: &str, label: &str) -> Result<(), OpError> {
        self.update_topic("sns:RemovePermission", arn, |_, topic| {
            access::remove_permission(MessagingService::Sns, &mut topic.attributes, label)
        })
        .await
    }

    pub async fn tags(self, arn: &str) -> Result<Tags, OpError> {
        Ok(self
            .require_authorised_topic(&self.node.linearizable_view(self.caller).await?, "sns:ListTagsForResource", arn)?
            .tags)
    }

    pub async fn tag(self, arn: &str, tags: &Tags) -> Result<(), OpError> {
        self.update_topic("sns:TagResource", arn, |edit, topic| {
            add_tags(topic, tags)?;
            edit.record_restrictions_if_needed(request_restrictions::for_tags_set(
                &format!("topic {}", topic.name),
                tags,
            ))
        })
        .await
    }

    pub async fn untag(self, arn: &str, keys: &[String]) -> Result<(), OpError> {
        self.update_topic("sns:UntagResource", arn, |edit, topic| {
            identities::remove_tags(&mut topic.tags, keys);
            edit.record_restrictions_if_needed(request_restrictions::for_tags_removed(
                &format!("topic {}", topic.name),
                keys,
            ))
        })
        .await
    }

    /// Publishes the messages to the topic. One command stores every message for every confirmed subscription.
    /// `too_large_code` is the error code for messages that together exceed the topic's `MaximumMessageSize`.
    pub async fn publish(
        self,
        arn: &str,
        mut messages: Vec<MessageContent>,
        too_large_code: &'static str,
    ) -> Result<Vec<MessageId>, OpError> {
        let topic =
            self.require_authorised_topic(&self.node.linearizable_view(self.caller).await?, "sns:Publish", arn)?;
        let total_bytes: usize = messages.iter().map(MessageContent::size).sum();
        let bytes_max = attributes::attribute_value(&topic.attributes, MESSAGE_SIZE_ATTRIBUTE)
            .and_then(|text| text.parse().ok())
            .unwrap_or(TOPIC_MESSAGE_BYTES_DEFAULT);
        if total_bytes > bytes_max {
            let message = format!(
                "The request has {total_bytes} bytes of messages and attributes. The topic's {MESSAGE_SIZE_ATTRIBUTE} \
                 is {bytes_max}."
            );
            return Err(OpError::Messaging { code: too_large_code, message });
        }

        for content in messages.iter_mut().filter(|content| content.protocol_texts().next().is_some()) {
            for subscription in topic.subscriptions.iter().filter(|candidate| is_webhook_queue(&candidate.queue)) {
                let (protocol, _) = self.protocol_and_endpoint(subscription);
                content.system_attributes.insert(subscription.id.to_string(), protocol.to_owned());
            }
        }

        let messages: Vec<_> = messages.into_iter().map(|content| (content, None)).collect();
        queues::send(self.node, self.caller, (MessageDestination::Topic(topic.name), topic.created_at), &messages).await
    }
}

fn add_tags(topic: &mut Topic, tags: &Tags) -> Result<(), OpError> {
    let old_tags = topic.tags.clone();
    identities::merge_tags(&mut topic.tags, tags.clone());
    topic.tags.sort();
    identities::check_tags(&old_tags, &topic.tags).map_err(|error| match error {
        OpError::Identity(error @ IdentityError::LimitExceeded { .. }) => {
            OpError::Messaging { code: "TagLimitExceeded", message: error.to_string() }
        }
        other => other,
    })
}
