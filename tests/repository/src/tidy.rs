//! The shape of the source tree, enforced: sizes, headers, import directions, names that stay in one crate.
//!
//! There is no exemption list: change the file, or the rule.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

const FILE_LINES_MAX: usize = 600;

/// The libraries that every server may use.
const SHARED: &str = "fuzzing model s3 policy service replica moves md5 pieces oidc";

/// The directory of each crate, and the crates of the workspace that it may depend on, in its tests too.
const CRATES: [(&str, &[&str]); 34] = [
    ("crates/fuzzing", &[]),
    ("crates/model", &["fuzzing"]),
    ("crates/md5", &[]),
    ("crates/pieces", &["fuzzing"]),
    ("crates/s3", &["fuzzing"]),
    ("crates/policy", &["fuzzing model s3"]),
    ("crates/service", &["fuzzing model"]),
    ("crates/replica", &["fuzzing model service"]),
    ("crates/oidc", &["fuzzing model service"]),
    ("crates/moves", &["model service"]),
    ("crates/s3-client", &["model service"]),
    ("crates/archive", &["fuzzing model service pieces s3-client"]),
    ("router", &["fuzzing model s3 service"]),
    // Only the executable depends on it, so that a change to the console recompiles neither the router nor the cell.
    ("console", &["model service s3-client router"]),
    ("dns", &["model service router"]),
    ("cell/limits", &[SHARED]),
    ("cell/index", &[SHARED, "cell-limits"]),
    ("cell/chunks", &[SHARED, "cell-limits"]),
    ("cell/admission", &[SHARED, "cell-limits"]),
    ("cell/ops", &[SHARED, "cell-limits cell-index cell-chunks cell-admission"]),
    ("cell/s3", &[SHARED, "cell-limits cell-index cell-admission cell-ops"]),
    ("cell/jobs", &[SHARED, "cell-limits cell-index cell-chunks cell-admission cell-ops"]),
    ("cell/admin", &[SHARED, "cell-limits cell-index cell-chunks cell-admission cell-ops cell-jobs"]),
    ("cell", &[SHARED, CELL, "router s3-client"]),
    // Only for operators, so that a change to their API recompiles neither the router nor the cell.
    ("control-plane/api", &["model"]),
    ("control-plane/hosting", &["api model service"]),
    ("control-plane/agent", &["api model service hosting worker"]),
    // Needs `replica` only to convert `StoreError` into `BackupError` for the control plane.
    ("control-plane/worker", &["api model service replica moves s3-client"]),
    ("control-plane", &["api fuzzing model service replica moves s3-client oidc hosting worker agent"]),
    ("control-plane/cli", &["api fuzzing model service replica moves control-plane hosting agent archive oidc"]),
    ("loadtest", &["api model"]),
    ("loadtest/drills", &["api model loadtest"]),
    // Only chooses which of them to be.
    (
        "bulkhead",
        &["service console router dns cell cell-index control-plane hosting agent worker cli loadtest drills"],
    ),
    // Tests only. The one place where a router, a cell and the load test's oracle meet.
    ("tests/simulation", &[SHARED, CELL, "api pieces cell router control-plane hosting worker cli loadtest"]),
];
const CELL: &str = "cell-limits cell-index cell-chunks cell-admission cell-ops cell-s3 cell-jobs cell-admin";

/// The dependencies in [`CRATES`] that only tests may have.
const TESTS_ONLY: [(&str, &str); 2] = [("control-plane", "agent"), ("control-plane/agent", "worker")];

/// The roles of files in a subject of the control plane, by level. A file may use its own role and lower levels.
const ROLES: [&[&str]; 5] =
    [&["endpoints", "record", "command"], &["read", "rules"], &["apply"], &["plan"], &["api", "controller"]];

/// Names that only `crates/replica` may use.
const REPLICA_ONLY: [&str; 3] = ["openraft", "raft_log", "rocksdb"];

