//! Repairs the server's tokens, keys and certificates. Only `fleet.key` cannot be generated again.

use super::{node_dir, read, remove_unless, replace};
use crate::limits::CERTIFICATE_CHECK_MARGIN;
use anyhow::{Context as _, bail};
use bulkhead_agent::secrets::describe_certificate;
use bulkhead_cli::fleet_secrets::{generate_ca, generate_key, is_key, is_key_of_ca};
use bulkhead_control_plane::{provision::fleet_key::FleetKey, secrets::generate_token};
use bulkhead_hosting::{
    host_dir::HostDir,
    protocol::{FleetSecret, STANDALONE_NAME, standalone_cell},
};
use bulkhead_service::{
    auth::Token,
    durable,
    env::{Clock, Rng},
    secret_file::{SecretFile, parse_key},
    tls::MutualTls,
};
use std::{fs, path::Path};

const PUT_BACK_ADVICE: &str = "Put it back from a copy of this directory, or from the folder that `bulkhead \
                               recovery-file unpack FILE FOLDER` creates";

pub fn is_host_token(text: &str) -> bool {
    let secret = text.strip_prefix(STANDALONE_NAME).and_then(|rest| rest.strip_prefix('.'));
    secret.is_some_and(|secret| parse_key(secret).is_ok())
}

fn is_token(text: &str) -> bool {
    Token::parse(text).is_ok()
}

/// If `may_have_hosts` is set, the secrets that hosts share are not generated, because the hosts would reject them.
pub fn repair(host_dir: &HostDir, may_have_hosts: bool) -> anyhow::Result<()> {
    check_fleet_key(host_dir)?;

    let rng = Rng::from_os();
    let tls = host_dir.mutual_tls_files();
    let is_intact =
        |file: &Path, is_valid: fn(&str) -> bool| anyhow::Ok(read(file)?.is_some_and(|text| is_valid(&text)));
    let replace_shared = |file: &Path, content: &str| {
        if may_have_hosts {
            bail!(
                "{} is missing or damaged, and other hosts may depend on it. {PUT_BACK_ADVICE}. If no host has joined, \
                 start the server once without --fleet-address, which generates the file again",
                file.display()
            );
        }
        replace(file, content)
    };

    for secret in [FleetSecret::AdminToken, FleetSecret::PeerToken] {
        let file = host_dir.secret_file(secret);
        if !is_intact(&file, is_token)? {
            replace_shared(&file, &generate_token(&rng))?;
        }
    }

    let file = host_dir.secret_file(FleetSecret::CertificationKey);
    if !is_intact(&file, |text| parse_key(text.trim()).is_ok())? {
        replace_shared(&file, &generate_token(&rng))?;
    }

    let file = host_dir.secret_file(FleetSecret::AcmeKey);
    if !is_intact(&file, is_key)? {
        replace_shared(&file, &generate_key()?)?;
    }

    let ca_key_file = host_dir.secret_file(FleetSecret::CaKey);
    let ca_key = read(&ca_key_file)?.filter(|key| is_key(key));
    if !ca_key.as_ref().zip(read(&tls.ca)?).is_some_and(|(key, certificates)| is_key_of_ca(key, &certificates)) {
        let (certificate, key) = generate_ca()?;
        // The first file is the one that an error reports.
        let mut files = [(&tls.ca, certificate), (&ca_key_file, key)];
        files.rotate_left(ca_key.is_none().into());
        files.iter().try_for_each(|(file, content)| replace_shared(file, content))?;
    }

    // A fleet that began as a standalone server has never had a machine token.
    let file = host_dir.secret_file(FleetSecret::MachineToken);
    if !is_intact(&file, |text| is_token(text) || SecretFile::parse(text).is_ok_and(|file| file.accepted.is_empty()))? {
        replace(&file, &SecretFile::default().to_text())?;
    }

    // The server registers these two at each start.
    if !is_intact(&host_dir.token_file(), is_host_token)? {
        replace(&host_dir.token_file(), &format!("{STANDALONE_NAME}.{}", generate_token(&rng)))?;
    }
    if !is_intact(&tls.key, is_key)? {
        replace(&tls.key, &generate_key()?)?;
    }
    Ok(())
}

