//! Runs fuzz targets in ordinary tests, on their seeds and on a fixed, deterministic set of mutations of the seeds.
//!
//! A target is a function that takes arbitrary bytes, and panics if they reveal a bug. Each crate lists the targets for
//! its parsers in its `fuzz` module, which exists only for tests and for the fuzzer (`make fuzz`). The seeds of a
//! target are the files in `tests/fuzz/seeds/NAME`.

mod mutate;

use http::{HeaderName, HeaderValue, Request, request::Parts};
use mutate::Random;
use std::{fs, path::PathBuf, thread};

/// A fuzz target and its name, which is also the name of its seed directory.
pub type Target = (&'static str, fn(&[u8]));

/// The number of mutations that a test runs for each target. The slowest target takes a second or two.
const MUTATIONS_PER_TARGET: usize = 2_000;

/// Runs each target on its seeds and on mutations of them.
///
/// # Panics
/// Panics if a target panics, after printing the target's name and the input.
pub fn run_seeds_and_mutations(targets: &[Target]) {
    for (name, run) in targets {
        let seeds = seeds(name);
        let run_input = |bytes: &[u8]| {
            let _guard = PrintInputOnPanic { target: name, bytes };
            run(bytes);
        };

        seeds.iter().for_each(|seed| run_input(seed));
        let mut random = Random::new(1);
        for _ in 0..MUTATIONS_PER_TARGET {
            run_input(&mutate::mutate_random_seed(&seeds, &mut random));
        }
    }
}

/// The inputs in the target's directory, in the order of their names.
fn seeds(target: &str) -> Vec<Vec<u8>> {
    // Tests run in the directory of their package.
    let current_dir = std::env::current_dir().expect("the working directory is readable");
    let root =
        current_dir.ancestors().find(|dir| dir.join("Cargo.lock").exists()).expect("the package is in the workspace");
    let dir = root.join("tests/fuzz/seeds").join(target);
    let entries = fs::read_dir(&dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
    let mut files: Vec<PathBuf> = entries.map(|file| file.expect("a readable directory").path()).collect();
    files.sort_unstable();
    assert!(!files.is_empty(), "{} has no seeds", dir.display());
    files.iter().map(|file| fs::read(file).expect("a readable file")).collect()
}

/// Prints the input if the target panics.
struct PrintInputOnPanic<'i> {
    target: &'i str,
    bytes: &'i [u8],
}

impl Drop for PrintInputOnPanic<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("the target {} fails for this input:\n{}", self.target, self.bytes.escape_ascii());
        }
    }
}

/// Parses a fuzz input as an HTTP request: a line `METHOD URI`, a line for each header, an empty line, and the body.
/// Returns `None` if the HTTP server would reject the request before passing it to Bulkhead's code.
pub fn parse_request(input: &[u8]) -> Option<(Parts, &[u8])> {
    let mut rest = input;
    let (method, uri) = std::str::from_utf8(take_line(&mut rest)).ok()?.split_once(' ')?;
    let (mut head, ()) = Request::builder().method(method).uri(uri).body(()).ok()?.into_parts();
    loop {
        let header = take_line(&mut rest);
        if header.is_empty() {
            return Some((head, rest));
        }
        let colon = header.iter().position(|byte| *byte == b':')?;
        let name = HeaderName::from_bytes(&header[..colon]).ok()?;
        head.headers.append(name, HeaderValue::from_bytes(header[colon + 1..].trim_ascii()).ok()?);
    }
}

/// Removes the first line from `rest`, and returns it without its line terminator.
fn take_line<'i>(rest: &mut &'i [u8]) -> &'i [u8] {
    let end = rest.iter().position(|byte| *byte == b'\n').unwrap_or(rest.len());
    let line = &rest[..end];
    *rest = rest.get(end + 1..).unwrap_or_default();
    line.strip_suffix(b"\r").unwrap_or(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_is_parsed_as_request() {
        let (head, body) = parse_request(b"PUT /b/k?acl\nHost: a\r\nx-a:  1 \nX-A: 2\n\nbody\n").expect("a request");
        assert_eq!((head.method.as_str(), head.uri.query(), body), ("PUT", Some("acl"), &b"body\n"[..]));
        assert_eq!(head.headers.get_all("x-a").iter().collect::<Vec<_>>(), ["1", "2"]);
        for invalid_input in ["", "GET", "GET /\nno colon", "G\u{e4}T /"] {
            assert!(parse_request(invalid_input.as_bytes()).is_none(), "{invalid_input}");
        }
    }
}
