//! Tests that the lowered form of every operator, and of some functions and casts, matches its
//! scalar kernel. The inputs include NULL, NaN, -0, infinities, minimum and maximum values, and
//! equal values with different representations.

use std::sync::Arc;

use arrow::{array::RecordBatch, datatypes::Schema};
use cortex_kernels::{
    kernels::output::to_text,
    registry::{
        CastContext, ResolvedCall, bound_call, can_cast, resolve_array_operator, resolve_function,
        resolve_operator,
    },
    scalar,
};
use cortex_shard_api::{
    Datum, ScalarExpr, SqlType, TypeMod, ValueError,
    types::RangeType,
    value::{
        ArrayValue,
        arrow::{array_from_datums, datum_at, field},
        text::parse,
    },
};
use datafusion::{
    common::DFSchema,
    logical_expr::{Expr, execution_props::ExecutionProps},
    physical_expr::create_physical_expr,
    prelude::{SessionConfig, SessionContext, col},
};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::{
    lower,
    session::{EvalContext, install},
};

const SEED: u64 = 20_261_122;
const ROWS: usize = 64;

/// Interesting values of a type, as text; empty for types that are not tested.
pub(super) fn edges(ty: SqlType) -> &'static [&'static str] {
    match ty {
        SqlType::Bool => &["t", "f"],
        SqlType::Int2 => &["0", "1", "-1", "7", "32767", "-32768"],
        SqlType::Int4 => &["0", "1", "-1", "5", "33", "2147483647", "-2147483648"],
        SqlType::Int8 => &["0", "1", "-1", "64", "9223372036854775807", "-9223372036854775808"],
        SqlType::Float4 => &["0", "-0", "1.5", "-2.25", "NaN", "Infinity", "-Infinity", "1e38"],
        SqlType::Float8 => {
            &["0", "-0", "1.5", "-2.25", "NaN", "Infinity", "-Infinity", "1e308", "1e-300"]
        }
        SqlType::Numeric => {
            &["0", "0.00", "1", "1.0", "1.00", "-1.5", "1e10", "123.456", "NaN", "Infinity"]
        }
        SqlType::Text | SqlType::Varchar | SqlType::Name => {
            &["", "a", "A", "ab", "a ", "a%", "é", "a\\b", "b_"]
        }
        SqlType::Bpchar => &["", "a", "a ", "a  ", "ab", "B"],
        SqlType::Bytea => &["\\x", "\\x00", "\\x0001", "\\xff"],
        SqlType::Date => &["1970-01-01", "2020-02-29", "infinity", "-infinity", "0044-03-15 BC"],
        SqlType::Money => &["0", "-1.5", "92233720368547758.07"],
        SqlType::Timetz => &["00:00+15:59", "12:00+00", "13:00+01", "24:00:00-15:59"],
        SqlType::Time => &["00:00", "12:34:56.789", "24:00:00"],
        SqlType::Timestamp => &["1970-01-01", "2020-02-29 23:59:59.5", "infinity", "-infinity"],
        SqlType::Timestamptz => &["1970-01-01 00:00+00", "2020-02-29 01:00+00", "infinity"],
        SqlType::Interval => &["0", "1 month", "30 days", "720:00:00", "-1 day", "1 day 00:00:01"],
        SqlType::Uuid => {
            &["00000000-0000-0000-0000-000000000000", "ffffffff-ffff-ffff-ffff-ffffffffffff"]
        }
        SqlType::Oid => &["0", "1", "4294967295"],
        SqlType::Jsonb => {
            &["null", "1", "1.0", "\"a\"", "[]", "[1]", "{}", "{\"a\":1}", "{\"a\":1.00}", "true"]
        }
        SqlType::Tsvector => &["", "a", "a:1A,2 é:16383"],
        SqlType::Tsquery => &["", "a:*B", "a <-> !(b | é)"],
        SqlType::Point => &["(0,0)", "(-1.5,1e308)", "(NaN,Infinity)"],
        SqlType::Cube => &["()", "(1, -2)", "(0, NaN, 1e308),(-1, 2, -Infinity)"],
        SqlType::Earth => &["(6378168)", "(0, 0, -6378168)"],
        SqlType::Ltree => &["", "a", "a.b", "a-b", "a_b.a", "B"],
        SqlType::Range(RangeType::Int4) => &["empty", "(,)", "(,2)", "[1,2)", "[1,)", "[2,5)"],
        SqlType::Range(RangeType::Num) => &["empty", "[1.0,2]", "[1.00,2]", "(1,2)", "(2,)"],
        SqlType::Range(RangeType::Int4Multi) => &["{}", "{(,)}", "{[1,2)}", "{[1,2),[3,5)}"],
        SqlType::Jsonpath => &["$", "strict $.a[0 to last] ? (@ > 1)", "$.** == 1"],
        SqlType::Hstore => &["", "a=>1", "a=>NULL", "a=>1,b=>\"\"", "b=>1,aa=>2", "\"\"=>a"],
        SqlType::Inet => &["1.2.3.4", "1.2.3.4/8", "9.0.0.0", "10.0.0.0", "::1", "::/0"],
        SqlType::Cidr => &["1.2.3.4", "9/8", "10/8", "10/7", "::1", "::/0"],
        SqlType::PgLsn => &["0/9", "0/10", "A/0", "10/0"],
        SqlType::Xid8 => &["9", "10", "18446744073709551615"],
        SqlType::Macaddr => &["0:0:0:0:0:0", "8:0:2b:1:2:3", "a:0:0:0:0:0"],
        SqlType::Macaddr8 => &["08002b010203", "08002b0102030405", "a00000000000"],
        SqlType::Vector => &["[1,2,3]", "[-0,0,1e-3]", "[0,-0,0]", "[-3e20,1,4]", "[1,2]"],
        SqlType::Halfvec => &["[1,2,3]", "[-0,0,1e-3]", "[0,-0,0]", "[-300,1,4]", "[1,2]"],
        SqlType::Sparsevec => &["{1:1,3:3}/3", "{}/3", "{2:-2}/3", "{1:1,2:1,3:1}/3"],
        SqlType::Bit | SqlType::Varbit => &["101101110", "000000000", "111111111", "011010001"],
        SqlType::Array(SqlType::Int4) => &["{}", "{1}", "{1,NULL}", "{1,2}", "{2}"],
        SqlType::Array(SqlType::Text) => &["{}", "{a}", "{a,b}", "{a,NULL}"],
        SqlType::Array(SqlType::Numeric) => &["{1.0}", "{1.00}", "{2}"],
        _ => &[],
    }
}

