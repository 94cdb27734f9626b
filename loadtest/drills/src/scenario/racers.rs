//! `racers`: many clients write one key at the same time, with a precondition that only one of them can meet.
//!
//! Exactly one write must succeed, the key must hold its data, and all other writers must get 412 or 409. A write with
//! an unknown outcome may have taken effect, which reading the key reveals, but a round in which no writer gets a
//! success response fails. With `--kill-leader`, the cell's leader is killed in the middle of every round.

use super::runner::{Fixture, Scenario};
use crate::{
    faults::{ClusterOptions, VictimProcess, outage},
    service_under_test::ServiceOptions,
};
use anyhow::Context;
use bulkhead_loadtest::{
    client::{Outcome, PayloadSigning, PutRequest, Session, WriteCondition},
    clock,
    limits::RESTART_TIMEOUT,
    load::LoadAccount,
    workload::ObjectContent,
};
use clap::Args;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{sync::Barrier, task::JoinSet};

const CONTENT_BYTES: u64 = 1024;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const READ_TIMEOUT: Duration = Duration::from_secs(20);
/// The delay between the start of the writers and the kill of the leader.
const LEADER_KILL_DELAY: Duration = Duration::from_millis(3);

#[derive(Debug, Args)]
pub struct RacersOptions {
    #[command(flatten)]
    pub service: ServiceOptions,
    /// Writers per round
    #[arg(long, default_value_t = 50)]
    pub racers: u64,
    /// Number of rounds for each of the two conditions, If-None-Match and If-Match
    #[arg(long, default_value_t = 10)]
    pub rounds: u64,
    /// Kill the cell's leader in the middle of every round and restart it afterwards
    #[arg(long)]
    pub kill_leader: bool,
}

/// Outcomes of a round.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OutcomeCounts {
    pub won: u64,
    pub lost: u64,
    /// The number of unknown outcomes for each reason.
    pub unknown: BTreeMap<String, u64>,
}

/// The outcome of one writer.
#[derive(Debug, Clone, PartialEq, Eq)]
enum RaceOutcome {
    Won,
    Lost,
    /// The reason why the outcome is unknown.
    Unknown(String),
    /// A response that no writer may receive.
    Wrong(String),
}

/// Runs all rounds and prints a line for each.
///
/// # Errors
/// Fails at the first round that does not have exactly one winner.
pub async fn run(options: &RacersOptions) -> anyhow::Result<()> {
    let writer_count = options.racers;
    if options.kill_leader {
        let drill = async |fixture: &mut Fixture| {
            let race = Race { writer_count, account: &fixture.account, fleet_for_leader_kill: Some(&*fixture) };
            run_rounds(options, race).await
        };
        return Scenario::on_any_fleet("racers", ClusterOptions::default(), 0).run(&options.service, drill).await;
    }

    // Without a fault, the configured account is enough, so that any S3 service can be tested.
    let service = options.service.connect_or_start().await?;
    let account = LoadAccount::with_new_bucket(&service.target, "racers").await?;
    run_rounds(options, Race { writer_count, account: &account, fleet_for_leader_kill: None }).await
}

async fn run_rounds(options: &RacersOptions, race: Race<'_>) -> anyhow::Result<()> {
    let mut session = Session::new(race.account.target.clone(), PayloadSigning::Signed);
    for round in 1..=options.rounds {
        let outcome_counts = race.run(&format!("absent/{round}"), WriteCondition::IfAbsent).await?;
        report("If-None-Match: *", round, &outcome_counts)?;
    }

    for round in 1..=options.rounds {
        let key = format!("matches/{round}");
        let put = PutRequest::with_generated_content(&race.account.bucket, &key, 0, CONTENT_BYTES);
        let put_response = session.put(&put).await.require_ok("writing what the racers replace")?;
        let outcome_counts = race.run(&key, WriteCondition::IfMatch(put_response.etag)).await?;
        report("If-Match", round, &outcome_counts)?;
    }

    println!("{} rounds, exactly one was told that it won in each", options.rounds * 2);
    Ok(())
}

