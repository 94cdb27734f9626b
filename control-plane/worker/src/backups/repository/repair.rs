//! Repairs a cell's lost chunks from intact copies in other cells or in backup chains (a full backup and its
//! incremental backups).

use super::{BackupError, BackupRepository, Chain, chain::MetadataPage};
use bulkhead_transfer::{
    CellClient,
    call::{Blob, Call, Chunk},
    damage::{DamageCall, LostChunk, PortableChunkName},
    signing::SignedPage,
};

/// The id of a lost chunk of a deduplication pack, and the chunks that held the same bytes in an *ancestor*: an earlier
/// pack from which that pack was rewritten.
type AncestorChunks = ((u128, u32), Vec<PortableChunkName>);

/// The repair of the lost chunks of one account in one cell.
pub struct Repair {
    pub cell_client: CellClient,
    /// The chunks for which no intact copy has been found yet.
    pub lost_chunks: Vec<LostChunk>,
    pub repaired_ids: Vec<(u128, u32)>,
}

impl Repair {
    /// Returns the names by which the lost chunks can be looked up in another cell or a backup. Chunks without a name
    /// are omitted.
    fn portable_names(&self) -> Vec<PortableChunkName> {
        self.lost_chunks.iter().filter_map(|chunk| chunk.portable_name.clone()).collect()
    }

    /// Repairs the lost chunks of which another cell has a copy.
    ///
    /// # Errors
    /// Fails if the other cell cannot be queried, or if a chunk cannot be stored.
    pub async fn search_cell(&mut self, source: &CellClient) -> Result<(), BackupError> {
        for name in self.portable_names() {
            if let Some(chunk) = source.call(&Call::Damage(DamageCall::Read(name.clone()))).await? {
                self.store_repaired_chunk(&name, chunk, None, &format!("cell {}", source.cell)).await?;
            }
        }
        Ok(())
    }

    /// Repairs the lost chunks of which a backup chain has a copy. A damaged file is treated as not containing the
    /// chunk.
    pub async fn search_chain(&mut self, repository: &BackupRepository, chain: &Chain) -> Result<(), BackupError> {
        // Defer a failure to search the bodies of inline objects, so that the search of the backup's chunks continues.
        let mut body_search_result = Ok(());
        let ancestor_chunks = self.ancestor_chunks().await?;
        for (page_number, location) in (1..).zip(chain.page_locations()) {
            if self.lost_chunks.iter().all(|chunk| chunk.portable_name.is_none()) {
                return Ok(());
            }

            match chain.read_page(repository, page_number, location).await {
                Err(BackupError::Damaged { .. }) => {}
                page => {
                    let page = page?;
                    if body_search_result.is_ok() {
                        body_search_result = self.search_inline_bodies(chain, &page).await;
                    }
                    self.search_page(repository, chain, &page).await?;
                    self.search_ancestor_packs(repository, chain, &page, &ancestor_chunks).await?;
                }
            }
        }

        if self.portable_names().is_empty() { Ok(()) } else { body_search_result }
    }

    /// Searches the bodies of the inline objects in one page of a backup's metadata. An object that was inline when it
    /// was backed up may now be stored in chunks, if its cell has reached the limit on inline objects.
    async fn search_inline_bodies(&mut self, chain: &Chain, page: &MetadataPage) -> Result<(), BackupError> {
        let names: Vec<_> = self.portable_names().into_iter().filter(PortableChunkName::may_be_inline).collect();
        if names.is_empty() || page.inline_bodies.is_empty() {
            return Ok(());
        }

        let find_call = DamageCall::FindInlineBodies { page: page.rows.clone(), names: names.clone() };
        let ids: Vec<Option<u128>> = self.cell_client.call(&Call::Damage(find_call)).await?;
        for (name, id) in names.iter().zip(ids) {
            if let Some((_, body)) = page.inline_bodies.iter().find(|(blob_id, _)| Some(*blob_id) == id) {
                self.store_repaired_chunk(
                    name,
                    Chunk::new(body.clone()),
                    page.to_signed(),
                    &format!("backup {}", chain.name),
                )
                .await?;
            }
        }

        Ok(())
    }

    async fn search_page(
        &mut self,
        repository: &BackupRepository,
        chain: &Chain,
        page: &MetadataPage,
    ) -> Result<(), BackupError> {
        // Look up every lost chunk regardless of its bucket, because an object in any bucket of the page may share the
        // blob.
        let names = self.portable_names();
        for (name, stored_blob) in names.iter().zip(self.find_blobs(page, names.clone()).await?) {
            if let Some(chunk) = read_intact_chunk(repository, chain, stored_blob, name).await? {
                self.store_repaired_chunk(name, chunk, page.to_signed(), &format!("backup {}", chain.name)).await?;
            }
        }

        Ok(())
    }

