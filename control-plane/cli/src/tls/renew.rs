//! `bulkhead tls renew`: reissues certificates with the same keys, names and uses. Only the CA's private key is needed.

use super::{CliError, Output};
use crate::limits::CERTIFICATE_DAYS;
use bulkhead_control_plane::authority::Signer;
use bulkhead_model::Timestamp;
use bulkhead_service::{
    durable,
    env::Clock,
    tls::{expiry::date, x509::Certificate},
};
use clap::Args;
use pem::{EncodeConfig, LineEnding, Pem};
use serde::Serialize;
use std::{
    fs,
    io::{self, Write as _},
    ops::Range,
    os::unix::fs::{MetadataExt as _, fchown},
    path::{Path, PathBuf},
    time::Duration,
};

#[derive(Debug, Args)]
pub struct Renew {
    /// Directory containing ca.crt and ca.key.
    #[arg(long, value_name = "DIR")]
    authority: PathBuf,
    /// Certificate files, or directories to search for .crt and .pem files.
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// Renew certificates that expire within this many days.
    #[arg(long, value_name = "DAYS", default_value_t = 30)]
    within: u32,
    /// Renew all certificates, regardless of when they expire.
    #[arg(long, conflicts_with = "within")]
    all: bool,
    /// Days until the new certificates expire. They never outlast the CA.
    #[arg(long, default_value_t = CERTIFICATE_DAYS)]
    days: u32,
}

/// The result for one file.
#[derive(Debug, Serialize)]
struct Outcome {
    file: PathBuf,
    verdict: Verdict,
    /// When the certificate in the file expires now.
    expires_at: Option<Timestamp>,
    why: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Verdict {
    Renewed,
    /// The certificate is valid for longer than asked for.
    Valid,
    /// This CA has not issued it to a process.
    Foreign,
    Failed,
}

impl Renew {
    /// # Errors
    /// When the CA has expired, or a certificate that is due was not renewed. The others are renewed all the same.
    pub fn run(self, clock: &Clock) -> Result<Output, CliError> {
        let signer = Signer::open(&self.authority, clock)?;
        let mut outcomes = Vec::new();
        for path in &self.paths {
            let unreadable = |why: io::Error| CliError::Refused(format!("{} cannot be read: {why}", path.display()));
            for file in files(path).map_err(unreadable)? {
                let text = fs::read_to_string(&file);
                // A directory may have files with other content, such as keys.
                if path.is_dir() && text.as_ref().is_ok_and(|text| section(text).is_none()) {
                    continue;
                }
                outcomes.push(self.renew(&signer, file, text, clock));
            }
        }
        let text: String = outcomes.iter().map(Outcome::line).collect();
        let count = |verdict| outcomes.iter().filter(|one| one.verdict == verdict).count();
        let failed = count(Verdict::Failed);
        if failed > 0 {
            return Err(CliError::Refused(format!(
                "{text}could not renew {failed} of {}",
                bulkhead_model::text::count(outcomes.len(), "certificate")
            )));
        }
        if count(Verdict::Foreign) == outcomes.len() {
            let ca = self.authority.display();
            return Err(CliError::Refused(format!(
                "{text}nothing was renewed: found no certificate issued by the CA in {ca}"
            )));
        }
        Ok(Output::new(text, &outcomes))
    }

