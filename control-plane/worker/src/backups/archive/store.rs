//! Reads and writes the files of a backup target, in a file system or a bucket. Files are created atomically and durably, and are never overwritten.

use super::{BackupError, bucket::Bucket};
use crate::limits::backups::{NAMES_MAX, READ_BYTES_MAX};
use bulkhead_api::BackupTarget;
use bulkhead_model::Timestamp;
use bulkhead_service::{Env, directory, durable};
use bytes::Bytes;
use std::{
    fs::{self, File},
    io::{self, Read as _, Seek as _},
    ops::Range,
    path::{Path, PathBuf},
};

pub enum Store {
    Directory(PathBuf, Env),
    Bucket(Box<Bucket>),
}

/// Does something with a file, on a thread that may wait for the disk.
async fn on_disk<T: Send + 'static>(
    env: &Env,
    path: PathBuf,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T, BackupError> {
    let shown = path.display().to_string();
    let done = env.tasks.blocking(move || work(&path)).await.map_err(io::Error::other).flatten();
    done.map_err(|why| BackupError::Unavailable(format!("{shown}: {why}")))
}

/// Reads the key file or the credentials file, ignoring a UTF-8 byte order mark.
pub async fn read_text(file: &str, env: &Env) -> Result<String, BackupError> {
    if !Path::new(file).is_absolute() {
        return Err(BackupError::Refused(format!("{file} must be an absolute path")));
    }
    let text = on_disk(env, file.into(), |path| io::read_to_string(File::open(path)?.take(1 << 16))).await?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

impl Store {
    pub async fn open(target: &BackupTarget, env: &Env) -> Result<Self, BackupError> {
        let to = &target.to;
        if to.contains("://") {
            return Ok(Self::Bucket(Box::new(Bucket::open(target, env).await?)));
        }
        if !Path::new(to).is_absolute() {
            return Err(BackupError::Refused(format!(
                "invalid backup target {to:?}: specify an absolute path or https://HOST/BUCKET[/PREFIX]"
            )));
        }
        if target.credentials_file.is_some() || target.ca_file.is_some() || target.compliance {
            return Err(BackupError::Refused(
                "--credentials-file, --ca-file and --compliance apply only to S3 backup targets".into(),
            ));
        }
        Ok(Self::Directory(to.into(), env.clone()))
    }

    /// Fails if the file exists. A bucket with object lock keeps it `until` then.
    pub async fn create(&self, name: &str, bytes: Bytes, until: Option<Timestamp>) -> Result<(), BackupError> {
        match self {
            Self::Bucket(bucket) => bucket.create(name, bytes, until).await,
            Self::Directory(root, env) => {
                let random = env.rng.u64();
                let create = move |path: &Path| {
                    directory::make(path.parent().unwrap_or(path))?;
                    durable::create(path, &bytes, random)
                };
                on_disk(env, root.join(name), create).await
            }
        }
    }

    /// Fails if [`Store::create`] could replace a file.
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
                let probe = root.join(format!(".write-probe-{:016x}", env.rng.u64()));
                on_disk(env, probe, |path| fs::create_dir(path).and_then(|()| fs::remove_dir(path))).await
            }
        }
    }

    /// As much of the range as the file has; `None` if there is no such file.
    pub async fn read(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>, BackupError> {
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
                on_disk(env, root.join(name), move |path| unless_absent(read(path))).await
            }
        }
    }

    /// The names of the files and directories right below a prefix that is empty or ends with a slash, in their order.
    pub async fn list(&self, prefix: &str) -> Result<Vec<String>, BackupError> {
        let mut names = match self {
            Self::Bucket(bucket) => bucket.list(prefix).await?,
            Self::Directory(root, env) => {
                let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
                let list = move |path: &Path| {
                    unless_absent(fs::read_dir(path))?.into_iter().flatten().take(NAMES_MAX + 1).map(name).collect()
                };
                on_disk(env, root.join(prefix), list).await?
            }
        };
        if names.len() > NAMES_MAX {
            return Err(BackupError::Refused(format!(
                "the backup target has more than {NAMES_MAX} entries under {prefix:?}"
            )));
        }
        names.sort_unstable();
        Ok(names)
    }

    pub async fn remove_all(&self, prefix: &str) -> Result<(), BackupError> {
        match self {
            Self::Bucket(bucket) => bucket.remove_all(prefix).await,
            Self::Directory(root, env) => {
                on_disk(env, root.join(prefix), |path| unless_absent(fs::remove_dir_all(path))).await.map(drop)
            }
        }
    }
}

fn unless_absent<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
