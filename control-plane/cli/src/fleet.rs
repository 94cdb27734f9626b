//! `bulkhead fleet`: shows the state and usage of every cell, the free capacity (headroom), and the control plane's
//! next action.

use super::{
    CliError, Connection, Output, health, moves,
    output::{format_time, render_table},
};
use crate::endpoints::placement;
use bulkhead_api::{
    BlueprintHeadroom, CellCertificate, CellState, DimensionUsage, FleetCell, FleetOverview, state_name,
};
use bulkhead_model::api::control_plane::ResourceKind;
use bulkhead_model::text::format_bytes;

/// Width of a usage bar, in characters.
const BAR_WIDTH: u64 = 20;

pub async fn show(api: &Connection) -> Result<Output, CliError> {
    let fleet = api.call(placement::FLEET).await?;
    Ok(Output::formatted(format_fleet, &fleet)
        .append_text(&moves::format_proposed_moves(api).await)
        .append_text(&health::format_most_severe_problems(api).await))
}

fn format_fleet(fleet: &FleetOverview) -> String {
    let cell_row = |cell: &FleetCell| {
        [
            cell.cell.to_string(),
            format_state(&cell.state, cell.down_reason.as_ref()),
            cell.blueprint.clone(),
            cell.region.clone(),
            format_certificate(&cell.certificate),
            if has_no_nodes(cell) { "-".into() } else { cell.build.clone().unwrap_or_else(|| "?".into()) },
            if has_no_nodes(cell) { "-".into() } else { format!("{} of {}", cell.ready_nodes, cell.nodes) },
            cell.next_action.clone(),
        ]
    };

    let rows: Vec<_> = fleet.cells.iter().map(cell_row).collect();
    let empty_message = "There are no cells yet; create one with `bulkhead cell stamp --name c1`.";
    let mut text = render_table(
        ["cell", "state", "blueprint", "region", "certificate", "build", "nodes ready", "next step"],
        rows,
        empty_message,
    );

    for cell in fleet.cells.iter().filter(|cell| !cell.shares_hosts_with.is_empty()) {
        let others: Vec<_> = cell.shares_hosts_with.iter().map(ToString::to_string).collect();
        text.push_str(&format!("Cell {} shares hosts with {}.\n", cell.cell, others.join(", ")));
    }

    let usages = fleet.cells.iter().flat_map(|cell| cell.dimensions.iter().map(move |usage| (cell, usage)));
    let usages = usages.filter(|(cell, usage)| usage.capacity > 0 && !has_no_nodes(cell));
    let rows: Vec<_> = usages
        .map(|(cell, usage)| {
            [
                cell.cell.to_string(),
                usage.dimension.to_string(),
                usage_bar(usage),
                format_percent(usage),
                format_amounts(usage),
            ]
        })
        .collect();

    if !rows.is_empty() {
        text.push('\n');
        text.push_str(&render_table(["cell", "resource", "usage", "", "amount"], rows, ""));
        if fleet.cells.iter().any(|cell| cell.certificate != CellCertificate::Standalone) {
            text.push_str("A cell stops accepting new accounts when its usage reaches the | mark.\n");
        }
    }

    // With one region and one blueprint, this table would repeat the summary line.
    if fleet.headroom.len() > 1 {
        let headroom_row = |headroom: &BlueprintHeadroom| {
            [
                headroom.region.clone(),
                headroom.blueprint.clone(),
                format!("{}% of a cell", headroom.percent),
                headroom.next_action.clone(),
            ]
        };

        let rows: Vec<_> = fleet.headroom.iter().map(headroom_row).collect();
        text.push('\n');
        text.push_str(&render_table(["region", "blueprint", "headroom", "next step"], rows, ""));
    }

    let floor = fleet.headroom_floor_percent.map_or_else(|| "none".to_owned(), |floor| format!("{floor}%"));
    text.push_str(&format!(
        "\nHeadroom: {}% of one cell (floor: {floor})\nNext step: {}\n",
        fleet.headroom_percent, fleet.next_action
    ));
    text
}

/// Returns whether the cell has no nodes. The API may still report the last known build and ready count of such a cell.
fn has_no_nodes(cell: &FleetCell) -> bool {
    cell.nodes == 0 || matches!(cell.state, CellState::Retired | CellState::Lost)
}

fn format_amounts(usage: &DimensionUsage) -> String {
    match usage.dimension {
        ResourceKind::Bytes => format!("{} of {}", format_bytes(usage.used), format_bytes(usage.capacity)),
        ResourceKind::Requests => format!("{}/s of {}/s", usage.used, usage.capacity),
        ResourceKind::Accounts | ResourceKind::Objects => format!("{} of {}", usage.used, usage.capacity),
    }
}

