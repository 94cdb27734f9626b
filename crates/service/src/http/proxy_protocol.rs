//! The PROXY protocol, versions 1 and 2: a proxy begins each connection with a header that names its client.
//!
//! Reads exactly the header, because the bytes after it belong to TLS or HTTP.

use super::TlsVersion;
use crate::limits::PROXY_HEADER_BYTES_MAX;
use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// The first bytes of version 2. No header of version 1 is shorter.
const SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";
/// The longest line of version 1, with its end.
const LINE_BYTES_MAX: usize = 107;

/// Types of the additional fields of version 2: the client's TLS connection, and in it the name of the TLS version.
const TLS: u8 = 0x20;
const TLS_NAME: u8 = 0x21;

/// The client that a header names.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Named {
    /// `None` if the proxy speaks for itself, as in health checks, or does not know the address.
    pub address: Option<SocketAddr>,
    /// Set if the proxy says that the client speaks TLS with it. Only version 2 can say so.
    pub tls: Option<TlsVersion>,
}

/// Why a connection has no usable header.
#[derive(Debug, thiserror::Error)]
pub(super) enum HeaderError {
    #[error("the connection did not start with a PROXY protocol header")]
    Missing,
    #[error("the PROXY protocol header is malformed")]
    Malformed,
    #[error("the PROXY protocol header declares {0} bytes, but the maximum is {PROXY_HEADER_BYTES_MAX}")]
    TooLong(usize),
    #[error(transparent)]
    Broken(#[from] io::Error),
}

/// Reads the header at the beginning of a connection.
pub(super) async fn read(io: &mut (impl AsyncRead + Unpin)) -> Result<Named, HeaderError> {
    let mut start = [0; SIGNATURE.len()];
    io.read_exact(&mut start).await?;
    if start == SIGNATURE {
        let command = io.read_u8().await?;
        let family = io.read_u8().await?;
        let length = usize::from(io.read_u16().await?);
        if length > PROXY_HEADER_BYTES_MAX {
            return Err(HeaderError::TooLong(length));
        }
        let mut rest = vec![0; length];
        io.read_exact(&mut rest).await?;
        return version_2(command, family, &rest).ok_or(HeaderError::Malformed);
    }
    if !start.starts_with(b"PROXY ") {
        return Err(HeaderError::Missing);
    }
    let mut line = start.to_vec();
    while !line.ends_with(b"\n") && line.len() < LINE_BYTES_MAX {
        line.push(io.read_u8().await?);
    }
    version_1(&line).ok_or(HeaderError::Malformed)
}

/// Parses a line such as `PROXY TCP4 192.0.2.1 198.51.100.1 56324 443`.
fn version_1(line: &[u8]) -> Option<Named> {
    let fields: Vec<&str> = std::str::from_utf8(line).ok()?.strip_suffix("\r\n")?.split(' ').collect();
    let (is_ipv4, [client, router, port, router_port]) = match fields[..] {
        // Whatever follows has no meaning.
        ["PROXY", "UNKNOWN", ..] => return Some(Named::default()),
        ["PROXY", "TCP4", client, router, port, router_port] => (true, [client, router, port, router_port]),
        ["PROXY", "TCP6", client, router, port, router_port] => (false, [client, router, port, router_port]),
        _ => return None,
    };
    let address = |ip: &str, port: &str| {
        let ip = ip.parse().ok().filter(|ip: &IpAddr| ip.is_ipv4() == is_ipv4)?;
        Some(SocketAddr::new(ip, port.parse().ok()?))
    };
    address(router, router_port)?;
    Some(Named { address: Some(address(client, port)?), tls: None })
}

/// Parses what follows the signature: version and command, address family and transport, and `rest`, which begins with the addresses.
fn version_2(command: u8, family: u8, rest: &[u8]) -> Option<Named> {
    match command {
        // The proxy speaks for itself.
        0x20 => return Some(Named::default()),
        0x21 => {}
        _ => return None,
    }
    let (address, fields) = match family >> 4 {
        1 => {
            let ([a, b, c, d, _, _, _, _, high, low, _, _], fields) = rest.split_first_chunk()?;
            (SocketAddr::from((Ipv4Addr::new(*a, *b, *c, *d), u16::from_be_bytes([*high, *low]))), fields)
        }
        2 => {
            let (ip, ports) = rest.split_first_chunk::<16>()?;
            let (_, ports) = ports.split_first_chunk::<16>()?;
            let ([high, low, _, _], fields) = ports.split_first_chunk()?;
            (SocketAddr::from((Ipv6Addr::from(*ip), u16::from_be_bytes([*high, *low]))), fields)
        }
        // No address, or that of a Unix socket.
        _ => return Some(Named::default()),
    };
    Some(Named { address: Some(address), tls: tls(fields) })
}

fn tls(fields: &[u8]) -> Option<TlsVersion> {
    // One byte of flags, and four that say whether the proxy verified a certificate of the client.
    let ([flags, _, _, _, _], details) = field(fields, TLS)?.split_first_chunk()?;
    let uses_tls = flags & 1 == 1;
    uses_tls.then(|| match field(details, TLS_NAME) {
        Some(b"TLSv1.2") => TlsVersion("1.2"),
        Some(b"TLSv1.3") => TlsVersion("1.3"),
        _ => TlsVersion::UNKNOWN,
    })
}

/// The first field of a type. Each has one byte for its type and two for its length.
fn field(mut fields: &[u8], wanted: u8) -> Option<&[u8]> {
    while let Some(([kind, high, low], rest)) = fields.split_first_chunk() {
        let (value, next) = rest.split_at_checked(usize::from(u16::from_be_bytes([*high, *low])))?;
        if *kind == wanted {
            return Some(value);
        }
        fields = next;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;
    use proptest::prelude::*;

    /// The client that the header names, and the bytes left after it.
    fn parse(mut bytes: &[u8]) -> (Result<Named, HeaderError>, &[u8]) {
        let named = read(&mut bytes).now_or_never().expect("a slice is always ready");
        (named, bytes)
    }

    fn second(command: u8, family: u8, rest: &[u8]) -> Vec<u8> {
        let length = u16::try_from(rest.len()).expect("short").to_be_bytes();
        [&SIGNATURE[..], &[command, family], &length, rest].concat()
    }

    const IPV4: [u8; 12] = [192, 0, 2, 1, 198, 51, 100, 1, 0xdc, 0x04, 1, 187];

    fn with_tls(flags: u8, name: &[u8]) -> Vec<u8> {
        let name = [&[TLS_NAME, 0, u8::try_from(name.len()).expect("short")], name].concat();
        let length = u8::try_from(name.len() + 5).expect("short");
        // A field without meaning here comes first.
        [&IPV4[..], &[0x04, 0, 1, 0, TLS, 0, length, flags, 0, 0, 0, 0], &name].concat()
    }

    #[test]
    fn a_header_names_the_client_and_ends_where_it_says() {
        let ipv6 = [&Ipv6Addr::LOCALHOST.octets()[..], &[0; 16], &[0, 80, 0, 81]].concat();
        let named = |address: &str, tls| Named { address: Some(address.parse().expect("an address")), tls };
        let client = |tls: Option<&'static str>| named("192.0.2.1:56324", tls.map(TlsVersion));
        for (header, expected) in [
            (b"PROXY TCP4 192.0.2.1 198.51.100.1 56324 443\r\n".to_vec(), client(None)),
            (b"PROXY TCP6 ::1 2001:db8::1 80 443\r\n".to_vec(), named("[::1]:80", None)),
            (b"PROXY UNKNOWN\r\n".to_vec(), Named::default()),
            (b"PROXY UNKNOWN ffff::1 ffff::2 1 2\r\n".to_vec(), Named::default()),
            (second(0x21, 0x11, &IPV4), client(None)),
            (second(0x21, 0x21, &ipv6), named("[::1]:80", None)),
            (second(0x20, 0x11, &IPV4), Named::default()),
            (second(0x21, 0x00, b"anything"), Named::default()),
            (second(0x21, 0x11, &with_tls(1, b"TLSv1.3")), client(Some("1.3"))),
            (second(0x21, 0x11, &with_tls(1, b"TLSv9")), client(Some("unknown"))),
            (second(0x21, 0x11, &with_tls(0, b"TLSv1.3")), client(None)),
        ] {
            let bytes = [&header[..], b"GET /"].concat();
            let (found, left) = parse(&bytes);
            assert_eq!((found.ok(), left), (Some(expected), &b"GET /"[..]), "{}", header.escape_ascii());
        }
    }

    #[test]
    fn a_header_that_is_missing_malformed_or_too_long_is_refused_with_the_reason() {
        let endless = format!("PROXY UNKNOWN {}\r\n", "x".repeat(LINE_BYTES_MAX));
        for (bytes, reason) in [
            (&b"GET / HTTP/1.1\r\n\r\n"[..], "did not start with"),
            (b"PROXY TCP4 192.0.2.1 198.51.100.1 56324\r\n", "malformed"),
            (b"PROXY TCP4 192.0.2.1 198.51.100.1 56324 65536\r\n", "malformed"),
            (b"PROXY TCP4 ::1 ::1 1 2\r\n", "malformed"),
            (b"PROXY TCP4 192.0.2.1 198.51.100.1 56324 443\n", "malformed"),
            (endless.as_bytes(), "malformed"),
            (&second(0x31, 0x11, &IPV4), "malformed"),
            (&second(0x21, 0x11, &IPV4[1..]), "malformed"),
            (&second(0x21, 0x21, &IPV4), "malformed"),
            (&second(0x21, 0x11, &[0; PROXY_HEADER_BYTES_MAX + 1]), "the maximum is"),
            (b"PROXY TCP4 192.0.2.1", "end of file"),
        ] {
            let error = parse(bytes).0.expect_err(reason).to_string();
            assert!(error.contains(reason), "{}: {error}", bytes.escape_ascii());
        }
    }

    proptest! {
        #[test]
        fn no_bytes_make_it_panic(
            which in 0..3,
            head in proptest::array::uniform4(any::<u8>()),
            rest in proptest::collection::vec(any::<u8>(), 0..200),
        ) {
            let bytes = match which {
                0 => [&b"PROXY TCP4 "[..], &rest].concat(),
                1 => second(0x20 | (head[0] & 1), (head[1] & 0x30) | 1, &rest),
                _ => [&SIGNATURE[..], &head, &rest].concat(),
            };
            drop(parse(&bytes).0);
        }
    }
}
