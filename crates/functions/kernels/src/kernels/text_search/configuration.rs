//! Finds the configuration or dictionary that the first argument of a call names.

use std::{cell::Cell, rc::Rc};

use cortex_shard_api::{Datum, ValueError, ValueErrorKind, revision::DEFINITIONS};
use cortex_text_search::defined::{Configuration, Definitions, Dictionary};

use crate::kernels::call::{Call, Result};

/// The configuration of a call, with the definitions in the call's signature.
pub(super) struct Configured {
    pub definitions: Rc<Definitions>,
    oid: Datum,
}

impl Configured {
    pub fn get(&self) -> Result<Configuration<'_>> {
        let Datum::Oid(oid) = self.oid else { return Err(missing("configuration")) };
        self.definitions.configuration(oid).ok_or_else(|| missing("configuration"))
    }
}

fn missing(what: &str) -> ValueError {
    ValueError::new(ValueErrorKind::UndefinedObject, format!("text search {what} does not exist"))
}

/// The rows of a scan have the same signature, so each thread keeps its last definitions.
fn definitions(call: &Call<'_>) -> Result<Rc<Definitions>> {
    thread_local! {
        static LAST: Cell<Option<(String, Rc<Definitions>)>> = const { Cell::new(None) };
    }
    let suffix = call.signature.split_once(DEFINITIONS).and_then(|it| it.1.split('(').next());
    let text = suffix.unwrap_or_default();
    let last = match LAST.take() {
        Some(last) if last.0 == text => last,
        _ => (text.to_owned(), Rc::new(Definitions::parse(text).ok_or_else(|| missing("object"))?)),
    };
    let definitions = last.1.clone();
    LAST.set(Some(last));
    Ok(definitions)
}

/// Returns the configuration, which is an optional first argument, and the other arguments.
pub(super) fn configured<'a>(
    call: &Call<'_>,
    args: &'a [Datum],
) -> Result<(Configured, &'a [Datum])> {
    let (oid, rest) = match (args, &call.context.session) {
        ([oid @ Datum::Oid(_), rest @ ..], _) => (oid.clone(), rest),
        (_, Some(session)) => (session.call("get_current_ts_config()", &[])?, args),
        (_, None) => (Datum::Null, args),
    };
    Ok((Configured { definitions: definitions(call)?, oid }, rest))
}

pub(super) fn dictionary(call: &Call<'_>, oid: &Datum) -> Result<Dictionary> {
    let Datum::Oid(oid) = oid else { return Err(missing("dictionary")) };
    definitions(call)?.dictionary(*oid).ok_or_else(|| missing("dictionary"))
}
