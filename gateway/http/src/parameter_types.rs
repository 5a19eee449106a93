//! Gives a parameter the type of its JSON value where the statement gives it none.
//!
//! The server reads such a parameter as text, so CortexQL would compare and store the number 25 as
//! the string "25". Other parameters stay undeclared: `name = $1` accepts a number, and a list can
//! become an array or a vector.

use std::{collections::BTreeSet, convert::Infallible, ops::ControlFlow};

use cortex_session_api::{parse, parse::Ast};
use cortex_shard_api::SqlType;
use cortex_sql_parser::walk;
use cortexql::ast::{self as ql, Condition, Field, KeyValue, Operand, PutCondition, Source, Stage};
use serde_json::Value;
use sqlparser::ast::{
    self as sql, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, ObjectName, SelectItem,
    TableFactor, Visitor,
};

/// Returns the OIDs to declare before the statement is described. An object can only be JSON.
pub(crate) fn declared(values: &[Value]) -> Vec<u32> {
    let n_declared = values.iter().rposition(Value::is_object).map_or(0, |last| last + 1);
    let oid = |value: &Value| if value.is_object() { SqlType::Jsonb.oid() } else { 0 };
    values[..n_declared].iter().map(oid).collect()
}

/// Returns other OIDs to declare, if the server described a parameter as text only by default.
pub(crate) fn corrected(query: &str, values: &[Value], described: &[u32]) -> Option<Vec<u32>> {
    let own_type =
        |at: usize| match values.get(at).filter(|_| described[at] == SqlType::Text.oid())? {
            Value::Bool(_) => Some(SqlType::Bool),
            Value::Number(_) => Some(SqlType::Numeric),
            Value::Array(_) => Some(SqlType::Jsonb),
            Value::Null | Value::String(_) | Value::Object(_) => None,
        };
    (0..described.len()).find_map(own_type)?;
    let mut uses = Uses::default();
    uses.add(&parse::parse(query, Default::default()).ok()?.first()?.ast);
    uses.in_sql.sort_unstable();
    uses.untyped_in_sql.sort_unstable();
    let mut types = declared(values);
    types.resize(described.len(), 0);
    let mut is_changed = false;
    for (at, oid) in types.iter_mut().enumerate() {
        if let Some(ty) = own_type(at).and_then(|own| uses.type_of(at + 1, own)) {
            (*oid, is_changed) = (ty.oid(), true);
        }
    }
    is_changed.then_some(types)
}

/// The uses of parameters in a statement, by parameter number.
#[derive(Default)]
struct Uses {
    /// Parameters that CortexQL stores in a document, or compares with a part of one.
    in_documents: BTreeSet<usize>,
    in_sql: Vec<usize>,
    /// The part of `in_sql` that is returned unchanged or converted to JSON.
    untyped_in_sql: Vec<usize>,
}

impl Uses {
    /// Returns the type to declare. The lists must be sorted.
    fn type_of(&self, number: usize, own: SqlType) -> Option<SqlType> {
        let count = |uses: &[usize]| {
            uses.partition_point(|it| *it <= number) - uses.partition_point(|it| *it < number)
        };
        let n_untyped = count(&self.untyped_in_sql);
        if count(&self.in_sql) > n_untyped {
            None
        } else if self.in_documents.contains(&number) {
            Some(own)
        } else {
            // The response would have a string for a numeric.
            (n_untyped > 0).then_some(SqlType::Jsonb)
        }
    }

