"""The blocking client, which runs an asyncio client on the I/O thread."""

from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from typing import Self, Unpack

from ._async_client import AsyncClient, TopicOptions
from ._broker_pool import ClientOptions, Metrics
from ._encoding import Json
from ._io_thread import run
from ._job_actions import Position
from ._key_requests import DeleteOptions, GetOptions, Key, PutOptions
from ._message import Message, QueueMessage
from ._record import Acks, Receipt, Record, RecordOptions
from ._stream import MessageStream, SubscribeOptions
from ._subscription import Subscription
from ._worker.handler_pools import work_in_threads
from ._worker.options import WorkerConfig, WorkOptions


class Client:
    """A blocking client for an Altair cluster. Threads and forked processes can share it.

    Any broker can serve any request. Pass several addresses to enable failover.
    """

    def __init__(self, addresses: str | Iterable[str], **options: Unpack[ClientOptions]) -> None:
        self._client = AsyncClient(addresses, **options)

    def produce(
        self,
        topic: str,
        value: object,
        *,
        acks: Acks = "all",
        idempotency_key: str | None = None,
        **options: Unpack[RecordOptions],
    ) -> Receipt:
        """Write a record, and retry transient failures without creating duplicates.

        A str is written as text, bytes as they are, None as a null value, and anything else as JSON.
        """
        return run(self._client.produce(topic, value, acks=acks, idempotency_key=idempotency_key, **options))

    def produce_batch(
        self,
        topic: str,
        records: Iterable[Record],
        *,
        acks: Acks = "all",
        atomic: bool = False,
        idempotency_key: str | None = None,
    ) -> list[Receipt]:
        """Write up to 20,000 records in one request. Raises `BatchError` if only some are written."""
        batch = list(records)  # A generator can block, so it must run on the caller's thread.
        return run(
            self._client.produce_batch(
                topic, batch, acks=acks, atomic=atomic, idempotency_key=idempotency_key
            )
        )

    def work(
        self,
        queue: str | Iterable[str],
        handler: Callable[[QueueMessage], object],
        **options: Unpack[WorkOptions],
    ) -> None:
        """Call `handler` for each message of a queue on `concurrency` threads, until a signal or `stop`.

        With a list of queues, a free handler takes from the first one that has a message.

        Returning acknowledges the message. `Retry` redelivers it after a delay, `Reject` dead-letters it, and
        any other exception retries it with the queue's backoff. Only permanent errors end the worker.
        """
        work_in_threads(self._client._pool, WorkerConfig(queue, options), handler)

    def retry_job(self, queue: str, position: Position, *, unfinished_only: bool = False) -> str:
        """End a job's backoff, or deliver a finished job again, only to this queue or subscription.

        Returns "retried" or "redelivered", or the state of a job that is left alone: "running", "waiting" or,
        with `unfinished_only`, "finished". The request is not repeated after an unknown outcome.
        """
        return run(self._client.retry_job(queue, position, unfinished_only=unfinished_only))

    def cancel_job(self, queue: str, position: Position) -> bool:
        """Cancel a job, even if it is running. Return False if it was already finished."""
        return run(self._client.cancel_job(queue, position))

    def cancel_waiting_job(self, queue: str, job: Position) -> str:
        """Cancel a job unless it has started. A delayed job's receipt or ID also works once it is due.

        Returns "cancelled", or the state of a job that is left alone: "running", "retrying" or "finished".
        """
        return run(self._client.cancel_waiting_job(queue, job))

    def cancel_delayed(self, schedule_id: str | Receipt) -> bool:
        """Cancel a delayed record. Return False if it is due, already cancelled or unknown."""
        return run(self._client.cancel_delayed(schedule_id))

    def subscribe(self, topics: str | Iterable[str], **options: Unpack[SubscribeOptions]) -> Subscription:
        """Consume topics as a stream, standalone or in a consumer group."""
        return Subscription(MessageStream(self._client._pool, topics, options))

    def get(self, topic: str, key: Key, **options: Unpack[GetOptions]) -> Message | None:
        """Return the current message of a key, or None if the key is absent."""
        return run(self._client.get(topic, key, **options))

    def put(self, topic: str, key: Key, value: object, **options: Unpack[PutOptions]) -> Receipt:
        """Set the value of a key. None deletes the key. A failed condition raises ALT-3016."""
        return run(self._client.put(topic, key, value, **options))

    def delete(self, topic: str, key: Key, **options: Unpack[DeleteOptions]) -> Receipt:
        """Write a tombstone for a key."""
        return run(self._client.delete(topic, key, **options))

    def keys(
        self, topic: str, prefix: Key = "", *, page_size: int = 100, decode: bool = False
    ) -> Iterator[Message]:
        """Yield the current message of each key with the prefix, in no particular order."""
        messages = self._client.keys(topic, prefix, page_size=page_size, decode=decode)
        while message := run(_next_message(messages)):
            yield message

    def create_topic(self, name: str, *, exist_ok: bool = False, **options: Unpack[TopicOptions]) -> None:
        """Create a topic. An existing topic raises ALT-2101, or is left unchanged with `exist_ok`."""
        run(self._client.create_topic(name, exist_ok=exist_ok, **options))

    def discover(self) -> None:
        """Add the addresses that the brokers advertise, so that a client with one address can fail over."""
        run(self._client.discover())

    def request(self, method: str, path: str, body: object = None) -> Json:
        """Call an endpoint of the REST API. `path` is relative to /api/v1."""
        return run(self._client.request(method, path, body))

    def metrics(self) -> Metrics:
        """Return a snapshot of the client's counters."""
        return self._client.metrics()

    def close(self) -> None:
        """Close the pooled connections. Stop workers and close subscriptions first."""
        run(self._client.close())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


async def _next_message(messages: AsyncIterator[Message]) -> Message | None:
    return await anext(messages, None)
