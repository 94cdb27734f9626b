//! Runs with two cells, between which the account moves back and forth while clients work and faults happen.
//!
//! Real: the mover, its job, both cells' parts, and the routers. The directory is a value in memory that is away now and then. Movers die, and some work on for a
//! while beside their successors, as those of a deposed leader do.

use crate::{
    book::Book,
    client::account,
    faults::SLOTS,
    host::{CELLS, token},
    net::{CLIENTS, PEER_PORT, Uplink, Wires, address},
    world::World,
};
use bulkhead_model::{CellId, ClaimId, Epoch, routing::Home};
use bulkhead_moves::{
    Directory, Event, Link, Move, Mover, Pace, Presence, Reports, Step, Workers,
    call::Failure,
    copier::CopyAccount,
    discard::{self, Verification},
    kept,
    limits::FENCES_MAX,
    series::Series,
};
use bulkhead_service::{Env, client::Client, env::Rng};
use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::{sync::watch, task::JoinHandle, time::sleep};

/// The longest life of a mover while there are faults, and how long it may outlive that, milliseconds.
const LIFE_MS: u64 = 6_000;
const DEPOSED_MS: u64 = 2_000;
/// The longest pause between two moves, and before a call is tried again.
const REST: Duration = Duration::from_millis(600);
const RETRY: Duration = Duration::from_millis(100);
/// One in this many commands of the directory gets no answer, whether it was applied or not.
const AWAY_ONE_IN: u64 = 8;

/// The directory.
#[derive(Clone)]
struct Register {
    state: Arc<Mutex<Registered>>,
    rng: Rng,
    wires: Wires,
    book: Arc<Book>,
}

struct Registered {
    last: Option<Move>,
    home: Home,
    /// While there are faults, and one more move after them.
    goes_on: bool,
    done: u64,
}

impl Directory for Register {
    fn record(&self, seen: Epoch, event: Event) -> BoxFuture<'_, Result<Move, Failure>> {
        async move {
            sleep(self.rng.jitter(Duration::from_millis(10))).await;
            let is_away = self.state.lock().goes_on && self.rng.below(AWAY_ONE_IN) == 0;
            if !is_away || self.rng.below(2) == 0 {
                self.apply(seen, event);
            }
            if is_away {
                sleep(self.rng.jitter(Duration::from_secs(2))).await;
            }
            let last = self.state.lock().last.clone().filter(|_| !is_away);
            last.ok_or_else(|| Failure::Transient("the directory is away".into()))
        }
        .boxed()
    }
}

/// Runs each job in a task of its own, which may outlive its mover.
struct Detached {
    register: Register,
    pace: Pace,
}

impl Workers for Detached {
    fn start(&self, now: &Move, job: CopyAccount) -> Result<Reports, Failure> {
        let source = self.register.link(&now.from);
        let target = self.register.link(&now.to);
        let pace = self.pace.clone();
        let stale_for = Duration::from_millis(self.register.rng.below(2) * self.register.rng.below(DEPOSED_MS));
        let (sender, reports) = watch::channel(None);
        tokio::runtime::Handle::current().spawn(async move {
            let report = |progress| drop(sender.send_replace(Some(Ok(progress))));
            tokio::select! {
                biased;
                () = sender.closed().then(|()| sleep(stale_for)) => {}
                result = job.copy((&source, &target), &pace, &report).boxed() => drop(sender.send_replace(Some(result))),
            }
        });
        let reports = stream::unfold(reports, |mut reports| async move {
            reports.changed().await.ok()?;
            let report = reports.borrow_and_update().clone()?;
            Some((report, reports))
        });
        Ok(reports.fuse().boxed())
    }

    fn paired<'a>(&'a self, now: &'a Move) -> BoxFuture<'a, Result<(Link, Link), Failure>> {
        Box::pin(async move { Ok((self.register.link(&now.from), self.register.link(&now.to))) })
    }
}

impl Register {
    fn apply(&self, seen: Epoch, event: Event) {
        let state = &mut *self.state.lock();
        let Some(next) = state.last.as_ref().and_then(|last| last.after(seen, event, ClaimId(1))) else { return };
        self.wires.note(format_args!("the directory has {next:?}"));
        if let Some((cell, epoch)) = next.published() {
            state.home = Home { cell: cell.clone(), epoch };
        }
        match &next.step {
            Step::Done { .. } => state.done += 1,
            Step::Failed { why } if next.retreats() < FENCES_MAX => {
                self.book.violation(format!("a move failed: {why}"))
            }
            _ => {}
        }
        state.last = Some(next);
    }

    /// Begins the move after `ended`, unless another mover has.
    fn begin(&self, ended: Option<&Move>, keeps: Option<Epoch>) {
        let state = &mut *self.state.lock();
        if state.last.as_ref() == ended && (state.goes_on || state.done == 0) {
            let Home { cell, epoch } = state.home.clone();
            let to = CELLS.into_iter().find(|name| *name != cell.as_str()).and_then(|name| name.parse().ok());
            state.last = Some(Move::new(cell, to.expect("two cells"), epoch, keeps));
        }
    }

    fn link(&self, cell: &CellId) -> Link {
        let first = 1 + SLOTS * usize::from(cell.as_str() == CELLS[1]);
        let nodes: Vec<_> = (first..first + SLOTS).map(|id| address(PEER_PORT, id)).collect();
        let client = Client::over(Arc::new(Uplink { host: CLIENTS, wires: self.wires.clone() }), Some(&token()));
        Link::new(cell.clone(), account(), client, &nodes)
    }

