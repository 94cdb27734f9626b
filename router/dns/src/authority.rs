//! Finds the records that answer a DNS query. Performs no I/O.

use crate::{limits::ADDRESS_TTL_SECONDS, node_tracker::NodeTracker, zone::CurrentZone};
use bulkhead_model::AccountId;
use bulkhead_router::routing::SharedRoutingTable;
use bulkhead_service::env::{Clock, Rng};
use hickory_proto::{
    op::Query,
    rr::{DNSClass, RData, Record, RecordType},
};
use std::{net::IpAddr, sync::Arc};

pub enum LookupResult {
    Records(Vec<Record>),
    /// The name exists, but has no record of the requested type.
    NoData {
        soa: Record,
    },
    NoSuchName {
        soa: Record,
    },
    /// This server does not have the information. The resolver should try another server.
    CannotAnswer,
    Rejected,
}

pub struct Authority {
    pub zone: CurrentZone,
    pub routing_table: Arc<SharedRoutingTable>,
    pub node_tracker: Arc<NodeTracker>,
    pub clock: Clock,
    pub rng: Rng,
}

impl Authority {
    /// Looks up the records for a query. Every subdomain of an account's name resolves like that name, so that a client
    /// can also address a bucket that it is about to create.
    pub fn look_up(&self, query: &Query) -> LookupResult {
        let Some(zone) = self.zone.get() else { return LookupResult::CannotAnswer };
        let is_zone_transfer = matches!(query.query_type, RecordType::AXFR | RecordType::IXFR);
        if is_zone_transfer || query.query_class != DNSClass::IN || !zone.origin.zone_of(&query.name) {
            return LookupResult::Rejected;
        }

        // Read whether the routing table is authoritative (complete and up to date) before reading the table. In the
        // opposite order, an old table could be paired with a newer flag and be mistaken for authoritative.
        let is_authoritative = self.routing_table.is_authoritative();
        let table = self.routing_table.snapshot();
        let soa = || zone.soa(table.version);

        let Some(account_label) = query.name.iter().rev().nth(zone.origin.iter().count()) else {
            return match query.query_type {
                RecordType::SOA | RecordType::ANY => LookupResult::Records(vec![soa()]),
                RecordType::NS => LookupResult::Records(zone.ns_records()),
                _ => LookupResult::NoData { soa: soa() },
            };
        };

        let is_child_of_origin = query.name.iter().count() == zone.origin.iter().count() + 1;
        if is_child_of_origin && account_label.eq_ignore_ascii_case(b"_acme-challenge") {
            if zone.may_have_outdated_acme_challenge(self.clock.now()) {
                return LookupResult::CannotAnswer;
            }
            return match zone.acme_challenge(query) {
                Some(record) => LookupResult::Records(vec![record]),
                None => LookupResult::NoData { soa: soa() },
            };
        }

        let Ok(account) = String::from_utf8_lossy(account_label).parse::<AccountId>() else {
            return LookupResult::NoSuchName { soa: soa() };
        };
        let Some(account_route) = table.accounts.get(&account) else {
            return if is_authoritative { LookupResult::NoSuchName { soa: soa() } } else { LookupResult::CannotAnswer };
        };
        if !matches!(query.query_type, RecordType::A | RecordType::AAAA | RecordType::ANY) {
            return LookupResult::NoData { soa: soa() };
        }

        let Some(node_routes) = table.cells.get(&account_route.cell) else { return LookupResult::CannotAnswer };
        let addresses = self.node_tracker.account_addresses(account, &account_route.cell, node_routes);
        if addresses.is_empty() {
            return LookupResult::CannotAnswer;
        }

        let mut records = address_records(query, addresses);
        if records.is_empty() {
            return LookupResult::NoData { soa: soa() };
        }

        // Rotate the records randomly to spread the load, because many clients use only the first address.
        let rotation = self.rng.below(records.len() as u64);
        records.rotate_left(rotation as usize);
        LookupResult::Records(records)
    }

    /// The conditions for readiness that are not met yet.
    pub fn unmet_readiness_conditions(&self) -> Vec<String> {
        let conditions = [
            (self.zone.get().is_some(), "a zone ([dns] with name_servers in the control plane's configuration)"),
            (self.routing_table.snapshot().version > 0, "a routing table"),
            (self.node_tracker.has_probed_every_cell(), "the first probe of each cell"),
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
