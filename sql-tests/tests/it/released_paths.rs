//! The paths that the crates of release 0.2 exported, and those of the gateway, the planner and the
//! functions of 0.3. This file fails to compile if one is lost.

#![allow(unused_imports, reason = "the imports are the test")]

/// Callers build this struct with a literal, so it cannot gain a field.
const _: fn(&cortex_shard_api::value::ValueSettings) = |settings| {
    let _: &dyn cortex_planner::bind::ddl::plan::DdlBinder =
        &cortex_planner::bind::ddl_binder::StatementBinder { settings };
};

mod cortexql {
    use ::cortexql::{
        ErrorClass, Expected, JsonProblem, Keyword, Language, ParameterRole, ParameterUse, Parsed,
        PathProblem, Piece, Preference, Problem, Span, Spanned, SyntaxError, begins_as_sql,
        language_of, parse, parse_all, parse_piece, parse_within, split,
    };
}
mod cortexql_ast {
    use ::cortexql::ast::{
        Aggregate, AggregateFunction, Cast, Comparison, Condition, CreateCollection, CreateIndex,
        CreateKeyspace, Duration, Field, Input, Json, JsonPath, Key, KeyRange, KeyValue, Metric,
        Name, Operand, Output, ParameterIndex, Pipeline, PutCondition, Quantize, ShardBy, Show,
        SortKey, Source, Stage, Statement, Step, Value, ValueKind, VectorIndex,
    };
}
mod cortexql_limits {
    use ::cortexql::limits::{
        COLUMNS_MAX, COMPARISONS_MAX, CONDITION_DEPTH_MAX, DURATION_MS_MAX, EXCERPT_CHARS_MAX,
        JSON_DEPTH_MAX, LIST_MAX, NAME_BYTES_MAX, PARAMETER_MAX, PATH_STEPS_MAX, SPLITS_MAX,
        STAGES_MAX, STATEMENTS_MAX, TEXT_BYTES_MAX, VECTOR_DIM_MAX, VECTORS_MAX,
    };
}

mod functions_bounded {
    use cortex_functions::bounded::{
        Spool, batch_bytes, batch_rows_max, bound, bound_partitions, check, guard,
        limit_merge_reserve, runtime,
    };
}
mod functions_broadcast_rows {
    use cortex_functions::broadcast_rows::{BROADCAST_BYTES_MAX, BroadcastRowsExec};
}
mod functions_codec {
    use cortex_functions::codec::{
        BYTES_MAX, CodecError, Decoded, EXPRESSION_DEPTH_MAX, NODES_MAX, PLAN_DEPTH_MAX,
        STACK_BYTES, VERSION, decode, encode,
    };
}
mod functions_collation {
    use cortex_functions::collation::{Collation, KNOWN_SINCE, PG_COLLATION, of_key};
}
mod functions_condition {
    use cortex_functions::condition::{Condition, Use, check_constants, guarded};
}
mod functions_distance {
    use cortex_functions::distance::{Distance, Element, To, hamming, jaccard, sparse};
}
mod functions_document {
    use cortex_functions::document::{DocumentField, Schema, SchemaError};
}
mod functions_encoding {
    use cortex_functions::encoding::{Encoding, TextConversion, convert_value};
}
mod functions_failure {
    use cortex_functions::failure::{find, shard_error};
}
mod functions_fragment {
    use cortex_functions::fragment::PlanFragment;
}
mod functions_leaf {
    use cortex_functions::leaf::{properties, rename};
}
mod functions_lookup_join {
    use cortex_functions::lookup_join::{KeyTapExec, Lookup, Site, add_lookups, lookups_of};
}
mod functions_lower {
    use cortex_functions::lower::{
        LoweredAggregate, Mark, OuterRow, WindowSpec, aggregate, any_of, argument_types,
        array_of_list, balanced, call, can_fail, can_refuse, cast, comparison_key,
        comparison_key_argument, comparison_operator, is_cursor_key, is_distinct, is_leakproof,
        is_outer_value, is_volatile, kept, list, literal, marked, may_write, of_outer_row,
        ordinality, outer_value, physical_can_fail, quantified, record, record_key, record_set,
        row_by_row, row_count, row_count_of, runs_in_shard, scalar, single_value, unmarked,
        value_error, window,
    };
}
mod functions_operator {
    use cortex_functions::operator::inputs;
}
mod functions_quoting {
    use cortex_functions::quoting::{in_quotes, is_reserved, quote_identifier, quote_literal};
}
mod functions_registry {
    use cortex_functions::registry::{
        ArgType, CastContext, CastInfo, FunctionInfo, OperatorInfo, RECORD_CONSTRUCTOR,
        ResolveError, ResolvedAggregate, ResolvedCall, RoutineCall, Volatility, can_cast, casts,
        catalog_type_name, category, choose_overload, common_type, compared_with_any, functions,
        instantiate, is_aggregate, is_in_extension, is_of_extension, is_ordered_set_aggregate,
        is_preferred, is_routine, is_window_function, operators, over_elements, record_constructor,
        record_fields, resolve_aggregate, resolve_array_operator, resolve_function,
        resolve_operator, result_typmod, selects_extension, set_columns, type_by_name,
        type_name_by_oid, type_oid_by_name,
    };
}
mod functions_scalar {
    use cortex_functions::scalar::{
        Compiled, DEPTH_MAX, always_fails, calls_routine, cast, children, children_mut, coerce,
        columns_of, compare, computes_of_parameters, each_term_entry, evaluate, fold,
        has_parameter, holds, index_entry, is_immutable, is_volatile, replace_columns,
        runs_in_shard, set_returning, settle, settle_all, term_entries, waits,
    };
}
mod functions_scalar_repeated {
    use cortex_functions::scalar::repeated::{
        EACH_ELEMENT, again, is_again, once, spelled_out, value_of, with_value,
    };
}
mod functions_series {
    use cortex_functions::series::{
        ORDINALITY_COLUMN, SERIES_COLUMN, StreamSeries, bounds, limited,
    };
}
mod functions_session {
    use cortex_functions::session::{
        EvalContext, SESSION_FUNCTIONS, SessionFunctions, Stop, install, installed,
    };
}
mod functions_shuffle {
    use cortex_functions::shuffle::{
        Output, Producer, SHARDS_MAX, SINCE, ShuffleStepExec, StageId, Step, hash_fingerprint,
    };
}
mod functions_table_scan {
    use cortex_functions::table_scan::{COPIED_ROWS, FragmentSource, ScanPartition, TableScanExec};
}
mod functions_terms {
    use cortex_functions::terms::{TermPlan, TermSearch, gin_indexes, search_clauses, uncast};
}
mod functions_terms_bm25 {
    use cortex_functions::terms::bm25::{
        Config, DISTANCE, DISTANCE_SIGNATURE, QUERY, Query, config, options, query,
    };
}
mod functions_version {
    use cortex_functions::version::{SERVER_VERSION, SERVER_VERSION_NUM, built_from, program};
}
mod functions_window_filter {
    use cortex_functions::window_filter::is_filtered_window;
}

