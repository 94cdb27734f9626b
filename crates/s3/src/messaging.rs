//! How routers and cells recognise requests to SQS and SNS, and the names of those services' permissions and common
//! errors.

use crate::{Call, Query, credential, kms::TARGET_HEADER};
use http::{HeaderMap, Method, Uri, header};
use std::str::FromStr;

/// The prefix of the [`TARGET_HEADER`] value in the JSON protocol of SQS.
pub const TARGET_PREFIX: &str = "AmazonSQS.";
pub const CONTENT_TYPE: &str = "application/x-amz-json-1.0";
/// An error response in the JSON protocol of SQS uses this header to give the error's code in the older query protocol,
/// as `CODE;Sender` or `CODE;Receiver`.
pub const QUERY_ERROR_HEADER: &str = "x-amzn-query-error";
/// The maximum size of a request body. It is over six times the 1 MiB of a message, because JSON and form encoding
/// can triple the size, and Go's JSON encoder writes `<` in six bytes.
pub const BODY_BYTES_MAX: usize = (6 * 1024 + 64) << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MessagingService {
    Sqs,
    Sns,
}

impl MessagingService {
    /// The name in signatures, ARNs and permissions.
    pub fn name(self) -> &'static str {
        match self {
            Self::Sqs => "sqs",
            Self::Sns => "sns",
        }
    }

    pub fn xml_namespace(self) -> &'static str {
        match self {
            Self::Sqs => "http://queue.amazonaws.com/doc/2012-11-05/",
            Self::Sns => "http://sns.amazonaws.com/doc/2010-03-31/",
        }
    }

    /// Returns this service's name for an S3 or IAM error code. When callers translate an error, they must keep an HTTP
    /// status of 421 or 5xx, because routers use the status to decide whether to retry.
    pub fn error_name(self, code: &str) -> &str {
        let (sqs, sns) = match code {
            "AccessDenied" => (code, "AuthorizationError"),
            "InvalidAccessKeyId" | "InvalidToken" => return "InvalidClientTokenId",
            "AuthorizationHeaderMalformed" | "AuthorizationQueryParametersError" => return "IncompleteSignature",
            "InvalidArgument"
            | "InvalidRequest"
            | "ValidationError"
            | "EntityTooLarge"
            | "MaxMessageLengthExceeded" => ("InvalidParameterValue", "InvalidParameter"),
            "SlowDown" => ("RequestThrottled", "Throttling"),
            _ => return code,
        };

        if self == Self::Sqs { sqs } else { sns }
    }

    /// Returns the actions that policies can refer to, implemented or not. A batch action requires the permission of
    /// the corresponding single action.
    pub fn permissions(self) -> impl Iterator<Item = &'static str> {
        let names = match self {
            Self::Sqs => {
                "sqs:AddPermission sqs:CancelMessageMoveTask sqs:ChangeMessageVisibility sqs:CreateQueue sqs:DeleteMessage sqs:DeleteQueue
                 sqs:GetQueueAttributes sqs:GetQueueUrl sqs:ListDeadLetterSourceQueues sqs:ListMessageMoveTasks sqs:ListQueueTags sqs:ListQueues
                 sqs:PurgeQueue sqs:ReceiveMessage sqs:RemovePermission sqs:SendMessage sqs:SetQueueAttributes sqs:StartMessageMoveTask
                 sqs:TagQueue sqs:UntagQueue sqs:ChangeMessageVisibilityBatch sqs:DeleteMessageBatch sqs:SendMessageBatch"
            }
            Self::Sns => {
                "sns:AddPermission sns:ConfirmSubscription sns:CreateTopic sns:DeleteTopic sns:GetDataProtectionPolicy
                 sns:GetSubscriptionAttributes sns:GetTopicAttributes sns:ListSubscriptions sns:ListSubscriptionsByTopic sns:ListTagsForResource
                 sns:ListTopics sns:Publish sns:PutDataProtectionPolicy sns:Receive sns:RemovePermission sns:SetSubscriptionAttributes
                 sns:SetTopicAttributes sns:Subscribe sns:TagResource sns:Unsubscribe sns:UntagResource"
            }
        };

        names.split_whitespace()
    }
}

/// Returns the call if the request is for SQS or SNS. The decision is based on the service name in the signature,
/// because the path of a queue URL looks like a bucket and a key.
pub fn find_call(method: &Method, uri: &Uri, headers: &HeaderMap, query: &Query) -> Option<Call> {
    if ![Method::GET, Method::POST].contains(method) {
        return None;
    }

    let authorization = headers.get(header::AUTHORIZATION).map(credential::header_text);
    let scope = match &authorization {
        Some(text) => Some(credential::from_authorization(text)?),
        None => query.get("X-Amz-Credential"),
    };

    match scope.map(|scope| credential::split(scope).map(|[.., service]| service)) {
        Some(Some("sqs")) => Some(Call::Sqs),
        Some(Some("sns")) => Some(Call::Sns),
        // Recognise unsigned SQS requests too, so that they are later rejected in the protocol that the client expects.
        None if json_action(headers).is_some() => Some(Call::Sqs),
        None if uri.path() == "/" && topic_to_confirm(query).is_some() => Some(Call::Sns),
        _ => None,
    }
}

/// The action of a request in the JSON protocol of SQS; `None` in the query protocol.
pub fn json_action(headers: &HeaderMap) -> Option<&str> {
    headers.get(TARGET_HEADER)?.to_str().ok()?.strip_prefix(TARGET_PREFIX)
}

/// Whether a request to SQS is [`Call::SqsReceive`].
pub fn is_sqs_receive(uri: &Uri, headers: &HeaderMap, body: &[u8]) -> bool {
    const ACTION: &str = "ReceiveMessage";
    let mut fields = crate::query::parameters(uri.query().unwrap_or_default(), body);
    match json_action(headers) {
        Some(action) => action == ACTION,
        None => fields.find(|(name, _)| name == "Action").is_some_and(|(_, action)| action == ACTION),
    }
}

/// Returns the topic's ARN if the query confirms an SNS subscription, as in a `SubscribeURL`. This is the only SQS or
/// SNS request that needs no signature.
pub fn topic_to_confirm(query: &Query) -> Option<&str> {
    let unique_value =
        |parameter| query.get(parameter).filter(|_| query.iter().filter(|(name, _)| *name == parameter).count() == 1);
    unique_value("TopicArn").filter(|_| unique_value("Action") == Some("ConfirmSubscription"))
}

pub fn account_id_from_arn<A: FromStr>(arn: &str) -> Option<A> {
    arn.split(':').nth(4)?.parse().ok()
}
