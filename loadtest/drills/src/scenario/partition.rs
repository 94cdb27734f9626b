//! `partition`: cuts links between nodes of a cell under load, also in one direction, heals them, and verifies every key after each cut.
//!
//! Each node runs in its own network namespace (see [`Network`]). A cut drops packets silently. If a majority of the cell can communicate
//! and clients can reach it, writes must continue.

use super::rounds::{FaultRun, Options};
use crate::{
    faults::{ClusterOptions, End, Network},
    limits::{CUT_FOR, PARTITION_GAP_MAX},
};
use anyhow::Context;
use bulkhead_loadtest::{
    clock,
    limits::{RESTART_TIMEOUT, VERIFY_TIMEOUT},
};
use rand::seq::IndexedRandom as _;
use std::{fmt, time::Duration};

/// The links that are cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cut {
    /// The leader reaches only clients.
    LeaderFromNodes,
    /// The leader reaches nobody.
    LeaderFromAll,
    FollowerFromNodes,
    FollowerFromAll,
    /// The other nodes do not receive the leader's messages.
    LeaderMuted,
    /// The leader does not receive the other nodes' messages.
    LeaderDeaf,
    /// The other nodes do not receive a follower's messages.
    FollowerMuted,
    FollowerDeaf,
    /// The link between the leader and one follower; the third node reaches both.
    OneLink,
    /// All links between nodes: no write can succeed.
    NodesFromEachOther,
    /// The leader reaches nobody, and no client sends requests meanwhile.
    LeaderFromAllUnasked,
}

impl Cut {
    const ROUND: [Self; 11] = [
        Self::LeaderFromNodes,
        Self::LeaderFromAll,
        Self::FollowerFromNodes,
        Self::FollowerFromAll,
        Self::LeaderMuted,
        Self::LeaderDeaf,
        Self::FollowerMuted,
        Self::FollowerDeaf,
        Self::OneLink,
        Self::NodesFromEachOther,
        Self::LeaderFromAllUnasked,
    ];

    /// The directions to cut, given the leader and another node.
    fn directions(self, leader: End, follower: End) -> Vec<(End, End)> {
        let others = |one: End| End::nodes().filter(move |node| *node != one);
        let both = |one: End, other: End| [(one, other), (other, one)];
        let from_nodes = |one: End| others(one).flat_map(move |other| both(one, other));
        match self {
            Self::LeaderFromNodes => from_nodes(leader).collect(),
            Self::LeaderFromAll | Self::LeaderFromAllUnasked => {
                from_nodes(leader).chain(both(leader, End::Clients)).collect()
            }
            Self::FollowerFromNodes => from_nodes(follower).collect(),
            Self::FollowerFromAll => from_nodes(follower).chain(both(follower, End::Clients)).collect(),
            Self::LeaderMuted => others(leader).map(|other| (leader, other)).collect(),
            Self::LeaderDeaf => others(leader).map(|other| (other, leader)).collect(),
            Self::FollowerMuted => others(follower).map(|other| (follower, other)).collect(),
            Self::FollowerDeaf => others(follower).map(|other| (other, follower)).collect(),
            Self::OneLink => both(leader, follower).into(),
            Self::NodesFromEachOther => {
                End::nodes().flat_map(|one| others(one).map(move |other| (one, other))).collect()
            }
        }
    }

    /// Whether a majority can communicate and clients can reach it.
    fn leaves_majority(self) -> bool {
        match self {
            Self::NodesFromEachOther | Self::LeaderFromAllUnasked => false,
            Self::LeaderFromNodes
            | Self::LeaderFromAll
            | Self::FollowerFromNodes
            | Self::FollowerFromAll
            | Self::LeaderMuted
            | Self::LeaderDeaf
            | Self::FollowerMuted
            | Self::FollowerDeaf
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
            Self::LeaderMuted => "the leader not heard by the other nodes",
            Self::LeaderDeaf => "the other nodes not heard by the leader",
            Self::FollowerMuted => "a follower not heard by the other nodes",
            Self::FollowerDeaf => "the other nodes not heard by a follower",
            Self::OneLink => "the leader cut from one follower",
            Self::NodesFromEachOther => "all nodes cut from each other",
            Self::LeaderFromAllUnasked => "the leader cut from nodes and clients, with no client asking",
        })
    }
}

