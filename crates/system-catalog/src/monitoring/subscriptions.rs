//! Reports the subscriptions that have stopped.

use cortex_cluster::{
    catalog::store::CatalogStore,
    clock::ANSWER_WAIT,
    subscriptions::{self, Definition, Failure},
};
use cortex_planner::catalog::deparse::quote;
use cortex_shard_api::ids::Lsn;

use super::problems::{Problem, Severity};
use crate::relations::replicas::lsn_text;

/// The kind of problem whose message can show the values of a row.
pub(crate) const FAILED: &str = "subscription_failed";

pub(super) async fn problems(store: &CatalogStore) -> Vec<Problem> {
    let (meta, mut found) = (&**store.meta(), Vec::new());
    let search = async {
        for definition in subscriptions::definitions(meta).await.ok()? {
            let failure = subscriptions::progress(meta, definition.oid).await.ok()?;
            let database = store.current().database_name(definition.database).map(str::to_owned);
            let subject = format!(
                "subscription \"{}\" of database \"{}\"",
                definition.name,
                database.unwrap_or_default()
            );
            found.extend(match failure.and_then(|it| it.failure) {
                Some(failure) => Some(failed(subject, &definition, &failure)),
                None if definition.slot.is_none() => restored(subject, &definition),
                None => None,
            });
        }
        Some(())
    };
    // A meta shard that does not answer is a problem of its own.
    let _ = tokio::time::timeout(ANSWER_WAIT, search).await;
    found
}

fn failed(subject: String, definition: &Definition, failure: &Failure) -> Problem {
    let (name, lsn) = (quote(&definition.name), failure.lsn.map(|it| lsn_text(Lsn(it))));
    let verb = if failure.is_in_copy { "copy" } else { "apply a change to" };
    let mut message = match &failure.table {
        Some(table) => format!("{subject} could not {verb} table {table}"),
        None => format!("{subject} has stopped"),
    };
    message.extend(lsn.iter().map(|it| format!(" in the transaction at LSN {it}")));
    message += &format!(": {}", failure.message);
    let is_conflict = failure.code.starts_with("23");
    let hint = match failure.code.as_str() {
        _ if is_conflict && failure.is_in_copy => {
            "Delete the conflicting rows here, or drop the constraint. An enabled subscription \
             then copies the table again."
        }
        _ if is_conflict => {
            "Change or delete the conflicting row here. An enabled subscription then continues. \
             SKIP discards the whole transaction instead."
        }
        "42703" | "42P01" | "55000" | "0A000" => {
            "Make the table here match the publisher's. An enabled subscription then continues."
        }
        "08006" => "Check the publisher, its slot and the connection string.",
        _ => "Remove the cause. An enabled subscription then continues.",
    };
    let fix = match lsn.filter(|_| is_conflict) {
        Some(lsn) => Some(format!("ALTER SUBSCRIPTION {name} SKIP (lsn = '{lsn}')")),
        None => (!definition.is_enabled).then(|| format!("ALTER SUBSCRIPTION {name} ENABLE")),
    };
    Problem { severity: Severity::Critical, kind: FAILED, subject, message, hint, fix }
}

fn restored(subject: String, definition: &Definition) -> Option<Problem> {
    let slot = definition.restored_slot.as_ref()?;
    Some(Problem {
        severity: Severity::Warning,
        kind: "subscription_restored",
        message: format!("{subject} comes from a backup, and is detached from slot \"{slot}\""),
        subject,
        hint: "Drop the subscription. If the original cluster is permanently lost, you can instead \
               set slot_name again and enable the subscription.",
        fix: Some(format!("DROP SUBSCRIPTION {}", quote(&definition.name))),
    })
}
