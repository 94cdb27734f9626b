//! The SQS actions that manage queues and message move tasks. A message move task, called a `Redrive` in the index,
//! moves messages out of a dead-letter queue. It is unrelated to the move of an account.

use super::response::{json_map, json_object};
use crate::messaging_parameters::{Parameters, missing_parameter};
use bulkhead_cell_index::{
    queue::{Redrive, RedriveState},
    version::Tags,
};
use bulkhead_cell_limits::sqs::{LISTED_MOVE_TASKS_RANGE, LISTED_QUEUES_RANGE, REDRIVE_MESSAGES_PER_SECOND_RANGE};
use bulkhead_cell_ops::{
    OpError,
    queues::message_validation::invalid_parameter,
    sqs::{QueueChange, SqsOps, sqs_error},
};
use serde_json::Value;

pub enum Operation {
    Create { attributes: Tags, tags: Tags },
    Change(QueueChange),
    GetUrl,
    GetAttributes(Vec<String>),
    List(PageRequest),
    ListTags,
    ListDeadLetterSources(PageRequest),
    StartMessageMoveTask { destination: Option<String>, messages_per_second: Option<u32> },
    CancelMessageMoveTask,
    ListMessageMoveTasks,
}

impl Operation {
    pub fn parse(action: &str, parameters: &mut Parameters) -> Result<Self, OpError> {
        let take_attributes = |parameters: &mut Parameters| {
            parameters.take_map(parameters.name_for_encoding("Attributes", "Attribute"), ["Name", "Value"])
        };
        let take_tags = |parameters: &mut Parameters, json_name| {
            parameters.take_map(parameters.name_for_encoding(json_name, "Tag"), ["Key", "Value"])
        };

        Ok(match action {
            "CreateQueue" => {
                Self::Create { attributes: take_attributes(parameters)?, tags: take_tags(parameters, "tags")? }
            }
            "DeleteQueue" => Self::Change(QueueChange::Delete),
            "PurgeQueue" => Self::Change(QueueChange::Purge),
            "SetQueueAttributes" => {
                Self::Change(QueueChange::SetAttributes(require_non_empty("Attributes", take_attributes(parameters)?)?))
            }
            "TagQueue" => Self::Change(QueueChange::Tag(require_non_empty("Tags", take_tags(parameters, "Tags")?)?)),
            "UntagQueue" => Self::Change(QueueChange::Untag(require_non_empty(
                "TagKeys",
                parameters.take_list(parameters.name_for_encoding("TagKeys", "TagKey"))?,
            )?)),
            "AddPermission" => Self::Change(QueueChange::AddPermission {
                label: parameters.take_required("Label")?,
                accounts: parameters.take_list(parameters.name_for_encoding("AWSAccountIds", "AWSAccountId"))?,
                actions: parameters.take_list(parameters.name_for_encoding("Actions", "ActionName"))?,
            }),
            "RemovePermission" => Self::Change(QueueChange::RemovePermission(parameters.take_required("Label")?)),
            "GetQueueUrl" => Self::GetUrl,
            "GetQueueAttributes" => Self::GetAttributes(
                parameters.take_list(parameters.name_for_encoding("AttributeNames", "AttributeName"))?,
            ),
            "ListQueues" => Self::List(PageRequest::parse(parameters)?),
            "ListQueueTags" => Self::ListTags,
            "ListDeadLetterSourceQueues" => Self::ListDeadLetterSources(PageRequest::parse(parameters)?),
            "StartMessageMoveTask" => Self::StartMessageMoveTask {
                destination: parameters.take_string("DestinationArn")?,
                messages_per_second: parameters
                    .take_number("MaxNumberOfMessagesPerSecond", REDRIVE_MESSAGES_PER_SECOND_RANGE)?,
            },
            "CancelMessageMoveTask" => Self::CancelMessageMoveTask,
            // Validate `MaxResults` but ignore it. Only the latest task is kept, so the result never has more than one
            // entry.
            "ListMessageMoveTasks" => {
                parameters.take_number("MaxResults", LISTED_MOVE_TASKS_RANGE).map(|_| Self::ListMessageMoveTasks)?
            }
            "" => {
                return Err(sqs_error(
                    "MissingAction",
                    "The request must have an Action parameter or an X-Amz-Target header.",
                ));
            }
            _ => return Err(sqs_error("InvalidAction", format!("SQS has no action {action:?}."))),
        })
    }
}

fn require_non_empty<T>(name: &str, list: Vec<T>) -> Result<Vec<T>, OpError> {
    if list.is_empty() { Err(missing_parameter(name)) } else { Ok(list) }
}

