//! Stores the files of the audit log's backup, whose contents the control plane defines.
//!
//! The files are numbered, and are never removed. They have a key of their own, which workers do not get.

use super::{BackupError, BackupRepository, days};
use crate::limits::backups::{AUDIT_FILE_BYTES_MAX, AUDIT_FILES_PER_FOLDER};
use bulkhead_service::cipher::RecordCipher;
use bytes::Bytes;
use sha2::{Digest as _, Sha256};

const ROOT_FOLDER: &str = "audit";
const FILE_SUFFIX: &str = ".log";

pub struct RawAuditFile {
    /// The SHA-256 of the stored bytes, in hexadecimal.
    pub digest: String,
    /// `None` if the file cannot be decrypted.
    pub plaintext: Option<Bytes>,
}

impl BackupRepository {
    /// Returns the numbers of some files that directly follow `after`, in ascending order. The result is empty only if
    /// there are none.
    pub async fn audit_files_after(&self, after: u64) -> Result<Vec<u64>, BackupError> {
        for folder in self.audit_folders().await? {
            if folder >= after / AUDIT_FILES_PER_FOLDER {
                let mut numbers = self.audit_files_in(folder).await?;
                numbers.retain(|number| *number > after);
                if !numbers.is_empty() {
                    return Ok(numbers);
                }
            }
        }

        Ok(Vec::new())
    }

    /// Returns the numbers of some files that directly precede `before`, in descending order. The result is empty only
    /// if there are none.
    pub async fn audit_files_before(&self, before: u64) -> Result<Vec<u64>, BackupError> {
        for folder in self.audit_folders().await?.into_iter().rev() {
            if folder <= before / AUDIT_FILES_PER_FOLDER {
                let mut numbers = self.audit_files_in(folder).await?;
                numbers.retain(|number| *number < before);
                numbers.reverse();
                if !numbers.is_empty() {
                    return Ok(numbers);
                }
            }
        }

        Ok(Vec::new())
    }

    /// Reads a file that was listed.
    pub async fn read_audit_file(&self, number: u64) -> Result<RawAuditFile, BackupError> {
        let path = audit_file_path(number);
        let bytes = self.store.read_range(&path, Some(0..AUDIT_FILE_BYTES_MAX as u64)).await?;
        let bytes = bytes.ok_or_else(|| BackupError::Unavailable(format!("{path} is listed, but was not found")))?;
        let plaintext = self.audit_ciphers().iter().find_map(|cipher| cipher.decrypt(&path, &bytes));
        Ok(RawAuditFile { digest: digest(&bytes), plaintext })
    }

    /// Creates a file, and returns its digest.
    pub async fn write_audit_file(&self, number: u64, plaintext: &[u8]) -> Result<String, BackupError> {
        let path = audit_file_path(number);
        let mut bytes = Vec::new();
        self.audit_ciphers()[0].encrypt_into(&self.env.rng, &path, plaintext, &mut bytes);
        if bytes.len() > AUDIT_FILE_BYTES_MAX {
            return Err(BackupError::Refused(format!("{path} would be larger than {AUDIT_FILE_BYTES_MAX} bytes")));
        }

        let digest = digest(&bytes);
        let retention = days(self.target.full_interval_days + self.target.keep_days);
        let retain_until = (!retention.is_zero()).then(|| self.env.clock.expiry_time().plus(retention));
        self.write(&path, bytes.into(), retain_until).await?;
        Ok(digest)
    }

    async fn audit_folders(&self) -> Result<Vec<u64>, BackupError> {
        let names = self.store.list(&format!("{ROOT_FOLDER}/")).await?;
        let parse = |name: &String| name.parse().ok().filter(|folder| folder_name(*folder) == *name);
        let mut folders: Vec<u64> = names.iter().filter_map(parse).collect();
        folders.sort_unstable();
        Ok(folders)
    }

    async fn audit_files_in(&self, folder: u64) -> Result<Vec<u64>, BackupError> {
        let prefix = format!("{ROOT_FOLDER}/{}/", folder_name(folder));
        let parse = |name: &String| {
            let number = name.strip_suffix(FILE_SUFFIX)?.parse().ok()?;
            (number > 0 && audit_file_path(number) == format!("{prefix}{name}")).then_some(number)
        };

        let mut numbers: Vec<u64> = self.store.list(&prefix).await?.iter().filter_map(parse).collect();
        numbers.sort_unstable();
        Ok(numbers)
    }

    /// Returns a cipher for each backup key, starting with the current one.
    fn audit_ciphers(&self) -> Vec<RecordCipher> {
        self.keys.all_file_keys(ROOT_FOLDER).iter().map(RecordCipher::new).collect()
    }
}

/// Returns the path of a file in the backup target.
pub fn audit_file_path(number: u64) -> String {
    format!("{ROOT_FOLDER}/{}/{number:09}{FILE_SUFFIX}", folder_name(number / AUDIT_FILES_PER_FOLDER))
}

fn folder_name(folder: u64) -> String {
    format!("{folder:06}")
}

fn digest(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}