fn value(ty: SqlType, rng: &mut StdRng) -> Datum {
    let edges = edges(ty);
    if rng.random_range(0..8) == 0 {
        return Datum::Null;
    }
    let text = edges[rng.random_range(0..edges.len())];
    parse(ty, text, &EvalContext::default().settings).expect("an edge is a value")
}

/// Makes the lowered expression from its arguments.
type Build<'a> = dyn Fn(Vec<(Expr, TypeMod)>) -> Expr + 'a;

/// The same on one row.
type Kernel<'a> = dyn Fn(&[Datum], &EvalContext) -> Result<Datum, ValueError> + 'a;

struct Bench {
    session: SessionContext,
    context: EvalContext,
    /// Expressions are taken as they are, without DataFusion's own coercion.
    is_plain: bool,
    rng: StdRng,
    wrong: Vec<String>,
    checked: usize,
}

impl Bench {
    fn new() -> Bench {
        let context = EvalContext::default();
        let mut config = SessionConfig::new();
        install(config.options_mut(), Arc::new(context.clone()));
        Bench {
            session: SessionContext::new_with_config(config),
            context,
            is_plain: false,
            rng: StdRng::seed_from_u64(SEED),
            wrong: Vec::new(),
            checked: 0,
        }
    }

    /// One evaluation of a lowered expression over rows of the given types.
    fn vectorized(
        &self,
        build: &Build<'_>,
        types: &[SqlType],
        rows: &[Vec<Datum>],
        returns: SqlType,
    ) -> Result<Vec<Datum>, String> {
        let fields = types
            .iter()
            .enumerate()
            .map(|(n, ty)| field(&format!("c{n}"), TypeMod::plain(*ty), true))
            .collect::<Vec<_>>();
        let schema = Arc::new(Schema::new(fields));
        let columns = types
            .iter()
            .enumerate()
            .map(|(n, ty)| {
                let column = rows.iter().map(|row| row[n].clone()).collect::<Vec<_>>();
                array_from_datums(*ty, &column).expect("values of their type")
            })
            .collect();
        let batch = RecordBatch::try_new(schema.clone(), columns).expect("a batch");
        let args = types
            .iter()
            .enumerate()
            .map(|(n, ty)| (col(format!("c{n}")), TypeMod::plain(*ty)))
            .collect();
        let schema = DFSchema::try_from(schema.as_ref().clone()).expect("a schema");
        let shown = |error: datafusion::error::DataFusionError| match lower::value_error(&error) {
            Some(value) => value.to_string(),
            None => format!("not a value error: {error}"),
        };
        let physical = if self.is_plain {
            create_physical_expr(&build(args), &schema, &ExecutionProps::new(), &Default::default())
        } else {
            self.session.create_physical_expr(build(args), &schema)
        };
        let result = physical
            .and_then(|physical| physical.evaluate(&batch))
            .and_then(|value| value.into_array(batch.num_rows()))
            .map_err(shown)?;
        (0..rows.len())
            .map(|row| datum_at(&result, row, returns).map_err(|error| error.to_string()))
            .collect()
    }

