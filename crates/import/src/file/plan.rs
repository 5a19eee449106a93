//! Maps the columns of a file to a new or an existing table.

use anyhow::{Context, Result, bail, ensure};

use super::{
    convert::{Class, Converter, Shape},
    infer::Inference,
    names::{SYSTEM_COLUMNS, have_same_letters, normalize},
    read::Foreign,
    survey::Profile,
    table::{Column, Table},
};
use crate::{
    options::{DateOrder, Decimal},
    sql::{identifier, literal, shown},
};

/// The columns of the file that are loaded.
pub struct Plan<'a> {
    inference: Inference<'a>,
    loaded: Vec<usize>,
}

impl<'a> Plan<'a> {
    pub fn new(inference: Inference<'a>) -> Result<Plan<'a>> {
        let (survey, flags) = (inference.survey, inference.flags);
        let mut plan = Plan { loaded: (0..survey.headers.len()).collect(), inference };
        let ignored = flags.ignore.iter().map(|name| plan.find("--ignore", name));
        let ignored = ignored.collect::<Result<Vec<_>>>()?;
        // Spreadsheets save unused columns, which have neither a name nor values.
        let is_unused = |at: usize| {
            !flags.csv.no_header
                && survey.headers[at].name.is_empty()
                && survey.profiles[at].n_values == 0
        };
        plan.loaded.retain(|at| !ignored.contains(at) && !is_unused(*at));
        ensure!(!plan.loaded.is_empty(), "the file has no columns to load");
        plan.inference.unparsed = ignored;
        for &at in &plan.loaded {
            let name = &plan.inference.names[at];
            match survey.headers[at].foreign {
                Some(Foreign::Unreadable(what)) => bail!(
                    "column \"{name}\" contains {what}, which cannot be imported: export it as \
                     JSON or text, or use --ignore {name}"
                ),
                Some(Foreign::Raw(what)) => plan.inference.notes.push(format!(
                    "column \"{name}\" contains {what}, whose values are loaded as they are stored"
                )),
                None => {}
            }
        }
        Ok(plan)
    }

    /// Adds notes about the column names of a new table that queries cannot use as they are.
    pub fn note_names(&mut self, reserved_words: &[String]) {
        let Inference { survey, names, notes, .. } = &mut self.inference;
        for &at in &self.loaded {
            let (header, name) = (normalize(&survey.headers[at].name), &names[at]);
            if SYSTEM_COLUMNS.contains(&header.as_str()) {
                notes.push(format!("{header} is a system column, so the column is named {name}"));
            } else if reserved_words.contains(name) {
                notes.push(format!("{name} is a reserved word, so queries must write \"{name}\""));
            }
        }
    }

    /// Returns the column that a flag names, by its header or by its SQL name.
    fn find(&self, flag: &str, name: &str) -> Result<usize> {
        let Inference { survey, names, .. } = &self.inference;
        let all = || self.loaded.iter().copied();
        let exact = all().find(|at| survey.headers[*at].name == name);
        exact.or_else(|| all().find(|at| names[*at] == normalize(name))).with_context(|| {
            let names: Vec<&str> = all().map(|at| names[at].as_str()).collect();
            format!("{flag} names {}, but the columns are {}", shown(name), names.join(", "))
        })
    }

    /// Returns the columns and types that `--type` gives.
    pub fn given_types(&self) -> Result<Vec<(usize, &'a str)>> {
        let parse = |flag: &'a String| {
            let (name, sql_type) = flag.rsplit_once('=').context("--type needs COLUMN=TYPE")?;
            Ok((self.find("--type", name)?, sql_type.trim()))
        };
        self.inference.flags.types.iter().map(parse).collect()
    }

