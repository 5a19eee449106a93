//! Generates cases: a few statements, often in a transaction, followed by reads of all tables.

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{
    rules::Rule,
    schema::{ROLE, ROWS, TARGETS},
};

/// Consecutive cases share their rules, because schema changes are slow.
const CASES_PER_RULES: u64 = 3;

/// A script that starts from the initial rows.
#[derive(Clone)]
pub struct Case {
    pub number: u64,
    pub rules: Vec<Rule>,
    pub steps: Vec<Step>,
}

#[derive(Clone, Default)]
pub struct Step {
    pub template: String,
    /// False for settings, transaction control and the final reads.
    pub is_counted: bool,
    /// True if the statement defines the order in which it processes rows.
    pub is_ordered: bool,
    pub uses_extended_protocol: bool,
}

impl Step {
    pub fn fixed(sql: impl Into<String>) -> Step {
        Step { template: sql.into(), ..Step::default() }
    }
}

pub struct Generator {
    pub random: StdRng,
    /// The table that most statements and rules use, so that they interact.
    pub focus: &'static str,
    /// True if the current statement must process its rows in a defined order. Only then may its
    /// calls depend on other rows.
    pub is_ordered: bool,
    /// Number of `note` calls in the current statement.
    pub n_notes: u32,
    n_cases: u64,
    rules: Vec<Rule>,
}

impl Generator {
    pub fn new(seed: u64) -> Generator {
        Generator {
            random: StdRng::seed_from_u64(seed),
            focus: TARGETS[0],
            is_ordered: false,
            n_notes: 0,
            n_cases: 0,
            rules: Vec::new(),
        }
    }

    pub fn below(&mut self, n: usize) -> usize {
        self.random.random_range(0..n)
    }

    pub fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == 0
    }

    pub fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }

    pub fn target(&mut self) -> &'static str {
        if self.one_in(4) { self.pick(&TARGETS) } else { self.focus }
    }

    pub fn has_policy(&self) -> bool {
        self.rules.iter().any(|it| it.label == "policy")
    }

    pub fn case(&mut self) -> Case {
        if self.n_cases.is_multiple_of(CASES_PER_RULES) {
            self.focus = self.pick(&["solo", "solo", "head", "head", "tail"]);
            self.rules = self.rules();
        }
        self.n_cases += 1;
        let mut steps = Vec::new();
        if self.one_in(4) {
            // PostgreSQL accepts these as custom settings.
            let settings = ["row_executor = off", "row_executor = always", "plan_cache = always"];
            steps.push(Step::fixed(format!("SET cortex.{}", self.pick(&settings))));
        }
        if self.has_policy() {
            steps.push(Step::fixed(format!("SET ROLE {ROLE}")));
        }
        for _ in 0..2 + self.below(3) {
            if self.one_in(3) { self.transaction(&mut steps) } else { self.add(&mut steps) }
        }
        steps.push(Step::fixed("RESET ROLE"));
        steps.extend(ROWS.map(|(table, _)| Step::fixed(format!("TABLE {table}"))));
        steps.push(Step::fixed("SELECT nextval('q'), current_setting('my.c')"));
        Case { number: self.n_cases, rules: self.rules.clone(), steps }
    }

    fn transaction(&mut self, steps: &mut Vec<Step>) {
        let begin = self.pick(&["BEGIN", "BEGIN", "BEGIN ISOLATION LEVEL REPEATABLE READ"]);
        steps.push(Step::fixed(begin));
        let mut depth = 0;
        for _ in 0..2 + self.below(3) {
            if self.one_in(3) {
                depth += 1;
                steps.push(Step::fixed("SAVEPOINT s"));
            }
            if self.one_in(8) {
                self.cursor(steps)
            } else {
                self.add(steps)
            }
            if depth > 0 && self.one_in(4) {
                depth -= 1;
                steps.push(Step::fixed("RELEASE s"));
            }
            if depth > 0 && self.one_in(3) {
                steps.push(Step::fixed("ROLLBACK TO s"));
            }
        }
        steps.push(Step::fixed(if self.one_in(8) { "ROLLBACK" } else { "COMMIT" }));
    }

    /// Fetches some rows of a cursor before and after another statement.
    fn cursor(&mut self, steps: &mut Vec<Step>) {
        (self.is_ordered, self.n_notes) = (true, 0);
        let step = |sql: String| Step { is_counted: true, is_ordered: true, ..Step::fixed(sql) };
        steps.push(step(format!("DECLARE c CURSOR FOR {}", self.cursor_query())));
        steps.push(step(format!("FETCH {} FROM c", self.below(3))));
        self.add(steps);
        steps.push(step(format!("FETCH {} FROM c", self.pick(&["1", "2", "ALL"]))));
        steps.push(Step::fixed("CLOSE ALL"));
    }

    fn add(&mut self, steps: &mut Vec<Step>) {
        (self.is_ordered, self.n_notes) = (self.one_in(2), 0);
        let step = Step {
            template: self.statement(),
            is_counted: true,
            is_ordered: self.is_ordered,
            uses_extended_protocol: self.one_in(3),
        };
        // The second execution meets the rows and the cached plan of the first.
        if self.one_in(10) {
            steps.push(step.clone());
        }
        steps.push(step);
    }
}
