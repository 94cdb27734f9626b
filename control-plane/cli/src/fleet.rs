//! `bulkhead fleet`: the state and usage of every cell, and what the control plane does next.

use super::{
    CliError, Connection, Output, health, moves,
    output::{table, time},
};
use crate::endpoints::placement;
use bulkhead_api::{BlueprintHeadroom, CellCertificate, CellState, Fleet, FleetCell, FleetDimension};
use bulkhead_control_plane::directory::rules::cell;
use bulkhead_model::api::control_plane::Dimension;
use bulkhead_model::text::bytes;

/// Width of a usage bar, in characters.
const BAR: u64 = 20;

pub async fn show(api: &Connection) -> Result<Output, CliError> {
    let fleet = api.call(placement::FLEET).await?;
    Ok(Output::of(text, &fleet).and(&moves::proposals(api).await).and(&health::worst(api).await))
}

fn text(fleet: &Fleet) -> String {
    let row = |one: &FleetCell| {
        [
            one.cell.to_string(),
            state(&one.state, one.down.as_ref()),
            one.blueprint.clone(),
            one.region.clone(),
            certificate(&one.certificate),
            if has_no_nodes(one) { "-".into() } else { one.build.clone().unwrap_or_else(|| "?".into()) },
            if has_no_nodes(one) { "-".into() } else { format!("{} of {}", one.ready, one.nodes) },
            one.next.clone(),
        ]
    };
    let rows: Vec<_> = fleet.cells.iter().map(row).collect();
    let hint = "There are no cells yet; create one with `bulkhead cell stamp --blueprint dev --name c1`.";
    let mut text =
        table(["cell", "state", "blueprint", "region", "certificate", "build", "nodes ready", "next step"], rows, hint);
    let bars = fleet.cells.iter().flat_map(|one| one.dimensions.iter().map(move |of| (one, of)));
    let bars = bars.filter(|(one, of)| of.capacity > 0 && !has_no_nodes(one));
    let rows: Vec<_> = bars
        .map(|(one, of)| [one.cell.to_string(), of.dimension.to_string(), bar(of), percent(of), amounts(of)])
        .collect();
    if !rows.is_empty() {
        text.push('\n');
        text.push_str(&table(["cell", "resource", "usage", "", "amount"], rows, ""));
        text.push_str("A cell stops accepting new accounts when its usage reaches the | mark.\n");
    }
    // With one region and one blueprint, this table would repeat the summary line.
    if fleet.headroom.len() > 1 {
        let row = |one: &BlueprintHeadroom| {
            [one.region.clone(), one.blueprint.clone(), format!("{}% of a cell", one.percent), one.next.clone()]
        };
        let rows: Vec<_> = fleet.headroom.iter().map(row).collect();
        text.push('\n');
        text.push_str(&table(["region", "blueprint", "headroom", "next step"], rows, ""));
    }
    let floor = fleet.floor_percent.map_or_else(|| "none".to_owned(), |floor| format!("{floor}%"));
    text.push_str(&format!(
        "\nHeadroom: {}% of one cell (floor: {floor})\nNext step: {}\n",
        fleet.headroom_percent, fleet.next
    ));
    text
}

/// The API may still report the last known build and ready count of a cell whose nodes are gone.
fn has_no_nodes(cell: &FleetCell) -> bool {
    cell.nodes == 0 || matches!(cell.state, CellState::Retired | CellState::Lost)
}

fn amounts(of: &FleetDimension) -> String {
    match of.dimension {
        Dimension::Bytes => format!("{} of {}", bytes(of.used), bytes(of.capacity)),
        Dimension::Requests => format!("{}/s of {}/s", of.used, of.capacity),
        Dimension::Accounts | Dimension::Objects => format!("{} of {}", of.used, of.capacity),
    }
}

/// The cell's state in one word; `DOWN` if it cannot serve requests, whatever its recorded state.
pub fn state(state: &CellState, down: Option<&String>) -> String {
    if down.is_some() { "DOWN" } else { cell::name(state) }.to_owned()
}

/// `[####      |    ]`: the used share of the capacity, and the soft limit above which the cell takes no new accounts.
fn bar(of: &FleetDimension) -> String {
    let place = |figure: u64| {
        let exact = u128::from(figure) * u128::from(BAR) / u128::from(of.capacity.max(1));
        u64::try_from(exact).unwrap_or(BAR).min(BAR)
    };
    let used = place(of.used);
    let limit = place(of.soft_limit);
    // Any usage shows at least one mark.
    let used = if of.used > 0 { used.max(1) } else { used };
    let cell = |at: u64| match at {
        at if at == limit => '|',
        at if at < used => '#',
        _ => ' ',
    };
    format!("[{}]", (0..BAR).map(cell).collect::<String>())
}

fn percent(of: &FleetDimension) -> String {
    format!("{}%", u128::from(of.used) * 100 / u128::from(of.capacity.max(1)))
}

/// The start of the certificate's digest and its expiry, or why there is none.
pub fn certificate(certificate: &CellCertificate) -> String {
    match certificate {
        CellCertificate::None => "none".into(),
        CellCertificate::Waived => "WAIVED (for tests)".into(),
        CellCertificate::Held { digest, expires_at, .. } => {
            format!("{} until {}", &digest[..digest.len().min(12)], time(*expires_at))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bar_shows_what_is_used_and_where_the_cell_closes() {
        let of = |used| FleetDimension { dimension: Dimension::Bytes, used, capacity: 100, soft_limit: 70 };
        assert_eq!(bar(&of(0)), "[              |     ]");
        assert_eq!(bar(&of(1)), "[#             |     ]");
        assert_eq!(bar(&of(50)), "[##########    |     ]");
        assert_eq!(bar(&of(100)), "[##############|#####]");
    }

    #[test]
    fn a_fleet_shows_each_dimension_that_is_declared_and_what_is_next() {
        let dimension = |dimension, capacity| FleetDimension { dimension, used: 1, capacity, soft_limit: capacity };
        let cell = FleetCell {
            cell: "c1".parse().expect("a label"),
            region: "eu-west".into(),
            blueprint: "dev".into(),
            state: CellState::Active,
            down: None,
            certificate: CellCertificate::Waived,
            build: Some("0.1.0".into()),
            ready: 3,
            nodes: 3,
            dimensions: vec![dimension(Dimension::Accounts, 10), dimension(Dimension::Requests, 0)],
            drain_running: false,
            next: "take accounts".into(),
        };
        let headroom = |region: &str, percent| BlueprintHeadroom {
            region: region.into(),
            blueprint: "dev".into(),
            percent,
            next: "wait".into(),
        };
        let mut fleet = Fleet {
            cells: vec![cell],
            headroom_percent: 90,
            floor_percent: None,
            next: "nothing".into(),
            headroom: vec![headroom("eu-west", 90)],
        };
        let shown = text(&fleet);
        for part in ["WAIVED", "3 of 3", "take accounts", "accounts", "1 of 10", "(floor: none)\nNext step: nothing"] {
            assert!(shown.contains(part), "{part} is not in\n{shown}");
        }
        assert!(!shown.contains("requests") && !shown.contains("DOWN"), "{shown}");
        assert!(!shown.contains("HEADROOM"), "{shown}");
        fleet.headroom.push(headroom("us-east", 114));
        assert!(text(&fleet).contains("us-east  dev        114% of a cell  wait"), "{}", text(&fleet));
        let mut down = fleet;
        down.cells[0].down = Some("nodes 2, 3 do not answer".into());
        assert!(text(&down).contains("DOWN") && !text(&down).contains("active"), "{}", text(&down));
    }
}
