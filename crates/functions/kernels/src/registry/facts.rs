//! Signature data from PostgreSQL 15's catalogs: names, OIDs, types and strictness.
//!
//! `crates/functions/kernels/src/registry/facts/generate.sh` generates `facts/*.tsv` from a
//! PostgreSQL server. `facts/own.tsv` lists the functions that PostgreSQL has in its grammar
//! instead of `pg_proc`. Rows without an implementation are ignored.

use std::{collections::HashMap, sync::LazyLock};

use cortex_shard_api::SqlType;

use super::{Volatility, aggregates, types::ArgType};
use crate::kernels::{
    self,
    call::Implementation,
    table::{Entry, Signature},
};

const PROCEDURES: &str = include_str!("facts/pg_proc.tsv");
const OWN_PROCEDURES: &str = include_str!("facts/own.tsv");
const OPERATORS: &str = include_str!("facts/pg_operator.tsv");
const CASTS: &str = include_str!("facts/pg_cast.tsv");

// The extension `vector`, which is part of every database here.
const VECTOR_PROCEDURES: &str = include_str!("facts/vector_proc.tsv");
const VECTOR_OPERATORS: &str = include_str!("facts/vector_operator.tsv");
const VECTOR_CASTS: &str = include_str!("facts/vector_cast.tsv");

// So is `citext`; the numbers of its functions, operators and casts begin at 9010001, 9011001 and 9012001.
const CITEXT_PROCEDURES: &str = include_str!("facts/citext_proc.tsv");
const CITEXT_OPERATORS: &str = include_str!("facts/citext_operator.tsv");
const CITEXT_CASTS: &str = include_str!("facts/citext_cast.tsv");

// And `hstore`.
const HSTORE_PROCEDURES: &str = include_str!("facts/hstore_proc.tsv");
const HSTORE_OPERATORS: &str = include_str!("facts/hstore_operator.tsv");
const HSTORE_CASTS: &str = include_str!("facts/hstore_cast.tsv");
// And `pg_trgm` and `unaccent`, whose OIDs begin at 9060001 and 9070001.
const TRIGRAM_PROCEDURES: &str = include_str!("facts/trigram_proc.tsv");
const TRIGRAM_OPERATORS: &str = include_str!("facts/trigram_operator.tsv");
// And `fuzzystrmatch`, from 9071001.
const FUZZY_PROCEDURES: &str = include_str!("facts/fuzzy_proc.tsv");

// And `ltree`, from 9074001.
const LTREE_PROCEDURES: &str = include_str!("facts/ltree_proc.tsv");
const LTREE_OPERATORS: &str = include_str!("facts/ltree_operator.tsv");
// And `cube` and `earthdistance`, from 9075001 and 9076001.
const CUBE_PROCEDURES: &str = include_str!("facts/cube_proc.tsv");
const CUBE_OPERATORS: &str = include_str!("facts/cube_operator.tsv");
const CUBE_CASTS: &str = include_str!("facts/cube_cast.tsv");
// The functions of PostgreSQL 16 to 18. As in version 15, `pg_proc` does not list them.
const RECENT_PROCEDURES: &str = include_str!("facts/recent.tsv");
/// The protocol version that added them.
const RECENT_SINCE: u32 = 14;

fn operator_lines() -> impl Iterator<Item = &'static str> {
    let all = [
        OPERATORS,
        VECTOR_OPERATORS,
        CITEXT_OPERATORS,
        HSTORE_OPERATORS,
        TRIGRAM_OPERATORS,
        LTREE_OPERATORS,
        CUBE_OPERATORS,
    ];
    all.into_iter().flat_map(str::lines)
}

/// `pg_proc.prokind`, with ordered-set aggregates apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Function,
    Aggregate,
    OrderedSet,
    Window,
}

