//! `bulkhead tls renew`: reissues certificates with the same keys, names and key usages. The only private key that it
//! needs is the CA's.

use super::{CliError, Output};
use crate::{
    limits::{CERTIFICATE_RENEWAL_DAYS, CERTIFICATE_VALIDITY_DAYS},
    server_code::{CertificateRenewer, TLS_CERTIFICATE_VALIDITY_DAYS},
};
use bulkhead_agent::secrets::describe_certificate;
use bulkhead_hosting::{error::io_error_at, host_dir::HostDir, protocol::FleetSecret};
use bulkhead_model::Timestamp;
use bulkhead_service::{
    durable,
    env::Clock,
    tls::{expiry::format_date, x509::Certificate},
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
    #[arg(long, value_name = "DAYS", default_value_t = CERTIFICATE_RENEWAL_DAYS)]
    within: u32,
    /// Renew all certificates, regardless of when they expire.
    #[arg(long, conflicts_with = "within")]
    all: bool,
    /// Days until the new certificates expire. They never outlast the CA.
    #[arg(long, default_value_t = CERTIFICATE_VALIDITY_DAYS)]
    days: u32,
}

/// The result of the renewal of one certificate file.
#[derive(Debug, Serialize)]
struct RenewalOutcome {
    file: PathBuf,
    #[serde(rename = "verdict")]
    renewal_status: RenewalStatus,
    /// The expiry time of the certificate that is now in the file.
    expires_at: Option<Timestamp>,
    #[serde(rename = "why")]
    reason: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum RenewalStatus {
    Renewed,
    /// The certificate does not expire within the requested period.
    #[serde(rename = "valid")]
    NotDue,
    /// The certificate was issued by another CA, or is itself a CA's certificate.
    #[serde(rename = "foreign")]
    NotIssuedByThisCa,
    Failed,
}

/// Renews the expiring certificates of a host that has the CA's key, and returns whether there were any. The control
/// plane cannot do that after a long shutdown or a jump of the clock, because it needs these certificates to start.
///
/// # Errors
/// Fails if a certificate that is due cannot be renewed.
pub fn renew_host_certificates(host_dir: &HostDir, clock: &Clock) -> Result<bool, CliError> {
    let cutoff = clock.machine_time().plus(Duration::from_hours(24) * CERTIFICATE_RENEWAL_DAYS);
    let mut paths = vec![host_dir.mutual_tls_files().certificate];
    paths.extend(host_dir.role_certificates()?.into_iter().map(|(_, file)| file));
    paths.retain(|file| describe_certificate(file).is_some_and(|certificate| certificate.expires_at <= cutoff));
    let ca_key = host_dir.secret_file(FleetSecret::CaKey);
    if paths.is_empty() || !ca_key.try_exists().map_err(io_error_at(&ca_key))? {
        return Ok(false);
    }

    let authority = host_dir.file_path("tls");
    Renew { authority, paths, within: 0, all: true, days: TLS_CERTIFICATE_VALIDITY_DAYS }.run(clock)?;
    Ok(true)
}

impl Renew {
    /// # Errors
    /// Fails if the CA has expired, or if a certificate that is due was not renewed. The other certificates are still
    /// renewed.
    pub fn run(self, clock: &Clock) -> Result<Output, CliError> {
        let renewer = CertificateRenewer::open(&self.authority, clock)?;
        let mut outcomes = Vec::new();
        for path in &self.paths {
            let read_error =
                |reason: io::Error| CliError::Failed(format!("{} cannot be read: {reason}", path.display()));
            for file in certificate_files(path).map_err(read_error)? {
                let text = fs::read_to_string(&file);
                // When searching a directory, skip files that contain no certificate, such as keys.
                if path.is_dir() && text.as_ref().is_ok_and(|text| first_certificate(text).is_none()) {
                    continue;
                }
                outcomes.push(self.renew(&renewer, file, text, clock));
            }
        }

        let text: String = outcomes.iter().map(RenewalOutcome::format_line).collect();
        let count_with_status =
            |renewal_status| outcomes.iter().filter(|outcome| outcome.renewal_status == renewal_status).count();
        let failed_count = count_with_status(RenewalStatus::Failed);
        if failed_count > 0 {
            return Err(CliError::Failed(format!(
                "{text}could not renew {failed_count} of {}",
                bulkhead_model::text::format_count(outcomes.len(), "certificate")
            )));
        }

        if count_with_status(RenewalStatus::NotIssuedByThisCa) == outcomes.len() {
            let ca = self.authority.display();
            return Err(CliError::Failed(format!(
                "{text}nothing was renewed: found no certificate issued by the CA in {ca}"
            )));
        }

        Ok(Output::new(text, &outcomes))
    }

