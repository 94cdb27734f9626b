//! The attributes of a queue. Each is returned as it was set, because Terraform waits for that.

use super::{Sqs, error, fifo, redrive};
use crate::{
    OpError,
    context::off_thread,
    queues::{
        access::{self, POLICY, Service},
        attributes::forbidden_character,
    },
};
use bulkhead_cell_index::{
    keys::queues,
    queue::{DeadLetters, Queue, blocked, read},
    version::Tags,
    view::IndexView,
};
use bulkhead_cell_limits::sqs::{
    DELAY_SECONDS, KEY_REUSE_SECONDS, MESSAGE_BYTES, RETENTION_SECONDS, VISIBILITY_SECONDS, WAIT_SECONDS,
};
use std::{collections::BTreeMap, ops::RangeInclusive};

const DEFAULT_KEY: &str = "alias/aws/sqs";
const COUNTS: [&str; 3] =
    ["ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible", "ApproximateNumberOfMessagesDelayed"];
const FIFO: [&str; 4] = ["FifoQueue", "ContentBasedDeduplication", "DeduplicationScope", "FifoThroughputLimit"];
/// The attributes that are stored as text. An empty value removes one.
const TEXTS: [&str; 6] = [
    POLICY,
    redrive::POLICY,
    redrive::ALLOW_POLICY,
    "KmsMasterKeyId",
    "KmsDataKeyReusePeriodSeconds",
    "SqsManagedSseEnabled",
];

