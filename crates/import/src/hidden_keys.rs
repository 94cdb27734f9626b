//! Finds the keys that MinIO leaves out of its listings: it does not list `a/b` while `a` exists.
//!
//! The result of a scan is a file of JSON lines: one for each key on each drive, and then an end marker with the
//! number of those lines and the time at which the scan started. The files of several hosts can be concatenated.

use crate::{Error, Result, limits, xl_meta};
use bulkhead_model::Timestamp;
use bulkhead_service::durable::not_found_as_none;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, BufRead as _, BufReader, Write},
    path::{Path, PathBuf},
};

const METADATA_FILE: &str = "xl.meta";
/// MinIO stores the key `a/` in the directory `a__XLDIR__`.
const TRAILING_SLASH_SUFFIX: &str = "__XLDIR__";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HiddenVersion {
    pub id: String,
    /// Since 1970. MinIO orders versions by this date.
    pub modified_at_nanos: u64,
    pub is_delete_marker: bool,
}

/// The hidden keys of a bucket, each with its versions, oldest first.
pub type BucketKeys = BTreeMap<String, Vec<HiddenVersion>>;

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Line {
    Key { bucket: String, key: String, versions: Vec<HiddenVersion> },
    End { end_of_scan: bool, keys: u64, started_at: Timestamp },
}

/// The contents of a file that [`scan_drives`] wrote.
#[derive(Debug, Default)]
pub struct HiddenKeys {
    buckets: BTreeMap<String, BucketKeys>,
    version_count: usize,
    /// When the oldest scan started.
    pub scanned_at: Option<Timestamp>,
}

impl HiddenKeys {
    /// Refuses a file that is incomplete. Keeps only the keys of `buckets`, unless that is empty.
    pub fn load(file: &Path, buckets: &[String]) -> Result<Self> {
        let hidden_keys = Self::read(file, buckets).map_err(|error| {
            let advice = "Create it with `bulkhead import scan-drives`";
            Error::Usage(format!("cannot use the hidden keys in {}: {error}. {advice}", file.display()))
        })?;

        if hidden_keys.version_count > limits::HIDDEN_VERSIONS_MAX {
            return Err(Error::Usage(format!(
                "the hidden keys have over {} versions. Import fewer buckets at a time with --bucket, or move the \
                 objects that hide other keys to another name in MinIO, and scan again",
                limits::HIDDEN_VERSIONS_MAX
            )));
        }
        Ok(hidden_keys)
    }

    pub fn in_bucket(&self, bucket: &str) -> Option<&BucketKeys> {
        self.buckets.get(bucket)
    }

    fn read(file: &Path, buckets: &[String]) -> io::Result<Self> {
        let file = File::open(file)?;
        let mut hidden_keys = Self::default();
        let mut count = 0;
        let mut is_complete = false;
        for line in BufReader::new(file).lines() {
            match serde_json::from_str(&line?).map_err(|_| io::Error::other("one of its lines is invalid"))? {
                Line::Key { bucket, key, versions } => {
                    let is_selected = buckets.is_empty() || buckets.contains(&bucket);
                    if is_selected && hidden_keys.version_count <= limits::HIDDEN_VERSIONS_MAX {
                        hidden_keys.add(bucket, key, versions);
                    }
                    count += 1;
                    is_complete = false;
                }
                Line::End { keys, started_at, .. } if keys == count => {
                    hidden_keys.scanned_at = hidden_keys.scanned_at.into_iter().chain([started_at]).min();
                    count = 0;
                    is_complete = true;
                }
                Line::End { .. } => return Err(io::Error::other("some of its lines are missing")),
            }
        }

        if is_complete { Ok(hidden_keys) } else { Err(io::Error::other("its end is missing")) }
    }

    /// Merges the versions with those from other drives, which may be out of date.
    fn add(&mut self, bucket: String, key: String, versions: Vec<HiddenVersion>) {
        let known = self.buckets.entry(bucket).or_default().entry(key).or_default();
        let previous_count = known.len();
        known.extend(versions);

        known.sort_by(|a, b| a.id.cmp(&b.id).then(b.modified_at_nanos.cmp(&a.modified_at_nanos)));
        known.dedup_by(|a, b| a.id == b.id);
        known.sort_by_key(|version| version.modified_at_nanos);
        self.version_count += known.len() - previous_count + usize::from(known.is_empty());
    }
}

