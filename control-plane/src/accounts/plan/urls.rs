//! Finds the URLs at which an account's clients reach its cell directly.

use crate::{context::Context, limits::ENDPOINT_LOOKUP_TIMEOUT};
use bulkhead_api::CellNode;
use bulkhead_model::{AccountId, CellId, api::endpoint::EndpointStatus};
use futures::future::join_all;
use tokio::time::timeout;

/// The URLs of the account's endpoint, the preferred one first. Nodes that do not respond in time are left out,
/// because an error would hide the secret of a new account.
pub async fn of_account(cx: &Context, account: AccountId, cell: &CellId) -> Vec<String> {
    if let Some(template) = &cx.endpoint_url {
        return vec![template.expand(account, cell)];
    }
    let record = cx.directory.local_cell(cell);
    let record = record.inspect_err(|error| tracing::warn!(%cell, %error, "cannot look up the cell's endpoint"));
    let nodes = record.ok().flatten().map(|record| record.nodes).unwrap_or_default();
    let ask = async |node: &CellNode| timeout(ENDPOINT_LOOKUP_TIMEOUT, cx.cells.endpoint(cell, node.admin)).await;
    let responses = join_all(nodes.iter().map(ask)).await;
    let statuses = responses.into_iter().filter_map(|response| response.ok()?.ok()?).collect();
    let name = cx.dns.as_ref().filter(|dns| dns.is_served()).map(|dns| dns.name(account));
    urls(statuses, name.as_deref())
}

fn urls(mut statuses: Vec<EndpointStatus>, name: Option<&str>) -> Vec<String> {
    statuses.sort_by_key(|status| (!status.ready, status.node));
    let has_tls = statuses.iter().any(|status| status.https.is_some());
    let scheme = if has_tls { "https" } else { "http" };
    let addresses = statuses.iter().filter_map(|status| if has_tls { status.https } else { status.http });
    match name {
        Some(name) => addresses.take(1).map(|address| format!("{scheme}://{name}:{}", address.port())).collect(),
        None => addresses.map(|address| format!("{scheme}://{address}")).collect(),
    }
}
