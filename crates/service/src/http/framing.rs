//! Watches a connection for requests whose length two parsers could read differently (request smuggling).
//!
//! hyper rejects most of them. However, it accepts `Content-Length` together with `Transfer-Encoding`, and removes
//! `Content-Length`, so a handler cannot detect the conflict. This module independently finds where each request begins
//! and ends. It does not affect unambiguous requests. Once [`FramingTracker::is_ambiguous`] is true for a connection,
//! it stays true.

/// The number of bytes of a header line that are examined. It is enough for `Content-Length` and `Transfer-Encoding`
/// with any reasonable value.
const LINE_PREFIX_BYTES: usize = 64;

/// Tracks the position of a connection in its stream of requests.
#[derive(Debug)]
pub(super) struct FramingTracker {
    state: ParserState,
    line: Line,
    head: Head,
    is_ambiguous: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ParserState {
    /// In a request head (request line and headers), or between requests.
    Head,
    /// In a body of known length.
    Body { remaining: u64 },
    /// Before or in the line that gives the size of a chunk of the chunked transfer encoding.
    ChunkSize,
    /// In the data of such a chunk, or in the CRLF after it.
    Chunk { remaining: u64 },
    /// After the last chunk.
    Trailers,
    /// The stream is no longer valid HTTP; hyper closes such a connection.
    Invalid,
}

/// What the request head that has been read so far says about the length of the body.
#[derive(Debug, Default)]
struct Head {
    has_started: bool,
    content_length: Option<u64>,
    transfer_encoding_count: u32,
}

/// The first bytes of the line that is being read.
#[derive(Debug)]
struct Line {
    bytes: [u8; LINE_PREFIX_BYTES],
    length: usize,
    /// Whether the line is longer than `bytes`.
    is_truncated: bool,
    /// The last byte of the line so far.
    last_byte: u8,
}

impl FramingTracker {
    pub(super) fn new() -> Self {
        let line = Line { bytes: [0; LINE_PREFIX_BYTES], length: 0, is_truncated: false, last_byte: 0 };
        Self { state: ParserState::Head, line, head: Head::default(), is_ambiguous: false }
    }

    /// Returns whether a request was seen whose end two parsers could locate differently.
    pub(super) fn is_ambiguous(&self) -> bool {
        self.is_ambiguous
    }

    /// Returns whether a request head has started and is not yet complete.
    pub(super) fn is_in_head(&self) -> bool {
        self.state == ParserState::Head && (self.head.has_started || self.line.length > 0)
    }

    /// Returns whether a request body has started and is not yet complete.
    pub(super) fn is_in_body(&self) -> bool {
        !matches!(self.state, ParserState::Head)
    }

    /// Processes the next bytes of the connection.
    pub(super) fn feed(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            bytes = match self.state {
                ParserState::Invalid => return,
                ParserState::Body { remaining } => {
                    self.skip_body_bytes(bytes, remaining, ParserState::Head, |remaining| ParserState::Body {
                        remaining,
                    })
                }
                ParserState::Chunk { remaining } => {
                    self.skip_body_bytes(bytes, remaining, ParserState::ChunkSize, |remaining| ParserState::Chunk {
                        remaining,
                    })
                }
                ParserState::Head | ParserState::ChunkSize | ParserState::Trailers => self.feed_line(bytes),
            };
        }
    }

