//! The encoding of chunks, CRCs and errors in HTTP, for client and server.

use crate::{ChunkId, NodeError, ReadError, pace::Class, payload::BadBlock};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bulkhead_cell_limits::{CHUNK_BYTES_MAX, HELD_IDS_MAX};
use http::{HeaderMap, HeaderValue, StatusCode};
use std::{ops::Range, str::FromStr};

/// The path that answers which chunks a peer has.
pub const HELD_PATH: &str = "/chunks/held";
/// Header with one CRC32C per 64 KiB block, 4 bytes each, little-endian, together in base64.
pub const CRCS: &str = "x-bulkhead-crc32c";
/// Header with the position in the chunk where the blocks of an answer begin, bytes.
pub const START: &str = "x-bulkhead-start";
/// Header with the chunk's length, bytes. Sent when a range is refused.
pub const CHUNK_LEN: &str = "x-bulkhead-chunk-len";
/// Header with the number of the block that did not match its CRC. Sent when bytes are refused.
pub const BAD_BLOCK: &str = "x-bulkhead-bad-block";
/// Header that marks maintenance. Older builds neither send nor read it.
const CLASS: &str = "x-bulkhead-io-class";

/// Marks a request with its class.
pub fn set_class(headers: &mut HeaderMap, class: Class) {
    let name = match class {
        Class::Foreground => return,
        Class::Background => "background",
        Class::Urgent => "urgent",
    };
    headers.insert(CLASS, HeaderValue::from_static(name));
}

/// The class of a request. A request without a known class counts as a tenant's.
pub fn class(headers: &HeaderMap) -> Class {
    match headers.get(CLASS).map(HeaderValue::as_bytes) {
        Some(b"background") => Class::Background,
        Some(b"urgent") => Class::Urgent,
        Some(_) | None => Class::Foreground,
    }
}

/// The path of a chunk.
pub fn path(id: ChunkId) -> String {
    format!("/chunks/{id}")
}

/// Parses the two segments of a chunk's path.
pub fn chunk_id(blob: &str, index: &str) -> Option<ChunkId> {
    let hex = blob.len() == 32 && blob.bytes().all(|b| b.is_ascii_hexdigit());
    let blob = hex.then(|| u128::from_str_radix(blob, 16).ok()).flatten()?;
    Some(ChunkId { blob, index: index.parse().ok()? })
}

/// Length of a chunk's id in [`ids_body`].
const ID_BYTES: usize = 20;

/// The request body that lists chunks: blob and index of each, big-endian.
pub fn ids_body(ids: &[ChunkId]) -> Vec<u8> {
    ids.iter().flat_map(|id| id.blob.to_be_bytes().into_iter().chain(id.index.to_be_bytes())).collect()
}

/// Parses [`ids_body`]. `None` if it is malformed or has more than [`HELD_IDS_MAX`] ids.
pub fn ids(body: &[u8]) -> Option<Vec<ChunkId>> {
    let (ids, rest) = body.as_chunks::<ID_BYTES>();
    if !rest.is_empty() || ids.len() > HELD_IDS_MAX {
        return None;
    }
    let id = |bytes: &[u8; ID_BYTES]| {
        let (blob, index) = bytes.split_first_chunk::<16>()?;
        Some(ChunkId { blob: u128::from_be_bytes(*blob), index: u32::from_be_bytes(*index.first_chunk()?) })
    };
    ids.iter().map(id).collect()
}

/// The answer to [`ids_body`]: a byte for each chunk.
pub fn held_body(held: &[bool]) -> Vec<u8> {
    held.iter().map(|held| u8::from(*held)).collect()
}

/// Parses [`held_body`], the answer for `asked` chunks.
pub fn held(body: &[u8], asked: usize) -> Option<Vec<bool>> {
    (body.len() == asked && body.iter().all(|byte| *byte <= 1)).then(|| body.iter().map(|byte| *byte == 1).collect())
}

