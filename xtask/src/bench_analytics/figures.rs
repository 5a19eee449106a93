//! Measures a group of queries on both databases, and prints each query, the totals and the
//! failures.

use anyhow::{Context, Result};
use cortex_sql_tests::tpch::Query;

use super::{
    answers,
    side::{Cost, Side},
};
use crate::{
    measure::median,
    results::{self, Better},
};

/// Untimed preparation before each run of a query.
pub type Before<'a> = &'a dyn Fn(&mut Side) -> Result<()>;

pub struct Figures {
    what: String,
    n_runs: u32,
    n_measured: u32,
    sums: [Cost; 2],
    failures: Vec<String>,
}

impl Figures {
    /// Creates a group in which each query runs `n_runs` times per database, in alternating runs.
    pub fn new(what: String, n_runs: u32) -> Figures {
        Figures { what, n_runs, n_measured: 0, sums: Default::default(), failures: Vec::new() }
    }

    /// Measures a query. Without a `before`, one more run warms up.
    pub fn measure(
        &mut self,
        sides: &mut [Side; 2],
        name: &str,
        query: &Query,
        before: Option<Before<'_>>,
    ) {
        match self.medians(sides, query, before) {
            Ok(costs) => {
                println!("{}, {name}: {}", self.what, line(sides, &costs));
                self.n_measured += 1;
                for (sum, cost) in self.sums.iter_mut().zip(costs) {
                    sum.wall += cost.wall;
                    sum.cpu += cost.cpu;
                }
            }
            Err(error) => {
                println!("{}, {name}: no figure, {error:#}", self.what);
                self.failures.push(name.to_owned());
            }
        }
    }

    fn medians(
        &self,
        sides: &mut [Side; 2],
        query: &Query,
        before: Option<Before<'_>>,
    ) -> Result<[Cost; 2]> {
        let mut costs = [Vec::new(), Vec::new()];
        let n_warm = u32::from(before.is_none());
        for n in 0..self.n_runs + n_warm {
            let [postgres, cortex] = sides.each_mut().map(|side| {
                let ready = before.map_or(Ok(()), |before| before(side));
                ready.and_then(|()| side.measure(query)).context(side.name)
            });
            // If both fail, report CortexDB's error.
            let (found, ours) = cortex?;
            let (expected, theirs) = postgres?;
            answers::compare(&query.text, &expected, &found).context("the answers differ")?;
            if n >= n_warm {
                costs[0].push(theirs);
                costs[1].push(ours);
            }
        }
        Ok(costs.map(|costs| Cost {
            wall: median(&mut costs.iter().map(|it| it.wall).collect::<Vec<_>>()),
            cpu: median(&mut costs.iter().map(|it| it.cpu).collect::<Vec<_>>()),
        }))
    }

    /// Prints the totals over the measured queries, and names the failed queries.
    pub fn finish(self, sides: &[Side; 2]) {
        let n = self.n_measured as usize + self.failures.len();
        println!("{}, {} of {n} queries: {}", self.what, self.n_measured, line(sides, &self.sums));
        let (what, names) = (format!("{} (s of CPU)", self.what), [sides[0].name, sides[1].name]);
        results::compare(&what, names, self.sums.each_ref().map(|it| it.cpu), Better::Lower);
        if !self.failures.is_empty() {
            println!("{}, without a figure: {}", self.what, self.failures.join(", "));
        }
    }
}

fn line(sides: &[Side; 2], costs: &[Cost; 2]) -> String {
    let [postgres, cortex] = costs;
    format!(
        "{} {:.3} s ({:.3} s of CPU), {} {:.3} s ({:.3} s of CPU), ratios {:.2} and {:.2}",
        sides[1].name,
        cortex.wall,
        cortex.cpu,
        sides[0].name,
        postgres.wall,
        postgres.cpu,
        postgres.wall / cortex.wall,
        postgres.cpu / cortex.cpu
    )
}
