//! Functions and procedures that users define.

use std::sync::{Arc, OnceLock};

use cortex_errors::PlanError;
use cortex_shard_api::{Oid, SqlType, TypeMod, value::row_type::type_oid};
pub use cortex_sql_parser::ddl::routine::{BodyForm, ParameterMode, RoutineVolatility};
use cortex_sql_parser::plpgsql::{self, Header, HeaderParameter, Program, ResultKind};
use serde::{Deserialize, Serialize};

use crate::{Catalog, Namespace, dependencies::Object, edit::TEMPORARY_SCHEMA, security::Grants};

/// The pseudo-type of trigger functions.
pub const TRIGGER: DeclaredType = DeclaredType::Pseudo(2279);

/// The pseudo-types that a routine can declare, other than `record` and `void`.
pub const PSEUDO_TYPES: [(&str, u32); 12] = [
    ("trigger", 2279),
    ("anyelement", 2283),
    ("anyarray", 2277),
    ("anynonarray", 2776),
    ("anyenum", 3500),
    ("anycompatible", 5077),
    ("anycompatiblearray", 5078),
    ("anycompatiblenonarray", 5079),
    ("anyrange", 3831),
    ("anymultirange", 4537),
    ("anycompatiblerange", 5080),
    ("anycompatiblemultirange", 4538),
];

/// The type of a parameter, a result or a variable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeclaredType {
    /// A type of values, and the domain that restricts it.
    Value(TypeMod, Option<Oid>),
    /// One of `PSEUDO_TYPES`.
    Pseudo(u32),
}

impl DeclaredType {
    pub fn plain(ty: SqlType) -> DeclaredType {
        DeclaredType::Value(ty.into(), None)
    }

    /// Returns the OID that the system catalogs show.
    pub fn oid(self) -> u32 {
        match self {
            DeclaredType::Value(_, Some(Oid(oid))) | DeclaredType::Pseudo(oid) => oid,
            DeclaredType::Value(ty, None) => type_oid(ty),
        }
    }

    pub fn is_polymorphic(self) -> bool {
        matches!(self, DeclaredType::Pseudo(_)) && self != TRIGGER
    }