    fn renew(&self, signer: &Signer, file: PathBuf, text: io::Result<String>, clock: &Clock) -> Outcome {
        let outcome = |verdict, expires_at, why| Outcome { file: file.clone(), verdict, expires_at, why };
        let failed = |why: String| outcome(Verdict::Failed, None, Some(why));
        let mut text = match text {
            Ok(text) => text,
            Err(why) => return failed(why.to_string()),
        };
        let Some((place, der)) = section(&text) else { return failed("no certificate found".into()) };
        let Ok(old) = Certificate::parse(&der) else { return failed("invalid certificate".into()) };
        if let Err(why) = signer.has_issued(&der, &old) {
            return outcome(Verdict::Foreign, Some(old.expires_at), Some(why));
        }
        let due = clock.machine().plus(Duration::from_hours(24) * self.within);
        if !self.all && old.expires_at > due {
            return outcome(Verdict::Valid, Some(old.expires_at), None);
        }
        let (new, expires_at) = match signer.renew(&old, self.days, clock) {
            Ok(renewed) => renewed,
            Err(why) => return Outcome { expires_at: Some(old.expires_at), ..failed(why.to_string()) },
        };
        let lines = EncodeConfig::new().set_line_ending(LineEnding::LF);
        text.replace_range(place, pem::encode_config(&Pem::new("CERTIFICATE", new), lines).trim_end());
        match exchange(&file, &text) {
            Ok(()) => outcome(Verdict::Renewed, Some(expires_at), None),
            Err(why) => Outcome { expires_at: Some(old.expires_at), ..failed(why.to_string()) },
        }
    }
}

impl Outcome {
    fn line(&self) -> String {
        let until = self.expires_at.map(|at| format!("valid until {}", date(at))).unwrap_or_default();
        let why = self.why.as_deref().unwrap_or_default();
        let said = match self.verdict {
            Verdict::Renewed => format!("renewed, {until}"),
            Verdict::Valid => format!("skipped, {until}"),
            Verdict::Foreign => format!("skipped, not issued to a process by this CA ({why})"),
            Verdict::Failed if until.is_empty() => format!("FAILED: {why}"),
            Verdict::Failed => format!("FAILED, {until}: {why}"),
        };
        format!("{}: {said}\n", self.file.display())
    }
}

/// The file itself, or the files of a directory that may have certificates, by name.
fn files(path: &Path) -> io::Result<Vec<PathBuf>> {
    if !fs::metadata(path)?.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let files: io::Result<Vec<PathBuf>> = fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect();
    let mut files = files?;
    files.retain(|file| {
        file.extension().is_some_and(|extension| extension == "crt" || extension == "pem") && file.is_file()
    });
    files.sort();
    Ok(files)
}

/// The first certificate of a PEM file, which is that of the process, and its place. Behind it may be those of CAs, or the key.
fn section(text: &str) -> Option<(Range<usize>, Vec<u8>)> {
    const END: &str = "-----END CERTIFICATE-----";
    let from = text.find("-----BEGIN CERTIFICATE-----")?;
    let place = from..from + text[from..].find(END)? + END.len();
    let der = pem::parse(&text[place.clone()]).ok()?.into_contents();
    Some((place, der))
}

/// Fuzz target: a PEM file, or a certificate in DER. What is in one is issued again.
#[cfg(any(test, fuzzing))]
pub fn fuzz(input: &[u8]) {
    let found = std::str::from_utf8(input).ok().and_then(section);
    let der = found.map_or_else(|| input.to_vec(), |(_, der)| der);
    let Ok(certificate) = Certificate::parse(&der) else { return };
    let _ = certificate.is_self_signed();
    let dates = (Timestamp(1_000), Timestamp(2_000));
    let again = certificate.reissue([1; 16], dates, |_| Ok::<_, ()>(vec![0; 64])).expect("it is signed");
    assert_eq!(Certificate::parse(&again).map(|again| again.expires_at), Ok(dates.1));
}

/// Atomically replaces a file. Owner and permissions stay, or else its process could not read it any more.
fn exchange(file: &Path, content: &str) -> io::Result<()> {
    // The target of a link is replaced, not the link.
    let file = file.canonicalize()?;
    let before = fs::metadata(&file)?;
    durable::replace_with(&file, durable::PRIVATE, |new| {
        new.write_all(content.as_bytes())?;
        fchown(&*new, Some(before.uid()), Some(before.gid()))?;
        new.set_permissions(before.permissions())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::Command;
    use bulkhead_service::tls::{Mutual, TlsConfig};
    use std::os::unix::fs::PermissionsExt as _;
    use tempfile::TempDir;

    const DAY: Duration = Duration::from_hours(24);

    /// A directory with CAs and certificates, and the time.
    struct Rig {
        dir: TempDir,
        clock: Clock,
    }

    impl Rig {
        fn new() -> Self {
            let dir = tempfile::tempdir().expect("a temporary directory");
            Self { dir, clock: Clock::manual(Timestamp(1_772_323_200_000)) }
        }

        fn path(&self, name: &str) -> PathBuf {
            self.dir.path().join(name)
        }

        fn found(&self, ca: &str, days: u32) {
            Command::Authority { out: self.path(ca), days }.run(&self.clock).expect("a new CA");
        }

        fn issue(&self, ca: &str, name: &str) {
            let authority = self.path(ca);
            let out = self.path("tls");
            let address = vec!["10.1.1.1".parse().expect("an address")];
            let issue = Command::Issue { authority, name: name.into(), address, out, days: 90 };
            issue.run(&self.clock).expect("issued");
        }

        fn pass(&self, days: u32) {
            self.clock.set_wall(self.clock.machine().plus(DAY * days));
        }

        fn renew(&self, ca: &str, path: &str, all: bool) -> Result<String, String> {
            let authority = self.path(ca);
            let paths = vec![self.path(path)];
            let renew = Renew { authority, paths, within: 30, all, days: 90 };
            let said = renew.run(&self.clock).map(|output| output.render(false)).map_err(|error| error.to_string());
            let here = format!("{}/", self.dir.path().display());
            said.map(|said| said.replace(&here, "")).map_err(|said| said.replace(&here, ""))
        }

        fn read(&self, name: &str) -> String {
            fs::read_to_string(self.path(name)).expect("a file")
        }

        /// Starts a process with this certificate.
        fn open(&self, name: &str) -> Result<(), String> {
            let files = TlsConfig {
                certificate: self.path(&format!("tls/{name}.crt")),
                key: self.path(&format!("tls/{name}.key")),
                ca: self.path("ca/ca.crt"),
            };
            let own = ["10.1.1.1:9000".parse().expect("an address")];
            Mutual::open(&files, &own, &self.clock).map(|_| ()).map_err(|error| error.to_string())
        }
    }

    #[test]
    fn a_certificate_is_renewed_30_days_before_its_end_for_the_same_key_and_addresses() {
        let rig = Rig::new();
        rig.found("ca", 3650);
        rig.found("other", 3650);
        rig.issue("ca", "c1-1");
        rig.issue("other", "s3");
        fs::copy(rig.path("ca/ca.crt"), rig.path("tls/ca.crt")).expect("writable");
        fs::set_permissions(rig.path("tls/c1-1.crt"), fs::Permissions::from_mode(0o640)).expect("its owner may");
        let key = rig.read("tls/c1-1.key");
        let foreign = rig.read("tls/s3.crt");
        rig.pass(59);
        assert!(
            rig.renew("ca", "tls/c1-1.crt", false).is_ok_and(|said| said.contains("skipped, valid until 2026-05-30"))
        );
        rig.pass(1);
        rig.issue("ca", "c1-2");
        let said = rig.renew("ca", "tls", false).expect("renewed");
        let lines: Vec<&str> = said.lines().collect();
        assert_eq!(lines[0], "tls/c1-1.crt: renewed, valid until 2026-07-29");
        assert_eq!(lines[1], "tls/c1-2.crt: skipped, valid until 2026-07-29");
        let foreign_to = "skipped, not issued to a process by this CA";
        assert_eq!(lines[2], format!("tls/ca.crt: {foreign_to} (it is self-signed)"));
        assert_eq!(lines[3..], [format!("tls/s3.crt: {foreign_to} (it was issued by another CA)")]);
        assert!(rig.read("tls/c1-1.key") == key && rig.read("tls/s3.crt") == foreign);
        let mode = fs::metadata(rig.path("tls/c1-1.crt")).expect("a file").permissions().mode();
        assert_eq!(mode & 0o777, 0o640, "its process must still be able to read it");
        rig.pass(89);
        rig.open("c1-1").expect("it is valid for 90 days more");
        rig.pass(2);
        assert!(rig.open("c1-1").is_err_and(|why| why.contains("expired on 2026-07-29; renew it with")));
        assert!(
            rig.renew("ca", "tls/c1-1.crt", false).is_ok_and(|said| said.contains("renewed")),
            "even after its end"
        );
        rig.open("c1-1").expect("it is valid again");
    }

    #[test]
    fn a_ca_that_has_expired_or_is_about_to_is_named_and_no_certificate_outlives_it() {
        let rig = Rig::new();
        rig.found("ca", 100);
        rig.issue("ca", "c1-1");
        rig.pass(60);
        let said = rig.renew("ca", "tls", false).expect("renewed");
        assert_eq!(said, "tls/c1-1.crt: renewed, valid until 2026-06-09\n");
        rig.pass(20);
        let said = rig.renew("ca", "tls", false).expect_err("no later end is possible");
        assert!(said.contains("the CA in ca/ca.crt expires on 2026-06-09; create a new CA"), "{said}");
        rig.pass(20);
        let said = rig.renew("ca", "tls", false).expect_err("the CA has expired");
        assert!(said.starts_with("the CA in ca/ca.crt expired on 2026-06-09; create a new CA"), "{said}");
    }

    #[test]
    fn whatever_must_be_renewed_and_is_not_fails_the_command() {
        let rig = Rig::new();
        rig.found("ca", 3650);
        rig.found("other", 3650);
        rig.issue("ca", "c1-1");
        let said = rig.renew("other", "tls", true).expect_err("a wrong directory");
        assert!(said.contains("found no certificate issued by the CA in other"), "{said}");
        let said = rig.renew("ca", "tls/c1-1.key", true).expect_err("no certificate");
        assert!(said.contains("tls/c1-1.key: FAILED: no certificate found"), "{said}");
        assert!(rig.renew("ca", "nothing", true).is_err_and(|said| said.contains("nothing cannot be read")));
        // The certificate and the key are those of different CAs.
        fs::copy(rig.path("other/ca.key"), rig.path("ca/ca.key")).expect("writable");
        let before = rig.read("tls/c1-1.crt");
        let said = rig.renew("ca", "tls", true).expect_err("a wrong key");
        assert!(said.contains("ca.key is not the key of"), "{said}");
        assert_eq!(rig.read("tls/c1-1.crt"), before);
    }
}
