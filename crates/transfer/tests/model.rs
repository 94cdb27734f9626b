//! Model-checks every interleaving of one move. The model has one account with two object keys, two clients, two
//! routers with stale routing tables, two cells, the control plane's directory, and two movers (the controllers that
//! drive the move), which can crash. It uses the production state machines of the cells and the directory.
//!
//! Calls may be delayed or lost, and calls around the cutover may be duplicated. Each operation takes effect atomically
//! between its request and response, so a history is linearizable if every read returns the latest write applied by any
//! cell.

use bulkhead_model::{ClaimId, Epoch};
use bulkhead_transfer::{AccountPresence, Move, MoveEvent, MoveStep, PresenceCommand};
use stateright::{Checker as _, HasDiscoveries, Model, Property};
use std::collections::BTreeSet;

const SOURCE: usize = 0;
const TARGET: usize = 1;
const START_EPOCH: Epoch = Epoch(1);
const KEYS: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    EpochCheckedOnlyOnArrival,
    FenceStopsOnlyWrites,
    ActivationBeforeSwitchIsRecorded,
    TimerRemovesTheFence,
    CopyOverwritesNewerRecords,
    FeedStartsAfterCopy,
}

/// The value of each key.
type Data = [u8; KEYS];
/// A cell and an epoch.
type Route = (usize, Epoch);

/// The progress of a copy: how many change feed entries it has imported, and how many keys from the initial scan of the
/// source.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct Position {
    feed_entries: usize,
    scanned_keys: usize,
}

/// Rows of the source, for the copy at position `from`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct Page {
    from: Position,
    to: Position,
    rows: [Option<u8>; KEYS],
}

/// The call that a mover makes next, with the epoch at which it observed the move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum Call {
    Prepare(Epoch),
    EnableFeed(Epoch),
    RecordFence(Epoch),
    Fence(Epoch),
    GetSourceDigest(Epoch),
    CompareTargetDigest(Epoch, Data),
    RecordSwitch(Epoch),
    Activate(Epoch),
    KeepAsCopy(Epoch),
    RecordFinish(Epoch),
    RecordAbort(Epoch),
    Resume(Epoch),
    RecordResumed(Epoch),
}

/// The state of a client's write. Client `n` writes key `n` once, through its router. It may read both keys at any
/// time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum WriteState {
    Unsent,
    /// A cell has admitted the write, which is waiting for the Raft log. The router tries no other cell until this one
    /// has responded with `Moved`.
    Admitted(Route),
    /// This cell has applied the write, and responds to every retry with that outcome.
    Applied(usize),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct State {
    recorded_move: Move,
    /// Every route that was published. A router may hold any of them.
    routes: Vec<Route>,
    writes: [WriteState; 2],
    presences: [AccountPresence; 2],
    data: [Data; 2],
    /// The keys that have changed in the source since its change feed was enabled.
    feed: Option<Vec<usize>>,
    position: Position,
    /// The next call of each mover. `None` if the mover has crashed, or will read the directory next.
    next_mover_calls: [Option<Call>; 2],
    replayable_calls: BTreeSet<Call>,
    /// A page in transit.
    page: Option<Page>,
    /// The expected values, given the writes that any cell has applied.
    expected_data: Data,
    has_digest_mismatch: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    /// A mover reads the directory, or receives the response to its call.
    StepMover(usize),
    CrashMover(usize),
    /// A delayed or duplicated call arrives, and its response is lost.
    LateCall(Call),
    /// A mover times out, or an operator cancels the move.
    Abort,
    Export,
    /// The page in transit is imported. If `is_overtaken` is set, a page that was exported later is imported first.
    Import {
        is_overtaken: bool,
    },
    /// A client's router sends the client's write to this cell and epoch.
    SendWrite(usize, Route),
    ApplyWrite(usize),
    FenceTimerFires,
}

struct MoveModel(Option<Bug>);

impl State {
    fn apply_presence_command(&mut self, cell: usize, command: PresenceCommand) -> Option<()> {
        self.presences[cell] = self.presences[cell].apply_command(command)?;
        Some(())
    }

    fn record_event(&mut self, observed_epoch: Epoch, event: MoveEvent) -> Option<Call> {
        self.recorded_move = self.recorded_move.apply_event(observed_epoch, event, ClaimId(0))?;
        if let Some((cell, epoch)) = self.recorded_move.route_to_publish() {
            let route = (usize::from(*cell == self.recorded_move.to), epoch);
            self.routes.extend(Some(route).filter(|route| self.routes.last() != Some(route)));
        }
        None
    }

