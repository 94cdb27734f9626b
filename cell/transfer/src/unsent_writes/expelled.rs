//! Exports the writes that exist only on a node that a recovery has expelled from its cell. This uses the same calls as
//! exporting a cell's unsent writes after a failover.
//!
//! The node responds from its own, outdated index and changes nothing. The caller must explicitly request that index,
//! so that an ordinary call to the recovered cell never gets an outdated response.

use super::{permanent_error, search};
use crate::{TransferService, encode_response, error::TransferError, tickets::Caller};
use bulkhead_cell_chunks::ChunkId;
use bulkhead_model::AccountId;
use bulkhead_transfer::{
    call::{Call, Chunk},
    ticket::TicketError,
    unsent_writes,
};
use bytes::Bytes;

impl TransferService {
    pub(crate) async fn handle_call_on_expelled_node(
        mut self,
        caller: Caller,
        account: AccountId,
        call: Call,
    ) -> Result<Bytes, TransferError> {
        self.node.index = self.node.index.with_expelled_state().await?;
        self.authorise_call(caller, account, &call).await?;

        Ok(match call {
            Call::UnsentWrite(unsent_writes::UnsentWriteCall::ListCandidates { from, failed_over_at }) => {
                let expiry_time = self.node.env.clock.expiry_time();
                let read_future = self.run_linearizable_read(move |view| {
                    search::list_expelled_node_candidates(view, account, from, failed_over_at, expiry_time)
                });
                encode_response(read_future.await.map(|(page, _)| page))
            }
            Call::UnsentWrite(call @ unsent_writes::UnsentWriteCall::Read { .. }) => {
                self.handle_unsent_writes_call(account, call).await
            }
            Call::UnsentWrite(unsent_writes::UnsentWriteCall::ReadFlattened { descriptor, version, blob, index }) => {
                let chunk = self.read_unsent_chunk(account, (&descriptor, &version), (blob, index)).await?;
                if chunk.is_unrecoverable_placeholder() {
                    return Err(permanent_error("no node has one of its chunks"));
                }
                encode_response(Ok(chunk))
            }
            // Read the chunk directly. An expelled node runs no repair, so it must neither wait for a missing chunk nor
            // declare it lost.
            Call::ReadChunk { blob, index, len } => {
                let bytes = self.node.chunks.get(ChunkId { blob, index }, 0..len, self.node.chunk_deadline()).await?;
                self.send_chunk((blob, index), Chunk::new(bytes)).await
            }
            _ => return Err(TicketError::NotGranted.into()),
        })
    }
}
