//! Handles the MinIO calls that `mc watch` uses: ListenBucketNotification for a bucket, and ListenNotification for all
//! buckets of the account. The response is an endless stream with one event on each line.
//!
//! When the response ends normally, clients reconnect silently and miss the events in between. To make clients report
//! the interruption, the last line is always an error message that is not valid JSON.

use super::notifications::{build_filter, selects};
use crate::{
    S3Api, SECURITY_TOKEN,
    condition_values::RequestConditionValues,
    context::RequestContext,
    error::{Code, Error},
    head::RequestHead,
    reply::{Reply, ReplyContent},
    signature::{RequestSignature, keys::RequestCredentials},
};
use bulkhead_cell_admission::AdmittedRequest;
use bulkhead_cell_limits::{
    REQUEST_TIMEOUT,
    notifications::{LISTENER_PING_INTERVAL_MAX, LISTENER_POLL_INTERVAL},
};
use bulkhead_cell_ops::{
    AuthorizationContext,
    caller::CallerPolicies,
    notifications::{
        BucketLifeEvent, MINIO_EVENT_NAMES, RequestedEvents,
        listener::{EventListener, ListenerPosition},
    },
};
use bulkhead_s3::Query;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::{StatusCode, header};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::{mpsc, oneshot},
    time::sleep,
};

const PING_LINE: &str = "{\"Records\":[]}\n";

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    let (requested, ping_interval) = parse_query(&cx.head.query)?;
    let bucket = cx.head.address.bucket.clone();
    if requested.filter.kinds.is_empty() && (bucket.is_some() || requested.bucket_events.is_empty()) {
        let message = "None of these event types is implemented. Listen for changes of objects.";
        return Err(Error::new(Code::NotImplemented, message));
    }

    let mut signature = RequestSignature::parse(&cx.head.headers, &cx.head.query)?.ok_or(Code::AccessDenied)?;
    // The stream must end when a custom key gets a new secret, which changes its stored id but not its chosen one.
    if let Some(key) = cx.policies.bound_key.as_ref().filter(|_| cx.session.is_none()) {
        signature.access_key = key.stored_id.to_string();
    }

    let (listener, position) = EventListener::open(cx.node(), &cx.caller()?, bucket, requested).await?;
    let (line_sender, mut line_receiver) = mpsc::channel(1);
    let (error_sender, error_receiver) = oneshot::channel::<Error>();
    let client = EventStreamClient {
        api: Arc::clone(&cx.api),
        head: Arc::clone(&cx.head),
        signature,
        admitted_request: cx.admitted_request.clone(),
        ping_interval,
        line_sender,
    };
    let tasks = &cx.node().env.tasks;
    let drain_token = tasks.drain_token();
    let stop_token = tasks.stop_token();

    // Serve the listener (this request's subscription to the bucket's events) in a separate task. The subscription has
    // a lease that must be renewed even while the client is not reading, and the connection does not poll the body
    // during that time.
    tasks.spawn("listener", async move {
        let serve = async move {
            let outcome = tokio::select! {
                biased;
                () = client.line_sender.closed() => Ok(()),
                () = drain_token.cancelled() => Err(Error::new(Code::ServiceUnavailable, "The node is stopping.")),
                error = listener.renew_lease_periodically() => Err(error.into()),
                outcome = client.forward_events(&listener, position) => outcome,
            };

            if let Err(error) = outcome {
                // Fails only if the client has disconnected.
                drop(error_sender.send(error));
            }

            drop(client);
            listener.close().await;
        };

        stop_token.run_until_cancelled(serve).await;
    });

    let final_error_line = async {
        let Error { code, message, .. } = error_receiver.await.unwrap_or_else(|_| Code::ServiceUnavailable.into());
        format!("The stream of events has ended. {}: {message}\n", code.name())
    };

    let body = stream::poll_fn(move |task_cx| line_receiver.poll_recv(task_cx)).chain(stream::once(final_error_line));
    let content = ReplyContent::Stream(Box::pin(body.map(|lines| Ok(Bytes::from(lines)))));
    let reply = Reply { content, ..Reply::empty(StatusCode::OK) };
    Ok(reply.with_header(header::CONTENT_TYPE, "text/event-stream").with_header(header::CACHE_CONTROL, "no-cache"))
}

