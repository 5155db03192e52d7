"""Reads and changes the bucket in MinIO, with a client that shares no code with the broker's."""

import hashlib
import hmac
import os
import time
import urllib.request
from urllib.parse import urlencode, urlsplit
from xml.etree import ElementTree

from harness.wait import TIMEOUT_SECS

NAME = os.environ["S3_BUCKET"]
ENDPOINT = os.environ["S3_ENDPOINT"]


def list_objects(prefix: str) -> dict[str, int]:
    """Return the size of every object under a prefix, in the order of their keys."""
    sizes: dict[str, int] = {}
    while True:
        query = urlencode({"marker": max(sizes, default=""), "prefix": prefix})
        page = ElementTree.fromstring(send("GET", "", query=query))
        for entry in page.iterfind("{*}Contents"):
            sizes[entry.findtext("{*}Key", "")] = int(entry.findtext("{*}Size", ""))
        if page.findtext("{*}IsTruncated") != "true":
            return sizes


def send(
    method: str, key: str, body: bytes | None = None, query: str = "", endpoint: str = ENDPOINT
) -> bytes:
    """Send a request with AWS Signature Version 4, and return the response body. `query` must be sorted."""
    path, now, payload = f"/{NAME}/{key}", time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), "UNSIGNED-PAYLOAD"
    headers = {"host": urlsplit(endpoint).netloc, "x-amz-content-sha256": payload, "x-amz-date": now}
    names, scope = ";".join(headers), f"{now[:8]}/{os.environ['AWS_REGION']}/s3/aws4_request"
    canonical = "\n".join([method, path, query, *map(":".join, headers.items()), "", names, payload])
    signed_text = f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(canonical.encode()).hexdigest()}"
    signature = f"AWS4{os.environ['AWS_SECRET_ACCESS_KEY']}".encode()
    for part in [*scope.split("/"), signed_text]:
        signature = hmac.digest(signature, part.encode(), "sha256")
    headers["authorization"] = (
        f"AWS4-HMAC-SHA256 Credential={os.environ['AWS_ACCESS_KEY_ID']}/{scope}, "
        f"SignedHeaders={names}, Signature={signature.hex()}"
    )
    headers["content-type"] = "application/octet-stream"
    request = urllib.request.Request(f"{endpoint}{path}?{query}", body, headers, method=method)
    with urllib.request.urlopen(request, timeout=TIMEOUT_SECS) as response:
        return bytes(response.read())
