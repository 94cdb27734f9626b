//! `bulkhead tls`: creates a CA and certificates for mutual TLS.

mod renew;
mod request;
mod revoke;

#[cfg(any(test, fuzzing))]
pub use renew::fuzz;
pub use renew::renew_host_certificates;

use super::{CliError, GlobalOptions, Output};
use crate::{
    limits::{CERTIFICATE_VALIDITY_DAYS, DEFAULT_CA_VALIDITY_DAYS},
    server_code::certificate_authority,
};
use bulkhead_hosting::files::{create_private_dir, write_atomically};
use bulkhead_model::text::format_count;
use bulkhead_service::access::Role;
use bulkhead_service::env::Clock;
use clap::Subcommand;
use std::{
    fs,
    net::IpAddr,
    path::{Path, PathBuf},
};

#[derive(Debug, Subcommand)]
pub enum TlsCommand {
    #[command(flatten)]
    WithCaKey(Command),
    /// Get a TLS certificate for this machine from the control plane.
    ///
    /// The control plane needs an `[enrolment]` section. Hosts get their certificates automatically.
    #[command(after_help = "Example: bulkhead tls request --role router --role-token-file router.token \
                      --address 10.64.0.11 --from 10.64.33.10:9004 --out tls")]
    Request(request::Request),
    /// Make the fleet refuse a router, worker or node on AWS.
    ///
    /// The other machines close their connections with it, and its address gets no new certificate. This cannot be
    /// undone. For hosts, use `bulkhead host revoke`.
    #[command(after_help = "Example: bulkhead tls revoke 10.64.0.11")]
    Revoke(revoke::Revoke),
}

impl TlsCommand {
    pub async fn run(self, options: &GlobalOptions) -> Result<Output, CliError> {
        match self {
            Self::WithCaKey(command) => command.run(&Clock::system()),
            Self::Request(request) => request.run().await,
            Self::Revoke(revoke) => revoke.run(&options.connect()?).await,
        }
    }
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a certificate authority (CA) for a fleet.
    ///
    /// Writes ca.crt, which every process needs, and ca.key. Keep ca.key secret: anyone who has it can join the fleet.
    #[command(after_help = "Example: bulkhead tls authority --out fleet-ca")]
    Authority {
        /// Directory to write ca.crt and ca.key to. It must not already contain a CA.
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
        /// Days until the CA expires.
        #[arg(long, default_value_t = DEFAULT_CA_VALIDITY_DAYS)]
        days: u32,
    },
    /// Issue a TLS certificate for a process or an operator.
    ///
    /// An existing certificate with the same name is replaced. Running processes load the new certificate without a
    /// restart.
    #[command(after_help = "Example: bulkhead tls issue --authority fleet-ca --name c1-1 --role node.c1 \
                      --address 10.64.0.11 --out tls")]
    Issue {
        /// Directory containing ca.crt and ca.key.
        #[arg(long, value_name = "DIR")]
        authority: PathBuf,
        /// Subject of the certificate, also used for the file names NAME.crt and NAME.key.
        #[arg(long)]
        name: String,
        /// Role of the process: control-plane, router, node.CELL, dns or worker. Omit for an operator.
        #[arg(long)]
        role: Option<Role>,
        /// IP addresses of the process, separated by commas. Omit for an operator's certificate.
        #[arg(long, value_delimiter = ',', value_parser = crate::node::parse_address::<IpAddr>)]
        address: Vec<IpAddr>,
        /// Directory to write the certificate and key to.
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
        /// Days until the certificate expires.
        #[arg(long, default_value_t = CERTIFICATE_VALIDITY_DAYS)]
        days: u32,
    },
    /// Renew TLS certificates that expire soon.
    ///
    /// The files are updated in place with the same keys, names and addresses. Running processes load them within 30
    /// seconds. The command fails if a certificate that is due cannot be renewed.
    #[command(after_help = "Example: bulkhead tls renew --authority fleet-ca tls")]
    Renew(renew::Renew),
}

