//! Finds the records for a question. Performs no I/O.

use crate::{limits::ADDRESS_TTL_SECONDS, nodes::Nodes, zone::CurrentZone};
use bulkhead_model::AccountId;
use bulkhead_router::routing::Table;
use bulkhead_service::env::Rng;
use hickory_proto::{
    op::Query,
    rr::{DNSClass, RData, Record, RecordType},
};
use std::{net::IpAddr, sync::Arc};

pub enum Lookup {
    Records(Vec<Record>),
    /// The name exists, but has no record of the requested type.
    NoData {
        soa: Record,
    },
    NoSuchName {
        soa: Record,
    },
    /// This server cannot tell. The resolver should ask another one.
    Unknown,
    Refused,
}

pub struct Authority {
    pub zone: CurrentZone,
    pub table: Arc<Table>,
    pub nodes: Arc<Nodes>,
    pub rng: Rng,
}

impl Authority {
    /// Every name below an account resolves like the account, so that a client can also address a bucket that it is
    /// about to create.
    pub fn look_up(&self, query: &Query) -> Lookup {
        let Some(zone) = self.zone.get() else { return Lookup::Unknown };
        let is_transfer = matches!(query.query_type, RecordType::AXFR | RecordType::IXFR);
        if is_transfer || query.query_class != DNSClass::IN || !zone.origin.zone_of(&query.name) {
            return Lookup::Refused;
        }
        // Read in this order, so that an old table is never taken for a current one.
        let is_current = self.table.is_whole();
        let table = self.table.load();
        let soa = || zone.soa(table.version);
        let Some(label) = query.name.iter().rev().nth(zone.origin.iter().count()) else {
            return match query.query_type {
                RecordType::SOA | RecordType::ANY => Lookup::Records(vec![soa()]),
                RecordType::NS => Lookup::Records(zone.ns()),
                _ => Lookup::NoData { soa: soa() },
            };
        };
        let Ok(account) = String::from_utf8_lossy(label).parse::<AccountId>() else {
            return Lookup::NoSuchName { soa: soa() };
        };
        let Some(home) = table.accounts.get(&account) else {
            return if is_current { Lookup::NoSuchName { soa: soa() } } else { Lookup::Unknown };
        };
        if !matches!(query.query_type, RecordType::A | RecordType::AAAA | RecordType::ANY) {
            return Lookup::NoData { soa: soa() };
        }
        let Some(routes) = table.cells.get(&home.cell) else { return Lookup::Unknown };
        let addresses = self.nodes.addresses(account, &home.cell, routes);
        if addresses.is_empty() {
            return Lookup::Unknown;
        }
        let mut records = address_records(query, addresses);
        if records.is_empty() {
            return Lookup::NoData { soa: soa() };
        }
        // Many clients use only the first address.
        let first = self.rng.below(records.len() as u64);
        records.rotate_left(first as usize);
        Lookup::Records(records)
    }

    /// The conditions for readiness that are not met yet.
    pub fn waits_for(&self) -> Vec<String> {
        let conditions = [
            (self.zone.get().is_some(), "a zone ([dns] with name_servers in the control plane's configuration)"),
            (self.table.load().version > 0, "a routing table"),
            (self.nodes.have_been_probed(), "the first probe of each cell"),
        ];
        conditions.into_iter().filter(|(is_met, _)| !is_met).map(|(_, condition)| condition.to_owned()).collect()
    }
}

fn address_records(query: &Query, addresses: Vec<IpAddr>) -> Vec<Record> {
    addresses
        .into_iter()
        .map(RData::from)
        .filter(|data| [data.record_type(), RecordType::ANY].contains(&query.query_type))
        .map(|data| Record::from_rdata(query.name.clone(), ADDRESS_TTL_SECONDS, data))
        .collect()
}
