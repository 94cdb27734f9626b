//! Checks that the configuration reference lists every key of every server, as documented in the code.

use bulkhead_service::config::{DocumentedConfig, example, find_problems, keys};
use std::path::Path;

const PAGE: &str = "../docs/reference/configuration.md";

/// Checks that a server's sample configurations are valid and document every key. Returns the server's section of the
/// reference page.
fn section<T: DocumentedConfig>(server: &str) -> String {
    let example = example::<T>();
    for name in keys::<T>() {
        let key = name.rsplit('.').next().expect("a name has a last part");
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

    let page = [
        introduction.to_owned(),
        section::<bulkhead_router::config::Config>("bulkhead-router"),
        section::<bulkhead_cell::config::ConfigFile>("bulkhead-cell"),
        section::<bulkhead_control_plane::config::Config>("bulkhead-control-plane"),
        section::<bulkhead_dns::config::Config>("bulkhead-dns"),
        section::<bulkhead_worker::Config>("bulkhead-worker"),
    ]
    .concat();

    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(PAGE, &page).expect("writable");
    }

    let current_page = std::fs::read_to_string(Path::new(PAGE)).unwrap_or_default();
    assert!(current_page == page, "{PAGE} is out of date: run UPDATE=1 cargo test -p bulkhead --test configuration");
}
