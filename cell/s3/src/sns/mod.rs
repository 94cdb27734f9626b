//! Handles SNS requests over HTTP. SNS supports only AWS's form-encoded query protocol, not the JSON protocol.

mod request;

#[cfg(any(test, fuzzing))]
pub use request::fuzz;

use super::{
    audit::AffectedResources,
    context::RequestContext,
    error::{Code, Error},
    messaging_parameters::Parameters,
    reply::Reply,
    xml::XmlWriter,
};
use bulkhead_cell_limits::{ERROR_MESSAGE_BYTES_MAX, journals::LOGGED_TEXT_CHARACTERS_MAX};
use bulkhead_cell_ops::{
    OpError,
    queues::{access::AddPermissionParams, content::MessageContent},
    sns::SnsOps,
};
use bulkhead_model::{headers, text::shorten};
use bulkhead_s3::messaging::MessagingService;
use http::{StatusCode, header};
use request::Request;
use std::collections::BTreeMap;

/// The parameters that are recorded in the audit journal. `Endpoint` and `Token` are omitted because they are secret.
const AUDITED_PARAMETERS: [&str; 7] =
    ["Name", "TopicArn", "SubscriptionArn", "ResourceArn", "Protocol", "AttributeName", "Label"];

/// Executes the action that the request specifies.
pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    let mut parameters = Parameters::from_form(&cx.head.uri, &cx.buffered_body)?;
    let action = parameters.peek("Action").unwrap_or_default().to_owned();
    if cx.identity == bulkhead_policy::Caller::Anonymous && action != "ConfirmSubscription" {
        return Err(Code::AccessDenied.into());
    }

    let audited_parameters: Vec<_> =
        AUDITED_PARAMETERS.iter().filter_map(|name| Some(format!("{name}={}", parameters.peek(name)?))).collect();
    let request = Request::parse(&mut parameters)?;
    if !["Get", "List", "Publish"].iter().any(|prefix| action.starts_with(prefix)) {
        cx.affected_resources = AffectedResources::NamedResources {
            action: action.clone(),
            resource_names: audited_parameters.join(" ").chars().take(LOGGED_TEXT_CHARACTERS_MAX).collect(),
        };
    }

    let scheme = if cx.head.headers.contains_key(headers::TLS_VERSION) { "https" } else { "http" };
    let host = cx.head.headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let node = cx.node();
    let caller = &cx.caller()?.with_condition_values(request.condition_values());
    let origin = format!("{scheme}://{host}");

    let result = execute(SnsOps { node, caller }, request, origin).await.map_err(|error| match Error::from(error) {
        error if error.messaging_error_name == Some("NotFound") && action.ends_with("Resource") => {
            Error { messaging_error_name: Some("ResourceNotFound"), ..error }
        }
        error => error,
    })?;

    let document = XmlWriter::document_in_namespace(
        &format!("{action}Response"),
        Some(MessagingService::Sns.xml_namespace()),
        |xml| {
            xml.parent_element(&format!("{action}Result"), |xml| xml.raw(&result));
            xml.parent_element("ResponseMetadata", |xml| xml.value("RequestId", cx.request_id));
        },
    );
    Ok(Reply::xml(document).with_header(header::CONTENT_TYPE, "text/xml"))
}

