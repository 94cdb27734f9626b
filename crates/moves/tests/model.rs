//! Model-checks every interleaving of one move. The model has one account with two keys, two clients, two routers with stale tables, two cells, the
//! directory, and two movers that can crash. It uses the production state machines of the cells and the directory.
//!
//! Calls may be delayed or lost, and calls around the cutover may be duplicated. Each operation takes effect atomically between its request and
//! response, so a history is linearizable if every read returns the latest write applied by any cell.

use bulkhead_model::{ClaimId, Epoch};
use bulkhead_moves::{Event, Move, Order, Presence, Step};
use stateright::{Checker as _, HasDiscoveries, Model, Property};
use std::collections::BTreeSet;

const SOURCE: usize = 0;
const TARGET: usize = 1;
const BEGAN: Epoch = Epoch(1);
const KEYS: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    EpochCheckedOnlyAtTheDoor,
    FenceStopsOnlyWrites,
    ActivationBeforeTheDecision,
    TimerLiftsTheFence,
    CopyOverwritesNewerRecords,
    FeedBeginsAfterTheCopy,
}

/// The value of each key.
type Data = [u8; KEYS];
/// A cell and an epoch.
type Route = (usize, Epoch);

/// How far a copy is: entries of the feed, and keys of the scan.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct Position {
    feed: usize,
    scan: usize,
}

/// Rows of the source, for the copy at position `from`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct Page {
    from: Position,
    to: Position,
    rows: [Option<u8>; KEYS],
}

/// The call that a mover makes next, with the epoch at which it has seen the move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum Call {
    Prepare(Epoch),
    Follow(Epoch),
    AskToFence(Epoch),
    Fence(Epoch),
    ProveSource(Epoch),
    ProveTarget(Epoch, Data),
    Switch(Epoch),
    Activate(Epoch),
    Keep(Epoch),
    Finish(Epoch),
    Retreat(Epoch),
    Resume(Epoch),
    Resumed(Epoch),
}

/// Client `n` writes key `n` once, through its router. It may read both keys at any time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Write {
    Unsent,
    /// The write has passed a cell's door, and waits for the log. The router asks no other cell before this one has said `Moved`.
    Admitted(Route),
    /// This cell has applied it, and answers every repetition with that outcome.
    Applied(usize),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct State {
    directory: Move,
    /// Every route that was published. A router has any of them.
    routes: Vec<Route>,
    writes: [Write; 2],
    presences: [Presence; 2],
    data: [Data; 2],
    /// The keys that the source has changed since it is followed.
    feed: Option<Vec<usize>>,
    position: Position,
    /// `None` for a mover that has crashed, or reads the directory next.
    movers: [Option<Call>; 2],
    sent: BTreeSet<Call>,
    /// A page on its way.
    page: Option<Page>,
    /// The writes that any cell has applied.
    truth: Data,
    has_differed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    /// A mover reads the directory, or gets the answer to its call.
    Work(usize),
    Crash(usize),
    /// A call arrives whose answer nobody gets.
    Stray(Call),
    /// A mover loses patience, or an operator cancels.
    Retreat,
    Export,
    /// The page is imported, and before that the one after it if this is true.
    Import {
        is_overtaken: bool,
    },
    /// A client's router sends its write by this route.
    Send(usize, Route),
    Apply(usize),
    Timer,
}

struct Moving(Option<Bug>);

impl State {
    fn order(&mut self, cell: usize, order: Order) -> Option<()> {
        self.presences[cell] = self.presences[cell].after(order)?;
        Some(())
    }

    fn record(&mut self, seen: Epoch, event: Event) -> Option<Call> {
        self.directory = self.directory.after(seen, event, ClaimId(0))?;
        if let Some((cell, epoch)) = self.directory.published() {
            let route = (usize::from(*cell == self.directory.to), epoch);
            self.routes.extend(Some(route).filter(|route| self.routes.last() != Some(route)));
        }
        None
    }

    /// The first call of the step that the directory has.
    fn due(&self) -> Option<Call> {
        let epoch = self.directory.epoch;
        match self.directory.step {
            Step::Copying => Some(Call::Prepare(epoch)),
            Step::Fencing => Some(Call::Fence(epoch)),
            Step::Switched { .. } => Some(Call::Activate(epoch)),
            Step::Resuming { .. } => Some(Call::Resume(epoch)),
            Step::Done { .. } | Step::Failed { .. } => None,
        }
    }

    fn serves(&self, (cell, epoch): Route) -> bool {
        self.presences[cell] == Presence::Serving { epoch }
    }

    fn end(&self) -> Position {
        Position { feed: self.feed.as_ref().map_or(0, Vec::len), scan: KEYS }
    }

