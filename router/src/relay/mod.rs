//! The relay: a cell endpoint (a node's own S3 listener) passes a request that it cannot serve to a router's admin
//! listener.
//!
//! The request keeps its method, headers and body, but always goes to [`RELAY_PATH`], so a client cannot reach another
//! admin route. The original path and query and the client's address are in a [`RelayEnvelope`]. Routers forward only
//! to the internal listeners of nodes, so a request is never relayed in a loop.
//!
//! A write is sent with `Expect: 100-continue`. Until the router asks for the body, nothing has been executed and the
//! node can try another router. A write without a body gets one byte of padding for this purpose.

mod routers;
mod send;
mod server;

pub(crate) use routers::RelayRouters;
pub(crate) use send::send;
pub(crate) use server::{RelayedRequest, handler, listener_options};

use bulkhead_model::{RequestId, headers, routing::AccountRoute};
use bulkhead_service::http::TlsVersion;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header, uri::PathAndQuery};
use std::{net::SocketAddr, str::FromStr};

const RELAY_PATH: &str = bulkhead_service::listed!("/relay");

/// The header that carries the machine token, because `Authorization` already holds the client's signature.
const MACHINE_TOKEN_HEADER: &str = "x-bulkhead-relay-token";
const PATH_AND_QUERY_HEADER: &str = "x-bulkhead-relay-target";
const CLIENT_HEADER: &str = "x-bulkhead-relay-client";
const MAYBE_EXECUTED_IN_HEADER: &str = "x-bulkhead-relay-unsettled-at";
/// Tells the router to serve the request even if its routing table may be outdated. A node sends it when it has no
/// other router with a current table. Without this header, a router that has lost contact with the control plane
/// rejects the request with [`STALE_TABLE_STATUS`], because it may have missed a failover.
const ACCEPTS_STALE_HEADER: &str = "x-bulkhead-relay-accepts-stale";
const STALE_TABLE_STATUS: StatusCode = StatusCode::CONFLICT;
/// Indicates that the body is only padding, which the router discards.
const PADDED_HEADER: &str = "x-bulkhead-relay-padded";
/// The headers that are overwritten when a request is padded, each paired with the header that preserves the client's
/// value. The router restores them, because the client may have signed them.
static HEADERS_SAVED_WHEN_PADDED: [(HeaderName, &str); 2] =
    [(header::CONTENT_LENGTH, "x-bulkhead-relay-content-length"), (header::EXPECT, "x-bulkhead-relay-expect")];
/// Marks a response as the result of the client's request. A response without this header is the router's rejection of
/// the relay itself, and nothing was executed.
const RELAYED_HEADER: &str = "x-bulkhead-relayed";

/// The metadata of a relayed request that its own headers do not contain.
#[derive(Debug, Clone, PartialEq, Eq)]
struct RelayEnvelope {
    path_and_query: PathAndQuery,
    request_id: RequestId,
    client_address: SocketAddr,
    tls_version: Option<TlsVersion>,
    /// The cell and epoch at which an earlier attempt may have executed the request.
    maybe_executed_in: Option<AccountRoute>,
}

impl RelayEnvelope {
    fn write(&self, header_map: &mut HeaderMap) {
        let mut set = |name: &'static str, text: &str| {
            header_map.insert(
                name,
                HeaderValue::from_bytes(text.as_bytes()).expect("paths, queries and ids contain no control characters"),
            );
        };

        set(PATH_AND_QUERY_HEADER, self.path_and_query.as_str());
        set(headers::REQUEST_ID, &self.request_id.to_string());
        set(CLIENT_HEADER, &self.client_address.to_string());
        if let Some(TlsVersion(version)) = self.tls_version {
            set(headers::TLS_VERSION, version);
        }

        if let Some(AccountRoute { cell, epoch }) = &self.maybe_executed_in {
            set(MAYBE_EXECUTED_IN_HEADER, cell.as_str());
            set(headers::EPOCH, &epoch.0.to_string());
        }
    }

    fn read(header_map: &HeaderMap) -> Option<Self> {
        let maybe_executed_in = match header_map.get(MAYBE_EXECUTED_IN_HEADER) {
            Some(_) => Some(AccountRoute {
                cell: parse(header_map, MAYBE_EXECUTED_IN_HEADER)?,
                epoch: parse(header_map, headers::EPOCH)?,
            }),
            None => None,
        };

        let tls = header_map.get(headers::TLS_VERSION).map(|version| match version.as_bytes() {
            b"1.2" => TlsVersion("1.2"),
            b"1.3" => TlsVersion("1.3"),
            _ => TlsVersion::UNKNOWN,
        });

        let path_and_query = PathAndQuery::try_from(header_map.get(PATH_AND_QUERY_HEADER)?.as_bytes()).ok()?;
        Some(Self {
            path_and_query,
            request_id: parse(header_map, headers::REQUEST_ID)?,
            client_address: parse(header_map, CLIENT_HEADER)?,
            tls_version: tls,
            maybe_executed_in,
        })
    }
}

fn parse<T: FromStr>(headers: &HeaderMap, name: &str) -> Option<T> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}

/// Prepares the headers of a request whose empty body is replaced by padding.
fn save_headers_for_padding(headers: &mut HeaderMap) {
    headers.insert(PADDED_HEADER, HeaderValue::from_static("1"));
    for (name, saved_header_name) in &HEADERS_SAVED_WHEN_PADDED {
        if let Some(value) = headers.remove(name) {
            headers.insert(*saved_header_name, value);
        }
    }
}

/// Reverses [`save_headers_for_padding`].
fn restore_saved_headers(headers: &mut HeaderMap) {
    for (name, saved_header_name) in &HEADERS_SAVED_WHEN_PADDED {
        match headers.remove(*saved_header_name) {
            Some(value) => headers.insert(name, value),
            None => headers.remove(name),
        };
    }
}
