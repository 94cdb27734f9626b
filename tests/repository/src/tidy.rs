//! Enforces the conventions of the source tree: file sizes, module headers, the direction of imports, and dependencies
//! that only one crate may use.
//!
//! There is no exemption list: change the file, or the rule.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

const FILE_LINES_MAX: usize = 600;

/// The libraries that every server may use.
const SHARED_CRATES: &str = "fuzzing model s3 policy service raft-store transfer md5 pieces oidc";

/// The directory of each crate, and the workspace crates that it and its tests may depend on.
const ALLOWED_DEPENDENCIES: [(&str, &[&str]); 39] = [
    ("crates/fuzzing", &[]),
    ("crates/model", &["fuzzing"]),
    ("crates/md5", &[]),
    ("crates/no-histogram", &[]),
    ("crates/pieces", &["fuzzing"]),
    ("crates/s3", &["fuzzing"]),
    ("crates/policy", &["fuzzing model s3"]),
    ("crates/service", &["fuzzing model"]),
    ("crates/raft-store", &["fuzzing model service"]),
    ("crates/oidc", &["fuzzing model service"]),
    ("crates/transfer", &["model service"]),
    ("crates/s3-client", &["model service"]),
    ("crates/archive", &["fuzzing model service pieces s3-client"]),
    ("crates/import", &["fuzzing model s3 policy service s3-client"]),
    ("router", &["fuzzing model s3 service"]),
    // Only the executable depends on the console, so that a change to it recompiles neither the router nor the cell.
    ("router/console", &["model service s3-client router"]),
    ("router/dns", &["model service router"]),
    ("cell/limits", &[SHARED_CRATES]),
    ("cell/index", &[SHARED_CRATES, "cell-limits"]),
    ("cell/index/testing", &["model raft-store cell-index"]),
    ("cell/chunks", &[SHARED_CRATES, "cell-limits"]),
    ("cell/admission", &[SHARED_CRATES, "cell-limits"]),
    ("cell/ops", &[SHARED_CRATES, "cell-limits cell-index cell-chunks cell-admission index-testing"]),
    ("cell/s3", &[SHARED_CRATES, "cell-limits cell-index cell-admission cell-ops"]),
    ("cell/jobs", &[SHARED_CRATES, "cell-limits cell-index cell-chunks cell-admission cell-ops index-testing"]),
    ("cell/transfer", &[SHARED_CRATES, "cell-limits cell-index cell-chunks cell-ops index-testing"]),
    (
        "cell/admin",
        &[
            SHARED_CRATES,
            "cell-limits cell-index cell-chunks cell-admission cell-ops cell-jobs cell-transfer index-testing",
        ],
    ),
    ("cell", &[SHARED_CRATES, CELL_CRATES, "router s3-client"]),
    // The router and the cell do not depend on this crate, so that a change to the operator API recompiles neither.
    ("control-plane/api", &["model"]),
    ("control-plane/hosting", &["api model service"]),
    ("control-plane/agent", &["api model service hosting worker"]),
    // Needs `raft-store` only to convert `StoreError` into `BackupError` for the control plane.
    ("control-plane/worker", &["api fuzzing model service raft-store transfer s3-client"]),
    ("control-plane", &["api fuzzing model service raft-store transfer s3-client oidc hosting worker agent"]),
    (
        "control-plane/cli",
        &["api fuzzing model service raft-store transfer control-plane hosting agent archive import oidc s3-client"],
    ),
    // It only wires the servers together in one process.
    ("bulkhead/server", &["api model service raft-store cell-limits cell router control-plane hosting agent cli"]),
    ("loadtest", &["api model"]),
    ("loadtest/drills", &["api model loadtest"]),
    // The executable only dispatches to one of these programs.
    (
        "bulkhead",
        &["service console router dns cell cell-index control-plane hosting agent worker cli server loadtest drills"],
    ),
    // Only this test crate may combine the router, the cell and the load test's consistency checker.
    (
        "tests/simulation",
        &[SHARED_CRATES, CELL_CRATES, "api pieces cell router control-plane hosting worker cli import loadtest"],
    ),
];
const CELL_CRATES: &str = "cell-limits cell-index cell-chunks cell-admission cell-ops cell-s3 cell-jobs cell-transfer cell-admin index-testing";

