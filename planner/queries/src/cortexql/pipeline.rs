//! Lowers SCAN and VSEARCH with their stages to one SELECT, or to nested SELECTs if necessary.
//!
//! Each stage reads the output of the previous one: `| LIMIT 5 | WHERE ...` filters five rows. If
//! SQL would evaluate a stage before an earlier stage, the query so far becomes a subquery
//! (`Select::enclose`). Other stages only fill a clause.

use cortexql::{
    ParameterUse, Span, Spanned,
    ast::{
        Aggregate, AggregateFunction, Condition, Input, Output, Pipeline, SortKey, Source, Stage,
    },
};

use super::{
    Context, Lowered,
    condition::{condition, containment},
    cursor::{self, Cursor},
    field::{Column, Columns, Value, label},
    key_value::key_range,
    sql::Sql,
    storage, vector,
};
use crate::PlanError;

pub(super) fn lower(
    pipeline: &Pipeline,
    parameters: &[ParameterUse],
    span: Span,
    context: &Context<'_>,
) -> Result<Lowered, PlanError> {
    let mut select = match &pipeline.source {
        Source::Scan { keyspace, range, reverse } => {
            let keyspace = storage::keyspace(keyspace.as_ref(), context)?;
            let key = SortedBy { sql: Sql::at(span).sql("key"), is_descending: *reverse };
            Select {
                filter: key_range(range, context),
                order: vec![key],
                cursor: Cursor::of(pipeline, keyspace, parameters),
                ..Select::of_table(keyspace, Columns::of_keyspace(span), span)
            }
        }
        Source::HybridSearch(search) => vector::hybrid_search(search, span, context)?,
        Source::VectorSearch { collection, vectors, k, filter } => {
            vector::search(collection, vectors, k, filter.as_ref(), span, context)?
        }
    };
    for stage in &pipeline.stages {
        select.stage(stage, context)?;
    }
    Ok(Lowered::Sql(select.sql().statement(context.source)?))
}

/// A SELECT under construction.
pub(super) struct Select {
    pub from: Sql,
    /// The qualifier of its columns. ORDER BY resolves a bare name to an output column first.
    pub relation: String,
    pub columns: Columns,
    /// Terms that must all hold.
    pub filter: Vec<Sql>,
    /// `None` means no grouping. An empty list puts all rows into one group.
    pub groups: Option<Vec<Sql>>,
    pub order: Vec<SortedBy>,
    pub limit: Option<Sql>,
    pub offset: Option<Sql>,
    pub cursor: Option<Cursor>,
    pub span: Span,
}

#[derive(Clone)]
pub(super) struct SortedBy {
    pub sql: Sql,
    pub is_descending: bool,
}

impl Select {
    pub fn of_table(name: &str, columns: Columns, span: Span) -> Select {
        Select::of(Sql::at(span).name(name), name, columns, span)
    }

    pub fn of(from: Sql, relation: &str, columns: Columns, span: Span) -> Select {
        Select {
            from,
            relation: relation.to_owned(),
            columns,
            filter: Vec::new(),
            groups: None,
            order: Vec::new(),
            limit: None,
            offset: None,
            cursor: None,
            span,
        }
    }

    /// Adds a condition, and the form of it that a GIN index serves.
    pub fn restrict(
        &mut self,
        filter: &Spanned<Condition>,
        context: &Context<'_>,
    ) -> Result<(), PlanError> {
        self.filter.push(condition(filter, &self.columns, context)?);
        if self.from.is_name() && storage::has_gin_index(&self.relation, context) {
            self.filter.extend(containment(filter, &self.columns, context));
        }
        Ok(())
    }

