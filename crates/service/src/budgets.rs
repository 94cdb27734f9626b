//! Divides the memory and the file descriptors of a process between its uses, so that no load can exhaust either.
//!
//! Bodies get about a third of the memory, and client connections up to half. Client connections also get a third of
//! the descriptors and internal listeners half, which leaves the rest to disks, the index and outgoing connections.

use crate::{
    limits::{
        BODY_BYTES_MAX, BODY_MEMORY_DIVISOR, BUFFERED_BODY_MEMORY_DIVISOR, CACHE_MEMORY_DIVISOR, CELL_REQUESTS_MAX,
        CLIENT_CONNECTION_MEMORY_BYTES, CLIENT_CONNECTIONS_MAX, CLIENT_MEMORY_DIVISOR, CLIENT_OPEN_FILES_DIVISOR,
        HTTP2_LARGE_WINDOWS_MAX, INTERNAL_OPEN_FILES_DIVISOR, LARGE_BUFFERS_MAX, LISTENERS_MAX, MEMORY_BYTES_MIN,
        MEMORY_BYTES_PER_CELL_REQUEST, MEMORY_BYTES_PER_LARGE_BUFFER, MEMORY_BYTES_PER_LARGE_WINDOW,
        MEMORY_WITHOUT_BODIES_BYTES, MEMORY_WITHOUT_CLIENTS_BYTES, OPEN_FILES_MIN, STANDALONE_LISTENERS_MAX,
        STANDALONE_TRANSFER_MEMORY_DIVISOR, TRANSFER_MEMORY_DIVISOR,
    },
    open_files,
};
use std::io;
use sysinfo::{MemoryRefreshKind, ProcessRefreshKind, ProcessesToUpdate, System};

/// What a process may use in total.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProcessLimits {
    /// The machine's memory, or the limit of the process's control group if that is lower.
    pub memory_bytes: u64,
    pub open_files: u64,
}

/// The kind of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcessKind {
    /// A standalone server, which calls its node without a connection.
    Standalone,
    /// A router or a cell's node, which may need a connection to a node for each client connection.
    Fleet,
    /// A node of the control plane or a transfer worker, which has no public listener.
    Internal,
}

/// The shares of a process's memory and file descriptors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Budgets {
    /// The memory that is divided.
    pub memory_bytes: u64,
    /// Request and response bodies in a standalone server. Other nodes follow their blueprint.
    pub body_bytes: u64,
    /// The most that each cache and each write buffer of a standalone server's index and directory may take.
    pub cache_bytes: u64,
    /// The most that a router may buffer in order to retry requests.
    pub buffered_body_bytes: u64,
    /// The buffers of all backups, restores and moves that run in this process.
    pub transfer_bytes: u64,
    /// The requests that a router may have in flight to one cell.
    pub cell_requests: usize,
    /// The connections of all public listeners together.
    pub client_connections: usize,
    /// The most connections that any one internal listener may have.
    pub listener_connections: usize,
    /// The connections of a listener that may have large buffers.
    pub large_buffers: usize,
    /// The HTTP/2 connections that may have a large flow-control window.
    pub large_windows: usize,
}

/// Why a process cannot run with its limits.
#[derive(Debug, thiserror::Error)]
pub enum BudgetError {
    #[error(
        "this process may use only {} MiB of memory, but needs at least {} MiB. Raise the memory limit of its \
         container or service, or use a larger machine",
        .0 >> 20,
        MEMORY_BYTES_MIN >> 20
    )]
    TooLittleMemory(u64),
    #[error(
        "this process may open only {0} files, but needs at least {OPEN_FILES_MIN}. Raise the hard limit with \
         `ulimit -n`, systemd's LimitNOFILE or the container's `--ulimit nofile`"
    )]
    TooFewOpenFiles(u64),
    #[error("cannot find out how much memory this machine has. Check that /proc is mounted")]
    UnknownMemory,
    #[error("cannot raise the limit on open files")]
    RaiseOpenFileLimit(#[source] io::Error),
}

