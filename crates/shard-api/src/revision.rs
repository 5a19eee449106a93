//! Revisions of functions whose behavior changed after expressions were stored with them.
//!
//! An index contains the results of its expression from when the rows were written, so a stored
//! expression must keep its behavior. A changed function is therefore stored with a revision after
//! its name, such as `lower@2(text)`. A stored name without a revision means the first one. In
//! memory it becomes `lower@1(text)`, keeps the old behavior, and differs from `lower(text)` in a
//! query. Queries do not use an index on such an expression until REINDEX rebuilds it.
//!
//! A function that classifies letters also has variants for collations, such as `lower@C(text)`.
//! Earlier releases stored no variants, so their expressions keep their behavior in the same way.

use std::borrow::Cow;

use serde::{Deserialize, Deserializer, Serializer};

use crate::{
    collation::Collation,
    descriptor::IndexDescriptor,
    expr::ScalarExpr,
    value::{
        Datum,
        zone::{self, Zone},
    },
    version::is_spoken_by_all,
};

/// Functions with a second revision, because the first handled only ASCII letters.
const CHANGED: [&str; 9] = [
    "lower",
    "upper",
    "initcap",
    "texticlike",
    "texticnlike",
    "bpchariclike",
    "bpcharicnlike",
    "nameiclike",
    "nameicnlike",
];

/// Changed with protocol version 11: regular expressions got PostgreSQL's matching rules.
const CHANGED_IN_11: [&str; 21] = [
    "bpcharicregexeq",
    "bpcharicregexne",
    "bpcharregexeq",
    "bpcharregexne",
    "nameicregexeq",
    "nameicregexne",
    "nameregexeq",
    "nameregexne",
    "regexp_count",
    "regexp_instr",
    "regexp_like",
    "regexp_match",
    "regexp_replace",
    "regexp_split_to_array",
    "regexp_substr",
    "similar_escape",
    "similar_to_escape",
    "texticregexeq",
    "texticregexne",
    "textregexeq",
    "textregexne",
];

/// Name suffix of a changed function's first revision.
pub const FIRST: &str = "@1";
/// Name suffix of a changed function's second revision in stored expressions.
const SECOND: &str = "@2";

/// Name suffix of the variant for the ctype C, in which only ASCII has letters.
pub const ASCII: &str = "@C";
/// Name suffix of the variant for ICU collations, which apply Unicode's special casing.
pub const ICU: &str = "@icu";

/// Start of the name suffix that holds users' text search definitions.
#[doc(hidden)]
pub const DEFINITIONS: &str = "@ts;";

/// The first protocol version whose processes have the variants.
const VARIANTS_SINCE: u32 = 14;

/// True if the function converts case or matches character classes.
pub fn classifies_letters(signature: &str) -> bool {
    match name_of(signature) {
        "substring" => signature.contains("(text,text"),
        "similar_escape" | "similar_to_escape" => false,
        "regexp_matches" | "regexp_split_to_table" => true,
        name => CHANGED.contains(&name) || CHANGED_IN_11.contains(&name),
    }
}

/// Returns the signature of the function's variant for a collation, if it needs one. During a
/// rolling upgrade no call has a variant, so that all processes compute the same results.
pub fn in_collation(signature: &str, collation: Collation) -> Option<String> {
    let suffix = match collation.name() {
        "C" | "POSIX" | "ucs_basic" if classifies_letters(signature) => ASCII,
        _ if collation.is_by_code_point() => return None,
        _ if name_of(signature) == "upper" => ICU,
        // In Turkish and Azeri, the lower case of `İ` has no additional dot.
        name if name.starts_with("tr-") || name.starts_with("az-") => return None,
        _ if name_of(signature) == "lower" => ICU,
        _ => return None,
    };
    let (head, args) = signature.split_once('(').filter(|(head, _)| !head.contains('@'))?;
    is_spoken_by_all(VARIANTS_SINCE).then(|| format!("{head}{suffix}({args}"))
}

/// Splits the signature of a changed function into the name, with any `any:` prefix, and the rest
/// from the revision or the arguments on.
fn split(signature: &str) -> Option<(&str, &str)> {
    let (head, rest) = signature.split_at(signature.find(['@', '('])?);
    (CHANGED.contains(&name_of(head)) || is_changed_in_11(signature)).then_some((head, rest))
}

/// Returns the function's name without `any:`, revision and arguments.
fn name_of(signature: &str) -> &str {
    let head = signature.split(['@', '(']).next().unwrap_or_default();
    head.rsplit(':').next().unwrap_or_default()
}

fn is_changed_in_11(signature: &str) -> bool {
    match name_of(signature) {
        // The forms with positions did not change.
        "substring" => signature.contains("(text,text"),
        "timezone" => signature.contains("(text,timestamp"),
        "date_part" => signature.contains(",date)") || signature.contains(",timestamp)"),
        "round" | "trunc" => signature.contains("(numeric,int4)"),
        "width_bucket" => signature.contains(",int4)"),
        "div" => true,
        name => CHANGED_IN_11.contains(&name),
    }
}

