//! `bulkhead tls`: a CA and certificates for mutual TLS. Needs no control plane.

mod renew;

#[cfg(any(test, fuzzing))]
pub use renew::fuzz;

use super::{CliError, Output};
use crate::limits::{AUTHORITY_DAYS, CERTIFICATE_DAYS};
use bulkhead_control_plane::authority;
use bulkhead_hosting::files::{private_dir, replace};
use bulkhead_model::text::count;
use bulkhead_service::env::Clock;
use clap::Subcommand;
use std::{
    fs,
    net::IpAddr,
    path::{Path, PathBuf},
};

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
        #[arg(long, default_value_t = AUTHORITY_DAYS)]
        days: u32,
    },
    /// Issue a TLS certificate for a process or an operator.
    ///
    /// An existing certificate with the same name is replaced. Running processes load the new certificate without a
    /// restart.
    #[command(
        after_help = "Example: bulkhead tls issue --authority fleet-ca --name c1-1 --address 10.64.0.11 --out tls"
    )]
    Issue {
        /// Directory containing ca.crt and ca.key.
        #[arg(long, value_name = "DIR")]
        authority: PathBuf,
        /// Subject of the certificate, also used for the file names NAME.crt and NAME.key.
        #[arg(long)]
        name: String,
        /// IP addresses of the process, separated by commas. Omit for an operator's certificate.
        #[arg(long, value_delimiter = ',', value_parser = crate::node::address::<IpAddr>)]
        address: Vec<IpAddr>,
        /// Directory to write the certificate and key to.
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
        /// Days until the certificate expires.
        #[arg(long, default_value_t = CERTIFICATE_DAYS)]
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
                let key = out.join("ca.key");
                if key.exists() {
                    let why = "replacing it would invalidate all of the fleet's certificates; choose another directory";
                    return Err(CliError::Refused(format!("{} already exists, and {why}", key.display())));
                }
                write(&out, "ca", &authority::found(days, clock)?)?;
                Ok(Output::done(format!(
                    "Created a CA in {}. Give every process a copy of ca.crt, and keep ca.key secret.",
                    out.display()
                )))
            }
            Self::Issue { authority: of, name, address, out, days } => {
                let is_name = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
                if name.is_empty() || name.starts_with('.') || !name.chars().all(is_name) || name == "ca" {
                    let accepted =
                        "use only letters, digits, '-', '_' and '.', and do not start with '.' or use \"ca\"";
                    return Err(CliError::Refused(format!("invalid --name {name:?}: {accepted}")));
                }
                let key = of.join("ca.key");
                let unreadable = |why| {
                    CliError::Refused(format!(
                        "{} cannot be read ({why}); create a CA with `bulkhead tls authority`",
                        key.display()
                    ))
                };
                let hosts: Vec<String> = address.iter().map(ToString::to_string).collect();
                let pem = fs::read_to_string(&key).map_err(unreadable)?;
                let pair = authority::issue(pem.trim_start_matches('\u{feff}'), &name, &hosts, days, clock)?;
                write(&out, &name, &pair)?;
                let out = out.join(&name);
                Ok(Output::done(format!(
                    "Created {0}.crt and {0}.key, valid for {1}.",
                    out.display(),
                    count(days, "day")
                )))
            }
        }
    }
}

fn write(out: &Path, name: &str, pair: &authority::Pair) -> Result<(), CliError> {
    private_dir(out)?;
    replace(&out.join(format!("{name}.key")), &pair.key)?;
    Ok(replace(&out.join(format!("{name}.crt")), &pair.certificate)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::tls::{Mutual, TlsConfig};
    use std::collections::BTreeMap;

    #[test]
    fn a_process_starts_with_what_the_fleets_ca_has_issued_for_its_address_and_no_other() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let ca = dir.path().join("ca");
        let out = dir.path().join("tls");
        let clock = Clock::system();
        let found = || Command::Authority { out: ca.clone(), days: 2 }.run(&clock);
        found().expect("nothing is there");
        assert!(found().expect_err("it would replace a CA").to_string().contains("already exists"));
        let issue = |name: &str| {
            let address = vec!["10.1.1.1".parse().expect("an address")];
            Command::Issue { authority: ca.clone(), name: name.into(), address, out: out.clone(), days: 1 }.run(&clock)
        };
        issue("c1-1").expect("issued");
        assert!(issue("../c1").expect_err("a path").to_string().contains("invalid --name"));
        let files = TlsConfig { certificate: out.join("c1-1.crt"), key: out.join("c1-1.key"), ca: ca.join("ca.crt") };
        let open = |address: &str| Mutual::open(&files, &[address.parse().expect("an address")], &clock);
        open("10.1.1.1:9000").expect("it is its own");
        assert!(open("10.1.1.2:9000").is_err());
        issue("c1-1").expect("renewed");
        open("10.1.1.1:9000").expect("it is renewed");
    }

    #[test]
    fn a_machine_that_terraform_makes_signs_for_itself_what_its_process_starts_with() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let ca = dir.path().join("ca");
        let etc = dir.path().join("etc");
        let clock = Clock::system();
        Command::Authority { out: ca.clone(), days: 2 }.run(&clock).expect("nothing is there");
        fs::create_dir(&etc).and_then(|()| fs::write(etc.join("config.toml"), "")).expect("writable");
        let script = "../../terraform/modules/machine/certificate.sh";
        // Stands in for Secrets Manager, which holds certificate and key in one secret, as the documentation says.
        let secret = "aws() { cat \"$CA/ca.crt\" \"$CA/ca.key\"; }; export -f aws; bash \"$0\" \"$@\"";
        for _ in 0..2 {
            let mut made = std::process::Command::new("bash");
            made.args(["-c", secret, script, "eu-west-1", "arn", "10.1.1.1"]).arg(&etc).env("CA", &ca);
            assert!(made.status().expect("bash is there").success(), "what it said is above");
        }
        let table = include_str!("../../../../terraform/modules/machine/tls.toml");
        let table = table.replace("/etc/bulkhead", &etc.display().to_string());
        let files: BTreeMap<String, TlsConfig> = toml::from_str(&table).expect("a table");
        let open = |address: &str| Mutual::open(&files["tls"], &[address.parse().expect("an address")], &clock);
        open("10.1.1.1:9000").expect("it is its own");
        assert!(open("10.1.1.2:9000").is_err());
        let key = fs::read_to_string(ca.join("ca.key")).expect("it was made");
        let left = fs::read_dir(&etc).expect("readable").map(|entry| entry.expect("readable").path());
        let left: Vec<_> = left.map(|file| fs::read_to_string(file).expect("a file")).collect();
        assert!(left.len() == 3 && left.iter().all(|text| !text.contains(key.trim())), "the CA's key is in a file");
    }
}
