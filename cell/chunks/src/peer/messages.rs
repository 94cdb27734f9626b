//! The encoding of chunks, CRCs and errors in HTTP, for client and server.

use crate::{ChunkId, ReplicaReadError, ReplicaWriteError, io_pacer::IoClass, payload::BlockCrcMismatch};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bulkhead_cell_limits::{CHUNK_BYTES_MAX, CHUNK_QUERY_IDS_MAX};
use http::{HeaderMap, HeaderValue, StatusCode};
use std::{ops::Range, str::FromStr};

/// The path of the request that queries which chunks a peer has.
pub const CHUNK_PRESENCE_PATH: &str = "/chunks/held";
/// The header with one CRC32C per 64 KiB block. The CRCs are concatenated as 4-byte little-endian numbers and encoded
/// in base64.
pub const CRCS_HEADER: &str = "x-bulkhead-crc32c";
/// The header with the byte offset in the chunk at which the response body begins. A response consists of whole 64 KiB
/// blocks.
pub const START_OFFSET_HEADER: &str = "x-bulkhead-start";
/// The header that gives a length in bytes: the chunk's length if a range is rejected, or the maximum chunk length if a
/// PUT is rejected for its size.
pub const CHUNK_LEN_HEADER: &str = "x-bulkhead-chunk-len";
/// The header with the number of the block that did not match its CRC. Sent when a body is rejected.
pub const BAD_BLOCK_HEADER: &str = "x-bulkhead-bad-block";
/// The header with the I/O priority class of a maintenance request.
const IO_CLASS_HEADER: &str = "x-bulkhead-io-class";

/// Sets the header with a request's I/O priority class. Foreground requests have no such header.
pub fn set_io_class(headers: &mut HeaderMap, class: IoClass) {
    let name = match class {
        IoClass::Foreground => return,
        IoClass::Background => "background",
        IoClass::Urgent => "urgent",
    };
    headers.insert(IO_CLASS_HEADER, HeaderValue::from_static(name));
}

/// Returns the class of a request. A request without a known class counts as a foreground request.
pub fn parse_io_class(headers: &HeaderMap) -> IoClass {
    match headers.get(IO_CLASS_HEADER).map(HeaderValue::as_bytes) {
        Some(b"background") => IoClass::Background,
        Some(b"urgent") => IoClass::Urgent,
        Some(_) | None => IoClass::Foreground,
    }
}

/// The path of a chunk.
pub fn chunk_path(id: ChunkId) -> String {
    format!("/chunks/{id}")
}

/// Parses the two segments of a chunk's path.
pub fn parse_chunk_id(blob: &str, index: &str) -> Option<ChunkId> {
    let is_hex = blob.len() == 32 && blob.bytes().all(|b| b.is_ascii_hexdigit());
    let blob = is_hex.then(|| u128::from_str_radix(blob, 16).ok()).flatten()?;
    Some(ChunkId { blob, index: index.parse().ok()? })
}

/// The length in bytes of one chunk id in the output of [`encode_ids`].
const ID_BYTES: usize = 20;

/// Encodes the request body that lists chunks. Each chunk id is the blob's id followed by the chunk's position in the
/// blob, both big-endian.
pub fn encode_ids(ids: &[ChunkId]) -> Vec<u8> {
    ids.iter().flat_map(|id| id.blob.to_be_bytes().into_iter().chain(id.index.to_be_bytes())).collect()
}

/// Parses the output of [`encode_ids`]. Returns `None` if it is malformed or has more than [`CHUNK_QUERY_IDS_MAX`] ids.
pub fn parse_ids(body: &[u8]) -> Option<Vec<ChunkId>> {
    let (encoded_ids, rest) = body.as_chunks::<ID_BYTES>();
    if !rest.is_empty() || encoded_ids.len() > CHUNK_QUERY_IDS_MAX {
        return None;
    }

    let decode_id = |bytes: &[u8; ID_BYTES]| {
        let (blob, index) = bytes.split_first_chunk::<16>()?;
        Some(ChunkId { blob: u128::from_be_bytes(*blob), index: u32::from_be_bytes(*index.first_chunk()?) })
    };
    encoded_ids.iter().map(decode_id).collect()
}

/// Encodes the response to a request to [`CHUNK_PRESENCE_PATH`], with one byte for each chunk: 1 if the node has it,
/// and otherwise 0.
pub fn encode_presence(presence: &[bool]) -> Vec<u8> {
    presence.iter().map(|is_present| u8::from(*is_present)).collect()
}

/// Parses the output of [`encode_presence`] for a request that listed `chunk_count` chunks.
pub fn parse_presence(body: &[u8], chunk_count: usize) -> Option<Vec<bool>> {
    (body.len() == chunk_count && body.iter().all(|byte| *byte <= 1))
        .then(|| body.iter().map(|byte| *byte == 1).collect())
}

