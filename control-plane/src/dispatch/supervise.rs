//! Keeps one job running on a suitable worker until its task ends.

use super::{
    Dispatcher, NO_WORKER,
    choose::{Declined, Route},
    connections::{Connection, State},
};
use crate::{
    cell_client::tickets::Access,
    directory::{AccountWatch, read, rules::cell},
    limits::workers::TICKET_RETRY_PAUSE,
};
use bulkhead_model::{AccountId, CellId, NodeId, error_text::ErrorCode};
use bulkhead_moves::{Link, Pace, call::Failure, response::CodedFailure, ticket::Grant};
use bulkhead_worker::{
    execute::{Kind, Reporter},
    limits::workers::{TICKET_LIFETIME, TICKET_RENEWAL},
    task::TaskError,
    wire::{JobCell, JobOrder, JobState},
};
use std::{convert::Infallible, sync::Arc};
use tokio::{sync::watch, time::sleep};

#[derive(Clone)]
pub(super) struct Supervisor {
    pub dispatcher: Dispatcher,
    pub account: AccountId,
    pub accesses: Vec<Access>,
    pub kind: Kind,
    pub task: String,
    pub is_built_in_only: bool,
    pub progress: watch::Sender<String>,
}

/// Where a job runs.
enum Place {
    Worker(Arc<Connection>),
    BuiltIn,
    /// A cell does not accept tickets, so only the leader can reach it.
    BuiltInUntilUpgraded,
    /// This leader is new, and a suitable worker has not connected yet.
    Pending,
}

struct Watches {
    directory: AccountWatch,
    workers: watch::Receiver<State>,
}

fn transient(error: impl ToString) -> Failure {
    Failure::Transient(error.to_string())
}

impl Supervisor {
    /// Returns the task's final report.
    pub async fn run(self: Arc<Self>) -> Result<String, CodedFailure> {
        let Dispatcher { directory, connections, .. } = &self.dispatcher;
        let mut watches = Watches { directory: directory.watch(self.account), workers: connections.subscribe() };
        let mut declined = Declined::new();
        loop {
            let route = self.route()?;
            let (place, cells) = match self.tickets(&route).await? {
                Some(cells) => (self.place(&route, &watches, &declined)?, cells),
                None => (Place::BuiltInUntilUpgraded, Vec::new()),
            };
            let ended = tokio::select! {
                biased;
                outdated = self.until_outdated((&route, &place), &mut watches, &declined) => {
                    outdated?;
                    continue;
                }
                ended = self.attempt((&route, &place), cells) => ended,
            };
            match (ended, place) {
                (Ok(report), _) => return Ok(report),
                (Err(TaskError::Failed(failure)), _) => return Err(failure.into()),
                (Err(TaskError::Declined(why)), Place::Worker(worker)) => {
                    tracing::info!(account = %self.account, worker = worker.name, why, "a worker declined a job");
                    declined.insert(worker.name.clone(), (worker.id, why));
                }
                (Err(TaskError::Declined(why)), _) => return Err(transient(why).into()),
            }
        }
    }

    fn route(&self) -> Result<Route, Failure> {
        let view = self.dispatcher.directory.local_view();
        let mut cells = Vec::new();
        for Access { cell: id, grant, .. } in &self.accesses {
            let returned = self
                .dispatcher
                .cells
                .returned_nodes(id)
                .map_err(transient)?
                .filter(|_| matches!(grant, Grant::SendUnsent | Grant::Export { .. } | Grant::RepairDamaged));
            let record = read::cell(&view, id)
                .map_err(transient)?
                .filter(|record| cell::runs(&record.state) || returned.is_some());
            let record = record.ok_or_else(|| transient("the cell has been removed or written off").of(id))?;
            let region = record.region(&self.dispatcher.site.default).to_owned();
            let addresses = if let Grant::SendExpelled { node } = grant {
                vec![self.dispatcher.cells.address_of(id, *node).map_err(transient)?]
            } else {
                let members = || self.dispatcher.cells.without_expelled(id, record.nodes).map_err(transient);
                returned.map_or_else(members, Ok)?.iter().map(|node| node.admin).collect()
            };
            cells.push((region, addresses));
        }
        // An account that is being restored, or was recovered from its cell, has no recorded regions.
        let recorded = read::account(&view, self.account).map_err(transient)?.map(|known| known.regions);
        let of_cells = || cells.iter().map(|(region, _)| region.clone()).collect();
        let mut allowed = recorded.filter(|regions| !regions.is_empty()).unwrap_or_else(of_cells);
        allowed.dedup();
        Ok(Route { account: self.account, allowed, cells })
    }