/// Parts of the paths that only the executable may embed.
const EMBEDDED: [&str; 2] = ["/web/", "runbooks.md"];

/// The usual names of variables and fields that hold an error or its text.
const ERROR_TEXT_NAMES: [&str; 7] = ["why", "reason", "cause", "trouble", "error", "failure", "message"];

struct Source {
    /// Relative to the workspace root, with `/`.
    path: String,
    text: String,
}

impl Source {
    /// The lines of code that satisfy `breaks`, as `path:line`. Comments are skipped.
    fn code_lines(&self, breaks: impl Fn(&str) -> bool) -> Vec<String> {
        let is_code = |line: &str| !line.trim_start().starts_with("//");
        let numbered = self.text.lines().enumerate();
        numbered
            .filter(|(_, line)| is_code(line) && breaks(line))
            .map(|(at, line)| format!("{}:{}: {}", self.path, at + 1, line.trim()))
            .collect()
    }
}

/// The workspace root, found from the package's directory, where cargo runs tests. The path at compile time may be that of another clone.
fn root() -> PathBuf {
    let root = Path::new("../..").canonicalize().expect("the workspace root exists");
    assert!(root.join("Cargo.lock").exists(), "{} is not the workspace", root.display());
    root
}

fn sources() -> Vec<Source> {
    let root = root();
    let mut sources = Vec::new();
    for dir in
        ["crates", "router", "dns", "console", "cell", "control-plane", "loadtest", "bulkhead", "benchmarks", "tests"]
    {
        collect(&root, &root.join(dir), "rs", &mut sources);
    }
    assert!(sources.len() > 20, "only {} sources found: the walk is broken", sources.len());
    sources
}

fn collect(root: &Path, dir: &Path, extension: &str, into: &mut Vec<Source>) {
    for entry in fs::read_dir(dir).expect("a directory of the workspace is readable") {
        let path = entry.expect("a directory entry is readable").path();
        if path.is_dir() {
            if path.file_name().is_some_and(|name| name != "target") {
                collect(root, &path, extension, into);
            }
        } else if path.extension().is_some_and(|found| found == extension) {
            let relative = path.strip_prefix(root).expect("below the root").to_string_lossy().into_owned();
            let text = fs::read_to_string(&path).expect("a source is UTF-8");
            into.push(Source { path: relative, text });
        }
    }
}

/// Whether a line of code names the crate `name`: `name::…` or `use name…`, not a longer word around it.
fn names_crate(line: &str, name: &str) -> bool {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    line.match_indices(name).any(|(at, _)| {
        let before = &line[..at];
        let after = &line[at + name.len()..];
        let whole = !before.ends_with(is_word) && !after.starts_with(is_word);
        whole && (after.starts_with("::") || before.trim_start() == "use ")
    })
}

#[track_caller]
fn assert_none(rule: &str, broken: &[String]) {
    assert!(broken.is_empty(), "{rule}:\n  {}", broken.join("\n  "));
}

#[test]
fn no_file_passes_600_lines() {
    let lines = sources().into_iter().map(|source| (source.text.lines().count(), source.path));
    let broken: Vec<_> =
        lines.filter(|(n, _)| *n > FILE_LINES_MAX).map(|(n, path)| format!("{path}: {n} lines")).collect();
    assert_none("a file stays within 600 lines, tests included", &broken);
}

#[test]
fn every_module_says_what_it_is_for() {
    let silent = sources().into_iter().filter(|source| !source.text.starts_with("//!"));
    assert_none("a module opens with //! and its purpose", &silent.map(|source| source.path).collect::<Vec<_>>());
}

