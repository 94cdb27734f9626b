//! Tests of the decisions that `apply` and `export` make without a control plane.

use super::{
    backups, export_hosts,
    host_files::{CurrentHosts, HostFiles},
    hosts::describe_differences,
    overrides,
    source::Source,
    tables::{format_document, get, get_str},
    validate,
};
use crate::endpoints::host_config::file_digest;
use bulkhead_api::BackupTarget;
use std::{fs, path::PathBuf};
use tempfile::TempDir;
use toml::Table;

const PRODUCTION: &str = r#"domains = ["s3.example.org"]
[tls]
certificate = { file = "s3.crt" }
key = { file = "s3.key" }
[console]
operator_networks = ["10.0.8.0/24"]
[backups]
target = "/mnt/backups"
"#;

struct Fixture {
    dir: TempDir,
    hosts: CurrentHosts,
    target: Option<BackupTarget>,
}

impl Fixture {
    fn new() -> Self {
        let fixture =
            Self { dir: tempfile::tempdir().expect("a directory"), hosts: CurrentHosts::unconfigured(), target: None };
        for name in ["s3", "other"] {
            let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
            let parameters = rcgen::CertificateParams::new(vec![format!("{name}.example.org")]).expect("a valid name");
            fixture.write(&format!("{name}.crt"), &parameters.self_signed(&key).expect("a certificate").pem());
            fixture.write(&format!("{name}.key"), &key.serialize_pem());
        }
        fixture
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.dir.path().join(name);
        fs::write(&path, text).expect("writable");
        path
    }

    /// Applies a file to the hosts' configuration, and returns the number of changes.
    fn apply(&mut self, text: &str) -> Result<usize, String> {
        let (source, file) = Source::read(&self.write("fleet.toml", text)).map_err(|error| error.to_string())?;
        let mut files = HostFiles::new(&source, &self.hosts);
        let merged = overrides::merge(&file, &mut files).map_err(|error| error.to_string())?;
        if let Some(section) = &file.backups {
            let target = backups::desired_target(&source, section, self.target.as_ref(), Some(&mut files));
            self.target = Some(target.map_err(|error| error.to_string())?);
        }

        let changed_files = files.into_changed_files();
        let change_count = changed_files.len() + describe_differences(&self.hosts.overrides, &merged).len();
        self.hosts.overrides = merged;
        self.hosts
            .summary
            .file_digests
            .extend(changed_files.iter().map(|(name, file)| (name.clone(), file_digest(file))));
        Ok(change_count)
    }

    fn export(&self, local_overrides: Table) -> String {
        let file = export_hosts::export(&self.hosts, local_overrides);
        format_document(&Table::try_from(&file).expect("plain data"), "")
    }
}

#[test]
fn repeated_exported_and_shorter_files_change_nothing() {
    let mut fixture = Fixture::new();
    fixture.apply(PRODUCTION).expect("valid");
    assert_eq!(get_str(&fixture.hosts.overrides, overrides::ENDPOINT_URL), Some("https://s3.example.org"));

    let exported = fixture.export(Table::new());
    let windows_text = format!("\u{feff}{}", PRODUCTION.replace('\n', "\r\n"));
    for text in [PRODUCTION, exported.as_str(), windows_text.as_str(), "", "[tls]", "[console]"] {
        assert_eq!(fixture.apply(text), Ok(0), "{text}");
    }
}

#[test]
fn default_endpoint_follows_tls() {
    let mut fixture = Fixture::new();
    fixture.apply(PRODUCTION).expect("valid");

    fixture.apply("tls.port = 8443").expect("valid");
    assert_eq!(get_str(&fixture.hosts.overrides, overrides::ENDPOINT_URL), Some("https://s3.example.org:8443"));

    assert!(fixture.apply("tls.enabled = false").is_err_and(|error| error.contains("the console requires TLS")));
    fixture.apply("tls.enabled = false\nconsole.enabled = false").expect("valid");
    assert_eq!(get(&fixture.hosts.overrides, overrides::ENDPOINT_URL), None);
}

#[test]
fn trusted_proxies_are_applied_and_exported_beside_tcp_proxies() {
    let mut fixture = Fixture::new();
    fixture.apply("hosts.router.trusted_proxies.proxy_protocol = ['10.0.1.5']").expect("valid");
    fixture.apply("trusted_proxies = ['127.0.0.1']").expect("valid");
    assert_eq!(get(&fixture.hosts.overrides, overrides::HTTP_PROXIES), Some(&toml::Value::from(vec!["127.0.0.1"])));

    let exported = fixture.export(Table::new());
    assert!(exported.starts_with("trusted_proxies = [\"127.0.0.1\"]\n") && exported.contains("10.0.1.5"), "{exported}");
    assert_eq!(fixture.apply(&exported), Ok(0), "{exported}");

    fixture.apply("trusted_proxies = []").expect("valid");
    assert_eq!(get(&fixture.hosts.overrides, overrides::HTTP_PROXIES), Some(&toml::Value::Array(Vec::new())));
}

