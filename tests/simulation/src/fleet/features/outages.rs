//! Outages in the fleet simulation: processes, cells and regions crash or are partitioned, external services fail, and
//! the time jumps forward.

use super::{Action, Actor, Feature};
use crate::{
    fleet::{
        history::{DAY_MS, MINUTE_MS},
        programs::{ROUTER_HOSTS, WORKER_HOSTS, region_index},
        run::Fleet,
        steps::Step,
    },
    host::CrashKind,
    net::{CLIENT_HOST, HostId, host_address},
};
use async_trait::async_trait;
use axum::{
    Router,
    extract::Request,
    middleware::{self, Next},
    response::{IntoResponse as _, Response},
};
use bulkhead_service::http::{ListenerOptions, serve};
use http::StatusCode;
use parking_lot::Mutex;
use std::sync::Arc;

/// The time within which `health` must report a fault.
pub const HEALTH_DETECTION_MS: u64 = 10_000;

pub struct Outages;

#[async_trait(?Send)]
impl Feature for Outages {
    fn actions(&self) -> Vec<Action> {
        vec![
            Actor::Fault.action("crash", 5),
            Actor::Fault.action("partition", 4),
            Actor::Fault.action("jump", 3),
            Actor::Fault.action("restart", 1),
        ]
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        let name = step.action.name;
        if name == "jump" {
            fleet.record_fault(name, None, "all machines pause".into());
            return fleet
                .jump_clocks(step.pick(
                    "time",
                    &[2 * MINUTE_MS, 2 * MINUTE_MS, 90 * MINUTE_MS, 2 * DAY_MS, 8 * DAY_MS, 8 * DAY_MS, 31 * DAY_MS],
                ))
                .await;
        }

        if name == "restart" {
            return run_with_outage(
                fleet,
                "the control plane",
                fleet.layout.control_plane_hosts(),
                Some(CrashKind::Kill),
                async {},
            )
            .await;
        }

        let cell = fleet.pick_affected_cell(step).await;
        let layout = fleet.layout;
        let region_cells =
            fleet.provisioner.cells().into_iter().filter(|other| region_index(*other) == region_index(cell));
        let workers_and_router = WORKER_HOSTS[region_index(cell)].into_iter().chain([ROUTER_HOSTS[region_index(cell)]]);
        let whole_region =
            region_cells.flat_map(|cell| layout.initial_node_hosts(cell)).chain(workers_and_router).collect();
        let duration_ms = step.pick("duration", &[100, 500, 2_000, 2_000, 6_000, HEALTH_DETECTION_MS]);
        let (outage_scope, duration_ms) =
            if step.is_scripted() { (2, 6_000) } else { (step.pick("what", &[0, 0, 1, 2, 2, 3, 4, 5]), duration_ms) };

        let (description, hosts): (String, Vec<HostId>) = match outage_scope {
            0 => (format!("cell c{cell}"), layout.initial_node_hosts(cell)),
            1 => (format!("a node of c{cell}"), vec![step.pick("node", &layout.initial_node_hosts(cell))]),
            2 => (format!("the region of c{cell}"), whole_region),
            3 => ("the control plane".into(), layout.control_plane_hosts()),
            4 => ("a node of the control plane".into(), vec![step.pick("node", &layout.control_plane_hosts())]),
            _ => ("a router".into(), vec![step.pick("router", &ROUTER_HOSTS)]),
        };

        let crash_kind = (name == "crash").then(|| step.pick("how", &[CrashKind::Kill, CrashKind::Power]));
        let during_outage = async {
            fleet.sleep_ms(duration_ms).await;
            if duration_ms == HEALTH_DETECTION_MS && description.starts_with("cell") {
                let is_in_service = || !fleet.history().has_event_since(0, 0, &["write-off", "drain", "recover"]);
                fleet.expect_health_warning(&format!("c{cell}"), is_in_service).await;
            }
        };

        run_with_outage(fleet, &description, hosts, crash_kind, during_outage).await;
    }
}

