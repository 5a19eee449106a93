//! Resolves the names, types and parameters of a statement's AST.
//!
//! SELECT continues in `query`. INSERT, UPDATE and DELETE become a `BoundWrite`. The simplest forms
//! become fast plans, which run without DataFusion.
//!
//! The entry points are `Binder::for_principal`, `Scope::of_table`, `Binder::bind_expr`,
//! `Binder::bind_predicate`, `Binder::bind_assignment`, `TypedExpr::to_scalar`,
//! `Binder::bind_query` and `Binder::bind_write`.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use cortex_shard_api::{SqlType, value::ValueSettings};

use crate::{PlanError, PlanErrorKind, catalog::Namespace, query::from::mentioned::Names};

/// Typed expressions.
pub mod typed;

/// Scopes and name resolution.
pub mod names;

/// Types by name, literals, coercions.
pub mod types;

/// `$1` and its type.
pub mod parameters;

/// Expressions: from AST to typed.
pub mod expr;

/// Collation derivation and sort keys.
pub mod collation;

/// Operators, comparisons, LIKE, IN, BETWEEN.
pub(crate) mod operators;

/// Calls of functions, aggregates and window functions.
pub(crate) mod calls;

/// Repetitions of a subquery in one SELECT.
pub(crate) mod equal_subqueries;

/// Aggregates that belong to an outer query.
pub(crate) mod outer_aggregates;

/// The domains of expressions.
#[doc(hidden)]
pub mod domains;

/// Ordered-set and hypothetical-set aggregates.
mod within_group;

/// Arguments by name.
mod named_arguments;

/// Rows of relations as values.
mod whole_row;

/// Subscripts of arrays and other types.
mod subscripts;

/// Fields of records, letters of names.
mod fields;

/// Row values and their fields.
pub mod records;

// Functions that convert between rows and JSON or hstore.
pub(crate) mod populate;

// Text search functions that depend on a setting.
mod text_search;

// The operator `<@>`.
pub(crate) mod bm25;

/// Single evaluation of repeated arguments.
mod repeated;

/// Enum types and domains.
mod user_types;

/// 0-based catalog arrays.
mod vectors;

pub(crate) use calls::{check_orderable, stands_alone};

pub mod routines;
/// Privileges and row-level security.
pub mod security;

/// Error positions.
mod position;

pub use names::{Clause, Scope};
pub use typed::TypedExpr;

/// Maximum expression nodes per statement. 20,000 terms of a few nodes each fit; more would only
/// exhaust memory.
const NODES_MAX: usize = 400_000;

/// Maximum nesting of expressions and queries. Flat AND and OR chains do not nest.
const DEPTH_MAX: usize = 800;

/// Stack that must be left before binding goes one level deeper, and what is added when it is not.
const STACK_RED_ZONE: usize = 256 * 1024;
const STACK_SEGMENT: usize = 4 * 1024 * 1024;

/// INSERT, UPDATE, DELETE.
pub mod write;

/// SELECT by primary key.
pub mod fast;

pub use crate::deprecated::fast_scan;

/// Recognition of vector index searches.
pub mod search;

/// SELECT of the nearest rows.
pub mod fast_search;

pub mod stored_expr;

/// Syntax of stored expressions that is kept for printing.
pub(crate) mod syntax_marks;

/// The constructors and queries of SQL/JSON.
mod sql_json;

/// `ctid`, `xmin` and the other system columns.
pub(crate) mod system_columns;

/// `enum_first`, `enum_last` and `enum_range`.
pub(crate) mod enum_calls;
#[doc(hidden)]
pub use enum_calls::update_enum_calls;

/// Calls with VARIADIC.
pub(crate) mod variadic;

/// What the names of a stored query resolved to.
pub(crate) mod resolution;

pub mod definition;
pub(crate) mod object_names;
/// Stored SQL that keeps its meaning.
pub mod spelled_out;

pub use cortex_catalog::OutputColumn;

