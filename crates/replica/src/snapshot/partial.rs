//! The receiving side of a resumable transfer: the files that have arrived so far.
//!
//! The files outlive connections, restarts and leaders. RocksDB uses the same names on every node, and a power cut may
//! tear a file, so neither name nor length proves anything. Invariant: a file is installed only after this process has
//! read all of it, found the sender's checksum, and synced it.

use super::{
    DATABASE, Saved,
    frames::{Call, Head, Reply, checksum_of, refused},
};
use crate::{
    limits::CHECKPOINT_FREE_BYTES_MIN,
    store::files::{self, DeleteOnDrop},
    types::{Vote, position},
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

/// The name of the directory, before the checkpoint's position.
const PREFIX: &str = "p-";

/// A partly received checkpoint. Its methods block.
pub(crate) struct Partial {
    incoming: PathBuf,
    /// The position of the checkpoint whose files are on disk.
    position: Option<u64>,
    /// The checkpoint that was last announced to this process.
    head: Option<Head>,
    /// The checksums of files that are complete and synced.
    verified: BTreeMap<String, u64>,
    installs: u64,
    /// The contents have failed verification, and the sender has not been told yet.
    pub is_damaged: bool,
    /// The last argument of [`Partial::is_obsolete`].
    applied: u64,
}

/// The result of a call.
pub(crate) enum Step {
    Reply(Reply),
    Install(Arc<Saved>),
}

impl Partial {
    /// Finds the files of an interrupted transfer, and deletes everything else in `incoming`.
    pub fn open(incoming: &Path) -> io::Result<Self> {
        fs::create_dir_all(incoming)?;
        let mut position = None;
        for path in files::children(incoming)? {
            match path.file_name().and_then(|name| name.to_str()?.strip_prefix(PREFIX)?.parse().ok()) {
                Some(found) if position.is_none() => position = Some(found),
                Some(_) | None => files::remove(&path)?,
            }
        }
        Ok(Self {
            incoming: incoming.to_owned(),
            position,
            head: None,
            verified: BTreeMap::new(),
            installs: 0,
            is_damaged: false,
            applied: 0,
        })
    }

    /// Whether there are files that a node with `applied` entries no longer needs.
    ///
    /// The node must also have advanced since the last call. A leader may send a checkpoint to a node that is not
    /// behind it, and sends no entries until that transfer has finished.
    pub fn is_obsolete(&mut self, applied: u64) -> bool {
        let has_advanced = std::mem::replace(&mut self.applied, applied) != applied;
        has_advanced && self.position.is_some_and(|position| position <= applied)
    }

    /// Deletes the files.
    pub fn discard(&mut self) -> io::Result<()> {
        self.verified.clear();
        if let Some(position) = self.position {
            files::remove(&self.dir(position))?;
        }
        self.position = None;
        Ok(())
    }

    /// Executes a call from the leader with `vote`. `current` is this node's own checkpoint.
    pub fn handle(&mut self, vote: Vote, call: Call, current: Option<Arc<Saved>>) -> io::Result<Step> {
        if self.head.as_ref().is_some_and(|head| head.vote > vote) {
            return Err(refused("a later leader has begun to send a checkpoint".into()));
        }
        let current_from = |wanted| current.filter(|saved| saved.position() >= wanted).map(Step::Install);
        match call {
            Call::Probe => Ok(Step::Reply(Reply::Ok)),
            Call::Begin(head) => self.begin(*head).map(|()| Step::Reply(Reply::Ok)),
            Call::Verify { name, checksum } => self.verify(name, checksum).map(Step::Reply),
            Call::Append { name, offset, bytes } => self.append(&name, offset, &bytes).map(Step::Reply),
            Call::Install { .. } if self.is_damaged => self.discard().map(|()| Step::Reply(Reply::Damaged)),
            // The reply to an earlier call may have been lost. Consensus acknowledges a checkpoint that it already has.
            Call::Install { position, checksums } => match current_from(position) {
                Some(installed) => Ok(installed),
                None => self.finish(position, &checksums),
            },
        }
    }

    fn dir(&self, position: u64) -> PathBuf {
        self.incoming.join(format!("{PREFIX}{position}"))
    }

    /// The path and full length of a file of the announced checkpoint.
    fn file(&self, name: &str) -> Option<(PathBuf, u64)> {
        let (_, length) = self.head.as_ref()?.files.iter().find(|(listed, _)| listed == name)?;
        Some((self.dir(self.position?).join(name), *length))
    }

    /// Keeps the files that may belong to the announced checkpoint, and deletes the others.
    fn begin(&mut self, head: Head) -> io::Result<()> {
        head.check()?;
        self.head = None;
        self.is_damaged = false;
        let position = position(head.applied.last.as_ref());
        let dir = self.dir(position);
        let before = self.dir(self.position.unwrap_or(position));
        fs::create_dir_all(&before)?;
        files::publish(&before, &dir)?;
        self.position = Some(position);

        let mut missing: BTreeMap<_, _> = head.files.iter().map(|(name, length)| (dir.join(name), *length)).collect();
        for path in files::children(&dir)? {
            let found = path.metadata()?;
            match missing.get_mut(&path) {
                Some(length) if found.len() <= *length => *length -= found.len(),
                Some(_) | None => fs::remove_file(&path)?,
            }
        }
        self.verified.retain(|name, _| missing.get(&dir.join(name)) == Some(&0));
        self.check_room(missing.into_values().fold(0, u64::saturating_add))?;
        self.head = Some(head);
        Ok(())
    }

    fn check_room(&self, bytes: u64) -> io::Result<()> {
        let free = files::free_bytes(&self.incoming)?;
        let needed = bytes.saturating_add(CHECKPOINT_FREE_BYTES_MIN);
        if free >= needed {
            return Ok(());
        }
        let why = format!("the checkpoint needs {needed} bytes, but {free} are free; free space on the index's disk");
        Err(io::Error::new(io::ErrorKind::StorageFull, why))
    }

    fn append(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<Reply> {
        let Some((path, length)) = self.file(name) else { return Ok(Reply::NotBegun) };
        let end = offset.saturating_add(bytes.len() as u64);
        if end > length {
            return Err(refused(format!("{name} is longer than the announced {length} bytes")));
        }
        let mut file = File::options().create(true).append(true).open(&path)?;
        let found = file.metadata()?;
        if found.len() != offset {
            return Ok(Reply::Has(found.len()));
        }
        self.verified.remove(name);
        // An earlier installation has linked this file into the live state, which must not change.
        if found.nlink() > 1 {
            return fs::remove_file(&path).map(|()| Reply::Has(0));
        }
        self.check_room(bytes.len() as u64)?;
        file.write_all(bytes)?;
        Ok(Reply::Has(end))
    }

    fn verify(&mut self, name: String, checksum: u64) -> io::Result<Reply> {
        let Some((path, length)) = self.file(&name) else { return Ok(Reply::NotBegun) };
        let file = File::options().create(true).append(true).open(&path)?;
        let found = file.metadata()?.len();
        let was_verified = self.verified.remove(&name) == Some(checksum);
        if found < length {
            return Ok(Reply::Has(found));
        }
        let check = || Ok(checksum_of(&path)? == checksum && file.sync_all().map(|()| true)?);
        let is_intact: io::Result<bool> = if was_verified { Ok(true) } else { check() };
        if let Ok(true) = is_intact {
            self.verified.insert(name, checksum);
            return Ok(Reply::Ok);
        }
        // Also after an error: a second sync could succeed without writing the pages that the first one lost.
        fs::remove_file(&path)?;
        is_intact.map(|_| Reply::Has(0))
    }

    /// Links the files into a checkpoint of its own. They also stay here, in case the installation is interrupted.
    fn finish(&mut self, position: u64, checksums: &BTreeMap<String, u64>) -> io::Result<Step> {
        let is_verified = self.position == Some(position) && self.verified == *checksums;
        let Some(head) = self.head.as_ref().filter(|head| is_verified && head.files.len() == checksums.len()) else {
            return Ok(Step::Reply(Reply::NotBegun));
        };
        self.installs += 1;
        let dir = DeleteOnDrop::new(self.incoming.join(format!("l-{:010}", self.installs)));
        dir.doom();
        files::link(&self.dir(position), &dir.dir.join(DATABASE))?;
        FailPoint::CheckpointReceived.pass();
        Ok(Step::Install(Arc::new(Saved { dir, applied: head.applied.clone() })))
    }
}
