//! The query of a view as tools show it and dumps restore it.

use std::{collections::HashSet, convert::Infallible, ops::ControlFlow};

use cortex_shard_api::value::ValueSettings;
use cortex_sql_parser::{
    array_types::innermost_type, parse_stored_query, print_ident, print_query, print_select_item,
    walk,
};
use sqlparser::{
    ast::{
        BinaryOperator, DataType, Expr, Function, FunctionArguments, Ident, ObjectName,
        ObjectNamePart, Query, Select, SelectItem, SetExpr, Visitor,
    },
    keywords::{RESERVED_FOR_COLUMN_ALIAS, RESERVED_FOR_IDENTIFIER, RESERVED_FOR_TABLE_ALIAS},
    tokenizer::Token,
};

use super::{
    Deparser, column_names,
    query::{Labels, QueryPrinter, positional},
    quote, with_search_path,
};
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder, Scope,
        definition::Definition,
        names::fold_ident,
        operators::operator_name,
        resolution::{Resolution, name_parts},
        stored_expr::bind_for_printing,
        types::data_type,
    },
    catalog::{
        Namespace, Table, View, dependencies::Object, security::PolicyCondition,
        stored_views::spelled_out,
    },
    query::output::column_name,
};

/// Parses the stored query of a view.
pub fn parse_view(sql: &str) -> Result<Box<Query>, PlanError> {
    let parsed = parse_stored_query(sql);
    parsed.map_err(|error| {
        PlanError::new(
            PlanErrorKind::Internal,
            format!("the text of a view cannot be read: {error}"),
        )
    })
}

/// A name, in quotes where PostgreSQL or our parser needs them.
pub fn identifier(name: &str) -> Ident {
    let reserved = [RESERVED_FOR_COLUMN_ALIAS, RESERVED_FOR_IDENTIFIER, RESERVED_FOR_TABLE_ALIAS];
    let is_reserved = match Token::make_keyword(name) {
        Token::Word(word) => reserved.iter().any(|it| it.contains(&word.keyword)),
        _ => false,
    };
    if is_reserved || quote(name) != name { Ident::with_quote('"', name) } else { Ident::new(name) }
}

/// The options of `pg_get_viewdef`.
#[derive(Clone, Copy, Debug, Default)]
pub struct ViewFormat {
    /// Only necessary parentheses.
    pub pretty: bool,
    /// Items of lists share a line up to this column; with 0, each item has its own line.
    pub wrap_column: usize,
}

/// Returns the text of `pg_get_viewdef` for a session with this search path and these settings.
pub fn print_view(
    namespace: &Namespace,
    settings: &ValueSettings,
    view: &View,
    format: ViewFormat,
) -> String {
    with_search_path(namespace.search_path.clone(), || view_text(namespace, settings, view, format))
}

/// Prints the condition of a policy like a check. Returns `None` if it has a subquery.
pub fn print_scalar_condition(
    namespace: &Namespace,
    settings: &ValueSettings,
    table: &Table,
    condition: &PolicyCondition,
) -> Option<String> {
    let query = parse_view(&condition.sql).ok()?;
    let selection = first_select(&query.body)?.selection.as_ref()?;
    let definition = Definition::new(table.schema, &condition.uses);
    let scope = Scope::of_table(&std::sync::Arc::new(table.clone()), None);
    let expr = bind_for_printing(namespace, settings, definition, |binder| {
        binder.bind_check(selection, &scope)
    })?;
    let deparser =
        Deparser { catalog: &namespace.catalog, columns: &column_names(table), pretty: false };
    Some(with_search_path(namespace.search_path.clone(), || deparser.top(&expr)))
}

fn view_text(
    namespace: &Namespace,
    settings: &ValueSettings,
    view: &View,
    format: ViewFormat,
) -> String {
    let settings = &ValueSettings { enums: namespace.catalog.enums.clone(), ..settings.clone() };
    // A call needs casts if its routine has been overloaded since.
    let is_outdated =
        view.uses.as_ref().is_none_or(|it| it.iter().any(|it| matches!(it, Object::Routine(_))));
    let migrated = is_outdated.then(|| spelled_out(view, namespace, settings, &namespace.catalog));
    let sql = migrated.and_then(Result::ok).map_or_else(|| view.sql.clone(), |it| it.sql);
    let Ok(mut query) = parse_view(&sql) else { return view_definition(view) };
    let Ok(resolution) =
        Resolution::of_query(namespace, settings, &sql, &query, Some(&Definition::of_view(view)))
    else {
        return view_definition(view);
    };
    let (resolution, pretty) = (&resolution, format.pretty);
    let printer = QueryPrinter {
        namespace,
        settings,
        resolution,
        pretty,
        with_names: with_names(&query),
        routine: None,
    };
    let labels = Labels { columns: Some(&view.columns), ..Labels::OWN };
    let text = printer.query(&query, labels);
    let text = text.map(|text| text.render(format.wrap_column));
    // A dump must restore, so a text is used only if it defines the same columns.
    if let Some(text) = text.filter(|text| has_columns(namespace, settings, text, view)) {
        return text + ";";
    }
    if !printer.sees_extensions() {
        qualify_extensions(&mut query, &printer);
    }
    as_stored(view, query)
}

