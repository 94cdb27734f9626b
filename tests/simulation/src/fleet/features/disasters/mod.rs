//! The first cell loses more than it is designed to survive, and the operator follows the runbook for a lost cell.

pub mod faults;
mod oracle;

use super::{Action, Actor, Feature, Rule, backup_store::Packs, backups, coding, objects};
use crate::{
    bays::mount_point,
    fleet::{
        history::MINUTE,
        plan::Step,
        programs::{NodeProgram, Program},
        scenario::Fleet,
        shape::{DISASTER, ERASURE_CODING, FIVE_VOTERS, SEVERAL_DISKS, THREE_VOTERS},
        tenant::Request,
    },
    host::Down,
    net::HostId,
};
use async_trait::async_trait;
use bulkhead_api::health::{Health, Kind};
use bulkhead_cell_index::keys::inline;
use bulkhead_replica::Reader as _;
use faults::Fault;
use oracle::{Object, Prospect, Remains};
use std::collections::BTreeSet;

/// The seeds from this one on run only a disaster.
pub const FIRST_SEED: u64 = 1_000_000;
/// A body in the index, one chunk, and two chunks.
const SIZES: [usize; 3] = [500, 9_000, 70_000];
/// The time for repair to finish, or to find that it cannot.
const REPAIR_MS: u64 = 90_000;

/// The actions that make up the run of such a seed.
pub fn actions_of(seed: u64) -> Vec<&'static str> {
    let voters = [THREE_VOTERS, FIVE_VOTERS].get((seed % 11) as usize).copied();
    let disks = if seed.is_multiple_of(2) { SEVERAL_DISKS } else { ERASURE_CODING };
    [DISASTER, disks].into_iter().chain(voters).collect()
}

#[derive(Default)]
pub struct Disasters(pub Packs);

#[async_trait(?Send)]
impl Feature for Disasters {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Fault.does(DISASTER, 0)]
    }

    async fn act(&self, fleet: &Fleet, _: Step) {
        let objects = fill(fleet, &self.0).await;
        let mut nodes = machines(fleet).await;
        let original = oracle::records(&nodes);
        let rng = &fleet.env.rng;
        let corrupted = [0, 1, 3][rng.below(3) as usize];
        original.iter().filter(|_| rng.below(8) < corrupted).for_each(oracle::Record::corrupt);
        let faults = Fault::choose(nodes.len(), rng);
        fleet.happen(DISASTER, None, format!("{faults:?}, and {corrupted} of 8 records are corrupted"));
        faults.iter().zip(&mut nodes).for_each(|(fault, node)| fault.apply(node));
        self.0.damage_some(rng);

        let remains = Remains::examine(nodes.clone(), &original, self.0.read());
        let prospects: Vec<_> = objects.iter().map(|object| remains.prospect(object)).collect();
        let is_recovered = follow_runbook(fleet, &Vec::from_iter(faults.into_iter().zip(nodes))).await;

        for (object, prospect) in objects.iter().zip(prospects).filter(|_| !fleet.is_broken.get()) {
            fleet.count(format!("objects {prospect:?}"));
            let result = fleet.within(REPAIR_MS, async || check(fleet, object, prospect).await).await;
            fleet.require(result.is_ok(), Rule::Recovered, || {
                format!("{} should be {prospect:?}: {result:?}", object.key)
            });
            if prospect == Prospect::Forgotten {
                fleet.require(is_recovered, Rule::Truthful, || format!("{} was lost without a warning", object.key));
                check_chunks_are_kept(fleet, object, &remains).await;
            }
        }
        check_cell_is_sound(fleet).await;
    }
}

async fn machines(fleet: &Fleet) -> Vec<NodeProgram> {
    let programs =
        fleet.world.with(|world| Vec::from_iter(world.hosts.values().map(|host| host.program.clone()))).await;
    let of_cell =
        |program| if let Program::Node(node) = program { Some(*node).filter(|node| node.cell() == 1) } else { None };
    programs.into_iter().filter_map(of_cell).collect()
}

async fn switch_off(fleet: &Fleet, hosts: Vec<HostId>) {
    fleet.world.with(move |world| hosts.into_iter().for_each(|host| world.stop(host, Down::Power))).await;
}

fn path(object_key: &str) -> String {
    format!("{}/{object_key}", objects::plain(0))
}

/// With `packs`, takes a backup after each object.
async fn write(fleet: &Fleet, prefix: &str, packs: Option<&Packs>) -> Vec<Object> {
    let chunks =
        async || BTreeSet::from_iter(oracle::records(&machines(fleet).await).iter().map(|record| record.id.whole()));
    let mut objects = Vec::new();
    for size in SIZES {
        let key = format!("{prefix}-{size}");
        let body: bytes::Bytes = key.bytes().cycle().take(size).collect();
        let before = chunks().await;
        let reply = fleet.send(0, Request::new("PUT", path(&key)).body(body.clone())).await;
        fleet.require(reply.is_done(), Rule::Settles, || format!("{key} is not stored: {reply}"));
        let mut backup = None;
        if let Some(packs) = packs {
            let earlier = packs.read();
            assert!(backups::back_up(fleet, 0).await);
            backup = Some(&packs.read() - &earlier);
        }
        objects.push(Object { key, body, chunks: &chunks().await - &before, backup, has_only_shards: false });
    }
    objects
}

