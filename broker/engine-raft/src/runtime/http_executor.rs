//! A hyper executor that spawns tasks in a [`TaskScope`] scope.

use std::future::Future;

use super::TaskScope;

/// Spawns the tasks of an HTTP connection in a scope.
#[derive(Debug, Clone)]
pub struct HttpExecutor {
    tasks: TaskScope,
    name: &'static str,
}

impl HttpExecutor {
    /// Spawns tasks called `name` in the scope `tasks`.
    #[must_use]
    pub fn new(tasks: TaskScope, name: &'static str) -> Self {
        Self { tasks, name }
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for HttpExecutor {
    fn execute(&self, task: F) {
        self.tasks.spawn(self.name, task);
    }
}
