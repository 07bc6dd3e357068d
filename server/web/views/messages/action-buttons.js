// The action buttons of a message. The sender chooses the label, so a click alone is not consent: a request is sent only after
// the reader has seen all of it in a dialog, and never with the reader's credentials.

import { dialog, el } from "../../lib/dom.js";
import { link } from "../../lib/markdown.js";
import { isActionTarget } from "../../lib/sanitize.js";
import { line } from "../../lib/text.js";

/** Characters of a copied value that fit beside the button. Longer values need confirmation. */
const MAX_INLINE_COPY = 100;

/** Shows `details` in a modal dialog. Resolves to whether the reader chose `verb`. */
function confirmAction(question, explanation, details, verb) {
  // The second half of a double click on the message's button must not confirm.
  const accept = ({ detail }) => detail <= 1 && modal.close(verb);
  const modal = dialog(el("dialog", { class: "float confirm", "aria-label": question },
    ["h2", { tabindex: "-1", autofocus: true }, question], ["p", {}, explanation], ["pre", {}, details],
    ["div", { class: "row" },
      ["button", { class: "button", onclick: () => modal.close() }, "Cancel"],
      ["button", { class: "button go", onclick: accept }, verb]]));
  document.body.append(modal);
  modal.showModal();
  return new Promise((resolve) => {
    modal.onclose = () => {
      modal.remove();
      resolve(modal.returnValue === verb);
    };
  });
}

async function copy({ value }, from) {
  const isInline = line(value, MAX_INLINE_COPY) === value;
  const details = value.replace(/\r\n?/g, "\n");
  if (!isInline && !(await confirmAction("Copy this text?", `It was written by ${from}.`, details, "Copy"))) return "";
  await navigator.clipboard.writeText(value);
  return isInline ? `copied: ${value}` : "copied";
}

async function request({ url, method, headers, body }, from) {
  if (!isActionTarget(url, location.origin)) return "this page may not send there";
  const head = [`${method} ${decodeURIComponent(url.pathname)}`,
    ...[...url.searchParams, ...headers].map(([name, value]) => `${name}: ${value}`)];
  const details = `${head.map((text) => line(text)).join("\n")}\n\n${body}`.trimEnd();
  const explanation = `It was written by ${from} and can publish to this hub. It is sent from your device, without your login.`;
  if (!(await confirmAction("Send this request?", explanation, details, "Send"))) return "";

  const response = await fetch(url, { method, headers, body: body || undefined, credentials: "omit", redirect: "error" });
  await response.body?.cancel(); // a stream would occupy one of the browser's few connections to the hub
  return response.ok ? "done" : `${response.status} ${response.statusText}`;
}

/** The buttons for the sanitized actions of a message by `from`. */
export function actionButtons(actions, from) {
  if (!actions.length) return null;
  const result = el("output");
  const run = async (action) => {
    result.textContent = await (action.type === "copy" ? copy : request)(action, from).catch(() => "failed");
  };
  const buttons = actions.map((action) => (action.type === "view"
    ? link(action.url, { class: "button" }, action.label)
    : ["button", { class: "button", onclick: () => run(action) }, action.label]));
  return ["div", { class: "doing" }, ...buttons, result];
}
