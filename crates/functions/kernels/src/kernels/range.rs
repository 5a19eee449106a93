//! Functions and operators of ranges and multiranges. Values are in `cortex_types::value::range`.

use std::cmp::Ordering;

use cortex_shard_api::{
    Datum, SqlType, ValueError, ValueErrorKind,
    value::range::{Bound, RangeValue, Span},
};

use super::{
    call::{Call, Result, error},
    compare::order,
    table::{Entry, scalar},
    values::{text, unexpected},
};

/// Other types have functions of the same names.
fn is_polymorphic(args: &[Option<SqlType>]) -> bool {
    matches!(args, [None])
}

/// The three or four functions of an operator, for each combination of ranges and multiranges.
macro_rules! combinations {
    ($verb:literal) => {
        &[
            concat!("range_", $verb),
            concat!("range_", $verb, "_multirange"),
            concat!("multirange_", $verb, "_range"),
            concat!("multirange_", $verb, "_multirange"),
        ]
    };
}

pub(super) const FUNCTIONS: &[Entry] = &[
    scalar(&["int4range", "int8range", "numrange", "tsrange", "tstzrange", "daterange"], construct),
    scalar(
        &[
            "int4multirange",
            "int8multirange",
            "nummultirange",
            "tsmultirange",
            "tstzmultirange",
            "datemultirange",
            "multirange",
        ],
        construct_multirange,
    ),
    // The constructors of users' types call these with a NULL of the type.
    scalar(&["cortex_range"], |call, args| construct(call, &args[1..])),
    scalar(&["cortex_multirange"], |call, args| construct_multirange(call, &args[1..])),
    scalar(&["lower"], |_, args| {
        Ok(end(args, true)?.map(|it| it.value.clone()).unwrap_or_default())
    })
    .when(is_polymorphic)
    .total(),
    scalar(&["upper"], |_, args| {
        Ok(end(args, false)?.map(|it| it.value.clone()).unwrap_or_default())
    })
    .when(is_polymorphic)
    .total(),
    scalar(&["isempty"], |_, args| Ok(Datum::Bool(range(&args[0])?.spans.is_empty()))).total(),
    scalar(&["lower_inc"], |_, args| end_is(args, true, |it| it.is_inclusive)).total(),
    scalar(&["upper_inc"], |_, args| end_is(args, false, |it| it.is_inclusive)).total(),
    scalar(&["lower_inf"], |_, args| end_is(args, true, |it| it.value.is_null())).total(),
    scalar(&["upper_inf"], |_, args| end_is(args, false, |it| it.value.is_null())).total(),
    scalar(&["range_cmp", "multirange_cmp"], order).total(),
    scalar(&["range_contains_elem", "multirange_contains_elem"], |call, args| {
        Ok(Datum::Bool(range(&args[0])?.contains(&Span::of_value(&args[1], call.args[1]))))
    })
    .total(),
    scalar(&["elem_contained_by_range", "elem_contained_by_multirange"], |call, args| {
        Ok(Datum::Bool(range(&args[1])?.contains(&Span::of_value(&args[0], call.args[0]))))
    })
    .total(),
    scalar(combinations!("contains"), |_, args| contains(&args[0], &args[1])).total(),
    scalar(combinations!("contained_by"), |_, args| contains(&args[1], &args[0])).total(),
    scalar(combinations!("overlaps"), |_, args| {
        Ok(Datum::Bool(overlap(range(&args[0])?, range(&args[1])?)))
    })
    .total(),
    scalar(combinations!("before"), |_, args| by_ends(args, |a, b| a.1 < b.0)).total(),
    scalar(combinations!("after"), |_, args| by_ends(args, |a, b| a.0 > b.1)).total(),
    scalar(combinations!("overleft"), |_, args| by_ends(args, |a, b| a.1 <= b.1)).total(),
    scalar(combinations!("overright"), |_, args| by_ends(args, |a, b| a.0 >= b.0)).total(),
    scalar(combinations!("adjacent"), |_, args| {
        by_ends(args, |a, b| a.1.meets(b.0) || b.1.meets(a.0))
    })
    .total(),
    scalar(&["range_union", "multirange_union"], |_, args| {
        let (left, right) = (range(&args[0])?, range(&args[1])?);
        let spans = [&left.spans[..], &right.spans].concat();
        contiguous(RangeValue::union(left.is_multirange, spans), "union")
    }),
    scalar(&["range_minus", "multirange_minus"], |_, args| {
        contiguous(range(&args[0])?.difference(range(&args[1])?), "difference")
    }),
    scalar(&["range_intersect", "multirange_intersect"], |_, args| {
        Ok(range(&args[0])?.intersection(range(&args[1])?).into())
    })
    .total(),
    scalar(&["range_merge"], |_, args| merge(args)).total(),
];

