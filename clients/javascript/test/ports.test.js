// Tests the port reservation of the test harness.

import assert from "node:assert/strict";
import dgram from "node:dgram";
import { once } from "node:events";
import net from "node:net";
import { test } from "node:test";

import { freePorts } from "../../real-broker.js";

test("free ports are distinct and reserved", async (t) => {
  const ports = (await Promise.all([freePorts(12), freePorts(3)])).flat();
  assert.equal(new Set(ports).size, 15);
  for (const port of ports) {
    assert.ok(port >= 10_300 && port < 13_000, `port ${port} is outside the shared blocks`);
    const lock = dgram.createSocket("udp4");
    const server = net.createServer();
    t.after(() => {
      lock.close();
      server.close();
    });
    await assert.rejects(once(lock.bind(port - (port % 10), "127.0.0.1"), "listening"), { code: "EADDRINUSE" });
    await once(server.listen(port, "127.0.0.1"), "listening");
  }
});
