//! The relay: a cell endpoint passes a request that it cannot serve to a router's admin listener.
//!
//! The request keeps its method, headers and body, but always goes to [`PATH`], so a client cannot reach another admin
//! route. The original target and the client's address are in an [`Envelope`]. Routers forward only to the internal
//! listeners of nodes, so a request is never relayed in a loop.
//!
//! A write is sent with `Expect: 100-continue`. Until the router asks for the body, nothing has been executed and the
//! node can try another router. A write without a body gets one byte of padding for this purpose.

mod routers;
mod send;
mod server;

pub(crate) use routers::Routers;
pub(crate) use send::send;
pub(crate) use server::{Relayed, handler, listener_options};

use bulkhead_model::{RequestId, headers, routing::Home};
use bulkhead_service::http::TlsVersion;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header, uri::PathAndQuery};
use std::{net::SocketAddr, str::FromStr};

const PATH: &str = "/relay";

/// The machine token. `Authorization` holds the client's signature.
const TOKEN: &str = "x-bulkhead-relay-token";
const TARGET: &str = "x-bulkhead-relay-target";
const CLIENT: &str = "x-bulkhead-relay-client";
const UNSETTLED_AT: &str = "x-bulkhead-relay-unsettled-at";
/// The node has no better router. Without this header, a router that has lost contact with the control plane refuses
/// with [`STALE`], because it may have missed a failover.
const ACCEPTS_STALE: &str = "x-bulkhead-relay-accepts-stale";
const STALE: StatusCode = StatusCode::CONFLICT;
/// The body is padding, which the router discards.
const PADDED: &str = "x-bulkhead-relay-padded";
/// The headers that padding replaces, and where the client's values are kept. The client may have signed them.
static DISPLACED: [(HeaderName, &str); 2] =
    [(header::CONTENT_LENGTH, "x-bulkhead-relay-content-length"), (header::EXPECT, "x-bulkhead-relay-expect")];
/// Marks a response as the answer to the client's request. Without the mark, the router has executed nothing.
const RELAYED: &str = "x-bulkhead-relayed";

/// The facts about a relayed request that its own headers do not contain.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Envelope {
    target: PathAndQuery,
    request: RequestId,
    client: SocketAddr,
    tls: Option<TlsVersion>,
    /// The placement under which an earlier try may have executed the request.
    unsettled_at: Option<Home>,
}

impl Envelope {
    fn write(&self, to: &mut HeaderMap) {
        let mut set = |name: &'static str, text: &str| {
            to.insert(name, HeaderValue::from_str(text).expect("targets and ids contain no control characters"));
        };
        set(TARGET, self.target.as_str());
        set(headers::REQUEST_ID, &self.request.to_string());
        set(CLIENT, &self.client.to_string());
        if let Some(TlsVersion(version)) = self.tls {
            set(headers::TLS, version);
        }
        if let Some(Home { cell, epoch }) = &self.unsettled_at {
            set(UNSETTLED_AT, cell.as_str());
            set(headers::EPOCH, &epoch.0.to_string());
        }
    }

    fn read(from: &HeaderMap) -> Option<Self> {
        let unsettled_at = match from.get(UNSETTLED_AT) {
            Some(_) => Some(Home { cell: parse(from, UNSETTLED_AT)?, epoch: parse(from, headers::EPOCH)? }),
            None => None,
        };
        let tls = from.get(headers::TLS).map(|version| match version.as_bytes() {
            b"1.2" => TlsVersion("1.2"),
            b"1.3" => TlsVersion("1.3"),
            _ => TlsVersion::UNKNOWN,
        });
        let target = PathAndQuery::try_from(from.get(TARGET)?.as_bytes()).ok()?;
        Some(Self {
            target,
            request: parse(from, headers::REQUEST_ID)?,
            client: parse(from, CLIENT)?,
            tls,
            unsettled_at,
        })
    }
}

fn parse<T: FromStr>(headers: &HeaderMap, name: &str) -> Option<T> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}

/// Prepares the headers of a request whose empty body is replaced by padding.
fn pad(headers: &mut HeaderMap) {
    headers.insert(PADDED, HeaderValue::from_static("1"));
    for (name, kept_as) in &DISPLACED {
        if let Some(value) = headers.remove(name) {
            headers.insert(*kept_as, value);
        }
    }
}

/// Reverses [`pad`].
fn unpad(headers: &mut HeaderMap) {
    for (name, kept_as) in &DISPLACED {
        match headers.remove(*kept_as) {
            Some(value) => headers.insert(name, value),
            None => headers.remove(name),
        };
    }
}
