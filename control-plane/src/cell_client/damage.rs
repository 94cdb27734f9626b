//! Calls that list a cell's lost chunks (damaged on all nodes) and temporarily unavailable chunks.

use super::{CellAdminClient, CellError};
use crate::directory::{DirectoryError, read, rules::cell};
use bulkhead_api::CellNode;
use bulkhead_model::{CellId, api::control_plane::DamagedObject};
use bulkhead_transfer::{
    damage::LostChunk,
    endpoints::{LOST_CHUNKS, UNAVAILABLE_CHUNKS},
};
use futures::future::join_all;
use std::collections::BTreeMap;

impl CellAdminClient {
    /// Returns the lost chunks that the nodes of a cell report, sorted by id, with one entry for each object that uses
    /// a chunk. A chunk is unrecoverable only if every node that reports it marks it as unrecoverable. A node that does
    /// not respond is skipped.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub async fn lost_chunks(&self, cell_id: &CellId, nodes: &[CellNode]) -> Result<Vec<LostChunk>, CellError> {
        let mut chunks = BTreeMap::new();
        let mut unrecoverable_by_chunk = BTreeMap::new();
        let responses = self.get_from_all_nodes(cell_id, nodes, LOST_CHUNKS).await?;
        for chunk in responses.into_iter().filter_map(|(_, response)| response.ok()).flatten() {
            *unrecoverable_by_chunk.entry(chunk.id).or_insert(true) &= chunk.object.is_unrecoverable;
            chunks.insert((chunk.id, DamagedObject { is_unrecoverable: false, ..chunk.object.clone() }), chunk);
        }

        chunks.values_mut().for_each(|chunk| chunk.object.is_unrecoverable = unrecoverable_by_chunk[&chunk.id]);
        Ok(chunks.into_values().collect())
    }

    /// Whether all of these nodes confirm that the chunks which they cannot repair belong only to deleted objects.
    pub async fn has_lost_only_deleted_objects(&self, cell_id: &CellId, nodes: &[CellNode]) -> Result<bool, CellError> {
        self.has_lost_only(cell_id, nodes, HarmlessLoss::DeletedObjects).await
    }

    /// Like [`Self::has_lost_only_deleted_objects`], but no rewind may need the chunks either.
    pub async fn has_lost_only_unused_chunks(&self, cell_id: &CellId, nodes: &[CellNode]) -> Result<bool, CellError> {
        self.has_lost_only(cell_id, nodes, HarmlessLoss::UnusedChunks).await
    }

    async fn has_lost_only(
        &self,
        cell_id: &CellId,
        nodes: &[CellNode],
        harmless: HarmlessLoss,
    ) -> Result<bool, CellError> {
        let lost_by_node = self.get_from_all_nodes(cell_id, nodes, LOST_CHUNKS).await?;
        let unavailable_by_node = self.get_from_all_nodes(cell_id, nodes, UNAVAILABLE_CHUNKS).await?;
        Ok(lost_by_node.into_iter().all(|(_, chunks)| chunks.is_ok_and(|chunks| are_all_harmless(&chunks, harmless)))
            && unavailable_by_node.into_iter().all(|(_, chunks)| chunks.is_ok_and(|chunks| chunks.is_empty())))
    }

    /// Returns the lost chunks of all cells.
    pub async fn all_lost_chunks(&self) -> Result<Vec<LostChunk>, CellError> {
        let mut cells = read::cells(&self.directory.local_view()).map_err(DirectoryError::from)?;
        cells.retain(|(_, record)| cell::should_run(&record.state) && !cell::is_being_stamped(&record.state));
        let responses = join_all(cells.iter().map(|(cell_id, record)| self.lost_chunks(cell_id, &record.nodes))).await;
        Ok(responses.into_iter().collect::<Result<Vec<_>, _>>()?.concat())
    }

    /// Returns the chunks that cannot be read until a disk or node of the cell is available again, according to the
    /// nodes that respond.
    pub async fn unavailable_chunks(&self, cell_id: &CellId, nodes: &[CellNode]) -> Result<Vec<LostChunk>, CellError> {
        let responses = self.get_from_all_nodes(cell_id, nodes, UNAVAILABLE_CHUNKS).await?;
        Ok(responses.into_iter().filter_map(|(_, response)| response.ok()).flatten().collect())
    }
}

#[derive(Clone, Copy)]
enum HarmlessLoss {
    DeletedObjects,
    UnusedChunks,
}

/// A node's list of lost chunks may be truncated, but it ends with the chunks of deleted objects, of which the unused
/// ones come last. If the list contains only such chunks, no other chunk was cut off.
fn are_all_harmless(chunks: &[LostChunk], harmless: HarmlessLoss) -> bool {
    let is_harmless = |chunk: &LostChunk| match harmless {
        HarmlessLoss::DeletedObjects => chunk.object.is_deleted,
        HarmlessLoss::UnusedChunks => chunk.is_unused,
    };
    !chunks.is_empty() && chunks.iter().all(|chunk| is_harmless(chunk) && chunk.object.is_unrecoverable)
}

/// Returns the objects of these chunks, without duplicates. An object is unrecoverable if any of its chunks is.
/// Chunks that nothing needs are left out.
pub fn damaged_objects(chunks: Vec<LostChunk>) -> Vec<DamagedObject> {
    let mut objects = BTreeMap::new();
    for LostChunk { object, .. } in chunks.into_iter().filter(|chunk| !chunk.is_unused) {
        *objects.entry(DamagedObject { is_unrecoverable: false, ..object.clone() }).or_insert(false) |=
            object.is_unrecoverable;
    }
    objects.into_iter().map(|(object, is_unrecoverable)| DamagedObject { is_unrecoverable, ..object }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunk_of_deleted_object(is_unused: bool, is_unrecoverable: bool) -> LostChunk {
        let object = DamagedObject {
            account_id: "111111111111".parse().expect("an account id"),
            bucket: None,
            key: "key".into(),
            version_id: None,
            cell: "c1".parse().expect("a cell id"),
            is_unrecoverable,
            is_deleted: true,
        };
        LostChunk { id: (1, 0), object, portable_name: None, is_unused }
    }

    #[test]
    fn chunk_that_a_rewind_may_need_is_not_an_unused_loss() {
        let unused = chunk_of_deleted_object(true, true);
        let chunks = [chunk_of_deleted_object(false, true), unused.clone()];
        assert!(are_all_harmless(&chunks, HarmlessLoss::DeletedObjects));
        assert!(!are_all_harmless(&chunks, HarmlessLoss::UnusedChunks));

        assert!(are_all_harmless(&[unused], HarmlessLoss::UnusedChunks));
        assert!(!are_all_harmless(&[chunk_of_deleted_object(true, false)], HarmlessLoss::UnusedChunks));
        assert!(!are_all_harmless(&[], HarmlessLoss::UnusedChunks));
    }
}
