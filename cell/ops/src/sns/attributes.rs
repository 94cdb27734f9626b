//! Validates the attributes of topics and subscriptions. They are stored exactly as the client wrote them, because
//! Terraform reads them back and would report any normalisation as a difference.

use super::{
    SnsOps,
    delivery_policy::{DeliveryPolicy, TopicDeliveryPolicy},
    invalid_parameter, webhook,
};
use crate::{
    OpError,
    identities::IdentityEdit,
    queues::access::{self, MessagingService, POLICY_ATTRIBUTE},
};
use bulkhead_cell_index::{
    keys,
    queue::topic::{Subscription, Topic},
    version::Tags,
    view::IndexView,
};
use bulkhead_cell_limits::{
    sns::{ATTRIBUTE_BYTES_MAX, SUBJECT_CHARACTERS_MAX},
    sqs::MESSAGE_BYTES_RANGE,
};
use serde::{Deserialize, de::DeserializeOwned};

pub const DELIVERY_POLICY_ATTRIBUTE: &str = "DeliveryPolicy";
/// The name of the attribute that holds the URL of a webhook (an HTTP or HTTPS subscription).
pub const ENDPOINT_ATTRIBUTE: &str = "Endpoint";
/// The attribute of a webhook that holds the scheme and host at which it was subscribed. It is not shown to clients.
pub const BASE_URL_ATTRIBUTE: &str = "BulkheadBaseUrl";
pub const MESSAGE_SIZE_ATTRIBUTE: &str = "MaximumMessageSize";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RedrivePolicy {
    dead_letter_target_arn: String,
}

pub fn attribute_value<'a>(attributes: &'a Tags, name: &str) -> Option<&'a str> {
    attributes.iter().find(|(existing_name, _)| existing_name == name).map(|(_, value)| value.as_str())
}

/// Sets an attribute. An empty value removes the attribute.
pub fn set_attribute_value(attributes: &mut Tags, name: &str, value: &str) {
    if attribute_value(attributes, name) != Some(value) {
        attributes.retain(|(existing_name, _)| existing_name != name);
        attributes.extend((!value.is_empty()).then(|| (name.to_owned(), value.to_owned())));
    }
}

pub fn set_topic_attribute(edit: &IdentityEdit<'_>, topic: &mut Topic, name: &str, value: &str) -> Result<(), OpError> {
    let mut stored_value = value.to_owned();
    match (name, value) {
        (POLICY_ATTRIBUTE | DELIVERY_POLICY_ATTRIBUTE | "ArchivePolicy" | "FifoThroughputScope", "")
        | ("KmsMasterKeyId", "" | "alias/aws/sns")
        | ("TracingConfig", "" | "PassThrough") => {}
        ("FifoTopic" | "ContentBasedDeduplication", "" | "false") | ("SignatureVersion", "" | "0") => return Ok(()),
        (_, "" | "0") if name.ends_with("FeedbackRoleArn") || name.ends_with("FeedbackSampleRate") => return Ok(()),
        (POLICY_ATTRIBUTE, _) => stored_value = access::policy_to_store(edit.view, MessagingService::Sns, value)?,
        (DELIVERY_POLICY_ATTRIBUTE, _) => drop(TopicDeliveryPolicy::parse(value)?),
        ("DisplayName", _) => check_subject_or_display_name(name, value)?,
        (MESSAGE_SIZE_ATTRIBUTE, _) => {
            if !value.is_empty() && !value.parse().is_ok_and(|bytes: u32| MESSAGE_BYTES_RANGE.contains(&bytes)) {
                let (min, max) = MESSAGE_BYTES_RANGE.into_inner();
                return Err(invalid_parameter(format!("{name} must be an integer from {min} to {max}.")));
            }
        }
        ("SignatureVersion", _) => {
            return Err(invalid_parameter(
                "SignatureVersion is not supported, because messages are not signed with a certificate. Verify \
                 webhook requests with the subscription's BulkheadSigningSecret.",
            ));
        }
        ("KmsMasterKeyId", _) => {
            return Err(invalid_parameter(
                "KmsMasterKeyId must be empty or alias/aws/sns. Messages are always encrypted with the account's key.",
            ));
        }
        _ => return Err(invalid_parameter(format!("The topic attribute {name} is not supported."))),
    }

    set_attribute_value(&mut topic.attributes, name, &stored_value);
    Ok(())
}

