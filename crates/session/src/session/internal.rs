//! Opens the sessions in which the gateway itself applies changes: for subscriptions and for sync.

use std::sync::Arc;

use cortex_errors::PgError;
use cortex_planner::catalog::{Catalog, Role};

use super::{Session, shared::Gateway};
use crate::settings::Settings;

/// The settings that neither the role's nor the database's defaults may change.
const SETTINGS: [(&str, &str); 7] = [
    ("client_encoding", "UTF8"),
    // The other side gets no message during a wait, and a publisher gives up after a minute.
    ("lock_timeout", "10s"),
    // A change that always times out would block all later ones.
    ("statement_timeout", "0"),
    ("default_transaction_isolation", "read committed"),
    ("cortex.language", "sql"),
    ("cortex.delegation", "off"),
    ("cortex.read_from", "leader"),
];

impl Session {
    /// Opens a session without a client in the catalog's database. Only clients have positive
    /// process IDs.
    pub(crate) fn internal<'s>(
        gateway: &Arc<Gateway>,
        catalog: &Catalog,
        role: &Role,
        process_id: i32,
        settings: impl IntoIterator<Item = &'s (&'s str, &'s str)>,
    ) -> Result<Session, PgError> {
        let options = SETTINGS.into_iter().chain(settings.into_iter().copied());
        let options = Vec::from_iter(options.map(|it| (it.0.to_owned(), it.1.to_owned())));
        let retains_tables = gateway.store.retains_tables_by_default();
        let settings = Settings::for_login(catalog, role, &options, retains_tables)?;
        let database = catalog.current_database();
        Ok(Session::new(gateway.clone(), &role.name, database, process_id, settings))
    }
}
