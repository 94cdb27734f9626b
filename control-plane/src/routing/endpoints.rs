//! The calls of this subject, as the server and the command line share them.

use crate::http::endpoint::Endpoint;
use bulkhead_model::{
    RoutingTable,
    api::control_plane::{Changes, DnsPage},
};

pub const DNS: Endpoint<(), DnsPage> =
    Endpoint::get("/v1/dns", "DNS names of accounts and their router addresses, up to 1,000 at a time.")
        .query(&[("after", "only names after this account's")]);
pub const TABLE: Endpoint<(), RoutingTable> = Endpoint::get("/v1/routing", "The whole routing table.").machines();
pub const CHANGES: Endpoint<(), Changes> =
    Endpoint::get("/v1/routing/changes", "The next changes of the routing table; waits until there is one.")
        .machines()
        .query(&[("after", "the known version")]);
