//! The cases (measurements) of a comparison between two S3 services, in the order in which they run. This module does
//! no I/O.

use crate::report::format_size;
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
pub enum BenchmarkCase {
    Put { bytes: u64, clients: usize },
    Get { bytes: u64, clients: usize },
    Head { bytes: u64, clients: usize },
    Mixed { bytes: u64, clients: usize },
    List { bytes: u64, key_count: u64, uses_delimiter: bool },
    Delete { bytes: u64, clients: usize },
}

/// The parameters that are combined into cases.
#[derive(Debug, Clone)]
pub struct CaseMatrix {
    pub operations: Vec<Operation>,
    pub sizes: Vec<u64>,
    pub client_counts: Vec<usize>,
    pub list_key_counts: Vec<u64>,
    pub mixed_object_bytes: u64,
    pub listed_object_bytes: u64,
    pub deleted_object_bytes: u64,
}

impl CaseMatrix {
    /// All combinations. HEAD runs with the smallest size only, since it transfers no body.
    pub fn cases(&self) -> Vec<BenchmarkCase> {
        let mut cases = Vec::new();
        for operation in &self.operations {
            match operation {
                Operation::Put => {
                    cases.extend(self.size_client_pairs().map(|(bytes, clients)| BenchmarkCase::Put { bytes, clients }))
                }
                Operation::Get => {
                    cases.extend(self.size_client_pairs().map(|(bytes, clients)| BenchmarkCase::Get { bytes, clients }))
                }
                Operation::Head => {
                    let smallest = self.sizes.iter().min().copied();
                    let size_client_pairs =
                        smallest.into_iter().flat_map(|bytes| self.client_counts.iter().map(move |c| (bytes, *c)));
                    cases.extend(size_client_pairs.map(|(bytes, clients)| BenchmarkCase::Head { bytes, clients }));
                }
                Operation::Mixed => {
                    let bytes = self.mixed_object_bytes;
                    cases.extend(
                        self.client_counts.iter().map(|clients| BenchmarkCase::Mixed { bytes, clients: *clients }),
                    );
                }
                Operation::List | Operation::Prefixes => {
                    let bytes = self.listed_object_bytes;
                    let uses_delimiter = *operation == Operation::Prefixes;
                    cases.extend(self.list_key_counts.iter().map(|key_count| BenchmarkCase::List {
                        bytes,
                        key_count: *key_count,
                        uses_delimiter,
                    }));
                }
                Operation::Delete => {
                    let bytes = self.deleted_object_bytes;
                    cases.extend(
                        self.client_counts.iter().map(|clients| BenchmarkCase::Delete { bytes, clients: *clients }),
                    )
                }
            }
        }

        cases
    }

    fn size_client_pairs(&self) -> impl Iterator<Item = (u64, usize)> {
        self.sizes.iter().flat_map(|bytes| self.client_counts.iter().map(move |clients| (*bytes, *clients)))
    }
}

impl BenchmarkCase {
    /// Concurrent clients.
    pub fn clients(self) -> usize {
        match self {
            Self::Put { clients, .. }
            | Self::Get { clients, .. }
            | Self::Head { clients, .. }
            | Self::Mixed { clients, .. }
            | Self::Delete { clients, .. } => clients,
            Self::List { .. } => 1,
        }
    }

    /// The unit that is counted per second.
    pub fn unit(self) -> &'static str {
        match self {
            Self::List { uses_delimiter: false, .. } => "keys",
            Self::List { uses_delimiter: true, .. } => "prefixes",
            Self::Put { .. } | Self::Get { .. } | Self::Head { .. } | Self::Mixed { .. } | Self::Delete { .. } => {
                "requests"
            }
        }
    }

    /// Object size, for byte rates; `None` if a byte rate would be meaningless.
    pub fn object_bytes(self) -> Option<u64> {
        match self {
            Self::Put { bytes, .. } | Self::Get { bytes, .. } => Some(bytes),
            Self::Head { .. } | Self::Mixed { .. } | Self::List { .. } | Self::Delete { .. } => None,
        }
    }
}

impl fmt::Display for BenchmarkCase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Self::Put { bytes, clients } => format!("PUT {} x{clients}", format_size(*bytes)),
            Self::Get { bytes, clients } => format!("GET {} x{clients}", format_size(*bytes)),
            Self::Head { clients, .. } => format!("HEAD x{clients}"),
            Self::Mixed { bytes, clients } => format!("mixed {} x{clients}", format_size(*bytes)),
            Self::List { key_count, uses_delimiter: false, .. } => format!("LIST of {key_count}"),
            Self::List { key_count, uses_delimiter: true, .. } => format!("LIST / of {key_count}"),
            Self::Delete { clients, .. } => format!("DELETE x{clients}"),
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
            client_counts: vec![1, 16],
            list_key_counts: vec![10_000],
            mixed_object_bytes: 65_536,
            listed_object_bytes: 0,
            deleted_object_bytes: 64,
        };

        let names: Vec<String> = matrix.cases().iter().map(ToString::to_string).collect();
        assert_eq!(names.len(), 4 + 4 + 2 + 2 + 1 + 1 + 2);
        assert_eq!((names[0].as_str(), names[3].as_str()), ("PUT 4KiB x1", "PUT 1MiB x16"));
        assert!(names.contains(&"LIST / of 10000".to_owned()), "{names:?}");
    }
}
