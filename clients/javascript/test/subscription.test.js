// Tests consumer groups against a real broker.

import assert from "node:assert/strict";
import { test } from "node:test";

import { startBroker } from "../../real-broker.js";
import { Altair } from "../src/index.js";

test("a group with a relative start misses nothing before its first commit", { timeout: 120_000 }, async (context) => {
  const broker = await startBroker();
  context.after(() => broker.stop());
  const altair = new Altair(broker.address);
  /** @param {Parameters<Altair["subscribe"]>[0]} settings */
  const join = async (settings) => {
    const subscription = altair.subscribe(settings);
    context.after(() => subscription.close());
    await new Promise((resolve) => subscription.on("caughtUp", () => resolve(undefined)));
    return subscription;
  };
  for (const { topic, offset, ...settings } of [
    { topic: "a", offset: 2, topics: "a", group: "a", fromBeginning: false },
    { topic: "b.c", offset: 1, topics: "b.*", group: "b", from: "-1" },
  ]) {
    const produce = () => altair.produceBatch({ topic, messages: [{ value: 1 }, { value: 2 }] });
    await altair.ensureTopic({ name: topic, partitions: 1 });
    await produce();
    (await join(settings)).close();
    await produce();
    const restarted = await join(settings);
    await produce();
    assert.equal((await restarted[Symbol.asyncIterator]().next()).value?.offset, offset);
    restarted.close();
  }
});
