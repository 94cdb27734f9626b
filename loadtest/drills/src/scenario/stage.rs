//! The private cluster of a scenario, with an account, a bucket, and a wait for full redundancy.

use super::objects::Place;
use crate::{
    faults::ClusterOptions,
    limits::{LOOK, MACHINE_FREE_BYTES_MIN, WHOLE_TIMEOUT},
    settings::{NewAccount, Service, Site},
};
use anyhow::Context;
use bulkhead_api::CellStorage;
use bulkhead_loadtest::{
    client::Target,
    clock,
    fleet::{Cluster, ListedProcess, Role},
    machine,
};
use bulkhead_model::{AccountId, CellId, Timestamp, api::cell::NodeStorage};
use rand::{SeedableRng as _, rngs::StdRng};
use std::{sync::Arc, time::Duration};

/// A cluster and the account that the scenario uses.
pub struct Stage {
    pub site: Site,
    pub account: AccountId,
    pub cluster: Cluster,
    pub cell: CellId,
    pub target: Arc<Target>,
    pub bucket: String,
    pub dice: StdRng,
}

/// The checks that every node must have finished since a moment.
#[derive(Debug, Clone, Copy)]
pub struct Since {
    /// The moment from which the checks count.
    pub at: Timestamp,
    /// All chunks were compared with the index since then.
    pub compared: bool,
    /// All chunks were read since then.
    pub scrubbed: bool,
}

impl Since {
    /// Both checks, from now on.
    pub fn now() -> Self {
        Self { at: Timestamp(clock::stamp()), compared: true, scrubbed: true }
    }
}

impl Stage {
    /// Starts the cluster.
    ///
    /// # Errors
    /// When it does not start, or less than `bytes` of disk is free beyond the minimum.
    pub async fn open(
        service: &Service,
        ground: ClusterOptions,
        name: &str,
        seed: u64,
        bytes: u64,
    ) -> anyhow::Result<Self> {
        let site = service.open_on(ground).await?;
        let free = machine::free_bytes(site.cluster.data()).context("the free disk space is unknown")?;
        let needed = bytes.saturating_add(MACHINE_FREE_BYTES_MIN);
        let gib = |bytes: u64| bytes as f64 / f64::from(1 << 30);
        anyhow::ensure!(free >= needed, "{:.1} GiB are free, {:.1} GiB are needed", gib(free), gib(needed));
        let NewAccount { target, cell, id: account, .. } = site.account(name).await?;
        let bucket = super::new_bucket(&target, name).await?;
        println!("{name} in cell {cell}, bucket {bucket}, seed {seed}");
        let cluster = site.cluster.clone();
        Ok(Self { site, account, cluster, cell, target, bucket, dice: StdRng::seed_from_u64(seed) })
    }

    /// Runs `scene`. If it fails, prints the cell's storage and the logs.
    ///
    /// # Errors
    /// Those of the scene.
    pub async fn play<T>(&mut self, scene: impl AsyncFnOnce(&mut Self) -> anyhow::Result<T>) -> anyhow::Result<T> {
        let played = scene(self).await;
        if played.is_err() {
            match self.cluster.show(&self.cell).await {
                Ok(shown) => eprintln!("{:#?}", shown.storage),
                Err(error) => eprintln!("the cell cannot be shown: {error:#}"),
            }
            eprintln!("{}", self.site.logs());
        }
        played
    }

    /// The bucket, reached through the router.
    pub fn place(&self) -> Place<'_> {
        Place { target: &self.target, bucket: &self.bucket }
    }

    /// The processes of the cell.
    ///
    /// # Errors
    /// When they cannot be listed.
    pub async fn nodes(&self) -> anyhow::Result<Vec<ListedProcess>> {
        self.cluster.of(Role::Cell, Some(&self.cell)).await
    }

    /// Waits until no node knows of a missing or damaged copy, after the checks in `since`. `look` is called with each state on the way.
    /// Returns the final state and the time it took.
    ///
    /// # Errors
    /// The remaining problem, after [`WHOLE_TIMEOUT`].
    /// Says what is not whole when patience ends.
    pub async fn until_whole(
        &self,
        since: Since,
        mut look: impl FnMut(&CellStorage),
    ) -> anyhow::Result<(CellStorage, Duration)> {
        let begun = clock::now();
        loop {
            let not_yet = match self.cluster.show(&self.cell).await {
                Ok(shown) => {
                    look(&shown.storage);
                    match lacks(&shown.storage, since) {
                        None => return Ok((shown.storage, clock::now() - begun)),
                        Some(lacks) => lacks,
                    }
                }
                Err(error) => format!("{error:#}"),
            };
            let waited = clock::now() - begun;
            anyhow::ensure!(waited < WHOLE_TIMEOUT, "the cell is not whole after {waited:?}: {not_yet}");
            tokio::time::sleep(LOOK).await;
        }
    }
}

