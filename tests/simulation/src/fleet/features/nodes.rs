//! A cell of nine nodes loses an AZ, and has its nodes replaced one after the other.

use super::{Feature, Rule, cells};
use crate::fleet::{
    audit,
    operator::{Told, WAIT},
    scenario::Fleet,
    shape::{self, LARGE_CELL_NODES},
};
use async_trait::async_trait;
use serde_json::Value;

pub struct Nodes;

#[async_trait(?Send)]
impl Feature for Nodes {
    async fn tear_down(&self, fleet: &Fleet) {
        let Some(account) = fleet.survivor(16, 64) else { return };
        let cell = fleet.provisioner.next_cell();
        let id = fleet.id(account);
        *fleet.provisioner.large.lock() = Some(cell);
        assert!(cells::stamp(fleet, cell).await);
        fleet.command("move", account, format!("account move {id} --to c{cell} {WAIT}")).await;
        fleet.happen("lose-az", None, format!("nodes 3, 6 and 9 of c{cell}"));
        let hosts = shape::hosts(cell, LARGE_CELL_NODES);
        let lost = [3, 6, 9];
        fleet.world.order(move |world| lost.into_iter().for_each(|node| world.destroy(hosts[node - 1])));
        // A dead node may have the last copy of a damaged chunk, so a replacement waits until that node is declared lost.
        let has_damage = fleet.history().since(0, account, &["damage-chunk"]);
        let is_awaited = async |node: usize| {
            let advice = format!("node replace c{cell}-{node} --lost");
            has_damage && fleet.read::<Value>("operation list").await.to_string().contains(&advice)
        };
        // A finished replacement exits with 1 if it lists damaged objects.
        let is_replaced = |told: &Told| told.is_done() || has_damage && told.text.starts_with("Replaced node");
        for node in lost.into_iter().filter(|_| !fleet.is_broken.get()) {
            let line = format!("node replace c{cell}-{node} --wait 90");
            let mut told = fleet.command("replace", None, line.clone()).await;
            if !is_replaced(&told) && is_awaited(node).await {
                told = fleet.command("replace", None, format!("{line} --lost")).await;
            }
            if !is_replaced(&told) && is_awaited(node + 3).await {
                continue;
            }
            fleet.require(is_replaced(&told), Rule::Settles, || format!("node {node} is not replaced: {}", told.text));
        }
        audit::run(fleet).await;
    }
}
