// Deleted topics, which come back while their messages are there.

import { address, call, get } from "./api.js";
import { dialog, field, nothing, table, terminal } from "./components.js";
import { h, show } from "./dom.js";
import { ago, span } from "./format.js";
import { to } from "./hash-routes.js";
import { offers } from "./permissions.js";
import { cli, curl } from "./shell-commands.js";

/** @typedef {import("./api.js").DeletedTopic} DeletedTopic */

const EVERY_MS = 10_000;

/** @param {import("./page.js").Page} page */
export function deletedTopics(page) {
  const list = h("div");
  show(
    page.host,
    page.title("Deleted topics", h("a", { class: "button", href: to(["topics"]) }, "All topics")),
    h(
      "p",
      { class: "quiet" },
      "A deleted topic comes back with its messages and with the places of its readers. When the time is over its messages are removed, and earlier if a disk is nearly full.",
    ),
    list,
  );
  const again = page.watch({
    every: EVERY_MS,
    host: list,
    ask: (signal) => get(["deleted-topics"], {}, signal),
    render: (/** @type {{ topics: DeletedTopic[] }} */ { topics }) =>
      topics.length === 0
        ? nothing(
            "No topic can come back",
            h("p", null, "None was deleted lately."),
            terminal(cli("topic list --deleted")),
          )
        : listed(topics, () => again()),
  });
}

/** @param {DeletedTopic[]} topics @param {() => void} again */
function listed(topics, again) {
  return table(
    "Deleted topics",
    [
      { title: "Topic", kind: "name" },
      { title: "Deleted" },
      { title: "Time left" },
      { title: "Id", kind: "wide" },
      { title: "" },
    ],
    topics.map((topic) => ({
      key: topic.topic_id,
      cells: [
        topic.name,
        ago(topic.deleted_ms),
        topic.left_ms > 0 ? span(topic.left_ms) : "none",
        { text: topic.topic_id, kind: "quiet" },
        offers("topic", topic.name)("create", "Bring back…", () => undelete(topic, again)),
      ],
    })),
  );
}

/** @param {DeletedTopic} topic @param {() => void} again */
function undelete(topic, again) {
  const named = (/** @type {Record<string, string>} */ values) => {
    const name = values.as?.trim() ?? "";
    return name === topic.name ? "" : name;
  };
  const url = (/** @type {Record<string, string>} */ values) =>
    address(["topics", topic.name, "undelete"], { id: topic.topic_id, as: named(values) });
  dialog({
    title: `Bring ${topic.name} back?`,
    action: "Bring it back",
    content: field(
      "Its name",
      h("input", {
        name: "as",
        value: topic.name,
        maxlength: 249,
        spellcheck: "false",
        autocomplete: "off",
        autocapitalize: "off",
      }),
      "Another one if a new topic is called like that by now. Queues find their topics by name.",
    ),
    lines: (values) => [
      cli("topic undelete", topic.name, ["--id", topic.topic_id], ["--as", named(values)]),
      curl("POST", url(values)),
    ],
    act: async (values) => {
      const back = await call("POST", url(values));
      again();
      location.hash = to(["topics", back.name]);
    },
  });
}
