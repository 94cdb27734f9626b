//! Assigns addresses and ports to the nodes of a local cell.

use super::ProvisionError;
use crate::limits::PORTS_TRIED_MAX;
use bulkhead_api::CellNode;
use bulkhead_model::{Az, Blueprint, NodeId};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};

/// The number of ports on which one node listens: S3, admin and peer.
const LISTENERS_PER_NODE: usize = 3;

/// Plans the nodes of a cell, spread over its AZs, on the first ports from `port_base` upward for which `is_free`
/// returns true. `ip_addresses` are assigned round-robin; if there are none, all nodes listen on the loopback
/// interface.
///
/// # Errors
/// Returns [`ProvisionError::NoPorts`] if there are too few free ports.
pub fn plan_nodes(
    blueprint: &Blueprint,
    port_base: u16,
    ip_addresses: &[IpAddr],
    mut is_free: impl FnMut(u16) -> bool,
) -> Result<Vec<CellNode>, ProvisionError> {
    let mut azs = Vec::new();
    for _ in 0..blueprint.topology.nodes_per_az {
        azs.extend(blueprint.topology.azs.iter().cloned());
    }

    let needed = azs.len() * LISTENERS_PER_NODE;
    let candidates = port_base..=port_base.saturating_add(PORTS_TRIED_MAX);
    let free_ports: Vec<u16> = candidates.filter(|&port| is_free(port)).take(needed).collect();
    if free_ports.len() < needed {
        return Err(ProvisionError::NoPorts { needed, tried: PORTS_TRIED_MAX, base: port_base });
    }

    let (ports, _) = free_ports.as_chunks();
    let loopback = [Ipv4Addr::LOCALHOST.into()];
    let ip_addresses = if ip_addresses.is_empty() { &loopback[..] } else { ip_addresses }.iter().cycle();
    let to_node = |(((number, az), ports), ip_address): (((u64, _), &[u16; LISTENERS_PER_NODE]), &IpAddr)| {
        let [s3, admin, peer] = ports.map(|port| SocketAddr::new(*ip_address, port));
        CellNode { node: NodeId(number), az, s3, admin, peer }
    };

    Ok((1..).zip(azs).zip(ports).zip(ip_addresses).map(to_node).collect())
}

/// Plans one more node in `az`, on the first ports from `port_base` upward for which `is_free` returns true.
///
/// # Errors
/// Returns [`ProvisionError::NoPorts`] if there are too few free ports.
pub fn plan_node(
    node: NodeId,
    az: Az,
    port_base: u16,
    ip_addresses: &[IpAddr],
    mut is_free: impl FnMut(u16) -> bool,
) -> Result<CellNode, ProvisionError> {
    let address_index = usize::try_from(node.0.saturating_sub(1)).unwrap_or(0) % ip_addresses.len().max(1);
    let ip_address = ip_addresses.get(address_index).copied().unwrap_or(Ipv4Addr::LOCALHOST.into());
    let mut candidates = port_base..=port_base.saturating_add(PORTS_TRIED_MAX);
    let mut next_address =
        || candidates.by_ref().find(|&port| is_free(port)).map(|port| SocketAddr::new(ip_address, port));
    match (next_address(), next_address(), next_address()) {
        (Some(s3), Some(admin), Some(peer)) => Ok(CellNode { node, az, s3, admin, peer }),
        (_, _, _) => {
            Err(ProvisionError::NoPorts { needed: LISTENERS_PER_NODE, tried: PORTS_TRIED_MAX, base: port_base })
        }
    }
}

/// Whether a port of the loopback interface is free.
pub fn is_port_free(port: u16) -> bool {
    TcpListener::bind(loopback(port)).is_ok()
}

/// An address on the loopback interface.
pub fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dev_blueprint() -> Blueprint {
        Blueprint::parse(include_str!("../../../../blueprints/dev.toml")).expect("valid")
    }

    #[test]
    fn each_node_gets_an_az_and_three_free_ports() {
        let nodes = plan_nodes(&dev_blueprint(), 9100, &[], |port| port != 9101).expect("enough ports");
        let layout: Vec<_> = nodes
            .iter()
            .map(|node| (node.node.0, node.az.as_str(), node.s3.port(), node.admin.port(), node.peer.port()))
            .collect();

        assert_eq!(
            layout,
            [(1, "az-a", 9100, 9102, 9103), (2, "az-b", 9104, 9105, 9106), (3, "az-c", 9107, 9108, 9109)]
        );
    }

    #[test]
    fn addresses_are_assigned_round_robin() {
        let ip_addresses = ["10.0.0.1", "10.0.0.2"].map(|ip_address| ip_address.parse().expect("an address"));
        let nodes = plan_nodes(&dev_blueprint(), 9100, &ip_addresses, |_| true).expect("enough ports");
        let peers: Vec<_> = nodes.iter().map(|node| node.peer.to_string()).collect();
        assert_eq!(peers, ["10.0.0.1:9102", "10.0.0.2:9105", "10.0.0.1:9108"]);
    }

    #[test]
    fn too_few_ports_are_rejected() {
        let error = plan_nodes(&dev_blueprint(), 65_530, &[], |_| true)
            .expect_err("only six ports remain, but nine are needed")
            .to_string();
        assert_eq!(error, "cannot find 9 free ports among the 10000 starting at 65530");
    }
}