    fn skip_body_bytes<'a>(
        &mut self,
        bytes: &'a [u8],
        remaining: u64,
        next_state: ParserState,
        unfinished_state: fn(u64) -> ParserState,
    ) -> &'a [u8] {
        let consumed = usize::try_from(remaining).unwrap_or(usize::MAX).min(bytes.len());
        let remaining = remaining - consumed as u64;
        self.state = if remaining == 0 { next_state } else { unfinished_state(remaining) };
        &bytes[consumed..]
    }

    fn feed_line<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        let Some(end) = bytes.iter().position(|&byte| byte == b'\n') else {
            self.line.extend(bytes);
            return &[];
        };

        self.line.extend(&bytes[..end]);
        self.finish_line();
        self.line.length = 0;
        self.line.is_truncated = false;
        self.line.last_byte = 0;
        &bytes[end + 1..]
    }

    fn finish_line(&mut self) {
        let line = self.line.text();
        let is_truncated = self.line.is_truncated;
        match self.state {
            ParserState::Head if line.is_empty() && self.head.has_started => self.finish_head(),
            // Empty lines before a request are allowed and ignored.
            ParserState::Head if line.is_empty() => {}
            ParserState::Head => {
                self.is_ambiguous |= !self.head.record_line(line, is_truncated);
                self.head.has_started = true;
            }
            // Treat an overlong size line as ambiguous. With leading zeros, the number may continue beyond the examined
            // bytes.
            ParserState::ChunkSize if is_truncated && !line.contains(&b';') => {
                (self.is_ambiguous, self.state) = (true, ParserState::Invalid)
            }
            ParserState::ChunkSize => match chunk_size(line) {
                Some(0) => self.state = ParserState::Trailers,
                Some(size) => self.state = ParserState::Chunk { remaining: size.saturating_add(2) },
                None => self.state = ParserState::Invalid,
            },
            // A trailer line that ends with a bare line feed is ambiguous, because hyper keeps reading until it finds
            // CRLF.
            ParserState::Trailers if self.line.last_byte != b'\r' => self.is_ambiguous = true,
            ParserState::Trailers if line.is_empty() => self.state = ParserState::Head,
            ParserState::Trailers | ParserState::Body { .. } | ParserState::Chunk { .. } | ParserState::Invalid => {}
        }
    }

    fn finish_head(&mut self) {
        let head = std::mem::take(&mut self.head);
        self.is_ambiguous |=
            head.transfer_encoding_count > 1 || (head.transfer_encoding_count > 0 && head.content_length.is_some());
        self.state = match (head.transfer_encoding_count, head.content_length) {
            (0, None | Some(0)) => ParserState::Head,
            (0, Some(remaining)) => ParserState::Body { remaining },
            _ => ParserState::ChunkSize,
        };
    }
}

impl Head {
    /// Records a line of the head. Returns `false` if the line alone makes the request ambiguous.
    fn record_line(&mut self, line: &[u8], is_truncated: bool) -> bool {
        if !self.has_started {
            return true;
        }
        if matches!(line.first(), Some(b' ' | b'\t')) {
            return false;
        }

        let Some(colon) = line.iter().position(|&byte| byte == b':') else { return true };
        let name = line[..colon].trim_ascii();
        let value = line[colon + 1..].trim_ascii();
        if name.eq_ignore_ascii_case(b"transfer-encoding") {
            self.transfer_encoding_count += 1;
            return !is_truncated && value.eq_ignore_ascii_case(b"chunked");
        }

        if name.eq_ignore_ascii_case(b"content-length") {
            let length = parse_decimal(value);
            let is_repeated = self.content_length.is_some();
            self.content_length = length;
            // A truncated value is ambiguous, because the number can have leading zeros.
            return length.is_some() && !is_repeated && !is_truncated;
        }

        true
    }
}

impl Line {
    fn extend(&mut self, bytes: &[u8]) {
        let free_bytes = LINE_PREFIX_BYTES - self.length;
        let consumed = free_bytes.min(bytes.len());
        self.bytes[self.length..self.length + consumed].copy_from_slice(&bytes[..consumed]);
        self.length += consumed;
        self.is_truncated |= consumed < bytes.len();
        self.last_byte = bytes.last().copied().unwrap_or(self.last_byte);
    }

    /// The line without the carriage return before its end.
    fn text(&self) -> &[u8] {
        let line = &self.bytes[..self.length];
        line.strip_suffix(b"\r").unwrap_or(line)
    }
}

fn parse_decimal(value: &[u8]) -> Option<u64> {
    let digits = std::str::from_utf8(value).ok().filter(|text| text.bytes().all(|b| b.is_ascii_digit()))?;
    digits.parse().ok()
}

