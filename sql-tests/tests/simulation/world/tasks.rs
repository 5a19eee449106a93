//! The simulation's own tasks: clients, faults, and the SQL sessions of gateways.
//!
//! They are polled between the steps, outside of all runtimes. So a session can block its thread,
//! as `nextval` and advisory locks do, and the simulation takes further steps inside that call.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    future::poll_fn,
    pin::pin,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use futures::{
    FutureExt,
    future::{Either, LocalBoxFuture, select},
};
use tokio::runtime::Runtime;

use super::{clock, process::Process};

#[derive(Default)]
pub(super) struct Tasks {
    all: RefCell<Vec<Rc<Task>>>,
    timers: RefCell<BTreeMap<Duration, Vec<Waker>>>,
    were_polled: Cell<bool>,
}

struct Task {
    /// Borrowed while the task is polled or blocks; `None` once it has ended.
    future: RefCell<Option<LocalBoxFuture<'static, ()>>>,
    woken: Arc<Woken>,
    owner: Option<Owner>,
}

/// The process that a task belongs to. The task pauses and dies with it.
struct Owner {
    process: &'static Process,
    incarnation: u64,
    /// Outlives a kill until the task has stopped blocking.
    runtime: Rc<Runtime>,
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Tasks {
    fn add(&self, future: LocalBoxFuture<'static, ()>, owner: Option<Owner>) {
        let woken = Arc::new(Woken(AtomicBool::new(true)));
        let task = Task { future: RefCell::new(Some(future)), woken, owner };
        self.all.borrow_mut().push(Rc::new(task));
    }

    /// Whether a task ran after the last step.
    pub fn were_polled(&self) -> bool {
        self.were_polled.get()
    }

    /// Polls tasks until none can go on.
    pub fn poll(&self) {
        let mut timers = self.timers.borrow_mut();
        while let Some(due) = timers.first_entry().filter(|due| *due.key() <= clock::now()) {
            due.remove().into_iter().for_each(Waker::wake);
        }
        drop(timers);
        self.were_polled.set(false);
        // A task that yields to tokio wakes itself, and can only go on after the next step.
        for _ in 0..4 {
            let ready: Vec<_> =
                self.all.borrow().iter().filter(|it| it.is_ready()).cloned().collect();
            if ready.is_empty() {
                break;
            }
            ready.iter().filter(|task| task.is_ready()).for_each(|task| task.poll());
            self.were_polled.set(true);
            let has_ended = |task: &Task| task.future.try_borrow().is_ok_and(|it| it.is_none());
            self.all.borrow_mut().retain(|task| !has_ended(task));
        }
    }
}

impl Drop for Task {
    /// The last task of a killed node drops its runtime, and with it the node's replicas.
    fn drop(&mut self) {
        if let Some(Owner { process, runtime, .. }) = self.owner.take() {
            process.inside(|| drop(runtime));
        }
    }
}

impl Task {
    fn is_killed(&self) -> bool {
        self.owner.as_ref().is_some_and(|owner| owner.process.incarnation() != owner.incarnation)
    }

    fn is_ready(&self) -> bool {
        let can_run = || self.owner.as_ref().is_none_or(|owner| owner.process.is_scheduled());
        (self.woken.0.load(Ordering::Relaxed) && can_run() || self.is_killed())
            && self.future.try_borrow().is_ok_and(|future| future.is_some())
    }

    fn poll(&self) {
        let poll = || {
            let mut future = self.future.borrow_mut();
            self.woken.0.store(false, Ordering::Relaxed);
            let waker = Waker::from(self.woken.clone());
            let context = &mut Context::from_waker(&waker);
            if self.is_killed()
                || future.as_mut().is_some_and(|it| it.poll_unpin(context).is_ready())
            {
                *future = None;
            }
        };
        match &self.owner {
            Some(owner) => {
                let _runtime = owner.runtime.enter();
                owner.process.inside(poll);
            }
            None => poll(),
        }
    }
}

pub fn spawn(task: impl Future<Output = ()> + 'static) {
    super::get().tasks.add(task.boxed_local(), None);
}

/// Spawns a task that belongs to a process. Nothing happens if the process is down.
pub fn spawn_in(process: &'static Process, task: impl Future<Output = ()> + 'static) {
    if let Some(runtime) = process.runtime() {
        let owner = Owner { process, incarnation: process.incarnation(), runtime };
        super::get().tasks.add(task.boxed_local(), Some(owner));
    }
}

pub async fn sleep(time: Duration) {
    let (end, mut is_set) = (clock::now() + time, false);
    poll_fn(|context| {
        if clock::now() >= end {
            return Poll::Ready(());
        }
        if !std::mem::replace(&mut is_set, true) {
            let mut timers = super::get().tasks.timers.borrow_mut();
            timers.entry(end).or_default().push(context.waker().clone());
        }
        Poll::Pending
    })
    .await;
}

/// Returns `None` if `future` takes longer than `limit`.
pub async fn timeout<T>(limit: Duration, future: impl Future<Output = T>) -> Option<T> {
    match select(pin!(future), pin!(sleep(limit))).await {
        Either::Left((output, _)) => Some(output),
        Either::Right(_) => None,
    }
}
