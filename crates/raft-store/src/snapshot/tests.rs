//! Tests of taking, sending and receiving checkpoints, and of deleting unfinished ones.

use super::*;
use crate::{
    limits::{CHECKPOINT_SEND_STALL_TIMEOUT, CHECKPOINT_TRANSFER_TIMEOUT},
    log_pins::LogPins,
    machine::{StateColumnFamily, StateReader},
    network::{NetworkFactory, PeerRpc},
    store::{
        OpenMode, Store, WriteStallPolicy,
        tests::{log_id, open_in},
    },
    types::{Peer, Vote},
};
use bulkhead_service::{
    Env,
    client::{Body, Client, ClientError, Transport},
    env::Tasks,
};
use bytes::{Bytes, BytesMut};
use futures::{FutureExt as _, TryStreamExt, future::BoxFuture};
use http::{Request, Response};
use http_body_util::BodyExt as _;
use openraft::{RaftNetworkFactory as _, RaftNetworkV2 as _, errors::StreamingError, network::RPCOption};
use tempfile::TempDir;

const LARGE_VALUES_FAMILY: StateColumnFamily =
    StateColumnFamily { index: 0, name: "large", has_large_values: true, is_listed: false };
static FAMILIES: [StateColumnFamily; 1] = [LARGE_VALUES_FAMILY];

fn store_with_one_row(dir: &TempDir, index: u64) -> Store {
    let store = open_in(dir.path(), &FAMILIES, OpenMode::CreateIfMissing).expect("the store opens");

    let database = store.database();
    let mut batch = database.new_batch();
    database.put(&mut batch, LARGE_VALUES_FAMILY, b"k", &vec![7; 300_000]).expect("the column family exists");
    database.commit(batch, &log_id(index), None, None, WriteStallPolicy::Wait).expect("written");
    drop(database);
    store
}

fn checkpoint_with_one_row(dir: &TempDir, index: u64) -> Arc<StoredCheckpoint> {
    let store = store_with_one_row(dir, index);
    Checkpoints::open(dir.path()).expect("checkpoints").create(&store.database(), &FAMILIES).expect("taken")
}

fn file_names(dir: &Path) -> Vec<String> {
    let paths = files::list_dir(dir).expect("listable");
    paths.iter().filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect()
}

async fn encode_checkpoint(checkpoint: &Arc<StoredCheckpoint>) -> Vec<u8> {
    let checkpoint_header = checkpoint_header(Vote::new_committed(1, 1), checkpoint).expect("readable");
    let encoded: BytesMut = checkpoint_body(&checkpoint_header, Arc::clone(checkpoint), Tasks::default())
        .expect("the header encodes")
        .try_collect::<Vec<Bytes>>()
        .await
        .expect("readable")
        .concat()
        .as_slice()
        .into();

    encoded.to_vec()
}

#[test]
fn reopening_keeps_only_the_newest_complete_checkpoint() {
    let dir = TempDir::new().expect("a directory");
    let store = store_with_one_row(&dir, 5);
    let checkpoints = Checkpoints::open(dir.path()).expect("checkpoints");
    let first = checkpoints.create(&store.database(), &FAMILIES).expect("taken");
    let second = checkpoints.create(&store.database(), &FAMILIES).expect("taken");
    assert!(first.database_dir().exists(), "the first is still in use");
    drop(first);
    assert_eq!(file_names(&dir.path().join("checkpoints")), ["c-0000000002"]);
    drop((second, checkpoints));

    fs::create_dir_all(dir.path().join("checkpoints/c-0000000003.tmp/db")).expect("created an incomplete checkpoint");
    fs::create_dir_all(dir.path().join("checkpoints/c-0000000004/db"))
        .expect("created a checkpoint without a META file");
    fs::create_dir_all(dir.path().join("incoming/i-0000000009.tmp/db")).expect("created a partly received checkpoint");
    fs::create_dir_all(dir.path().join("incoming/i-0000000010/db"))
        .expect("created a checkpoint that was received but never installed");
    let checkpoints = Checkpoints::open(dir.path()).expect("checkpoints");
    assert_eq!(checkpoints.current().expect("a checkpoint exists").applied_state().last_log_id, Some(log_id(5)));
    assert_eq!(file_names(&dir.path().join("checkpoints")), ["c-0000000002"]);
    assert!(file_names(&dir.path().join("incoming")).is_empty());
}

