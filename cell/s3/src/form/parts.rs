//! Splits a form's body into its fields and the file.

use crate::{
    body::IncomingBody,
    error::{Code, Error},
};
use bulkhead_cell_limits::{FORM_BYTES_MAX, FORM_FIELDS_MAX};
use bulkhead_service::http::BoxError;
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

pub struct FormParts {
    /// The fields that precede the file. Names are in lower case.
    pub fields: Vec<(String, String)>,
    pub file_name: String,
    /// The file's data, which is streamed from the client on demand.
    pub file: IncomingBody,
}

/// Reads all fields that precede the file.
///
/// # Errors
/// Fails if there is no file, or if the fields before it are too many or too large.
pub fn read(body: IncomingBody, boundary: String) -> BoxFuture<'static, Result<FormParts, Error>> {
    async move {
        let frames = FormBodyStream::new(body);
        let has_reached_file = Arc::new(AtomicBool::new(false));
        let frames = FormBodyStream { has_reached_file: Arc::clone(&has_reached_file), ..frames };
        let mut multipart = Multipart::new(frames, boundary);
        let mut fields = Vec::new();

        while let Some(field) = multipart.next_field().await.map_err(|error| malformed(&error))? {
            let name = field.name().unwrap_or_default().to_ascii_lowercase();
            if name == "file" {
                has_reached_file.store(true, Ordering::Relaxed);
                // Old browsers send the whole path, so keep only its last component.
                let file_name =
                    field.file_name().unwrap_or_default().rsplit(['/', '\\']).next().unwrap_or_default().to_owned();
                return Ok(FormParts { fields, file_name, file: file_body(field) });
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
    let reason = match error {
        multer::Error::StreamReadFailed(reason) => reason.to_string(),
        other => other.to_string(),
    };
    Error::new(Code::InvalidRequest, format!("The body is not a valid file upload form: {reason}."))
}

fn file_body(field: Field<'static>) -> IncomingBody {
    let frames = field.map(|chunk| chunk.map(Frame::data).map_err(|error| BoxError::from(error.to_string())));
    BodyExt::boxed(StreamBody::new(frames))
}

/// Feeds the body to the multipart parser. It yields one frame per poll, because the parser would otherwise buffer
/// everything that the client sends. At most [`FORM_BYTES_MAX`] bytes may precede the file.
struct FormBodyStream {
    frames: Pin<Box<dyn Stream<Item = Result<Bytes, BoxError>> + Send>>,
    has_just_yielded: bool,
    bytes_yielded: usize,
    has_reached_file: Arc<AtomicBool>,
}

impl FormBodyStream {
    fn new(body: IncomingBody) -> Self {
        let frames = stream::unfold(body, async |mut body| {
            let frame = body.frame().await?;
            Some((frame.map(|frame| frame.into_data().unwrap_or_default()), body))
        });
        Self { frames: Box::pin(frames), has_just_yielded: false, bytes_yielded: 0, has_reached_file: Arc::default() }
    }
}

impl Stream for FormBodyStream {
    type Item = Result<Bytes, BoxError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if std::mem::take(&mut self.has_just_yielded) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }

        let poll_result = self.frames.poll_next_unpin(cx);
        if let Poll::Ready(Some(Ok(bytes))) = &poll_result {
            self.has_just_yielded = true;
            self.bytes_yielded += bytes.len();
            // The latest frame is not counted, because it may already contain the start of the file.
            if self.bytes_yielded - bytes.len() > FORM_BYTES_MAX && !self.has_reached_file.load(Ordering::Relaxed) {
                return Poll::Ready(Some(Err(format!("more than {FORM_BYTES_MAX} bytes come before the file").into())));
            }
        }

        poll_result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::Full;

    fn body(text: String) -> IncomingBody {
        Full::new(Bytes::from(text)).map_err(|never| match never {}).boxed()
    }

    fn part(name: &str, value: &str) -> String {
        format!("--b\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n{value}\r\n")
    }

    #[tokio::test]
    async fn fields_and_file_are_parsed_unchanged() {
        let file = "--b\r\nContent-Disposition: form-data; name=\"file\"; filename=\"C:\\dir\\a.txt\"\r\nContent-Type: \
            text/plain\r\n\r\nhello\r\n--b\r\nContent-Disposition: form-data; \
            name=\"submit\"\r\n\r\nUpload\r\n--b--\r\n";
        let parts =
            read(body(format!("{}{file}", part("Key", "a/${filename}"))), "b".into()).await.expect("the form is valid");
        assert_eq!((parts.fields, parts.file_name), (vec![("key".into(), "a/${filename}".into())], "a.txt".into()));
        assert_eq!(parts.file.collect().await.expect("the file is complete").to_bytes(), "hello");
    }

    #[tokio::test]
    async fn missing_file_or_oversized_fields_are_rejected() {
        let missing_file_result = read(body(format!("{}--b--\r\n", part("key", "a"))), "b".into()).await;
        assert!(missing_file_result.is_err_and(|error| error.message.contains("exactly one file")));
        let long_value = "x".repeat(FORM_BYTES_MAX);
        let frames: Vec<Result<Frame<Bytes>, BoxError>> =
            [part("a", &long_value), part("b", &long_value), part("c", &long_value)]
                .map(|text| Ok(Frame::data(text.into())))
                .into();

        let oversized_result = read(BodyExt::boxed(StreamBody::new(stream::iter(frames))), "b".into()).await;
        assert!(oversized_result.is_err_and(|error| error.message.contains("before the file")));
    }
}
