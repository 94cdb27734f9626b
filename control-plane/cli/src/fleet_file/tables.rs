//! Reads, changes and formats nested TOML tables. A path is a list of keys separated by dots.

use super::schema::Reference;
use std::collections::BTreeMap;
use toml::{Table, Value};

/// The tables that are formatted on one line.
const INLINE_TABLES: [&str; 4] = ["quota", "limits", "retention", "roles"];

pub fn get<'a>(table: &'a Table, path: &str) -> Option<&'a Value> {
    match path.split_once('.') {
        Some((key, rest)) => get(table.get(key)?.as_table()?, rest),
        None => table.get(path),
    }
}

pub fn get_str<'a>(table: &'a Table, path: &str) -> Option<&'a str> {
    get(table, path)?.as_str()
}

/// Sets a value, and creates the tables that contain it.
pub fn set(table: &mut Table, path: &str, value: Value) {
    let Some((key, rest)) = path.split_once('.') else {
        table.insert(path.to_owned(), value);
        return;
    };

    let mut inner = table.get(key).and_then(Value::as_table).cloned().unwrap_or_default();
    set(&mut inner, rest, value);
    table.insert(key.to_owned(), Value::Table(inner));
}

pub fn set_default(table: &mut Table, path: &str, value: Value) {
    if get(table, path).is_none() {
        set(table, path, value);
    }
}

/// Removes a value, and the tables that become empty.
pub fn remove(table: &mut Table, path: &str) -> Option<Value> {
    let Some((key, rest)) = path.split_once('.') else { return table.remove(path) };
    let inner = table.get_mut(key)?.as_table_mut()?;
    let removed = remove(inner, rest)?;
    if inner.is_empty() {
        table.remove(key);
    }
    Some(removed)
}

/// Returns the text of each value that is not a table, by its path.
pub fn flatten(table: &Table) -> BTreeMap<String, String> {
    let mut values = BTreeMap::new();
    for (key, value) in table.iter() {
        match value.as_table() {
            Some(inner) => {
                values.extend(flatten(inner).into_iter().map(|(path, text)| (format!("{key}.{path}"), text)))
            }
            None => drop(values.insert(key.clone(), value.to_string())),
        }
    }
    values
}

/// Formats a table as a TOML document, with references on one line. `header` is the table's path.
pub fn format_document(table: &Table, header: &str) -> String {
    let mut values = String::new();
    let mut sections = String::new();
    for (key, value) in table.iter() {
        let is_bare = !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        let name = if is_bare { key.clone() } else { serde_json::Value::from(key.as_str()).to_string() };
        let is_inline = INLINE_TABLES.contains(&key.as_str()) || Reference::from_value(value).is_some();

        match value.as_table() {
            // An empty bucket or user is still declared.
            Some(inner) if inner.is_empty() && !header.ends_with(".buckets") && !header.ends_with(".users") => {}
            Some(inner) if !is_inline => {
                let inner_header = if header.is_empty() { name } else { format!("{header}.{name}") };
                sections.push_str(&format_document(inner, &inner_header));
            }
            Some(_) | None => values.push_str(&format!("{name} = {value}\n")),
        }
    }

    let needs_header = !header.is_empty() && (!values.is_empty() || sections.is_empty());
    if needs_header { format!("\n[{header}]\n{values}{sections}") } else { values + &sections }
}
