//! Processes, cells and regions crash or are cut off, outside services fail, and the time jumps.

use super::{Action, Actor, Feature};
use crate::{
    fleet::{
        history::{DAY, MINUTE},
        plan::Step,
        programs::{ROUTERS, WORKERS, region},
        scenario::Fleet,
    },
    host::Down,
    net::{CLIENTS, HostId, address},
};
use async_trait::async_trait;
use axum::{
    Router,
    extract::Request,
    middleware::{self, Next},
    response::{IntoResponse as _, Response},
};
use bulkhead_service::http::{Options, serve};
use http::StatusCode;
use parking_lot::Mutex;
use std::sync::Arc;

/// `health` reports a fault within ten seconds.
pub const NOTICED_MS: u64 = 10_000;

pub struct Outages;

#[async_trait(?Send)]
impl Feature for Outages {
    fn actions(&self) -> Vec<Action> {
        vec![
            Actor::Fault.does("crash", 5),
            Actor::Fault.does("partition", 4),
            Actor::Fault.does("jump", 3),
            Actor::Fault.does("restart", 1),
        ]
    }

    async fn act(&self, fleet: &Fleet, step: Step) {
        let name = step.action.name;
        if name == "jump" {
            fleet.happen(name, None, "all machines pause".into());
            return fleet
                .jump(step.pick("time", &[2 * MINUTE, 2 * MINUTE, 90 * MINUTE, 2 * DAY, 8 * DAY, 8 * DAY, 31 * DAY]))
                .await;
        }
        if name == "restart" {
            return outage(fleet, "the control plane", fleet.shape.control_planes(), Some(Down::Kill), async {}).await;
        }
        let cell = fleet.target(step).await;
        let shape = fleet.shape;
        let neighbours = fleet.provisioner.cells().into_iter().filter(|other| region(*other) == region(cell));
        let shared = WORKERS[region(cell)].into_iter().chain([ROUTERS[region(cell)]]);
        let whole_region = neighbours.flat_map(|cell| shape.nodes(cell)).chain(shared).collect();
        let ms = step.pick("duration", &[100, 500, 2_000, 2_000, 6_000, NOTICED_MS]);
        let (extent, ms) =
            if step.is_aimed() { (2, 6_000) } else { (step.pick("what", &[0, 0, 1, 2, 2, 3, 4, 5]), ms) };
        let (what, hosts): (String, Vec<HostId>) = match extent {
            0 => (format!("cell c{cell}"), shape.nodes(cell)),
            1 => (format!("a node of c{cell}"), vec![step.pick("node", &shape.nodes(cell))]),
            2 => (format!("the region of c{cell}"), whole_region),
            3 => ("the control plane".into(), shape.control_planes()),
            4 => ("a node of the control plane".into(), vec![step.pick("node", &shape.control_planes())]),
            _ => ("a router".into(), vec![step.pick("router", &ROUTERS)]),
        };
        let how = (name == "crash").then(|| step.pick("how", &[Down::Kill, Down::Power]));
        let during = async {
            fleet.sleep(ms).await;
            if ms == NOTICED_MS && what.starts_with("cell") {
                let is_in_service = || !fleet.history().since(0, 0, &["write-off", "drain", "recover"]);
                fleet.expect_warning(&format!("c{cell}"), is_in_service).await;
            }
        };
        outage(fleet, &what, hosts, how, during).await;
    }
}

/// Keeps hosts down, or without `how` cut off, until `during` has finished.
pub async fn outage(
    fleet: &Fleet,
    what: &str,
    hosts: Vec<HostId>,
    how: Option<Down>,
    during: impl Future<Output = ()>,
) {
    fleet.happen(
        how.map_or("partition", |how| if how == Down::Kill { "crash" } else { "power-cut" }),
        None,
        what.into(),
    );
    let same = hosts.clone();
    fleet.world.order(move |world| match how {
        Some(how) => same.into_iter().for_each(|id| world.stop(id, how)),
        None => world.partition(same),
    });
    during.await;
    fleet.log(format!("# back: {what}"));
    fleet.world.order(move |world| match how {
        Some(_) => hosts.into_iter().for_each(|id| world.start(id)),
        None => world.reunite(&hosts),
    });
}

#[derive(Debug, Clone, Copy)]
struct Failure {
    /// A part of the method or the URI.
    requests: &'static str,
    /// Without a status, the request is never answered.
    status: Option<u16>,
    is_executed: bool,
}

/// Makes an outside service fail.
#[derive(Clone, Default)]
pub struct Flaky(Arc<Mutex<Vec<(u64, Failure)>>>);

impl Flaky {
    pub async fn serve(&self, fleet: &Fleet, port: u16, routes: Router) {
        let flaky = self.clone();
        let routes = routes.layer(middleware::from_fn(move |request, next| flaky.clone().answer(request, next)));
        serve(&fleet.env, address(port, CLIENTS), Options::new("outside"), routes).await.expect("a simulated port");
    }

    pub async fn fail(&self, fleet: &Fleet, step: Step, requests: &'static str, ms: u64) {
        let status = step.pick("status", &[Some(403), Some(409), Some(500), Some(503), None]);
        let is_executed = matches!(status, None | Some(500)) && step.one_in("executed", 2);
        let failure = Failure { requests, status, is_executed };
        fleet.happen(step.action.name, None, format!("{failure:?} for {ms} ms"));
        self.0.lock().push((step.at, failure));
        fleet.sleep(ms).await;
        self.0.lock().retain(|(at, _)| *at != step.at);
    }

    /// Leaves these requests without a response until `during` has finished.
    pub async fn hang(&self, requests: &'static str, during: impl Future<Output = ()>) {
        self.0.lock().push((u64::MAX, Failure { requests, status: None, is_executed: false }));
        during.await;
        self.0.lock().retain(|(at, _)| *at != u64::MAX);
    }

    async fn answer(self, request: Request, next: Next) -> Response {
        let line = format!("{} {}", request.method(), request.uri());
        let failure = self.0.lock().iter().map(|(_, failure)| *failure).find(|failure| line.contains(failure.requests));
        let Some(Failure { status, is_executed, .. }) = failure else { return next.run(request).await };
        if is_executed {
            next.run(request).await;
        }
        let Some(status) = status else { return std::future::pending().await };
        let code = if status == 409 { "ConditionalRequestConflict" } else { "Injected" };
        (StatusCode::from_u16(status).expect("a status"), format!("<Error><Code>{code}</Code></Error>")).into_response()
    }
}
