//! Parses an SNS request. The request is rejected if it has a parameter that its action does not use.

use crate::parameters::Parameters;
use bulkhead_cell_index::version::Tags;
use bulkhead_cell_ops::{
    OpError,
    queues::content::Content,
    sns::{SubscribeRequest, Topics, invalid_parameter},
};
use bulkhead_policy::{Key, TagOwner, ValueList};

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
    Publish(String, Content),
    PublishBatch(String, Vec<(String, Result<Content, OpError>)>),
}

impl Request {
    pub fn parse(form: &mut Parameters) -> Result<Self, OpError> {
        let tags = |form: &mut Parameters| form.map("Tags.member", ["Key", "Value"]);
        let attributes = |form: &mut Parameters| form.map("Attributes.entry", ["key", "value"]);
        let request = match form.required("Action")?.as_str() {
            "CreateTopic" => {
                Self::CreateTopic { name: form.required("Name")?, attributes: attributes(form)?, tags: tags(form)? }
            }
            "DeleteTopic" => Self::DeleteTopic(form.required("TopicArn")?),
            "ListTopics" => Self::ListTopics,
            "GetTopicAttributes" => Self::GetTopicAttributes(form.required("TopicArn")?),
            "SetTopicAttributes" => Self::SetTopicAttributes(form.required("TopicArn")?, parse_attribute(form)?),
            "AddPermission" => Self::AddPermission {
                arn: form.required("TopicArn")?,
                label: form.required("Label")?,
                accounts: form.list("AWSAccountId.member")?,
                actions: form.list("ActionName.member")?,
            },
            "RemovePermission" => Self::RemovePermission(form.required("TopicArn")?, form.required("Label")?),
            "ListTagsForResource" => Self::ListTags(form.required("ResourceArn")?),
            "TagResource" => Self::Tag(form.required("ResourceArn")?, tags(form)?),
            "UntagResource" => Self::Untag(form.required("ResourceArn")?, form.list("TagKeys.member")?),
            "Subscribe" => {
                let protocol = form.required("Protocol")?.to_ascii_lowercase();
                let endpoint = form.required("Endpoint")?;
                let request = SubscribeRequest {
                    topic_arn: form.required("TopicArn")?,
                    protocol,
                    endpoint,
                    attributes: attributes(form)?,
                };

                Self::Subscribe { request, returns_arn: parse_flag(form, "ReturnSubscriptionArn")? }
            }
            "ConfirmSubscription" => {
                // Validate the flag but ignore its value, because Unsubscribe always requires a signature.
                parse_flag(form, "AuthenticateOnUnsubscribe")?;
                Self::Confirm { arn: form.required("TopicArn")?, token: form.required("Token")? }
            }
            "Unsubscribe" => Self::Unsubscribe(form.required("SubscriptionArn")?),
            "ListSubscriptions" => Self::ListSubscriptions { arn: None, token: form.text("NextToken")? },
            "ListSubscriptionsByTopic" => {
                Self::ListSubscriptions { arn: Some(form.required("TopicArn")?), token: form.text("NextToken")? }
            }
            "GetSubscriptionAttributes" => Self::GetSubscriptionAttributes(form.required("SubscriptionArn")?),
            "SetSubscriptionAttributes" => {
                Self::SetSubscriptionAttributes(form.required("SubscriptionArn")?, parse_attribute(form)?)
            }
            "Publish" => Self::Publish(
                form.text("TargetArn")?.map_or_else(|| form.required("TopicArn"), Ok)?,
                parse_message(form)?,
            ),
            "PublishBatch" => {
                let entries = form.batch("PublishBatchRequestEntries.member")?.into_iter();
                Self::PublishBatch(
                    form.required("TopicArn")?,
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

        form.finish().map(|()| request)
    }

    /// Returns the values of the policy condition keys for this request.
    pub fn condition_values(&self) -> ValueList {
        let values = ValueList::default();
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
    Ok((form.required("AttributeName")?, form.text("AttributeValue")?.unwrap_or_default()))
}

fn parse_flag(form: &mut Parameters, name: &str) -> Result<bool, OpError> {
    form.text(name)?.map_or(Ok(false), |text| {
        text.to_ascii_lowercase().parse().map_err(|_| invalid_parameter(format!("{name} must be true or false.")))
    })
}

fn parse_message(form: &mut Parameters) -> Result<Content, OpError> {
    let body = form.required("Message")?;
    let subject = form.text("Subject")?;
    let attributes = form.message_attributes("MessageAttributes.entry")?;
    form.finish()?;
    Topics::build_message(Content { body, attributes, ..Content::default() }, subject)
}

/// Fuzz target: the form of a request.
#[cfg(any(test, fuzzing))]
pub fn fuzz(input: &[u8]) {
    let request = Parameters::from_form(&http::Uri::default(), input).and_then(|mut form| Request::parse(&mut form));
    assert!(matches!(request.map(|request| request.condition_values()), Ok(_) | Err(OpError::Messaging { .. })));
}
