//! Fetches the DNS zone's name, name servers and ACME challenge from the control plane, and saves them to disk for use
//! after a restart.

use crate::limits::{
    ACME_CHALLENGE_AGE_MAX, ACME_CHALLENGE_TTL_SECONDS, NS_TTL_SECONDS, SOA_TTL_SECONDS, ZONE_INITIAL_POLL_INTERVAL,
    ZONE_POLL_INTERVAL, ZONE_REQUEST_TIMEOUT,
};
use anyhow::{Context as _, ensure};
use bulkhead_model::api::control_plane::DnsZone;
use bulkhead_service::{Env, client::FailoverClient, durable, durable_dir};
use hickory_proto::{
    op::Query,
    rr::{
        Name, RData, Record, RecordType,
        rdata::{CNAME, NS, SOA, TXT},
    },
};
use http::Method;
use parking_lot::RwLock;
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::time::Instant;

const ZONE_FILE: &str = "zone.json";

/// The records that belong to no account.
#[derive(Debug)]
pub struct Zone {
    pub origin: Name,
    contact_mailbox: Name,
    /// Never empty.
    name_servers: Vec<Name>,
    /// The TXT or CNAME record at `_acme-challenge.ZONE`.
    acme_challenge: Option<RData>,
    /// When the zone was requested from the control plane. `None` if it was read from disk.
    requested_at: Option<Instant>,
}

impl Zone {
    pub fn new(definition: &DnsZone, requested_at: Option<Instant>) -> anyhow::Result<Self> {
        ensure!(!definition.name_servers.is_empty(), "the zone has no name servers");
        let parse = |name: &String| Name::from_ascii(format!("{name}."));
        let origin = parse(&definition.zone)?;
        let name_servers = definition.name_servers.iter().map(parse).collect::<Result<_, _>>()?;
        let acme_challenge = match (&definition.acme_challenge_cname, &definition.acme_challenge) {
            (Some(target), _) => Some(RData::CNAME(CNAME(parse(target)?))),
            (None, Some(value)) => Some(RData::TXT(TXT::try_new([value.as_bytes()].into_iter())?)),
            (None, None) => None,
        };
        let contact_mailbox = origin.prepend_label("hostmaster")?;
        Ok(Self { origin, contact_mailbox, name_servers, acme_challenge, requested_at })
    }

    /// Whether a router may have published another challenge, and may soon ask the CA to look it up. A CNAME record is
    /// part of the configuration, and stays valid.
    pub fn may_have_outdated_acme_challenge(&self, now: Instant) -> bool {
        !matches!(self.acme_challenge, Some(RData::CNAME(_)))
            && self.requested_at.is_none_or(|requested_at| requested_at + ACME_CHALLENGE_AGE_MAX < now)
    }

    /// The record that answers a query for `_acme-challenge.ZONE`. A CNAME record answers queries of every type.
    pub fn acme_challenge(&self, query: &Query) -> Option<Record> {
        let data = self.acme_challenge.clone()?;
        (matches!(data, RData::CNAME(_)) || matches!(query.query_type, RecordType::TXT | RecordType::ANY))
            .then(|| Record::from_rdata(query.name.clone(), ACME_CHALLENGE_TTL_SECONDS, data))
    }

    /// The SOA record. Its serial number is the low 32 bits of the routing table's version.
    pub fn soa(&self, routing_table_version: u64) -> Record {
        // These timers, in seconds, have conventional values. Only secondary servers use them, and this server does not
        // support zone transfers.
        let refresh = 7200;
        let retry = 900;
        let expire = 1_209_600;
        let primary = self.name_servers[0].clone();
        let soa = SOA::new(
            primary,
            self.contact_mailbox.clone(),
            routing_table_version as u32,
            refresh,
            retry,
            expire,
            SOA_TTL_SECONDS,
        );
        Record::from_rdata(self.origin.clone(), SOA_TTL_SECONDS, RData::SOA(soa))
    }

    pub fn ns_records(&self) -> Vec<Record> {
        let record = |name: &Name| Record::from_rdata(self.origin.clone(), NS_TTL_SECONDS, RData::NS(NS(name.clone())));
        self.name_servers.iter().map(record).collect()
    }
}

/// The most recently fetched zone. It remains in use if a later request to the control plane fails.
#[derive(Debug, Clone, Default)]
pub struct CurrentZone(Arc<RwLock<Option<Arc<Zone>>>>);

impl CurrentZone {
    /// Starts with the zone saved in `data_dir`, if there is a usable one.
    pub fn load(data_dir: &Path) -> Self {
        let current = Self::default();
        let file = data_dir.join(ZONE_FILE);
        match read_saved_zone(&file) {
            Ok(Some(zone)) => current.set(zone),
            Ok(None) => {}
            Err(error) => tracing::error!(%error, file = %file.display(), "starting without a zone"),
        }
        current
    }

    pub fn get(&self) -> Option<Arc<Zone>> {
        self.0.read().clone()
    }

    pub fn set(&self, zone: Zone) {
        *self.0.write() = Some(Arc::new(zone));
    }

    /// Keeps the zone and its saved copy up to date.
    pub async fn keep_updated(self, env: Env, control_plane: FailoverClient, data_dir: PathBuf) {
        let mut saved_definition = None;
        let mut was_failing = false;
        loop {
            let result = self.refresh(&env, &control_plane, &data_dir, saved_definition.as_ref()).await;
            let is_failing = result.is_err();
            match result {
                Ok(definition) => saved_definition = Some(definition),
                Err(_) if was_failing => {}
                Err(error) => tracing::warn!(error = format!("{error:#}"), "could not update the zone; retrying"),
            }
            was_failing = is_failing;

            env.clock
                .sleep_coarse(if self.get().is_some() { ZONE_POLL_INTERVAL } else { ZONE_INITIAL_POLL_INTERVAL })
                .await;
        }
    }

    async fn refresh(
        &self,
        env: &Env,
        control_plane: &FailoverClient,
        data_dir: &Path,
        saved_definition: Option<&DnsZone>,
    ) -> anyhow::Result<DnsZone> {
        let requested_at = env.clock.now();
        let definition =
            control_plane.call_json(Method::GET, "/v1/dns/zone", None::<&()>, ZONE_REQUEST_TIMEOUT).await?;
        self.set(Zone::new(&definition, Some(requested_at))?);
        if saved_definition != Some(&definition) {
            let dir = data_dir.to_owned();
            let json = serde_json::to_vec(&definition)?;
            let save = move || {
                durable_dir::create_durably(&dir)?;
                durable::replace(&dir.join(ZONE_FILE), durable::DEFAULT_MODE, &json)
            };

            env.tasks
                .run_blocking_work(save)
                .await?
                .with_context(|| format!("cannot save {}", data_dir.join(ZONE_FILE).display()))?;
            tracing::info!(zone = definition.zone, "serving the zone");
        }

        Ok(definition)
    }
}

fn read_saved_zone(file: &Path) -> anyhow::Result<Option<Zone>> {
    match fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read_result => Zone::new(&serde_json::from_slice(&read_result?)?, None).map(Some),
    }
}
