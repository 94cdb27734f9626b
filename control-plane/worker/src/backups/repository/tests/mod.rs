//! Tests of backups, with a simulated cell and a simulated S3 store on loopback.

mod bucket;
mod cell;
mod chains;
mod feed_histories;
mod history;
mod owner;
mod repair;
mod restrictions;
mod s3;
mod settings;
mod signatures;
mod workers;

use super::{
    BackupError, BackupRepository, Chain, ChainHandle, HistoryEvent, SecretsKey,
    backup::{self, BackupSource},
    writer::AccountInfo,
};
use crate::{
    backups::task::{AuthenticateChain, VerifyChain, WriteBackup},
    task::{Task, TaskContext, TaskError},
};
use bulkhead_api::{BackupPoint, BackupTarget, StoredBackups};
use bulkhead_model::{AccountId, Epoch, FleetId, Timestamp};
use bulkhead_service::{
    Env,
    auth::Token,
    client::Client,
    http::{self as server, ListenerOptions},
};
use bulkhead_transfer::{
    CellClient, InFlightWindow, Throttle,
    backup::feed_consumer_name,
    chain_scan::{ChainScan, ObjectFilter},
    signing::ChainKey,
    terms::ChainPurpose,
    ticket::TicketKey,
};
use futures::FutureExt as _;
use parking_lot::Mutex;
use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};
use tempfile::TempDir;

const FLEET: FleetId = FleetId(1);

fn account() -> AccountId {
    AccountId::new(AccountId::FIRST).expect("in range")
}

async fn serve(env: &Env, routes: axum::Router) -> SocketAddr {
    let server_future = server::serve(env, ([127, 0, 0, 1], 0).into(), ListenerOptions::new("simulated"), routes);
    server_future.await.expect("a free port").address
}

/// The test fixture: an account in a simulated cell, and a backup target in a temporary directory. The wall clock
/// changes only when a test advances it.
struct BackupFixture {
    env: Env,
    dir: TempDir,
    cell: Arc<Mutex<cell::FakeCell>>,
    source: BackupSource,
    target: BackupTarget,
    /// The progress that tasks have reported, as JSON.
    reports: Arc<Mutex<Vec<String>>>,
}

impl BackupFixture {
    async fn new() -> Self {
        let env = Env::for_tests(1);
        let dir = TempDir::new().expect("a temporary directory");
        let cell = Arc::default();
        let path = |name: &str| dir.path().join(name).to_string_lossy().into_owned();
        std::fs::write(path("key"), "0f".repeat(32)).expect("writable");

        let target = BackupTarget { drill_interval_days: 0, ..BackupTarget::new(path("target"), path("key")) };

        let node_address = serve(&env, cell::routes(Arc::clone(&cell))).await;
        let source = BackupSource {
            cell_client: CellClient::new(
                "c1".parse().expect("a valid name"),
                account(),
                Client::new(None, None),
                &[node_address],
            ),
            needs_full_backup: false,
            due_at: Timestamp(u64::MAX),
            last_recorded_chain: None,
            read_at: Timestamp(0),
            progress: Arc::default(),
        };

        Self { env, dir, cell, source, target, reports: Arc::default() }
    }

    async fn with_repository() -> (Self, BackupRepository) {
        let fixture = Self::new().await;
        let repository = fixture.open_repository().await;
        (fixture, repository)
    }

    /// Runs a task as a transfer worker does, after converting it to JSON and back.
    async fn run_task<T: Task>(&self, task: T) -> Result<T::Report, TaskError> {
        let task: T = serde_json::from_str(&serde_json::to_string(&task).expect("plain data")).expect("a task");
        let throttle = Throttle::new(self.env.clock.clone(), u64::MAX, &InFlightWindow::default());
        let reports = Arc::clone(&self.reports);
        let report_progress =
            Arc::new(move |report: T::Report| reports.lock().push(serde_json::to_string(&report).expect("plain data")));

        task.run(TaskContext {
            cell_clients: vec![self.source.cell_client.clone()],
            throttle,
            env: self.env.clone(),
            report_progress,
        })
        .await
    }