/// Executes the request, and returns the XML of its result.
async fn execute(sns: SnsOps<'_>, request: Request, origin: String) -> Result<String, OpError> {
    let empty_result = |()| String::new();
    let text_xml = |name: &str, value: &str| XmlWriter::fragment(|xml| xml.text(name, value));
    Ok(match request {
        Request::CreateTopic { name, attributes, tags } => {
            text_xml("TopicArn", &sns.create(&name, &attributes, &tags).await?)
        }
        Request::DeleteTopic(arn) => sns.delete(&arn).await.map(empty_result)?,
        Request::ListTopics => {
            list_xml("Topics", "member", sns.list().await?.into_iter().map(|arn| [("TopicArn", arn)]))
        }
        Request::GetTopicAttributes(arn) => attributes_xml(sns.attributes(&arn).await?),
        Request::SetTopicAttributes(arn, (name, value)) => {
            sns.set_attribute(&arn, &name, &value).await.map(empty_result)?
        }
        Request::AddPermission { arn, label, accounts, actions } => {
            let permission = AddPermissionParams { label: &label, accounts: &accounts, actions: &actions };
            sns.add_permission(&arn, permission).await.map(empty_result)?
        }
        Request::RemovePermission(arn, label) => sns.remove_permission(&arn, &label).await.map(empty_result)?,
        Request::ListTags(arn) => list_xml(
            "Tags",
            "member",
            sns.tags(&arn).await?.into_iter().map(|(key, value)| [("Key", key), ("Value", value)]),
        ),
        Request::Tag(arn, tags) => sns.tag(&arn, &tags).await.map(empty_result)?,
        Request::Untag(arn, keys) => sns.untag(&arn, &keys).await.map(empty_result)?,
        Request::Subscribe { request, returns_arn_if_unconfirmed } => {
            let (arn, is_confirmed) = sns.subscribe(&request, origin).await?;
            text_xml(
                "SubscriptionArn",
                if is_confirmed || returns_arn_if_unconfirmed { &arn } else { "pending confirmation" },
            )
        }
        Request::ConfirmSubscription { arn, token } => text_xml("SubscriptionArn", &sns.confirm(&arn, &token).await?),
        Request::Unsubscribe(arn) => sns.unsubscribe(&arn).await.map(empty_result)?,
        Request::ListSubscriptions { arn, next_token: token } => {
            let (page, next_token) = sns.list_subscriptions(arn.as_deref(), token.as_deref()).await?;
            list_xml("Subscriptions", "member", page)
                + &XmlWriter::fragment(|xml| xml.optional_text("NextToken", next_token.as_deref()))
        }
        Request::GetSubscriptionAttributes(arn) => attributes_xml(sns.subscription_attributes(&arn).await?),
        Request::SetSubscriptionAttributes(arn, (name, value)) => {
            sns.set_subscription_attribute(&arn, &name, &value).await.map(empty_result)?
        }
        Request::Publish(arn, content) => {
            let ids = sns.publish(&arn, vec![content], "InvalidParameter").await?;
            ids.iter().map(|id| text_xml("MessageId", &id.to_string())).collect()
        }
        Request::PublishBatch(arn, entries) => publish_batch(sns, &arn, entries).await?,
    })
}

async fn publish_batch(
    sns: SnsOps<'_>,
    arn: &str,
    entries: Vec<(String, Result<MessageContent, OpError>)>,
) -> Result<String, OpError> {
    let mut valid_entries = Vec::new();
    let mut failed_entries = Vec::new();
    for (id, entry) in entries {
        match entry {
            Ok(content) => valid_entries.push((id, content)),
            Err(error) => failed_entries.push([
                ("Id", id),
                ("Code", "InvalidParameter".into()),
                ("Message", shorten(error.to_string().into(), ERROR_MESSAGE_BYTES_MAX).into_owned()),
                ("SenderFault", "true".into()),
            ]),
        }
    }

    let (ids, messages): (Vec<_>, _) = valid_entries.into_iter().unzip();
    let successful_entries = sns
        .publish(arn, messages, "BatchRequestTooLong")
        .await?
        .into_iter()
        .zip(ids)
        .map(|(message_id, id)| [("Id", id), ("MessageId", message_id.to_string())]);

    Ok(list_xml("Successful", "member", successful_entries) + &list_xml("Failed", "member", failed_entries))
}

fn attributes_xml(attributes: BTreeMap<String, String>) -> String {
    list_xml("Attributes", "entry", attributes.into_iter().map(|(key, value)| [("key", key), ("value", value)]))
}

fn list_xml<const N: usize>(
    list_element: &str,
    item_element: &str,
    items: impl IntoIterator<Item = [(&'static str, String); N]>,
) -> String {
    XmlWriter::fragment(|xml| {
        xml.parent_element(list_element, |xml| {
            for fields in items {
                xml.parent_element(item_element, |xml| {
                    fields.iter().for_each(|(name, value)| xml.sanitized_text(name, value))
                });
            }
        });
    })
}

/// Formats an error for SNS clients.
pub fn error_reply(error: Error, request_id: &str) -> Reply {
    let (status, code) = match error.messaging_error_name.unwrap_or(MessagingService::Sns.error_name(error.code.name()))
    {
        // These names come from the parsing code that is shared with SQS.
        "InvalidParameterValue" | "MissingParameter" | "InvalidMessageContents" => {
            (StatusCode::BAD_REQUEST, "InvalidParameter")
        }
        code @ ("NotFound" | "ResourceNotFound") => (StatusCode::NOT_FOUND, code),
        code @ ("TopicLimitExceeded" | "SubscriptionLimitExceeded" | "InvalidClientTokenId") => {
            (StatusCode::FORBIDDEN, code)
        }
        code => (error.code.status(), code),
    };

    let mut reply =
        crate::query::xml_error_reply(MessagingService::Sns.xml_namespace(), status, code, &error.message, request_id);
    reply.headers.extend(error.headers);
    reply
}