/// True for a changed function whose constant argument makes both revisions return the same.
///
/// Such a call is stored without a revision, so an index over `at AT TIME ZONE 'UTC'` stays usable.
fn is_unaffected(signature: &str, args: &[ScalarExpr]) -> bool {
    let constant = |at: usize| match args.get(at) {
        Some(ScalarExpr::Literal { value, .. }) => Some(value),
        _ => None,
    };
    let is_same = match (name_of(signature), constant(0), constant(1)) {
        ("timezone", Some(Datum::Text(name)), _) => {
            matches!(zone::by_abbreviation(&name.to_ascii_lowercase()), None | Some(Zone::Fixed(_)))
        }
        ("date_part", Some(Datum::Text(unit)), _) => !unit.trim().starts_with(['j', 'J']),
        ("round" | "trunc", _, Some(Datum::Int4(scale))) => scale.unsigned_abs() <= 2000,
        _ => false,
    };
    is_same && is_changed_in_11(signature)
}

fn first_revision(signature: &str) -> String {
    match signature.split_once('(') {
        Some((head, args)) if !head.contains('@') => format!("{head}{FIRST}({args}"),
        _ => signature.to_owned(),
    }
}

/// Returns the signature for an expression that is stored or sent to shards. During a rolling
/// upgrade this is the revision that the previous release can read.
pub fn for_cluster(signature: &str) -> String {
    match !is_spoken_by_all(11) && is_changed_in_11(signature) {
        true => first_revision(signature),
        false => signature.to_owned(),
    }
}

/// Converts a signature to its stored form.
fn stored(signature: &str) -> Cow<'_, str> {
    match split(signature) {
        Some((name, rest)) => match rest.strip_prefix(FIRST) {
            Some(arguments) => format!("{name}{arguments}").into(),
            None => format!("{name}{SECOND}{rest}").into(),
        },
        None => signature.into(),
    }
}

/// Converts a stored signature to its in-memory form.
fn read(signature: String) -> String {
    match split(&signature) {
        Some((name, rest)) => match rest.strip_prefix(SECOND) {
            Some(arguments) => format!("{name}{arguments}"),
            None => format!("{name}{FIRST}{rest}"),
        },
        None => signature,
    }
}

/// Returns the signature of the function's current revision, in the default collation.
pub fn as_written(signature: &str) -> Cow<'_, str> {
    let plain = match signature.split_once(DEFINITIONS) {
        Some((name, rest)) => rest.find('(').map(|at| (name, &rest[at..])),
        None => split(signature).and_then(|(name, rest)| {
            Some((name, [FIRST, ASCII, ICU].into_iter().find_map(|it| rest.strip_prefix(it))?))
        }),
    };
    match plain {
        Some((name, arguments)) => format!("{name}{arguments}").into(),
        None => signature.into(),
    }
}

