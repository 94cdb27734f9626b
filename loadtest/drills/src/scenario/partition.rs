//! `partition`: cuts links between nodes of a cell under load, also in one direction, heals them, and verifies every
//! key after each cut.
//!
//! Each node runs in its own network namespace (see [`Network`]). A cut drops packets silently. If a majority of the
//! cell can communicate and clients can reach it, writes must continue.

use super::rounds::{FaultRun, RoundOptions};
use crate::{
    faults::{ClusterOptions, Host, Network},
    limits::{PARTITION_DURATION, PARTITION_GAP_MAX},
};
use anyhow::Context;
use bulkhead_loadtest::{
    clock,
    limits::{AVAILABILITY_TIMEOUT, RESTART_TIMEOUT},
};
use rand::seq::IndexedRandom as _;
use std::{fmt, time::Duration};

/// The links that are cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cut {
    /// The leader can reach clients, but not the other nodes.
    LeaderFromNodes,
    /// The leader can reach neither nodes nor clients.
    LeaderFromAll,
    FollowerFromNodes,
    FollowerFromAll,
    /// The other nodes do not receive the leader's messages.
    LeaderCannotSend,
    /// The leader does not receive the other nodes' messages.
    LeaderCannotReceive,
    /// The other nodes do not receive a follower's messages.
    FollowerCannotSend,
    FollowerCannotReceive,
    /// The link between the leader and one follower; the third node reaches both.
    OneLink,
    /// All links between nodes: no write can succeed.
    NodesFromEachOther,
    /// The leader can reach neither nodes nor clients, and the clients are paused meanwhile.
    LeaderFromAllWhileIdle,
}

impl Cut {
    const ALL: [Self; 11] = [
        Self::LeaderFromNodes,
        Self::LeaderFromAll,
        Self::FollowerFromNodes,
        Self::FollowerFromAll,
        Self::LeaderCannotSend,
        Self::LeaderCannotReceive,
        Self::FollowerCannotSend,
        Self::FollowerCannotReceive,
        Self::OneLink,
        Self::NodesFromEachOther,
        Self::LeaderFromAllWhileIdle,
    ];

    /// The directions to cut, given the leader and another node.
    fn directions(self, leader: Host, follower: Host) -> Vec<(Host, Host)> {
        let others = |host: Host| Host::nodes().filter(move |node| *node != host);
        let both_directions = |host: Host, other: Host| [(host, other), (other, host)];
        let links_to_other_nodes = |host: Host| others(host).flat_map(move |other| both_directions(host, other));
        match self {
            Self::LeaderFromNodes => links_to_other_nodes(leader).collect(),
            Self::LeaderFromAll | Self::LeaderFromAllWhileIdle => {
                links_to_other_nodes(leader).chain(both_directions(leader, Host::Clients)).collect()
            }
            Self::FollowerFromNodes => links_to_other_nodes(follower).collect(),
            Self::FollowerFromAll => {
                links_to_other_nodes(follower).chain(both_directions(follower, Host::Clients)).collect()
            }
            Self::LeaderCannotSend => others(leader).map(|other| (leader, other)).collect(),
            Self::LeaderCannotReceive => others(leader).map(|other| (other, leader)).collect(),
            Self::FollowerCannotSend => others(follower).map(|other| (follower, other)).collect(),
            Self::FollowerCannotReceive => others(follower).map(|other| (other, follower)).collect(),
            Self::OneLink => both_directions(leader, follower).into(),
            Self::NodesFromEachOther => {
                Host::nodes().flat_map(|host| others(host).map(move |other| (host, other))).collect()
            }
        }
    }

    /// Whether writes must continue during the cut: a majority can communicate, and running clients can reach it.
    fn expects_writes_to_continue(self) -> bool {
        match self {
            Self::NodesFromEachOther | Self::LeaderFromAllWhileIdle => false,
            Self::LeaderFromNodes
            | Self::LeaderFromAll
            | Self::FollowerFromNodes
            | Self::FollowerFromAll
            | Self::LeaderCannotSend
            | Self::LeaderCannotReceive
            | Self::FollowerCannotSend
            | Self::FollowerCannotReceive
            | Self::OneLink => true,
        }
    }
}

impl fmt::Display for Cut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::LeaderFromNodes => "the leader cut from the other nodes",
            Self::LeaderFromAll => "the leader cut from nodes and clients",
            Self::FollowerFromNodes => "a follower cut from the other nodes",
            Self::FollowerFromAll => "a follower cut from nodes and clients",
            Self::LeaderCannotSend => "the leader not heard by the other nodes",
            Self::LeaderCannotReceive => "the other nodes not heard by the leader",
            Self::FollowerCannotSend => "a follower not heard by the other nodes",
            Self::FollowerCannotReceive => "the other nodes not heard by a follower",
            Self::OneLink => "the leader cut from one follower",
            Self::NodesFromEachOther => "all nodes cut from each other",
            Self::LeaderFromAllWhileIdle => "the leader cut from nodes and clients, with no client asking",
        })
    }
}

