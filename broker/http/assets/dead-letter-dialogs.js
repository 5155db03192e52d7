// The dialogs that redrive or drop dead letters. Both show the result of a dry run before the user confirms.

import { apiUrl } from "./api.js";
import { commandBlock, errorBox, openDialog, showToast, statusBadge, toSentence } from "./components.js";
import { h, setChildren } from "./dom.js";
import { pluralize } from "./format.js";
import { planRedrive, settleDeadLetters } from "./redrive-plan.js";
import { cliCommand, curlCommand } from "./shell-commands.js";

/** @typedef {import("./redrive-plan.js").Selection} Selection */
/** @typedef {import("./redrive-plan.js").RedriveRequest} RedriveRequest */
/** @typedef {import("./redrive-plan.js").RedrivePlan} RedrivePlan */

/**
 * @param {string} topic
 * @param {Selection} body
 * @param {() => void} refresh
 */
export function openDropDialog(topic, body, refresh) {
  const preview = h("p", { class: "impact warn", "aria-live": "polite" });
  settleDeadLetters(topic, "drop", { ...body, dry_run: true }).then(
    ({ count }) => setChildren(preview, `This permanently drops ${pluralize(count, "dead letter")}.`),
    (error) => setChildren(preview, errorBox(error)),
  );
  openDialog({
    title: "Drop dead letters?",
    submitLabel: "Drop",
    isDestructive: true,
    content: preview,
    commands: () => equivalentCommands("drop", topic, [body]),
    onSubmit: async () => {
      const { count } = await settleDeadLetters(topic, "drop", body);
      showToast(`${pluralize(count, "dead letter")} dropped.`);
      refresh();
    },
  });
}

/**
 * Redrives each dead letter to the queue that dead-lettered it. Where that is impossible, the user can choose to
 * redrive to all readers of the original topic.
 * @param {string} topic
 * @param {Selection} selection
 * @param {() => void} refresh
 */
export function openRedriveDialog(topic, selection, refresh) {
  const loading = h("p", { class: "loading" }, "Counting dead letters…");
  const preview = h("section", { class: "wrap", "aria-live": "polite" }, loading);
  const commandPreview = h("div");
  /** @type {Set<RedriveRequest>} */
  let pending = new Set();
  const select = (/** @type {RedriveRequest[]} */ requests) => {
    pending = new Set(requests);
    const bodies = requests.map(({ body }) => body);
    const commands = commandBlock(...equivalentCommands("redrive", topic, bodies));
    setChildren(commandPreview, pending.size > 0 && [h("p", { class: "muted" }, "Equivalent command:"), commands]);
    setSubmitEnabled(pending.size > 0);
  };
  const { dialog, setSubmitEnabled } = openDialog({
    title: "Redrive dead letters?",
    submitLabel: "Redrive",
    isSubmitEnabled: false,
    content: [preview, commandPreview],
    onSubmit: () => sendRedriveRequests(topic, pending).finally(refresh),
  });
  const planning = new AbortController();
  dialog.addEventListener("close", () => planning.abort());
  planRedrive(topic, selection, planning.signal).then(
    (plan) => {
      setChildren(preview, planView(plan, select));
      select(plan.targeted);
    },
    (error) => setChildren(preview, errorBox(error)),
  );
}

/**
 * Sends every request, even if one fails. The failed ones remain in `pending`, so that only they are sent again.
 * @param {string} topic
 * @param {Set<RedriveRequest>} pending
 */
async function sendRedriveRequests(topic, pending) {
  const errors = [];
  let count = 0;
  for (const request of pending) {
    try {
      count += (await settleDeadLetters(topic, "redrive", request.body)).count;
      pending.delete(request);
    } catch (error) {
      errors.push(error);
    }
  }
  if (count > 0 || errors.length === 0) showToast(`${pluralize(count, "dead letter")} redriven.`);
  if (errors.length > 0) throw errors[0];
}

/**
 * @param {RedrivePlan} plan
 * @param {(requests: RedriveRequest[]) => void} select
 */
function planView({ targeted, toAllReaders, problems }, select) {
  if (targeted.length + problems.length === 0) return h("p", null, "No matching dead letters remain.");
  const otherCount = toAllReaders.reduce((sum, { count }) => sum + count, 0);
  const checkbox = h("input", { type: "checkbox" });
  checkbox.onchange = () => select(checkbox.checked ? [...targeted, ...toAllReaders] : targeted);
  return [
    targeted.map(({ body, count }) =>
      h("p", { class: "impact" }, `This redelivers ${pluralize(count, "record")} to ${body.queue}.`),
    ),
    targeted.length > 0 && h("p", null, "Other queues and webhooks skip the copies."),
    warningLines(targeted.flatMap(({ warnings }) => warnings)),
    problems.length > 0 && h("h3", null, "Dead letters that cannot go to their queue alone"),
    warningLines(problems),
    otherCount > 0 && [
      h("label", null, checkbox, ` Redrive ${pluralize(otherCount, "record")} to all readers instead`),
      h(
        "p",
        { class: "muted" },
        "Every reader of the original topic then repeats its work, and webhooks get a new webhook-id.",
      ),
      warningLines(toAllReaders.flatMap(({ warnings }) => warnings)),
    ],
  ];
}

/** @param {string[]} texts */
function warningLines(texts) {
  return [...new Set(texts)].map((text) => h("p", null, statusBadge("warn", toSentence(text))));
}

/**
 * Returns a CLI command for each request, and for a single request also the `curl` command.
 * @param {"redrive" | "drop"} action
 * @param {string} topic
 * @param {Selection[]} bodies
 */
function equivalentCommands(action, topic, bodies) {
  const commands = bodies.map(({ queue, reason, key, from, ids = [] }) =>
    cliCommand(
      `dlq ${action}`,
      topic,
      ["--queue", queue],
      ["--reason", reason],
      ["--key", key],
      ["--from", from],
      ...ids.map((id) => /** @type {[string, string]} */ (["--id", id])),
    ),
  );
  return bodies.length === 1 ? [...commands, curlCommand("POST", apiUrl(["dlq", topic, action]), bodies[0])] : commands;
}
