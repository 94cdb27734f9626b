//! Reads the indexes on the simulated disks, to find out which cells have a copy of a write or a revocation.

use crate::fleet::{
    programs::{CellNumber, Program},
    world::SimulatedWorld,
};
use bulkhead_cell_index::{
    account_scan, format,
    keys::{self, accounts, row_types::AccountRowType},
    move_state,
    queue::{Message, MessageBody, MessageId, read::scan_account_rows},
    record::Object,
    restrictions,
    unsent::{self, UnsentVersion},
};
use bulkhead_model::AccountId;
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_transfer::AccountPresence;
use std::collections::BTreeSet;

/// The object versions, queue messages and restrictions (such as suspensions) stored in some cells, each described by a
/// line of text.
#[derive(Default)]
pub struct Inventory(BTreeSet<String>);

impl Inventory {
    /// Lists the contents of the selected cells. Omits unfinished copies, from which an account cannot be served.
    pub fn from_cells(world: &SimulatedWorld, is_selected: impl Fn(CellNumber) -> bool) -> Self {
        let mut inventory = Self::default();
        for host in world.hosts.values() {
            if let Program::Node(node) = &host.program
                && is_selected(node.cell())
                && let Some(index) = node.index_disk.newest_database()
            {
                inventory.add_index(&index).expect("a readable index");
            }
        }

        inventory
    }

    /// Whether some line contains all of these substrings.
    pub fn has_line_with(&self, substrings: &[&str]) -> bool {
        self.0.iter().any(|line| substrings.iter().all(|part| line.contains(part)))
    }

    fn add_index(&mut self, index: &dyn StateReader) -> Result<(), StoreError> {
        self.0.extend(keys::meta::fleet_recovery_notes().get(index)?.map(|recovery_notes| recovery_notes.0));
        for account in restrictions::accounts_with_row_type(
            index,
            accounts::FAMILY,
            AccountRowType::Record as u8,
            None,
            usize::MAX,
        )? {
            let state = move_state::load(index, account)?;
            let feed = keys::feeds::feed(account).get(index)?;
            if !matches!(state.presence, AccountPresence::Copy { .. })
                || !state.is_incomplete_or_restored(feed.as_ref())
            {
                self.0.extend(
                    restrictions::load(index, account)?
                        .imposed()
                        .map(|restriction| format!("{account} {restriction:?}")),
                );
                self.add_versions(index, account)?;
                self.add_messages(index, account)?;
            }
        }

        Ok(())
    }

    fn add_versions(&mut self, index: &dyn StateReader, account: AccountId) -> Result<(), StoreError> {
        for (name, bucket) in account_scan::buckets(index, account)? {
            for row in account_scan::bucket_content_rows(index, bucket.id, None, usize::MAX)? {
                let family = keys::family_by_index(row.family_index)?;
                if let Some(value) = &row.value
                    && account_scan::is_object_row(family, &row.key)?
                {
                    let (_, key, _) = keys::parse_version_row(family, &row.key)?;
                    let unsent_version = UnsentVersion::parse(&key).filter(|_| unsent::is_hidden_bucket(&name));
                    let path = unsent_version.map_or(format!("{name}/{key}"), |unsent_version| {
                        format!("{}/{}", unsent_version.bucket, unsent_version.key)
                    });
                    self.0.insert(format!("{path} ({} bytes)", format::decode::<Object>(value)?.len));
                }
            }
        }

        Ok(())
    }

    fn add_messages(&mut self, index: &dyn StateReader, account: AccountId) -> Result<(), StoreError> {
        for (_, message) in scan_account_rows::<Message>(
            index,
            &accounts::row_type_prefix(AccountRowType::Message, account),
            &[],
            usize::MAX,
        )? {
            let request_id = match message.body {
                MessageBody::Event(event) => {
                    event.request_details.map(|request_details| request_details.request_id).unwrap_or_default()
                }
                MessageBody::Encrypted(_) => {
                    message.topic_origin.map_or(message.id, |topic_origin| topic_origin.sns_message_id).0
                }
            };
            self.0.insert(message_entry(request_id));
        }

        Ok(())
    }
}

/// Returns the line for the messages of a request. The id of a message is the request's id with the bits of a UUID.
pub fn message_entry(request_id: [u8; 16]) -> String {
    format!("message of {}", MessageId(request_id).with_uuid_bits())
}

/// The state of the disks at the moment when a cell was lost.
pub struct CellLoss {
    /// The contents of the lost cell. `None` if the cell was not ready, because some of its changes may then be only in
    /// its Raft log.
    in_lost_cell: Option<Inventory>,
    in_other_cells: Inventory,
}

impl CellLoss {
    pub fn capture(world: &SimulatedWorld, lost_cell: CellNumber) -> Self {
        let is_ready = world
            .nodes_of(lost_cell)
            .into_iter()
            .any(|id| world.replica_and_chunk_store(id).is_some_and(|(replica, _)| replica.status().is_ready));
        Self {
            in_lost_cell: is_ready.then(|| Inventory::from_cells(world, |cell| cell == lost_cell)),
            in_other_cells: Inventory::from_cells(world, |cell| cell != lost_cell),
        }
    }

    pub fn destroyed_last_copy(&self, substrings: &[&str]) -> bool {
        self.in_lost_cell.as_ref().is_none_or(|inventory| inventory.has_line_with(substrings))
            && !self.in_other_cells.has_line_with(substrings)
    }
}
