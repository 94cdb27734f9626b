//! Repairs a cell's lost chunks from intact copies in other cells or in backups.

use super::{Archive, BackupError, Chain, chain::Page};
use bulkhead_moves::{
    Link,
    call::{Blob, Call, Chunk},
    damage::{ChunkName, DamageCall, LostChunk},
};

/// The id of a lost chunk, and the chunks of an earlier pack that have its bytes.
type Ancestor = ((u128, u32), Vec<ChunkName>);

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
        let ancestors = self.ancestors().await?;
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
                    self.search_page(archive, chain, &page).await?;
                    self.search_ancestors(archive, chain, &page, &ancestors).await?;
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

    async fn search_page(&mut self, archive: &Archive, chain: &Chain, page: &Page) -> Result<(), BackupError> {
        // Any bucket of the page may share the blob.
        let names = self.names();
        for (name, stored) in names.iter().zip(self.find(page, names.clone()).await?) {
            if let Some(chunk) = read(archive, chain, stored, name).await? {
                self.store(name, chunk, &format!("backup {}", chain.name)).await?;
            }
        }
        Ok(())
    }

    /// For each name, its blob and that blob's offset in the chain, if the page has it.
    async fn find(&self, page: &Page, names: Vec<ChunkName>) -> Result<Vec<Option<(Blob, u64)>>, BackupError> {
        if names.is_empty() || page.head.blobs.is_empty() {
            return Ok(Vec::new());
        }
        let find = DamageCall::FindInPage { page: page.rows.clone(), names };
        let ids: Vec<Option<u128>> = self.link.call(&Call::Damage(find)).await?;
        Ok(ids.into_iter().map(|id| page.head.blobs.iter().find(|(blob, _)| Some(blob.id) == id).copied()).collect())
    }

    async fn ancestors(&self) -> Result<Vec<Ancestor>, BackupError> {
        let mut ancestors = Vec::new();
        for &LostChunk { id, .. } in &self.lost {
            let call = Call::Damage(DamageCall::Ancestors { id });
            // Older builds do not record ancestors.
            let Some(found) = self.link.call_if_known::<Vec<Vec<ChunkName>>>(&call).await? else { break };
            ancestors.extend(found.into_iter().filter(|names| !names.is_empty()).map(|names| (id, names)));
        }
        Ok(ancestors)
    }

    /// Rebuilds the chunks of packs that were rewritten after the page was backed up.
    async fn search_ancestors(
        &mut self,
        archive: &Archive,
        chain: &Chain,
        page: &Page,
        ancestors: &[Ancestor],
    ) -> Result<(), BackupError> {
        let first_chunks = ancestors.iter().map(|(_, names)| names[0].clone()).collect();
        for (&(id, ref names), stored) in ancestors.iter().zip(self.find(page, first_chunks).await?) {
            let Some(at) = self.lost.iter().position(|lost| lost.id == id) else { continue };
            let mut extracts = Vec::new();
            for name in names {
                let Some(chunk) = read(archive, chain, stored, name).await? else { break };
                extracts
                    .push(self.link.call(&Call::Damage(DamageCall::Extract { id, name: name.clone(), chunk })).await?);
            }
            if extracts.len() == names.len() {
                self.link.call::<()>(&Call::Damage(DamageCall::Reassemble { id, extracts })).await?;
                self.note_repaired(at, &format!("backup {}", chain.name));
            }
        }
        Ok(())
    }

    async fn store(&mut self, name: &ChunkName, chunk: Chunk, source: &str) -> Result<(), BackupError> {
        let Some(at) = self.lost.iter().position(|lost| lost.name.as_ref() == Some(name)) else { return Ok(()) };
        let id = self.lost[at].id;
        self.link.call::<()>(&Call::Damage(DamageCall::Write { id, name: name.clone(), chunk })).await?;
        self.note_repaired(at, source);
        Ok(())
    }

    fn note_repaired(&mut self, at: usize, source: &str) {
        let LostChunk { id, object, .. } = self.lost.swap_remove(at);
        tracing::info!(cell = %self.link.cell, %object, source, "a damaged chunk was repaired");
        self.repaired.push(id);
    }
}

/// Returns `None` if the chain has no intact copy of the chunk.
async fn read(
    archive: &Archive,
    chain: &Chain,
    stored: Option<(Blob, u64)>,
    name: &ChunkName,
) -> Result<Option<Chunk>, BackupError> {
    let Some(stored) = stored else { return Ok(None) };
    let packs: Vec<_> = chain.packs().collect();
    match chain.chunk(archive, &packs, stored, (name.index, name.len)).await {
        Err(BackupError::Damaged { .. }) => Ok(None),
        bytes => Ok(Some(Chunk::new(bytes?)).filter(|chunk| !chunk.is_skipped())),
    }
}

/// The place for which the record of a skipped chunk is sealed. The record has zeros of the chunk's length, so that later chunks keep their offsets.
/// Older builds cannot open it, and report the object as damaged.
pub(super) fn skipped_place(offset: u64) -> String {
    format!("skipped chunk {offset}")
}
