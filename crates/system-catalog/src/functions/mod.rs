//! Implements the SQL functions that read the catalog: definitions, names, visibility, privileges,
//! sizes, comments and sequences.
//!
//! `call` dispatches on the signature's name. It passes unknown names to the session
//! (`SessionInfo::call_other`).

use std::time::Duration;

use cortex_errors::client::SHARD_DOWN_HINT;
use cortex_functions::session::Stop;
use cortex_planner::catalog::edit::{TEMPORARY_SCHEMA, class};
use cortex_shard_api::{
    Datum, Oid, ShardError, ShardId, SqlType, ValueError, ValueErrorKind, value::ArrayValue,
};

use super::{administration, relations};
use crate::session_info::SessionInfo;

mod acl;

mod names;

mod procedures;

mod routines;

mod definitions;

mod privileges;

mod partitions;
mod publications;
mod schema_objects;

mod sequences;

mod sizes;

mod statistics;

mod updatable;

mod waiting;

pub mod advisory;

#[doc(hidden)]
pub use sequences::reserve_values;
pub use waiting::wait_for;

type Result<T> = std::result::Result<T, ValueError>;

/// The context and arguments of one function call.
pub(crate) struct Call<'a> {
    session: &'a dyn SessionInfo,
    signature: &'a str,
    args: &'a [Datum],
}

/// Executes a function that depends on the catalog or the session.
pub fn call(session: &dyn SessionInfo, signature: &str, args: &[Datum]) -> Result<Datum> {
    let call = Call { session, signature, args };
    let name = signature.split('(').next().unwrap_or(signature);
    if let Some(answer) = call.by_name(name) {
        return answer;
    }
    session.call_other(signature, args).unwrap_or_else(|| {
        Err(ValueError::new(
            ValueErrorKind::Unsupported,
            format!("function {signature} is not supported"),
        ))
    })
}

