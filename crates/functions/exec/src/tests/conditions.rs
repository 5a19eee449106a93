//! Tests that conditions short-circuit, and that the functions listed as total never fail.

use std::sync::Arc;

use arrow::{
    array::{Array, AsArray, BooleanArray, RecordBatch},
    datatypes::Schema,
};
use cortex_kernels::{
    kernels,
    kernels::table::Totality,
    registry::{bound_call, functions, resolve_function, resolve_operator},
    scalar,
};
use cortex_shard_api::{
    Datum, SqlType, TypeMod,
    value::{
        arrow::{array_from_datums, field},
        text::parse,
    },
};
use datafusion::{
    common::DFSchema,
    error::DataFusionError,
    logical_expr::{Case, Expr, Operator, col, execution_props::ExecutionProps, lit},
    physical_expr::{PhysicalExpr, create_physical_expr},
};

use super::vectorized::edges;
use crate::{
    condition::{Use, guarded},
    failure::find,
    lower,
    lower::{Mark, balanced, marked},
    session::EvalContext,
};

const INT: TypeMod = TypeMod::plain(SqlType::Int4);
const TEXT: TypeMod = TypeMod::plain(SqlType::Text);

fn op(name: &str, left: Expr, right: Expr, ty: TypeMod) -> Expr {
    let call = resolve_operator(name, Some(ty.ty), ty.ty).expect("an operator");
    lower::call(&call, vec![(left, ty), (right, ty)])
}

/// `10 / n > 1`
fn divides() -> Expr {
    op(">", op("/", lit(10_i32), col("n"), INT), lit(1_i32), INT)
}

/// `n <> 0`
fn not_zero() -> Expr {
    op("<>", col("n"), lit(0_i32), INT)
}

/// `s ~ '^[0-9]+$'`
fn is_number() -> Expr {
    op("~", col("s"), lit("^[0-9]+$"), TEXT)
}

/// `s::int > 5`
fn reads() -> Expr {
    op(">", lower::cast(col("s"), TEXT, INT, true), lit(5_i32), INT)
}

const ROWS: [(Option<i32>, Option<&str>); 8] = [
    (Some(0), Some("12")),
    (Some(5), Some("12")),
    (Some(2), Some("x")),
    (Some(0), Some("x")),
    (None, Some("7")),
    (Some(3), None),
    (Some(50), Some("40")),
    (Some(4), Some("3")),
];

fn rows(times: usize) -> RecordBatch {
    let rows = || ROWS.iter().cycle().take(ROWS.len() * times);
    let numbers = rows().map(|(n, _)| n.map_or(Datum::Null, Datum::Int4)).collect::<Vec<_>>();
    let texts = rows().map(|(_, s)| s.map_or(Datum::Null, |s| Datum::Text(s.into())));
    let texts = texts.collect::<Vec<_>>();
    let schema = Schema::new(vec![field("n", INT, true), field("s", TEXT, true)]);
    let columns = vec![
        array_from_datums(SqlType::Int4, &numbers).expect("numbers"),
        array_from_datums(SqlType::Text, &texts).expect("texts"),
    ];
    RecordBatch::try_new(Arc::new(schema), columns).expect("rows")
}

fn physical(expr: &Expr) -> Arc<dyn PhysicalExpr> {
    let schema = DFSchema::try_from(rows(1).schema().as_ref().clone()).expect("a schema");
    create_physical_expr(expr, &schema, &ExecutionProps::new(), &Default::default()).expect("it is")
}

fn ask(expr: &Expr, usage: Use, rows: &RecordBatch) -> Result<BooleanArray, DataFusionError> {
    let asked = guarded(&physical(expr), usage)?;
    // The second evaluation remembers the failure.
    let first = asked.evaluate(rows)?.into_array(rows.num_rows())?;
    let second = asked.evaluate(rows)?.into_array(rows.num_rows())?;
    assert_eq!(first.as_ref(), second.as_ref());
    Ok(first.as_boolean().clone())
}

/// The first rows that a filter lets through.
fn found(expr: &Expr, rows: &RecordBatch) -> Vec<usize> {
    let holds = ask(expr, Use::Filter, rows).expect("every bad row is excluded");
    (0..ROWS.len()).filter(|row| holds.is_valid(*row) && holds.value(*row)).collect()
}

fn message(error: &DataFusionError) -> String {
    find::<cortex_shard_api::ValueError>(error).expect("a value's error").to_string()
}

#[test]
fn terms_guard_each_other_in_every_order() {
    let terms = [not_zero(), divides(), is_number(), reads()];
    let rows = rows(50);
    for first in 0..4 {
        for second in (0..4).filter(|place| *place != first) {
            for third in (0..4).filter(|place| ![first, second].contains(place)) {
                let order = [first, second, third, 6 - first - second - third];
                let all = order.map(|place| terms[place].clone()).to_vec();
                assert_eq!(found(&balanced(Operator::And, all), &rows), [1], "{order:?}");
            }
        }
    }
}

#[test]
fn error_is_raised_if_no_term_excludes_its_row() {
    let rows = rows(1);
    for (condition, expected) in [
        (divides(), "division by zero"),
        (not_zero().and(reads()), "invalid input syntax for type integer: \"x\""),
        (is_number().or(reads()), "invalid input syntax for type integer: \"x\""),
        (Expr::Not(Box::new(not_zero())).and(divides()), "division by zero"),
    ] {
        let error = ask(&condition, Use::Filter, &rows).expect_err("a bad row is left");
        assert_eq!(message(&error), expected, "{condition}");
    }
}