    fn quoted_list<'b>(&self, flag: &str, names: impl Iterator<Item = &'b str>) -> Result<String> {
        let quoted = |name| Ok(identifier(&self.inference.names[self.find(flag, name)?]));
        Ok(names.map(quoted).collect::<Result<Vec<_>>>()?.join(", "))
    }

    /// Returns the value of `shard_by`. Columns without a method are hashed.
    fn placement(&self, given: &str) -> Result<String> {
        let given = given.trim();
        if ["none", "reference"].contains(&given) {
            return Ok(given.to_owned());
        }
        let call = given.strip_suffix(')').and_then(|it| it.split_once('('));
        let call = call.map(|(method, columns)| (method.trim().to_lowercase(), columns));
        let call = call.filter(|(method, _)| method == "hash" || method == "range");
        let (method, columns) = call.unwrap_or(("hash".into(), given));
        Ok(format!("{method}({})", self.quoted_list("--shard-by", columns.split(','))?))
    }

    /// Returns the CREATE TABLE statement. The caller has checked the given types.
    pub fn create_table(&mut self, table: &str, shard_by: Option<&str>) -> Result<String> {
        let (given, mut lines) = (self.given_types()?, Vec::new());
        let texts = given.iter().filter(|it| is_text(&it.1.to_lowercase()));
        self.inference.unparsed.extend(texts.map(|it| it.0));
        for &at in &self.loaded {
            let sql_type = match given.iter().rfind(|(column, _)| *column == at) {
                Some((_, sql_type)) => (*sql_type).to_owned(),
                None => self.inference.sql_type(at)?,
            };
            lines.push(format!("{} {sql_type}", identifier(&self.inference.names[at])));
        }
        let key = &self.inference.flags.primary_key;
        if !key.is_empty() {
            let key = self.quoted_list("--primary-key", key.iter().map(String::as_str))?;
            lines.push(format!("PRIMARY KEY ({key})"));
        }
        let mut sql = format!("CREATE TABLE {table} (\n    {}\n)", lines.join(",\n    "));
        if let Some(given) = shard_by {
            sql += &format!(" WITH (shard_by = {})", literal(&self.placement(given)?));
        }
        Ok(sql + ";")
    }

    /// Returns the table column for each loaded column.
    fn targets<'t>(&self, table: &'t Table, is_new: bool) -> Result<Vec<&'t Column>> {
        let writable = || table.columns.iter().filter(|it| !it.is_generated);
        if is_new || self.inference.flags.csv.no_header {
            let (n_file, n_table) = (self.loaded.len(), writable().count());
            ensure!(
                n_file == n_table,
                "the file has {n_file} columns, but the table has {n_table}"
            );
            return Ok(writable().collect());
        }
        let mut targets: Vec<&Column> = Vec::new();
        for &at in &self.loaded {
            let (header, name) =
                (&self.inference.survey.headers[at].name, &self.inference.names[at]);
            let mut matches: Vec<_> = writable().filter(|it| it.name == *header).collect();
            if matches.is_empty() || targets.iter().any(|it| it.name == *header) {
                matches = writable().filter(|it| normalize(&it.name) == *name).collect();
            }
            if matches.is_empty() && !name.is_ascii() {
                matches = writable().filter(|it| have_same_letters(&it.name, name)).collect();
            }
            let [target] = matches[..] else {
                let names: Vec<&str> = writable().map(|it| it.name.as_str()).collect();
                bail!(
                    "column {} of the file does not match exactly one of the table's writable \
                     columns ({}): rename it, or use --ignore {name}",
                    shown(header),
                    names.join(", ")
                );
            };
            let is_taken = targets.iter().any(|it| it.name == target.name);
            ensure!(!is_taken, "two columns of the file match \"{}\": use --ignore", target.name);
            targets.push(target);
        }
        let is_missing =
            |it: &&Column| it.is_required && !targets.iter().any(|t| t.name == it.name);
        if let Some(missing) = writable().find(is_missing) {
            bail!(
                "the file lacks column \"{}\", which is NOT NULL and has no default",
                missing.name
            );
        }
        Ok(targets)
    }

    /// Returns the converters for a table. `zone` is the time zone of the session.
    pub fn converters(
        &mut self,
        table: &Table,
        is_new: bool,
        zone: &str,
    ) -> Result<Vec<Converter>> {
        let (targets, inference) = (self.targets(table, is_new)?, &mut self.inference);
        let texts = self.loaded.iter().zip(&targets).filter(|it| is_text(&it.1.sql_type));
        inference.unparsed.extend(texts.map(|it| *it.0));
        let mut converters = Vec::new();
        for (&source, target) in self.loaded.iter().zip(targets) {
            let (shape, whole) =
                (Shape::of(&target.sql_type, &target.fields), &inference.survey.profiles[source]);
            let profile = if matches!(shape, Shape::Scalar(_)) { whole } else { whole.elements() };
            let (mut decimal, mut order) = (Decimal::Point, DateOrder::Ymd);
            for class in shape.classes() {
                match class {
                    Class::Integer
                    | Class::Numeric { .. }
                    | Class::Float { .. }
                    | Class::Money
                    | Class::Interval { .. } => {
                        decimal = inference.decimal(source, profile)?;
                    }
                    Class::Date | Class::Timestamp { .. } => {
                        order = inference.date_order(source, profile)?
                    }
                    _ => {}
                }
                note_changes(inference, source, profile, class, zone);
            }
            let (name, may_round) = (target.name.clone(), inference.flags.round);
            converters.push(Converter { source, name, shape, decimal, order, may_round });
        }
        Ok(converters)
    }
}

fn is_text(sql_type: &str) -> bool {
    matches!(Class::of(sql_type), Class::Text { .. }) || sql_type.starts_with("varchar")
}

/// Adds a note if the type rounds or completes the values of a column by its nature.
fn note_changes(
    inference: &mut Inference,
    column: usize,
    profile: &Profile,
    class: Class,
    zone: &str,
) {
    let is_list_rounded = inference.survey.profiles[column].is_vector_rounded;
    let change = match class {
        Class::Vector if is_list_rounded => {
            "is a vector, which rounds its elements to 32-bit floats; the type float8[] stores 64 bits"
        }
        Class::Float { is_double: false } if is_list_rounded => {
            "rounds its elements to 32-bit floats"
        }
        Class::HalfVector => "rounds its elements to 16-bit floats",
        Class::Interval { has_fields: true, .. } => "drops the units that its interval type lacks",
        Class::Interval { .. } if profile.has_finite_number => {
            "reads numbers without a unit as seconds"
        }
        Class::Float { is_double } => {
            if let Some(example) = &profile.exceeds_float[usize::from(is_double)] {
                inference.note(
                    column,
                    example,
                    "which has more digits than its floating-point type",
                );
            }
            return;
        }
        Class::Timestamp { has_zone: true, .. } => {
            if let (Some(example), None) = (&profile.without_offset, &inference.flags.time_zone) {
                inference.note(
                    column,
                    example,
                    &format!("which is read in {zone}; see --time-zone"),
                );
            }
            return;
        }
        _ => return,
    };
    inference.notes.push(format!("column \"{}\" {change}", inference.names[column]));
}
