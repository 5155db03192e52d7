// UI components that several pages share: tables, form fields, dialogs, status badges and error boxes.

import { ApiError } from "./api.js";
import { h, setChildren } from "./dom.js";
import { withConnectionFlags } from "./shell-commands.js";

/** @typedef {import("./dom.js").Child} Child */
/** @typedef {{ className?: string, content: Child, title?: string }} Cell a table cell with a class or a tooltip */
/**
 * @typedef {object} Column
 * @property {string} title
 * @property {string} [className] `wrap` breaks long text, `numeric` aligns right, `desktop-only` hides it on phones
 * @property {{ href: string, order: "ascending" | "descending" | "none" }} [sort] the sort link and the current order
 */

let lastFieldId = 0;

/**
 * Announces a text to screen readers without displaying it.
 * @param {string} text
 */
export function announce(text) {
  const liveRegion = document.getElementById("announcer");
  if (liveRegion) liveRegion.textContent = text;
}

/**
 * Shows the result of an action. The toast stays until the next one replaces it or the user leaves the page.
 * @param {string} text an empty string removes the toast
 */
export function showToast(text) {
  const container = document.getElementById("toast");
  if (container) setChildren(container, text && h("p", { class: "toast" }, text));
}

/**
 * Shows the broker's warning about a successful change, if there is one, and then calls `onClose`. Unlike a toast,
 * the dialog also suits a change after which the console leaves the page.
 * @param {string[]} warnings
 * @param {() => void} onClose
 */
export function showWarnings(warnings, onClose) {
  if (warnings.length === 0) return onClose();
  const { dialog } = openDialog({
    title: "Done, with a warning",
    closeLabel: "Close",
    content: warningNotes(warnings),
  });
  dialog.addEventListener("close", onClose);
}

/** @param {string[]} warnings */
export function warningNotes(warnings) {
  return warnings.map((warning) => h("p", { class: "impact warn" }, toSentence(warning)));
}

/**
 * Falls back to `execCommand` on plain HTTP, where browsers do not provide the Clipboard API.
 * @param {string} text
 */
export async function copyToClipboard(text) {
  if (navigator.clipboard) return navigator.clipboard.writeText(text);
  const textarea = h("textarea", { class: "visually-hidden", readonly: true }, text);
  const parent = document.querySelector("dialog[open]") ?? document.body;
  const previousFocus = document.activeElement;
  parent.append(textarea);
  textarea.select();
  const isCopied = document.execCommand("copy");
  textarea.remove();
  if (previousFocus instanceof HTMLElement) previousFocus.focus();
  if (!isCopied) throw new Error("the browser denied access to the clipboard");
}

/**
 * Creates a button that copies a text to the clipboard and briefly shows whether that succeeded.
 * @param {string} text
 * @param {string} label
 * @param {string} [ariaLabel] tells screen readers what is copied, if the label does not
 */
export function copyButton(text, label = "Copy", ariaLabel) {
  const onclick = async (/** @type {MouseEvent} */ event) => {
    const button = /** @type {HTMLButtonElement} */ (event.currentTarget);
    const feedback = await copyToClipboard(text).then(
      () => "Copied",
      () => "Copy failed",
    );
    button.textContent = feedback;
    announce(feedback);
    setTimeout(() => (button.textContent = label), 1500);
  };
  return h("button", { type: "button", class: "small", "aria-label": ariaLabel, onclick }, label);
}

/**
 * Displays shell commands, each with a copy button. Adds the connection options to `altair-cli` commands.
 * @param {string[]} commands
 */
export function commandBlock(...commands) {
  return h(
    "div",
    { class: "command-block" },
    commands
      .map(withConnectionFlags)
      .map((command) =>
        h("div", null, h("code", null, command), copyButton(command, "Copy", `Copy: ${command.slice(0, 60)}`)),
      ),
  );
}

/**
 * Creates a status label. Each severity has its own icon, so that the status does not depend on color alone.
 * @param {"good" | "warn" | "bad" | "muted"} severity
 * @param {Child} text
 */
export function statusBadge(severity, text) {
  return h("span", { class: `status ${severity}` }, text);
}

/**
 * @param {string} caption describes the table to screen readers
 * @param {Column[]} columns
 * @param {{ key: string, cells: (Child | Cell)[] }[]} rows
 */