    fn stage(&mut self, stage: &Spanned<Stage>, context: &Context<'_>) -> Result<(), PlanError> {
        match &stage.node {
            Stage::Where(_) if self.cursor.is_some() && self.limit.is_some() => {
                return Err(PlanError::unsupported(
                    "WHERE after LIMIT cannot be combined with CURSOR",
                    "Put WHERE before LIMIT. Otherwise it could empty a page, which ends the scan.",
                )
                .at(context.position(stage.span)));
            }
            Stage::Where(filter) => {
                if self.limit.is_some() || self.groups.is_some() {
                    self.enclose();
                }
                self.restrict(filter, context)?;
            }
            Stage::Project(outputs) => {
                let shown = outputs.iter().map(|output| self.output(output, context));
                let shown = shown.collect::<Result<Vec<_>, _>>()?;
                let before = std::mem::replace(&mut self.columns.shown, shown);
                self.columns.hidden.splice(0..0, before);
            }
            Stage::SortBy(keys) => {
                if self.limit.is_some() {
                    self.enclose();
                }
                let order = keys.iter().map(|key| self.sorted_by(key, context));
                self.order = order.collect::<Result<_, _>>()?;
            }
            Stage::Aggregate { aggregates, group_by } => {
                if self.limit.is_some() || self.groups.is_some() {
                    self.enclose();
                }
                self.aggregate(aggregates, group_by, context)?;
            }
            Stage::Limit { limit, offset } => {
                if self.limit.is_some() {
                    self.enclose();
                }
                self.limit = Some(count(limit));
                self.offset = offset.as_ref().map(count);
            }
            // The cursor belongs to the scan, regardless of its position.
            Stage::Cursor(_) => {}
        }
        Ok(())
    }

    fn output(&self, output: &Output, context: &Context<'_>) -> Result<Column, PlanError> {
        let (name, value) = self.columns.find(&output.field, context)?;
        Ok(Column { name: label(output.alias.as_ref(), name), value })
    }

    fn sorted_by(&self, key: &SortKey, context: &Context<'_>) -> Result<SortedBy, PlanError> {
        let (_, value) = self.columns.find(&key.field, context)?;
        Ok(SortedBy { sql: value.ranked(key.field.span), is_descending: key.is_descending })
    }

    fn aggregate(
        &mut self,
        aggregates: &[Aggregate],
        group_by: &[Output],
        context: &Context<'_>,
    ) -> Result<(), PlanError> {
        let (mut groups, mut shown) = (Vec::new(), Vec::new());
        for output in group_by {
            let column = self.output(output, context)?;
            let group = column.value.ranked(output.field.span);
            // The result may use only grouped values.
            let value = column.value.of(group.clone());
            groups.push(group);
            shown.push(Column { name: column.name, value });
        }
        for aggregate in aggregates {
            shown.push(self.aggregated(aggregate, context)?);
        }
        self.columns = Columns { shown, hidden: Vec::new(), document: None };
        self.groups = Some(groups);
        self.order.clear();
        Ok(())
    }

