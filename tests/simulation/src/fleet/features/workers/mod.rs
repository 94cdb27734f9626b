//! Transfer workers in the fleet simulation. Workers copy the data of moves, standbys, backups and replication. They
//! crash, or are cut off from the control plane and continue with outdated jobs, which the control plane has since
//! ended or reassigned. Data must pass only through its account's allowed regions.

mod backups;
mod crashes;
mod replication;
mod scenarios;

use super::{Action, Actor, Feature, Invariant, outages::run_with_outage};
use crate::{
    fleet::{
        layout::WORKERS_REPLICATION_STEP,
        programs::WORKER_HOSTS,
        run::Fleet,
        steps::{ACCOUNT_COUNT, Step},
    },
    host::CrashKind,
    net::HostId,
};
use async_trait::async_trait;
use std::time::Duration;
use tokio::time::timeout;

const KILL_WORKER: &str = "kill-worker";
const ISOLATE_WORKER: &str = "isolate-worker";
const BUSY_WORKER_FAULTS_COUNTER: &str = "faults of busy workers";
const ACCOUNTS_COPIED_BY_WORKERS_COUNTER: &str = "accounts carried by workers";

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
            WORKERS_REPLICATION_STEP,
            "workers-backups",
        ];

        let crashes = ["workers-die-moving", "workers-die-following", "workers-die-backing-up"];
        [KILL_WORKER, ISOLATE_WORKER]
            .into_iter()
            .chain(scenarios)
            .chain(crashes)
            .map(|name| Actor::Fault.action(name, 0))
            .collect()
    }

    fn extra_actions(&self, seed: u64) -> Vec<&'static str> {
        match seed % 3 {
            0 => vec![KILL_WORKER, KILL_WORKER],
            1 => vec![KILL_WORKER, ISOLATE_WORKER],
            _ => Vec::new(),
        }
    }

    fn required_coverage_counters(&self) -> &'static [&'static str] {
        &[BUSY_WORKER_FAULTS_COUNTER, ACCOUNTS_COPIED_BY_WORKERS_COUNTER]
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        match step.action.name {
            "workers-alone" => scenarios::stop_control_plane(fleet, step).await,
            "workers-stale" => scenarios::run_outdated_jobs(fleet).await,
            "workers-rewind" => scenarios::run_rewind_and_recovery(fleet).await,
            WORKERS_REPLICATION_STEP => replication::run_outdated_job(fleet, step).await,
            "workers-backups" => backups::run_outdated_job(fleet).await,
            "workers-residency" => scenarios::check_data_residency(fleet).await,
            "workers-built-in" => scenarios::check_built_in_worker(fleet).await,
            "workers-die-moving" => crashes::crash_during_moves(fleet).await,
            "workers-die-following" => crashes::crash_during_standby_sync_and_replication(fleet, step).await,
            "workers-die-backing-up" => crashes::crash_during_backups_and_restores(fleet).await,
            _ => inject_fault_in_busy_worker(fleet, step).await,
        }
    }

    async fn check_invariants(&self, fleet: &Fleet) {
        for id in (0..ACCOUNT_COUNT).map(|account| fleet.account_id(account)) {
            let data_hosts = fleet.transfer_observer.hosts_that_carried_data(id);
            let is_allowed = fleet.layout.has_built_in_worker || data_hosts.iter().all(is_worker);
            fleet.require(is_allowed, Invariant::DataResidency, || {
                format!("hosts {data_hosts:?} have carried data of {id}")
            });
            if data_hosts.iter().any(is_worker) {
                fleet.increment_counter(ACCOUNTS_COPIED_BY_WORKERS_COUNTER.into());
            }
        }
    }
}

fn is_worker(host: &HostId) -> bool {
    WORKER_HOSTS.as_flattened().contains(host)
}

/// Returns the first of these hosts to make a transfer call about the account to a cell, or `None` if none does within
/// three seconds.
async fn wait_for_transfer_call_from(fleet: &Fleet, account: usize, hosts: Vec<HostId>) -> Option<HostId> {
    let caller = fleet.transfer_observer.watch_calls(fleet.account_id(account), move |call| hosts.contains(&call.from));
    timeout(Duration::from_secs(3), caller).await.ok()?.ok()
}

async fn inject_fault_in_busy_worker(fleet: &Fleet, step: Step) {
    let Some(worker) = wait_for_transfer_call_from(fleet, step.account, WORKER_HOSTS.concat()).await else { return };
    fleet.increment_counter(BUSY_WORKER_FAULTS_COUNTER.into());
    fleet.sleep_ms(step.pick("delay", &[0, 10, 30, 100])).await;
    if step.action.name == ISOLATE_WORKER {
        return isolate_from_control_plane(
            fleet,
            worker,
            fleet.sleep_ms(step.pick("duration", &[3_000, 10_000, 14_000])),
        )
        .await;
    }

    let crash_kind = step.pick("how", &[CrashKind::Kill, CrashKind::Power]);
    let duration_ms = step.pick("duration", &[0, 100, 2_000, 9_000]);
    run_with_outage(fleet, &format!("worker {worker}"), vec![worker], Some(crash_kind), fleet.sleep_ms(duration_ms))
        .await;
}

/// Cuts a worker off from the control plane, but not from the cells, until `during_partition` has finished.
async fn isolate_from_control_plane(fleet: &Fleet, worker: HostId, during_partition: impl Future<Output = ()>) {
    fleet.record_fault(ISOLATE_WORKER, None, format!("worker {worker}"));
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