    fn shown(&self, value: &Datum, ty: SqlType) -> String {
        match value {
            Datum::Null => "NULL".to_owned(),
            value => to_text(value, ty, &self.context).expect("printable"),
        }
    }

    /// Compares both forms: all rows without an error at once, and each row with one alone.
    fn compare(
        &mut self,
        name: &str,
        types: &[SqlType],
        returns: SqlType,
        build: &Build<'_>,
        kernel: &Kernel<'_>,
    ) {
        let rows = (0..ROWS)
            .map(|_| types.iter().map(|ty| value(*ty, &mut self.rng)).collect::<Vec<_>>())
            .collect::<Vec<_>>();
        let (mut fine, mut expected) = (Vec::new(), Vec::new());
        let mut failed = 0;
        for row in rows {
            match kernel(&row, &self.context) {
                Ok(value) => {
                    expected.push(self.shown(&value, returns));
                    fine.push(row);
                }
                Err(error) => {
                    failed += 1;
                    if failed > 4 {
                        continue;
                    }
                    self.checked += 1;
                    match self.vectorized(build, types, std::slice::from_ref(&row), returns) {
                        Err(message) if message == error.to_string() => {}
                        got => self.wrong.push(format!("{name} {row:?}: {error} but {got:?}")),
                    }
                }
            }
        }
        match self.vectorized(build, types, &fine, returns) {
            Err(message) => self.wrong.push(format!("{name}: {message}")),
            Ok(values) => {
                for ((value, expected), row) in values.iter().zip(&expected).zip(&fine) {
                    self.checked += 1;
                    let got = self.shown(value, returns);
                    if got != *expected {
                        self.wrong.push(format!("{name} {row:?}: {expected} but {got}"));
                    }
                }
            }
        }
    }

    fn call(&mut self, name: &str, call: &ResolvedCall) {
        if call.arg_types.iter().any(|ty| edges(*ty).is_empty()) {
            return;
        }
        let bound = bound_call(&call.signature).expect("a resolved signature is bound");
        self.compare(
            name,
            &call.arg_types,
            call.returns,
            &|args| lower::call(call, args),
            &|row, context| scalar::dispatch(&bound, row, context),
        );
    }

    fn finish(self) {
        assert!(self.checked > 0, "nothing was checked");
        let shown = self.wrong.iter().take(30).cloned().collect::<Vec<_>>().join("\n");
        assert!(self.wrong.is_empty(), "{} of {} wrong:\n{shown}", self.wrong.len(), self.checked);
    }
}

#[test]
fn operators_agree_with_their_kernels() {
    let mut bench = Bench::new();
    for (name, call) in super::operator_calls() {
        bench.call(&format!("{name} {}", call.signature), &call);
    }
    for ty in [&SqlType::Int4, &SqlType::Text, &SqlType::Numeric] {
        for op in ["=", "<>", "<", "<=", ">", ">="] {
            let array = SqlType::Array(ty);
            let call = resolve_operator(op, Some(array), array).expect("arrays compare");
            bench.call(&format!("{op} {}", call.signature), &call);
        }
    }
    bench.finish();
}

#[test]
fn functions_agree_with_their_kernels() {
    use SqlType::{Float8, Int4, Numeric, Text};
    let mut bench = Bench::new();
    let cases: &[(&str, &[SqlType])] = &[
        ("upper", &[Text]),
        ("lower", &[Text]),
        ("length", &[Text]),
        ("length", &[SqlType::Bpchar]),
        ("substr", &[Text, Int4]),
        ("left", &[Text, Int4]),
        ("concat", &[Text, Int4, SqlType::Bool]),
        ("replace", &[Text, Text, Text]),
        ("abs", &[Int4]),
        ("abs", &[Numeric]),
        ("round", &[Numeric]),
        ("round", &[Float8]),
        ("sqrt", &[Float8]),
        ("array_append", &[SqlType::Array(&SqlType::Int4), Int4]),
        ("to_jsonb", &[Numeric]),
        ("md5", &[Text]),
    ];
    for (name, types) in cases {
        let call = resolve_function(name, types).expect("the function exists");
        bench.call(&call.signature.clone(), &call);
    }
    bench.finish();
}

#[test]
fn casts_agree_with_their_kernel() {
    let mut bench = Bench::new();
    let types = cortex_shard_api::types::SCALARS;
    for from in types.iter().copied().filter(|ty| !edges(*ty).is_empty()) {
        for to in types.iter().copied().filter(|ty| !edges(*ty).is_empty()) {
            if !can_cast(from, to, CastContext::Explicit) {
                continue;
            }
            let (from, to) = (TypeMod::plain(from), TypeMod::plain(to));
            bench.compare(
                &format!("{} to {}", from.ty.sql_name(), to.ty.sql_name()),
                &[from.ty],
                to.ty,
                &|mut args| lower::cast(args.remove(0).0, from, to, true),
                &|row, context| scalar::cast(row[0].clone(), from, to, true, context),
            );
        }
    }
    bench.finish();
}

