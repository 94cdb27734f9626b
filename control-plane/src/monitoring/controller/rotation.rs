//! Chooses the routers and the endpoint through which a cell is probed, so that the cost of a round is the same in any fleet.

use crate::{
    cell_client::CellError, context::Context, limits::ROUTERS_PER_PROBE, rollouts::known_answers::responds, s3::Signer,
};
use bulkhead_model::{CellId, NodeId, probe};
use bulkhead_service::client::Client;
use std::{collections::BTreeMap, net::SocketAddr};

#[derive(Debug, Default)]
pub struct Rotation {
    turn: usize,
    /// The endpoints that have ever responded. Others may be behind a firewall, and must not use the error budget.
    reached: BTreeMap<NodeId, SocketAddr>,
}

impl Rotation {
    /// The address of the current node's endpoint, if it is ready and has ever responded.
    pub async fn current(
        &mut self,
        cx: &Context,
        cell: &CellId,
        client: &Client,
        signer: &Signer,
    ) -> Result<Option<SocketAddr>, CellError> {
        let nodes = cx.directory.local_cell(cell)?.map(|record| record.nodes).unwrap_or_default();
        self.reached.retain(|known, _| nodes.iter().any(|node| node.node == *known));
        let Some(node) = nodes.get(self.turn % nodes.len().max(1)) else { return Ok(None) };
        let Some(address) = cx.cells.plain_endpoint(cell, node.admin).await? else { return Ok(None) };
        let was_reached = self.reached.get(&node.node) == Some(&address);
        if !was_reached && !responds(client, signer, address, &probe::bucket(cell), &cx.env).await {
            return Ok(None);
        }
        self.reached.insert(node.node, address);
        Ok(Some(address))
    }

    pub fn advance(&mut self) {
        self.turn = self.turn.wrapping_add(1);
    }
}

/// Chooses two routers for each round.
#[derive(Debug, Default)]
pub struct RouterRotation {
    pub next: usize,
    /// Also probed out of turn until it recovers, so that its failures form one breach.
    pub failing: Option<SocketAddr>,
}

impl RouterRotation {
    /// The routers whose turn it is, and the failing router if it is not one of them.
    pub fn choose(&mut self, routers: &[SocketAddr]) -> (Vec<SocketAddr>, Option<SocketAddr>) {
        let from_next = routers.iter().copied().cycle().skip(self.next % routers.len().max(1));
        let mut chosen: Vec<_> = from_next.take(ROUTERS_PER_PROBE).collect();
        // Two probes through one address would use the same object.
        chosen.dedup();
        self.next = self.next.wrapping_add(chosen.len());
        let out_of_turn = self.failing.filter(|router| routers.contains(router) && !chosen.contains(router));
        (chosen, out_of_turn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_use_two_routers_in_rotation_and_keep_one_that_fails() {
        let all = [0, 1, 2, 3, 4].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let mut rotation = RouterRotation::default();
        for (routers, failing, expected) in [
            (5, None, &[0, 1][..]),
            (5, None, &[2, 3]),
            (5, None, &[4, 0]),
            (5, Some(all[2]), &[1, 2]),
            (5, Some(all[2]), &[3, 4, 2]),
            (1, Some(all[2]), &[0]),
            (0, None, &[]),
        ] {
            rotation.failing = failing;
            let (chosen, out_of_turn) = rotation.choose(&all[..routers]);
            assert_eq!(chosen.iter().chain(&out_of_turn).map(SocketAddr::port).collect::<Vec<_>>(), expected);
        }
    }
}
