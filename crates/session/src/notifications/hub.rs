//! Reads the shards' notification queues and distributes them to the listeners of one gateway.
//!
//! While the gateway has listeners, one task per shard waits for that shard's next notifications.
//! It resumes from its position after a failover. A listener that would miss a notification gets an
//! error instead, which ends its session.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use cortex_cluster::Shards;
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{
    Oid, ShardError, ShardId,
    notifications::{Notification, QUEUE_BYTES_MAX, QueuePage, QueuePosition},
};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

/// Limit on the notifications that wait for one session.
const INBOX_BYTES_MAX: usize = 32 << 20;

/// How long a request waits in the shard for new notifications.
const READ_WAIT: Duration = Duration::from_secs(1);

/// The pause after a failed request.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// How often the gateway looks for added and removed shards.
const SHARDS_INTERVAL: Duration = Duration::from_millis(200);

/// Maximum time that a sender waits for the delivery to this gateway's listeners.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Hub {
    shards: Shards,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// By process ID.
    listeners: HashMap<i32, Listener>,
    /// The process IDs of the listeners of each channel, in all databases.
    channels: HashMap<String, BTreeSet<i32>>,
    readers: BTreeMap<ShardId, Reader>,
    shard_watcher: Option<AbortOnDropHandle<()>>,
}

#[derive(Debug)]
struct Reader {
    /// The offset up to which the shard's queue has been distributed.
    reached: watch::Receiver<u64>,
    _task: AbortOnDropHandle<()>,
}

#[derive(Debug, Default)]
struct Listener {
    database: Oid,
    channels: BTreeSet<String>,
    /// The end of each shard's queue when the session began to listen.
    starts: BTreeMap<ShardId, u64>,
    inbox: Vec<Arc<Notification>>,
    n_bytes: usize,
    failure: Option<PgError>,
    waker: Option<Waker>,
}

/// Keeps a session registered.
#[derive(Debug)]
pub(crate) struct Subscription {
    hub: Arc<Hub>,
    process_id: i32,
}

impl Hub {
    pub fn new(shards: Shards) -> Hub {
        Hub { shards, state: Mutex::default() }
    }

    async fn read(
        &self,
        shard: ShardId,
        after: Option<QueuePosition>,
    ) -> Result<QueuePage, ShardError> {
        self.shards.client(shard)?.read_notifications(after, READ_WAIT).await
    }

