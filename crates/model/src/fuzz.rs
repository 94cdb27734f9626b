//! The fuzz target for routing tables, as routers fetch and save them.

use crate::{RoutingTable, routing::binary};
use bulkhead_fuzzing::Target;
use sha2::{Digest as _, Sha256};

pub const TARGETS: [Target; 1] = [("routing_tables", fuzz_routing_table)];

/// Parses the input as a table in JSON and in binary form. For the binary form, an end section with the correct
/// checksum is appended.
fn fuzz_routing_table(input: &[u8]) {
    if let Ok(table) = serde_json::from_slice::<RoutingTable>(input) {
        check_lookups_and_round_trip(&table);
    }

    let decode = |bytes: &[u8], chunk_len: usize| {
        let mut decoder = binary::Decoder::new(&RoutingTable::default());
        bytes.chunks(chunk_len).try_for_each(|chunk| decoder.push(chunk))?;
        decoder.finish()
    };

    let end_section = [&[0, 0, 0, 32, 0, 0, 0][..], &Sha256::digest(input)].concat();
    let encoded = [input, &end_section].concat();
    let table = decode(&encoded, encoded.len());
    assert_eq!(table, decode(&encoded, input.len() / 3 + 1), "the result depends on how the input is split");
    if let Ok(table) = table {
        check_lookups_and_round_trip(&table);
    }
}

/// Checks that every entry that the table iterates over can be looked up, and that the table round-trips through its
/// binary form.
fn check_lookups_and_round_trip(table: &RoutingTable) {
    assert!(table.accounts.iter().all(|(account, location)| table.accounts.get(&account) == Some(location)));
    assert!(table.buckets.iter().all(|(name, account)| table.buckets.get(&name) == Some(account)));
    assert!(table.keys.iter().all(|(key, account)| table.keys.get(&key) == Some(account)));
    let mut decoder = binary::Decoder::new(table);
    binary::encode(table).try_for_each(|chunk| decoder.push(&chunk)).expect("an encoded table can be decoded");
    assert_eq!(decoder.finish().as_ref(), Ok(table));
}

#[cfg(test)]
mod tests {
    #[test]
    fn fuzz_corpus_does_not_crash_parsers() {
        bulkhead_fuzzing::run_seeds_and_mutations(&super::TARGETS);
    }
}
