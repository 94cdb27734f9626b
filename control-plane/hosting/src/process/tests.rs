//! Tests with real processes.

use super::{End, Hold, Processes, Spec, Started};
use crate::run_file::{Instance, Role, RunFile};
use bulkhead_model::NodeId;
use bulkhead_service::env::Clock;
use std::{collections::BTreeMap, fs};
use tempfile::TempDir;

fn sleeper(dir: &TempDir) -> (Processes, Spec) {
    let spec = Spec {
        name: "c1-1".into(),
        role: Role::Cell,
        cell: None,
        az: None,
        node: NodeId(1),
        argv: vec!["sleep".into(), "600".into()],
        addresses: BTreeMap::new(),
        log: dir.path().join("logs/c1-1"),
    };
    (Processes::new(dir.path().join("run")), spec)
}

fn temporary() -> TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

#[tokio::test]
async fn a_process_is_started_once_and_found_again_by_whoever_comes_later() {
    let dir = temporary();
    let (processes, spec) = sleeper(&dir);
    assert_eq!(processes.start(&spec, Hold::Respect).expect("started"), Started::Now);
    let first = processes.get("c1-1").expect("recorded");
    let later = Processes::new(dir.path().join("run"));
    assert_eq!(later.start(&spec, Hold::Respect).expect("found"), Started::Already);
    assert_eq!(later.get("c1-1").expect("recorded"), first);
    assert!(first.is_alive());
    later.end("c1-1", End::Kill, &Clock::system()).await.expect("killed");
    assert!(!first.is_alive());
}

#[tokio::test]
async fn a_process_whose_starter_was_killed_before_it_knew_the_pid_is_found_and_ended() {
    let dir = temporary();
    let (processes, spec) = sleeper(&dir);
    processes.start(&spec, Hold::Respect).expect("started");
    let first = processes.get("c1-1").expect("recorded");
    processes.save(&RunFile { instance: None, ..first.clone() }).expect("written");
    assert_eq!(processes.start(&spec, Hold::Respect).expect("found"), Started::Already);
    // A process with the same command line but another log is not mistaken for this one.
    let elsewhere = Spec { name: "c1-2".into(), log: dir.path().join("logs/c1-2"), ..spec };
    processes.start(&elsewhere, Hold::Respect).expect("started");
    let other = processes.get("c1-2").expect("recorded");
    processes.end("c1-1", End::Kill, &Clock::system()).await.expect("killed");
    assert!(!first.is_alive() && other.is_alive());
    processes.end("c1-2", End::Kill, &Clock::system()).await.expect("killed");
}

#[tokio::test]
async fn what_an_operator_stopped_stays_stopped_until_an_operator_starts_it() {
    let dir = temporary();
    let (processes, spec) = sleeper(&dir);
    processes.start(&spec, Hold::Respect).expect("started");
    processes.end("c1-1", End::Stop, &Clock::system()).await.expect("stopped");
    assert_eq!(processes.start(&spec, Hold::Respect).expect("looked at"), Started::Held);
    let run = processes.get("c1-1").expect("recorded");
    assert!(run.held && !run.is_alive());
    assert_eq!(processes.start_again(run).expect("started"), Started::Now);
    assert!(!processes.get("c1-1").expect("recorded").held);
    processes.end("c1-1", End::Kill, &Clock::system()).await.expect("killed");
}

#[tokio::test]
async fn a_process_that_only_has_the_recorded_pid_is_never_signalled() {
    let dir = temporary();
    let (processes, spec) = sleeper(&dir);
    processes.start(&spec, Hold::Respect).expect("started");
    let run = processes.get("c1-1").expect("recorded");
    let own = run.instance.clone().expect("it runs");
    let earlier = Instance { start_ticks: own.start_ticks - 1, ..own };
    processes.save(&RunFile { instance: Some(earlier), ..run.clone() }).expect("written");
    processes.end("c1-1", End::Kill, &Clock::system()).await.expect("nothing to do");
    assert!(run.is_alive(), "another's process was killed");
    processes.save(&run).expect("written");
    processes.end("c1-1", End::Kill, &Clock::system()).await.expect("killed");
}

#[tokio::test]
async fn a_program_that_is_not_there_is_named_and_an_unknown_process_gets_the_list() {
    let dir = temporary();
    let (processes, spec) = sleeper(&dir);
    let absent = Spec { argv: vec!["/nowhere/bulkhead-cell".into()], ..spec.clone() };
    let error = processes.start(&absent, Hold::Respect).expect_err("absent").to_string();
    assert!(error.contains("c1-1 cannot be started (/nowhere/bulkhead-cell)"), "{error}");
    processes.start(&spec, Hold::Respect).expect("started");
    let error = processes.get("c9-9").expect_err("unknown").to_string();
    assert!(error.contains("process \"c9-9\" not found") && error.contains("c1-1"), "{error}");
    processes.end("c1-1", End::Kill, &Clock::system()).await.expect("killed");
    assert!(fs::metadata(&spec.log).is_ok(), "its output has a log");
}
