//! Control plane recovery in the fleet simulation. The directory (the control plane's database) is lost and recovered
//! from a snapshot or from the cells, or its disks are rolled back to an earlier state.

use super::{Action, Actor, Feature, Invariant, cells, leaks::admin_get, outages::run_with_outage};
use crate::{
    fleet::{
        fsync,
        history::Outcome,
        oracle::{exemptions, inventory::Inventory},
        programs::{Program, ROUTER_HOSTS, data_dir},
        run::Fleet,
        sites::copy_files,
        steps::Step,
        world::SimulatedWorld,
    },
    host::CrashKind,
    net::HostId,
};
use async_trait::async_trait;
use bulkhead_api::RecoveryStatus;
use bulkhead_hosting::bootstrap::{self, BootstrapMode};
use bulkhead_model::RoutingTable;
use bulkhead_raft_store::MemoryDisk;
use std::{cell::RefCell, fs, io, path::PathBuf};

#[derive(Clone)]
enum RecoverySource {
    Cells,
    Snapshot(String),
    /// For each control-plane node, an earlier copy of its simulated disk, and the path of a copy of its data
    /// directory.
    DiskCopies(Vec<(MemoryDisk, PathBuf)>),
}

#[derive(Default)]
pub struct Recoveries {
    sources: RefCell<Vec<RecoverySource>>,
}

pub fn control_plane_disk(world: &mut SimulatedWorld, id: HostId) -> &mut MemoryDisk {
    match world.hosts.get_mut(&id).map(|host| &mut host.program) {
        Some(Program::ControlPlane(_, disk, _)) => disk,
        _ => panic!("host {id} does not run the control plane"),
    }
}

/// Replaces the data of a stopped control plane. For a recovery it writes the same files as `control-plane recover`,
/// because that command needs real processes.
fn replace_data(world: &mut SimulatedWorld, nodes: &[HostId], source: &RecoverySource) -> io::Result<()> {
    for (index, &id) in nodes.iter().enumerate() {
        let dir = data_dir(id);
        fs::remove_dir_all(&dir)?;
        fs::create_dir(&dir)?;
        *control_plane_disk(world, id) = MemoryDisk::default();

        let mode = match source {
            RecoverySource::DiskCopies(disk_copies) => {
                *control_plane_disk(world, id) = disk_copies[index].0.deep_clone();
                copy_files(&disk_copies[index].1, &dir)?;
                continue;
            }
            _ if index > 0 => BootstrapMode::Join,
            RecoverySource::Cells => BootstrapMode::FromCells { nodes: Vec::new() },
            RecoverySource::Snapshot(file) => {
                fs::copy(file, bootstrap::snapshot_path(&dir)).map(|_| BootstrapMode::FromSnapshot)?
            }
        };

        mode.save(&dir).map_err(io::Error::other)?;
    }

    Ok(())
}

impl Recoveries {
    async fn save_recovery_sources(&self, fleet: &Fleet) {
        let name = format!("directory-{}", fleet.history().events.len());
        let nodes = fleet.layout.control_plane_hosts();
        let file = format!("{name}.copy");
        if !fleet.run_cli_and_record("snapshot", None, format!("control-plane backup {file}")).await.is_success() {
            return;
        }

        fleet.require(fsync::is_entry_durable(&file), Invariant::CommandsReportAccurately, || {
            format!("a power cut would lose {file}")
        });
        let disk_copies = fleet.world.submit_and_wait(move |world| {
            let copy_disk = |id| {
                let copy_dir = PathBuf::from(format!("{name}/{id}"));
                copy_files(&data_dir(id), &copy_dir).expect("a writable directory");
                (control_plane_disk(world, id).deep_clone(), copy_dir)
            };
            nodes.into_iter().map(copy_disk).collect()
        });

        let disk_copies = RecoverySource::DiskCopies(disk_copies.await);
        self.sources.borrow_mut().extend([
            RecoverySource::Snapshot(file.clone()),
            RecoverySource::Snapshot(file),
            disk_copies,
        ]);
    }
}

/// Checks that a directory recovery waited for every lost cell, unless the operator has written that cell off (declared
/// it permanently lost).
fn check_no_lost_cell_skipped(fleet: &Fleet, event_index: usize, used_recover_command: bool) {
    let history = fleet.history();
    let may_skip_lost_cell = exemptions::recovery_may_skip_lost_cell(&history, used_recover_command);
    for (cell, _) in
        history.lost_cells.iter().filter(|(_, lost_at)| **lost_at <= history.events[event_index].started_at)
    {
        fleet.require(may_skip_lost_cell, Invariant::CommandsReportAccurately, || {
            format!("the recovery has finished without cell c{cell}")
        });
    }
}

