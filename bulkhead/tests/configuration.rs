//! The page about configuration has every key of every server, as the code documents it.

use bulkhead_service::config::{Documented, example, keys, problems};
use std::path::Path;

const PAGE: &str = "../docs/reference/configuration.md";

/// Checks the samples of a server, and returns its section of the page.
fn section<T: Documented>(server: &str) -> String {
    let example = example::<T>();
    for name in keys::<T>() {
        let key = name.rsplit('.').next().expect("a name has a last part");
        assert!(example.contains(key), "{server}: the samples lack {name}");
    }
    let mut undocumented = example.lines().scan("", |before, line| Some((std::mem::replace(before, line), line)));
    let bare =
        undocumented.find(|(before, line)| line.contains(" = ") && !line.starts_with('#') && !before.starts_with('#'));
    assert_eq!(bare, None, "{server}: a key without documentation");
    for (index, sample) in T::SAMPLES.iter().enumerate() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        std::fs::write(file.path(), sample).expect("writable");
        let wrong: Vec<_> =
            problems::<T>(file.path()).into_iter().filter(|problem| !problem.contains("cannot be read")).collect();
        assert!(wrong.is_empty(), "{server}, sample {index}: {wrong:?}");
    }
    format!("\n## {server}\n\n```toml\n{example}```\n")
}

#[test]
fn the_page_about_configuration_has_every_key_as_the_code_documents_it() {
    let begin = "# Configuration\n\n\
        Each server reads one TOML file, specified with `--config FILE`. Add `--check` to validate the file without starting\n\
        the server, or use `--example` to print the server's section of this page.\n\n\
        Keys and tables that are commented out are optional. Write addresses as `IP:PORT` or `localhost:PORT`, which means\n\
        `127.0.0.1`. Other host names are not resolved.\n";
    let page = [
        begin.to_owned(),
        section::<bulkhead_router::config::Config>("bulkhead-router"),
        section::<bulkhead_cell::config::File>("bulkhead-cell"),
        section::<bulkhead_control_plane::config::Config>("bulkhead-control-plane"),
        section::<bulkhead_dns::config::Config>("bulkhead-dns"),
        section::<bulkhead_worker::Config>("bulkhead-worker"),
    ]
    .concat();
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(PAGE, &page).expect("writable");
    }
    let known = std::fs::read_to_string(Path::new(PAGE)).unwrap_or_default();
    assert!(known == page, "{PAGE} is out of date: run UPDATE=1 cargo test -p bulkhead --test configuration");
}