    async fn write_backup(
        &self,
        repository: &BackupRepository,
        chain: ChainHandle,
    ) -> Result<BackupPoint, BackupError> {
        let read_at = self.source.read_at;
        let account = AccountInfo { name: "team".into(), epoch: Epoch(1), regions: Vec::new(), read_at };
        let account_digest = account.digest(&self.source.cell_client.cell);
        self.cell.lock().terms = repository.job_terms(&chain, ChainPurpose::Write { account_digest })?;

        let secrets_key = self.sealed_key(repository, &chain)?;
        let report = self.run_task(WriteBackup { chain, secrets_key, account }).await.expect("accepted");
        self.source.progress.lock().copied_bytes = report.state.copied_bytes;
        report.result.map(|()| report.state.backup_point.expect("a backup"))
    }

    async fn prune(&self, repository: &BackupRepository, current_chain: &str) -> Result<(), BackupError> {
        let verify = |chain| async move {
            let handle = repository.chain_handle(&chain);
            self.run_task(VerifyChain { chain: handle.clone() }).await.expect("accepted").result?;
            if self.expect_scan(repository, &chain, None) {
                self.run_task(AuthenticateChain(handle)).await.expect("accepted").result?;
                assert!(self.cell.lock().scan.as_ref().and_then(ChainScan::result).is_some());
            }
            Ok(())
        };
        repository.prune(account(), current_chain, verify).await
    }

    /// Gives the cell the terms of a scan, and returns true, if the chain is signed.
    fn expect_scan(
        &self,
        repository: &BackupRepository,
        chain: &Chain,
        restore: Option<(ObjectFilter, Timestamp)>,
    ) -> bool {
        let key = ChainKey::new(&repository.secrets_key(&repository.chain_handle(chain)).expect("a key"));
        let mut cell = self.cell.lock();
        cell.scan = chain.scan_terms(restore, &self.env.rng).map(|terms| ChainScan::new(key, terms));
        cell.scan.is_some()
    }

    /// Opens the target as if `fleet` had just configured it. Also returns the result of acquiring ownership.
    async fn open_as(&self, fleet: FleetId) -> (BackupRepository, Result<(), BackupError>) {
        let mut repository = BackupRepository::create(self.target.clone(), &self.env).await.expect("a usable target");
        let ownership_result = repository.acquire_ownership(fleet, self.env.clock.wall_time(), || Ok(false)).await;
        (repository, ownership_result)
    }

    fn sealed_key(&self, repository: &BackupRepository, chain: &ChainHandle) -> Result<SecretsKey, BackupError> {
        let admin_token = Token::new(&"admin".repeat(8)).expect("long enough");
        let ticket_key = TicketKey::new(&self.source.cell_client.cell, &admin_token);
        Ok(SecretsKey::Sealed(ticket_key.seal_backup_key(&self.env.rng, account(), &repository.secrets_key(chain)?)))
    }

    async fn open_repository(&self) -> BackupRepository {
        let (repository, ownership_result) = self.open_as(FLEET).await;
        ownership_result.expect("the fleet owns the target");
        repository
    }

    /// Writes an object, and makes a backup a second later.
    async fn put_and_back_up(&self, repository: &BackupRepository, key: &str) -> Result<BackupPoint, BackupError> {
        self.cell.lock().keys.push(key.into());
        self.advance_clock(Duration::from_secs(1));
        backup::back_up(repository, &self.source, &|chain| self.write_backup(repository, chain).boxed()).await
    }

    /// Like [`Self::put_and_back_up`], but starts a chain without signatures, as old builds did.
    async fn start_unsigned_chain(&self, repository: &BackupRepository, key: &str) -> BackupPoint {
        self.cell.lock().keys.push(key.into());
        self.advance_clock(Duration::from_secs(1));
        let name = format!("{:013}-00000000{}", self.env.clock.wall_time().0, repository.keys.chain_name_suffix());
        repository.record_events(account(), &[HistoryEvent::ChainStarted]).await.expect("recorded");
        self.cell.lock().feed_consumer = feed_consumer_name(&name);

        let chain = repository.chain_handle(&Chain::new(repository, account(), name));
        self.write_backup(repository, chain).await.expect("backed up")
    }

    fn advance_clock(&self, duration: Duration) {
        self.env.clock.set_manual_time(self.env.clock.wall_time().plus(duration));
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join("target").join(name)
    }
}

impl BackupRepository {
    async fn stored_backups(&self) -> StoredBackups {
        self.list_backups(account(), Vec::new()).await.expect("listed").backups
    }
}

async fn chain_names(repository: &BackupRepository) -> Vec<String> {
    let chains: Vec<(String, Timestamp)> = repository.list_chains(account()).await.expect("listed");
    chains.into_iter().map(|(name, _)| name).collect()
}
