//! Reduces a case that differs to a short psql script.

use anyhow::Result;

use super::{
    cases::Case,
    compare::{Pair, Run},
    schema::{self, Layout, ROLE, ROWS},
    template::{render, smaller},
};

/// Parts of statements that distinguish one fault from another, separated by commas.
const FEATURES: &str = "WITH,MERGE,INSERT,DO UPDATE,DO NOTHING,t SET,DELETE,RETURNING,FOR ,LIMIT,\
                        ORDER BY t,DO $$,ROLLBACK,EXISTS,IN (SELECT,x WHERE,vacant,stable_,deny,wipe";

/// A case with the run that shows its difference.
pub struct Finding {
    pub case: Case,
    pub run: Run,
}

pub fn shrink(pair: &mut Pair, mut finding: Finding) -> Result<Finding> {
    finding.case.steps.truncate(finding.run.n_steps);
    for variants in [without_groups, without_one, simplified, without_one] {
        // The variants before `next` have lost the difference, and are not tried again.
        let mut next = 0;
        while let Some(mut case) = variants(&finding.case).into_iter().nth(next) {
            let run = pair.run(&case)?;
            if run.is_valid && run.kind() == finding.run.kind() {
                case.steps.truncate(run.n_steps);
                finding = Finding { case, run };
            } else {
                next += 1;
            }
        }
    }
    Ok(finding)
}

/// Most differences need only the last step, or no rules.
fn without_groups(case: &Case) -> Vec<Case> {
    let mut variants = Vec::new();
    if let [_, .., last] = &case.steps[..] {
        variants.push(Case { steps: vec![last.clone()], ..case.clone() });
    }
    if case.rules.len() > 1 {
        variants.push(Case { rules: Vec::new(), ..case.clone() });
    }
    variants
}

fn without_one(case: &Case) -> Vec<Case> {
    let steps = (1..case.steps.len()).map(|n| changed(case, |it| drop(it.steps.remove(n - 1))));
    let rules = (0..case.rules.len()).map(|n| changed(case, |it| drop(it.rules.remove(n))));
    steps.chain(rules).collect()
}

fn simplified(case: &Case) -> Vec<Case> {
    let mut variants = Vec::new();
    for (n, step) in case.steps.iter().enumerate() {
        if step.uses_extended_protocol {
            variants.push(changed(case, |it| it.steps[n].uses_extended_protocol = false));
        }
        for template in smaller(&step.template) {
            variants.push(changed(case, |it| it.steps[n].template = template));
        }
    }
    for (n, rule) in case.rules.iter().enumerate() {
        for template in smaller(&rule.create) {
            variants.push(changed(case, |it| it.rules[n].create = template));
        }
    }
    variants
}

fn changed(case: &Case, change: impl FnOnce(&mut Case)) -> Case {
    let mut case = case.clone();
    change(&mut case);
    case
}

impl Finding {
    /// Returns a summary that is equal for findings that probably have the same cause.
    pub fn signature(&self) -> String {
        let sql = self.run.script.concat();
        let mut rules: Vec<&str> = self.case.rules.iter().map(|it| it.label.as_str()).collect();
        rules.sort_unstable();
        rules.dedup();
        let features = FEATURES.split(',').filter(|it| sql.contains(it)).map(str::trim);
        format!("{}: {}", self.run.kind(), features.chain(rules).collect::<Vec<_>>().join(", "))
    }

    /// Returns a script for an empty database, with only the objects that the case uses.
    pub fn script(&self, layout: Layout) -> String {
        let rules = self.case.rules.iter().map(|it| render(&it.create) + ";");
        let mut script = rules.chain(self.run.script.clone()).collect::<Vec<_>>().join("\n");
        if script.contains(ROLE) {
            script = format!("CREATE ROLE {ROLE};\n{};\n{script}", schema::grants("public"));
        }
        if script.contains("my.c") {
            script = format!("SET my.c = 0;\n{script}");
        }
        for (name, create) in schema::objects(layout).into_iter().rev() {
            if script.split(|it: char| !it.is_alphanumeric() && it != '_').any(|it| it == name) {
                let rows = ROWS.iter().find(|it| it.0 == name);
                let insert = rows.map(|it| schema::insert(&name, it.1) + ";\n");
                script = format!("{create};\n{}{script}", insert.unwrap_or_default());
            }
        }
        if let Some(it) = &self.run.difference {
            script += &format!("\n-- expected {}\n-- found    {}", it.expected, it.found);
        }
        script
    }
}
