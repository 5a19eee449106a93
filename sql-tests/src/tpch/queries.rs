//! The 22 TPC-H queries, one per file in `xtask/tpch/`, with the standard's text, parameter values
//! and row limits.

use std::{fs, ops::RangeInclusive, path::Path};

use anyhow::{Context, Result};

use crate::client::{Client, ClientError, Reply};

pub const NUMBERS: RangeInclusive<u32> = 1..=22;

/// The FRACTION parameter of query 11 at scale 1. It is smaller at larger scales.
const FRACTION: f64 = 0.0001;

pub struct Query {
    /// Makes the view that the query reads, if it needs one.
    before: Option<String>,
    pub text: String,
    after: Option<String>,
}

impl From<&str> for Query {
    fn from(text: &str) -> Query {
        Query { before: None, text: text.to_owned(), after: None }
    }
}

impl Query {
    /// Runs the query with the extended protocol, because a simple query would allow a plan
    /// specialized to its literals.
    pub fn run(&self, client: &mut Client) -> Result<Reply, ClientError> {
        if let Some(before) = &self.before {
            client.simple(before)?;
        }
        let reply = client.extended(&self.text, &[], false);
        if let Some(after) = &self.after {
            client.simple(after)?;
        }
        reply
    }
}

pub fn query(number: u32, scale: f64) -> Result<Query> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../xtask/tpch");
    let file = folder.join(format!("q{number:02}.sql"));
    let mut text = fs::read_to_string(&file).with_context(|| file.display().to_string())?;
    if number == 11 {
        text = text.replace(&FRACTION.to_string(), &format!("{:.10}", FRACTION / scale));
    }
    let statements = text.split(';').map(|it| it.trim().to_owned()).filter(|it| !it.is_empty());
    let mut statements: Vec<String> = statements.collect();
    let (before, after) = if statements.len() == 3 {
        (Some(statements.remove(0)), statements.pop())
    } else {
        (None, None)
    };
    Ok(Query { before, text: statements.pop().context("the query is empty")?, after })
}
