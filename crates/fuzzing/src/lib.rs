//! Runs fuzz targets in ordinary tests: on their seeds, and on a fixed number of mutations of them, the same in every run.
//!
//! A target is a function that takes any bytes, and panics if they reveal a fault. Each crate lists those for its parsers in its module `fuzz`, which
//! exists only for tests and for the fuzzer (`make fuzz`). The seeds of a target are the files in `tests/fuzz/seeds/NAME`.

mod mutate;

use http::{HeaderName, HeaderValue, Request, request::Parts};
use mutate::Random;
use std::{fs, path::PathBuf, thread};

/// A target with its name, which is that of its directory of seeds.
pub type Target = (&'static str, fn(&[u8]));

/// Mutations that a test tries for each target: a second or two for the slowest.
const MUTATIONS: usize = 2_000;

/// Runs each target on its seeds and on mutations of them.
///
/// # Panics
/// When a target does. Its name and the input are printed.
pub fn replay(targets: &[Target]) {
    for (name, run) in targets {
        let seeds = seeds(name);
        let try_out = |bytes: &[u8]| {
            let _shown = ShownOnPanic { target: name, bytes };
            run(bytes);
        };
        seeds.iter().for_each(|seed| try_out(seed));
        let mut random = Random::new(1);
        for _ in 0..MUTATIONS {
            try_out(&mutate::mutation(&seeds, &mut random));
        }
    }
}

/// The inputs in the target's directory, in the order of their names.
fn seeds(target: &str) -> Vec<Vec<u8>> {
    // Tests run in the directory of their package.
    let here = std::env::current_dir().expect("a test has a directory");
    let root = here.ancestors().find(|dir| dir.join("Cargo.lock").exists()).expect("the package is in the workspace");
    let dir = root.join("tests/fuzz/seeds").join(target);
    let listed = fs::read_dir(&dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
    let mut files: Vec<PathBuf> = listed.map(|file| file.expect("a readable directory").path()).collect();
    files.sort_unstable();
    assert!(!files.is_empty(), "{} has no seeds", dir.display());
    files.iter().map(|file| fs::read(file).expect("a readable file")).collect()
}

/// Prints the input if the target panics.
struct ShownOnPanic<'i> {
    target: &'i str,
    bytes: &'i [u8],
}

impl Drop for ShownOnPanic<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("the target {} fails for this input:\n{}", self.target, self.bytes.escape_ascii());
        }
    }
}

/// Reads a request from a target's input: `METHOD TARGET`, a line for each header, an empty line, and the body. `None` if a server would refuse it
/// before any of our code sees it.
pub fn request(input: &[u8]) -> Option<(Parts, &[u8])> {
    let mut rest = input;
    let (method, target) = std::str::from_utf8(line(&mut rest)).ok()?.split_once(' ')?;
    let (mut head, ()) = Request::builder().method(method).uri(target).body(()).ok()?.into_parts();
    loop {
        let header = line(&mut rest);
        if header.is_empty() {
            return Some((head, rest));
        }
        let colon = header.iter().position(|byte| *byte == b':')?;
        let name = HeaderName::from_bytes(&header[..colon]).ok()?;
        head.headers.append(name, HeaderValue::from_bytes(header[colon + 1..].trim_ascii()).ok()?);
    }
}

/// Takes the first line without its end.
fn line<'i>(rest: &mut &'i [u8]) -> &'i [u8] {
    let end = rest.iter().position(|byte| *byte == b'\n').unwrap_or(rest.len());
    let line = &rest[..end];
    *rest = rest.get(end + 1..).unwrap_or_default();
    line.strip_suffix(b"\r").unwrap_or(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_input_is_read_as_a_request() {
        let (head, body) = request(b"PUT /b/k?acl\nHost: a\r\nx-a:  1 \nX-A: 2\n\nbody\n").expect("a request");
        assert_eq!((head.method.as_str(), head.uri.query(), body), ("PUT", Some("acl"), &b"body\n"[..]));
        assert_eq!(head.headers.get_all("x-a").iter().collect::<Vec<_>>(), ["1", "2"]);
        for none in ["", "GET", "GET /\nno colon", "G\u{e4}T /"] {
            assert!(request(none.as_bytes()).is_none(), "{none}");
        }
    }
}
