//! Monitors one wave of a rollout during its *bake*, the observation period before the rollout continues. Collects
//! request statistics from routers and cell endpoints, sends synthetic requests if tenant traffic is too low, and
//! checks that the replicas of the cell's index are identical.

use super::cell_endpoints;
use crate::{
    cell_client::CellError,
    context::Context,
    directory::record::rollout::{BuildRollout, Wave},
    limits::CELL_CALL_TIMEOUT,
    provision::rollout_provisioner::{Process, ProcessGroup},
    rollouts::{
        rules::comparison::{BuildComparison, Verdict},
        synthetic_load::SyntheticLoad,
    },
};
use bulkhead_api::CellNode;
use bulkhead_model::{CellId, NodeId, api::cell::DiskCondition, request_stats::RequestStats, text::format_duration};
use bulkhead_service::env::Clock;
use futures::future::join_all;
use http::Method;
use std::{
    collections::{BTreeMap, btree_map::Entry},
    net::SocketAddr,
    time::Duration,
};
use tokio::time::Instant;

type StatsByNode = BTreeMap<NodeId, RequestStats>;

pub struct Bake {
    /// Identifies the wave by the id of the rollout's operation and the number of remaining waves.
    wave_key: (u64, usize),
    ends_at: Instant,
    comparison: BuildComparison,
    /// The results of synthetic requests to cell endpoints.
    endpoint_comparison: BuildComparison,
    /// The request statistics of each router and cell endpoint at the last poll.
    last_stats: BTreeMap<SocketAddr, StatsByNode>,
    /// The number of damaged chunks on each node at the first poll.
    initial_damage_counts: BTreeMap<NodeId, u64>,
    synthetic_load: Option<SyntheticLoad>,
}

impl Bake {
    pub fn start(rollout: &BuildRollout, clock: &Clock) -> Self {
        Self {
            wave_key: (rollout.operation, rollout.waves.len()),
            ends_at: clock.now() + Duration::from_secs(rollout.criteria.bake_seconds),
            comparison: BuildComparison::default(),
            endpoint_comparison: BuildComparison::default(),
            last_stats: BTreeMap::new(),
            initial_damage_counts: BTreeMap::new(),
            synthetic_load: None,
        }
    }

    pub fn is_for(&self, rollout: &BuildRollout) -> bool {
        self.wave_key == (rollout.operation, rollout.waves.len())
    }

    /// Checks the wave's processes once. `cell` is the cell whose requests are measured, or `None` if there is none, as
    /// in the control plane's wave. The verdict is `Good` only after the bake time has passed, and only while all the
    /// monitored processes (one cell's nodes, the routers or the control plane) are ready.
    ///
    /// # Errors
    /// Fails if the cell does not return the access key of its probe account.
    pub async fn poll(
        &mut self,
        cx: &Context,
        rollout: &BuildRollout,
        processes: &[Process],
        cell: Option<&CellId>,
    ) -> Result<Verdict, CellError> {
        let group = match (cell, rollout.waves.first()) {
            (None, _) => ProcessGroup::ControlPlane,
            (Some(_), Some(Wave::Routers)) => ProcessGroup::Routers,
            (Some(cell), _) => ProcessGroup::Cell(cell.clone()),
        };

        let members: Vec<&Process> = processes.iter().filter(|process| process.group == group).collect();
        let mut unchecked_reason = None;
        if let ProcessGroup::Cell(cell) = &group {
            match self.check_damage(cx, cell, &members, &rollout.build).await? {
                Verdict::Regression(reason) => return Ok(Verdict::Regression(reason)),
                Verdict::Undecided(reason) => unchecked_reason = Some(reason),
                Verdict::Good(_) => {}
            }

            let tenant_traffic = self.poll_tenant_stats(cx, cell, processes).await;
            self.add_stats(
                &rollout.build,
                members.iter().filter_map(|process| Some((*process, tenant_traffic.get(&process.node_id)?))),
            );
        }

        let mut verdict = match cell {
            Some(cell) => self.run_synthetic_load(cx, rollout, &members, cell).await?,
            None => Verdict::Good("all nodes are ready".into()),
        };

        let remaining = self.ends_at.saturating_duration_since(cx.env.clock.now());
        let unready = members.iter().find(|process| !process.is_ready);
        if let (Verdict::Good(_), ProcessGroup::Cell(cell), None) = (&verdict, &group, unready) {
            let endpoint_verdict =
                cell_endpoints::check(cx, cell, &members, &rollout.build, &mut self.endpoint_comparison).await?;
            verdict = endpoint_verdict.unwrap_or(verdict);
        }

        Ok(match (verdict, unready.map(|process| format!("{} is not ready", process.name)).or(unchecked_reason)) {
            (Verdict::Good(_), Some(reason)) => Verdict::Undecided(reason),
            (Verdict::Good(summary), None) if !remaining.is_zero() => Verdict::Undecided(format!(
                "{} left in this wave; {summary}",
                format_duration(remaining + Duration::from_secs(1))
            )),
            (verdict, _) => verdict,
        })
    }

