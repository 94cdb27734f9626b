//! Observes the calls with which workers and the control plane transfer accounts between cells. The calls are read from
//! the simulated network, so that checks do not rely on what the programs report.

use crate::net::{HostId, Network};
use bulkhead_model::AccountId;
use bulkhead_transfer::{
    PresenceCommand,
    backup::ObjectLockCall,
    call::{self, Call},
    chain_scan::ScanCall,
    damage::DamageCall,
    undo::UndoCall,
    unsent_writes,
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio::sync::oneshot;

/// A call to a cell.
pub struct ObservedCall {
    pub from: HostId,
    /// The name of the variant of [`Call`].
    pub name: String,
    /// Whether the account's last `ChangePresence` call fenced it, which blocks its requests for a cutover.
    pub is_fenced: bool,
}

struct CallWatcher {
    account: AccountId,
    matches: Box<dyn FnMut(&ObservedCall) -> bool + Send>,
    caller_sender: oneshot::Sender<HostId>,
}

#[derive(Default)]
struct State {
    data_carrying_hosts: BTreeMap<AccountId, BTreeSet<HostId>>,
    is_fenced_by_account: BTreeMap<AccountId, bool>,
    watchers: Vec<CallWatcher>,
}

#[derive(Clone, Default)]
pub struct TransferObserver(Arc<Mutex<State>>);

impl TransferObserver {
    pub fn attach(network: &Network) -> Self {
        let observer = Self::default();
        let state = Arc::clone(&observer.0);
        network.0.lock().write_observer = Some(Box::new(move |from, bytes| {
            if let Some((account, body)) = parse_call_request(bytes) {
                state.lock().record(from, account, call::decode(body).ok());
            }
        }));
        observer
    }

    /// The hosts that have read or written the account's index rows or chunks.
    pub fn hosts_that_carried_data(&self, account: AccountId) -> BTreeSet<HostId> {
        self.0.lock().data_carrying_hosts.get(&account).cloned().unwrap_or_default()
    }

    /// Passes each call about the account to `matches` as it is sent, until one matches or the returned receiver is
    /// dropped. The receiver gets the host that made the matching call.
    pub fn watch_calls(
        &self,
        account: AccountId,
        matches: impl FnMut(&ObservedCall) -> bool + Send + 'static,
    ) -> oneshot::Receiver<HostId> {
        let (caller_sender, receiver) = oneshot::channel();
        self.0.lock().watchers.push(CallWatcher { account, matches: Box::new(matches), caller_sender });
        receiver
    }
}

impl State {
    /// Records a call. `call` is `None` if it does not fit into one socket write, which happens only to calls that
    /// carry data.
    fn record(&mut self, from: HostId, account: AccountId, call: Option<Call>) {
        if call.as_ref().is_none_or(carries_data) {
            self.data_carrying_hosts.entry(account).or_default().insert(from);
        }
        if let Some(Call::ChangePresenceWithProof { presence_command: presence_change, .. }) = &call
            && !matches!(presence_change, PresenceCommand::Discard { .. })
        {
            self.is_fenced_by_account.insert(account, matches!(presence_change, PresenceCommand::Fence { .. }));
        }

        self.watchers.retain(|watcher| !watcher.caller_sender.is_closed());
        let Some(call) = call.filter(|_| !self.watchers.is_empty()) else { return };
        let name = format!("{call:?}").chars().take_while(char::is_ascii_alphabetic).collect();
        let observed_call =
            ObservedCall { from, name, is_fenced: self.is_fenced_by_account.get(&account) == Some(&true) };
        for watcher in
            self.watchers.extract_if(.., |watcher| watcher.account == account && (watcher.matches)(&observed_call))
        {
            watcher.caller_sender.send(from).expect("watchers with closed receivers were just removed");
        }
    }
}

/// Returns the account and the body if these bytes are the start of a call.
fn parse_call_request(bytes: &[u8]) -> Option<(AccountId, &[u8])> {
    let rest = bytes.strip_prefix(b"POST /admin/v1/accounts/")?;
    let (head, body) = rest.split_at(rest.windows(4).position(|end| end == b"\r\n\r\n")? + 4);
    Some((str::from_utf8(head).ok()?.split_once("/move ")?.0.parse().ok()?, body))
}

fn carries_data(call: &Call) -> bool {
    matches!(
        call,
        Call::ExportWithDigests { .. }
            | Call::ExportPages(_)
            | Call::ImportPages(_)
            | Call::StageBlobs(_)
            | Call::ReadChunk { .. }
            | Call::ReadFlattened { .. }
            | Call::WriteChunk { .. }
            | Call::ExportBackup(_)
            | Call::ExportBackupSealed { .. }
            | Call::RestoreSealed { .. }
            | Call::RestoreSigned { .. }
            | Call::RestoreObject(_)
            | Call::Scan(ScanCall::Page(_) | ScanCall::Chunk(..))
            | Call::ObjectLock(ObjectLockCall::Restore(_) | ObjectLockCall::FindLocked { .. })
            | Call::ReadQueue { .. }
            | Call::StoreReplica { .. }
            | Call::Undo(UndoCall::Export { .. } | UndoCall::Import { .. })
            | Call::UnsentWrite(
                unsent_writes::UnsentWriteCall::Read { .. } | unsent_writes::UnsentWriteCall::Store { .. }
            )
            | Call::Damage(DamageCall::Read(_) | DamageCall::Write { .. } | DamageCall::FindBlobsInPage { .. })
            | Call::Damage(DamageCall::WriteFromSignedPage { .. })
    )
}
