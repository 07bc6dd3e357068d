// The action buttons of a message.
//
// The sender chooses a button's label, which may be misleading. A request is therefore sent only
// after the user has reviewed it in a dialog, and never with the user's credentials.

/** @import { Action, CopyAction, HttpAction } from "../../lib/sanitize.js" */
/** @import { DeepReadonly } from "../../lib/types.js" */

import { closeOnBackdropClick, el } from "../../lib/dom.js";
import { link } from "../../lib/markdown.js";
import { isAllowedActionUrl } from "../../lib/sanitize.js";
import { singleLine } from "../../lib/text.js";

/** The longest copied value that is displayed beside the button. Longer ones need confirmation. */
const MAX_INLINE_COPY_LENGTH = 100;

/**
 * Shows a modal dialog and resolves to whether the user confirmed.
 * @param {{ title: string, explanation: string, details: string, confirmLabel: string }} content
 * @returns {Promise<boolean>}
 */
function confirmAction({ title, explanation, details, confirmLabel }) {
  const cancelButton = el("button", { class: "button" }, "Cancel");
  const confirmButton = el("button", { class: "button primary" }, confirmLabel);
  const dialog = el(
    "dialog",
    { class: "popup confirm", "aria-label": title },
    el("h2", { tabindex: -1, autofocus: true }, title),
    el("p", {}, explanation),
    el("pre", {}, details),
    el("div", { class: "row" }, cancelButton, confirmButton),
  );
  closeOnBackdropClick(dialog);
  cancelButton.onclick = () => dialog.close();
  confirmButton.onclick = ({ detail: clickCount }) => {
    // The second half of a double click on the message's button must not confirm.
    if (clickCount <= 1) dialog.close(confirmLabel);
  };

  document.body.append(dialog);
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.onclose = () => {
      dialog.remove();
      resolve(dialog.returnValue === confirmLabel);
    };
  });
}

/**
 * Runs a `copy` action and returns the status to display.
 * @param {Readonly<CopyAction>} action
 * @param {string} sender
 */
async function copyText({ value }, sender) {
  const fitsInline = singleLine(value, MAX_INLINE_COPY_LENGTH) === value;
  if (!fitsInline) {
    const isConfirmed = await confirmAction({
      title: "Copy this text?",
      explanation: `This text was written by ${sender}.`,
      details: value.replace(/\r\n?/g, "\n"),
      confirmLabel: "Copy",
    });
    if (!isConfirmed) return "";
  }

  await navigator.clipboard.writeText(value);
  return fitsInline ? `Copied: ${value}` : "Copied";
}

/**
 * Runs an `http` action and returns the status to display.
 * @param {DeepReadonly<HttpAction>} action
 * @param {string} sender
 */
async function sendRequest({ url, method, headers, body }, sender) {
  if (!isAllowedActionUrl(url, location.origin)) return "Blocked: this URL is not allowed";

  const lines = [
    `${method} ${decodeURIComponent(url.pathname)}`,
    ...[...url.searchParams, ...headers].map(([name, value]) => `${name}: ${value}`),
  ];
  const isConfirmed = await confirmAction({
    title: "Send this request?",
    explanation:
      `This request was written by ${sender} and can publish to this hub. ` +
      "It will be sent from your device, without your credentials.",
    details: `${lines.map((line) => singleLine(line)).join("\n")}\n\n${body}`.trimEnd(),
    confirmLabel: "Send",
  });
  if (!isConfirmed) return "";

  const response = await fetch(url.href, {
    method,
    headers: Object.fromEntries(headers),
    body: body || undefined,
    credentials: "omit",
    redirect: "error",
  });
  // Discard the body: a streaming response would occupy one of the browser's few connections.
  await response.body?.cancel();
  return response.ok ? "Done" : `${response.status} ${response.statusText}`;
}

/**
 * @param {readonly DeepReadonly<Action>[]} actions
 * @param {string} sender
 */
export function renderActionButtons(actions, sender) {
  if (!actions.length) return null;
  const status = el("output");
  const buttons = actions.map((action) => {
    if (action.type === "view") return link(action.url, { class: "button" }, action.label);
    const onclick = async () => {
      const result =
        action.type === "copy" ? copyText(action, sender) : sendRequest(action, sender);
      status.textContent = await result.catch(() => "Failed");
    };
    return el("button", { class: "button", onclick }, action.label);
  });
  return el("div", { class: "actions" }, ...buttons, status);
}
