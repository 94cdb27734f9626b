//! The key that signs certificates (the results of certifying a cell). It is stored in a file that only its owner may
//! read. The public key is in a second file in the same directory.

use anyhow::Context as _;
use bulkhead_api::certificate::{SigningKey, VerifyingKey};
use rand::{RngExt as _, rngs::StdRng};
use std::{
    fs::OpenOptions,
    io::Write as _,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

/// Reads the key, or creates it if the file does not exist. Writes the public key to `<file>.pub`, or prints it if that
/// file cannot be written.
///
/// # Errors
/// Fails if the file cannot be read or created, or does not contain a key.
pub fn read_or_create_signing_key(file: &Path) -> anyhow::Result<SigningKey> {
    if !file.exists() {
        if let Some(directory) = file.parent() {
            std::fs::create_dir_all(directory)?;
        }
        let seed = hex::encode(secure_rng().random::<[u8; 32]>());
        let mut key_file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(file)?;
        writeln!(key_file, "{seed}").with_context(|| format!("writing {}", file.display()))?;
    }

    let text = std::fs::read_to_string(file).with_context(|| format!("reading {}", file.display()))?;
    let key = SigningKey::from_hex(bulkhead_model::text::without_bom(&text))
        .with_context(|| format!("{}", file.display()))?;
    let public_key_file = public_key_path(file);
    if !public_key_file.exists()
        && let Err(error) = std::fs::write(&public_key_file, format!("{}\n", key.verifying_key()))
    {
        // A service may have read-only access to its secrets. The printed hex digits can be used instead of the file.
        eprintln!(
            "{} cannot be written ({error}); the public key is {}",
            public_key_file.display(),
            key.verifying_key()
        );
    }

    Ok(key)
}

/// A cryptographic random generator, seeded by the operating system.
pub(super) fn secure_rng() -> StdRng {
    rand::make_rng()
}

/// Parses a public key, given as hex digits or as the name of a file.
///
/// # Errors
/// Fails if the argument is neither a key nor a file that contains one.
pub fn read_public_key(key_or_path: &str) -> anyhow::Result<VerifyingKey> {
    if let Ok(key) = key_or_path.parse() {
        return Ok(key);
    }
    let text = std::fs::read_to_string(key_or_path)
        .with_context(|| format!("{key_or_path} is neither 64 hex digits nor a file"))?;
    bulkhead_model::text::without_bom(&text).trim().parse().with_context(|| format!("the key in {key_or_path}"))
}

fn public_key_path(file: &Path) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(".pub");
    PathBuf::from(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    #[test]
    fn key_loads_when_public_file_is_unwritable() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("certify.key");
        symlink("nowhere/file", public_key_path(&file)).expect("the link is created");
        std::fs::write(&file, "7".repeat(64)).expect("written");
        let key = read_or_create_signing_key(&file).expect("the existing key is read");
        assert_eq!(key.verifying_key(), SigningKey::from_hex(&"7".repeat(64)).expect("a key").verifying_key());
    }

    #[test]
    fn key_is_created_once_with_mode_600_and_public_file() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("below/certify.key");
        let created = read_or_create_signing_key(&file).expect("the key is created");
        let reloaded = read_or_create_signing_key(&file).expect("read");
        assert_eq!(created.verifying_key(), reloaded.verifying_key());

        let mode = std::fs::metadata(&file).expect("the file exists").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let public_key_file = public_key_path(&file);
        let public_path = public_key_file.to_str().expect("the path is UTF-8");
        assert_eq!(read_public_key(public_path).expect("the public key file is valid"), created.verifying_key());
        assert_eq!(
            read_public_key(&created.verifying_key().to_string()).expect("hex digits are accepted directly"),
            created.verifying_key()
        );

        assert!(
            read_public_key(file.to_str().expect("the path is UTF-8")).is_ok_and(|key| key != created.verifying_key()),
            "the secret key file must not parse as the matching public key"
        );
    }
}