fn report(condition_name: &str, round: u64, outcome_counts: &OutcomeCounts) -> anyhow::Result<()> {
    let unknown: u64 = outcome_counts.unknown.values().sum();
    let reason: Vec<String> =
        outcome_counts.unknown.iter().map(|(reason, count)| format!("{count} times {reason}")).collect();
    let reasons_suffix = if reason.is_empty() { String::new() } else { format!(" ({})", reason.join("; ")) };
    println!(
        "{condition_name:<16} round {round}: {} won, {} refused, {unknown} unknown{reasons_suffix}",
        outcome_counts.won, outcome_counts.lost
    );

    anyhow::ensure!(outcome_counts.won == 1, "{condition_name}, round {round}: nobody was told that it won");
    Ok(())
}

/// The parameters that all rounds share.
struct Race<'a> {
    writer_count: u64,
    account: &'a LoadAccount,
    /// The fleet in which the leader of the account's cell is killed in every round.
    fleet_for_leader_kill: Option<&'a Fixture>,
}

impl Race<'_> {
    async fn run(&self, key: &str, condition: WriteCondition) -> anyhow::Result<OutcomeCounts> {
        let barrier = Arc::new(Barrier::new(usize::try_from(self.writer_count)? + 1));
        let mut tasks = JoinSet::new();
        for writer in 1..=self.writer_count {
            let LoadAccount { target, bucket } = self.account.clone();
            let barrier = barrier.clone();
            let condition = condition.clone();
            let key = key.to_owned();

            tasks.spawn(async move {
                let mut session = Session::new(target, PayloadSigning::Signed).with_timeout(REQUEST_TIMEOUT);
                let content = ObjectContent::new(&key, writer, CONTENT_BYTES);
                let put = PutRequest { bucket: &bucket, key: &key, content_version: writer, content, condition };
                barrier.wait().await;
                (writer, classify(session.put(&put).await))
            });
        }

        let killed_leader = self.start_writers(&barrier).await?;
        let outcomes = tasks.join_all().await;
        let stored_writer = read_stored_writer(self.account, key).await?;
        if let Some((fixture, victim)) = self.fleet_for_leader_kill.zip(killed_leader) {
            victim.wait_for_exit(RESTART_TIMEOUT).await?;
            outage::restart(&fixture.cluster, &[&victim.name]).await?;
        }

        check_and_count_outcomes(&outcomes, stored_writer).with_context(|| format!("{key}: held by {stored_writer}"))
    }

    /// Starts the writers together, and kills the leader if configured.
    async fn start_writers(&self, barrier: &Barrier) -> anyhow::Result<Option<VictimProcess>> {
        let Some(Fixture { cluster, cell, .. }) = self.fleet_for_leader_kill else {
            barrier.wait().await;
            return Ok(None);
        };

        let leader = cluster.leader(cell).await?.with_context(|| format!("cell {cell} has no leader"))?;
        let victim = VictimProcess::identify(&leader)?;
        barrier.wait().await;
        tokio::time::sleep(LEADER_KILL_DELAY).await;
        victim.kill()?;
        Ok(Some(victim))
    }
}

fn classify(outcome: Outcome<bulkhead_loadtest::client::PutResponse>) -> RaceOutcome {
    match outcome {
        Outcome::Ok(_) => RaceOutcome::Won,
        Outcome::Rejected(rejection) if matches!(rejection.status, 409 | 412) => RaceOutcome::Lost,
        Outcome::Rejected(rejection) if rejection.had_no_effect() => RaceOutcome::Wrong(rejection.to_string()),
        Outcome::Rejected(rejection) => RaceOutcome::Unknown(format!("{} {}", rejection.status, rejection.code)),
        Outcome::Unknown(response_error) => RaceOutcome::Unknown(response_error.to_string()),
        Outcome::Unsent(reason) => RaceOutcome::Unknown(reason),
    }
}

