//! Finds the URLs at which an account's clients reach its cell directly.

use crate::{context::Context, limits::ENDPOINT_LOOKUP_TIMEOUT};
use bulkhead_api::CellNode;
use bulkhead_model::{
    AccountId, CellId,
    api::endpoint::{ENDPOINT_STATUS, EndpointStatus},
};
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
    let query_node = async |node: &CellNode| {
        timeout(ENDPOINT_LOOKUP_TIMEOUT, cx.cell_admin.get_from_node(cell, node.admin, ENDPOINT_STATUS)).await
    };
    let responses = join_all(nodes.iter().map(query_node)).await;
    let statuses = responses.into_iter().filter_map(|response| response.ok()?.ok()).collect();
    let dns_name = cx.dns_config.as_ref().filter(|dns| dns.has_name_servers()).map(|dns| dns.account_dns_name(account));
    format_urls(statuses, dns_name.as_deref())
}

/// Omits every HTTPS URL that a node's certificates are known not to cover. Never falls back to plain HTTP.
fn format_urls(mut statuses: Vec<EndpointStatus>, dns_name: Option<&str>) -> Vec<String> {
    statuses.sort_by_key(|status| (!status.ready, status.node));
    let has_tls = statuses.iter().any(|status| status.https.is_some());
    let scheme = if has_tls { "https" } else { "http" };
    let listeners: Vec<_> = statuses
        .iter()
        .filter_map(|status| Some((status, if has_tls { status.https? } else { status.http? })))
        .collect();

    if let Some((dns_name, (first, address))) = dns_name.zip(listeners.first()) {
        // The name resolves to the ready nodes, or to the others if none is ready.
        let mut resolved = listeners.iter().filter(|(status, _)| status.ready == first.ready);
        if resolved.all(|(status, _)| status.certificate_covers(dns_name) != Some(false)) {
            return vec![format!("{scheme}://{dns_name}:{}", address.port())];
        }
    }

    listeners
        .iter()
        .filter(|(status, address)| status.certificate_covers(&address.ip().to_string()) != Some(false))
        .map(|(_, address)| format!("{scheme}://{address}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::NodeId;

    fn status(ready: bool, names: Option<&[&str]>) -> EndpointStatus {
        EndpointStatus {
            cell: "c1".parse().expect("a cell name"),
            node: NodeId(1),
            http: Some(([10, 0, 0, 1], 80).into()),
            https: Some(([10, 0, 0, 1], 443).into()),
            certificate_names: names.map(|names| names.iter().map(ToString::to_string).collect()),
            redirects_to_https: false,
            ready,
            problem: None,
            relay_problem: None,
        }
    }

    #[test]
    fn https_url_is_listed_only_if_certificates_cover_it() {
        let urls = |statuses| format_urls(statuses, Some("1.zone.test")).join(" ");
        let covered = |ready| status(ready, Some(&["s3.test", "*.zone.test"]));
        let uncovered = |ready| status(ready, Some(&["zone.test", "*.test", "*.1.zone.test"]));

        assert_eq!(urls(vec![covered(true), uncovered(false)]), "https://1.zone.test:443");
        assert_eq!(urls(vec![covered(true), uncovered(true)]), "");
        assert_eq!(urls(vec![covered(false), uncovered(false)]), "");
        assert_eq!(urls(vec![status(true, Some(&["10.0.0.1"]))]), "https://10.0.0.1:443");
        assert!(format_urls(vec![covered(true)], None).is_empty());
    }
}
