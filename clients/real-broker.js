// Starts a real broker for tests. The ALTAIR environment variable is the path of the broker binary, and defaults to the
// debug build in this repository.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import dgram from "node:dgram";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import net from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";

/** @typedef {{ address: string, grpcAddress: string, stop: () => Promise<void> }} RealBroker */

export const binary = process.env.ALTAIR ?? fileURLToPath(new URL("../target/debug/altair", import.meta.url));
const STARTUP_TIMEOUT_MS = 60_000;

// broker/local/src/supervise/port_reservation.rs defines these blocks of ports and explains the protocol.
const FIRST_PORT = 10_300;
const PORTS_PER_BLOCK = 10;
const BLOCK_COUNT = 270;

/**
 * Starts a broker with in-memory storage on free ports, and waits until it is ready.
 * @param {string[]} extraSettings `KEY=VALUE` pairs, which override the defaults
 * @returns {Promise<RealBroker>}
 */
export async function startBroker(extraSettings = []) {
  assert.ok(existsSync(binary), `broker binary not found at ${binary}: build it, or set ALTAIR to its path`);
  const dataDir = await mkdtemp(join(tmpdir(), "altair-clients-"));
  const [http, grpc, peer, kafka] = await freePorts(4);
  const ports = Object.entries({ http, grpc, peer, kafka });
  const listeners = ports.map(([name, port]) => `${name}.addr=127.0.0.1:${port}`);
  const storage = [`storage.data_dir=${dataDir}`, "storage.mode=memory"];
  const settings = [...listeners, ...storage, "push.allow=127.0.0.1", "telemetry.log_level=warn", ...extraSettings];
  const args = ["serve", ...settings.flatMap((setting) => ["--set", setting])];
  const broker = spawn(binary, args, { stdio: ["ignore", 2, 2] });
  const address = `http://${Object.fromEntries(settings.map((setting) => setting.split("=")))["http.addr"]}`;
  const stop = async () => {
    const exited = new Promise((resolve) => broker.once("exit", resolve));
    if (broker.exitCode === null && broker.kill()) await exited;
    await rm(dataDir, { recursive: true, force: true });
  };
  const deadline = Date.now() + STARTUP_TIMEOUT_MS;
  while (!(await isReady(address))) {
    if (Date.now() > deadline || broker.exitCode !== null) {
      await stop();
      throw new Error("the broker failed to start");
    }
    await new Promise((resolve) => setTimeout(resolve, 100));
  }
  return { address, grpcAddress: `127.0.0.1:${grpc}`, stop };
}

/** @param {string} address */
async function isReady(address) {
  try {
    return (await fetch(`${address}/health/ready`)).ok;
  } catch {
    return false;
  }
}

/**
 * Returns loopback TCP ports on which nothing is listening, and reserves them until this process exits.
 * @param {number} count
 */
export async function freePorts(count) {
  const ports = [];
  const start = randomInt(BLOCK_COUNT);
  for (let i = 0; i < BLOCK_COUNT && ports.length < count; i++) {
    const first = FIRST_PORT + ((start + i) % BLOCK_COUNT) * PORTS_PER_BLOCK;
    if (!(await lockBlock(first))) continue;
    for (let port = first; port < first + PORTS_PER_BLOCK && ports.length < count; port++) {
      if (await isBindable(port)) ports.push(port);
    }
  }
  assert.equal(ports.length, count, "not enough free ports");
  return ports;
}

/** @param {number} firstPort */
async function lockBlock(firstPort) {
  const lock = dgram.createSocket("udp4").unref();
  try {
    await once(lock.bind(firstPort, "127.0.0.1"), "listening");
    return true;
  } catch {
    lock.close();
    return false;
  }
}

/** @param {number} port */
async function isBindable(port) {
  const probe = net.createServer();
  try {
    await once(probe.listen(port, "127.0.0.1"), "listening");
    return true;
  } catch {
    return false;
  } finally {
    probe.close();
  }
}
