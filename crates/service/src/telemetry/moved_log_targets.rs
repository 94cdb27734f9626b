//! Keeps old log filters working after modules have moved, by translating their former paths to the current ones.

/// The former and the current path of each module that has moved.
const MOVED_MODULES: [(&str, &str); 11] = [
    ("bulkhead_moves", "bulkhead_transfer"),
    ("bulkhead_replica", "bulkhead_raft_store"),
    ("bulkhead_control_plane::agent", "bulkhead_agent"),
    ("bulkhead_control_plane::worker", "bulkhead_worker"),
    ("bulkhead_control_plane::workers", "bulkhead_control_plane::transfers::workers"),
    ("bulkhead_control_plane::dispatch::execute", "bulkhead_worker::execute"),
    ("bulkhead_control_plane::transfers::backups::archive", "bulkhead_worker::backups::repository"),
    ("bulkhead_control_plane::transfers::backups::task", "bulkhead_worker::backups::task"),
    ("bulkhead_control_plane::transfers::moves::task", "bulkhead_worker::moves::task"),
    ("bulkhead_control_plane::transfers::replication::task", "bulkhead_worker::replication::task"),
    ("bulkhead_control_plane::transfers::standbys::task", "bulkhead_worker::standbys::task"),
];

/// For each directive of a log filter that matches the former path of a module, adds an equivalent directive for its
/// current path, unless `filter` already uses the current path.
pub fn translate_filter(filter: &str) -> String {
    let mut directives: Vec<_> = filter.split(',').map(split_target).collect();
    // Sort from general to specific. If two directives have the same target, the later one applies, so the more
    // specific one must come last.
    directives.sort_by_key(|(target, _)| target.len());

    let mut translated = String::new();
    for (former, current) in MOVED_MODULES {
        let new_crate = current.split_once("::").map_or(current, |(name, _)| name);
        let new_prefix = if former.starts_with(new_crate) { current } else { new_crate };
        if directives.iter().any(|(target, _)| target.starts_with(new_prefix)) {
            continue;
        }

        for (target, rest) in &directives {
            let covers_only_former = former.starts_with(target) && !current.starts_with(target);
            let submodule = target.strip_prefix(former).filter(|path| path.is_empty() || path.starts_with("::"));
            if let Some(submodule) = submodule.or(covers_only_former.then_some("")) {
                translated += &format!("{current}{submodule}{rest},");
            }
        }
    }

    translated + filter
}

/// Splits `target[span]=level` after the target.
fn split_target(directive: &str) -> (&str, &str) {
    directive.split_at(directive.find(['[', '=']).unwrap_or(directive.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    #[test]
    fn filter_for_former_path_applies_to_moved_module() {
        let agent_at_warn_filter = "bulkhead_control_plane::agent=warn,bulkhead_control_plane=debug";
        let worker_at_warn_filter = "bulkhead_control_plane=debug,bulkhead_worker=warn";
        for (filter, target, logs_debug) in [
            ("info,bulkhead_control_plane=debug", "bulkhead_worker::jobs", true),
            ("info,bulkhead_control_plane::transfers=debug", "bulkhead_worker::moves::task", true),
            ("info,bulkhead_control_plane::transfers=debug", "bulkhead_worker::jobs", false),
            ("info,bulkhead_control_plane::agent::link=debug", "bulkhead_agent::link", true),
            ("info,bulkhead_control_plane::agent::link=debug", "bulkhead_agent::runner", false),
            ("info,bulkhead_control_plane::workers=debug", "bulkhead_control_plane::transfers::workers::api", true),
            ("info,bulkhead_control_plane::workers=debug", "bulkhead_worker::jobs", false),
            ("info,bulkhead_replica=debug", "bulkhead_raft_store::log", true),
            (agent_at_warn_filter, "bulkhead_agent::runner", false),
            (worker_at_warn_filter, "bulkhead_worker::moves::task", false),
        ] {
            let targets: Targets = translate_filter(filter).parse().expect("a valid filter");
            assert_eq!(targets.would_enable(target, &Level::DEBUG), logs_debug, "{filter} for {target}");
        }
    }

    #[test]
    fn other_filters_are_unchanged() {
        for filter in ["", "info", "warn,bulkhead=debug", "[request{a=1,b=2}]=debug", "bulkhead_router=trace"] {
            assert_eq!(translate_filter(filter), filter);
        }
    }
}