/// One signature.
#[derive(Debug)]
pub(crate) struct Procedure {
    pub oid: u32,
    pub name: &'static str,
    pub kind: Kind,
    pub strict: bool,
    pub volatility: Volatility,
    pub returns_set: bool,
    pub variadic: u32,
    /// Number of trailing optional arguments. The kernel supplies their defaults.
    pub defaults: usize,
    pub returns: ArgType,
    pub returns_oid: u32,
    pub args: Vec<ArgType>,
    pub arg_oids: Vec<u32>,
    /// OUT parameters of a function that returns records.
    pub out: Vec<(&'static str, ArgType)>,
    pub source: &'static str,
    pub entry: Entry,
    /// True if PostgreSQL 15 lacks the function.
    pub is_recent: bool,
}

#[derive(Debug)]
pub(crate) struct Operator {
    pub oid: u32,
    pub name: &'static str,
    pub left: Option<ArgType>,
    pub left_oid: u32,
    pub right: ArgType,
    pub right_oid: u32,
    pub result_oid: u32,
    pub function: u32,
    pub commutator: u32,
    pub negator: u32,
    pub can_merge: bool,
    pub can_hash: bool,
}

#[derive(Debug)]
pub(crate) struct CastRow {
    pub oid: u32,
    pub source: u32,
    pub target: u32,
    pub function: u32,
    pub context: char,
    pub method: char,
}

#[derive(Debug)]
pub(crate) struct Facts {
    pub procedures: Vec<Procedure>,
    /// Positions in `procedures`.
    pub by_name: HashMap<&'static str, Vec<usize>>,
    pub by_oid: HashMap<u32, usize>,
    pub operators: Vec<Operator>,
    pub operators_by_name: HashMap<&'static str, Vec<usize>>,
    pub cast_rows: Vec<CastRow>,
    /// (source, target) → (context, method).
    pub casts: HashMap<(SqlType, SqlType), (char, char)>,
}

/// The facts, read once.
pub(crate) fn facts() -> &'static Facts {
    static FACTS: LazyLock<Facts> = LazyLock::new(load);
    &FACTS
}

impl Facts {
    pub(crate) fn named(&self, name: &str) -> impl Iterator<Item = &Procedure> {
        self.by_name.get(name).into_iter().flatten().map(|position| &self.procedures[*position])
    }
}

fn load() -> Facts {
    // A function's operator best identifies its kernel: every `=` uses the same one.
    let mut operator_of = HashMap::new();
    for line in operator_lines() {
        let fields = line.split('\t').collect::<Vec<_>>();
        operator_of.entry(number(fields[5])).or_insert((fields[1], number(fields[2]) == 0));
    }
    let mut procedures = Vec::new();
    let ours = [
        OWN_PROCEDURES,
        VECTOR_PROCEDURES,
        CITEXT_PROCEDURES,
        HSTORE_PROCEDURES,
        TRIGRAM_PROCEDURES,
        FUZZY_PROCEDURES,
        LTREE_PROCEDURES,
        CUBE_PROCEDURES,
    ];
    let lines = PROCEDURES.lines().chain(ours.into_iter().flat_map(str::lines));
    for line in lines {
        procedures.extend(procedure(line, &operator_of));
    }
    let recent = RECENT_PROCEDURES.lines().filter_map(|line| procedure(line, &operator_of));
    procedures.extend(recent.map(|it| Procedure {
        is_recent: true,
        entry: it.entry.since(RECENT_SINCE),
        ..it
    }));
    let mut by_name: HashMap<&'static str, Vec<usize>> = HashMap::new();
    let mut by_oid = HashMap::new();
    for (position, procedure) in procedures.iter().enumerate() {
        by_name.entry(procedure.name).or_default().push(position);
        if procedure.oid != 0 {
            by_oid.insert(procedure.oid, position);
        }
    }
    let mut operators = Vec::new();
    for line in operator_lines() {
        operators.extend(operator(line).filter(|operator| by_oid.contains_key(&operator.function)));
    }
    let mut operators_by_name: HashMap<&'static str, Vec<usize>> = HashMap::new();
    for (position, operator) in operators.iter().enumerate() {
        operators_by_name.entry(operator.name).or_default().push(position);
    }
    let mut cast_rows = Vec::new();
    let mut casts = HashMap::new();
    let all_casts = [CASTS, VECTOR_CASTS, CITEXT_CASTS, HSTORE_CASTS, CUBE_CASTS];
    for line in all_casts.into_iter().flat_map(str::lines) {
        let fields = line.split('\t').collect::<Vec<_>>();
        let row = CastRow {
            oid: number(fields[0]),
            source: number(fields[1]),
            target: number(fields[2]),
            function: number(fields[3]),
            context: letter(fields[4]),
            method: letter(fields[5]),
        };
        // A cast of a type to itself applies a modifier; `apply_typmod` does that.
        if row.source != row.target
            && let (Some(source), Some(target)) =
                (SqlType::from_oid(row.source), SqlType::from_oid(row.target))
        {
            casts.insert((source, target), (row.context, row.method));
            cast_rows.push(row);
        }
    }
    Facts { procedures, by_name, by_oid, operators, operators_by_name, cast_rows, casts }
}

