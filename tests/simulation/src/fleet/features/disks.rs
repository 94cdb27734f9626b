//! Disks fail, hang, are unmounted or emptied, and return. The operator adds and replaces disks.

use super::{Action, Actor, Feature, Rule, leaks, objects, outages::outage};
use crate::{
    bays::{Bays, Defect, INSTALLED, bay_of, mount_point},
    fleet::{
        oracle::exemptions,
        plan::Step,
        programs::{Cell, Program},
        scenario::Fleet,
        shape::SEVERAL_DISKS,
    },
    host::Down,
    net::HostId,
    settle::absent,
};
use async_trait::async_trait;
use bulkhead_api::health::Health;
use bulkhead_model::api::cell::{NodeDisk, NodeDiskState, NodeStorage};
use std::cell::RefCell;

const DEFECTS: [(&str, Defect); 4] = [
    ("fail-disk", Defect::Failed),
    ("hang-disk", Defect::Hung),
    ("unmount-disk", Defect::Unmounted),
    ("empty-disk", Defect::Emptied),
];
const START_WITHOUT: &str = "start-without-disks";
const ADD: &str = "add-disk";
const REPLACE: &str = "replace-disk";
const REBUILT: &str = "disks rebuilt without a restart";
const RETURNED: &str = "disks that returned";

/// The time to detect a hung disk and copy its chunks. It is shorter than the interval of the regular census.
const REPAIRED_MS: u64 = 40_000;

#[derive(Default)]
pub struct Disks {
    /// The hosts and bays for which `disk add` has succeeded.
    added: RefCell<Vec<(HostId, usize)>>,
}

struct Server {
    host: HostId,
    cell: Cell,
    /// The node's name in commands.
    name: String,
    bays: Bays,
}

#[async_trait(?Send)]
impl Feature for Disks {
    fn actions(&self) -> Vec<Action> {
        let names = DEFECTS.map(|(name, _)| name).into_iter().chain([START_WITHOUT, ADD, SEVERAL_DISKS]);
        names.map(|name| Actor::Fault.does(name, 0)).collect()
    }

    fn extra_steps(&self, seed: u64) -> Vec<&'static str> {
        let disks = DEFECTS.map(|(name, _)| name).into_iter().chain([ADD, SEVERAL_DISKS]);
        disks.filter(|_| seed % 14 == 5).collect()
    }

    fn required_counts(&self) -> &'static [&'static str] {
        &[ADD, REPLACE, REBUILT, RETURNED]
    }

    async fn act(&self, fleet: &Fleet, step: Step) {
        if step.action.name == START_WITHOUT {
            return start_without_disks(fleet, step).await;
        }
        let defect = DEFECTS.iter().find(|(name, _)| *name == step.action.name).map(|(_, defect)| *defect);
        if fleet.shape.data_disks == 0 || defect.is_none() && step.action.name != ADD {
            return;
        }
        // A write is acknowledged with two copies, so only one AZ of the first cell loses copies.
        let is_permanent = step.is_aimed() || defect == Some(Defect::Emptied) || step.one_in("permanent", 3);
        let nodes = match is_permanent {
            true => fleet.shape.nodes(1).into_iter().step_by(3).collect(),
            false => fleet.shape.nodes(fleet.target(step).await),
        };
        write_chunks(fleet, step).await;
        let Some(server) = server(fleet, step.pick("node", &nodes)).await else { return };
        let change = async {
            match defect {
                Some(defect) => break_disk(fleet, step, &server, defect, is_permanent).await,
                None => self.add(fleet, &server).await,
            }
        };
        let power_cut = async {
            if !step.is_aimed() && step.one_in("power cut", 3) {
                fleet.sleep(step.pick("delay", &[10, 25, 300, 2_000])).await;
                outage(fleet, &server.name, vec![server.host], Some(Down::Power), fleet.sleep(200)).await;
            }
        };
        futures::future::join3(change, power_cut, write_chunks(fleet, step)).await;
    }

    async fn settle(&self, fleet: &Fleet, _: bool) -> Result<(), String> {
        let servers = servers(fleet).await;
        let mut result = Ok(());
        for server in &servers {
            if !reopen_working_disks(fleet, server).await? {
                result = Err(format!("a blank disk of {} is not in service yet", server.name));
            }
        }
        for server in &servers {
            let defective: Vec<_> = (0..server.bays.count()).filter(|bay| server.bays.defect(*bay).is_some()).collect();
            if !defective.is_empty() {
                check_outage(fleet, server, &defective).await?;
                defective.into_iter().for_each(|bay| server.bays.exchange(bay));
                result = Err(format!("{} has new disks", server.name));
            }
        }
        result
    }

    async fn check(&self, fleet: &Fleet) {
        for server in servers(fleet).await {
            let added = self.added.borrow().clone().into_iter().filter(|(host, _)| *host == server.host);
            let expected: Vec<_> = (0..INSTALLED).chain(added.map(|(_, bay)| bay)).collect();
            let complete = fleet.eventually(async || {
                let used = bays_in_service(&server).await?;
                match expected.iter().find(|bay| !used.contains(bay)) {
                    Some(bay) => Err(format!("disk {bay} is not in service")),
                    None => has_all_copies(fleet, server.host).await,
                }
            });
            let complete = complete.await;
            fleet.require(complete.is_ok(), Rule::Redundant, || format!("{}: {complete:?}", server.name));
        }
    }
}

