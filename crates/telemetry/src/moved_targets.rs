//! Keeps the `RUST_LOG` filters of earlier releases working. A log target is a module path, and
//! these modules have moved to other crates.

const MOVED: [(&str, &str); 17] = [
    ("cortex_functions", "cortex_exec"),
    ("cortex_gateway::backup", "cortex_server::backup"),
    ("cortex_gateway::catalog", "cortex_session::catalog"),
    ("cortex_gateway::data_dir", "cortex_server::data_dir"),
    ("cortex_gateway::exec", "cortex_session"),
    ("cortex_gateway::http", "cortex_http"),
    ("cortex_gateway::listener", "cortex_wire::listener"),
    ("cortex_gateway::login", "cortex_wire::login"),
    ("cortex_gateway::monitoring", "cortex_system_catalog::monitoring"),
    ("cortex_gateway::open_files", "cortex_server::open_files"),
    ("cortex_gateway::process", "cortex_server::process"),
    ("cortex_gateway::run", "cortex_server::run"),
    ("cortex_gateway::system_catalog", "cortex_system_catalog"),
    ("cortex_gateway::telemetry", "cortex_telemetry"),
    ("cortex_gateway::unix_socket", "cortex_wire::unix_socket"),
    ("cortex_gateway::wire", "cortex_wire::connection"),
    ("cortex_planner", "cortex_query_planner"),
];

/// Returns a filter with additional directives for the new names of its targets.
pub(crate) fn with_moved_targets(filter: &str) -> String {
    let mut directives: Vec<_> =
        filter.split(',').map(|it| it.split_once('=').unwrap_or((it, "trace"))).collect();
    // Of two directives for one target the last wins, and that must be the more specific one.
    directives.sort_by_key(|(target, _)| target.len());
    let mut added = String::new();
    for (target, level) in directives {
        for (old, new) in MOVED.iter().filter(|(_, new)| !new.starts_with(target)) {
            if let Some(rest) = target.strip_prefix(old).or(old.starts_with(target).then_some("")) {
                added += &format!("{new}{rest}={level},");
            }
        }
    }
    added + filter
}

#[cfg(test)]
mod tests {
    use super::with_moved_targets;

    #[test]
    fn an_old_target_also_selects_its_new_module() {
        let filter = "warn,cortex_gateway::wire::startup=debug";
        assert_eq!(
            with_moved_targets(filter),
            format!("cortex_wire::connection::startup=debug,{filter}")
        );
        assert!(with_moved_targets("cortex_gateway=info").contains("cortex_session=info,"));
        assert_eq!(with_moved_targets("info,cortex=debug"), "info,cortex=debug");
    }
}
