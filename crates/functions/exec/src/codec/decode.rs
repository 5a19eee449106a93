//! Decodes a plan from bytes.
//!
//! This is the inverse of `encode`. datafusion-proto builds an operator or expression from its
//! message, and calls this module for the children. Each child must refer to an earlier node that
//! has no parent yet. For any input, the result is therefore a tree with at most as many nodes as
//! the message.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    sync::{Arc, LazyLock},
};

use arrow::datatypes::{DataType, Field, Schema};
use datafusion::{
    error::Result,
    execution::{TaskContext, config::SessionConfig, runtime_env::RuntimeEnv},
    logical_expr::{Signature, TypeSignature},
    physical_expr::{
        ScalarFunctionExpr,
        expressions::{CastExpr, Literal},
    },
    physical_plan::{ExecutionPlan, PhysicalExpr, aggregates::AggregateExec},
};
use datafusion_proto::{
    physical_plan::{
        PhysicalExtensionCodec, PhysicalPlanDecodeContext, PhysicalProtoConverterExtension,
    },
    protobuf::{
        self, PhysicalExprNode, PhysicalExtensionExprNode, PhysicalPlanNode,
        physical_expr_node::ExprType, physical_plan_node::PhysicalPlanType,
    },
};
use prost::Message;

use super::{
    CodecError, EXPRESSION_DEPTH_MAX, PLAN_DEPTH_MAX, STACK_GROWTH, STACK_RED_ZONE, constant,
    encode::NameCodec,
    frame::{Nodes, malformed},
    kinds::{self, CAST_TO_FIELD, CONDITION, CONSTANT, REFERENCE, ROWS, SCAN, SHUFFLE, USES},
    names, rows, scan, shuffle,
};
use crate::{
    condition::Condition,
    session::{self, EvalContext},
};

/// Decodes a plan from its nodes.
pub(super) fn decode(
    nodes: &Nodes<&[u8]>,
    context: &Arc<EvalContext>,
) -> Result<Arc<dyn ExecutionPlan>, CodecError> {
    let Some(root) = nodes.plans.len().checked_sub(1) else {
        return Err(malformed("plan has no operator"));
    };
    // Creating these takes longer than decoding a small plan. Nothing runs here, so they can be
    // shared.
    static CONFIG: LazyLock<SessionConfig> = LazyLock::new(SessionConfig::new);
    static RUNTIME: LazyLock<Arc<RuntimeEnv>> = LazyLock::new(Arc::default);
    let mut config = CONFIG.clone();
    session::install(config.options_mut(), context.clone());
    let task = TaskContext::new(
        None,
        String::new(),
        config,
        HashMap::new(),
        HashMap::new(),
        HashMap::new(),
        HashMap::new(),
        RUNTIME.clone(),
    );
    let decoder = Decoder {
        plans: RefCell::new(nodes.plans.iter().copied().map(Some).collect()),
        expressions: RefCell::new(nodes.expressions.iter().copied().map(Some).collect()),
        plan_depth: Cell::new(0),
        expression_depth: Cell::new(0),
    };
    let plan = decoder.plan(root, &PhysicalPlanDecodeContext::new(&task, &NameCodec))?;
    let is_left = |list: &RefCell<Vec<Option<&[u8]>>>| list.borrow().iter().any(Option::is_some);
    if is_left(&decoder.plans) || is_left(&decoder.expressions) {
        return Err(malformed("plan has an unreferenced node"));
    }
    Ok(plan)
}

struct Decoder<'a> {
    /// Nodes that are not referenced yet.
    plans: RefCell<Vec<Option<&'a [u8]>>>,
    expressions: RefCell<Vec<Option<&'a [u8]>>>,
    plan_depth: Cell<usize>,
    expression_depth: Cell<usize>,
}

/// One level deeper; ends when dropped.
struct Level<'a> {
    depth: &'a Cell<usize>,
    levels: usize,
}

impl<'a> Level<'a> {
    fn enter(depth: &'a Cell<usize>, levels: usize, limit: usize) -> Result<Level<'a>, CodecError> {
        let deeper = depth.get().saturating_add(levels);
        if deeper > limit {
            return Err(CodecError::TooDeep { limit });
        }
        depth.set(deeper);
        Ok(Level { depth, levels })
    }
}

impl Drop for Level<'_> {
    fn drop(&mut self) {
        self.depth.set(self.depth.get().saturating_sub(self.levels));
    }
}

