//! Sends the writes of a node that a recovery has expelled, as a deposed cell sends its unsent writes.
//!
//! The node answers from its own index and changes nothing. It does so only for a caller that asks for that index, so
//! no call to the recovered cell gets an outdated answer.

use super::{permanent, search};
use crate::moves::{Moves, encode, error::MoveError, tickets::Caller};
use bulkhead_cell_chunks::ChunkId;
use bulkhead_model::AccountId;
use bulkhead_moves::{
    call::{Call, Chunk},
    rescue,
    ticket::TicketError,
};
use bytes::Bytes;

impl Moves {
    pub(in crate::moves) async fn answer_as_expelled(
        mut self,
        caller: Caller,
        account: AccountId,
        call: Call,
    ) -> Result<Bytes, MoveError> {
        self.cell.index = self.cell.index.of_expelled_node().await?;

        Ok(match self.admit(caller, account, call).await? {
            Call::Rescue(rescue::Call::Candidates { from, failed_over }) => {
                let read = self.read(move |view| search::candidates_of_expelled(view, account, from, failed_over));
                encode(read.await.map(|(page, _)| page))
            }
            Call::Rescue(call @ rescue::Call::Read { .. }) => self.rescue(account, call).await,
            Call::Rescue(rescue::Call::ReadFlattened { summary, version, blob, index }) => {
                let chunk = self.read_unsent_chunk(account, (&summary, &version), (blob, index)).await?;
                if chunk.is_skipped() {
                    return Err(permanent("no node has one of its chunks"));
                }
                encode(Ok(chunk))
            }
            // An expelled node repairs nothing, so it neither waits for a missing chunk nor declares it lost.
            Call::ReadChunk { blob, index, len } => {
                let bytes = self.cell.chunks.get(ChunkId { blob, index }, 0..len, self.cell.chunk_deadline()).await?;
                encode(Ok(Chunk::new(bytes)))
            }
            _ => return Err(TicketError::NotGranted.into()),
        })
    }
}
