//! Adapts every message to the fleet that the command acts on, just before it is printed.
//!
//! Messages suggest commands as `bulkhead health`. Without the options that selected the fleet, such a command could
//! act on another one, so they are added here. Messages about a single server also lose the names of its parts.
//! Names and keys that happen to look like such a command or part are kept as they are.
//!
//! Control characters are escaped here too, because any message may quote a file or another server.

use crate::{GlobalOptions, connection::DEFAULT_DATA_DIR, help::COMMAND_GROUPS};
use bulkhead_api::single_server;
use bulkhead_hosting::{host_dir::HostDir, server_state::ServerState};
use bulkhead_model::text::escape_lines;
use serde_json::Value;
use std::{
    collections::BTreeSet,
    path::Path,
    sync::{Mutex, MutexGuard, OnceLock, PoisonError},
};

const PROGRAM: &str = "bulkhead ";
/// The commands that select no fleet, or that run on another machine.
const COMMANDS_WITHOUT_OPTIONS: [&str; 10] = [
    "server",
    "login",
    "logout",
    "archive",
    "dedup",
    "host join",
    "host check",
    "disk prepare",
    "recovery-file unpack",
    "tls authority",
];
/// The commands that take only `--data`.
const LOCAL_COMMANDS: [&str; 2] = ["dev", "init"];
/// The endings of the JSON fields whose values tenants choose.
const TENANT_FIELDS: [&str; 6] = ["key", "keys", "prefix", "name", "policy", "resource"];

static CURRENT: OnceLock<Wording> = OnceLock::new();

/// The default changes nothing.
#[derive(Debug, Default)]
pub struct Wording {
    /// Each option is followed by a space.
    data_option: String,
    connection_options: String,
    is_single_server: bool,
    /// The directory or address of the fleet.
    place: Option<String>,
    /// The names that would be changed if they were part of a message.
    kept_names: Mutex<BTreeSet<String>>,
}

/// Makes sure that a name, a key or an argument is printed as it is, wherever it appears.
pub(crate) fn keep(name: &str) {
    Wording::current().keep(name);
}

/// Adapts an error, a warning or a question.
pub fn message(text: &str) -> String {
    escape_lines(&encoded_message(text))
}

/// Adapts JSON or a line of the log, which have their own escapes.
pub fn encoded_message(text: &str) -> String {
    Wording::current().message(text)
}

impl Wording {
    /// Returns the wording for the log of the server in `dir`.
    pub fn for_server(dir: &Path, is_single_server: bool, logs_json: bool) -> Self {
        let mut data_option = format_option("data", &absolute(dir));
        if logs_json {
            data_option = data_option.replace('\\', r"\\").replace('"', "\\\"");
        }
        Self { data_option, is_single_server, ..Self::default() }
    }

    /// Returns the wording for a command. Options that came from variables are included, because a variable may have
    /// been set for this command only. If `is_about_parts` is set, the user has asked about cells, nodes or hosts.
    pub(crate) fn for_command(options: &GlobalOptions, is_about_parts: bool) -> Self {
        let data = Some(&options.data).filter(|data| *data != Path::new(DEFAULT_DATA_DIR));
        let files = [
            ("token-file", &options.token_file),
            ("tls-ca", &options.tls_ca),
            ("tls-cert", &options.tls_cert),
            ("tls-key", &options.tls_key),
        ];
        let files =
            files.into_iter().filter_map(|(name, file)| Some(format_option(name, &file.as_ref()?.to_string_lossy())));
        let endpoint = options.endpoint.iter().map(|endpoint| format_option("endpoint", endpoint));

        let options = options.clone().with_host_data_dir_default(false);
        let server = HostDir::new(&options.data).and_then(|dir| ServerState::load(&dir)).ok().flatten();
        let is_single_server = server.is_some_and(|server| server.addresses.api.ip().is_loopback());
        let place = match &options.endpoint {
            Some(endpoint) => Some(format!("Address: {endpoint}")),
            // A command that uses a saved login prints the console's address.
            None => options.selects_fleet().then(|| format!("Data directory: {}", absolute(&options.data))),
        };

        Self {
            data_option: data.map(|data| format_option("data", &data.to_string_lossy())).unwrap_or_default(),
            connection_options: endpoint.chain(files).collect(),
            is_single_server: is_single_server && options.endpoint.is_none() && !is_about_parts,
            place,
            kept_names: Mutex::default(),
        }
    }

    /// Makes this the wording of the process. Only the first call has an effect.
    pub fn install(self) {
        CURRENT.get_or_init(|| self);
    }

