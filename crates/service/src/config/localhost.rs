//! Accepts `localhost:PORT` as an address. It always means 127.0.0.1, so that starting a server never depends on DNS.

use toml::{Table, Value};

/// Keys whose value is a socket address or a list of them, in the configuration of any server.
const ADDRESS_KEYS: [&str; 8] = ["admin", "api", "apis", "control_plane", "enrolment", "listen", "peer", "s3"];

/// Replaces `localhost` in every address. Returns whether anything changed.
pub(super) fn replace_in_addresses(table: &mut Table) -> bool {
    let mut has_changed = false;
    for (key, value) in table.iter_mut() {
        has_changed |= replace_in_value(key, value);
    }
    has_changed
}

fn replace_in_value(key: &str, value: &mut Value) -> bool {
    let mut has_changed = false;
    match value {
        Value::Table(inner) => has_changed = replace_in_addresses(inner),
        Value::Array(items) => {
            for item in items {
                has_changed |= replace_in_value(key, item);
            }
        }
        Value::String(text) if ADDRESS_KEYS.contains(&key) && text.starts_with("localhost:") => {
            *text = text.replacen("localhost", "127.0.0.1", 1);
            has_changed = true;
        }
        _ => {}
    }

    has_changed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn localhost_is_replaced_in_addresses_only() {
        let text = "data = 'localhost:1'\ns3 = 'HOST:2'\napis = ['HOST:3', 'HOST:4']\nmembers = [{ peer = 'HOST:5' }]";
        let table_with_host = |host: &str| text.replace("HOST", host).parse::<Table>().expect("valid");
        let mut table = table_with_host("localhost");
        assert!(replace_in_addresses(&mut table));
        assert_eq!(table, table_with_host("127.0.0.1"));
        assert!(!replace_in_addresses(&mut table_with_host("localhost.example.org")));
    }
}
