//! Prints schema changes.
//!
//! Every name is quoted, because the DDL grammar gives many unreserved words a meaning. The tree
//! lacks the clauses that have no effect in CortexDB, such as the version of an extension. Where the
//! grammar requires such a clause, the printer writes a fixed one.

mod access;
mod alter;

mod cluster;

mod index;
mod lineage;

mod publication;
mod routine;
mod schema_object;
mod sequence;
mod statistics;

mod table;
mod tablespace;

mod types;

use super::Printer;
use crate::ddl::{
    CommentTarget, CreateSchema, CreateView, DdlCommand, Drop, ObjectKind, QualifiedName,
    SourceExpr,
};

impl Printer {
    pub(super) fn ddl(&mut self, command: &DdlCommand) -> &mut Self {
        match command {
            DdlCommand::CreateTable(table) => self.create_table(table),
            DdlCommand::CreateIndex(index) => self.create_index(index),
            DdlCommand::CreateView(view) => self.create_view(view),
            DdlCommand::CreateSequence { name, if_not_exists, options } => {
                self.text("CREATE ").text_if(options.unlogged == Some(true), "UNLOGGED ");
                self.text("SEQUENCE ").if_not_exists(*if_not_exists).qualified(name);
                self.sequence_options(options, " ")
            }
            DdlCommand::AlterSequence { name, if_exists, options } => {
                self.text("ALTER SEQUENCE ").if_exists(*if_exists).qualified(name);
                self.sequence_options(options, " ")
            }
            DdlCommand::Database(command) => self.database(command),
            DdlCommand::CreateEnum { name, labels } => {
                self.text("CREATE TYPE ").qualified(name).text(" AS ENUM (");
                self.list(labels, |it, label| it.string(label)).text(")")
            }
            DdlCommand::CreateRange(range) => {
                self.text("CREATE TYPE ").qualified(&range.name).text(" AS RANGE (subtype = ");
                self.declared_type(&range.subtype);
                self.optional(", multirange_type_name = ", &range.multirange, Self::qualified);
                self.optional(", subtype_diff = ", &range.difference, Self::qualified).text(")")
            }
            DdlCommand::AlterType(alter) => self.alter_type(alter),
            DdlCommand::CreateComposite { name, attributes } => {
                self.text("CREATE TYPE ").qualified(name).text(" AS (");
                self.list(attributes, Self::attribute).text(")")
            }
            DdlCommand::Routine(command) => self.routine_command(command),
            DdlCommand::Publication(command) => self.publication_command(command),
            DdlCommand::LargeObject(command) => self.large_object_command(command),
            DdlCommand::SchemaObject(command) => self.object_command(command),
            DdlCommand::Statistics(command) => self.statistics_command(command),
            DdlCommand::Cluster { table, index } => {
                self.text("CLUSTER").optional(" ", table, Self::qualified);
                self.optional(" USING ", index, |it, index| it.label(index))
            }
            DdlCommand::CreateDomain(domain) => self.create_domain(domain),
            DdlCommand::AlterDomain(alter) => self.alter_domain(alter),
            DdlCommand::CreateSchema(schema) => self.create_schema(schema),
            DdlCommand::CreateRole { name, options } => {
                self.text("CREATE ROLE ").role(name).role_options(options)
            }
            DdlCommand::AlterRole { name, options } => {
                self.text("ALTER ROLE ").if_exists(options.if_exists).role(name);
                self.role_options(options)
            }
            DdlCommand::AlterDefaults(defaults) => self.alter_defaults(defaults),
            DdlCommand::CreateExtension { name, if_not_exists } => {
                self.text("CREATE EXTENSION ").if_not_exists(*if_not_exists).label(name)
            }
            DdlCommand::CreateExtensionWith { name, if_not_exists, schema, version } => {
                self.text("CREATE EXTENSION ").if_not_exists(*if_not_exists).label(name);
                self.optional(" SCHEMA ", schema, |it, schema| it.label(schema));
                self.optional(" VERSION ", version, |it, version| it.string(version))
            }
            DdlCommand::UpdateExtension { name } => {
                self.text("ALTER EXTENSION ").label(name).text(" UPDATE")
            }
            DdlCommand::Drop(drop) => self.drop_objects(drop),
            DdlCommand::DropAbsent { tag, names } => {
                self.text(tag).text(" IF EXISTS ").list(names, Self::qualified)
            }
            DdlCommand::Tablespace(command) => self.tablespace_command(command),
            DdlCommand::Refresh { name, with_data, concurrently } => {
                self.text("REFRESH MATERIALIZED VIEW ").text_if(*concurrently, "CONCURRENTLY ");
                self.qualified(name).text_if(!with_data, " WITH NO DATA")
            }
            DdlCommand::Place(_) => self.text("SELECT cortex.shard_schema()"),
            DdlCommand::Undrop(_) => self.text("SELECT cortex.undrop()"),
            DdlCommand::ConvertIndexes { name, .. } => self.text("REINDEX TABLE ").qualified(name),
            DdlCommand::AlterTable(alter) => self.alter_table(alter),
            DdlCommand::RenameSchema { name, to } => {
                self.text("ALTER SCHEMA ").label(name).text(" RENAME TO ").label(to)
            }
            DdlCommand::RenameRole { name, to } => {
                self.text("ALTER ROLE ").role(name).text(" RENAME TO ").label(to)
            }
            DdlCommand::Truncate { tables, only, restart_identity, cascade } => {
                let tables = Vec::from_iter(tables.iter().enumerate());
                self.text("TRUNCATE ");
                self.list(&tables, |it, (at, name)| it.relation_or_only(name, only.contains(at)));
                self.text_if(*restart_identity, " RESTART IDENTITY").cascade(*cascade)
            }
            DdlCommand::Comment { target, text } => {
                self.text("COMMENT ON ").comment_target(target).text(" IS ");
                self.string_or_null(text.as_deref())
            }
            DdlCommand::Grant(grant) => self.access_command(&grant.clone().into()),
            DdlCommand::Access(command) => self.access_command(command),
            DdlCommand::InDatabase { names, command } => {
                self.database_names.clone_from(names);
                self.ddl(command)
            }
        }
    }

