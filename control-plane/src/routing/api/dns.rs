//! `/v1/dns`: the zone for `bulkhead-dns`, and the router addresses of each account for other DNS servers.

use crate::{
    acme,
    context::Context,
    http::{
        error::{ApiResult, HttpError},
        extract::{PageQuery, QueryParams},
    },
    limits::DNS_NAMES_PER_RESPONSE,
    routing::read,
};
use axum::{Json, extract::State};
use bulkhead_api::{DnsName, DnsPage};
use bulkhead_model::api::control_plane::DnsZone;

pub async fn zone(State(cx): State<Context>) -> ApiResult<DnsZone> {
    let Some(dns) = cx.dns_config.as_ref().filter(|dns| dns.has_name_servers()) else {
        return Err(HttpError::not_found("the control plane's configuration has no [dns] table with name_servers"));
    };
    let view = cx.directory.linearizable_view().await?;
    Ok(Json(DnsZone {
        zone: dns.zone.clone(),
        name_servers: dns.name_servers.clone(),
        acme_challenge: acme::read::dns_challenge(&view)?,
        acme_challenge_cname: dns.acme_challenge_cname.clone(),
    }))
}

pub async fn list(
    State(cx): State<Context>,
    QueryParams(PageQuery { after }): QueryParams<PageQuery>,
) -> ApiResult<DnsPage> {
    let Some(dns) = &cx.dns_config else {
        return Err(HttpError::not_found("no DNS names are published: the control plane's configuration has no [dns]"));
    };
    if dns.routers.is_empty() {
        return Err(HttpError::not_found("there are no records to export: [dns] lists no routers"));
    }

    let accounts = read::account_ids_after(&cx.directory.linearizable_view().await?, after, DNS_NAMES_PER_RESPONSE)?;
    let next = accounts.last().copied().filter(|_| accounts.len() == DNS_NAMES_PER_RESPONSE);
    let to_dns_name =
        |account| DnsName { account, name: dns.account_dns_name(account), addresses: dns.router_addresses(account) };
    let names = accounts.into_iter().map(to_dns_name).collect();
    Ok(Json(DnsPage { zone: dns.zone.clone(), ttl_seconds: dns.ttl_seconds, names, next }))
}
