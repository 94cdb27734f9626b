//! Tests of the whole service with real processes, clients and faults.

mod at_rest;
mod cells;
mod certify;
mod clients;
mod faults;
mod limits;
mod monitoring;
mod moves;
mod mutual_tls;
mod protection;
mod recovery;
mod restores;
mod rollouts;
mod stored;
mod support;
mod telemetry;
mod terraform;
mod tls;

use bulkhead_loadtest::faults::ClusterOptions;
use std::process::ExitCode;
use support::suite::{self, Group};

fn main() -> ExitCode {
    let plain = ClusterOptions::default();
    let modest = ClusterOptions { modest: true, ..plain };
    let mutual = ClusterOptions { mutual_tls: true, ..plain };
    // The groups that take longest come first.
    suite::main(&[
        Group { name: "faults", cases: faults::CASES, ground: plain, at_once: 1 },
        Group { name: "clients", cases: clients::CASES, ground: plain, at_once: 3 },
        Group { name: "cells", cases: cells::CASES, ground: plain, at_once: 1 },
        Group { name: "moves", cases: moves::CASES, ground: plain, at_once: 1 },
        Group { name: "rollouts", cases: rollouts::CASES, ground: ClusterOptions { ample: true, ..plain }, at_once: 1 },
        Group { name: "certify", cases: certify::CASES, ground: modest, at_once: 1 },
        Group {
            name: "at rest",
            cases: at_rest::CASES,
            ground: ClusterOptions { small: true, brisk: true, ..plain },
            at_once: 1,
        },
        Group { name: "regions", cases: protection::REGION_CASES, ground: plain, at_once: 1 },
        Group { name: "backups", cases: protection::BACKUP_CASES, ground: plain, at_once: 1 },
        Group { name: "restores", cases: restores::CASES, ground: plain, at_once: 1 },
        Group { name: "commands", cases: clients::COMMAND_CASES, ground: plain, at_once: 1 },
        Group { name: "recovery", cases: recovery::CASES, ground: plain, at_once: 1 },
        Group {
            name: "control planes",
            cases: recovery::CASES_OF_THREE,
            ground: ClusterOptions { three_control_planes: true, ..plain },
            at_once: 1,
        },
        Group {
            name: "operators",
            cases: faults::CASES_OF_OPERATORS,
            ground: ClusterOptions { three_control_planes: true, s3_tls: true, ..plain },
            at_once: 1,
        },
        Group {
            name: "monitoring",
            cases: monitoring::CASES,
            ground: ClusterOptions { s3_tls: true, ..plain },
            at_once: 1,
        },
        Group { name: "limits", cases: limits::CASES, ground: plain, at_once: 1 },
        Group {
            name: "terraform",
            cases: terraform::CASES,
            ground: ClusterOptions { brisk: true, ..mutual },
            at_once: 1,
        },
        Group { name: "poison", cases: limits::POISON_CASES, ground: plain, at_once: 1 },
        Group { name: "tls", cases: tls::CASES, ground: ClusterOptions { s3_tls: true, ..plain }, at_once: 1 },
        Group { name: "telemetry", cases: telemetry::CASES, ground: plain, at_once: 1 },
        Group { name: "stored", cases: stored::CASES, ground: plain, at_once: 1 },
        Group { name: "mutual_tls", cases: mutual_tls::CASES, ground: mutual, at_once: 1 },
    ])
}
