//! `bulkhead cell load`: shows the request load on each node, followed by the accounts whose requests were queued
//! longest. Load is measured in the cost units that admission control charges for requests.

use super::{CliError, Connection, Output, output::render_table};
use crate::{account_names::AccountNames, endpoints::cells};
use bulkhead_api::{CellLoad, CellNodeLoad};
use bulkhead_model::{AccountId, CellId, api::cell::AccountLoad, text::format_duration};
use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

/// The number of accounts in the text output. The JSON output includes all accounts that the nodes report.
const ACCOUNTS_DISPLAYED_MAX: usize = 20;

pub async fn show(api: &Connection, cell: &CellId) -> Result<Output, CliError> {
    let load = api.call(cells::LOAD.with_ids(&cell)).await?;
    let account_ids: Vec<_> = accounts_by_queue_time(&load)
        .iter()
        .take(ACCOUNTS_DISPLAYED_MAX)
        .map(|account_load| account_load.account)
        .collect();
    let names = api.account_names(account_ids).await;
    Ok(Output::new(format_load(cell.as_str(), &load, &names), &load))
}

fn format_load(cell: &str, load: &CellLoad, names: &AccountNames) -> String {
    let node_rows: Vec<_> = load.nodes.iter().map(|node| node_row(cell, node)).collect();
    let headings = ["node", "isolation", "limit", "executing", "waiting", "admitted", "refused"];
    let node_table = render_table(headings, node_rows, "The cell has no nodes.");
    let account_rows: Vec<_> = accounts_by_queue_time(load)
        .iter()
        .take(ACCOUNTS_DISPLAYED_MAX)
        .map(|account_load| account_row(account_load, names))
        .collect();

    let headings = ["account", "units", "time queued", "refused"];
    let account_table = render_table(headings, account_rows, "No account has sent a request in the last few minutes.");
    format!("{node_table}\n{account_table}")
}

fn node_row(cell: &str, node: &CellNodeLoad) -> [String; 7] {
    let node_name = format!("{cell}-{}", node.node);
    let Some(load) = &node.load else {
        return [node_name.as_str(), "unreachable", "?", "?", "?", "?", "?"].map(str::to_owned);
    };
    [
        node_name,
        if load.is_isolation_enabled { "on" } else { "OFF" }.to_owned(),
        load.concurrency_limit_units.to_string(),
        load.used_units.to_string(),
        load.queued.to_string(),
        load.admitted.to_string(),
        format_rejections(&load.rejected),
    ]
}

fn format_rejections(counts_by_reason: &BTreeMap<String, u64>) -> String {
    let nonzero_counts =
        counts_by_reason.iter().filter(|(_, count)| **count > 0).map(|(reason, count)| format!("{reason} {count}"));
    let nonzero_counts: Vec<_> = nonzero_counts.collect();
    if nonzero_counts.is_empty() { "0".to_owned() } else { nonzero_counts.join(", ") }
}

/// Sums each account's load over all nodes. Returns the accounts ordered by total queueing time, longest first.
fn accounts_by_queue_time(load: &CellLoad) -> Vec<AccountLoad> {
    let mut totals_by_account: BTreeMap<AccountId, AccountLoad> = BTreeMap::new();
    for account_load in load.nodes.iter().filter_map(|node| node.load.as_ref()).flat_map(|load| &load.accounts) {
        let empty_load = AccountLoad { account: account_load.account, admitted_units: 0, waited_ms: 0, rejected: 0 };
        let total = totals_by_account.entry(account_load.account).or_insert(empty_load);
        total.admitted_units += account_load.admitted_units;
        total.waited_ms += account_load.waited_ms;
        total.rejected += account_load.rejected;
    }

    let mut accounts: Vec<_> = totals_by_account.into_values().collect();
    accounts.sort_by_key(|account_load| {
        Reverse((account_load.waited_ms, account_load.rejected, account_load.admitted_units))
    });
    accounts
}

fn account_row(account_load: &AccountLoad, names: &AccountNames) -> [String; 4] {
    let wait_time = format_duration(Duration::from_millis(account_load.waited_ms));
    [
        names.label_for(account_load.account),
        account_load.admitted_units.to_string(),
        wait_time,
        account_load.rejected.to_string(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::{NodeId, api::cell::NodeLoad};

    #[test]
    fn account_load_is_summed_over_all_nodes() {
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        let node = |id, waited_ms| CellNodeLoad {
            node: NodeId(id),
            load: Some(NodeLoad {
                node: NodeId(id),
                is_isolation_enabled: id == 1,
                concurrency_limit_units: 512,
                used_units: 4,
                queued: 1,
                admitted: 9,
                completed: 8,
                failed: 0,
                rejected: [("too_old".to_owned(), 3), ("deadline".to_owned(), 0)].into(),
                accounts: vec![AccountLoad { account, admitted_units: 5, waited_ms, rejected: 1 }],
            }),
            unreachable_reason: None,
        };

        let unreachable_node = CellNodeLoad { node: NodeId(3), load: None, unreachable_reason: Some("refused".into()) };
        let load = CellLoad { nodes: vec![node(1, 10), node(2, 20), unreachable_node] };
        assert_eq!(
            accounts_by_queue_time(&load),
            [AccountLoad { account, admitted_units: 10, waited_ms: 30, rejected: 2 }]
        );

        let output = format_load("c1", &load, &AccountNames::default());
        assert!(output.contains("OFF") && output.contains("too_old 3") && output.contains("unreachable"), "{output}");
        assert!(!output.contains("deadline"), "{output}");
    }
}
