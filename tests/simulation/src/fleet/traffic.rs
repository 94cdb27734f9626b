//! Reads the calls of the transfer protocol from the network, so that checks do not rely on what programs report.

use crate::net::{HostId, Wires};
use bulkhead_model::AccountId;
use bulkhead_moves::{
    Order,
    call::{self, Call},
    damage::DamageCall,
    rescue,
    undo::UndoCall,
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio::sync::oneshot;

/// A call to a cell.
pub struct Sent {
    pub from: HostId,
    /// The name of the variant of [`Call`].
    pub name: String,
    /// Whether the last order about the account was a fence.
    pub is_fenced: bool,
}

struct Trap {
    account: AccountId,
    matches: Box<dyn FnMut(&Sent) -> bool + Send>,
    caller: oneshot::Sender<HostId>,
}

#[derive(Default)]
struct State {
    carriers: BTreeMap<AccountId, BTreeSet<HostId>>,
    fenced: BTreeMap<AccountId, bool>,
    traps: Vec<Trap>,
}

#[derive(Clone, Default)]
pub struct Traffic(Arc<Mutex<State>>);

impl Traffic {
    pub fn of(wires: &Wires) -> Self {
        let traffic = Self::default();
        let state = Arc::clone(&traffic.0);
        wires.0.lock().tap = Some(Box::new(move |from, written| {
            if let Some((account, body)) = parse(written) {
                state.lock().record(from, account, call::decode(body).ok());
            }
        }));
        traffic
    }

    /// The hosts that have read or written the account's pages or chunks.
    pub fn carriers(&self, account: AccountId) -> BTreeSet<HostId> {
        self.0.lock().carriers.get(&account).cloned().unwrap_or_default()
    }

    /// Passes each call about the account to `matches` as it is sent, until one matches or the receiver is dropped. The receiver gets the caller.
    pub fn trap(
        &self,
        account: AccountId,
        matches: impl FnMut(&Sent) -> bool + Send + 'static,
    ) -> oneshot::Receiver<HostId> {
        let (caller, receiver) = oneshot::channel();
        self.0.lock().traps.push(Trap { account, matches: Box::new(matches), caller });
        receiver
    }
}

impl State {
    /// `call` is `None` if it is too large for one write, which only calls with data are.
    fn record(&mut self, from: HostId, account: AccountId, call: Option<Call>) {
        if call.as_ref().is_none_or(carries_data) {
            self.carriers.entry(account).or_default().insert(from);
        }
        if let Some(Call::Order(order, _)) = &call {
            self.fenced.insert(account, matches!(order, Order::Fence { .. }));
        }
        self.traps.retain(|trap| !trap.caller.is_closed());
        let Some(call) = call.filter(|_| !self.traps.is_empty()) else { return };
        let name = format!("{call:?}").chars().take_while(char::is_ascii_alphabetic).collect();
        let sent = Sent { from, name, is_fenced: self.fenced.get(&account) == Some(&true) };
        for trap in self.traps.extract_if(.., |trap| trap.account == account && (trap.matches)(&sent)) {
            trap.caller.send(from).expect("closed traps were removed");
        }
    }
}

/// Returns the account and the body if a write starts a call.
fn parse(written: &[u8]) -> Option<(AccountId, &[u8])> {
    let rest = written.strip_prefix(b"POST /admin/v1/accounts/")?;
    let (head, body) = rest.split_at(rest.windows(4).position(|end| end == b"\r\n\r\n")? + 4);
    Some((str::from_utf8(head).ok()?.split_once("/move ")?.0.parse().ok()?, body))
}

fn carries_data(call: &Call) -> bool {
    matches!(
        call,
        Call::Export { .. }
            | Call::ExportProven { .. }
            | Call::ExportPages(_)
            | Call::Import { .. }
            | Call::ImportPages(_)
            | Call::Stage(_)
            | Call::ReadChunk { .. }
            | Call::ReadFlattened { .. }
            | Call::WriteChunk { .. }
            | Call::Back { .. }
            | Call::BackSealed { .. }
            | Call::Restore { .. }
            | Call::RestoreSealed { .. }
            | Call::RestoreObject(_)
            | Call::Locks(bulkhead_moves::backup::LockCall::Restore(_))
            | Call::Queued { .. }
            | Call::Deliver { .. }
            | Call::Undo(UndoCall::Export { .. } | UndoCall::Import { .. })
            | Call::Rescue(rescue::Call::Read { .. } | rescue::Call::Store { .. })
            | Call::Damage(DamageCall::Read(_) | DamageCall::Write { .. } | DamageCall::FindInPage { .. })
    )
}
