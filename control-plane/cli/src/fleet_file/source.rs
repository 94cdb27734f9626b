//! Reads a fleet file and the files that it refers to, and attributes errors to its lines.

use super::schema::{FleetFile, Reference};
use crate::{
    CliError,
    limits::{FILE_ERROR_BYTES_MAX, TEXT_FILE_BYTES_MAX},
};
use bulkhead_model::text::{escape_line, format_bytes, shorten, without_bom};
use std::{
    collections::BTreeMap,
    env,
    fmt::Display,
    fs,
    io::{self, Read as _},
    path::{Path, PathBuf},
};
use toml::de::{DeTable, DeValue};

pub struct Source {
    path: PathBuf,
    text: String,
    /// The offset in `text` of each key and array element, by its path.
    offsets: BTreeMap<Vec<String>, usize>,
}

impl Source {
    pub fn read(path: &Path) -> Result<(Self, FleetFile), CliError> {
        let cannot_read = |error: io::Error| CliError::Failed(describe_read_error(path, &error));
        let text = read_text(path).map_err(cannot_read)?;
        let mut source = Self { path: path.to_owned(), text, offsets: BTreeMap::new() };

        // The parser's own format quotes the line, which may contain a secret.
        let file = toml::from_str::<FleetFile>(&source.text).map_err(|error| {
            let offset = error.span().map_or(0, |span| span.start);
            CliError::Failed(format!("{}: {}", source.format_position(offset), quote(error.message())))
        })?;

        if let Ok(table) = DeTable::parse(&source.text) {
            collect_offsets(&DeValue::Table(table.into_inner()), &[], &mut source.offsets);
        }
        Ok((source, file))
    }

    /// A declaration that does not come from a file, and refers to none.
    pub fn named(name: &str) -> Self {
        Self { path: name.into(), text: String::new(), offsets: BTreeMap::new() }
    }

    pub fn name(&self) -> String {
        self.path.display().to_string()
    }

    /// The same for every way in which the file's path is written.
    pub fn absolute_name(&self) -> String {
        let directory = self.path.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
        let directory = fs::canonicalize(directory).unwrap_or_else(|_| directory.to_owned());
        directory.join(self.path.file_name().unwrap_or_default()).display().to_string()
    }

    fn format_position(&self, offset: usize) -> String {
        if self.text.is_empty() {
            return self.name();
        }

        let line = 1 + self.text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
        format!("{}, line {line}", self.path.display())
    }

    /// Returns the file and line of a key, or of the nearest table that would contain it.
    pub fn position(&self, keys: &[&str]) -> String {
        let keys: Vec<String> = keys.iter().map(|key| (*key).to_owned()).collect();
        let offset = (1..=keys.len()).rev().find_map(|length| self.offsets.get(&keys[..length]));
        self.format_position(offset.copied().unwrap_or(0))
    }

    pub fn error(&self, keys: &[&str], reason: impl Display) -> CliError {
        CliError::Failed(format!("{}: {}: {reason}", self.position(keys), quote(&keys.join("."))))
    }

    /// Resolves a path that is relative to the fleet file.
    pub fn absolute_path(&self, keys: &[&str], path: &str) -> Result<PathBuf, CliError> {
        let path = self.path.parent().unwrap_or(Path::new("")).join(path);
        std::path::absolute(path).map_err(|error| self.error(keys, error))
    }

    /// Reads the file or variable to which the key refers.
    pub fn content(&self, keys: &[&str], reference: &Reference) -> Result<String, CliError> {
        let content = match reference {
            Reference::File(path) => {
                let path = self.absolute_path(keys, path)?;
                read_text(&path).map_err(|error| self.error(keys, describe_read_error(&path, &error)))?
            }
            Reference::Env(variable) => env::var(variable).map_err(|_| {
                let advice = "sudo passes it on only with --preserve-env";
                self.error(keys, format!("the environment variable {variable} is not set; {advice}"))
            })?,
            Reference::Stored(_) => return Err(self.error(keys, "`stored` cannot be used here; use `file` or `env`")),
        };

        if content.trim().is_empty() { Err(self.error(keys, "the file or variable is empty")) } else { Ok(content) }
    }
}

/// Appends keys to a path of keys.
pub fn child<'a>(keys: &[&'a str], more_keys: &[&'a str]) -> Vec<&'a str> {
    [keys, more_keys].concat()
}

/// Reads a text file without its byte order mark, and with Unix line endings.
pub fn read_text(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    fs::File::open(path)?.take(TEXT_FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > TEXT_FILE_BYTES_MAX {
        let reason =
            format!("it is larger than {}; check that it is the right file", format_bytes(TEXT_FILE_BYTES_MAX));
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, reason));
    }
    Ok(without_bom(&io::read_to_string(&bytes[..])?).replace("\r\n", "\n"))
}

/// Makes text from the file one line of limited length.
fn quote(text: &str) -> String {
    escape_line(&shorten(text.into(), FILE_ERROR_BYTES_MAX))
}

fn describe_read_error(path: &Path, error: &io::Error) -> String {
    let advice = if error.kind() == io::ErrorKind::InvalidData { "; save it as UTF-8 text" } else { "" };
    format!("cannot read {}: {error}{advice}", path.display())
}

fn collect_offsets(value: &DeValue<'_>, path: &[String], offsets: &mut BTreeMap<Vec<String>, usize>) {
    let mut children = Vec::new();
    if let Some(table) = value.as_table() {
        for (key, item) in table.iter() {
            children.push((key.get_ref().to_string(), key.span().start, item.get_ref()));
        }
    }
    if let Some(array) = value.as_array() {
        for (index, item) in array.iter().enumerate() {
            children.push((index.to_string(), item.span().start, item.get_ref()));
        }
    }

    for (key, offset, item) in children {
        let mut path = path.to_vec();
        path.push(key);
        collect_offsets(item, &path, offsets);
        offsets.insert(path, offset);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endless_file_is_refused() {
        assert_eq!(read_text(Path::new("/dev/zero")).map_err(|error| error.kind()), Err(io::ErrorKind::FileTooLarge));
    }

    #[test]
    fn unknown_field_is_quoted_on_one_line() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        fs::write(&file, r#""a\u001b[2J\nApplied." = 1"#).expect("writable");
        let message = Source::read(file.path()).err().expect("an unknown field").to_string();
        assert!(message.contains(r"a\u{1b}[2J\nApplied."), "{message}");
    }
}