/// Returns the number of the writer whose data the key holds, or 0 if the key is absent or unchanged since before the
/// round.
async fn read_stored_writer(account: &LoadAccount, key: &str) -> anyhow::Result<u64> {
    let mut session = Session::new(account.target.clone(), PayloadSigning::Signed).with_timeout(REQUEST_TIMEOUT);
    let read = async || {
        let download = session.get(&account.bucket, key).await;
        let outcome = download.and_then(async |download| {
            let version = download.content_version.unwrap_or(0);
            let expected = ObjectContent::new(key, version, CONTENT_BYTES);
            download.verify(expected, 0).await.map(|result| result.map(|_| version))
        });

        // The outer error is retried, and the inner one is final.
        match outcome.await {
            Outcome::Rejected(rejection) if rejection.code == "NoSuchKey" => Ok(Ok(0)),
            Outcome::Rejected(rejection) if rejection.had_no_effect() => Ok(Err(anyhow::anyhow!("{rejection}"))),
            other => other.require_ok(key).map(|result| result.map_err(anyhow::Error::from)),
        }
    };
    clock::retry(READ_TIMEOUT, read).await.flatten().with_context(|| format!("reading {key} after the race"))
}

fn check_and_count_outcomes(outcomes: &[(u64, RaceOutcome)], stored_writer: u64) -> anyhow::Result<OutcomeCounts> {
    let mut outcome_counts = OutcomeCounts::default();
    for (writer, outcome) in outcomes {
        match outcome {
            RaceOutcome::Won => {
                outcome_counts.won += 1;
                anyhow::ensure!(outcome_counts.won == 1, "two racers won");
                anyhow::ensure!(*writer == stored_writer, "racer {writer} was told that it won");
            }
            RaceOutcome::Lost => {
                outcome_counts.lost += 1;
                anyhow::ensure!(*writer != stored_writer, "racer {writer} was refused, but its write took effect");
            }
            RaceOutcome::Unknown(reason) => *outcome_counts.unknown.entry(reason.clone()).or_default() += 1,
            RaceOutcome::Wrong(response) => anyhow::bail!("racer {writer} was answered {response}"),
        }
    }

    let is_unacknowledged_winner =
        |(writer, outcome): &(u64, RaceOutcome)| *writer == stored_writer && matches!(outcome, RaceOutcome::Unknown(_));
    let has_winner = outcome_counts.won == 1 || outcomes.iter().any(is_unacknowledged_winner);
    anyhow::ensure!(has_winner || outcome_counts.lost == 0, "racers were refused, but nobody won");
    Ok(outcome_counts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake_store::{Defect, FakeStore};

    #[tokio::test]
    async fn store_that_ignores_preconditions_fails() {
        for (defect, is_valid) in [(Defect::None, true), (Defect::IgnorePreconditions, false)] {
            let store = FakeStore::start(defect).await;
            let race = Race { writer_count: 20, account: &store.account(), fleet_for_leader_kill: None };
            let outcome_counts = race.run("key", WriteCondition::IfAbsent).await;
            assert_eq!(outcome_counts.is_ok(), is_valid, "{defect:?}: {outcome_counts:?}");
        }
    }

    #[test]
    fn race_is_valid_only_with_at_most_one_winner_whose_data_is_stored() {
        use RaceOutcome::{Lost, Won};
        let unknown = || RaceOutcome::Unknown("timed out".to_owned());
        let cases: [(&[RaceOutcome], u64, bool); 8] = [
            (&[Won, Lost, Lost], 1, true),
            (&[Lost, unknown(), Lost], 2, true),
            (&[Won, unknown(), Lost], 1, true),
            (&[unknown(), unknown(), unknown()], 0, true),
            (&[Won, Won, Lost], 1, false),
            (&[Won, Lost, Lost], 2, false),
            (&[Lost, Lost, Lost], 0, false),
            (&[Lost, unknown(), Lost], 1, false),
        ];

        for (outcomes, stored_writer, is_valid) in cases {
            let numbered: Vec<(u64, RaceOutcome)> = (1..).zip(outcomes.iter().cloned()).collect();
            assert_eq!(
                check_and_count_outcomes(&numbered, stored_writer).is_ok(),
                is_valid,
                "{outcomes:?}, held by {stored_writer}"
            );
        }
    }
}
