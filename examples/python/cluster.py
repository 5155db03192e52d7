"""Leader discovery, retries and error handling."""

import time
from collections.abc import Callable, Sequence

import grpc
from altair.v1.broker_pb2 import PartitionFetched, PartitionOffset, ProduceResult
from altair.v1.common_pb2 import ErrorDetail

# Per-partition results. Each has its own `error` field, because the gRPC status of the call is OK.

# Without a deadline, a call to an unreachable broker could hang forever.
RPC_TIMEOUT_S = 5
MIN_BACKOFF_MS = 50
# gRPC status codes that a retry cannot fix. OUT_OF_RANGE means that the message is too large.
PERMANENT_STATUS_CODES = (
    grpc.StatusCode.UNIMPLEMENTED,
    grpc.StatusCode.INVALID_ARGUMENT,
    grpc.StatusCode.OUT_OF_RANGE,
)


class AltairError(Exception):
    """An error returned by a broker, or a connection failure."""

    def __init__(self, detail: ErrorDetail, *, definite: bool) -> None:
        """Wrap the last attempt's error. `definite` means that none of the attempts had an effect."""
        super().__init__(f"{detail.code} {detail.name}: {detail.message}")
        self.detail = detail
        self.definite = definite


class Cluster:
    """Connections to the brokers, and a cache of partition leaders."""

    def __init__(self, addresses: Sequence[str]) -> None:
        """Create a client from bootstrap addresses of the form `host:port`."""
        self._addresses = list(addresses)
        self._channels: dict[str, grpc.Channel] = {}
        self._leaders: dict[tuple[str, int], str] = {}

    def add_brokers(self, addresses: Sequence[str]) -> None:
        """Add broker addresses that requests can fail over to."""
        self._addresses += [address for address in addresses if address not in self._addresses]

    def call[Response](self, rpc: Callable[[grpc.Channel], Response], timeout_s: float = 30) -> Response:
        """Send an idempotent call to any broker, and retry transient errors until the timeout."""
        deadline, definite = time.monotonic() + timeout_s, True
        while True:
            address = self._addresses[0]
            try:
                return rpc(self._channel(address))
            except grpc.RpcError as error:
                detail = self._handle_rpc_error(address, error)
            definite = definite and detail.definite
            if not detail.retriable or time.monotonic() >= deadline:
                raise AltairError(detail, definite=definite)
            self._rotate_brokers()
            _back_off(detail)

    def call_leader[PartitionResult: (ProduceResult, PartitionFetched, PartitionOffset)](
        self,
        topic: str,
        partition: int,
        rpc: Callable[[grpc.Channel], PartitionResult],
        timeout_s: float = 30,
    ) -> PartitionResult:
        """Send a call to a partition's leader, and retry transient errors until the timeout."""
        deadline, definite = time.monotonic() + timeout_s, True
        while True:
            # If the leader is unknown, try any broker: its `not_leader` error identifies the leader.
            address = self._leaders.get((topic, partition), self._addresses[0])
            try:
                result = rpc(self._channel(address))
                if not result.HasField("error"):
                    self._leaders[topic, partition] = address
                    return result
                detail = result.error
            except grpc.RpcError as error:
                detail = self._handle_rpc_error(address, error)
            definite = definite and detail.definite
            if not detail.retriable or time.monotonic() >= deadline:
                raise AltairError(detail, definite=definite)
            if detail.leader.address:
                self._leaders[topic, partition] = detail.leader.address
            else:
                self._leaders.pop((topic, partition), None)
                self._rotate_brokers()
            _back_off(detail)

    def _channel(self, address: str) -> grpc.Channel:
        if address not in self._channels:
            self._channels[address] = grpc.insecure_channel(address)
        return self._channels[address]

    def _rotate_brokers(self) -> None:
        self._addresses.append(self._addresses.pop(0))

    def _handle_rpc_error(self, address: str, error: grpc.RpcError) -> ErrorDetail:
        """Return the details of a failed call, and close its channel after a connection failure."""
        for entry in error.trailing_metadata() or ():
            if entry.key == "grpc-status-details-bin" and isinstance(entry.value, bytes):
                return ErrorDetail.FromString(entry.value)
        # Without that trailer, the connection failed or the deadline expired. Discard the channel, because
        # its reconnect backoff grows with each failure.
        self._channels.pop(address).close()
        status = error.code()
        is_permanent = status in PERMANENT_STATUS_CODES
        return ErrorDetail(
            name=status.name.lower(), message=error.details() or "", retriable=not is_permanent
        )


def _back_off(detail: ErrorDetail) -> None:
    time.sleep(max(detail.retry_after_ms, MIN_BACKOFF_MS) / 1000)
