//! The receiving side of a resumable checkpoint transfer, which stores the files that have arrived so far.
//!
//! The files are kept across connections, restarts and leader changes. RocksDB uses the same file names on every node,
//! and a power failure may leave a file partly written, so neither name nor length identifies the contents. Invariant:
//! a file is installed only after this process has read all of it, matched the sender's checksum, and synced it.

use super::{
    DATABASE_DIR, StoredCheckpoint,
    frames::{CheckpointHeader, TransferCall, TransferReply, file_checksum, invalid_data},
};
use crate::{
    limits::CHECKPOINT_FREE_BYTES_MIN,
    store::files::{self, DeletableDir},
    types::{Vote, position_after},
};
use bulkhead_service::fail_point::FailPoint;
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The name of the directory for the received files is this prefix, followed by the checkpoint's log position.
const DIR_PREFIX: &str = "p-";

/// A partly received checkpoint. Its methods do blocking I/O.
pub(crate) struct PartialCheckpoint {
    incoming_dir: PathBuf,
    /// The log position (the number of entries covered) of the checkpoint whose files are on disk.
    position: Option<u64>,
    /// The header from the last `Begin` call that this process received.
    header: Option<CheckpointHeader>,
    /// The checksums of files that are complete and synced.
    verified_checksums: BTreeMap<String, u64>,
    install_count: u64,
    /// Whether the contents have failed verification. The next `Install` call reports this to the sender.
    pub is_damaged: bool,
    /// The applied position at the last call of [`PartialCheckpoint::is_obsolete`].
    last_applied_position: u64,
}

/// The result of a [`TransferCall`]: a reply for the sender, or a checkpoint that the caller must install.
pub(crate) enum CallOutcome {
    Reply(TransferReply),
    Install(Arc<StoredCheckpoint>),
}

impl PartialCheckpoint {
    /// Finds the files of an interrupted transfer, and deletes everything else in `incoming_dir`.
    pub fn open(incoming_dir: &Path) -> io::Result<Self> {
        fs::create_dir_all(incoming_dir)?;
        let mut position = None;
        for path in files::list_dir(incoming_dir)? {
            match path.file_name().and_then(|name| name.to_str()?.strip_prefix(DIR_PREFIX)?.parse().ok()) {
                Some(parsed) if position.is_none() => position = Some(parsed),
                Some(_) | None => files::remove_if_exists(&path)?,
            }
        }

        Ok(Self {
            incoming_dir: incoming_dir.to_owned(),
            position,
            header: None,
            verified_checksums: BTreeMap::new(),
            install_count: 0,
            is_damaged: false,
            last_applied_position: 0,
        })
    }

    /// Returns whether there are received files that this node no longer needs, now that it has applied
    /// `applied_position` entries.
    ///
    /// The node must also have applied new entries since the last call of this method. That shows that no transfer is
    /// running, because the leader sends no entries during a transfer. The position alone does not show it, because a
    /// leader may send a checkpoint to a node that already has its entries.
    pub fn is_obsolete(&mut self, applied_position: u64) -> bool {
        let has_advanced = std::mem::replace(&mut self.last_applied_position, applied_position) != applied_position;
        has_advanced && self.position.is_some_and(|position| position <= applied_position)
    }

    /// Deletes the received files.
    pub fn discard(&mut self) -> io::Result<()> {
        self.verified_checksums.clear();
        if let Some(position) = self.position {
            files::remove_if_exists(&self.dir(position))?;
        }
        self.position = None;
        Ok(())
    }

    /// Executes a call from the leader whose vote is `vote`. `current_checkpoint` is this node's own checkpoint.
    pub fn handle(
        &mut self,
        vote: Vote,
        call: TransferCall,
        current_checkpoint: Option<Arc<StoredCheckpoint>>,
    ) -> io::Result<CallOutcome> {
        if self.header.as_ref().is_some_and(|header| header.vote > vote) {
            return Err(invalid_data("a later leader has begun to send a checkpoint".into()));
        }

        let reinstall_if_current_covers = |min_position| {
            current_checkpoint.filter(|checkpoint| checkpoint.position() >= min_position).map(CallOutcome::Install)
        };
        match call {
            TransferCall::CheckSupport => Ok(CallOutcome::Reply(TransferReply::Ok)),
            TransferCall::Begin(header) => self.begin(*header).map(|()| CallOutcome::Reply(TransferReply::Ok)),
            TransferCall::Verify { name, checksum } => self.verify(name, checksum).map(CallOutcome::Reply),
            TransferCall::Append { name, offset, bytes } => self.append(&name, offset, &bytes).map(CallOutcome::Reply),
            TransferCall::Install { .. } if self.is_damaged => {
                self.discard().map(|()| CallOutcome::Reply(TransferReply::Damaged))
            }
            // If this node already has the checkpoint, the reply to an earlier call was probably lost. Pass the current
            // checkpoint to Raft again, which then acknowledges it.
            TransferCall::Install { position, checksums } => match reinstall_if_current_covers(position) {
                Some(outcome) => Ok(outcome),
                None => self.link_for_install(position, &checksums),
            },
        }
    }