/// Keeps hosts down until `during_outage` has finished. If `crash_kind` is `None`, the hosts are partitioned instead.
pub async fn run_with_outage(
    fleet: &Fleet,
    description: &str,
    hosts: Vec<HostId>,
    crash_kind: Option<CrashKind>,
    during_outage: impl Future<Output = ()>,
) {
    fleet.record_fault(
        crash_kind.map_or("partition", |crash_kind| if crash_kind == CrashKind::Kill { "crash" } else { "power-cut" }),
        None,
        description.into(),
    );

    let affected_hosts = hosts.clone();
    fleet.world.submit(move |world| match crash_kind {
        Some(crash_kind) => affected_hosts.into_iter().for_each(|id| world.crash_host(id, crash_kind)),
        None => world.partition(affected_hosts),
    });

    during_outage.await;
    fleet.log(format!("# back: {description}"));
    fleet.world.submit(move |world| match crash_kind {
        Some(_) => hosts.into_iter().for_each(|id| world.start_host(id)),
        None => world.heal_partition(&hosts),
    });
}

#[derive(Debug, Clone, Copy)]
struct InjectedFailure {
    /// The failure applies to requests whose method and URI contain this text.
    request_pattern: &'static str,
    /// Without a status, the request never gets a response.
    status: Option<u16>,
    is_executed_anyway: bool,
}

/// Injects failures into an external service. Each active failure is stored with an id by which it is later removed.
#[derive(Clone, Default)]
pub struct ServiceFaults(Arc<Mutex<Vec<(u64, InjectedFailure)>>>);

impl ServiceFaults {
    pub async fn serve(&self, fleet: &Fleet, port: u16, routes: Router) {
        let faults = self.clone();
        let routes = routes.layer(middleware::from_fn(move |request, next| faults.clone().intercept(request, next)));
        serve(&fleet.env, host_address(port, CLIENT_HOST), ListenerOptions::new("outside"), routes)
            .await
            .expect("a simulated port");
    }

    pub async fn fail_requests(&self, fleet: &Fleet, step: Step, request_pattern: &'static str, duration_ms: u64) {
        let status = step.pick("status", &[Some(403), Some(409), Some(500), Some(503), None]);
        let is_executed_anyway = matches!(status, None | Some(500)) && step.with_chance_one_in("executed", 2);
        let failure = InjectedFailure { request_pattern, status, is_executed_anyway };
        fleet.record_fault(step.action.name, None, format!("{failure:?} for {duration_ms} ms"));
        self.0.lock().push((step.start_ms, failure));
        fleet.sleep_ms(duration_ms).await;
        self.0.lock().retain(|(failure_id, _)| *failure_id != step.start_ms);
    }

    /// Leaves the matching requests without a response until `during_outage` has finished.
    pub async fn hang_requests(&self, request_pattern: &'static str, during_outage: impl Future<Output = ()>) {
        self.0.lock().push((u64::MAX, InjectedFailure { request_pattern, status: None, is_executed_anyway: false }));
        during_outage.await;
        self.0.lock().retain(|(failure_id, _)| *failure_id != u64::MAX);
    }

    async fn intercept(self, request: Request, next: Next) -> Response {
        let request_line = format!("{} {}", request.method(), request.uri());
        let failure = self
            .0
            .lock()
            .iter()
            .map(|(_, failure)| *failure)
            .find(|failure| request_line.contains(failure.request_pattern));
        let Some(InjectedFailure { status, is_executed_anyway, .. }) = failure else { return next.run(request).await };
        if is_executed_anyway {
            next.run(request).await;
        }

        let Some(status) = status else { return std::future::pending().await };
        let code = if status == 409 { "ConditionalRequestConflict" } else { "Injected" };
        (StatusCode::from_u16(status).expect("a status"), format!("<Error><Code>{code}</Code></Error>")).into_response()
    }
}
