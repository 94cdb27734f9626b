//! How routers and cells recognise requests to SQS and SNS, and the names of those services' permissions and common errors.

use crate::{Call, Query, kms::TARGET};
use http::{HeaderMap, Method, Uri, header};
use std::str::FromStr;

/// The front of [`TARGET`] in the JSON protocol of SQS.
pub const TARGET_PREFIX: &str = "AmazonSQS.";
pub const CONTENT_TYPE: &str = "application/x-amz-json-1.0";
/// The header of a JSON error that has its code in the query protocol, as `CODE;Sender` or `CODE;Receiver`.
pub const QUERY_ERROR: &str = "x-amzn-query-error";
/// The largest request body. JSON and form encoding can triple the size of a 256 KiB message, and Go's JSON encoder writes `<` in six bytes.
pub const BODY_BYTES_MAX: usize = (6 * 256 + 64) << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Service {
    Sqs,
    Sns,
}

impl Service {
    /// The name in signatures, ARNs and permissions.
    pub fn name(self) -> &'static str {
        match self {
            Self::Sqs => "sqs",
            Self::Sns => "sns",
        }
    }

    pub fn namespace(self) -> &'static str {
        match self {
            Self::Sqs => "http://queue.amazonaws.com/doc/2012-11-05/",
            Self::Sns => "http://sns.amazonaws.com/doc/2010-03-31/",
        }
    }

    /// The service's name for an error of S3 or IAM. The status must stay the same if it is 421 or 5xx, because routers retry by it.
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

    /// The actions that policies can name, implemented or not. A batch needs the permission of the single action.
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

/// The call of a request to SQS or SNS. The signature's service decides, because a queue URL looks like a bucket and a key.
pub fn find(method: &Method, uri: &Uri, headers: &HeaderMap, query: &Query) -> Option<Call> {
    if ![Method::GET, Method::POST].contains(method) {
        return None;
    }
    let scope = match headers.get(header::AUTHORIZATION) {
        Some(value) => Some(value.to_str().ok()?.split_once("Credential=")?.1),
        None => query.get("X-Amz-Credential"),
    };
    match scope.map(|scope| scope.split('/').nth(3)) {
        Some(Some("sqs")) => Some(Call::Sqs),
        Some(Some("sns")) => Some(Call::Sns),
        // Refused later, in the protocol that the client reads.
        None if json_action(headers).is_some() => Some(Call::Sqs),
        None if uri.path() == "/" && confirmed_topic(query).is_some() => Some(Call::Sns),
        _ => None,
    }
}

/// The action of a request in the JSON protocol of SQS; `None` in the query protocol.
pub fn json_action(headers: &HeaderMap) -> Option<&str> {
    headers.get(TARGET)?.to_str().ok()?.strip_prefix(TARGET_PREFIX)
}

/// Whether a request to SQS is [`Call::SqsReceive`].
pub fn is_receive(uri: &Uri, headers: &HeaderMap, body: &[u8]) -> bool {
    const ACTION: &str = "ReceiveMessage";
    let mut fields = crate::query::parameters(uri.query().unwrap_or_default(), body);
    match json_action(headers) {
        Some(action) => action == ACTION,
        None => fields.find(|(name, _)| name == "Action").is_some_and(|(_, action)| action == ACTION),
    }
}

/// The topic's ARN in a `SubscribeURL`, which is the only request that needs no signature.
pub fn confirmed_topic(query: &Query) -> Option<&str> {
    let single = |wanted| query.get(wanted).filter(|_| query.iter().filter(|(name, _)| *name == wanted).count() == 1);
    single("TopicArn").filter(|_| single("Action") == Some("ConfirmSubscription"))
}

pub fn account_in_arn<A: FromStr>(arn: &str) -> Option<A> {
    arn.split(':').nth(4)?.parse().ok()
}
