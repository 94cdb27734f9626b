//! The cases (measurements) of a comparison between two S3 services, in the order in which they run. This module does
//! no I/O.

use crate::report::{format_size, parse_size};
use serde::Serialize;
use std::fmt;

/// A kind of measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Operation {
    Put,
    Get,
    Head,
    /// The same mix as MinIO's warp benchmark: 45% GET, 30% HEAD, 15% PUT, 10% DELETE.
    Mixed,
    /// Lists all pages repeatedly; measures keys per second.
    List,
    /// Lists with a delimiter; measures prefixes per second.
    Prefixes,
    Delete,
}

/// A measurement that runs on both services.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BenchmarkCase {
    pub operation: Operation,
    /// The object size.
    pub bytes: u64,
    /// Concurrent clients.
    pub clients: usize,
    /// The number of keys that a listing has. It is 0 for other operations.
    pub key_count: u64,
}

/// The command-line options that are combined into cases.
#[derive(Debug, Clone, clap::Args)]
pub struct CaseMatrix {
    /// Operations to measure
    #[arg(long, value_enum, value_delimiter = ',', default_value = "put,get,head,mixed,list,prefixes,delete")]
    operations: Vec<Operation>,
    /// Object sizes
    #[arg(long, value_delimiter = ',', value_parser = parse_size, default_value = "4KiB,64KiB,1MiB,16MiB")]
    sizes: Vec<u64>,
    /// Client counts to test
    #[arg(long, value_delimiter = ',', default_value = "1,16,64")]
    clients: Vec<usize>,
    /// Number of keys in the listed buckets; each is filled once
    #[arg(long, value_delimiter = ',', default_value = "10000,100000")]
    list_keys: Vec<u64>,
    /// Object size for the mixed workload
    #[arg(long, value_parser = parse_size, default_value = "64KiB")]
    mixed_size: u64,
    /// Size of the listed objects
    #[arg(long, value_parser = parse_size, default_value = "0")]
    list_size: u64,
    /// Size of the deleted objects
    #[arg(long, value_parser = parse_size, default_value = "64")]
    delete_size: u64,
    /// Keys deleted per window [default: as many as take --seconds]
    #[arg(long)]
    pub delete_keys: Option<u64>,
}

impl CaseMatrix {
    /// All combinations. HEAD runs with the smallest size only, since it transfers no body.
    pub fn cases(&self) -> Vec<BenchmarkCase> {
        self.operations.iter().flat_map(|operation| self.cases_of(*operation)).collect()
    }

    fn cases_of(&self, operation: Operation) -> Vec<BenchmarkCase> {
        let sizes = match operation {
            Operation::Put | Operation::Get => self.sizes.clone(),
            Operation::Head => self.sizes.iter().min().copied().into_iter().collect(),
            Operation::Mixed => vec![self.mixed_size],
            Operation::Delete => vec![self.delete_size],
            Operation::List | Operation::Prefixes => {
                let case = |key_count| BenchmarkCase { operation, bytes: self.list_size, clients: 1, key_count };
                return self.list_keys.iter().copied().map(case).collect();
            }
        };

        let cases_of_size = |bytes| self.clients.iter().map(move |count| BenchmarkCase::new(operation, bytes, *count));
        sizes.into_iter().flat_map(cases_of_size).collect()
    }
}

impl BenchmarkCase {
    /// A case that is not a listing.
    pub const fn new(operation: Operation, bytes: u64, clients: usize) -> Self {
        Self { operation, bytes, clients, key_count: 0 }
    }

    /// The unit that is counted per second.
    pub fn unit(self) -> &'static str {
        match self.operation {
            Operation::List => "keys",
            Operation::Prefixes => "prefixes",
            Operation::Put | Operation::Get | Operation::Head | Operation::Mixed | Operation::Delete => "requests",
        }
    }

    /// Object size, for byte rates; `None` if a byte rate would be meaningless.
    pub fn object_bytes(self) -> Option<u64> {
        matches!(self.operation, Operation::Put | Operation::Get).then_some(self.bytes)
    }
}

impl fmt::Display for BenchmarkCase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { operation, bytes, clients, key_count } = *self;
        let text = match operation {
            Operation::Put => format!("PUT {} x{clients}", format_size(bytes)),
            Operation::Get => format!("GET {} x{clients}", format_size(bytes)),
            Operation::Head => format!("HEAD x{clients}"),
            Operation::Mixed => format!("mixed {} x{clients}", format_size(bytes)),
            Operation::List => format!("LIST of {key_count}"),
            Operation::Prefixes => format!("LIST / of {key_count}"),
            Operation::Delete => format!("DELETE x{clients}"),
        };

        f.pad(&text)
    }
}

impl Serialize for BenchmarkCase {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cases_combine_all_sizes_and_client_counts_but_head_uses_one_size() {
        use Operation::{Delete, Get, Head, List, Mixed, Prefixes, Put};
        let matrix = CaseMatrix {
            operations: vec![Put, Get, Head, Mixed, List, Prefixes, Delete],
            sizes: vec![4096, 1 << 20],
            clients: vec![1, 16],
            list_keys: vec![10_000],
            mixed_size: 65_536,
            list_size: 0,
            delete_size: 64,
            delete_keys: None,
        };

        let names: Vec<String> = matrix.cases().iter().map(ToString::to_string).collect();
        assert_eq!(names.len(), 4 + 4 + 2 + 2 + 1 + 1 + 2);
        assert_eq!((names[0].as_str(), names[3].as_str()), ("PUT 4KiB x1", "PUT 1MiB x16"));
        assert!(names.contains(&"LIST / of 10000".to_owned()), "{names:?}");
    }
}
