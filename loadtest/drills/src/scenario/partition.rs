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
use std::{fmt, time::Duration};

/// A kind of network partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Partition {
    /// The leader can reach clients, but not the other nodes.
    LeaderCutFromNodes,
    /// The leader can reach neither nodes nor clients.
    LeaderIsolated,
    FollowerCutFromNodes,
    FollowerIsolated,
    /// The other nodes do not receive the leader's messages.
    LeaderCannotSend,
    /// The leader does not receive the other nodes' messages.
    LeaderCannotReceive,
    /// The other nodes do not receive a follower's messages.
    FollowerCannotSend,
    FollowerCannotReceive,
    /// The link between the leader and one follower is cut. The third node can reach both.
    LeaderCutFromOneFollower,
    /// All links between nodes are cut, so no write can succeed.
    AllNodeLinksCut,
    /// The leader can reach neither nodes nor clients, and the clients are paused meanwhile.
    LeaderIsolatedWhileIdle,
}

impl Partition {
    const ALL: [Self; 11] = [
        Self::LeaderCutFromNodes,
        Self::LeaderIsolated,
        Self::FollowerCutFromNodes,
        Self::FollowerIsolated,
        Self::LeaderCannotSend,
        Self::LeaderCannotReceive,
        Self::FollowerCannotSend,
        Self::FollowerCannotReceive,
        Self::LeaderCutFromOneFollower,
        Self::AllNodeLinksCut,
        Self::LeaderIsolatedWhileIdle,
    ];

    /// The (sender, receiver) pairs whose packets are dropped, given the leader and another node.
    fn dropped_directions(self, leader: NetworkHost, follower: NetworkHost) -> Vec<(NetworkHost, NetworkHost)> {
        let others = |host: NetworkHost| NetworkHost::nodes().filter(move |node| *node != host);
        let both_directions = |host: NetworkHost, other: NetworkHost| [(host, other), (other, host)];
        let links_to_other_nodes = |host: NetworkHost| others(host).flat_map(move |other| both_directions(host, other));
        match self {
            Self::LeaderCutFromNodes => links_to_other_nodes(leader).collect(),
            Self::LeaderIsolated | Self::LeaderIsolatedWhileIdle => {
                links_to_other_nodes(leader).chain(both_directions(leader, NetworkHost::Clients)).collect()
            }
            Self::FollowerCutFromNodes => links_to_other_nodes(follower).collect(),
            Self::FollowerIsolated => {
                links_to_other_nodes(follower).chain(both_directions(follower, NetworkHost::Clients)).collect()
            }
            Self::LeaderCannotSend => others(leader).map(|other| (leader, other)).collect(),
            Self::LeaderCannotReceive => others(leader).map(|other| (other, leader)).collect(),
            Self::FollowerCannotSend => others(follower).map(|other| (follower, other)).collect(),
            Self::FollowerCannotReceive => others(follower).map(|other| (other, follower)).collect(),
            Self::LeaderCutFromOneFollower => both_directions(leader, follower).into(),
            Self::AllNodeLinksCut => {
                NetworkHost::nodes().flat_map(|host| others(host).map(move |other| (host, other))).collect()
            }
        }
    }

    /// Whether writes must continue during the cut: a majority can communicate, and running clients can reach it.
    fn expects_writes_to_continue(self) -> bool {
        match self {
            Self::AllNodeLinksCut | Self::LeaderIsolatedWhileIdle => false,
            Self::LeaderCutFromNodes
            | Self::LeaderIsolated
            | Self::FollowerCutFromNodes
            | Self::FollowerIsolated
            | Self::LeaderCannotSend
            | Self::LeaderCannotReceive
            | Self::FollowerCannotSend
            | Self::FollowerCannotReceive
            | Self::LeaderCutFromOneFollower => true,
        }
    }
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::LeaderCutFromNodes => "the leader cut from the other nodes",
            Self::LeaderIsolated => "the leader cut from nodes and clients",
            Self::FollowerCutFromNodes => "a follower cut from the other nodes",
            Self::FollowerIsolated => "a follower cut from nodes and clients",
            Self::LeaderCannotSend => "the leader not heard by the other nodes",
            Self::LeaderCannotReceive => "the other nodes not heard by the leader",
            Self::FollowerCannotSend => "a follower not heard by the other nodes",
            Self::FollowerCannotReceive => "the other nodes not heard by a follower",
            Self::LeaderCutFromOneFollower => "the leader cut from one follower",
            Self::AllNodeLinksCut => "all nodes cut from each other",
            Self::LeaderIsolatedWhileIdle => "the leader cut from nodes and clients, with no client asking",
        })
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
        let partition = Partition::ALL[(round as usize - 1) % Partition::ALL.len()];
        let leader = find_leader(fixture).await?;
        let others: Vec<NetworkHost> = NetworkHost::nodes().filter(|node| *node != leader).collect();
        let follower = *others.choose(&mut fixture.rng).context("a cell has more than one node")?;

        let longest_pause =
            cut_links(traffic, network, &partition.dropped_directions(leader, follower), partition).await;
        network.unblock_all_links()?;
        Ok(format!("{partition}: longest pause of writes {:.1?}", longest_pause.context(partition)?))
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
        assert_eq!(partition(Partition::LeaderCannotSend), [(leader, NetworkHost::Node(1)), (leader, follower)]);
        assert_eq!(partition(Partition::LeaderCannotReceive), [(NetworkHost::Node(1), leader), (follower, leader)]);
        assert_eq!(partition(Partition::LeaderCutFromOneFollower), [(leader, follower), (follower, leader)]);
        assert_eq!(partition(Partition::AllNodeLinksCut).len(), 6);
        assert_eq!(partition(Partition::LeaderIsolated).len(), 6);
        assert!(
            partition(Partition::LeaderCutFromNodes)
                .iter()
                .all(|(from, to)| *from != NetworkHost::Clients && *to != NetworkHost::Clients)
        );
    }
}
