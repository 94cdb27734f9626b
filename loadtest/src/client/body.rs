//! A request's body, generated while it is sent.

use crate::{limits::BODY_BUFFER_BYTES, workload::ObjectContent};
use bytes::{Bytes, BytesMut};
use http_body::{Body, Frame, SizeHint};
use std::{
    convert::Infallible,
    pin::Pin,
    task::{Context, Poll},
};

/// The body of a request. Its length is always known, so it is never sent chunked.
#[derive(Debug, Clone)]
pub enum Payload {
    Empty,
    Bytes(Bytes),
    /// The bytes `from..to` of `content`.
    Generated {
        content: ObjectContent,
        from: u64,
        to: u64,
    },
}

impl Payload {
    /// All of `content`.
    pub fn from_content(content: ObjectContent) -> Self {
        Self::Generated { content, from: 0, to: content.len() }
    }

    /// Length in bytes.
    pub fn len(&self) -> u64 {
        match self {
            Self::Empty => 0,
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::Generated { from, to, .. } => to - from,
        }
    }

    /// Whether nothing is left to send.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the next buffer of the body, which holds at most [`BODY_BUFFER_BYTES`] of generated content.
    pub(super) fn next_buffer(&mut self) -> Option<Bytes> {
        if self.is_empty() {
            return None;
        }

        match self {
            Self::Empty => None,
            Self::Bytes(bytes) => Some(std::mem::take(bytes)),
            Self::Generated { content, from, to } => {
                let mut buffer = BytesMut::zeroed(BODY_BUFFER_BYTES.min((*to - *from) as usize));
                content.fill(*from, &mut buffer);
                *from += buffer.len() as u64;
                Some(buffer.freeze())
            }
        }
    }
}

impl Body for Payload {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.next_buffer().map(|buffer| Ok(Frame::data(buffer))))
    }

    fn is_end_stream(&self) -> bool {
        self.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.len())
    }
}
