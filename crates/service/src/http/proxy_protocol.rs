//! Parses the PROXY protocol, versions 1 and 2, in which a proxy starts each connection with a header that identifies
//! its client.
//!
//! Reads exactly the header, because the bytes after it belong to TLS or HTTP.

use super::TlsVersion;
use crate::limits::PROXY_HEADER_BYTES_MAX;
use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// The first bytes of a version 2 header. Every version 1 header is at least this long, so this many bytes can always
/// be read first.
const V2_SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";
/// The maximum length of a version 1 header, including the line ending.
const V1_LINE_BYTES_MAX: usize = 107;

/// The types of two TLV (type-length-value) fields of version 2: the client's TLS connection, and the TLS version
/// nested within it.
const TLV_TLS: u8 = 0x20;
const TLV_TLS_VERSION: u8 = 0x21;

/// The client information in a PROXY protocol header.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct ProxyHeader {
    /// `None` if the proxy opened the connection on its own behalf, as for health checks, or does not know the address.
    pub address: Option<SocketAddr>,
    /// Set if the proxy reports that the client connected with TLS. Only version 2 can report this.
    pub tls_version: Option<TlsVersion>,
}

/// The reason why a connection has no usable header.
#[derive(Debug, thiserror::Error)]
pub(super) enum HeaderError {
    #[error("the connection did not start with a PROXY protocol header")]
    Missing,
    #[error("the PROXY protocol header is malformed")]
    Malformed,
    #[error("the PROXY protocol header declares {0} bytes, but the maximum is {PROXY_HEADER_BYTES_MAX}")]
    TooLong(usize),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Reads the header at the beginning of a connection.
pub(super) async fn read(io: &mut (impl AsyncRead + Unpin)) -> Result<ProxyHeader, HeaderError> {
    let mut prefix = [0; V2_SIGNATURE.len()];
    io.read_exact(&mut prefix).await?;
    if prefix == V2_SIGNATURE {
        let command = io.read_u8().await?;
        let family = io.read_u8().await?;
        let length = usize::from(io.read_u16().await?);
        if length > PROXY_HEADER_BYTES_MAX {
            return Err(HeaderError::TooLong(length));
        }

        let mut rest = vec![0; length];
        io.read_exact(&mut rest).await?;
        return parse_v2(command, family, &rest).ok_or(HeaderError::Malformed);
    }

    if !prefix.starts_with(b"PROXY ") {
        return Err(HeaderError::Missing);
    }

    let mut line = prefix.to_vec();
    while !line.ends_with(b"\n") && line.len() < V1_LINE_BYTES_MAX {
        line.push(io.read_u8().await?);
    }
    parse_v1(&line).ok_or(HeaderError::Malformed)
}

/// Parses a line such as `PROXY TCP4 192.0.2.1 198.51.100.1 56324 443`.
fn parse_v1(line: &[u8]) -> Option<ProxyHeader> {
    let fields: Vec<&str> = std::str::from_utf8(line).ok()?.strip_suffix("\r\n")?.split(' ').collect();
    let (is_ipv4, [client, destination, port, destination_port]) = match fields[..] {
        // The rest of the line is ignored.
        ["PROXY", "UNKNOWN", ..] => return Some(ProxyHeader::default()),
        ["PROXY", "TCP4", client, destination, port, destination_port] => {
            (true, [client, destination, port, destination_port])
        }
        ["PROXY", "TCP6", client, destination, port, destination_port] => {
            (false, [client, destination, port, destination_port])
        }
        _ => return None,
    };

    let parse_address = |ip: &str, port: &str| {
        let ip = ip.parse().ok().filter(|ip: &IpAddr| ip.is_ipv4() == is_ipv4)?;
        Some(SocketAddr::new(ip, port.parse().ok()?))
    };

    parse_address(destination, destination_port)?;
    Some(ProxyHeader { address: Some(parse_address(client, port)?), tls_version: None })
}

/// Parses the part of a version 2 header after the signature. `command` is the byte with the version and command, and
/// `family` the byte with the address family and transport. `rest` starts with the addresses.
fn parse_v2(command: u8, family: u8, rest: &[u8]) -> Option<ProxyHeader> {
    match command {
        // The LOCAL command: the proxy opened the connection on its own behalf.
        0x20 => return Some(ProxyHeader::default()),
        0x21 => {}
        _ => return None,
    }

    let (address, tlvs) = match family >> 4 {
        1 => {
            let ([a, b, c, d, _, _, _, _, high, low, _, _], tlvs) = rest.split_first_chunk()?;
            (SocketAddr::from((Ipv4Addr::new(*a, *b, *c, *d), u16::from_be_bytes([*high, *low]))), tlvs)
        }
        2 => {
            let (ip, ports) = rest.split_first_chunk::<16>()?;
            let (_, ports) = ports.split_first_chunk::<16>()?;
            let ([high, low, _, _], tlvs) = ports.split_first_chunk()?;
            (SocketAddr::from((Ipv6Addr::from(*ip), u16::from_be_bytes([*high, *low]))), tlvs)
        }
        // The address is unspecified or that of a Unix socket.
        _ => return Some(ProxyHeader::default()),
    };

    Some(ProxyHeader { address: Some(address), tls_version: parse_tls_version(tlvs) })
}

fn parse_tls_version(tlvs: &[u8]) -> Option<TlsVersion> {
    // One byte of flags, then four bytes that indicate whether the proxy verified a client certificate.
    let ([flags, _, _, _, _], nested_tlvs) = find_tlv(tlvs, TLV_TLS)?.split_first_chunk()?;
    let uses_tls = flags & 1 == 1;
    uses_tls.then(|| match find_tlv(nested_tlvs, TLV_TLS_VERSION) {
        Some(b"TLSv1.2") => TlsVersion("1.2"),
        Some(b"TLSv1.3") => TlsVersion("1.3"),
        _ => TlsVersion::UNKNOWN,
    })
}

/// Returns the value of the first TLV of the requested type. Each TLV has one byte for its type and two for its length.
fn find_tlv(mut tlvs: &[u8], requested_type: u8) -> Option<&[u8]> {
    while let Some(([kind, high, low], rest)) = tlvs.split_first_chunk() {
        let (value, next) = rest.split_at_checked(usize::from(u16::from_be_bytes([*high, *low])))?;
        if *kind == requested_type {
            return Some(value);
        }
        tlvs = next;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;
    use proptest::prelude::*;

    /// Returns the parsed header and the bytes that follow it.
    fn parse(mut bytes: &[u8]) -> (Result<ProxyHeader, HeaderError>, &[u8]) {
        let result = read(&mut bytes).now_or_never().expect("a slice is always ready");
        (result, bytes)
    }

    fn v2_header(command: u8, family: u8, rest: &[u8]) -> Vec<u8> {
        let length = u16::try_from(rest.len()).expect("short").to_be_bytes();
        [&V2_SIGNATURE[..], &[command, family], &length, rest].concat()
    }

    const IPV4_ADDRESS_BLOCK: [u8; 12] = [192, 0, 2, 1, 198, 51, 100, 1, 0xdc, 0x04, 1, 187];

    fn ipv4_payload_with_tls(flags: u8, tls_version: &[u8]) -> Vec<u8> {
        let version_tlv =
            [&[TLV_TLS_VERSION, 0, u8::try_from(tls_version.len()).expect("short")], tls_version].concat();
        let length = u8::try_from(version_tlv.len() + 5).expect("short");
        // An unrelated TLV comes first.
        [&IPV4_ADDRESS_BLOCK[..], &[0x04, 0, 1, 0, TLV_TLS, 0, length, flags, 0, 0, 0, 0], &version_tlv].concat()
    }

    #[test]
    fn valid_header_yields_the_client_and_consumes_no_extra_bytes() {
        let ipv6 = [&Ipv6Addr::LOCALHOST.octets()[..], &[0; 16], &[0, 80, 0, 81]].concat();
        let proxy_header = |address: &str, tls_version| ProxyHeader {
            address: Some(address.parse().expect("an address")),
            tls_version,
        };
        let client = |tls_version: Option<&'static str>| proxy_header("192.0.2.1:56324", tls_version.map(TlsVersion));
        for (header, expected) in [
            (b"PROXY TCP4 192.0.2.1 198.51.100.1 56324 443\r\n".to_vec(), client(None)),
            (b"PROXY TCP6 ::1 2001:db8::1 80 443\r\n".to_vec(), proxy_header("[::1]:80", None)),
            (b"PROXY UNKNOWN\r\n".to_vec(), ProxyHeader::default()),
            (b"PROXY UNKNOWN ffff::1 ffff::2 1 2\r\n".to_vec(), ProxyHeader::default()),
            (v2_header(0x21, 0x11, &IPV4_ADDRESS_BLOCK), client(None)),
            (v2_header(0x21, 0x21, &ipv6), proxy_header("[::1]:80", None)),
            (v2_header(0x20, 0x11, &IPV4_ADDRESS_BLOCK), ProxyHeader::default()),
            (v2_header(0x21, 0x00, b"anything"), ProxyHeader::default()),
            (v2_header(0x21, 0x11, &ipv4_payload_with_tls(1, b"TLSv1.3")), client(Some("1.3"))),
            (v2_header(0x21, 0x11, &ipv4_payload_with_tls(1, b"TLSv9")), client(Some("unknown"))),
            (v2_header(0x21, 0x11, &ipv4_payload_with_tls(0, b"TLSv1.3")), client(None)),
        ] {
            let bytes = [&header[..], b"GET /"].concat();
            let (result, remaining) = parse(&bytes);
            assert_eq!((result.ok(), remaining), (Some(expected), &b"GET /"[..]), "{}", header.escape_ascii());
        }
    }

    #[test]
    fn missing_malformed_or_oversized_header_is_rejected() {
        let oversized_line = format!("PROXY UNKNOWN {}\r\n", "x".repeat(V1_LINE_BYTES_MAX));
        for (bytes, reason) in [
            (&b"GET / HTTP/1.1\r\n\r\n"[..], "did not start with"),
            (b"PROXY TCP4 192.0.2.1 198.51.100.1 56324\r\n", "malformed"),
            (b"PROXY TCP4 192.0.2.1 198.51.100.1 56324 65536\r\n", "malformed"),
            (b"PROXY TCP4 ::1 ::1 1 2\r\n", "malformed"),
            (b"PROXY TCP4 192.0.2.1 198.51.100.1 56324 443\n", "malformed"),
            (oversized_line.as_bytes(), "malformed"),
            (&v2_header(0x31, 0x11, &IPV4_ADDRESS_BLOCK), "malformed"),
            (&v2_header(0x21, 0x11, &IPV4_ADDRESS_BLOCK[1..]), "malformed"),
            (&v2_header(0x21, 0x21, &IPV4_ADDRESS_BLOCK), "malformed"),
            (&v2_header(0x21, 0x11, &[0; PROXY_HEADER_BYTES_MAX + 1]), "the maximum is"),
            (b"PROXY TCP4 192.0.2.1", "end of file"),
        ] {
            let error = parse(bytes).0.expect_err(reason).to_string();
            assert!(error.contains(reason), "{}: {error}", bytes.escape_ascii());
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_cause_a_panic(
            input_kind in 0..3,
            head in proptest::array::uniform4(any::<u8>()),
            rest in proptest::collection::vec(any::<u8>(), 0..200),
        ) {
            let bytes = match input_kind {
                0 => [&b"PROXY TCP4 "[..], &rest].concat(),
                1 => v2_header(0x20 | (head[0] & 1), (head[1] & 0x30) | 1, &rest),
                _ => [&V2_SIGNATURE[..], &head, &rest].concat(),
            };
            drop(parse(&bytes).0);
        }
    }
}