/// Takes the node out, so that it has one parent.
fn take<'a>(nodes: &RefCell<Vec<Option<&'a [u8]>>>, number: usize) -> Result<&'a [u8], CodecError> {
    let mut nodes = nodes.borrow_mut();
    let node = nodes.get_mut(number).and_then(Option::take);
    node.ok_or_else(|| malformed("reference to a missing or already used node"))
}

/// The number in a reference.
fn referred(extension: &[u8]) -> Result<usize, CodecError> {
    let no_reference = || malformed("child is not a reference");
    let (REFERENCE, number) =
        extension.split_first().map(|(tag, rest)| (*tag, rest)).ok_or_else(no_reference)?
    else {
        return Err(no_reference());
    };
    let number: [u8; 4] = number.try_into().map_err(|_| no_reference())?;
    usize::try_from(u32::from_le_bytes(number)).map_err(|_| no_reference())
}

impl Decoder<'_> {
    fn plan(
        &self,
        number: usize,
        ctx: &PhysicalPlanDecodeContext<'_>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let _level = Level::enter(&self.plan_depth, 1, PLAN_DEPTH_MAX)?;
        let message = take(&self.plans, number)?;
        let node = PhysicalPlanNode::decode(message).map_err(|e| malformed(e.to_string()))?;
        kinds::check_plan(&node)?;
        if let Some(PhysicalPlanType::Extension(extension)) = &node.physical_plan_type {
            return match extension.node.split_first() {
                Some((&SCAN, bytes)) => Ok(Arc::new(scan::decode(bytes)?)),
                Some((&ROWS, bytes)) => Ok(Arc::new(rows::decode(bytes)?)),
                Some((&SHUFFLE, bytes)) => {
                    Ok(Arc::new(shuffle::decode(bytes, &extension.inputs, self, ctx)?))
                }
                _ => Err(malformed("unknown operator kind").into()),
            };
        }
        let plan = stacker::maybe_grow(STACK_RED_ZONE, STACK_GROWTH, || {
            self.default_proto_to_execution_plan(&node, ctx)
        })?;
        check_aggregate(plan.as_ref())?;
        Ok(plan)
    }

    fn expression(
        &self,
        number: usize,
        schema: &Schema,
        ctx: &PhysicalPlanDecodeContext<'_>,
    ) -> Result<Arc<dyn PhysicalExpr>> {
        let message = take(&self.expressions, number)?;
        let node = PhysicalExprNode::decode(message).map_err(|e| malformed(e.to_string()))?;
        kinds::check_expression(&node)?;
        if let Some(ExprType::Extension(extension)) = &node.expr_type {
            let _level = Level::enter(&self.expression_depth, 1, EXPRESSION_DEPTH_MAX)?;
            return stacker::maybe_grow(STACK_RED_ZONE, STACK_GROWTH, || {
                self.extension(extension, schema, ctx)
            });
        }
        // A chain of one operator is one message, but as deep as it is long.
        let levels = match &node.expr_type {
            Some(ExprType::BinaryExpr(chain)) => chain.operands.len().max(1),
            Some(_) | None => 1,
        };
        let _level = Level::enter(&self.expression_depth, levels, EXPRESSION_DEPTH_MAX)?;
        let expression = stacker::maybe_grow(STACK_RED_ZONE, STACK_GROWTH, || {
            self.default_proto_to_physical_expr(&node, schema, ctx)
        })?;
        if let Some(call) = expression.downcast_ref::<ScalarFunctionExpr>() {
            check_call(call, schema)?;
        }
        Ok(expression)
    }

    /// Decodes a custom expression with one input.
    fn extension(
        &self,
        extension: &PhysicalExtensionExprNode,
        schema: &Schema,
        ctx: &PhysicalPlanDecodeContext<'_>,
    ) -> Result<Arc<dyn PhysicalExpr>> {
        let no_such = || malformed("unknown expression kind");
        let (Some((tag, rest)), [input]) = (extension.expr.split_first(), &extension.inputs[..])
        else {
            return Err(no_such().into());
        };
        let field = match (*tag, rest) {
            (CAST_TO_FIELD, field) => field,
            (CONDITION, [usage]) => {
                let usage = USES.get(usize::from(*usage)).ok_or_else(no_such)?;
                let whole = self.proto_to_physical_expr(input, schema, ctx)?;
                return Ok(Arc::new(Condition::new(whole, *usage)?));
            }
            _ => return Err(no_such().into()),
        };
        let field = protobuf::Field::decode(field).map_err(|e| malformed(e.to_string()))?;
        let field = Field::try_from(&field).map_err(|e| malformed(format!("a field: {e}")))?;
        let input = self.proto_to_physical_expr(input, schema, ctx)?;
        Ok(Arc::new(CastExpr::new_with_target_field(input, Arc::new(field), None)))
    }
}

