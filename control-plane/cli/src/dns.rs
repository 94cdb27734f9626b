//! `bulkhead dns`: prints a DNS zone file that maps each account's host name to the addresses of its routers.

use super::{CliError, Connection, Output};
use crate::endpoints::routing;
use bulkhead_api::{DnsName, DnsPage};
use std::fmt::Write as _;

pub async fn zone(api: &Connection) -> Result<Output, CliError> {
    let mut page = api.call(routing::DNS).await?;
    let mut names = std::mem::take(&mut page.names);
    while let Some(after) = page.next {
        page = api.call(routing::DNS.without_ids().with_query("after", Some(after))).await?;
        names.append(&mut page.names);
    }
    Ok(Output::new(format_zone_file(&page, &names), &names))
}

fn format_zone_file(page: &DnsPage, names: &[DnsName]) -> String {
    let mut text = format!("$ORIGIN {}.\n$TTL {}\n", page.zone, page.ttl_seconds);
    for DnsName { account, addresses, .. } in names {
        for address in addresses {
            let record_type = if address.is_ipv4() { "A" } else { "AAAA" };
            let _infallible = writeln!(text, "{account} IN {record_type} {address}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zone_file_has_one_record_per_router_address() {
        let account = "123456789012".parse().expect("an id");
        let addresses = ["192.0.2.7", "2001:db8::1"].map(|address| address.parse().expect("an address")).to_vec();
        let names = [DnsName { account, name: "123456789012.a.example.org".into(), addresses }];
        let page = DnsPage { zone: "a.example.org".into(), ttl_seconds: 60, names: Vec::new(), next: None };
        let expected =
            "$ORIGIN a.example.org.\n$TTL 60\n123456789012 IN A 192.0.2.7\n123456789012 IN AAAA 2001:db8::1\n";
        assert_eq!(format_zone_file(&page, &names), expected);
    }
}