mod gateway_backup_restore {
    use cortex_gateway::backup::restore::run;
}
mod gateway_backup_save {
    use cortex_gateway::backup::save::run;
}
mod gateway_catalog {
    use cortex_gateway::catalog::{
        ActivityRow, CatalogGuard, CatalogSavepoint, CatalogStore, CatalogTransaction, DdlContext,
        DdlHost, DdlOutcome, MadeRows, SessionInfo, SettingRow, SystemCatalog, TableLocks,
    };
}
mod gateway_catalog_administration {
    use cortex_gateway::catalog::administration::{
        Administration, Argument, DefaultValue, FUNCTIONS, Function, by_name, by_oid,
    };
}
mod gateway_catalog_changes {
    use cortex_gateway::catalog::changes::{
        ChangeHandle, Phase, TableChange, TableChanges, kind_of,
    };
}
mod gateway_catalog_databases {
    use cortex_gateway::catalog::databases::{authorize, find};
}
mod gateway_catalog_expiring {
    use cortex_gateway::catalog::expiring::{Expiring, ask, tell};
}
mod gateway_catalog_functions {
    use cortex_gateway::catalog::functions::call;
}
mod gateway_catalog_hold {
    use cortex_gateway::catalog::hold::run_holding;
}
mod gateway_catalog_locks {
    use cortex_gateway::catalog::locks::TableLocks;
}
mod gateway_catalog_relations {
    use cortex_gateway::catalog::relations::{
        MadeRows, Source, SystemCatalog, named_arguments, support_functions,
    };
}
mod gateway_catalog_relations_facts {
    use cortex_gateway::catalog::relations::facts::{
        ColumnFacts, RELATIONS, RelationFacts, listed, relation, relation_by_oid,
    };
}
mod gateway_catalog_session_info {
    use cortex_gateway::catalog::session_info::{ActivityRow, SessionInfo, SettingRow};
}
mod gateway_catalog_store {
    use cortex_gateway::catalog::store::{
        CatalogGuard, CatalogStore, FENCES_PER_REQUEST, bootstrap, skip_versions,
    };
}
mod gateway_catalog_temporary {
    use cortex_gateway::catalog::temporary::{TemporaryObjects, TemporarySavepoint};
}
mod gateway_catalog_transaction {
    use cortex_gateway::catalog::transaction::{
        CatalogSavepoint, CatalogTransaction, DdlContext, DdlHost, DdlOutcome,
    };
}
mod gateway_catalog_vector_indexes {
    use cortex_gateway::catalog::vector_indexes::{IndexProgress, progress};
}
mod gateway_cluster {
    use cortex_gateway::cluster::{Cluster, ClusterGuard, MetaService, Reach, Shards, new_gateway};
}
mod gateway_cluster_advisory {
    use cortex_gateway::cluster::advisory::LEASE;
}
mod gateway_cluster_advisory_client {
    use cortex_gateway::cluster::advisory_client::{AdvisoryLocks, NotTaken, WAITERS_MAX, Wait};
}
mod gateway_cluster_advisory_client_objects {
    use cortex_gateway::cluster::advisory_client::objects::ObjectsHeld;
}
mod gateway_cluster_advisory_client_session {
    use cortex_gateway::cluster::advisory_client::session::{Scope, SessionLocks, lost};
}
mod gateway_cluster_catalog {
    use cortex_gateway::cluster::catalog::{CatalogGuard, CatalogStore, TableLocks};
}
mod gateway_cluster_catalog_changes {
    use cortex_gateway::cluster::catalog::changes::{
        ChangeHandle, Phase, TableChange, TableChanges, kind_of,
    };
}
mod gateway_cluster_catalog_database_options {
    use cortex_gateway::cluster::catalog::database_options::DatabaseOptions;
}
mod gateway_cluster_catalog_databases {
    use cortex_gateway::cluster::catalog::databases::{authorize, find};
}
mod gateway_cluster_catalog_expiring {
    use cortex_gateway::cluster::catalog::expiring::{Expiring, ask, tell};
}
mod gateway_cluster_catalog_hold {
    use cortex_gateway::cluster::catalog::hold::run_holding;
}
mod gateway_cluster_catalog_locks {
    use cortex_gateway::cluster::catalog::locks::TableLocks;
}
mod gateway_cluster_catalog_objects {
    use cortex_gateway::cluster::catalog::objects::{catalog, locks_of, relation, shown, table};
}
mod gateway_cluster_catalog_store {
    use cortex_gateway::cluster::catalog::store::{
        CatalogGuard, CatalogStore, FENCES_PER_REQUEST, bootstrap, skip_versions,
    };
}
mod gateway_cluster_catalog_vector_indexes {
    use cortex_gateway::cluster::catalog::vector_indexes::{IndexProgress, progress};
}
mod gateway_cluster_clock {
    use cortex_gateway::cluster::clock::{ANSWER_WAIT, now_micros};
}
mod gateway_cluster_elections {
    use cortex_gateway::cluster::elections::{RetryingMeta, retry_at_start};
}
mod gateway_cluster_followers {
    use cortex_gateway::cluster::followers::{Followers, Position, Wanted};
}
mod gateway_cluster_membership {
    use cortex_gateway::cluster::membership::{Cluster, ClusterGuard, Reach, new_gateway};
}
mod gateway_cluster_metas {
    use cortex_gateway::cluster::metas::{
        MetaProcesses, check_own_release, epoch_of, next_epoch, recovery_epoch,
    };
}
mod gateway_cluster_moves {
    use cortex_gateway::cluster::moves::Moves;
}
mod gateway_cluster_moves_copies {
    use cortex_gateway::cluster::moves::copies::held_by;
}
mod gateway_cluster_moves_driver {
    use cortex_gateway::cluster::moves::driver::{Driver, Stopped, Timing};
}
mod gateway_cluster_moves_machine {
    use cortex_gateway::cluster::moves::machine::{
        Command, Event, Failure, Layout, Machine, Owner, Side,
    };
}
mod gateway_cluster_moves_plan {
    use cortex_gateway::cluster::moves::plan::{
        PlannedMove, Situation, Sizes, Strategy, plan, runs_of, share,
    };
}
mod gateway_cluster_moves_record {
    use cortex_gateway::cluster::moves::record::{Phase, Record, Records, Subject, Wish};
}
mod gateway_cluster_moves_subject {
    use cortex_gateway::cluster::moves::subject::{
        TargetKeys, has_storages, layout, other_copies, parts, with_new_owners, with_old_owners,
    };
}
mod gateway_cluster_observed_reads {
    use cortex_gateway::cluster::observed_reads::{ReadObserver, observed};
}
mod gateway_cluster_promotion {
    use cortex_gateway::cluster::promotion::{
        ANSWER_WAIT, Asked, GivenUp, LEAD_MAX, POLL, Promoted, ReachReplica, ask, not_now, promote,
    };
}
mod gateway_cluster_quorum_reads {
    use cortex_gateway::cluster::quorum_reads::certain;
}
mod gateway_cluster_recovery {
    use cortex_gateway::cluster::recovery::{Recovered, recover};
}
mod gateway_cluster_remote {
    use cortex_gateway::cluster::remote::{RemoteMeta, Seat, addresses, serve, serve_seat};
}
mod gateway_cluster_renewed {
    use cortex_gateway::cluster::renewed::{Renewed, renew};
}
mod gateway_cluster_service {
    use cortex_gateway::cluster::service::{Here, MetaService, MetaSession, RETURN_WAIT};
}
mod gateway_cluster_shards {
    use cortex_gateway::cluster::shards::{OpenTemporary, Shards, TemporaryShard};
}
mod gateway_cluster_shield {
    use cortex_gateway::cluster::shield::{CommitShield, RaisedShield, Shielded};
}
mod gateway_cluster_snapshot_reads {
    use cortex_gateway::cluster::snapshot_reads::{Held, held, open};
}
mod gateway_cluster_statement_reads {
    use cortex_gateway::cluster::statement_reads::StatementReads;
}
mod gateway_config {
    use cortex_gateway::config::{
        AllGatewayFlags, BackupConfig, BackupFlags, CertsFlags, Config, DemoFlags, Flags,
        GatewayConfig, GatewayFlags, HealthFlag, InsecureFlag, Login, MetaFlags, NodeConfig,
        NodeFlags, NodeTls, ProcessConfig, ProcessFlags, Reached, ReadyConfig, ReadyFlags,
        RecoverFlags, RestoreConfig, RestoreFlags, SHARDS_DEFAULT, SHARDS_MAX, SessionFlags,
        ShardFlags, StartFlags, TlsFiles, addresses, with_short_help, without_empty_variables,
        wrong_variable,
    };
}
mod gateway_copy {
    use cortex_gateway::copy::{CopyColumn, CopyFormat, CopyOptions, CopyTarget, Header};
}
mod gateway_copy_binary {
    use cortex_gateway::copy::binary::{BinaryReader, BinaryRow, BinaryWriter};
}
mod gateway_copy_csv {
    use cortex_gateway::copy::csv::{CsvReader, CsvWriter};
}
mod gateway_copy_format {
    use cortex_gateway::copy::format::{
        CopyColumn, CopyFormat, CopyOptions, CopyReader, CopyRow, CopyTarget, Header, TextRow,
    };
}
mod gateway_copy_input {
    use cortex_gateway::copy::input::CopyInput;
}
mod gateway_copy_text {
    use cortex_gateway::copy::text::{TextReader, TextWriter};
}
mod gateway_data_dir {
    use cortex_gateway::data_dir::{DataDir, NodeDir, NodeIdentity, Owner};
}
mod gateway_embedded {
    use cortex_gateway::embedded::open;
}
mod gateway_error {
    use cortex_gateway::error::{
        ErrorFields, LOST_QUORUM_HINT, PgError, SHARD_DOWN_HINT, Severity, SqlState, plan_state,
        value_state,
    };
}
mod gateway_exec_activity {
    use cortex_gateway::exec::activity::{Activities, Activity, ActivityHandle};
}
mod gateway_exec_copies {
    use cortex_gateway::exec::copies::Copies;
}
mod gateway_exec_counters {
    use cortex_gateway::exec::counters::Counters;
}
mod gateway_exec_gateway {
    use cortex_gateway::exec::gateway::{DATABASE, Gateway, Service};
}
mod gateway_exec_settings {
    use cortex_gateway::exec::settings::{
        DEFINITIONS, Definition, Kind, Mark, Mode, Modes, SERVER_VERSION, Settings,
        check_isolation, unrecognized,
    };
}
mod gateway_listener {
    use cortex_gateway::listener::{Gate, Server};
}
mod gateway_monitoring {
    use cortex_gateway::monitoring::Monitoring;
}
mod gateway_moves {
    use cortex_gateway::moves::Moves;
}
mod gateway_moves_copies {
    use cortex_gateway::moves::copies::held_by;
}
mod gateway_moves_driver {
    use cortex_gateway::moves::driver::{Driver, Stopped, Timing};
}
mod gateway_moves_machine {
    use cortex_gateway::moves::machine::{Command, Event, Failure, Layout, Machine, Owner, Side};
}
mod gateway_moves_plan {
    use cortex_gateway::moves::plan::{
        PlannedMove, Situation, Sizes, Strategy, plan, runs_of, share,
    };
}
mod gateway_moves_record {
    use cortex_gateway::moves::record::{Phase, Record, Records, Subject, Wish};
}
mod gateway_moves_subject {
    use cortex_gateway::moves::subject::{
        TargetKeys, has_storages, layout, other_copies, parts, with_new_owners, with_old_owners,
    };
}
mod gateway_parse {
    use cortex_gateway::parse::{
        ALL_ROWS, Analyze, AnalyzedTable, Ast, Constant, CopyDirection, CopyFormat, CopyOptions,
        CopySource, CopyStatement, CortexDialect, CursorOptions, DiscardTarget, ExplainFormat,
        ExplainOptions, FetchDirection, IsolationLevel, LockTable, ParseError, ParseErrorKind,
        Parsed, ParsedText, SetScope, SetValue, Template, TransactionModes, TransactionStatement,
        ddl_from_tokens, fold_ident, in_quotes, parse, parse_dumped_view, parse_expr,
        parse_fragment, parse_query, parse_sql_text, parse_statements, parse_stored_expr,
        parse_stored_query, parse_type, print_ast, print_ddl, print_expr, print_ident, print_query,
        print_select_item, print_statement, print_type, quote_identifier, quote_literal,
        statement_from_tokens, template, tokenize,
    };
}
mod gateway_parse_collation {
    use cortex_gateway::parse::collation::{find, named, unknown_to_some};
}
mod gateway_parse_database_names {
    use cortex_gateway::parse::database_names::{
        DatabaseName, may_name_database, take_database_names,
    };
}
mod gateway_parse_ddl {
    use cortex_gateway::parse::ddl::{
        AlterAction, AlterDefaults, AlterDomain, AlterTable, AlterType, AsQuery, AttributeChange,
        AttributeDefinition, ColumnDefinition, ColumnReference, CommentTarget,
        ConstraintDefinition, ConstraintKind, ConversionStep, CreateDomain, CreateIndex,
        CreateSchema, CreateTable, CreateView, DatabaseCommand, DdlCommand, DefaultsChange,
        DefaultsOf, Deferral, DomainChange, DomainConstraint, Drop, Grant, Identity,
        IndexColumnDefinition, IndexDefinition, KeyColumns, LikeClause, NamedType, Neighbour,
        ObjectKind, OnCommit, OrderedIndexDefinition, QualifiedName, RoleOptions, SequenceOptions,
        SourceExpr, TEMPORARY_SCHEMA, Triggers, TypeChange, VectorIndexDefinition, is_ddl,
        parse_ddl, pattern_types, unknown_parameter,
    };
}
mod gateway_parse_ddl_access {
    use cortex_gateway::parse::ddl::access::{
        AccessCommand, GrantedObjects, MembershipChange, ObjectClass, PolicyCommand,
        PolicyDefinition, PrivilegeChange,
    };
}
mod gateway_parse_ddl_cursor {
    use cortex_gateway::parse::ddl::cursor::{Cursor, NAME_BYTES_MAX, Parsed, truncate_name};
}
mod gateway_parse_ddl_routine {
    use cortex_gateway::parse::ddl::routine::{
        BodyForm, CreateRoutine, CreateTrigger, ParameterDefinition, ParameterMode, RoutineChange,
        RoutineClass, RoutineCommand, RoutineName, RoutineOption, RoutineVolatility, TriggerEvent,
        TriggerMode, TriggerTiming, TypeName,
    };
}
mod gateway_parse_ddl_split_points {
    use cortex_gateway::parse::ddl::split_points::{read, written};
}
mod gateway_parse_dialect {
    use cortex_gateway::parse::dialect::{CortexDialect, is_word};
}
mod gateway_parse_fingerprint {
    use cortex_gateway::parse::fingerprint::{Fingerprint, fingerprint};
}
mod gateway_parse_marks {
    use cortex_gateway::parse::marks::{
        Exclusion, IndexTarget, PART_MARK, assigned_part, current_of, exclusion_mark, exclusion_of,
        executed, is_distinct_grouping, is_rows_from, is_search_branch, is_weak_lock,
        lock_keywords, locked_table, sample_seed, set_locked_table, take_exclusion,
        target_subscripts, using_columns, variadic_array,
    };
}
mod gateway_parse_overriding {
    use cortex_gateway::parse::overriding::Overriding;
}
mod gateway_parse_plpgsql {
    use cortex_gateway::parse::plpgsql::{
        ASSIGN_PART, Condition, Conflict, Declared, Diagnostic, Direction, Handler, Header,
        HeaderParameter, Instruction, IntoClause, Iteration, NameScope, Op, Program, Raise,
        ResultKind, Slot, Source, Sql, TRIGGER_VARIABLES, Target, Variable, code_of, compile,
        compile_sql, is_sqlstate,
    };
}
mod gateway_process_certs {
    use cortex_gateway::process::certs::run;
}
mod gateway_process_control {
    use cortex_gateway::process::control::{Settings, keep_files_private, start};
}
mod gateway_process_demo {
    use cortex_gateway::process::demo::run;
}
mod gateway_process_gateway {
    use cortex_gateway::process::gateway::{open, run};
}
mod gateway_process_meta {
    use cortex_gateway::process::meta::run;
}
mod gateway_process_ready {
    use cortex_gateway::process::ready::run;
}
mod gateway_process_recover {
    use cortex_gateway::process::recover::run;
}
mod gateway_process_shard {
    use cortex_gateway::process::shard::run;
}
mod gateway_process_temporary {
    use cortex_gateway::process::temporary::below;
}
mod gateway_roles_certs {
    use cortex_gateway::roles::certs::run;
}
mod gateway_roles_control {
    use cortex_gateway::roles::control::{Settings, keep_files_private, start};
}
mod gateway_roles_demo {
    use cortex_gateway::roles::demo::run;
}
mod gateway_roles_gateway {
    use cortex_gateway::roles::gateway::{open, run};
}
mod gateway_roles_meta {
    use cortex_gateway::roles::meta::run;
}
mod gateway_roles_ready {
    use cortex_gateway::roles::ready::run;
}
mod gateway_roles_recover {
    use cortex_gateway::roles::recover::run;
}
mod gateway_roles_shard {
    use cortex_gateway::roles::shard::run;
}
mod gateway_roles_temporary {
    use cortex_gateway::roles::temporary::below;
}
mod gateway_run {
    use cortex_gateway::run::{OpenRequest, Opened, SqlPort, run, say, serve_sql};
}
mod gateway_session_auth {
    use cortex_gateway::session::auth::scram_verifier;
}
mod gateway_simulation {
    use cortex_gateway::simulation::{System, enter};
}
mod gateway_statement {
    use cortex_gateway::statement::{
        CommitShield, Connections, CopyShape, CopySink, CopyStream, Encryption, Execution,
        LogSettings, LoginRole, Names, Notice, ParsedStatement, Prepared, RaisedShield, RowSource,
        RowsTag, Shielded, SqlService, SqlSession, TransactionStatus,
    };
}
mod gateway_system_catalog_administration {
    use cortex_gateway::system_catalog::administration::{
        Administration, Argument, DefaultValue, FUNCTIONS, Function, by_name, by_oid,
    };
}
mod gateway_system_catalog_functions {
    use cortex_gateway::system_catalog::functions::call;
}
mod gateway_system_catalog_relations {
    use cortex_gateway::system_catalog::relations::{
        MadeRows, Source, SystemCatalog, named_arguments, support_functions,
    };
}
mod gateway_system_catalog_relations_facts {
    use cortex_gateway::system_catalog::relations::facts::{
        ColumnFacts, RELATIONS, RelationFacts, listed, relation, relation_by_oid,
    };
}
mod gateway_system_catalog_session_info {
    use cortex_gateway::system_catalog::session_info::{ActivityRow, SessionInfo, SettingRow};
}
mod gateway_telemetry {
    use cortex_gateway::telemetry::{init, is_json};
}
mod gateway_tls {
    use cortex_gateway::tls::{acceptor, end_point};
}
mod gateway_wire_auth {
    use cortex_gateway::wire::auth::scram_verifier;
}

