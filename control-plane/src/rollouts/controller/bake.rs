//! Monitors one wave: collects request counts from routers and cell endpoints, sends synthetic requests if tenant
//! traffic is too low, and compares the replicas.

use super::cell_endpoints;
use crate::{
    cell_client::CellError,
    context::Context,
    directory::record::rollout::{BuildRollout, Wave},
    limits::CELL_CALL_DEADLINE,
    provision::programs::{Group, Process},
    rollouts::{
        known_answers::Load,
        rules::comparison::{Comparison, Verdict},
    },
};
use bulkhead_api::CellNode;
use bulkhead_model::{CellId, NodeId, api::cell::DiskCondition, comparison::Tally, text::duration};
use bulkhead_service::env::Clock;
use futures::future::join_all;
use http::Method;
use std::{
    collections::{BTreeMap, btree_map::Entry},
    net::SocketAddr,
    time::Duration,
};
use tokio::time::Instant;

type Tallies = BTreeMap<NodeId, Tally>;

pub struct Bake {
    /// The rollout's operation, and the waves that it has left.
    of: (u64, usize),
    until: Instant,
    comparison: Comparison,
    /// The results of synthetic requests to cell endpoints.
    endpoints: Comparison,
    /// The tallies of each router and cell endpoint at the last look.
    counted: BTreeMap<SocketAddr, Tallies>,
    /// The damaged chunks of each node at the first look.
    damaged: BTreeMap<NodeId, u64>,
    load: Option<Load>,
}

impl Bake {
    pub fn begin(rollout: &BuildRollout, clock: &Clock) -> Self {
        Self {
            of: (rollout.operation, rollout.waves.len()),
            until: clock.now() + Duration::from_secs(rollout.pace.bake_seconds),
            comparison: Comparison::default(),
            endpoints: Comparison::default(),
            counted: BTreeMap::new(),
            damaged: BTreeMap::new(),
            load: None,
        }
    }

    pub fn is_of(&self, rollout: &BuildRollout) -> bool {
        self.of == (rollout.operation, rollout.waves.len())
    }

    /// Looks once. A build is good only after the bake time, and while all processes of its group are ready.
    ///
    /// # Errors
    /// When the cell does not give the key of its probes.
    pub async fn look(
        &mut self,
        cx: &Context,
        rollout: &BuildRollout,
        processes: &[Process],
        cell: Option<&CellId>,
    ) -> Result<Verdict, CellError> {
        let group = match (cell, rollout.waves.first()) {
            (None, _) => Group::ControlPlane,
            (Some(_), Some(Wave::Routers)) => Group::Routers,
            (Some(cell), _) => Group::Cell(cell.clone()),
        };
        let members: Vec<&Process> = processes.iter().filter(|process| process.group == group).collect();
        let mut unchecked = None;
        if let Group::Cell(cell) = &group {
            match self.damage(cx, cell, &members, &rollout.build).await? {
                Verdict::Worse(why) => return Ok(Verdict::Worse(why)),
                Verdict::Undecided(why) => unchecked = Some(why),
                Verdict::Good(_) => {}
            }
            let tenants = self.of_tenants(cx, cell, processes).await;
            self.add(
                &rollout.build,
                members.iter().filter_map(|process| Some((*process, tenants.get(&process.node)?))),
            );
        }
        let mut verdict = match cell {
            Some(cell) => self.try_out(cx, rollout, &members, cell).await?,
            None => Verdict::Good("all nodes are ready".into()),
        };
        let left = self.until.saturating_duration_since(cx.env.clock.now());
        let unready = members.iter().find(|process| !process.is_ready);
        if let (Verdict::Good(_), Group::Cell(cell), None) = (&verdict, &group, unready) {
            let objection = cell_endpoints::check(cx, cell, &members, &rollout.build, &mut self.endpoints).await?;
            verdict = objection.unwrap_or(verdict);
        }
        Ok(match (verdict, unready.map(|process| format!("{} is not ready", process.name)).or(unchecked)) {
            (Verdict::Good(_), Some(why)) => Verdict::Undecided(why),
            (Verdict::Good(found), None) if !left.is_zero() => {
                Verdict::Undecided(format!("{} left in this wave; {found}", duration(left + Duration::from_secs(1))))
            }
            (verdict, _) => verdict,
        })
    }

    async fn try_out(
        &mut self,
        cx: &Context,
        rollout: &BuildRollout,
        members: &[&Process],
        cell: &CellId,
    ) -> Result<Verdict, CellError> {
        if let Verdict::Undecided(_) = self.comparison.verdict(rollout.pace.requests) {
            let load = match self.load.take() {
                Some(load) => load,
                None => {
                    let Some(load) = Load::new(cx, cell).await? else { return Ok(self.without_load()) };
                    join_all(members.first().map(|process| load.clean_up(process))).await;
                    load
                }
            };
            let tallies = self.load.insert(load).run(members).await;
            match tallies {
                Ok(tallies) => self.add(&rollout.build, members.iter().copied().zip(&tallies)),
                Err(wrong) => return Ok(Verdict::Worse(wrong)),
            }
        }
        Ok(self.comparison.verdict(rollout.pace.requests))
    }

