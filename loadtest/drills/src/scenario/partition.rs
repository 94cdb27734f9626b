//! `partition`: cuts the network links between nodes of a cell under load, sometimes in only one direction. After each
//! cut, restores the links and verifies every key.
//!
//! Each node runs in its own network namespace (see [`Network`]). A cut drops packets silently. If a majority of the
//! cell can communicate and clients can reach it, writes must continue.

use super::{fault_rounds::RoundOptions, runner::Fixture, traffic::TrafficClients};
use crate::{
    faults::{ClusterOptions, Network, NetworkHost},
    limits::{PARTITION_DURATION, PARTITION_WRITE_PAUSE_MAX},
};
use anyhow::Context;
use bulkhead_loadtest::{clock, limits::RESTART_TIMEOUT};
use rand::seq::IndexedRandom as _;
use std::time::Duration;

/// The node whose links are cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    Leader,
    Follower,
}

/// A kind of network partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Partition {
    /// The node can reach clients, but not the other nodes.
    CutFromNodes(Role),
    /// The node can reach neither nodes nor clients.
    Isolated(Role),
    /// The other nodes do not receive the node's messages.
    CannotSend(Role),
    /// The node does not receive the other nodes' messages.
    CannotReceive(Role),
    /// The link between the leader and one follower is cut. The third node can reach both.
    LeaderCutFromOneFollower,
    /// All links between nodes are cut, so no write can succeed.
    AllNodeLinksCut,
    /// The leader can reach neither nodes nor clients, and the clients are paused meanwhile.
    LeaderIsolatedWhileIdle,
}

/// The partitions of consecutive rounds, with their descriptions.
const PARTITIONS: [(Partition, &str); 11] = [
    (Partition::CutFromNodes(Role::Leader), "the leader cut from the other nodes"),
    (Partition::Isolated(Role::Leader), "the leader cut from nodes and clients"),
    (Partition::CutFromNodes(Role::Follower), "a follower cut from the other nodes"),
    (Partition::Isolated(Role::Follower), "a follower cut from nodes and clients"),
    (Partition::CannotSend(Role::Leader), "the leader not heard by the other nodes"),
    (Partition::CannotReceive(Role::Leader), "the other nodes not heard by the leader"),
    (Partition::CannotSend(Role::Follower), "a follower not heard by the other nodes"),
    (Partition::CannotReceive(Role::Follower), "the other nodes not heard by a follower"),
    (Partition::LeaderCutFromOneFollower, "the leader cut from one follower"),
    (Partition::AllNodeLinksCut, "all nodes cut from each other"),
    (Partition::LeaderIsolatedWhileIdle, "the leader cut from nodes and clients, with no client asking"),
];

impl Partition {
    /// The (sender, receiver) pairs whose packets are dropped, given the leader and another node.
    fn dropped_directions(self, leader: NetworkHost, follower: NetworkHost) -> Vec<(NetworkHost, NetworkHost)> {
        let host_with = |role| if role == Role::Leader { leader } else { follower };
        let others = |host: NetworkHost| NetworkHost::nodes().filter(move |node| *node != host);
        let outgoing = |host: NetworkHost| others(host).map(move |other| (host, other));
        let incoming = |host: NetworkHost| others(host).map(move |other| (other, host));
        let both_directions = |host: NetworkHost, other: NetworkHost| [(host, other), (other, host)];
        let links_to_other_nodes = |host: NetworkHost| others(host).flat_map(move |other| both_directions(host, other));
        let all_links = |host| links_to_other_nodes(host).chain(both_directions(host, NetworkHost::Clients));

        match self {
            Self::CutFromNodes(role) => links_to_other_nodes(host_with(role)).collect(),
            Self::Isolated(role) => all_links(host_with(role)).collect(),
            Self::CannotSend(role) => outgoing(host_with(role)).collect(),
            Self::CannotReceive(role) => incoming(host_with(role)).collect(),
            Self::LeaderCutFromOneFollower => both_directions(leader, follower).into(),
            Self::AllNodeLinksCut => NetworkHost::nodes().flat_map(outgoing).collect(),
            Self::LeaderIsolatedWhileIdle => all_links(leader).collect(),
        }
    }

