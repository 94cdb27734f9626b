//! Handles chunks that are damaged on all nodes of the cell, during repairs and transfers. See [`bulkhead_moves::damage`].

mod ancestors;
pub mod holders;
pub mod names;

use super::{Moves, encode, error::MoveError, export::Parcel};
use bulkhead_cell_chunks::{ChunkId, GetError};
use bulkhead_cell_index::{bookkeeping::BlobState, format, keys, view::IndexView};
use bulkhead_cell_limits::moves::{LOST_CHUNK_AWAITED, LOST_CHUNK_LOOK};
use bulkhead_model::AccountId;
use bulkhead_moves::{
    call::Chunk,
    damage::{ChunkName, DamageCall},
};
use bulkhead_replica::Reader as _;
use bytes::Bytes;
use std::collections::BTreeSet;

impl Moves {
    /// Reads a chunk for a transfer or an inspection. Returns [`Chunk::skipped`] if it is unrecoverable.
    pub(super) async fn read_chunk(&self, blob: u128, index: u32, len: u32) -> Result<Chunk, MoveError> {
        let id = ChunkId { blob, index };
        let until = self.cell.env.clock.now() + LOST_CHUNK_AWAITED;
        loop {
            match self.cell.chunks.get(id, 0..len, self.cell.chunk_deadline()).await {
                Err(GetError::Missing { .. }) if self.cell.chunks.repairs().is_unrecoverable(id) => {
                    return Ok(Chunk::skipped());
                }
                Err(GetError::Missing { .. }) if self.cell.env.clock.now() < until && self.is_referenced(id)? => {
                    tokio::time::sleep(LOST_CHUNK_LOOK).await;
                }
                read => return Ok(Chunk::new(read?)),
            }
        }
    }

    /// Usually a missing chunk belongs to an object that was deleted after its page was read, and is not worth waiting for.
    fn is_referenced(&self, id: ChunkId) -> Result<bool, MoveError> {
        let state = keys::blobs::row(id.blob.into()).get(self.cell.index.local().reader())?;
        Ok(matches!(state, Some(BlobState::Named { .. })))
    }

    pub(super) async fn answer_about_damage(&self, account: AccountId, call: DamageCall) -> Bytes {
        match call {
            DamageCall::Read(name) => encode(self.read_named(account, name).await),
            DamageCall::Has(name) => encode(self.read_named(account, name).await.map(|chunk| chunk.is_some())),
            DamageCall::Inspect { from } => encode(self.inspect(account, from).await),
            DamageCall::Verify { from } => encode(self.verify(account, from).await),
            DamageCall::Ancestors { id } => encode(self.ancestor_chunks(account, id).await),
            DamageCall::Extract { id, name, chunk } => encode(self.extract(account, id, &name, chunk).await),
            DamageCall::Reassemble { id, extracts } => encode(self.reassemble(account, id, &extracts).await),
            DamageCall::FindInPage { page, names } => encode(find_in_page(&page, &names)),
            DamageCall::FindBodies { page, names } => encode(find_bodies(&page, &names)),
            DamageCall::Write { id: (blob, index), name, chunk } => {
                encode(self.write_lost(account, ChunkId { blob, index }, name, chunk).await)
            }
            DamageCall::Searched { repaired, unrecoverable } => {
                let chunks = &self.cell.chunks;
                let id = |(blob, index)| ChunkId { blob, index };
                repaired.into_iter().for_each(|chunk| chunks.repairs().note_found(id(chunk)));
                unrecoverable.into_iter().for_each(|chunk| chunks.note_lost(id(chunk), true));
                encode(Ok(()))
            }
        }
    }

    async fn read_named(&self, account: AccountId, name: ChunkName) -> Result<Option<Chunk>, MoveError> {
        let len = name.len;
        let find = move |view: &IndexView| {
            let of_key = names::find(view.reader(), account, &name)?;
            let ids: BTreeSet<_> =
                of_key.into_iter().chain(names::find_shared(view.reader(), account, &name)?).collect();
            let body = |id: &ChunkId| view.reader().get(keys::inline::FAMILY, &keys::inline::key(id.blob.into()));
            Ok((ids.iter().find_map(|id| body(id).transpose()).transpose()?, ids))
        };
        let ((inline, ids), _) = self.read(find).await?;
        if let Some(body) = inline {
            return Ok(Some(Chunk::new(format::decode_body(&body)?)));
        }
        for id in ids {
            match self.cell.chunks.get(id, 0..len, self.cell.chunk_deadline()).await {
                // A read asks only the nodes that should have the chunk. Repair asks all of them before it calls the chunk lost.
                Err(GetError::Missing { .. }) if self.cell.chunks.repairs().is_lost(id) => {}
                read => return Ok(Some(Chunk::new(read?))),
            }
        }
        Ok(None)
    }

    async fn write_lost(
        &self,
        account: AccountId,
        id: ChunkId,
        name: ChunkName,
        chunk: Chunk,
    ) -> Result<(), MoveError> {
        if !chunk.is_whole() || chunk.bytes.len() != name.len as usize {
            return Err(MoveError::BadChunk("a chunk was corrupted in transit"));
        }
        let (found, _) = self.read(move |view| Ok(names::of(view.reader(), id)?)).await?;
        if found.is_none_or(|found| found.account != account || found.name != Some(name)) {
            return Err(MoveError::BadChunk("the object that the chunk belongs to was deleted or replaced"));
        }
        Ok(self.cell.chunks.restore(id, account, chunk.bytes, self.cell.chunk_deadline()).await?)
    }
}

fn find_bodies(page: &[u8], wanted: &[ChunkName]) -> Result<Vec<Option<u128>>, MoveError> {
    let blobs = names::blobs_in_page(&format::decode(page)?, wanted)?;
    Ok(blobs.into_iter().map(|blob| blob.map(u128::from)).collect())
}

fn find_in_page(page: &[u8], wanted: &[ChunkName]) -> Result<Vec<Option<u128>>, MoveError> {
    let parcel: Parcel = format::decode(page)?;
    Ok(names::find_in_page(&parcel, wanted)?)
}