impl Disks {
    async fn add(&self, fleet: &Fleet, server: &Server) {
        let Some(bay) = server.bays.insert() else { return };
        let line = format!("disk add {} {}", server.name, mount_point(bay).display());
        if fleet.command(ADD, None, line).await.is_done() {
            self.added.borrow_mut().push((server.host, bay));
        }
    }
}

async fn server(fleet: &Fleet, host: HostId) -> Option<Server> {
    let program = fleet.world.with(move |world| Some(world.hosts.get(&host)?.program.clone())).await?;
    let Program::Node(node) = program else { return None };
    Some(Server {
        host,
        cell: node.cell(),
        name: format!("c{}-{}", node.cell(), node.config.file.node),
        bays: node.bays,
    })
}

/// The machines with several disks. Runs without any take no time here, so that recorded runs stay the same.
async fn servers(fleet: &Fleet) -> Vec<Server> {
    let hosts = fleet.provisioner.cells().into_iter().flat_map(|cell| fleet.shape.nodes(cell));
    let servers = hosts.filter(|_| fleet.shape.data_disks > 0).map(|host| server(fleet, host));
    futures::future::join_all(servers).await.into_iter().flatten().collect()
}

async fn write_chunks(fleet: &Fleet, step: Step) {
    for _ in 0..if step.is_aimed() { 8 } else { 2 } {
        let write = objects::new_write(fleet, step.account, objects::versioned(step.account), "third", true);
        objects::put(fleet, step, write, |request| request).await;
    }
}

async fn break_disk(fleet: &Fleet, step: Step, server: &Server, defect: Defect, is_permanent: bool) {
    // The first disk always returns, so that the node has room for its chunks.
    let working = (usize::from(is_permanent)..INSTALLED).filter(|bay| server.bays.defect(*bay).is_none());
    let Some(bay) = step.pick_any("disk", &working.collect::<Vec<_>>()) else { return };
    let subject = format!("disk {bay} of {}", server.name);
    fleet.happen(step.action.name, None, subject.clone());
    server.bays.set_defect(bay, Some(defect));
    if !is_permanent {
        fleet.sleep(step.pick("duration", &[300, 3_000, 6_000, 20_000])).await;
        server.bays.set_defect(bay, None);
        fleet.happen(RETURNED, None, subject);
    }
}

