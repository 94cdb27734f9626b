//! Chooses the processes that fail, kills them and restarts them.

use super::VictimProcess;
use anyhow::{Context as _, ensure};
use bulkhead_loadtest::{
    clock,
    fleet::{LocalCluster, ProcessInfo, ProcessRole},
    limits::RESTART_TIMEOUT,
};
use bulkhead_model::CellId;
use std::{fmt, time::Duration};

/// The processes that a fault affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Victims {
    Follower,
    Leader,
    AllNodes,
    Routers,
}

impl Victims {
    /// Lists the processes. There is at least one.
    pub async fn find(self, cluster: &LocalCluster, cell: &CellId) -> anyhow::Result<Vec<ProcessInfo>> {
        let processes = match self {
            Self::Leader => vec![cluster.wait_for_leader(cell, RESTART_TIMEOUT).await?],
            Self::Follower => {
                let leader = cluster.wait_for_leader(cell, RESTART_TIMEOUT).await?;
                let nodes = cluster.processes_with_role(ProcessRole::Cell, Some(cell)).await?;
                nodes.into_iter().filter(|node| node.alive && node.name != leader.name).take(1).collect()
            }
            Self::AllNodes => cluster.processes_with_role(ProcessRole::Cell, Some(cell)).await?,
            Self::Routers => cluster.processes_with_role(ProcessRole::Router, None).await?,
        };

        ensure!(!processes.is_empty(), "cannot find {self}");
        Ok(processes)
    }

    /// Whether the router and a majority of the nodes keep running.
    pub fn is_one_node(self) -> bool {
        matches!(self, Self::Follower | Self::Leader)
    }
}

impl fmt::Display for Victims {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Follower => "a follower",
            Self::Leader => "the leader",
            Self::AllNodes => "all nodes of the cell",
            Self::Routers => "the router",
        })
    }
}

pub fn names(processes: &[ProcessInfo]) -> Vec<&str> {
    processes.iter().map(|process| process.name.as_str()).collect()
}

/// Kills processes and waits until they have exited. Fails if one of them is not running.
pub async fn kill(cluster: &LocalCluster, processes: &[ProcessInfo]) -> anyhow::Result<()> {
    let victims = processes.iter().map(VictimProcess::identify).collect::<Result<Vec<_>, _>>()?;
    // Use `bulkhead node kill` instead of a plain signal, because the control plane automatically restarts nodes that
    // merely crashed.
    cluster.kill(&names(processes)).await?;
    for victim in victims {
        victim.wait_for_exit(RESTART_TIMEOUT).await?;
    }
    Ok(())
}

/// Starts processes, if there are any, and waits until the whole fleet is ready.
pub async fn restart(cluster: &LocalCluster, names: &[&str]) -> anyhow::Result<()> {
    if !names.is_empty() {
        cluster.start_all(names).await?;
    }
    cluster.wait_until_ready(RESTART_TIMEOUT, &format!("not ready {RESTART_TIMEOUT:?} after the restart")).await
}

/// Like [`restart`], but waits only for the processes for which `is_required` returns true.
pub async fn restart_in_degraded_fleet(
    cluster: &LocalCluster,
    names: &[&str],
    is_required: impl Fn(&str) -> bool,
) -> anyhow::Result<()> {
    cluster.start_all(names).await?;
    let check_ready = async || {
        let mut unready = cluster.wait_and_list_unready(Duration::ZERO).await?;
        unready.retain(|name| is_required(name));
        ensure!(unready.is_empty(), "{}", unready.join(", "));
        Ok(())
    };
    clock::retry(RESTART_TIMEOUT, check_ready)
        .await
        .with_context(|| format!("not ready {RESTART_TIMEOUT:?} after the restart"))
}