mod planner {
    use cortex_planner::{CortexDialect, PlanError, PlanErrorKind};
}
mod planner_bind {
    use cortex_planner::bind::{Binder, Clause, OutputColumn, Scope, TypedExpr};
}
mod planner_bind_collation {
    use cortex_planner::bind::collation::Collated;
}
mod planner_bind_ddl {
    use cortex_planner::bind::ddl::{
        AlterAction, AlterDefaults, AlterDomain, AlterTable, AlterType, AsQuery, AttributeChange,
        AttributeDefinition, ColumnDefinition, ColumnReference, CommentTarget,
        ConstraintDefinition, ConstraintKind, ConversionStep, CreateDomain, CreateIndex,
        CreateSchema, CreateTable, CreateView, DatabaseCommand, DdlCommand, DefaultsChange,
        DefaultsOf, Deferral, DomainChange, DomainConstraint, Drop, Grant, Identity,
        IndexColumnDefinition, IndexDefinition, KeyColumns, LikeClause, NamedType, Neighbour,
        ObjectKind, OnCommit, OrderedIndexDefinition, QualifiedName, RoleOptions, SequenceOptions,
        SourceExpr, TEMPORARY_SCHEMA, Triggers, TypeChange, VectorIndexDefinition, is_ddl,
        parse_ddl, pattern_types, unknown_parameter,
    };
}
mod planner_bind_ddl_access {
    use cortex_planner::bind::ddl::access::{
        AccessCommand, GrantedObjects, MembershipChange, ObjectClass, PolicyCommand,
        PolicyDefinition, PrivilegeChange,
    };
}
mod planner_bind_ddl_cursor {
    use cortex_planner::bind::ddl::cursor::{Cursor, NAME_BYTES_MAX, Parsed, truncate_name};
}
mod planner_bind_ddl_plan {
    use cortex_planner::bind::ddl::plan::{
        BoundQuery, DdlBinder, DdlEnvironment, DdlNotice, DdlPlan, DefaultShardBy, SchemaPlacement,
        VECTOR_CLASSES, VectorMethod, Violation, Work, can_omit_slot, check_counter, columns_of,
        columns_of_index, derived_collations, needs_conversion, nextval_sequence, plan,
        table_for_query, vector_class_of, view_as_table,
    };
}
mod planner_bind_ddl_routine {
    use cortex_planner::bind::ddl::routine::{
        BodyForm, CreateRoutine, CreateTrigger, ParameterDefinition, ParameterMode, RoutineChange,
        RoutineClass, RoutineCommand, RoutineName, RoutineOption, RoutineVolatility, TriggerEvent,
        TriggerMode, TriggerTiming, TypeName,
    };
}
mod planner_bind_ddl_split_points {
    use cortex_planner::bind::ddl::split_points::{read, written};
}
mod planner_bind_ddl_binder {
    use cortex_planner::bind::ddl_binder::StatementBinder;
}
mod planner_bind_fast {
    use cortex_planner::bind::fast::{FastRow, FastSelect};
}
mod planner_bind_fast_scan {
    use cortex_planner::bind::fast_scan::FastScan;
}
mod planner_bind_fast_search {
    use cortex_planner::bind::fast_search::{FastSearch, FurtherKey};
}
mod planner_bind_names {
    use cortex_planner::bind::names::{Clause, Scope, ScopeColumn, ScopeRelation, fold_ident};
}
mod planner_bind_parameters {
    use cortex_planner::bind::parameters::param_values;
}
mod planner_bind_routines {
    use cortex_planner::bind::routines::{
        BoundProcedure, RoutineState, TransitionTable, VariableType, Variables, check_body,
        default_uses, qualified_body, stable_type,
    };
}
mod planner_bind_routines_signature {
    use cortex_planner::bind::routines::signature::{
        actual_type, arg_type, output_fields, parameter_types, resolve_type, unmodified,
    };
}
mod planner_bind_search {
    use cortex_planner::bind::search::{FirstKey, Search, TableRows, needs_ties};
}
mod planner_bind_security {
    use cortex_planner::bind::security::{Principal, Requirements};
}
mod planner_bind_typed {
    use cortex_planner::bind::typed::{
        AggregateCall, ColumnRef, Exclusion, Frame, FrameBound, FrameUnits, Kind, OuterColumn,
        SortKey, SubqueryExpr, SubqueryKind, TypedExpr, WindowCall,
    };
}
mod planner_bind_types {
    use cortex_planner::bind::types::{Target, data_type};
}
mod planner_bind_write {
    use cortex_planner::bind::write::{
        BoundConflict, BoundDelete, BoundDeleteByKey, BoundInsert, BoundUpdate, BoundUpdateByKey,
        BoundWrite, Direct, InsertSource, Returning, cascades_to_triggers, column_default,
        is_write, key_of, updatable_columns,
    };
}
mod planner_bind_write_conflict_target {
    use cortex_planner::bind::write::conflict_target::IndexTarget;
}
mod planner_bind_write_current_of {
    use cortex_planner::bind::write::current_of::{CursorName, ROW_KEY};
}
mod planner_bind_write_merge {
    use cortex_planner::bind::write::merge::{ACTION_COLUMN, BoundMerge, MergeAction, MergeChange};
}
mod planner_bind_write_overriding {
    use cortex_planner::bind::write::overriding::Overriding;
}
mod planner_bind_write_parts {
    use cortex_planner::bind::write::parts::PART_MARK;
}
mod planner_catalog {
    use cortex_planner::catalog::{
        Catalog, CheckOption, ColumnDefault, ColumnExtra, CommentKey, ConstraintProperties,
        Database, Deferral, Domain, DomainCheck, DomainLevel, Group, IdSource, Identity,
        IndexCollation, IndexProperties, Namespace, Objects, Relation, Role, Schema, Sequence,
        SessionDefaults, Shared, SharedMap, SystemRelation, SystemRelations, Table, TypeDefinition,
        UserType, Users, View, is_restore_path, require_upgrade,
    };
}
mod planner_catalog_deparse {
    use cortex_planner::catalog::deparse::{
        Deparser, IndexPart, ViewFormat, action_words, column_default, column_names,
        constraint_definition, default_text, identifier, include_clause, index_column_name,
        index_columns, index_definition, index_key, index_key_list, parse_view, print_view, quote,
        quote_literal, relation_name, relation_parts, user_type_name, view_definition,
        with_schemas,
    };
}
mod planner_catalog_deparse_routine {
    use cortex_planner::catalog::deparse::routine::{
        arguments, definition, identity, in_schema, result, signature, sql_body, trigger_action,
        trigger_condition, trigger_definition, type_name,
    };
}
mod planner_catalog_deparse_sql_body {
    use cortex_planner::catalog::deparse::sql_body::with_printed_body;
}
mod planner_catalog_dependencies {
    use cortex_planner::catalog::dependencies::{
        Dependency, Dependent, Graph, Kind, Object, ViewUses, type_object,
    };
}
mod planner_catalog_describe {
    use cortex_planner::catalog::describe::Describer;
}
mod planner_catalog_domain_casts {
    use cortex_planner::catalog::domain_casts::{DomainCast, marker_arguments, remove_markers};
}
mod planner_catalog_earlier_releases {
    use cortex_planner::catalog::earlier_releases::{is_restore_path, new_builtin_name};
}
mod planner_catalog_edit {
    use cortex_planner::catalog::edit::{
        CLUSTER, CORTEX, DATABASE, DATABASE_NAME, EVERYBODY, EXTENSION_DESCRIPTIONS, EXTENSIONS,
        Grouped, INFORMATION_SCHEMA, OPTIONAL_EXTENSIONS, PG_CATALOG, PUBLIC, SUPERUSER,
        TEMPORARY_SCHEMA, class, extension, extension_comment,
    };
}
mod planner_catalog_edit_class {
    use cortex_planner::catalog::edit::class::{
        CONSTRAINT, DATABASE, DEFAULT, DEFAULT_ACL, EXTENSION, POLICY, PROC, RELATION, REWRITE,
        ROLE, SCHEMA, SESSION_DEFAULTS, TRIGGER, TYPE,
    };
}
mod planner_catalog_expressions {
    use cortex_planner::catalog::expressions::{
        index_expressions, index_predicate, nextval_sequence, visit_constants,
    };
}
mod planner_catalog_format {
    use cortex_planner::catalog::format::{
        FORMAT, Intent, PREFIX, author, difference, encode, head, ids, load, read_head, read_ids,
    };
}
mod planner_catalog_ids {
    use cortex_planner::catalog::ids::IdSource;
}
mod planner_catalog_links {
    use cortex_planner::catalog::links::{Link, Links};
}
mod planner_catalog_merge {
    use cortex_planner::catalog::merge::merge;
}
mod planner_catalog_naming {
    use cortex_planner::catalog::naming::{
        NAME_BYTES_MAX, choose, joined_columns, object_name, split_qualified,
    };
}
mod planner_catalog_placement {
    use cortex_planner::catalog::placement::{
        KeyRange, RANGES_MAX, RangeColumn, SlotRun, edit_ranges, merge_ranges, range_column,
        ranges_between, schemas_tied_to, set_placement, set_primary_copy, set_range,
        set_schema_home, set_sequence_home, set_slots, split_range, tables_at_home,
        tables_of_group,
    };
}
mod planner_catalog_routines {
    use cortex_planner::catalog::routines::{
        BodyForm, CompiledBody, DeclaredType, Language, PSEUDO_TYPES, Parameter, ParameterMode,
        Routine, RoutineOptions, RoutineVolatility, TRIGGER,
    };
}
mod planner_catalog_row_types {
    use cortex_planner::catalog::row_types::{Attribute, Composite};
}
mod planner_catalog_security {
    use cortex_planner::catalog::security::{
        Acl, AclItem, Authority, DatabaseAccess, DefaultPrivileges, Grants, Membership, Policy,
        PolicyCommand, PolicyCondition, Privileges, RoleAttributes, RowSecurity, SINCE, Securable,
        SecurableKind, denied,
    };
}
mod planner_catalog_security_predefined {
    use cortex_planner::catalog::security::predefined::{
        CHECKPOINT, DATABASE_OWNER, MONITOR, READ_ALL_DATA, READ_ALL_SETTINGS, READ_ALL_STATS,
        SIGNAL_BACKEND, STAT_SCAN_TABLES, WRITE_ALL_DATA, contains,
    };
}
mod planner_catalog_stored_views {
    use cortex_planner::catalog::stored_views::used_objects;
}
mod planner_catalog_triggers {
    use cortex_planner::catalog::triggers::{
        Trigger, TriggerCondition, TriggerEvent, TriggerMode, TriggerTiming,
    };
}
mod planner_catalog_vector_classes {
    use cortex_planner::catalog::vector_classes::{CLASSES, VectorClass, VectorMethod, class_of};
}
mod planner_cortexql {
    use cortex_planner::cortexql::{
        Context, DEFAULT_KEYSPACE, Lowered, default_keyspace, default_ttl, document_schema,
        is_collection, is_keyspace, lower, metric, metric_by_name, metric_name,
        reads_missing_default_keyspace, verb, wants_default_keyspace,
    };
}
mod planner_dialect {
    use cortex_planner::dialect::{CortexDialect, is_word};
}
mod planner_error {
    use cortex_planner::error::{PlanError, PlanErrorKind};
}
mod planner_explain {
    use cortex_planner::explain::{
        Detail, Explain, Observed, StepCounts, explain, explain_fast, explain_fast_search,
        explain_rows,
    };
}
mod planner_lower {
    use cortex_planner::lower::{
        BoundQuery, Cte, LockStrength, LockWait, Locking, PlanColumn, Relational, TargetQuery,
        is_volatile_plan,
    };
}
mod planner_lower_cursor_key {
    use cortex_planner::lower::cursor_key::compute_cursor_keys;
}
mod planner_lower_distinct_groups {
    use cortex_planner::lower::distinct_groups::group_distinct_values;
}
mod planner_lower_frame_exclusion {
    use cortex_planner::lower::frame_exclusion::exclusion_mark;
}
mod planner_lower_locked {
    use cortex_planner::lower::locked::{LockedSubquery, without_locks};
}
mod planner_lower_locked_per_row {
    use cortex_planner::lower::locked_per_row::{RowsToLock, locks_in, recording};
}
mod planner_lower_optimizer {
    use cortex_planner::lower::optimizer::{analyzer_rules, optimize, optimizer_rules, verify};
}
mod planner_lower_parts {
    use cortex_planner::lower::parts::{BoundPart, BoundParts, has_writes_in_with};
}
mod planner_lower_returned {
    use cortex_planner::lower::returned::ReturningQuery;
}
mod planner_lower_row_count {
    use cortex_planner::lower::row_count::{RowCounts, compute_row_counts};
}
mod planner_lower_session_values {
    use cortex_planner::lower::session_values::{compute_session_values, has_session_values};
}
mod planner_lower_target {
    use cortex_planner::lower::target::{IDENTITY_COLUMNS, Outputs, TargetQuery, identity_columns};
}
mod planner_lower_with {
    use cortex_planner::lower::with::Cte;
}
mod planner_operators {
    use cortex_planner::operators::{
        Copies, CopyUse, Failure, IDENTITY_KEY, IDENTITY_VERSION, InOrderExec, RowWiseExec,
        ShardFragmentExec, StatementContext, add_lookups, find_error, has_joins, open_shards,
        provider, runtime, session_config, session_state, tables_read, task_context, with_shuffles,
        without_shards,
    };
}
mod planner_operators_barrier {
    use cortex_planner::operators::barrier::Barrier;
}
mod planner_operators_for_each_row {
    use cortex_planner::operators::for_each_row::{ForEachRow, ForEachRowExec, RUNS};
}
mod planner_operators_nearest {
    use cortex_planner::operators::nearest::{
        Asked, Found, Nearest, Target, Wanted, distance_limit, find, is_inside, rows_wanted,
        target, target_in,
    };
}
mod planner_operators_once {
    use cortex_planner::operators::once::{Once, OnceExec, OncePlanner, SharedRows, readers};
}
mod planner_operators_part_rows {
    use cortex_planner::operators::part_rows::PartRows;
}
mod planner_operators_partial {
    use cortex_planner::operators::partial::{Needed, can_leave_out, shards_of};
}
mod planner_operators_scatter {
    use cortex_planner::operators::scatter::{SHARD_TIME, ShardFragmentExec};
}
mod planner_operators_statement {
    use cortex_planner::operators::statement::{
        Copies, CopyUse, Effort, FindStatistics, Shards, StatementContext,
    };
}
mod planner_operators_table {
    use cortex_planner::operators::table::{
        IDENTITY_KEY, IDENTITY_VERSION, ScanNote, has_joins, provider, tables_read,
    };
}
mod planner_operators_vector_top_k {
    use cortex_planner::operators::vector_top_k::{
        Asking, Output, SearchShape, VectorTopK, query_planner,
    };
}
mod planner_query {
    use cortex_planner::query::{
        BoundQuery, Cte, LockStrength, LockWait, Locking, PlanColumn, Relational, TargetQuery,
        is_volatile_plan,
    };
}
mod planner_query_cursor_key {
    use cortex_planner::query::cursor_key::compute_cursor_keys;
}
mod planner_query_distinct_groups {
    use cortex_planner::query::distinct_groups::group_distinct_values;
}
mod planner_query_frame_exclusion {
    use cortex_planner::query::frame_exclusion::exclusion_mark;
}
mod planner_query_locked {
    use cortex_planner::query::locked::{LockedSubquery, without_locks};
}
mod planner_query_locked_per_row {
    use cortex_planner::query::locked_per_row::{RowsToLock, locks_in, recording};
}
mod planner_query_optimizer {
    use cortex_planner::query::optimizer::{analyzer_rules, optimize, optimizer_rules, verify};
}
mod planner_query_parts {
    use cortex_planner::query::parts::{BoundPart, BoundParts, has_writes_in_with};
}
mod planner_query_returned {
    use cortex_planner::query::returned::ReturningQuery;
}
mod planner_query_row_count {
    use cortex_planner::query::row_count::{RowCounts, compute_row_counts};
}
mod planner_query_session_values {
    use cortex_planner::query::session_values::{compute_session_values, has_session_values};
}
mod planner_query_target {
    use cortex_planner::query::target::{IDENTITY_COLUMNS, Outputs, TargetQuery, identity_columns};
}
mod planner_query_with {
    use cortex_planner::query::with::Cte;
}
mod planner_route {
    use cortex_planner::route::{
        Constraint, Path, Route, ShardScan, for_filters, for_scalar, has_all_rows,
        shards_for_scalar, understands,
    };
}
mod planner_route_domain {
    use cortex_planner::route::domain::{Comparison, Constraint, Cut, Domain, SPANS_MAX, Span};
}
mod planner_rows {
    use cortex_planner::rows::{
        Aggregate, Block, BlockEstimate, Bound, Direction, Estimate, Estimator, Expr, Extent,
        Function, Grouping, Lock, Outputs, Path, Probe, RowPlan, SMALL_TABLE_ROWS, Sensitivity,
        Shape, ShardKeyValue, Source, Step, Subquery, SubqueryResult, TableAccess, Values,
    };
}
mod planner_rules {
    use cortex_planner::rules::{
        AskClosely, BroadcastJoin, GatherProbeSide, GatherWindows, HoldProjections, KeepCallOrder,
        KeepUnionOrder, LimitGroups, PushGroupsToShards, PushJoinToShards, PushToShards,
        ShuffleMode, Shuffles, SortMergeInputs, WhereNeeded, local_rules, physical_rules,
    };
}
mod planner_statistics {
    use cortex_planner::statistics::{
        ColumnStatistics, LARGE_TABLE_ROWS, Statistics, TableStatistics, Value, type_width,
    };
}

