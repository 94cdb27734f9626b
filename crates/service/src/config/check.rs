//! Finds all problems in a configuration file, not only the first.
//!
//! Each key of the file is inserted on its own into a valid sample configuration, which is then parsed. Likewise, each
//! key of the sample that the file lacks is removed from the sample, to find out whether it is required. This module
//! therefore needs no knowledge of the type that it checks.

use super::{DocumentedConfig, localhost};
use std::{fs, path::Path};
use toml::{Table, Value};

/// Configuration keys whose value is a file that must be readable when the server starts. Keys that end with `_file`
/// are checked too.
const FILE_KEYS: [&str; 4] = ["certificate", "key", "ca", "blueprint"];

/// Returns the problems in the file, one line each. The result is empty if a server configured by `T` can use the file.
pub fn find_problems<T: DocumentedConfig>(file: &Path) -> Vec<String> {
    let read_result = fs::read_to_string(file).map_err(|error| format!("the file cannot be read: {error}"));
    let mut table = match read_result.and_then(|text| text.parse::<Table>().map_err(|error| error.to_string())) {
        Ok(table) => table,
        Err(error) => return vec![error],
    };

    localhost::replace_in_addresses(&mut table);
    let problems_against_sample = |sample: &&str| {
        let sample: Table = sample.parse().expect("samples are valid");
        let mut problems = Vec::new();
        compare_with_sample(&table, &sample, "", &|candidate| parse::<T>(candidate).map(drop), &mut problems);
        problems
    };

    // If a TOML table has several alternative forms, there is a sample configuration for each. The sample that gives
    // the fewest problems is assumed to be the intended form.
    let mut problems = T::SAMPLES.iter().map(problems_against_sample).min_by_key(Vec::len).unwrap_or_default();
    if problems.is_empty() {
        let validation = parse::<T>(&table).and_then(|config| config.validate());
        problems.extend(validation.err());
    }

    check_files_readable(&table, "", &mut problems);
    problems
}

fn parse<T: DocumentedConfig>(table: &Table) -> Result<T, String> {
    let parsed = T::deserialize(table.clone());
    // Keep only the first line. The others give the position of the error in the source text, and there is no source
    // text here.
    parsed.map_err(|error| error.message().lines().next().unwrap_or_default().to_owned())
}

/// Adds the problems of `table` to `problems`. `key_prefix` precedes the names of its keys in messages, for example
/// `tls.`. `check` tests whether the configuration is valid with a candidate table in this table's place.
fn compare_with_sample(
    table: &Table,
    sample: &Table,
    key_prefix: &str,
    check: &dyn Fn(&Table) -> Result<(), String>,
    problems: &mut Vec<String>,
) {
    let sample_with = |key: &String, value: Value| {
        let mut candidate = sample.clone();
        candidate.insert(key.clone(), value);
        candidate
    };

    for (key, value) in table {
        let Err(error) = check(&sample_with(key, value.clone())) else { continue };
        match (value, sample.get(key)) {
            (Value::Table(inner), Some(Value::Table(inner_sample))) => {
                let check = |candidate: &Table| check(&sample_with(key, Value::Table(candidate.clone())));
                compare_with_sample(inner, inner_sample, &format!("{key_prefix}{key}."), &check, problems);
            }
            _ => problems.push(format!("{key_prefix}{key}: {error}")),
        }
    }

    for key in sample.keys().filter(|key| !table.contains_key(*key)) {
        let mut candidate = sample.clone();
        candidate.remove(key);
        if check(&candidate).is_err() {
            problems.push(format!("{key_prefix}{key} is missing"));
        }
    }
}

