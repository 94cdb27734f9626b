//! The directory is lost and recovered from a snapshot or from the cells, or its disks go back to an earlier state.

use super::{Action, Actor, Feature, Rule, cells, leaks::ask, outages::outage};
use crate::{
    fleet::{
        history::Outcome,
        oracle::{copies::Inventory, exemptions},
        plan::Step,
        programs::{Program, ROUTERS, data},
        scenario::Fleet,
        synced,
        world::World,
    },
    host::Down,
    net::HostId,
};
use async_trait::async_trait;
use bulkhead_api::Recovery;
use bulkhead_hosting::bootstrap::{self, BootstrapMode};
use bulkhead_model::RoutingTable;
use bulkhead_replica::MemoryDisk;
use std::{
    cell::RefCell,
    fs, io,
    path::{Path, PathBuf},
};

#[derive(Clone)]
enum Source {
    Cells,
    Snapshot(String),
    /// The disk of each node, and a copy of its files.
    Volumes(Vec<(MemoryDisk, PathBuf)>),
}

#[derive(Default)]
pub struct Recoveries {
    sources: RefCell<Vec<Source>>,
}

pub fn disk(world: &mut World, id: HostId) -> &mut MemoryDisk {
    match world.hosts.get_mut(&id).map(|host| &mut host.program) {
        Some(Program::ControlPlane(_, disk, _)) => disk,
        _ => panic!("host {id} does not run the control plane"),
    }
}

fn copy_files(from: &Path, to: &Path) -> io::Result<()> {
    if !from.is_dir() {
        return fs::copy(from, to).map(drop);
    }
    fs::create_dir_all(to)?;
    fs::read_dir(from)?
        .try_for_each(|entry| entry.and_then(|entry| copy_files(&entry.path(), &to.join(entry.file_name()))))
}

/// Replaces the data of a stopped control plane. For a recovery it writes what `control-plane recover` writes, which itself needs real processes.
fn replace(world: &mut World, nodes: &[HostId], source: &Source) -> io::Result<()> {
    for (at, &id) in nodes.iter().enumerate() {
        let data = data(id);
        fs::remove_dir_all(&data)?;
        fs::create_dir(&data)?;
        *disk(world, id) = MemoryDisk::default();
        let mode = match source {
            Source::Volumes(volumes) => {
                *disk(world, id) = volumes[at].0.snapshot();
                copy_files(&volumes[at].1, &data)?;
                continue;
            }
            _ if at > 0 => BootstrapMode::Join,
            Source::Cells => BootstrapMode::Cells { nodes: Vec::new() },
            Source::Snapshot(file) => fs::copy(file, bootstrap::copy(&data)).map(|_| BootstrapMode::Copy)?,
        };
        mode.state(&data).map_err(io::Error::other)?;
    }
    Ok(())
}

impl Recoveries {
    async fn snapshot(&self, fleet: &Fleet) {
        let name = format!("directory-{}", fleet.history().events.len());
        let nodes = fleet.shape.control_planes();
        let file = format!("{name}.copy");
        if !fleet.command("snapshot", None, format!("control-plane backup {file}")).await.is_done() {
            return;
        }
        fleet.require(synced::has_name(&file), Rule::Truthful, || format!("a power cut would lose {file}"));
        let volumes = fleet.world.with(move |world| {
            let volume = |id| {
                let files = PathBuf::from(format!("{name}/{id}"));
                copy_files(&data(id), &files).expect("a writable directory");
                (disk(world, id).snapshot(), files)
            };
            nodes.into_iter().map(volume).collect()
        });
        let volumes = Source::Volumes(volumes.await);
        self.sources.borrow_mut().extend([Source::Snapshot(file.clone()), Source::Snapshot(file), volumes]);
    }
}

/// A recovery must wait for a lost cell until the operator writes it off.
fn check_all_heard(fleet: &Fleet, event: usize, is_announced: bool) {
    let history = fleet.history();
    let is_excused = exemptions::may_skip_lost_cell(&history, is_announced);
    for (cell, _) in history.lost.iter().filter(|(_, at)| **at <= history.events[event].began) {
        fleet.require(is_excused, Rule::Truthful, || format!("the recovery has finished without cell c{cell}"));
    }
}

