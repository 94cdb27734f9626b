//! Finds everything that is wrong with a configuration file, not only the first fault.
//!
//! Each key of the file is tried by itself in a sample that is valid, and each key of the sample is left out once. So this needs to know nothing of the
//! type that it checks.

use super::{Documented, localhost};
use std::{fs, path::Path};
use toml::{Table, Value};

/// Keys whose value is a file that must be readable when the server starts, besides those that end with `_file`.
const FILES: [&str; 4] = ["certificate", "key", "ca", "blueprint"];

/// What is wrong with the file, a line each. Empty if a server of `T` can use it.
pub fn problems<T: Documented>(file: &Path) -> Vec<String> {
    let read = fs::read_to_string(file).map_err(|why| format!("the file cannot be read: {why}"));
    let mut table = match read.and_then(|text| text.parse::<Table>().map_err(|why| why.to_string())) {
        Ok(table) => table,
        Err(why) => return vec![why],
    };
    localhost::resolve(&mut table);
    let of_sample = |sample: &&str| {
        let sample: Table = sample.parse().expect("samples are valid");
        let mut problems = Vec::new();
        compare(&table, &sample, "", &|tried| parse::<T>(tried).map(drop), &mut problems);
        problems
    };
    // Where a table has several forms, there is a sample of each. The one with the fewest faults is the one that is meant.
    let mut problems = T::SAMPLES.iter().map(of_sample).min_by_key(Vec::len).unwrap_or_default();
    if problems.is_empty() {
        let whole = parse::<T>(&table).and_then(|config| config.validate());
        problems.extend(whole.err());
    }
    unreadable(&table, "", &mut problems);
    problems
}

fn parse<T: Documented>(table: &Table) -> Result<T, String> {
    let parsed = T::deserialize(table.clone());
    // Further lines say where in the text the fault is, and there is no text here.
    parsed.map_err(|error| error.message().lines().next().unwrap_or_default().to_owned())
}

/// Adds the faults of `given`, a table whose names begin with `path`. `fits` says whether such a table can be part of the configuration.
fn compare(
    given: &Table,
    sample: &Table,
    path: &str,
    fits: &dyn Fn(&Table) -> Result<(), String>,
    problems: &mut Vec<String>,
) {
    let with = |key: &String, value: Value| {
        let mut tried = sample.clone();
        tried.insert(key.clone(), value);
        tried
    };
    for (key, value) in given {
        let Err(why) = fits(&with(key, value.clone())) else { continue };
        match (value, sample.get(key)) {
            (Value::Table(inner), Some(Value::Table(inner_sample))) => {
                let fits = |tried: &Table| fits(&with(key, Value::Table(tried.clone())));
                compare(inner, inner_sample, &format!("{path}{key}."), &fits, problems);
            }
            _ => problems.push(format!("{path}{key}: {why}")),
        }
    }
    for key in sample.keys().filter(|key| !given.contains_key(*key)) {
        let mut tried = sample.clone();
        tried.remove(key);
        if fits(&tried).is_err() {
            problems.push(format!("{path}{key} is missing"));
        }
    }
}

/// Adds the files that the configuration names and that cannot be read.
fn unreadable(table: &Table, path: &str, problems: &mut Vec<String>) {
    for (key, value) in table {
        match value {
            Value::Table(inner) => unreadable(inner, &format!("{path}{key}."), problems),
            Value::Array(all) => {
                let tables = all.iter().filter_map(Value::as_table);
                tables.for_each(|inner| unreadable(inner, &format!("{path}{key}."), problems));
            }
            Value::String(file) if key.ends_with("_file") || FILES.contains(&key.as_str()) => {
                if let Err(why) = fs::File::open(file) {
                    problems.push(format!("{path}{key}: {file} cannot be read: {why}"));
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

    use super::*;
    use crate::config::Validate;
    use schemars::JsonSchema;
    use serde::Deserialize;
    use std::net::SocketAddr;

    #[derive(Debug, Deserialize, JsonSchema)]
    #[serde(deny_unknown_fields)]
    #[expect(dead_code, reason = "it is only parsed")]
    struct Sample {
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

    impl Validate for Sample {
        fn validate(&self) -> Result<(), String> {
            let fits = self.limits.as_ref().is_none_or(|limits| limits.least <= limits.most);
            if fits { Ok(()) } else { Err("least is more than most".into()) }
        }
    }

    impl Documented for Sample {
        const SAMPLES: &[&str] =
            &["listen = \"0.0.0.0:1\"\nadmin = \"0.0.0.0:2\"\ntoken_file = \"/t\"\n[limits]\nleast = 1\nmost = 2\n"];
    }

    fn found(text: &str) -> Vec<String> {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        let own = file.path().display().to_string();
        fs::write(file.path(), text.replace("OWN", &own)).expect("writable");
        problems::<Sample>(file.path()).into_iter().map(|problem| problem.replace(&own, "OWN")).collect()
    }

    #[test]
    fn localhost_and_a_byte_order_mark_pass_the_check_and_load() {
        let text = "\u{feff}listen = 'localhost:9000'\nadmin = '0.0.0.0:2'\ntoken_file = 'OWN'\n";
        assert_eq!(found(text), Vec::<String>::new());
        let loaded: Sample = crate::config::deserialize(text).expect("valid");
        assert_eq!(loaded.listen.to_string(), "127.0.0.1:9000");
    }

    #[test]
    fn everything_that_is_wrong_is_named_at_once() {
        let good = "listen = \"0.0.0.0:1\"\nadmin = \"0.0.0.0:2\"\ntoken_file = \"OWN\"\n";
        assert_eq!(found(good), Vec::<String>::new());
        let bad = "listen = \"nowhere\"\ncolour = 1\ntoken_file = \"/no/such\"\n[limits]\nleast = \"one\"\nsome = 2\n";
        let expected = [
            "colour: unknown field `colour`",
            "limits.least: invalid type: string \"one\"",
            "limits.some: unknown field `some`",
            "limits.most is missing",
            "listen: invalid socket address",
            "admin is missing",
            "token_file: /no/such cannot be read",
        ];
        let bad = found(bad);
        assert_eq!(bad.len(), expected.len(), "{bad:#?}");
        for (problem, start) in bad.iter().zip(expected) {
            assert!(problem.starts_with(start), "{problem} should begin with {start}");
        }
        assert_eq!(found(&format!("{good}[limits]\nleast = 3\nmost = 2\n")), ["least is more than most"]);
        assert!(found("listen = \n")[0].contains("line 1"), "{:?}", found("listen = \n"));
    }
}
