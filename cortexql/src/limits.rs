//! The limits of a statement. The parser checks each before it is exceeded.

/// Bytes of a query text, equal to the gateway's message limit.
pub const TEXT_BYTES_MAX: usize = 64 << 20;

/// Statements in a query text, equal to the limit for SQL.
pub const STATEMENTS_MAX: usize = 10_000;

/// Bytes of a name, equal to PostgreSQL's identifier limit, because keyspaces are tables.
pub const NAME_BYTES_MAX: usize = 63;

/// Nesting depth of parentheses and NOT in a condition. Every pass over it may recurse that deep.
pub const CONDITION_DEPTH_MAX: usize = 100;

/// Comparisons in one condition. Each becomes up to four SQL comparisons, in a tree that must fit
/// the stack of later passes.
pub const COMPARISONS_MAX: usize = 500;

/// Nesting depth of a JSON literal, equal to the limit of `jsonb`.
pub const JSON_DEPTH_MAX: usize = 1_000;

/// Steps of a JSON path.
pub const PATH_STEPS_MAX: usize = 64;

/// Stages of a pipeline: each becomes a level of the plan.
pub const STAGES_MAX: usize = 64;

/// Entries of PROJECT, AGGREGATE, GROUP BY and SORT BY, equal to PostgreSQL's select list limit.
pub const COLUMNS_MAX: usize = 1_664;

/// Keys of MGET and values of an IN list.
pub const LIST_MAX: usize = 10_000;

/// Split points of a keyspace.
pub const SPLITS_MAX: usize = 1_024;

/// Components of a vector, equal to the limit of pgvector's `vector`.
pub const VECTOR_DIM_MAX: usize = 16_000;

/// Vectors of one VSEARCH.
pub const VECTORS_MAX: usize = 1_024;

/// Parameters are numbered by 16 bits in the wire protocol.
pub const PARAMETER_MAX: u16 = u16::MAX;

/// The longest duration, 100 years. Anything longer means "never", and timestamp arithmetic stays
/// far from overflow.
pub const DURATION_MS_MAX: u64 = 36_500 * 86_400_000;

/// Characters of source shown before and after the position of an error.
pub const EXCERPT_CHARS_MAX: usize = 60;