fn has_columns(namespace: &Namespace, settings: &ValueSettings, sql: &str, view: &View) -> bool {
    let mut binder = Binder::for_principal(
        crate::bind::security::Principal::SERVER,
        namespace,
        settings,
        sql.into(),
        Vec::new(),
    );
    binder.describes_only = true;
    parse_view(sql).and_then(|query| binder.bind_query(&query)).is_ok_and(|bound| {
        let columns = bound.columns.iter().map(|column| (&column.name, column.ty.ty));
        columns.eq(view.columns.iter().map(|(name, ty)| (name, ty.ty)))
    })
}

/// Returns the names of all WITH queries.
pub(super) fn with_names(query: &Query) -> HashSet<String> {
    let mut names = WithNames::default();
    let ControlFlow::Continue(()) = walk::visit(query, &mut names);
    names.0
}

#[derive(Default)]
struct WithNames(HashSet<String>);

impl Visitor for WithNames {
    type Break = Infallible;

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<Infallible> {
        let tables = query.with.iter().flat_map(|with| &with.cte_tables);
        self.0.extend(tables.map(|cte| fold_ident(&cte.alias.name)));
        ControlFlow::Continue(())
    }
}

/// Adds the schema to the operators, functions and types of extensions.
fn qualify_extensions(query: &mut Query, printer: &QueryPrinter<'_>) {
    let in_public = |name: &mut ObjectName| {
        if name.0.len() == 1 {
            name.0.insert(0, ObjectNamePart::Identifier(Ident::new("public")));
        }
    };
    let ControlFlow::Continue(()) = walk::expressions_mut(query, |expr| {
        match expr {
            Expr::BinaryOp { left, op, right } => {
                let name = operator_name(op);
                if printer
                    .operator(&name, printer.sql_type(left), printer.sql_type(right))
                    .0
                    .is_of_extension
                {
                    *op = BinaryOperator::PGCustomBinaryOperator(vec!["public".to_owned(), name]);
                }
            }
            Expr::Function(Function { name, args: FunctionArguments::List(list), .. }) => {
                let args = positional(&list.args).unwrap_or_default();
                if name_parts(name).last().is_some_and(|it| printer.is_hidden_function(it, &args)) {
                    in_public(name);
                }
            }
            Expr::Cast { data_type: ty, .. } => {
                let is_of_extension = data_type(ty)
                    .is_ok_and(|it| it.ty.element().unwrap_or(it.ty).is_of_extension());
                if let (DataType::Custom(name, _), true) = (innermost_type(ty), is_of_extension) {
                    in_public(name);
                }
            }
            _ => {}
        }
        ControlFlow::<Infallible>::Continue(())
    });
}

/// Returns the stored query of a view, with the view's column names: a dump has no others.
pub fn view_definition(view: &View) -> String {
    match parse_view(&view.sql) {
        Ok(query) => as_stored(view, query),
        Err(_) => format!(" {};", view.sql),
    }
}

fn as_stored(view: &View, mut query: Box<Query>) -> String {
    let ControlFlow::Continue(()) = walk::relations_mut(&mut query, |name| {
        for part in &mut name.0 {
            if let ObjectNamePart::Identifier(part) = part
                && part.quote_style.is_some()
            {
                *part = identifier(&part.value);
            }
        }
        ControlFlow::<Infallible>::Continue(())
    });
    let names: Vec<String> = view.columns.iter().map(|(name, _)| name.clone()).collect();
    let select = first_select(&query.body).filter(|it| output_names(it).as_ref() == Some(&names));
    let Some(select) = select else {
        let names: Vec<String> = names.iter().map(|name| print_ident(&identifier(name))).collect();
        let items: Vec<String> = names.iter().map(|name| format!("named.{name}")).collect();
        return in_lines(
            &items,
            &format!("({}) named ({})", print_query(&query), names.join(", ")),
        );
    };
    let items: Vec<String> = select.projection.iter().map(print_select_item).collect();
    let sql = print_query(&query);
    match sql.strip_prefix(&format!("SELECT {} FROM ", items.join(", "))) {
        Some(from) => in_lines(&items, from),
        None => format!(" {sql};"),
    }
}

fn in_lines(items: &[String], from: &str) -> String {
    format!(" SELECT {}\n   FROM {from};", items.join(",\n    "))
}

/// Returns the SELECT that names the columns.
pub(super) fn first_select(body: &SetExpr) -> Option<&Select> {
    match body {
        SetExpr::Select(select) => Some(select),
        SetExpr::Query(query) => first_select(&query.body),
        SetExpr::SetOperation { left, .. } => first_select(left),
        _ => None,
    }
}

/// `None` with a star.
pub(super) fn output_names(select: &Select) -> Option<Vec<String>> {
    let name = |item: &SelectItem| match item {
        SelectItem::UnnamedExpr(expr) => Some(column_name(expr)),
        SelectItem::ExprWithAlias { alias, .. } => Some(fold_ident(alias)),
        _ => None,
    };
    select.projection.iter().map(name).collect()
}
