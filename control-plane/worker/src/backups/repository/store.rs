//! Reads and writes the files of a backup target, in a file system or a bucket. Files are created atomically and
//! durably, and are never overwritten.

use super::{
    BackupError,
    bucket::{BucketStore, Provider},
};
use crate::limits::backups::{LISTED_NAMES_MAX, READ_BYTES_MAX};
use bulkhead_api::BackupTarget;
use bulkhead_model::Timestamp;
use bulkhead_service::{
    Env,
    durable::{self, not_found_as_none},
    durable_dir,
};
use bytes::Bytes;
use std::{
    fs::{self, File},
    io::{self, Read as _, Seek as _},
    ops::Range,
    path::{Path, PathBuf},
};

pub enum TargetStore {
    Directory(PathBuf, Env),
    Bucket(Box<BucketStore>),
}

/// Runs a file operation on a blocking thread.
async fn run_file_operation<T: Send + 'static>(
    env: &Env,
    path: PathBuf,
    operation: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T, BackupError> {
    let display_path = path.display().to_string();
    let result = env.tasks.run_blocking_work(move || operation(&path)).await.map_err(io::Error::other).flatten();
    result.map_err(|error| BackupError::Unavailable(format!("{display_path}: {error}")))
}

/// Reads the file with the backup key or the S3 credentials, ignoring a UTF-8 byte order mark.
pub async fn read_secret_file(file: &str, env: &Env) -> Result<String, BackupError> {
    if !Path::new(file).is_absolute() {
        return Err(BackupError::Refused(format!("{file} must be an absolute path")));
    }
    let path = env.isolation.dir.resolve(file);
    let text = run_file_operation(env, path, |path| io::read_to_string(File::open(path)?.take(1 << 16))).await?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

impl TargetStore {
    pub async fn open(target: &BackupTarget, env: &Env) -> Result<Self, BackupError> {
        let target_url = &target.location;
        if target_url.contains("://") {
            let bucket = BucketStore::open(target, Provider::from_url(target_url), env).await?;
            return Ok(Self::Bucket(Box::new(bucket)));
        }

        if !Path::new(target_url).is_absolute() {
            return Err(BackupError::Refused(format!(
                "invalid backup target {target_url:?}: specify an absolute path or https://HOST/BUCKET[/PREFIX]"
            )));
        }

        if target.credentials_file.is_some() || target.ca_file.is_some() || target.use_compliance_mode {
            return Err(BackupError::Refused(
                "--credentials-file, --ca-file and --compliance apply only to S3 backup targets".into(),
            ));
        }

        Ok(Self::Directory(
            env.isolation.dir.resolve_folder(Path::new(target_url), super::TARGET_INFO_FILE),
            env.clone(),
        ))
    }

    /// Creates a file, and fails if it exists. A bucket with object lock retains it until `retain_until`.
    pub async fn create(&self, name: &str, bytes: Bytes, retain_until: Option<Timestamp>) -> Result<(), BackupError> {
        match self {
            Self::Bucket(bucket) => bucket.create(name, bytes, retain_until).await,
            Self::Directory(root, env) => {
                let random = env.rng.u64();
                let create = move |path: &Path| {
                    durable_dir::create_durably(path.parent().unwrap_or(path))?;
                    durable::create_new(path, &bytes, random)
                };
                run_file_operation(env, root.join(name), create).await
            }
        }
    }

    /// Fails if [`TargetStore::create`] could replace a file.
    pub async fn check_conditional_writes(&self) -> Result<(), BackupError> {
        match self {
            Self::Bucket(bucket) => bucket.check_conditional_writes().await,
            Self::Directory(..) => Ok(()),
        }
    }

    pub async fn check_writable(&self) -> Result<(), BackupError> {
        match self {
            Self::Bucket(bucket) => bucket.check_conditional_writes().await,
            Self::Directory(root, env) => {
                let test_path = root.join(format!(".write-probe-{:016x}", env.rng.u64()));
                run_file_operation(env, test_path, |path| fs::create_dir(path).and_then(|()| fs::remove_dir(path)))
                    .await
            }
        }
    }

    /// Reads the part of the range that exists in the file. Returns `None` if the file does not exist.
    pub async fn read_range(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>, BackupError> {
        match self {
            Self::Bucket(bucket) => bucket.read(name, range).await,
            Self::Directory(root, env) => {
                let Range { start, end } = range.unwrap_or(0..u64::MAX);
                let read = move |path: &Path| {
                    let mut file = File::open(path)?;
                    let mut bytes = Vec::new();
                    file.seek(io::SeekFrom::Start(start))?;
                    file.take((end - start).min(READ_BYTES_MAX as u64)).read_to_end(&mut bytes)?;
                    Ok(bytes.into())
                };

                run_file_operation(env, root.join(name), move |path| not_found_as_none(read(path))).await
            }
        }
    }

    /// Lists the files and directories directly under a prefix, sorted by name. The prefix must be empty or end with a
    /// slash.
    pub async fn list(&self, prefix: &str) -> Result<Vec<String>, BackupError> {
        let mut names = match self {
            Self::Bucket(bucket) => bucket.list(prefix).await?,
            Self::Directory(root, env) => {
                let entry_name =
                    |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
                let list = move |path: &Path| {
                    not_found_as_none(fs::read_dir(path))?
                        .into_iter()
                        .flatten()
                        .take(LISTED_NAMES_MAX + 1)
                        .map(entry_name)
                        .collect()
                };

                run_file_operation(env, root.join(prefix), list).await?
            }
        };

        if names.len() > LISTED_NAMES_MAX {
            return Err(BackupError::Refused(format!(
                "the backup target has more than {LISTED_NAMES_MAX} entries under {prefix:?}"
            )));
        }

        names.sort_unstable();
        Ok(names)
    }

    /// Whether files are written with a retention date, before which they cannot be removed.
    pub fn has_object_lock(&self) -> bool {
        matches!(self, Self::Bucket(bucket) if bucket.has_object_lock())
    }

    /// Removes a file if it exists. Its name must not be the beginning of another file's name.
    pub async fn remove_file(&self, name: &str) -> Result<(), BackupError> {
        match self {
            Self::Bucket(bucket) => bucket.remove_all(name).await,
            Self::Directory(root, env) => {
                run_file_operation(env, root.join(name), |path| not_found_as_none(fs::remove_file(path)))
                    .await
                    .map(drop)
            }
        }
    }

    /// Like [`TargetStore::remove_file`], but if object lock retains the file, only removes it from listings.
    pub async fn remove_or_hide_file(&self, name: &str) -> Result<(), BackupError> {
        match (self.remove_file(name).await, self) {
            (Err(_), Self::Bucket(bucket)) if bucket.has_object_lock() => bucket.add_delete_marker(name).await,
            (result, _) => result,
        }
    }

    pub async fn remove_all(&self, prefix: &str) -> Result<(), BackupError> {
        match self {
            Self::Bucket(bucket) => bucket.remove_all(prefix).await,
            Self::Directory(root, env) => {
                run_file_operation(env, root.join(prefix), |path| not_found_as_none(fs::remove_dir_all(path)))
                    .await
                    .map(drop)
            }
        }
    }
}
