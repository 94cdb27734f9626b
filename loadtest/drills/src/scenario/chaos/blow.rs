//! The faults of a chaos test and how they are applied.

use crate::{faults::Victim, scenario::traffic::Traffic};
use anyhow::Context;
use bulkhead_loadtest::{
    clock,
    fleet::{Cluster, ListedProcess, Role},
    limits::RESTART_TIMEOUT,
};
use bulkhead_model::CellId;
use std::{fmt, time::Duration};

/// A fault of the chaos test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChaosFault {
    /// `kill -9` of a node that does not lead, and its restart.
    KillFollower,
    /// `kill -9` of the cell's leader, and its restart.
    KillLeader,
    /// `kill -9` of the router, and its restart.
    KillRouter,
    /// Stops the control plane and leaves it stopped.
    StopControlPlane,
    /// `kill -9` of all nodes of the cell at once, and their restart.
    KillCell,
    /// Starts the control plane again.
    StartControlPlane,
}

/// The cluster and cell in which the faults are applied.
#[derive(Debug)]
pub struct Field {
    pub cluster: Cluster,
    pub cell: CellId,
    /// How long processes stay down while clients continue.
    pub hold: Duration,
}

impl ChaosFault {
    /// The faults of one round. Leader, cell and router must also restart while the control plane is stopped.
    pub const ROUND: [Self; 8] = [
        Self::KillFollower,
        Self::KillLeader,
        Self::KillRouter,
        Self::StopControlPlane,
        Self::KillLeader,
        Self::KillCell,
        Self::KillRouter,
        Self::StartControlPlane,
    ];

    /// Whether writes must continue without a long pause: at most one node is down.
    pub fn bounds_silence(&self) -> bool {
        match self {
            Self::KillFollower | Self::KillLeader | Self::StopControlPlane | Self::StartControlPlane => true,
            Self::KillRouter | Self::KillCell => false,
        }
    }

    /// Whether the fault kills only the leader.
    pub fn hits_leader(&self) -> bool {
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

impl Field {
    /// Applies a fault and repairs it. Returns the longest time without an acknowledged write since the fault.
    pub async fn deal(&self, blow: ChaosFault, traffic: &Traffic) -> anyhow::Result<Duration> {
        match blow {
            ChaosFault::KillFollower => self.kill_and_restart(&[self.follower().await?], traffic).await,
            ChaosFault::KillLeader => self.kill_and_restart(&[self.leader().await?], traffic).await,
            ChaosFault::KillRouter => self.kill_and_restart(&self.all(Role::Router, None).await?, traffic).await,
            ChaosFault::KillCell => {
                self.kill_and_restart(&self.all(Role::Cell, Some(&self.cell)).await?, traffic).await
            }
            ChaosFault::StopControlPlane => {
                traffic.acks.mark(clock::now());
                for row in self.all(Role::ControlPlane, None).await? {
                    self.cluster.stop(&row.name).await?;
                }
                tokio::time::sleep(self.hold).await;
                Ok(traffic.acks.longest_silence(clock::now()))
            }
            ChaosFault::StartControlPlane => {
                traffic.acks.mark(clock::now());
                for row in self.cluster.of(Role::ControlPlane, None).await? {
                    self.cluster.start(&row.name).await?;
                }
                self.cluster.expect_ready(RESTART_TIMEOUT, "not ready").await?;
                Ok(traffic.acks.longest_silence(clock::now()))
            }
        }
    }

    async fn kill_and_restart(&self, rows: &[ListedProcess], traffic: &Traffic) -> anyhow::Result<Duration> {
        let victims = rows.iter().map(Victim::identify).collect::<Result<Vec<_>, _>>()?;
        let names: Vec<&str> = victims.iter().map(|victim| victim.name.as_str()).collect();
        traffic.acks.mark(clock::now());
        // `node kill` instead of a plain signal: the control plane restarts nodes that merely crashed.
        self.cluster.kill(&names).await?;
        for victim in &victims {
            victim.gone(RESTART_TIMEOUT).await?;
        }
        tokio::time::sleep(self.hold).await;
        for victim in &victims {
            self.cluster.start(&victim.name).await?;
        }
        let ready = clock::wait_until(RESTART_TIMEOUT, async || self.all_ready(&victims).await).await;
        anyhow::ensure!(ready, "not ready {RESTART_TIMEOUT:?} after the restart");
        let flows = clock::wait_until(RESTART_TIMEOUT, async || traffic.acks.since_mark() > 0).await;
        anyhow::ensure!(flows, "no write was acknowledged {RESTART_TIMEOUT:?} after the restart");
        Ok(traffic.acks.longest_silence(clock::now()))
    }

    async fn all_ready(&self, victims: &[Victim]) -> bool {
        match self.cluster.missing_after(Duration::ZERO).await {
            Ok(missing) => !victims.iter().any(|victim| missing.contains(&victim.name)),
            Err(_) => false,
        }
    }

    async fn leader(&self) -> anyhow::Result<ListedProcess> {
        self.cluster.wait_for_leader(&self.cell, RESTART_TIMEOUT).await
    }

    async fn follower(&self) -> anyhow::Result<ListedProcess> {
        let leader = self.leader().await?;
        let nodes = self.cluster.of(Role::Cell, Some(&self.cell)).await?;
        nodes.into_iter().find(|row| row.alive && row.name != leader.name).context("the cell has no follower")
    }

    async fn all(&self, role: Role, cell: Option<&CellId>) -> anyhow::Result<Vec<ListedProcess>> {
        let mut rows = self.cluster.of(role, cell).await?;
        rows.retain(|row| row.alive);
        anyhow::ensure!(!rows.is_empty(), "no {role:?} is running");
        Ok(rows)
    }
}
