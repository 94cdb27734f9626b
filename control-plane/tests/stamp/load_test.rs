//! A fake load test that either passes every cell or produces no result.

use anyhow::Context as _;
use bulkhead_api::certificate::{
    CERTIFICATE_VERSION, CertificateStatement, Criterion, MachineInfo, SigningKey, Threshold,
};
use bulkhead_model::{
    Blueprint, Timestamp,
    certification::{CertificationProfile, Phase},
};
use bulkhead_service::build;
use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

/// The name of a marker file in the cells directory. No certificate is written while the file exists.
pub const FAIL_CERTIFICATION_FILE: &str = "refuses-certificates";

/// Writes a passing certificate for the cell that the arguments specify.
pub fn run() -> anyhow::Result<()> {
    let option = |name: &str| -> anyhow::Result<String> {
        let value = std::env::args().skip_while(|argument| argument != name).nth(1);
        value.with_context(|| format!("{name} is missing"))
    };

    let out_dir = PathBuf::from(option("--out")?);
    let arguments: Vec<String> = std::env::args().collect();
    fs::write(out_dir.join(format!("run-{}", std::process::id())), arguments.join(" "))?;

    let blueprint_path = option("--blueprint")?;
    let cells_dir = Path::new(&blueprint_path).parent().and_then(Path::parent).context("a cell's directory")?;
    anyhow::ensure!(!cells_dir.join(FAIL_CERTIFICATION_FILE).exists(), "no cell is good enough");

    let blueprint = Blueprint::parse(&fs::read_to_string(&blueprint_path)?)?;
    let issued_at: Timestamp = SystemTime::UNIX_EPOCH.elapsed().map(|now| Timestamp(now.as_millis() as u64))?;
    let criteria = Phase::ALL.map(|phase| Criterion::new(phase, "failed requests", 0, Threshold::AtMost(0)));
    let statement = CertificateStatement {
        version: CERTIFICATE_VERSION,
        blueprint: blueprint.name.clone(),
        blueprint_hash: blueprint.hash(),
        build: build::current_build().into(),
        cell: option("--cell")?.parse()?,
        machine: MachineInfo {
            cpus: 1,
            cpu_model: "none".into(),
            memory_bytes: 1,
            kernel: "none".into(),
            shared_with_load_test: true,
        },
        profile: CertificationProfile::Quick,
        issued_at,
        expires_at: issued_at.plus(Duration::from_secs(3_600)),
        phases: Vec::new(),
        criteria: criteria.to_vec(),
    };

    let key = SigningKey::from_hex(&fs::read_to_string(option("--signing-key")?)?)?;
    Ok(fs::write(out_dir.join("certificate.json"), statement.sign(&key).to_json())?)
}