#[test]
fn crates_depend_only_in_the_allowed_direction() {
    let manifests =
        sources().into_iter().filter_map(|source| Some(source.path.strip_suffix("/src/lib.rs")?.to_owned()));
    let mut broken: Vec<_> = manifests.filter(|dir| CRATES.iter().all(|(known, _)| known != dir)).collect();
    for (dir, allowed) in CRATES {
        let manifest = fs::read_to_string(root().join(dir).join("Cargo.toml")).expect("a crate has a manifest");
        let named = manifest.lines().filter_map(|line| line.strip_prefix("bulkhead-")?.split(['.', ' ']).next());
        let is_allowed = |name: &&str| allowed.iter().flat_map(|names| names.split(' ')).any(|one| one == *name);
        broken.extend(named.filter(|name| !is_allowed(name)).map(|name| format!("{dir} depends on {name}")));
    }
    assert_none("a crate is listed in CRATES, with all that it depends on", &broken);
}

#[test]
fn some_crates_meet_only_in_tests() {
    for (dir, name) in TESTS_ONLY {
        let manifest = fs::read_to_string(root().join(dir).join("Cargo.toml")).expect("a crate has a manifest");
        let mut sections = manifest.split("\n[").filter(|section| !section.starts_with("dev-dependencies]"));
        let dependency = format!("\nbulkhead-{name}");

        assert!(!sections.any(|section| section.contains(&dependency)), "only the tests of {dir} may depend on {name}");
    }
}

#[test]
fn the_simulation_is_a_test_and_no_library() {
    let library = root().join("tests/simulation/src/lib.rs");
    assert!(!library.exists(), "a server crate could reach another one through {}", library.display());
}

/// Every path in some code, with the braces of `use` expanded.
fn paths(code: &str) -> Vec<Vec<&str>> {
    let mut found = Vec::new();
    let mut open = Vec::<Vec<&str>>::new();
    let mut path = Vec::new();
    let mut rest = code;
    while let Some(first) = rest.chars().next() {
        let word = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
        let (token, after) = rest.split_at(word.max(first.len_utf8()));
        rest = after.strip_prefix("::").unwrap_or(after);
        if word > 0 {
            path.extend(Some(token).filter(|token| *token != "self"));
            if rest.len() == after.len() {
                found.push(std::mem::replace(&mut path, open.last().cloned().unwrap_or_default()));
            }
        } else if first == '{' {
            open.push(path.clone());
        } else if !first.is_whitespace() {
            open.truncate(open.len().saturating_sub(usize::from(first == '}')));
            path = open.last().cloned().unwrap_or_default();
        }
    }
    found
}

/// A file of the control plane, without its tests.
struct Module {
    file: String,
    path: Vec<String>,
    code: String,
}

impl Module {
    fn all() -> Vec<Self> {
        let module = |Source { path: file, text }| {
            let name = file.strip_prefix("control-plane/src/")?.strip_suffix(".rs")?.trim_end_matches("/mod");
            let is_test =
                |part: &str| part.ends_with("tests") || ["testing", "golden", "fuzz", "model"].contains(&part);
            let path: Vec<String> = name.split('/').map(str::to_owned).collect();
            let lines = text.lines().take_while(|line| *line != "mod tests {");
            let code = lines.filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n");
            (!name.split('/').any(is_test) && name != "lib").then(|| Self { file: file.clone(), path, code })
        };
        let all: Vec<_> = sources().into_iter().filter_map(module).collect();
        assert!(all.len() > 100, "only {} modules of the control plane found", all.len());
        all
    }

    /// What the file refers to in its own crate, as paths from the crate's root.
    fn uses(&self) -> Vec<Vec<String>> {
        let mut imported = BTreeMap::<&str, Vec<String>>::new();
        let mut all = Vec::new();
        for path in paths(&self.code) {
            let up = path.iter().take_while(|part| **part == "super").count();
            let (base, rest) = match path.split_first() {
                Some((&"crate", rest)) => (&[][..], rest),
                Some((&"super", _)) => (&self.path[..self.path.len().saturating_sub(up)], &path[up..]),
                Some((first, rest)) if !rest.is_empty() && imported.contains_key(first) => (&imported[first][..], rest),
                Some(_) | None => continue,
            };
            let whole: Vec<String> = base.iter().cloned().chain(rest.iter().map(|part| (*part).to_owned())).collect();
            if let Some(last) = rest.last() {
                imported.entry(last).or_insert_with(|| whole.clone());
            }
            all.push(whole);
        }
        all
    }
}