    pub fn domain(self) -> Option<Oid> {
        match self {
            DeclaredType::Value(_, domain) => domain,
            DeclaredType::Pseudo(_) => None,
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Parameter {
    pub name: Option<String>,
    pub mode: ParameterMode,
    pub ty: DeclaredType,
    /// The default as SQL text, with qualified names.
    pub default: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Language {
    Sql,
    PlPgSql,
}

impl Language {
    pub fn named(name: &str) -> Result<Language, PlanError> {
        match name.to_ascii_lowercase().as_str() {
            "sql" => Ok(Language::Sql),
            "plpgsql" => Ok(Language::PlPgSql),
            _ => Err(PlanError::unsupported(
                format!("language \"{name}\" is not supported"),
                "Write the code in sql or plpgsql.",
            )),
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Language::Sql => "sql",
            Language::PlPgSql => "plpgsql",
        }
    }

    pub fn oid(self) -> Oid {
        match self {
            Language::Sql => Oid(14),
            Language::PlPgSql => Oid(13_563),
        }
    }
}

/// A function or a procedure.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Routine {
    pub oid: Oid,
    pub schema: Oid,
    pub owner: Oid,
    pub name: String,
    pub is_procedure: bool,
    pub parameters: Vec<Parameter>,
    /// `record` if the result consists of several output parameters.
    pub returns: DeclaredType,
    pub returns_set: bool,
    pub language: Language,
    pub form: BodyForm,
    pub body: String,
    pub options: RoutineOptions,
    /// The objects that the defaults and a body without quotes refer to. From 0.4 on, the list also
    /// has the routine itself, which shows that the privileges of the creator were checked.
    pub uses: Vec<Object>,
    pub grants: Grants,
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aggregate: Option<Box<crate::aggregates::Aggregate>>,
    #[serde(skip)]
    pub compiled: CompiledBody,
}

/// The properties that ALTER FUNCTION can change.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RoutineOptions {
    pub volatility: RoutineVolatility,
    pub is_strict: bool,
    pub is_security_definer: bool,
    pub is_leakproof: bool,
    /// The letter of `pg_proc.proparallel`.
    pub parallel: char,
    pub cost: f32,
    pub rows: f32,
    /// The SET clauses.
    pub settings: Vec<(String, String)>,
}

impl Default for RoutineOptions {
    fn default() -> RoutineOptions {
        RoutineOptions {
            volatility: RoutineVolatility::Volatile,
            is_strict: false,
            is_security_definer: false,
            is_leakproof: false,
            parallel: 'u',
            cost: 100.0,
            rows: 1000.0,
            settings: Vec::new(),
        }
    }
}

/// Caches the compiled body. A clone is empty, because a routine is cloned to be changed.
#[derive(Debug, Default)]
pub struct CompiledBody(OnceLock<Result<Box<dyn HiddenProgram>, PlanError>>);

/// Hides the syntax trees of a program. Otherwise the compiler proves `Send` for the whole SQL
/// syntax again for each future that holds a catalog, which takes seconds.
trait HiddenProgram: std::fmt::Debug + Send + Sync {
    fn program(&self) -> &Arc<Program>;
}

impl HiddenProgram for Arc<Program> {
    fn program(&self) -> &Arc<Program> {
        self
    }
}

impl Clone for CompiledBody {
    fn clone(&self) -> CompiledBody {
        CompiledBody::default()
    }
}

impl Routine {
    /// Returns the types of the parameters and of the result with their domains, except pseudo-types.
    pub fn signature_types(&self) -> impl Iterator<Item = (TypeMod, Option<Oid>)> {
        self.parameters.iter().map(|it| it.ty).chain([self.returns]).filter_map(|ty| match ty {
            DeclaredType::Value(ty, domain) => Some((ty, domain)),
            DeclaredType::Pseudo(_) => None,
        })
    }

    /// Returns the procedure that a DO block stands for.
    pub fn anonymous(body: &str) -> Routine {
        Routine {
            oid: Oid::INVALID,
            schema: Oid::INVALID,
            owner: Oid::INVALID,
            name: "inline_code_block".to_owned(),
            is_procedure: false,
            parameters: Vec::new(),
            returns: DeclaredType::plain(SqlType::Void),
            returns_set: false,
            language: Language::PlPgSql,
            form: BodyForm::Quoted,
            body: body.to_owned(),
            options: RoutineOptions::default(),
            uses: Vec::new(),
            grants: Grants::default(),
            aggregate: None,
            compiled: CompiledBody::default(),
        }
    }

    pub fn word(&self) -> &'static str {
        if self.is_procedure { "procedure" } else { "function" }
    }

    pub fn is_volatile(&self) -> bool {
        self.options.volatility == RoutineVolatility::Volatile
    }

    /// Returns true for a body in SQL that PostgreSQL parses again for each calling statement.
    pub fn is_parsed_per_call(&self) -> bool {
        self.language == Language::Sql && self.form == BodyForm::Quoted
    }

    /// Returns true if the body may have a constant such as 'now', whose value changes between calls.
    pub fn has_relative_time(&self) -> bool {
        let body = self.body.to_ascii_lowercase();
        let is_name = |it: char| it.is_alphabetic() || it == '_' || it == '(';
        self.is_parsed_per_call()
            && body.contains(['\'', '$'])
            && body
                .split(|it| !is_name(it))
                .any(|it| ["now", "today", "tomorrow", "yesterday"].contains(&it))
    }

    /// Returns the parameters that identify the routine.
    pub fn inputs(&self) -> impl Iterator<Item = &Parameter> + Clone {
        self.parameters.iter().filter(|it| it.mode.is_input())
    }

    pub fn outputs(&self) -> impl Iterator<Item = &Parameter> + Clone {
        self.parameters.iter().filter(|it| it.mode.is_output())
    }

    /// Returns the parameters for which a call has arguments. CALL also lists the outputs.
    pub fn passed(&self) -> impl Iterator<Item = &Parameter> + Clone {
        self.parameters.iter().filter(|it| self.is_procedure || it.mode.is_input())
    }

    /// True if the output parameters are the fields of the result.
    pub fn returns_outputs(&self) -> bool {
        self.outputs().count() > usize::from(!self.is_procedure)
    }

    pub fn has_same_inputs(&self, other: &Routine) -> bool {
        self.inputs().map(|it| it.ty.oid()).eq(other.inputs().map(|it| it.ty.oid()))
    }

    /// Returns the compiled body.
    pub fn program(&self) -> Result<&Arc<Program>, PlanError> {
        match self.compiled.0.get_or_init(|| Ok(Box::new(Arc::new(self.compile()?)))) {
            Ok(hidden) => Ok(hidden.program()),
            Err(error) => Err(error.clone()),
        }
    }

    fn compile(&self) -> Result<Program, PlanError> {
        let parameters = self.parameters.iter().map(|it| HeaderParameter {
            name: it.name.as_deref(),
            is_input: it.mode.is_input(),
            is_output: it.mode.is_output(),
            may_be_row: !matches!(it.ty, DeclaredType::Value(ty, _) if ty.ty != SqlType::Record),
        });
        let result = match self.returns {
            _ if self.is_procedure => ResultKind::Procedure,
            _ if self.returns_set => ResultKind::Set,
            TRIGGER => ResultKind::Trigger,
            returns if returns == DeclaredType::plain(SqlType::Void) => ResultKind::Void,
            _ => ResultKind::Value,
        };
        let header = Header { name: &self.name, parameters: parameters.collect(), result };
        let mut program = match self.language {
            Language::PlPgSql => plpgsql::compile(&self.body, &header)?,
            Language::Sql => {
                let is_standard = self.form != BodyForm::Quoted;
                let mut program = plpgsql::compile_sql(&self.body, &header, is_standard)?;
                program.resolved_in =
                    Some(self.oid).filter(|it| is_standard && *it != Oid::INVALID);
                program
            }
        };
        program.is_polymorphic = self.is_polymorphic();
        Ok(program)
    }

    #[doc(hidden)]
    pub fn is_polymorphic(&self) -> bool {
        self.parameters.iter().any(|it| it.ty.is_polymorphic())
    }
}

impl Catalog {
    pub fn put_routine(&mut self, routine: Routine) {
        self.insert_routine(Arc::new(routine));
    }

