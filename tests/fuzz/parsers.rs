//! Passes the fuzzer's inputs to the target that `FUZZ_TARGET` selects. There is one program for all targets, because
//! linking takes most of the build time.

#![no_main]

use bulkhead_fuzzing::Target;
use std::sync::LazyLock;

static TARGET: LazyLock<Target> = LazyLock::new(|| {
    let targets: [&[Target]; _] = [
        &bulkhead_archive::fuzz::TARGETS,
        &bulkhead_import::fuzz::TARGETS,
        &bulkhead_cell_chunks::fuzz::TARGETS,
        &bulkhead_cell_index::fuzz::TARGETS,
        &bulkhead_cell_admission::fuzz::TARGETS,
        &bulkhead_cell_ops::fuzz::TARGETS,
        &bulkhead_cell_s3::fuzz::TARGETS,
        &bulkhead_cli::fuzz::TARGETS,
        &bulkhead_control_plane::fuzz::TARGETS,
        &bulkhead_model::fuzz::TARGETS,
        &bulkhead_oidc::fuzz::TARGETS,
        &bulkhead_pieces::fuzz::TARGETS,
        &bulkhead_policy::fuzz::TARGETS,
        &bulkhead_raft_store::fuzz::TARGETS,
        &bulkhead_router::fuzz::TARGETS,
        &bulkhead_s3::fuzz::TARGETS,
        &bulkhead_service::http::fuzz::TARGETS,
        &bulkhead_worker::backups::repository::fuzz::TARGETS,
    ];

    let requested_name =
        std::env::var("FUZZ_TARGET").expect("FUZZ_TARGET must be set to the name of a directory in tests/fuzz/seeds");
    let target = targets.into_iter().flatten().find(|(name, _)| *name == requested_name);
    *target.unwrap_or_else(|| panic!("there is no target {requested_name}"))
});

libfuzzer_sys::fuzz_target!(|input: &[u8]| TARGET.1(input));