async fn recover(fleet: &Fleet, source: Source, is_impatient: bool) {
    let event = fleet.begin("recover", None, String::new());
    let nodes = fleet.shape.control_planes();
    let is_announced = !matches!(source, Source::Volumes(_));
    let replaced = async {
        fleet.log(match &source {
            Source::Cells => "bulkhead control-plane recover --from-cells".into(),
            Source::Snapshot(file) => format!("bulkhead control-plane recover {file}"),
            Source::Volumes(volumes) => {
                format!("# the disks of the control plane go back to {}", volumes[0].1.display())
            }
        });
        let nodes = nodes.clone();
        fleet.world.order(move |world| replace(world, &nodes, &source).expect("a writable directory"));
        let cells = fleet.world.with(|world| Inventory::of(world, |_| true)).await;
        fleet.history_mut().at_recoveries.push((fleet.now(), cells));
        fleet.sleep(1_000).await;
        fleet.execute("health").await;
    };
    outage(fleet, "the control plane", nodes.clone(), Some(Down::Kill), replaced).await;
    for _ in 0..4 {
        fleet.sleep(1_000).await;
        match fleet.show::<Recovery>("control-plane recovery").await {
            Ok(recovery) if recovery.whole => {
                check_all_heard(fleet, event, is_announced);
                return fleet.end(event, Outcome::Done);
            }
            Ok(recovery) if !recovery.publishes && !recovery.unheard.is_empty() && is_impatient => {
                fleet.command("finish", None, "control-plane recovery --finish".into()).await;
            }
            Ok(_) | Err(_) => {}
        }
    }
}

/// Takes a snapshot now. Returns a function that loses the directory and recovers it from that snapshot.
pub async fn prepare(fleet: &Fleet) -> impl AsyncFnOnce() {
    let recoveries = Recoveries::default();
    recoveries.snapshot(fleet).await;
    let source = recoveries.sources.take().into_iter().next().expect("a snapshot");
    async move || recover(fleet, source, false).await
}

#[async_trait(?Send)]
impl Feature for Recoveries {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Operator.does("snapshot", 3), Actor::Operator.does("recover", 2)]
    }

    async fn set_up(&self, fleet: &Fleet) {
        self.snapshot(fleet).await;
    }

    fn incidents(&self) -> &'static [&'static str] {
        &["add-standby create-bucket 2000 lose-cell 50 recover", "move 800 add-standby 1500 lose-cell 50 recover"]
    }

    async fn act(&self, fleet: &Fleet, step: Step) {
        if step.action.name == "snapshot" {
            return self.snapshot(fleet).await;
        }
        let cell = fleet.target(step).await;
        let source =
            if step.one_in("from cells", 4) { Source::Cells } else { step.pick("source", &self.sources.borrow()) };
        let recovered = recover(fleet, source, step.one_in("finish", 2));
        // The same incident often takes a cell with it.
        if step.one_in("cell down", 4) {
            return outage(fleet, &format!("cell c{cell}"), fleet.shape.nodes(cell), Some(Down::Kill), recovered).await;
        }
        if step.one_in("cell lost", 4) {
            cells::lose(fleet, cell);
        }
        recovered.await;
    }

    async fn settle(&self, fleet: &Fleet, _: bool) -> Result<(), String> {
        let recovery: Recovery = fleet.show("control-plane recovery").await?;
        if recovery.whole { Ok(()) } else { Err(format!("the recovery waits for {:?}", recovery.waits_for)) }
    }

    /// A router that misses a recovery must not take the recovered table for one that it already has.
    async fn tear_down(&self, fleet: &Fleet) {
        if fleet.seed % 16 != 7 || fleet.provisioner.cells() != [1, 2, 3, 4] {
            return;
        }
        let table = async || ask::<RoutingTable>(fleet.shape.control_planes()[0], "/v1/routing").await;
        let oldest = self.sources.borrow()[0].clone();
        let recovered = async {
            let before = fleet.eventually(table).await.expect("the fleet has settled").version;
            recover(fleet, oldest, false).await;
            let after = fleet.eventually(table).await.map(|table| table.version);
            fleet.require(after.as_ref().is_ok_and(|after| *after > before), Rule::Settles, || {
                format!("routing version {after:?} follows {before}")
            });
        };
        outage(fleet, "the routers", ROUTERS.into(), None, recovered).await;
    }
}
