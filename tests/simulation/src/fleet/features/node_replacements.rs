//! Node replacement in the fleet simulation: a cell of nine nodes loses an AZ, and the lost nodes are replaced one
//! after the other.

use super::{Feature, Invariant, cells};
use crate::fleet::{
    layout::{self, LARGE_CELL_NODES},
    object_audit,
    operator::{CommandResult, WAIT_OPTION},
    run::Fleet,
};
use async_trait::async_trait;
use serde_json::Value;

pub struct NodeReplacements;

#[async_trait(?Send)]
impl Feature for NodeReplacements {
    async fn run_destructive_checks(&self, fleet: &Fleet) {
        let Some(account) = fleet.account_for_slow_check(16, 64) else { return };
        let cell = fleet.provisioner.next_cell();
        let id = fleet.account_id(account);
        *fleet.provisioner.large_cell.lock() = Some(cell);
        assert!(cells::stamp_cell(fleet, cell).await);
        fleet.run_cli_and_record("move", account, format!("account move {id} --to c{cell} {WAIT_OPTION}")).await;
        fleet.record_fault("lose-az", None, format!("nodes 3, 6 and 9 of c{cell}"));

        let hosts = layout::cell_hosts(cell, LARGE_CELL_NODES);
        let lost_nodes = [3, 6, 9];
        fleet.world.submit(move |world| lost_nodes.into_iter().for_each(|node| world.destroy_host(hosts[node - 1])));

        // A dead node may have the last intact copy of a damaged chunk. Its replacement then waits until the operator
        // declares the node lost with `--lost`.
        let has_damage = fleet.history().has_event_since(0, account, &["damage-chunk"]);
        let needs_lost_flag = async |node: usize| {
            let suggested_command = format!("node replace c{cell}-{node} --lost");
            has_damage
                && fleet
                    .query_cli_with_retries::<Value>("operation list")
                    .await
                    .to_string()
                    .contains(&suggested_command)
        };

        // `node replace` exits with status 1 if it lists damaged objects, even if the replacement succeeded.
        let is_replaced = |command_result: &CommandResult| {
            command_result.is_success() || has_damage && command_result.text.starts_with("Replaced node")
        };
        for node in lost_nodes.into_iter().filter(|_| !fleet.has_violation.get()) {
            let command_line = format!("node replace c{cell}-{node} --wait 90");
            let mut command_result = fleet.run_cli_and_record("replace", None, command_line.clone()).await;
            if !is_replaced(&command_result) && needs_lost_flag(node).await {
                command_result = fleet.run_cli_and_record("replace", None, format!("{command_line} --lost")).await;
            }
            if !is_replaced(&command_result) && needs_lost_flag(node + 3).await {
                continue;
            }
            fleet.require(is_replaced(&command_result), Invariant::OperationsFinish, || {
                format!("node {node} is not replaced: {}", command_result.text)
            });
        }

        object_audit::verify_all_objects(fleet).await;
    }
}
