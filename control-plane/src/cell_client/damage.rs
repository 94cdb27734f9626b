//! Calls for repairing chunks that are damaged on all nodes of a cell.

use super::{CellError, Cells};
use crate::directory::{DirectoryError, read, rules::cell};
use bulkhead_api::CellNode;
use bulkhead_model::{CellId, api::control_plane::DamagedObject};
use bulkhead_moves::damage::{LOST_CHUNKS_PATH, LostChunk, UNAVAILABLE_CHUNKS_PATH};
use futures::future::join_all;
use std::collections::BTreeMap;

impl Cells {
    /// The lost chunks that the nodes of a cell report, once for each of their objects, sorted by id.
    /// A chunk is unrecoverable only if every node that reports it knows that.
    ///
    /// # Errors
    /// When the directory cannot be read. A node that does not answer reports nothing.
    pub async fn lost_chunks(&self, id: &CellId, nodes: &[CellNode]) -> Result<Vec<LostChunk>, CellError> {
        let mut all = BTreeMap::new();
        let mut is_unrecoverable = BTreeMap::new();
        let answers = self.on_all_nodes::<Vec<LostChunk>>(id, nodes, LOST_CHUNKS_PATH).await?;
        for chunk in answers.into_iter().filter_map(|(_, answer)| answer.ok()).flatten() {
            *is_unrecoverable.entry(chunk.id).or_insert(true) &= chunk.object.is_unrecoverable;
            all.insert((chunk.id, DamagedObject { is_unrecoverable: false, ..chunk.object.clone() }), chunk);
        }
        all.values_mut().for_each(|chunk| chunk.object.is_unrecoverable = is_unrecoverable[&chunk.id]);
        Ok(all.into_values().collect())
    }

    /// Whether all of these nodes confirm that only deleted objects need the chunks for which they have no source.
    pub async fn has_lost_only_deleted(&self, id: &CellId, nodes: &[CellNode]) -> Result<bool, CellError> {
        let lost = self.on_all_nodes::<Vec<LostChunk>>(id, nodes, LOST_CHUNKS_PATH).await?;
        let unavailable = self.on_all_nodes::<Vec<LostChunk>>(id, nodes, UNAVAILABLE_CHUNKS_PATH).await?;
        // Such chunks are listed last, so a shortened list hides no others behind them.
        let is_given_up = |chunk: &LostChunk| chunk.object.is_deleted && chunk.object.is_unrecoverable;
        let is_harmless = |chunks: Vec<LostChunk>| !chunks.is_empty() && chunks.iter().all(is_given_up);
        Ok(lost.into_iter().all(|(_, chunks)| chunks.is_ok_and(is_harmless))
            && unavailable.into_iter().all(|(_, chunks)| chunks.is_ok_and(|chunks| chunks.is_empty())))
    }

    /// The lost chunks of all cells.
    pub async fn all_lost_chunks(&self) -> Result<Vec<LostChunk>, CellError> {
        let mut cells = read::cells(&self.directory.local_view()).map_err(DirectoryError::from)?;
        cells.retain(|(_, record)| cell::runs(&record.state) && !cell::is_being_stamped(&record.state));
        let answers = join_all(cells.iter().map(|(id, record)| self.lost_chunks(id, &record.nodes))).await;
        Ok(answers.into_iter().collect::<Result<Vec<_>, _>>()?.concat())
    }

    /// The chunks that cannot be read until a disk or node of the cell returns, according to the nodes that answer.
    pub async fn unavailable_chunks(&self, id: &CellId, nodes: &[CellNode]) -> Result<Vec<LostChunk>, CellError> {
        let answers = self.on_all_nodes::<Vec<LostChunk>>(id, nodes, UNAVAILABLE_CHUNKS_PATH).await?;
        Ok(answers.into_iter().filter_map(|(_, answer)| answer.ok()).flatten().collect())
    }
}

/// The objects of these chunks, each once. An object is unrecoverable if one of its chunks is.
pub fn damaged_objects(chunks: Vec<LostChunk>) -> Vec<DamagedObject> {
    let mut objects = BTreeMap::new();
    for LostChunk { object, .. } in chunks {
        *objects.entry(DamagedObject { is_unrecoverable: false, ..object.clone() }).or_insert(false) |=
            object.is_unrecoverable;
    }
    objects.into_iter().map(|(object, is_unrecoverable)| DamagedObject { is_unrecoverable, ..object }).collect()
}
