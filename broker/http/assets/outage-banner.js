// What everybody has to know on every page: that the cluster does not do its work.

import { cluster } from "./cluster.js";
import { h, show } from "./dom.js";
import { span } from "./format.js";
import { to } from "./hash-routes.js";
import { outage } from "./outage.js";

const EVERY_MS = 10_000;

/** Looks now and then, while somebody sees the page. @param {HTMLElement} host */
export function watchTrouble(host) {
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let timer;
  const look = async () => {
    clearTimeout(timer);
    if (document.hidden) return;
    const now = await cluster().catch(() => null);
    // Without an answer the page itself says so.
    if (now) {
      const old = typeof now.stale_ms === "number" && ` What is known is ${span(now.stale_ms)} old.`;
      const isBad = now.verdict !== "healthy" && now.verdict !== "degraded";
      show(host, isBad && h("p", null, h("a", { href: to([""]) }, outage(now, new Map(), 0).title), old));
    }
    timer = setTimeout(look, EVERY_MS);
  };
  document.addEventListener("visibilitychange", look);
  look();
}