    async fn run_synthetic_load(
        &mut self,
        cx: &Context,
        rollout: &BuildRollout,
        members: &[&Process],
        cell: &CellId,
    ) -> Result<Verdict, CellError> {
        if let Verdict::Undecided(_) = self.comparison.verdict(rollout.criteria.requests_min) {
            let load = match self.synthetic_load.take() {
                Some(load) => load,
                None => {
                    let load = SyntheticLoad::new(cx, cell).await?;
                    join_all(members.first().map(|process| load.delete_leftover_objects(process))).await;
                    load
                }
            };

            let stats_by_process = self.synthetic_load.insert(load).run(members).await;
            match stats_by_process {
                Ok(stats_by_process) => self.add_stats(&rollout.build, members.iter().copied().zip(&stats_by_process)),
                Err(error) => return Ok(Verdict::Regression(error)),
            }
        }

        Ok(self.comparison.verdict(rollout.criteria.requests_min))
    }

    fn add_stats<'a>(&mut self, build: &str, stats_by_process: impl Iterator<Item = (&'a Process, &'a RequestStats)>) {
        let [mut new, mut old, mut old_followers] = <[RequestStats; 3]>::default();
        for (process, stats) in stats_by_process {
            if process.runs_build(build) {
                new.add(stats);
                continue;
            }
            old.add(stats);
            if !process.is_leader {
                old_followers.add(stats);
            }
        }

