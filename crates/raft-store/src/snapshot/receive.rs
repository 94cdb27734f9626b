//! Receives a streamed checkpoint into `incoming/`. Each file is checked and synced, and the directory is renamed once
//! it is complete.

use super::{
    Checkpoints, DATABASE_DIR, StoredCheckpoint,
    frames::{CheckpointHeader, PREFIX_BYTES, invalid_data, new_hasher},
    write_meta_and_sync,
};
use crate::{
    limits::{CHECKPOINT_BLOCK_BYTES, CHECKPOINT_RECEIVE_STALL_TIMEOUT},
    store::files::{self, DeletableDir},
    types::Vote,
};
use bulkhead_service::{env::Tasks, fail_point::FailPoint};
use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
    sync::{Arc, atomic::Ordering},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    time::timeout,
};

/// Receives one checkpoint. The files of a failed transfer are deleted here or at the next start. A complete checkpoint
/// is deleted when the last reference is dropped, because installation copies it.
///
/// # Errors
/// Fails if another checkpoint is being received, the stream stalls or ends early, or a checksum differs.
pub(crate) async fn receive_checkpoint<R: AsyncRead + Unpin>(
    checkpoints: &Checkpoints,
    tasks: &Tasks,
    mut reader: R,
) -> io::Result<(Vote, Arc<StoredCheckpoint>)> {
    let _guard =
        checkpoints.receive_lock.try_lock().map_err(|_| invalid_data("another checkpoint is being received".into()))?;
    let mut prefix = [0; PREFIX_BYTES];
    read_exact_with_timeout(&mut reader, &mut prefix).await?;

    let mut header = vec![0; CheckpointHeader::len_from_prefix(prefix)?];
    read_exact_with_timeout(&mut reader, &mut header).await?;
    let header = CheckpointHeader::decode(&header)?;

    // Delete the files of any interrupted resumable transfer. A streamed checkpoint cannot reuse them, and may need
    // their disk space.
    checkpoints.discard_obsolete_transfer(u64::MAX, tasks);
    checkpoints.check_free_space(header.files.iter().map(|(_, length)| *length).fold(0, u64::saturating_add))?;

    let name = format!("i-{:010}", checkpoints.next_number.fetch_add(1, Ordering::Relaxed));
    let dir = checkpoints.incoming_dir.join(&name);
    let tmp = checkpoints.incoming_dir.join(format!("{name}.tmp"));
    let tmp_dir_guard = DeletableDir::new(tmp.clone());
    tmp_dir_guard.mark_for_deletion();

    let database_dir = tmp.join(DATABASE_DIR);
    run_blocking(tasks, move || fs::create_dir_all(database_dir)).await?;
    for (file, length) in &header.files {
        receive_file(&mut reader, tasks, &tmp.join(DATABASE_DIR).join(file), *length).await?;
    }

    let applied_state = header.applied_state.clone();
    let final_dir = dir.clone();
    let sync_and_rename = move || {
        write_meta_and_sync(&tmp, &applied_state)?;
        FailPoint::CheckpointReceived.hit();
        files::sync_and_rename(&tmp, &final_dir)
    };

    run_blocking(tasks, sync_and_rename).await?;
    tmp_dir_guard.cancel_deletion();
    let dir = DeletableDir::new(dir);
    dir.mark_for_deletion();
    Ok((header.vote, Arc::new(StoredCheckpoint { dir, applied_state: header.applied_state })))
}

async fn receive_file<R: AsyncRead + Unpin>(reader: &mut R, tasks: &Tasks, path: &Path, length: u64) -> io::Result<()> {
    let target = path.to_owned();
    let mut file = run_blocking(tasks, move || File::create(target)).await?;
    let mut hasher = new_hasher();
    let mut remaining = length;
    while remaining > 0 {
        let block_len = usize::try_from(remaining)
            .map_or(CHECKPOINT_BLOCK_BYTES, |remaining| remaining.min(CHECKPOINT_BLOCK_BYTES));
        let mut block = vec![0; block_len];
        read_exact_with_timeout(reader, &mut block).await?;
        hasher.update(&block);
        remaining -= block_len as u64;
        file = run_blocking(tasks, move || file.write_all(&block).map(|()| file)).await?;
    }

    run_blocking(tasks, move || file.sync_all()).await?;
    let mut expected_checksum = [0; 8];
    read_exact_with_timeout(reader, &mut expected_checksum).await?;
    if u64::from_be_bytes(expected_checksum) == hasher.finalize() {
        Ok(())
    } else {
        Err(invalid_data(format!("the checksum of {} differs", path.display())))
    }
}

pub(crate) async fn run_blocking<T: Send + 'static>(
    tasks: &Tasks,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tasks.run_blocking_work(work).await.map_err(io::Error::other)?
}

async fn read_exact_with_timeout<R: AsyncRead + Unpin>(reader: &mut R, buffer: &mut [u8]) -> io::Result<()> {
    match timeout(CHECKPOINT_RECEIVE_STALL_TIMEOUT, reader.read_exact(buffer)).await {
        Ok(read) => read.map(drop),
        Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "the checkpoint's sender has stalled")),
    }
}