    /// The keys that the feed names, and one more of the scan, as they are now.
    fn export(&self) -> Option<Page> {
        let from = self.position;
        let mut rows = [None; KEYS];
        let changed = self.feed.iter().flatten().skip(from.feed).copied();
        changed.chain((from.scan..KEYS).take(1)).for_each(|key| rows[key] = Some(self.data[SOURCE][key]));
        let to = Position { scan: KEYS.min(from.scan + 1), ..self.end() };
        (to != from && !matches!(self.presences[SOURCE], Presence::Copy { .. })).then_some(Page { from, to, rows })
    }
}

impl Moving {
    fn has(&self, bug: Bug) -> bool {
        self.0 == Some(bug)
    }

    /// Executes a call, and returns the one that its mover makes next.
    fn execute(&self, state: &mut State, call: Call) -> Option<Call> {
        let activate = |epoch: Epoch| Order::Activate { began: BEGAN, epoch: Epoch(epoch.0 + 1) };
        match call {
            Call::Prepare(epoch) => {
                state.order(TARGET, Order::Prepare { began: BEGAN, keeps: None }).map(|()| Call::Follow(epoch))
            }
            Call::Follow(epoch) => {
                state.feed.get_or_insert_default();
                Some(Call::AskToFence(epoch))
            }
            Call::AskToFence(epoch) => state.record(epoch, Event::Fence),
            Call::Fence(epoch) => state.order(SOURCE, Order::Fence { epoch }).map(|()| Call::ProveSource(epoch)),
            Call::ProveSource(_) if state.position != state.end() => Some(call),
            Call::ProveSource(epoch) => (state.presences[SOURCE] == Presence::Fenced { epoch })
                .then_some(Call::ProveTarget(epoch, state.data[SOURCE])),
            Call::ProveTarget(epoch, proof) => {
                if state.presences[TARGET] != (Presence::Copy { began: BEGAN }) || state.data[TARGET] != proof {
                    // A mover that is late may see any difference, and the directory ignores it.
                    state.has_differed |= (state.directory.epoch, &state.directory.step) == (epoch, &Step::Fencing);
                    return None;
                }
                if self.has(Bug::ActivationBeforeTheDecision) {
                    state.order(TARGET, activate(epoch))?;
                }
                Some(Call::Switch(epoch))
            }
            Call::Switch(epoch) => state.record(epoch, Event::Switch),
            Call::Activate(epoch) => state.order(TARGET, activate(epoch)).map(|()| Call::Keep(epoch)),
            Call::Keep(epoch) => state.order(SOURCE, Order::Keep { epoch }).map(|()| Call::Finish(epoch)),
            Call::Finish(epoch) => state.record(epoch, Event::Finish { pause_ms: None }),
            // The second retreat gives the move up.
            Call::Retreat(epoch) => state.record(epoch, Event::Retreat { gives_up: (epoch > BEGAN).then(String::new) }),
            Call::Resume(epoch) => state.order(SOURCE, Order::Resume { epoch }).map(|()| Call::Resumed(epoch)),
            Call::Resumed(epoch) => state.record(epoch, Event::Resumed),
        }
    }

    fn import(&self, state: &mut State, page: Page) {
        let is_next = page.from == state.position;
        if state.presences[TARGET] == (Presence::Copy { began: BEGAN })
            && (is_next || self.has(Bug::CopyOverwritesNewerRecords))
        {
            (0..KEYS).for_each(|key| state.data[TARGET][key] = page.rows[key].unwrap_or(state.data[TARGET][key]));
            state.position = if is_next { page.to } else { state.position };
        }
    }

    fn apply(&self, state: &mut State, client: usize) -> Option<()> {
        let (Write::Admitted(route @ (cell, _)), key) = (state.writes[client], client) else { return None };
        state.writes[client] = Write::Unsent;
        if state.serves(route) || self.has(Bug::EpochCheckedOnlyAtTheDoor) {
            (state.data[cell][key], state.truth[key], state.writes[client]) = (1, 1, Write::Applied(cell));
            state.feed.iter_mut().filter(|_| cell == SOURCE).for_each(|feed| feed.push(key));
        }
        Some(())
    }

    /// Whether a cell answers a read of a router.
    fn reads(&self, state: &State, route @ (cell, epoch): Route) -> bool {
        state.serves(route)
            || self.has(Bug::FenceStopsOnlyWrites) && state.presences[cell] == Presence::Fenced { epoch }
    }

    /// Lets one new mover work without faults.
    fn settle(&self, mut state: State) -> State {
        let mut call = None;
        for _ in 0..30 {
            let Some(next) = call.or_else(|| state.due()) else { break };
            if let Some(page) = state.export().filter(|_| state.feed.is_some()) {
                self.import(&mut state, page);
            }
            call = self.execute(&mut state, next);
        }
        state
    }
}

