"""Runs a worker's handler on threads or in asyncio tasks."""

import asyncio
import concurrent.futures
import inspect
import threading
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from contextvars import copy_context
from dataclasses import replace
from functools import partial
from queue import SimpleQueue
from typing import Any

from .. import _io_thread
from .._broker_pool import BrokerPool
from .._errors import logger
from .jobs import Job
from .options import WorkerConfig
from .outcome import (
    RELEASE,
    Handler,
    InvalidHandlerError,
    add_location,
    check_handler,
    classify_exception,
    classify_result,
)
from .queue_worker import QueueWorker
from .signals import stop_on_signals, was_signalled

type HandlerTasks = dict[Job, asyncio.Task[Any]]

_STOP_POLL_INTERVAL = 0.1


def work_in_threads(pool: BrokerPool, config: WorkerConfig, handler: Handler) -> None:
    check_handler(handler)
    if inspect.iscoroutinefunction(handler):
        raise InvalidHandlerError
    wakeups: SimpleQueue[bool] = SimpleQueue()
    worker = QueueWorker(pool, config, partial(wakeups.put, True))
    with _start(worker) as running:
        try:
            for index in range(config.concurrency):
                # Daemon threads let the process exit after a second Ctrl-C, or with an overdue handler.
                target = partial(copy_context().run, _run_thread, worker, wakeups, handler)
                threading.Thread(target=target, name=f"altair-handler-{index}", daemon=True).start()
            while not concurrent.futures.wait([running], _STOP_POLL_INTERVAL).done:
                worker.poll_stop_event()
        except BaseException as error:
            if isinstance(error, KeyboardInterrupt) and was_signalled():
                raise
            worker.stop(error)  # For example, the application's signal handler called sys.exit.
            running.result()
        finally:
            for _ in range(config.concurrency):
                wakeups.put(False)


async def work_in_tasks(pool: BrokerPool, config: WorkerConfig, handler: Handler) -> None:
    check_handler(handler)
    loop = asyncio.get_running_loop()
    wakeups: asyncio.Queue[bool] = asyncio.Queue()
    busy: HandlerTasks = {}

    def cancel(job: Job) -> None:
        if task := busy.get(job):
            task.cancel()

    worker = QueueWorker(
        pool,
        config,
        partial(loop.call_soon_threadsafe, wakeups.put_nowait, True),
        lambda job: loop.call_soon_threadsafe(cancel, job),
    )
    with _start(worker) as future:
        running = asyncio.wrap_future(future)
        tasks = {
            asyncio.create_task(_run_task(worker, wakeups, busy, handler)) for _ in range(config.concurrency)
        }
        try:
            while not running.done():
                worker.poll_stop_event()
                await asyncio.wait([running], timeout=_STOP_POLL_INTERVAL)
        except asyncio.CancelledError:
            worker.stop()
            await running
            raise
        finally:
            for _ in tasks:
                wakeups.put_nowait(False)  # Ends a task if the cancellation only ends its handler.
            awaited = tasks - {task for job, task in busy.items() if job.is_overdue}
            for task in awaited:
                task.cancel()
            if awaited:
                await asyncio.wait(awaited)


@contextmanager
def _start(worker: QueueWorker) -> Iterator[concurrent.futures.Future[None]]:
    worker.poll_stop_event()
    with stop_on_signals(worker.stop) if worker.config.handle_signals else nullcontext():
        running = _io_thread.submit(worker.run())
        try:
            yield running
            running.result()
        finally:
            worker.stop()
            running.cancel()
    if worker.failure:
        raise worker.failure


def _run_thread(worker: QueueWorker, wakeups: SimpleQueue[bool], handler: Handler) -> None:
    while wakeups.get():
        while job := _start_next(worker):
            try:
                outcome = classify_result(handler(job.to_message()))
            except BaseException as error:
                _finish_with_exception(worker, job, error)
            else:
                worker.finish(job, outcome)


async def _run_task(
    worker: QueueWorker, wakeups: asyncio.Queue[bool], busy: HandlerTasks, handler: Handler
) -> None:
    task = asyncio.current_task()
    assert task
    while await wakeups.get():
        while job := _start_next(worker):
            busy[job] = task
            try:
                result = handler(job.to_message())
                outcome = classify_result(await result if inspect.isawaitable(result) else result)
            except KeyboardInterrupt, GeneratorExit:
                worker.scheduler.finish(job, RELEASE)
                raise
            except BaseException as error:
                _finish_with_exception(worker, job, error)
            else:
                worker.finish(job, outcome)
            finally:
                del busy[job]
            if job.is_overdue:
                task.uncancel()  # Otherwise, the next handler would see the task as being cancelled.
            await asyncio.sleep(0)  # A handler that never suspends must not starve other tasks.


def _start_next(worker: QueueWorker) -> Job | None:
    worker.poll_stop_event()
    return worker.scheduler.start_next()


def _finish_with_exception(worker: QueueWorker, job: Job, error: BaseException) -> None:
    outcome = add_location(classify_exception(error))
    if job.is_overdue:
        pass
    elif isinstance(error, InvalidHandlerError):
        worker.stop(error)
        outcome = RELEASE
    elif isinstance(error, asyncio.CancelledError) and worker.scheduler.is_stopping:
        outcome = RELEASE
    elif outcome.error:
        message = job.to_message()
        logger.error("the handler failed on attempt %d of %s", message.attempt, message, exc_info=error)
        if isinstance(error, SystemExit) and not error.code:
            worker.stop(SystemExit(1))  # A supervisor would take status 0 for a graceful stop.
        elif isinstance(error, SystemExit | KeyboardInterrupt):
            worker.stop(error)
        outcome = replace(outcome, error=None)  # The traceback would keep the handler's variables alive.
    worker.finish(job, outcome)
