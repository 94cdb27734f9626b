//! Lets a process start while its TLS files are being replaced. A certificate, its key and its CA may be in separate
//! files, which cannot change at the same instant. A running process keeps its current certificate in the meantime.

use super::TlsError;
use crate::limits::{TLS_REREAD_PAUSE, TLS_REREADS_MAX};

/// Reads files and builds a value from them. If their contents are incomplete or do not belong together, blocks for a
/// moment and reads them again.
///
/// # Errors
/// Fails at once if a file cannot be read, and otherwise with the last error of `build`.
pub(super) fn read_until_usable<C, T>(
    read: impl Fn() -> Result<C, TlsError>,
    build: impl Fn(C) -> Result<T, TlsError>,
) -> Result<T, TlsError> {
    for _ in 0..TLS_REREADS_MAX {
        match build(read()?) {
            #[expect(clippy::disallowed_methods, reason = "the condition is polled, and the wait is bounded")]
            Err(TlsError::Pem { .. } | TlsError::KeyMismatch { .. } | TlsError::Rejected { .. }) => {
                std::thread::sleep(TLS_REREAD_PAUSE);
            }
            result => return result,
        }
    }
    build(read()?)
}

#[cfg(test)]
pub(super) mod tests {
    use crate::{
        env::Clock,
        tls::{MutualTls, TlsConfig},
    };
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
    use rustix::fs::{CWD, Mode, mkfifoat};
    use std::{
        fs::{self, File},
        io::Write as _,
        path::Path,
        thread::{self, JoinHandle},
    };

    /// The next reader of `file` gets `before`, and all later ones get `after`. Until then, the file is a named pipe.
    pub fn replace_after_next_read(file: &Path, before: String, after: String) -> JoinHandle<()> {
        let file = file.to_owned();
        let replacement = file.with_extension("new");
        fs::write(&replacement, after).expect("writable");
        fs::remove_file(&file).expect("the file exists");
        mkfifoat(CWD, &file, Mode::RWXU).expect("a named pipe");

        thread::spawn(move || {
            let mut pipe = File::options().write(true).open(&file).expect("a reader has opened the pipe");
            crate::durable::sync_and_rename(&replacement, &file).expect("writable");
            pipe.write_all(before.as_bytes()).expect("the reader is waiting");
        })
    }

    /// Returns a certificate, its key and its CA.
    fn issue_from_new_ca() -> [String; 3] {
        let new_key = || KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("randomness");
        let mut ca_params = CertificateParams::default();
        ca_params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = CertifiedIssuer::self_signed(ca_params, new_key()).expect("a CA");

        let key = new_key();
        let params = CertificateParams::new(["127.0.0.1".to_owned()]).expect("a name");
        [params.signed_by(&key, &ca).expect("a certificate").pem(), key.serialize_pem(), ca.pem()]
    }

    #[test]
    fn mutual_tls_starts_whichever_file_is_replaced_last() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let files = ["own.crt", "own.key", "ca.crt"].map(|name| dir.path().join(name));
        let old_contents = issue_from_new_ca();
        let new_contents = issue_from_new_ca();
        for (file, contents) in files.iter().zip(&new_contents) {
            fs::write(file, contents).expect("writable");
        }

        let [certificate, key, ca] = files.clone();
        let config = TlsConfig { certificate, key, ca };
        for ((file, old), new) in files.iter().zip(old_contents).zip(new_contents) {
            let renewal = replace_after_next_read(file, old, new);
            MutualTls::open(&config, &[], &Clock::system()).expect("the new files belong together");
            renewal.join().expect("the file was replaced");
        }
    }
}
