//! `label.json` on each data disk: the fleet, cell and slot whose chunks the disk holds.
//!
//! Names and chunk ids repeat in other cells, so the label is authenticated with the cell's key.

use crate::Admin;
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

const FILE: &str = "label.json";

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Label {
    pub fleet: Option<FleetId>,
    pub cell: CellId,
    pub az: Az,
    pub slot: u64,
    pub node: NodeId,
    /// An empty message that is sealed with [`Label::bound`], in hex.
    seal: String,
}

impl Label {
    /// The label of this node's disks, or `None` while it has no slot.
    pub fn own(admin: &Admin) -> io::Result<Option<Self>> {
        let identity = &admin.identity;
        let Some(slot) = admin.index.replica().status().slots.remove(&identity.node) else { return Ok(None) };
        let mut label = Self {
            fleet: admin.index.local().fleet().map_err(io::Error::other)?,
            cell: identity.cell.clone(),
            az: identity.az.clone(),
            slot: slot.number(),
            node: identity.node,
            seal: String::new(),
        };
        label.seal = hex::encode(admin.cell_key.seal_bytes(&admin.env.rng, &[], label.bound().as_bytes()));
        Ok(Some(label))
    }

    /// Returns `None` if `dir` has no label.
    pub fn read(dir: &Path) -> io::Result<Option<Self>> {
        match fs::read(dir.join(FILE)) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
            bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
        }
    }

    pub fn remove(dir: &Path) -> io::Result<()> {
        fs::remove_file(dir.join(FILE))
    }

    pub fn is_sealed_with(&self, key: &CellKey) -> bool {
        hex::decode(&self.seal).is_ok_and(|seal| key.open_bytes(&seal, self.bound().as_bytes()).is_ok())
    }

    /// Leaves out the fleet, which a new cell may not know yet.
    fn bound(&self) -> String {
        format!("disk label {} {} {} {}", self.cell, self.az, self.slot, self.node)
    }
}

/// Labels each data disk once after it has entered service.
pub struct LabelDisks {
    admin: Admin,
    labelled: Vec<Weak<DiskStore>>,
}

impl LabelDisks {
    pub fn new(admin: Admin) -> Self {
        Self { admin, labelled: Vec::new() }
    }
}

impl Job for LabelDisks {
    const NAME: &'static str = "disk labels";
    type Error = io::Error;

    async fn step(&mut self) -> io::Result<Duration> {
        self.labelled.retain(|disk| disk.strong_count() > 0);
        let mut result = Ok(DISK_LABEL_INTERVAL);
        for disk in self.admin.chunks.local().disks().into_iter().skip(1) {
            let handle = Arc::downgrade(&disk);
            if !disk.is_in_service() || disk.is_stalled() || self.labelled.iter().any(|other| other.ptr_eq(&handle)) {
                continue;
            }
            let Some(label) = Label::own(&self.admin)? else { break };

            let path = disk.path().join(FILE);
            let write = move || durable::replace(&path, durable::ORDINARY, &serde_json::to_vec_pretty(&label)?);
            match self.admin.on_files(write).await {
                Ok(()) => self.labelled.push(handle),
                Err(error) => {
                    result = Err(io::Error::other(format!("cannot label {}: {error}", disk.path().display())))
                }
            }
        }
        result
    }
}