    fn dir(&self, position: u64) -> PathBuf {
        self.incoming_dir.join(format!("{DIR_PREFIX}{position}"))
    }

    /// Returns the path and full length of a file that is listed in the header of the `Begin` call.
    fn announced_file(&self, name: &str) -> Option<(PathBuf, u64)> {
        let (_, length) = self.header.as_ref()?.files.iter().find(|(file_name, _)| file_name == name)?;
        Some((self.dir(self.position?).join(name), *length))
    }

    /// Keeps the files that may belong to the announced checkpoint, and deletes the others.
    fn begin(&mut self, header: CheckpointHeader) -> io::Result<()> {
        header.validate_file_list()?;
        self.header = None;
        self.is_damaged = false;

        let position = position_after(header.applied_state.last_log_id.as_ref());
        let dir = self.dir(position);
        let previous_dir = self.dir(self.position.unwrap_or(position));
        fs::create_dir_all(&previous_dir)?;
        files::sync_and_rename(&previous_dir, &dir)?;
        self.position = Some(position);

        let mut missing_bytes: BTreeMap<_, _> =
            header.files.iter().map(|(name, length)| (dir.join(name), *length)).collect();
        for path in files::list_dir(&dir)? {
            let metadata = path.metadata()?;
            match missing_bytes.get_mut(&path) {
                Some(length) if metadata.len() <= *length => *length -= metadata.len(),
                Some(_) | None => fs::remove_file(&path)?,
            }
        }

        self.verified_checksums.retain(|name, _| missing_bytes.get(&dir.join(name)) == Some(&0));
        self.check_free_space(missing_bytes.into_values().fold(0, u64::saturating_add))?;
        self.header = Some(header);
        Ok(())
    }

    fn check_free_space(&self, bytes: u64) -> io::Result<()> {
        let free = files::free_bytes(&self.incoming_dir)?;
        let needed = bytes.saturating_add(CHECKPOINT_FREE_BYTES_MIN);
        if free >= needed {
            return Ok(());
        }
        let reason =
            format!("the checkpoint needs {needed} bytes, but {free} are free; free space on the index's disk");
        Err(io::Error::new(io::ErrorKind::StorageFull, reason))
    }

    fn append(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<TransferReply> {
        let Some((path, length)) = self.announced_file(name) else { return Ok(TransferReply::NotBegun) };
        let end = offset.saturating_add(bytes.len() as u64);
        if end > length {
            return Err(invalid_data(format!("{name} is longer than the announced {length} bytes")));
        }

        let mut file = File::options().create(true).append(true).open(&path)?;
        let metadata = file.metadata()?;
        if metadata.len() != offset {
            return Ok(TransferReply::ReceivedBytes(metadata.len()));
        }

        self.verified_checksums.remove(name);
        // An earlier installation has hard-linked this file into the live state, so it must not be modified. Remove
        // this link and receive the file again.
        if metadata.nlink() > 1 {
            return fs::remove_file(&path).map(|()| TransferReply::ReceivedBytes(0));
        }

        self.check_free_space(bytes.len() as u64)?;
        file.write_all(bytes)?;
        Ok(TransferReply::ReceivedBytes(end))
    }

    fn verify(&mut self, name: String, checksum: u64) -> io::Result<TransferReply> {
        let Some((path, length)) = self.announced_file(&name) else { return Ok(TransferReply::NotBegun) };
        let file = File::options().create(true).append(true).open(&path)?;
        let current_len = file.metadata()?.len();
        let was_verified = self.verified_checksums.remove(&name) == Some(checksum);
        if current_len < length {
            return Ok(TransferReply::ReceivedBytes(current_len));
        }

        let verify_and_sync = || Ok(file_checksum(&path)? == checksum && file.sync_all().map(|()| true)?);
        let is_intact: io::Result<bool> = if was_verified { Ok(true) } else { verify_and_sync() };
        if let Ok(true) = is_intact {
            self.verified_checksums.insert(name, checksum);
            return Ok(TransferReply::Ok);
        }

        // Delete the file after an error too, because a second sync could succeed without writing the pages that the
        // first one lost.
        fs::remove_file(&path)?;
        is_intact.map(|_| TransferReply::ReceivedBytes(0))
    }

    /// Hard-links the received files into a separate checkpoint directory. They also stay in the transfer's directory,
    /// in case the installation is interrupted.
    fn link_for_install(&mut self, position: u64, checksums: &BTreeMap<String, u64>) -> io::Result<CallOutcome> {
        let is_verified = self.position == Some(position) && self.verified_checksums == *checksums;
        let Some(header) = self.header.as_ref().filter(|header| is_verified && header.files.len() == checksums.len())
        else {
            return Ok(CallOutcome::Reply(TransferReply::NotBegun));
        };

        self.install_count += 1;
        let dir = DeletableDir::new(self.incoming_dir.join(format!("l-{:010}", self.install_count)));
        dir.mark_for_deletion();
        files::link_or_copy_database(&self.dir(position), &dir.path.join(DATABASE_DIR))?;
        FailPoint::CheckpointReceived.hit();
        Ok(CallOutcome::Install(Arc::new(StoredCheckpoint { dir, applied_state: header.applied_state.clone() })))
    }
}
