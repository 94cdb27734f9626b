//! The actions of SQS on the standard queues of the caller's account. Errors for clients are [`OpError::Messaging`] or
//! a [`QueueRejection`].

mod attributes;
mod manage;
mod messages;
mod receipt;
mod redrive;

pub use manage::QueueChange;
pub use messages::{BatchEntries, ReceivedMessage};

use crate::{
    Caller, NodeContext, OpError,
    queues::{
        access::{self, MessagingService},
        message_validation::is_valid_queue_name_or_entry_id,
    },
};
use bulkhead_cell_index::{
    command::{Command, CommandResponse},
    keys,
    queue::{
        Queue,
        command::{QueueCommand, QueueRejection},
        read,
    },
    view::IndexView,
};

/// The SQS operations for one request. Each public method checks the caller's permission.
pub struct SqsOps<'r> {
    node: &'r NodeContext,
    caller: &'r Caller,
    /// The action's name in policies, such as `sqs:SendMessage`.
    action: &'r str,
}

impl<'r> SqsOps<'r> {
    /// # Errors
    /// Fails with [`OpError::AccessDenied`] if the caller does not belong to the account.
    pub fn new(node: &'r NodeContext, caller: &'r Caller, action: &'r str) -> Result<Self, OpError> {
        if !caller.belongs_to(caller.account) {
            return Err(OpError::AccessDenied(None));
        }
        Ok(Self { node, caller, action })
    }

    pub fn arn(&self, name: &str) -> String {
        access::arn(self.node, self.caller.account, MessagingService::Sqs, name)
    }

    /// Reads a queue from a linearizable view.
    pub async fn load_queue(&self, name: &str) -> Result<Queue, OpError> {
        self.require_authorised_queue(&self.node.linearizable_view(self.caller).await?, name)
    }

    fn require_authorised_queue(&self, view: &IndexView, name: &str) -> Result<Queue, OpError> {
        let queue = self.find_queue(view, name)?.ok_or(QueueRejection::NoSuchQueue)?;
        self.authorise(self.action, &queue)?;
        Ok(queue)
    }

    fn authorise(&self, action: &str, queue: &Queue) -> Result<(), OpError> {
        access::authorise(self.node, self.caller, action, queue.into())
    }

    /// Looks up a queue by name. Never returns one of Bulkhead's internal queues, because their names are not valid SQS
    /// names.
    fn find_queue(&self, view: &IndexView, name: &str) -> Result<Option<Queue>, OpError> {
        Ok(if is_valid_queue_name_or_entry_id(name) {
            keys::queues::queue(self.caller.account, name).get(view.reader())?
        } else {
            None
        })
    }

    fn client_visible_queues(&self, view: &IndexView) -> Result<Vec<Queue>, OpError> {
        Ok(read::queues(view.reader(), self.caller.account)?.into_iter().filter(|queue| !queue.is_internal()).collect())
    }

    /// Executes a command that could fail if it ran twice. A retry of the request gets the recorded outcome.
    async fn execute_with_recorded_outcome(&self, command: QueueCommand) -> Result<CommandResponse, OpError> {
        let Self { node, caller, .. } = *self;
        node.execute(caller, caller.request_id, Command::Queue(caller.account, command), caller.deadline).await
    }

    fn name_in_arn<'a>(&self, arn: &'a str) -> Result<&'a str, OpError> {
        access::name_in_arn(self.node, self.caller.account, MessagingService::Sqs, arn)
    }
}

/// Returns a client error with the given SQS error code.
pub fn sqs_error(code: &'static str, message: impl Into<String>) -> OpError {
    OpError::Messaging { code, message: message.into() }
}

/// The error for a parameter or attribute that only FIFO queues have.
pub fn fifo_unsupported(feature: &str) -> OpError {
    sqs_error(
        "UnsupportedOperation",
        format!("{feature} is not supported, because FIFO queues are not implemented. Use a standard queue."),
    )
}

/// Fuzz target: a receipt handle, a redrive policy or a redrive allow policy.
#[cfg(any(test, fuzzing))]
pub fn fuzz(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let _ = (redrive::parse_redrive_policy(&text), redrive::parse_redrive_allow_policy(&text));
    let key = receipt::ReceiptMacKey([0; 32]);
    if let Ok(receipt) = key.decode_handle(&text) {
        assert!(key.encode_handle(receipt).eq_ignore_ascii_case(&text));
    }
}
