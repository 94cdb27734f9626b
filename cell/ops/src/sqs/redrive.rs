//! Dead-letter queues and SQS message move tasks (redrives). Both move messages in the background, where there is no
//! caller to authorise. The caller that configures them must therefore be allowed to receive from the source and to
//! send to the destination.

use super::{
    SqsOps,
    attributes::{invalid_value, parse_number},
    sqs_error,
};
use crate::{OpError, context::unexpected_response_error, queues::message_validation::invalid_parameter};
use bulkhead_cell_index::{
    command::CommandResponse,
    keys::queues,
    queue::{
        Queue, Redrive,
        command::{QueueCommand, QueueRejection, QueueResponse},
    },
    view::IndexView,
};
use bulkhead_cell_limits::sqs::{
    MAX_RECEIVE_COUNT_DEFAULT, MAX_RECEIVE_COUNT_RANGE, REDRIVE_POLICY_BYTES_MAX, REDRIVE_SOURCES_MAX,
};
use bulkhead_model::Timestamp;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;

pub const REDRIVE_POLICY_ATTRIBUTE: &str = "RedrivePolicy";
pub const REDRIVE_ALLOW_POLICY_ATTRIBUTE: &str = "RedriveAllowPolicy";

/// Parses a `RedrivePolicy`. Returns the ARN of the dead-letter queue and `maxReceiveCount`, which clients write as a
/// number or as a string.
pub fn parse_redrive_policy(text: &str) -> Result<(String, u32), OpError> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields, rename_all = "camelCase")]
    struct Document {
        dead_letter_target_arn: String,
        max_receive_count: Option<Value>,
    }

    let Document { dead_letter_target_arn, max_receive_count } = parse_json_attribute(REDRIVE_POLICY_ATTRIBUTE, text)?;
    let count = max_receive_count.unwrap_or(MAX_RECEIVE_COUNT_DEFAULT.into()).to_string();
    Ok((dead_letter_target_arn, parse_number("maxReceiveCount", count.trim_matches('"'), MAX_RECEIVE_COUNT_RANGE)?))
}

/// Parses a `RedriveAllowPolicy`. Returns the ARNs of the queues that may use this queue as their dead-letter queue, or
/// `None` if all may.
pub fn parse_redrive_allow_policy(text: &str) -> Result<Option<Vec<String>>, OpError> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields, rename_all = "camelCase")]
    struct Document {
        redrive_permission: String,
        source_queue_arns: Option<Vec<String>>,
    }

    let Document { redrive_permission, source_queue_arns } =
        parse_json_attribute(REDRIVE_ALLOW_POLICY_ATTRIBUTE, text)?;
    let sources = source_queue_arns.unwrap_or_default();
    match (redrive_permission.as_str(), sources.len()) {
        ("allowAll", 0) => Ok(None),
        ("denyAll", 0) | ("byQueue", 1..=REDRIVE_SOURCES_MAX) => Ok(Some(sources)),
        _ => Err(invalid_value(
            REDRIVE_ALLOW_POLICY_ATTRIBUTE,
            format!("expected allowAll, denyAll, or byQueue with 1 to {REDRIVE_SOURCES_MAX} sourceQueueArns"),
        )),
    }
}

fn parse_json_attribute<T: DeserializeOwned>(name: &str, text: &str) -> Result<T, OpError> {
    if text.len() > REDRIVE_POLICY_BYTES_MAX || !text.trim_start().starts_with('{') {
        return Err(invalid_value(name, format!("expected a JSON object of at most {REDRIVE_POLICY_BYTES_MAX} bytes")));
    }
    serde_json::from_str(text).map_err(|error| invalid_value(name, error))
}

