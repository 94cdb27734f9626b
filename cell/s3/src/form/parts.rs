//! Splits a form's body into its fields and the file.

use crate::{
    body::Incoming,
    error::{Code, Error},
};
use bulkhead_cell_limits::{FORM_BYTES_MAX, FORM_FIELDS_MAX};
use bulkhead_service::http::Boxed;
use bytes::Bytes;
use futures::{FutureExt as _, Stream, StreamExt as _, future::BoxFuture, stream};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use multer::{Field, Multipart};
use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
};

pub struct Parts {
    /// Those in front of the file. Names are in lower case.
    pub fields: Vec<(String, String)>,
    pub file_name: String,
    /// Reads from the client as it is read.
    pub file: Incoming,
}

/// Reads everything in front of the file.
///
/// # Errors
/// When there is no file, or too much in front of it.
pub fn read(body: Incoming, boundary: String) -> BoxFuture<'static, Result<Parts, Error>> {
    async move {
        let frames = Frames::new(body);
        let is_at_file = Arc::new(AtomicBool::new(false));
        let frames = Frames { is_at_file: Arc::clone(&is_at_file), ..frames };
        let mut parts = Multipart::new(frames, boundary);
        let mut fields = Vec::new();
        while let Some(field) = parts.next_field().await.map_err(|error| malformed(&error))? {
            let name = field.name().unwrap_or_default().to_ascii_lowercase();
            if name == "file" {
                is_at_file.store(true, Ordering::Relaxed);
                // Browsers of old send the whole path.
                let name =
                    field.file_name().unwrap_or_default().rsplit(['/', '\\']).next().unwrap_or_default().to_owned();
                return Ok(Parts { fields, file_name: name, file: file(field) });
            }
            if fields.len() == FORM_FIELDS_MAX {
                return Err(Error::new(
                    Code::InvalidArgument,
                    format!("A form can have at most {FORM_FIELDS_MAX} fields."),
                ));
            }
            fields.push((name, field.text().await.map_err(|error| malformed(&error))?));
        }
        Err(Error::new(Code::InvalidArgument, "POST requires exactly one file upload per request."))
    }
    .boxed()
}

fn malformed(error: &multer::Error) -> Error {
    let why = match error {
        multer::Error::StreamReadFailed(why) => why.to_string(),
        other => other.to_string(),
    };
    Error::new(Code::InvalidRequest, format!("The body is not a valid file upload form: {why}."))
}

fn file(field: Field<'static>) -> Incoming {
    let frames = field.map(|chunk| chunk.map(Frame::data).map_err(|error| Boxed::from(error.to_string())));
    BodyExt::boxed(StreamBody::new(frames))
}

/// The body as the parser reads it: one frame each time it asks, because it would take all that the client sends, and no more than
/// [`FORM_BYTES_MAX`] in front of the file.
struct Frames {
    frames: Pin<Box<dyn Stream<Item = Result<Bytes, Boxed>> + Send>>,
    has_given: bool,
    given: usize,
    is_at_file: Arc<AtomicBool>,
}

impl Frames {
    fn new(body: Incoming) -> Self {
        let frames = stream::unfold(body, async |mut body| {
            let frame = body.frame().await?;
            Some((frame.map(|frame| frame.into_data().unwrap_or_default()), body))
        });
        Self { frames: Box::pin(frames), has_given: false, given: 0, is_at_file: Arc::default() }
    }
}

impl Stream for Frames {
    type Item = Result<Bytes, Boxed>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if std::mem::take(&mut self.has_given) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let polled = self.frames.poll_next_unpin(cx);
        if let Poll::Ready(Some(Ok(bytes))) = &polled {
            self.has_given = true;
            self.given += bytes.len();
            // A frame may have the beginning of the file too.
            if self.given - bytes.len() > FORM_BYTES_MAX && !self.is_at_file.load(Ordering::Relaxed) {
                return Poll::Ready(Some(Err(format!("more than {FORM_BYTES_MAX} bytes come before the file").into())));
            }
        }
        polled
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::Full;

    fn body(text: String) -> Incoming {
        Full::new(Bytes::from(text)).map_err(|never| match never {}).boxed()
    }

    fn part(name: &str, value: &str) -> String {
        format!("--b\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n{value}\r\n")
    }

    #[tokio::test]
    async fn the_file_comes_as_it_was_sent_after_the_fields() {
        let file = "--b\r\nContent-Disposition: form-data; name=\"file\"; filename=\"C:\\dir\\a.txt\"\r\nContent-Type: text/plain\r\n\r\n\
                    hello\r\n--b\r\nContent-Disposition: form-data; name=\"submit\"\r\n\r\nUpload\r\n--b--\r\n";
        let parts = read(body(format!("{}{file}", part("Key", "a/${filename}"))), "b".into()).await.expect("a form");
        assert_eq!((parts.fields, parts.file_name), (vec![("key".into(), "a/${filename}".into())], "a.txt".into()));
        assert_eq!(parts.file.collect().await.expect("whole").to_bytes(), "hello");
    }

    #[tokio::test]
    async fn a_form_without_a_file_is_refused_and_so_is_too_much_in_front_of_it() {
        let none = read(body(format!("{}--b--\r\n", part("key", "a"))), "b".into()).await;
        assert!(none.is_err_and(|error| error.message.contains("exactly one file")));
        let long = "x".repeat(FORM_BYTES_MAX);
        let frames: Vec<Result<Frame<Bytes>, Boxed>> =
            [part("a", &long), part("b", &long), part("c", &long)].map(|text| Ok(Frame::data(text.into()))).into();
        let long = read(BodyExt::boxed(StreamBody::new(stream::iter(frames))), "b".into()).await;
        assert!(long.is_err_and(|error| error.message.contains("before the file")));
    }
}
