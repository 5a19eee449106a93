//! Names of objects in printed SQL. A name has its schema unless the reader's search path finds
//! that same object without it.

use std::cell::RefCell;

use cortex_functions::registry::{self, Form, ResolveError};
use cortex_shard_api::{
    Oid, SqlType, TypeMod,
    collation::Collation,
    value::{row_type::RowTypeId, text, text_search::object_oid},
};

use super::quote;
use crate::{
    bind::routines::signature::{arg_type, precedes_built_ins},
    catalog::{
        Catalog, UserType,
        edit::TEMPORARY_SCHEMA,
        routines::{DeclaredType, ParameterMode, Routine},
        schema_objects::ObjectClass,
    },
};

thread_local! {
    /// The search path of the reader. Messages are printed for the default path.
    static SEARCH_PATH: RefCell<Vec<String>> = RefCell::new(vec!["public".to_owned()]);
}

/// Runs `work` so that it prints names for a session with this search path.
pub fn with_search_path<T>(path: Vec<String>, work: impl FnOnce() -> T) -> T {
    // A cancellation unwinds through `work`.
    struct Restore(Vec<String>);
    impl Drop for Restore {
        fn drop(&mut self) {
            SEARCH_PATH.set(std::mem::take(&mut self.0));
        }
    }
    let _restore = Restore(SEARCH_PATH.replace(path));
    work()
}

/// Runs `work` so that it prints names for an empty search path, as in a dump, or else for the
/// default path.
pub fn with_schemas<T>(names_schemas: bool, work: impl FnOnce() -> T) -> T {
    with_search_path(Vec::from_iter((!names_schemas).then(|| "public".to_owned())), work)
}

/// Returns the qualifier that the objects of extensions need. They are in `public`.
pub(super) fn extension_prefix() -> &'static str {
    if SEARCH_PATH.with_borrow(|path| path.iter().any(|it| it == "public")) {
        ""
    } else {
        "public."
    }
}

pub(super) fn qualified(catalog: &Catalog, schema: Oid, name: &str) -> String {
    match catalog.schemas.get(&schema) {
        Some(schema) => format!("{}.{}", quote(&schema.name), quote(name)),
        None => quote(name),
    }
}

/// Returns a name that no earlier schema of the search path hides.
fn shortest(catalog: &Catalog, schema: Oid, name: &str, has_name: impl Fn(Oid) -> bool) -> String {
    let first = SEARCH_PATH.with_borrow(|path| {
        let mut schemas = path.iter().filter_map(|it| Some(catalog.schema_by_name(it)?.oid));
        schemas.find(|it| *it == schema || has_name(*it))
    });
    if first == Some(schema) { quote(name) } else { qualified(catalog, schema, name) }
}

pub(super) fn relation(catalog: &Catalog, schema: Oid, name: &str) -> String {
    shortest(catalog, schema, name, |it| catalog.names.contains_key(&(it, name.to_owned())))
}

/// Returns the name of a user's collation, operator or text search object.
pub fn schema_object_name(catalog: &Catalog, oid: Oid) -> Option<String> {
    let object = catalog.schema_objects.get(&oid)?;
    let (class, name) = (object.class(), object.name.as_str());
    let is_built_in = |ty| matches!(object_oid(ty, name), Some(Ok(_)));
    let is_hidden = match class {
        ObjectClass::Operator => {
            return object.operator().map(|it| {
                let [left, right] = it.operands.map(|ty| super::routine::type_name(catalog, ty));
                format!("{}({left},{right})", it.symbol)
            });
        }
        ObjectClass::Collation => Collation::by_name(name).is_some(),
        ObjectClass::SearchConfiguration => is_built_in(SqlType::Regconfig),
        ObjectClass::SearchDictionary => is_built_in(SqlType::Regdictionary),
    };
    let has_name = |schema| catalog.schema_object_by_name(class, schema, name).is_some();
    Some(match is_hidden {
        true => qualified(catalog, object.schema, name),
        false => shortest(catalog, object.schema, name, has_name),
    })
}

pub fn collation_name(catalog: &Catalog, collation: Collation) -> String {
    schema_object_name(catalog, Oid(collation.oid())).unwrap_or_else(|| quote(collation.name()))
}

/// Returns the name of a user's type or of a relation's row type.
pub(crate) fn user_type(catalog: &Catalog, schema: Oid, name: &str) -> String {
    if registry::type_by_name(name).is_some() {
        return qualified(catalog, schema, name);
    }
    shortest(catalog, schema, name, |it| {
        catalog.type_by_name(it, name).is_some()
            || catalog.names.contains_key(&(it, name.to_owned()))
    })
}

