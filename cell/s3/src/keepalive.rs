//! Keeps the connection alive during calls that may take minutes. Many clients time out after 30 or 60 seconds without
//! data. So, as in S3, the response starts with status `200` and whitespace, and the document follows when the work has
//! finished. If the work fails, the document is an `Error` element, which clients check for.

use super::{
    error::Error,
    reply::{Reply, ReplyContent},
    xml::XML_DECLARATION,
};
use bulkhead_cell_limits::{KEEPALIVE_START_DELAY, RESPONSE_KEEPALIVE_INTERVAL};
use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::time::{Sleep, sleep, timeout};
use tracing::{Instrument as _, Span};

/// The body of a response that was started before the result was available.
pub struct KeepAliveBody {
    work: BoxFuture<'static, Result<Reply, Error>>,
    has_sent_xml_declaration: bool,
    /// Fires when the next space is due.
    next_space_timer: Pin<Box<Sleep>>,
}

/// The next part of a keep-alive response.
pub enum KeepAliveEvent {
    /// Text that is sent while the work is still running.
    Filler(&'static str),
    Finished(Result<Reply, Error>),
}

/// Waits for `work` to produce a response with a document. If that takes too long, starts the response early, without
/// the headers that `work` would have set.
///
/// # Errors
/// Returns the error of `work` if it fails before the response has started.
pub async fn respond_with_keepalive(
    work: impl Future<Output = Result<Reply, Error>> + Send + 'static,
) -> Result<Reply, Error> {
    let mut work = Box::pin(work);
    if let Ok(outcome) = timeout(KEEPALIVE_START_DELAY, &mut work).await {
        return outcome;
    }
    let work = work.instrument(Span::current()).boxed();
    let keep_alive = KeepAliveBody {
        work,
        has_sent_xml_declaration: false,
        next_space_timer: Box::pin(sleep(RESPONSE_KEEPALIVE_INTERVAL)),
    };
    Ok(Reply { content: ReplyContent::Deferred(keep_alive), ..Reply::xml(String::new()) })
}

impl KeepAliveBody {
    /// Must not be polled again after [`KeepAliveEvent::Finished`].
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<KeepAliveEvent> {
        if !std::mem::replace(&mut self.has_sent_xml_declaration, true) {
            return Poll::Ready(KeepAliveEvent::Filler(XML_DECLARATION));
        }
        if let Poll::Ready(outcome) = self.work.as_mut().poll(cx) {
            return Poll::Ready(KeepAliveEvent::Finished(outcome));
        }

        ready!(self.next_space_timer.as_mut().poll(cx));
        self.next_space_timer = Box::pin(sleep(RESPONSE_KEEPALIVE_INTERVAL));
        Poll::Ready(KeepAliveEvent::Filler(" "))
    }
}

/// Removes the XML declaration from the document. The declaration must precede the whitespace, so it has already been
/// sent.
pub fn strip_xml_declaration(document: Bytes) -> Bytes {
    if document.starts_with(XML_DECLARATION.as_bytes()) { document.slice(XML_DECLARATION.len()..) } else { document }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{error::Code, xml::XmlWriter};
    use std::{future::poll_fn, time::Duration};

    /// Returns the response to work that takes `seconds`.
    async fn reply_after(seconds: u64, outcome: Result<(), Code>) -> Result<Reply, Error> {
        respond_with_keepalive(async move {
            sleep(Duration::from_secs(seconds)).await;
            outcome.map(|()| Reply::xml(XmlWriter::document_in_namespace("Result", None, |_| {}))).map_err(Error::from)
        })
        .await
    }

    /// Returns the text sent while the work was running, and the outcome: a document or an error.
    async fn read_to_end(reply: Reply) -> (String, Result<Bytes, Code>) {
        let ReplyContent::Deferred(mut keep_alive) = reply.content else { panic!("expected a deferred response") };
        let mut filler_text = String::new();
        loop {
            match poll_fn(|cx| keep_alive.poll_next(cx)).await {
                KeepAliveEvent::Filler(text) => filler_text.push_str(text),
                KeepAliveEvent::Finished(Err(error)) => return (filler_text, Err(error.code)),
                KeepAliveEvent::Finished(Ok(Reply { content: ReplyContent::Buffered(document), .. })) => {
                    return (filler_text, Ok(document));
                }
                KeepAliveEvent::Finished(Ok(_)) => panic!("expected a buffered document"),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn fast_response_is_sent_unchanged() {
        let reply = reply_after(19, Ok(())).await.expect("the work succeeds");
        assert!(matches!(reply.content, ReplyContent::Buffered(_)));
        assert_eq!(reply_after(19, Err(Code::NoSuchKey)).await.err().map(|error| error.code), Some(Code::NoSuchKey));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_response_starts_with_whitespace() {
        let reply = reply_after(32, Ok(())).await.expect("the response has started");
        assert_eq!((reply.status.as_u16(), reply.headers["content-type"].as_bytes()), (200, &b"application/xml"[..]));
        let (filler_text, document) = read_to_end(reply).await;
        assert_eq!(filler_text, format!("{XML_DECLARATION}  "));
        assert_eq!(strip_xml_declaration(document.expect("the work succeeds")), "<Result></Result>");
    }

    #[tokio::test(start_paused = true)]
    async fn error_after_whitespace_is_delivered() {
        let reply = reply_after(32, Err(Code::SlowDown)).await.expect("the response has started");
        assert_eq!(read_to_end(reply).await, (format!("{XML_DECLARATION}  "), Err(Code::SlowDown)));
    }
}