/// Restarts a cell with most of its disks unmounted. Some chunks then have no reachable copy, but they are not lost.
async fn start_without_disks(fleet: &Fleet, step: Step) {
    write_chunks(fleet, step).await;
    let cell = fleet.target(step).await;
    let mut servers = servers(fleet).await;
    servers.retain(|server| server.cell == cell);
    let set = |defect| (1..INSTALLED).for_each(|bay| servers.iter().for_each(|one| one.bays.set_defect(bay, defect)));
    set(Some(Defect::Unmounted));
    outage(fleet, &format!("cell c{cell}"), fleet.shape.nodes(cell), Some(Down::Power), async {}).await;
    fleet.sleep(20_000).await;
    set(None);
    fleet.happen(RETURNED, None, format!("all of c{cell}"));
}

async fn list(server: &Server) -> Result<Vec<(usize, NodeDisk)>, String> {
    let disks = leaks::ask::<NodeStorage>(server.host, "/admin/v1/storage").await?.disks;
    Ok(disks.into_iter().filter_map(|disk| Some((bay_of(disk.path.as_ref())?, disk))).collect())
}

async fn bays_in_service(server: &Server) -> Result<Vec<usize>, String> {
    Ok(list(server).await?.into_iter().filter(|(_, disk)| disk.state.is_in_service()).map(|(bay, _)| bay).collect())
}

/// Puts blank disks into service, and retries those that had errors. Hung and unmounted disks must return by themselves.
/// Returns false if a blank disk was refused, for example because the node has not noticed the old one's failure yet.
async fn reopen_working_disks(fleet: &Fleet, server: &Server) -> Result<bool, String> {
    let mut are_replaced = true;
    for (bay, disk) in list(server).await?.into_iter().filter(|(bay, _)| server.bays.defect(*bay).is_none()) {
        let arguments = format!("{} {}", server.name, mount_point(bay).display());
        if server.bays.is_blank(bay) {
            let lost = if exemptions::has_damage(&fleet.history()) { "--lost" } else { "" };
            let line = format!("disk replace {arguments} {lost} --yes");
            are_replaced &= fleet.command(REPLACE, None, line).await.is_done();
        } else if matches!(disk.state, NodeDiskState::Failed | NodeDiskState::Suspect) {
            fleet.command("retry-disk", None, format!("disk add {arguments}")).await;
        }
    }
    Ok(are_replaced)
}

/// Checks that the node rebuilds the chunks of defective disks by itself, and that `health` still reports the disks.
async fn check_outage(fleet: &Fleet, server: &Server, defective: &[usize]) -> Result<(), String> {
    let rebuilt = fleet.within(REPAIRED_MS, async || {
        match bays_in_service(server).await?.iter().find(|bay| defective.contains(bay)) {
            Some(bay) => Err(format!("the defective disk {bay} is in service")),
            None => has_all_copies(fleet, server.host).await,
        }
    });
    let rebuilt = rebuilt.await;
    fleet.require(rebuilt.is_ok(), Rule::Redundant, || format!("{}: {rebuilt:?}", server.name));
    fleet.count(REBUILT.into());
    fleet.sleep(super::outages::NOTICED_MS).await;
    let problems = fleet.show::<Health>("health").await?.problems;
    let is_reported = defective.iter().all(|bay| {
        let path = mount_point(*bay).display().to_string();
        problems.iter().any(|one| one.subject.contains(&server.name) && one.what.contains(&path))
    });
    let is_retired = !fleet.provisioner.cells().contains(&server.cell);
    fleet.require(is_reported || is_retired, Rule::Health, || {
        format!("a disk of {} is out, but {problems:?}", server.name)
    });
    Ok(())
}

/// Compares the node's chunks with its index, without relying on the node's own census.
pub async fn has_all_copies(fleet: &Fleet, host: HostId) -> Result<(), String> {
    let (replica, chunks) = fleet.world.with(move |world| world.stores(host)).await.ok_or("the node is down")?;
    match absent(&replica, &chunks).len() {
        missing @ 1.. if !exemptions::has_damage(&fleet.history()) => {
            Err(format!("host {host} lacks {missing} chunks"))
        }
        _ => Ok(()),
    }
}