/// Fuzz target for the chunk messages that nodes send each other.
#[cfg(any(test, fuzzing))]
pub fn fuzz(input: &[u8]) {
    if let Some(ids) = parse_ids(input) {
        assert_eq!(encode_ids(&ids), input);
    }
    if let Some(presence) = parse_presence(input, input.len()) {
        assert_eq!(encode_presence(&presence), input);
    }

    if let Ok(value) = HeaderValue::from_bytes(input)
        && let Some(parsed_crcs) =
            parse_crcs(&HeaderMap::from_iter([(http::HeaderName::from_static(CRCS_HEADER), value.clone())]))
    {
        assert_eq!(crcs_header(&parsed_crcs), value);
    }

    let text = std::str::from_utf8(input).unwrap_or_default();
    if let Some(id) = text.split_once('/').and_then(|(blob, index)| parse_chunk_id(blob, index)) {
        assert!(chunk_path(id).len() <= "/chunks/".len() + 32 + 1 + 10);
    }
}

/// The value of [`CRCS_HEADER`].
pub fn crcs_header(crcs: &[u32]) -> HeaderValue {
    let bytes: Vec<u8> = crcs.iter().flat_map(|crc| crc.to_le_bytes()).collect();
    HeaderValue::try_from(STANDARD.encode(bytes)).expect("base64 is visible ASCII")
}

/// Parses the [`CRCS_HEADER`] header. Returns `None` if it is malformed or has more CRCs than the largest chunk.
pub fn parse_crcs(headers: &HeaderMap) -> Option<Vec<u32>> {
    const CRCS_MAX: usize = (CHUNK_BYTES_MAX as usize).div_ceil(crate::payload::BLOCK_BYTES);
    let bytes = STANDARD.decode(headers.get(CRCS_HEADER)?.as_bytes()).ok()?;
    if !bytes.len().is_multiple_of(4) || bytes.len() / 4 > CRCS_MAX {
        return None;
    }
    let decode_crc = |bytes: &[u8]| bytes.try_into().ok().map(u32::from_le_bytes);
    bytes.chunks(4).map(decode_crc).collect()
}

/// Parses a header's value.
pub fn parse_header<T: FromStr>(headers: &HeaderMap, name: &str) -> Option<T> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}

/// Returns the response to a PUT or PATCH that failed. [`parse_write_response`] turns it back into the error.
pub fn write_error_response(error: &ReplicaWriteError) -> (StatusCode, HeaderMap) {
    let mut headers = HeaderMap::new();
    let status = match error {
        ReplicaWriteError::DiskFull => StatusCode::INSUFFICIENT_STORAGE,
        ReplicaWriteError::ContentConflict => StatusCode::CONFLICT,
        ReplicaWriteError::InvalidSize { max, .. } => {
            headers.insert(CHUNK_LEN_HEADER, HeaderValue::from(*max));
            StatusCode::PAYLOAD_TOO_LARGE
        }
        ReplicaWriteError::DamagedInTransit(BlockCrcMismatch { block }) => {
            headers.insert(BAD_BLOCK_HEADER, HeaderValue::from(*block));
            StatusCode::UNPROCESSABLE_ENTITY
        }
        ReplicaWriteError::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        ReplicaWriteError::Stopping => StatusCode::SERVICE_UNAVAILABLE,
        ReplicaWriteError::Protocol(_) => StatusCode::BAD_REQUEST,
        ReplicaWriteError::DiskFailed(_) | ReplicaWriteError::Unreachable(_) => StatusCode::INTERNAL_SERVER_ERROR,
    };

    (status, headers)
}

/// Converts the response to a PUT or PATCH into a result.
///
/// # Errors
/// Fails unless the peer has stored the chunk durably.
pub fn parse_write_response(
    status: StatusCode,
    headers: &HeaderMap,
    sent_bytes: usize,
    text: &str,
) -> Result<(), ReplicaWriteError> {
    Err(match status {
        StatusCode::NO_CONTENT => return Ok(()),
        StatusCode::INSUFFICIENT_STORAGE => ReplicaWriteError::DiskFull,
        StatusCode::CONFLICT => ReplicaWriteError::ContentConflict,
        StatusCode::PAYLOAD_TOO_LARGE => ReplicaWriteError::InvalidSize {
            bytes: sent_bytes,
            max: parse_header(headers, CHUNK_LEN_HEADER).unwrap_or(0),
        },
        StatusCode::UNPROCESSABLE_ENTITY => ReplicaWriteError::DamagedInTransit(BlockCrcMismatch {
            block: parse_header(headers, BAD_BLOCK_HEADER).unwrap_or(0),
        }),
        StatusCode::GATEWAY_TIMEOUT => ReplicaWriteError::DeadlineExceeded,
        StatusCode::SERVICE_UNAVAILABLE => ReplicaWriteError::Stopping,
        StatusCode::INTERNAL_SERVER_ERROR => ReplicaWriteError::DiskFailed(text.to_owned()),
        other => ReplicaWriteError::Protocol(format!("{other}: {text}")),
    })
}