    /// The first call of the step that is recorded in the directory.
    fn first_call(&self) -> Option<Call> {
        let epoch = self.recorded_move.epoch;
        match self.recorded_move.step {
            MoveStep::Copying => Some(Call::Prepare(epoch)),
            MoveStep::Fencing => Some(Call::Fence(epoch)),
            MoveStep::Switched { .. } => Some(Call::Activate(epoch)),
            MoveStep::Resuming { .. } => Some(Call::Resume(epoch)),
            MoveStep::Done { .. } | MoveStep::Failed { .. } => None,
        }
    }

    fn serves(&self, (cell, epoch): Route) -> bool {
        self.presences[cell] == AccountPresence::Serving { epoch }
    }

    fn end_position(&self) -> Position {
        Position { feed_entries: self.feed.as_ref().map_or(0, Vec::len), scanned_keys: KEYS }
    }

    /// Exports the current values of the keys in the feed and of the next key in the scan.
    fn export(&self) -> Option<Page> {
        let from = self.position;
        let mut rows = [None; KEYS];
        let changed = self.feed.iter().flatten().skip(from.feed_entries).copied();
        changed.chain((from.scanned_keys..KEYS).take(1)).for_each(|key| rows[key] = Some(self.data[SOURCE][key]));
        let to = Position { scanned_keys: KEYS.min(from.scanned_keys + 1), ..self.end_position() };
        (to != from && !matches!(self.presences[SOURCE], AccountPresence::Copy { .. })).then_some(Page {
            from,
            to,
            rows,
        })
    }
}

impl MoveModel {
    fn has_bug(&self, bug: Bug) -> bool {
        self.0 == Some(bug)
    }

    /// Executes a call, and returns the one that its mover makes next.
    fn execute(&self, state: &mut State, call: Call) -> Option<Call> {
        let activate = |epoch: Epoch| PresenceCommand::Activate { start_epoch: START_EPOCH, epoch: Epoch(epoch.0 + 1) };
        match call {
            Call::Prepare(epoch) => state
                .apply_presence_command(
                    TARGET,
                    PresenceCommand::Prepare { start_epoch: START_EPOCH, kept_copy_epoch: None },
                )
                .map(|()| Call::EnableFeed(epoch)),
            Call::EnableFeed(epoch) => {
                state.feed.get_or_insert_default();
                Some(Call::RecordFence(epoch))
            }
            Call::RecordFence(epoch) => state.record_event(epoch, MoveEvent::Fence),
            Call::Fence(epoch) => state
                .apply_presence_command(SOURCE, PresenceCommand::Fence { epoch })
                .map(|()| Call::GetSourceDigest(epoch)),
            Call::GetSourceDigest(_) if state.position != state.end_position() => Some(call),
            Call::GetSourceDigest(epoch) => (state.presences[SOURCE] == AccountPresence::Fenced { epoch })
                .then_some(Call::CompareTargetDigest(epoch, state.data[SOURCE])),
            Call::CompareTargetDigest(epoch, source_data) => {
                if state.presences[TARGET] != (AccountPresence::Copy { start_epoch: START_EPOCH })
                    || state.data[TARGET] != source_data
                {
                    // Record the mismatch only if this mover has seen the current state of the move. A mover with a
                    // stale state may see any difference, and the directory ignores it.
                    state.has_digest_mismatch |=
                        (state.recorded_move.epoch, &state.recorded_move.step) == (epoch, &MoveStep::Fencing);
                    return None;
                }

                if self.has_bug(Bug::ActivationBeforeSwitchIsRecorded) {
                    state.apply_presence_command(TARGET, activate(epoch))?;
                }
                Some(Call::RecordSwitch(epoch))
            }
            Call::RecordSwitch(epoch) => state.record_event(epoch, MoveEvent::Switch),
            Call::Activate(epoch) => {
                state.apply_presence_command(TARGET, activate(epoch)).map(|()| Call::KeepAsCopy(epoch))
            }
            Call::KeepAsCopy(epoch) => state
                .apply_presence_command(SOURCE, PresenceCommand::KeepAsCopy { epoch })
                .map(|()| Call::RecordFinish(epoch)),
            Call::RecordFinish(epoch) => state.record_event(epoch, MoveEvent::Finish { pause_ms: None }),
            // The second abort fails the whole move.
            Call::RecordAbort(epoch) => {
                state.record_event(epoch, MoveEvent::Abort { fatal_error: (epoch > START_EPOCH).then(String::new) })
            }
            Call::Resume(epoch) => state
                .apply_presence_command(SOURCE, PresenceCommand::Resume { epoch })
                .map(|()| Call::RecordResumed(epoch)),
            Call::RecordResumed(epoch) => state.record_event(epoch, MoveEvent::Resumed),
        }
    }

