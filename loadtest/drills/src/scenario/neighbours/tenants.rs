//! Creates the accounts of the `neighbours` test and the initial objects in their buckets. The *noisy* account exceeds
//! its rate limits, and the *quiet* accounts measure the effect.

use super::noise::NoiseKind;
use crate::{
    scenario::create_unique_bucket,
    service_under_test::{NewAccount, ServiceUnderTest},
};
use bulkhead_loadtest::{
    client::{Outcome, PayloadSigning, PutRequest, ResponseError, S3Target, Session},
    populate::populate,
    workload::ObjectContent,
};
use bulkhead_model::{AccountId, CellId};
use std::{net::SocketAddr, sync::Arc};

/// The object that quiet accounts read.
pub const QUIET_READ_KEY: &str = "quiet/read";
pub const SMALL_OBJECT_BYTES: u64 = 4 << 10;
/// The number of keys in the bucket that the noisy account lists.
const LISTED_KEY_COUNT: u64 = 2_000;
/// Clients that fill buckets.
const FILL_CLIENTS: u64 = 64;

/// An account and its bucket.
#[derive(Clone)]
pub struct Tenant {
    pub account: AccountId,
    target: Arc<S3Target>,
    pub bucket: Arc<str>,
}

impl Tenant {
    pub async fn new(account: NewAccount, name: &str) -> anyhow::Result<Self> {
        let NewAccount { id, target, .. } = account;
        let bucket = create_unique_bucket(&target, name).await?;
        Ok(Self { account: id, target, bucket: bucket.into() })
    }

    /// Returns a copy of this tenant that sends its requests to `address`.
    pub fn with_address(&self, address: SocketAddr) -> Self {
        Self { target: Arc::new(self.target.with_address(address)), ..self.clone() }
    }

    pub fn session(&self) -> Session {
        Session::new(self.target.clone(), PayloadSigning::Unsigned)
    }

    pub async fn put(&self, session: &mut Session, key: &str, bytes: u64) -> Outcome<()> {
        let put = PutRequest::with_generated_content(&self.bucket, key, 1, bytes);
        session.put(&put).await.map(drop)
    }

    pub async fn get(&self, session: &mut Session, key: &str) -> Outcome<()> {
        let expected = ObjectContent::new(key, 1, SMALL_OBJECT_BYTES);
        let outcome = session.get_verified(&self.bucket, key, expected).await;
        match outcome {
            Outcome::Ok(Err(mismatch)) => {
                Outcome::Unknown(ResponseError::Malformed(format!("wrong bytes: {mismatch}")))
            }
            other => other.map(drop),
        }
    }
}

/// Creates the noisy account, and returns it with its cell.
///
/// # Errors
/// Fails if the account cannot be created.
pub async fn create_noisy_tenant(service: &ServiceUnderTest) -> anyhow::Result<(Tenant, CellId)> {
    let noisy = service.create_account("noisy").await?;
    let cell = noisy.cell.clone();
    Ok((Tenant::new(noisy, "noisy").await?, cell))
}

/// Creates `count` quiet accounts in the noisy account's cell.
///
/// # Errors
/// Fails if an account cannot be created, or too few are placed in that cell after `count * 10` attempts.
pub async fn create_quiet_tenants(
    count: usize,
    (_, cell): &(Tenant, CellId),
    service: &ServiceUnderTest,
) -> anyhow::Result<Vec<Tenant>> {
    let mut tenants = Vec::new();
    for attempt in 0..count * 10 {
        if tenants.len() == count {
            break;
        }

        let account = service.create_account(&format!("quiet-{attempt}")).await?;
        if account.cell == *cell {
            let tenant = Tenant::new(account, &format!("quiet-{attempt}")).await?;
            tenant
                .put(&mut tenant.session(), QUIET_READ_KEY, SMALL_OBJECT_BYTES)
                .await
                .require_ok("the object that is read")?;
            tenants.push(tenant);
        }
    }

    anyhow::ensure!(tenants.len() == count, "only {} accounts came to {cell}", tenants.len());
    Ok(tenants)
}

/// Creates the keys that the noisy account lists, or the `delete_count` keys that it deletes.
pub async fn populate_noisy_bucket(kind: NoiseKind, noisy: &Tenant, delete_count: u64) -> anyhow::Result<()> {
    let key_count = match kind {
        NoiseKind::SmallPuts | NoiseKind::LargePuts => return Ok(()),
        NoiseKind::Listings => LISTED_KEY_COUNT,
        NoiseKind::Deletes => delete_count,
    };
    let key = move |index| if kind == NoiseKind::Deletes { key_to_delete(index) } else { format!("listed/{index}") };
    populate(&noisy.target, &noisy.bucket, 0..key_count, FILL_CLIENTS, move |index| (key(index), 16)).await
}

/// Returns the name of a key that the noisy account deletes.
pub fn key_to_delete(index: u64) -> String {
    format!("deleted/{index}")
}
