"""Calls any unary gRPC method, without generated code."""

import subprocess
import sys
from collections.abc import Iterable
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any

import grpc
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass

from harness.cluster import Document
from harness.wait import RETRY_TIMEOUT_SECS, eventually, require
from kafka_client import RejectedError

CONCURRENT_CALLS = 90
OPTIONS = [("grpc.enable_http_proxy", 0), ("grpc.max_receive_message_length", -1)]


class GrpcClient:
    def __init__(self) -> None:
        root = Path(__file__).parents[2] / "wire/proto"
        protoc = [
            sys.executable,
            "-m",
            "grpc_tools.protoc",
            f"-I{root}",
            "--include_imports",
            "-o/dev/stdout",
        ]
        descriptors = subprocess.check_output([*protoc, *root.glob("altair/v1/*.proto")])
        self.pool: Any = DescriptorPool()
        for file in FileDescriptorSet.FromString(descriptors).file:
            self.pool.Add(file)

    def encode(self, method: str, request: Document) -> bytes:
        message = GetMessageClass(self.pool.FindMethodByName(f"altair.v1.{method}").input_type)
        return message(**request).SerializeToString()

    def call_all(self, method: str, requests: Iterable[Document], broker: int = 3) -> list[Any]:
        """Sends the requests concurrently. `method` has the form `Service.Method`."""
        response = GetMessageClass(self.pool.FindMethodByName(f"altair.v1.{method}").output_type)
        remaining, responses = iter(requests), list[Any]()
        with grpc.insecure_channel(f"127.0.0.1:{7400 + broker}", OPTIONS) as channel:
            stub = channel.unary_unary(
                f"/altair.v1.{method.replace('.', '/')}", partial(self.encode, method), response.FromString
            )

            def wait(request: Document, started: list[Any]) -> Any:
                call = started.pop() if started else stub.future(request, RETRY_TIMEOUT_SECS)
                if call.exception() is None:
                    return call.result()
                require(call.code().name not in ("UNAVAILABLE", "DEADLINE_EXCEEDED"), call.details())
                raise RejectedError(f"{call.code().name}: {call.details()}")

            while window := list(islice(remaining, CONCURRENT_CALLS)):
                calls = [
                    partial(wait, request, [stub.future(request, RETRY_TIMEOUT_SECS)]) for request in window
                ]
                responses.extend(map(eventually, calls))
        return responses

    def call(self, method: str, broker: int = 3, **request: Any) -> Any:
        return self.call_all(method, [request], broker)[0]