    fn import(&self, state: &mut State, page: Page) {
        let is_next = page.from == state.position;
        if state.presences[TARGET] == (AccountPresence::Copy { start_epoch: START_EPOCH })
            && (is_next || self.has_bug(Bug::CopyOverwritesNewerRecords))
        {
            (0..KEYS).for_each(|key| state.data[TARGET][key] = page.rows[key].unwrap_or(state.data[TARGET][key]));
            state.position = if is_next { page.to } else { state.position };
        }
    }

    fn apply_write(&self, state: &mut State, client: usize) -> Option<()> {
        let (WriteState::Admitted(route @ (cell, _)), key) = (state.writes[client], client) else { return None };
        state.writes[client] = WriteState::Unsent;
        if state.serves(route) || self.has_bug(Bug::EpochCheckedOnlyOnArrival) {
            (state.data[cell][key], state.expected_data[key], state.writes[client]) = (1, 1, WriteState::Applied(cell));
            state.feed.iter_mut().filter(|_| cell == SOURCE).for_each(|feed| feed.push(key));
        }
        Some(())
    }

    /// Whether a cell serves a read that arrives by this route.
    fn serves_read(&self, state: &State, route @ (cell, epoch): Route) -> bool {
        state.serves(route)
            || self.has_bug(Bug::FenceStopsOnlyWrites) && state.presences[cell] == AccountPresence::Fenced { epoch }
    }

    /// Runs one new mover to completion without faults.
    fn run_without_faults(&self, mut state: State) -> State {
        let mut call = None;
        for _ in 0..30 {
            let Some(next) = call.or_else(|| state.first_call()) else { break };
            if let Some(page) = state.export().filter(|_| state.feed.is_some()) {
                self.import(&mut state, page);
            }
            call = self.execute(&mut state, next);
        }

        state
    }
}