    /// Returns `None` if a cell's build does not support tickets, or the task was made for such a cell.
    async fn tickets(&self, route: &Route) -> Result<Option<Vec<JobCell>>, Failure> {
        if self.is_built_in_only {
            return Ok(None);
        }
        let expires = self.dispatcher.env.clock.wall().plus(TICKET_LIFETIME);
        let mut cells = Vec::new();
        for (access, (_, nodes)) in self.accesses.iter().zip(&route.cells) {
            let client = &self.dispatcher.cells;
            let ticket = match self.expelled_source() {
                Some((cell, node, home)) if home == access => {
                    Some(client.ticket_from_expelled(cell, node, home, expires).await?)
                }
                Some(_) | None => client.ticket(access, expires).await.map_err(transient)?,
            };
            let Some(ticket) = ticket else { return Ok(None) };
            cells.push(JobCell { cell: access.cell.clone(), account: access.account, nodes: nodes.clone(), ticket });
        }
        Ok(Some(cells))
    }

    fn place(&self, route: &Route, watches: &Watches, declined: &Declined) -> Result<Place, CodedFailure> {
        let Dispatcher { site, directory, .. } = &self.dispatcher;
        let state = watches.workers.borrow();
        if let Some(worker) = site.choose(route, &state, declined) {
            return Ok(Place::Worker(worker));
        }
        if !state.is_complete {
            for (name, record) in read::workers::all(&directory.local_view()).map_err(transient)? {
                let is_expected = record.down_since.is_none() && !state.workers.contains_key(&name);
                if is_expected && site.allows(route, record.region.as_ref()) {
                    return Ok(Place::Pending);
                }
            }
        }
        if site.allows_built_in(route) {
            return Ok(Place::BuiltIn);
        }
        Err(match declined.first_key_value() {
            Some((name, (_, why))) => transient(format!("worker {name} cannot run the job: {why}")).into(),
            None => CodedFailure {
                code: ErrorCode::NoWorker,
                failure: transient(format!("{NO_WORKER} ({}); start one there", route.allowed.join(", "))),
            },
        })
    }

    /// Returns when the job must be restarted. Only unattended jobs move to a better worker, because the others are short or would lose work.
    async fn until_outdated(
        &self,
        (route, place): (&Route, &Place),
        watches: &mut Watches,
        declined: &Declined,
    ) -> Result<(), CodedFailure> {
        let stays = !self.kind.runs_unattended;
        while self.route()? == *route {
            let is_current = match place {
                Place::BuiltInUntilUpgraded => stays || !matches!(self.tickets(route).await, Ok(Some(_))),
                Place::Worker(own) if stays => {
                    self.dispatcher.connections.get(&own.name).is_some_and(|now| now.id == own.id)
                }
                Place::Worker(own) => {
                    matches!(self.place(route, watches, declined)?, Place::Worker(best) if best.id == own.id)
                }
                Place::BuiltIn => stays || !matches!(self.place(route, watches, declined)?, Place::Worker(_)),
                Place::Pending => matches!(self.place(route, watches, declined)?, Place::Pending),
            };
            if !is_current {
                break;
            }
            tokio::select! {
                biased;
                () = watches.directory.changed() => {}
                changed = watches.workers.changed() => changed.map_err(transient)?,
                () = sleep(TICKET_RETRY_PAUSE), if matches!(place, Place::BuiltInUntilUpgraded) => {}
            }
        }
        Ok(())
    }