    fn aggregated(
        &self,
        aggregate: &Aggregate,
        context: &Context<'_>,
    ) -> Result<Column, PlanError> {
        let (name, call) = match aggregate.function {
            AggregateFunction::Count => ("count", "count("),
            AggregateFunction::Min => ("min", "min("),
            AggregateFunction::Max => ("max", "max("),
            AggregateFunction::Sum => ("sum", "sum("),
            AggregateFunction::Avg => ("avg", "avg("),
        };
        let name = label(aggregate.alias.as_ref(), name.to_owned());
        let Some(argument) = &aggregate.argument else {
            return Ok(Column { name, value: Value::Plain(Sql::at(self.span).sql("count(*)")) });
        };
        let span = argument.span;
        let (_, value) = self.columns.find(argument, context)?;
        let of = |argument: &Sql| Sql::at(span).sql(call).add(argument).sql(")");
        let text = value.text(span);
        let if_type = |ty: &'static str| {
            let json = value.compared(span);
            let sql = Sql::at(span).sql("CASE jsonb_typeof(").add(&json).sql(") WHEN").text(ty);
            sql.sql("THEN").add(&text)
        };
        let number = || if_type("number").sql("::numeric END");
        let value = match aggregate.function {
            AggregateFunction::Count => Value::Plain(of(&text)),
            _ if !value.is_json() => value.of(of(&text)),
            AggregateFunction::Sum | AggregateFunction::Avg => Value::Plain(of(&number())),
            // Uses numbers, or text if there are none. The result stays JSON, and the next stage
            // compares it as JSON.
            AggregateFunction::Min | AggregateFunction::Max => {
                let document = Sql::at(span)
                    .sql("coalesce(to_jsonb(")
                    .add(&of(&number()))
                    .sql("), to_jsonb(")
                    .add(&of(&if_type("string").sql("END")))
                    .sql("))");
                Value::Field { document, path: Vec::new() }
            }
        };
        Ok(Column { name, value })
    }

    /// Wraps this SELECT in a new one with the same order.
    fn enclose(&mut self) {
        let span = self.span;
        let mut listed: Vec<Sql> = Vec::new();
        let name = |position| format!("c{position}");
        let mut next = |sql: &Sql| {
            let known = listed.iter().position(|other| other.is_same(sql));
            let position = known.unwrap_or_else(|| {
                listed.push(sql.clone());
                listed.len() - 1
            });
            Sql::at(span).name(&name(position))
        };
        let mut outer = |column: &Column| {
            let sql = match &column.value {
                field @ Value::Field { .. } => field.ranked(span),
                other => other.compared(span),
            };
            Column { name: column.name.clone(), value: column.value.of(next(&sql)) }
        };
        let columns = Columns {
            shown: self.columns.shown.iter().map(&mut outer).collect(),
            hidden: self.columns.hidden.iter().map(&mut outer).collect(),
            document: self.columns.document.as_ref().map(&mut outer),
        };
        let order = self.order.iter().map(|key| SortedBy { sql: next(&key.sql), ..key.clone() });
        let order = order.collect();
        let token = self.cursor.as_ref().map(|cursor| next(&cursor.token));
        let cursor = token.map(|token| Cursor { position: None, token });
        let list = listed.iter().enumerate();
        let list = list.map(|(at, sql)| Sql::at(span).add(sql).sql("AS").name(&name(at)));
        let inner = self.select(&list.collect::<Vec<_>>());
        let from = Sql::at(span).sql("(").add(&inner).sql(") AS rows");
        *self = Select { order, cursor, ..Select::of(from, "rows", columns, span) };
    }

    /// The whole query.
    pub fn sql(&self) -> Sql {
        let list = self.columns.shown.iter().map(|column| {
            let sql = Sql::at(self.span).add(&column.value.shown(self.span));
            sql.sql("AS").name(&column.name)
        });
        let token = self
            .cursor
            .iter()
            .map(|cursor| Sql::at(self.span).add(&cursor.token).sql("AS").name(cursor::COLUMN));
        self.select(&list.chain(token).collect::<Vec<_>>())
    }

    fn select(&self, list: &[Sql]) -> Sql {
        let mut sql = Sql::at(self.span).sql("SELECT").list(list, ",").sql("FROM").add(&self.from);
        // The cursor's term is the last: parameters have their types from where they are compared with something.
        let position = self.cursor.as_ref().and_then(|cursor| cursor.position.as_ref());
        let filter: Vec<&Sql> = self.filter.iter().chain(position).collect();
        if !filter.is_empty() {
            sql = sql.sql("WHERE").list(filter, "AND");
        }
        if let Some(groups) = &self.groups
            && !groups.is_empty()
        {
            sql = sql.sql("GROUP BY").list(groups, ",");
        }
        if !self.order.is_empty() {
            let order = self.order.iter().map(|key| {
                let sql = Sql::at(self.span);
                let sql = if key.sql.is_name() { sql.name(&self.relation).sql(".") } else { sql };
                let sql = sql.add(&key.sql);
                if key.is_descending { sql.sql("DESC") } else { sql }
            });
            sql = sql.sql("ORDER BY").list(&order.collect::<Vec<_>>(), ",");
        }
        if let Some(limit) = &self.limit {
            sql = sql.sql("LIMIT").add(limit);
        }
        if let Some(offset) = &self.offset {
            sql = sql.sql("OFFSET").add(offset);
        }
        sql
    }
}

/// A number of rows.
pub(super) fn count(count: &Spanned<Input<u64>>) -> Sql {
    let sql = Sql::at(count.span);
    match &count.node {
        Input::Literal(count) => sql.number(&count.to_string()),
        Input::Parameter(index) => sql.parameter(*index),
    }
}