#[test]
fn errors_give_the_line_and_no_secret() {
    let fixture = Fixture::new();
    let account = "[accounts.a]\nemail = \"a@example.org\"\n";
    for (text, expected) in [
        (PRODUCTION.replace("s3.key", "other.key"), "line 4: tls.key: the key does not match"),
        (PRODUCTION.replace("s3.crt", "missing.crt"), "line 3: tls.certificate: cannot read"),
        (PRODUCTION.replace("s3.example", "files.example"), "line 2: tls: no certificate covers files.example.org"),
        (PRODUCTION.replace("{ file = \"s3.key\" }", "\"hunter2\""), "line 4: expected { file"),
        (PRODUCTION.replace("operator_networks", "networks"), "line 6: unknown field"),
        ("\ntrusted_proxies = ['nginx']".to_owned(), "line 2: trusted_proxies: \"nginx\" is not an address"),
        ("trusted_proxies = ['0.0.0.0/0']".to_owned(), "line 1: trusted_proxies: \"0.0.0.0/0\" is not an address"),
        ("[settings]\n\ncell.speed = 1".to_owned(), "line 3: settings.cell.speed: no such setting"),
        (format!("{account}users.u.policies.BulkheadRestrictions = '{{}}'"), "holds denials from a recovery"),
        (format!("{account}quota.bytes = \"lots\""), "line 3: accounts.a.quota.bytes: expected an amount"),
        (format!("{account}buckets.logs.quota.size = 1"), "accounts.a.buckets.logs.quota.size: no such quota"),
    ] {
        let error = validate(&fixture.write("fleet.toml", &text)).expect_err(expected).to_string();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn backup_key_is_replaced_only_if_no_target_uses_it() {
    let mut fixture = Fixture::new();
    let text = "[backups]\ntarget = \"/mnt/backups\"\nkey = { file = \"backup.key\" }";
    fixture.write("backup.key", &"0a".repeat(32));
    assert_eq!(fixture.apply(text), Ok(1));
    assert_eq!(fixture.apply("backups.target = \"/mnt/backups\""), Ok(0));

    fixture.write("backup.key", &"0b".repeat(32));
    assert!(fixture.apply(text).is_err_and(|error| error.contains("different backup key")));

    fixture.target = None;
    assert_eq!(fixture.apply(text), Ok(1));
    assert_eq!(fixture.apply(text), Ok(0));
    assert_eq!(fixture.hosts.summary.file_digests.len(), 2, "the unused key is kept");
}

#[test]
fn new_backup_target_does_not_inherit_the_region() {
    let mut fixture = Fixture::new();
    fixture.apply("backups = { target = '/mnt/a', region = 'eu' }").expect("valid");
    fixture.apply("backups.target = '/mnt/a'").expect("the same target");

    assert!(fixture.apply("backups.target = '/mnt/b'").is_err_and(|error| error.contains("set `region`")));
    fixture.apply("backups = { target = '/mnt/b', region = 'us' }").expect("valid");
}

#[test]
fn export_moves_local_overrides_and_certificates_to_the_fleet() {
    let mut fixture = Fixture::new();
    let dir = fixture.dir.path().display().to_string();
    let pair = format!("{{ certificate = \"{dir}/s3.crt\", key = \"{dir}/s3.key\" }}");
    fixture.write("router.toml", &format!("[s3_tls]\nlisten = \"0.0.0.0:443\"\ncertificates = [{pair}]"));

    let local_overrides = export_hosts::local_overrides(&fixture.hosts, fixture.dir.path()).expect("valid");
    let exported = fixture.export(local_overrides);
    fixture.apply(&exported).expect("valid");

    assert_eq!(fixture.hosts.summary.file_digests.len(), 2);
    assert_eq!(get(&fixture.hosts.overrides, "router.s3_tls.redirect"), None);
}

#[test]
fn login_keys_of_a_provider_are_applied_and_exported() {
    let provider = "name = 'a'\nissuer = 'https://id.example.org'\nclient_id = 'b'\nlogin_host = 'localhost'\n\
        login_port = 8250\nrefresh_parameters = {}";
    let mut fixture = Fixture::new();
    fixture.apply(&format!("{PRODUCTION}[[sign_on.providers]]\n{provider}")).expect("valid");

    let providers = get(&fixture.hosts.overrides, "router.console.providers").expect("configured");
    assert_eq!(providers[0].as_table(), Some(&provider.parse::<Table>().expect("valid")));
    let exported = fixture.export(Table::new());
    assert_eq!(fixture.apply(&exported), Ok(0), "{exported}");
}