/// The folder or top-level file of a path in the control plane, and the rest of the path. Each kind of transfer is a folder of its own.
fn folder(path: &[String]) -> (String, &[String]) {
    let depth = if path.first().is_some_and(|first| first == "transfers") { 2 } else { 1 };
    let (folder, rest) = path.split_at(depth.min(path.len()));
    (folder.join("/"), rest)
}

#[test]
fn the_folders_of_the_control_plane_import_each_other_in_no_cycle() {
    let mut imports = BTreeMap::<(String, String), String>::new();
    for module in Module::all() {
        for path in module.uses() {
            for (from, to) in [
                (folder(&module.path).0, folder(&path).0),
                (module.path[0].clone(), path.first().cloned().unwrap_or_default()),
            ] {
                if from != to {
                    imports.insert((from, to), module.file.clone());
                }
            }
        }
    }
    assert!(imports.contains_key(&("transfers/standbys".into(), "transfers/moves".into())), "imports are not found");
    // An import is on a cycle only if its source is imported and its target imports.
    for _ in 0..imports.len() {
        let (sources, targets): (BTreeSet<_>, BTreeSet<_>) = imports.keys().cloned().unzip();
        imports.retain(|(from, to), _| targets.contains(from) && sources.contains(to));
    }
    let mut broken: Vec<_> = imports
        .iter()
        .map(|((from, to), file)| (!imports.contains_key(&(to.clone(), from.clone())), format!("{file} imports {to}")))
        .collect();
    broken.sort();
    assert_none(
        "no cycle; the mutual imports are listed first",
        &broken.into_iter().map(|(_, line)| line).collect::<Vec<_>>(),
    );
}

#[test]
fn the_files_of_a_subject_import_only_lower_roles() {
    let role = |path: &[String]| {
        let (folder, rest) = folder(path);
        let name = rest.first().filter(|_| !["directory", "context"].contains(&folder.as_str()))?.clone();
        Some((ROLES.iter().position(|level| level.contains(&name.as_str()))?, name))
    };
    let mut broken = Vec::new();
    for module in Module::all() {
        let Some((level, own)) = role(&module.path) else { continue };
        for (used_level, used) in module.uses().iter().filter_map(|path| role(path)) {
            if used_level > level || used_level == ROLES.len() - 1 && used != own {
                broken.push(format!("{} imports {used}", module.file));
            }
        }
        let is_impure = |path: &Vec<&str>| path.contains(&"Context") || path.starts_with(&["tokio"]);
        if ["apply", "rules"].contains(&own.as_str()) && paths(&module.code).iter().any(is_impure) {
            broken.push(format!("{} uses Context or tokio", module.file));
        }
    }
    assert_none("api | controller -> plan -> apply -> read, rules -> record, command, endpoints", &broken);
}

#[test]
fn only_the_executable_embeds_the_console_and_the_runbooks() {
    let embeds = |line: &str| line.contains("include_") && EMBEDDED.iter().any(|path| line.contains(path));
    let mut broken: Vec<_> = sources().iter().flat_map(|source| source.code_lines(embeds)).collect();

    let build_scripts = CRATES.iter().map(|(dir, _)| format!("{dir}/build.rs"));
    broken.extend(build_scripts.filter(|script| script != "bulkhead/build.rs" && root().join(script).exists()));

    assert_none("embed these files in bulkhead/build.rs, so that editing them recompiles no library", &broken);
}

