//! Gives the fuzzer's inputs to the target that `FUZZ_TARGET` names. There is one program for all targets, because linking it takes most of the time.

#![no_main]

use bulkhead_fuzzing::Target;
use std::sync::LazyLock;

static TARGET: LazyLock<Target> = LazyLock::new(|| {
    let all: [&[Target]; 16] = [
        &bulkhead_archive::fuzz::TARGETS,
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
        &bulkhead_replica::fuzz::TARGETS,
        &bulkhead_router::fuzz::TARGETS,
        &bulkhead_s3::fuzz::TARGETS,
        &bulkhead_service::http::fuzz::TARGETS,
    ];
    let wanted = std::env::var("FUZZ_TARGET").expect("FUZZ_TARGET names a target, which is a directory of tests/fuzz/seeds");
    let found = all.into_iter().flatten().find(|(name, _)| *name == wanted);
    *found.unwrap_or_else(|| panic!("there is no target {wanted}"))
});

libfuzzer_sys::fuzz_target!(|input: &[u8]| TARGET.1(input));