    /// Registers a session for the notifications that commit from now on. Fails if a shard does not
    /// answer, because its later notifications could not be told from its earlier ones.
    pub async fn subscribe(
        self: &Arc<Self>,
        database: Oid,
        process_id: i32,
    ) -> Result<Subscription, PgError> {
        let ends = self.shards.data().into_iter().map(async |it| (it, self.read(it, None).await));
        let ends = join_all(ends).await;
        let mut state = self.state.lock();
        let mut known = Vec::new();
        for (shard, page) in ends {
            match page {
                Ok(page) => known.push((shard, page.next)),
                Err(_) if state.readers.contains_key(&shard) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let starts = known.iter().map(|(shard, end)| (*shard, end.offset)).collect();
        state.listeners.insert(process_id, Listener { database, starts, ..Listener::default() });
        for (shard, end) in known {
            state.readers.entry(shard).or_insert_with(|| self.start_reader(shard, end));
        }
        state.shard_watcher.get_or_insert_with(|| {
            AbortOnDropHandle::new(tokio::spawn(self.clone().watch_shards()))
        });
        Ok(Subscription { hub: self.clone(), process_id })
    }

    fn start_reader(self: &Arc<Self>, shard: ShardId, mut position: QueuePosition) -> Reader {
        let (hub, (progress, reached)) = (self.clone(), watch::channel(position.offset));
        let task = tokio::spawn(async move {
            loop {
                match hub.read(shard, Some(position)).await {
                    Ok(page) => {
                        position = page.next;
                        hub.state.lock().distribute(shard, page);
                        progress.send_replace(position.offset);
                        // An embedded shard answers without yielding.
                        tokio::task::yield_now().await;
                    }
                    Err(error) => {
                        tracing::debug!(%shard, %error, "could not read notifications; retrying");
                        tokio::time::sleep(RETRY_PAUSE).await;
                    }
                }
            }
        });
        Reader { reached, _task: AbortOnDropHandle::new(task) }
    }

    /// Reads the whole queue of a shard that is added later.
    async fn watch_shards(self: Arc<Self>) {
        loop {
            tokio::time::sleep(SHARDS_INTERVAL).await;
            let shards = self.shards.data();
            let mut state = self.state.lock();
            // The last listener has left while this task was running.
            if state.shard_watcher.as_ref().map(AbortOnDropHandle::abort_handle).map(|it| it.id())
                != tokio::task::try_id()
            {
                return;
            }
            state.readers.retain(|shard, _| shards.contains(shard));
            for shard in shards {
                let start = QueuePosition::default();
                state.readers.entry(shard).or_insert_with(|| self.start_reader(shard, start));
            }
        }
    }

    pub fn channels(&self, process_id: i32) -> BTreeSet<String> {
        self.state
            .lock()
            .listeners
            .get(&process_id)
            .map(|it| it.channels.clone())
            .unwrap_or_default()
    }

    /// Replaces the channels of a registered session.
    pub fn set_channels(&self, process_id: i32, channels: BTreeSet<String>) {
        self.state.lock().set_channels(process_id, channels);
    }

    /// True if a session of this gateway listens on the channel of any of the notifications.
    pub fn is_awaited(&self, notifications: &[Notification]) -> bool {
        let state = self.state.lock();
        notifications.iter().any(|it| state.channels.contains_key(&it.channel))
    }

    /// Waits briefly until the notifications that a shard has now are in the inboxes.
    pub async fn catch_up(&self, shard: ShardId) {
        let reached = self.state.lock().readers.get(&shard).map(|it| it.reached.clone());
        let Some(mut reached) = reached else { return };
        let caught_up = async {
            if let Ok(page) = self.read(shard, None).await {
                let _ = reached.wait_for(|offset| *offset >= page.next.offset).await;
            }
        };
        let _ = tokio::time::timeout(CATCH_UP_MAX, caught_up).await;
    }

    /// Returns the used fraction of the fullest inbox.
    pub fn usage(&self) -> f64 {
        let fullest = self.state.lock().listeners.values().map(|it| it.n_bytes).max();
        fullest.unwrap_or(0) as f64 / INBOX_BYTES_MAX as f64
    }
}

impl State {
    fn set_channels(&mut self, process_id: i32, channels: BTreeSet<String>) {
        let Some(listener) = self.listeners.get_mut(&process_id) else { return };
        for removed in listener.channels.difference(&channels) {
            if let Some(others) = self.channels.get_mut(removed)
                && others.remove(&process_id)
                && others.is_empty()
            {
                self.channels.remove(removed);
            }
        }
        for added in channels.difference(&listener.channels) {
            self.channels.entry(added.clone()).or_default().insert(process_id);
        }
        listener.inbox.retain(|it| channels.contains(&it.channel));
        listener.n_bytes = listener.inbox.iter().map(|it| it.size()).sum();
        listener.channels = channels;
    }

    fn distribute(&mut self, shard: ShardId, page: QueuePage) {
        if page.has_gap {
            let detail = format!(
                "Shard {shard} keeps its last {} MB of notifications. The gateway has fallen \
                 further behind, or the shard has lost commits in a failover.",
                QUEUE_BYTES_MAX >> 20
            );
            self.listeners.values_mut().for_each(|listener| listener.fail(&detail));
        }
        for (offset, notifications) in page.transactions {
            for notification in notifications {
                let Some(receivers) = self.channels.get(&notification.channel) else { continue };
                let notification = Arc::new(notification);
                for process_id in receivers {
                    if let Some(listener) = self.listeners.get_mut(process_id)
                        && listener.database == notification.database
                        && listener.starts.get(&shard).is_none_or(|start| offset >= *start)
                    {
                        listener.receive(&notification);
                    }
                }
            }
        }
    }
}

impl Listener {
    fn receive(&mut self, notification: &Arc<Notification>) {
        if self.failure.is_some() {
            return;
        }
        if self.n_bytes + notification.size() > INBOX_BYTES_MAX {
            return self.fail(&format!(
                "More than {} MB of notifications were waiting for the session, which was in a \
                 transaction or did not read from its connection.",
                INBOX_BYTES_MAX >> 20
            ));
        }
        self.n_bytes += notification.size();
        self.inbox.push(notification.clone());
        self.waker.take().into_iter().for_each(Waker::wake);
    }

    fn fail(&mut self, detail: &str) {
        let message = "terminating connection because it would miss notifications";
        self.failure.get_or_insert_with(|| {
            PgError::fatal(SqlState::PROGRAM_LIMIT_EXCEEDED, message)
                .with_detail(detail)
                .with_hint("Reconnect, run LISTEN, and read the current state from the tables.")
        });
        (self.inbox, self.n_bytes) = (Vec::new(), 0);
        self.waker.take().into_iter().for_each(Waker::wake);
    }
}

impl Subscription {
    /// Takes the waiting notifications if `may_deliver`. An error ends the session in any case.
    pub fn poll(
        &self,
        cx: &Context<'_>,
        may_deliver: bool,
    ) -> Poll<Result<Vec<Arc<Notification>>, PgError>> {
        let mut state = self.hub.state.lock();
        let Some(listener) = state.listeners.get_mut(&self.process_id) else {
            return Poll::Pending;
        };
        if let Some(failure) = &listener.failure {
            return Poll::Ready(Err(failure.clone()));
        }
        if may_deliver && !listener.inbox.is_empty() {
            listener.n_bytes = 0;
            return Poll::Ready(Ok(std::mem::take(&mut listener.inbox)));
        }
        listener.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut state = self.hub.state.lock();
        state.set_channels(self.process_id, BTreeSet::new());
        state.listeners.remove(&self.process_id);
        if state.listeners.is_empty() {
            *state = State::default();
        }
    }
}
