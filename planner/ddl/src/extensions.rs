//! Plans CREATE, ALTER and DROP EXTENSION.
//!
//! The objects of all extensions are built into every database. CREATE and DROP only change whether
//! the system catalogs list an extension. Some extensions are always listed.

use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{
        Table,
        built_in_extensions::{BUILT_IN_EXTENSIONS, BuiltInExtension},
    },
};
use cortex_shard_api::{SqlType, descriptor::IndexDescriptor};
use cortex_sql_parser::ddl::Drop;

use super::{Ddl, DdlNotice, inverted_index::extensions_of};

fn still_used(extension: &str) -> PlanError {
    let message = format!("cannot drop extension {extension} because other objects depend on it");
    PlanError::new(PlanErrorKind::DependentObjects, message)
}

fn available(name: &str) -> Result<BuiltInExtension, PlanError> {
    BuiltInExtension::named(name).ok_or_else(|| {
        let names = BUILT_IN_EXTENSIONS.map(|it| it.name).join(", ");
        PlanError::unsupported(
            format!("extension \"{name}\" is not available"),
            format!("These extensions are built into every database: {names}."),
        )
    })
}

impl Ddl<'_> {
    pub(crate) fn create_extension(
        &mut self,
        name: &str,
        if_not_exists: bool,
    ) -> Result<(), PlanError> {
        let BuiltInExtension { oid, description, is_optional, requires, .. } = available(name)?;
        if is_optional && !self.catalog.has_extension(oid) {
            self.catalog.put_extension(oid, Some(description));
            return requires.map_or(Ok(()), |required| self.ensure_extension(required));
        }
        let message = format!("extension \"{name}\" already exists");
        if if_not_exists {
            self.notice("42710", format!("{message}, skipping"));
            return Ok(());
        }
        // Setup scripts for a new database contain this statement.
        if name != "plpgsql" && !is_optional {
            self.notice("00000", format!("extension \"{name}\" is part of every database"));
            return Ok(());
        }
        Err(PlanError::new(PlanErrorKind::DuplicateObject, message))
    }

    /// Reports a schema or a version that the extension does not have. Neither is an error, because
    /// scripts for hosted PostgreSQL name a schema of the provider and run on earlier releases.
    pub(crate) fn report_other_options(
        &mut self,
        name: &str,
        schema: Option<&str>,
        version: Option<&str>,
    ) -> Result<(), PlanError> {
        let BuiltInExtension { schema: home, version: built_in, .. } = available(name)?;
        let mut report = |message: String, hint: &str| {
            let hint = Some(format!("Extensions are built into the server. {hint}"));
            self.notices.push(DdlNotice { code: "00000", message, detail: None, hint });
        };
        if let Some(schema) = schema.filter(|schema| *schema != home) {
            let message = format!("extension \"{name}\" is in schema \"{home}\", not \"{schema}\"");
            report(message, &format!("Do not qualify the names of its objects with \"{schema}\"."));
        }
        if let Some(version) = version.filter(|version| *version != built_in) {
            let message =
                format!("extension \"{name}\" has version \"{built_in}\", not \"{version}\"");
            report(message, "Each has one version.");
        }
        Ok(())
    }

    pub(crate) fn update_extension(&mut self, name: &str) -> Result<(), PlanError> {
        if BuiltInExtension::named(name).is_none() {
            let message = format!("extension \"{name}\" does not exist");
            return Err(PlanError::new(PlanErrorKind::UndefinedObject, message));
        }
        self.notice(
            "00000",
            format!("extension \"{name}\" is up to date: it is built into the server"),
        );
        Ok(())
    }

    /// Returns the extension of this name, unless it is optional and has not been created.
    pub(crate) fn present_extension(&self, name: &str) -> Option<BuiltInExtension> {
        BuiltInExtension::named(name)
            .filter(|it| !it.is_optional || self.catalog.has_extension(it.oid))
    }

    pub(crate) fn drop_extensions(&mut self, command: &Drop) -> Result<(), PlanError> {
        for name in command.names.iter().map(|it| it.name.as_str()) {
            let Some(extension) = self.present_extension(name) else {
                let message = format!("extension \"{name}\" does not exist");
                if !command.if_exists {
                    return Err(PlanError::new(PlanErrorKind::UndefinedObject, message));
                }
                self.notice("00000", format!("{message}, skipping"));
                continue;
            };
            if !extension.is_in_public() {
                return Err(PlanError::unsupported(
                    format!("extension \"{name}\" cannot be dropped"),
                    "It is part of every database.",
                ));
            }
            self.refuse_used_type(extension)?;
            self.refuse_used_class(extension)?;
            self.refuse_required(extension, command)?;
            self.catalog.remove_extension(extension.oid);
            // `pg_restore --clean` and reversed migrations drop `vector`.
            if !extension.is_optional {
                self.notice("00000", format!("extension \"{name}\" is part of every database"));
            }
        }
        Ok(())
    }

    /// Creates the extensions that the indexes of a restored table need.
    pub(crate) fn restore_extensions(&mut self, table: &Table) -> Result<(), PlanError> {
        let mut names = table.descriptor.public_indexes().flat_map(|it| extensions_of(table, it));
        names.try_for_each(|name| self.ensure_extension(name))
    }

    fn ensure_extension(&mut self, name: &str) -> Result<(), PlanError> {
        match self.catalog.has_extension_named(name) {
            true => Ok(()),
            false => self.create_extension(name, false),
        }
    }

    /// Fails with 2BP01 if an extension that the command leaves requires this one.
    fn refuse_required(
        &self,
        extension: BuiltInExtension,
        command: &Drop,
    ) -> Result<(), PlanError> {
        let remains = |other: &BuiltInExtension| {
            self.catalog.has_extension(other.oid)
                && command.names.iter().all(|it| it.name != other.name)
        };
        let Some(dependent) = extension.dependents().find(remains) else { return Ok(()) };
        let (dependent, extension) = (dependent.name, extension.name);
        Err(still_used(extension)
            .with_detail(format!("extension {dependent} depends on extension {extension}"))
            .with_hint(format!("Drop {dependent} first.")))
    }

    /// Fails with 2BP01 if an index has an operator class of this extension.
    fn refuse_used_class(&self, extension: BuiltInExtension) -> Result<(), PlanError> {
        let name = extension.name;
        let uses = |table: &Table, index: &IndexDescriptor| {
            extensions_of(table, index).contains(&name) || extension.is_method_of(table, index.oid)
        };
        let mut tables = self.catalog.tables.values();
        let used =
            tables.find_map(|it| it.descriptor.public_indexes().find(|index| uses(it, index)));
        let Some(index) = used else { return Ok(()) };
        let detail = format!("index {} depends on an operator class of {name}", index.name);
        Err(still_used(name).with_detail(detail).with_hint("Drop the indexes first."))
    }

    /// Fails with 2BP01 if a column has a type of this extension, or of one that requires it.
    fn refuse_used_type(&self, extension: BuiltInExtension) -> Result<(), PlanError> {
        let is_of = |ty: SqlType| {
            BuiltInExtension::name_for_type(ty).is_some_and(|name| {
                name == extension.name || extension.dependents().any(|it| it.name == name)
            })
        };
        let used = self.catalog.tables.values().find_map(|table| {
            let mut columns = table.descriptor.live_columns();
            let (_, column) = columns.find(|(_, column)| is_of(column.ty.ty))?;
            let (ty, table) = (column.ty.ty.sql_name(), &table.descriptor.name);
            Some(format!("column {} of table {table} depends on type {ty}", column.name))
        });
        let Some(detail) = used else { return Ok(()) };
        Err(still_used(extension.name).with_detail(detail).with_hint("Drop the columns first."))
    }
}