/// The dependencies in [`ALLOWED_DEPENDENCIES`] that are allowed only as dev-dependencies.
const TEST_ONLY_DEPENDENCIES: [(&str, &str); 2] = [("control-plane", "agent"), ("control-plane/agent", "worker")];

/// The conventional file names within each module of the control plane, called roles, grouped into layers from the
/// lowest up. A file may import files whose role is in its own or a lower layer, except that the two roles of the top
/// layer may not import each other.
const ROLE_LAYERS: [&[&str]; 5] =
    [&["endpoints", "record", "command"], &["read", "rules"], &["apply"], &["plan"], &["api", "controller"]];

/// The external crates that only `crates/raft-store` may use.
const RAFT_STORE_ONLY_CRATES: [&str; 3] = ["openraft", "raft_log", "rocksdb"];

/// Path fragments of the files that only the `bulkhead` executable may embed with `include_str!` or `include_bytes!`.
const EMBEDDED_PATHS: [&str; 2] = ["/web/", "runbooks.md"];

/// The usual names of variables and fields that hold an error or its text.
const ERROR_TEXT_NAMES: [&str; 7] = ["why", "reason", "cause", "trouble", "error", "failure", "message"];

pub struct SourceFile {
    /// Relative to the workspace root, with `/`.
    pub path: String,
    pub text: String,
}

impl SourceFile {
    /// The lines of code that satisfy `is_violation`, as `path:line`. Comments are skipped.
    pub fn violating_lines(&self, is_violation: impl Fn(&str) -> bool) -> Vec<String> {
        let is_code = |line: &str| !line.trim_start().starts_with("//");
        let numbered_lines = self.text.lines().enumerate();
        numbered_lines
            .filter(|(_, line)| is_code(line) && is_violation(line))
            .map(|(index, line)| format!("{}:{}: {}", self.path, index + 1, line.trim()))
            .collect()
    }
}

/// Returns the workspace root, found from the package's directory, in which cargo runs tests. A path fixed at compile
/// time could be wrong, because another checkout may have built the test binary.
pub fn workspace_root() -> PathBuf {
    let workspace_root = Path::new("../..").canonicalize().expect("the workspace root exists");
    assert!(workspace_root.join("Cargo.lock").exists(), "{} is not the workspace", workspace_root.display());
    workspace_root
}