fn procedure(
    line: &'static str,
    operator_of: &HashMap<u32, (&'static str, bool)>,
) -> Option<Procedure> {
    let fields = line.split('\t').collect::<Vec<_>>();
    if fields.len() < 12 {
        return None;
    }
    let arg_oids = oids(fields[9]);
    let args = arg_oids.iter().map(|oid| ArgType::from_oid(*oid)).collect::<Option<Vec<_>>>()?;
    let out = match fields[10] {
        "-" => Vec::new(),
        list => list
            .split(' ')
            .map(|column| {
                let (name, oid) = column.split_once(':')?;
                Some((name, ArgType::from_oid(number(oid))?))
            })
            .collect::<Option<Vec<_>>>()?,
    };
    let kind = match fields[2] {
        "f" => Kind::Function,
        "a" => Kind::Aggregate,
        "o" => Kind::OrderedSet,
        "w" => Kind::Window,
        _ => return None,
    };
    let oid = number(fields[0]);
    let name = fields[1];
    let entry = match kind {
        Kind::Function => {
            let concrete = |arg: &ArgType| match arg {
                ArgType::Type(ty) => Some(*ty),
                _ => None,
            };
            kernels::find(&Signature {
                name,
                args: &args.iter().map(concrete).collect::<Vec<_>>(),
                returns_set: fields[5] == "1",
                operator: operator_of.get(&oid).copied(),
            })?
        }
        Kind::Aggregate | Kind::OrderedSet => {
            aggregates::is_implemented(name).then_some(Entry::of(Implementation::Aggregate))?
        }
        Kind::Window => Entry::of(Implementation::Window),
    };
    Some(Procedure {
        oid,
        name,
        kind,
        strict: fields[3] == "1",
        volatility: match fields[4] {
            "i" => Volatility::Immutable,
            "s" => Volatility::Stable,
            _ => Volatility::Volatile,
        },
        returns_set: fields[5] == "1",
        variadic: number(fields[6]),
        defaults: number(fields[7]) as usize,
        returns: ArgType::from_oid(number(fields[8]))?,
        returns_oid: number(fields[8]),
        args,
        arg_oids,
        out,
        source: fields[11],
        entry,
        is_recent: false,
    })
}

fn operator(line: &'static str) -> Option<Operator> {
    let fields = line.split('\t').collect::<Vec<_>>();
    let left_oid = number(fields[2]);
    // Types that are represented as another type would duplicate that type's operators.
    if [left_oid, number(fields[3])].iter().any(|oid| matches!(oid, 22 | 30 | 194)) {
        return None;
    }
    Some(Operator {
        oid: number(fields[0]),
        name: fields[1],
        left: if left_oid == 0 { None } else { Some(ArgType::from_oid(left_oid)?) },
        left_oid,
        right: ArgType::from_oid(number(fields[3]))?,
        right_oid: number(fields[3]),
        result_oid: number(fields[4]),
        function: number(fields[5]),
        commutator: number(fields[6]),
        negator: number(fields[7]),
        can_merge: fields[8] == "1",
        can_hash: fields[9] == "1",
    })
}

fn oids(list: &str) -> Vec<u32> {
    match list {
        "-" => Vec::new(),
        list => list.split(' ').map(number).collect(),
    }
}

fn number(text: &str) -> u32 {
    text.parse().expect("numeric fields of the facts are valid")
}

fn letter(text: &str) -> char {
    text.chars().next().unwrap_or('-')
}
