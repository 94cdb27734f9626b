//! Parses an SNS request. The request is rejected if it has a parameter that its action does not use.

use crate::parameters::Parameters;
use bulkhead_cell_index::version::Tags;
use bulkhead_cell_ops::{
    OpError,
    queues::content::MessageContent,
    sns::{SnsOps, SubscribeRequest, invalid_parameter},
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
    Subscribe { request: SubscribeRequest, returns_arn: bool },
    Confirm { arn: String, token: String },
    Unsubscribe(String),
    ListSubscriptions { arn: Option<String>, token: Option<String> },
    GetSubscriptionAttributes(String),
    SetSubscriptionAttributes(String, (String, String)),
    Publish(String, MessageContent),
    PublishBatch(String, Vec<(String, Result<MessageContent, OpError>)>),
}

impl Request {
    pub fn parse(form: &mut Parameters) -> Result<Self, OpError> {
        let tags = |form: &mut Parameters| form.take_map("Tags.member", ["Key", "Value"]);
        let attributes = |form: &mut Parameters| form.take_map("Attributes.entry", ["key", "value"]);
        let request = match form.take_required("Action")?.as_str() {
            "CreateTopic" => Self::CreateTopic {
                name: form.take_required("Name")?,
                attributes: attributes(form)?,
                tags: tags(form)?,
            },
            "DeleteTopic" => Self::DeleteTopic(form.take_required("TopicArn")?),
            "ListTopics" => Self::ListTopics,
            "GetTopicAttributes" => Self::GetTopicAttributes(form.take_required("TopicArn")?),
            "SetTopicAttributes" => Self::SetTopicAttributes(form.take_required("TopicArn")?, parse_attribute(form)?),
            "AddPermission" => Self::AddPermission {
                arn: form.take_required("TopicArn")?,
                label: form.take_required("Label")?,
                accounts: form.take_list("AWSAccountId.member")?,
                actions: form.take_list("ActionName.member")?,
            },
            "RemovePermission" => Self::RemovePermission(form.take_required("TopicArn")?, form.take_required("Label")?),
            "ListTagsForResource" => Self::ListTags(form.take_required("ResourceArn")?),
            "TagResource" => Self::Tag(form.take_required("ResourceArn")?, tags(form)?),
            "UntagResource" => Self::Untag(form.take_required("ResourceArn")?, form.take_list("TagKeys.member")?),
            "Subscribe" => {
                let protocol = form.take_required("Protocol")?.to_ascii_lowercase();
                let endpoint = form.take_required("Endpoint")?;
                let request = SubscribeRequest {
                    topic_arn: form.take_required("TopicArn")?,
                    protocol,
                    endpoint,
                    attributes: attributes(form)?,
                };

                Self::Subscribe { request, returns_arn: parse_flag(form, "ReturnSubscriptionArn")? }
            }
            "ConfirmSubscription" => {
                // Validate the flag but ignore its value, because Unsubscribe always requires a signature.
                parse_flag(form, "AuthenticateOnUnsubscribe")?;
                Self::Confirm { arn: form.take_required("TopicArn")?, token: form.take_required("Token")? }
            }
            "Unsubscribe" => Self::Unsubscribe(form.take_required("SubscriptionArn")?),
            "ListSubscriptions" => Self::ListSubscriptions { arn: None, token: form.take_string("NextToken")? },
            "ListSubscriptionsByTopic" => Self::ListSubscriptions {
                arn: Some(form.take_required("TopicArn")?),
                token: form.take_string("NextToken")?,
            },
            "GetSubscriptionAttributes" => Self::GetSubscriptionAttributes(form.take_required("SubscriptionArn")?),
            "SetSubscriptionAttributes" => {
                Self::SetSubscriptionAttributes(form.take_required("SubscriptionArn")?, parse_attribute(form)?)
            }
            "Publish" => Self::Publish(
                form.take_string("TargetArn")?.map_or_else(|| form.take_required("TopicArn"), Ok)?,
                parse_message(form)?,
            ),
            "PublishBatch" => {
                let entries = form.take_batch("PublishBatchRequestEntries.member")?.into_iter();
                Self::PublishBatch(
                    form.take_required("TopicArn")?,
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

        form.reject_unused().map(|()| request)
    }

    /// Returns the values of the policy condition keys for this request.
    pub fn condition_values(&self) -> ConditionValueList {
        let values = ConditionValueList::default();
        if let Self::CreateTopic { tags, .. } | Self::Tag(_, tags) = self {
            values.with_tags(TagOwner::Request, tags)
        } else if let Self::Untag(_, keys) = self {
            values.with(&Key::TagKeys, keys)
        } else if let Self::Subscribe { request, .. } = self {
            values.with(&Key::SnsProtocol, [&request.protocol]).with(&Key::SnsEndpoint, [&request.endpoint])
        } else {
            values
        }
    }
}

fn parse_attribute(form: &mut Parameters) -> Result<(String, String), OpError> {
    Ok((form.take_required("AttributeName")?, form.take_string("AttributeValue")?.unwrap_or_default()))
}

fn parse_flag(form: &mut Parameters, name: &str) -> Result<bool, OpError> {
    form.take_string(name)?.map_or(Ok(false), |text| {
        text.to_ascii_lowercase().parse().map_err(|_| invalid_parameter(format!("{name} must be true or false.")))
    })
}

fn parse_message(form: &mut Parameters) -> Result<MessageContent, OpError> {
    let body = form.take_required("Message")?;
    let subject = form.take_string("Subject")?;
    let attributes = form.take_message_attributes("MessageAttributes.entry")?;
    form.reject_unused()?;
    SnsOps::build_message(MessageContent { body, attributes, ..MessageContent::default() }, subject)
}

/// Fuzz target: the form of a request.
#[cfg(any(test, fuzzing))]
pub fn fuzz(input: &[u8]) {
    let request = Parameters::from_form(&http::Uri::default(), input).and_then(|mut form| Request::parse(&mut form));
    assert!(matches!(request.map(|request| request.condition_values()), Ok(_) | Err(OpError::Messaging { .. })));
}
