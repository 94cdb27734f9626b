//! Transfer workers crash, or lose the control plane and continue with outdated jobs. Data passes only through its account's regions.

mod backups;
mod crashes;
mod replicas;
mod scenarios;

use super::{Action, Actor, Feature, Rule, outages::outage};
use crate::{
    fleet::{
        plan::{ACCOUNTS, Step},
        programs::WORKERS,
        scenario::Fleet,
    },
    host::Down,
    net::HostId,
};
use async_trait::async_trait;
use std::time::Duration;
use tokio::time::timeout;

const KILL: &str = "kill-worker";
const ISOLATE: &str = "isolate-worker";
const HIT: &str = "faults of busy workers";
const BY_WORKERS: &str = "accounts carried by workers";

pub struct Workers;

#[async_trait(?Send)]
impl Feature for Workers {
    fn actions(&self) -> Vec<Action> {
        let scenarios = [
            "workers-alone",
            "workers-stale",
            "workers-rewind",
            "workers-residency",
            "workers-built-in",
            "workers-replicas",
            "workers-backups",
        ];
        let crashes = ["workers-die-moving", "workers-die-following", "workers-die-backing-up"];
        [KILL, ISOLATE].into_iter().chain(scenarios).chain(crashes).map(|name| Actor::Fault.does(name, 0)).collect()
    }

    fn extra_steps(&self, seed: u64) -> Vec<&'static str> {
        match seed % 3 {
            0 => vec![KILL, KILL],
            1 => vec![KILL, ISOLATE],
            _ => Vec::new(),
        }
    }

    fn required_counts(&self) -> &'static [&'static str] {
        &[HIT, BY_WORKERS]
    }

    async fn act(&self, fleet: &Fleet, step: Step) {
        match step.action.name {
            "workers-alone" => scenarios::stop_control_plane(fleet, step).await,
            "workers-stale" => scenarios::outdated_jobs(fleet).await,
            "workers-rewind" => scenarios::rewind_and_recovery(fleet).await,
            "workers-replicas" => replicas::outdated_job(fleet, step).await,
            "workers-backups" => backups::outdated_job(fleet).await,
            "workers-residency" => scenarios::residency(fleet).await,
            "workers-built-in" => scenarios::built_in(fleet).await,
            "workers-die-moving" => crashes::moves(fleet).await,
            "workers-die-following" => crashes::standbys_and_replication(fleet, step).await,
            "workers-die-backing-up" => crashes::backups_and_restores(fleet).await,
            _ => hit_busy_worker(fleet, step).await,
        }
    }

    async fn check(&self, fleet: &Fleet) {
        for id in (0..ACCOUNTS).map(|account| fleet.id(account)) {
            let carriers = fleet.traffic.carriers(id);
            let is_allowed = fleet.shape.has_built_in_worker || carriers.iter().all(is_worker);
            fleet.require(is_allowed, Rule::Resident, || format!("hosts {carriers:?} have carried data of {id}"));
            if carriers.iter().any(is_worker) {
                fleet.count(BY_WORKERS.into());
            }
        }
    }
}

fn is_worker(host: &HostId) -> bool {
    WORKERS.as_flattened().contains(host)
}

/// The next of these hosts to make a call about the account, if one does within three seconds.
async fn next_caller(fleet: &Fleet, account: usize, hosts: Vec<HostId>) -> Option<HostId> {
    let caller = fleet.traffic.trap(fleet.id(account), move |sent| hosts.contains(&sent.from));
    timeout(Duration::from_secs(3), caller).await.ok()?.ok()
}

async fn hit_busy_worker(fleet: &Fleet, step: Step) {
    let Some(worker) = next_caller(fleet, step.account, WORKERS.concat()).await else { return };
    fleet.count(HIT.into());
    fleet.sleep(step.pick("delay", &[0, 10, 30, 100])).await;
    if step.action.name == ISOLATE {
        return isolate(fleet, worker, fleet.sleep(step.pick("duration", &[3_000, 10_000, 14_000]))).await;
    }
    let how = step.pick("how", &[Down::Kill, Down::Power]);
    let ms = step.pick("duration", &[0, 100, 2_000, 9_000]);
    outage(fleet, &format!("worker {worker}"), vec![worker], Some(how), fleet.sleep(ms)).await;
}

/// Cuts a worker off from the control plane, but not from the cells, until `during` has finished.
async fn isolate(fleet: &Fleet, worker: HostId, during: impl Future<Output = ()>) {
    fleet.happen(ISOLATE, None, format!("worker {worker}"));
    let links: Vec<_> = fleet.shape.control_planes().into_iter().map(|node| (worker, node)).collect();
    let same = links.clone();
    fleet.world.order(move |world| world.cut(same));
    during.await;
    fleet.log(format!("# back: worker {worker}"));
    fleet.world.order(move |world| world.reconnect(&links));
}

async fn separate<T>(fleet: &Fleet, (one, other): (Vec<HostId>, Vec<HostId>), during: impl Future<Output = T>) -> T {
    fleet.happen("partition", None, format!("hosts {one:?} from {other:?}"));
    let links: Vec<_> = one.iter().flat_map(|from| other.iter().map(move |to| (*from, *to))).collect();
    let same = links.clone();
    fleet.world.order(move |world| world.cut(same));
    let result = during.await;
    fleet.world.order(move |world| world.reconnect(&links));
    result
}
