//! The front end of SNS, which has only the query protocol.

mod request;

#[cfg(any(test, fuzzing))]
pub use request::fuzz;

use super::{
    answer::Answer,
    changes::Subject,
    context::Context,
    error::{Code, Error},
    parameters::Parameters,
    xml::Xml,
};
use bulkhead_cell_limits::journals::LOGGED_TEXT_MAX;
use bulkhead_cell_ops::{
    OpError,
    queues::{self, access::Permission, content::Content},
    sns::Topics,
};
use bulkhead_model::headers;
use bulkhead_s3::messaging::Service;
use http::{StatusCode, header};
use request::Request;
use std::collections::BTreeMap;

/// The parameters in the change journal. `Endpoint` and `Token` are secret.
const JOURNALED: [&str; 7] =
    ["Name", "TopicArn", "SubscriptionArn", "ResourceArn", "Protocol", "AttributeName", "Label"];

/// Executes the action that the request names.
pub async fn answer(cx: &mut Context) -> Result<Answer, Error> {
    let mut form = Parameters::from_form(&cx.head.uri, &cx.document)?;
    let action = form.peek("Action").unwrap_or_default().to_owned();
    if cx.identity == bulkhead_policy::Caller::Anonymous && action != "ConfirmSubscription" {
        return Err(Code::AccessDenied.into());
    }
    let names: Vec<_> = JOURNALED.iter().filter_map(|name| Some(format!("{name}={}", form.peek(name)?))).collect();
    let request = Request::parse(&mut form)?;
    if !["Get", "List", "Publish"].iter().any(|prefix| action.starts_with(prefix)) {
        cx.subject = Subject::Identities {
            action: action.clone(),
            names: names.join(" ").chars().take(LOGGED_TEXT_MAX).collect(),
        };
    }
    let scheme = if cx.head.headers.contains_key(headers::TLS) { "https" } else { "http" };
    let host = cx.head.headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let cell = cx.cell();
    let caller = &cx.caller()?.with_values(request.values());
    let origin = format!("{scheme}://{host}");
    queues::require_upgrade(cell, caller, "SNS").await?;
    let result = execute(Topics { cell, caller }, request, origin).await.map_err(|error| match Error::from(error) {
        error if error.name == Some("NotFound") && action.ends_with("Resource") => {
            Error { name: Some("ResourceNotFound"), ..error }
        }
        error => error,
    })?;
    let document = Xml::in_namespace(&format!("{action}Response"), Some(Service::Sns.namespace()), |xml| {
        xml.group(&format!("{action}Result"), |xml| xml.raw(&result));
        xml.group("ResponseMetadata", |xml| xml.value("RequestId", cx.id));
    });
    Ok(Answer::document(document).with(header::CONTENT_TYPE, "text/xml"))
}

