//! SQS over HTTP, in its JSON protocol and its query protocol.
//!
//! [`request`] parses both protocols into one request type. [`queues`] and [`messages`] execute the request with
//! [`bulkhead_cell_ops::sqs`] and build the result as JSON, which [`response`] converts to XML for the query protocol.

mod messages;
mod queues;
mod request;
mod response;

pub use response::error_reply;

use super::{
    audit::AffectedResources, context::RequestContext, error::Error, messaging_parameters::Parameters, reply::Reply,
};
use bulkhead_cell_limits::journals::LOGGED_TEXT_CHARACTERS_MAX;
use bulkhead_cell_ops::sqs::SqsOps;
use bulkhead_model::headers;
use bulkhead_s3::messaging::json_action;
use request::{Operation, Request};

/// Executes the action that the request specifies.
pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    let (action, parameters) = match json_action(&cx.head.headers) {
        Some(action) => (action.to_owned(), Parameters::from_json(&cx.buffered_body)?),
        None => {
            let mut parameters = Parameters::from_form(&cx.head.uri, &cx.buffered_body)?;
            (parameters.take_string("Action")?.unwrap_or_default(), parameters)
        }
    };

    let caller = cx.caller()?;
    let Request { target: (target_parameter, target), operation } =
        Request::parse(&action, parameters, cx.head.uri.path(), caller.account)?;
    if matches!(operation, Operation::Queues(_)) && !action.starts_with("Get") && !action.starts_with("List") {
        let audited_parameters =
            format!("{target_parameter}={target}").chars().take(LOGGED_TEXT_CHARACTERS_MAX).collect();
        cx.affected_resources =
            AffectedResources::NamedResources { action: action.clone(), resource_names: audited_parameters };
    }

    let permission = format!("sqs:{}", action.trim_end_matches("Batch"));
    let sqs = SqsOps::new(cx.node(), &caller, &permission)?;
    let scheme = if cx.head.headers.contains_key(headers::TLS_VERSION) { "https" } else { "http" };
    let origin = format!("{scheme}://{}", cx.head.header_text("host")?.unwrap_or_default());
    let result = match operation {
        Operation::Messages(operation) => {
            messages::run(&sqs, &target, operation, cx.earlier_attempts_wait_time, &origin).await?
        }
        Operation::Queues(operation) => {
            let base_url = format!("{origin}/{}", caller.account);
            Box::pin(queues::run(&sqs, &target, operation, &base_url)).await?
        }
    };

    Ok(response::success_reply(&action, &result, &cx.head, &cx.request_id.to_string()))
}

/// Fuzz target: the name of an action on the first line, then its parameters in either protocol.
#[cfg(any(test, fuzzing))]
pub fn fuzz(input: &[u8]) {
    let mut parts = input.splitn(2, |byte| *byte == b'\n');
    let action = String::from_utf8_lossy(parts.next().unwrap_or_default());
    let body = parts.next().unwrap_or_default();
    for parameters in
        [Parameters::from_json(body), Parameters::from_form(&http::Uri::default(), body)].into_iter().flatten()
    {
        let request = Request::parse(&action, parameters, "/", bulkhead_model::AccountId::PROBE);
        if let Ok(Request { operation: Operation::Messages(messages::Operation::Send(batch)), .. }) = request {
            for (content, _) in
                batch.entries.iter().flatten().filter(|(content, _)| content.validate(usize::MAX).is_ok())
            {
                assert!(
                    content.body.chars().all(crate::xml::is_xml_char),
                    "an accepted message has a character that XML does not allow"
                );
            }
        }
    }
}
