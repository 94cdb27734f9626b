//! `/v1/dns`: the names of accounts and the router addresses they resolve to, for the server of the DNS zone.

use crate::{
    context::Context,
    http::{
        error::{Failure, Reply},
        extract::{After, Params},
    },
    limits::DNS_NAMES_PER_ANSWER,
    routing::read,
};
use axum::{Json, extract::State};
use bulkhead_model::api::control_plane::{DnsName, DnsPage};

pub async fn list(State(cx): State<Context>, Params(After { after }): Params<After>) -> Reply<DnsPage> {
    let Some(dns) = &cx.dns else {
        return Err(Failure::not_found("no DNS names are published: the control plane's configuration has no [dns]"));
    };
    let accounts = read::account_ids_after(&cx.directory.view().await?, after, DNS_NAMES_PER_ANSWER)?;
    let next = accounts.last().copied().filter(|_| accounts.len() == DNS_NAMES_PER_ANSWER);
    let name = |account| DnsName { account, name: dns.name(account), addresses: dns.addresses(account) };
    let names = accounts.into_iter().map(name).collect();
    Ok(Json(DnsPage { zone: dns.zone.clone(), ttl_seconds: dns.ttl_seconds, names, next }))
}
