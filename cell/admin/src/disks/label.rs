//! Reads and writes `label.json`, the file on each data disk that records the fleet, cell and slot (node position)
//! whose chunks the disk holds.
//!
//! Another cell can have the same cell name, node ids and chunk ids, so the label is authenticated with the cell's key.

use crate::AdminState;
use bulkhead_cell_chunks::DiskStore;
use bulkhead_cell_index::cell_key::CellKey;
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
pub(super) struct DiskLabel {
    pub fleet: Option<FleetId>,
    pub cell: CellId,
    pub az: Az,
    pub slot: u64,
    pub node: NodeId,
    /// The label's authentication tag in hex. It is produced by encrypting an empty message with the cell's key and
    /// [`DiskLabel::associated_data`].
    #[serde(rename = "seal")]
    auth_tag: String,
}

impl DiskLabel {
    /// Returns the label for this node's disks, or `None` while the node has no slot.
    pub fn for_this_node(admin: &AdminState) -> io::Result<Option<Self>> {
        let properties = &admin.properties;
        let Some(slot) = admin.index.replica().status().slots.remove(&properties.node) else { return Ok(None) };
        let mut label = Self {
            fleet: admin.index.local_view().fleet_id().map_err(io::Error::other)?,
            cell: properties.cell.clone(),
            az: properties.az.clone(),
            slot: slot.number(),
            node: properties.node,
            auth_tag: String::new(),
        };

        label.auth_tag =
            hex::encode(admin.cell_key.encrypt_bytes(&admin.env.rng, &[], label.associated_data().as_bytes()));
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
        hex::decode(&self.auth_tag)
            .is_ok_and(|auth_tag| key.decrypt_bytes(&auth_tag, self.associated_data().as_bytes()).is_ok())
    }

    /// Returns the text that `auth_tag` authenticates. It omits the fleet id, which a new cell may not know yet.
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
            let weak_disk = Arc::downgrade(&disk);
            if !disk.is_in_service()
                || disk.is_stalled()
                || self.labelled_disks.iter().any(|other| other.ptr_eq(&weak_disk))
            {
                continue;
            }
            let Some(label) = DiskLabel::for_this_node(&self.admin)? else { break };

            let path = disk.path().join(FILE_NAME);
            let write = move || durable::replace(&path, durable::DEFAULT_MODE, &serde_json::to_vec_pretty(&label)?);
            match self.admin.run_file_io(write).await {
                Ok(()) => self.labelled_disks.push(weak_disk),
                Err(error) => {
                    result = Err(io::Error::other(format!("cannot label {}: {error}", disk.path().display())))
                }
            }
        }

        result
    }
}