/// Formats the cell's state as one word. A cell that cannot serve requests is shown as `DOWN`, whatever its recorded
/// state.
pub fn format_state(state: &CellState, down_reason: Option<&String>) -> String {
    if down_reason.is_some() { "DOWN" } else { state_name(state) }.to_owned()
}

/// Draws a bar such as `[####    |   ]`. `#` shows the used share of the capacity, and `|` the soft limit above which
/// the cell accepts no new accounts.
fn usage_bar(usage: &DimensionUsage) -> String {
    let to_column = |value: u64| {
        let unclamped_column = u128::from(value) * u128::from(BAR_WIDTH) / u128::from(usage.capacity.max(1));
        u64::try_from(unclamped_column).unwrap_or(BAR_WIDTH).min(BAR_WIDTH)
    };

    let used_columns = to_column(usage.used);
    let limit_column = to_column(usage.soft_limit);
    // Any nonzero usage shows at least one `#`.
    let used_columns = if usage.used > 0 { used_columns.max(1) } else { used_columns };
    let symbol = |column: u64| match column {
        column if column == limit_column => '|',
        column if column < used_columns => '#',
        _ => ' ',
    };

    format!("[{}]", (0..BAR_WIDTH).map(symbol).collect::<String>())
}

fn format_percent(usage: &DimensionUsage) -> String {
    format!("{}%", u128::from(usage.used) * 100 / u128::from(usage.capacity.max(1)))
}

/// Returns the start of the digest of a cell's load test certificate and its expiry time, or the reason that there is
/// no certificate.
pub fn format_certificate(certificate: &CellCertificate) -> String {
    match certificate {
        CellCertificate::None => "none".into(),
        CellCertificate::Waived => "WAIVED (for tests)".into(),
        CellCertificate::Standalone => "standalone (one copy)".into(),
        CellCertificate::Issued { digest, expires_at, .. } => {
            format!("{} until {}", &digest[..digest.len().min(12)], format_time(*expires_at))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bar_shows_usage_and_soft_limit() {
        let usage = |used| DimensionUsage { dimension: ResourceKind::Bytes, used, capacity: 100, soft_limit: 70 };
        assert_eq!(usage_bar(&usage(0)), "[              |     ]");
        assert_eq!(usage_bar(&usage(1)), "[#             |     ]");
        assert_eq!(usage_bar(&usage(50)), "[##########    |     ]");
        assert_eq!(usage_bar(&usage(100)), "[##############|#####]");
    }

    #[test]
    fn fleet_text_shows_resources_with_capacity_and_next_step() {
        let dimension = |dimension, capacity| DimensionUsage { dimension, used: 1, capacity, soft_limit: capacity };
        let cell = FleetCell {
            cell: "c1".parse().expect("a valid cell name"),
            region: "eu-west".into(),
            blueprint: "dev".into(),
            state: CellState::Active,
            down_reason: None,
            certificate: CellCertificate::Waived,
            build: Some("0.1.0".into()),
            ready_nodes: 3,
            nodes: 3,
            dimensions: vec![dimension(ResourceKind::Accounts, 10), dimension(ResourceKind::Requests, 0)],
            drain_running: false,
            shares_hosts_with: vec!["c2".parse().expect("a valid cell name")],
            next_action: "take accounts".into(),
        };

        let headroom = |region: &str, percent| BlueprintHeadroom {
            region: region.into(),
            blueprint: "dev".into(),
            percent,
            next_action: "wait".into(),
        };

        let mut fleet = FleetOverview {
            cells: vec![cell],
            headroom_percent: 90,
            headroom_floor_percent: None,
            next_action: "nothing".into(),
            headroom: vec![headroom("eu-west", 90)],
        };

        let output = format_fleet(&fleet);
        for part in ["WAIVED", "3 of 3", "take accounts", "accounts", "1 of 10", "(floor: none)\nNext step: nothing"] {
            assert!(output.contains(part), "{part} is not in\n{output}");
        }

        assert!(output.contains("Cell c1 shares hosts with c2."), "{output}");
        assert!(!output.contains("requests") && !output.contains("DOWN"), "{output}");
        assert!(!output.contains("HEADROOM"), "{output}");
        fleet.headroom.push(headroom("us-east", 114));
        assert!(format_fleet(&fleet).contains("us-east  dev        114% of a cell  wait"), "{}", format_fleet(&fleet));

        let mut degraded_fleet = fleet;
        degraded_fleet.cells[0].down_reason = Some("nodes 2, 3 do not answer".into());
        assert!(
            format_fleet(&degraded_fleet).contains("DOWN") && !format_fleet(&degraded_fleet).contains("active"),
            "{}",
            format_fleet(&degraded_fleet)
        );
    }
}