    /// Whether writes must continue during the cut: a majority can communicate, and running clients can reach it.
    fn expects_writes_to_continue(self) -> bool {
        !matches!(self, Self::AllNodeLinksCut | Self::LeaderIsolatedWhileIdle)
    }
}

/// Runs the rounds.
///
/// # Errors
/// Fails if an acknowledged write is lost, stale or damaged, or writes stop although a majority remains.
pub async fn run(options: &RoundOptions) -> anyhow::Result<()> {
    match Network::reexec_in_namespaces() {
        Ok(None) => {}
        Ok(Some(status)) => {
            anyhow::ensure!(status.success(), "the run in a network namespace ended with {status}");
            return Ok(());
        }
        Err(error) => {
            println!("SKIPPED: partitions: {error:#}");
            return Ok(());
        }
    }

    let network = Network::create()?;
    let cluster_options = |_| ClusterOptions { network: Some(network), ..ClusterOptions::small() };
    let partition = async |fixture: &mut Fixture, traffic: &TrafficClients, round: u32| {
        let (partition, description) = PARTITIONS[(round as usize - 1) % PARTITIONS.len()];
        let leader = find_leader(fixture).await?;
        let others: Vec<NetworkHost> = NetworkHost::nodes().filter(|node| *node != leader).collect();
        let follower = *others.choose(&mut fixture.rng).context("a cell has more than one node")?;

        let longest_pause =
            cut_links(traffic, network, &partition.dropped_directions(leader, follower), partition).await;
        network.unblock_all_links()?;
        Ok(format!("{description}: longest pause of writes {:.1?}", longest_pause.context(description)?))
    };
    options.run_rounds("partition", cluster_options, partition).await
}

/// Cuts the links for [`PARTITION_DURATION`]. Returns the longest time without an acknowledged write.
async fn cut_links(
    traffic: &TrafficClients,
    network: Network,
    dropped_directions: &[(NetworkHost, NetworkHost)],
    partition: Partition,
) -> anyhow::Result<Duration> {
    let pause_guard = if partition == Partition::LeaderIsolatedWhileIdle { Some(traffic.pause().await) } else { None };
    traffic.write_acks.reset(clock::now());
    for (from, to) in dropped_directions {
        network.block_one_way(*from, *to)?;
    }

    tokio::time::sleep(PARTITION_DURATION).await;
    drop(pause_guard);
    let longest_pause = traffic.write_acks.longest_pause(clock::now());
    traffic.check_no_violations()?;
    anyhow::ensure!(
        !partition.expects_writes_to_continue() || longest_pause <= PARTITION_WRITE_PAUSE_MAX,
        "writes paused for {longest_pause:?}"
    );
    Ok(longest_pause)
}

async fn find_leader(fixture: &Fixture) -> anyhow::Result<NetworkHost> {
    let leader_id = fixture.cluster.wait_for_leader(&fixture.cell, RESTART_TIMEOUT).await?.node;
    let node = leader_id.with_context(|| format!("cell {} has no leader", fixture.cell))?;
    Ok(NetworkHost::Node(u8::try_from(node.0)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_partition_drops_packets_only_in_the_expected_directions() {
        let leader = NetworkHost::Node(2);
        let follower = NetworkHost::Node(3);
        let partition = |partition: Partition| partition.dropped_directions(leader, follower);
        assert_eq!(
            partition(Partition::CannotSend(Role::Leader)),
            [(leader, NetworkHost::Node(1)), (leader, follower)]
        );
        assert_eq!(
            partition(Partition::CannotReceive(Role::Leader)),
            [(NetworkHost::Node(1), leader), (follower, leader)]
        );
        assert_eq!(partition(Partition::LeaderCutFromOneFollower), [(leader, follower), (follower, leader)]);
        assert_eq!(partition(Partition::AllNodeLinksCut).len(), 6);
        assert_eq!(partition(Partition::Isolated(Role::Leader)).len(), 6);
        assert!(
            partition(Partition::CutFromNodes(Role::Leader))
                .iter()
                .all(|(from, to)| *from != NetworkHost::Clients && *to != NetworkHost::Clients)
        );
    }
}
