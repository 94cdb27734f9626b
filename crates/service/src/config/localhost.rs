//! Accepts `localhost:PORT` as an address. It always means 127.0.0.1, so that starting a server never depends on DNS.

use toml::{Table, Value};

/// Keys whose value is a socket address or a list of them, in the configuration of any server.
const ADDRESSES: [&str; 8] = ["admin", "api", "apis", "control_plane", "enrolment", "listen", "peer", "s3"];

/// Replaces `localhost` in every address. Returns whether anything changed.
pub(super) fn resolve(table: &mut Table) -> bool {
    let mut changed = false;
    for (key, value) in table.iter_mut() {
        changed |= resolve_value(key, value);
    }
    changed
}

fn resolve_value(key: &str, value: &mut Value) -> bool {
    let mut changed = false;
    match value {
        Value::Table(inner) => changed = resolve(inner),
        Value::Array(items) => {
            for item in items {
                changed |= resolve_value(key, item);
            }
        }
        Value::String(text) if ADDRESSES.contains(&key) && text.starts_with("localhost:") => {
            *text = text.replacen("localhost", "127.0.0.1", 1);
            changed = true;
        }
        _ => {}
    }
    changed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn localhost_is_replaced_in_addresses_only() {
        let text = "data = 'localhost:1'\ns3 = 'HOST:2'\napis = ['HOST:3', 'HOST:4']\nmembers = [{ peer = 'HOST:5' }]";
        let with = |host: &str| text.replace("HOST", host).parse::<Table>().expect("valid");
        let mut table = with("localhost");
        assert!(resolve(&mut table));
        assert_eq!(table, with("127.0.0.1"));
        assert!(!resolve(&mut with("localhost.example.org")));
    }
}
