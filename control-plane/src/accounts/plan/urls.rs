//! Finds the URLs at which an account's clients reach its cell directly.

use crate::{context::Context, limits::ENDPOINT_LOOKUP_TIMEOUT};
use bulkhead_api::CellNode;
use bulkhead_model::{AccountId, CellId, api::endpoint::EndpointStatus};
use futures::future::join_all;
use tokio::time::timeout;

/// Returns the URLs at which the account's cell can be reached, the preferred one first. Nodes that do not respond in
/// time are omitted. This never fails, because an error during account creation would discard the new secret access
/// key.
pub async fn for_account(cx: &Context, account: AccountId, cell: &CellId) -> Vec<String> {
    if let Some(template) = &cx.endpoint_url {
        return vec![template.expand(account, cell)];
    }

    let record = cx.directory.local_cell(cell);
    let record = record.inspect_err(|error| tracing::warn!(%cell, %error, "cannot look up the cell's endpoint"));
    let nodes = record.ok().flatten().map(|record| record.nodes).unwrap_or_default();
    let query_node =
        async |node: &CellNode| timeout(ENDPOINT_LOOKUP_TIMEOUT, cx.cell_admin.endpoint_status(cell, node.admin)).await;
    let responses = join_all(nodes.iter().map(query_node)).await;
    let statuses = responses.into_iter().filter_map(|response| response.ok()?.ok()?).collect();
    let dns_name = cx.dns_config.as_ref().filter(|dns| dns.has_name_servers()).map(|dns| dns.account_dns_name(account));
    format_urls(statuses, dns_name.as_deref())
}

fn format_urls(mut statuses: Vec<EndpointStatus>, dns_name: Option<&str>) -> Vec<String> {
    statuses.sort_by_key(|status| (!status.ready, status.node));
    let has_tls = statuses.iter().any(|status| status.https.is_some());
    let scheme = if has_tls { "https" } else { "http" };
    let addresses = statuses.iter().filter_map(|status| if has_tls { status.https } else { status.http });
    match dns_name {
        Some(dns_name) => {
            addresses.take(1).map(|address| format!("{scheme}://{dns_name}:{}", address.port())).collect()
        }
        None => addresses.map(|address| format!("{scheme}://{address}")).collect(),
    }
}
