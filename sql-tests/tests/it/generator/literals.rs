//! Statements by key that differ only in their literals, for the plan cache.
//!
//! Few forms and few literals, so that each form recurs with valid and invalid values.

use super::{Generator, Statement};

/// Types whose modifier or input function changes the meaning of a literal, with such literals.
const COLUMNS: [(&str, &[&str]); 12] = [
    ("interval day", &["'5'", "'1 day'", "'36 hours'", "'x'"]),
    ("interval minute to second(1)", &["'5'", "'1:30'", "'1:30.55'"]),
    ("interval year[]", &["'{5}'", "'{\"14 months\"}'"]),
    ("varchar(3)", &["'ab'", "'abc  '", "'abcd'", "12", "1234"]),
    ("char(2)", &["'a'", "'abc'", "''"]),
    ("bit(2)", &["'10'", "'101'", "2"]),
    ("numeric(4, 1)", &["1.25", "'1.25'", "-3", "1000", "'NaN'"]),
    ("int2", &["1", "-1", "40000", "'7'", "1.5", "-2147483648", "-2147483649"]),
    ("timestamp(0)", &["'2024-01-01 10:00:00.6'", "'epoch'", "'2024-02-30'"]),
    ("jsonb", &[JSON, "'[1,2]'", "'1.0'"]),
    ("text", &[JSON, "'[1,2]'", "'1.0'", "1.0", "-1"]),
    ("float4", &["0.1", "'0.1'", "-0.0", "16777217"]),
];
const JSON: &str = r#"'[{"b":1,"a":2}]'"#;

/// Returns the definition of the table `typed`.
pub fn table() -> String {
    let columns = COLUMNS.iter().enumerate().map(|(n, (ty, _))| format!(", c{n} {ty}"));
    format!("CREATE TABLE typed (id int8 PRIMARY KEY{})", columns.collect::<String>())
}

impl Generator {
    /// Returns a statement over `typed` whose form recurs often.
    pub fn recurring(&mut self) -> Statement {
        let n = self.below(COLUMNS.len());
        let next = (n + 1) % COLUMNS.len();
        let (ty, literals) = COLUMNS[n];
        let (value, other) = (self.pick(literals), self.pick(COLUMNS[next].1));
        let id = self.below(8);
        Statement::whole(match self.below(8) {
            0 => format!("SELECT {value}::{ty}, {other}"),
            1 => format!("SELECT c{n} || {value} FROM typed WHERE id = {id}"),
            2 => format!("SELECT * FROM typed WHERE id = {id} AND c{n} <> {value}"),
            3 => format!("SELECT id FROM typed WHERE c{n} <= {value}::{ty} ORDER BY id LIMIT 3"),
            4 => format!("UPDATE typed SET c{n} = {value} WHERE id = {id} RETURNING *"),
            5 => format!("DELETE FROM typed WHERE id = {id} AND c{n} = {value}::{ty}"),
            _ => format!(
                "INSERT INTO typed (id, c{n}, c{next}) VALUES ({id}, {value}, {other}) \
                 ON CONFLICT (id) DO UPDATE SET c{n} = excluded.c{n}, c{next} = excluded.c{next} \
                 RETURNING *"
            ),
        })
    }
}
