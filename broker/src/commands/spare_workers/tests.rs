use std::sync::{Barrier, mpsc};

use super::*;

const DEADLINE: Duration = Duration::from_secs(60);

/// Other tests share the process, so its CPU time is ignored.
fn spare_workers(workers: usize) -> Arc<SpareWorkers> {
    Arc::new(SpareWorkers::new(workers, || Duration::ZERO).unwrap())
}

#[test]
fn suspended_workers_resume_when_the_remaining_one_blocks() {
    const WORKERS: usize = 4;
    let (spares, mut builder) = (spare_workers(WORKERS), Builder::new_multi_thread());
    spares.clone().observe(&mut builder);
    let runtime = builder.worker_threads(WORKERS).build().unwrap();
    for _ in 0..3 {
        let number = locked(&spares.state).start_suspension();
        runtime.block_on(async { spares.spawn_suspending_tasks(number) });
        while !locked(&spares.state).has_watcher {
            std::thread::yield_now();
        }
        // These tasks finish only if all workers run them at once.
        let (barrier, (done, finished)) = (Arc::new(Barrier::new(WORKERS)), mpsc::channel());
        for _ in 0..WORKERS {
            let (barrier, done) = (barrier.clone(), done.clone());
            runtime.spawn(async move { done.send(barrier.wait()).unwrap() });
        }
        let all_finished = (0..WORKERS).all(|_| finished.recv_timeout(DEADLINE).is_ok());
        if !all_finished {
            runtime.shutdown_background();
            panic!("a worker is still suspended");
        }
    }
}

#[test]
fn task_that_would_run_next_on_a_suspended_worker_moves_to_another() {
    let (spares, runtime) =
        (spare_workers(2), Builder::new_multi_thread().worker_threads(2).build().unwrap());
    // An idle worker does not look for tasks on its own.
    while (0..2).any(|worker| runtime.metrics().worker_park_unpark_count(worker).is_multiple_of(2)) {
        std::thread::yield_now();
    }
    let suspended = runtime.spawn(async move {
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
    while locked(&spares.state).load.finish_window(Instant::now(), || Duration::ZERO).is_none() {
        std::thread::yield_now();
    }
    let (done, offer_declined) = mpsc::channel();
    standby.spawn_blocking(move || done.send(()));
    drop(end_watch);
    let result = offer_declined.recv_timeout(DEADLINE);
    spares.resume(&mut locked(&spares.state));
    assert_eq!(result, Ok(()), "the standby's thread has become a worker");
}
