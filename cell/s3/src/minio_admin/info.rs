//! `mc admin info`. Describes the endpoint as one server that contains only the caller's account, so that a tenant
//! learns nothing about nodes, disks or other tenants.

use super::json_reply;
use crate::{context::RequestContext, error::Error, reply::Reply};
use bulkhead_cell_ops::{Caller, get_account_usage};
use http::{StatusCode, uri::Authority};
use serde_json::Value;

pub(super) async fn run(cx: &RequestContext, caller: &Caller) -> Result<Reply, Error> {
    let totals = get_account_usage::server_info_totals(cx.node(), caller).await?;
    let endpoint = cx.head.header_text("host")?.or(cx.head.uri.authority().map(Authority::as_str));
    let uptime = cx.started_at.saturating_duration_since(cx.api.started_at);

    let server = Value::from_iter([
        ("state", Value::from("online")),
        ("endpoint", Value::from(endpoint.unwrap_or_default())),
        ("version", Value::from(concat!("Bulkhead ", env!("CARGO_PKG_VERSION")))),
        ("uptime", Value::from(uptime.as_secs())),
    ]);
    let document = Value::from_iter([
        ("mode", Value::from("online")),
        ("region", Value::from(cx.api.region.as_str())),
        ("buckets", Value::from_iter([("count", totals.bucket_count)])),
        ("objects", Value::from_iter([("count", totals.usage.objects)])),
        ("usage", Value::from_iter([("size", totals.usage.bytes)])),
        ("servers", Value::Array(vec![server])),
    ]);
    Ok(json_reply(StatusCode::OK, &document))
}
