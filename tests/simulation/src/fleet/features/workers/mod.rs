//! Transfer workers in the fleet simulation. Workers copy the data of moves, standbys, backups and replication. They
//! crash, or lose the control plane and continue with outdated jobs. Data must pass only through its account's allowed
//! regions.

mod backups;
mod crashes;
mod replicas;
mod scenarios;

use super::{Action, Actor, Feature, Invariant, outages::run_with_outage};
use crate::{
    fleet::{
        layout::WORKERS_REPLICAS_STEP,
        plan::{ACCOUNT_COUNT, Step},
        programs::WORKER_HOSTS,
        scenario::Fleet,
    },
    host::CrashKind,
    net::HostId,
};
use async_trait::async_trait;
use std::time::Duration;
use tokio::time::timeout;

const KILL: &str = "kill-worker";
const ISOLATE: &str = "isolate-worker";
const BUSY_WORKER_FAULTS: &str = "faults of busy workers";
const ACCOUNTS_VIA_WORKERS: &str = "accounts carried by workers";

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
            WORKERS_REPLICAS_STEP,
            "workers-backups",
        ];

        let crashes = ["workers-die-moving", "workers-die-following", "workers-die-backing-up"];
        [KILL, ISOLATE].into_iter().chain(scenarios).chain(crashes).map(|name| Actor::Fault.action(name, 0)).collect()
    }

    fn extra_steps(&self, seed: u64) -> Vec<&'static str> {
        match seed % 3 {
            0 => vec![KILL, KILL],
            1 => vec![KILL, ISOLATE],
            _ => Vec::new(),
        }
    }

    fn required_counts(&self) -> &'static [&'static str] {
        &[BUSY_WORKER_FAULTS, ACCOUNTS_VIA_WORKERS]
    }

    async fn act(&self, fleet: &Fleet, step: Step) {
        match step.action.name {
            "workers-alone" => scenarios::stop_control_plane(fleet, step).await,
            "workers-stale" => scenarios::run_outdated_jobs(fleet).await,
            "workers-rewind" => scenarios::run_rewind_and_recovery(fleet).await,
            WORKERS_REPLICAS_STEP => replicas::run_outdated_job(fleet, step).await,
            "workers-backups" => backups::run_outdated_job(fleet).await,
            "workers-residency" => scenarios::run_residency(fleet).await,
            "workers-built-in" => scenarios::run_built_in_worker(fleet).await,
            "workers-die-moving" => crashes::crash_during_moves(fleet).await,
            "workers-die-following" => crashes::crash_during_standby_sync_and_replication(fleet, step).await,
            "workers-die-backing-up" => crashes::crash_during_backups_and_restores(fleet).await,
            _ => inject_fault_in_busy_worker(fleet, step).await,
        }
    }

    async fn check(&self, fleet: &Fleet) {
        for id in (0..ACCOUNT_COUNT).map(|account| fleet.account_id(account)) {
            let data_hosts = fleet.transfer_observer.hosts_that_carried_data(id);
            let is_allowed = fleet.layout.has_built_in_worker || data_hosts.iter().all(is_worker);
            fleet
                .require(is_allowed, Invariant::Resident, || format!("hosts {data_hosts:?} have carried data of {id}"));
            if data_hosts.iter().any(is_worker) {
                fleet.increment_counter(ACCOUNTS_VIA_WORKERS.into());
            }
        }
    }
}

fn is_worker(host: &HostId) -> bool {
    WORKER_HOSTS.as_flattened().contains(host)
}

/// Returns the first of these hosts to make a call about the account, or `None` if none does within three seconds.
async fn next_caller(fleet: &Fleet, account: usize, hosts: Vec<HostId>) -> Option<HostId> {
    let caller = fleet.transfer_observer.watch_calls(fleet.account_id(account), move |call| hosts.contains(&call.from));
    timeout(Duration::from_secs(3), caller).await.ok()?.ok()
}

async fn inject_fault_in_busy_worker(fleet: &Fleet, step: Step) {
    let Some(worker) = next_caller(fleet, step.account, WORKER_HOSTS.concat()).await else { return };
    fleet.increment_counter(BUSY_WORKER_FAULTS.into());
    fleet.sleep_ms(step.pick("delay", &[0, 10, 30, 100])).await;
    if step.action.name == ISOLATE {
        return isolate(fleet, worker, fleet.sleep_ms(step.pick("duration", &[3_000, 10_000, 14_000]))).await;
    }

    let crash_kind = step.pick("how", &[CrashKind::Kill, CrashKind::Power]);
    let duration_ms = step.pick("duration", &[0, 100, 2_000, 9_000]);
    run_with_outage(fleet, &format!("worker {worker}"), vec![worker], Some(crash_kind), fleet.sleep_ms(duration_ms))
        .await;
}

/// Cuts a worker off from the control plane, but not from the cells, until `during_partition` has finished.
async fn isolate(fleet: &Fleet, worker: HostId, during_partition: impl Future<Output = ()>) {
    fleet.record_fault(ISOLATE, None, format!("worker {worker}"));
    let links: Vec<_> = fleet.layout.control_plane_hosts().into_iter().map(|node| (worker, node)).collect();
    let cut_links = links.clone();
    fleet.world.submit(move |world| world.cut_links(cut_links));
    during_partition.await;
    fleet.log(format!("# back: worker {worker}"));
    fleet.world.submit(move |world| world.restore_links(&links));
}

async fn run_with_partition<T>(
    fleet: &Fleet,
    (group_a, group_b): (Vec<HostId>, Vec<HostId>),
    during_partition: impl Future<Output = T>,
) -> T {
    fleet.record_fault("partition", None, format!("hosts {group_a:?} from {group_b:?}"));
    let links: Vec<_> = group_a.iter().flat_map(|from| group_b.iter().map(move |to| (*from, *to))).collect();
    let cut_links = links.clone();
    fleet.world.submit(move |world| world.cut_links(cut_links));
    let result = during_partition.await;
    fleet.world.submit(move |world| world.restore_links(&links));
    result
}