/// The context and collected state for binding one statement.
#[derive(Debug)]
pub struct Binder<'a> {
    pub namespace: &'a Namespace,
    pub settings: &'a ValueSettings,
    /// Parameter types, declared by the client or inferred while binding. `None` if not known yet.
    pub parameters: Vec<Option<SqlType>>,
    /// The statement's text, for positions in errors.
    pub sql: Arc<str>,
    /// Index of `sql`, built when the first position is computed.
    text_index: std::sync::OnceLock<position::TextIndex>,
    /// Scopes of the queries around the one being bound, outermost first.
    pub(crate) outer: Vec<Arc<Scope>>,
    /// For each enclosing query: its columns that inner queries used.
    pub(crate) outer_used: Vec<Vec<typed::OuterColumn>>,
    /// WITH queries in scope, innermost last.
    pub(crate) ctes: Vec<crate::query::Cte>,
    /// Qualifiers given to relations in the plan: each is unique.
    pub(crate) qualifiers: HashSet<String>,
    /// The unique keys of each relation, by qualifier.
    pub(crate) keys: HashMap<String, Vec<Vec<String>>>,
    pub(crate) instances: usize,
    /// The row types that the modifiers of records refer to.
    row_types: Vec<records::RowType>,
    /// Names that may be whole-row references to the nullable side of an outer join.
    whole_rows: HashSet<String>,
    nodes: usize,
    depth: usize,
    pub(crate) view_depth: usize,
    /// The names in the query being bound, unless it can use columns without naming them.
    pub(crate) mentioned: Option<Names>,
    /// `None` until a scan needs it.
    system_columns: Option<system_columns::Named>,
    /// Filled while the text of a view is resolved.
    resolution: Option<Box<resolution::Resolution>>,
    /// True if the expression is stored and printed, so it keeps COLLATE and casts of constants.
    pub marks_syntax: bool,
    /// True if the expression is stored as a check, also inside the functions that it calls.
    is_check: bool,
    /// True if the plan will not run, so it may name materialized views without data.
    pub describes_only: bool,
    /// True if the statement is the stored query of a view, which an earlier release may have
    /// accepted under other rules.
    pub is_stored_query: bool,
    /// True if vector indexes may be used. Otherwise ORDER BY distance LIMIT k sorts all matching
    /// rows.
    pub uses_vector_indexes: bool,
    /// The searches that sort their rows if DataFusion runs the statement, each with the cause if
    /// that is in its own clauses.
    pub(crate) sorted_searches: Vec<Option<String>>,
    /// True if a condition, an aggregate or a window selects rows by the distance of an index.
    pub(crate) selects_by_distance: bool,
    /// Counts the vector searches, and the references to WITH queries that have one.
    pub(crate) n_searches: usize,
    /// True once the statement needs the statistics of a BM25 index.
    pub ranks_text: bool,
    /// True if non-system views may be read.
    pub allows_views: bool,
    /// True if queries also get a `Shape`, from which the row executor's plan is compiled.
    pub records_shapes: bool,
    #[doc(hidden)]
    pub streamed_searches: crate::query::streamed_search::StreamedSearches,
    #[doc(hidden)]
    pub set_subqueries: crate::query::streamed_search::SetSubqueries,
    /// The shapes of subqueries in FROM, by relation instance.
    pub(crate) shapes: HashMap<usize, Arc<crate::rows::Shape>>,
    /// By `ColumnRef::instance`.
    pub(crate) sources: HashMap<usize, crate::query::sorted_search::Sources>,
    /// Conditions of joins with correlated subqueries, which `Scope::joins` lacks.
    pub(crate) lateral_joins: Vec<names::Joined>,
    /// See `share_later`.
    pub(crate) repeated_rows: Vec<datafusion::logical_expr::LogicalPlan>,
    pub(crate) equal_subqueries: equal_subqueries::EqualSubqueries,
    resolved_names: Vec<equal_subqueries::ResolvedName>,
    pub(crate) security: security::Security,
    /// The lockable tables inside views and subqueries in FROM.
    pub(crate) inner_tables: Vec<crate::query::locked_inside::Lockable>,
    /// The cursor of WHERE CURRENT OF.
    pub(crate) cursor: Option<write::current_of::CursorName>,
    pub routines: routines::RoutineState,
}

impl<'a> Binder<'a> {
    /// Returns a binder for one statement. It applies the policies of the principal, and collects
    /// the privileges that the principal needs. `parameters` are the types that the client gave.
    pub fn for_principal(
        principal: security::Principal,
        namespace: &'a Namespace,
        settings: &'a ValueSettings,
        sql: Arc<str>,
        parameters: Vec<Option<SqlType>>,
    ) -> Binder<'a> {
        Binder {
            namespace,
            settings,
            parameters,
            sql,
            text_index: std::sync::OnceLock::new(),
            outer: Vec::new(),
            outer_used: Vec::new(),
            ctes: Vec::new(),
            qualifiers: HashSet::new(),
            keys: HashMap::new(),
            instances: 0,
            row_types: Vec::new(),
            whole_rows: HashSet::new(),
            nodes: 0,
            depth: 0,
            view_depth: 0,
            mentioned: None,
            system_columns: None,
            resolution: None,
            marks_syntax: false,
            is_check: false,
            describes_only: false,
            is_stored_query: false,
            uses_vector_indexes: true,
            sorted_searches: Vec::new(),
            selects_by_distance: false,
            n_searches: 0,
            ranks_text: false,
            allows_views: true,
            records_shapes: false,
            streamed_searches: Default::default(),
            set_subqueries: Default::default(),
            shapes: HashMap::new(),
            sources: HashMap::new(),
            equal_subqueries: Default::default(),
            resolved_names: Vec::new(),
            repeated_rows: Vec::new(),
            lateral_joins: Vec::new(),
            security: security::Security::new(principal),
            inner_tables: Vec::new(),
            cursor: None,
            routines: routines::RoutineState::default(),
        }
    }

    /// Runs `work` one level deeper, with enough stack, within the bounds of nesting and size.
    pub(crate) fn deeper<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<T, PlanError>,
    ) -> Result<T, PlanError> {
        cortex_limits::poll();
        self.nodes += 1;
        if self.nodes > NODES_MAX {
            return Err(PlanError::new(
                PlanErrorKind::TooComplex,
                format!("statement has more than {NODES_MAX} expression nodes"),
            ));
        }
        if self.depth >= DEPTH_MAX {
            return Err(PlanError::new(PlanErrorKind::TooComplex, "stack depth limit exceeded")
                .with_hint(format!("Expressions may nest {DEPTH_MAX} levels deep.")));
        }
        self.depth += 1;
        let result = stacker::maybe_grow(STACK_RED_ZONE, STACK_SEGMENT, || work(self));
        self.depth -= 1;
        result
    }

    /// Allocates the ID of a new relation instance.
    pub(crate) fn next_instance(&mut self) -> usize {
        self.instances += 1;
        self.instances
    }

    /// A column name that no column of any relation has: DataFusion finds such columns without a qualifier.
    pub(crate) fn fresh(&mut self, name: &str) -> String {
        format!("{name}#{}", self.next_instance())
    }

    /// A qualifier for the plan that no other relation of the statement has, as near to `name` as possible.
    pub(crate) fn qualifier(&mut self, name: &str) -> String {
        let mut candidate = name.to_owned();
        let mut count = 1;
        while !self.qualifiers.insert(candidate.clone()) {
            count += 1;
            candidate = format!("{name}_{count}");
        }
        candidate
    }
}