fn chunk_size(line: &[u8]) -> Option<u64> {
    let digits = line.split(|&byte| byte == b';').next()?.trim_ascii();
    let text = std::str::from_utf8(digits).ok().filter(|text| text.bytes().all(|b| b.is_ascii_hexdigit()))?;
    u64::from_str_radix(text, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds `stream` in slices of `slice_len` bytes, to test input that is split at arbitrary points.
    fn feed_in_slices(stream: &str, slice_len: usize) -> FramingTracker {
        let mut framing = FramingTracker::new();
        stream.as_bytes().chunks(slice_len).for_each(|slice| framing.feed(slice));
        framing
    }

    fn is_ambiguous(stream: &str) -> bool {
        let results: Vec<bool> =
            [1, 3, 7, 4096].iter().map(|&slice_len| feed_in_slices(stream, slice_len).is_ambiguous()).collect();
        assert!(
            results.windows(2).all(|pair| pair[0] == pair[1]),
            "the result depends on how the input is split: {stream:?}"
        );
        results[0]
    }

    #[test]
    fn requests_that_parsers_could_frame_differently_are_ambiguous() {
        for head in [
            "Content-Length: 3\r\nTransfer-Encoding: chunked",
            "transfer-encoding: chunked\r\ncontent-length: 3",
            "Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked",
            "Transfer-Encoding: gzip, chunked",
            "Transfer-Encoding: xchunked",
            "Content-Length: 3\r\nContent-Length: 4",
            "Content-Length: 3\r\nContent-Length: 3",
            "Content-Length: 3, 3",
            "Content-Length: +3",
            "Content-Length:",
            "Content-Length : 3\r\nTransfer-Encoding : chunked",
            "X-A: 1\r\n folded",
            &format!("Content-Length: {}3", "0".repeat(LINE_PREFIX_BYTES)),
            &format!("Transfer-Encoding: chunked{}, gzip", " ".repeat(LINE_PREFIX_BYTES)),
        ] {
            assert!(is_ambiguous(&format!("PUT /b/k HTTP/1.1\r\nHost: h\r\n{head}\r\n\r\n")), "{head:?}");
        }

        for body in [&format!("{}3\r\nabc\r\n0\r\n\r\n", "0".repeat(LINE_PREFIX_BYTES)), "0\r\nA: b\n\r\n"] {
            assert!(
                is_ambiguous(&format!("PUT /b/k HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n{body}")),
                "{body:?}"
            );
        }
    }

    #[test]
    fn ordinary_pipelined_requests_are_not_ambiguous() {
        let stream = "\r\nPUT /a HTTP/1.1\r\nContent-Length: 41\r\n\r\nTransfer-Encoding: x\r\nContent-Length: \
            9\r\nGET /b HTTP/1.1\r\nHost: h\r\n\r\nPUT /c HTTP/1.1\r\nTransfer-Encoding: \
            chunked\r\n\r\n6;ext=1\r\nab\r\ncd\r\nA\r\n0123456789\r\n0\r\nX-T: 1\r\n\r\nGET /d HTTP/1.1\r\nX-Long: ";
        let long_stream = format!("{stream}{}\r\n\r\n", "content-length: 1 ".repeat(50));
        assert!(!is_ambiguous(&long_stream));
        assert!(!feed_in_slices(&long_stream, 5).is_in_head() && !feed_in_slices(&long_stream, 5).is_in_body());
    }

    #[test]
    fn ambiguous_request_after_a_body_is_detected() {
        let stream = "PUT /a HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n\
                      PUT /b HTTP/1.1\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n";
        assert!(is_ambiguous(stream));
    }

    #[test]
    fn unfinished_head_or_body_is_tracked() {
        assert!(feed_in_slices("GET / HT", 4096).is_in_head());
        assert!(feed_in_slices("GET / HTTP/1.1\r\n", 4096).is_in_head());
        assert!(!feed_in_slices("GET / HTTP/1.1\r\n\r\n", 4096).is_in_head());
        assert!(feed_in_slices("PUT / HTTP/1.1\r\nContent-Length: 2\r\n\r\nx", 4096).is_in_body());
        assert!(!feed_in_slices("PUT / HTTP/1.1\r\nContent-Length: 2\r\n\r\nxy", 4096).is_in_body());
    }
}