impl Model for MoveModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let [from, to] = ["c1", "c2"].map(|name| name.parse().expect("a valid name"));
        vec![State {
            recorded_move: Move::new(from, to, START_EPOCH, None),
            routes: vec![(SOURCE, START_EPOCH)],
            writes: [WriteState::Unsent; 2],
            presences: [
                AccountPresence::Serving { epoch: START_EPOCH },
                AccountPresence::Absent { last_epoch: Epoch(0) },
            ],
            data: [[0; KEYS]; 2],
            feed: None,
            position: Position::default(),
            next_mover_calls: [None; 2],
            replayable_calls: BTreeSet::new(),
            page: None,
            expected_data: [0; KEYS],
            has_digest_mismatch: false,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for n in 0..2 {
            actions.extend([Action::StepMover(n), Action::CrashMover(n), Action::ApplyWrite(n)]);
            let usable_routes =
                state.routes.iter().filter(|route| state.writes[n] == WriteState::Unsent && state.serves(**route));
            actions.extend(usable_routes.map(|route| Action::SendWrite(n, *route)));
        }

        actions.extend(state.replayable_calls.iter().copied().map(Action::LateCall));
        actions.push(Action::Abort);
        actions.extend([true, false].map(|is_overtaken| Action::Import { is_overtaken }));
        actions.extend((state.feed.is_some() || self.has_bug(Bug::FeedStartsAfterCopy)).then_some(Action::Export));
        actions.extend(self.has_bug(Bug::TimerRemovesTheFence).then_some(Action::FenceTimerFires));
    }

    fn next_state(&self, previous_state: &State, action: Action) -> Option<State> {
        let mut state = previous_state.clone();
        match action {
            Action::StepMover(mover) => {
                let next = match state.next_mover_calls[mover] {
                    Some(call) => self.execute(&mut state, call),
                    None => state.first_call(),
                };

                // Only these calls can be replayed later. Other calls can be delayed too, but only while a mover waits
                // for them. This keeps the state space small.
                let is_replayable = |call: &Call| {
                    matches!(
                        call,
                        Call::Fence(_)
                            | Call::RecordSwitch(_)
                            | Call::Activate(_)
                            | Call::KeepAsCopy(_)
                            | Call::Resume(_)
                    )
                };

                state.replayable_calls.extend(next.filter(is_replayable));
                state.next_mover_calls[mover] = next;
            }
            Action::CrashMover(mover) => state.next_mover_calls[mover] = None,
            Action::LateCall(call) => drop(self.execute(&mut state, call)),
            Action::Abort => drop(self.execute(&mut state, Call::RecordAbort(previous_state.recorded_move.epoch))),
            Action::Export => state.page = state.export(),
            Action::Import { is_overtaken } => {
                if is_overtaken {
                    self.import(&mut state, previous_state.export()?);
                }
                self.import(&mut state, previous_state.page?);
                state.page = None;
            }
            Action::SendWrite(client, route) => state.writes[client] = WriteState::Admitted(route),
            Action::ApplyWrite(client) => self.apply_write(&mut state, client)?,
            Action::FenceTimerFires => {
                let AccountPresence::Fenced { epoch } = state.presences[SOURCE] else { return None };
                state.presences[SOURCE] = AccountPresence::Serving { epoch };
            }
        }

        // The movers are interchangeable, so sort them to merge symmetric states.
        state.next_mover_calls.sort();
        (state != *previous_state).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let invariants = vec![
            Property::<Self>::always("at most one cell takes writes", |_, state| {
                !state.presences.iter().all(|presence| matches!(presence, AccountPresence::Serving { .. }))
            }),
            Property::<Self>::always("every read returns the last write", |model, state| {
                state
                    .routes
                    .iter()
                    .all(|route| !model.serves_read(state, *route) || state.data[route.0] == state.expected_data)
            }),
            Property::<Self>::always("a copy that has caught up equals the account", |_, state| {
                !state.has_digest_mismatch
            }),
            // It is enough to check states without a running mover. Movers may crash at any time, so every state leads
            // to such a state.
            Property::<Self>::always("when faults end, the move ends and one cell serves", |model, state| {
                state.next_mover_calls != [None; 2] || {
                    let final_state = model.run_without_faults(state.clone());
                    let is_served = |route: &Route| {
                        final_state.serves(*route) && final_state.data[route.0] == final_state.expected_data
                    };
                    final_state.recorded_move.is_finished() && final_state.routes.last().is_some_and(is_served)
                }
            }),
        ];

        let reachability_properties = [
            Property::<Self>::sometimes("the account moves after a retreat, with a write in each cell", |_, state| {
                state.serves((TARGET, Epoch(4))) && state.writes == [SOURCE, TARGET].map(WriteState::Applied)
            }),
            Property::<Self>::sometimes("the move is given up", |_, state| {
                matches!(state.recorded_move.step, MoveStep::Failed { .. })
            }),
        ];

        invariants.into_iter().chain(reachability_properties).collect()
    }
}

#[test]
fn no_interleaving_loses_a_write_or_lets_two_cells_serve() {
    let checker = MoveModel(None).checker().spawn_bfs().join();
    println!("{} states", checker.unique_state_count());
    assert!(checker.unique_state_count() > 10_000, "the model explored too few states");
    checker.assert_properties();
}

#[test]
fn every_injected_bug_violates_a_property() {
    for (bug, property) in [
        (Bug::EpochCheckedOnlyOnArrival, "every read returns the last write"),
        (Bug::FenceStopsOnlyWrites, "every read returns the last write"),
        (Bug::ActivationBeforeSwitchIsRecorded, "at most one cell takes writes"),
        (Bug::TimerRemovesTheFence, "at most one cell takes writes"),
        (Bug::CopyOverwritesNewerRecords, "a copy that has caught up equals the account"),
        (Bug::FeedStartsAfterCopy, "a copy that has caught up equals the account"),
    ] {
        let checker = MoveModel(Some(bug)).checker().finish_when(HasDiscoveries::AnyOf([property].into()));
        assert!(checker.spawn_bfs().join().discovery(property).is_some(), "{bug:?} does not break: {property}");
    }
}
