//! Parses an SQS request: the operation, and the queue or message move task to which it applies.

use super::{messages, queues};
use crate::messaging_parameters::{Parameters, missing_parameter};
use bulkhead_cell_ops::{OpError, sqs::sqs_error};
use bulkhead_model::AccountId;

pub struct Request {
    /// The name and value of the parameter that identifies the target, which is usually a queue. The name is recorded
    /// in the audit journal.
    pub target: (&'static str, String),
    pub operation: Operation,
}

pub enum Operation {
    Messages(messages::Operation),
    Queues(queues::Operation),
}

impl Request {
    /// Parses an SQS request. Without a `QueueUrl`, the `path` of the request identifies the queue.
    pub fn parse(action: &str, mut parameters: Parameters, path: &str, account: AccountId) -> Result<Self, OpError> {
        let operation = match messages::Operation::parse(action, &mut parameters)? {
            Some(operation) => Operation::Messages(operation),
            None => Operation::Queues(queues::Operation::parse(action, &mut parameters)?),
        };

        if action == "GetQueueUrl"
            && let Some(owner) = parameters.take_string("QueueOwnerAWSAccountId")?
        {
            check_owner(&owner, account)?;
        }

        let target = match action {
            "ListQueues" => ("QueueNamePrefix", parameters.take_string("QueueNamePrefix")?.unwrap_or_default()),
            "CreateQueue" | "GetQueueUrl" => ("QueueName", parameters.take_required("QueueName")?),
            "StartMessageMoveTask" | "ListMessageMoveTasks" => ("SourceArn", parameters.take_required("SourceArn")?),
            "CancelMessageMoveTask" => ("TaskHandle", parameters.take_required("TaskHandle")?),
            _ => (
                "QueueName",
                name_in_url(parameters.take_string("QueueUrl")?.as_deref().unwrap_or(path), account)?.to_owned(),
            ),
        };

        parameters.reject_unused()?;
        Ok(Self { target, operation })
    }
}

/// Returns the queue name in a queue URL, and checks the account id in it. The host is ignored, because an endpoint can
/// have several host names. A bare queue name is accepted too.
fn name_in_url(url: &str, account: AccountId) -> Result<&str, OpError> {
    let mut segments = url.trim_end_matches('/').rsplit('/');
    let name = segments.next().filter(|name| !name.is_empty()).ok_or_else(|| missing_parameter("QueueUrl"))?;
    segments.next().map_or(Ok(()), |owner| check_owner(owner, account))?;
    Ok(name)
}

fn check_owner(owner: &str, account: AccountId) -> Result<(), OpError> {
    match owner.parse::<u64>() {
        Ok(owner) if owner == account.value() => Ok(()),
        Ok(_) => Err(OpError::AccessDenied(Some(
            "The queue belongs to another account. Queues can be used only within their own account.".into(),
        ))),
        Err(_) => Err(sqs_error(
            "InvalidAddress",
            format!("The queue's address is not valid. Expected a URL that ends with /{account}/NAME."),
        )),
    }
}