/// Reads a file whose path is relative to the workspace root.
pub fn read(file: &str) -> String {
    fs::read_to_string(workspace_root().join(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
}

/// Reads the files in a directory of the workspace that have one of these extensions. Skips hidden files and builds.
pub fn read_files(dir: &str, extensions: &[&str]) -> Vec<SourceFile> {
    let mut files = Vec::new();
    for entry in fs::read_dir(workspace_root().join(dir)).expect("a directory of the workspace is readable") {
        let file = entry.expect("a directory entry is readable").path();
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        if name == "target" || name.starts_with('.') {
            continue;
        }

        let path = Path::new(dir).join(&*name).to_string_lossy().into_owned();
        if file.is_dir() {
            files.extend(read_files(&path, extensions));
        } else if file.extension().is_some_and(|actual| extensions.iter().any(|extension| actual == *extension)) {
            files.push(SourceFile { text: read(&path), path });
        }
    }
    files
}

pub fn sources() -> Vec<SourceFile> {
    let dirs = ["crates", "router", "cell", "control-plane", "loadtest", "bulkhead", "tests"];
    let sources: Vec<_> = dirs.into_iter().flat_map(|dir| read_files(dir, &["rs"])).collect();
    assert!(sources.len() > 20, "only {} source files were found; the directory traversal is broken", sources.len());
    sources
}

/// Whether a line of code refers to the crate `name`, as `name::…` or `use name…`. The name must be a whole word.
fn references_crate(line: &str, name: &str) -> bool {
    let is_word_char = |c: char| c.is_alphanumeric() || c == '_';
    line.match_indices(name).any(|(index, _)| {
        let before = &line[..index];
        let after = &line[index + name.len()..];
        let is_whole_word = !before.ends_with(is_word_char) && !after.starts_with(is_word_char);
        is_whole_word && (after.starts_with("::") || before.trim_start() == "use ")
    })
}

#[track_caller]
pub fn assert_no_violations(rule: &str, violations: &[String]) {
    assert!(violations.is_empty(), "{rule}:\n  {}", violations.join("\n  "));
}

/// Checks that no line of code satisfies `is_violation` in the files whose path satisfies `is_checked`.
#[track_caller]
pub fn assert_no_line(rule: &str, is_checked: impl Fn(&str) -> bool, is_violation: impl Fn(&str) -> bool) {
    let checked_sources = sources().into_iter().filter(|source| is_checked(&source.path));
    let violations: Vec<_> = checked_sources.flat_map(|source| source.violating_lines(&is_violation)).collect();
    assert_no_violations(rule, &violations);
}

#[test]
fn no_file_exceeds_600_lines() {
    let lines = sources().into_iter().map(|source| (source.text.lines().filter(is_code).count(), source.path));
    let violations: Vec<_> =
        lines.filter(|(n, _)| *n > FILE_LINES_MAX).map(|(n, path)| format!("{path}: {n} lines")).collect();
    assert_no_violations(
        "a file stays within 600 lines, tests included, not counting blank lines and comments",
        &violations,
    );
}

fn is_code(line: &&str) -> bool {
    !line.trim().is_empty() && !line.trim_start().starts_with("//")
}

/// Whether a line declares several variables from a tuple literal, as in `let (a, b) = (x, y);`.
fn declares_tuple_of_variables(line: &str) -> bool {
    let values = line.trim().strip_prefix("let (").and_then(|rest| rest.split_once(") = (")?.1.strip_suffix(");"));

    // In `(0..n).unzip()`, the first parenthesis closes before the end.
    let track_depth = |depth: u32, character| match character {
        '(' => Some(depth + 1),
        ')' => depth.checked_sub(1),
        _ => Some(depth),
    };
    values.is_some_and(|values| values.chars().try_fold(0, track_depth).is_some())
}

#[test]
fn each_statement_declares_one_variable() {
    assert!(declares_tuple_of_variables("    let (a, b) = (f(1), 2);"));
    assert!(!declares_tuple_of_variables("    let (a, b) = (0..n).unzip();"));

    assert_no_line("declare unrelated variables in separate statements", |_| true, declares_tuple_of_variables);
}

#[test]
fn comments_fit_in_120_columns() {
    let mut violations = Vec::new();
    for source in sources() {
        for (index, line) in source.text.lines().enumerate() {
            let is_table_row = line.ends_with('|');
            if line.trim_start().starts_with("//") && line.chars().count() > 120 && !is_table_row {
                violations.push(format!("{}:{}", source.path, index + 1));
            }
        }
    }
    assert_no_violations("wrap comments at 120 columns", &violations);
}

#[test]
fn every_module_has_a_header_comment() {
    let undocumented = sources().into_iter().filter(|source| !source.text.starts_with("//!"));
    assert_no_violations(
        "a module opens with //! and its purpose",
        &undocumented.map(|source| source.path).collect::<Vec<_>>(),
    );
}

#[test]
fn crates_depend_only_in_the_allowed_direction() {
    let crate_dirs =
        sources().into_iter().filter_map(|source| Some(source.path.strip_suffix("/src/lib.rs")?.to_owned()));
    let mut violations: Vec<_> =
        crate_dirs.filter(|dir| ALLOWED_DEPENDENCIES.iter().all(|(listed_dir, _)| listed_dir != dir)).collect();
    for (dir, allowed) in ALLOWED_DEPENDENCIES {
        let manifest = read(&format!("{dir}/Cargo.toml"));
        let dependencies = manifest.lines().filter_map(|line| line.strip_prefix("bulkhead-")?.split(['.', ' ']).next());
        let is_allowed =
            |name: &&str| allowed.iter().flat_map(|names| names.split(' ')).any(|allowed_name| allowed_name == *name);
        violations.extend(dependencies.filter(|name| !is_allowed(name)).map(|name| format!("{dir} depends on {name}")));
    }

    assert_no_violations("a crate is listed in CRATES, with all that it depends on", &violations);
}

#[test]
fn test_only_dependencies_are_dev_dependencies() {
    let test_helpers = ALLOWED_DEPENDENCIES.map(|(dir, _)| (dir, "index-testing"));
    for (dir, name) in TEST_ONLY_DEPENDENCIES.into_iter().chain(test_helpers) {
        let manifest = read(&format!("{dir}/Cargo.toml"));
        let mut sections = manifest.split("\n[").filter(|section| !section.starts_with("dev-dependencies]"));
        let dependency = format!("\nbulkhead-{name}");

        assert!(!sections.any(|section| section.contains(&dependency)), "only the tests of {dir} may depend on {name}");
    }
}

#[test]
fn simulation_crate_has_no_library() {
    let library = workspace_root().join("tests/simulation/src/lib.rs");
    assert!(!library.exists(), "a server crate could reach another one through {}", library.display());
}

/// Returns every Rust path (`a::b::c`) in `code`, with the braces of `use` declarations expanded.
fn parse_rust_paths(code: &str) -> Vec<Vec<&str>> {
    let mut all_paths = Vec::new();
    let mut prefixes = Vec::<Vec<&str>>::new();
    let mut path = Vec::new();
    let mut rest = code;
    while let Some(first_char) = rest.chars().next() {
        let word_len = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
        let (token, after) = rest.split_at(word_len.max(first_char.len_utf8()));
        rest = after.strip_prefix("::").unwrap_or(after);
        if word_len > 0 {
            path.extend(Some(token).filter(|token| *token != "self"));
            if rest.len() == after.len() {
                all_paths.push(std::mem::replace(&mut path, prefixes.last().cloned().unwrap_or_default()));
            }
        } else if first_char == '{' {
            prefixes.push(path.clone());
        } else if !first_char.is_whitespace() {
            prefixes.truncate(prefixes.len().saturating_sub(usize::from(first_char == '}')));
            path = prefixes.last().cloned().unwrap_or_default();
        }
    }

    all_paths
}

/// A source file of the control plane, without its tests.
struct ControlPlaneModule {
    file: String,
    path: Vec<String>,
    code: String,
}

impl ControlPlaneModule {
    fn load_all() -> Vec<Self> {
        let module = |SourceFile { path: file, text }| {
            let name = file.strip_prefix("control-plane/src/")?.strip_suffix(".rs")?.trim_end_matches("/mod");
            let is_test =
                |part: &str| part.ends_with("tests") || ["testing", "golden", "fuzz", "model"].contains(&part);
            let path: Vec<String> = name.split('/').map(str::to_owned).collect();
            let lines = text.lines().take_while(|line| *line != "mod tests {");
            let code = lines.filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n");
            (!name.split('/').any(is_test) && name != "lib").then(|| Self { file: file.clone(), path, code })
        };

        let modules: Vec<_> = sources().into_iter().filter_map(module).collect();
        assert!(modules.len() > 100, "only {} modules of the control plane found", modules.len());
        modules
    }

    /// The items of its own crate that the file refers to, as paths from the crate's root.
    fn used_paths(&self) -> Vec<Vec<String>> {
        let mut imported = BTreeMap::<&str, Vec<String>>::new();
        let mut used_paths = Vec::new();
        for path in parse_rust_paths(&self.code) {
            let super_count = path.iter().take_while(|part| **part == "super").count();
            let (base, rest) = match path.split_first() {
                Some((&"crate", rest)) => (&[][..], rest),
                Some((&"super", _)) => {
                    (&self.path[..self.path.len().saturating_sub(super_count)], &path[super_count..])
                }
                Some((first, rest)) if !rest.is_empty() && imported.contains_key(first) => (&imported[first][..], rest),
                Some(_) | None => continue,
            };

            let full_path: Vec<String> =
                base.iter().cloned().chain(rest.iter().map(|part| (*part).to_owned())).collect();
            if let Some(last) = rest.last() {
                imported.entry(last).or_insert_with(|| full_path.clone());
            }
            used_paths.push(full_path);
        }

        used_paths
    }
}

/// Splits a module path in the control plane into its top-level folder or file and the rest. Each subfolder of
/// `transfers` counts as a separate folder.
fn split_folder(path: &[String]) -> (String, &[String]) {
    let depth = if path.first().is_some_and(|first| first == "transfers") { 2 } else { 1 };
    let (folder, rest) = path.split_at(depth.min(path.len()));
    (folder.join("/"), rest)
}

#[test]
fn control_plane_folders_have_no_import_cycles() {
    let mut imports = BTreeMap::<(String, String), String>::new();
    for module in ControlPlaneModule::load_all() {
        for path in module.used_paths() {
            for (from, to) in [
                (split_folder(&module.path).0, split_folder(&path).0),
                (module.path[0].clone(), path.first().cloned().unwrap_or_default()),
            ] {
                if from != to {
                    imports.insert((from, to), module.file.clone());
                }
            }
        }
    }

    assert!(
        imports.contains_key(&("transfers/standbys".into(), "transfers/moves".into())),
        "a known import was not detected"
    );

    // Repeatedly discard imports that cannot be part of a cycle: those whose source no folder imports, or whose target
    // imports no folder.
    for _ in 0..imports.len() {
        let (importers, imported): (BTreeSet<_>, BTreeSet<_>) = imports.keys().cloned().unzip();
        imports.retain(|(from, to), _| imported.contains(from) && importers.contains(to));
    }

    let mut violations: Vec<_> = imports
        .iter()
        .map(|((from, to), file)| (!imports.contains_key(&(to.clone(), from.clone())), format!("{file} imports {to}")))
        .collect();

    violations.sort();
    assert_no_violations(
        "no cycle; the mutual imports are listed first",
        &violations.into_iter().map(|(_, line)| line).collect::<Vec<_>>(),
    );
}

#[test]
fn control_plane_files_import_only_lower_layers() {
    let role = |path: &[String]| {
        let (folder, rest) = split_folder(path);
        let name = rest.first().filter(|_| !["directory", "context"].contains(&folder.as_str()))?.clone();
        Some((ROLE_LAYERS.iter().position(|layer| layer.contains(&name.as_str()))?, name))
    };

    let mut violations = Vec::new();
    for module in ControlPlaneModule::load_all() {
        let Some((layer, own_role)) = role(&module.path) else { continue };
        for (used_layer, used_role) in module.used_paths().iter().filter_map(|path| role(path)) {
            if used_layer > layer || used_layer == ROLE_LAYERS.len() - 1 && used_role != own_role {
                violations.push(format!("{} imports {used_role}", module.file));
            }
        }

        let does_io = |path: &Vec<&str>| path.contains(&"Context") || path.starts_with(&["tokio"]);
        if ["apply", "rules"].contains(&own_role.as_str()) && parse_rust_paths(&module.code).iter().any(does_io) {
            violations.push(format!("{} uses Context or tokio", module.file));
        }
    }

    assert_no_violations("api | controller -> plan -> apply -> read, rules -> record, command, endpoints", &violations);
}

#[test]
fn only_the_executable_embeds_the_console_and_the_runbooks() {
    let embeds = |line: &str| line.contains("include_") && EMBEDDED_PATHS.iter().any(|path| line.contains(path));
    let mut violations: Vec<_> = sources().iter().flat_map(|source| source.violating_lines(embeds)).collect();

    let build_scripts = ALLOWED_DEPENDENCIES.iter().map(|(dir, _)| format!("{dir}/build.rs"));
    violations
        .extend(build_scripts.filter(|script| script != "bulkhead/build.rs" && workspace_root().join(script).exists()));

    assert_no_violations(
        "embed these files in bulkhead/build.rs, so that editing them recompiles no library",
        &violations,
    );
}

#[test]
fn only_raft_store_crate_uses_raft_and_rocksdb() {
    let is_checked = |path: &str| !path.starts_with("crates/raft-store/");
    let uses_restricted_crate = |line: &str| RAFT_STORE_ONLY_CRATES.iter().any(|name| references_crate(line, name));
    assert_no_line(
        "openraft, raft-log and rocksdb are named in crates/raft-store alone",
        is_checked,
        uses_restricted_crate,
    );
}

#[test]
fn only_one_file_of_the_cli_uses_the_server() {
    let is_checked = |path: &str| path.starts_with("control-plane/cli/") && !path.ends_with("src/server_code.rs");
    let uses_server = |line: &str| line.contains("bulkhead_control_plane");
    assert_no_line("take types from control-plane/api, and server logic from server_code.rs", is_checked, uses_server);
}

#[test]
fn files_are_renamed_only_by_the_durable_module() {
    // The chunk store is exempt because it has its own disk interface. The load test and the manual pages are exempt
    // because they write nothing that must be durable.
    let exempt_paths = ["crates/service/src/durable.rs", "cell/chunks/src/", "loadtest/", "bulkhead/src/pages.rs"];
    let rename_call = ["fs::", "rename("].concat();
    let is_checked = |path: &str| !exempt_paths.iter().any(|prefix| path.starts_with(prefix));
    let renames = |line: &str| line.contains(&rename_call);
    assert_no_line("use the module `durable` of crates/service, which also syncs the directory", is_checked, renames);
}

/// Whether a line searches an error text, or compares it with a literal or a constant. An error text is recognised by
/// the name of its variable.
fn inspects_error_text(line: &str) -> bool {
    ERROR_TEXT_NAMES.iter().flat_map(|name| line.match_indices(name)).any(|(offset, name)| {
        let conversions = [".to_string()", ".as_ref()", ".as_str()", ".as_deref()"];
        let rest = conversions.iter().fold(&line[offset + name.len()..], |rest, call| rest.trim_start_matches(call));

        let searches = [".contains(", ".starts_with(", ".ends_with(", ".strip_prefix(", ".strip_suffix("];
        let is_search = searches.iter().any(|call| rest.starts_with(call));

        let operand = rest.strip_prefix(" == ").or_else(|| rest.strip_prefix(" != ")).unwrap_or_default();
        let operand = operand.trim_start_matches("Some(");
        let is_constant = operand.chars().take_while(|c| c.is_ascii_uppercase() || *c == '_').count() > 2;

        !line[..offset].ends_with(char::is_alphanumeric) && (is_search || is_constant || operand.starts_with('"'))
    })
}

#[test]
fn only_one_module_inspects_error_text() {
    for line in [r#"if why.contains("stale")"#, "error.to_string().starts_with(X)", "one.why.as_deref() != Some(DONE)"]
    {
        assert!(inspects_error_text(line), "{line}");
    }
    for line in ["error.code == UNAVAILABLE", "failure == Failure::Moved", "errors.contains(&id)"] {
        assert!(!inspects_error_text(line), "{line}");
    }

    // The load test is exempt too, because it checks the product from outside.
    let is_test = |part: &str| part.contains("test") || ["benchmarks", "examples"].contains(&part);
    let mut violations = Vec::new();
    for SourceFile { path, text } in sources() {
        if !path.split('/').any(is_test) && path != "crates/model/src/error_text.rs" {
            let non_test_code = text.split("\nmod tests {").next().unwrap_or_default().to_owned();
            violations.extend(SourceFile { path, text: non_test_code }.violating_lines(inspects_error_text));
        }
    }

    assert_no_violations(
        "branch on a type or code, or translate the text in crates/model/src/error_text.rs",
        &violations,
    );
}

#[test]
fn unfinished_work_has_an_issue_number() {
    // The words are assembled at run time, so that this file does not break its own rule.
    let forbidden_words = [["TO", "DO"].concat(), ["FIX", "ME"].concat()];
    let mut violations = Vec::new();
    for source in sources() {
        for (index, line) in source.text.lines().enumerate() {
            if forbidden_words.iter().any(|word| line.contains(word.as_str()) && !line.contains(&format!("{word}(#"))) {
                violations.push(format!("{}:{}", source.path, index + 1));
            }
        }
    }

    assert_no_violations("unfinished work is written with a reference, as in WORD(#12)", &violations);
}

#[test]
fn nothing_is_stubbed_or_ignored() {
    let forbidden_words = [["to", "do!("].concat(), ["unimple", "mented!("].concat(), ["#[ig", "nore"].concat()];
    let is_stub = |line: &str| forbidden_words.iter().any(|word| line.contains(word.as_str()));
    assert_no_line("no stubs, no ignored tests", |_| true, is_stub);
}

#[test]
fn no_code_uses_the_compile_time_manifest_path() {
    let manifest_dir_variable = ["CARGO_MANI", "FEST_DIR"].concat();
    let rule = "a test finds files from its package's directory: another clone may have compiled it";
    assert_no_line(rule, |_| true, |line| line.contains(&manifest_dir_variable));
}

#[test]
fn introductory_documents_exist_and_are_short() {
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

/// Returns the names of the tests that `docs/internals/invariants.md` cites for each invariant. `invariants` is the
/// text of that page.
fn tests_per_invariant(invariants: &str) -> Vec<Vec<&str>> {
    let rows = invariants.lines().filter(|line| line.starts_with("| P"));
    let test_columns = rows.filter_map(|row| row.trim_end_matches('|').rsplit('|').next());
    let tests_per_invariant: Vec<_> =
        test_columns.map(|column| column.split('`').skip(1).step_by(2).collect()).collect();
    assert!(tests_per_invariant.len() > 20, "only {} invariants were found in the tables", tests_per_invariant.len());
    tests_per_invariant
}

#[test]
fn every_test_cited_in_invariants_exists() {
    let invariants = read("docs/internals/invariants.md");
    let mut sources = sources();
    sources.extend(read_files("tests/e2e", &["py"]));

    // A test is a function, or a string in a table of cases.
    let mut defined_tests = BTreeSet::new();
    for SourceFile { text, .. } in &sources {
        for keyword in ["fn ", "def ", "def test_"] {
            defined_tests.extend(text.split(keyword).skip(1).filter_map(|rest| rest.split('(').next()));
        }
        defined_tests.extend(text.split('"'));
    }

    let names = tests_per_invariant(&invariants).into_iter().flatten();
    let missing: Vec<String> = names.filter(|name| !defined_tests.contains(name)).map(str::to_owned).collect();
    assert_no_violations("a test named in docs/internals/invariants.md exists", &missing);
}

#[test]
fn ci_runs_a_test_for_every_invariant() {
    let invariants = read("docs/internals/invariants.md");
    let sources = read_files("tests/e2e", &["py"]);

    let mut release_tests = BTreeSet::new();
    for SourceFile { text, .. } in &sources {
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
    let release_only_invariants =
        tests_per_invariant(&invariants).into_iter().filter(|tests| tests.iter().all(is_release_test));
    let uncovered: Vec<String> = release_only_invariants.map(|tests| tests.join(", ")).collect();
    assert_no_violations(
        "each guarantee in docs/internals/invariants.md has a test without the marker `release`",
        &uncovered,
    );
}
