//! Task scopes: every task has an owner and a name, and is stopped with its owner.

use std::any::Any;
use std::collections::BTreeMap;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use disk::locked;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinHandle};
use tokio_util::sync::CancellationToken;

use super::{FatalShutdown, TaskFailures};

tokio::task_local! {
    /// The scope of the running task; tasks that openraft spawns inherit it.
    static OWNER: TaskScope;
}

/// A scope of tasks; scopes form a tree. Cheap to clone; clones are the same scope.
///
/// A panic in any task triggers [`FatalShutdown`], because a stopped replica can be repaired, whereas a corrupt one
/// would spread its errors.
#[derive(Clone)]
pub struct TaskScope(Arc<TaskScopeState>);

/// Returns `Pending` while no task may run. A simulation uses it to starve a broker of CPU time.
pub type SchedulingGate = Arc<dyn Fn(&mut Context<'_>) -> Poll<()> + Send + Sync>;

struct TaskScopeState {
    name: &'static str,
    token: CancellationToken,
    fatal: FatalShutdown,
    failures: Arc<TaskFailures>,
    gate: Option<SchedulingGate>,
    live: Mutex<LiveTasks>,
    /// Notified when the last live task of this scope ends.
    idle: Notify,
    children: Mutex<Vec<Weak<TaskScopeState>>>,
}

#[derive(Default)]
struct LiveTasks {
    next_id: u64,
    killed: bool,
    /// The abort handle of each task, by ID. The handle is `None` while the task is being spawned.
    tasks: BTreeMap<u64, Option<AbortHandle>>,
}

/// Removes a task from its scope's list of live tasks when the task completes, is aborted or panics.
struct TaskRegistrationGuard {
    scope: Arc<TaskScopeState>,
    id: u64,
}

impl Drop for TaskRegistrationGuard {
    fn drop(&mut self) {
        let mut live = locked(&self.scope.live);
        live.tasks.remove(&self.id);
        if live.tasks.is_empty() {
            self.scope.idle.notify_waiters();
        }
    }
}

impl TaskScopeState {
    fn register_task(&self) -> u64 {
        let mut live = locked(&self.live);
        let id = live.next_id;
        live.next_id += 1;
        live.tasks.insert(id, None);
        id
    }

    fn new(
        name: &'static str,
        token: CancellationToken,
        fatal: FatalShutdown,
        failures: Arc<TaskFailures>,
        gate: Option<SchedulingGate>,
    ) -> Arc<Self> {
        Arc::new(Self {
            name,
            token,
            fatal,
            failures,
            gate,
            live: Mutex::default(),
            idle: Notify::new(),
            children: Mutex::default(),
        })
    }
}

impl TaskScope {
    /// The root scope of a broker.
    #[must_use]
    pub fn root(fatal: FatalShutdown) -> Self {
        Self(TaskScopeState::new("root", CancellationToken::new(), fatal, Arc::default(), None))
    }

    /// A root scope whose tasks, and those of its children, run only while `gate` is ready.
    #[must_use]
    pub fn root_with_gate(fatal: FatalShutdown, gate: SchedulingGate) -> Self {
        Self(TaskScopeState::new("root", CancellationToken::new(), fatal, Arc::default(), Some(gate)))
    }

    /// Creates a child scope. It can be cancelled on its own, and is also cancelled with its parent.
    #[must_use]
    pub fn child(&self, name: &'static str) -> Self {
        let scope = TaskScopeState::new(
            name,
            self.0.token.child_token(),
            self.0.fatal.clone(),
            self.0.failures.clone(),
            self.0.gate.clone(),
        );
        let mut children = locked(&self.0.children);
        // Every replica has a scope, so a scan for each new child would make a broker's start quadratic.
        if children.len() == children.capacity() {
            children.retain(|child| child.strong_count() > 0);
        }
        children.push(Arc::downgrade(&scope));
        Self(scope)
    }

    /// Returns the token that is cancelled when this scope shuts down. Long-running tasks should exit when
    /// that happens.
    #[must_use]
    pub fn token(&self) -> CancellationToken {
        self.0.token.clone()
    }

    /// Returns the failures of background tasks, which all scopes of a broker share.
    #[must_use]
    pub fn failures(&self) -> &TaskFailures {
        &self.0.failures
    }

    /// Name of the scope.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.0.name
    }

    /// Number of live tasks in this scope, excluding its children.
    #[must_use]
    pub fn len(&self) -> usize {
        locked(&self.0.live).tasks.len()
    }

    /// True if no task of this scope is alive.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Spawns a task in this scope. The task must end when [`TaskScope::token`] is cancelled, or the shutdown
    /// aborts it at its deadline.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        drop(self.spawn_owned(name, task));
    }

    /// Spawns a cancel-safe task, which is dropped when the scope is asked to stop.
    pub fn spawn_until_stopped(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        let stop = self.token();
        self.spawn(name, async move { _ = stop.run_until_cancelled(task).await });
    }

    /// Like [`TaskScope::spawn`], for a task with a result; `Err` holds the panic's message.
    pub(super) fn spawn_owned<T: Send + 'static>(
        &self,
        name: &'static str,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<Result<T, String>> {
        self.spawn_boxed(name, task.boxed())
    }

    /// Takes a boxed future, so that it is monomorphized once per result type rather than once per task.
    fn spawn_boxed<T: Send + 'static>(
        &self,
        name: &'static str,
        mut task: BoxFuture<'static, T>,
    ) -> JoinHandle<Result<T, String>> {
        if let Some(gate) = self.0.gate.clone() {
            task = Box::pin(std::future::poll_fn(move |cx| {
                ready!(gate(cx));
                task.poll_unpin(cx)
            }));
        }
        // Register the task before spawning it, so that even a task that completes immediately finds its
        // entry. The lock is not held during the spawn: a runtime that is shutting down drops the task
        // immediately, and the task's guard takes the lock.
        let id = self.0.register_task();
        let guard = TaskRegistrationGuard { scope: self.0.clone(), id };
        let fatal = self.0.fatal.clone();
        let guarded = async move {
            let _guard = guard;
            AssertUnwindSafe(task).catch_unwind().await.map_err(|panic| {
                let message = panic_message(panic.as_ref());
                fatal.stop(format!("task {name} panicked: {message}"));
                message
            })
        };
        let handle = spawn_on_runtime(OWNER.scope(self.clone(), guarded));
        let mut live = locked(&self.0.live);
        if let Some(slot) = live.tasks.get_mut(&id) {
            *slot = Some(handle.abort_handle());
        }
        let killed = live.killed;
        drop(live);
        if killed {
            handle.abort();
        }
        handle
    }

    /// Runs a future in this scope, so that every task that openraft spawns from it belongs to the scope.
    pub(crate) async fn run_in_scope<F: Future>(&self, future: F) -> F::Output {
        OWNER.scope(self.clone(), future).await
    }

    /// The scope of the running task.
    pub(super) fn current() -> Option<Self> {
        OWNER.try_with(Self::clone).ok()
    }

    /// Cancels this scope and its children, waits for their tasks, and aborts those still running at the
    /// deadline. True if none had to be aborted.
    pub async fn shutdown(&self, deadline: Duration) -> bool {
        self.0.token.cancel();
        let scopes = self.descendants();
        let all_idle = async {
            for scope in &scopes {
                wait_idle(scope).await;
            }
        };
        let clean = tokio::time::timeout(deadline, all_idle).await.is_ok();
        self.kill();
        clean
    }

    /// Aborts every task of this scope and its children, and prevents new ones: simulates a crash.
    pub fn kill(&self) {
        self.0.token.cancel();
        for scope in self.descendants() {
            let mut live = locked(&scope.live);
            live.killed = true;
            let handles: Vec<AbortHandle> = live.tasks.values().flatten().cloned().collect();
            // An abort may drop the task immediately, and the task's guard takes the lock.
            drop(live);
            handles.iter().for_each(AbortHandle::abort);
        }
    }

    fn descendants(&self) -> Vec<Arc<TaskScopeState>> {
        let mut scopes = vec![self.0.clone()];
        let mut next = 0;
        while let Some(scope) = scopes.get(next).cloned() {
            let children = locked(&scope.children);
            scopes.extend(children.iter().filter_map(Weak::upgrade));
            drop(children);
            next += 1;
        }
        scopes
    }
}

