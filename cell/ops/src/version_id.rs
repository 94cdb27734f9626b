//! Version ids as text: 32 hex digits, or `null`.

use bulkhead_cell_index::version::{ClientVersionId, VersionId};

pub fn format(version: ClientVersionId) -> String {
    match version {
        ClientVersionId::Null => "null".to_owned(),
        ClientVersionId::Id(VersionId(id)) => format!("{id:032x}"),
    }
}

/// Parses a version id. Returns `None` for any text that [`format()`] cannot produce.
pub fn parse(text: &str) -> Option<ClientVersionId> {
    if text == "null" {
        return Some(ClientVersionId::Null);
    }
    let id = u128::from_str_radix(text, 16).ok().map(|id| ClientVersionId::Id(VersionId(id)));
    id.filter(|id| format(*id) == text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_id_round_trips_through_text() {
        for version in
            [ClientVersionId::Null, ClientVersionId::Id(VersionId(0)), ClientVersionId::Id(VersionId(u128::MAX))]
        {
            assert_eq!(parse(&format(version)), Some(version));
        }
        for text in ["", "NULL", "1", "0123456789ABCDEF0123456789ABCDEF", "+123456789abcdef0123456789abcdef"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