impl Budgets {
    /// Raises the limit on open files as far as possible, derives the budgets of this process, and logs them.
    ///
    /// # Errors
    /// Fails if the process has less than the minimum of memory or file descriptors.
    pub fn for_this_process(kind: ProcessKind) -> Result<Self, BudgetError> {
        let open_files = open_files::raise_to_hard_limit().map_err(BudgetError::RaiseOpenFileLimit)?;
        let memory_bytes = memory_limit_bytes().ok_or(BudgetError::UnknownMemory)?;
        let budgets = Self::derive(ProcessLimits { memory_bytes, open_files }, kind)?;

        let Self { client_connections, body_bytes, cache_bytes, transfer_bytes, .. } = budgets;
        let shares = match kind {
            ProcessKind::Standalone => format!(
                "{client_connections} client connections, {} MiB for bodies, {} MiB of cache",
                body_bytes >> 20,
                cache_bytes >> 20
            ),
            ProcessKind::Fleet => format!("{client_connections} client connections"),
            ProcessKind::Internal => format!("{} MiB for backups, restores and moves", transfer_bytes >> 20),
        };
        tracing::info!("Limits for {} MiB of memory and {open_files} open files: {shares}.", memory_bytes >> 20);
        Ok(budgets)
    }

    /// Divides `limits`.
    ///
    /// # Errors
    /// Fails if a limit is below its minimum.
    pub fn derive(limits: ProcessLimits, kind: ProcessKind) -> Result<Self, BudgetError> {
        let ProcessLimits { memory_bytes, open_files } = limits;
        if memory_bytes < MEMORY_BYTES_MIN {
            return Err(BudgetError::TooLittleMemory(memory_bytes));
        }
        if open_files < OPEN_FILES_MIN {
            return Err(BudgetError::TooFewOpenFiles(open_files));
        }

        let (files_per_client, listeners, transfer_divisor) = match kind {
            ProcessKind::Standalone => (1, STANDALONE_LISTENERS_MAX, STANDALONE_TRANSFER_MEMORY_DIVISOR),
            ProcessKind::Fleet | ProcessKind::Internal => (2, LISTENERS_MAX, TRANSFER_MEMORY_DIVISOR),
        };
        let clients_by_files = open_files / CLIENT_OPEN_FILES_DIVISOR / files_per_client;
        let clients_by_memory =
            (memory_bytes - MEMORY_WITHOUT_CLIENTS_BYTES) / CLIENT_MEMORY_DIVISOR / CLIENT_CONNECTION_MEMORY_BYTES;
        let at_most = |count: u64, max: usize| usize::try_from(count).map_or(max, |count| count.min(max));
        let client_connections = at_most(clients_by_files.min(clients_by_memory), CLIENT_CONNECTIONS_MAX);
        let cell_requests = at_most(memory_bytes / MEMORY_BYTES_PER_CELL_REQUEST, CELL_REQUESTS_MAX);

        Ok(Self {
            memory_bytes,
            body_bytes: ((memory_bytes - MEMORY_WITHOUT_BODIES_BYTES) / BODY_MEMORY_DIVISOR).min(BODY_BYTES_MAX),
            cache_bytes: (memory_bytes / CACHE_MEMORY_DIVISOR).min(BODY_BYTES_MAX),
            buffered_body_bytes: memory_bytes / BUFFERED_BODY_MEMORY_DIVISOR,
            transfer_bytes: memory_bytes / transfer_divisor,
            cell_requests: cell_requests.min(client_connections / 2),
            client_connections,
            listener_connections: at_most(open_files / INTERNAL_OPEN_FILES_DIVISOR / listeners, usize::MAX),
            large_buffers: at_most(memory_bytes / MEMORY_BYTES_PER_LARGE_BUFFER, LARGE_BUFFERS_MAX),
            large_windows: at_most(memory_bytes / MEMORY_BYTES_PER_LARGE_WINDOW, HTTP2_LARGE_WINDOWS_MAX),
        })
    }
}

impl Default for Budgets {
    /// The budgets of tests, and of programs that need little memory. They do not depend on the machine.
    fn default() -> Self {
        let limits = ProcessLimits { memory_bytes: 2 << 30, open_files: 1 << 20 };
        Self::derive(limits, ProcessKind::Fleet).expect("the limits are above the minimum")
    }
}

