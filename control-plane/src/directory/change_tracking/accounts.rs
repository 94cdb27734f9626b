//! Wakes the background work for one account when a directory record that the work depends on changes.

use super::ChangeListeners;
use crate::directory::{format, keys, read, record::Cell};
use bulkhead_api::{CellNode, CellState};
use bulkhead_model::AccountId;
use bulkhead_raft_store::StateColumnFamily;
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::watch;

/// Waits for changes that concern one account. See [`crate::directory::Directory::watch_account`].
pub struct AccountWatch {
    account: AccountId,
    listeners: Arc<ChangeListeners>,
    change_receiver: watch::Receiver<()>,
}

impl AccountWatch {
    pub(in crate::directory) fn new(listeners: Arc<ChangeListeners>, account: AccountId) -> Self {
        let change_receiver = {
            let mut watchers = listeners.accounts.lock();
            let (watch_count, sender) = watchers.accounts.entry(account).or_default();
            *watch_count += 1;
            sender.subscribe()
        };
        Self { account, listeners, change_receiver }
    }

    /// Completes if something has changed since the watch was created or this call last completed. Cancel-safe, and may
    /// complete spuriously.
    pub async fn changed(&mut self) {
        self.change_receiver.changed().await.expect("the sender is kept while a watch exists");
    }
}

impl Drop for AccountWatch {
    fn drop(&mut self) {
        let accounts = &mut self.listeners.accounts.lock().accounts;
        match accounts.get_mut(&self.account) {
            Some((watch_count, _)) if *watch_count > 1 => *watch_count -= 1,
            _ => drop(accounts.remove(&self.account)),
        }
    }
}

type Row<'a> = (StateColumnFamily, &'a [u8], Option<&'a [u8]>);

#[derive(Default)]
pub(super) struct AccountWatchers {
    /// The watched accounts, each with its number of watches.
    accounts: BTreeMap<AccountId, (usize, watch::Sender<()>)>,
    /// The state and the nodes that were last written for each cell, by the key of its record. Creating an account
    /// rewrites its cell's record, so a write of that record wakes the watches of all accounts only if these values
    /// differ.
    cells: BTreeMap<Vec<u8>, (CellState, Vec<CellNode>)>,
}

impl AccountWatchers {
    pub(super) fn on_rows_written(&mut self, rows: &[Row<'_>]) {
        let mut affects_all_accounts = false;
        for &(family, key, value) in rows {
            if family == keys::CELLS {
                affects_all_accounts |= self.has_cell_changed(key, value);
            } else if family == keys::META && is_fleet_wide(key) {
                affects_all_accounts = true;
            } else if let Some((_, sender)) = account_of(family, key).and_then(|account| self.accounts.get(&account)) {
                sender.send_replace(());
            }
        }

        if affects_all_accounts {
            self.wake_all();
        }
    }

    pub(super) fn on_state_replaced(&mut self) {
        self.cells.clear();
        self.wake_all();
    }

    fn wake_all(&self) {
        self.accounts.values().for_each(|(_, sender)| sender.send_replace(()));
    }

    fn has_cell_changed(&mut self, key: &[u8], value: Option<&[u8]>) -> bool {
        let before = self.cells.remove(key);
        // Treat a record that was deleted or cannot be decoded as changed. The background work that is woken reads the
        // record and reports any error.
        let Some(Ok(cell)) = value.map(format::decode::<Cell>) else { return true };
        before.as_ref() != Some(&*self.cells.entry(key.to_vec()).or_insert((cell.state, cell.nodes)))
    }
}

fn is_fleet_wide(key: &[u8]) -> bool {
    [keys::BACKUP_CONFIG_KEY, keys::HOLD_KEY, keys::FLEET_RECORD_KEY].contains(&key)
        || key.starts_with(keys::DRAIN_PREFIX.as_bytes())
}

/// The account that a row belongs to. In [`keys::META`] the keys of such rows are `KIND/ACCOUNT` or `KIND/ACCOUNT/...`.
fn account_of(family: StateColumnFamily, key: &[u8]) -> Option<AccountId> {
    if family == keys::META {
        read::parse_text_id("an account", key.split(|byte| *byte == b'/').nth(1)?).ok()
    } else if [keys::ACCOUNTS, keys::DELETIONS, keys::WRITTEN_OFF].contains(&family) {
        read::decode_account_id(key.get(..8)?).ok()
    } else {
        None
    }
}