        self.comparison.add(&new, &old, &old_followers);
    }

    /// Returns, for each node, the statistics of tenants' requests since the last poll. Each attempt to send a request
    /// to a node is counted by the router or cell endpoint that made it. A process that does not respond adds
    /// nothing.
    async fn poll_tenant_stats(&mut self, cx: &Context, cell: &CellId, processes: &[Process]) -> StatsByNode {
        let client = cx.cell_admin.s3_client();
        let path = format!("/tallies/{cell}");
        let groups = [ProcessGroup::Routers, ProcessGroup::Cell(cell.clone())];
        let sources: Vec<_> = processes
            .iter()
            .filter(|process| groups.contains(&process.group))
            .map(|process| process.admin_address)
            .collect();
        let fetch = |source: &SocketAddr| {
            client.call_json::<(), StatsByNode>(Method::GET, *source, &path, None, CELL_CALL_TIMEOUT)
        };
        let responses = join_all(sources.iter().map(fetch)).await;
        let mut increments = StatsByNode::new();

        for (source, current) in
            sources.into_iter().zip(responses).filter_map(|(source, current)| Some((source, current.ok()?)))
        {
            for (node, previous) in self.last_stats.insert(source, current.clone()).unwrap_or_default() {
                increments
                    .entry(node)
                    .or_default()
                    .add(&current.get(&node).map(|current| current.since(&previous)).unwrap_or_default());
            }
        }

        increments
    }

    /// Checks whether the replicas of the cell's index differ, or whether a node with the new build has found a
    /// checksum mismatch. The verdict is undecided if such a node does not respond.
    async fn check_damage(
        &mut self,
        cx: &Context,
        cell: &CellId,
        members: &[&Process],
        build: &str,
    ) -> Result<Verdict, CellError> {
        let record = cx.directory.local_cell(cell)?;
        let nodes: Vec<CellNode> = record.map(|record| record.nodes).unwrap_or_default();
        let (replicas, storage) = futures::future::try_join(
            cx.cell_admin.index_replica_statuses(cell, &nodes),
            cx.cell_admin.storage_reports(cell, &nodes),
        )
        .await?;
        let runs_new_build =
            |node: NodeId| members.iter().any(|process| process.node_id == node && process.runs_build(build));
        let failures = replicas.iter().map(|(node, replica)| (*node, replica.as_ref().err()));
        let mut failures = failures.chain(storage.iter().map(|entry| (entry.node, entry.storage.as_ref().err())));

        let unchecked_reason = failures.find_map(|(node, reason)| {
            reason
                .filter(|_| runs_new_build(node))
                .map(|reason| format!("node {cell}-{node} could not be checked for damage: {reason}"))
        });

        let mut state_digests_by_log_index = BTreeMap::new();
        for (node, replica) in replicas {
            for (index, digest) in replica.map(|replica| replica.digests).unwrap_or_default() {
                match state_digests_by_log_index.entry(index) {
                    Entry::Vacant(entry) => drop(entry.insert((node, digest))),
                    Entry::Occupied(entry) if entry.get().1 == digest => {}
                    Entry::Occupied(entry) => {
                        let other = entry.get().0;
                        return Ok(Verdict::Regression(format!(
                            "nodes {cell}-{other} and {cell}-{node} have applied the log differently before entry \
                             {index}. Replace the node that runs the new build"
                        )));
                    }
                }
            }
        }

        let mut damage_counts = storage.into_iter().filter(|entry| runs_new_build(entry.node)).filter_map(|entry| {
            let storage = entry.storage.ok()?;
            // Count an unhealthy disk as damage too. Repair can clear a corrupt chunk between two polls, but the disk
            // stays marked as suspect.
            let is_suspect = storage.disk_totals.condition != DiskCondition::Healthy;
            Some((entry.node, storage.corrupt_chunks + storage.scrub.damaged_chunks + u64::from(is_suspect)))
        });

        let newly_damaged = damage_counts.find(|(node, damage_count)| {
            damage_count > self.initial_damage_counts.entry(*node).or_insert(*damage_count)
        });
        if let Some((node, _)) = newly_damaged {
            let reason = format!("node {cell}-{node} reported a checksum mismatch or a disk fault");
            return Ok(Verdict::Regression(reason));
        }
        Ok(unchecked_reason.map_or_else(|| Verdict::Good("no damage".into()), Verdict::Undecided))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{rollouts::rules::tests, testing::ControlPlaneFixture};

    #[tokio::test]
    async fn upgraded_node_that_cannot_be_checked_for_damage_does_not_pass() {
        let fixture = ControlPlaneFixture::start().await;
        let cell = "c1".parse().expect("a valid name");
        let rollout = tests::sample_rollout(vec![Wave::OtherCells]);
        let node = Process::for_node(&cell, &fixture.cell_record("c1").nodes[0]);
        let node = Process { running: tests::running_process(&rollout.build, 1), ..node };

        // The simulated cell responds to neither the replica query nor the storage query.
        let mut bake = Bake::start(&rollout, &fixture.cx.env.clock);
        let verdict = bake.check_damage(&fixture.cx, &cell, &[&node], &rollout.build).await.expect("a verdict");
        assert!(matches!(&verdict, Verdict::Undecided(reason) if reason.contains("c1-1")), "{verdict:?}");
    }
}
