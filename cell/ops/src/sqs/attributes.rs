//! Reads, validates and sets the attributes of an SQS queue. An attribute is returned exactly as it was set, because
//! Terraform polls until it reads back the value that it wrote.

use super::{SqsOps, fifo_unsupported, redrive, sqs_error};
use crate::{
    OpError,
    context::run_blocking,
    queues::{
        access::{self, MessagingService, POLICY_ATTRIBUTE},
        message_validation::first_forbidden_character,
    },
};
use bulkhead_cell_index::{
    keys::queues,
    queue::{Queue, RedrivePolicy, blocked_sources, read},
    version::Tags,
    view::IndexView,
};
use bulkhead_cell_limits::sqs::{
    DATA_KEY_REUSE_SECONDS_RANGE, DELAY_SECONDS_RANGE, MESSAGE_BYTES_RANGE, RETENTION_SECONDS_RANGE,
    VISIBILITY_SECONDS_RANGE, WAIT_SECONDS_RANGE,
};
use std::{collections::BTreeMap, ops::RangeInclusive};

const DEFAULT_KMS_KEY_ALIAS: &str = "alias/aws/sqs";
const COUNT_ATTRIBUTES: [&str; 3] =
    ["ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible", "ApproximateNumberOfMessagesDelayed"];
const FIFO_ATTRIBUTES: [&str; 4] =
    ["FifoQueue", "ContentBasedDeduplication", "DeduplicationScope", "FifoThroughputLimit"];
/// The attributes that are stored as text. Setting such an attribute to an empty value removes it.
const TEXT_ATTRIBUTES: [&str; 6] = [
    POLICY_ATTRIBUTE,
    redrive::REDRIVE_POLICY_ATTRIBUTE,
    redrive::REDRIVE_ALLOW_POLICY_ATTRIBUTE,
    "KmsMasterKeyId",
    "KmsDataKeyReusePeriodSeconds",
    "SqsManagedSseEnabled",
];

