//! Repairs a cell's lost chunks from intact copies in other cells or in backups.

use super::{Archive, BackupError, Chain, chain::Page};
use bulkhead_moves::{
    Link,
    call::{Call, Chunk},
    damage::{ChunkName, DamageCall, LostChunk},
};

/// The repair of the lost chunks of one account in one cell.
pub struct Repair {
    pub link: Link,
    /// The chunks that have not been found yet.
    pub lost: Vec<LostChunk>,
    pub repaired: Vec<(u128, u32)>,
}

impl Repair {
    /// The names of the chunks that can be searched for.
    fn names(&self) -> Vec<ChunkName> {
        self.lost.iter().filter_map(|chunk| chunk.name.clone()).collect()
    }

    /// Repairs the chunks that another cell has.
    ///
    /// # Errors
    /// When it is unknown whether that cell has one of them, or the chunk cannot be stored. The same holds for backups.
    pub async fn search_cell(&mut self, source: &Link) -> Result<(), BackupError> {
        for name in self.names() {
            if let Some(chunk) = source.call(&Call::Damage(DamageCall::Read(name.clone()))).await? {
                self.store(&name, chunk, &format!("cell {}", source.cell)).await?;
            }
        }
        Ok(())
    }

    /// Repairs the chunks that a chain has. A damaged file counts as one that lacks the chunk.
    pub async fn search_chain(&mut self, archive: &Archive, chain: &Chain) -> Result<(), BackupError> {
        // Older builds cannot search inline bodies. Their error must not end the search for chunks.
        let mut bodies_searched = Ok(());
        for (step, place) in (1..).zip(chain.pages()) {
            if self.lost.iter().all(|chunk| chunk.name.is_none()) {
                return Ok(());
            }
            match chain.page(archive, step, place).await {
                Err(BackupError::Damaged { .. }) => {}
                page => {
                    let page = page?;
                    if bodies_searched.is_ok() {
                        bodies_searched = self.search_bodies(chain, &page).await;
                    }
                    self.search_page(archive, chain, page).await?;
                }
            }
        }
        if self.names().is_empty() { Ok(()) } else { bodies_searched }
    }

    /// A cell that has reached its limit of inline bodies stores as chunks what an earlier backup has inline.
    async fn search_bodies(&mut self, chain: &Chain, page: &Page) -> Result<(), BackupError> {
        let names: Vec<_> = self.names().into_iter().filter(ChunkName::may_be_inline).collect();
        if names.is_empty() || page.bodies.is_empty() {
            return Ok(());
        }
        let find = DamageCall::FindBodies { page: page.rows.clone(), names: names.clone() };
        let ids: Vec<Option<u128>> = self.link.call(&Call::Damage(find)).await?;
        for (name, id) in names.iter().zip(ids) {
            if let Some((_, body)) = page.bodies.iter().find(|(origin, _)| Some(*origin) == id) {
                self.store(name, Chunk::new(body.clone()), &format!("backup {}", chain.name)).await?;
            }
        }
        Ok(())
    }

    async fn search_page(&mut self, archive: &Archive, chain: &Chain, page: Page) -> Result<(), BackupError> {
        // Any bucket of the page may share the blob.
        let names = self.names();
        if names.is_empty() || page.head.blobs.is_empty() {
            return Ok(());
        }
        let find = DamageCall::FindInPage { page: page.rows, names: names.clone() };
        let ids: Vec<Option<u128>> = self.link.call(&Call::Damage(find)).await?;
        for (name, id) in names.iter().zip(ids) {
            let Some(stored) = page.head.blobs.iter().find(|(blob, _)| Some(blob.id) == id) else { continue };
            let packs: Vec<_> = chain.packs().collect();
            let chunk = match chain.chunk(archive, &packs, *stored, (name.index, name.len)).await {
                Err(BackupError::Damaged { .. }) => continue,
                bytes => Chunk::new(bytes?),
            };
            if !chunk.is_skipped() {
                self.store(name, chunk, &format!("backup {}", chain.name)).await?;
            }
        }
        Ok(())
    }

    async fn store(&mut self, name: &ChunkName, chunk: Chunk, source: &str) -> Result<(), BackupError> {
        let Some(at) = self.lost.iter().position(|lost| lost.name.as_ref() == Some(name)) else { return Ok(()) };
        let id = self.lost[at].id;
        self.link.call::<()>(&Call::Damage(DamageCall::Write { id, name: name.clone(), chunk })).await?;
        let (cell, object) = (&self.link.cell, self.lost.swap_remove(at).object);
        tracing::info!(%cell, %object, source, "a damaged chunk was repaired");
        self.repaired.push(id);
        Ok(())
    }
}

/// The place for which the record of a skipped chunk is sealed. The record has zeros of the chunk's length, so that later chunks keep their offsets.
/// Older builds cannot open it, and report the object as damaged.
pub(super) fn skipped_place(offset: u64) -> String {
    format!("skipped chunk {offset}")
}
