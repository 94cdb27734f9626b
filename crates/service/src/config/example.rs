//! Writes a configuration file with every key and its meaning: the values are those of a sample, the meanings are the documentation of the code.

use super::Documented;
use serde_json::Value;
use std::fmt::Write as _;

const COLUMNS: usize = 100;

/// What the code says about one key.
struct Key<'a> {
    meaning: &'a str,
    is_required: bool,
}

/// An example with every key of `T`. Behind a `#` are those that may be left out. Of further samples it has only the tables that the first one lacks.
pub fn example<T: Documented>() -> String {
    let schema = schemars::schema_for!(T).to_value();
    let mut text = String::new();
    let mut headings = Vec::new();
    for (index, sample) in T::SAMPLES.iter().enumerate() {
        // The keys before the first heading have none.
        let mut heading = Vec::new();
        let mut is_new = index == 0;
        let mut is_optional = false;
        for line in sample.lines().filter(|line| !line.is_empty()) {
            let title = line.strip_prefix('[').and_then(|line| line.strip_suffix(']'));
            if let Some(title) = title {
                heading = title.split('.').collect();
                is_new = !headings.contains(&title);
                headings.push(title);
                let may_be_left_out = |depth| !find(&schema, &schema, &heading[..depth]).is_required;
                is_optional = index > 0 || (1..=heading.len()).any(may_be_left_out);
            }
            if !is_new {
                continue;
            }
            let key = line.split(" = ").next().filter(|_| title.is_none());
            let key = find(&schema, &schema, &heading.iter().copied().chain(key).collect::<Vec<_>>());
            text.push_str(if title.is_some() { "\n" } else { "" });
            wrapped(&mut text, key.meaning);
            let _ = writeln!(text, "{}{line}", if is_optional || !key.is_required { "#" } else { "" });
        }
    }
    text
}

fn wrapped(text: &mut String, meaning: &str) {
    let mut line = String::from("#");
    for word in meaning.split_whitespace() {
        if line.len() + word.len() >= COLUMNS {
            let _ = writeln!(text, "{line}");
            line.truncate(1);
        }
        let _ = write!(line, " {word}");
    }
    if line.len() > 1 {
        let _ = writeln!(text, "{line}");
    }
}

/// The key with these names, looked up in `schema`, a part of `root`.
fn find<'a>(root: &'a Value, schema: &'a Value, names: &[&str]) -> Key<'a> {
    let nothing = Key { meaning: "", is_required: false };
    let Some((name, rest)) = names.split_first() else { return nothing };
    let Some((owner, property)) =
        forms(root, schema).into_iter().find_map(|form| Some((form, form["properties"].get(*name)?)))
    else {
        return nothing;
    };
    if !rest.is_empty() {
        return find(root, property, rest);
    }
    let is_required = owner["required"].as_array().is_some_and(|all| all.iter().any(|one| one == name));
    let own = property["description"].as_str();
    let of_type = || forms(root, property).into_iter().find_map(|form| form["description"].as_str());
    Key { meaning: own.or_else(of_type).unwrap_or_default(), is_required }
}

/// The schema behind references, and each alternative if it has several.
fn forms<'a>(root: &'a Value, schema: &'a Value) -> Vec<&'a Value> {
    if let Some(name) = schema["$ref"].as_str().and_then(|path| path.strip_prefix("#/$defs/")) {
        return forms(root, &root["$defs"][name]);
    }
    let alternatives = schema["anyOf"].as_array().or(schema["oneOf"].as_array());
    alternatives.map_or_else(|| vec![schema], |all| all.iter().flat_map(|one| forms(root, one)).collect())
}

/// The names of all keys of `T`, such as `tls.key`.
pub fn keys<T: Documented>() -> Vec<String> {
    let schema = schemars::schema_for!(T).to_value();
    let mut names = Vec::new();
    collect(&schema, &schema, "", &mut names);
    names
}

fn collect(root: &Value, schema: &Value, path: &str, names: &mut Vec<String>) {
    for form in forms(root, schema) {
        for (name, property) in form["properties"].as_object().into_iter().flatten() {
            let name = format!("{path}{name}");
            collect(root, property, &format!("{name}."), names);
            names.push(name);
        }
    }
}
