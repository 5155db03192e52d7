use std::sync::{Barrier, mpsc};

use super::*;

const DEADLINE: Duration = Duration::from_secs(60);

/// Other tests share the process, so its CPU time is ignored.
fn spare_workers(workers: usize) -> Arc<SpareWorkers> {
    Arc::new(SpareWorkers::new(workers, || Duration::ZERO).unwrap())
}

fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + DEADLINE;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out until {description}");
        std::thread::yield_now();
    }
}

fn parked_workers() -> usize {
    let metrics = Handle::current().metrics();
    (0..metrics.num_workers()).filter(|worker| metrics.worker_park_unpark_count(*worker) % 2 == 1).count()
}

/// Returns a monitor whose window is over. It had so many short busy periods that one slow task does not change the result.
fn monitor_after_light_load(workers: usize) -> WorkerLoadMonitor {
    let start = Instant::now() - Duration::from_secs(200);
    let mut monitor = WorkerLoadMonitor::new(workers, start);
    (0..workers).for_each(|worker| monitor.record_sleep(worker, start));
    for _ in 0..200_000 {
        monitor.record_wakeup(0, start);
        monitor.record_sleep(0, start);
    }
    monitor
}

#[test]
fn workers_are_suspended_after_a_light_load_and_resume_when_the_remaining_one_blocks() {
    const WORKERS: usize = 4;
    let (spares, mut builder) = (spare_workers(WORKERS), Builder::new_multi_thread());
    spares.clone().observe(&mut builder);
    let runtime = builder.worker_threads(WORKERS).build().unwrap();
    let handle = runtime.handle().clone();
    let _context = handle.enter();
    for _ in 0..3 {
        wait_until("all workers are idle", || parked_workers() == WORKERS);
        let mut state = locked(&spares.state);
        (state.load, state.has_watcher) = (monitor_after_light_load(WORKERS), false);
        drop(state);
        runtime.spawn(async {});
        wait_until("a worker is suspended", || locked(&spares.state).has_watcher);
        // These tasks finish only if all workers run them at once.
        let (barrier, (done, finished)) = (Arc::new(Barrier::new(WORKERS)), mpsc::channel());
        for _ in 0..WORKERS {
            let (barrier, done) = (barrier.clone(), done.clone());
            runtime.spawn(async move { done.send(barrier.wait()).unwrap() });
        }
        let all_finished = (0..WORKERS).all(|_| finished.recv_timeout(DEADLINE).is_ok());
        if !all_finished {
            // Dropping the runtime would wait for the blocked workers.
            runtime.shutdown_background();
            panic!("a worker is still suspended");
        }
    }
}

#[test]
fn runtime_with_one_or_very_many_workers_gets_no_hooks() {
    let has_hooks = |workers| {
        let mut builder = Builder::new_multi_thread();
        SpareWorkers::install(&mut builder, workers).unwrap();
        format!("{builder:?}").contains("before_park: Some")
    };
    assert_eq!([1, 2, 8, 64, 256].map(has_hooks), [false, true, true, false, false]);
}

#[test]
fn task_that_would_run_next_on_a_suspended_worker_moves_to_another() {
    let (spares, runtime) =
        (spare_workers(2), Builder::new_multi_thread().worker_threads(2).build().unwrap());
    let suspended = runtime.spawn(async move {
        // A parked worker does not look for tasks on its own.
        wait_until("the other worker is idle", || parked_workers() == 1);
        let (done, finished) = mpsc::channel();
        Handle::current().spawn(async move { done.send(()) });
        spares.release_queued_tasks();
        finished.recv_timeout(DEADLINE)
    });
    assert_eq!(runtime.block_on(suspended).unwrap(), Ok(()));
}

/// A standby runs the offers of earlier file system calls when it ends.
#[test]
fn earlier_offer_does_not_take_over_a_suspended_worker() {
    let (spares, runtime) =
        (spare_workers(2), Builder::new_multi_thread().worker_threads(1).build().unwrap());
    let standby = Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
    let (end_watch, watch_ended) = mpsc::channel::<()>();
    standby.spawn_blocking(move || watch_ended.recv());
    let number = locked(&spares.state).start_suspension();
    // Without a watcher, only this test ends the suspension.
    locked(&spares.state).has_watcher = true;
    let (suspended, standby_handle) = (spares.clone(), standby.handle().clone());
    runtime.spawn(async move {
        let _context = standby_handle.enter();
        tokio::task::block_in_place(|| {});
        suspended.suspend_current_worker(number);
    });
    locked(&spares.state).load.record_sleep(1, Instant::now());
    wait_until("the worker is suspended", || {
        locked(&spares.state).load.finish_window(Instant::now(), || Duration::ZERO).is_some()
    });
    let (done, offer_declined) = mpsc::channel();
    standby.spawn_blocking(move || done.send(()));
    drop(end_watch);
    let result = offer_declined.recv_timeout(DEADLINE);
    spares.resume(&mut locked(&spares.state));
    standby.shutdown_background();
    assert_eq!(result, Ok(()), "the standby's thread has become a worker");
}