/// Runs the rounds.
///
/// # Errors
/// When anything acknowledged is lost, stale or damaged, or writes stop although a majority is left.
pub async fn run(options: &Options) -> anyhow::Result<()> {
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
    let network = Network::lay()?;
    let ground = |_| ClusterOptions { network: Some(network), small: true, ..ClusterOptions::default() };
    options.play("partition", ground, async |arena, round| run_round(arena, network, round).await).await
}

async fn run_round(arena: &mut FaultRun, network: Network, round: u32) -> anyhow::Result<()> {
    let cut = Cut::ROUND[(round as usize - 1) % Cut::ROUND.len()];
    arena.work().await?;
    let leader = leader(arena).await?;
    let others: Vec<End> = End::nodes().filter(|node| *node != leader).collect();
    let follower = *others.choose(&mut arena.dice).context("a cell has more than one node")?;
    let what = format!("round {round}: {cut}");
    let silence = strike(arena, network, &cut.directions(leader, follower), cut).await;
    network.heal()?;
    let silence = silence.with_context(|| what.clone())?;
    let healed = clock::now();
    let back = async {
        arena.traffic.expect_flow(VERIFY_TIMEOUT).await?;
        let back = clock::now() - healed;
        anyhow::Ok((back, arena.verify().await?))
    };
    let (back, verified) = back.await.with_context(|| what.clone())?;
    println!(
        "{what}: longest pause of writes {:.1} s; after healing they went on within {:.1} s; {} objects ({} MiB) equal",
        silence.as_secs_f64(),
        back.as_secs_f64(),
        verified.objects,
        verified.bytes >> 20
    );
    arena.cluster.expect_ready(RESTART_TIMEOUT, &format!("{what}: not ready after healing")).await
}

/// Cuts the links for [`CUT_FOR`]. Returns the longest time without an acknowledged write.
async fn strike(arena: &FaultRun, network: Network, directions: &[(End, End)], cut: Cut) -> anyhow::Result<Duration> {
    let silent = if cut == Cut::LeaderFromAllUnasked { Some(arena.traffic.silence().await) } else { None };
    arena.traffic.acks.mark(clock::now());
    for (from, to) in directions {
        network.cut_one_way(*from, *to)?;
    }
    tokio::time::sleep(CUT_FOR).await;
    drop(silent);
    let silence = arena.traffic.acks.longest_silence(clock::now());
    arena.traffic.check()?;
    anyhow::ensure!(!cut.leaves_majority() || silence <= PARTITION_GAP_MAX, "writes paused for {silence:?}");
    Ok(silence)
}

async fn leader(arena: &FaultRun) -> anyhow::Result<End> {
    let found = arena.cluster.wait_for_leader(&arena.cell, RESTART_TIMEOUT).await?.node;
    let node = found.with_context(|| format!("cell {} has no leader", arena.cell))?;
    Ok(End::Node(u8::try_from(node.0)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_way_cuts_leave_the_other_way_and_one_link_leaves_a_node_that_hears_both() {
        let leader = End::Node(2);
        let follower = End::Node(3);
        let cut = |cut: Cut| cut.directions(leader, follower);
        assert_eq!(cut(Cut::LeaderMuted), [(leader, End::Node(1)), (leader, follower)]);
        assert_eq!(cut(Cut::LeaderDeaf), [(End::Node(1), leader), (follower, leader)]);
        assert_eq!(cut(Cut::OneLink), [(leader, follower), (follower, leader)]);
        assert_eq!(cut(Cut::NodesFromEachOther).len(), 6);
        assert_eq!(cut(Cut::LeaderFromAll).len(), 6);
        assert!(cut(Cut::LeaderFromNodes).iter().all(|(from, to)| *from != End::Clients && *to != End::Clients));
    }
}
