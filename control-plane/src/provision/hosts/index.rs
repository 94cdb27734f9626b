//! The records of hosts, grouped by what they run, so that periodic work does not read all hosts.

use super::{Hosts, rules::Seen};
use crate::directory::{
    read,
    record::hosts::{HostRecord, Placed},
};
use bulkhead_model::{CellId, HostName};
use bulkhead_replica::StoreError;
use std::{collections::BTreeMap, sync::Arc};

#[derive(Default)]
pub struct Index {
    /// Increases when the record of any host changes.
    pub version: u64,
    pub routers: Vec<(HostName, HostRecord)>,
    pub control_planes: Vec<(HostName, HostRecord)>,
    cells: BTreeMap<CellId, Vec<(HostName, HostRecord)>>,
}

impl Hosts {
    /// The index of this node's directory. Rebuilt only after a host's record has changed.
    pub fn index(&self) -> Result<Arc<Index>, StoreError> {
        let mut locked = self.index.lock();
        let (tracker, index) = &mut *locked;
        if tracker.take_changed(&self.directory) {
            let mut new = Index { version: index.version + 1, ..Index::default() };
            for host in read::hosts::hosts(&self.directory.local_view()).inspect_err(|_| tracker.reset())? {
                let (_, record) = &host;
                new.routers.extend(record.router.then(|| host.clone()));
                new.control_planes.extend(record.control_plane.map(|_| host.clone()));
                if let Some(placed) = record.nodes.first() {
                    new.cells.entry(placed.node.cell.clone()).or_default().push(host);
                }
            }
            *index = Arc::new(new);
        }
        Ok(Arc::clone(index))
    }

    pub fn with_report(&self, (name, record): &(HostName, HostRecord)) -> Seen {
        Seen { name: name.clone(), record: record.clone(), report: self.reports.of(name) }
    }

    /// The hosts that have a matching node of a cell.
    pub(super) fn of_cell(&self, cell: &CellId, matches: impl Fn(&Placed) -> bool) -> Result<Vec<Seen>, StoreError> {
        let index = self.index()?;
        let hosts = index.cells.get(cell).into_iter().flatten();
        Ok(hosts.filter(|(_, record)| record.nodes.iter().any(&matches)).map(|host| self.with_report(host)).collect())
    }
}