impl PhysicalProtoConverterExtension for Decoder<'_> {
    /// A child: always a reference.
    fn proto_to_execution_plan(
        &self,
        proto: &PhysicalPlanNode,
        ctx: &PhysicalPlanDecodeContext<'_>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        match &proto.physical_plan_type {
            Some(PhysicalPlanType::Extension(extension)) if extension.inputs.is_empty() => {
                self.plan(referred(&extension.node)?, ctx)
            }
            Some(_) | None => Err(malformed("unexpected nested operator").into()),
        }
    }

    /// A child: a reference, a column or a constant.
    fn proto_to_physical_expr(
        &self,
        proto: &PhysicalExprNode,
        schema: &Schema,
        ctx: &PhysicalPlanDecodeContext<'_>,
    ) -> Result<Arc<dyn PhysicalExpr>> {
        match &proto.expr_type {
            Some(ExprType::Column(column)) => {
                let known =
                    usize::try_from(column.index).is_ok_and(|index| index < schema.fields().len());
                if !known {
                    return Err(malformed("column does not exist in the input").into());
                }
                self.default_proto_to_physical_expr(proto, schema, ctx)
            }
            Some(ExprType::Literal(value)) => {
                Ok(Arc::new(Literal::new(constant::decode_plain(value)?)))
            }
            Some(ExprType::Extension(extension)) if extension.inputs.is_empty() => {
                match extension.expr.split_first() {
                    Some((&CONSTANT, bytes)) => {
                        Ok(Arc::new(Literal::new(constant::decode_nested(bytes)?)))
                    }
                    _ => self.expression(referred(&extension.expr)?, schema, ctx),
                }
            }
            Some(_) | None => Err(malformed("unexpected nested expression").into()),
        }
    }

    fn execution_plan_to_proto(
        &self,
        _plan: &Arc<dyn ExecutionPlan>,
        _codec: &dyn PhysicalExtensionCodec,
    ) -> Result<PhysicalPlanNode> {
        Err(malformed("decoder cannot encode").into())
    }

    fn physical_expr_to_proto(
        &self,
        _expression: &Arc<dyn PhysicalExpr>,
        _codec: &dyn PhysicalExtensionCodec,
    ) -> Result<PhysicalExprNode> {
        Err(malformed("decoder cannot encode").into())
    }
}

/// Kernels index their arguments and trust the announced type of their result.
fn check_call(call: &ScalarFunctionExpr, schema: &Schema) -> Result<(), CodecError> {
    let wrong = || malformed(format!("invalid call of {}", call.name()));
    if !takes(call.fun().signature(), call.args().len()) {
        return Err(wrong());
    }
    if names::is_ours(call.fun()) {
        let types: Vec<DataType> =
            call.args().iter().map(|arg| arg.data_type(schema)).collect::<Result<_>>()?;
        if call.fun().inner().return_type(&types)? != *call.return_type() {
            return Err(wrong());
        }
    }
    Ok(())
}

fn check_aggregate(plan: &dyn ExecutionPlan) -> Result<(), CodecError> {
    let Some(aggregate) = plan.downcast_ref::<AggregateExec>() else { return Ok(()) };
    for call in aggregate.aggr_expr() {
        if !takes(call.fun().signature(), call.expressions().len()) {
            return Err(malformed(format!("invalid call of {}", call.fun().name())));
        }
    }
    Ok(())
}

/// Returns true if the signature accepts this number of arguments. DataFusion's functions check
/// their arguments at run time.
fn takes(signature: &Signature, n_args: usize) -> bool {
    match &signature.type_signature {
        TypeSignature::Any(n) => *n == n_args,
        TypeSignature::Nullary => n_args == 0,
        _ => n_args > 0,
    }
}