    /// Judges by tenant traffic alone, for a cell whose format does not support probes until the rollout is finished.
    fn without_load(&self) -> Verdict {
        match self.comparison.verdict(0) {
            Verdict::Good(found) => {
                Verdict::Good(format!("{found}; the cell's format is too old for synthetic requests"))
            }
            verdict => verdict,
        }
    }

    fn add<'a>(&mut self, build: &str, tallies: impl Iterator<Item = (&'a Process, &'a Tally)>) {
        let [mut new, mut old, mut followers] = <[Tally; 3]>::default();
        for (process, tally) in tallies {
            if process.runs(build) {
                new.add(tally);
                continue;
            }
            old.add(tally);
            if !process.is_leader {
                followers.add(tally);
            }
        }
        self.comparison.add(&new, &old, &followers);
    }

    /// The requests of tenants since the last look. Each try is counted by the router or cell endpoint that made it.
    /// A process that does not answer, or is too old to count, adds nothing.
    async fn of_tenants(&mut self, cx: &Context, cell: &CellId, processes: &[Process]) -> Tallies {
        let client = cx.cells.s3_client();
        let path = format!("/tallies/{cell}");
        let groups = [Group::Routers, Group::Cell(cell.clone())];
        let sources: Vec<_> = processes.iter().filter(|one| groups.contains(&one.group)).map(|one| one.admin).collect();
        let ask =
            |source: &SocketAddr| client.json::<(), Tallies>(Method::GET, *source, &path, None, CELL_CALL_DEADLINE);
        let answers = join_all(sources.iter().map(ask)).await;
        let mut more = Tallies::new();
        for (source, now) in sources.into_iter().zip(answers).filter_map(|(source, now)| Some((source, now.ok()?))) {
            for (node, before) in self.counted.insert(source, now.clone()).unwrap_or_default() {
                more.entry(node).or_default().add(&now.get(&node).map(|now| now.since(&before)).unwrap_or_default());
            }
        }
        more
    }

    /// Whether replicas differ, or a node with the build has found a wrong checksum. Undecided if such a node does not answer.
    async fn damage(
        &mut self,
        cx: &Context,
        cell: &CellId,
        members: &[&Process],
        build: &str,
    ) -> Result<Verdict, CellError> {
        let record = cx.directory.local_cell(cell)?;
        let nodes: Vec<CellNode> = record.map(|record| record.nodes).unwrap_or_default();
        let (replicas, storage) =
            futures::future::try_join(cx.cells.replicas(cell, &nodes), cx.cells.storage(cell, &nodes)).await?;
        let is_new = |node: NodeId| members.iter().any(|process| process.node == node && process.runs(build));
        let failures = replicas.iter().map(|(node, replica)| (*node, replica.as_ref().err()));
        let mut failures = failures.chain(storage.iter().map(|one| (one.node, one.storage.as_ref().err())));
        let unchecked = failures.find_map(|(node, why)| {
            why.filter(|_| is_new(node)).map(|why| format!("node {cell}-{node} could not be checked for damage: {why}"))
        });
        let mut digests = BTreeMap::new();
        for (node, replica) in replicas {
            for (index, digest) in replica.map(|replica| replica.digests).unwrap_or_default() {
                match digests.entry(index) {
                    Entry::Vacant(entry) => drop(entry.insert((node, digest))),
                    Entry::Occupied(entry) if entry.get().1 == digest => {}
                    Entry::Occupied(entry) => {
                        let other = entry.get().0;
                        return Ok(Verdict::Worse(format!(
                            "nodes {cell}-{other} and {cell}-{node} have applied the log differently before entry \
                             {index}. Replace the node that runs the new build"
                        )));
                    }
                }
            }
        }
        let mut found = storage.into_iter().filter(|one| is_new(one.node)).filter_map(|one| {
            let storage = one.storage.ok()?;
            // Repair clears a corrupt chunk between two looks, but its disk stays suspect.
            let is_suspect = storage.disk.condition != DiskCondition::Healthy;
            Some((one.node, storage.corrupt + storage.scrub.damaged + u64::from(is_suspect)))
        });
        let damaged = found.find(|(node, damaged)| damaged > self.damaged.entry(*node).or_insert(*damaged));
        if let Some((node, _)) = damaged {
            let why = format!("node {cell}-{node} reported a checksum mismatch or a disk fault");
            return Ok(Verdict::Worse(why));
        }
        Ok(unchecked.map_or_else(|| Verdict::Good("no damage".into()), Verdict::Undecided))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{rollouts::rules::tests, testing::World};

    #[tokio::test]
    async fn a_node_with_the_new_build_that_cannot_be_checked_for_damage_is_not_good() {
        let world = World::start().await;
        let cell = "c1".parse().expect("a label");
        let rollout = tests::rollout(vec![Wave::OtherCells]);
        let node = Process::of_node(&cell, &world.record("c1").nodes[0]);
        let node = Process { running: tests::running(&rollout.build, 1), ..node };
        // The simulated cell answers neither of the two calls.
        let mut bake = Bake::begin(&rollout, &world.cx.env.clock);
        let verdict = bake.damage(&world.cx, &cell, &[&node], &rollout.build).await.expect("a verdict");
        assert!(matches!(&verdict, Verdict::Undecided(why) if why.contains("c1-1")), "{verdict:?}");
    }
}
