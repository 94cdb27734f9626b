//! The sending side of a resumable checkpoint transfer.
//!
//! Failed calls are retried here, because openraft would start again with the newest checkpoint, in which compaction
//! may have replaced the files that were already sent. During the transfer the log is pinned: the entries after the
//! checkpoint are not purged. Retries stop when [`crate::log_pins`] releases that pin.

use super::{CallError, PeerRpc, path, peers, wire};
use crate::{
    limits::{
        CHECKPOINT_CALL_BYTES_MAX, CHECKPOINT_CONCURRENT_FILES, CHECKPOINT_FILE_ATTEMPTS_MAX, CHECKPOINT_RETRY_DELAY,
        CHECKPOINT_SEND_ATTEMPTS_MAX, CHECKPOINT_SEND_STALL_TIMEOUT, NODE_IDENTITY_TIMEOUT,
    },
    log_pins::LogPinGuard,
    snapshot::{
        CheckpointHeader, StoredCheckpoint,
        frames::{TransferCall, TransferReply, file_checksum},
        run_blocking,
    },
    types::{Peer, Vote},
};
use bulkhead_service::{
    client::{self, ClientError},
    env::Tasks,
};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use std::{collections::BTreeMap, fs::File, io, os::unix::fs::FileExt as _};
use tokio::time::sleep;

/// Why a transfer did not finish.
#[derive(Debug, thiserror::Error)]
pub(super) enum TransferError {
    #[error("the receiver restarted too often")]
    ReceiverRestarted,
    #[error("the log after the checkpoint is no longer kept")]
    LogPinReleased,
    #[error("{0} repeatedly arrived with a wrong checksum")]
    ChecksumMismatch(String),
    #[error("the receiver found damage in the checkpoint")]
    CheckpointDamaged,
    #[error("the receiver sent the unexpected reply {0:?}")]
    UnexpectedReply(Box<TransferReply>),
    #[error("the checkpoint cannot be read: {0}")]
    Unreadable(#[from] io::Error),
    #[error(transparent)]
    Call(#[from] CallError),
}

/// The transfer of one checkpoint to one peer.
pub(super) struct CheckpointTransfer<'a> {
    pub target: u64,
    pub peer: &'a Peer,
    pub peer_rpc: &'a PeerRpc,
    pub tasks: &'a Tasks,
    pub header: &'a CheckpointHeader,
    pub checkpoint: &'a StoredCheckpoint,
    pub log_pin: &'a LogPinGuard,
    /// The checksums of the files that have been read.
    pub checksums: Mutex<BTreeMap<String, u64>>,
}

impl CheckpointTransfer<'_> {
    /// Sends the checkpoint and waits for its installation. Returns the receiver's vote.
    pub async fn run(&self) -> Result<Vote, TransferError> {
        let begin_call = TransferCall::Begin(Box::new(self.header.clone()));
        // This call is not retried, so that the log is not pinned for a node that is down.
        self.send_once(&begin_call).await?;
        for _ in 0..CHECKPOINT_SEND_ATTEMPTS_MAX {
            match self.send_and_install().await {
                Err(TransferError::ReceiverRestarted) => self.call_with_retries(&begin_call).await?,
                result => return result,
            };
        }

        Err(TransferError::ReceiverRestarted)
    }

    async fn send_and_install(&self) -> Result<Vote, TransferError> {
        let files = stream::iter(self.header.files.clone()).map(Ok);
        files
            .try_for_each_concurrent(CHECKPOINT_CONCURRENT_FILES, |(name, length)| self.send_file(name, length))
            .await?;

        let checksums = self.checksums.lock().clone();
        match self.call_with_retries(&TransferCall::Install { position: self.checkpoint.position(), checksums }).await?
        {
            TransferReply::Finished(vote) => Ok(vote),
            TransferReply::Damaged => Err(TransferError::CheckpointDamaged),
            other => Err(TransferError::UnexpectedReply(other.into())),
        }
    }

    /// Sends the part of a file that the receiver is missing. Sends the whole file again if the result has a wrong
    /// checksum.
    async fn send_file(&self, name: String, length: u64) -> Result<(), TransferError> {
        let verify_call = TransferCall::Verify { name: name.clone(), checksum: self.checksum(&name).await? };
        for _ in 0..CHECKPOINT_FILE_ATTEMPTS_MAX {
            match self.call_with_retries(&verify_call).await? {
                TransferReply::Ok => return Ok(()),
                TransferReply::ReceivedBytes(offset) => self.send_from(&name, offset, length).await?,
                other => return Err(TransferError::UnexpectedReply(other.into())),
            }
        }

        Err(TransferError::ChecksumMismatch(name))
    }

    async fn send_from(&self, name: &str, mut offset: u64, length: u64) -> Result<(), TransferError> {
        while offset < length {
            let path = self.checkpoint.database_dir().join(name);
            let read = move || {
                let mut bytes = vec![0; (length - offset).min(CHECKPOINT_CALL_BYTES_MAX) as usize];
                File::open(path)?.read_exact_at(&mut bytes, offset).map(|()| bytes)
            };

            let bytes = run_blocking(self.tasks, read).await?.into();
            match self.call_with_retries(&TransferCall::Append { name: name.to_owned(), offset, bytes }).await? {
                TransferReply::ReceivedBytes(end) if end > offset => offset = end,
                TransferReply::ReceivedBytes(_) => break,
                other => return Err(TransferError::UnexpectedReply(other.into())),
            }
        }

        Ok(())
    }

    async fn checksum(&self, name: &str) -> io::Result<u64> {
        if let Some(cached) = self.checksums.lock().get(name) {
            return Ok(*cached);
        }
        let path = self.checkpoint.database_dir().join(name);
        let checksum = run_blocking(self.tasks, move || file_checksum(&path)).await?;
        self.checksums.lock().insert(name.to_owned(), checksum);
        Ok(checksum)
    }

    /// Sends a request, and retries it for as long as the log is pinned.
    async fn call_with_retries(&self, call: &TransferCall) -> Result<TransferReply, TransferError> {
        let mut has_warned = false;
        while self.log_pin.is_pinned() {
            match self.send_once(call).await {
                // Verifying a large checkpoint can take longer than the request timeout. Count the wait as progress if
                // the receiver is still reachable.
                Err(TransferError::Call(CallError::Transport(ClientError::TimedOut(_))))
                    if matches!(call, TransferCall::Install { .. }) =>
                {
                    if self.peer_rpc.fetch_identity(self.peer.addr, NODE_IDENTITY_TIMEOUT).await.is_ok() {
                        self.log_pin.record_progress();
                    }
                }
                Err(TransferError::Call(error)) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        tracing::warn!(node = self.target, %error, "a checkpoint transfer was interrupted; retrying");
                    }
                    sleep(CHECKPOINT_RETRY_DELAY).await;
                }
                result => return result,
            }
        }

        Err(TransferError::LogPinReleased)
    }

    async fn send_once(&self, call: &TransferCall) -> Result<TransferReply, TransferError> {
        let body = client::full_body(wire::encode(&(self.header.vote, call)).map_err(CallError::from)?);
        let response = self
            .peer_rpc
            .post(self.target, self.peer, path::RESUMABLE_CHECKPOINT, body, CHECKPOINT_SEND_STALL_TIMEOUT)
            .await;
        let reply = peers::decode_response(response.map_err(CallError::from)?)?;
        self.log_pin.record_progress();
        if reply == TransferReply::NotBegun { Err(TransferError::ReceiverRestarted) } else { Ok(reply) }
    }
}