fn memory_limit_bytes() -> Option<u64> {
    let pid = sysinfo::get_current_pid().ok()?;
    let mut system = System::new().ok()?;
    system.refresh_memory_specifics(MemoryRefreshKind::nothing().with_ram());
    system.refresh_processes_specifics(
        ProcessesToUpdate::Some(&[pid]),
        false,
        ProcessRefreshKind::nothing().without_tasks(),
    );

    // A nested group without a memory controller has no limits of its own, but those of its container apply.
    let group_limits = system.process(pid).and_then(sysinfo::Process::cgroup_limits).or_else(|| system.cgroup_limits());
    let bytes = group_limits.map_or(system.total_memory(), |limits| limits.total_memory);
    (bytes > 0).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn standalone(memory_mib: u64, open_files: u64) -> Result<Budgets, BudgetError> {
        Budgets::derive(ProcessLimits { memory_bytes: memory_mib * MIB, open_files }, ProcessKind::Standalone)
    }

    #[test]
    fn budgets_are_those_of_the_manual() {
        let rows = [256, 1024, 4096, 65_536].map(|memory_mib| {
            let budgets = standalone(memory_mib, u64::MAX).expect("enough");
            (budgets.body_bytes / MIB, budgets.cache_bytes / MIB, budgets.client_connections)
        });
        assert_eq!(rows, [(64, 8, 614), (320, 32, 5_529), (1_344, 128, 16_384), (8_192, 2_048, 16_384)]);
    }

    #[test]
    fn budgets_together_leave_memory_for_the_program() {
        for memory_mib in (256..8192).step_by(64) {
            let budgets = standalone(memory_mib, u64::MAX).expect("enough");
            let connection_bytes = budgets.client_connections as u64 * CLIENT_CONNECTION_MEMORY_BYTES;
            let total_bytes = budgets.body_bytes + 4 * budgets.cache_bytes + connection_bytes + budgets.transfer_bytes;
            assert!(total_bytes + 96 * MIB <= memory_mib * MIB, "{memory_mib} MiB: {budgets:?}");
        }
    }

    #[test]
    fn clients_get_a_third_of_the_open_files() {
        let limits = ProcessLimits { memory_bytes: 4096 * MIB, open_files: 1024 };
        let connections = [ProcessKind::Standalone, ProcessKind::Fleet]
            .map(|kind| Budgets::derive(limits, kind).expect("enough").client_connections);
        assert_eq!(connections, [341, 170]);
    }

    #[test]
    fn full_listeners_leave_open_files_for_data() {
        let limits = ProcessLimits { memory_bytes: 4096 * MIB, open_files: 1024 };
        for (kind, files_per_client, listeners) in [(ProcessKind::Standalone, 1, 6), (ProcessKind::Fleet, 2, 3)] {
            let budgets = Budgets::derive(limits, kind).expect("enough");
            let files = budgets.client_connections * files_per_client + budgets.listener_connections * listeners;
            assert!(files <= 1024 * 5 / 6, "{kind:?}: {files}");
        }
    }

    #[test]
    fn requests_in_flight_to_a_cell_follow_the_machine() {
        let requests = [(256, 65_536), (1024, 65_536), (4096, 1 << 20), (65_536, 1 << 20), (4096, 1024)].map(
            |(memory_mib, open_files)| {
                let limits = ProcessLimits { memory_bytes: memory_mib * MIB, open_files };
                Budgets::derive(limits, ProcessKind::Fleet).expect("enough").cell_requests
            },
        );
        assert_eq!(requests, [256, 1024, 4096, 4096, 85]);
    }

    #[test]
    fn limits_below_the_minimum_are_refused_with_both_numbers() {
        let message = |result: Result<Budgets, BudgetError>| result.expect_err("too small").to_string();
        assert!(message(standalone(255, 1024)).contains("only 255 MiB of memory, but needs at least 256 MiB"));
        assert!(message(standalone(256, 1023)).contains("only 1023 files, but needs at least 1024"));
    }
}
