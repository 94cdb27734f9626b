//! Compresses the web console's files and writes the list of assets that `src/main.rs` includes.
//!
//! The files are embedded in the executable crate instead of a library, so that editing one recompiles no library.

use flate2::{Compression, write::GzEncoder};
use std::{
    env, fs,
    hash::{DefaultHasher, Hasher as _},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

const WEB_DIR: &str = "../router/console/web";
const STYLESHEET_PATH: &str = "../router/console/web/styles/all.css";
/// The runbooks are embedded too, because operators must be able to read them without internet access.
const RUNBOOKS_PATH: &str = "../docs/operators/runbooks.md";

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed={WEB_DIR}");
    println!("cargo::rerun-if-changed={RUNBOOKS_PATH}");
    let out_dir = PathBuf::from(env::var_os("OUT_DIR").expect("Cargo sets OUT_DIR"));
    let mut files = vec![PathBuf::from(RUNBOOKS_PATH)];
    collect_files(Path::new(WEB_DIR), &mut files)?;
    files.sort();

    let mut asset_entries = String::new();
    for (index, file) in files.iter().enumerate() {
        let content = if file == Path::new(STYLESHEET_PATH) { inline_css_imports(file)? } else { fs::read(file)? };
        let mut gzip = GzEncoder::new(Vec::new(), Compression::best());
        gzip.write_all(&content)?;
        fs::write(out_dir.join(format!("{index}.gz")), gzip.finish()?)?;
        fs::write(out_dir.join(format!("{index}.plain")), &content)?;

        let mut hasher = DefaultHasher::new();
        hasher.write(&content);
        // Use a weak ETag, because the uncompressed and the gzip response share it.
        let etag = format!("W/\"{:016x}\"", hasher.finish());
        let path = file
            .strip_prefix(WEB_DIR)
            .or_else(|_| file.strip_prefix(".."))
            .expect("the file is part of the web console or of the documentation");
        let [plain, gzip] =
            ["plain", "gz"].map(|kind| format!(r#"include_bytes!(concat!(env!("OUT_DIR"), "/{index}.{kind}"))"#));
        asset_entries += &format!("Asset {{ path: {path:?}, etag: {etag:?}, uncompressed: {plain}, gzip: {gzip} }},\n");
    }

    fs::write(out_dir.join("assets.rs"), format!("&[\n{asset_entries}]\n"))
}

fn inline_css_imports(file: &Path) -> io::Result<Vec<u8>> {
    let mut styles = Vec::new();
    for line in fs::read_to_string(file)?.lines() {
        match line.strip_prefix("@import \"").and_then(|rest| rest.strip_suffix("\";")) {
            Some(name) => styles.extend(fs::read(file.with_file_name(name))?),
            None => writeln!(styles, "{line}")?,
        }
    }
    Ok(styles)
}

fn collect_files(directory: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if is_development_only(&entry.file_name().to_string_lossy()) {
            continue;
        }

        if entry.file_type()?.is_dir() {
            collect_files(&entry.path(), files)?;
        } else {
            files.push(entry.path());
        }
    }

    Ok(())
}

fn is_development_only(name: &str) -> bool {
    name.starts_with('.')
        || name.ends_with(".d.ts")
        || ["tsconfig.json", "package.json", "package-lock.json", "node_modules"].contains(&name)
}