impl Call<'_> {
    fn by_name(&self, name: &str) -> Option<Result<Datum>> {
        if let Some(answer) = self.about_routine(name) {
            return Some(Ok(answer));
        }
        if name.starts_with("has_") || name == "pg_has_role" {
            return Some(self.privilege(name));
        }
        Some(match name {
            "text" => self.name_of_object(),
            "regclass" | "regtype" | "regproc" | "regprocedure" | "regoper" | "regoperator"
            | "regnamespace" | "regrole" | "regcollation" | "regconfig" | "regdictionary" => {
                self.object_of_name(name).map(|oid| Datum::Oid(oid.0))
            }
            "to_regclass" | "to_regtype" | "to_regproc" | "to_regprocedure" | "to_regoper"
            | "to_regoperator" | "to_regnamespace" | "to_regrole" | "to_regcollation" => {
                self.object_if_any(name.trim_start_matches("to_"))
            }
            "acldefault" => self.default_rights(),
            // Statistics are read again by every scan.
            "pg_stat_clear_snapshot" => Ok(Datum::Text("".into())),
            "pg_stat_reset" | "pg_stat_statements_reset" => self.reset_statistics(name),
            "makeaclitem" => self.make_acl_item(),
            "nextval" => self.nextval(),
            "currval" => self.currval(),
            "lastval" => self.lastval(),
            "setval" => self.setval(),
            "pg_sequence_last_value" => self.sequence_last_value(),
            "cortex_sequence_state" => self.sequence_state(),
            "pg_get_serial_sequence" => self.serial_sequence(),
            "pg_get_indexdef"
            | "pg_get_constraintdef"
            | "pg_get_expr"
            | "pg_get_statisticsobjdef"
            | "pg_get_statisticsobjdef_columns"
            | "pg_get_viewdef"
            | "pg_get_ruledef" => self.definition(name),
            "pg_get_function_arguments" | "pg_get_function_identity_arguments" => {
                let oid = self.oid(0).unwrap_or_default();
                Ok(maybe_text(procedures::arguments(oid, name.contains("identity"))))
            }
            "pg_get_function_result" => {
                Ok(maybe_text(procedures::result(self.oid(0).unwrap_or_default())))
            }
            "pg_get_functiondef" => {
                procedures::definition(self.oid(0).unwrap_or_default()).map(maybe_text)
            }
            // Objects of these kinds do not exist, so there is nothing to print.
            "pg_get_triggerdef" | "pg_get_function_sqlbody" | "pg_get_function_arg_default" => {
                Ok(Datum::Null)
            }
            "pg_get_partkeydef"
            | "pg_get_partition_constraintdef"
            | "pg_partition_ancestors"
            | "pg_partition_root"
            | "pg_partition_tree" => Ok(self.about_partitions(name)),
            "pg_statistics_obj_is_visible" => Ok(self.statistics_are_visible()),
            "pg_table_is_visible" => self.table_is_visible(),
            "pg_type_is_visible" => Ok(self.type_is_visible()),
            "pg_function_is_visible"
            | "pg_operator_is_visible"
            | "pg_opclass_is_visible"
            | "pg_opfamily_is_visible"
            | "pg_conversion_is_visible"
            | "pg_ts_parser_is_visible"
            | "pg_ts_template_is_visible" => Ok(Datum::Bool(self.is_in_sight())),
            "pg_collation_is_visible" | "pg_ts_config_is_visible" | "pg_ts_dict_is_visible" => {
                Ok(Datum::Bool(self.schema_object_is_visible()))
            }
            "obj_description" => self.description(0),
            "shobj_description" => self.description(0),
            "col_description" => self.column_description(),
            "pg_get_userbyid" => self.user_by_id(),
            "pg_describe_object" => self.describe_object(),
            "current_schema" => Ok(maybe_text(self.schemas(false).into_iter().next())),
            "current_schemas" => {
                let implicit = matches!(self.args.first(), Some(Datum::Bool(true)));
                Ok(name_array(self.schemas(implicit)))
            }
            "current_user" | "current_role" | "user" => Ok(text(self.session.current_user())),
            "session_user" => Ok(text(self.session.session_user())),
            "current_database" | "current_catalog" => {
                let catalog = self.session.catalog();
                Ok(maybe_text(catalog.database_name(catalog.current_database())))
            }
            "current_setting" => self.current_setting(),
            "set_config" => self.set_config(),
            "pg_client_encoding" => Ok(maybe_text(self.session.setting("client_encoding"))),
            "pg_backend_pid" => Ok(Datum::Int4(self.session.process_id())),
            "pg_relation_size" | "pg_table_size" | "pg_indexes_size" | "pg_total_relation_size" => {
                self.relation_size(name)
            }
            "pg_database_size" | "pg_tablespace_size" => self.database_size(),
            "column_to_column_name" => self.column_of_partkey(),
            "pg_relation_filenode" => self.relation_filenode(),
            "pg_tablespace_location" => Ok(text("")),
            "pg_relation_is_publishable" => Ok(self.is_publishable()),
            "pg_get_publication_tables" => self.publication_tables(),
            "pg_get_replica_identity_index" => Ok(self.replica_identity_index()),
            "row_security_active" => self.row_security_active(),
            "pg_index_column_has_property" => {
                Ok(self.index_column_has_property().map_or(Datum::Null, Datum::Bool))
            }
            "get_current_ts_config" => self.current_search_configuration(),
            "pg_relation_is_updatable" => Ok(self.relation_is_updatable()),
            "pg_column_is_updatable" => Ok(self.column_is_updatable()),
            "pg_is_other_temp_schema" => Ok(Datum::Bool(false)),
            "pg_my_temp_schema" => {
                let catalog = self.session.catalog();
                let schema = catalog.schema_by_name(TEMPORARY_SCHEMA);
                Ok(Datum::Oid(schema.map_or(0, |schema| schema.oid.0)))
            }

            // Scans are not counted.
            "pg_stat_get_numscans" => Ok(Datum::Null),
            _ => return None,
        })
    }

    /// Returns true if the search path finds an object other than a relation.
    fn is_in_sight(&self) -> bool {
        let oid = self.oid(0).unwrap_or_default();
        let schema = match administration::by_oid(oid) {
            Some(function) => function.schema,
            None if Oid::EXTENSIONS.contains(&oid.0) => "public",
            None => return true,
        };
        schema == "pg_catalog" || self.session.search_path().iter().any(|it| it == schema)
    }

    fn oid(&self, position: usize) -> Option<Oid> {
        match self.args.get(position)? {
            Datum::Oid(oid) => Some(Oid(*oid)),
            Datum::Int4(oid) => Some(Oid(*oid as u32)),
            Datum::Int8(oid) => u32::try_from(*oid).ok().map(Oid),
            _ => None,
        }
    }

    fn text(&self, position: usize) -> Option<&str> {
        match self.args.get(position)? {
            Datum::Text(text) => Some(text),
            _ => None,
        }
    }

    fn boolean(&self, position: usize) -> bool {
        matches!(self.args.get(position), Some(Datum::Bool(true)))
    }

    fn integer(&self, position: usize) -> Option<i64> {
        match self.args.get(position)? {
            Datum::Int2(value) => Some((*value).into()),
            Datum::Int4(value) => Some((*value).into()),
            Datum::Int8(value) => Some(*value),
            _ => None,
        }
    }

    /// Returns the existing schemas of the search path, with pg_catalog first if it is implied.
    fn schemas(&self, implicit: bool) -> Vec<String> {
        let catalog = self.session.catalog();
        let path = self.session.search_path();
        let listed = path.iter().any(|schema| schema == "pg_catalog");
        let mut schemas = Vec::new();
        if implicit && !listed {
            schemas.push("pg_catalog".to_owned());
        }
        let is_shown = |name: &String| {
            let exists = catalog.schema_by_name(name).is_some();
            if name != TEMPORARY_SCHEMA {
                return exists;
            }
            match self.session.temporary_schema_position() {
                // New relations go there, and the first one creates the schema.
                Some(0) => true,
                listed => exists && (implicit || listed.is_some()),
            }
        };
        schemas.extend(path.into_iter().filter(is_shown));
        schemas
    }

    /// Citus's `column_to_column_name`: decodes `pg_dist_partition.partkey`.
    fn column_of_partkey(&self) -> Result<Datum> {
        let (catalog, key) = (self.session.catalog(), self.text(1).unwrap_or_default());
        let number = key.split(' ').skip_while(|it| *it != ":varattno").nth(1);
        let at = number.and_then(|it| it.parse::<usize>().ok()?.checked_sub(1));
        let table = catalog.tables.get(&self.oid(0).unwrap_or_default());
        match at.zip(table).and_then(|(at, table)| table.descriptor.columns.get(at)) {
            Some(column) => Ok(text(column.name.as_str())),
            None => Err(ValueError::new(
                ValueErrorKind::InvalidParameter,
                "the text does not describe a column of the table",
            )
            .with_hint("Pass logicalrelid and partkey of one row of pg_dist_partition.")),
        }
    }

    fn current_setting(&self) -> Result<Datum> {
        let name = self.text(0).unwrap_or_default();
        match self.session.setting(name) {
            Some(value) => Ok(text(value)),
            None if self.boolean(1) => Ok(Datum::Null),
            None => Err(ValueError::new(
                ValueErrorKind::UndefinedObject,
                format!("unrecognized configuration parameter \"{name}\""),
            )),
        }
    }

    fn set_config(&self) -> Result<Datum> {
        let Some(name) = self.text(0) else {
            return Err(ValueError::new(
                ValueErrorKind::NullNotAllowed,
                "SET requires parameter name",
            ));
        };
        let value = self.text(1).unwrap_or_default();
        self.session.set_setting(name, value, self.boolean(2)).map(text)
    }

    fn user_by_id(&self) -> Result<Datum> {
        let oid = self.oid(0).unwrap_or_default();
        let catalog = self.session.catalog();
        Ok(match catalog.role(oid) {
            Some(role) => text(&role.name),
            None => text(format!("unknown (OID={oid})")),
        })
    }

    /// `obj_description(oid, catalog)`, `obj_description(oid)`.
    fn description(&self, column: i32) -> Result<Datum> {
        let object = self.oid(0).unwrap_or_default();
        // A catalog that does not exist has no comments.
        let wanted = match self.text(1) {
            Some(name) => match relations::facts::relation("pg_catalog", name) {
                Some(class) => Some(class.oid),
                None => return Ok(Datum::Null),
            },
            None => None,
        };
        let catalog = self.session.catalog();
        let mut found = catalog.own_comments_on(object).filter(|(key, _)| {
            key.column == column && wanted.is_none_or(|class| class == key.class)
        });
        if let Some((_, comment)) = found.next() {
            return Ok(text(comment));
        }
        Ok(maybe_text(
            names::builtin_description(object, wanted).filter(|_| !catalog.has_extension(object)),
        ))
    }

    fn column_description(&self) -> Result<Datum> {
        let object = self.oid(0).unwrap_or_default();
        let column = self.integer(1).unwrap_or_default() as i32;
        let catalog = self.session.catalog();
        let mut found = catalog
            .own_comments_on(object)
            .filter(|(key, _)| key.class == class::RELATION && key.column == column);
        Ok(maybe_text(found.next().map(|(_, comment)| comment)))
    }
}