/// The storage reports of all nodes that answer.
pub fn said(storage: &CellStorage) -> impl Iterator<Item = &NodeStorage> {
    storage.nodes.iter().filter_map(|node| node.storage.as_ref())
}

/// The first problem that keeps the cell from full redundancy, if any.
fn lacks(storage: &CellStorage, since: Since) -> Option<String> {
    storage.nodes.iter().find_map(|node| match &node.storage {
        None => Some(format!("node {} does not answer", node.node)),
        Some(says) => lacks_of(says, since).map(|what| format!("node {}: {what}", node.node)),
    })
}

fn lacks_of(node: &NodeStorage, since: Since) -> Option<String> {
    let counts = [
        (node.missing, "copies are missing"),
        (node.corrupt, "copies are damaged"),
        (node.repair_backlog, "copies must still be made"),
        (node.without_source, "chunks are on no node"),
    ];
    if let Some((count, what)) = counts.into_iter().find(|(count, _)| *count > 0) {
        return Some(format!("{count} {what}"));
    }
    let census = &node.census;
    let compared = census.began.is_some_and(|began| began >= since.at) && census.ended > census.began;
    if since.compared && !compared {
        return Some("it has not compared its chunks with the index since".into());
    }
    let scrubbed = node.scrub.whole_since.is_some_and(|read| read >= since.at);
    (since.scrubbed && !scrubbed).then(|| "it has not read its chunks since".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::{
        NodeId,
        api::cell::{CensusStorage, DiskCondition, DiskLatency, DiskStorage, ScrubStorage, TrashStorage},
    };

    /// A node whose census began and ended, and whose scrub finished, at these moments.
    fn node(missing: u64, corrupt: u64, moments: [u64; 3]) -> NodeStorage {
        let [began, ended, read] = moments.map(|moment| Some(Timestamp(moment)));
        let disk = DiskStorage {
            condition: DiskCondition::Healthy,
            full: false,
            free_bytes: None,
            reserve_bytes: 0,
            sync: DiskLatency::default(),
            read: DiskLatency::default(),
        };
        NodeStorage {
            node: NodeId(1),
            az: "az-a".parse().expect("a label"),
            now: Timestamp(9),
            machine_clock: None,
            disk,
            disks: Vec::new(),
            shard_disks: None,
            redundancy: None,
            coding: None,
            chunks: 1,
            extents: Vec::new(),
            trash: TrashStorage::default(),
            missing,
            corrupt,
            repair_backlog: 0,
            without_source: 0,
            repaired_copies: 0,
            repaired_bytes: 0,
            freed_chunks: 0,
            freed_bytes: 0,
            open_epochs: 1,
            census: CensusStorage { began, ended, ..CensusStorage::default() },
            scrub: ScrubStorage { whole_since: read, ..ScrubStorage::default() },
        }
    }

    fn cell(storage: Option<NodeStorage>) -> CellStorage {
        use bulkhead_api::CellNodeStorage;
        CellStorage { nodes: vec![CellNodeStorage { node: NodeId(1), storage, unreachable: None, slow: Vec::new() }] }
    }

    #[test]
    fn a_cell_is_whole_only_when_every_node_has_looked_since_and_lacks_nothing() {
        let since = Since { at: Timestamp(5), compared: true, scrubbed: true };
        let lacks = |storage| lacks(&cell(storage), since);
        assert_eq!(lacks(Some(node(0, 0, [5, 6, 5]))), None);
        for (case, storage) in [
            ("silent", None),
            ("missing", Some(node(1, 0, [5, 6, 5]))),
            ("corrupt", Some(node(0, 1, [5, 6, 5]))),
            ("compared before", Some(node(0, 0, [4, 6, 5]))),
            ("compared in part", Some(node(0, 0, [7, 6, 5]))),
            ("read before", Some(node(0, 0, [5, 6, 4]))),
        ] {
            assert!(lacks(storage).is_some(), "{case}");
        }
    }
}
