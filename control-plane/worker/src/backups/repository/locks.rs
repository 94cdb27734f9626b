//! Finds out whether a restore of objects would bring back any that are locked. Only a cell can decode the locks.

use super::{BackupError, BackupRepository, Chain};
use crate::upgrade;
use bulkhead_model::tagged::Tagged;
use bulkhead_transfer::{
    CellClient,
    backup::{FindLocked, ObjectLockCall},
    call::Call,
    chain_scan::{ObjectFilter, ObjectSelector},
};

impl Chain {
    /// Returns the key of a selected object that has a legal hold or unexpired retention, if there is one.
    ///
    /// # Errors
    /// Fails if the chain cannot be read, or if the cell cannot decode the objects.
    pub async fn find_locked_object(
        &self,
        repository: &BackupRepository,
        cell_client: &CellClient,
        filter: ObjectFilter,
    ) -> Result<Option<String>, BackupError> {
        let cell = &cell_client.cell;
        let mut selector = ObjectSelector::new(filter);
        for (page_number, location) in self.pages_newest_first() {
            let page = self.read_page(repository, page_number, location).await?;
            let objects = selector.select(&page.header.catalogue, None)?;
            if objects.is_empty() {
                continue;
            }

            let records = objects.iter().map(|selected| selected.object.record.clone()).collect();
            let call = Call::ObjectLock(ObjectLockCall::FindLocked(Tagged(FindLocked { records })));
            let response = cell_client.call_with_error_code::<Option<u64>>(&call).await;
            let position = response.map_err(|error| upgrade::lock_search_error(cell, error))?;

            if let Some(position) = position {
                let locked = usize::try_from(position).ok().and_then(|position| objects.get(position));
                let invalid_response = || BackupError::Unavailable(format!("cell {cell} sent an invalid response"));
                return Ok(Some(locked.ok_or_else(invalid_response)?.key.to_owned()));
            }
        }

        Ok(None)
    }
}
