//! Chooses the routers and the cell endpoint through which a cell is probed. Each round uses a fixed number of them in
//! rotation, so that its cost does not grow with the size of the fleet.

use crate::{
    cell_client::CellError, context::Context, limits::ROUTERS_PER_PROBE,
    rollouts::synthetic_load::is_endpoint_responding, s3::Signer,
};
use bulkhead_model::{CellId, NodeId, probe};
use bulkhead_service::client::Client;
use std::{collections::BTreeMap, net::SocketAddr};

#[derive(Debug, Default)]
pub struct EndpointRotation {
    node_index: usize,
    /// The cell endpoints that have responded at least once. The others are not probed: they may be behind a firewall,
    /// and must not consume the error budget.
    reachable: BTreeMap<NodeId, SocketAddr>,
}

impl EndpointRotation {
    /// Returns the cell endpoint of the node whose turn it is, if that endpoint is ready and has responded at least
    /// once.
    pub async fn current_endpoint(
        &mut self,
        cx: &Context,
        cell: &CellId,
        client: &Client,
        signer: &Signer,
    ) -> Result<Option<SocketAddr>, CellError> {
        let nodes = cx.directory.local_cell(cell)?.map(|record| record.nodes).unwrap_or_default();
        self.reachable.retain(|id, _| nodes.iter().any(|node| node.node == *id));
        let Some(node) = nodes.get(self.node_index % nodes.len().max(1)) else { return Ok(None) };
        let Some(address) = cx.cell_admin.plain_http_endpoint(cell, node.admin).await? else { return Ok(None) };
        let was_reached = self.reachable.get(&node.node) == Some(&address);
        if !was_reached && !is_endpoint_responding(client, signer, address, &probe::bucket_name(cell), &cx.env).await {
            return Ok(None);
        }

        self.reachable.insert(node.node, address);
        Ok(Some(address))
    }

    pub fn advance(&mut self) {
        self.node_index = self.node_index.wrapping_add(1);
    }
}

/// Chooses two routers for each round.
#[derive(Debug, Default)]
pub struct RouterRotation {
    pub next_index: usize,
    /// A router whose last probe failed. It gets an extra probe in every round until it recovers, so that its failures
    /// are recorded as one continuous SLO breach.
    pub failing_router: Option<SocketAddr>,
}

impl RouterRotation {
    /// Returns the next routers in the rotation, and the failing router if it is not one of them.
    pub fn choose(&mut self, routers: &[SocketAddr]) -> (Vec<SocketAddr>, Option<SocketAddr>) {
        let rotated_routers = routers.iter().copied().cycle().skip(self.next_index % routers.len().max(1));
        let mut chosen: Vec<_> = rotated_routers.take(ROUTERS_PER_PROBE).collect();
        // With a single router, probe it only once. Two concurrent probes through one address would use the same object
        // key.
        chosen.dedup();
        self.next_index = self.next_index.wrapping_add(chosen.len());
        let extra_router = self.failing_router.filter(|router| routers.contains(router) && !chosen.contains(router));
        (chosen, extra_router)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_use_two_routers_in_rotation_plus_the_failing_router() {
        let addresses = [0, 1, 2, 3, 4].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let mut rotation = RouterRotation::default();
        for (router_count, failing, expected) in [
            (5, None, &[0, 1][..]),
            (5, None, &[2, 3]),
            (5, None, &[4, 0]),
            (5, Some(addresses[2]), &[1, 2]),
            (5, Some(addresses[2]), &[3, 4, 2]),
            (1, Some(addresses[2]), &[0]),
            (0, None, &[]),
        ] {
            rotation.failing_router = failing;
            let (chosen, extra_router) = rotation.choose(&addresses[..router_count]);
            assert_eq!(chosen.iter().chain(&extra_router).map(SocketAddr::port).collect::<Vec<_>>(), expected);
        }
    }
}