/// Parses the requested events and the ping interval. Pings are lines without events that keep an idle connection open.
pub(super) fn parse_query(query: &Query) -> Result<(RequestedEvents, Duration), Error> {
    let events: Vec<&str> = query.iter().filter(|(name, _)| *name == "events").map(|(_, event)| event).collect();
    let [prefix, suffix] = ["prefix", "suffix"].map(|name| query.get(name).unwrap_or_default().to_owned());
    let mut filter = build_filter(events.iter().copied(), prefix, suffix)?;

    let is_requested = |name: &str| events.iter().any(|event| selects(event, name));
    let mut renamed_kinds = MINIO_EVENT_NAMES.to_vec();
    renamed_kinds.retain(|(kind, minio_name)| is_requested(minio_name) && !is_requested(kind.name()));
    for (kind, _) in &renamed_kinds {
        if !filter.kinds.contains(kind) {
            filter.kinds.push(*kind);
        }
    }

    let mut bucket_events = vec![BucketLifeEvent::Created, BucketLifeEvent::Removed];
    bucket_events.retain(|event| is_requested(event.name()));

    let ping_interval = match query.get("ping").map(str::parse) {
        None => LISTENER_PING_INTERVAL_MAX,
        Some(Ok(seconds @ 1..)) => Duration::from_secs(seconds).min(LISTENER_PING_INTERVAL_MAX),
        Some(_) => {
            return Err(Error::new(Code::InvalidArgument, "The parameter ping must be a positive number of seconds."));
        }
    };

    Ok((RequestedEvents { filter, renamed_kinds, bucket_events }, ping_interval))
}

struct EventStreamClient {
    api: Arc<S3Api>,
    head: Arc<RequestHead>,
    signature: RequestSignature,
    admitted_request: Option<Arc<AdmittedRequest>>,
    ping_interval: Duration,
    line_sender: mpsc::Sender<String>,
}

impl EventStreamClient {
    /// Sends events as fast as the client reads them, until it disconnects.
    async fn forward_events(&self, listener: &EventListener, mut position: ListenerPosition) -> Result<(), Error> {
        let clock = &self.api.node.env.clock;
        let mut next_ping_at = clock.now();
        while let Ok(permit) = self.line_sender.reserve().await {
            let (lines, batch) = listener.read(self.requester().await?, &mut position)?;
            if !lines.is_empty() || clock.now() >= next_ping_at {
                permit.send(if lines.is_empty() { PING_LINE.to_owned() } else { lines });
                next_ping_at = clock.now() + self.ping_interval;
            }

            let has_more = batch.is_full();
            listener.delete_sent_events(batch).await?;
            if !has_more {
                sleep(LISTENER_POLL_INTERVAL).await;
            }
        }

        Ok(())
    }

    /// Returns the signer of the request with its current policies. Fails if its credentials or its presigned URL are
    /// no longer valid.
    async fn requester(&self) -> Result<AuthorizationContext, Error> {
        let S3Api { node, access_keys, policy_cache, .. } = &*self.api;
        let wall_time = node.env.clock.wall_time();
        let now = node.env.clock.now();
        if !self.head.headers.contains_key(header::AUTHORIZATION) {
            self.signature.check_time(wall_time)?;
        }

        let credentials = RequestCredentials {
            access_key_id: &self.signature.access_key,
            session_token: self.head.header_text(SECURITY_TOKEN)?,
            account: None,
        };

        let (signer, _) = access_keys.look_up_credentials(credentials, wall_time, now, now + REQUEST_TIMEOUT).await?;
        let head = Arc::clone(&self.head);
        let web_identity = signer.web_identity.clone();
        let region = Arc::clone(&node.region);
        let condition_values = Box::new(RequestConditionValues {
            head,
            parsed: Default::default(),
            xml_body: Bytes::new(),
            time: wall_time,
            post_signature_algorithm: None,
            web_identity,
            region,
            is_source_ip_unverified: crate::condition_values::is_source_ip_unverified(&self.head, node),
        });

        Ok(AuthorizationContext {
            identity: signer.identity.clone(),
            caller_policies: CallerPolicies { payer: self.admitted_request.clone(), ..signer.policies.clone() },
            condition_values,
            policy_cache: policy_cache.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_index::notification::Kind;

    #[test]
    fn events_have_minio_names_unless_they_are_requested_under_s3_names() {
        let query = "events=s3:ObjectCreated:*&events=s3:ObjectRemoved:Delete&events=s3:ObjectTagging:Delete\
            &events=s3:BucketCreated:*";
        let (requested, _) = parse_query(&Query::parse(query)).expect("valid");

        assert_eq!(
            requested.renamed_kinds,
            [(Kind::Expired, "s3:ObjectRemoved:Delete"), (Kind::TagsPut, "s3:ObjectCreated:PutTagging")]
        );
        for kind in [Kind::Put, Kind::Deleted, Kind::Expired, Kind::TagsPut, Kind::TagsDeleted] {
            assert!(requested.filter.kinds.contains(&kind), "{kind:?}");
        }
        assert_eq!(requested.bucket_events, [BucketLifeEvent::Created]);
    }
}