    fn renew(
        &self,
        renewer: &CertificateRenewer,
        file: PathBuf,
        text: io::Result<String>,
        clock: &Clock,
    ) -> RenewalOutcome {
        let outcome = |renewal_status, expires_at, reason| RenewalOutcome {
            file: file.clone(),
            renewal_status,
            expires_at,
            reason,
        };
        let failure = |reason: String| outcome(RenewalStatus::Failed, None, Some(reason));
        let mut text = match text {
            Ok(text) => text,
            Err(reason) => return failure(reason.to_string()),
        };

        let Some((range, der)) = first_certificate(&text) else { return failure("no certificate found".into()) };
        let Ok(old_certificate) = Certificate::parse(&der) else { return failure("invalid certificate".into()) };
        if let Err(reason) = renewer.check_issued_by_this_ca(&der, &old_certificate) {
            return outcome(RenewalStatus::NotIssuedByThisCa, Some(old_certificate.expires_at), Some(reason));
        }

        let renewal_cutoff = clock.machine_time().plus(Duration::from_hours(24) * self.within);
        if !self.all && old_certificate.expires_at > renewal_cutoff {
            return outcome(RenewalStatus::NotDue, Some(old_certificate.expires_at), None);
        }

        let (new_der, expires_at) = match renewer.renew(&old_certificate, self.days, clock) {
            Ok(renewed) => renewed,
            Err(reason) => {
                return RenewalOutcome { expires_at: Some(old_certificate.expires_at), ..failure(reason.to_string()) };
            }
        };

        let pem_config = EncodeConfig::new().set_line_ending(LineEnding::LF);
        text.replace_range(range, pem::encode_config(&Pem::new("CERTIFICATE", new_der), pem_config).trim_end());
        match replace_file(&file, &text) {
            Ok(()) => outcome(RenewalStatus::Renewed, Some(expires_at), None),
            Err(reason) => {
                RenewalOutcome { expires_at: Some(old_certificate.expires_at), ..failure(reason.to_string()) }
            }
        }
    }
}

impl RenewalOutcome {
    fn format_line(&self) -> String {
        let validity =
            self.expires_at.map(|expires_at| format!("valid until {}", format_date(expires_at))).unwrap_or_default();
        let reason = self.reason.as_deref().unwrap_or_default();
        let status = match self.renewal_status {
            RenewalStatus::Renewed => format!("renewed, {validity}"),
            RenewalStatus::NotDue => format!("skipped, {validity}"),
            RenewalStatus::NotIssuedByThisCa => format!("skipped, not issued to a process by this CA ({reason})"),
            RenewalStatus::Failed if validity.is_empty() => format!("FAILED: {reason}"),
            RenewalStatus::Failed => format!("FAILED, {validity}: {reason}"),
        };

        format!("{}: {status}\n", self.file.display())
    }
}

/// Returns `path` if it is a file. For a directory, returns the files that may contain certificates, sorted by name.
fn certificate_files(path: &Path) -> io::Result<Vec<PathBuf>> {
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

/// Returns the byte range and DER encoding of the first certificate in a PEM file. That is the leaf certificate; CA
/// certificates or the key may follow it.
fn first_certificate(text: &str) -> Option<(Range<usize>, Vec<u8>)> {
    const END: &str = "-----END CERTIFICATE-----";
    let from = text.find("-----BEGIN CERTIFICATE-----")?;
    let range = from..from + text[from..].find(END)? + END.len();
    let der = pem::parse(&text[range.clone()]).ok()?.into_contents();
    Some((range, der))
}

/// Fuzz target that accepts a PEM file or a DER certificate, and reissues the certificate if it parses.
#[cfg(any(test, fuzzing))]
pub fn fuzz(input: &[u8]) {
    let pem_certificate = std::str::from_utf8(input).ok().and_then(first_certificate);
    let der = pem_certificate.map_or_else(|| input.to_vec(), |(_, der)| der);
    let Ok(certificate) = Certificate::parse(&der) else { return };
    let _ = certificate.is_self_signed();
    let validity = (Timestamp(1_000), Timestamp(2_000));
    let reissued =
        certificate.reissue([1; 16], validity, |_| Ok::<_, ()>(vec![0; 64])).expect("the mock signer cannot fail");
    assert_eq!(Certificate::parse(&reissued).map(|reissued| reissued.expires_at), Ok(validity.1));
}

/// Atomically replaces a file. Preserves its owner and permissions, so that the process that uses it can still read it.
fn replace_file(file: &Path, content: &str) -> io::Result<()> {
    // Resolve symbolic links, so that the link's target is replaced and the link is kept.
    let file = file.canonicalize()?;
    let old_metadata = fs::metadata(&file)?;
    durable::replace_with(&file, durable::PRIVATE_MODE, |new_file| {
        new_file.write_all(content.as_bytes())?;
        fchown(&*new_file, Some(old_metadata.uid()), Some(old_metadata.gid()))?;
        new_file.set_permissions(old_metadata.permissions())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::Command;
    use bulkhead_service::tls::{MutualTls, TlsConfig};
    use std::os::unix::fs::PermissionsExt as _;
    use tempfile::TempDir;

    const DAY: Duration = Duration::from_hours(24);

    /// A temporary directory for CAs and certificates, and a manual clock.
    struct Fixture {
        dir: TempDir,
        clock: Clock,
    }

    impl Fixture {
        fn new() -> Self {
            let dir = tempfile::tempdir().expect("a temporary directory");
            Self { dir, clock: Clock::manual(Timestamp(1_772_323_200_000)) }
        }

        fn path(&self, name: &str) -> PathBuf {
            self.dir.path().join(name)
        }

        fn create_ca(&self, ca: &str, days: u32) {
            Command::Authority { out: self.path(ca), days }.run(&self.clock).expect("a new CA");
        }

        fn issue(&self, ca: &str, name: &str) {
            let authority = self.path(ca);
            let out = self.path("tls");
            let address = vec!["10.1.1.1".parse().expect("an address")];
            let issue = Command::Issue { authority, name: name.into(), role: None, address, out, days: 90 };
            issue.run(&self.clock).expect("issued");
        }

        fn advance_days(&self, days: u32) {
            self.clock.set_manual_time(self.clock.machine_time().plus(DAY * days));
        }

        fn renew(&self, ca: &str, path: &str, all: bool) -> Result<String, String> {
            let authority = self.path(ca);
            let paths = vec![self.path(path)];
            let renew = Renew { authority, paths, within: 30, all, days: 90 };
            let output = renew.run(&self.clock).map(|output| output.render(false)).map_err(|error| error.to_string());
            let dir_prefix = format!("{}/", self.dir.path().display());
            output.map(|output| output.replace(&dir_prefix, "")).map_err(|output| output.replace(&dir_prefix, ""))
        }

        fn read(&self, name: &str) -> String {
            fs::read_to_string(self.path(name)).expect("a file")
        }

        /// Loads the named certificate as a process would at startup.
        fn open(&self, name: &str) -> Result<(), String> {
            let files = TlsConfig {
                certificate: self.path(&format!("tls/{name}.crt")),
                key: self.path(&format!("tls/{name}.key")),
                ca: self.path("ca/ca.crt"),
            };
            let addresses = ["10.1.1.1:9000".parse().expect("an address")];
            MutualTls::open(&files, &addresses, &self.clock).map(|_| ()).map_err(|error| error.to_string())
        }
    }

    #[test]
    fn renewal_starts_30_days_before_expiry_and_keeps_key_and_addresses() {
        let fixture = Fixture::new();
        fixture.create_ca("ca", 3650);
        fixture.create_ca("other", 3650);
        fixture.issue("ca", "c1-1");
        fixture.issue("other", "s3");
        fs::copy(fixture.path("ca/ca.crt"), fixture.path("tls/ca.crt")).expect("writable");
        fs::set_permissions(fixture.path("tls/c1-1.crt"), fs::Permissions::from_mode(0o640))
            .expect("the owner can change the permissions");

        let key = fixture.read("tls/c1-1.key");
        let other_ca_certificate = fixture.read("tls/s3.crt");
        fixture.advance_days(59);
        assert!(
            fixture
                .renew("ca", "tls/c1-1.crt", false)
                .is_ok_and(|output| output.contains("skipped, valid until 2026-05-30"))
        );

        fixture.advance_days(1);
        fixture.issue("ca", "c1-2");
        let output = fixture.renew("ca", "tls", false).expect("renewed");
        let lines: Vec<&str> = output.lines().collect();
        assert_eq!(lines[0], "tls/c1-1.crt: renewed, valid until 2026-07-29");
        assert_eq!(lines[1], "tls/c1-2.crt: skipped, valid until 2026-07-29");

        let not_issued_message = "skipped, not issued to a process by this CA";
        assert_eq!(lines[2], format!("tls/ca.crt: {not_issued_message} (it is self-signed)"));
        assert_eq!(lines[3..], [format!("tls/s3.crt: {not_issued_message} (it was issued by another CA)")]);
        assert!(fixture.read("tls/c1-1.key") == key && fixture.read("tls/s3.crt") == other_ca_certificate);

        let mode = fs::metadata(fixture.path("tls/c1-1.crt")).expect("a file").permissions().mode();
        assert_eq!(mode & 0o777, 0o640, "the process that uses the certificate must still be able to read it");
        fixture.advance_days(89);
        fixture.open("c1-1").expect("the renewed certificate is valid for 90 days");
        fixture.advance_days(2);
        assert!(fixture.open("c1-1").is_err_and(|reason| reason.contains("expired on 2026-07-29; renew it with")));
        assert!(
            fixture.renew("ca", "tls/c1-1.crt", false).is_ok_and(|output| output.contains("renewed")),
            "an expired certificate must be renewable"
        );
        fixture.open("c1-1").expect("it is valid again");
    }

    #[test]
    fn expiring_ca_is_reported_and_no_certificate_outlives_it() {
        let fixture = Fixture::new();
        fixture.create_ca("ca", 100);
        fixture.issue("ca", "c1-1");
        fixture.advance_days(60);

        let output = fixture.renew("ca", "tls", false).expect("renewed");
        assert_eq!(output, "tls/c1-1.crt: renewed, valid until 2026-06-09\n");
        fixture.advance_days(20);

        let output = fixture.renew("ca", "tls", false).expect_err("the certificate cannot outlast the CA");
        assert!(output.contains("the CA in ca/ca.crt expires on 2026-06-09; create a new CA"), "{output}");
        fixture.advance_days(20);

        let output = fixture.renew("ca", "tls", false).expect_err("the CA has expired");
        assert!(output.starts_with("the CA in ca/ca.crt expired on 2026-06-09; create a new CA"), "{output}");
    }

    #[test]
    fn failed_renewal_fails_the_command() {
        let fixture = Fixture::new();
        fixture.create_ca("ca", 3650);
        fixture.create_ca("other", 3650);
        fixture.issue("ca", "c1-1");

        let output = fixture.renew("other", "tls", true).expect_err("the certificates were issued by another CA");
        assert!(output.contains("found no certificate issued by the CA in other"), "{output}");
        let output = fixture.renew("ca", "tls/c1-1.key", true).expect_err("no certificate");
        assert!(output.contains("tls/c1-1.key: FAILED: no certificate found"), "{output}");
        assert!(fixture.renew("ca", "nothing", true).is_err_and(|output| output.contains("nothing cannot be read")));

        // Make `ca.key` belong to a different CA than `ca.crt`.
        fs::copy(fixture.path("other/ca.key"), fixture.path("ca/ca.key")).expect("writable");
        let original_certificate = fixture.read("tls/c1-1.crt");
        let output = fixture.renew("ca", "tls", true).expect_err("the key does not belong to the CA certificate");
        assert!(output.contains("ca.key is not the key of"), "{output}");
        assert_eq!(fixture.read("tls/c1-1.crt"), original_certificate);
    }
}