pub(crate) fn value_type(catalog: &Catalog, ty: TypeMod) -> String {
    let element = ty.ty.element().unwrap_or(ty.ty);
    let own = match element.user_oid() {
        Some(oid) => catalog.types.get(&oid).map(|it| (it.schema, it.name.as_str())),
        None => catalog.row_type_name(ty),
    };
    match own {
        Some((schema, name)) => {
            user_type(catalog, schema, name) + if element == ty.ty { "" } else { "[]" }
        }
        None if element.is_of_extension() => {
            format!("{}{}", extension_prefix(), text::type_name(ty))
        }
        None => text::type_name(ty),
    }
}

/// Returns the name of a user's type, of a row type, or of an array of either.
pub(super) fn type_with_oid(catalog: &Catalog, oid: Oid) -> Option<String> {
    let Some(ty) = catalog.type_by_oid(oid) else {
        return catalog.row_type_by_oid(oid.0).map(|it| value_type(catalog, it));
    };
    Some(type_or_array(catalog, ty, oid != ty.oid))
}

/// Returns the name of a user's type, or of its array type.
pub(super) fn type_or_array(catalog: &Catalog, ty: &UserType, is_array: bool) -> String {
    user_type(catalog, ty.schema, &ty.name) + if is_array { "[]" } else { "" }
}

/// Returns the name of a user's routine in a call with arguments of these types.
pub(super) fn routine(catalog: &Catalog, routine: &Routine, args: &[SqlType]) -> String {
    match matches!(unqualified_call(catalog, &routine.name, args), Ok(Some(it)) if it == routine.oid)
    {
        true => quote(&routine.name),
        false => qualified(catalog, routine.schema, &routine.name),
    }
}

/// Returns the name of a routine before the list of its parameter types.
pub(super) fn declared_routine(catalog: &Catalog, routine: &Routine) -> String {
    shortest(catalog, routine.schema, &routine.name, |schema| {
        catalog
            .routines_named(&routine.name)
            .any(|it| it.schema == schema && it.has_same_inputs(routine))
    })
}

/// Returns the qualifier that a built-in function needs in a call with arguments of these types.
pub(super) fn function_prefix(catalog: &Catalog, name: &str, args: &[SqlType]) -> &'static str {
    let is_of_extension =
        registry::is_of_extension(name) || registry::selects_extension(name, args);
    // `args` does not say which row type a record has.
    let takes_named_row = |it: &Routine| {
        it.inputs()
            .any(|it| matches!(it.ty, DeclaredType::Value(ty, _) if RowTypeId::of(ty).is_some()))
    };
    let is_hidden = args.contains(&SqlType::Record)
        && catalog.routines_named(name).any(|it| takes_named_row(it))
        || matches!(
            unqualified_call(catalog, name, args),
            Ok(Some(_)) | Err(ResolveError::Ambiguous(_))
        );
    match (is_of_extension, is_hidden) {
        (true, false) => extension_prefix(),
        (true, true) => "public.",
        (false, false) => "",
        (false, true) => "pg_catalog.",
    }
}

/// Returns the user's routine that the reader would call by this name.
fn unqualified_call(
    catalog: &Catalog,
    name: &str,
    args: &[SqlType],
) -> Result<Option<Oid>, ResolveError> {
    if catalog.routines_named(name).next().is_none() {
        return Ok(None);
    }
    let path = SEARCH_PATH.with_borrow(Vec::clone);
    let (mut routines, mut forms): (Vec<&Routine>, _) = (Vec::new(), Vec::new());
    for schema in
        path.iter().filter(|it| *it != TEMPORARY_SCHEMA).filter_map(|it| catalog.schema_by_name(it))
    {
        for routine in catalog.routines_named(name).filter(|it| it.schema == schema.oid) {
            if let Some(form) = form(routine, args)
                && !routines.iter().any(|it| it.has_same_inputs(routine))
            {
                routines.push(routine);
                forms.push(form);
            }
        }
    }
    let n_leading = routines.iter().take_while(|it| precedes_built_ins(catalog, &path, it)).count();
    if forms.is_empty() {
        return Ok(None);
    }
    let chosen = registry::choose_overload_in_path(name, &forms, Some(n_leading), args)?;
    Ok(chosen.map(|at| routines[at].oid))
}

/// Returns the parameter types of a routine for these positional arguments.
fn form(routine: &Routine, args: &[SqlType]) -> Option<Form> {
    let variadic = routine.passed().find(|it| it.mode == ParameterMode::Variadic);
    let types = args.iter().enumerate().map(|(at, given)| {
        let parameter = routine.passed().nth(at).or(variadic)?;
        let is_element = parameter.mode == ParameterMode::Variadic && given.element().is_none();
        let ty = arg_type(parameter.ty);
        Some((if is_element { ty.variadic_element() } else { ty }, parameter.ty.domain()))
    });
    let is_complete = routine.passed().skip(args.len()).all(|it| it.default.is_some());
    types.collect::<Option<Form>>().filter(|_| is_complete)
}