/// Runs the rounds.
///
/// # Errors
/// Fails if an acknowledged write is lost, stale or damaged, or writes stop although a majority remains.
pub async fn run(options: &RoundOptions) -> anyhow::Result<()> {
    match Network::enter() {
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
    let cluster_options =
        |_| ClusterOptions { network: Some(network), small_logs_and_extents: true, ..ClusterOptions::default() };
    options
        .run_rounds("partition", cluster_options, async |fault_run, round| run_round(fault_run, network, round).await)
        .await
}

async fn run_round(fault_run: &mut FaultRun, network: Network, round: u32) -> anyhow::Result<()> {
    let cut = Cut::ALL[(round as usize - 1) % Cut::ALL.len()];
    fault_run.run_traffic().await?;
    let leader = find_leader(fault_run).await?;
    let others: Vec<Host> = Host::nodes().filter(|node| *node != leader).collect();
    let follower = *others.choose(&mut fault_run.rng).context("a cell has more than one node")?;
    let description = format!("round {round}: {cut}");
    let longest_pause = cut_links(fault_run, network, &cut.directions(leader, follower), cut).await;
    network.heal()?;

    let longest_pause = longest_pause.with_context(|| description.clone())?;
    let healed_at = clock::now();
    let recovery = async {
        fault_run.traffic.wait_for_writes(AVAILABILITY_TIMEOUT).await?;
        let recovery_time = clock::now() - healed_at;
        anyhow::Ok((recovery_time, fault_run.verify().await?))
    };

    let (recovery_time, verify_stats) = recovery.await.with_context(|| description.clone())?;
    println!(
        "{description}: longest pause of writes {:.1} s; after healing they went on within {:.1} s; {} objects ({} \
         MiB) equal",
        longest_pause.as_secs_f64(),
        recovery_time.as_secs_f64(),
        verify_stats.objects,
        verify_stats.bytes >> 20
    );

    fault_run.cluster.wait_until_ready(RESTART_TIMEOUT, &format!("{description}: not ready after healing")).await
}

/// Cuts the links for [`PARTITION_DURATION`]. Returns the longest time without an acknowledged write.
async fn cut_links(
    fault_run: &FaultRun,
    network: Network,
    directions: &[(Host, Host)],
    cut: Cut,
) -> anyhow::Result<Duration> {
    let pause_guard = if cut == Cut::LeaderFromAllWhileIdle { Some(fault_run.traffic.pause().await) } else { None };
    fault_run.traffic.acks.reset(clock::now());
    for (from, to) in directions {
        network.cut_one_way(*from, *to)?;
    }

    tokio::time::sleep(PARTITION_DURATION).await;
    drop(pause_guard);
    let longest_pause = fault_run.traffic.acks.longest_pause(clock::now());
    fault_run.traffic.check_no_violations()?;
    anyhow::ensure!(
        !cut.expects_writes_to_continue() || longest_pause <= PARTITION_GAP_MAX,
        "writes paused for {longest_pause:?}"
    );
    Ok(longest_pause)
}

async fn find_leader(fault_run: &FaultRun) -> anyhow::Result<Host> {
    let leader_id = fault_run.cluster.wait_for_leader(&fault_run.cell, RESTART_TIMEOUT).await?.node;
    let node = leader_id.with_context(|| format!("cell {} has no leader", fault_run.cell))?;
    Ok(Host::Node(u8::try_from(node.0)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cut_drops_only_its_own_directions() {
        let leader = Host::Node(2);
        let follower = Host::Node(3);
        let cut = |cut: Cut| cut.directions(leader, follower);
        assert_eq!(cut(Cut::LeaderCannotSend), [(leader, Host::Node(1)), (leader, follower)]);
        assert_eq!(cut(Cut::LeaderCannotReceive), [(Host::Node(1), leader), (follower, leader)]);
        assert_eq!(cut(Cut::OneLink), [(leader, follower), (follower, leader)]);
        assert_eq!(cut(Cut::NodesFromEachOther).len(), 6);
        assert_eq!(cut(Cut::LeaderFromAll).len(), 6);
        assert!(cut(Cut::LeaderFromNodes).iter().all(|(from, to)| *from != Host::Clients && *to != Host::Clients));
    }
}
