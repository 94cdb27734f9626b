//! The zone's name and name servers: fetched from the control plane, and saved for the next start.

use crate::limits::{NS_TTL_SECONDS, SOA_TTL_SECONDS, ZONE_FIRST_PAUSE, ZONE_PAUSE, ZONE_TIMEOUT};
use anyhow::{Context as _, ensure};
use bulkhead_model::api::control_plane::DnsZone;
use bulkhead_service::{Env, client::Endpoints, directory, durable};
use hickory_proto::rr::{
    Name, RData, Record,
    rdata::{NS, SOA},
};
use http::Method;
use parking_lot::RwLock;
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

const FILE: &str = "zone.json";

/// The records at the top of the zone.
#[derive(Debug)]
pub struct Zone {
    pub origin: Name,
    contact: Name,
    /// Never empty.
    name_servers: Vec<Name>,
}

impl Zone {
    pub fn new(definition: &DnsZone) -> anyhow::Result<Self> {
        ensure!(!definition.name_servers.is_empty(), "the zone has no name servers");
        let parse = |name: &String| Name::from_ascii(format!("{name}."));
        let origin = parse(&definition.zone)?;
        let name_servers = definition.name_servers.iter().map(parse).collect::<Result<_, _>>()?;
        Ok(Self { contact: origin.prepend_label("hostmaster")?, origin, name_servers })
    }

    /// The SOA record. Its serial number is the low 32 bits of the routing table's version.
    pub fn soa(&self, version: u64) -> Record {
        // Conventional values. Only secondary servers use them, and the zone cannot be transferred.
        let refresh = 7200;
        let retry = 900;
        let expire = 1_209_600;
        let primary = self.name_servers[0].clone();
        let soa = SOA::new(primary, self.contact.clone(), version as u32, refresh, retry, expire, SOA_TTL_SECONDS);
        Record::from_rdata(self.origin.clone(), SOA_TTL_SECONDS, RData::SOA(soa))
    }

    pub fn ns(&self) -> Vec<Record> {
        let record = |name: &Name| Record::from_rdata(self.origin.clone(), NS_TTL_SECONDS, RData::NS(NS(name.clone())));
        self.name_servers.iter().map(record).collect()
    }
}

/// The latest known zone. An error from the control plane never removes it.
#[derive(Debug, Clone, Default)]
pub struct CurrentZone(Arc<RwLock<Option<Arc<Zone>>>>);

impl CurrentZone {
    /// Starts with the zone saved in `data`, if there is a usable one.
    pub fn load(data: &Path) -> Self {
        let current = Self::default();
        let file = data.join(FILE);
        match read(&file) {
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
    pub async fn follow(self, env: Env, control_plane: Endpoints, data: PathBuf) {
        let mut saved = None;
        loop {
            match self.refresh(&env, &control_plane, &data, saved.as_ref()).await {
                Ok(definition) => saved = Some(definition),
                Err(error) => tracing::warn!(error = format!("{error:#}"), "could not update the zone"),
            }
            env.clock.pause(if self.get().is_some() { ZONE_PAUSE } else { ZONE_FIRST_PAUSE }).await;
        }
    }

    async fn refresh(
        &self,
        env: &Env,
        control_plane: &Endpoints,
        data: &Path,
        saved: Option<&DnsZone>,
    ) -> anyhow::Result<DnsZone> {
        let definition = control_plane.json(Method::GET, "/v1/dns/zone", None::<&()>, ZONE_TIMEOUT).await?;
        self.set(Zone::new(&definition)?);
        if saved != Some(&definition) {
            let dir = data.to_owned();
            let text = serde_json::to_vec(&definition)?;
            let save = move || {
                directory::make(&dir)?;
                durable::replace(&dir.join(FILE), durable::ORDINARY, &text)
            };
            env.tasks.blocking(save).await?.with_context(|| format!("cannot save {}", data.join(FILE).display()))?;
            tracing::info!(zone = definition.zone, "serving the zone");
        }
        Ok(definition)
    }
}

fn read(file: &Path) -> anyhow::Result<Option<Zone>> {
    match fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        text => Zone::new(&serde_json::from_slice(&text?)?).map(Some),
    }
}