/// Fuzz target: what nodes send each other about chunks.
#[cfg(any(test, fuzzing))]
pub fn fuzz(input: &[u8]) {
    if let Some(ids) = ids(input) {
        assert_eq!(ids_body(&ids), input);
    }
    if let Some(held) = held(input, input.len()) {
        assert_eq!(held_body(&held), input);
    }
    if let Ok(value) = HeaderValue::from_bytes(input)
        && let Some(found) = crcs(&HeaderMap::from_iter([(http::HeaderName::from_static(CRCS), value.clone())]))
    {
        assert_eq!(crcs_header(&found), value);
    }
    let text = std::str::from_utf8(input).unwrap_or_default();
    if let Some(id) = text.split_once('/').and_then(|(blob, index)| chunk_id(blob, index)) {
        assert!(path(id).len() <= "/chunks/".len() + 32 + 1 + 10);
    }
}

/// The value of [`CRCS`].
pub fn crcs_header(crcs: &[u32]) -> HeaderValue {
    let bytes: Vec<u8> = crcs.iter().flat_map(|crc| crc.to_le_bytes()).collect();
    HeaderValue::try_from(STANDARD.encode(bytes)).expect("base64 is visible ASCII")
}

/// Parses the [`CRCS`] header: at most as many as the largest chunk has.
pub fn crcs(headers: &HeaderMap) -> Option<Vec<u32>> {
    const CRCS_MAX: usize = (CHUNK_BYTES_MAX as usize).div_ceil(crate::payload::BLOCK_BYTES);
    let bytes = STANDARD.decode(headers.get(CRCS)?.as_bytes()).ok()?;
    if !bytes.len().is_multiple_of(4) || bytes.len() / 4 > CRCS_MAX {
        return None;
    }
    let crc = |bytes: &[u8]| bytes.try_into().ok().map(u32::from_le_bytes);
    bytes.chunks(4).map(crc).collect()
}

/// Parses a header's value.
pub fn parsed<T: FromStr>(headers: &HeaderMap, name: &str) -> Option<T> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}

/// The answer to a PUT that failed. [`put_outcome`] turns it back into the error.
pub fn refuse_put(error: &NodeError) -> (StatusCode, HeaderMap) {
    let mut headers = HeaderMap::new();
    let status = match error {
        NodeError::Full => StatusCode::INSUFFICIENT_STORAGE,
        NodeError::Conflict => StatusCode::CONFLICT,
        NodeError::Size { max, .. } => {
            headers.insert(CHUNK_LEN, HeaderValue::from(*max));
            StatusCode::PAYLOAD_TOO_LARGE
        }
        NodeError::Damaged(BadBlock { block }) => {
            headers.insert(BAD_BLOCK, HeaderValue::from(*block));
            StatusCode::UNPROCESSABLE_ENTITY
        }
        NodeError::Deadline => StatusCode::GATEWAY_TIMEOUT,
        NodeError::Stopping => StatusCode::SERVICE_UNAVAILABLE,
        NodeError::Protocol(_) => StatusCode::BAD_REQUEST,
        NodeError::Disk(_) | NodeError::Unreachable(_) => StatusCode::INTERNAL_SERVER_ERROR,
    };
    (status, headers)
}

/// The result that the answer to a PUT stands for.
///
/// # Errors
/// Unless the peer has stored the chunk durably.
pub fn put_outcome(status: StatusCode, headers: &HeaderMap, sent: usize, text: &str) -> Result<(), NodeError> {
    Err(match status {
        StatusCode::NO_CONTENT => return Ok(()),
        StatusCode::INSUFFICIENT_STORAGE => NodeError::Full,
        StatusCode::CONFLICT => NodeError::Conflict,
        StatusCode::PAYLOAD_TOO_LARGE => NodeError::Size { bytes: sent, max: parsed(headers, CHUNK_LEN).unwrap_or(0) },
        StatusCode::UNPROCESSABLE_ENTITY => {
            NodeError::Damaged(BadBlock { block: parsed(headers, BAD_BLOCK).unwrap_or(0) })
        }
        StatusCode::GATEWAY_TIMEOUT => NodeError::Deadline,
        StatusCode::SERVICE_UNAVAILABLE => NodeError::Stopping,
        StatusCode::INTERNAL_SERVER_ERROR => NodeError::Disk(text.to_owned()),
        other => NodeError::Protocol(format!("{other}: {text}")),
    })
}