    pub(crate) fn current() -> &'static Self {
        static UNCHANGED: OnceLock<Wording> = OnceLock::new();
        CURRENT.get().unwrap_or_else(|| UNCHANGED.get_or_init(Self::default))
    }

    fn message(&self, text: &str) -> String {
        self.adapt_between_names(text, single_server::reword)
    }

    /// Adapts a command's result, which may list the names and keys of tenants.
    pub(crate) fn listing(&self, text: &str) -> String {
        escape_lines(&self.adapt_between_names(text, single_server::reword_listing))
    }

    fn keep(&self, name: &str) {
        if self.adapt(name, single_server::reword) != name {
            self.kept_names().extend([name.to_owned(), name.escape_debug().to_string()]);
        }
    }

    /// Keeps the values that tenants have chosen. `field` is the name of the JSON field that holds `value`.
    pub(crate) fn keep_names_in(&self, field: &str, value: &Value) {
        match value {
            Value::String(name) if TENANT_FIELDS.iter().any(|ending| field.ends_with(ending)) => self.keep(name),
            Value::Array(items) => items.iter().for_each(|item| self.keep_names_in(field, item)),
            Value::Object(fields) => fields.iter().for_each(|(field, value)| self.keep_names_in(field, value)),
            Value::String(_) | Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }

    fn kept_names(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.kept_names.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn adapt_between_names(&self, text: &str, reword: fn(&str) -> String) -> String {
        let mut ranges = Vec::new();
        for name in &*self.kept_names() {
            ranges.extend(text.match_indices(name.as_str()).map(|(start, _)| (start, start + name.len())));
        }
        ranges.sort_unstable();

        let mut result = String::new();
        let mut copied = 0;
        for (start, end) in ranges {
            let start = start.max(copied);
            let end = end.max(copied);
            result.push_str(&self.adapt(&text[copied..start], reword));
            result.push_str(&text[start..end]);
            copied = end;
        }
        result + &self.adapt(&text[copied..], reword)
    }

    fn adapt(&self, text: &str, reword: fn(&str) -> String) -> String {
        if self.is_single_server { self.add_options(&reword(text)) } else { self.add_options(text) }
    }

    /// Starts a warning with the fleet to which it applies.
    pub(crate) fn with_place(&self, warning: &str) -> String {
        self.place.as_ref().map_or_else(|| warning.to_owned(), |place| format!("{place}\n{warning}"))
    }

    fn add_options(&self, text: &str) -> String {
        let mut result = String::new();
        let mut copied = 0;
        for (start, _) in text.match_indices(PROGRAM) {
            let (before, rest) = text.split_at(start);
            let command = rest[PROGRAM.len()..].split(['`', '\n', ';']).next().unwrap_or_default();
            let is_one_of = |names: &[&str]| names.iter().any(|name| starts_with_words(command, name));
            let is_program = !before.ends_with(continues_word) && !before.ends_with("--data ");
            if !is_program
                || !COMMAND_GROUPS.iter().any(|(_, names)| is_one_of(names))
                || is_one_of(&COMMANDS_WITHOUT_OPTIONS)
                || command.contains(" --data ")
            {
                continue;
            }

            let end = start + PROGRAM.len();
            result.push_str(&text[copied..end]);
            result.push_str(&self.data_option);
            if !is_one_of(&LOCAL_COMMANDS) {
                result.push_str(&self.connection_options);
            }
            copied = end;
        }
        result + &text[copied..]
    }
}

fn continues_word(character: char) -> bool {
    character.is_alphanumeric() || "-_/".contains(character)
}

fn starts_with_words(text: &str, words: &str) -> bool {
    text.strip_prefix(words).is_some_and(|rest| !rest.starts_with(continues_word))
}

fn absolute(path: &Path) -> String {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned()).display().to_string()
}

fn format_option(name: &str, value: &str) -> String {
    format!("--{name} {} ", shell_word(value))
}

/// Quotes a text for the shell, if that is necessary.
pub(crate) fn shell_word(text: &str) -> String {
    let is_plain =
        !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/:.,_-".contains(&byte));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggested_commands_carry_the_options_that_select_the_fleet() {
        let options = GlobalOptions {
            endpoint: Some("a:1,b:1".into()),
            token_file: Some("t".into()),
            ..GlobalOptions::for_data_dir("new dir".into())
        };
        let wording = Wording::for_command(&options, false);

        assert_eq!(
            wording.message("run `bulkhead account delete root`, or: sudo bulkhead dev up"),
            "run `bulkhead --data 'new dir' --endpoint a:1,b:1 --token-file t account delete root`, or: sudo bulkhead \
             --data 'new dir' dev up"
        );
        assert_eq!(wording.with_place("This deletes it."), "Address: a:1,b:1\nThis deletes it.");
        for text in [
            "bulkhead: sudo bulkhead host join TOKEN",
            "bulkhead --data /srv/bulkhead health",
            "bulkhead dev up --data other",
            "the log of `bulkhead server`",
            "bulkhead keyboard",
        ] {
            assert_eq!(wording.message(text), text);
        }
    }

    #[test]
    fn keys_of_tenants_are_never_changed() {
        let wording = Wording::for_server(Path::new("/d"), true, false);
        wording.keep("in the cell.txt");
        let objects = r#"[{ "key": "bulkhead user guide", "remedy": "bulkhead health" }]"#;
        let objects: serde_json::Value = serde_json::from_str(objects).expect("valid JSON");
        wording.keep_names_in("", &objects);
        assert_eq!(
            wording.message("the cell lacks in the cell.txt and bulkhead user guide; run bulkhead health"),
            "the server lacks in the cell.txt and bulkhead user guide; run bulkhead --data /d health"
        );
    }

    #[test]
    fn messages_and_results_cannot_control_the_terminal() {
        let text = "a\u{1b}[2J\rb\n";
        assert_eq!([message(text), Wording::default().listing(text)], ["a\\u{1b}[2J\\rb\n"; 2]);
    }

    #[test]
    fn default_directory_adds_no_option() {
        let wording = Wording::for_command(&GlobalOptions::for_data_dir(DEFAULT_DATA_DIR.into()), false);
        assert_eq!(wording.message("run `bulkhead health`"), "run `bulkhead health`");
    }

    #[test]
    fn log_of_a_single_server_stays_valid_json() {
        let line = Wording::for_server(Path::new("/a\"b"), true, true).message(r#""the node: bulkhead health""#);
        let message: String = serde_json::from_str(&line).expect("valid JSON");
        assert_eq!(message, "the server: bulkhead --data '/a\"b' health");
    }
}
