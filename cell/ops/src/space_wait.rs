//! Makes writes wait for space that the cell is reclaiming. A write is refused at once only if the live data does not
//! fit, and otherwise after [`SPACE_WAIT_MAX`](bulkhead_cell_limits::space::SPACE_WAIT_MAX).
//!
//! A write with a body waits only after it has read some of the body, because a router gives up on a node that does not
//! ask for the body.

use super::{Caller, NodeContext, OpError};
use bulkhead_model::{AccountId, rejection::Reason};

/// Rejects a write if disk space is low. Even a write without chunks grows the index on all nodes, and could otherwise
/// use up the space that is reserved for the index and the Raft log.
pub(super) fn check_disk_space(node: &NodeContext) -> Result<(), OpError> {
    if node.chunks.is_space_scarce() { Err(OpError::DiskFull) } else { Ok(()) }
}

/// Passes on the result of a check for space, unless waiting may change it.
pub(super) fn fail_unless_reclaiming(node: &NodeContext, result: Result<(), OpError>) -> Result<(), OpError> {
    match result {
        Err(error) if is_lack_of_space(&error) && node.chunks.upload_pacer().pace().waits_for_space => Ok(()),
        result => result,
    }
}

/// Runs `write`, which stores `bytes`, at the pace that the free space allows. Retries it while it lacks space.
pub(super) async fn write_when_space_allows<F: Future<Output = Result<(), OpError>>>(
    node: &NodeContext,
    caller: &Caller,
    bytes: u64,
    write: impl Fn() -> F,
) -> Result<(), OpError> {
    // A probe reports what it finds, and must not time out.
    if caller.account == AccountId::PROBE {
        return write().await;
    }
    node.chunks.upload_pacer().write(bytes, &node.env.clock, write, is_lack_of_space).await
}

/// Waits until a write that stores `bytes` in the index, and no chunks, may be committed.
pub(super) async fn wait_for_index_space(node: &NodeContext, caller: &Caller, bytes: u64) -> Result<(), OpError> {
    write_when_space_allows(node, caller, bytes, || std::future::ready(check_disk_space(node))).await
}

fn is_lack_of_space(error: &OpError) -> bool {
    matches!(error, OpError::DiskFull | OpError::Overloaded(Reason::CodingBehind))
}
