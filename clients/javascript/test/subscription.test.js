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

test("an earlier delivery does not undo an offset reset", { timeout: 120_000 }, async (context) => {
  const broker = await startBroker();
  context.after(() => broker.stop());
  const altair = new Altair(broker.address);
  await altair.ensureTopic({ name: "t", partitions: 1 });
  await altair.produceBatch({ topic: "t", messages: [{ value: 1 }, { value: 2 }] });
  const subscription = altair.subscribe({ topics: "t", group: "g", autoCommit: false });
  context.after(() => subscription.close());
  const messages = subscription[Symbol.asyncIterator]();
  const next = async () => (await messages.next()).value ?? assert.fail("the subscription has ended");
  await next();
  const beforeReset = await next();
  await altair.request("POST", "/groups/g/offsets/reset", { topic: "t", to: "earliest" });
  const replayed = await next();
  subscription.commit(beforeReset);
  subscription.commit(replayed);
  let committed = 0;
  while (committed === 0) committed = (await altair.request("GET", "/groups/g/offsets")).offsets[0].offset;
  assert.equal(committed, 1);
});

test("a commit keeps its offset if the caller reuses the object", { timeout: 120_000 }, async (context) => {
  const broker = await startBroker();
  context.after(() => broker.stop());
  const altair = new Altair(broker.address);
  await altair.ensureTopic({ name: "t", partitions: 1 });
  await altair.produceBatch({ topic: "t", messages: [{ value: 1 }, { value: 2 }] });
  const subscription = altair.subscribe({ topics: "t", group: "g" });
  context.after(() => subscription.close());
  await new Promise((resolve) => subscription.on("caughtUp", () => resolve(undefined)));
  const position = /** @type {any} */ ({ topic: "t", partition: 0, offset: 0 });
  subscription.commit(position);
  position.offset = 1;
  let offsets = [];
  while (offsets.length === 0) ({ offsets } = await altair.request("GET", "/groups/g/offsets"));
  assert.equal(offsets[0].offset, 1);
});
