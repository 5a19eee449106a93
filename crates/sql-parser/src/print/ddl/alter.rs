//! Prints ALTER TABLE and its relatives for indexes, views, sequences and schemas.

use super::Printer;
use crate::ddl::{AlterAction, AlterTable, ColumnReference, SourceExpr, Triggers};

impl Printer {
    pub(super) fn alter_table(&mut self, alter: &AlterTable) -> &mut Self {
        let AlterTable { kind, name, is_only, if_exists, actions } = alter;
        self.text("ALTER ").kind(*kind).if_exists(*if_exists).relation_or_only(name, *is_only);
        self.list_clause(" ", actions, Self::alter_action)
    }

    fn alter_action(&mut self, action: &AlterAction) -> &mut Self {
        match action {
            AlterAction::AddColumn { column, if_not_exists } => {
                self.text("ADD COLUMN ").if_not_exists(*if_not_exists).column(column)
            }
            AlterAction::DropColumn { name, if_exists, cascade } => {
                self.text("DROP COLUMN ").if_exists(*if_exists).label(name).cascade(*cascade)
            }
            AlterAction::RenameColumn { name, to } => {
                self.text("RENAME COLUMN ").label(name).text(" TO ").label(to)
            }
            AlterAction::RenameTo(name) => self.text("RENAME TO ").label(name),
            AlterAction::RenameConstraint { name, to } => {
                self.text("RENAME CONSTRAINT ").label(name).text(" TO ").label(to)
            }
            AlterAction::SetDefault { column, default } => {
                self.alter_column(column).set_default(default.as_ref())
            }
            AlterAction::SetNotNull { column, not_null } => {
                self.alter_column(column).set_not_null(*not_null)
            }
            AlterAction::SetType { column, ty, named_type, collation, named_collation, using } => {
                self.alter_column(column).text("TYPE ").column_type(*ty, named_type.as_ref());
                self.collation(*collation, named_collation).optional(" USING ", using, Self::source)
            }
            AlterAction::SetDistinct { column } => {
                self.alter_column(column).text("RESET (n_distinct)")
            }
            AlterAction::SetStorage { column } => {
                self.alter_column(column).text("SET STORAGE EXTENDED")
            }
            AlterAction::SetHints { column, hints } => match &hints[..] {
                [(name, Some(value))] if crate::ddl::STORAGE_HINTS.contains(&name.as_str()) => {
                    self.alter_column(column).text("SET ").text(name).text(" ").label(value)
                }
                [(_, None), ..] => {
                    let names = Vec::from_iter(hints.iter().map(|it| it.0.clone()));
                    self.alter_column(column).labels_clause("RESET ", &names)
                }
                _ => {
                    let set = hints.iter().filter_map(|it| Some((it.0.clone(), it.1.clone()?)));
                    self.alter_column(column).options("SET ", &Vec::from_iter(set))
                }
            },
            AlterAction::SetStatistics { column, target } => {
                match column {
                    ColumnReference::Name(name) => self.alter_column(name),
                    ColumnReference::Number(n) => self.text("ALTER COLUMN ").display(n).text(" "),
                };
                self.text("SET STATISTICS ").display(target)
            }
            AlterAction::SetLogged(is_logged) => {
                self.text(if *is_logged { "SET LOGGED" } else { "SET UNLOGGED" })
            }
            AlterAction::AddIdentity { column, identity, options } => {
                self.alter_column(column).text("ADD ").identity(*identity, options)
            }
            AlterAction::SetIdentity { column, identity, options } => {
                self.text("ALTER COLUMN ").label(column);
                self.optional(" SET ", identity, |it, identity| it.generated(*identity));
                self.sequence_options(options, " SET ")
            }
            AlterAction::DropIdentity { column, if_exists } => {
                self.alter_column(column).text("DROP IDENTITY").text_if(*if_exists, " IF EXISTS")
            }
            AlterAction::DropExpression { column, if_exists } => {
                self.alter_column(column).text("DROP EXPRESSION").text_if(*if_exists, " IF EXISTS")
            }
            AlterAction::AddConstraint { constraint } => {
                self.text("ADD ").table_constraint(constraint)
            }
            AlterAction::AddNotValid { constraint } => {
                self.text("ADD ").table_constraint(constraint).text(" NOT VALID")
            }
            AlterAction::SetRowSecurity(is_on) => {
                self.text(if *is_on { "ENABLE" } else { "DISABLE" }).text(" ROW LEVEL SECURITY")
            }
            AlterAction::ForceRowSecurity(is_on) => {
                self.text_if(!is_on, "NO ").text("FORCE ROW LEVEL SECURITY")
            }
            AlterAction::ReplicaIdentity(identity) => self.replica_identity(identity),
            AlterAction::ClusterOn(Some(index)) => self.text("CLUSTER ON ").label(index),
            AlterAction::ClusterOn(None) => self.text("SET WITHOUT CLUSTER"),
            AlterAction::Lineage(change) => self.lineage_change(change),
            AlterAction::SetTablespace(name) => self.text("SET TABLESPACE ").label(name),
            AlterAction::AlreadySo => self.text("SET WITHOUT OIDS"),
            AlterAction::DropConstraint { name, if_exists, cascade } => {
                self.text("DROP CONSTRAINT ").if_exists(*if_exists).label(name).cascade(*cascade)
            }
            AlterAction::ValidateConstraint { name } => {
                self.text("VALIDATE CONSTRAINT ").label(name)
            }
            AlterAction::SetTriggers { which, enabled } => {
                self.text(if *enabled { "ENABLE TRIGGER " } else { "DISABLE TRIGGER " });
                match which {
                    Triggers::All => self.text("ALL"),
                    Triggers::User => self.text("USER"),
                    Triggers::Named(name) => self.label(name),
                }
            }
            AlterAction::SetTriggerMode { name, mode } => {
                let mode = if *mode == crate::ddl::routine::TriggerMode::Always {
                    "ALWAYS"
                } else {
                    "REPLICA"
                };
                self.text("ENABLE ").text(mode).text(" TRIGGER ").label(name)
            }
            AlterAction::AlterConstraint { name, deferral } => {
                self.text("ALTER CONSTRAINT ").label(name);
                self.text_if(deferral.is_none(), " NOT DEFERRABLE").deferral(*deferral)
            }
            AlterAction::OwnerTo(owner) => self.text("OWNER TO ").role(owner),
            AlterAction::SetSchema(schema) => self.text("SET SCHEMA ").label(schema),
            AlterAction::SetOptions(options) => self.options("SET ", options),
            // The parser never produces this action. The statement covers only the named table.
            AlterAction::BringFamilyHome => self.text("SET (shard_by = 'none')"),
            AlterAction::ResetOptions(names) => self.labels_clause("RESET ", names),
        }
    }

    fn alter_column(&mut self, column: &str) -> &mut Self {
        self.text("ALTER COLUMN ").label(column).text(" ")
    }

    pub(super) fn set_default(&mut self, default: Option<&SourceExpr>) -> &mut Self {
        match default {
            Some(default) => self.text("SET DEFAULT ").source(default),
            None => self.text("DROP DEFAULT"),
        }
    }

    pub(super) fn set_not_null(&mut self, not_null: bool) -> &mut Self {
        self.text(if not_null { "SET NOT NULL" } else { "DROP NOT NULL" })
    }
}
