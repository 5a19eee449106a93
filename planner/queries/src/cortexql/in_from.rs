//! Lowers `cortexql('...')` in FROM to a subquery.
//!
//! The string is lowered like a standalone statement, and the resulting query replaces the call in
//! the syntax tree. It joins, nests and takes aliases like any subquery. A view stores the lowered
//! query, so its names keep their meaning when the session's keyspace changes.

use std::ops::ControlFlow;

use cortex_sql_parser::walk;
use cortexql::{ErrorClass, Span, SyntaxError};
use sqlparser::ast::{
    Expr, FunctionArg, FunctionArgExpr, Ident, ObjectName, Query, Spanned, Statement, TableAlias,
    TableFactor, Value, Visit, Visitor, VisitorMut,
};

use super::{Context, DEFAULT_KEYSPACE, Lowered, lower, verb, wants_default_keyspace};
use crate::{
    PlanError, PlanErrorKind,
    bind::{names::fold_ident, resolution::Source, write::is_write},
};

/// The function that takes a statement of CortexQL.
const FUNCTION: &str = "cortexql";

/// A call of `cortexql` in FROM.
pub(crate) struct Call<'a> {
    name: &'a ObjectName,
    args: &'a [FunctionArg],
    alias: Option<&'a TableAlias>,
    with_ordinality: bool,
}

/// The subquery that replaces a call.
pub(crate) struct Subquery {
    pub factor: TableFactor,
    /// The 1-based character position at which the string begins.
    pub position: Option<usize>,
    /// True if positions in the string map to positions in the statement. Doubled quotes prevent
    /// that.
    pub has_places: bool,
}

