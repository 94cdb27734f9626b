//! `bulkhead tls request`: gets a certificate for this machine from the control plane.

use crate::{
    CliError, Output,
    server_code::{Authenticated, CertificateRequest, IssuedCertificate, TOKEN_COMMAND_TIMEOUT, certificate_requests},
};
use bulkhead_hosting::{
    files::{create_private_dir, write_atomically},
    host_dir::read_text,
};
use bulkhead_service::{access::Role, client::Client, config::read_token};
use clap::Args;
use http::Method;
use rcgen::KeyPair;
use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
};

#[derive(Debug, Args)]
pub struct Request {
    /// Role of the process: node.CELL, router or worker.
    #[arg(long)]
    role: Role,
    /// File containing the cell's admin token, or the token of the routers or the workers.
    #[arg(long, value_name = "FILE")]
    role_token_file: PathBuf,
    /// Address from which this machine reaches the control plane.
    #[arg(long)]
    address: IpAddr,
    /// Enrolment addresses of the control plane nodes, separated by commas.
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',', required = true)]
    from: Vec<SocketAddr>,
    /// Directory to write ca.pem and tls.pem to. The latter holds the certificate and its key, which is kept if
    /// the file exists.
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

impl Request {
    pub async fn run(self) -> Result<Output, CliError> {
        let token = read_token(&self.role_token_file).map_err(|error| CliError::Failed(error.to_string()))?;
        let token = token.current_value();
        let key = self.existing_or_new_key()?;
        let request = CertificateRequest::new(&self.role, self.address, &key)?;
        let body = Authenticated::new(&request, &token);

        let client = Client::new(None, None);
        let mut errors = Vec::new();
        for address in &self.from {
            let path = certificate_requests::PATH;
            let call = client.call_json::<_, Authenticated>(
                Method::POST,
                *address,
                path,
                Some(&body),
                2 * TOKEN_COMMAND_TIMEOUT,
            );
            match call.await.map(|response| response.open::<IssuedCertificate>(&token)) {
                Ok(Some(issued)) if issued.answers(&request) => return self.save(&issued, &key),
                Ok(_) => errors.push(format!("{address}: the response is not from this fleet's control plane")),
                Err(error) => errors.push(format!("{address}: {error}")),
            }
        }
        Err(CliError::Failed(format!("cannot get a certificate:\n{}", errors.join("\n"))))
    }

    /// A renewal keeps the key, so that a machine has only one to revoke.
    fn existing_or_new_key(&self) -> Result<KeyPair, CliError> {
        let text = read_text(&self.out.join("tls.pem"))?.unwrap_or_default();
        Ok(match text.find("-----BEGIN PRIVATE KEY-----") {
            Some(start) => KeyPair::from_pem(text.split_at(start).1)?,
            None => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
        })
    }

    fn save(&self, issued: &IssuedCertificate, key: &KeyPair) -> Result<Output, CliError> {
        create_private_dir(&self.out)?;
        write_atomically(&self.out.join("ca.pem"), &issued.ca)?;
        write_atomically(&self.out.join("tls.pem"), &format!("{}{}", issued.certificate, key.serialize_pem()))?;
        Ok(Output::message(format!("Wrote tls.pem and ca.pem to {}.", self.out.display())))
    }
}