/// Adds a problem for each file that the configuration refers to and that cannot be read.
fn check_files_readable(table: &Table, key_prefix: &str, problems: &mut Vec<String>) {
    for (key, value) in table {
        match value {
            Value::Table(inner) => check_files_readable(inner, &format!("{key_prefix}{key}."), problems),
            Value::Array(items) => {
                let tables = items.iter().filter_map(Value::as_table);
                tables.for_each(|inner| check_files_readable(inner, &format!("{key_prefix}{key}."), problems));
            }
            Value::String(file) if key.ends_with("_file") || FILE_KEYS.contains(&key.as_str()) => {
                if let Err(error) = fs::File::open(file) {
                    problems.push(format!("{key_prefix}{key}: {file} cannot be read: {error}"));
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

    use super::*;
    use crate::config::Validate;
    use schemars::JsonSchema;
    use serde::Deserialize;
    use std::net::SocketAddr;

    #[derive(Debug, Deserialize, JsonSchema)]
    #[serde(deny_unknown_fields)]
    #[expect(dead_code, reason = "it is only parsed")]
    #[schemars(rename = "Sample")]
    struct TestConfig {
        listen: SocketAddr,
        admin: SocketAddr,
        token_file: String,
        limits: Option<Limits>,
    }

    #[derive(Debug, Deserialize, JsonSchema)]
    #[serde(deny_unknown_fields)]
    struct Limits {
        least: u64,
        most: u64,
    }

    impl Validate for TestConfig {
        fn validate(&self) -> Result<(), String> {
            let is_valid = self.limits.as_ref().is_none_or(|limits| limits.least <= limits.most);
            if is_valid { Ok(()) } else { Err("least is more than most".into()) }
        }
    }

    impl DocumentedConfig for TestConfig {
        const SAMPLES: &[&str] =
            &["listen = \"0.0.0.0:1\"\nadmin = \"0.0.0.0:2\"\ntoken_file = \"/t\"\n[limits]\nleast = 1\nmost = 2\n"];
    }

    fn problems_in(text: &str) -> Vec<String> {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        let config_path = file.path().display().to_string();
        fs::write(file.path(), text.replace("OWN", &config_path)).expect("writable");
        find_problems::<TestConfig>(file.path())
            .into_iter()
            .map(|problem| problem.replace(&config_path, "OWN"))
            .collect()
    }

    #[test]
    fn localhost_and_a_byte_order_mark_pass_the_check_and_load() {
        let text = "\u{feff}listen = 'localhost:9000'\nadmin = '0.0.0.0:2'\ntoken_file = 'OWN'\n";
        assert_eq!(problems_in(text), Vec::<String>::new());
        let loaded: TestConfig = crate::config::deserialize(text).expect("valid");
        assert_eq!(loaded.listen.to_string(), "127.0.0.1:9000");
    }

    #[test]
    fn all_problems_are_reported_at_once() {
        let valid = "listen = \"0.0.0.0:1\"\nadmin = \"0.0.0.0:2\"\ntoken_file = \"OWN\"\n";
        assert_eq!(problems_in(valid), Vec::<String>::new());
        let invalid =
            "listen = \"nowhere\"\ncolour = 1\ntoken_file = \"/no/such\"\n[limits]\nleast = \"one\"\nsome = 2\n";
        let expected = [
            "colour: unknown field `colour`",
            "limits.least: invalid type: string \"one\"",
            "limits.some: unknown field `some`",
            "limits.most is missing",
            "listen: invalid socket address",
            "admin is missing",
            "token_file: /no/such cannot be read",
        ];

        let reported_problems = problems_in(invalid);
        assert_eq!(reported_problems.len(), expected.len(), "{reported_problems:#?}");
        for (problem, expected_prefix) in reported_problems.iter().zip(expected) {
            assert!(problem.starts_with(expected_prefix), "{problem} should begin with {expected_prefix}");
        }

        assert_eq!(problems_in(&format!("{valid}[limits]\nleast = 3\nmost = 2\n")), ["least is more than most"]);
        assert!(problems_in("listen = \n")[0].contains("line 1"), "{:?}", problems_in("listen = \n"));
    }
}
