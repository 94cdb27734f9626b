//! Issues a cell's certificate (the signed result of a load test) without running the load test, which needs real
//! processes. The control plane still checks the certificate as usual.

use super::programs::{FLEET_KEY, write_file};
use bulkhead_api::certificate::{
    CERTIFICATE_VERSION, CertificateStatement, Criterion, MachineInfo, SigningKey, Threshold,
};
use bulkhead_control_plane::provision::nodes::CellRef;
use bulkhead_model::certification::{CertificationProfile, Phase};
use bulkhead_service::build;
use std::time::Duration;

const VALIDITY_PERIOD: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// Writes the files that a successful certification would produce, without measuring anything.
pub fn issue(CellRef { id, record: cell }: CellRef<'_>) {
    let cpu_model = "simulated".into();
    let kernel = "simulated".into();
    let statement = CertificateStatement {
        version: CERTIFICATE_VERSION,
        blueprint: cell.blueprint.clone(),
        blueprint_hash: cell.blueprint_hash.clone(),
        build: build::current_build().into(),
        cell: id.clone(),
        machine: MachineInfo { cpus: 1, cpu_model, memory_bytes: 1 << 30, kernel, shared_with_load_test: false },
        profile: CertificationProfile::Quick,
        issued_at: cell.state_entered_at,
        expires_at: cell.state_entered_at.plus(VALIDITY_PERIOD),
        phases: Vec::new(),
        criteria: Phase::ALL.map(|phase| Criterion::new(phase, "failed requests", 0, Threshold::AtMost(0))).into(),
    };

    let certification_dir = format!("cells/{id}/certification/{}", cell.state_entered_at.0);
    write_file(
        &format!("{certification_dir}/certificate.json"),
        &statement.sign(&SigningKey::from_seed(&FLEET_KEY)).to_json(),
    );

    let exited_process_record = r#"{
        "name": "certification", "role": "certification", "node": 0, "argv": [], "addresses": {}, "log": "log",
        "held": false, "pid": 2147483647, "start_ticks": 0, "boot": "simulated"
    }"#;
    write_file(&format!("{certification_dir}/certification.json"), exited_process_record);
}