impl SnsOps<'_> {
    pub(super) fn apply_subscription_attribute(
        self,
        view: &IndexView,
        topic_arn: &str,
        subscription: &mut Subscription,
        (name, value): (&str, &str),
    ) -> Result<(), OpError> {
        match (name, value) {
            ("FilterPolicy" | "ReplayPolicy", "" | "{}") | ("FilterPolicyScope", "" | "MessageAttributes") => {
                return Ok(());
            }
            ("FilterPolicy" | "FilterPolicyScope", _) => {
                return Err(invalid_parameter(format!(
                    "{name} is not supported. Use a topic for each kind of message, or filter in the subscriber."
                )));
            }
            ("RawMessageDelivery", _) => {
                let is_raw = value.to_ascii_lowercase().parse();
                subscription.is_raw_delivery =
                    is_raw.map_err(|_| invalid_parameter("RawMessageDelivery must be true or false."))?;
                return Ok(());
            }
            ("RedrivePolicy", "" | "{}") => subscription.dead_letter_queue = None,
            ("RedrivePolicy", _) => {
                let policy: RedrivePolicy = parse_json_attribute(name, value)?;
                let queue = self.authorise_delivery_to_queue(view, topic_arn, &policy.dead_letter_target_arn)?;
                if keys::queues::queue(self.caller.account, &queue).get(view.reader())?.is_none() {
                    return Err(invalid_parameter(format!("The queue {queue} does not exist. Create it first.")));
                }
                subscription.dead_letter_queue = Some(queue);
            }
            (DELIVERY_POLICY_ATTRIBUTE | "SubscriptionRoleArn", "") => {}
            (DELIVERY_POLICY_ATTRIBUTE, _) if webhook::is_webhook_queue(&subscription.queue) => {
                drop(DeliveryPolicy::parse(value)?)
            }
            (DELIVERY_POLICY_ATTRIBUTE, _) => {
                return Err(invalid_parameter("DeliveryPolicy applies only to the protocols https and http."));
            }
            _ => return Err(invalid_parameter(format!("The subscription attribute {name} is not supported."))),
        }

        set_attribute_value(&mut subscription.attributes, name, value);
        Ok(())
    }
}

pub fn check_subject_or_display_name(name: &str, text: &str) -> Result<(), OpError> {
    if text.chars().count() > SUBJECT_CHARACTERS_MAX
        || text.contains(|c: char| c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}'))
    {
        return Err(invalid_parameter(format!(
            "{name} must have at most {SUBJECT_CHARACTERS_MAX} characters, and no control characters."
        )));
    }
    Ok(())
}

pub fn parse_json_attribute<T: DeserializeOwned>(name: &str, json: &str) -> Result<T, OpError> {
    if json.len() > ATTRIBUTE_BYTES_MAX || !json.trim_start().starts_with('{') {
        return Err(invalid_parameter(format!("{name} must be a JSON object of at most {ATTRIBUTE_BYTES_MAX} bytes.")));
    }
    serde_json::from_str(json).map_err(|error| invalid_parameter(format!("{name} is not valid: {error}.")))
}

/// Fuzz target for redrive policies, delivery policies and webhook URLs. Checks that retry delays are bounded and never
/// decrease, and that an accepted URL refers to the allowed host.
#[cfg(any(test, fuzzing))]
pub fn fuzz(input: &[u8]) {
    use bulkhead_cell_limits::sns::{RETRIES_MAX, RETRY_DELAY_SECONDS_MAX};
    let Ok(text) = std::str::from_utf8(input) else { return };
    let _ = (parse_json_attribute::<RedrivePolicy>("", text), TopicDeliveryPolicy::parse(text));
    if let Ok(policy) = DeliveryPolicy::parse(text) {
        let delays: Vec<_> =
            (1..=RETRIES_MAX).chain([u32::MAX]).map(|retry| policy.retry_policy().delay_seconds(retry)).collect();
        assert!(delays.is_sorted() && matches!(delays.last(), Some(1..=RETRY_DELAY_SECONDS_MAX)), "{delays:?}");
    }

    let hosts = bulkhead_model::settings::HostAllowlist::parse("hooks.test").expect("a host");
    if let Ok(uri) =
        super::Endpoint::parse(text).and_then(|endpoint| webhook::parse_allowed_uri(&hosts, &endpoint.address))
    {
        let host = uri.host().map(str::to_ascii_lowercase);
        assert_eq!(
            (uri.scheme_str(), host.as_deref(), uri.port_u16().unwrap_or(443)),
            (Some("https"), Some("hooks.test"), 443)
        );
    }
}
