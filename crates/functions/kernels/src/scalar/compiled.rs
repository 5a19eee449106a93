//! Expressions that are evaluated many times over parameters, as in the loops of PL/pgSQL.
//!
//! Their functions are looked up once, and parameters are lent to them instead of copied. So
//! reading an element of an array does not cost the array's length.

use std::{mem::take, sync::Arc};

use cortex_shard_api::{Datum, ScalarExpr, TypeMod, ValueError};

use super::{call_kernel, cast, evaluate, integers::Integers};
use crate::{
    registry::{BoundCall, bound_call},
    session::EvalContext,
};

/// Calls with more arguments are rare, and use the general evaluator.
const ARGS_MAX: usize = 3;

/// An expression without columns, prepared for repeated evaluation.
#[derive(Debug)]
pub struct Compiled {
    general: Node,
    integers: Option<Integers>,
}

#[derive(Debug)]
enum Node {
    Constant(Datum),
    Parameter(usize),
    Call(Arc<BoundCall>, Vec<Argument>),
    Cast {
        arg: Box<Node>,
        from: TypeMod,
        to: TypeMod,
        is_explicit: bool,
    },
    /// AND or OR, with the value that decides it.
    Junction(Vec<Node>, bool),
    General(ScalarExpr),
}

#[derive(Debug)]
enum Argument {
    Lent(usize),
    Computed(Node),
}

impl Compiled {
    pub fn new(expr: &ScalarExpr) -> Compiled {
        Compiled { general: Node::new(expr), integers: Integers::new(expr) }
    }

    /// Evaluates the expression. The parameters have their values again afterwards.
    #[inline]
    pub fn evaluate(
        &self,
        parameters: &mut [Datum],
        context: &EvalContext,
    ) -> Result<Datum, ValueError> {
        match self.integers.as_ref().and_then(|it| it.evaluate(parameters)) {
            Some(value) => Ok(value),
            None => cortex_limits::guard(|| self.general.evaluate(parameters, context))?,
        }
    }
}

impl Node {
    fn new(expr: &ScalarExpr) -> Node {
        match expr {
            ScalarExpr::Literal { value, .. } => Node::Constant(value.clone()),
            ScalarExpr::Parameter { index, .. } => Node::Parameter(*index),
            ScalarExpr::Call { function, args, .. }
                if args.len() <= ARGS_MAX
                    && let Some(call) = bound_call(function) =>
            {
                let mut lent = Vec::new();
                let argument = |arg| match Node::new(arg) {
                    Node::Parameter(index) if !lent.contains(&index) => {
                        lent.push(index);
                        Argument::Lent(index)
                    }
                    node => Argument::Computed(node),
                };
                Node::Call(call, args.iter().map(argument).collect())
            }
            ScalarExpr::Cast { arg, to, explicit } => Node::Cast {
                from: arg.ty(),
                arg: Box::new(Node::new(arg)),
                to: *to,
                is_explicit: *explicit,
            },
            ScalarExpr::And(terms) => Node::Junction(terms.iter().map(Node::new).collect(), false),
            ScalarExpr::Or(terms) => Node::Junction(terms.iter().map(Node::new).collect(), true),
            other => Node::General(other.clone()),
        }
    }

    fn evaluate(
        &self,
        parameters: &mut [Datum],
        context: &EvalContext,
    ) -> Result<Datum, ValueError> {
        match self {
            Node::Constant(value) => Ok(value.clone()),
            Node::Parameter(index) => Ok(parameters[*index].clone()),
            Node::Call(call, args) => evaluate_call(call, args, parameters, context),
            Node::Cast { arg, from, to, is_explicit } => {
                cast(arg.evaluate(parameters, context)?, *from, *to, *is_explicit, context)
            }
            Node::Junction(terms, decides) => {
                let mut result = Datum::Bool(!decides);
                for term in terms {
                    match term.evaluate(parameters, context)? {
                        Datum::Bool(value) if value == *decides => return Ok(Datum::Bool(value)),
                        Datum::Null => result = Datum::Null,
                        _ => {}
                    }
                }
                Ok(result)
            }
            Node::General(expr) => evaluate(expr, &[], parameters, context),
        }
    }
}

fn evaluate_call(
    call: &BoundCall,
    args: &[Argument],
    parameters: &mut [Datum],
    context: &EvalContext,
) -> Result<Datum, ValueError> {
    let mut values: [Datum; ARGS_MAX] = Default::default();
    let values = &mut values[..args.len()];
    for (value, arg) in values.iter_mut().zip(args) {
        if let Argument::Computed(node) = arg {
            *value = node.evaluate(parameters, context)?;
        }
    }
    for (value, arg) in values.iter_mut().zip(args) {
        if let Argument::Lent(index) = arg {
            *value = take(&mut parameters[*index]);
        }
    }
    let result = match call.strict && values.iter().any(Datum::is_null) {
        true => Ok(Datum::Null),
        false => call_kernel(call, values, context),
    };
    for (value, arg) in values.iter_mut().zip(args) {
        if let Argument::Lent(index) = arg {
            parameters[*index] = take(value);
        }
    }
    result
}
