//! The commands of `bulkhead-loadtest` that are part of the `bulkhead` executable.

use crate::{certificates, certify};
use clap::{Parser, Subcommand};
use futures::future::LocalBoxFuture;

/// Certify cells and inspect their certificates.
#[derive(Debug, Parser)]
#[command(name = "bulkhead-loadtest", version)]
pub struct Arguments {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Certify a cell against its blueprint
    ///
    /// Tests the declared capacity and objectives, then writes a signed certificate and a report.
    Certify(Box<certify::CertifyArgs>),
    /// Verify a certificate
    Verify(certificates::VerifyArgs),
    /// Compare two certificates
    ///
    /// Fails if any result differs by more than --band percent.
    Diff(certificates::DiffArgs),
    /// Create an HTML report from saved results
    Report(certificates::ReportArgs),
}

impl Command {
    /// Runs the command.
    ///
    /// # Errors
    /// Fails if the command cannot run, or its test fails.
    pub fn run(self) -> LocalBoxFuture<'static, anyhow::Result<()>> {
        Box::pin(async move {
            match self {
                Self::Certify(options) => certify::run(&options).await,
                Self::Verify(options) => certificates::verify(&options),
                Self::Diff(options) => certificates::diff(&options),
                Self::Report(options) => certificates::report(&options),
            }
        })
    }
}
