//! Version ids as text: 32 hex digits, or `null`.

use bulkhead_cell_index::version::{VersionId, VersionName};

pub fn show(version: VersionName) -> String {
    match version {
        VersionName::Null => "null".to_owned(),
        VersionName::Id(VersionId(id)) => format!("{id:032x}"),
    }
}

/// Reads an id; `None` for a text that [`show`] never returns.
pub fn parse(text: &str) -> Option<VersionName> {
    if text == "null" {
        return Some(VersionName::Null);
    }
    let id = u128::from_str_radix(text, 16).ok().map(|id| VersionName::Id(VersionId(id)));
    id.filter(|id| show(*id) == text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_read_as_it_is_shown() {
        for version in [VersionName::Null, VersionName::Id(VersionId(0)), VersionName::Id(VersionId(u128::MAX))] {
            assert_eq!(parse(&show(version)), Some(version));
        }
        for text in ["", "NULL", "1", "0123456789ABCDEF0123456789ABCDEF", "+123456789abcdef0123456789abcdef"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
