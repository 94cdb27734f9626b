//! Turns object keys into unique entry names that stay inside the directory where the zip file is extracted.

use super::bucket::Object;
use std::collections::BTreeMap;

pub struct Entry {
    /// Ends with a slash if the entry is a directory.
    pub name: String,
    pub object: Object,
}

/// Assigns each object an entry name relative to `folder`. A key that needs no sanitizing keeps its name, unless a
/// directory has the same name.
pub fn assign_entry_names(folder: &str, objects: Vec<Object>) -> Vec<Entry> {
    let mut used_names = UsedNames::default();
    let mut entries = Vec::with_capacity(objects.len());
    for object in objects {
        let relative = object.key.strip_prefix(folder).unwrap_or(&object.key);
        // Only an empty object is a folder marker. Any other object must become a file, or its data would be lost.
        let name = match relative.strip_suffix('/') {
            None if object.size == 0 && relative.is_empty() => continue,
            Some(directory) if object.size == 0 => sanitize_path(directory) + "/",
            Some(_) | None => sanitize_path(relative),
        };

        *used_names.use_counts.entry(name.clone()).or_default() += 1;
        entries.push(Entry { name, object });
    }

    for Entry { name, object } in &mut entries {
        let was_sanitized = object.key.strip_prefix(folder) != Some(name.as_str());
        if used_names.is_directory(name) || (was_sanitized && used_names.use_counts[name.as_str()] > 1) {
            *name = used_names.reserve_numbered_name(name);
        }
    }

    entries
}

fn sanitize_path(path: &str) -> String {
    path.split('/').map(sanitize_segment).collect::<Vec<_>>().join("/")
}

pub fn sanitize_segment(segment: &str) -> String {
    // Windows ignores trailing spaces, so ".. " also refers to the parent directory.
    if segment.trim_matches(['.', ' ']).is_empty() {
        return "_".repeat(segment.len().max(1));
    }
    segment.replace(|character: char| matches!(character, '\\' | ':') || character.is_control(), "_")
}

#[derive(Default)]
struct UsedNames {
    use_counts: BTreeMap<String, usize>,
    /// The number in the latest ` (N)` suffix. One counter serves all names, so that many collisions do not take
    /// quadratic time.
    last_suffix_number: usize,
}

impl UsedNames {
    fn is_directory(&self, name: &str) -> bool {
        let prefix = format!("{name}/");
        self.use_counts.range::<String, _>(&prefix..).next().is_some_and(|(next, _)| next.starts_with(&prefix))
    }

    /// Reserves an unused name of the form `report (1).txt`.
    fn reserve_numbered_name(&mut self, name: &str) -> String {
        let (path, slash) = name.split_at(name.trim_end_matches('/').len());
        let dot = path.rfind('.').filter(|dot| !path[*dot..].contains('/'));
        let (stem, extension) = path.split_at(dot.unwrap_or(path.len()));
        loop {
            self.last_suffix_number += 1;
            let candidate = format!("{stem} ({}){extension}", self.last_suffix_number);
            if !self.use_counts.contains_key(&candidate) && !self.is_directory(&candidate) {
                self.use_counts.insert(candidate.clone(), 1);
                return candidate + slash;
            }
        }
    }
}
