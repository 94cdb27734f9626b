//! The faults of a chaos test and how they are applied.

use crate::{faults::VictimProcess, scenario::traffic::TrafficClients};
use anyhow::Context;
use bulkhead_loadtest::{
    clock,
    fleet::{LocalCluster, ProcessInfo, ProcessRole},
    limits::RESTART_TIMEOUT,
};
use bulkhead_model::CellId;
use std::{fmt, time::Duration};

/// A fault of the chaos test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChaosFault {
    /// Kills a follower with `kill -9` and restarts it.
    KillFollower,
    /// Kills the cell's leader with `kill -9` and restarts it.
    KillLeader,
    /// Kills the router with `kill -9` and restarts it.
    KillRouter,
    /// Stops the control plane and leaves it stopped.
    StopControlPlane,
    /// Kills all nodes of the cell at once with `kill -9` and restarts them.
    KillCell,
    /// Starts the control plane again.
    StartControlPlane,
}

/// The cluster and cell in which the faults are applied.
#[derive(Debug)]
pub struct FaultInjector {
    pub cluster: LocalCluster,
    pub cell: CellId,
    /// How long processes stay down while clients continue.
    pub downtime: Duration,
}

impl ChaosFault {
    /// The faults of one round, in order. Some kills happen while the control plane is stopped, because the leader, the
    /// whole cell and the router must be able to restart without it.
    pub const ROUND_SEQUENCE: [Self; 8] = [
        Self::KillFollower,
        Self::KillLeader,
        Self::KillRouter,
        Self::StopControlPlane,
        Self::KillLeader,
        Self::KillCell,
        Self::KillRouter,
        Self::StartControlPlane,
    ];

    /// Whether writes must continue without a long pause. This applies to faults that leave the router and a majority
    /// of the nodes running.
    pub fn is_subject_to_write_pause_limit(&self) -> bool {
        match self {
            Self::KillFollower | Self::KillLeader | Self::StopControlPlane | Self::StartControlPlane => true,
            Self::KillRouter | Self::KillCell => false,
        }
    }

    /// Whether the fault kills only the leader.
    pub fn kills_only_leader(&self) -> bool {
        matches!(self, Self::KillLeader)
    }
}

impl fmt::Display for ChaosFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::KillFollower => "kill -9 a follower",
            Self::KillLeader => "kill -9 the leader",
            Self::KillRouter => "kill -9 the router",
            Self::StopControlPlane => "stop the control plane",
            Self::KillCell => "kill -9 all nodes of the cell",
            Self::StartControlPlane => "start the control plane",
        })
    }
}

impl FaultInjector {
    /// Injects a fault and restarts any processes that it killed. Returns the longest time without an acknowledged
    /// write since the fault.
    pub async fn inject(&self, fault: ChaosFault, traffic: &TrafficClients) -> anyhow::Result<Duration> {
        match fault {
            ChaosFault::KillFollower => self.kill_and_restart(&[self.follower().await?], traffic).await,
            ChaosFault::KillLeader => self.kill_and_restart(&[self.leader().await?], traffic).await,
            ChaosFault::KillRouter => {
                self.kill_and_restart(&self.running_processes(ProcessRole::Router, None).await?, traffic).await
            }
            ChaosFault::KillCell => {
                self.kill_and_restart(&self.running_processes(ProcessRole::Cell, Some(&self.cell)).await?, traffic)
                    .await
            }
            ChaosFault::StopControlPlane => {
                traffic.write_acks.reset(clock::now());
                for process in self.running_processes(ProcessRole::ControlPlane, None).await? {
                    self.cluster.stop(&process.name).await?;
                }
                tokio::time::sleep(self.downtime).await;
                Ok(traffic.write_acks.longest_pause(clock::now()))
            }
            ChaosFault::StartControlPlane => {
                traffic.write_acks.reset(clock::now());
                for process in self.cluster.processes_with_role(ProcessRole::ControlPlane, None).await? {
                    self.cluster.start(&process.name).await?;
                }
                self.cluster.wait_until_ready(RESTART_TIMEOUT, "not ready").await?;
                Ok(traffic.write_acks.longest_pause(clock::now()))
            }
        }
    }

    async fn kill_and_restart(&self, processes: &[ProcessInfo], traffic: &TrafficClients) -> anyhow::Result<Duration> {
        let victims = processes.iter().map(VictimProcess::identify).collect::<Result<Vec<_>, _>>()?;
        let names: Vec<&str> = victims.iter().map(|victim| victim.name.as_str()).collect();
        traffic.write_acks.reset(clock::now());

        // Use `bulkhead node kill` instead of a plain signal, because the control plane automatically restarts nodes
        // that merely crashed.
        self.cluster.kill(&names).await?;
        for victim in &victims {
            victim.wait_for_exit(RESTART_TIMEOUT).await?;
        }

        tokio::time::sleep(self.downtime).await;
        for victim in &victims {
            self.cluster.start(&victim.name).await?;
        }

        let is_ready = clock::wait_until(RESTART_TIMEOUT, async || self.all_ready(&victims).await).await;
        anyhow::ensure!(is_ready, "not ready {RESTART_TIMEOUT:?} after the restart");
        let have_writes_resumed =
            clock::wait_until(RESTART_TIMEOUT, async || traffic.write_acks.count_since_reset() > 0).await;
        anyhow::ensure!(have_writes_resumed, "no write was acknowledged {RESTART_TIMEOUT:?} after the restart");
        Ok(traffic.write_acks.longest_pause(clock::now()))
    }

    async fn all_ready(&self, victims: &[VictimProcess]) -> bool {
        match self.cluster.wait_and_list_unready(Duration::ZERO).await {
            Ok(unready) => !victims.iter().any(|victim| unready.contains(&victim.name)),
            Err(_) => false,
        }
    }

    async fn leader(&self) -> anyhow::Result<ProcessInfo> {
        self.cluster.wait_for_leader(&self.cell, RESTART_TIMEOUT).await
    }

    async fn follower(&self) -> anyhow::Result<ProcessInfo> {
        let leader = self.leader().await?;
        let nodes = self.cluster.processes_with_role(ProcessRole::Cell, Some(&self.cell)).await?;
        nodes
            .into_iter()
            .find(|process| process.alive && process.name != leader.name)
            .context("the cell has no follower")
    }

    async fn running_processes(&self, role: ProcessRole, cell: Option<&CellId>) -> anyhow::Result<Vec<ProcessInfo>> {
        let mut processes = self.cluster.processes_with_role(role, cell).await?;
        processes.retain(|process| process.alive);
        anyhow::ensure!(!processes.is_empty(), "no {role:?} is running");
        Ok(processes)
    }
}
