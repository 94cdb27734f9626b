//! Answers to calls that may take minutes. Many clients give up after 30 or 60 seconds without a byte. So, as in S3, the response begins with `200`
//! and spaces, and its document follows when the work has ended. If the work has failed, the document is an `Error`, which clients look for.

use super::{
    answer::{Answer, Content},
    error::Error,
    xml::DECLARATION,
};
use bulkhead_cell_limits::{ANSWER_SILENCE_MAX, ANSWER_SPACE_INTERVAL};
use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::time::{Sleep, sleep, timeout};
use tracing::{Instrument as _, Span};

/// The body of a response that began before its answer was there.
pub struct Late {
    work: BoxFuture<'static, Result<Answer, Error>>,
    has_begun: bool,
    /// Ends when the next space is due.
    pause: Pin<Box<Sleep>>,
}

/// The next part of a late answer.
pub enum Next {
    /// Sent while the work goes on.
    Filler(&'static str),
    Ended(Result<Answer, Error>),
}

/// Waits for an answer with a document. When that takes too long, the response begins without it and lacks the answer's headers.
///
/// # Errors
/// Those of `work`, if it ends in time.
pub async fn answer(work: impl Future<Output = Result<Answer, Error>> + Send + 'static) -> Result<Answer, Error> {
    let mut work = Box::pin(work);
    if let Ok(outcome) = timeout(ANSWER_SILENCE_MAX, &mut work).await {
        return outcome;
    }
    let work = work.instrument(Span::current()).boxed();
    let late = Late { work, has_begun: false, pause: Box::pin(sleep(ANSWER_SPACE_INTERVAL)) };
    Ok(Answer { content: Content::Late(late), ..Answer::document(String::new()) })
}

impl Late {
    /// Must not be polled again after [`Next::Ended`].
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Next> {
        if !std::mem::replace(&mut self.has_begun, true) {
            return Poll::Ready(Next::Filler(DECLARATION));
        }
        if let Poll::Ready(outcome) = self.work.as_mut().poll(cx) {
            return Poll::Ready(Next::Ended(outcome));
        }
        ready!(self.pause.as_mut().poll(cx));
        self.pause = Box::pin(sleep(ANSWER_SPACE_INTERVAL));
        Poll::Ready(Next::Filler(" "))
    }
}

/// The document without its declaration, which must come before the spaces and was sent first.
pub fn after_declaration(document: Bytes) -> Bytes {
    if document.starts_with(DECLARATION.as_bytes()) { document.slice(DECLARATION.len()..) } else { document }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{error::Code, xml::Xml};
    use std::{future::poll_fn, time::Duration};

    /// The answer to work that takes `seconds`.
    async fn after(seconds: u64, outcome: Result<(), Code>) -> Result<Answer, Error> {
        answer(async move {
            sleep(Duration::from_secs(seconds)).await;
            outcome.map(|()| Answer::document(Xml::in_namespace("Result", None, |_| {}))).map_err(Error::from)
        })
        .await
    }

    /// What is sent before the work has ended, and the outcome: a document or an error.
    async fn followed(answer: Answer) -> (String, Result<Bytes, Code>) {
        let Content::Late(mut late) = answer.content else { panic!("the response waited for the work") };
        let mut sent = String::new();
        loop {
            match poll_fn(|cx| late.poll_next(cx)).await {
                Next::Filler(text) => sent.push_str(text),
                Next::Ended(Err(error)) => return (sent, Err(error.code)),
                Next::Ended(Ok(Answer { content: Content::Whole(document), .. })) => return (sent, Ok(document)),
                Next::Ended(Ok(_)) => panic!("the answer is a document"),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_in_time_is_sent_as_it_is() {
        let answer = after(19, Ok(())).await.expect("done");
        assert!(matches!(answer.content, Content::Whole(_)));
        assert_eq!(after(19, Err(Code::NoSuchKey)).await.err().map(|error| error.code), Some(Code::NoSuchKey));
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_answer_begins_with_spaces() {
        let answer = after(32, Ok(())).await.expect("begun");
        assert_eq!((answer.status.as_u16(), answer.headers["content-type"].as_bytes()), (200, &b"application/xml"[..]));
        let (sent, document) = followed(answer).await;
        assert_eq!(sent, format!("{DECLARATION}  "));
        assert_eq!(after_declaration(document.expect("done")), "<Result></Result>");
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_error_is_not_lost() {
        let answer = after(32, Err(Code::SlowDown)).await.expect("begun");
        assert_eq!(followed(answer).await, (format!("{DECLARATION}  "), Err(Code::SlowDown)));
    }
}
