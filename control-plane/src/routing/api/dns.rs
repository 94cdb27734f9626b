//! `/v1/dns`: the zone for `bulkhead-dns`, and the router addresses of each account for other DNS servers.

use crate::{
    context::Context,
    http::{
        error::{Failure, Reply},
        extract::{PageQuery, Params},
    },
    limits::DNS_NAMES_PER_RESPONSE,
    routing::read,
};
use axum::{Json, extract::State};
use bulkhead_api::{DnsName, DnsPage};
use bulkhead_model::api::control_plane::DnsZone;

pub async fn zone(State(cx): State<Context>) -> Reply<DnsZone> {
    let Some(dns) = cx.dns.as_ref().filter(|dns| dns.is_served()) else {
        return Err(Failure::not_found("the control plane's configuration has no [dns] table with name_servers"));
    };
    Ok(Json(DnsZone { zone: dns.zone.clone(), name_servers: dns.name_servers.clone() }))
}

pub async fn list(State(cx): State<Context>, Params(PageQuery { after }): Params<PageQuery>) -> Reply<DnsPage> {
    let Some(dns) = &cx.dns else {
        return Err(Failure::not_found("no DNS names are published: the control plane's configuration has no [dns]"));
    };
    if dns.routers.is_empty() {
        return Err(Failure::not_found("there are no records to export: [dns] lists no routers"));
    }

    let accounts = read::account_ids_after(&cx.directory.view().await?, after, DNS_NAMES_PER_RESPONSE)?;
    let next = accounts.last().copied().filter(|_| accounts.len() == DNS_NAMES_PER_RESPONSE);
    let to_dns_name = |account| DnsName { account, name: dns.name(account), addresses: dns.addresses(account) };
    let names = accounts.into_iter().map(to_dns_name).collect();
    Ok(Json(DnsPage { zone: dns.zone.clone(), ttl_seconds: dns.ttl_seconds, names, next }))
}
