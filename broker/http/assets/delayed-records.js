// Messages that wait until it is time to appear in their topics.

import { address, call, get } from "./api.js";
import { dialog, nothing, table, terminal } from "./components.js";
import { h, show } from "./dom.js";
import { counted, moment, span } from "./format.js";
import { to } from "./hash-routes.js";
import { offers } from "./permissions.js";
import { kin } from "./queue-nav.js";
import { keyText, valuePreview } from "./record-view.js";
import { cli, curl } from "./shell-commands.js";

/** @typedef {import("./api.js").Scheduled} Scheduled */

const EVERY_MS = 5000;
const AT_ONCE = 50;

/** @param {import("./page.js").Page} page */
export function scheduled(page) {
  const after = page.query.get("after");
  const body = h("div", { class: "stack" });
  show(page.host, page.title("Scheduled"), kin("scheduled"), body);
  const again = page.watch({
    every: EVERY_MS,
    host: body,
    ask: (signal) => get(["schedules"], { after, limit: AT_ONCE }, signal),
    render: (/** @type {{ messages: Scheduled[], next: string | null, waiting: number }} */ found) =>
      found.messages.length === 0
        ? nothing(
            "Nothing waits for its time",
            h("p", null, "A message can be written now and appear in its topic later."),
            terminal(cli("produce", "orders", "time for tea", ["--delay", "10m"])),
          )
        : [
            h(
              "p",
              { class: "quiet" },
              `${counted(found.waiting, "message waits for its time", "messages wait for their time")}.`,
            ),
            waiting(found.messages, () => again()),
            (after || found.next) &&
              h(
                "p",
                { class: "pager" },
                after && h("a", { class: "button", href: to(["scheduled"]) }, "First page"),
                found.next && h("a", { class: "button", href: to(["scheduled"], { after: found.next }) }, "Next page"),
              ),
            terminal(cli("schedule list")),
          ],
  });
}

/** @param {Scheduled[]} messages @param {() => void} again */
function waiting(messages, again) {
  return table(
    "Messages that wait",
    [
      { title: "Appears" },
      { title: "In", kind: "name" },
      { title: "Key", kind: "name wide" },
      { title: "Value", kind: "name wide" },
      { title: "" },
    ],
    messages.map((message) => ({
      key: message.id,
      cells: [
        [moment(message.deliver_at_ms), h("small", null, message.error ?? `in ${left(message)}`)],
        h("a", { href: to(["topics", message.topic]) }, message.topic),
        h("span", { class: "short" }, keyText(message)),
        h("span", { class: "short" }, valuePreview(message)),
        {
          kind: "number",
          text: offers("topic", message.topic)("write", "Cancel…", () => cancel(message, again), {
            class: "small danger",
            "aria-label": `Cancel ${message.id}`,
          }),
        },
      ],
    })),
  );
}

/** @param {Scheduled} message */
function left({ deliver_at_ms: due }) {
  return span(Math.max(0, due - Date.now()));
}

/** @param {Scheduled} message @param {() => void} again */
function cancel({ id, topic }, again) {
  const url = address(["schedules", id]);
  dialog({
    title: "Cancel the message?",
    action: "Cancel it",
    close: "Leave it",
    danger: true,
    content: h("p", null, `It will not appear in ${topic}, and is gone for good.`),
    lines: () => [cli("schedule cancel", id), curl("DELETE", url)],
    act: async () => {
      await call("DELETE", url);
      again();
    },
  });
}