/// The answer to a GET that failed. [`get_error`] turns it back into the error.
pub fn refuse_get(error: &ReadError) -> (StatusCode, HeaderMap) {
    let mut headers = HeaderMap::new();
    let status = match error {
        ReadError::Missing => StatusCode::NOT_FOUND,
        ReadError::Damaged(_) => StatusCode::GONE,
        ReadError::Range { len, .. } => {
            headers.insert(CHUNK_LEN, HeaderValue::from(*len));
            StatusCode::RANGE_NOT_SATISFIABLE
        }
        ReadError::Deadline => StatusCode::GATEWAY_TIMEOUT,
        ReadError::Stopping => StatusCode::SERVICE_UNAVAILABLE,
        ReadError::Protocol(_) => StatusCode::BAD_REQUEST,
        ReadError::Unreachable(_) => StatusCode::INTERNAL_SERVER_ERROR,
    };
    (status, headers)
}

/// The error that an answer to a GET stands for, if it is not `200`.
pub fn get_error(status: StatusCode, headers: &HeaderMap, range: Range<u32>, text: &str) -> ReadError {
    match (status, parsed(headers, CHUNK_LEN)) {
        (StatusCode::NOT_FOUND, _) => ReadError::Missing,
        (StatusCode::GONE, _) => ReadError::Damaged(text.to_owned()),
        (StatusCode::RANGE_NOT_SATISFIABLE, Some(len)) => ReadError::Range { range, len },
        (StatusCode::GATEWAY_TIMEOUT, _) => ReadError::Deadline,
        (StatusCode::SERVICE_UNAVAILABLE, _) => ReadError::Stopping,
        (other, _) => ReadError::Protocol(format!("{other}: {text}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunk_keeps_its_name_on_the_way() {
        let id = ChunkId { blob: (3 << 64) | 0xabc, index: 70_000 };
        let path = path(id);
        let segments: Vec<_> = path.split('/').collect();
        assert_eq!(chunk_id(segments[2], segments[3]), Some(id));
        for (blob, index) in [
            ("abc", "1"),
            ("0000000000000000000000000000000g", "1"),
            ("+0000000000000000000000000000001", "1"),
            (segments[2], "-1"),
        ] {
            assert_eq!(chunk_id(blob, index), None, "{blob}/{index}");
        }
    }

    #[test]
    fn an_error_of_a_put_keeps_its_meaning_on_the_way() {
        for error in [
            NodeError::Full,
            NodeError::Conflict,
            NodeError::Size { bytes: 9, max: 5 },
            NodeError::Damaged(BadBlock { block: 3 }),
            NodeError::Deadline,
            NodeError::Stopping,
            NodeError::Disk("EIO".into()),
        ] {
            let (status, headers) = refuse_put(&error);
            assert_eq!(put_outcome(status, &headers, 9, "EIO"), Err(error));
        }
    }

    #[test]
    fn an_error_of_a_get_keeps_its_meaning_on_the_way() {
        for error in [
            ReadError::Missing,
            ReadError::Damaged("bit".into()),
            ReadError::Range { range: 1..9, len: 5 },
            ReadError::Deadline,
            ReadError::Stopping,
        ] {
            let (status, headers) = refuse_get(&error);
            assert_eq!(get_error(status, &headers, 1..9, "bit"), error);
        }
    }

    #[test]
    fn crcs_keep_their_values_on_the_way_and_nonsense_is_refused() {
        let mut headers = HeaderMap::new();
        headers.insert(CRCS, crcs_header(&[1, u32::MAX]));
        assert_eq!(crcs(&headers), Some(vec![1, u32::MAX]));
        // The largest chunk has 256 blocks, and one more for its tags.
        let too_many = crcs_header(&[0; 258]);
        for bad in [HeaderValue::from_static("AAA="), HeaderValue::from_static("?"), too_many] {
            headers.insert(CRCS, bad);
            assert_eq!(crcs(&headers), None);
        }
    }

    #[test]
    fn a_question_for_chunks_and_its_answer_keep_their_meaning_on_the_way() {
        let asked = [ChunkId { blob: (3 << 64) | 0xabc, index: 70_000 }, ChunkId { blob: 0, index: u32::MAX }];
        let body = ids_body(&asked);
        assert_eq!(ids(&body).as_deref(), Some(&asked[..]));
        assert_eq!(ids(&body[1..]), None);
        assert_eq!(ids(&vec![0; (HELD_IDS_MAX + 1) * ID_BYTES]), None);
        assert_eq!(held(&held_body(&[true, false]), 2), Some(vec![true, false]));
        assert_eq!((held(&[1], 2), held(&[2], 1)), (None, None));
    }
}