export function dataTable(caption, columns, rows) {
  const renderCell = (/** @type {Child | Cell} */ value, /** @type {number} */ index) => {
    const cell = isCell(value) ? value : { content: value };
    const className = [columns[index]?.className, cell.className].filter(Boolean).join(" ") || null;
    return h(
      index === 0 ? "th" : "td",
      { class: className, title: cell.title, scope: index === 0 && "row" },
      cell.content,
    );
  };
  return h(
    "table",
    null,
    h("caption", { class: "visually-hidden" }, caption),
    h(
      "thead",
      null,
      h(
        "tr",
        null,
        columns.map(({ title, className, sort }) =>
          h(
            // A column without a title, such as a column of buttons, gets no header cell.
            title === "" ? "td" : "th",
            {
              class: className,
              scope: title !== "" && "col",
              "aria-sort": sort && sort.order !== "none" && sort.order,
            },
            sort ? h("a", { href: sort.href }, title) : title,
          ),
        ),
      ),
    ),
    h(
      "tbody",
      null,
      rows.map(({ key, cells }) => h("tr", { "data-key": key }, cells.map(renderCell))),
    ),
  );
}

/**
 * @param {Child | Cell} value
 * @returns {value is Cell}
 */
function isCell(value) {
  // Some DOM nodes also have a `content` property.
  return value !== null && typeof value === "object" && !(value instanceof Node) && "content" in value;
}

/**
 * Creates the placeholder that is shown when there is no content.
 * @param {string} title
 * @param {Child[]} children an explanation and the next step
 */
export function emptyState(title, ...children) {
  return h("div", { class: "empty-state" }, h("h2", null, title), children);
}

/**
 * Takes the place of content that the user may not see.
 * @param {ApiError} error
 * @param {() => void} refresh
 */
export function accessDenied({ message, reason, hint }, refresh) {
  // The key keeps this element from being patched into the content that it replaces.
  return h(
    "div",
    { class: "empty-state", "data-key": "access-denied" },
    h("h2", null, "Permission required"),
    [message, reason, hint].map((text) => text && h("p", null, toSentence(text))),
    h("button", { type: "button", onclick: refresh }, "Check again"),
  );
}

/**
 * Displays an error with its reason, hint and error code.
 * @param {unknown} error
 * @param {Child[]} children additional content, such as a retry button
 */
export function errorBox(error, ...children) {
  const apiError =
    error instanceof ApiError
      ? error
      : new ApiError({ detail: error instanceof Error ? error.message : String(error) });
  return h(
    "div",
    { class: "error-box" },
    h("strong", null, toSentence(apiError.message)),
    apiError.reason && h("p", null, toSentence(apiError.reason)),
    apiError.hint && h("p", null, toSentence(`hint: ${apiError.hint}`)),
    apiError.code &&
      h("p", { class: "muted" }, "For details, run ", h("code", null, `altair-cli error ${apiError.code}`)),
    children,
  );
}

/**
 * Capitalizes the first word, unless it is a URL, a setting or another identifier.
 * @param {string} text
 */
