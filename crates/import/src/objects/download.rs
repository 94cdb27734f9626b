//! The body of one GET, which is read in pieces or forwarded as the body of a PUT.

use super::{transfer::Meter, version::header};
use crate::{Error, Result, client::Call, limits};
use bulkhead_service::client::{Body, ClientError, full_body};
use bytes::{Bytes, BytesMut};
use futures::stream;
use http::{HeaderMap, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use parking_lot::Mutex;
use std::{ops::Range, pin::pin, sync::Arc};
use tokio::time::timeout;

/// Starts reading a range of an object of `size` bytes. Sends the request once.
pub async fn open(
    call: &Call<'_>,
    range: &Range<u64>,
    size: u64,
    meter: Option<Arc<Meter>>,
) -> Result<(HeaderMap, Download)> {
    let length = range.end - range.start;
    let span = (length != size).then(|| format!("{}-{}", range.start, range.end.saturating_sub(1)));
    let call = span.iter().fold(call.clone(), |call, span| call.header("range", format!("bytes={span}")));
    let (head, body) = call.download().await?.into_parts();

    let expected_range = span.map(|span| format!("bytes {span}/{size}"));
    let has_length = header(&head.headers, "content-length").and_then(|text| text.parse().ok()) == Some(length);
    if !has_length || header(&head.headers, "content-range") != expected_range.as_deref() {
        return Err(call.invalid_response("the length or the range differs from the listing"));
    }

    Ok((head.headers, Download { request: call.describe(), body, length, unread: Bytes::new(), meter }))
}

/// The body of a response to GET.
pub struct Download {
    request: String,
    body: Body,
    length: u64,
    unread: Bytes,
    meter: Option<Arc<Meter>>,
}

impl Download {
    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        while self.unread.is_empty() {
            let cause = match timeout(limits::REQUEST_TIMEOUT, self.body.frame()).await {
                Ok(Some(Ok(frame))) => {
                    self.unread = frame.into_data().unwrap_or_default();
                    continue;
                }
                Ok(None) => return Ok(None),
                Ok(Some(Err(error))) => ClientError::ConnectionLost(error.to_string()),
                Err(_) => ClientError::TimedOut(limits::REQUEST_TIMEOUT),
            };
            return Err(Error::Connection { request: self.request.clone(), cause });
        }

        let is_throttled = self.meter.as_ref().is_some_and(|meter| meter.is_throttled());
        let length_max = if is_throttled { limits::THROTTLED_PIECE_BYTES } else { usize::MAX };
        let bytes = self.unread.split_to(self.unread.len().min(length_max));
        if let Some(meter) = &self.meter {
            meter.record(bytes.len()).await;
        }

        Ok(Some(bytes))
    }

    /// Sends the bytes as the body of `upload`, once. Fails if no bytes move for [`limits::REQUEST_TIMEOUT`].
    pub async fn forward(mut self, upload: &Call<'_>) -> Result<Response<Bytes>> {
        let length = self.length;
        let state = Arc::new(Mutex::new(Forwarding::default()));

        let body = if length <= limits::BUFFERED_BODY_BYTES_MAX {
            let mut buffer = BytesMut::with_capacity(length as usize);
            while let Some(bytes) = self.next().await? {
                buffer.extend_from_slice(&bytes);
            }
            full_body(buffer)
        } else {
            self.into_body(state.clone())
        };

        let mut response = pin!(upload.upload(body, length));
        loop {
            if let Ok(result) = timeout(limits::REQUEST_TIMEOUT, &mut response).await {
                return result.map_err(|error| state.lock().source_error.take().unwrap_or(error));
            }
            if !std::mem::take(&mut state.lock().has_moved) {
                return Err(upload.connection_error(ClientError::TimedOut(limits::REQUEST_TIMEOUT)));
            }
        }
    }

    fn into_body(self, state: Arc<Mutex<Forwarding>>) -> Body {
        let frames = stream::try_unfold((self, state, 0), |(mut download, state, sent)| async move {
            let mut result = download.next().await;
            let sent = sent + result.iter().flatten().map(|bytes| bytes.len() as u64).sum::<u64>();

            // The upload stops reading at the last byte, but a connection is reused only once its body has ended.
            if sent == download.length && matches!(result, Ok(Some(_))) {
                result = download.next().await.and(result);
            }

            *state.lock() = Forwarding { has_moved: true, source_error: result.as_ref().err().cloned() };
            Ok(result?.map(|bytes| (Frame::data(bytes), (download, state, sent))))
        });

        StreamBody::new(frames).boxed_unsync()
    }
}

#[derive(Default)]
struct Forwarding {
    has_moved: bool,
    /// The upload would report this as its own lost connection.
    source_error: Option<Error>,
}