impl<'a> Call<'a> {
    /// Returns the call if the relation is a `cortexql(...)` call.
    pub fn find(factor: &'a TableFactor) -> Option<Call<'a>> {
        let (name, args, alias, with_ordinality) = match factor {
            TableFactor::Table { name, args: Some(args), alias, with_ordinality, .. } => {
                (name, &args.args, alias, *with_ordinality)
            }
            TableFactor::Function { name, args, alias, with_ordinality, .. } => {
                (name, args, alias, *with_ordinality)
            }
            _ => return None,
        };
        let [part] = &name.0[..] else { return None };
        let is_call = part.as_ident().is_some_and(|part| fold_ident(part) == FUNCTION);
        is_call.then_some(Call { name, args, alias: alias.as_ref(), with_ordinality })
    }

    /// Returns the string and the position of its literal.
    fn text(&self) -> Result<(&'a str, sqlparser::tokenizer::Span), PlanError> {
        if self.with_ordinality {
            return Err(PlanError::unsupported(
                "cortexql(...) WITH ORDINALITY is not supported",
                "Number the rows: row_number() OVER (ORDER BY key).",
            ));
        }
        if let [FunctionArg::Unnamed(FunctionArgExpr::Expr(Expr::Value(value)))] = self.args {
            match &value.value {
                Value::SingleQuotedString(text) | Value::EscapedStringLiteral(text) => {
                    return Ok((text, value.span));
                }
                Value::DollarQuotedString(text) => return Ok((&text.value, value.span)),
                _ => {}
            }
        }
        Err(PlanError::unsupported(
            "cortexql(...) takes one string constant",
            "Write the statement in quotes, with its parameters inside: cortexql('SCAN PREFIX $1').",
        ))
    }

    /// Returns the equivalent subquery. `position` computes 1-based character positions in
    /// `context.source`, the whole statement.
    pub fn subquery(
        &self,
        context: &Context<'_>,
        position: impl Fn(sqlparser::tokenizer::Span) -> Option<usize>,
    ) -> Result<Subquery, PlanError> {
        let (text, place) = self.text().map_err(|error| error.at(position(self.name.span())))?;
        let start = position(place);
        let part = start.and_then(|start| inside(context.source, start, text));
        let has_places = part.is_some();
        let (source, part) = match part {
            Some(part) => (context.source, part),
            None => (text, Span::new(0, text.len())),
        };
        let context = Context { source, ..*context };
        let query = query(part, &context).map_err(|error| match has_places {
            true => error.at(start),
            false => PlanError { position: start, ..error },
        })?;
        let alias = self.alias.cloned().unwrap_or_else(|| TableAlias {
            explicit: true,
            name: Ident::with_quote('"', FUNCTION),
            columns: Vec::new(),
            at: None,
        });
        let factor = TableFactor::Derived {
            lateral: false,
            subquery: query,
            alias: Some(alias),
            sample: None,
        };
        Ok(Subquery { factor, position: start, has_places })
    }
}

/// Returns the span in `source` of the contents of the literal at character `start`, if it has no
/// escapes.
fn inside(source: &str, start: usize, text: &str) -> Option<Span> {
    let (literal, _) = source.char_indices().nth(start.checked_sub(1)?)?;
    let rest = source.get(literal..)?;
    let quote = match rest.strip_prefix('$') {
        Some(tag) => tag.find('$')? + 2,
        None => 1,
    };
    let is_quoted = rest.starts_with(['\'', '$']);
    let start = literal + quote;
    (is_quoted && rest.get(quote..)?.starts_with(text))
        .then(|| Span::new(start, start + text.len()))
}

/// Lowers a part of the source to a query. Its relations are schema-qualified, so that a WITH query
/// cannot hide them.
fn query(part: Span, context: &Context<'_>) -> Result<Box<Query>, PlanError> {
    let parsed = cortexql::parse_within(context.source, part)
        .map_err(|error| syntax_error(&error, context.source))?;
    let lowered = match &parsed.statement.node {
        cortexql::ast::Statement::Explain { .. }
        | cortexql::ast::Statement::Begin
        | cortexql::ast::Statement::Commit
        | cortexql::ast::Statement::Rollback => None,
        _ => match lower(&parsed, context)? {
            Lowered::Sql(statement) => Some(*statement),
            Lowered::Ddl(_) | Lowered::Use(_) => None,
        },
    };
    match lowered {
        Some(Statement::Query(mut query)) if !is_write(&query) => {
            let _: ControlFlow<()> = walk::relations_mut(&mut query, |name| {
                if let (1, Some(source)) = (name.0.len(), Source::of(context.namespace, name)) {
                    name.0.insert(
                        0,
                        sqlparser::ast::ObjectNamePart::Identifier(
                            crate::catalog::deparse::identifier(&source.schema),
                        ),
                    );
                }
                ControlFlow::Continue(())
            });
            Ok(query)
        }
        _ => Err(PlanError::unsupported(
            format!("{} is not supported in cortexql(...)", verb(&parsed.statement.node)),
            "Send it as its own statement: cortexql(...) can only read.",
        )
        .at(context.position(parsed.statement.span))),
    }
}

fn syntax_error(error: &SyntaxError, source: &str) -> PlanError {
    use cortex_shard_api::ValueErrorKind::{InvalidText, LimitExceeded, OutOfRange};
    let kind = match error.class() {
        ErrorClass::Syntax => PlanErrorKind::Syntax,
        ErrorClass::InvalidLiteral => PlanErrorKind::Value(InvalidText),
        ErrorClass::OutOfRange => PlanErrorKind::Value(OutOfRange),
        ErrorClass::Limit => PlanErrorKind::Value(LimitExceeded),
    };
    let shown = PlanError::new(kind, error.to_string()).at(Some(error.position(source)));
    PlanError { hint: error.hint.clone(), ..shown }
}

/// Replaces the calls by subqueries in a query that will be stored.
pub fn expand(query: &mut impl walk::TreeMut, context: &Context<'_>) -> Result<(), PlanError> {
    struct Expander<'a>(&'a Context<'a>);
    impl VisitorMut for Expander<'_> {
        type Break = PlanError;

        fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<PlanError> {
            let Some(call) = Call::find(factor) else { return ControlFlow::Continue(()) };
            match call.subquery(self.0, |_| None) {
                Ok(subquery) => *factor = subquery.factor,
                Err(error) => return ControlFlow::Break(error),
            }
            ControlFlow::Continue(())
        }
    }
    match walk::visit_mut(query, &mut Expander(context)) {
        ControlFlow::Break(error) => Err(error),
        ControlFlow::Continue(()) => Ok(()),
    }
}

/// True if SQL reads the default keyspace through `cortexql(...)` and the keyspace does not exist
/// yet.
pub fn reads_missing_default_keyspace(statement: &impl Visit, context: &Context<'_>) -> bool {
    lacks_default_keyspace(&walk::AnyTree(statement), context)
}

/// Like `reads_missing_default_keyspace`, but does not compile a walk in the caller's crate.
pub fn lacks_default_keyspace(statement: &impl walk::Tree, context: &Context<'_>) -> bool {
    struct Finder<'a>(&'a Context<'a>);
    impl Visitor for Finder<'_> {
        type Break = ();

        fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<()> {
            let text = Call::find(factor).and_then(|call| call.text().ok());
            // Binding reports a string that does not parse.
            let parsed = text.and_then(|(text, _)| cortexql::parse(text).ok());
            match parsed {
                Some(parsed) if wants_default_keyspace(&parsed.statement.node, self.0) => {
                    ControlFlow::Break(())
                }
                _ => ControlFlow::Continue(()),
            }
        }
    }
    context.namespace.relation(None, DEFAULT_KEYSPACE).is_none()
        && walk::visit(statement, &mut Finder(context)).is_break()
}