pub(crate) fn serialize<S: Serializer>(function: &str, out: S) -> Result<S::Ok, S::Error> {
    out.serialize_str(&stored(function))
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<String, D::Error> {
    String::deserialize(input).map(read)
}

/// Visits the signature of every call.
fn each_function(expr: &mut ScalarExpr, visit: &mut impl FnMut(&mut String)) {
    match expr {
        ScalarExpr::Literal { .. } | ScalarExpr::Column { .. } | ScalarExpr::Parameter { .. } => {}
        ScalarExpr::Call { function, args, .. } => {
            visit(function);
            args.iter_mut().for_each(|arg| each_function(arg, visit));
        }
        ScalarExpr::Cast { arg, .. } | ScalarExpr::Not(arg) | ScalarExpr::IsNull(arg) => {
            each_function(arg, visit);
        }
        ScalarExpr::And(args)
        | ScalarExpr::Or(args)
        | ScalarExpr::Coalesce { args, .. }
        | ScalarExpr::Array { elements: args, .. } => {
            args.iter_mut().for_each(|arg| each_function(arg, visit));
        }
        ScalarExpr::Case { branches, otherwise, .. } => {
            for (condition, value) in branches {
                each_function(condition, visit);
                each_function(value, visit);
            }
            if let Some(otherwise) = otherwise {
                each_function(otherwise, visit);
            }
        }
        ScalarExpr::IsDistinct { left, right, .. } => {
            each_function(left, visit);
            each_function(right, visit);
        }
    }
}

impl ScalarExpr {
    /// Removes the revision from this call if its arguments make the revisions agree.
    pub fn without_needless_revision(mut self) -> ScalarExpr {
        if let ScalarExpr::Call { function, args, .. } = &mut self
            && is_unaffected(function, args)
        {
            *function = as_written(function).into_owned();
        }
        self
    }

    /// Reverses `without_needless_revision` for storing. Returns `None` for other expressions.
    pub(crate) fn with_needless_revision(&self) -> Option<ScalarExpr> {
        match self {
            ScalarExpr::Call { function, args, ty } if is_unaffected(function, args) => {
                let function = first_revision(function);
                Some(ScalarExpr::Call { function, args: args.clone(), ty: *ty })
            }
            _ => None,
        }
    }

    /// Returns the expression with the current revision of every function, and without variants.
    pub fn in_todays_meaning(&self) -> ScalarExpr {
        let mut expr = self.clone();
        each_function(&mut expr, &mut |function| *function = as_written(function).into_owned());
        expr
    }

    /// Returns the expression with the first revision of every function.
    pub fn in_first_meaning(&self) -> ScalarExpr {
        let mut expr = self.clone();
        each_function(&mut expr, &mut |function| {
            if let Some((name, rest)) = split(function)
                && !rest.starts_with('@')
            {
                *function = format!("{name}{FIRST}{rest}");
            }
        });
        expr
    }

    /// Returns the expression with the first revision of each function that `is_wanted` names.
    pub fn with_first_revisions(&self, is_wanted: impl Fn(&str) -> bool) -> ScalarExpr {
        let mut expr = self.clone();
        each_function(&mut expr, &mut |function| {
            if is_wanted(name_of(function)) {
                *function = first_revision(function);
            }
        });
        expr
    }

    /// Returns the expression with each function in the revision that `stored` uses.
    pub fn in_revisions_of(&self, stored: &ScalarExpr) -> ScalarExpr {
        let mut old = Vec::new();
        each_function(&mut stored.clone(), &mut |function| {
            if function.contains(FIRST) {
                old.push(name_of(function).to_owned());
            }
        });
        let mut expr = self.clone();
        each_function(&mut expr, &mut |function| {
            if split(function).is_some() && old.iter().any(|name| name == name_of(function)) {
                *function = first_revision(&as_written(function));
            } else if function.contains(FIRST) {
                *function = as_written(function).into_owned();
            }
        });
        expr
    }

    /// Returns the signatures of the calls that classify letters.
    pub fn letter_functions(&self) -> Vec<String> {
        let mut found = Vec::new();
        each_function(&mut self.clone(), &mut |function| {
            if classifies_letters(function) {
                found.push(function.clone());
            }
        });
        found
    }

    /// Returns true if the expression calls an outdated function revision.
    pub fn has_first_meaning(&self) -> bool {
        let mut found = false;
        each_function(&mut self.clone(), &mut |function| {
            found |= split(function).is_some_and(|(_, rest)| rest.starts_with(FIRST));
        });
        found
    }
}

impl IndexDescriptor {
    fn parts(&self) -> impl Iterator<Item = &ScalarExpr> {
        self.expressions.iter().map(|it| &it.expr).chain(&self.predicate)
    }

    /// Returns true if the index uses an outdated function revision. Queries do not use such an
    /// index.
    pub fn has_first_meaning(&self) -> bool {
        self.parts().any(ScalarExpr::has_first_meaning)
    }

    /// Returns the index with current function revisions, for matching against a definition.
    pub fn in_todays_meaning(&self) -> IndexDescriptor {
        let mut index = self.clone();
        index.expressions.iter_mut().for_each(|it| it.expr = it.expr.in_todays_meaning());
        index.predicate = index.predicate.map(|it| it.in_todays_meaning());
        index
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_call_keeps_its_revision_only_if_its_constant_is_affected() {
        let call = |function: &str, zone: &str| ScalarExpr::Call {
            function: function.to_owned(),
            args: vec![ScalarExpr::literal(Datum::Text(zone.into()), crate::SqlType::Text)],
            ty: crate::SqlType::Timestamp.into(),
        };
        let (old, new) = ("timezone@1(text,timestamptz)", "timezone(text,timestamptz)");
        assert!(call(old, "MSK").without_needless_revision().has_first_meaning());
        assert!(call(old, "UTC").without_needless_revision().is_same(&call(new, "UTC")));
        assert!(call(new, "MSK").with_needless_revision().is_none());
        assert!(call(new, "UTC").with_needless_revision().is_some_and(|it| it.has_first_meaning()));
    }

    #[test]
    fn stored_expressions_keep_their_meaning() {
        for (memory, disk) in [
            ("lower(text)", "lower@2(text)"),
            ("lower@1(text)", "lower(text)"),
            ("lower@C(text)", "lower@2@C(text)"),
            ("any:texticlike(text,text)", "any:texticlike@2(text,text)"),
            ("any:texticlike@1(text,text)", "any:texticlike(text,text)"),
            ("textregexeq(text,text)", "textregexeq@2(text,text)"),
            ("substring@1(text,text)", "substring(text,text)"),
            ("substring(text,int4)", "substring(text,int4)"),
            ("length(text)", "length(text)"),
            ("cast:lower", "cast:lower"),
        ] {
            assert_eq!(stored(memory), disk);
            assert_eq!(read(disk.to_owned()), memory);
        }
        assert_eq!(as_written("lower@1(text)"), "lower(text)");
        assert_eq!(as_written("int4eq(int4,int4)"), "int4eq(int4,int4)");
    }
}
