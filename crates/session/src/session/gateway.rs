//! The service that the wire layer calls: checks logins and opens a session for each connection.

use std::sync::{Arc, LazyLock};

use cortex_async_impl::async_impl;
use cortex_cluster::clock::now_micros;
use cortex_errors::{PgError, SqlState};
use cortex_planner::catalog::{Catalog, Role, security::Privileges};
use cortex_session_api::{
    auth::scram_verifier,
    statement::{Connections, LoginRole, SqlService, SqlSession},
};
use cortex_shard_api::backend::{BackendSignal, SignalKind};

use super::Session;
pub use super::shared::Gateway;
use crate::settings::Settings;

/// The default database, which always exists.
pub const DATABASE: &str = "postgres";

/// The gateway's service for the wire layer.
#[derive(Clone, Debug)]
pub struct Service(pub Arc<Gateway>);

#[async_impl]
impl SqlService for Service {
    fn attach(&self, connections: Arc<dyn Connections>) {
        self.0.attach(connections);
        self.0.start_recovery();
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

    async fn lacks_quorum(&self) -> bool {
        let shards = Vec::from_iter(
            self.0.shards.data().into_iter().chain([cortex_shard_api::ShardId::META]),
        );
        // Scripts for 0.3 may wait for a separate gateway before they start the shards.
        let cluster = self.0.store.cluster();
        cluster.topology().is_some() && cluster.observed_lost_quorum(&shards).await.is_some()
    }

    fn may_use_reserve(&self, user: &str) -> bool {
        self.0.catalog().role_by_name(user).is_some_and(|role| role.superuser)
    }

    fn is_member(&self, user: &str, group: &str) -> bool {
        let catalog = self.0.catalog();
        let roles = catalog.role_by_name(user).zip(catalog.role_by_name(group));
        // Being a superuser does not count, as in PostgreSQL's login rules.
        roles.is_some_and(|(user, group)| catalog.memberships(user.oid, false).contains(&group.oid))
    }

    fn login(&self, user: &str) -> Option<LoginRole> {
        let catalog = self.0.catalog();
        let role = catalog.role_by_name(user)?;
        let has_expired = role.attributes().valid_until.is_some_and(|until| until < now_micros());
        let password =
            role.password.as_ref().map(|it| if has_expired { EXPIRED.clone() } else { it.clone() });
        Some(LoginRole { password })
    }

    async fn open(
        &self,
        user: &str,
        database: &str,
        process_id: i32,
        options: &[(String, String)],
    ) -> Result<Box<dyn SqlSession>, PgError> {
        self.0.start_recovery();
        let whole = self.0.catalog();
        let Some(database) = whole.database_by_name(database) else {
            return Err(PgError::fatal(
                SqlState::INVALID_CATALOG_NAME,
                format!("database \"{database}\" does not exist"),
            )
            .with_hint(format!("Connect to \"{DATABASE}\" and run CREATE DATABASE.")));
        };
        let catalog = self.0.catalog_of(database);
        let role = admitted_role(&catalog, user)?;
        let mut settings =
            Settings::for_login(&catalog, role, options, self.0.store.retains_tables_by_default())?;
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
        // The session registers itself first, so that concurrent logins count each other.
        let session = Session::new(self.0.clone(), user, database, process_id, settings);
        if let Ok(limit) = usize::try_from(role.attributes().connection_limit)
            && !role.superuser
            && self.0.activities.list().iter().filter(|it| it.user == user).count() > limit
        {
            return Err(PgError::fatal(
                SqlState::TOO_MANY_CONNECTIONS,
                format!("too many connections for role \"{user}\""),
            ));
        }
        if let (Some(limit), false) = (catalog.connection_options(database).0, role.superuser)
            && self.0.activities.list().iter().filter(|it| it.database == database).count()
                > limit as usize
        {
            let name = catalog.database_name(database).unwrap_or_default();
            return Err(PgError::fatal(
                SqlState::TOO_MANY_CONNECTIONS,
                format!("too many connections for database \"{name}\""),
            ));
        }
        Ok(Box::new(session) as Box<dyn SqlSession>)
    }
}

/// The verifier of a random password. It stands for a password that has expired.
static EXPIRED: LazyLock<String> =
    LazyLock::new(|| scram_verifier(&rand::random::<u128>().to_string()));

/// Returns an authenticated role if it may use the database of the catalog.
fn admitted_role<'c>(catalog: &'c Catalog, user: &str) -> Result<&'c Role, PgError> {
    let refused = |problem: &str| {
        PgError::fatal(SqlState::INVALID_AUTHORIZATION, format!("role \"{user}\" {problem}"))
    };
    let role = catalog.role_by_name(user).ok_or_else(|| refused("does not exist"))?;
    if !role.can_login {
        return Err(refused("is not permitted to log in"));
    }
    let database = catalog.current_database();
    if catalog.connection_options(database).1 {
        let name = catalog.database_name(database).unwrap_or_default();
        return Err(PgError::fatal(
            SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE,
            format!("database \"{name}\" is not currently accepting connections"),
        ));
    }
    if catalog.authority(role.oid).require(database, Privileges::CONNECT).is_err() {
        let message = format!(
            "permission denied for database \"{}\"",
            catalog.database_name(database).unwrap_or_default()
        );
        return Err(PgError::fatal(SqlState::INSUFFICIENT_PRIVILEGE, message)
            .with_detail("User does not have CONNECT privilege."));
    }
    Ok(role)
}
