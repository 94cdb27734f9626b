//! The framing of the archive protocol, Bulkhead's S3 extensions for deduplicated and batched transfers. Each frame
//! holds one message, which may be compressed. Lengths are big-endian.
//!
//! ```text
//! frame = encoding (1 byte) │ length of the payload (4) │ length of the message (4) │ payload
//! ```

use crate::limits::MESSAGE_BYTES_MAX;
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{self, DeserializeOwned},
};
use std::{borrow::Cow, fmt, marker::PhantomData};

pub const HEADER_BYTES: usize = 9;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    Plain = 0,
    Zstd = 1,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error("the frame has the unknown encoding {0}")]
    UnknownEncoding(u8),
    #[error("the frame has {len} bytes, more than the {max} allowed")]
    TooLarge { len: usize, max: usize },
    #[error("the frame does not have the length that its header states")]
    LengthMismatch,
    #[error("the frame cannot be decompressed: {0}")]
    Decompression(String),
    #[error("the message is malformed, or one of its lists is too long")]
    MalformedMessage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FrameHeader {
    pub encoding: Encoding,
    pub payload_len: usize,
    pub message_len: usize,
}

impl FrameHeader {
    /// Reads the header at the start of `frame`.
    ///
    /// # Errors
    /// When the header is invalid, or either length exceeds `max_len`.
    pub fn read(frame: &[u8], max_len: usize) -> Result<Self, FrameError> {
        let &[encoding, a, b, c, d, message_len_bytes @ ..] =
            frame.first_chunk::<HEADER_BYTES>().ok_or(FrameError::LengthMismatch)?;
        let encoding = match encoding {
            0 => Encoding::Plain,
            1 => Encoding::Zstd,
            other => return Err(FrameError::UnknownEncoding(other)),
        };

        let [payload_len, message_len] = [[a, b, c, d], message_len_bytes].map(|len| u32::from_be_bytes(len) as usize);
        let len = payload_len.max(message_len);
        if len > max_len {
            Err(FrameError::TooLarge { len, max: max_len })
        } else {
            Ok(Self { encoding, payload_len, message_len })
        }
    }

    /// Decodes the payload that follows this header. Never decompresses more than the declared length.
    ///
    /// # Errors
    /// Fails if the payload is not exactly one encoded `T`.
    pub fn decode<T: DeserializeOwned>(self, payload: &[u8]) -> Result<T, FrameError> {
        let message = match self.encoding {
            Encoding::Plain => Cow::Borrowed(payload),
            Encoding::Zstd => zstd::bulk::decompress(payload, self.message_len)
                .map_err(|error| FrameError::Decompression(error.to_string()))?
                .into(),
        };

        if (payload.len(), message.len()) != (self.payload_len, self.message_len) {
            return Err(FrameError::LengthMismatch);
        }

        match postcard::take_from_bytes(&message) {
            Ok((message, [])) => Ok(message),
            Ok(_) | Err(_) => Err(FrameError::MalformedMessage),
        }
    }
}

/// Encodes a message as a frame. The caller must keep the message within the [limits](crate::limits).
pub fn encode<T: Serialize>(message: &T, encoding: Encoding) -> Vec<u8> {
    let message = postcard::to_vec(message).expect("plain data");
    let payload = match encoding {
        Encoding::Plain => Cow::Borrowed(&message[..]),
        Encoding::Zstd => {
            zstd::bulk::compress(&message, zstd::DEFAULT_COMPRESSION_LEVEL).expect("the buffer fits any result").into()
        }
    };

    let len = |bytes: &[u8]| u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes();
    [&[encoding as u8][..], &len(&payload), &len(&message), &payload].concat()
}

/// Decodes a body that consists of one frame.
///
/// # Errors
/// The same as [`FrameHeader::read`] and [`FrameHeader::decode`].
pub fn decode<T: DeserializeOwned>(frame: &[u8]) -> Result<T, FrameError> {
    FrameHeader::read(frame, MESSAGE_BYTES_MAX)?.decode(&frame[HEADER_BYTES..])
}

/// Deserializes a list of at most `MAX` items. An item can take far more memory than its encoding, so the size of a
/// frame is not a sufficient bound.
pub(crate) fn deserialize_at_most<'de, const MAX: usize, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    struct BoundedListVisitor<T>(usize, PhantomData<T>);

    impl<'de, T: Deserialize<'de>> de::Visitor<'de> for BoundedListVisitor<T> {
        type Value = Vec<T>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "at most {} items", self.0)
        }

        fn visit_seq<A: de::SeqAccess<'de>>(self, mut items: A) -> Result<Vec<T>, A::Error> {
            let items = std::iter::from_fn(|| items.next_element().transpose());
            let list = items.take(self.0 + 1).collect::<Result<Vec<T>, _>>()?;
            if list.len() > self.0 { Err(de::Error::invalid_length(list.len(), &self)) } else { Ok(list) }
        }
    }

    deserializer.deserialize_seq(BoundedListVisitor(MAX, PhantomData))
}
