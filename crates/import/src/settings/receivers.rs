//! Finds the event rules of the source whose events would reach nobody after the cutover.

use super::{Settings, document::NOTIFICATIONS};
use crate::{Destination, Error, Result, limits};
use bulkhead_s3::{minio::notification_target_name, xml::Element};
use http::{Method, StatusCode};
use std::collections::BTreeSet;

impl Settings<'_> {
    /// Returns the names of the targets of a bucket's rules that have no confirmed receiver, and warns about each. Only
    /// a topic's subscription can be confirmed: nothing shows that an application reads a queue.
    ///
    /// # Errors
    /// Fails if a side cannot be read.
    pub async fn targets_without_receiver(&self, bucket: &str, destination: &Destination) -> Result<BTreeSet<String>> {
        let mut targets = target_names(NOTIFICATIONS.read(self.source.get(bucket, "")).await?.as_ref());
        let imported = target_names(NOTIFICATIONS.read(destination.request(Method::GET, bucket, "")).await?.as_ref());
        if !imported.is_empty() {
            let topics = topics_with_receiver(destination).await?;
            targets.retain(|name| !(imported.contains(name) && topics.contains(name)));
        }

        for name in &targets {
            let reason = if imported.contains(name) {
                format!(
                    "no topic {name} has a confirmed subscription. A webhook that was written for MinIO does not \
                     confirm its own, so open the SubscribeURL that it has received. Bulkhead sends nothing to brokers \
                     such as Kafka or MQTT"
                )
            } else {
                "its rules are not imported".to_owned()
            };
            let message = format!("the events for {name} have no confirmed receiver, because {reason}");
            self.findings.warning(format_args!("bucket {bucket}"), message);
        }
        Ok(targets)
    }

    /// Stores the imported rules again. A rule chooses between the topic and the queue of a name when it is stored, and
    /// the topic may have been created since.
    ///
    /// # Errors
    /// Fails if the rules cannot be read or written.
    pub async fn resolve_targets(&self, bucket: &str, destination: &Destination) -> Result<()> {
        let Some(rules) = NOTIFICATIONS.read(destination.request(Method::GET, bucket, "")).await? else {
            return Ok(());
        };

        match NOTIFICATIONS.write(destination, bucket, Some(rules)).await {
            Err(error) if error.status() == Some(StatusCode::BAD_REQUEST) => Err(Error::Usage(format!(
                "{error}. Create the target again, or remove its rule from the source and run the import"
            ))),
            result => result,
        }
    }
}

fn target_names(configuration: Option<&Element>) -> BTreeSet<String> {
    let name = |rule: &Element| {
        let target = ["Queue", "Topic", "CloudFunction"].iter().find_map(|element| rule.child(element));
        let arn = target.map_or(&rule.name, |target| &target.text);
        notification_target_name(arn).unwrap_or(last_field(arn)).to_owned()
    };
    configuration.into_iter().flat_map(|configuration| &configuration.children).map(name).collect()
}

fn last_field(arn: &str) -> &str {
    arn.rsplit_once(':').map_or(arn, |(_, name)| name)
}

async fn topics_with_receiver(destination: &Destination) -> Result<BTreeSet<String>> {
    let mut topics = BTreeSet::new();
    let mut token: Option<String> = None;
    for _ in 0..limits::SUBSCRIPTION_PAGES_MAX {
        let parameters = Vec::from_iter(token.as_deref().map(|token| ("NextToken", token)));
        let call = destination.sns("ListSubscriptions", &parameters);
        let response = call.parse_tree(&call.send().await?, "ListSubscriptionsResponse")?;
        let page =
            response.child("ListSubscriptionsResult").ok_or_else(|| call.invalid_response("it has no result"))?;

        // A subscription has no ARN until it is confirmed.
        let subscriptions = page.children_named("Subscriptions").flat_map(|list| &list.children);
        let confirmed = subscriptions.filter(|member| member.text_of("SubscriptionArn").starts_with("arn:"));
        topics.extend(confirmed.map(|member| last_field(member.text_of("TopicArn")).to_owned()));

        token = page.child("NextToken").map(|token| token.text.clone());
        if token.is_none() {
            return Ok(topics);
        }
    }
    Err(Error::invalid_response("ListSubscriptions", "the list does not end"))
}
