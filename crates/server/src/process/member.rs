//! The membership of a process that holds replicas of data shards: a shard process or a node.

use std::{sync::Arc, time::Duration};

use anyhow::{Result, anyhow};
use cortex_cluster::{
    leaders::UnrecordedLeaders,
    remote::{Contacts, RemoteMeta, serve_contacts, serve_leaders, serve_relay},
};
use cortex_shard_api::{
    ShardId,
    cluster::{ClusterError, Identity, Join, Joined, Members, MetaClient, Report, Role},
    ids::NodeId,
    version::Versions,
};
use cortex_shard_rpc::{Server, server::Shards};
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::{Mutex as AsyncMutex, watch},
    task::JoinSet,
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    client_config, join_or_fall_back, meta_addresses, ready,
    replicas::{Host, Layout, MembersWatch, Reporter},
};
use crate::{config::NodeConfig, data_dir::NodeIdentity};

/// Timeout of the long poll for membership changes.
const QUESTION_WAIT: Duration = Duration::from_secs(30);

/// Pause after a failed poll.
const PAUSE: Duration = Duration::from_millis(50);

/// How long a process that ends tries to store the last positions of its replicas.
const LAST_REPORT_WAIT: Duration = Duration::from_secs(1);

/// A session with the meta service, and the tasks that use it until this is dropped.
pub(super) struct Member {
    pub joined: Joined,
    pub members: MembersWatch,
    unrecorded: Arc<UnrecordedLeaders>,
    meta: Arc<RemoteMeta>,
    reporter: Arc<AsyncMutex<Reporter>>,
    reporting: Option<AbortOnDropHandle<()>>,
    tasks: JoinSet<()>,
}

impl Member {
    /// Joins through the list `metas`, waiting for a meta leader.
    pub async fn join(
        config: &NodeConfig,
        metas: &str,
        identity: &NodeIdentity,
        role: Role,
        address: &str,
    ) -> Result<Member> {
        let reporter = Reporter::open(&config.data_dir)?;
        let request = Join {
            role,
            node: identity.node,
            run: rand::random(),
            cluster: identity.cluster,
            member: identity.shard,
            address: address.to_owned(),
            meta_term: reporter.meta_term(),
            speaks: Versions::OURS,
        };
        let stored = meta_addresses::read(&config.data_dir);
        let (meta, joined) =
            join_or_fall_back(metas, &stored, config.tls.as_ref(), request).await?;
        let members = retry(|| meta.members(0, Duration::ZERO)).await?;
        let (news, members) = watch::channel(Arc::new(members));
        let mut tasks = JoinSet::new();
        let (unrecorded, known) = (Arc::<UnrecordedLeaders>::default(), members.clone());
        let known = move || Some(known.borrow().clone());
        tasks.spawn(meta.search_leaders(joined.cluster, known, unrecorded.clone()));
        tasks.spawn(hear(meta.clone(), unrecorded.clone(), news));
        tasks.spawn(meta_addresses::maintain(config.data_dir.clone(), stored, members.clone()));
        let reporter = Arc::new(AsyncMutex::new(reporter));
        Ok(Member { joined, members, unrecorded, meta, reporter, reporting: None, tasks })
    }

    pub fn host(
        &self,
        config: &NodeConfig,
        layout: Layout,
        open_tables_max: usize,
        server: Shards,
    ) -> Arc<Host> {
        Arc::new(Host {
            node: NodeId(self.joined.member),
            layout,
            open_tables_max,
            data_dir: config.data_dir.clone(),
            cluster: self.joined.cluster,
            tls: config.tls.clone(),
            meta: self.meta.clone(),
            members: self.members.clone(),
            unrecorded: self.unrecorded.clone(),
            server,
            open: Mutex::default(),
            stopped: Mutex::default(),
            parked: Mutex::default(),
            used_terms: Mutex::default(),
            is_leaving: false.into(),
        })
    }

