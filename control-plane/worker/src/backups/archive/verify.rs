//! Reads a chain back from its target, before a backup depends on it or older chains are removed.

use super::{
    Archive, BackupError, Chain, Note,
    chain::{damaged, read},
};
use crate::limits::backups::SUMMARIES_AT_ONCE;
use bulkhead_moves::call::Blob;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};

impl Chain {
    /// Fails if the chain is already known to be damaged.
    pub(super) fn check_usable(&self) -> Result<(), BackupError> {
        if self.has(Note::Damaged) {
            return Err(BackupError::Damaged { file: self.path.clone(), why: "marked as damaged".into() });
        }
        self.damage.clone().map_or(Ok(()), Err)
    }

    /// Checks that the chain has a backup, and that no file is missing or too short. Reads only the last byte of each file, so it can run in any region.
    pub(super) async fn check_complete(&self, archive: &Archive) -> Result<(), BackupError> {
        self.check_usable()?;
        if self.points().is_empty() {
            return Err(BackupError::Damaged { file: self.path.clone(), why: "incomplete".into() });
        }
        let indexes = (0..).zip(&self.summaries).map(|(number, (summary, front))| {
            verify_length(archive, self.index(number), front + summary.pages.iter().sum::<u64>()).boxed()
        });
        let packs = self.packs().map(|pack| verify_length(archive, self.pack(&pack.name), pack.len).boxed());
        let checks: Vec<_> = indexes.chain(packs).collect();
        stream::iter(checks).buffered(SUMMARIES_AT_ONCE).try_collect().await
    }

    /// # Errors
    /// [`BackupError::Damaged`] if a page or chunk cannot be read.
    pub async fn verify(&self, archive: &Archive) -> Result<(), BackupError> {
        self.verify_files(archive).await?;
        // Object lock or missing permissions can make a removal fail every day. The chunks are read only once.
        if self.has(Note::Verified) { Ok(()) } else { self.verify_chunks(archive).await }
    }

    /// Authenticates every page of every index, and checks that no pack is missing or too short. Does not read the chunks.
    pub(super) async fn verify_files(&self, archive: &Archive) -> Result<(), BackupError> {
        self.check_usable()?;
        let pages = (1..)
            .zip(self.pages())
            .map(|(step, place)| self.page(archive, step, place).map(|page| page.map(drop)).boxed());
        let packs = self.packs().map(|pack| verify_length(archive, self.pack(&pack.name), pack.len).boxed());
        let checks: Vec<_> = pages.chain(packs).collect();
        stream::iter(checks).buffered(SUMMARIES_AT_ONCE).try_collect().await
    }

    /// Authenticates every chunk that a page refers to.
    async fn verify_chunks(&self, archive: &Archive) -> Result<(), BackupError> {
        let packs = self.packs().collect::<Vec<_>>();
        let mut read_to = None;
        for (step, place) in (1..).zip(self.pages()) {
            let mut blobs = self.page(archive, step, place).await?.head.blobs;
            // Blobs stored by earlier pages have lower offsets than this page's new blobs.
            blobs.retain(|(blob, offset)| blob.len > 0 && Some(*offset) > read_to);
            read_to = blobs.iter().map(|(_, offset)| *offset).max().max(read_to);
            let at_once = Blob::at_once(&blobs.iter().map(|(blob, _)| *blob).collect::<Vec<_>>());
            let mut reads = Vec::new();
            for (blob, offset) in blobs {
                for chunk in blob.chunks() {
                    reads.push(self.chunk(archive, &packs, (blob, offset), chunk).map(|read| read.map(drop)).boxed());
                }
            }
            stream::iter(reads).buffered(at_once).try_collect::<()>().await?;
        }
        Ok(())
    }
}

async fn verify_length(archive: &Archive, file: String, len: u64) -> Result<(), BackupError> {
    let last = read(archive, &file, len.saturating_sub(1)..len).await?;
    if last.is_empty() { Err(damaged(&file)) } else { Ok(()) }
}
