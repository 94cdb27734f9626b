//! Reads and writes `label.json`, the file on each data disk that records the fleet, cell and slot (node position)
//! whose chunks the disk holds.
//!
//! Another cell can have the same names and chunk ids, so the label is authenticated with the cell's key.

use crate::AdminState;
use bulkhead_cell_chunks::DiskStore;
use bulkhead_cell_index::seal::CellKey;
use bulkhead_cell_limits::DISK_LABEL_INTERVAL;
use bulkhead_model::{Az, CellId, FleetId, NodeId};
use bulkhead_service::{durable, jobs::Job};
use serde::{Deserialize, Serialize};
use std::{
    fs, io,
    path::Path,
    sync::{Arc, Weak},
    time::Duration,
};

const FILE_NAME: &str = "label.json";

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Label {
    pub fleet: Option<FleetId>,
    pub cell: CellId,
    pub az: Az,
    pub slot: u64,
    pub node: NodeId,
    /// The label's authentication tag in hex. It is produced by encrypting an empty message with the cell's key and
    /// [`Label::associated_data`].
    seal: String,
}

impl Label {
    /// The label of this node's disks, or `None` while it has no slot.
    pub fn for_this_node(admin: &AdminState) -> io::Result<Option<Self>> {
        let identity = &admin.properties;
        let Some(slot) = admin.index.replica().status().slots.remove(&identity.node) else { return Ok(None) };
        let mut label = Self {
            fleet: admin.index.local_view().fleet_id().map_err(io::Error::other)?,
            cell: identity.cell.clone(),
            az: identity.az.clone(),
            slot: slot.number(),
            node: identity.node,
            seal: String::new(),
        };

        label.seal = hex::encode(admin.cell_key.encrypt_bytes(&admin.env.rng, &[], label.associated_data().as_bytes()));
        Ok(Some(label))
    }

    /// Returns `None` if `dir` has no label.
    pub fn read(dir: &Path) -> io::Result<Option<Self>> {
        match fs::read(dir.join(FILE_NAME)) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
            bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
        }
    }

    pub fn remove(dir: &Path) -> io::Result<()> {
        fs::remove_file(dir.join(FILE_NAME))
    }

    pub fn is_authenticated_by(&self, key: &CellKey) -> bool {
        hex::decode(&self.seal).is_ok_and(|seal| key.decrypt_bytes(&seal, self.associated_data().as_bytes()).is_ok())
    }

    /// Returns the text that `seal` authenticates. It omits the fleet id, which a new cell may not know yet.
    fn associated_data(&self) -> String {
        format!("disk label {} {} {} {}", self.cell, self.az, self.slot, self.node)
    }
}

/// A background job that writes the label to each data disk once, after the disk has entered service.
pub struct DiskLabelJob {
    admin: AdminState,
    labelled_disks: Vec<Weak<DiskStore>>,
}

impl DiskLabelJob {
    pub fn new(admin: AdminState) -> Self {
        Self { admin, labelled_disks: Vec::new() }
    }
}

impl Job for DiskLabelJob {
    const NAME: &'static str = "disk labels";
    type Error = io::Error;

    async fn step(&mut self) -> io::Result<Duration> {
        self.labelled_disks.retain(|disk| disk.strong_count() > 0);
        let mut result = Ok(DISK_LABEL_INTERVAL);
        for disk in self.admin.chunk_store.local_store().disks().into_iter().skip(1) {
            let handle = Arc::downgrade(&disk);
            if !disk.is_in_service()
                || disk.is_stalled()
                || self.labelled_disks.iter().any(|other| other.ptr_eq(&handle))
            {
                continue;
            }
            let Some(label) = Label::for_this_node(&self.admin)? else { break };

            let path = disk.path().join(FILE_NAME);
            let write = move || durable::replace(&path, durable::DEFAULT_MODE, &serde_json::to_vec_pretty(&label)?);
            match self.admin.run_file_io(write).await {
                Ok(()) => self.labelled_disks.push(handle),
                Err(error) => {
                    result = Err(io::Error::other(format!("cannot label {}: {error}", disk.path().display())))
                }
            }
        }

        result
    }
}
