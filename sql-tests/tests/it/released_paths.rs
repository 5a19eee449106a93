//! The paths that the crates of release 0.2 exported. This file fails to compile if one is lost.

#![allow(unused_imports, reason = "the imports are the test")]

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
mod functions_lower {
    use cortex_functions::lower::{
        LoweredAggregate, Mark, OuterRow, WindowSpec, aggregate, any_of, argument_types,
        array_of_list, balanced, call, can_fail, can_refuse, cast, comparison_key,
        comparison_key_argument, comparison_operator, is_cursor_key, is_distinct, is_outer_value,
        is_volatile, kept, list, literal, marked, of_outer_row, ordinality, outer_value,
        physical_can_fail, quantified, record, record_key, record_set, row_by_row, row_count,
        row_count_of, runs_in_shard, scalar, single_value, unmarked, value_error, window,
    };
}
mod functions_quoting {
    use cortex_functions::quoting::{in_quotes, is_reserved, quote_identifier, quote_literal};
}
mod functions_registry {
    use cortex_functions::registry::{
        CastContext, CastInfo, FunctionInfo, OperatorInfo, ResolveError, ResolvedAggregate,
        ResolvedCall, Volatility, can_cast, casts, catalog_type_name, category, common_type,
        functions, is_aggregate, is_of_extension, is_ordered_set_aggregate, is_preferred,
        is_window_function, operators, over_elements, record_fields, resolve_aggregate,
        resolve_array_operator, resolve_function, resolve_operator, result_typmod, set_columns,
        type_by_name, type_name_by_oid, type_oid_by_name,
    };
}
mod functions_scalar {
    use cortex_functions::scalar::{
        DEPTH_MAX, always_fails, cast, coerce, columns_of, compare, computes_of_parameters,
        evaluate, fold, has_parameter, holds, index_entry, is_immutable, is_volatile,
        replace_columns, runs_in_shard, set_returning, settle, settle_all,
    };
}
mod functions_scalar_repeated {
    use cortex_functions::scalar::repeated::{again, once, spelled_out};
}
mod functions_session {
    use cortex_functions::session::{
        EvalContext, SESSION_FUNCTIONS, SessionFunctions, Stop, install, installed,
    };
}
mod functions_table_scan {
    use cortex_functions::table_scan::{COPIED_ROWS, FragmentSource, ScanPartition, TableScanExec};
}
mod functions_version {
    use cortex_functions::version::{SERVER_VERSION, SERVER_VERSION_NUM, built_from, program};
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
    use cortex_gateway::catalog::databases::find;
}
mod gateway_catalog_expiring {
    use cortex_gateway::catalog::expiring::{Expiring, ask};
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
        ColumnFacts, RELATIONS, RelationFacts, relation, relation_by_oid,
    };
}
mod gateway_catalog_session_info {
    use cortex_gateway::catalog::session_info::{ActivityRow, SessionInfo, SettingRow};
}
mod gateway_catalog_store {
    use cortex_gateway::catalog::store::{CatalogGuard, CatalogStore, bootstrap, skip_versions};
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
mod gateway_cluster_followers {
    use cortex_gateway::cluster::followers::{Followers, Position, Wanted};
}
mod gateway_cluster_membership {
    use cortex_gateway::cluster::membership::{Cluster, ClusterGuard, Reach, new_gateway};
}
mod gateway_cluster_metas {
    use cortex_gateway::cluster::metas::{MetaProcesses, check_own_release};
}
mod gateway_cluster_promotion {
    use cortex_gateway::cluster::promotion::{
        ANSWER_WAIT, Asked, GivenUp, LEAD_MAX, POLL, Promoted, ReachReplica, ask, not_now, promote,
    };
}
mod gateway_cluster_quorum_reads {
    use cortex_gateway::cluster::quorum_reads::certain;
}
mod gateway_cluster_remote {
    use cortex_gateway::cluster::remote::{RemoteMeta, Seat, serve, serve_seat};
}
mod gateway_cluster_service {
    use cortex_gateway::cluster::service::{Here, MetaService, MetaSession, RETURN_WAIT};
}
mod gateway_cluster_shards {
    use cortex_gateway::cluster::shards::{OpenTemporary, Shards, TemporaryShard};
}
mod gateway_cluster_snapshot_reads {
    use cortex_gateway::cluster::snapshot_reads::held;
}
mod gateway_config {
    use cortex_gateway::config::{
        BackupConfig, BackupFlags, CertsFlags, Config, Flags, GatewayConfig, GatewayFlags, Login,
        MetaFlags, NodeConfig, NodeTls, Reached, ReadyConfig, ReadyFlags, RestoreConfig,
        RestoreFlags, SHARDS_DEFAULT, SHARDS_MAX, ShardFlags, TlsFiles, addresses, with_short_help,
        without_empty_variables, wrong_variable,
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
mod gateway_moves {
    use cortex_gateway::moves::Moves;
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
        ALL_ROWS, Ast, Constant, CopyDirection, CopyFormat, CopyOptions, CopySource, CopyStatement,
        CursorOptions, DiscardTarget, ExplainFormat, ExplainOptions, FetchDirection,
        IsolationLevel, LockTable, Parsed, ParsedText, SetScope, SetValue, Template,
        TransactionModes, TransactionStatement, parse, parse_sql_text, parse_type, template,
    };
}
mod gateway_roles_certs {
    use cortex_gateway::roles::certs::run;
}
mod gateway_roles_gateway {
    use cortex_gateway::roles::gateway::run;
}
mod gateway_roles_meta {
    use cortex_gateway::roles::meta::run;
}
mod gateway_roles_ready {
    use cortex_gateway::roles::ready::run;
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
mod gateway_statement {
    use cortex_gateway::statement::{
        CommitShield, Connections, CopyShape, CopySink, CopyStream, Execution, LogSettings,
        LoginRole, Names, Notice, ParsedStatement, Prepared, RaisedShield, RowSource, RowsTag,
        Shielded, SqlService, SqlSession, TransactionStatus,
    };
}
mod gateway_tls {
    use cortex_gateway::tls::{acceptor, end_point};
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
        AlterAction, AlterDefaults, AlterDomain, AlterTable, AlterType, AsQuery, ColumnDefinition,
        CommentTarget, ConstraintDefinition, ConstraintKind, CreateDomain, CreateIndex,
        CreateSchema, CreateTable, CreateView, DatabaseCommand, DdlCommand, DefaultsChange,
        DefaultsOf, DomainChange, DomainConstraint, Drop, Grant, IndexColumnDefinition,
        IndexDefinition, KeyColumns, LikeClause, NamedType, Neighbour, ObjectKind, OnCommit,
        OrderedIndexDefinition, QualifiedName, RoleOptions, SequenceOptions, SourceExpr, Triggers,
        TypeChange, VectorIndexDefinition, is_ddl, parse_ddl,
    };
}
mod planner_bind_ddl_plan {
    use cortex_planner::bind::ddl::plan::{
        BoundQuery, DdlBinder, DdlEnvironment, DdlNotice, DdlPlan, DefaultShardBy, SchemaPlacement,
        VECTOR_CLASSES, VectorMethod, Violation, Work, columns_of, columns_of_index,
        derived_collations, nextval_sequence, plan, table_for_query, vector_class_of,
    };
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
mod planner_bind_search {
    use cortex_planner::bind::search::{FirstKey, Search, TableRows};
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
        BoundWrite, Direct, InsertSource, Returning, column_default, is_write, key_of,
    };
}
mod planner_bind_write_conflict_target {
    use cortex_planner::bind::write::conflict_target::IndexTarget;
}
mod planner_bind_write_overriding {
    use cortex_planner::bind::write::overriding::Overriding;
}
mod planner_bind_write_parts {
    use cortex_planner::bind::write::parts::PART_MARK;
}
mod planner_catalog {
    use cortex_planner::catalog::{
        Catalog, ColumnDefault, ColumnExtra, CommentKey, Database, Deferral, Domain, DomainCheck,
        Group, IdSource, Identity, IndexCollation, Namespace, Relation, Role, Schema, Sequence,
        SessionDefaults, SystemRelation, SystemRelations, Table, TypeDefinition, UserType, View,
    };
}
mod planner_catalog_deparse {
    use cortex_planner::catalog::deparse::{
        Deparser, IndexPart, action_words, column_default, column_names, constraint_definition,
        identifier, include_clause, index_column_name, index_columns, index_definition, index_key,
        index_key_list, parse_view, quote, quote_literal, relation_name, relation_parts,
        user_type_name, view_definition, with_schemas,
    };
}
mod planner_catalog_edit {
    use cortex_planner::catalog::edit::{
        CLUSTER, CORTEX, DATABASE, DATABASE_NAME, EVERYBODY, EXTENSION_DESCRIPTIONS, EXTENSIONS,
        Grouped, INFORMATION_SCHEMA, OPTIONAL_EXTENSIONS, PG_CATALOG, PUBLIC, SUPERUSER,
        TEMPORARY_SCHEMA, class, extension, extension_comment,
    };
}
mod planner_catalog_ids {
    use cortex_planner::catalog::ids::IdSource;
}
mod planner_catalog_naming {
    use cortex_planner::catalog::naming::{NAME_BYTES_MAX, choose, joined_columns, object_name};
}
mod planner_catalog_placement {
    use cortex_planner::catalog::placement::{
        KeyRange, RANGES_MAX, RangeColumn, SlotRun, edit_ranges, merge_ranges, range_column,
        ranges_between, schemas_tied_to, set_placement, set_primary_copy, set_range,
        set_schema_home, set_sequence_home, set_slots, split_range, tables_at_home,
        tables_of_group,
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
    use cortex_planner::explain::{Detail, Explain, explain, explain_fast, explain_fast_search};
}
mod planner_lower {
    use cortex_planner::lower::{
        BoundQuery, LockStrength, LockWait, Locking, PlanColumn, Relational, TargetQuery,
        is_volatile_plan,
    };
}
mod planner_lower_cursor_key {
    use cortex_planner::lower::cursor_key::compute_cursor_keys;
}
mod planner_lower_frame_exclusion {
    use cortex_planner::lower::frame_exclusion::exclusion_mark;
}
mod planner_lower_locked {
    use cortex_planner::lower::locked::{LockedSubquery, without_locks};
}
mod planner_lower_optimizer {
    use cortex_planner::lower::optimizer::{analyzer_rules, optimize, optimizer_rules, verify};
}
mod planner_lower_row_count {
    use cortex_planner::lower::row_count::{RowCounts, compute_row_counts};
}
mod planner_lower_target {
    use cortex_planner::lower::target::{IDENTITY_COLUMNS, Outputs, TargetQuery, identity_columns};
}
mod planner_lower_with {
    use cortex_planner::lower::with::Cte;
}
mod planner_operators {
    use cortex_planner::operators::{
        Copies, CopyUse, Failure, IDENTITY_KEY, IDENTITY_VERSION, InOrderExec, ShardFragmentExec,
        StatementContext, find_error, has_joins, open_shards, provider, runtime, session_config,
        session_state, tables_read, task_context, without_shards,
    };
}
mod planner_operators_for_each_row {
    use cortex_planner::operators::for_each_row::{ForEachRow, ForEachRowExec, RUNS};
}
mod planner_operators_nearest {
    use cortex_planner::operators::nearest::{
        Asked, Found, Nearest, Target, Wanted, distance_limit, find, is_inside, rows_wanted, target,
    };
}
mod planner_operators_once {
    use cortex_planner::operators::once::{Once, OnceExec, OncePlanner, SharedRows, readers};
}
mod planner_operators_partial {
    use cortex_planner::operators::partial::{Needed, can_leave_out, shards_of};
}
mod planner_operators_scatter {
    use cortex_planner::operators::scatter::{SHARD_TIME, ShardFragmentExec};
}
mod planner_operators_statement {
    use cortex_planner::operators::statement::{Copies, CopyUse, Effort, Shards, StatementContext};
}
mod planner_operators_table {
    use cortex_planner::operators::table::{
        IDENTITY_KEY, IDENTITY_VERSION, ScanNote, has_joins, provider, tables_read,
    };
}
mod planner_operators_vector_top_k {
    use cortex_planner::operators::vector_top_k::{Asking, Output, SearchShape, VectorTopK};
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
mod planner_rules {
    use cortex_planner::rules::{
        AskClosely, BroadcastJoin, GatherProbeSide, GatherWindows, HoldProjections, KeepUnionOrder,
        LimitGroups, PushGroupsToShards, PushJoinToShards, PushToShards, WhereNeeded, local_rules,
        physical_rules,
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