    pub fn insert_routine(&mut self, routine: Arc<Routine>) {
        self.take_routine(routine.oid);
        self.routine_names.insert((routine.name.clone(), routine.oid), routine.schema);
        self.routines.insert(routine.oid, routine);
    }

    pub fn remove_routine(&mut self, oid: Oid) {
        self.take_routine(oid);
        self.remove_comments(oid);
    }

    pub(crate) fn take_routine(&mut self, oid: Oid) {
        if let Some(old) = self.routines.remove(&oid) {
            self.routine_names.remove(&(old.name.clone(), oid));
        }
    }

    /// Returns the routines of this name in all schemas.
    pub fn routines_named<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Arc<Routine>> {
        let found = self.routine_names.iter_from((name.to_owned(), Oid::INVALID));
        found
            .take_while(move |(key, _)| key.0 == name)
            .filter_map(|(key, _)| self.routines.get(&key.1))
    }
}

impl Namespace {
    /// Returns the visible routines of a name, in the order of the search path. As in
    /// PostgreSQL, a temporary routine is found only with its schema.
    pub fn routines(&self, schema: Option<&str>, name: &str) -> Vec<Arc<Routine>> {
        if self.catalog.routines.is_empty() {
            return Vec::new();
        }
        let path = self.search_path.iter().map(String::as_str).filter(|it| *it != TEMPORARY_SCHEMA);
        let schemas: Vec<&str> = schema.map_or_else(|| path.collect(), |schema| vec![schema]);
        let mut found: Vec<Arc<Routine>> = Vec::new();
        for schema in schemas.into_iter().filter_map(|it| self.catalog.schema_by_name(it)) {
            for routine in self.catalog.routines_named(name).filter(|it| it.schema == schema.oid) {
                if !found.iter().any(|it| it.has_same_inputs(routine)) {
                    found.push(routine.clone());
                }
            }
        }
        found
    }
}
