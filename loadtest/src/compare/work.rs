//! The clients of a comparison: closed loops that compare every byte read.

use super::{case::Case, side::Side};
use crate::{
    client::{ListQuery, Outcome, PayloadHash, Put, Session},
    driver::{Done, Worker},
    workload::{Content, content::Mismatch},
};
use std::sync::Arc;

/// Largest number of objects per size that are read, and their largest total size.
const READ_KEYS_MAX: u64 = 256;
const READ_BYTES_MAX: u64 = 256 << 20;
/// Keys that a client writes before it overwrites them, and their largest total size.
const WRITE_KEYS_MAX: u64 = 1_000;
const WRITE_BYTES_MAX: u64 = 64 << 20;
const WRITE_KEYS_MIN: u64 = 4;
/// Keys per common prefix in a listed bucket.
const KEYS_PER_PREFIX: u64 = 100;

/// Number of objects of a size that are read.
pub fn read_keys(bytes: u64) -> u64 {
    (READ_BYTES_MAX / bytes.max(1)).clamp(WRITE_KEYS_MIN, READ_KEYS_MAX)
}

/// The name of such an object.
pub fn read_key(bytes: u64, number: u64) -> String {
    format!("read/{bytes}/{number:04}")
}

/// A key of the listed bucket with `keys` keys.
pub fn listed_key(keys: u64, number: u64) -> String {
    format!("list-{keys}/{:05}/{number:08}", number / KEYS_PER_PREFIX)
}

/// A key that is deleted.
pub fn doomed_key(number: u64) -> String {
    format!("doomed/{number:06}")
}

/// The outcome of a request: the amount transferred, or the first mismatch of a read.
type Checked = Outcome<Result<u64, Mismatch>>;

/// A client of one side.
pub struct Client {
    session: Session,
    bucket: String,
    case: Case,
    index: u64,
    turn: u64,
    /// Token of the next listing page.
    token: Option<String>,
}

impl Client {
    pub fn new(side: &Side, case: Case, index: usize) -> Self {
        Self {
            session: Session::new(Arc::clone(&side.target), PayloadHash::Unsigned),
            bucket: side.bucket.clone(),
            case,
            index: index as u64,
            turn: 0,
            token: None,
        }
    }

    /// The same client, set to delete key `number`.
    pub fn turned_to(&mut self, number: u64) -> &mut Self {
        self.index = number;
        self
    }

    async fn put(&mut self, bytes: u64) -> Checked {
        let key = self.own_key(bytes);
        self.session.put(&Put::generated(&self.bucket, &key, 1, bytes)).await.map(|_| Ok(bytes))
    }

    fn own_key(&self, bytes: u64) -> String {
        let keys = (WRITE_BYTES_MAX / bytes.max(1)).clamp(WRITE_KEYS_MIN, WRITE_KEYS_MAX);
        format!("write/{bytes}/{}/{}", self.index, self.turn % keys)
    }

    /// A key that all clients read. Clients start at different ones.
    fn shared_key(&self, bytes: u64) -> String {
        read_key(bytes, (self.index * 37 + self.turn) % read_keys(bytes))
    }

    async fn get(&mut self, bytes: u64) -> Checked {
        let key = self.shared_key(bytes);
        self.session.get_verified(&self.bucket, &key, Content::of(&key, 1, bytes)).await
    }

    async fn head(&mut self, bytes: u64) -> Checked {
        self.session.head(&self.bucket, &self.shared_key(bytes)).await.map(|_| Ok(0))
    }

    async fn delete(&mut self, key: &str) -> Checked {
        self.session.delete(&self.bucket, key).await.map(|()| Ok(0))
    }

    /// Chooses operations in a fixed order of a hundred, so that every window has the same mix.
    async fn mixed(&mut self, bytes: u64) -> Checked {
        match (self.turn * 37 + self.index * 11) % 100 {
            0..45 => self.get(bytes).await,
            45..75 => self.head(bytes).await,
            75..90 => self.put(bytes).await,
            _ => self.delete(&self.own_key(bytes)).await,
        }
    }

    async fn list(&mut self, keys: u64, delimiter: bool) -> Outcome<u64> {
        let prefix = format!("list-{keys}/");
        let query =
            ListQuery { bucket: &self.bucket, prefix: &prefix, delimiter: delimiter.then_some("/"), max_keys: None };
        let token = self.token.take();
        let page = self.session.list_page(&query, token.as_deref()).await;
        page.map(|page| {
            self.token = page.next;
            (page.objects.len() + page.prefixes.len()) as u64
        })
    }
}

impl Worker for Client {
    /// For listings, `bytes` counts keys or prefixes.
    async fn step(&mut self) -> Done {
        let outcome = match self.case {
            Case::Put { bytes, .. } => self.put(bytes).await,
            Case::Get { bytes, .. } => self.get(bytes).await,
            Case::Head { bytes, .. } => self.head(bytes).await,
            Case::Mixed { bytes, .. } => self.mixed(bytes).await,
            Case::List { keys, delimiter } => self.list(keys, delimiter).await.map(Ok),
            Case::Delete { .. } => self.delete(&doomed_key(self.index)).await,
        };
        self.turn += 1;
        outcome.into()
    }
}