async fn recover(fleet: &Fleet, source: RecoverySource, skips_unresponsive_cells: bool) {
    let event_index = fleet.begin_event("recover", None, String::new());
    let nodes = fleet.layout.control_plane_hosts();
    let used_recover_command = !matches!(source, RecoverySource::DiskCopies(_));
    let replace_directory_data = async {
        fleet.log(match &source {
            RecoverySource::Cells => "bulkhead control-plane recover --from-cells".into(),
            RecoverySource::Snapshot(file) => format!("bulkhead control-plane recover {file}"),
            RecoverySource::DiskCopies(disk_copies) => {
                format!("# the disks of the control plane go back to {}", disk_copies[0].1.display())
            }
        });

        let nodes = nodes.clone();
        fleet.world.submit(move |world| replace_data(world, &nodes, &source).expect("a writable directory"));
        let inventory = fleet.world.submit_and_wait(|world| Inventory::from_cells(world, |_| true)).await;
        fleet.history_mut().inventories_at_recovery.push((fleet.now_ms(), inventory));
        fleet.sleep_ms(1_000).await;
        fleet.run_cli("health").await;
    };

    run_with_outage(fleet, "the control plane", nodes.clone(), Some(CrashKind::Kill), replace_directory_data).await;
    for _ in 0..4 {
        fleet.sleep_ms(1_000).await;
        match fleet.query_cli::<RecoveryStatus>("control-plane recovery").await {
            Ok(recovery) if recovery.is_complete => {
                check_no_lost_cell_skipped(fleet, event_index, used_recover_command);
                return fleet.end_event(event_index, Outcome::Succeeded);
            }
            Ok(recovery)
                if !recovery.publishes_routes
                    && !recovery.unresponsive_cells.is_empty()
                    && skips_unresponsive_cells =>
            {
                fleet.run_cli_and_record("finish", None, "control-plane recovery --finish".into()).await;
            }
            Ok(_) | Err(_) => {}
        }
    }
}

/// Takes a snapshot now. Returns a function that loses the directory and recovers it from that snapshot.
pub async fn prepare_recovery(fleet: &Fleet) -> impl AsyncFnOnce() {
    let recoveries = Recoveries::default();
    recoveries.save_recovery_sources(fleet).await;
    let source = recoveries.sources.take().into_iter().next().expect("a snapshot");
    async move || recover(fleet, source, false).await
}

#[async_trait(?Send)]
impl Feature for Recoveries {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Operator.action("snapshot", 3), Actor::Operator.action("recover", 2)]
    }

    async fn set_up(&self, fleet: &Fleet) {
        self.save_recovery_sources(fleet).await;
    }

    fn scripted_scenarios(&self) -> &'static [&'static str] {
        &["add-standby create-bucket 2000 lose-cell 50 recover", "move 800 add-standby 1500 lose-cell 50 recover"]
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        if step.action.name == "snapshot" {
            return self.save_recovery_sources(fleet).await;
        }

        let cell = fleet.pick_affected_cell(step).await;
        let source = if step.with_chance_one_in("from cells", 4) {
            RecoverySource::Cells
        } else {
            step.pick("source", &self.sources.borrow())
        };

        let recovery = recover(fleet, source, step.with_chance_one_in("finish", 2));
        // Sometimes stop or destroy a cell too, because a real incident that destroys the directory often affects a
        // cell.
        if step.with_chance_one_in("cell down", 4) {
            return run_with_outage(
                fleet,
                &format!("cell c{cell}"),
                fleet.layout.initial_node_hosts(cell),
                Some(CrashKind::Kill),
                recovery,
            )
            .await;
        }

        if step.with_chance_one_in("cell lost", 4) {
            cells::destroy_cell_if_allowed(fleet, cell);
        }
        recovery.await;
    }

    async fn follow_runbook(&self, fleet: &Fleet, _: bool) -> Result<(), String> {
        let recovery: RecoveryStatus = fleet.query_cli("control-plane recovery").await?;
        if recovery.is_complete { Ok(()) } else { Err(format!("the recovery waits for {:?}", recovery.blockers)) }
    }

    /// Checks that the routing table's version increases across a directory recovery, so that a router that missed the
    /// recovery does not mistake the new table for one that it already has.
    async fn run_destructive_checks(&self, fleet: &Fleet) {
        if fleet.seed % 16 != 7 || fleet.provisioner.cells() != [1, 2, 3, 4] {
            return;
        }

        let fetch_routing_table =
            async || admin_get::<RoutingTable>(fleet.layout.control_plane_hosts()[0], "/v1/routing").await;
        let oldest_source = self.sources.borrow()[0].clone();
        let recovery = async {
            let version_before = fleet.eventually(fetch_routing_table).await.expect("the fleet has settled").version;
            recover(fleet, oldest_source, false).await;
            let version_after = fleet.eventually(fetch_routing_table).await.map(|table| table.version);
            fleet.require(
                version_after.as_ref().is_ok_and(|version_after| *version_after > version_before),
                Invariant::OperationsFinish,
                || format!("routing version {version_after:?} follows {version_before}"),
            );
        };

        run_with_outage(fleet, "the routers", ROUTER_HOSTS.into(), None, recovery).await;
    }
}
