//! The sending side of a resumable checkpoint transfer.
//!
//! Failed calls are retried here, because openraft would retry with the newest checkpoint, in which compaction has
//! replaced files that were already sent. Retries end when [`crate::transfers`] releases the log.

use super::{CallError, Peers, path, peers, wire};
use crate::{
    limits::{
        CHECKPOINT_CALL_BYTES, CHECKPOINT_FILE_PASSES_MAX, CHECKPOINT_FILES_AT_ONCE, CHECKPOINT_PASSES_MAX,
        CHECKPOINT_RETRY_PAUSE, CHECKPOINT_STANDSTILL_MAX, MEET_TIMEOUT,
    },
    snapshot::{
        Head, Saved,
        frames::{Call, Reply, checksum_of},
        on_disk,
    },
    transfers::Sending,
    types::{Peer, Vote},
};
use bulkhead_service::{
    client::{self, ClientError},
    env::Tasks,
};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::StatusCode;
use parking_lot::Mutex;
use std::{collections::BTreeMap, fs::File, io, os::unix::fs::FileExt as _};
use tokio::time::sleep;

/// Why a transfer did not finish.
#[derive(Debug, thiserror::Error)]
pub(super) enum TransferError {
    #[error("the receiver's build cannot resume transfers")]
    Unsupported,
    #[error("the receiver restarted too often")]
    NotBegun,
    #[error("the log after the checkpoint is no longer kept")]
    Released,
    #[error("{0} repeatedly arrived with a wrong checksum")]
    Damaged(String),
    #[error("the receiver found damage in the checkpoint")]
    Rejected,
    #[error("the receiver sent the unexpected reply {0:?}")]
    Unexpected(Box<Reply>),
    #[error("the checkpoint cannot be read: {0}")]
    Unreadable(#[from] io::Error),
    #[error(transparent)]
    Call(#[from] CallError),
}

/// The transfer of one checkpoint to one peer.
pub(super) struct Transfer<'a> {
    pub target: u64,
    pub peer: &'a Peer,
    pub peers: &'a Peers,
    pub tasks: &'a Tasks,
    pub head: &'a Head,
    pub saved: &'a Saved,
    pub hold: &'a Sending,
    /// The checksums of the files that have been read.
    pub checksums: Mutex<BTreeMap<String, u64>>,
}

impl Transfer<'_> {
    /// Sends the checkpoint and waits for its installation. Returns the receiver's vote.
    pub async fn run(&self) -> Result<Vote, TransferError> {
        let begin = Call::Begin(Box::new(self.head.clone()));
        // Not retried, so that no log is kept for a node that is down.
        self.call_once(&Call::Probe).await?;
        self.call_once(&begin).await?;
        for _ in 0..CHECKPOINT_PASSES_MAX {
            match self.pass().await {
                Err(TransferError::NotBegun) => self.call(&begin).await?,
                finished => return finished,
            };
        }
        Err(TransferError::NotBegun)
    }

    async fn pass(&self) -> Result<Vote, TransferError> {
        let files = stream::iter(self.head.files.clone()).map(Ok);
        files.try_for_each_concurrent(CHECKPOINT_FILES_AT_ONCE, |(name, length)| self.send_file(name, length)).await?;
        let checksums = self.checksums.lock().clone();
        match self.call(&Call::Install { position: self.saved.position(), checksums }).await? {
            Reply::Finished(vote) => Ok(vote),
            Reply::Damaged => Err(TransferError::Rejected),
            other => Err(TransferError::Unexpected(other.into())),
        }
    }

    /// Sends the part of a file that the receiver lacks, and the whole file if the result has a wrong checksum.
    async fn send_file(&self, name: String, length: u64) -> Result<(), TransferError> {
        let verify = Call::Verify { name: name.clone(), checksum: self.checksum(&name).await? };
        for _ in 0..CHECKPOINT_FILE_PASSES_MAX {
            match self.call(&verify).await? {
                Reply::Ok => return Ok(()),
                Reply::Has(offset) => self.send_from(&name, offset, length).await?,
                other => return Err(TransferError::Unexpected(other.into())),
            }
        }
        Err(TransferError::Damaged(name))
    }

    async fn send_from(&self, name: &str, mut offset: u64, length: u64) -> Result<(), TransferError> {
        while offset < length {
            let path = self.saved.database().join(name);
            let read = move || {
                let mut bytes = vec![0; (length - offset).min(CHECKPOINT_CALL_BYTES) as usize];
                File::open(path)?.read_exact_at(&mut bytes, offset).map(|()| bytes)
            };
            let bytes = on_disk(self.tasks, read).await?.into();
            match self.call(&Call::Append { name: name.to_owned(), offset, bytes }).await? {
                Reply::Has(end) if end > offset => offset = end,
                Reply::Has(_) => break,
                other => return Err(TransferError::Unexpected(other.into())),
            }
        }
        Ok(())
    }

    async fn checksum(&self, name: &str) -> io::Result<u64> {
        if let Some(known) = self.checksums.lock().get(name) {
            return Ok(*known);
        }
        let path = self.saved.database().join(name);
        let checksum = on_disk(self.tasks, move || checksum_of(&path)).await?;
        self.checksums.lock().insert(name.to_owned(), checksum);
        Ok(checksum)
    }

    /// Retries a call for as long as the log is kept.
    async fn call(&self, call: &Call) -> Result<Reply, TransferError> {
        let mut is_logged = false;
        while self.hold.is_held() {
            match self.call_once(call).await {
                // Verifying a large checkpoint takes longer than a call may.
                Err(TransferError::Call(CallError::Transport(ClientError::TimedOut(_))))
                    if matches!(call, Call::Install { .. }) =>
                {
                    if self.peers.meet(self.peer.addr, MEET_TIMEOUT).await.is_ok() {
                        self.hold.progressed();
                    }
                }
                Err(TransferError::Call(error)) => {
                    if !std::mem::replace(&mut is_logged, true) {
                        tracing::warn!(node = self.target, %error, "a checkpoint transfer was interrupted; retrying");
                    }
                    sleep(CHECKPOINT_RETRY_PAUSE).await;
                }
                answered => return answered,
            }
        }
        Err(TransferError::Released)
    }

    async fn call_once(&self, call: &Call) -> Result<Reply, TransferError> {
        let body = client::full(wire::encode(&(self.head.vote, call)).map_err(CallError::from)?);
        let answer = self.peers.post(self.target, self.peer, path::CHECKPOINT, body, CHECKPOINT_STANDSTILL_MAX).await;
        let answer = answer.map_err(CallError::from)?;
        if answer.status() == StatusCode::NOT_FOUND {
            return Err(TransferError::Unsupported);
        }
        let reply = peers::read(answer)?;
        self.hold.progressed();
        if reply == Reply::NotBegun { Err(TransferError::NotBegun) } else { Ok(reply) }
    }
}
