"""The asyncio client, which also implements the requests of the blocking client."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Self, TypedDict, Unpack

from . import _responses
from ._broker_pool import BrokerPool, ClientOptions, Metrics, Request
from ._encoding import Json, encode_json, path_segment, to_bytes
from ._errors import AltairError, BatchError
from ._job_actions import Position, delayed_record_path, format_position, format_position_or_schedule_id
from ._key_requests import DeleteOptions, GetOptions, Key, PutOptions, build_get, build_list, build_write
from ._message import Message, QueueMessage
from ._producer.calls import ProduceCall
from ._producer.ordered_writer import WriterCache
from ._record import Acks, Receipt, Record, RecordOptions, parse_receipt
from ._retries import RetryingCall
from ._stream import MessageStream, SubscribeOptions
from ._subscription import AsyncSubscription
from ._worker.handler_pools import work_in_tasks
from ._worker.options import WorkerConfig, WorkOptions

_KEY_NOT_FOUND = "ALT-4003"
_UNKNOWN_TOPIC = "ALT-2001"
_UNKNOWN_SCHEDULE = "ALT-8107"
_UNKNOWN_PATH = ("ALT-1001", 404)
_TOPIC_EXISTS = "ALT-2101"


class TopicOptions(TypedDict, total=False):
    partitions: int
    replication_factor: int
    config: dict[str, str]
    labels: dict[str, str]


class AsyncClient:
    """An asyncio client with the methods of `Client`. A cancelled write may or may not be applied."""

    def __init__(self, addresses: str | Iterable[str], **options: Unpack[ClientOptions]) -> None:
        self._pool = BrokerPool(addresses, options)
        self._writers = WriterCache(self._pool)

    async def produce(
        self,
        topic: str,
        value: object,
        *,
        acks: Acks = "all",
        idempotency_key: str | None = None,
        **options: Unpack[RecordOptions],
    ) -> Receipt:
        """Write a record. Concurrent calls share requests, and those of one key keep their starting order."""
        record = Record(value, **options)
        call = ProduceCall(topic, record, acks, idempotency_key)
        return parse_receipt(topic, await self._writers.get().produce(call, topic, record._ordering_keys))

    async def produce_batch(
        self,
        topic: str,
        records: Iterable[Record],
        *,
        acks: Acks = "all",
        atomic: bool = False,
        idempotency_key: str | None = None,
    ) -> list[Receipt]:
        """Write up to 20,000 records in one request. Raises `BatchError` if only some are written."""
        if not (batch := list(records)):
            return []
        if not all(isinstance(record, Record) for record in batch):
            raise TypeError("each item of a batch must be a Record, such as Record(value, key=key)")
        fields = encode_json({"topic": topic, "acks": acks, "atomic": atomic})[1:-1]
        body = b'{%b,"messages":[%b]}' % (fields, b",".join(record._json for record in batch))
        headers = {} if idempotency_key is None else {"idempotency-key": idempotency_key}
        request = Request(
            "POST", "/messages/batch", body, headers, shape=_responses.batch_results(len(batch))
        )
        keys = (key for record in batch for key in record._ordering_keys)
        response = await self._writers.get().write(request, topic, keys, len(batch))
        results: list[Receipt | AltairError] = [
            AltairError(result["error"]) if result.get("error") else parse_receipt(topic, result)
            for result in response["results"]
        ]
        receipts = [result for result in results if isinstance(result, Receipt)]
        if len(receipts) < len(results):
            raise BatchError(results)
        return receipts

    async def work(
        self,
        queue: str | Iterable[str],
        handler: Callable[[QueueMessage], Awaitable[object]],
        **options: Unpack[WorkOptions],
    ) -> None:
        """Await `handler` for each message of a queue, like `Client.work`.

        Cancellation stops the worker gracefully. A second cancellation also cancels the running handlers.
        A handler that exceeds `time_limit` is cancelled.
        """
        await work_in_tasks(self._pool, WorkerConfig(queue, options), handler)

    async def retry_job(self, queue: str, position: Position, *, unfinished_only: bool = False) -> str:
        """End a job's backoff, or deliver a finished job again, only to this queue or subscription.

        Returns "retried" or "redelivered", or the state of a job that is left alone: "running", "waiting" or,
        with `unfinished_only`, "finished". The request is not repeated after an unknown outcome.
        """
        return await self._act_on_job(
            "retry", queue, format_position(position), unfinished_only=unfinished_only
        )

    async def cancel_job(self, queue: str, position: Position) -> bool:
        """Cancel a job, even if it is running. Return False if it was already finished."""
        return (
            await self._act_on_job("cancel", queue, format_position_or_schedule_id(position)) == "cancelled"
        )

    async def cancel_waiting_job(self, queue: str, job: Position) -> str:
        """Cancel a job unless it has started. A delayed job's receipt or ID also works once it is due.

        Returns "cancelled", or the state of a job that is left alone: "running", "retrying" or "finished".
        """
        return await self._act_on_job("cancel", queue, format_position_or_schedule_id(job), waiting_only=True)

    async def cancel_delayed(self, schedule_id: str | Receipt) -> bool:
        """Cancel a delayed record. Return False if it is due, already cancelled or unknown."""
        with _suppress_code(_UNKNOWN_SCHEDULE):
            await self._call("DELETE", delayed_record_path(schedule_id), None, _responses.CANCELLED)
            return True
        return False

    async def _act_on_job(self, action: str, queue: str, job: str, **fields: object) -> str:
        # Not idempotent: a second retry can run the job again, and a second cancellation reports "finished".
        path = f"/queues/{path_segment(queue)}/jobs/{action}"
        body = {"positions": [job], **fields}
        try:
            (result,) = (await self._call("POST", path, body, _responses.JOB_ACTION))["results"]
        except AltairError as error:
            if (error.code, error.status) == _UNKNOWN_PATH:
                error.hint = "upgrade the brokers to retry or cancel jobs"
            raise
        if result.get("error"):
            raise AltairError(result["error"])
        return str(result["outcome"])

    def subscribe(
        self, topics: str | Iterable[str], **options: Unpack[SubscribeOptions]
    ) -> AsyncSubscription:
        """Consume topics as a stream, standalone or in a consumer group."""
        return AsyncSubscription(MessageStream(self._pool, topics, options))

    async def get(self, topic: str, key: Key, **options: Unpack[GetOptions]) -> Message | None:
        """Return the current message of a key, or None if the key is absent."""
        with _suppress_code(_KEY_NOT_FOUND):
            return Message(await RetryingCall(self._pool, build_get(topic, key, options)).run())
        return None

    async def put(self, topic: str, key: Key, value: object, **options: Unpack[PutOptions]) -> Receipt:
        """Set the value of a key. None deletes the key. A failed condition raises ALT-3016."""
        request = build_write(topic, key, value, options)
        return parse_receipt(
            topic, await self._writers.get().write(request, topic, [to_bytes(key, "the key")])
        )

    async def delete(self, topic: str, key: Key, **options: Unpack[DeleteOptions]) -> Receipt:
        """Write a tombstone for a key."""
        return await self.put(topic, key, None, **options)

    async def keys(
        self, topic: str, prefix: Key = "", *, page_size: int = 100, decode: bool = False
    ) -> AsyncIterator[Message]:
        """Yield the current message of each key with the prefix, in no particular order."""
        after = None
        while True:
            page = await RetryingCall(self._pool, build_list(topic, prefix, page_size, decode, after)).run()
            for document in page["keys"]:
                yield Message(document)
            if not (after := page["next"]):
                return

    async def create_topic(
        self, name: str, *, exist_ok: bool = False, **options: Unpack[TopicOptions]
    ) -> None:
        """Create a topic. An existing topic raises ALT-2101, or is left unchanged with `exist_ok`."""
        if exist_ok:
            # Checking first needs no create permission.
            with _suppress_code(_UNKNOWN_TOPIC):
                await self._call("GET", f"/topics/{path_segment(name)}", None, _responses.TOPIC)
                return
        with _suppress_code(_TOPIC_EXISTS if exist_ok else None):
            await self._call("POST", "/topics", {"name": name, **options}, _responses.TOPIC)

    async def discover(self) -> None:
        """Add the addresses that the brokers advertise, so that a client with one address can fail over."""
        for broker in (await self._call("GET", "/brokers", None, _responses.BROKERS))["brokers"]:
            if address := broker.get("http_address"):
                self._pool.add_advertised(address)

    async def request(self, method: str, path: str, body: object = None) -> Json:
        """Call an endpoint of the REST API. `path` is relative to /api/v1."""
        if not path.startswith("/"):
            raise ValueError('the path must start with a slash, as in "/topics"')
        return await self._call(method.upper(), path, body, object)

    async def _call(self, method: str, path: str, body: object, shape: _responses.Shape) -> Json:
        request = Request(method, path, None if body is None else encode_json(body), shape=shape)
        return await RetryingCall(self._pool, request).run()

    def metrics(self) -> Metrics:
        """Return a snapshot of the client's counters."""
        return replace(self._pool.metrics)

    async def close(self) -> None:
        """Close the pooled connections. Stop workers and close subscriptions first."""
        await self._pool.sessions.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


@contextmanager
def _suppress_code(code: str | None) -> Iterator[None]:
    try:
        yield
    except AltairError as error:
        if error.code != code:
            raise
