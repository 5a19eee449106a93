//! Runs a case in two sessions until their outcomes differ.

use anyhow::{Context, Result};

use super::{
    cases::{Case, Step},
    session::{Outcome, RESTART_SEQUENCE, Session},
    template::render,
};

/// Errors that one row causes. If several rows fail, the row order decides which error is reported.
const ROW_ERRORS: [&str; 8] =
    ["21000", "23502", "23503", "23505", "23514", "27000", "42501", "P0001"];

/// Errors of a row that CortexDB finds before it looks up the keys of the earlier rows.
const EARLY_ERRORS: [&str; 2] = ["23502", "23514"];

/// Fails if a row of `tail` violates its foreign key.
const CHECK_REFERENCES: &str = "DO $$ BEGIN ASSERT NOT EXISTS (
    SELECT id, k FROM tail WHERE k IS NOT NULL EXCEPT SELECT id, k FROM head); END $$";

pub struct Difference {
    /// `rows`, `calls` or the two SQLSTATEs.
    kind: String,
    pub expected: String,
    pub found: String,
}

#[derive(Default)]
pub struct Run {
    /// The statements that were sent. A difference belongs to the last one.
    pub script: Vec<String>,
    pub difference: Option<Difference>,
    /// False if PostgreSQL could not parse or bind a statement.
    pub is_valid: bool,
    /// True after an accepted difference. The sessions then have different rows.
    has_diverged: bool,
    pub n_steps: usize,
    pub n_statements: u64,
    pub n_failed: u64,
    pub n_calls: u64,
}

impl Run {
    pub fn kind(&self) -> &str {
        self.difference.as_ref().map_or("", |it| &it.kind)
    }
}

pub struct Pair {
    reference: Session,
    subject: Session,
}

impl Pair {
    pub fn new(reference: Session, subject: Session) -> Pair {
        Pair { reference, subject }
    }

    pub fn run(&mut self, case: &Case) -> Result<Run> {
        self.reference.reset(case).context("could not reset PostgreSQL")?;
        self.subject.reset(case).context("could not reset the tested server")?;
        let mut run = Run { is_valid: true, ..Run::default() };
        for step in &case.steps {
            run.n_steps += 1;
            run.n_statements += u64::from(step.is_counted);
            let has_succeeded = self.step(step, &mut run)?;
            if run.has_diverged {
                break;
            }
            if !has_succeeded {
                run.n_failed += u64::from(step.is_counted);
                self.recover(&mut run)?;
            }
            if run.difference.is_some() || !run.is_valid {
                break;
            }
        }
        self.subject.check_stream().with_context(|| run.script.join("\n"))?;
        Ok(run)
    }

    /// Leaves an aborted transaction state, and undoes the failed statement's use of the sequence.
    fn recover(&mut self, run: &mut Run) -> Result<()> {
        for sql in ["ROLLBACK TO s", "ROLLBACK"] {
            if run.difference.is_none() && self.reference.execute("SELECT").is_err() {
                self.step(&Step::fixed(sql), run)?;
            }
        }
        if run.difference.is_none() {
            self.step(&Step::fixed(RESTART_SEQUENCE), run)?;
        }
        Ok(())
    }

    /// Returns true if the step succeeds on PostgreSQL.
    fn step(&mut self, step: &Step, run: &mut Run) -> Result<bool> {
        let protocol = if step.uses_extended_protocol { " -- extended protocol" } else { "" };
        run.script.push(format!("{};{protocol}", render(&step.template)));
        let expected = self.reference.run(step).with_context(|| run.script.join("\n"))?;
        let found = self.subject.run(step).with_context(|| run.script.join("\n"))?;
        run.has_diverged = may_precede_cascade(step, &expected, &found)
            && self.subject.execute(CHECK_REFERENCES).is_ok();
        run.difference =
            difference(&expected, &found, step.is_ordered).filter(|_| !run.has_diverged);
        match &expected {
            Outcome::Done { calls, .. } => run.n_calls += calls.len() as u64,
            Outcome::Failed { code, .. } => {
                run.is_valid &= code == "42501" || !(code.starts_with("42") || code == "0A000");
            }
        }
        Ok(matches!(expected, Outcome::Done { .. }))
    }
}

/// PostgreSQL checks an unchanged foreign key if the transaction has written its row before. If
/// another part of WITH changes the referenced key, that check fails before the cascade runs.
fn may_precede_cascade(step: &Step, expected: &Outcome, found: &Outcome) -> bool {
    let is_check = |message: &str| message.starts_with("insert or update on table \"tail\"");
    matches!(expected, Outcome::Failed { message, .. } if is_check(message))
        && matches!(found, Outcome::Done { .. })
        && render(&step.template).starts_with("WITH")
}

fn difference(expected: &Outcome, found: &Outcome, is_ordered: bool) -> Option<Difference> {
    let differ = |kind: &str, show: fn(&Outcome) -> String| {
        let (expected, found) = (show(expected), show(found));
        (expected != found).then(|| Difference { kind: kind.into(), expected, found })
    };
    match [code(expected), code(found)] {
        [None, None] => differ("rows", result).or_else(|| differ("calls", calls)),
        [Some(a), Some(b)] if a == b => None,
        [Some("23505"), Some(found)] if EARLY_ERRORS.contains(&found) => None,
        [Some(a), Some(b)] if !is_ordered && [a, b].iter().all(|it| ROW_ERRORS.contains(it)) => {
            None
        }
        codes => {
            let [expected, found] = codes.map(|it| it.unwrap_or("success"));
            differ(&format!("{found} instead of {expected}"), result)
        }
    }
}

fn code(outcome: &Outcome) -> Option<&str> {
    match outcome {
        Outcome::Done { .. } => None,
        Outcome::Failed { code, .. } => Some(code),
    }
}

fn result(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Done { tag, rows, .. } => format!("{tag} [{}]", rows.join("; ")),
        Outcome::Failed { code, message } => format!("ERROR {code}: {message}"),
    }
}

fn calls(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Done { calls, .. } => format!("calls [{}]", calls.join("; ")),
        Outcome::Failed { .. } => String::new(),
    }
}
