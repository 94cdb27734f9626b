//! Parses an SNS request. The request is rejected if it has a parameter that its action does not use.

use crate::messaging_parameters::Parameters;
use bulkhead_cell_index::version::Tags;
use bulkhead_cell_ops::{
    OpError,
    queues::content::{GROUP_ID_ATTRIBUTE, MessageContent},
    sns::{Endpoint, SubscribeRequest, build_message, invalid_parameter},
};
use bulkhead_policy::{ConditionValueList, Key, TagOwner};

/// A parsed SNS request. In tuple variants, the first field is the ARN of the topic or subscription.
pub enum Request {
    CreateTopic { name: String, attributes: Tags, tags: Tags },
    DeleteTopic(String),
    ListTopics,
    GetTopicAttributes(String),
    SetTopicAttributes(String, (String, String)),
    AddPermission { arn: String, label: String, accounts: Vec<String>, actions: Vec<String> },
    RemovePermission(String, String),
    ListTags(String),
    Tag(String, Tags),
    Untag(String, Vec<String>),
    Subscribe { request: SubscribeRequest, returns_arn_if_unconfirmed: bool },
    ConfirmSubscription { arn: String, token: String },
    Unsubscribe(String),
    ListSubscriptions { arn: Option<String>, next_token: Option<String> },
    GetSubscriptionAttributes(String),
    SetSubscriptionAttributes(String, (String, String)),
    Publish(String, MessageContent),
    PublishBatch(String, Vec<(String, Result<MessageContent, OpError>)>),
}

impl Request {
    pub fn parse(parameters: &mut Parameters) -> Result<Self, OpError> {
        let take_tags = |parameters: &mut Parameters| parameters.take_map("Tags.member", ["Key", "Value"]);
        let take_attributes = |parameters: &mut Parameters| parameters.take_map("Attributes.entry", ["key", "value"]);
        let request = match parameters.take_required("Action")?.as_str() {
            "CreateTopic" => Self::CreateTopic {
                name: parameters.take_required("Name")?,
                attributes: take_attributes(parameters)?,
                tags: take_tags(parameters)?,
            },
            "DeleteTopic" => Self::DeleteTopic(parameters.take_required("TopicArn")?),
            "ListTopics" => Self::ListTopics,
            "GetTopicAttributes" => Self::GetTopicAttributes(parameters.take_required("TopicArn")?),
            "SetTopicAttributes" => {
                Self::SetTopicAttributes(parameters.take_required("TopicArn")?, parse_attribute(parameters)?)
            }
            "AddPermission" => Self::AddPermission {
                arn: parameters.take_required("TopicArn")?,
                label: parameters.take_required("Label")?,
                accounts: parameters.take_list("AWSAccountId.member")?,
                actions: parameters.take_list("ActionName.member")?,
            },
            "RemovePermission" => {
                Self::RemovePermission(parameters.take_required("TopicArn")?, parameters.take_required("Label")?)
            }
            "ListTagsForResource" => Self::ListTags(parameters.take_required("ResourceArn")?),
            "TagResource" => Self::Tag(parameters.take_required("ResourceArn")?, take_tags(parameters)?),
            "UntagResource" => {
                Self::Untag(parameters.take_required("ResourceArn")?, parameters.take_list("TagKeys.member")?)
            }
            "Subscribe" => {
                let protocol = parameters.take_required("Protocol")?.to_ascii_lowercase();
                let endpoint = Endpoint::parse(&parameters.take_required("Endpoint")?)?;
                let request = SubscribeRequest {
                    topic_arn: parameters.take_required("TopicArn")?,
                    protocol,
                    endpoint,
                    attributes: take_attributes(parameters)?,
                };

                Self::Subscribe {
                    request,
                    returns_arn_if_unconfirmed: parse_flag(parameters, "ReturnSubscriptionArn")?,
                }
            }
            "ConfirmSubscription" => {
                // Validate the flag but ignore its value, because Unsubscribe always requires a signature.
                parse_flag(parameters, "AuthenticateOnUnsubscribe")?;
                Self::ConfirmSubscription {
                    arn: parameters.take_required("TopicArn")?,
                    token: parameters.take_required("Token")?,
                }
            }
            "Unsubscribe" => Self::Unsubscribe(parameters.take_required("SubscriptionArn")?),
            "ListSubscriptions" => {
                Self::ListSubscriptions { arn: None, next_token: parameters.take_string("NextToken")? }
            }
            "ListSubscriptionsByTopic" => Self::ListSubscriptions {
                arn: Some(parameters.take_required("TopicArn")?),
                next_token: parameters.take_string("NextToken")?,
            },
            "GetSubscriptionAttributes" => {
                Self::GetSubscriptionAttributes(parameters.take_required("SubscriptionArn")?)
            }
            "SetSubscriptionAttributes" => Self::SetSubscriptionAttributes(
                parameters.take_required("SubscriptionArn")?,
                parse_attribute(parameters)?,
            ),
            "Publish" => Self::Publish(
                parameters.take_string("TargetArn")?.map_or_else(|| parameters.take_required("TopicArn"), Ok)?,
                parse_message(parameters)?,
            ),
            "PublishBatch" => {
                let entries = parameters.take_batch("PublishBatchRequestEntries.member")?.into_iter();
                Self::PublishBatch(
                    parameters.take_required("TopicArn")?,
                    entries.map(|(id, mut entry)| (id, parse_message(&mut entry))).collect(),
                )
            }
            other => {
                return Err(OpError::Messaging {
                    code: "InvalidAction",
                    message: format!("The SNS action {other} is not supported."),
                });
            }
        };

        parameters.reject_unused().map(|()| request)
    }

