//! Parses `synchronous_standby_names`.

use std::{sync::Arc, time::Duration};

use cortex_shard_api::{
    ShardId,
    ids::NodeId,
    replica::{ConfirmRequest, Confirmers},
};

/// Maximum number of names in the list, which exceeds any shard's replica count.
const NAMES_MAX: usize = 100;

/// One name of `synchronous_standby_names`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standby {
    /// `*`
    Any,
    /// `node-2`
    Node(NodeId),
    /// `shard-1@node-2`, as `pg_stat_replication` shows it.
    Replica(ShardId, NodeId),
}

/// Which followers must have a commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Standbys {
    pub(crate) count: usize,
    pub(crate) is_first: bool,
    pub(crate) names: Vec<Standby>,
    /// True if the followers must also have applied the commit.
    pub(crate) is_applied: bool,
}

impl Standbys {
    /// Parses a value such as `ANY 1 (*)`, `FIRST 2 (node-1, node-2, node-3)`, `2 (*)` or `node-2,
    /// node-3`. Returns `Ok(None)` if it names no standby.
    pub fn parse(text: &str) -> Result<Option<Standbys>, String> {
        let text = text.trim();
        if text.is_empty() {
            return Ok(None);
        }
        let word = |word: &str| {
            let (head, rest) = text.split_at_checked(word.len())?;
            let ends = rest.starts_with(|c: char| c.is_whitespace() || c.is_ascii_digit());
            (head.eq_ignore_ascii_case(word) && ends).then(|| rest.trim_start())
        };
        let (is_first, rest) = match (word("any"), word("first")) {
            (Some(rest), _) => (false, rest),
            (None, Some(rest)) => (true, rest),
            (None, None) => (true, text),
        };
        let digits = rest.len() - rest.trim_start_matches(|c: char| c.is_ascii_digit()).len();
        let (number, list) = rest.split_at(digits);
        let (count, list) = match number {
            "" if rest.len() == text.len() => (1, rest),
            number => {
                let count = number.parse().map_err(|_| "expected a number of standbys")?;
                let list = list.trim().strip_prefix('(').and_then(|list| list.strip_suffix(')'));
                (count, list.ok_or("standby names must be in parentheses")?)
            }
        };
        if count == 0 {
            return Err("the number of standbys must be greater than zero".to_owned());
        }
        let names: Result<Vec<_>, String> = list.split(',').map(|it| name(it.trim())).collect();
        let names = names?;
        if names.len() > NAMES_MAX {
            return Err(format!("there can be at most {NAMES_MAX} names"));
        }
        Ok(Some(Standbys { count, is_first, names, is_applied: false }))
    }

    /// Combines the two settings. Returns `None` if commits do not wait.
    pub fn of(names: &str, level: &str) -> Option<Arc<Standbys>> {
        // The value was validated when it was set.
        let standbys =
            Standbys::parse(names).ok().flatten().filter(|_| !matches!(level, "local" | "off"))?;
        Some(Arc::new(Standbys { is_applied: level == "remote_apply", ..standbys }))
    }

    pub fn request(&self, shard: ShardId) -> ConfirmRequest {
        let nodes = self.names.iter().filter_map(|name| match name {
            Standby::Node(node) => Some(*node),
            Standby::Replica(of, node) => (*of == shard).then_some(*node),
            Standby::Any => None,
        });
        let by = match self.names.contains(&Standby::Any) {
            true => Confirmers::Any,
            false if self.is_first => Confirmers::First(nodes.collect()),
            false => Confirmers::Of(nodes.collect()),
        };
        ConfirmRequest { count: self.count, by, is_applied: self.is_applied, wait: QUESTION_WAIT }
    }
}

pub(crate) fn name(text: &str) -> Result<Standby, String> {
    let plain = text.strip_prefix('"').and_then(|it| it.strip_suffix('"')).unwrap_or(text);
    let lower = plain.to_ascii_lowercase();
    let number = |text: &str, prefix: &str| text.strip_prefix(prefix)?.parse::<u32>().ok();
    let found = match lower.split_once('@') {
        _ if lower == "*" => Some(Standby::Any),
        Some((shard, node)) => number(shard, "shard-")
            .zip(number(node, "node-"))
            .map(|(shard, node)| Standby::Replica(ShardId(shard), NodeId(node))),
        None => number(&lower, "node-").map(|node| Standby::Node(NodeId(node))),
    };
    found.ok_or_else(|| {
        format!("invalid standby name \"{plain}\": expected node-2, shard-1@node-2, or * for any")
    })
}

/// `sync_priority` and `sync_state` of a follower, by `synchronous_standby_names`.
pub fn sync_state(names: &str, shard: ShardId, node: NodeId) -> (i32, &'static str) {
    let standbys = Standbys::parse(names).ok().flatten();
    let is_it = |name: &Standby| match name {
        Standby::Any => true,
        Standby::Node(of) => *of == node,
        Standby::Replica(of, by) => (*of, *by) == (shard, node),
    };
    let Some(standbys) = standbys.filter(|_| shard != ShardId::META) else { return (0, "async") };
    match standbys.names.iter().position(is_it) {
        None => (0, "async"),
        Some(_) if !standbys.is_first => (1, "quorum"),
        Some(at) if at < standbys.count => (at as i32 + 1, "sync"),
        Some(at) => (at as i32 + 1, "potential"),
    }
}

/// Long-poll timeout of a confirmation request at the leader.
pub(crate) const QUESTION_WAIT: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_as_postgresql_writes_them() {
        let of = |text| Standbys::parse(text).expect("accepted").expect("the list is not empty");
        let (node, any) = (|n| Standby::Node(NodeId(n)), Standby::Any);
        let expected = |count, is_first, names: &[Standby]| Standbys {
            count,
            is_first,
            names: names.to_vec(),
            is_applied: false,
        };
        assert_eq!(Standbys::parse("  "), Ok(None));
        assert_eq!(of("*"), expected(1, true, &[any]));
        assert_eq!(of("any 1 (*)"), expected(1, false, &[any]));
        assert_eq!(
            of("FIRST 2 (node-1, \"node-2\",Node-3)"),
            expected(2, true, &[node(1), node(2), node(3)])
        );
        assert_eq!(of("2(node-4, *)"), expected(2, true, &[node(4), any]));
        let replica = Standby::Replica(ShardId(3), NodeId(2));
        assert_eq!(of("shard-3@node-2, node-5"), expected(1, true, &[replica, node(5)]));
        let state = |names, node| sync_state(names, ShardId(1), NodeId(node));
        assert_eq!(state("", 2), (0, "async"));
        assert_eq!(state("ANY 1 (*)", 2), (1, "quorum"));
        assert_eq!(state("FIRST 1 (node-2, shard-1@node-3)", 2), (1, "sync"));
        assert_eq!(state("FIRST 1 (node-2, shard-1@node-3)", 3), (2, "potential"));
        assert_eq!(state("FIRST 1 (node-2, shard-1@node-3)", 4), (0, "async"));
        for wrong in ["ANY 0 (*)", "ANY (*)", "ANY 1 *", "server1", "node-", "2", "FIRST 1 ()"] {
            assert!(Standbys::parse(wrong).is_err(), "{wrong}");
        }
    }
}
