//! ListenBucketNotification, MinIO's call for `mc watch`: an endless response with one event on each line.
//!
//! Clients silently reconnect when the response ends, and would miss the events in between. So the last line is always an error that is not JSON,
//! which clients report.

use super::notifications;
use crate::{
    S3Api, SECURITY_TOKEN,
    answer::{Answer, Content},
    context::Context,
    error::{Code, Error},
    head::Head,
    signature::{RequestSignature, keys::Named},
    values::RequestValues,
};
use bulkhead_cell_index::notification::Filter;
use bulkhead_cell_limits::{
    REQUEST_TIMEOUT,
    notifications::{LISTENER_PING_MAX, LISTENER_POLL},
};
use bulkhead_cell_ops::{
    Requester,
    notifications::listener::{Cursor, Listener},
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

const PING: &str = "{\"Records\":[]}\n";
/// Events that only MinIO has. `mc` asks for some of them by default.
const OF_MINIO: &[&str] =
    &["s3:ObjectAccessed:", "s3:ObjectTransition:", "s3:BucketCreated", "s3:BucketRemoved", "s3:Scanner:"];

pub async fn answer(cx: &mut Context) -> Result<Answer, Error> {
    let (filter, ping) = read(&cx.head.query)?;
    let claim = RequestSignature::read(&cx.head.headers, &cx.head.query)?.ok_or(Code::AccessDenied)?;
    let listener = Listener::open(cx.cell(), &cx.caller()?, cx.bucket(), filter).await?;
    let (lines, mut body) = mpsc::channel(1);
    let (end, ended) = oneshot::channel::<Error>();
    let client = Client { front: Arc::clone(&cx.front), head: Arc::clone(&cx.head), claim, ping, lines };
    let tasks = &cx.cell().env.tasks;
    let draining = tasks.draining();
    let stopping = tasks.stopping();
    // The connection polls the body only while the client reads, but the lease must be renewed regardless.
    tasks.spawn("listener", async move {
        let serve = async move {
            let outcome = tokio::select! {
                biased;
                () = client.lines.closed() => Ok(()),
                () = draining.cancelled() => Err(Error::new(Code::ServiceUnavailable, "The node is stopping.")),
                error = listener.keep_alive() => Err(error.into()),
                outcome = client.forward(&listener) => outcome,
            };
            if let Err(error) = outcome {
                // Fails only if the client has disconnected.
                drop(end.send(error));
            }
            drop(client);
            listener.close().await;
        };
        stopping.run_until_cancelled(serve).await;
    });
    let last = async {
        let Error { code, message, .. } = ended.await.unwrap_or_else(|_| Code::ServiceUnavailable.into());
        format!("The stream of events has ended. {}: {message}\n", code.name())
    };
    let body = stream::poll_fn(move |task| body.poll_recv(task)).chain(stream::once(last));
    let content = Content::Stream(Box::pin(body.map(|lines| Ok(Bytes::from(lines)))));
    let answer = Answer { content, ..Answer::empty(StatusCode::OK) };
    Ok(answer.with(header::CONTENT_TYPE, "text/event-stream").with(header::CACHE_CONTROL, "no-cache"))
}

/// The filter, and the interval of the lines that keep an idle connection open.
pub(super) fn read(query: &Query) -> Result<(Filter, Duration), Error> {
    let events = query.iter().filter(|(name, _)| *name == "events").map(|(_, event)| event);
    let events = events.filter(|event| !OF_MINIO.iter().any(|prefix| event.starts_with(prefix)));
    let [prefix, suffix] = ["prefix", "suffix"].map(|name| query.get(name).unwrap_or_default().to_owned());
    let filter = notifications::filter(events, prefix, suffix)?;
    if filter.kinds.is_empty() {
        return Err(Error::new(
            Code::NotImplemented,
            "None of these event types is implemented. Listen for changes of objects.",
        ));
    }
    let ping = match query.get("ping").map(str::parse) {
        None => LISTENER_PING_MAX,
        Some(Ok(seconds @ 1..)) => Duration::from_secs(seconds).min(LISTENER_PING_MAX),
        Some(_) => {
            return Err(Error::new(Code::InvalidArgument, "The parameter ping must be a positive number of seconds."));
        }
    };
    Ok((filter, ping))
}

struct Client {
    front: Arc<S3Api>,
    head: Arc<Head>,
    claim: RequestSignature,
    ping: Duration,
    lines: mpsc::Sender<String>,
}

impl Client {
    /// Sends events as fast as the client reads them, until it disconnects.
    async fn forward(&self, listener: &Listener) -> Result<(), Error> {
        let clock = &self.front.cell.env.clock;
        let mut cursor = Cursor::default();
        let mut ping_due = clock.now();
        while let Ok(room) = self.lines.reserve().await {
            let (lines, batch) = listener.read(self.requester().await?, &mut cursor)?;
            if !lines.is_empty() || clock.now() >= ping_due {
                room.send(if lines.is_empty() { PING.to_owned() } else { lines });
                ping_due = clock.now() + self.ping;
            }
            let has_more = batch.is_full();
            listener.delete(batch).await?;
            if !has_more {
                sleep(LISTENER_POLL).await;
            }
        }
        Ok(())
    }

    /// The signer of the request with its present policies, unless its credentials or its presigned URL are no longer valid.
    async fn requester(&self) -> Result<Requester, Error> {
        let S3Api { cell, keys, policies, .. } = &*self.front;
        let time = cell.env.clock.wall();
        let now = cell.env.clock.now();
        if !self.head.headers.contains_key(header::AUTHORIZATION) {
            self.claim.check_time(time)?;
        }
        let named = Named { key: &self.claim.access_key, token: self.head.text(SECURITY_TOKEN)?, account: None };
        let (signer, _) = keys.find(named, time, now, now + REQUEST_TIMEOUT).await?;
        let head = Arc::clone(&self.head);
        let web = signer.web.clone();
        let region = Arc::clone(&cell.region);
        let values = Box::new(RequestValues { head, document: Bytes::new(), time, form: None, web, region });
        Ok(Requester {
            identity: signer.identity.clone(),
            own: signer.policies.clone(),
            values,
            policies: policies.clone(),
        })
    }
}