impl Model for Moving {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let [from, to] = ["c1", "c2"].map(|name| name.parse().expect("a label"));
        vec![State {
            directory: Move::new(from, to, BEGAN, None),
            routes: vec![(SOURCE, BEGAN)],
            writes: [Write::Unsent; 2],
            presences: [Presence::Serving { epoch: BEGAN }, Presence::Absent { after: Epoch(0) }],
            data: [[0; KEYS]; 2],
            feed: None,
            position: Position::default(),
            movers: [None; 2],
            sent: BTreeSet::new(),
            page: None,
            truth: [0; KEYS],
            has_differed: false,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for n in 0..2 {
            actions.extend([Action::Work(n), Action::Crash(n), Action::Apply(n)]);
            let open = state.routes.iter().filter(|route| state.writes[n] == Write::Unsent && state.serves(**route));
            actions.extend(open.map(|route| Action::Send(n, *route)));
        }
        actions.extend(state.sent.iter().copied().map(Action::Stray));
        actions.push(Action::Retreat);
        actions.extend([true, false].map(|is_overtaken| Action::Import { is_overtaken }));
        actions.extend((state.feed.is_some() || self.has(Bug::FeedBeginsAfterTheCopy)).then_some(Action::Export));
        actions.extend(self.has(Bug::TimerLiftsTheFence).then_some(Action::Timer));
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = before.clone();
        match action {
            Action::Work(mover) => {
                let next = match state.movers[mover] {
                    Some(call) => self.execute(&mut state, call),
                    None => state.due(),
                };
                // Other calls arrive late too, but only while a mover waits for them. That keeps the states few.
                let is_kept = |call: &Call| {
                    matches!(
                        call,
                        Call::Fence(_) | Call::Switch(_) | Call::Activate(_) | Call::Keep(_) | Call::Resume(_)
                    )
                };
                state.sent.extend(next.filter(is_kept));
                state.movers[mover] = next;
            }
            Action::Crash(mover) => state.movers[mover] = None,
            Action::Stray(call) => drop(self.execute(&mut state, call)),
            Action::Retreat => drop(self.execute(&mut state, Call::Retreat(before.directory.epoch))),
            Action::Export => state.page = state.export(),
            Action::Import { is_overtaken } => {
                if is_overtaken {
                    self.import(&mut state, before.export()?);
                }
                self.import(&mut state, before.page?);
                state.page = None;
            }
            Action::Send(client, route) => state.writes[client] = Write::Admitted(route),
            Action::Apply(client) => self.apply(&mut state, client)?,
            Action::Timer => {
                let Presence::Fenced { epoch } = state.presences[SOURCE] else { return None };
                state.presences[SOURCE] = Presence::Serving { epoch };
            }
        }
        // Movers are alike.
        state.movers.sort();
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let always = vec![
            Property::<Self>::always("at most one cell takes writes", |_, state| {
                !state.presences.iter().all(|presence| matches!(presence, Presence::Serving { .. }))
            }),
            Property::<Self>::always("every read returns the last write", |model, state| {
                state.routes.iter().all(|route| !model.reads(state, *route) || state.data[route.0] == state.truth)
            }),
            Property::<Self>::always("a copy that has caught up equals the account", |_, state| !state.has_differed),
            // Movers may crash at any time, so every state leads to one without them.
            Property::<Self>::always("when faults end, the move ends and one cell serves", |model, state| {
                state.movers != [None; 2] || {
                    let end = model.settle(state.clone());
                    let is_served = |route: &Route| end.serves(*route) && end.data[route.0] == end.truth;
                    end.directory.has_ended() && end.routes.last().is_some_and(is_served)
                }
            }),
        ];
        let sometimes = [
            Property::<Self>::sometimes("the account moves after a retreat, with a write in each cell", |_, state| {
                state.serves((TARGET, Epoch(4))) && state.writes == [SOURCE, TARGET].map(Write::Applied)
            }),
            Property::<Self>::sometimes("the move is given up", |_, state| {
                matches!(state.directory.step, Step::Failed { .. })
            }),
        ];
        always.into_iter().chain(sometimes).collect()
    }
}

#[test]
fn no_order_of_steps_and_faults_loses_a_write_or_lets_two_cells_serve() {
    let checked = Moving(None).checker().spawn_bfs().join();
    println!("{} states", checked.unique_state_count());
    assert!(checked.unique_state_count() > 10_000, "the model is cut off");
    checked.assert_properties();
}

#[test]
fn every_bug_of_the_protocol_is_found() {
    for (bug, breaks) in [
        (Bug::EpochCheckedOnlyAtTheDoor, "every read returns the last write"),
        (Bug::FenceStopsOnlyWrites, "every read returns the last write"),
        (Bug::ActivationBeforeTheDecision, "at most one cell takes writes"),
        (Bug::TimerLiftsTheFence, "at most one cell takes writes"),
        (Bug::CopyOverwritesNewerRecords, "a copy that has caught up equals the account"),
        (Bug::FeedBeginsAfterTheCopy, "a copy that has caught up equals the account"),
    ] {
        let checker = Moving(Some(bug)).checker().finish_when(HasDiscoveries::AnyOf([breaks].into()));
        assert!(checker.spawn_bfs().join().discovery(breaks).is_some(), "{bug:?} does not break: {breaks}");
    }
}
