// The dialogs that retry, cancel or resend one job of a queue or subscription.

import { ApiError, apiRequest, apiUrl } from "./api.js";
import { openDialog, showToast, toSentence } from "./components.js";
import { h } from "./dom.js";
import { permissionButtons } from "./permissions.js";
import { cliCommand, curlCommand } from "./shell-commands.js";

const ACTIONS = {
  retry: {
    label: "Retry",
    submitLabel: "Retry now",
    operation: "retry",
    description: "This ends the job's backoff. If the job has finished in the meantime, it does not run again.",
  },
  cancel: {
    label: "Cancel",
    submitLabel: "Cancel job",
    operation: "cancel",
    description:
      "The job is not delivered again, and does not become a dead letter. A running job loses its lease, but may still complete its work.",
  },
  resend: {
    label: "Resend",
    submitLabel: "Resend",
    operation: "retry",
    description:
      "The endpoint gets the record again. A finished record is copied to the end of its topic, where other queues and webhooks skip it, but consumer groups see it. Its dead letter, if any, is no longer pending.",
  },
};

/** @type {Record<string, string>} */
const OUTCOME_TEXTS = {
  waiting: "is already waiting for delivery",
  running: "is already running",
  finished: "has already finished",
  retried: "will be retried now",
  redelivered: "will be delivered again",
  cancelled: "was cancelled",
};

/** @type {Record<string, string>} */
const CANCELLATION_TEXTS = {
  waiting: "was cancelled before it started",
  running: "was cancelled, but its worker may still complete it",
  retrying: "was cancelled after an earlier attempt",
};

/**
 * Creates the button for an action on a job. Only users who may alter the queue see it.
 * @param {keyof typeof ACTIONS} action
 * @param {string} queue
 * @param {string} position such as `jobs/5@8`
 * @param {() => void} refresh
 */
export function jobActionButton(action, queue, position, refresh) {
  const { label } = ACTIONS[action];
  const open = () => openJobActionDialog(action, queue, position, refresh);
  const attributes = { class: "small", "aria-label": `${label} ${position}`, "data-key": action };
  return permissionButtons("group", queue)("alter", `${label}…`, open, attributes);
}

/**
 * @param {keyof typeof ACTIONS} action
 * @param {string} queue
 * @param {string} position
 * @param {() => void} refresh
 */
function openJobActionDialog(action, queue, position, refresh) {
  const { label, submitLabel, operation, description } = ACTIONS[action];
  const url = apiUrl(["queues", queue, "jobs", operation]);
  // The job list is a few seconds old, so the job may have finished.
  const body = { positions: [position], ...(action === "retry" ? { unfinished_only: true } : {}) };
  openDialog({
    title: `${label} ${position}?`,
    submitLabel,
    closeLabel: "Close",
    isDestructive: action === "cancel",
    content: h("p", null, description),
    commands: () => [
      cliCommand(`queue ${operation}`, queue, position, ["--unfinished-only", body.unfinished_only]),
      curlCommand("POST", url, body),
    ],
    onSubmit: async () => {
      const { results, warnings = [] } = await apiRequest("POST", url, { body });
      const [{ outcome, previous_state: previousState, error }] = results;
      if (error) throw new ApiError(error);
      const text = CANCELLATION_TEXTS[previousState] ?? OUTCOME_TEXTS[outcome] ?? outcome;
      showToast([`${position} ${text}.`, ...warnings.map(toSentence)].join(" "));
      refresh();
    },
  });
}
