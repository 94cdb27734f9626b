//! An in-memory index of the host records, grouped by role and cell, so that periodic work does not read all hosts.

use super::{HostProvisioner, rules::ObservedHost};
use crate::directory::{
    read,
    record::hosts::{HostRecord, PlacedNode},
};
use bulkhead_model::{CellId, HostName};
use bulkhead_raft_store::StoreError;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

#[derive(Default)]
pub struct HostIndex {
    /// Increases when the record of any host changes.
    pub version: u64,
    pub routers: Vec<(HostName, HostRecord)>,
    pub control_plane_hosts: Vec<(HostName, HostRecord)>,
    cells: BTreeMap<CellId, Vec<(HostName, HostRecord)>>,
}

impl HostProvisioner {
    /// Returns the host index, built from this node's copy of the directory. It is rebuilt only after a host's record
    /// has changed.
    pub fn index(&self) -> Result<Arc<HostIndex>, StoreError> {
        let mut guard = self.index.lock();
        let (tracker, index) = &mut *guard;
        if tracker.take_has_changed(&self.directory) {
            let mut rebuilt = HostIndex { version: index.version + 1, ..HostIndex::default() };
            for host in read::hosts::hosts(&self.directory.local_view()).inspect_err(|_| tracker.reset())? {
                let (_, record) = &host;
                rebuilt.routers.extend(record.runs_router.then(|| host.clone()));
                rebuilt.control_plane_hosts.extend(record.control_plane_node_id.map(|_| host.clone()));
                let cells: BTreeSet<_> = record.nodes.iter().map(|placed_node| &placed_node.node_ref.cell).collect();
                for cell in cells {
                    rebuilt.cells.entry(cell.clone()).or_default().push(host.clone());
                }
            }

            *index = Arc::new(rebuilt);
        }

        Ok(Arc::clone(index))
    }

    pub fn with_report(&self, (name, record): &(HostName, HostRecord)) -> ObservedHost {
        ObservedHost { name: name.clone(), record: record.clone(), report: self.reports.get(name) }
    }

    /// Returns the hosts that have a node of `cell` for which `matches` is true.
    pub(super) fn hosts_of_cell(
        &self,
        cell: &CellId,
        matches: impl Fn(&PlacedNode) -> bool,
    ) -> Result<Vec<ObservedHost>, StoreError> {
        let index = self.index()?;
        let hosts = index.cells.get(cell).into_iter().flatten();
        let is_match = |placed_node: &PlacedNode| placed_node.node_ref.cell == *cell && matches(placed_node);
        Ok(hosts.filter(|(_, record)| record.nodes.iter().any(is_match)).map(|host| self.with_report(host)).collect())
    }

    /// Returns the other cells that run on at least one host of `cell`.
    pub fn cells_sharing_hosts_with(&self, cell: &CellId) -> Result<BTreeSet<CellId>, StoreError> {
        let index = self.index()?;
        let records = index.cells.get(cell).into_iter().flatten().map(|(_, record)| record);
        let hosts = records.filter(|record| record.nodes_desired_to_run().any(|node| node.cell == *cell));
        let cells = hosts.flat_map(HostRecord::nodes_desired_to_run).map(|node| node.cell.clone());
        Ok(cells.filter(|other| other != cell).collect())
    }
}
