//! Removes and adds headers as requests and responses pass through the router.
//!
//! `Host` and all headers that a client may have signed are left unchanged. Hop-by-hop headers and Bulkhead's internal
//! ones are dropped in both directions.

use crate::routing::Destination;
use bulkhead_model::{RequestId, headers};
use bulkhead_service::http::TlsVersion;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use std::net::IpAddr;

static HOP_BY_HOP: [HeaderName; 9] = [
    header::CONNECTION,
    HeaderName::from_static("keep-alive"),
    header::PROXY_AUTHENTICATE,
    header::PROXY_AUTHORIZATION,
    HeaderName::from_static("proxy-connection"),
    header::TE,
    header::TRAILER,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
];
const INTERNAL_PREFIX: &str = "x-bulkhead-";

// Stored as `HeaderName` values, so that they need not be parsed for each request.
static ACCOUNT: HeaderName = HeaderName::from_static(headers::ACCOUNT);
static CLIENT_IP: HeaderName = HeaderName::from_static(headers::CLIENT_IP);
static EPOCH: HeaderName = HeaderName::from_static(headers::EPOCH);
static REQUEST_ID: HeaderName = HeaderName::from_static(headers::REQUEST_ID);
static SIGNER: HeaderName = HeaderName::from_static(headers::SIGNER);

/// The client's address and TLS version.
#[derive(Debug, Clone, Copy)]
pub struct ClientInfo<'a> {
    pub address: IpAddr,
    /// The cell whose node has relayed the request, and has stated the address.
    pub relaying_cell: Option<&'a bulkhead_model::CellId>,
    pub tls: Option<TlsVersion>,
}

/// Removes the headers that a client must not send to a cell.
pub fn strip_forbidden_client_headers(header_map: &mut HeaderMap) {
    drop_hop_by_hop(header_map);
    drop_internal(header_map, &[]);
}

/// Adds the internal headers that tell the cell the request's id, client, account, epoch and signing account.
pub fn add_cell_headers(
    header_map: &mut HeaderMap,
    request_id: RequestId,
    client: ClientInfo<'_>,
    destination: &Destination,
) {
    header_map.insert(&CLIENT_IP, header_value(client.address.to_canonical()));
    match client.relaying_cell.filter(|cell| **cell != destination.route.cell) {
        Some(cell) => drop(header_map.insert(headers::RELAYING_CELL, header_value(cell))),
        None => drop(header_map.remove(headers::RELAYING_CELL)),
    }
    if let Some(TlsVersion(version)) = client.tls {
        header_map.insert(headers::TLS_VERSION, HeaderValue::from_static(version));
    }

    header_map.insert(&REQUEST_ID, header_value(request_id));
    header_map.insert(&ACCOUNT, header_value(destination.account));
    header_map.insert(&EPOCH, HeaderValue::from(destination.route.epoch.0));
    match destination.signer {
        Some(signer) => drop(header_map.insert(&SIGNER, header_value(signer))),
        None => drop(header_map.remove(&SIGNER)),
    }
}

/// Removes the headers that must not reach a client, and adds the request id if the cell did not.
pub fn prepare_response_headers(response_headers: &mut HeaderMap, request_id: RequestId) {
    drop_hop_by_hop(response_headers);
    drop_internal(response_headers, headers::FORWARDED_TO_CLIENTS);
    response_headers.entry("x-amz-request-id").or_insert_with(|| header_value(request_id));
}

fn header_value(id: impl std::fmt::Display) -> HeaderValue {
    HeaderValue::try_from(id.to_string()).expect("ids are visible ASCII")
}

fn drop_hop_by_hop(headers: &mut HeaderMap) {
    // Most requests and responses have no hop-by-hop headers.
    if !headers.keys().any(|name| HOP_BY_HOP.contains(name)) {
        return;
    }

    let listed_names: Vec<HeaderName> = headers
        .get_all(header::CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|list| list.split(','))
        .filter_map(|name| HeaderName::try_from(name.trim()).ok())
        // Never drop these headers, even if `Connection` lists them. Otherwise a client could make the router and the
        // cell interpret its request differently.
        .filter(|name| *name != header::HOST && *name != header::AUTHORIZATION && *name != header::CONTENT_LENGTH)
        .collect();

    listed_names.iter().chain(&HOP_BY_HOP).for_each(|name| drop(headers.remove(name)));
}

fn drop_internal(headers: &mut HeaderMap, except: &[&str]) {
    let is_internal =
        |name: &HeaderName| name.as_str().starts_with(INTERNAL_PREFIX) && !except.contains(&name.as_str());
    // The check avoids an allocation in the usual case, in which there are no internal headers.
    if headers.keys().any(is_internal) {
        let internal: Vec<HeaderName> = headers.keys().filter(|name| is_internal(name)).cloned().collect();
        internal.iter().for_each(|name| drop(headers.remove(name)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::{AccountId, Epoch, routing::AccountRoute};
    use std::net::Ipv4Addr;

    fn header_map_from(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value))).collect()
    }

    #[test]
    fn signed_headers_pass_and_internal_headers_are_dropped() {
        let mut headers = header_map_from(&[
            ("host", "localhost:9000"),
            ("authorization", "AWS4-HMAC-SHA256 ..."),
            ("x-amz-date", "20261120T000000Z"),
            ("content-length", "3"),
            ("expect", "100-continue"),
            ("connection", "keep-alive, x-private, authorization"),
            ("keep-alive", "timeout=5"),
            ("transfer-encoding", "chunked"),
            ("te", "trailers"),
            ("x-private", "1"),
            ("x-bulkhead-account", "999999999999"),
            ("x-bulkhead-signer", "999999999999"),
            ("x-bulkhead-deadline-ms", "1"),
            ("x-bulkhead-client", "192.0.2.1"),
            ("x-bulkhead-tls", "1.3"),
        ]);

        strip_forbidden_client_headers(&mut headers);
        let mut remaining: Vec<&str> = headers.keys().map(HeaderName::as_str).collect();
        remaining.sort_unstable();
        assert_eq!(remaining, ["authorization", "content-length", "expect", "host", "x-amz-date"]);
    }

    #[test]
    fn cell_headers_carry_routing_decision() {
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        let route = AccountRoute { cell: "c1".parse().expect("a valid name"), epoch: Epoch(4) };
        let mut headers = header_map_from(&[("x-request-id", "chosen by the client")]);
        let client =
            ClientInfo { address: Ipv4Addr::LOCALHOST.into(), relaying_cell: None, tls: Some(TlsVersion("1.3")) };
        add_cell_headers(&mut headers, RequestId(1), client, &Destination { account, signer: None, route });

        let expected = header_map_from(&[
            ("x-request-id", "00000000000000000000000000000001"),
            ("x-bulkhead-client", "127.0.0.1"),
            ("x-bulkhead-tls", "1.3"),
            ("x-bulkhead-account", "100000000000"),
            ("x-bulkhead-epoch", "4"),
        ]);

        assert_eq!(headers, expected);
    }
}