/// Waits at most `limit` for a shard's response, from inside a plan.
fn ask<T: Send + 'static>(
    shard: ShardId,
    limit: Duration,
    answer: impl Future<Output = std::result::Result<T, ShardError>> + Send + 'static,
) -> std::result::Result<T, ShardError> {
    wait_for(answer, Some(limit), &Stop::default()).unwrap_or_else(|| Err(silent(shard, limit)))
}

fn silent(shard: ShardId, limit: Duration) -> ShardError {
    let reason = format!("it did not answer within {} s", limit.as_secs());
    ShardError::Unavailable { shard, reason }
}

/// Converts a shard error to a function error.
fn shard_error(error: ShardError) -> ValueError {
    match error {
        ShardError::Value(error) => error,
        ShardError::NotLeader { .. } => {
            ValueError::new(ValueErrorKind::ShardUnavailable, error.to_string())
        }
        ShardError::Unavailable { .. } => {
            ValueError::new(ValueErrorKind::ShardUnavailable, error.to_string())
                .with_hint(SHARD_DOWN_HINT)
        }
        other => ValueError::new(ValueErrorKind::Internal, other.to_string()),
    }
}

fn text(text: impl AsRef<str>) -> Datum {
    Datum::Text(text.as_ref().into())
}

fn maybe_text(value: Option<impl AsRef<str>>) -> Datum {
    value.map_or(Datum::Null, text)
}

fn name_array(names: Vec<String>) -> Datum {
    Datum::Array(Box::new(ArrayValue::flat(SqlType::Name, names.into_iter().map(text).collect())))
}
