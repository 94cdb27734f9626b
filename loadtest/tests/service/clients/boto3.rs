//! boto3: transfer manager, conditional writes, checksums, responses that are sent before the body was read, versions, object lock, policies, CORS and encryption, and a browser that uploads.

use crate::support::{
    fleet::Fleet,
    suite::Verdict,
    tool::{TIMEOUT, tool},
};
use bulkhead_loadtest::faults::binaries;
use std::time::Duration;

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
    tool!("chromium", fleet);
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
    tool!("aws", fleet);
    encryption(fleet, "aws_cli").await
}

pub async fn encryption_headers(fleet: &Fleet) -> anyhow::Result<Verdict> {
    run(fleet, &["tests/service/clients/encryption_headers.py"]).await
}

/// Runs one case of `tests/service/{file}.py`, a script that also controls the fleet's processes.
pub async fn case(fleet: &Fleet, file: &str, case: &str) -> anyhow::Result<Verdict> {
    case_within(fleet, file, &[case], TIMEOUT).await
}

/// As [`case`], with arguments for the case and a timeout.
pub async fn case_within(fleet: &Fleet, file: &str, case: &[&str], timeout: Duration) -> anyhow::Result<Verdict> {
    let (binaries, data) = (binaries()?, fleet.cluster().data().to_string_lossy());
    let script = format!("tests/service/{file}.py");
    run_within(fleet, &[&[&*script, &binaries.to_string_lossy(), &data], case].concat(), timeout).await
}

pub async fn run(fleet: &Fleet, script: &[&str]) -> anyhow::Result<Verdict> {
    run_within(fleet, script, TIMEOUT).await
}

/// The same for a script that may take longer.
async fn run_within(fleet: &Fleet, script: &[&str], timeout: Duration) -> anyhow::Result<Verdict> {
    let python = tool!("python3", fleet);
    if python.run(&["-c", "import boto3"]).await.is_err() {
        return Ok(Verdict::Skipped("boto3 is not installed".into()));
    }
    let said = python.within(timeout).run(script).await?;
    print!("{said}");
    Ok(Verdict::Passed)
}