#[test]
fn alternatives_and_negations_guard_too() {
    let rows = rows(3);
    let is_zero = || op("=", col("n"), lit(0_i32), INT);
    assert_eq!(found(&is_zero().or(divides()), &rows), [0, 1, 2, 3, 5, 7]);
    assert_eq!(found(&divides().or(is_zero()), &rows), [0, 1, 2, 3, 5, 7]);
    let neither = Expr::Not(Box::new(divides().or(is_zero())));
    assert_eq!(found(&neither, &rows), [6]);
    // Inside of a value that decides something else.
    let case = Expr::Case(Case {
        expr: None,
        when_then_expr: vec![(Box::new(divides().and(not_zero())), Box::new(lit("7")))],
        else_expr: Some(Box::new(col("s"))),
    });
    let seven = op("=", case, lit("7"), TEXT);
    assert_eq!(found(&seven, &rows), [1, 2, 4, 5, 7]);
    // NULL AND an error is an error as a value, and excluded as a filter.
    let null = op(">", lower::cast(col("s"), TEXT, TEXT, true), lit("a"), TEXT);
    let both = op("=", col("s"), lit("x"), TEXT).and(null).and(not_zero()).and(divides());
    assert_eq!(found(&both, &rows), [2]);
}

#[test]
fn copied_condition_passes_rows_on_which_it_fails() {
    let many = rows(200);
    let copy = marked(Mark::OrFails, reads());
    let holds = ask(&copy, Use::Filter, &many).expect("a copy never fails");
    for (row, (_, text)) in ROWS.iter().cycle().enumerate().take(holds.len()) {
        let is_true = text.is_some_and(|text| text.parse().map_or(true, |n: i32| n > 5));
        let passes = holds.is_valid(row) && holds.value(row);
        assert!(passes || !is_true, "row {row} is missing");
    }
    let good = rows(1).slice(4, 4);
    let holds = ask(&copy, Use::Filter, &good).expect("nothing fails here");
    assert_eq!(
        holds.iter().map(|it| it == Some(true)).collect::<Vec<_>>(),
        [true, false, true, false]
    );
    assert!(!lower::can_fail(&copy) && lower::can_fail(&reads()) && !lower::can_fail(&is_number()));
    assert!(!lower::can_fail(&op("%", col("n"), lit(10_i32), INT)));
}

#[test]
fn columns_can_be_replaced() {
    let condition = guarded(&physical(&not_zero().and(divides())), Use::Filter).expect("it is");
    assert!(condition.children().iter().all(|child| child.children().is_empty()));
    let two = physical(&lit(2_i32));
    let children = condition.children().into_iter().map(|_| Arc::clone(&two)).collect();
    let condition = condition.with_new_children(children).expect("columns");
    let holds =
        condition.evaluate(&rows(1)).and_then(|it| it.into_array(8)).expect("no division by 0");
    assert!(holds.as_boolean().iter().all(|it| it == Some(true)));
}

/// Values of each type that make functions fail where they can.
fn values(ty: SqlType) -> Vec<Datum> {
    let settings = EvalContext::default().settings;
    edges(ty).iter().map(|text| parse(ty, text, &settings).expect("an edge is a value")).collect()
}

#[test]
fn total_functions_have_a_value_for_every_row() {
    const COMBINATIONS_MAX: usize = 3_000;
    let context = EvalContext::default();
    let mut called = std::collections::BTreeSet::new();
    let totals = kernels::entries().filter_map(|entry| match entry.totality {
        Totality::MayFail => None,
        Totality::Total => Some((entry.names, None)),
        Totality::TotalIn(place) => Some((entry.names, Some(place))),
    });
    let totals = totals.flat_map(|(names, place)| names.iter().map(move |name| (*name, place)));
    for (name, place) in totals.collect::<std::collections::BTreeSet<_>>() {
        for function in functions().into_iter().filter(|it| it.name == name && it.kind == 'f') {
            let types = function.args.iter().map(|oid| SqlType::from_oid(*oid));
            let Some(types) = types.collect::<Option<Vec<_>>>() else { continue };
            let Ok(call) = resolve_function(name, &types) else { continue };
            let call = bound_call(&call.signature).expect("it was found");
            let lists = call.args.iter().map(|ty| values(*ty)).collect::<Vec<_>>();
            let n_rows = lists.iter().map(Vec::len).product::<usize>().min(COMBINATIONS_MAX);
            let mut outcomes = std::collections::HashMap::new();
            for number in 0..n_rows {
                let mut rest = number;
                let mut places = Vec::new();
                for list in &lists {
                    places.push(rest % list.len());
                    rest /= list.len();
                }
                let args = lists.iter().zip(&places).map(|(list, at)| list[*at].clone());
                let args = args.collect::<Vec<_>>();
                let fails = scalar::dispatch(&call, &args, &context).err();
                called.insert(name);
                // What fails for one value there fails for all of them.
                let Some(place) = place else {
                    assert!(fails.is_none(), "{}: {args:?}: {fails:?}", call.signature);
                    continue;
                };
                let mut constants = places;
                constants[place] = usize::MAX;
                let before = *outcomes.entry(constants).or_insert(fails.is_some());
                assert_eq!(before, fails.is_some(), "{}: {args:?}: {fails:?}", call.signature);
            }
        }
    }
    assert!(called.len() > 40, "{called:?}");
}
