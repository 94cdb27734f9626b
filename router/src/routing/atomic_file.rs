//! Replaces a file atomically, so that after a power cut it has either the old content or the new content.

use bulkhead_service::{durable, durable_dir};
use std::{
    io::{self, BufWriter, Write as _},
    path::Path,
};

/// Writes `parts` as the file `name` in `dir`, which is created if missing. The file is durable when this returns.
pub(super) fn replace_file(dir: &Path, name: &str, parts: impl IntoIterator<Item: AsRef<[u8]>>) -> io::Result<()> {
    if !dir.is_dir() {
        durable_dir::create_durably(dir)?;
    }
    durable::replace_with(&dir.join(name), durable::DEFAULT_MODE, |file| {
        let mut writer = BufWriter::new(file);
        parts.into_iter().try_for_each(|part| writer.write_all(part.as_ref()))?;
        writer.flush()
    })
}
