//! Reads the indexes on the simulated disks, to find out which cells have a copy of a write or a revocation.

use crate::fleet::{
    programs::{Cell, Program},
    world::World,
};
use bulkhead_cell_index::{
    copy, format,
    keys::{self, accounts, tags::AccountTag},
    queue::{Body, Message, read::rows},
    record::Object,
    residence, restrictions,
    unsent::{self, Kept},
};
use bulkhead_model::{AccountId, RequestId};
use bulkhead_moves::Presence;
use bulkhead_replica::{Reader, StoreError};
use std::collections::BTreeSet;

/// The versions, messages and restrictions in some cells, each described by a line of text.
#[derive(Default)]
pub struct Inventory(BTreeSet<String>);

impl Inventory {
    /// Leaves out unfinished copies, from which an account cannot be served.
    pub fn of(world: &World, selects: impl Fn(Cell) -> bool) -> Self {
        let mut all = Self::default();
        for host in world.hosts.values() {
            if let Program::Node(node) = &host.program
                && selects(node.cell())
                && let Some(index) = node.index.newest_database()
            {
                all.add_index(&index).expect("a readable index");
            }
        }
        all
    }

    /// Whether some line has all of these parts.
    pub fn has(&self, parts: &[&str]) -> bool {
        self.0.iter().any(|line| parts.iter().all(|part| line.contains(part)))
    }

    fn add_index(&mut self, index: &dyn Reader) -> Result<(), StoreError> {
        self.0.extend(keys::meta::notes().get(index)?.map(|notes| notes.0));
        for account in restrictions::accounts_with(index, accounts::FAMILY, AccountTag::Record as u8, None, usize::MAX)?
        {
            let residence = residence::of(index, account)?;
            let feed = keys::feeds::feed(account).get(index)?;
            if !matches!(residence.presence, Presence::Copy { .. }) || !residence.is_provisional(feed.as_ref()) {
                self.0.extend(
                    restrictions::of(index, account)?.imposed().map(|subject| format!("{account} {subject:?}")),
                );
                self.add_versions(index, account)?;
                self.add_messages(index, account)?;
            }
        }
        Ok(())
    }

    fn add_versions(&mut self, index: &dyn Reader, account: AccountId) -> Result<(), StoreError> {
        for (name, bucket) in copy::buckets(index, account)? {
            for row in copy::contents(index, bucket.id, None, usize::MAX)? {
                let family = keys::family(row.family)?;
                if let Some(value) = &row.value
                    && copy::is_object(family, &row.key)?
                {
                    let (_, key, _) = keys::version_row(family, &row.key)?;
                    let kept = Kept::parse(&key).filter(|_| unsent::is_hidden(&name));
                    let path = kept.map_or(format!("{name}/{key}"), |kept| format!("{}/{}", kept.bucket, kept.key));
                    self.0.insert(format!("{path} ({} bytes)", format::decode::<Object>(value)?.len));
                }
            }
        }
        Ok(())
    }

    fn add_messages(&mut self, index: &dyn Reader, account: AccountId) -> Result<(), StoreError> {
        for (_, message) in rows::<Message>(index, &accounts::of_kind(AccountTag::Message, account), &[], usize::MAX)? {
            let request = match message.body {
                Body::Event(event) => event.cause.map(|cause| cause.request).unwrap_or_default(),
                Body::Sealed(_) => message.published.map_or(message.id, |published| published.id).0,
            };
            self.0.insert(format!("message of {}", RequestId(u128::from_be_bytes(request))));
        }
        Ok(())
    }
}

/// The state of the disks at the moment when a cell was lost.
pub struct Loss {
    /// `None` if the cell was not ready, because some of its changes may then be only in its log.
    held: Option<Inventory>,
    elsewhere: Inventory,
}

impl Loss {
    pub fn of(world: &World, lost: Cell) -> Self {
        let is_ready =
            world.nodes_of(lost).into_iter().any(|id| world.stores(id).is_some_and(|(index, _)| index.status().ready));
        Self {
            held: is_ready.then(|| Inventory::of(world, |cell| cell == lost)),
            elsewhere: Inventory::of(world, |cell| cell != lost),
        }
    }

    pub fn took_last_copy(&self, parts: &[&str]) -> bool {
        self.held.as_ref().is_none_or(|held| held.has(parts)) && !self.elsewhere.has(parts)
    }
}