    /// Returns the values of the policy condition keys for this request.
    pub fn condition_values(&self) -> ConditionValueList {
        let values = ConditionValueList::default();
        if let Self::CreateTopic { tags, .. } | Self::Tag(_, tags) = self {
            values.with_tags(TagOwner::Request, tags)
        } else if let Self::Untag(_, keys) = self {
            values.with(&Key::TagKeys, keys)
        } else if let Self::Subscribe { request, .. } = self {
            values.with(&Key::SnsProtocol, [&request.protocol]).with(&Key::SnsEndpoint, [&request.endpoint.address])
        } else {
            values
        }
    }
}

fn parse_attribute(parameters: &mut Parameters) -> Result<(String, String), OpError> {
    Ok((parameters.take_required("AttributeName")?, parameters.take_string("AttributeValue")?.unwrap_or_default()))
}

fn parse_flag(parameters: &mut Parameters, name: &str) -> Result<bool, OpError> {
    parameters.take_string(name)?.map_or(Ok(false), |text| {
        text.to_ascii_lowercase().parse().map_err(|_| invalid_parameter(format!("{name} must be true or false.")))
    })
}

fn parse_message(parameters: &mut Parameters) -> Result<MessageContent, OpError> {
    let body = parameters.take_required("Message")?;
    let subject = parameters.take_string("Subject")?;
    let attributes = parameters.take_message_attributes("MessageAttributes.entry")?;
    let structure = parameters.take_string("MessageStructure")?;
    let group = parameters.take_string(GROUP_ID_ATTRIBUTE)?.map(|id| (GROUP_ID_ATTRIBUTE.to_owned(), id));
    if parameters.take_string("MessageDeduplicationId")?.is_some() {
        return Err(invalid_parameter("MessageDeduplicationId is only for FIFO topics, which are not supported."));
    }

    parameters.reject_unused()?;
    let content = MessageContent { body, attributes, system_attributes: group.into_iter().collect() };
    build_message(content, subject, structure.as_deref())
}

/// Fuzz target. The input is the form-encoded body of an SNS request.
#[cfg(any(test, fuzzing))]
pub fn fuzz(input: &[u8]) {
    let request =
        Parameters::from_form(&http::Uri::default(), input).and_then(|mut parameters| Request::parse(&mut parameters));
    assert!(matches!(request.map(|request| request.condition_values()), Ok(_) | Err(OpError::Messaging { .. })));
}
