//! Streams a checkpoint as the body of a request, one file after another, in small blocks.

use super::{
    StoredCheckpoint,
    frames::{CheckpointHeader, new_hasher},
};
use crate::{limits::CHECKPOINT_BLOCK_BYTES, store::files, types::Vote};
use bulkhead_service::env::Tasks;
use bytes::Bytes;
use crc_fast::Digest;
use futures::{Stream, stream};
use std::{
    collections::VecDeque,
    fs::File,
    io::{self, Read as _},
    path::PathBuf,
    sync::Arc,
};

/// Returns the header that lists a checkpoint's files, without RocksDB's info logs and lock file.
pub(crate) fn checkpoint_header(vote: Vote, checkpoint: &StoredCheckpoint) -> io::Result<CheckpointHeader> {
    let mut files = Vec::new();
    for path in files::list_dir(&checkpoint.database_dir())? {
        let name =
            path.file_name().and_then(|name| name.to_str()).ok_or_else(|| io::Error::other("a non-UTF-8 file name"))?;
        if name.starts_with("LOG") || name == "LOCK" {
            continue;
        }
        files.push((name.to_owned(), path.metadata()?.len()));
    }

    Ok(CheckpointHeader { vote, applied_state: checkpoint.applied_state().clone(), files })
}

/// Returns a stream of the checkpoint that `header` describes. The checkpoint's files are not deleted while the stream
/// exists.
pub(crate) fn checkpoint_body(
    header: &CheckpointHeader,
    checkpoint: Arc<StoredCheckpoint>,
    tasks: Tasks,
) -> io::Result<impl Stream<Item = io::Result<Bytes>> + Send + use<>> {
    let dir = checkpoint.database_dir();
    let files = header.files.iter().map(|(name, length)| (dir.join(name), *length)).collect();
    let reader =
        CheckpointReader { header: Some(header.encode()?), files, current_file: None, tasks, _checkpoint: checkpoint };
    Ok(stream::try_unfold(
        reader,
        |mut reader| async move { Ok(reader.next_block().await?.map(|block| (block, reader))) },
    ))
}

struct CheckpointReader {
    header: Option<Bytes>,
    files: VecDeque<(PathBuf, u64)>,
    current_file: Option<OpenFile>,
    tasks: Tasks,
    _checkpoint: Arc<StoredCheckpoint>,
}

struct OpenFile {
    file: File,
    remaining_bytes: u64,
    hasher: Digest,
}

impl CheckpointReader {
    async fn next_block(&mut self) -> io::Result<Option<Bytes>> {
        if let Some(header) = self.header.take() {
            return Ok(Some(header));
        }

        let mut open_file = match self.current_file.take() {
            Some(open_file) => open_file,
            None => {
                let Some((path, remaining_bytes)) = self.files.pop_front() else { return Ok(None) };
                let file = self.tasks.run_blocking_work(move || File::open(path)).await.map_err(io::Error::other)??;
                OpenFile { file, remaining_bytes, hasher: new_hasher() }
            }
        };

        if open_file.remaining_bytes == 0 {
            return Ok(Some(Bytes::copy_from_slice(&open_file.hasher.finalize().to_be_bytes())));
        }

        let block_len = usize::try_from(open_file.remaining_bytes)
            .map_or(CHECKPOINT_BLOCK_BYTES, |remaining_bytes| remaining_bytes.min(CHECKPOINT_BLOCK_BYTES));
        let read = self.tasks.run_blocking_work(move || {
            let mut block = vec![0; block_len];
            open_file.file.read_exact(&mut block)?;
            Ok::<_, io::Error>((open_file, block))
        });

        let (mut open_file, block) = read.await.map_err(io::Error::other)??;
        open_file.hasher.update(&block);
        open_file.remaining_bytes -= block.len() as u64;
        self.current_file = Some(open_file);
        Ok(Some(block.into()))
    }
}