/// Returns the response to a read or verification that failed. [`parse_read_error`] turns it back into the error.
pub fn read_error_response(error: &ReplicaReadError) -> (StatusCode, HeaderMap) {
    let mut headers = HeaderMap::new();
    let status = match error {
        ReplicaReadError::Missing => StatusCode::NOT_FOUND,
        ReplicaReadError::Damaged(_) => StatusCode::GONE,
        ReplicaReadError::InvalidRange { len, .. } => {
            headers.insert(CHUNK_LEN_HEADER, HeaderValue::from(*len));
            StatusCode::RANGE_NOT_SATISFIABLE
        }
        ReplicaReadError::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        ReplicaReadError::Stopping => StatusCode::SERVICE_UNAVAILABLE,
        ReplicaReadError::Protocol(_) => StatusCode::BAD_REQUEST,
        ReplicaReadError::Unavailable(_) => StatusCode::INTERNAL_SERVER_ERROR,
    };

    (status, headers)
}

/// Converts the response to a failed read or verification into an error.
pub fn parse_read_error(status: StatusCode, headers: &HeaderMap, range: Range<u32>, text: &str) -> ReplicaReadError {
    match (status, parse_header(headers, CHUNK_LEN_HEADER)) {
        (StatusCode::NOT_FOUND, _) => ReplicaReadError::Missing,
        (StatusCode::GONE, _) => ReplicaReadError::Damaged(text.to_owned()),
        (StatusCode::RANGE_NOT_SATISFIABLE, Some(len)) => ReplicaReadError::InvalidRange { range, len },
        (StatusCode::GATEWAY_TIMEOUT, _) => ReplicaReadError::DeadlineExceeded,
        (StatusCode::SERVICE_UNAVAILABLE, _) => ReplicaReadError::Stopping,
        (other, _) => ReplicaReadError::Protocol(format!("{other}: {text}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunk_id_round_trips_through_its_path() {
        let id = ChunkId { blob: (3 << 64) | 0xabc, index: 70_000 };
        let path = chunk_path(id);
        let segments: Vec<_> = path.split('/').collect();
        assert_eq!(parse_chunk_id(segments[2], segments[3]), Some(id));
        for (blob, index) in [
            ("abc", "1"),
            ("0000000000000000000000000000000g", "1"),
            ("+0000000000000000000000000000001", "1"),
            (segments[2], "-1"),
        ] {
            assert_eq!(parse_chunk_id(blob, index), None, "{blob}/{index}");
        }
    }

    #[test]
    fn write_errors_round_trip() {
        for error in [
            ReplicaWriteError::DiskFull,
            ReplicaWriteError::ContentConflict,
            ReplicaWriteError::InvalidSize { bytes: 9, max: 5 },
            ReplicaWriteError::DamagedInTransit(BlockCrcMismatch { block: 3 }),
            ReplicaWriteError::DeadlineExceeded,
            ReplicaWriteError::Stopping,
            ReplicaWriteError::DiskFailed("EIO".into()),
        ] {
            let (status, headers) = write_error_response(&error);
            assert_eq!(parse_write_response(status, &headers, 9, "EIO"), Err(error));
        }
    }

    #[test]
    fn read_errors_round_trip() {
        for error in [
            ReplicaReadError::Missing,
            ReplicaReadError::Damaged("bit".into()),
            ReplicaReadError::InvalidRange { range: 1..9, len: 5 },
            ReplicaReadError::DeadlineExceeded,
            ReplicaReadError::Stopping,
        ] {
            let (status, headers) = read_error_response(&error);
            assert_eq!(parse_read_error(status, &headers, 1..9, "bit"), error);
        }
    }

    #[test]
    fn crcs_round_trip_and_malformed_header_is_rejected() {
        let mut headers = HeaderMap::new();
        headers.insert(CRCS_HEADER, crcs_header(&[1, u32::MAX]));
        assert_eq!(parse_crcs(&headers), Some(vec![1, u32::MAX]));

        // The largest chunk has 257 blocks: 256 for its data and one for its encryption tags.
        let too_many_crcs = crcs_header(&[0; 258]);
        for bad_value in [HeaderValue::from_static("AAA="), HeaderValue::from_static("?"), too_many_crcs] {
            headers.insert(CRCS_HEADER, bad_value);
            assert_eq!(parse_crcs(&headers), None);
        }
    }

    #[test]
    fn presence_request_and_response_round_trip() {
        let requested_ids = [ChunkId { blob: (3 << 64) | 0xabc, index: 70_000 }, ChunkId { blob: 0, index: u32::MAX }];
        let body = encode_ids(&requested_ids);
        assert_eq!(parse_ids(&body).as_deref(), Some(&requested_ids[..]));
        assert_eq!(parse_ids(&body[1..]), None);
        assert_eq!(parse_ids(&vec![0; (CHUNK_QUERY_IDS_MAX + 1) * ID_BYTES]), None);
        assert_eq!(parse_presence(&encode_presence(&[true, false]), 2), Some(vec![true, false]));
        assert_eq!((parse_presence(&[1], 2), parse_presence(&[2], 1)), (None, None));
    }
}
