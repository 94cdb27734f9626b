//! boto3: transfer manager, conditional writes, checksums, responses that are sent before the body was read, versions, object lock, policies, CORS and encryption, and a browser that uploads.

use crate::support::{fleet::Fleet, suite::Verdict, tool::Tool};

/// Prints a line for each step, and fails with a traceback.
const TRANSFERS: &str = include_str!("transfers.py");
const VERSIONS: &str = include_str!("versions.py");
const ACCESS: &str = include_str!("access.py");
const IDENTITIES: &str = include_str!("identities.py");
const BROWSER: &str = include_str!("browser.py");
/// Tests run in the directory of their crate.
pub const ENCRYPTION: &str = "tests/service/clients/encryption.py";

pub async fn transfers(fleet: &Fleet) -> anyhow::Result<Verdict> {
    run(fleet, &["-c", TRANSFERS]).await
}

pub async fn access(fleet: &Fleet) -> anyhow::Result<Verdict> {
    run(fleet, &["-c", ACCESS]).await
}

pub async fn identities(fleet: &Fleet) -> anyhow::Result<Verdict> {
    run(fleet, &["-c", IDENTITIES]).await
}

pub async fn browser(fleet: &Fleet) -> anyhow::Result<Verdict> {
    if let Err(skipped) = Tool::find("chromium", fleet.target(), fleet.scratch()) {
        return Ok(skipped);
    }
    run(fleet, &["-c", BROWSER]).await
}

/// Runs one function of `versions.py`.
pub async fn versions(fleet: &Fleet, function: &str) -> anyhow::Result<Verdict> {
    run(fleet, &["-c", VERSIONS, function]).await
}

/// Runs one function of `encryption.py`. It is run as a file, since it imports another.
pub async fn encryption(fleet: &Fleet, function: &str) -> anyhow::Result<Verdict> {
    run(fleet, &[ENCRYPTION, function]).await
}

pub async fn encryption_by_aws_cli(fleet: &Fleet) -> anyhow::Result<Verdict> {
    if let Err(skipped) = Tool::find("aws", fleet.target(), fleet.scratch()) {
        return Ok(skipped);
    }
    encryption(fleet, "aws_cli").await
}

pub async fn encryption_headers(fleet: &Fleet) -> anyhow::Result<Verdict> {
    run(fleet, &["tests/service/clients/encryption_headers.py"]).await
}

pub async fn run(fleet: &Fleet, script: &[&str]) -> anyhow::Result<Verdict> {
    run_within(fleet, script, crate::support::tool::TIMEOUT).await
}

/// The same for a script that may take longer.
pub async fn run_within(fleet: &Fleet, script: &[&str], timeout: std::time::Duration) -> anyhow::Result<Verdict> {
    let python = match Tool::find("python3", fleet.target(), fleet.scratch()) {
        Ok(python) => python,
        Err(skipped) => return Ok(skipped),
    };
    if python.run(&["-c", "import boto3"]).await.is_err() {
        return Ok(Verdict::Skipped("boto3 is not installed".into()));
    }
    let said = python.within(timeout).run(script).await?;
    print!("{said}");
    Ok(Verdict::Passed)
}