impl std::fmt::Debug for TaskScope {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Tasks({}, {} alive)", self.0.name, self.len())
    }
}

async fn wait_idle(scope: &TaskScopeState) {
    loop {
        let notified = scope.idle.notified();
        if locked(&scope.live).tasks.is_empty() {
            return;
        }
        notified.await;
    }
}

#[expect(clippy::disallowed_methods, reason = "this is the one place that spawns tasks directly")]
fn spawn_on_runtime<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(task)
}

/// The message of a panic, if it has one.
pub(super) fn panic_message(panic: &(dyn Any + Send)) -> String {
    panic
        .downcast_ref::<&str>()
        .map(ToString::to_string)
        .or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "no message".to_owned())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{FatalShutdown, TaskScope};

    #[tokio::test]
    async fn shutdown_waits_for_tasks_that_honor_cancellation() {
        let tasks = TaskScope::root(FatalShutdown::new());
        let child = tasks.child("child");
        let token = child.token();
        child.spawn("loop", async move { token.cancelled().await });
        assert_eq!(child.len(), 1);
        assert!(tasks.shutdown(Duration::from_secs(5)).await);
        assert!(child.is_empty());
    }

    #[tokio::test]
    async fn shutdown_aborts_a_task_that_ignores_the_token() {
        let tasks = TaskScope::root(FatalShutdown::new());
        tasks.spawn("deaf", std::future::pending());
        assert!(!tasks.shutdown(Duration::from_millis(10)).await);
        super::wait_idle(&tasks.0).await;
        assert!(tasks.is_empty());
    }

    #[tokio::test]
    async fn panic_stops_broker_and_reports_task_name() {
        let fatal = FatalShutdown::new();
        let tasks = TaskScope::root(fatal.clone());
        tasks.spawn("bad", async { panic!("boom") });
        assert_eq!(fatal.stopped().await, "task bad panicked: boom");
    }

    #[test]
    fn spawn_during_runtime_shutdown_does_not_deadlock() {
        // Spawns a task when it is dropped, which happens while the runtime shuts down.
        struct SpawnsInDrop(TaskScope);
        impl Drop for SpawnsInDrop {
            fn drop(&mut self) {
                self.0.spawn("late", std::future::pending());
            }
        }
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
        let tasks = TaskScope::root(FatalShutdown::new());
        let guard = SpawnsInDrop(tasks.clone());
        let enter_guard = runtime.enter();
        tasks.spawn("early", async move {
            let _guard = guard;
            std::future::pending::<()>().await;
        });
        drop(enter_guard);
        drop(runtime);
        assert!(tasks.is_empty());
    }

    #[tokio::test]
    async fn task_spawned_after_kill_never_runs() {
        let tasks = TaskScope::root(FatalShutdown::new());
        tasks.kill();
        let (sender, mut receiver) = tokio::sync::oneshot::channel::<()>();
        tasks.spawn("late", async move {
            let _ = sender.send(());
        });
        super::wait_idle(&tasks.0).await;
        assert!(receiver.try_recv().is_err());
    }
}