export function capitalize(text) {
  return /^[a-z']+[,:.]?(?: |$)/.test(text) ? text.charAt(0).toUpperCase() + text.slice(1) : text;
}

/**
 * Capitalizes a text, and adds a period if it has no final punctuation.
 * @param {string} text
 */
export function toSentence(text) {
  const capitalized = capitalize(text);
  return /[.!?]$/.test(capitalized) ? capitalized : `${capitalized}.`;
}

/**
 * Wraps an input with its label and an optional hint.
 * @param {Child} label
 * @param {HTMLElement} input
 * @param {Child} [hint]
 */
export function formField(label, input, hint) {
  lastFieldId += 1;
  const id = `field-${lastFieldId}`;
  input.id = id;
  if (hint) input.setAttribute("aria-describedby", `${id}-hint`);
  return h(
    "div",
    { class: "field" },
    h("label", { for: id }, label),
    input,
    hint && h("p", { class: "hint", id: `${id}-hint` }, hint),
  );
}

/**
 * Renders the label of a topic setting, followed by its configuration key.
 * @param {string} label
 * @param {string} configKey
 */
export function settingLabel(label, configKey) {
  return [label, " ", h("code", { class: "config-key" }, configKey)];
}

/**
 * @param {string} name
 * @param {[string, string][]} options the value and the label of each option
 * @param {string} [selectedValue]
 */
export function selectInput(name, options, selectedValue) {
  return h(
    "select",
    { name },
    options.map(([value, label]) => h("option", { value, selected: value === selectedValue }, label)),
  );
}

/**
 * Returns the values of a form by field name.
 * @param {HTMLFormElement} form
 * @returns {Record<string, string>}
 */
export function formValues(form) {
  return Object.fromEntries([...new FormData(form)].map(([name, value]) => [name, String(value)]));
}

/**
 * Opens a modal dialog with a form. The dialog closes after `onSubmit`, unless `onSubmit` throws or returns false. If
 * the form has unsaved input, the first Esc only shows a warning, and a second Esc closes the dialog.
 * @param {object} options
 * @param {string} options.title
 * @param {Child} options.content
 * @param {string} [options.submitLabel]
 * @param {string} [options.closeLabel]
 * @param {boolean} [options.isDestructive] shows the submit button in red, and does not focus it initially
 * @param {boolean} [options.isSubmitEnabled] if false, the caller enables the button later with `setSubmitEnabled`
 * @param {Child} [options.footer] shown with the buttons, which stay visible while the dialog scrolls
 * @param {(values: Record<string, string>) => string[]} [options.commands] the equivalent commands, updated on input
 * @param {(values: Record<string, string>) => void} [options.onChange]
 * @param {(values: Record<string, string>) => Promise<unknown>} [options.onSubmit]
 */
export function openDialog({
  title,
  content,
  submitLabel,
  closeLabel,
  isDestructive,
  isSubmitEnabled = true,
  footer,
  commands,
  onChange,
  onSubmit,
}) {
  const alertArea = h("div", { role: "alert" });
  const commandPreview = h("div");
  const closeButton = h(
    "button",
    { type: "button", onclick: () => dialog.close() },
    closeLabel ?? (onSubmit ? "Cancel" : "Close"),
  );
  const submitButton =
    onSubmit && h("button", { type: "submit", class: isDestructive ? "danger" : "primary" }, submitLabel);
  const form = h(
    "form",
    { novalidate: true },
    h("h2", null, title),
    content,
    commandPreview,
    h("div", { class: "dialog-footer" }, footer, alertArea, h("div", { class: "actions" }, submitButton, closeButton)),
  );
  const dialog = h("dialog", { "aria-label": title }, form);
  /** Esc closes the dialog without a warning while the input equals this snapshot. */
  let discardableInput = "";
  const currentInput = () =>
    [...form.querySelectorAll("textarea, input")].map((input) => Reflect.get(input, "value")).join("\n");
  const setSubmitEnabled = (/** @type {boolean} */ isEnabled) => {
    if (submitButton) submitButton.ariaDisabled = String(!isEnabled);
  };
  const handleInput = () => {
    const values = formValues(form);
    if (commands)
      setChildren(commandPreview, h("p", { class: "muted" }, "Equivalent command:"), commandBlock(...commands(values)));
    onChange?.(values);
  };
  form.oninput = handleInput;
  form.onsubmit = async (event) => {
    event.preventDefault();
    if (!onSubmit || !submitButton || submitButton.ariaDisabled === "true") return;
    // This sets `aria-disabled`, because the `disabled` attribute would remove the focus from the button.
    setSubmitEnabled(false);
    setChildren(alertArea);
    try {
      if ((await onSubmit(formValues(form))) !== false) dialog.close();
      discardableInput = currentInput();
    } catch (error) {
      setChildren(alertArea, errorBox(error));
      const invalidField = error instanceof ApiError && form.elements.namedItem(error.pointer.split("/").at(-1) ?? "");
      if (invalidField instanceof HTMLElement) invalidField.focus();
    }
    setSubmitEnabled(true);
  };
  form.onkeydown = (event) => {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) form.requestSubmit();
  };
  dialog.oncancel = (event) => {
    if (!onSubmit || currentInput() === discardableInput) return;
    event.preventDefault();
    discardableInput = currentInput();
    setChildren(alertArea, h("p", { class: "impact warn" }, "Press Esc again to discard your input."));
  };
  dialog.onclose = () => dialog.remove();
  document.body.append(dialog);
  dialog.showModal();
  setSubmitEnabled(isSubmitEnabled);
  handleInput();
  discardableInput = currentInput();
  const initialFocus =
    form.querySelector("input, select, textarea") ?? (isDestructive ? closeButton : (submitButton ?? closeButton));
  if (initialFocus instanceof HTMLElement) initialFocus.focus();
  return { dialog, form, setSubmitEnabled };
}
