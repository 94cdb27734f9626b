//! Chooses the node through whose endpoint a cell is probed. Probing one node in each round keeps idle cells cheap.

use crate::{cell_client::CellError, context::Context, rollouts::known_answers::responds, s3::Signer};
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