/// Drops the damaged lines from the list of revoked keys, and adds those of `known_keys` that it has lost. Then removes
/// the server's certificate if it does not fit its key and the CA, so that it is issued again.
pub fn repair_revocations_and_certificate(host_dir: &HostDir, known_keys: &[String]) -> anyhow::Result<()> {
    let tls = host_dir.mutual_tls_files();
    let file = tls.revoked_keys_file();
    if file.try_exists()? {
        let bytes = fs::read(&file).with_context(|| format!("cannot read {}", file.display()))?;
        let text = String::from_utf8_lossy(&bytes);
        let lines = text.trim_start_matches('\u{feff}').lines();
        let is_valid = |line: &&str| line.split_whitespace().next().is_none_or(|digest| parse_key(digest).is_ok());
        if !lines.clone().all(|line| is_valid(&line)) {
            replace(&file, &(lines.filter(is_valid).collect::<Vec<_>>().join("\n") + "\n"))?;
        }
    }
    host_dir.add_revoked_keys(known_keys)?;

    // The machine's clock may be wrong, so the certificate is checked at a time when it is valid.
    let valid_at = describe_certificate(&tls.certificate).map(|own| own.expires_at.minus(CERTIFICATE_CHECK_MARGIN));
    remove_unless(&tls.certificate, |_| {
        valid_at.is_some_and(|at| MutualTls::open(&tls, &[], &Clock::manual(at)).is_ok())
    })
}

/// Compares the fleet key with the three secrets of the node that are derived from it. If any of them agrees, the key
/// is right, and the others are set aside so that they are derived again.
fn check_fleet_key(host_dir: &HostDir) -> anyhow::Result<()> {
    let file = host_dir.secret_file(FleetSecret::FleetKey);
    let lost_key_error = |state: &str| {
        anyhow::anyhow!(
            "{} {state}. It protects the server's data, and cannot be generated again. {PUT_BACK_ADVICE}. Otherwise, \
             restore a backup as docs/operators/standalone.md describes, and keep this directory",
            file.display()
        )
    };
    let fleet_key = read(&file)?.and_then(|text| FleetKey::parse(&text).ok());
    let fleet_key = fleet_key.ok_or_else(|| lost_key_error("is missing or damaged"))?;

    let cell = standalone_cell();
    let mut has_agreeing_secret = false;
    let mut has_other_secret = false;
    let mut wrong_files = Vec::new();
    for (name, derived) in [
        ("cell.key", fleet_key.cell_key(&cell)),
        ("admin.token", fleet_key.cell_token(&cell, "admin")),
        ("peer.token", fleet_key.cell_token(&cell, "peer")),
    ] {
        let file = node_dir(host_dir).join(name);
        let stored = read(&file)?.and_then(|text| SecretFile::parse(&text).ok()).filter(|stored| stored.keys().is_ok());
        let derived = SecretFile::parse(&derived).map_err(anyhow::Error::msg)?;
        if stored.as_ref().is_some_and(|stored| derived.all().any(|key| stored.all().next() == Some(key))) {
            has_agreeing_secret = true;
        } else if file.try_exists()? {
            has_other_secret |= stored.is_some();
            wrong_files.push(file);
        }
    }

    if has_other_secret && !has_agreeing_secret {
        return Err(lost_key_error("is damaged, outdated, or belongs to another server"));
    }
    for file in wrong_files {
        tracing::warn!("{} is damaged, and will be generated again", file.display());
        durable::sync_and_rename(&file, &file.with_added_extension("damaged"))
            .with_context(|| format!("cannot rename {}", file.display()))?;
    }
    Ok(())
}
