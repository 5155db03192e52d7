"""Runs a worker's handler on threads or in asyncio tasks."""

import asyncio
import concurrent.futures
import inspect
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from contextvars import copy_context
from functools import partial
from queue import SimpleQueue
from traceback import format_exception_only
from typing import TypeAlias

from .. import _io_thread
from .._broker_pool import BrokerPool
from .._encoding import format_duration
from .._errors import Reject, Retry, logger
from .._message import QueueMessage
from .queue_worker import STOP_POLL_INTERVAL, QueueWorker, WorkOptions
from .scheduler import DONE, RELEASE, Job, JobRun, Outcome
from .signals import stop_on_signals, was_signalled

Handler: TypeAlias = Callable[[QueueMessage], object]

_MAX_REASON_CHARS = 1000
# Too long for a retry, but still a valid duration. An invalid one would fail the whole settle request.
_MAX_SENT_DELAY = 365 * 86400
_INVALID_HANDLER = "the handler must be a function that does not yield; an async handler needs AsyncClient"


def work_in_threads(pool: BrokerPool, queue: str, handler: Handler, options: WorkOptions) -> None:
    _check_handler(handler)
    if inspect.iscoroutinefunction(handler):
        raise TypeError(_INVALID_HANDLER)
    runs: SimpleQueue[JobRun | None] = SimpleQueue()
    worker = QueueWorker(pool, queue, options, runs.put)
    with _start(worker, options) as running:
        try:
            for index in range(worker.concurrency):
                # Daemon threads let the process exit after a second Ctrl-C.
                target = partial(copy_context().run, _run_thread, worker, runs, handler)
                threading.Thread(target=target, name=f"altair-handler-{index}", daemon=True).start()
            while not concurrent.futures.wait([running], STOP_POLL_INTERVAL).done:
                worker.poll_stop_event()
        except BaseException as error:
            if isinstance(error, KeyboardInterrupt) and was_signalled():
                raise
            worker.stop(error)  # For example, the application's signal handler called sys.exit.
            running.result()
        finally:
            for _ in range(worker.concurrency):
                runs.put(None)


async def work_in_tasks(pool: BrokerPool, queue: str, handler: Handler, options: WorkOptions) -> None:
    _check_handler(handler)
    loop = asyncio.get_running_loop()
    runs: asyncio.Queue[JobRun | None] = asyncio.Queue()
    worker = QueueWorker(pool, queue, options, lambda run: loop.call_soon_threadsafe(runs.put_nowait, run))
    with _start(worker, options) as future:
        running = asyncio.wrap_future(future)
        tasks = [asyncio.create_task(_run_task(worker, runs, handler)) for _ in range(worker.concurrency)]
        try:
            while not running.done():
                worker.poll_stop_event()
                await asyncio.wait([running], timeout=STOP_POLL_INTERVAL)
        except asyncio.CancelledError:
            worker.stop()
            await running
            raise
        finally:
            for task in tasks:
                task.cancel()
                runs.put_nowait(None)  # Ends the task if the cancellation only ends its handler.
            await asyncio.wait(tasks)


def _check_handler(handler: Handler) -> None:
    """Fail early, because a handler that cannot be called would use up the attempts of every message."""
    try:
        inspect.signature(handler, follow_wrapped=False).bind(None)
    except TypeError as error:
        raise TypeError(f"the handler must accept a message as its only argument: {error}") from None
    except ValueError:
        pass  # Some built-in functions have no signature.


@contextmanager
def _start(worker: QueueWorker, options: WorkOptions) -> Iterator[concurrent.futures.Future[None]]:
    worker.poll_stop_event()
    with stop_on_signals(worker.stop) if options.get("handle_signals", True) else nullcontext():
        running = _io_thread.submit(worker.run())
        try:
            yield running
            running.result()
        finally:
            worker.stop()
            running.cancel()
    if worker.failure:
        raise worker.failure


def _run_thread(worker: QueueWorker, runs: SimpleQueue[JobRun | None], handler: Handler) -> None:
    while run := runs.get():
        while job := _start_next(worker, run):
            message = QueueMessage(job.document, job.is_lost)
            try:
                outcome = _classify_result(worker, handler(message))
            except BaseException as error:
                outcome = _classify_exception(worker, message, error)
            worker.scheduler.finish(job, outcome)


async def _run_task(worker: QueueWorker, runs: asyncio.Queue[JobRun | None], handler: Handler) -> None:
    while run := await runs.get():
        while job := _start_next(worker, run):
            message = QueueMessage(job.document, job.is_lost)
            try:
                result = handler(message)
                outcome = _classify_result(worker, await result if inspect.isawaitable(result) else result)
            except (KeyboardInterrupt, GeneratorExit):
                worker.scheduler.finish(job, RELEASE)
                raise
            except BaseException as error:
                outcome = _classify_exception(worker, message, error)
            worker.scheduler.finish(job, outcome)
            await asyncio.sleep(0)  # A handler that never suspends must not starve other tasks.


def _start_next(worker: QueueWorker, run: JobRun) -> Job | None:
    worker.poll_stop_event()
    return worker.scheduler.start_next(run)


def _classify_result(worker: QueueWorker, result: object) -> Outcome:
    if result is None:
        return DONE
    if isinstance(result, Retry | Reject):
        raise result
    if inspect.iscoroutine(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
        # The handler's body has not run, so an acknowledgement would lose the message.
        if inspect.iscoroutine(result):
            result.close()
        worker.stop(TypeError(_INVALID_HANDLER))
        return RELEASE
    return DONE


def _classify_exception(worker: QueueWorker, message: QueueMessage, error: BaseException) -> Outcome:
    if isinstance(error, Retry):
        return Outcome("release", format_duration(min(error.delay, _MAX_SENT_DELAY)))
    if isinstance(error, Reject):
        return Outcome("rejected", _format_reason(str(error)))
    if isinstance(error, asyncio.CancelledError) and worker.scheduler.is_stopping:
        return RELEASE
    if isinstance(error, SystemExit | KeyboardInterrupt):
        worker.stop(error)
    else:
        logger.error("the handler failed on attempt %d of %s", message.attempt, message, exc_info=error)
    return Outcome("failed", _format_reason("".join(format_exception_only(error)).strip()))


def _format_reason(text: str) -> str:
    """Replace lone surrogates, as in undecodable file names, which a request cannot contain."""
    return text[:_MAX_REASON_CHARS].encode(errors="replace").decode()