    /// Looks up each chunk name in the page. Returns the chunk's blob and that blob's offset in the chain, or `None` if
    /// the page does not contain it.
    async fn find_blobs(
        &self,
        page: &MetadataPage,
        names: Vec<PortableChunkName>,
    ) -> Result<Vec<Option<(Blob, u64)>>, BackupError> {
        if names.is_empty() || page.header.blobs.is_empty() {
            return Ok(Vec::new());
        }
        let find_call = DamageCall::FindBlobsInPage { page: page.rows.clone(), names };
        let ids: Vec<Option<u128>> = self.cell_client.call(&Call::Damage(find_call)).await?;
        Ok(ids.into_iter().map(|id| page.header.blobs.iter().find(|(blob, _)| Some(blob.id) == id).copied()).collect())
    }

    async fn ancestor_chunks(&self) -> Result<Vec<AncestorChunks>, BackupError> {
        let mut ancestor_chunks = Vec::new();
        for &LostChunk { id, .. } in &self.lost_chunks {
            let call = Call::Damage(DamageCall::ListAncestorChunks { id });
            let chunk_lists: Vec<Vec<PortableChunkName>> = self.cell_client.call(&call).await?;
            ancestor_chunks.extend(chunk_lists.into_iter().filter(|names| !names.is_empty()).map(|names| (id, names)));
        }

        Ok(ancestor_chunks)
    }

    /// Rebuilds lost chunks of deduplication packs that were rewritten after the page was backed up, by extracting
    /// their bytes from the backup's copies of the earlier packs.
    async fn search_ancestor_packs(
        &mut self,
        repository: &BackupRepository,
        chain: &Chain,
        page: &MetadataPage,
        ancestor_chunks: &[AncestorChunks],
    ) -> Result<(), BackupError> {
        let first_chunks = ancestor_chunks.iter().map(|(_, names)| names[0].clone()).collect();
        for (&(id, ref names), stored_blob) in ancestor_chunks.iter().zip(self.find_blobs(page, first_chunks).await?) {
            let Some(lost_index) = self.lost_chunks.iter().position(|chunk| chunk.id == id) else { continue };
            let mut extracted_parts = Vec::new();
            for name in names {
                let Some(chunk) = read_intact_chunk(repository, chain, stored_blob, name).await? else { break };
                // The cell authenticates this chunk by decrypting it, so it needs a checksum instead of a signature.
                let chunk = Chunk::new(chunk.bytes);
                extracted_parts.push(
                    self.cell_client
                        .call(&Call::Damage(DamageCall::ExtractFromAncestor { id, name: name.clone(), chunk }))
                        .await?,
                );
            }

            if extracted_parts.len() == names.len() {
                self.cell_client.call::<()>(&Call::Damage(DamageCall::Reassemble { id, extracted_parts })).await?;
                self.record_repaired(lost_index, &format!("backup {}", chain.name));
            }
        }

        Ok(())
    }

    async fn store_repaired_chunk(
        &mut self,
        name: &PortableChunkName,
        chunk: Chunk,
        signed_page: Option<SignedPage>,
        source: &str,
    ) -> Result<(), BackupError> {
        let Some(lost_index) = self.lost_chunks.iter().position(|chunk| chunk.portable_name.as_ref() == Some(name))
        else {
            return Ok(());
        };
        let id = self.lost_chunks[lost_index].id;
        let name = name.clone();
        let call = match signed_page {
            Some(page) => DamageCall::WriteFromSignedPage { id, name, chunk, page },
            None => DamageCall::Write { id, name, chunk },
        };
        self.cell_client.call::<()>(&Call::Damage(call)).await?;
        self.record_repaired(lost_index, source);
        Ok(())
    }

    fn record_repaired(&mut self, lost_index: usize, source: &str) {
        let LostChunk { id, object, .. } = self.lost_chunks.swap_remove(lost_index);
        tracing::info!(cell = %self.cell_client.cell, %object, source, "a damaged chunk was repaired");
        self.repaired_ids.push(id);
    }
}

/// Returns `None` if the chain has no intact copy of the chunk.
async fn read_intact_chunk(
    repository: &BackupRepository,
    chain: &Chain,
    stored_blob: Option<(Blob, u64)>,
    name: &PortableChunkName,
) -> Result<Option<Chunk>, BackupError> {
    let Some(stored_blob) = stored_blob else { return Ok(None) };
    let pack_files: Vec<_> = chain.pack_files().collect();
    match chain.read_chunk(repository, &pack_files, stored_blob, (name.index, name.len)).await {
        Err(BackupError::Damaged { .. }) => Ok(None),
        chunk => Ok(Some(chunk?).filter(|chunk| chunk.remains(name.len).is_none())),
    }
}

/// Returns the label that is authenticated with the remains of a chunk that a backup had to skip. They have the chunk's
/// length, so that later chunks keep their offsets.
pub(super) fn skipped_chunk_label(offset: u64) -> String {
    format!("skipped chunk {offset}")
}
