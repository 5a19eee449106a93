//! CREATE TYPE ... AS RANGE, with the multirange type and the constructors of both.

use cortex_functions::quoting::in_quotes;
use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{TypeDefinition, UserType, naming::NAME_BYTES_MAX, routines::DeclaredType},
};
use cortex_shard_api::{Oid, SqlType, types::RangeType};
use cortex_sql_parser::{
    ddl::{CreateRange, DdlCommand, QualifiedName},
    ddl_from_tokens, tokenize,
};

use super::{Ddl, table::check_ordered};

/// The offset of a multirange type's OID from that of its range type.
const MULTIRANGE: u32 = 2;

fn multirange_name(range: &str) -> String {
    let mut name = match range.contains("range") {
        true => range.replacen("range", "multirange", 1),
        false => format!("{}_multirange", &range[..range.floor_char_boundary(NAME_BYTES_MAX - 11)]),
    };
    name.truncate(name.floor_char_boundary(NAME_BYTES_MAX));
    name
}

impl Ddl<'_> {
    pub(crate) fn create_range(&mut self, command: &CreateRange) -> Result<(), PlanError> {
        self.require_version(SqlType::Range(RangeType::Int4).since(), "a range type")?;
        let subtype = match self.declared_type(&command.subtype)? {
            DeclaredType::Value(ty, None) => ty.ty,
            _ => SqlType::Record,
        };
        let oid = self.range_oid(subtype)?;
        let schema = Some(self.creation_schema(&command.name)?.name.clone());
        let range = QualifiedName { schema, ..command.name.clone() };
        let multirange = match &command.multirange {
            Some(name) => QualifiedName {
                schema: Some(self.creation_schema(name)?.name.clone()),
                ..name.clone()
            },
            None => QualifiedName { name: multirange_name(&range.name), ..range.clone() },
        };
        let types = [(oid, &range), (Oid(oid.0 + MULTIRANGE), &multirange)];
        for (oid, name) in types {
            self.put_type_with_oid(oid, name, TypeDefinition::Range { constructors: Vec::new() })?;
        }
        let [range, multirange] = [&range, &multirange].map(|it| {
            format!(
                "{}.{}",
                in_quotes(it.schema.as_deref().unwrap_or_default()),
                in_quotes(&it.name)
            )
        });
        let bound = match subtype {
            SqlType::Array(element) => format!("pg_catalog.{}[]", element.catalog_name()),
            ty => format!("pg_catalog.{}", in_quotes(ty.catalog_name())),
        };
        let of_bounds =
            |flags| format!("RETURN pg_catalog.cortex_range(NULL::{range}, $1, $2, {flags})");
        let of_ranges =
            format!("STRICT RETURN pg_catalog.cortex_multirange(NULL::{multirange}, $1)");
        self.add_constructors(
            types[0].0,
            &range,
            [
                (format!("{bound}, {bound}"), of_bounds("'[)'")),
                (format!("{bound}, {bound}, text"), of_bounds("$3")),
            ],
        )?;
        self.add_constructors(
            types[1].0,
            &multirange,
            [
                (String::new(), format!("RETURN '{{}}'::{multirange}")),
                (range.clone(), of_ranges.clone()),
                (format!("VARIADIC {range}[]"), of_ranges),
            ],
        )?;
        if command.difference.is_some() {
            self.notice("00000", "subtype_diff has no effect: indexes of ranges do not need it");
        }
        Ok(())
    }

    fn range_oid(&self, subtype: SqlType) -> Result<Oid, PlanError> {
        let scalar = subtype.element().unwrap_or(subtype);
        let is_plain = !matches!(
            scalar,
            SqlType::Record | SqlType::Range(_) | SqlType::Void | SqlType::Unknown
        ) && !scalar.is_named_by_session();
        let mut oids = RangeType::possible_oids(subtype, self.catalog.ids.oid()?.0).peekable();
        if !is_plain || oids.peek().is_none() {
            let hint = "Use a built-in type such as float8, time, inet or text.";
            return Err(PlanError::unsupported(
                "this subtype of a range type is not supported",
                hint,
            ));
        }
        check_ordered(subtype)?;
        oids.find(|it| !self.catalog.types.contains_key(it)).ok_or_else(|| {
            let message = format!("too many range types have the subtype {}", subtype.sql_name());
            PlanError::new(PlanErrorKind::TooComplex, message).with_hint("Drop one of them.")
        })
    }

    /// Creates a function of the type's name for each list of parameters and its body.
    fn add_constructors<const N: usize>(
        &mut self,
        oid: Oid,
        name: &str,
        functions: [(String, String); N],
    ) -> Result<(), PlanError> {
        for (parameters, body) in functions {
            let sql = format!(
                "CREATE FUNCTION {name}({parameters}) RETURNS {name} IMMUTABLE PARALLEL SAFE {body}"
            );
            if let DdlCommand::Routine(command) = ddl_from_tokens(&sql, tokenize(&sql)?)? {
                self.routine_command(&command)?;
            }
        }
        let ty = UserType::clone(&self.catalog.types[&oid]);
        let own = self.catalog.routines_named(&ty.name).filter(|it| it.returns.oid() == oid.0);
        let definition = TypeDefinition::Range { constructors: own.map(|it| it.oid).collect() };
        self.catalog.put_type(UserType { definition, ..ty });
        Ok(())
    }

    /// Returns a type and, for a range type, the objects that were created with it.
    pub(crate) fn with_range_parts(&self, ty: &UserType) -> Vec<Oid> {
        let multirange = self.catalog.types.get(&Oid(ty.oid.0 | MULTIRANGE));
        let multirange = multirange.filter(|_| !ty.constructors().is_empty()).map(|it| &**it);
        let types = [ty].into_iter().chain(multirange);
        types.flat_map(|it| it.constructors().iter().copied().chain([it.oid])).collect()
    }
}
