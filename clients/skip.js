// Reports tests that cannot run on this machine.

/**
 * Prints the reason, and returns it as the value for a test's `skip` option. Throws if ALTAIR_FORBID_SKIPS is 1.
 * @param {string} reason
 */
export function skip(reason) {
  if (process.env.ALTAIR_FORBID_SKIPS === "1") {
    throw new Error(`ALTAIR_FORBID_SKIPS is set, but this test cannot run: ${reason}`);
  }
  process.stdout.write(`skipped: ${reason}\n`);
  return reason;
}