/// Writes objects before a backup, after it, and while one AZ is down. Then the whole cell loses power.
async fn fill(fleet: &Fleet, packs: &Packs) -> Vec<Object> {
    let mut objects = write(fleet, "backed-up", Some(packs)).await;
    objects.extend(write(fleet, "replicated", None).await);
    if fleet.shape.is_coded(1) {
        coding::finish(fleet).await.expect("a healthy cell finishes coding");
        objects.iter_mut().for_each(|object| object.has_only_shards = true);
    }
    fleet.sleep(500).await;

    let first_az = fleet.env.rng.below(3) as usize;
    let (early, late) = fleet.shape.nodes(1).into_iter().partition(|host| host % 3 == first_az);
    switch_off(fleet, early).await;
    fleet.sleep(super::outages::NOTICED_MS).await;
    objects.extend(write(fleet, "recent", None).await);
    switch_off(fleet, late).await;
    objects
}

/// Returns whether the cell had to be formed again.
async fn follow_runbook(fleet: &Fleet, nodes: &[(Fault, NodeProgram)]) -> bool {
    let name = |node: &NodeProgram| format!("c1-{}", node.config.file.node);
    let mut lost = Vec::new();
    for (fault, node) in nodes {
        let host = node.host;
        fault.set_late_disk_mounted(node, false);
        if fault.loses_index() {
            lost.push(name(node));
            fleet.provisioner.salvaged.lock().insert(node.config.file.node, node.bays.clone());
        } else {
            fleet.world.order(move |world| world.start(host));
        }
    }
    fleet.sleep(2_000).await;

    let recovery = fleet.command("cell recover", None, "cell recover c1 --yes --wait 60".into()).await;
    fleet.require(recovery.is_done() || recovery.text.contains("needs no recovery"), Rule::Recovered, || {
        recovery.text.clone()
    });
    for (fault, node) in nodes {
        fault.set_late_disk_mounted(node, true);
        if *fault == Fault::LostDataDisk {
            let line = format!("disk replace {} {} --lost --yes", name(node), mount_point(0).display());
            fleet.command("disk replace", None, line).await;
        }
    }
    if !lost.is_empty() && !fleet.is_broken.get() {
        let told = fleet.command("replace", None, format!("node replace {} --lost --wait 150", lost.join(" "))).await;
        fleet.require(told.text.starts_with("Replaced node"), Rule::Recovered, || told.text.clone());
    }
    // The scrubs of the indexes, a census and the end of the old upload epochs become due.
    fleet.jump(26 * 60 * MINUTE).await;
    fleet.sleep(5_000).await;
    recovery.is_done()
}

async fn check(fleet: &Fleet, object: &Object, prospect: Prospect) -> Result<(), String> {
    let reply = fleet.send(0, Request::new("GET", path(&object.key))).await;
    fleet.require(!reply.is_done() || reply.body == object.body, Rule::Readable, || {
        format!("{} has wrong bytes", object.key)
    });
    let is_reported = fleet.execute("health").await.text.contains(&path(&object.key));
    let is_expected = match prospect {
        Prospect::Readable | Prospect::Repairable => reply.is_done() && !is_reported,
        Prospect::Damaged => !reply.is_done() && is_reported,
        Prospect::Forgotten => reply.status == 404,
    };
    if is_expected { Ok(()) } else { Err(format!("a read gives {reply}; reported by health: {is_reported}")) }
}

async fn check_chunks_are_kept(fleet: &Fleet, object: &Object, remains: &Remains) {
    // Only a census that starts after the old upload epochs have closed could free the chunks.
    fleet.jump(26 * 60 * MINUTE).await;
    fleet.sleep(5_000).await;

    let stores =
        fleet.world.with(|world| Vec::from_iter(world.hosts.keys().filter_map(|host| world.stores(*host)))).await;
    for chunk in object.chunks.intersection(&remains.intact) {
        let is_kept = stores.iter().any(|(_, chunks)| chunks.local().has(*chunk));
        fleet.require(is_kept, Rule::Recovered, || format!("chunk {chunk} of {} was freed", object.key));
        fleet.count("unknown chunks kept".into());
    }
}

/// Checks that the cell has all its voters and only intact indexes, and takes writes.
async fn check_cell_is_sound(fleet: &Fleet) {
    let result = fleet.within(REPAIR_MS, async || {
        for host in machines(fleet).await.into_iter().map(|node| node.host) {
            let (replica, _) = fleet.world.with(move |world| world.stores(host)).await.ok_or("a node is down")?;
            let status = replica.status();
            let view = replica.local_view();
            let mut bodies = view.cursor(inline::FAMILY);
            bodies.seek(&[]).map_err(|error| error.to_string())?;
            let is_intact = bodies.entry().is_some_and(|(key, _)| view.get(inline::FAMILY, key).is_ok());
            if !is_intact || !status.ready || status.voters.len() != fleet.shape.blueprint().voters() as usize {
                return Err(format!("host {host}: intact: {is_intact}, {status:?}"));
            }
        }
        let problems = fleet.show::<Health>("health").await?.problems;
        let is_open = |kind| [Kind::IndexDamaged, Kind::NodeDown, Kind::NodeWaits, Kind::CellDown].contains(&kind);
        problems.into_iter().find(|problem| is_open(problem.kind)).map_or(Ok(()), |problem| Err(problem.what))
    });
    let result = result.await;
    fleet.require(result.is_ok(), Rule::Recovered, || format!("{result:?}"));

    let reply = fleet.insist(0, Request::new("PUT", path("afterwards")).body(vec![0; SIZES[2]])).await;
    fleet.require(reply.is_done(), Rule::Recovered, || format!("a new object is not stored: {reply}"));
}
