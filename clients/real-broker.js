// Starts a real broker for tests. The ALTAIR environment variable is the path of the broker binary, and defaults to the
// debug build in this repository.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { existsSync } from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import net from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";

/** @typedef {{ address: string, grpcAddress: string, stop: () => Promise<void> }} RealBroker */

const STARTUP_TIMEOUT_MS = 60_000;

/**
 * Starts a broker with in-memory storage on free ports, and waits until it is ready.
 * @returns {Promise<RealBroker>}
 */
export async function startBroker() {
  const binary = process.env.ALTAIR ?? fileURLToPath(new URL("../target/debug/altair", import.meta.url));
  assert.ok(existsSync(binary), `broker binary not found at ${binary}: build it, or set ALTAIR to its path`);
  const dataDir = await mkdtemp(join(tmpdir(), "altair-clients-"));
  const [http, grpc, peer] = await freePorts(3);
  const listeners = [`http.addr=127.0.0.1:${http}`, `grpc.addr=127.0.0.1:${grpc}`, `peer.addr=127.0.0.1:${peer}`];
  const storage = [`storage.data_dir=${dataDir}`, "storage.mode=memory"];
  const settings = [...listeners, ...storage, "push.allow=127.0.0.1", "telemetry.log_level=warn"];
  const args = ["serve", ...settings.flatMap((setting) => ["--set", setting])];
  const broker = spawn(binary, args, { stdio: ["ignore", 2, 2] });
  const address = `http://127.0.0.1:${http}`;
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
 * Finds free TCP ports. The ports are not reserved, so another process could take them before the caller does.
 * @param {number} count
 */
export async function freePorts(count) {
  const servers = Array.from({ length: count }, () => net.createServer().listen(0, "127.0.0.1"));
  await Promise.all(servers.map((server) => new Promise((resolve) => server.once("listening", resolve))));
  return servers.map((server) => {
    const address = server.address();
    server.close();
    return typeof address === "object" ? address?.port : undefined;
  });
}