impl Command {
    /// # Errors
    /// Fails if the CA is missing or would be overwritten, or if a file cannot be written.
    pub fn run(self, clock: &Clock) -> Result<Output, CliError> {
        match self {
            Self::Renew(renew) => renew.run(clock),
            Self::Authority { out, days } => {
                let key_file = out.join("ca.key");
                if key_file.exists() {
                    let reason =
                        "replacing it would invalidate all of the fleet's certificates; choose another directory";
                    return Err(CliError::Failed(format!("{} already exists, and {reason}", key_file.display())));
                }

                write_certificate_and_key(&out, "ca", &certificate_authority::create_ca(days, clock)?)?;
                Ok(Output::message(format!(
                    "Created a CA in {}. Give every process a copy of ca.crt, and keep ca.key secret.",
                    out.display()
                )))
            }
            Self::Issue { authority: authority_dir, name, role, address, out, days } => {
                let is_name_char = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
                if name.is_empty() || name.starts_with('.') || !name.chars().all(is_name_char) || name == "ca" {
                    let advice = "use only letters, digits, '-', '_' and '.', and do not start with '.' or use \"ca\"";
                    return Err(CliError::Failed(format!("invalid --name {name:?}: {advice}")));
                }

                let key_file = authority_dir.join("ca.key");
                let read_error = |reason| {
                    CliError::Failed(format!(
                        "{} cannot be read ({reason}); create a CA with `bulkhead tls authority`",
                        key_file.display()
                    ))
                };

                let hosts: Vec<String> = address.iter().map(ToString::to_string).collect();
                let pem = fs::read_to_string(&key_file).map_err(read_error)?;
                let pem = pem.trim_start_matches('\u{feff}');
                let certificate_and_key =
                    certificate_authority::issue_with_role(pem, (&name, role), &hosts, days, clock)?;
                write_certificate_and_key(&out, &name, &certificate_and_key)?;

                let output_stem = out.join(&name);
                Ok(Output::message(format!(
                    "Created {0}.crt and {0}.key, valid for {1}.",
                    output_stem.display(),
                    format_count(days, "day")
                )))
            }
        }
    }
}

fn write_certificate_and_key(
    out_dir: &Path,
    name: &str,
    certificate_and_key: &certificate_authority::CertificateAndKey,
) -> Result<(), CliError> {
    create_private_dir(out_dir)?;
    write_atomically(&out_dir.join(format!("{name}.key")), &certificate_and_key.key)?;
    Ok(write_atomically(&out_dir.join(format!("{name}.crt")), &certificate_and_key.certificate)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::tls::{MutualTls, TlsConfig};
    use std::collections::BTreeMap;

    #[test]
    fn issued_certificate_is_valid_only_for_its_address() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let ca = dir.path().join("ca");
        let out = dir.path().join("tls");
        let clock = Clock::system();
        let create_ca = || Command::Authority { out: ca.clone(), days: 2 }.run(&clock);
        create_ca().expect("the directory has no CA yet");
        assert!(create_ca().expect_err("it would replace a CA").to_string().contains("already exists"));

        let issue = |name: &str| {
            let address = vec!["10.1.1.1".parse().expect("an address")];
            Command::Issue { role: None, authority: ca.clone(), name: name.into(), address, out: out.clone(), days: 1 }
                .run(&clock)
        };

        issue("c1-1").expect("issued");
        assert!(issue("../c1").expect_err("the name contains a path").to_string().contains("invalid --name"));
        let files = TlsConfig { certificate: out.join("c1-1.crt"), key: out.join("c1-1.key"), ca: ca.join("ca.crt") };
        let open = |address: &str| MutualTls::open(&files, &[address.parse().expect("an address")], &clock);
        open("10.1.1.1:9000").expect("the certificate is valid for its own address");
        assert!(open("10.1.1.2:9000").is_err());
        issue("c1-1").expect("renewed");
        open("10.1.1.1:9000").expect("the reissued certificate is valid");
    }

    #[test]
    fn terraform_machine_issues_its_own_valid_certificate() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let ca = dir.path().join("ca");
        let config_dir = dir.path().join("etc");
        let clock = Clock::system();
        Command::Authority { out: ca.clone(), days: 2 }.run(&clock).expect("the directory has no CA yet");
        fs::create_dir(&config_dir).and_then(|()| fs::write(config_dir.join("config.toml"), "")).expect("writable");

        let script = "../../terraform/modules/machine/certificate.sh";
        // Replaces the `aws` command with a mock of AWS Secrets Manager, which returns the CA's certificate and key as
        // one secret.
        let mock_script = "aws() { cat \"$CA/ca.crt\" \"$CA/ca.key\"; }; export -f aws; bash \"$0\" \"$@\"";
        for _ in 0..2 {
            let mut command = std::process::Command::new("bash");
            command.args(["-c", mock_script, script, "eu-west-1", "arn", "10.1.1.1"]).arg(&config_dir).env("CA", &ca);
            assert!(command.status().expect("bash is there").success(), "what it said is above");
        }

        let tls_toml = include_str!("../../../../terraform/modules/machine/tls.toml");
        let tls_toml = tls_toml.replace("/etc/bulkhead", &config_dir.display().to_string());
        let files: BTreeMap<String, TlsConfig> = toml::from_str(&tls_toml).expect("a table");
        let open = |address: &str| MutualTls::open(&files["tls"], &[address.parse().expect("an address")], &clock);
        open("10.1.1.1:9000").expect("the certificate is valid for its own address");
        assert!(open("10.1.1.2:9000").is_err());

        let key = fs::read_to_string(ca.join("ca.key")).expect("the CA key exists");
        let remaining_files = fs::read_dir(&config_dir).expect("readable").map(|entry| entry.expect("readable").path());
        let remaining_files: Vec<_> = remaining_files.map(|file| fs::read_to_string(file).expect("a file")).collect();
        assert!(
            remaining_files.len() == 3 && remaining_files.iter().all(|text| !text.contains(key.trim())),
            "only the expected files remain, and none contains the CA's key"
        );
    }
}
