//! Replaces a file so that a power cut leaves the old content or the new one.

use bulkhead_service::{directory, durable};
use std::{
    io::{self, BufWriter, Write as _},
    path::Path,
};

/// Writes `pieces` as the file `name` in `dir`, which is created if missing. The file is durable when this returns.
pub(super) fn replace(dir: &Path, name: &str, pieces: impl IntoIterator<Item: AsRef<[u8]>>) -> io::Result<()> {
    if !dir.is_dir() {
        directory::make(dir)?;
    }
    durable::replace_with(&dir.join(name), durable::ORDINARY, |file| {
        let mut buffered = BufWriter::new(file);
        pieces.into_iter().try_for_each(|piece| buffered.write_all(piece.as_ref()))?;
        buffered.flush()
    })
}