    async fn attempt(&self, (route, place): (&Route, &Place), cells: Vec<JobCell>) -> Result<String, TaskError> {
        let Dispatcher { env, window, bytes_per_second, .. } = &self.dispatcher;
        let (sender, states) = watch::channel(None);
        let task = self.task.clone();
        match place {
            Place::Pending => std::future::pending().await,
            Place::Worker(worker) => {
                self.count("process");
                let job = env.rng.u64();
                let kind = self.kind.name.to_owned();
                let _assignment = worker.assign(job, sender);
                let sent = Some(env.clock.wall());
                worker.send(JobOrder::Start { job, kind, task, cells, bytes_per_second: *bytes_per_second, sent });
                tokio::select! {
                    biased;
                    ended = self.forward(states) => ended,
                    never = self.renew(route, worker, job) => match never {},
                }
            }
            Place::BuiltIn | Place::BuiltInUntilUpgraded => {
                self.count("built-in");
                let links = self.built_in_links(place).await?;
                let reporter: Reporter = Arc::new(move |state| drop(sender.send_replace(Some(state))));
                let pace = Pace::new(env.clock.clone(), *bytes_per_second, window);
                let _running = self.kind.spawn(task, links, pace, env, reporter);
                self.forward(states).await
            }
        }
    }

    async fn built_in_links(&self, place: &Place) -> Result<Vec<Link>, Failure> {
        if let Some((cell, node, home)) = self.expelled_source() {
            return self.dispatcher.cells.links_from_expelled(cell, node, home).await;
        }

        let mut links = Vec::new();
        for Access { cell, account, peer, .. } in &self.accesses {
            // A cell may finish its upgrade during this loop, and both sides must use the same key.
            let peer = peer.as_ref().filter(|_| matches!(place, Place::BuiltIn));
            let link = self.dispatcher.cells.paired_link(cell, *account, peer).await;
            links.push(link.map_err(transient)?);
        }
        Ok(links)
    }

    /// The cell and id of the expelled node that the job reads from, and the access that receives its writes.
    fn expelled_source(&self) -> Option<(&CellId, NodeId, &Access)> {
        let [Access { cell, grant: Grant::SendExpelled { node }, .. }, home] = &self.accesses[..] else { return None };
        Some((cell, *node, home))
    }

    fn count(&self, worker: &'static str) {
        metrics::counter!("bulkhead_transfer_jobs_total", "kind" => self.kind.name, "worker" => worker).increment(1);
    }

    async fn forward(&self, mut states: watch::Receiver<Option<JobState>>) -> Result<String, TaskError> {
        while states.changed().await.is_ok() {
            match states.borrow_and_update().clone() {
                Some(JobState::Running { report, .. }) => drop(self.progress.send_replace(report)),
                Some(JobState::Done(report)) => return Ok(report),
                Some(JobState::Failed(error)) => return Err(error),
                None => {}
            }
        }
        Err(transient("the control plane is stopping").into())
    }

    async fn renew(&self, route: &Route, worker: &Connection, job: u64) -> Infallible {
        let mut pause = TICKET_RENEWAL;
        loop {
            sleep(pause).await;
            let unsupported = || transient("a cell no longer supports tickets");
            pause = match self.tickets(route).await.and_then(|cells| cells.ok_or_else(unsupported)) {
                Ok(cells) => {
                    worker.send(JobOrder::Renew { job, cells });
                    TICKET_RENEWAL
                }
                Err(failure) => {
                    tracing::warn!(account = %self.account, %failure, "could not renew a job's tickets; will retry");
                    TICKET_RETRY_PAUSE
                }
            };
        }
    }
}
