//! API endpoints for routing and DNS.

use crate::DnsPage;
use bulkhead_model::{
    RoutingTable, Timestamp,
    api::{
        control_plane::{DnsZone, RoutingChanges},
        endpoint::{CellRoutes, FRESHNESS_MARKER_PATH, FreshnessMarkerLookup, ROUTE_LOOKUP_PATH, RouteLookup},
        typed_endpoint::Endpoint,
    },
    routing::TableDigest,
};

pub const DNS: Endpoint<(), DnsPage> =
    Endpoint::get("/v1/dns", "List the DNS names of accounts and their router addresses, up to 1,000 at a time.")
        .with_query_params(&[("after", "start the list after this account id")]);
pub const DNS_ZONE: Endpoint<(), DnsZone> =
    Endpoint::get("/v1/dns/zone", "Get the zone that bulkhead-dns serves.").allow_machine_token();
pub const TABLE: Endpoint<(), RoutingTable> =
    Endpoint::get("/v1/routing", "Get the whole routing table.").allow_machine_token();
pub const LOOKUP: Endpoint<RouteLookup, CellRoutes> = Endpoint::post_with_read_access(
    ROUTE_LOOKUP_PATH,
    "Check whether accounts are routed to a cell, and list the routers.",
)
.allow_machine_token();
pub const FRESHNESS_MARKER: Endpoint<FreshnessMarkerLookup, Timestamp> = Endpoint::post_with_read_access(
    FRESHNESS_MARKER_PATH,
    "Get the freshness marker that a node needs to serve requests.",
)
.allow_machine_token();
pub const CHANGES: Endpoint<(), RoutingChanges> =
    Endpoint::get("/v1/routing/changes", "Wait for changes to the routing table and return them.")
        .allow_machine_token()
        .with_query_params(&[
            ("after", "the version that the caller already has"),
            ("partial", "`true` if the last response had `is_partial` set"),
        ]);
pub const DIGEST: Endpoint<(), TableDigest> =
    Endpoint::get("/v1/routing/digest", "Get the digest of the routing table and its latest changes.")
        .allow_machine_token()
        .with_query_params(&[("after", "the version that the caller already has")]);