impl SqsOps<'_> {
    /// Checks that `source` may use the dead-letter queue in its redrive policy.
    pub(super) fn check_dead_letter_queue(&self, view: &IndexView, source: &Queue) -> Result<(), OpError> {
        let Some(name) = source.redrive_policy.as_ref().map(|policy| &policy.dead_letter_queue) else { return Ok(()) };
        let reject = |reason| {
            invalid_parameter(format!(
                "Invalid value for {REDRIVE_POLICY_ATTRIBUTE}: the dead-letter queue {name} {reason}."
            ))
        };
        if *name == source.name {
            return Err(reject("is the queue itself"));
        }

        let dead_letter_queue = self.find_queue(view, name)?.ok_or_else(|| reject("does not exist"))?;
        self.authorise("sqs:ReceiveMessage", source)?;
        self.authorise("sqs:SendMessage", &dead_letter_queue)?;
        if let Some((_, text)) =
            dead_letter_queue.attributes.iter().find(|(name, _)| name == REDRIVE_ALLOW_POLICY_ATTRIBUTE)
            && parse_redrive_allow_policy(text)?.is_some_and(|allowed| !allowed.contains(&self.arn(&source.name)))
        {
            return Err(reject("has a RedriveAllowPolicy that does not allow this source queue"));
        }

        Ok(())
    }

    /// The names of the queues that use this dead-letter queue, in order.
    pub async fn dead_letter_sources(&self, name: &str) -> Result<Vec<String>, OpError> {
        let view = self.node.linearizable_view(self.caller).await?;
        Ok(self
            .source_queues(&view, &self.require_authorised_queue(&view, name)?)?
            .into_iter()
            .map(|queue| queue.name)
            .collect())
    }

    /// Starts a message move task and returns its handle.
    pub async fn start_message_move_task(
        &self,
        source_arn: &str,
        destination_arn: Option<&str>,
        messages_per_second: Option<u32>,
    ) -> Result<String, OpError> {
        let command = {
            let view = self.node.linearizable_view(self.caller).await?;
            let queue = self.load_authorised_by_arn(
                &view,
                source_arn,
                &[self.action, "sqs:ReceiveMessage", "sqs:DeleteMessage"],
            )?;
            let destination = destination_arn
                .map(|arn| self.load_authorised_by_arn(&view, arn, &["sqs:SendMessage"]))
                .transpose()?
                .map(|queue| queue.name);

            let allowed_destinations = match &destination {
                Some(name) if *name == queue.name => {
                    return Err(invalid_parameter("DestinationArn must differ from SourceArn."));
                }
                Some(name) => vec![name.clone()],
                None => self.source_queues_caller_may_send_to(&view, &queue)?,
            };

            QueueCommand::StartRedrive {
                queue: (&queue).into(),
                destination,
                allowed_queues: allowed_destinations,
                messages_per_second,
            }
        };

        Ok(task_handle(source_arn, &self.execute_redrive(command).await?))
    }

    /// Cancels a message move task, and returns the number of messages that it has moved.
    pub async fn cancel_message_move_task(&self, handle: &str) -> Result<u64, OpError> {
        let parsed =
            handle.rsplit_once('/').and_then(|(arn, started_at)| Some((arn, Timestamp(started_at.parse().ok()?))));
        let (source_arn, started_at) = parsed.ok_or(QueueRejection::NoSuchRedrive)?;
        let queue =
            self.load_authorised_by_arn(&self.node.linearizable_view(self.caller).await?, source_arn, &[self.action])?;
        Ok(self.execute_redrive(QueueCommand::CancelRedrive { queue: (&queue).into(), started_at }).await?.moved_count)
    }

    /// Returns the latest message move task of the queue with this ARN, and the task's handle.
    pub async fn latest_message_move_task(&self, source_arn: &str) -> Result<Option<(Redrive, String)>, OpError> {
        let view = self.node.linearizable_view(self.caller).await?;
        let queue = self.load_authorised_by_arn(&view, source_arn, &[self.action])?;
        let task = queues::activity(self.caller.account, &queue.name)
            .get(view.reader())?
            .and_then(|activity| activity.redrive);
        let handle = task.as_ref().map(|task| task_handle(source_arn, task));
        Ok(task.zip(handle))
    }

    async fn execute_redrive(&self, command: QueueCommand) -> Result<Redrive, OpError> {
        match self.execute_with_recorded_outcome(command).await? {
            CommandResponse::Queue(QueueResponse::Redrive(task)) => Ok(task),
            other => Err(unexpected_response_error(&other)),
        }
    }

    fn load_authorised_by_arn(&self, view: &IndexView, arn: &str, actions: &[&str]) -> Result<Queue, OpError> {
        let not_found_error = || sqs_error("ResourceNotFoundException", format!("The queue {arn} does not exist."));
        let queue = self.find_queue(view, self.name_in_arn(arn)?)?.ok_or_else(not_found_error)?;
        actions.iter().try_for_each(|action| self.authorise(action, &queue))?;
        Ok(queue)
    }

    fn source_queues(&self, view: &IndexView, dead_letter_queue: &Queue) -> Result<Vec<Queue>, OpError> {
        let is_source = |queue: &Queue| {
            queue.redrive_policy.as_ref().is_some_and(|policy| policy.dead_letter_queue == dead_letter_queue.name)
        };
        Ok(self.client_visible_queues(view)?.into_iter().filter(is_source).collect())
    }

    /// The names of the source queues to which the caller may send. Fails if there are none.
    fn source_queues_caller_may_send_to(
        &self,
        view: &IndexView,
        dead_letter_queue: &Queue,
    ) -> Result<Vec<String>, OpError> {
        let mut last_error = invalid_parameter(format!(
            "No queue uses {} as its dead-letter queue. Specify DestinationArn.",
            dead_letter_queue.name
        ));

        let mut names = Vec::new();
        for source in self.source_queues(view, dead_letter_queue)? {
            match self.authorise("sqs:SendMessage", &source) {
                Ok(()) => names.push(source.name),
                Err(denied @ OpError::AccessDenied(_)) => last_error = denied,
                Err(other) => return Err(other),
            }
        }

        if names.is_empty() { Err(last_error) } else { Ok(names) }
    }
}

fn task_handle(source_arn: &str, task: &Redrive) -> String {
    format!("{source_arn}/{}", task.started_at.0)
}
