//! The service that the wire layer calls: checks logins and opens a session for each connection.

use std::sync::Arc;

use async_trait::async_trait;
use cortex_shard_api::{
    Oid,
    backend::{BackendSignal, SignalKind},
};

use super::Session;
pub use super::shared::Gateway;
use crate::{
    error::{PgError, SqlState},
    exec::settings::Settings,
    statement::{Connections, LoginRole, SqlService, SqlSession},
};

/// The default database, which always exists.
pub const DATABASE: &str = "postgres";

/// The gateway's service for the wire layer.
#[derive(Clone, Debug)]
pub struct Service(pub Arc<Gateway>);

#[async_trait]
impl SqlService for Service {
    fn attach(&self, connections: Arc<dyn Connections>) {
        self.0.attach(connections);
    }

    fn process_prefix(&self) -> i32 {
        self.0.process_prefix()
    }

    async fn forward_cancel(&self, process_id: i32, secret: i32) {
        let kind = SignalKind::CancelWithKey(secret);
        if let Err(error) = self.0.signal(BackendSignal { process_id, kind }).await {
            tracing::warn!(%error, process_id, "could not forward a cancel request");
        }
    }

    /// Every role is a superuser so far, so only the bootstrap role may use the reserved
    /// connections.
    fn may_use_reserve(&self, user: &str) -> bool {
        user == "postgres"
    }

    fn login(&self, user: &str) -> Option<LoginRole> {
        let catalog = self.0.catalog();
        let role = catalog.role_by_name(user).filter(|role| role.can_login)?;
        Some(LoginRole { password: role.password.clone() })
    }

    async fn open(
        &self,
        user: &str,
        database: &str,
        process_id: i32,
        options: &[(String, String)],
    ) -> Result<Box<dyn SqlSession>, PgError> {
        let whole = self.0.catalog();
        let Some(database) = whole.database_by_name(database) else {
            return Err(PgError::fatal(
                SqlState::INVALID_CATALOG_NAME,
                format!("database \"{database}\" does not exist"),
            )
            .with_hint(format!("Connect to \"{DATABASE}\" and run CREATE DATABASE.")));
        };
        let catalog = self.0.catalog_of(database);
        let role = catalog.role_by_name(user).map_or(Oid::INVALID, |role| role.oid);
        let mut settings = Settings::over(user, catalog.defaults_of(role), options)?;
        let (collate, ctype) = whole.database_locale(database);
        settings.tell("lc_collate", collate.to_owned());
        settings.tell("lc_ctype", ctype.to_owned());
        if let Some(connections) = self.0.connections() {
            settings.tell("max_connections", connections.max().to_string());
            settings.tell("superuser_reserved_connections", connections.reserved().to_string());
            settings.tell("ssl", if connections.offers_tls() { "on" } else { "off" }.to_owned());
        }
        if self.0.store.cluster().is_standby() {
            settings.stand_by();
        }
        Ok(Box::new(Session::new(self.0.clone(), user, database, process_id, settings)))
    }
}
