"""Controls a driver: a process that runs any number of independent clients of one library.

Starting a client therefore costs no new process. A driver logs to stderr, and reads these commands:

    start NAME ROLE TOPIC ADDRESSES   NAME is also the group, the queue or the transactional ID
    send NAME PARTITION VALUE         does not wait for earlier records
    stop NAME

It prints these events:

    done NAME VALUE                   the record was acknowledged, committed or received
    failed NAME VALUE                 the write has failed, but the record may be stored
    aborted NAME VALUE                the record's transaction was aborted
    error NAME TEXT                   the library has reported an error; after `fatal`, the client has ended

If FLEET_CA names a file, all clients use TLS, and log in with FLEET_USER and FLEET_PASSWORD.
"""

import os
import subprocess
import threading
from collections.abc import Callable
from contextlib import suppress

from fleet_cluster import KAFKA_DIR, FleetCluster
from harness.cluster import ROOT


class Driver:
    """A driver's process, and the thread that reads its events."""

    def __init__(
        self, library: str, cluster: FleetCluster, on_event: Callable[[str, str, str], None]
    ) -> None:
        """Start the driver. `on_event` receives the three fields of each event."""
        command = [str(ROOT / "cluster-test/kafka/run-client"), str(KAFKA_DIR), f"fleet-{library}"]
        with (cluster.logs / f"{library}.log").open("ab") as log:
            self.process = subprocess.Popen(
                command,
                env=os.environ | cluster.driver_environment,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                bufsize=1,
            )
        self._reader = threading.Thread(target=self._read_events, args=[on_event], daemon=True)
        self._reader.start()

    def send(self, *fields: object) -> None:
        """Send a command, unless the driver has exited."""
        with suppress(BrokenPipeError):
            print(*fields, file=self.process.stdin)

    def close(self) -> None:
        """Kill the driver."""
        self.process.kill()
        self.process.wait()
        self._reader.join()

    def _read_events(self, on_event: Callable[[str, str, str], None]) -> None:
        for line in self.process.stdout or []:
            on_event(*line.rstrip("\n").split(" ", 2))
