//! Literals that can travel as parameters, and that a repeated statement draws again.
//!
//! In a template such a literal stands as `«kind:literal»`. The kind is a column name, or one of
//! the other names that `Generator::value` accepts.

use cortex_sql_tests::client::Parameter;
use rand::RngExt;

use super::Generator;

/// Unspecified, `bigint`, `integer` and `smallint`. Every marked integer fits all of them.
const INTEGER_OIDS: [u32; 4] = [0, 20, 23, 21];
/// Unspecified, `text` and `varchar`.
const TEXT_OIDS: [u32; 3] = [0, 25, 1043];

pub(super) fn mark(kind: &str, literal: impl std::fmt::Display) -> String {
    format!("«{kind}:{literal}»")
}

/// Replaces each marked literal by the result of `replace(kind, literal)`.
fn substitute(template: &str, mut replace: impl FnMut(&str, &str) -> String) -> String {
    let mut result = String::new();
    for (n, part) in template.split(['«', '»']).enumerate() {
        match part.split_once(':').filter(|_| n % 2 == 1) {
            Some((kind, literal)) => result += &replace(kind, literal),
            None => result += part,
        }
    }
    result
}

pub(super) fn inline(template: &str) -> String {
    substitute(template, |_, literal| literal.to_owned())
}

/// Returns the SQL string with `$n`, and its parameters. `variant` chooses their declared types.
pub(super) fn parameterize(template: &str, variant: usize) -> (String, Vec<Parameter>) {
    let mut parameters = Vec::new();
    let sql = substitute(template, |kind, literal| {
        let oid = match kind {
            "id" | "k" | "rare_k" | "a" | "b" | "limit" => {
                INTEGER_OIDS[variant % INTEGER_OIDS.len()]
            }
            "s" | "code" => TEXT_OIDS[variant % TEXT_OIDS.len()],
            _ => 0,
        };
        let value = (literal != "NULL").then(|| literal.trim_matches('\''));
        parameters.push(Parameter { oid, ..Parameter::text(value) });
        format!("${}", parameters.len())
    });
    (sql, parameters)
}

impl Generator {
    /// Returns the template with other literals, so that a cached plan meets new values.
    pub(super) fn redraw(&mut self, template: &str) -> String {
        // All IDs move by the same distance, which keeps a narrow range narrow.
        let shift = self.random.random_range(-40..40);
        substitute(template, |kind, literal| match literal.parse::<i64>() {
            Ok(id) if kind == "id" => mark(kind, id + shift),
            _ => self.marked(kind),
        })
    }
}