#[tokio::test]
async fn received_checkpoint_can_be_installed() {
    let sender_dir = TempDir::new().expect("a directory");
    let receiver_dir = TempDir::new().expect("a directory");
    let checkpoint = checkpoint_with_one_row(&sender_dir, 5);
    let encoded = encode_checkpoint(&checkpoint).await;

    let receiver_checkpoints = Checkpoints::open(receiver_dir.path()).expect("checkpoints");
    let (vote, received) =
        receive_checkpoint(&receiver_checkpoints, &Tasks::default(), encoded.as_slice()).await.expect("received");
    assert_eq!((vote, received.applied_state().last_log_id), (Vote::new_committed(1, 1), Some(log_id(5))));

    let receiver_store = open_in(receiver_dir.path(), &FAMILIES, OpenMode::CreateIfMissing).expect("the store opens");

    receiver_store.install_checkpoint(&received.database_dir(), Some(&log_id(5))).expect("installed");
    drop(received);
    assert!(
        file_names(&receiver_dir.path().join("incoming")).is_empty(),
        "the received files are deleted after installation"
    );

    let value = receiver_store.view().get(LARGE_VALUES_FAMILY, b"k").expect("readable").expect("there");
    assert_eq!(value, vec![7; 300_000]);
}

#[tokio::test]
async fn damaged_or_truncated_checkpoint_is_rejected_and_deleted() {
    let sender_dir = TempDir::new().expect("a directory");
    let receiver_dir = TempDir::new().expect("a directory");
    let checkpoint = checkpoint_with_one_row(&sender_dir, 5);
    let encoded = encode_checkpoint(&checkpoint).await;
    let receiver_checkpoints = Checkpoints::open(receiver_dir.path()).expect("checkpoints");
    let mut corrupted = encoded.clone();
    let middle = corrupted.len() / 2;
    corrupted[middle] ^= 1;
    assert!(receive_checkpoint(&receiver_checkpoints, &Tasks::default(), corrupted.as_slice()).await.is_err());
    assert!(receive_checkpoint(&receiver_checkpoints, &Tasks::default(), &encoded[..encoded.len() - 4]).await.is_err());
    assert!(receive_checkpoint(&receiver_checkpoints, &Tasks::default(), &encoded[..3]).await.is_err());
    assert!(file_names(&receiver_dir.path().join("incoming")).is_empty());
    assert!(receive_checkpoint(&receiver_checkpoints, &Tasks::default(), encoded.as_slice()).await.is_ok());
}

/// A peer that reads the given number of body frames from each request, and then neither reads more nor responds.
struct StallingPeer(usize);

impl Transport for StallingPeer {
    fn send(&self, request: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, ClientError>> {
        let frame_count = self.0;
        let mut body = request.into_body();
        async move {
            for _ in 0..frame_count {
                if body.frame().await.is_none() {
                    break;
                }
            }
            std::future::pending().await
        }
        .boxed()
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_receiver_times_out_long_before_the_transfer_timeout() {
    let dir = TempDir::new().expect("a directory");
    let checkpoint = checkpoint_with_one_row(&dir, 5);

    // The receiver stops responding either in the middle of the checkpoint or after reading all of it.
    for frame_count in [2, usize::MAX] {
        let env = Env::for_tests(1);
        let log_pins = Arc::new(LogPins::new(env.clock.clone(), u64::MAX));
        let peer_rpc =
            PeerRpc::new(Client::with_transport(Arc::new(StallingPeer(frame_count)), None), Default::default());
        let mut factory = NetworkFactory { node_id: 1, peer_rpc, tasks: env.tasks.clone(), log_pins };
        let mut client = factory.new_client(2, &Peer::default()).await;
        let snapshot = openraft::Snapshot { meta: checkpoint.meta(), snapshot: Arc::clone(&checkpoint) };
        let started_at = env.clock.now();
        let option = RPCOption::new(CHECKPOINT_TRANSFER_TIMEOUT);
        let result = client.full_snapshot(Vote::new_committed(1, 1), snapshot, std::future::pending(), option).await;
        assert!(matches!(result, Err(StreamingError::Timeout(_))), "{result:?}");

        let elapsed = started_at.elapsed();
        assert!(elapsed < CHECKPOINT_SEND_STALL_TIMEOUT * 2, "{elapsed:?}");
    }
}