/// Returns the XML of the result.
async fn execute(topics: Topics<'_>, request: Request, origin: String) -> Result<String, OpError> {
    let nothing = |()| String::new();
    let text = |name: &str, value: &str| Xml::fragment(|xml| xml.text(name, value));
    Ok(match request {
        Request::CreateTopic { name, attributes, tags } => {
            text("TopicArn", &topics.create(&name, &attributes, &tags).await?)
        }
        Request::DeleteTopic(arn) => topics.delete(&arn).await.map(nothing)?,
        Request::ListTopics => {
            list("Topics", "member", topics.list().await?.into_iter().map(|arn| [("TopicArn", arn)]))
        }
        Request::GetTopicAttributes(arn) => attributes(topics.attributes(&arn).await?),
        Request::SetTopicAttributes(arn, (name, value)) => {
            topics.set_attribute(&arn, &name, &value).await.map(nothing)?
        }
        Request::AddPermission { arn, label, accounts, actions } => {
            let permission = Permission { label: &label, accounts: &accounts, actions: &actions };
            topics.add_permission(&arn, permission).await.map(nothing)?
        }
        Request::RemovePermission(arn, label) => topics.remove_permission(&arn, &label).await.map(nothing)?,
        Request::ListTags(arn) => list(
            "Tags",
            "member",
            topics.tags(&arn).await?.into_iter().map(|(key, value)| [("Key", key), ("Value", value)]),
        ),
        Request::Tag(arn, tags) => topics.tag(&arn, &tags).await.map(nothing)?,
        Request::Untag(arn, keys) => topics.untag(&arn, &keys).await.map(nothing)?,
        Request::Subscribe { request, returns_arn } => {
            let (arn, is_confirmed) = topics.subscribe(&request, origin).await?;
            text("SubscriptionArn", if is_confirmed || returns_arn { &arn } else { "pending confirmation" })
        }
        Request::Confirm { arn, token } => text("SubscriptionArn", &topics.confirm(&arn, &token).await?),
        Request::Unsubscribe(arn) => topics.unsubscribe(&arn).await.map(nothing)?,
        Request::ListSubscriptions { arn, token } => {
            let (page, next) = topics.subscriptions(arn.as_deref(), token.as_deref()).await?;
            list("Subscriptions", "member", page) + &Xml::fragment(|xml| xml.maybe("NextToken", next.as_deref()))
        }
        Request::GetSubscriptionAttributes(arn) => attributes(topics.subscription_attributes(&arn).await?),
        Request::SetSubscriptionAttributes(arn, (name, value)) => {
            topics.set_subscription_attribute(&arn, &name, &value).await.map(nothing)?
        }
        Request::Publish(arn, content) => {
            topics.publish(&arn, vec![content]).await?.iter().map(|id| text("MessageId", &id.to_string())).collect()
        }
        Request::PublishBatch(arn, entries) => publish_batch(topics, &arn, entries).await?,
    })
}

async fn publish_batch(
    topics: Topics<'_>,
    arn: &str,
    entries: Vec<(String, Result<Content, OpError>)>,
) -> Result<String, OpError> {
    let mut valid = Vec::new();
    let mut failed = Vec::new();
    for (id, entry) in entries {
        match entry {
            Ok(content) => valid.push((id, content)),
            Err(why) => failed.push([
                ("Id", id),
                ("Code", "InvalidParameter".into()),
                ("Message", why.to_string()),
                ("SenderFault", "true".into()),
            ]),
        }
    }
    let (ids, messages): (Vec<_>, _) = valid.into_iter().unzip();
    let sent = topics
        .publish(arn, messages)
        .await?
        .into_iter()
        .zip(ids)
        .map(|(message, id)| [("Id", id), ("MessageId", message.to_string())]);
    Ok(list("Successful", "member", sent) + &list("Failed", "member", failed))
}

fn attributes(attributes: BTreeMap<String, String>) -> String {
    list("Attributes", "entry", attributes.into_iter().map(|(key, value)| [("key", key), ("value", value)]))
}

fn list<const N: usize>(
    name: &str,
    item: &str,
    items: impl IntoIterator<Item = [(&'static str, String); N]>,
) -> String {
    Xml::fragment(|xml| {
        xml.group(name, |xml| {
            for fields in items {
                xml.group(item, |xml| fields.iter().for_each(|(name, value)| xml.readable(name, value)));
            }
        });
    })
}

/// An error as clients of SNS read it.
pub fn refusal(error: Error, id: &str) -> Answer {
    let (status, code) = match error.name.unwrap_or(Service::Sns.error_name(error.code.name())) {
        // The code that is shared with SQS uses these names.
        "InvalidParameterValue" | "MissingParameter" | "InvalidMessageContents" => {
            (StatusCode::BAD_REQUEST, "InvalidParameter")
        }
        code @ ("NotFound" | "ResourceNotFound") => (StatusCode::NOT_FOUND, code),
        code @ ("TopicLimitExceeded" | "SubscriptionLimitExceeded" | "InvalidClientTokenId") => {
            (StatusCode::FORBIDDEN, code)
        }
        code => (error.code.status(), code),
    };
    let document = Xml::in_namespace("ErrorResponse", Some(Service::Sns.namespace()), |xml| {
        xml.group("Error", |xml| {
            xml.text("Type", if status.is_server_error() { "Receiver" } else { "Sender" });
            xml.text("Code", code);
            xml.readable("Message", &error.message);
        });
        xml.text("RequestId", id);
    });
    let mut answer = Answer { status, ..Answer::document(document) }.with(header::CONTENT_TYPE, "text/xml");
    answer.headers.extend(error.headers);
    answer
}