impl SqsOps<'_> {
    /// Returns the requested attributes of a queue. `All` omits the Bulkhead-specific attributes, which typed SDK
    /// clients do not recognise.
    pub async fn attributes(&self, name: &str, requested: &[String]) -> Result<BTreeMap<String, String>, OpError> {
        let view = self.node.linearizable_view(self.caller).await?;
        let queue = self.require_authorised_queue(&view, name)?;
        let is_requested = |name: &str| requested.iter().any(|requested| requested == name || requested == "All");
        let mut values = settable_attributes(&queue);
        let blocked_sources = values.remove(blocked_sources::ATTRIBUTE_NAME).unwrap_or_default();
        values.extend(
            requested
                .iter()
                .find(|name| *name == blocked_sources::ATTRIBUTE_NAME)
                .map(|name| (name.clone(), blocked_sources)),
        );

        values.extend(
            access::render_policy(&view, &queue.attributes)?.map(|policy| (POLICY_ATTRIBUTE.to_owned(), policy)),
        );
        values.insert("QueueArn".into(), self.arn(name));
        values.insert("CreatedTimestamp".into(), queue.created_at.unix_seconds().to_string());
        values.insert("LastModifiedTimestamp".into(), queue.modified_at.unix_seconds().to_string());
        for attribute in requested {
            if !values.contains_key(attribute)
                && !["All"]
                    .iter()
                    .chain(&COUNT_ATTRIBUTES)
                    .chain(&FIFO_ATTRIBUTES)
                    .chain(&TEXT_ATTRIBUTES)
                    .any(|attribute_name| attribute_name == attribute)
            {
                values.insert(attribute.clone(), self.extension_attribute(&view, name, attribute)?.to_string());
            }
        }

        if COUNT_ATTRIBUTES.into_iter().any(is_requested) {
            let queue_key = (self.caller.account, queue.id);
            let now = view.last_command_time()?.max(self.node.env.clock.wall_time());
            let counts =
                run_blocking(self.node, move || Ok(read::message_counts(view.reader(), queue_key, now)?)).await?;
            let counts = [counts.visible, counts.in_flight, counts.delayed].map(|count| count.to_string());
            values.extend(COUNT_ATTRIBUTES.map(String::from).into_iter().zip(counts));
        }

        values.retain(|name, _| is_requested(name));
        Ok(values)
    }

    /// Returns the value of a Bulkhead-specific attribute, which AWS does not have. Messages of the account that could
    /// not be delivered to any queue are counted under an empty queue name.
    fn extension_attribute(&self, view: &IndexView, queue_name: &str, attribute: &str) -> Result<u64, OpError> {
        let account = self.caller.account;
        let reader = view.reader();
        let activity = |name| queues::activity(account, name).get(reader).map(Option::unwrap_or_default);
        Ok(match attribute {
            "BulkheadDroppedMessages" => activity(queue_name)?.dropped_count,
            "BulkheadExpiredMessages" => activity(queue_name)?.expired_count,
            "BulkheadUndeliverableMessages" => activity("")?.dropped_count,
            "BulkheadAccountBytes" => queues::totals(account).get(reader)?.unwrap_or_default().bytes,
            "BulkheadAccountQuotaBytes" => read::account_message_quota(reader, &self.node.capacity, account)?,
            _ => return Err(sqs_error("InvalidAttributeName", format!("Unknown attribute {attribute}."))),
        })
    }

    /// Validates `attributes` and sets them on `queue`. If the dead-letter queue changes, the caller must then call
    /// `check_dead_letter_queue`.
    pub(super) fn set_attributes(&self, view: &IndexView, queue: &mut Queue, attributes: &Tags) -> Result<(), OpError> {
        for (name, value) in attributes {
            match name.as_str() {
                "DelaySeconds" => queue.delay_seconds = parse_number(name, value, DELAY_SECONDS_RANGE)?,
                "MaximumMessageSize" => queue.message_bytes_max = parse_number(name, value, MESSAGE_BYTES_RANGE)?,
                "MessageRetentionPeriod" => {
                    queue.retention_seconds = parse_number(name, value, RETENTION_SECONDS_RANGE)?
                }
                "ReceiveMessageWaitTimeSeconds" => {
                    queue.receive_wait_seconds = parse_number(name, value, WAIT_SECONDS_RANGE)?
                }
                "VisibilityTimeout" => queue.visibility_seconds = parse_number(name, value, VISIBILITY_SECONDS_RANGE)?,
                name if TEXT_ATTRIBUTES.contains(&name) => self.set_text_attribute(view, queue, name, value.clone())?,
                name if !FIFO_ATTRIBUTES.contains(&name) => {
                    return Err(sqs_error(
                        "InvalidAttributeName",
                        format!("The attribute {name} is unknown or read-only."),
                    ));
                }
                _ if value.is_empty() || value.eq_ignore_ascii_case("false") => {}
                name => return Err(fifo_unsupported(name)),
            }
        }

        Ok(())
    }

    fn set_text_attribute(
        &self,
        view: &IndexView,
        queue: &mut Queue,
        name: &str,
        mut value: String,
    ) -> Result<(), OpError> {
        match name {
            redrive::REDRIVE_POLICY_ATTRIBUTE if value.is_empty() => queue.redrive_policy = None,
            _ if value.is_empty() => {}
            POLICY_ATTRIBUTE => value = access::policy_to_store(view, MessagingService::Sqs, &value)?,
            redrive::REDRIVE_POLICY_ATTRIBUTE => {
                let (arn, receives_max) = redrive::parse_redrive_policy(&value)?;
                queue.redrive_policy =
                    Some(RedrivePolicy { dead_letter_queue: self.name_in_arn(&arn)?.to_owned(), receives_max });
            }
            redrive::REDRIVE_ALLOW_POLICY_ATTRIBUTE => redrive::parse_redrive_allow_policy(&value)?
                .iter()
                .flatten()
                .try_for_each(|arn| self.name_in_arn(arn).map(drop))?,
            "KmsDataKeyReusePeriodSeconds" => {
                value = parse_number(name, &value, DATA_KEY_REUSE_SECONDS_RANGE)?.to_string()
            }
            "KmsMasterKeyId" if value != DEFAULT_KMS_KEY_ALIAS => {
                let message = format!(
                    "KmsMasterKeyId supports only {DEFAULT_KMS_KEY_ALIAS}. Messages are always encrypted with the \
                     account's key."
                );
                return Err(sqs_error("UnsupportedOperation", message));
            }
            "SqsManagedSseEnabled" if value.to_ascii_lowercase().parse::<bool>().is_err() => {
                return Err(invalid_value(name, "expected true or false"));
            }
            _ => {}
        }

        if first_forbidden_character(&value).is_some() {
            return Err(invalid_value(name, "the text has a character that XML does not allow"));
        }

        queue.attributes.retain(|(attribute_name, _)| attribute_name != name);
        if !value.is_empty() {
            queue.attributes.push((name.to_owned(), value));
        }
        Ok(())
    }
}

/// Returns the queue's values of the attributes that a client can set, including defaults. The access policy is
/// returned as stored, not as rendered for clients.
pub(super) fn settable_attributes(queue: &Queue) -> BTreeMap<String, String> {
    let numbers = [
        ("DelaySeconds", queue.delay_seconds),
        ("MaximumMessageSize", queue.message_bytes_max),
        ("MessageRetentionPeriod", queue.retention_seconds),
        ("ReceiveMessageWaitTimeSeconds", queue.receive_wait_seconds),
        ("VisibilityTimeout", queue.visibility_seconds),
    ];

    let mut values = BTreeMap::from(numbers.map(|(name, value)| (name.to_owned(), value.to_string())));
    let has_kms_key = queue.attributes.iter().any(|(name, _)| name == "KmsMasterKeyId");
    values.insert("SqsManagedSseEnabled".into(), (!has_kms_key).to_string());
    values.extend(queue.attributes.iter().cloned());
    values
}

pub(super) fn parse_number(name: &str, text: &str, allowed: RangeInclusive<u32>) -> Result<u32, OpError> {
    let out_of_range =
        || invalid_value(name, format!("expected an integer from {} to {}", allowed.start(), allowed.end()));
    text.parse().ok().filter(|number| allowed.contains(number)).ok_or_else(out_of_range)
}

pub(super) fn invalid_value(name: &str, reason: impl std::fmt::Display) -> OpError {
    sqs_error("InvalidAttributeValue", format!("Invalid value for {name}: {reason}."))
}