    /// Moves the account again and again, as the control plane's leader would.
    async fn work(self, env: Env) {
        let pace = Pace::new(env.clock.clone(), 64 << 20, &bulkhead_moves::Window::default());
        loop {
            let last = self.state.lock().last.clone();
            let Some(mut now) = last.clone().filter(|last| !last.has_ended()) else {
                sleep(self.rng.jitter(REST)).await;
                self.begin(last.as_ref(), self.look_after(last.as_ref(), &pace).await);
                continue;
            };
            let workers = Box::new(Detached { register: self.clone(), pace: pace.clone() });
            let mut mover = Mover::new(Some(self.link(&now.from)), Some(self.link(&now.to)), pace.clone(), workers);
            let began = now.began;
            while now.began == began && !now.has_ended() {
                if let Err(failure) = mover.advance(&now, &self).await {
                    self.wires.note(format_args!("the mover tries again: {failure}"));
                    sleep(self.rng.jitter(RETRY)).await;
                }
                now = self.state.lock().last.clone().unwrap_or(now);
            }
        }
    }

    /// Has the copy that a move has left follow the account, or deletes it. Returns the copy if the next move is to go on from it.
    async fn look_after(&self, last: Option<&Move>, pace: &Pace) -> Option<Epoch> {
        let last = last.filter(|last| matches!(last.step, Step::Done { .. }))?;
        let home = self.link(&last.to);
        let copy = self.link(&last.from);
        // Decided by the move, so that all movers agree, as they do through the directory.
        let (looked, keeps) = match last.epoch.0 % 3 {
            0 => (discard_verified(&home, &copy, last.epoch, pace).await, None),
            _ => (follow(&home, &copy, last.epoch, pace).await, Some(last.epoch)),
        };
        self.wires.note(format_args!("the kept copy: {looked:?}"));
        keeps
    }
}

async fn follow(home: &Link, copy: &Link, began: Epoch, pace: &Pace) -> Result<(), Failure> {
    kept::follow(home, copy, Series::begin(copy, began).await?, pace).await?;
    Ok(())
}

async fn discard_verified(home: &Link, copy: &Link, began: Epoch, pace: &Pace) -> Result<(), Failure> {
    let mut verification = Verification::default();
    loop {
        if let Some(proof) = verification.advance(home, copy, pace).await? {
            return discard::up_to(copy, began, proof).await;
        }
    }
}

/// The movers of a run, and their directory.
pub struct Movers {
    register: Register,
    /// Each with the time at which it dies. The last is the leader's.
    running: Vec<(u64, JoinHandle<()>)>,
}

impl World {
    pub fn begin_moves(&mut self) {
        let state = Arc::new(Mutex::new(Registered { last: None, home: self.home.clone(), goes_on: true, done: 0 }));
        let rng = Rng::from_seed(self.rng.u64());
        let wires = self.wires.clone();
        let book = Arc::clone(&self.book);
        self.movers = Some(Movers { register: Register { state, rng, wires, book }, running: Vec::new() });
    }

    /// Publishes the account's home, and replaces movers whose time is over.
    pub fn advance_moves(&mut self) {
        let Some(Movers { register, running }) = &mut self.movers else { return };
        let (home, goes_on) = {
            let state = register.state.lock();
            self.events.moves = state.done;
            (state.home.clone(), state.goes_on)
        };
        if running.last().is_none_or(|(until, _)| *until <= self.now && goes_on) {
            if let Some((until, _)) = running.last_mut() {
                *until += self.rng.below(2) * self.rng.below(DEPOSED_MS);
            }
            let mover = self.clients.runtime.spawn(register.clone().work(self.clients.env.clone()));
            running.push((self.now + 1 + self.rng.below(LIFE_MS), mover));
        }
        while let Some(at) = running[..running.len() - 1].iter().position(|(until, _)| *until <= self.now) {
            running.remove(at).1.abort();
        }
        if home != self.home {
            self.home = home;
            self.tell_routers();
        }
    }

    /// Waits until the last move has ended. Then exactly the published cell must serve the account.
    pub fn finish_moves(&mut self) -> Result<(), String> {
        let Some(register) = self.movers.as_ref().map(|movers| movers.register.clone()) else { return Ok(()) };
        register.state.lock().goes_on = false;
        self.until("the account does not move although all faults have ended", |_| {
            let state = register.state.lock();
            state.done > 0 && state.last.as_ref().is_some_and(Move::has_ended)
        })?;
        self.movers.take().into_iter().flat_map(|movers| movers.running).for_each(|(_, mover)| mover.abort());
        for cell in CELLS {
            let link = register.link(&cell.parse().expect("a label"));
            let asked = self.clients.runtime.spawn(async move {
                loop {
                    match link.status().await {
                        Ok(status) => return status.presence,
                        Err(_) => sleep(RETRY).await,
                    }
                }
            });
            let presence = self.wait(asked, "the question for the account's standing")?;
            let is_right = match presence {
                Presence::Serving { epoch } => (cell, epoch) == (self.home.cell.as_str(), self.home.epoch),
                Presence::Absent { .. } | Presence::Copy { .. } => cell != self.home.cell.as_str(),
                Presence::Fenced { .. } => false,
            };
            if !is_right {
                self.book.violation(format!("in cell {cell} {presence}, and the directory has {:?}", self.home));
            }
        }
        Ok(())
    }
}
