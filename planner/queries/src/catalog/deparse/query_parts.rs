//! Prints the parts of a query that consist of expressions: lists, sort keys and windows.

use cortex_functions::registry;
use cortex_shard_api::{SqlType, TypeMod};
use cortex_sql_parser::marks::{Exclusion, exclusion_of};
use sqlparser::ast::{
    Expr, Function, Query, Value, WindowFrame, WindowFrameBound, WindowSpec, WindowType,
};

use super::{
    layout::Text,
    node::Node,
    printer::Printer,
    query::{Labels, QueryPrinter, name_of, quoted, without_parentheses},
    relation_parts,
};
use crate::bind::resolution::untyped_string;

impl QueryPrinter<'_> {
    pub fn print(&self, node: Node<'_>) -> Text {
        Printer { catalog: &self.namespace.catalog, pretty: self.pretty }.print(node)
    }

    pub fn expr(&self, expr: &Expr) -> Option<Text> {
        self.expr_as(expr, None)
    }

    /// Prints an expression with the implicit cast to the type that its context needs.
    pub fn expr_as(&self, expr: &Expr, wanted: Option<SqlType>) -> Option<Text> {
        Some(self.print(self.node_as(expr, wanted)?))
    }

    /// Prints the items of a row of VALUES.
    pub fn list_items<'e>(&self, exprs: impl IntoIterator<Item = &'e Expr>) -> Option<Vec<Text>> {
        Some(self.row_fields(exprs)?.into_iter().map(|it| self.print(it)).collect())
    }

    /// Returns the type of each column of VALUES, unless it is unknown.
    pub fn column_types(&self, rows: &[&[Expr]]) -> Vec<Option<SqlType>> {
        let common = |at: usize| {
            let items = rows.iter().filter_map(|row| row.get(at)).filter(|it| !is_null(it));
            let types = items.map(|it| self.sql_type(it)).collect::<Option<Vec<_>>>()?;
            registry::common_type(&types, "VALUES").ok()
        };
        (0..rows.first().map_or(0, |it| it.len())).map(common).collect()
    }

    /// Like `list_items`, but prints each NULL with the type of its column.
    pub fn typed_items(&self, row: &[Expr], types: &[Option<SqlType>]) -> Option<Vec<Text>> {
        let item = |(expr, ty): (&Expr, &Option<SqlType>)| match is_null(expr) {
            true => self.expr_as(expr, *ty),
            false => self.list_items([expr])?.pop(),
        };
        row.iter().zip(types).map(item).collect()
    }

    /// Prints a whole row with the cast that keeps a list from expanding it into columns.
    pub fn typed_row(&self, expr: &Expr) -> Option<Text> {
        let (name, relation) = self.whole_row(expr)?;
        let catalog = &self.namespace.catalog;
        let row_type = relation.source.and_then(|source| {
            let (schema, name) = relation_parts(catalog, source)?;
            let schema = &catalog.schemas.get(&schema)?.name;
            Some(match registry::type_by_name(&name) {
                Some(_) => format!("{}.{}", quoted(schema), quoted(&name)),
                None => self.visible_relation(schema, &name),
            })
        });
        Some(format!("{}.*::{}", name_of(name), row_type.as_deref().unwrap_or("record")).into())
    }

    /// Prints a key of ORDER BY, GROUP BY or PARTITION BY.
    pub fn sort_expr(&self, expr: &Expr) -> Option<Text> {
        let text = self.expr(expr)?;
        Some(match without_parentheses(expr) {
            Expr::Identifier(_) | Expr::CompoundIdentifier(_) => text,
            row if self.whole_row(row).is_some() => text,
            // A bare number would be an ordinal.
            Expr::Value(value) if matches!(value.value, Value::Number(..) | Value::Boolean(_)) => {
                text.then("::").then(self.type_name(TypeMod::plain(self.sql_type(expr)?)))
            }
            Expr::Value(_) => self.expr_as(expr, Some(SqlType::Text))?,
            Expr::Function(_) | Expr::Extract { .. } => text.in_parentheses(),
            _ if self.pretty => text.in_parentheses(),
            _ => text,
        })
    }

    pub fn subquery(&self, query: &Query) -> Option<Text> {
        Some(Text::from("(").query(self.query(query, Labels::HIDDEN)?).then(")"))
    }

    pub fn aggregate_clauses(&self, function: &Function) -> Option<Text> {
        let mut text = Text::default();
        if !function.within_group.is_empty() {
            let keys = self.sort_keys(&function.within_group, &|key| self.sort_expr(key))?;
            text = text.then(" WITHIN GROUP (ORDER BY ").then(keys).then(")");
        }
        if let Some(filter) = &function.filter {
            text = text.then(" FILTER (WHERE ").then(self.expr(filter)?).then(")");
        }
        let window = match &function.over {
            None => None,
            Some(WindowType::NamedWindow(name)) => Some(name_of(name).into()),
            Some(WindowType::WindowSpec(spec)) => Some(self.window(spec)?),
        };
        Some(text.then_some(" OVER ", window))
    }

    pub fn window(&self, spec: &WindowSpec) -> Option<Text> {
        let exclusion = exclusion_of(spec);
        let partition_by = &spec.partition_by[usize::from(exclusion.is_some())..];
        let mut parts: Vec<Text> = spec.window_name.iter().map(|it| name_of(it).into()).collect();
        if !partition_by.is_empty() {
            let keys = partition_by.iter().map(|key| self.sort_expr(key));
            let keys = Text::join(keys.collect::<Option<Vec<_>>>()?, ", ");
            parts.push(Text::from("PARTITION BY ").then(keys));
        }
        if !spec.order_by.is_empty() {
            let keys = self.sort_keys(&spec.order_by, &|key| self.sort_expr(key))?;
            parts.push(Text::from("ORDER BY ").then(keys));
        }
        if let Some(frame) = &spec.window_frame {
            parts.push(self.frame(frame)?);
        }
        let exclusion = exclusion.map(|exclusion| match exclusion {
            Exclusion::CurrentRow => "EXCLUDE CURRENT ROW",
            Exclusion::Group => "EXCLUDE GROUP",
            Exclusion::Ties => "EXCLUDE TIES",
        });
        parts.extend(exclusion.map(Text::from));
        Some(Text::join(parts, " ").in_parentheses())
    }

    fn frame(&self, frame: &WindowFrame) -> Option<Text> {
        let is_number = |text: &str| text.trim().parse::<f64>().is_ok();
        let bound = |bound: &WindowFrameBound| {
            let (offset, word) = match bound {
                WindowFrameBound::CurrentRow => return Some(Text::from("CURRENT ROW")),
                WindowFrameBound::Preceding(offset) => (offset, " PRECEDING"),
                WindowFrameBound::Following(offset) => (offset, " FOLLOWING"),
            };
            Some(match offset.as_deref() {
                // The type of the sort key is not known here.
                Some(Expr::Value(value)) if untyped_string(&value.value).is_some_and(is_number) => {
                    Text::from(value.to_string()).then(word)
                }
                Some(Expr::Value(value)) if let Some(text) = untyped_string(&value.value) => {
                    self.print(self.constant(text, TypeMod::plain(SqlType::Interval))).then(word)
                }
                Some(offset) => self.expr(offset)?.then(word),
                None => Text::from("UNBOUNDED").then(word),
            })
        };
        let (units, start) = (Text::from(format!("{} ", frame.units)), bound(&frame.start_bound)?);
        Some(match &frame.end_bound {
            Some(end) => units.then("BETWEEN ").then(start).then(" AND ").then(bound(end)?),
            None => units.then(start),
        })
    }
}

fn is_null(expr: &Expr) -> bool {
    matches!(expr, Expr::Value(it) if it.value == Value::Null)
}