mod shard_api {
    use cortex_shard_api::{
        Datum, LogIndex, MoveId, Oid, ScalarExpr, ShardError, ShardId, SnapshotId, SqlType,
        StorageId, TableDescriptor, TableMode, TxnId, TypeMod, ValueError, ValueErrorKind,
    };
}
mod shard_api_advisory {
    use cortex_shard_api::advisory::{
        AdvisoryAnswer, AdvisoryEntry, AdvisoryKey, AdvisoryLock, AdvisoryRequest, LeaseAnswer,
        LeaseRenewal,
    };
}
mod shard_api_client {
    use cortex_shard_api::client::{
        Access, Arbiter, BatchStream, CheckDeferredRequest, Fragment, FragmentPlan,
        FragmentRequest, GetRequest, Key, LockRowsRequest, LockedRow, MetaWrite, OnConflict,
        RequestContext, Row, RowLock, RowUpdate, SCAN_BYTES_MAX, SCAN_ROWS_MAX, ScanRowsRequest,
        ScanSource, ScanSpec, SequenceSpec, SequenceState, SequenceValues, ShardClient,
        ShardStatus, StorageStats, StoredRow, TableLock, WaitPolicy, WriteOp, WriteOutcome,
        WriteRequest,
    };
}
mod shard_api_cluster {
    use cortex_shard_api::cluster::{
        ClusterError, ClusterLock, Identity, Join, Joined, LockId, Member, MemberState, Members,
        MetaClient, Process, Replica, ReplicaChange, Report, Role, Speaker,
    };
}
mod shard_api_columns {
    use cortex_shard_api::columns::ColumnCopyStatus;
}
mod shard_api_copies {
    use cortex_shard_api::copies::{
        CHANGES_BYTES, Changes, ChangesRequest, CopyCursor, CopyEntry, CopyKeyspace, CopyPart,
    };
}
mod shard_api_descriptor {
    use cortex_shard_api::descriptor::{
        CheckDescriptor, ColumnDescriptor, Fence, ForeignKeyDescriptor, GeneratedColumn,
        IndexColumn, IndexDescriptor, IndexExpression, IndexKey, IndexMethod, IndexState,
        Placement, RangeMap, ReferentialAction, SLOTS, SlotMap, TableDescriptor,
    };
}
mod shard_api_error {
    use cortex_shard_api::error::{ShardError, ValueError, ValueErrorKind};
}
mod shard_api_expiry {
    use cortex_shard_api::expiry::{EXPIRING_TABLES_MAX, ExpiryStatus};
}
mod shard_api_expr {
    use cortex_shard_api::expr::ScalarExpr;
}
mod shard_api_key {
    use cortex_shard_api::key::{
        KeyOrder, columns_of_entry, datum_len, decode_datum, encode_datum, has_shard_key_prefix,
        index_entry, is_owned, prefix_end, range_of, row_key, row_key_columns,
        row_key_from_primary_key, row_key_header, row_key_of_entry, shard_of_key, shard_of_row,
        slot, slot_of_key, slot_prefix, storage_prefix,
    };
}
mod shard_api_moves {
    use cortex_shard_api::moves::{
        ApplyMoving, HoldRanges, MovePosition, MovedRow, MovingFrom, MovingRequest, MovingRows,
        RangeChecksum, TableRanges,
    };
}
mod shard_api_replica {
    use cortex_shard_api::replica::{
        BACKUP, COPY_PAUSE_MAX, ConfirmRequest, Confirmers, CopyStart, FollowerStatus, LOG_BYTES,
        LeaderSeen, LogAnswer, LogRecord, LogRequest, Opening, Page, PageRequest, Place, Progress,
        ReplicaRole, ReplicaStatus, SILENCE_MIN, StateChecksum, VoteRequest, common_end,
        followers_needed,
    };
}
mod shard_api_report {
    use cortex_shard_api::report::{FragmentReport, OPERATORS_REPORTED_MAX, OperatorCounts};
}
mod shard_api_revision {
    use cortex_shard_api::revision::{FIRST, as_written};
}
mod shard_api_row {
    use cortex_shard_api::row::{
        RowLayout, Slot, StoredColumns, decode, decode_columns, decode_laid_out, encode,
        estimated_size, fixed_width, read_value, version_of, write_value,
    };
}
mod shard_api_types {
    use cortex_shard_api::types::{ANY_ENUM, SqlType, TypeMod};
}
mod shard_api_value {
    use cortex_shard_api::value::{
        ArrayValue, BitString, Datum, Dimension, EnumType, Interval, Numeric, SparseVector,
        ValueSettings,
    };
}
mod shard_api_value_array {
    use cortex_shard_api::value::array::{
        ArrayValue, DIMENSIONS_MAX, Dimension, ELEMENTS_MAX, n_elements, too_many_dimensions,
    };
}
mod shard_api_value_arrow {
    use cortex_shard_api::value::arrow::{
        BATCH_BYTES_MAX, RowBatchBuilder, array_from_datums, arrays_of_lists, arrow_type, datum_at,
        field, field_type, nearest_type, plan_field,
    };
}
mod shard_api_value_binary {
    use cortex_shard_api::value::binary::{check_text, decode, decode_with, encode};
}
mod shard_api_value_bits {
    use cortex_shard_api::value::bits::{BitString, LENGTH_MAX, length_typmod};
}
mod shard_api_value_calendar {
    use cortex_shard_api::value::calendar::{
        DATE_MAX, DATE_MIN, JULIAN_EPOCH, MICROS_PER_DAY, MICROS_PER_HOUR, MICROS_PER_MINUTE,
        MICROS_PER_SECOND, TIMESTAMP_MAX, TIMESTAMP_MIN, civil_from_days, days_from_civil,
        days_in_month, is_leap, weekday,
    };
}
mod shard_api_value_enumerated {
    use cortex_shard_api::value::enumerated::{
        EnumType, EnumTypes, EnumValues, at_place, between, in_order, label, place,
    };
}
mod shard_api_value_hstore {
    use cortex_shard_api::value::hstore::{
        PAIRS_MAX, Pair, Pairs, null_key, of_pairs, pairs, parse, too_many,
    };
}
mod shard_api_value_inet {
    use cortex_shard_api::value::inet::{Family, Inet, parse};
}
mod shard_api_value_json {
    use cortex_shard_api::value::json::{
        DEPTH_MAX, Json, canonical, parse, sort_members, validate, write_string,
    };
}
mod shard_api_value_macaddr {
    use cortex_shard_api::value::macaddr::{bytes, narrowed, of_bytes, parse, widened};
}
mod shard_api_value_numeric {
    use cortex_shard_api::value::numeric::{INTEGER_DIGITS_MAX, Numeric, SCALE_BYTES, SCALE_MAX};
}
mod shard_api_value_text {
    use cortex_shard_api::value::text::{
        NAME_LEN_MAX, apply_typmod, clip_name, fold_case, format, format_f32, format_f64,
        interval_typmod, parse, parse_for, parse_integer, parse_with_typmod, type_name,
    };
}
mod shard_api_value_text_acl {
    use cortex_shard_api::value::text::acl::{Grant, RIGHTS};
}
mod shard_api_value_text_datetime {
    use cortex_shard_api::value::text::datetime::{
        DateStyle, IntervalStyle, format_date, format_interval, format_time, format_timestamp,
        format_timestamptz,
    };
}
mod shard_api_value_vector {
    use cortex_shard_api::value::vector::{
        DIMENSIONS_MAX, SPARSE_DIMENSIONS_MAX, SPARSE_ELEMENTS_MAX, SparseVector, check_dimensions,
        check_element, dense, dimensions_typmod, half, to_half,
    };
}
mod shard_api_value_zone {
    use cortex_shard_api::value::zone::{
        PosixZone, Zone, abbreviation, by_any_name, by_full_name, by_name, name_of_offset,
    };
}
mod shard_api_vector {
    use cortex_shard_api::vector::{
        BuildPhase, NEAREST_QUERIES_MAX, NEAREST_ROWS_MAX, NearestQuery, NearestRequest,
        NearestRows, NearestSearch, Neighbor, Quantization, SearchEffort, SearchStatistics,
        VectorEngine, VectorIndexSpec, VectorIndexStatus, VectorMetric,
    };
}
mod shard_api_version {
    use cortex_shard_api::version::{
        Since, VERSION, VERSION_MIN, VERSION_UNSAID, Versions, hear_of_cluster, in_version,
        is_spoken_by_all,
    };
}

