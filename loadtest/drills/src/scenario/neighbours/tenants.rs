//! The accounts of the test, and the objects in their buckets at the start.

use super::noise::Kind;
use crate::{
    scenario::new_bucket,
    settings::{NewAccount, Site},
};
use bulkhead_loadtest::{
    client::{Lost, Outcome, PayloadHash, Put, Session, Target},
    populate::populate,
    workload::Content,
};
use bulkhead_model::{AccountId, CellId};
use std::{net::SocketAddr, sync::Arc};

/// The object that quiet accounts read.
pub const KEY: &str = "quiet/read";
pub const QUIET_BYTES: u64 = 4 << 10;
/// Keys in the listed bucket.
const LISTED_KEYS: u64 = 2_000;
/// Clients that fill buckets.
const FILLERS: u64 = 64;

/// An account and its bucket.
#[derive(Clone)]
pub struct Tenant {
    pub account: AccountId,
    target: Arc<Target>,
    pub bucket: Arc<str>,
}

impl Tenant {
    pub async fn new(account: NewAccount, name: &str) -> anyhow::Result<Self> {
        let NewAccount { id, target, .. } = account;
        let bucket = new_bucket(&target, name).await?;
        Ok(Self { account: id, target, bucket: bucket.into() })
    }

    /// The same account at another server.
    pub fn at(&self, address: SocketAddr) -> Self {
        Self { target: Arc::new(self.target.at(address)), ..self.clone() }
    }

    pub fn session(&self) -> Session {
        Session::new(self.target.clone(), PayloadHash::Unsigned)
    }

    pub async fn put(&self, session: &mut Session, key: &str, bytes: u64) -> Outcome<()> {
        let put = Put::generated(&self.bucket, key, 1, bytes);
        session.put(&put).await.map(drop)
    }

    pub async fn get(&self, session: &mut Session, key: &str) -> Outcome<()> {
        let expected = Content::of(key, 1, QUIET_BYTES);
        let verified = session.get_verified(&self.bucket, key, expected).await;
        match verified {
            Outcome::Ok(Err(mismatch)) => Outcome::Unknown(Lost::Malformed(format!("wrong bytes: {mismatch}"))),
            other => other.map(drop),
        }
    }
}

/// Creates the noisy account. Returns it with its cell.
///
/// # Errors
/// When it cannot be created.
pub async fn noisy(site: &Site) -> anyhow::Result<(Tenant, CellId)> {
    let noisy = site.account("noisy").await?;
    let cell = noisy.cell.clone();
    Ok((Tenant::new(noisy, "noisy").await?, cell))
}

/// Creates `count` quiet accounts in the same cell.
///
/// # Errors
/// When an account cannot be created, or too few of ten times as many are placed in that cell.
pub async fn quiet(count: usize, (_, cell): &(Tenant, CellId), site: &Site) -> anyhow::Result<Vec<Tenant>> {
    let mut quiet = Vec::new();
    for made in 0..count * 10 {
        if quiet.len() == count {
            break;
        }
        let account = site.account(&format!("quiet-{made}")).await?;
        if account.cell == *cell {
            let tenant = Tenant::new(account, &format!("quiet-{made}")).await?;
            tenant.put(&mut tenant.session(), KEY, QUIET_BYTES).await.required("the object that is read")?;
            quiet.push(tenant);
        }
    }
    anyhow::ensure!(quiet.len() == count, "only {} accounts came to {cell}", quiet.len());
    Ok(quiet)
}

/// Creates the keys that are listed, or the `doomed` keys that are deleted.
pub async fn prepare(kind: Kind, noisy: &Tenant, doomed: u64) -> anyhow::Result<()> {
    let keys = match kind {
        Kind::SmallPuts | Kind::LargePuts => return Ok(()),
        Kind::Listings => LISTED_KEYS,
        Kind::Deletes => doomed,
    };
    let key = move |at| if kind == Kind::Deletes { deleted(at) } else { format!("listed/{at}") };
    populate(&noisy.target, &noisy.bucket, 0..keys, FILLERS, move |at| (key(at), 16)).await
}

/// The name of a key that is deleted.
pub fn deleted(at: u64) -> String {
    format!("deleted/{at}")
}