    fn create_view(&mut self, view: &CreateView) -> &mut Self {
        let CreateView { check_option, options, name, or_replace, columns, query, sql: _ } = view;
        self.text("CREATE ").text_if(*or_replace, "OR REPLACE ").text("VIEW ").qualified(name);
        self.labels_clause(" ", columns);
        let level = check_option.iter().map(|level| ("check_option".to_owned(), level.clone()));
        self.options(" WITH ", &options.iter().cloned().chain(level).collect::<Vec<_>>());
        self.text(" AS ").query(query)
    }

    fn create_schema(&mut self, schema: &CreateSchema) -> &mut Self {
        let CreateSchema { name, if_not_exists, owner, home, elements } = schema;
        self.text("CREATE SCHEMA ").if_not_exists(*if_not_exists).label(name);
        self.optional(" AUTHORIZATION ", owner, |it, owner| it.role(owner));
        self.optional(" WITH (home = ", home, |it, shard| it.display(shard).text(")"));
        self.separated(elements, "", |it, element| it.text(" ").ddl(element))
    }

    fn drop_objects(&mut self, drop: &Drop) -> &mut Self {
        let Drop { kind, called: _, names, if_exists, cascade, concurrently } = drop;
        self.text("DROP ")
            .kind(*kind)
            .text_if(*concurrently, "CONCURRENTLY ")
            .if_exists(*if_exists);
        self.list(names, |it, name| match kind {
            ObjectKind::Role => it.role(&name.name),
            _ => it.qualified(name),
        });
        self.cascade(*cascade)
    }

    fn comment_target(&mut self, target: &CommentTarget) -> &mut Self {
        match target {
            CommentTarget::Relation(kind, name) => self.kind(*kind).qualified(name),
            CommentTarget::Column(table, column) => self.text("COLUMN ").column_of(table, column),
            CommentTarget::Constraint(name, table) => {
                self.text("CONSTRAINT ").label(name).text(" ON ").qualified(table)
            }
            CommentTarget::DomainConstraint(name, domain) => {
                self.text("CONSTRAINT ").label(name).text(" ON DOMAIN ").qualified(domain)
            }
            CommentTarget::Policy(name, table) => {
                self.text("POLICY ").label(name).text(" ON ").qualified(table)
            }
            CommentTarget::Trigger(name, table) => {
                self.text("TRIGGER ").label(name).text(" ON ").qualified(table)
            }
            CommentTarget::Routine(target) => self.routine_class(target).routine_name(target),
            CommentTarget::Type(name) => self.text("TYPE ").qualified(name),
            CommentTarget::Schema(name) => self.text("SCHEMA ").label(name),
            CommentTarget::Publication(name) => self.text("PUBLICATION ").label(name),
            CommentTarget::SchemaObject(class, name) => {
                self.text(&class.words().to_uppercase()).text(" ").object_name(*class, name)
            }
            CommentTarget::Statistics(name) => self.text("STATISTICS ").qualified(name),
            CommentTarget::Role(name) => self.text("ROLE ").role(name),
            CommentTarget::Database(name) => self.text("DATABASE ").label(name),
            CommentTarget::Extension(name) => self.text("EXTENSION ").label(name),
        }
    }

    /// Appends the keyword of a kind of object and a space.
    fn kind(&mut self, kind: ObjectKind) -> &mut Self {
        self.text(&kind.word().to_uppercase()).text(" ")
    }

    fn qualified(&mut self, name: &QualifiedName) -> &mut Self {
        let parts: Vec<String> = name.schema.iter().chain([&name.name]).cloned().collect();
        self.database_of(|| parts.clone()).dotted(&parts)
    }

    fn column_of(&mut self, table: &QualifiedName, column: &str) -> &mut Self {
        let mut parts: Vec<String> = table.schema.iter().chain([&table.name]).cloned().collect();
        parts.push(column.to_owned());
        self.database_of(|| parts.clone()).dotted(&parts)
    }

    fn source(&mut self, source: &SourceExpr) -> &mut Self {
        self.expr(&source.expr)
    }

    /// Appends the keywords and `(name = 'value', ...)`, unless there are no options.
    fn options(&mut self, keywords: &str, options: &[(String, String)]) -> &mut Self {
        self.list_clause(&format!("{keywords}("), options, |it, (name, value)| {
            it.setting_name(name).text(" = ").string(value)
        });
        self.text_if(!options.is_empty(), ")")
    }

    fn string_or_null(&mut self, text: Option<&str>) -> &mut Self {
        match text {
            Some(text) => self.string(text),
            None => self.text("NULL"),
        }
    }

    fn if_exists(&mut self, is_given: bool) -> &mut Self {
        self.text_if(is_given, "IF EXISTS ")
    }

    fn if_not_exists(&mut self, is_given: bool) -> &mut Self {
        self.text_if(is_given, "IF NOT EXISTS ")
    }

    fn cascade(&mut self, is_given: bool) -> &mut Self {
        self.text_if(is_given, " CASCADE")
    }
}