mod shard_node {
    use cortex_shard_node::{
        ColumnConfig, FORMAT_VERSION, Follower, NextPage, OpenError, OpenReport, OpenWork, PARTS,
        Replication, Shard, ShardConfig, StorageKind, Sweeper, copy_shard, put_in_place,
        release_shard, replace_shard, restore_shard,
    };
}
mod shard_node_exec {
    use cortex_shard_node::exec::{FragmentRunner, each_scan, plan_of};
}
mod shard_node_log {
    use cortex_shard_node::log::{
        DirLock, DiskFiles, ENTRY_BYTES_MAX, Entry, LogError, LogFile, LogFiles, LogId, LogOptions,
        LogPoint, OpenReport, Prefill, Replay, SegmentedLog, ShardLog, Ticket, Vote,
    };
}
mod shard_node_log_crash_files {
    use cortex_shard_node::log::crash_files::CrashDisk;
}

mod shard_rpc {
    use cortex_shard_rpc::{
        CallError, ClientConfig, Endpoint, LinkState, RemoteShard, Server, ServerConfig, Service,
        ServiceClient, TlsConfig,
    };
}
mod shard_rpc_client {
    use cortex_shard_rpc::client::{ClientConfig, Endpoint, LinkState, RemoteShard, refused};
}
mod shard_rpc_protocol {
    use cortex_shard_rpc::protocol::{FRAME_BYTES_MAX, Refusal};
}
mod shard_rpc_server {
    use cortex_shard_rpc::server::{Server, ServerConfig, ServerError, Shards};
}
mod shard_rpc_service {
    use cortex_shard_rpc::service::{CallError, Service, ServiceClient};
}
mod shard_rpc_tls {
    use cortex_shard_rpc::tls::{
        CertificateError, CertificatePair, NODE_NAME, TlsConfig, new_authority, new_node,
    };
}

mod vector_index {
    use cortex_vector_index::{
        Answer, Applied, BITS_MAX, Collected, Cost, Counts, Cursor, DIM_MAX, EF_CONSTRUCTION_MAX,
        EF_CONSTRUCTION_MIN, EF_MAX, EXACT_BELOW_DEFAULT, Element, Engine, Error, Filter, Hit,
        KeySet, LATEST, M_MAX, M_MIN, Metric, Options, Point, Quantization, Request, Result,
        SPARSE_DIM_MAX, Statistics, Strategy, Vector, VectorIndex, build, create, distance,
        ef_per_shard, kernel_name, open,
    };
}