struct Scan<'o> {
    output: &'o mut dyn Write,
    key_count: u64,
}

impl Scan<'_> {
    fn write(&mut self, line: &Line) -> Result<()> {
        let text = serde_json::to_string(line).expect("a line has only plain values");
        let result = writeln!(self.output, "{text}").and_then(|()| self.output.flush());
        result.map_err(|error| Error::Usage(format!("cannot write the hidden keys: {error}")))
    }

    /// `path` is the directory's path below the drive. The length of paths limits the recursion.
    ///
    /// Any file or directory can disappear, because MinIO keeps running during a scan.
    fn scan(&mut self, directory: &Path, path: &str, is_hidden: bool) -> Result<()> {
        let unreadable = |error| Error::Usage(format!("cannot scan {}: {error}", directory.display()));
        let metadata_file = directory.join(METADATA_FILE);
        let object = path.split_once('/');
        let is_object = object.is_some() && is_file(&metadata_file).map_err(unreadable)?;

        if let Some((bucket, key)) = object.filter(|_| is_object && is_hidden) {
            let key = key.strip_suffix(TRAILING_SLASH_SUFFIX).map_or_else(|| key.into(), |name| format!("{name}/"));
            if let Some(versions) = not_found_as_none(xl_meta::read_versions(&metadata_file)).map_err(unreadable)? {
                self.write(&Line::Key { bucket: bucket.into(), key, versions })?;
                self.key_count += 1;
            }
        }

        for entry in not_found_as_none(fs::read_dir(directory)).map_err(unreadable)?.into_iter().flatten() {
            let entry = entry.map_err(unreadable)?;
            if !not_found_as_none(entry.file_type()).map_err(unreadable)?.is_some_and(|kind| kind.is_dir()) {
                continue;
            }

            let name = entry.file_name();
            let name = name.to_str().ok_or_else(|| unreadable(io::Error::other("a name in it is not UTF-8")))?;
            if !path.is_empty() {
                self.scan(&entry.path(), &format!("{path}/{name}"), is_hidden || is_object)?;
            } else if !name.starts_with('.') && name != "lost+found" {
                self.scan(&entry.path(), name, false)?;
            }
        }

        Ok(())
    }
}

/// Writes the hidden keys on these drives of MinIO to `output`, and returns their number. A key counts once for
/// each drive that has it.
pub fn scan_drives(drives: &[PathBuf], now: Timestamp, output: &mut dyn Write) -> Result<u64> {
    let mut scan = Scan { output, key_count: 0 };
    for drive in drives {
        if let Err(error) = fs::metadata(drive.join(".minio.sys")) {
            let advice = "Pass the directories that `minio server` was given";
            return Err(Error::Usage(format!("cannot find .minio.sys in {}: {error}. {advice}", drive.display())));
        }
        scan.scan(drive, "", false)?;
    }

    scan.write(&Line::End { end_of_scan: true, keys: scan.key_count, started_at: now })?;
    Ok(scan.key_count)
}

fn is_file(path: &Path) -> io::Result<bool> {
    Ok(not_found_as_none(fs::metadata(path))?.is_some_and(|metadata| metadata.is_file()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scan_finds_keys_below_objects_and_its_output_must_be_complete() {
        let drive = tempfile::tempdir().expect("a directory");
        for path in [".minio.sys/a", ".minio.sys/a/b", "b/a", "b/a/c/d", "b/a/e__XLDIR__", "b/f__XLDIR__", "b/f/g"] {
            fs::create_dir_all(drive.path().join(path)).expect("created");
            fs::write(drive.path().join(path).join(METADATA_FILE), "XL2 1   ....").expect("written");
        }
        let mut output = Vec::new();
        scan_drives(&[drive.path().into()], Timestamp(7), &mut output).expect("scanned");

        let load = |contents: &[u8]| {
            fs::write(drive.path().join("keys"), contents).expect("written");
            HiddenKeys::load(&drive.path().join("keys"), &[])
        };
        let keys = load(&output.repeat(2)).expect("complete");
        assert_eq!((keys.buckets.len(), keys.scanned_at), (1, Some(Timestamp(7))));
        assert_eq!(keys.buckets["b"].keys().collect::<Vec<_>>(), ["a/c/d", "a/e/"]);

        for length in 0..output.len() - 1 {
            assert!(load(&output[..length]).is_err(), "{length}");
        }
    }
}