/// Executes a queue operation. Depending on the operation, `target` is a queue name, a name prefix, the ARN of a source
/// queue or a task handle. `base_url` is the URL of a queue without its name.
pub async fn run(sqs: &SqsOps<'_>, target: &str, operation: Operation, base_url: &str) -> Result<Value, OpError> {
    let queue_url_result = || json_object([("QueueUrl", format!("{base_url}/{target}").into())]);
    Ok(match operation {
        Operation::Create { attributes, tags } => {
            sqs.create_queue(target, &attributes, &tags).await.map(|()| queue_url_result())?
        }
        Operation::Change(change) => sqs.change(target, &change).await?.into(),
        Operation::GetUrl => sqs.load_queue(target).await.map(|_| queue_url_result())?,
        Operation::GetAttributes(names) => {
            json_object([("Attributes", json_map(sqs.attributes(target, &names).await?))])
        }
        Operation::List(page) => {
            let (urls, next_token) = page.page_of_urls(sqs.list(target).await?, base_url);
            json_object([
                ("QueueUrls", Some(urls).filter(|urls| !urls.is_empty()).into()),
                ("NextToken", next_token.into()),
            ])
        }
        Operation::ListTags => json_object([("Tags", json_map(sqs.load_queue(target).await?.tags))]),
        Operation::ListDeadLetterSources(page) => {
            let (urls, next_token) = page.page_of_urls(sqs.dead_letter_sources(target).await?, base_url);
            json_object([("queueUrls", urls.into()), ("NextToken", next_token.into())])
        }
        Operation::StartMessageMoveTask { destination, messages_per_second } => json_object([(
            "TaskHandle",
            sqs.start_message_move_task(target, destination.as_deref(), messages_per_second).await?.into(),
        )]),
        Operation::CancelMessageMoveTask => {
            json_object([("ApproximateNumberOfMessagesMoved", sqs.cancel_message_move_task(target).await?.into())])
        }
        Operation::ListMessageMoveTasks => {
            let last_task = sqs.latest_message_move_task(target).await?;
            json_object([(
                "Results",
                last_task.into_iter().map(|last_task| move_task_to_json(sqs, target, last_task)).collect(),
            )])
        }
    })
}

fn move_task_to_json(sqs: &SqsOps<'_>, source_arn: &str, (task, handle): (Redrive, String)) -> Value {
    let (status, failure) = match &task.state {
        RedriveState::Running => ("RUNNING", None),
        RedriveState::Completed => ("COMPLETED", None),
        RedriveState::Cancelled => ("CANCELLED", None),
        RedriveState::Failed { destination: Some(name) } if !name.contains('/') => (
            "FAILED",
            Some(format!(
                "The queue {name} does not exist, or the task may not send to it. Start a task with another \
                 DestinationArn."
            )),
        ),
        RedriveState::Failed { .. } => {
            ("FAILED", Some("A message has no source queue. Start a task with a DestinationArn.".to_owned()))
        }
    };

    json_object([
        ("TaskHandle", (task.state == RedriveState::Running).then_some(handle).into()),
        ("Status", status.into()),
        ("SourceArn", source_arn.into()),
        ("DestinationArn", task.destination.map(|name| sqs.arn(&name)).into()),
        ("MaxNumberOfMessagesPerSecond", task.messages_per_second.into()),
        ("ApproximateNumberOfMessagesMoved", task.moved_count.into()),
        ("ApproximateNumberOfMessagesToMove", task.total_count.into()),
        ("FailureReason", failure.into()),
        ("StartedTimestamp", task.started_at.0.into()),
    ])
}

/// Selects one page of a list of queues. The `NextToken` is the hex-encoded name of the last queue on the previous
/// page.
pub struct PageRequest {
    max_results: usize,
    start_after: Vec<u8>,
}

impl PageRequest {
    fn parse(parameters: &mut Parameters) -> Result<Self, OpError> {
        let start_after = hex::decode(parameters.take_string("NextToken")?.unwrap_or_default());
        Ok(Self {
            max_results: parameters
                .take_number("MaxResults", LISTED_QUEUES_RANGE)?
                .unwrap_or(*LISTED_QUEUES_RANGE.end()) as usize,
            start_after: start_after.map_err(|_| {
                invalid_parameter("The NextToken is not valid. Use the token from the previous response.")
            })?,
        })
    }

    /// Returns the queue URLs on the requested page, and the `NextToken` for the following page.
    fn page_of_urls(&self, mut names: Vec<String>, base_url: &str) -> (Vec<String>, Option<String>) {
        names.retain(|name| name.as_bytes() > self.start_after.as_slice());
        let next_token = (names.len() > self.max_results).then(|| hex::encode(&names[self.max_results - 1]));
        (names.iter().take(self.max_results).map(|name| format!("{base_url}/{name}")).collect(), next_token)
    }
}
