//! Parses a request to SNS. A parameter that its action does not read is refused.

use crate::parameters::Parameters;
use bulkhead_cell_index::version::Tags;
use bulkhead_cell_ops::{
    OpError,
    queues::content::Content,
    sns::{Subscribe, Topics, invalid},
};
use bulkhead_policy::{Key, TagOf, ValueList};

/// The first field of a tuple is the ARN of the topic or subscription.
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
    Subscribe { request: Subscribe, returns_arn: bool },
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
        let request = match form.need("Action")?.as_str() {
            "CreateTopic" => {
                Self::CreateTopic { name: form.need("Name")?, attributes: attributes(form)?, tags: tags(form)? }
            }
            "DeleteTopic" => Self::DeleteTopic(form.need("TopicArn")?),
            "ListTopics" => Self::ListTopics,
            "GetTopicAttributes" => Self::GetTopicAttributes(form.need("TopicArn")?),
            "SetTopicAttributes" => Self::SetTopicAttributes(form.need("TopicArn")?, attribute(form)?),
            "AddPermission" => Self::AddPermission {
                arn: form.need("TopicArn")?,
                label: form.need("Label")?,
                accounts: form.list("AWSAccountId.member")?,
                actions: form.list("ActionName.member")?,
            },
            "RemovePermission" => Self::RemovePermission(form.need("TopicArn")?, form.need("Label")?),
            "ListTagsForResource" => Self::ListTags(form.need("ResourceArn")?),
            "TagResource" => Self::Tag(form.need("ResourceArn")?, tags(form)?),
            "UntagResource" => Self::Untag(form.need("ResourceArn")?, form.list("TagKeys.member")?),
            "Subscribe" => {
                let protocol = form.need("Protocol")?.to_ascii_lowercase();
                let endpoint = form.need("Endpoint")?;
                let request =
                    Subscribe { topic_arn: form.need("TopicArn")?, protocol, endpoint, attributes: attributes(form)? };
                Self::Subscribe { request, returns_arn: flag(form, "ReturnSubscriptionArn")? }
            }
            "ConfirmSubscription" => {
                // Unsubscribe always requires a signature.
                flag(form, "AuthenticateOnUnsubscribe")?;
                Self::Confirm { arn: form.need("TopicArn")?, token: form.need("Token")? }
            }
            "Unsubscribe" => Self::Unsubscribe(form.need("SubscriptionArn")?),
            "ListSubscriptions" => Self::ListSubscriptions { arn: None, token: form.text("NextToken")? },
            "ListSubscriptionsByTopic" => {
                Self::ListSubscriptions { arn: Some(form.need("TopicArn")?), token: form.text("NextToken")? }
            }
            "GetSubscriptionAttributes" => Self::GetSubscriptionAttributes(form.need("SubscriptionArn")?),
            "SetSubscriptionAttributes" => {
                Self::SetSubscriptionAttributes(form.need("SubscriptionArn")?, attribute(form)?)
            }
            "Publish" => {
                Self::Publish(form.text("TargetArn")?.map_or_else(|| form.need("TopicArn"), Ok)?, message(form)?)
            }
            "PublishBatch" => {
                let entries = form.batch("PublishBatchRequestEntries.member")?.into_iter();
                Self::PublishBatch(
                    form.need("TopicArn")?,
                    entries.map(|(id, mut entry)| (id, message(&mut entry))).collect(),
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

    /// The values of condition keys.
    pub fn values(&self) -> ValueList {
        let values = ValueList::default();
        if let Self::CreateTopic { tags, .. } | Self::Tag(_, tags) = self {
            values.with_tags(TagOf::Request, tags)
        } else if let Self::Untag(_, keys) = self {
            values.with(&Key::TagKeys, keys)
        } else if let Self::Subscribe { request, .. } = self {
            values.with(&Key::SnsProtocol, [&request.protocol]).with(&Key::SnsEndpoint, [&request.endpoint])
        } else {
            values
        }
    }
}

fn attribute(form: &mut Parameters) -> Result<(String, String), OpError> {
    Ok((form.need("AttributeName")?, form.text("AttributeValue")?.unwrap_or_default()))
}

fn flag(form: &mut Parameters, name: &str) -> Result<bool, OpError> {
    form.text(name)?.map_or(Ok(false), |text| {
        text.to_ascii_lowercase().parse().map_err(|_| invalid(format!("{name} must be true or false.")))
    })
}

fn message(form: &mut Parameters) -> Result<Content, OpError> {
    let body = form.need("Message")?;
    let subject = form.text("Subject")?;
    let attributes = form.message_attributes("MessageAttributes.entry")?;
    form.finish()?;
    Topics::message(Content { body, attributes, ..Content::default() }, subject)
}

/// Fuzz target: the form of a request.
#[cfg(any(test, fuzzing))]
pub fn fuzz(input: &[u8]) {
    let request = Parameters::from_form(&http::Uri::default(), input).and_then(|mut form| Request::parse(&mut form));
    assert!(matches!(request.map(|request| request.values()), Ok(_) | Err(OpError::Messaging { .. })));
}
