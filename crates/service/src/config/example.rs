//! Generates an example configuration file with every key and its description. The values come from the sample
//! configurations in [`DocumentedConfig::SAMPLES`], and the descriptions from the doc comments in the JSON schema.

use super::DocumentedConfig;
use serde_json::Value;
use std::fmt::Write as _;

const LINE_WIDTH: usize = 100;

/// The description of one key, taken from the schema.
struct KeyInfo<'a> {
    description: &'a str,
    is_required: bool,
}

/// Returns an example with every key of `T`. Optional keys are commented out with `#`. The first sample configuration
/// is included in full, and the others contribute only the TOML tables that have not appeared yet.
pub fn example<T: DocumentedConfig>() -> String {
    let schema = schemars::schema_for!(T).to_value();
    let mut text = String::new();
    let mut seen_table_names = Vec::new();
    for (index, sample) in T::SAMPLES.iter().enumerate() {
        // The path is empty for the keys that precede the first table header.
        let mut table_path = Vec::new();
        let mut is_new_table = index == 0;
        let mut is_optional = false;
        for line in sample.lines().filter(|line| !line.is_empty()) {
            let table_name = line.strip_prefix('[').and_then(|line| line.strip_suffix(']'));
            if let Some(table_name) = table_name {
                table_path = table_name.split('.').collect();
                is_new_table = !seen_table_names.contains(&table_name);
                seen_table_names.push(table_name);
                let is_optional_at = |depth| !find_key(&schema, &schema, &table_path[..depth]).is_required;
                is_optional = index > 0 || (1..=table_path.len()).any(is_optional_at);
            }

            if !is_new_table {
                continue;
            }

            let key = line.split(" = ").next().filter(|_| table_name.is_none());
            let key_info = find_key(&schema, &schema, &table_path.iter().copied().chain(key).collect::<Vec<_>>());
            text.push_str(if table_name.is_some() { "\n" } else { "" });
            append_wrapped(&mut text, key_info.description);
            let _ = writeln!(text, "{}{line}", if is_optional || !key_info.is_required { "#" } else { "" });
        }
    }

    text
}

fn append_wrapped(text: &mut String, description: &str) {
    let mut line = String::from("#");
    for word in description.split_whitespace() {
        if line.len() + word.len() >= LINE_WIDTH {
            let _ = writeln!(text, "{line}");
            line.truncate(1);
        }
        let _ = write!(line, " {word}");
    }

    if line.len() > 1 {
        let _ = writeln!(text, "{line}");
    }
}

/// Looks up the key at `key_path` in `schema`, which is a part of `root`.
fn find_key<'a>(root: &'a Value, schema: &'a Value, key_path: &[&str]) -> KeyInfo<'a> {
    let unknown_key = KeyInfo { description: "", is_required: false };
    let Some((name, rest)) = key_path.split_first() else { return unknown_key };
    let Some((parent_schema, property)) = schema_alternatives(root, schema)
        .into_iter()
        .find_map(|alternative| Some((alternative, alternative["properties"].get(*name)?)))
    else {
        return unknown_key;
    };

    if !rest.is_empty() {
        return find_key(root, property, rest);
    }

    let is_required = parent_schema["required"].as_array().is_some_and(|items| items.iter().any(|item| item == name));
    let own_description = property["description"].as_str();
    let type_description =
        || schema_alternatives(root, property).into_iter().find_map(|alternative| alternative["description"].as_str());
    KeyInfo { description: own_description.or_else(type_description).unwrap_or_default(), is_required }
}

/// Resolves references in a schema, and returns each alternative if it has several.
fn schema_alternatives<'a>(root: &'a Value, schema: &'a Value) -> Vec<&'a Value> {
    if let Some(name) = schema["$ref"].as_str().and_then(|path| path.strip_prefix("#/$defs/")) {
        return schema_alternatives(root, &root["$defs"][name]);
    }
    let alternatives = schema["anyOf"].as_array().or(schema["oneOf"].as_array());
    alternatives
        .map_or_else(|| vec![schema], |items| items.iter().flat_map(|item| schema_alternatives(root, item)).collect())
}

/// The names of all keys of `T`, such as `tls.key`.
pub fn key_names<T: DocumentedConfig>() -> Vec<String> {
    let schema = schemars::schema_for!(T).to_value();
    let mut names = Vec::new();
    collect_keys(&schema, &schema, "", &mut names);
    names
}

fn collect_keys(root: &Value, schema: &Value, key_prefix: &str, names: &mut Vec<String>) {
    for alternative in schema_alternatives(root, schema) {
        for (name, property) in alternative["properties"].as_object().into_iter().flatten() {
            let name = format!("{key_prefix}{name}");
            collect_keys(root, property, &format!("{name}."), names);
            names.push(name);
        }
    }
}
