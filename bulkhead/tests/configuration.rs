//! Checks that the configuration reference page lists every configuration key of every server, with the documentation
//! that the key has in the code.

use bulkhead_service::config::{DocumentedConfig, example, find_problems, key_names};
use std::path::Path;

const REFERENCE_PATH: &str = "../docs/reference/configuration.md";

/// Checks that a server's sample configurations are valid and document every key. Returns the server's section of the
/// reference page.
fn check_and_render_section<T: DocumentedConfig>(server: &str) -> String {
    let example = example::<T>();
    for name in key_names::<T>() {
        let key = name.rsplit('.').next().expect("a dotted key has a last component");
        assert!(example.contains(key), "{server}: the samples lack {name}");
    }

    let mut line_pairs =
        example.lines().scan("", |previous_line, line| Some((std::mem::replace(previous_line, line), line)));
    let undocumented_key = line_pairs.find(|(previous_line, line)| {
        line.contains(" = ") && !line.starts_with('#') && !previous_line.starts_with('#')
    });
    assert_eq!(undocumented_key, None, "{server}: a key without documentation");

    for (index, sample) in T::SAMPLES.iter().enumerate() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        std::fs::write(file.path(), sample).expect("writable");
        let sample_problems: Vec<_> =
            find_problems::<T>(file.path()).into_iter().filter(|problem| !problem.contains("cannot be read")).collect();
        assert!(sample_problems.is_empty(), "{server}, sample {index}: {sample_problems:?}");
    }

    format!("\n## {server}\n\n```toml\n{example}```\n")
}

#[test]
fn configuration_page_matches_documented_keys() {
    let introduction = "# Configuration\n\nEach server reads one TOML file, specified with `--config FILE`. Add \
        `--check` to validate the file without starting\nthe server, or use `--example` to print the server's section \
        of this page.\n\nKeys and tables that are commented out are optional. Write addresses as `IP:PORT` or \
        `localhost:PORT`, which means\n`127.0.0.1`. Other host names are not resolved.\n";

    let expected_page = [
        introduction.to_owned(),
        check_and_render_section::<bulkhead_router::config::Config>("bulkhead-router"),
        check_and_render_section::<bulkhead_cell::config::ConfigFile>("bulkhead-cell"),
        check_and_render_section::<bulkhead_control_plane::config::Config>("bulkhead-control-plane"),
        check_and_render_section::<bulkhead_dns::config::Config>("bulkhead-dns"),
        check_and_render_section::<bulkhead_worker::Config>("bulkhead-worker"),
    ]
    .concat();

    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(REFERENCE_PATH, &expected_page).expect("writable");
    }

    let current_page = std::fs::read_to_string(Path::new(REFERENCE_PATH)).unwrap_or_default();
    assert!(
        current_page == expected_page,
        "{REFERENCE_PATH} is out of date: run UPDATE=1 cargo test -p bulkhead --test configuration"
    );
}