/// Returns the ranges of a multirange.
pub(super) fn members(value: &RangeValue) -> Vec<Datum> {
    let single = |span: &Span| RangeValue { is_multirange: false, spans: vec![span.clone()] };
    value.spans.iter().map(single).map(Datum::from).collect()
}

pub(crate) fn range(value: &Datum) -> Result<&RangeValue> {
    match value {
        Datum::Range(value) => Ok(value),
        other => Err(unexpected("a range", other)),
    }
}

pub(crate) fn overlap(left: &RangeValue, right: &RangeValue) -> bool {
    right.spans.iter().any(|span| left.overlaps(span))
}

fn contains(outer: &Datum, inner: &Datum) -> Result<Datum> {
    let outer = range(outer)?;
    Ok(Datum::Bool(range(inner)?.spans.iter().all(|span| outer.contains(span))))
}

fn end(args: &[Datum], is_lower: bool) -> Result<Option<&Bound>> {
    Ok(range(&args[0])?.ends().map(|(lower, upper)| if is_lower { lower } else { upper }))
}

fn end_is(args: &[Datum], is_lower: bool, holds: fn(&Bound) -> bool) -> Result<Datum> {
    Ok(Datum::Bool(end(args, is_lower)?.is_some_and(holds)))
}

type Ends<'a> = (&'a Bound, &'a Bound);

/// An empty value has no position, so every such condition is false for it.
fn by_ends(args: &[Datum], holds: fn(Ends<'_>, Ends<'_>) -> bool) -> Result<Datum> {
    let ends = range(&args[0])?.ends().zip(range(&args[1])?.ends());
    Ok(Datum::Bool(ends.is_some_and(|(left, right)| holds(left, right))))
}

fn contiguous(value: RangeValue, operation: &str) -> Result<Datum> {
    if value.is_multirange || value.spans.len() < 2 {
        return Ok(value.into());
    }
    let message = format!("result of range {operation} would not be contiguous");
    error(ValueErrorKind::DataException, message)
}

/// Returns the smallest range that contains all arguments.
fn merge(args: &[Datum]) -> Result<Datum> {
    let all = args.iter().map(range).collect::<Result<Vec<_>>>()?;
    let ends = all.into_iter().filter_map(RangeValue::ends).reduce(|left, right| {
        let lower = if left.0.cmp(right.0) == Ordering::Less { left.0 } else { right.0 };
        (lower, left.1.max(right.1))
    });
    let span = ends.map(|(lower, upper)| Span { lower: lower.clone(), upper: upper.clone() });
    Ok(RangeValue { is_multirange: false, spans: Vec::from_iter(span) }.into())
}

fn construct(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let SqlType::Range(ty) = call.returns else { return Err(unexpected("a range", &args[0])) };
    let brackets = match args.get(2) {
        None => "[)",
        Some(Datum::Null) => {
            let message = "range constructor flags argument must not be null";
            return error(ValueErrorKind::DataException, message);
        }
        Some(brackets) => text(brackets)?,
    };
    let [lower @ (b'[' | b'('), upper @ (b']' | b')')] = *brackets.as_bytes() else {
        return Err(ValueError::new(ValueErrorKind::Syntax, "invalid range bound flags")
            .with_hint("Valid values are \"[]\", \"[)\", \"(]\", and \"()\"."));
    };
    let (lower, upper) = ((args[0].clone(), lower == b'['), (args[1].clone(), upper == b']'));
    let span = Span::new(ty.subtype(), lower, upper).checked(ty)?;
    Ok(RangeValue { is_multirange: false, spans: Vec::from_iter(span) }.into())
}

/// Takes ranges, or one array of them.
fn construct_multirange(_: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let members = match args {
        [Datum::Array(array)] if array.n_dimensions() > 1 => {
            let message = "multiranges cannot be constructed from multidimensional arrays";
            return error(ValueErrorKind::Cardinality, message);
        }
        [Datum::Array(array)] => &array.elements,
        _ => args,
    };
    let mut spans = Vec::new();
    for member in members {
        if member.is_null() {
            let message = "multirange values cannot contain null members";
            return error(ValueErrorKind::NullNotAllowed, message);
        }
        spans.extend_from_slice(&range(member)?.spans);
    }
    Ok(RangeValue::union(true, spans).into())
}