    /// Stops an outdated meta shard before this process acts on its records.
    pub async fn check_meta_shard(&self, host: &Host) {
        while let Err(error) = self.reporter.lock().await.report(host, false).await {
            tracing::debug!(%error, "could not report to the meta service; retrying");
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Begins to lead and follow, and reports that the process is up.
    pub fn serve(&mut self, host: &Arc<Host>, queries: Handle) {
        self.tasks.spawn(super::delegates::serve(host, queries));
        self.tasks.spawn(host.clone().run());
        self.tasks.spawn(up(self.meta.clone()));
        let (reporter, host) = (self.reporter.clone(), host.clone());
        let reporting = async move { match reporter.lock().await.run(&host).await {} };
        self.reporting = Some(AbortOnDropHandle::new(tokio::spawn(reporting)));
    }

    /// Switches the shards over and finishes their commits. The port must still be served.
    pub async fn leave(&mut self, host: &Host) {
        self.reporting = None;
        host.hand_over().await;
        let open: Vec<_> = host.open.lock().values().cloned().collect();
        futures::future::join_all(open.iter().map(|shard| shard.finish_commits())).await;
        drop(open);
        let mut reporter = self.reporter.lock().await;
        let reported = tokio::time::timeout(LAST_REPORT_WAIT, reporter.report(host, true)).await;
        if !matches!(reported, Ok(Ok(()))) {
            tracing::debug!("could not store the last positions of the replicas");
        }
        report_leaving(&*self.meta).await;
    }
}

pub(super) async fn report_leaving(meta: &dyn MetaClient) {
    if let Err(error) = meta.report(Report::Leaving).await {
        tracing::debug!(%error, "could not report shutdown to the meta process");
    }
}

/// Adds the services through which other processes check this process and find leaders.
pub(super) fn add_services(
    server: Server,
    config: &NodeConfig,
    cluster: Identity,
    address: &str,
    watch: impl Fn() -> Option<MembersWatch> + Clone + Send + Sync + 'static,
) -> Server {
    let server = server.add_service(serve_leaders(cluster, watch.clone()));
    let members = move || watch().map(|it| it.borrow().clone()).unwrap_or_default();
    let (known, address) = (members.clone(), address.to_owned());
    let contacts = move || {
        let members = known();
        let metas = meta_addresses::of(&members);
        Contacts { cluster, address: address.clone(), metas, version: members.version }
    };
    let leader = move || Some(members().replicas_of(ShardId::META).next()?.address.clone());
    server
        .add_service(ready::serve())
        .add_service(serve_contacts(contacts))
        .add_service(serve_relay(client_config(config.tls.as_ref()), Box::new(leader)))
}

/// Repeats a request while the meta service is unavailable, for example during an election.
pub(super) async fn retry<T, F>(request: impl Fn() -> F) -> Result<T>
where
    F: Future<Output = Result<T, ClusterError>>,
{
    loop {
        match request().await {
            Ok(answer) => return Ok(answer),
            Err(ClusterError::Refused { message }) => return Err(anyhow!(message)),
            Err(error) => tracing::debug!(%error, "the meta service is unavailable; retrying"),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Reports that the process is up, retrying until the meta service acknowledges it.
async fn up(meta: Arc<RemoteMeta>) {
    while let Err(error) = meta.report(Report::Up).await {
        tracing::debug!(%error, "could not report to the meta process that the shard is up");
        tokio::time::sleep(PAUSE).await;
    }
}

/// Keeps the members up to date.
async fn hear(
    meta: Arc<RemoteMeta>,
    unrecorded: Arc<UnrecordedLeaders>,
    news: watch::Sender<Arc<Members>>,
) {
    loop {
        let known = news.borrow().clone();
        let answer = tokio::select! {
            biased;
            () = unrecorded.added() => Ok(unrecorded.apply(Members::clone(&known))),
            answer = meta.members(known.revision, QUESTION_WAIT) => {
                answer.map(|members| unrecorded.reconcile(members))
            }
        };
        match answer {
            Ok(members) => drop(news.send_replace(Arc::new(members))),
            Err(error) => {
                tracing::debug!(%error, "could not refresh the membership");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}
