//! The functions for large objects. They run statements, so the session calls them like routines.

use cortex_shard_api::{Oid, SqlType};

use super::{RoutineCall, type_by_catalog_name};

/// The signature, OID and result of each function.
const FUNCTIONS: [(&str, u32, SqlType); 17] = [
    ("lo_close(int4)", 953, SqlType::Int4),
    ("lo_creat(int4)", 957, SqlType::Oid),
    ("lo_create(oid)", 715, SqlType::Oid),
    ("lo_from_bytea(oid,bytea)", 3457, SqlType::Oid),
    ("lo_get(oid)", 3458, SqlType::Bytea),
    ("lo_get(oid,int8,int4)", 3459, SqlType::Bytea),
    ("lo_lseek(int4,int4,int4)", 956, SqlType::Int4),
    ("lo_lseek64(int4,int8,int4)", 3170, SqlType::Int8),
    ("lo_open(oid,int4)", 952, SqlType::Int4),
    ("lo_put(oid,int8,bytea)", 3460, SqlType::Void),
    ("lo_tell(int4)", 958, SqlType::Int4),
    ("lo_tell64(int4)", 3171, SqlType::Int8),
    ("lo_truncate(int4,int4)", 1004, SqlType::Int4),
    ("lo_truncate64(int4,int8)", 3172, SqlType::Int4),
    ("lo_unlink(oid)", 964, SqlType::Int4),
    ("loread(int4,int4)", 954, SqlType::Bytea),
    ("lowrite(int4,bytea)", 955, SqlType::Int4),
];

fn name_of(signature: &'static str) -> &'static str {
    signature.split('(').next().unwrap_or_default()
}

pub(crate) fn is_large_object_function(name: &str) -> bool {
    FUNCTIONS.iter().any(|it| name_of(it.0) == name)
}

pub(super) fn call_of(signature: &str) -> Option<RoutineCall> {
    if !signature.starts_with("lo") {
        return None;
    }
    let (_, oid, returns) = FUNCTIONS.iter().find(|it| it.0 == signature)?;
    let args = signature.strip_suffix(')')?.split_once('(')?.1.split(',');
    Some(RoutineCall {
        routine: Oid(*oid),
        args: args.map(|it| type_by_catalog_name(it).map(Into::into)).collect::<Option<_>>()?,
        returns: (*returns).into(),
        returns_set: false,
        is_volatile: true,
        collation: None,
    })
}

impl RoutineCall {
    /// Returns the name of the function if it is one for large objects.
    #[doc(hidden)]
    pub fn large_object_function(&self) -> Option<&'static str> {
        FUNCTIONS.iter().find(|it| it.1 == self.routine.0).map(|it| name_of(it.0))
    }
}
