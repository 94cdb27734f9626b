//! Creates the secrets and the CA of a new fleet in the data directory of its first host.

use crate::{
    CliError,
    host::join,
    limits::INIT_CA_VALIDITY_DAYS,
    server_code::{TLS_CERTIFICATE_VALIDITY_DAYS, certificate_authority, generate_token},
};
use bulkhead_hosting::{
    error::io_error_at,
    files::{write_atomically, write_if_missing},
    host_dir::HostDir,
    protocol::{FleetSecret, HostRoles},
};
use bulkhead_model::HostName;
use bulkhead_service::{
    access::Role,
    env::{Clock, Rng},
    secret_file::SecretFile,
    tls::x509,
};
use rcgen::KeyPair;
use std::{fs, net::IpAddr, path::Path};

/// Creates the fleet's secrets and the host's credentials. Replaces the CA, so the fleet must not exist yet.
///
/// # Errors
/// Fails if a file cannot be read or written. The same applies to the functions below.
pub fn create(host_dir: &HostDir, name: &HostName, address: IpAddr) -> Result<(), CliError> {
    join::load_or_create_credentials(host_dir, name)?;
    let (ca_certificate, ca_key) = generate_ca()?;
    write_atomically(&host_dir.mutual_tls_files().ca, &ca_certificate)?;
    write_atomically(&host_dir.secret_file(FleetSecret::CaKey), &ca_key)?;
    write_atomically(&host_dir.secret_file(FleetSecret::AcmeKey), &generate_key()?)?;

    // The processes of a new fleet have certificates with roles, and need no machine token.
    write_if_missing(&host_dir.secret_file(FleetSecret::MachineToken), || SecretFile::default().to_text())?;

    let rng = Rng::from_os();
    for secret in FleetSecret::for_roles(HostRoles { control_plane: true, router: true }) {
        write_if_missing(&host_dir.secret_file(*secret), || generate_token(&rng))?;
    }
    issue_certificate(host_dir, name, address)
}

/// Returns the certificate and the key of a new CA, in PEM.
pub fn generate_ca() -> Result<(String, String), CliError> {
    let ca = certificate_authority::create_ca(INIT_CA_VALIDITY_DAYS, &Clock::system())?;
    Ok((ca.certificate, ca.key))
}

/// Returns a new private key in PEM.
pub fn generate_key() -> Result<String, CliError> {
    Ok(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_pem())
}

pub fn is_key(text: &str) -> bool {
    KeyPair::from_pem(text).is_ok()
}

/// Returns whether all of `certificates` are well-formed, and one of them belongs to `key`. Both are in PEM.
pub fn is_key_of_ca(key: &str, certificates: &str) -> bool {
    let Some((key, certificates)) = KeyPair::from_pem(key).ok().zip(pem::parse_many(certificates).ok()) else {
        return false;
    };
    let public_key = key.public_key_raw();
    let has_key =
        |certificate: &pem::Pem| certificate.contents().windows(public_key.len()).any(|part| part == public_key);
    certificates.iter().all(|certificate| x509::Certificate::parse(certificate.contents()).is_ok())
        && certificates.iter().any(has_key)
}

/// Issues the TLS certificate of a host that has the CA's key.
pub fn issue_certificate(host_dir: &HostDir, name: &HostName, address: IpAddr) -> Result<(), CliError> {
    let tls = host_dir.mutual_tls_files();
    let certificate = certificate_authority::issue_for_public_key(
        &read(&host_dir.secret_file(FleetSecret::CaKey))?,
        (name.as_str(), Role::ControlPlane),
        address,
        KeyPair::from_pem(&read(&tls.key)?)?.public_key_raw(),
        TLS_CERTIFICATE_VALIDITY_DAYS,
        &Clock::system(),
    )?;
    Ok(write_atomically(&tls.certificate, &(certificate + &read(&tls.ca)?))?)
}

/// Returns the host's public key in hex.
pub fn public_key(host_dir: &HostDir) -> Result<String, CliError> {
    Ok(hex::encode(KeyPair::from_pem(&read(&host_dir.mutual_tls_files().key)?)?.public_key_raw()))
}

fn read(file: &Path) -> Result<String, CliError> {
    Ok(fs::read_to_string(file).map_err(io_error_at(file))?)
}