#[test]
fn only_replica_names_raft_and_rocksdb() {
    let outside = sources().into_iter().filter(|source| !source.path.starts_with("crates/replica/"));
    let names = |line: &str| REPLICA_ONLY.iter().any(|name| names_crate(line, name));
    let broken: Vec<_> = outside.flat_map(|source| source.code_lines(names)).collect();
    assert_none("openraft, raft-log and rocksdb are named in crates/replica alone", &broken);
}

#[test]
fn files_are_renamed_by_one_helper() {
    // The chunk store has its own disk interface, and the load test and the manual pages store nothing that must last.
    let others = ["crates/service/src/durable.rs", "cell/chunks/src/", "loadtest/", "bulkhead/src/pages.rs"];
    let word = ["fs::", "rename("].concat();
    let checked = sources().into_iter().filter(|source| !others.iter().any(|other| source.path.starts_with(other)));
    let broken: Vec<_> = checked.flat_map(|source| source.code_lines(|line| line.contains(&word))).collect();
    assert_none("use the module `durable` of crates/service, which also syncs the directory", &broken);
}

/// Whether a line searches an error text, or compares it with a literal or a constant. Goes by the variable's name.
fn matches_wording(line: &str) -> bool {
    ERROR_TEXT_NAMES.iter().flat_map(|name| line.match_indices(name)).any(|(at, name)| {
        let conversions = [".to_string()", ".as_ref()", ".as_str()", ".as_deref()"];
        let rest = conversions.iter().fold(&line[at + name.len()..], |rest, call| rest.trim_start_matches(call));

        let searches = [".contains(", ".starts_with(", ".ends_with(", ".strip_prefix(", ".strip_suffix("];
        let is_search = searches.iter().any(|call| rest.starts_with(call));

        let operand = rest.strip_prefix(" == ").or_else(|| rest.strip_prefix(" != ")).unwrap_or_default();
        let operand = operand.trim_start_matches("Some(");
        let is_constant = operand.chars().take_while(|c| c.is_ascii_uppercase() || *c == '_').count() > 2;

        !line[..at].ends_with(char::is_alphanumeric) && (is_search || is_constant || operand.starts_with('"'))
    })
}