impl Sqs<'_> {
    /// The attributes with these names. `All` omits Bulkhead's own, which typed clients do not know.
    pub async fn attributes(&self, name: &str, wanted: &[String]) -> Result<BTreeMap<String, String>, OpError> {
        let view = self.cell.view(self.caller).await?;
        let queue = self.authorised(&view, name)?;
        let is_wanted = |name: &str| wanted.iter().any(|wanted| wanted == name || wanted == "All");
        let mut found = settings(&queue);
        let sources = found.remove(blocked::ATTRIBUTE).unwrap_or_default();
        found.extend(wanted.iter().find(|name| *name == blocked::ATTRIBUTE).map(|name| (name.clone(), sources)));
        found.extend(access::shown_policy(&view, &queue.attributes)?.map(|policy| (POLICY.to_owned(), policy)));
        found.insert("QueueArn".into(), self.arn(name));
        found.insert("CreatedTimestamp".into(), queue.created.seconds().to_string());
        found.insert("LastModifiedTimestamp".into(), queue.modified.seconds().to_string());
        for attribute in wanted {
            if !found.contains_key(attribute)
                && !["All"].iter().chain(&COUNTS).chain(&FIFO).chain(&TEXTS).any(|known| known == attribute)
            {
                found.insert(attribute.clone(), self.extension(&view, name, attribute)?.to_string());
            }
        }
        if COUNTS.into_iter().any(is_wanted) {
            let id = (self.caller.account, queue.id);
            let now = view.time()?.max(self.cell.env.clock.wall());
            let counts = off_thread(self.cell, move || Ok(read::counts(view.reader(), id, now)?)).await?;
            let counts = [counts.visible, counts.in_flight, counts.delayed].map(|count| count.to_string());
            found.extend(COUNTS.map(String::from).into_iter().zip(counts));
        }
        found.retain(|name, _| is_wanted(name));
        Ok(found)
    }

    /// An attribute that AWS does not have.
    fn extension(&self, view: &IndexView, queue: &str, attribute: &str) -> Result<u64, OpError> {
        let account = self.caller.account;
        let reader = view.reader();
        let activity = |name| queues::activity(account, name).get(reader).map(Option::unwrap_or_default);
        Ok(match attribute {
            "BulkheadDroppedMessages" => activity(queue)?.dropped,
            "BulkheadExpiredMessages" => activity(queue)?.expired,
            "BulkheadUndeliverableMessages" => activity("")?.dropped,
            "BulkheadAccountBytes" => queues::totals(account).get(reader)?.unwrap_or_default().bytes,
            "BulkheadAccountQuotaBytes" => read::quota(reader, &self.cell.capacity, account)?,
            _ => return Err(error("InvalidAttributeName", format!("Unknown attribute {attribute}."))),
        })
    }

    /// Validates and sets attributes. The caller checks a new dead-letter queue afterwards.
    pub(super) fn configure(&self, view: &IndexView, queue: &mut Queue, attributes: &Tags) -> Result<(), OpError> {
        for (name, value) in attributes {
            match name.as_str() {
                "DelaySeconds" => queue.delay_seconds = number(name, value, DELAY_SECONDS)?,
                "MaximumMessageSize" => queue.message_bytes_max = number(name, value, MESSAGE_BYTES)?,
                "MessageRetentionPeriod" => queue.retention_seconds = number(name, value, RETENTION_SECONDS)?,
                "ReceiveMessageWaitTimeSeconds" => queue.wait_seconds = number(name, value, WAIT_SECONDS)?,
                "VisibilityTimeout" => queue.visibility_seconds = number(name, value, VISIBILITY_SECONDS)?,
                name if TEXTS.contains(&name) => self.set_text(view, queue, name, value.clone())?,
                name if !FIFO.contains(&name) => {
                    return Err(error(
                        "InvalidAttributeName",
                        format!("The attribute {name} is unknown or read-only."),
                    ));
                }
                _ if value.is_empty() || value.eq_ignore_ascii_case("false") => {}
                name => return Err(fifo(name)),
            }
        }
        Ok(())
    }

    fn set_text(&self, view: &IndexView, queue: &mut Queue, name: &str, mut value: String) -> Result<(), OpError> {
        match name {
            redrive::POLICY if value.is_empty() => queue.dead_letters = None,
            _ if value.is_empty() => {}
            POLICY => value = access::policy_to_store(view, Service::Sqs, &value)?,
            redrive::POLICY => {
                let (arn, receives_max) = redrive::parse_policy(&value)?;
                queue.dead_letters = Some(DeadLetters { queue: self.name_in_arn(&arn)?.to_owned(), receives_max });
            }
            redrive::ALLOW_POLICY => redrive::parse_allow_policy(&value)?
                .iter()
                .flatten()
                .try_for_each(|arn| self.name_in_arn(arn).map(drop))?,
            "KmsDataKeyReusePeriodSeconds" => value = number(name, &value, KEY_REUSE_SECONDS)?.to_string(),
            "KmsMasterKeyId" if value != DEFAULT_KEY => {
                let message = format!(
                    "KmsMasterKeyId supports only {DEFAULT_KEY}. Messages are always encrypted with the account's key."
                );
                return Err(error("UnsupportedOperation", message));
            }
            "SqsManagedSseEnabled" if value.to_ascii_lowercase().parse::<bool>().is_err() => {
                return Err(invalid_value(name, "expected true or false"));
            }
            _ => {}
        }
        if forbidden_character(&value).is_some() {
            return Err(invalid_value(name, "the text has a character that XML does not allow"));
        }
        queue.attributes.retain(|(known, _)| known != name);
        if !value.is_empty() {
            queue.attributes.push((name.to_owned(), value));
        }
        Ok(())
    }
}

/// The attributes that a client can set, with their defaults. The policy is in its stored form.
pub(super) fn settings(queue: &Queue) -> BTreeMap<String, String> {
    let numbers = [
        ("DelaySeconds", queue.delay_seconds),
        ("MaximumMessageSize", queue.message_bytes_max),
        ("MessageRetentionPeriod", queue.retention_seconds),
        ("ReceiveMessageWaitTimeSeconds", queue.wait_seconds),
        ("VisibilityTimeout", queue.visibility_seconds),
    ];
    let mut all = BTreeMap::from(numbers.map(|(name, value)| (name.to_owned(), value.to_string())));
    let has_key = queue.attributes.iter().any(|(name, _)| name == "KmsMasterKeyId");
    all.insert("SqsManagedSseEnabled".into(), (!has_key).to_string());
    all.extend(queue.attributes.iter().cloned());
    all
}

pub(super) fn number(name: &str, text: &str, allowed: RangeInclusive<u32>) -> Result<u32, OpError> {
    let wrong = || invalid_value(name, format!("expected an integer from {} to {}", allowed.start(), allowed.end()));
    text.parse().ok().filter(|number| allowed.contains(number)).ok_or_else(wrong)
}

pub(super) fn invalid_value(name: &str, why: impl std::fmt::Display) -> OpError {
    error("InvalidAttributeValue", format!("Invalid value for {name}: {why}."))
}