/// Forms of scalar expressions over columns of the types `FORM_TYPES`.
fn forms() -> Vec<ScalarExpr> {
    use SqlType::{Int4, Numeric, Text};
    let column =
        |position: usize| ScalarExpr::Column { position, ty: TypeMod::plain(FORM_TYPES[position]) };
    let int = |value| ScalarExpr::literal(Datum::Int4(value), Int4);
    let call = |call: ResolvedCall, args: [ScalarExpr; 2]| ScalarExpr::Call {
        function: call.signature,
        args: args.to_vec(),
        ty: TypeMod::plain(call.returns),
    };
    let op = |name: &str, left: ScalarExpr, right: ScalarExpr| {
        let resolved = resolve_operator(name, Some(left.ty().ty), right.ty().ty);
        call(resolved.expect("an operator"), [left, right])
    };
    let not = |expr| ScalarExpr::Not(Box::new(expr));
    let some_of = |values: &[Datum]| {
        let item = |value: &Datum| op("=", column(0), ScalarExpr::literal(value.clone(), Int4));
        ScalarExpr::Or(values.iter().map(item).collect())
    };
    let quantified = |all, elements: &[Datum]| {
        let array = ArrayValue::flat(Int4, elements.to_vec());
        let ty = SqlType::Array(&Int4);
        let resolved = resolve_array_operator("=", Int4, ty, all).expect("an operator");
        let array = ScalarExpr::literal(Datum::Array(Box::new(array)), ty);
        call(resolved, [column(0), array])
    };
    let distinct = |position: usize, negated| ScalarExpr::IsDistinct {
        left: Box::new(column(position)),
        right: Box::new(column(position + 1)),
        negated,
        equality: resolve_operator("=", Some(FORM_TYPES[position]), FORM_TYPES[position + 1])
            .expect("they compare")
            .signature,
    };
    let (five, null) = (Datum::Int4(5), Datum::Null);
    let quotient = op("/", column(0), column(1));
    vec![
        ScalarExpr::And(vec![column(2), op("<", column(0), column(1)), column(3)]),
        ScalarExpr::Or(vec![column(2), op("<", column(0), column(1)), column(3)]),
        not(ScalarExpr::And(vec![column(2), not(column(3))])),
        ScalarExpr::And(Vec::new()),
        ScalarExpr::Or(Vec::new()),
        some_of(&[Datum::Int4(1), five.clone()]),
        some_of(&[Datum::Int4(1), five.clone(), null.clone()]),
        not(some_of(&[Datum::Int4(1), five.clone(), null.clone()])),
        quantified(false, &[five.clone(), null.clone()]),
        quantified(true, &[five.clone(), five.clone()]),
        quantified(true, &[]),
        quantified(false, &[]),
        ScalarExpr::IsNull(Box::new(op("=", column(4), column(5)))),
        ScalarExpr::Case {
            branches: vec![(op("=", column(1), int(0)), int(-7)), (column(2), quotient.clone())],
            otherwise: None,
            ty: TypeMod::plain(Int4),
        },
        quotient,
        ScalarExpr::Coalesce { args: vec![column(0), column(1), int(7)], ty: TypeMod::plain(Int4) },
        ScalarExpr::Coalesce { args: vec![column(4)], ty: TypeMod::plain(Numeric) },
        distinct(0, false),
        distinct(0, true),
        distinct(4, true),
        distinct(6, false),
        ScalarExpr::Cast { arg: Box::new(column(4)), to: TypeMod::plain(Text), explicit: true },
        ScalarExpr::Array {
            elements: vec![column(0), int(3), column(1)],
            ty: TypeMod::plain(SqlType::Array(&Int4)),
        },
    ]
}

const FORM_TYPES: [SqlType; 8] = [
    SqlType::Int4,
    SqlType::Int4,
    SqlType::Bool,
    SqlType::Bool,
    SqlType::Numeric,
    SqlType::Numeric,
    SqlType::Jsonb,
    SqlType::Jsonb,
];

#[test]
fn scalar_expressions_agree_with_their_evaluation() {
    let mut bench = Bench::new();
    bench.is_plain = true;
    for expr in forms() {
        bench.compare(
            &format!("{expr:?}"),
            &FORM_TYPES,
            expr.ty().ty,
            &|args| {
                let column = |position: usize| args[position].0.clone();
                lower::scalar(&expr, &column).expect("it has a vectorized form")
            },
            &|row, context| scalar::evaluate(&expr, row, &[], context),
        );
    }
    bench.finish();
}