#[test]
fn only_one_module_matches_the_wording_of_errors() {
    for line in [r#"if why.contains("stale")"#, "error.to_string().starts_with(X)", "one.why.as_deref() != Some(DONE)"]
    {
        assert!(matches_wording(line), "{line}");
    }
    for line in ["error.code == UNAVAILABLE", "failure == Failure::Moved", "errors.contains(&id)"] {
        assert!(!matches_wording(line), "{line}");
    }

    // The load test checks the product from outside, as tests do.
    let is_test = |part: &str| part.contains("test") || ["benchmarks", "examples"].contains(&part);
    let mut broken = Vec::new();
    for Source { path, text } in sources() {
        if !path.split('/').any(is_test) && path != "crates/model/src/error_text.rs" {
            let product = text.split("\nmod tests {").next().unwrap_or_default().to_owned();
            broken.extend(Source { path, text: product }.code_lines(matches_wording));
        }
    }
    assert_none("branch on a type or code, or translate the text in crates/model/src/error_text.rs", &broken);
}

#[test]
fn unfinished_work_has_a_reference() {
    // Assembled here, so that this file does not break its own rule.
    let words = [["TO", "DO"].concat(), ["FIX", "ME"].concat()];
    let mut broken = Vec::new();
    for source in sources() {
        for (at, line) in source.text.lines().enumerate() {
            if words.iter().any(|word| line.contains(word.as_str()) && !line.contains(&format!("{word}(#"))) {
                broken.push(format!("{}:{}", source.path, at + 1));
            }
        }
    }
    assert_none("unfinished work is written with a reference, as in WORD(#12)", &broken);
}

#[test]
fn nothing_is_stubbed_or_ignored() {
    let words = [["to", "do!("].concat(), ["unimple", "mented!("].concat(), ["#[ig", "nore"].concat()];
    let is_stub = |line: &str| words.iter().any(|word| line.contains(word.as_str()));
    let broken: Vec<_> = sources().into_iter().flat_map(|source| source.code_lines(is_stub)).collect();
    assert_none("no stubs, no ignored tests", &broken);
}

#[test]
fn nothing_remembers_where_it_was_compiled() {
    let word = ["CARGO_MANI", "FEST_DIR"].concat();
    let broken: Vec<_> =
        sources().into_iter().flat_map(|source| source.code_lines(|line| line.contains(&word))).collect();
    assert_none("a test finds files from its package's directory: another clone may have compiled it", &broken);
}

#[test]
fn the_documents_a_stranger_needs_are_there_and_short() {
    let read = |file: &str| fs::read_to_string(root().join(file)).unwrap_or_else(|error| panic!("{file}: {error}"));
    for (file, lines_max) in [
        ("README.md", 100),
        ("ARCHITECTURE.md", 300),
        ("LICENSE", usize::MAX),
        ("docs/internals/invariants.md", usize::MAX),
        ("docs/reference/s3.md", usize::MAX),
        ("docs/operators/cells.md", usize::MAX),
    ] {
        let lines = read(file).lines().count();
        assert!((1..=lines_max).contains(&lines), "{file} has {lines} lines, allowed are 1 to {lines_max}");
    }
}

/// The names of the tests for each guarantee in the list of invariants.
fn evidence(invariants: &str) -> Vec<Vec<&str>> {
    let rows = invariants.lines().filter(|line| line.starts_with("| P"));
    let cells = rows.filter_map(|row| row.trim_end_matches('|').rsplit('|').next());
    let evidence: Vec<_> = cells.map(|cell| cell.split('`').skip(1).step_by(2).collect()).collect();
    assert!(evidence.len() > 20, "only {} guarantees were found in the tables", evidence.len());
    evidence
}

#[test]
fn every_test_named_as_evidence_exists() {
    let invariants = fs::read_to_string(root().join("docs/internals/invariants.md")).expect("the document is there");
    let mut sources = sources();
    collect(&root(), &root().join("tests/e2e"), "py", &mut sources);

    // A test is a function, or a string in a table of cases.
    let mut defined = BTreeSet::new();
    for Source { text, .. } in &sources {
        for keyword in ["fn ", "def ", "def test_"] {
            defined.extend(text.split(keyword).skip(1).filter_map(|rest| rest.split('(').next()));
        }
        defined.extend(text.split('"'));
    }

    let names = evidence(&invariants).into_iter().flatten();
    let missing: Vec<String> = names.filter(|name| !defined.contains(name)).map(str::to_owned).collect();
    assert_none("a test named in docs/internals/invariants.md exists", &missing);
}

#[test]
fn ci_runs_a_test_for_every_guarantee() {
    let invariants = fs::read_to_string(root().join("docs/internals/invariants.md")).expect("the document is there");
    let mut sources = Vec::new();
    collect(&root(), &root().join("tests/e2e"), "py", &mut sources);

    let mut release_tests = BTreeSet::new();
    for Source { text, .. } in &sources {
        let is_release_file = text.lines().any(|line| line.starts_with("pytestmark") && line.contains("mark.release"));
        for item in text.split("\n\n\n") {
            if let Some((decorators, function)) = item.split_once("def test_")
                && (is_release_file || decorators.contains("@pytest.mark.release"))
            {
                release_tests.extend(function.split('(').next());
            }
        }
    }

    let is_release_test = |name: &&str| release_tests.contains(name.strip_prefix("test_").unwrap_or(name));
    let guarantees = evidence(&invariants).into_iter().filter(|tests| tests.iter().all(is_release_test));
    let uncovered: Vec<String> = guarantees.map(|tests| tests.join(", ")).collect();
    assert_none("each guarantee in docs/internals/invariants.md has a test without the marker `release`", &uncovered);
}
