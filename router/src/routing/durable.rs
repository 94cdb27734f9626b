//! Replaces a file so that a power cut leaves the old content or the new one.

use bulkhead_service::directory;
use std::{
    fs::{self, File},
    io::{self, BufWriter, Write as _},
    path::Path,
};

/// Writes `pieces` as the file `name` in `dir`, which is created if missing. The file is durable when this returns.
pub(super) fn replace(dir: &Path, name: &str, pieces: impl IntoIterator<Item: AsRef<[u8]>>) -> io::Result<()> {
    if !dir.is_dir() {
        directory::make(dir)?;
    }
    let aside = dir.join(format!("{name}.tmp"));
    let mut written = BufWriter::new(File::create(&aside)?);
    for piece in pieces {
        written.write_all(piece.as_ref())?;
    }
    written.into_inner().map_err(io::IntoInnerError::into_error)?.sync_all()?;
    fs::rename(&aside, dir.join(name))?;
    File::open(dir)?.sync_all()
}
