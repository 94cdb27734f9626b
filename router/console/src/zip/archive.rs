//! Writes an uncompressed zip file, one object at a time and no faster than the client reads it.

use super::{bucket::BucketClient, names::Entry};
use crate::{concurrency::Permit, error::ConsoleError, limits};
use bytes::Bytes;
use futures::{
    SinkExt as _, StreamExt as _,
    channel::mpsc,
    future::ready,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use rawzip::{ZipArchiveWriter, time::UtcDateTime};
use std::io::{self, Write};

// Without Unix modes, `unzip` treats the names as MS-DOS names and garbles non-ASCII characters.
const FILE_MODE: u32 = 0o100_644;
const DIRECTORY_MODE: u32 = 0o040_755;

/// The output of the synchronous zip writer that has not been sent yet.
#[derive(Default)]
struct OutputBuffer(Mutex<Vec<u8>>);

impl OutputBuffer {
    async fn send_if_at_least(&self, bytes_min: usize, sender: &mut mpsc::Sender<Bytes>) -> Result<(), ConsoleError> {
        if self.0.lock().len() < bytes_min {
            return Ok(());
        }
        let chunk = std::mem::take(&mut *self.0.lock());
        sender.send(chunk.into()).await.map_err(ConsoleError::internal)
    }
}

impl Write for &OutputBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the bytes of the zip file as a stream. The file is written only while the stream is polled, so dropping the
/// stream stops the work and releases `permit`.
pub fn stream(
    bucket_client: BucketClient,
    entries: Vec<Entry>,
    permit: Permit,
) -> BoxStream<'static, Result<Bytes, ConsoleError>> {
    let (sender, chunks) = mpsc::channel(0);
    let writer = stream::once(async move {
        let _permit = permit;
        write_zip(&bucket_client, entries, sender).await
    });
    stream::select(chunks.map(Ok), writer.filter_map(|result| ready(result.err().map(Err)))).boxed()
}

async fn write_zip(
    bucket_client: &BucketClient,
    entries: Vec<Entry>,
    mut sender: mpsc::Sender<Bytes>,
) -> Result<(), ConsoleError> {
    let buffer = OutputBuffer::default();
    let mut zip = ZipArchiveWriter::new(&buffer);
    for Entry { name, object } in entries {
        buffer.send_if_at_least(limits::ZIP_BUFFER_BYTES, &mut sender).await?;
        let modified = UtcDateTime::from_unix(object.modified.unix_timestamp());
        if name.ends_with('/') {
            let directory = zip.new_dir(name.as_str()).last_modified(modified).unix_permissions(DIRECTORY_MODE);
            directory.create().map_err(ConsoleError::internal)?;
            continue;
        }

        let mut content = bucket_client.read(&object.key).await?.into_data_stream();
        let file = zip.new_file(name.as_str()).last_modified(modified).unix_permissions(FILE_MODE);
        let (file, writer_config) = file.start().map_err(ConsoleError::internal)?;
        let mut writer = writer_config.wrap(file);
        while let Some(bytes) = content.next().await {
            let bytes =
                bytes.map_err(|error| ConsoleError::unavailable(format!("cannot read {:?}: {error}", object.key)))?;
            writer.write_all(&bytes).map_err(ConsoleError::internal)?;
            buffer.send_if_at_least(limits::ZIP_BUFFER_BYTES, &mut sender).await?;
        }

        writer.finish().and_then(|(file, descriptor)| file.finish(descriptor)).map_err(ConsoleError::internal)?;
    }

    zip.finish().map_err(ConsoleError::internal)?;
    buffer.send_if_at_least(1, &mut sender).await
}
