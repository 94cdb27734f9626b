//! `bulkhead cell quarantine` and `bulkhead cell lift`: list and unblock quarantined requests.
//!
//! A cell temporarily blocks requests that were running when nodes crashed. It identifies them by a fingerprint, which
//! the output labels "shape".

use super::{
    CliError, Connection, Output,
    output::{format_time, render_table},
};
use crate::{account_names::AccountNames, endpoints::cells};
use bulkhead_api::NodeQuarantine;
use bulkhead_model::{CellId, api::cell::QuarantineScope};

pub async fn list(api: &Connection, cell: &CellId) -> Result<Output, CliError> {
    let nodes = api.call(cells::QUARANTINE.with_ids(&cell)).await?;
    let account_ids: Vec<_> = nodes.iter().flat_map(|node| &node.quarantined).map(|entry| entry.account).collect();
    let names = api.account_names(account_ids).await;
    Ok(Output::new(format_quarantine(cell.as_str(), &nodes, &names), &nodes))
}

pub async fn lift(api: &Connection, cell: &CellId, fingerprint: &str) -> Result<Output, CliError> {
    api.call(cells::LIFT_QUARANTINE.with_ids(&cell, &fingerprint)).await?;
    Ok(Output::message(format!("Released {fingerprint} from quarantine. Cell {cell} will accept it within seconds.")))
}

fn format_quarantine(cell: &str, nodes: &[NodeQuarantine], names: &AccountNames) -> String {
    let mut rows = Vec::new();
    for node in nodes {
        rows.extend(node.quarantined.iter().map(|entry| {
            [
                format!("{cell}-{}", node.node),
                entry.fingerprint.clone(),
                names.label_for(entry.account),
                entry.operation.clone(),
                entry.crashes.to_string(),
                match entry.scope {
                    QuarantineScope::Node => "this node",
                    QuarantineScope::OneAtATime => "none (runs one at a time)",
                    QuarantineScope::Cell => "the cell",
                }
                .to_owned(),
                format_time(entry.until),
            ]
        }));
    }

    let mut text = render_table(
        ["node", "shape", "account", "operation", "crashes", "refused by", "until"],
        rows,
        "No requests are in quarantine.",
    );

    for node in nodes {
        if let Some(reason) = &node.unreachable_reason {
            text.push_str(&format!("{cell}-{} is unreachable: {reason}\n", node.node));
        }
    }

    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::{AccountId, NodeId, Timestamp, api::cell::QuarantinedRequest};

    #[test]
    fn output_lists_quarantined_requests_and_unreachable_nodes() {
        let entry = QuarantinedRequest {
            fingerprint: "00c0ffee00c0ffee".into(),
            account: AccountId::new(123_456_789_012).expect("twelve digits"),
            operation: "PutObject".into(),
            crashes: 2,
            until: Timestamp(1_800_000_000_000),
            scope: QuarantineScope::Cell,
        };

        let nodes = [
            NodeQuarantine { node: NodeId(1), quarantined: vec![entry], unreachable_reason: None },
            NodeQuarantine { node: NodeId(2), quarantined: Vec::new(), unreachable_reason: Some("no answer".into()) },
        ];

        let text = format_quarantine("c1", &nodes, &AccountNames::default());
        assert!(
            text.contains("c1-1  00c0ffee00c0ffee  123456789012  PutObject  2        the cell    2027-01-15T08:00:00Z"),
            "{text}"
        );
        assert!(text.ends_with("c1-2 is unreachable: no answer\n"), "{text}");
    }
}