    fn add(&mut self, ast: &Ast) {
        match ast {
            Ast::CortexQl(parsed) => self.add_command(&parsed.statement.node),
            Ast::Explain { statement, .. } => self.add(statement),
            Ast::Sql(statement) => {
                let ControlFlow::Continue(()) = walk::visit(&**statement, self);
                let sql::Statement::Query(query) = &**statement else { return };
                for item in query.body.as_select().iter().flat_map(|it| &it.projection) {
                    if let SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } =
                        item
                    {
                        self.untyped_in_sql.extend(parameter_number(expr));
                    }
                }
            }
            _ => {}
        }
    }

    fn add_command(&mut self, statement: &ql::Statement) {
        match statement {
            ql::Statement::Explain { statement, .. } => self.add_command(&statement.node),
            ql::Statement::KeyValue { command: KeyValue::Put { value, condition, .. }, .. } => {
                self.add_value(&value.node);
                if let Some(PutCondition::Value(expected)) = condition {
                    self.add_value(&expected.node);
                }
            }
            ql::Statement::KeyValue {
                command: KeyValue::DeleteRange { filter: Some(filter), .. },
                ..
            } => self.add_condition(&filter.node, "key"),
            ql::Statement::Pipeline(pipeline) => {
                let (filter, key_column) = match &pipeline.source {
                    Source::Scan { .. } => (None, "key"),
                    Source::VectorSearch { filter, .. } => (filter.as_ref(), "id"),
                    Source::HybridSearch(search) => (search.filter.as_ref(), "id"),
                };
                let stages = pipeline.stages.iter().filter_map(|stage| match &stage.node {
                    Stage::Where(condition) => Some(condition),
                    _ => None,
                });
                stages.chain(filter).for_each(|it| self.add_condition(&it.node, key_column));
            }
            _ => {}
        }
    }

    fn add_value(&mut self, value: &ql::Value) {
        if let ql::Value::Parameter { index, kind: None } = value {
            self.in_documents.insert(usize::from(*index));
        }
    }

    /// Adds the compared parameters, except those that `key_column` makes text.
    fn add_condition(&mut self, condition: &Condition, key_column: &str) {
        let operands = match condition {
            Condition::Or(terms) | Condition::And(terms) => {
                return terms.iter().for_each(|it| self.add_condition(&it.node, key_column));
            }
            Condition::Not(term) => return self.add_condition(&term.node, key_column),
            Condition::Compare { left, right, .. } => vec![left, right],
            Condition::Between { operand, low, high, .. } => vec![operand, low, high],
            Condition::In { operand, list, .. } => list.iter().chain([operand]).collect(),
            Condition::Like { .. } | Condition::IsNull { .. } | Condition::Exists(_) => return,
        };
        let is_key = |operand: &Operand| match operand {
            Operand::Field(Field::Column { name, .. }) => name.eq_ignore_ascii_case(key_column),
            _ => false,
        };
        if operands.iter().any(|it| is_key(&it.node)) {
            return;
        }
        for operand in operands {
            if let Operand::Parameter(index) = operand.node {
                self.in_documents.insert(usize::from(index));
            }
        }
    }
}

impl Visitor for Uses {
    type Break = Infallible;

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<Infallible> {
        self.in_sql.extend(parameter_number(expr));
        if let Expr::Function(call) = expr
            && let FunctionArguments::List(list) = &call.args
        {
            let (first, step) = match function_name(&call.name).replace("jsonb", "json").as_str() {
                "to_json" | "json_build_array" | "json_agg" => (0, 1),
                "json_build_object" | "json_object_agg" => (1, 2),
                _ => return ControlFlow::Continue(()),
            };
            let values = list.args.iter().skip(first).step_by(step).filter_map(argument);
            self.untyped_in_sql.extend(values.filter_map(parameter_number));
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<Infallible> {
        let (name, args) = match factor {
            TableFactor::Table { name, args: Some(args), .. } => (name, &args.args),
            TableFactor::Function { name, args, .. } => (name, args),
            _ => return ControlFlow::Continue(()),
        };
        if function_name(name) == "cortexql"
            && let Some(Expr::Value(literal)) = args.first().and_then(argument)
            && let Some(text) = literal.value.clone().into_string()
            && let Ok(parsed) = cortexql::parse(&text)
        {
            self.add_command(&parsed.statement.node);
        }
        ControlFlow::Continue(())
    }
}

fn function_name(name: &ObjectName) -> String {
    let last = name.0.last().and_then(|part| part.as_ident());
    last.map(|it| it.value.to_ascii_lowercase()).unwrap_or_default()
}

fn argument(arg: &FunctionArg) -> Option<&Expr> {
    match arg {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr),
        _ => None,
    }
}

fn parameter_number(expr: &Expr) -> Option<usize> {
    let Expr::Value(value) = expr else { return None };
    let sql::Value::Placeholder(name) = &value.value else { return None };
    name.strip_prefix('$')?.parse().ok()
}
