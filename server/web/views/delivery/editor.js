// The frame that the editors of policies and rotations share: a form beside its preview.

/** @import { Warned } from "../../core/warnings.js" */
/** @import { Child } from "../../lib/tree.js" */
/** @import { PageView } from "./pane.js" */
/** @import { Task } from "../requests.js" */

import { foldName } from "../../core/people.js";
import { h } from "../../lib/tree.js";
import { buttonLink, form, hint, input, line, status } from "../controls.js";
import { HINTS } from "../hints.js";

/**
 * Returns what is wrong with the name of a new policy or rotation, if anything.
 * @param {string} name
 * @param {readonly { readonly name: string }[]} existing
 */
export function checkName(name, existing) {
  const taken = existing.find((other) => foldName(other.name) === foldName(name));
  if (taken) return `The name ${taken.name} is taken.`;
  return /^[\w.-]{0,32}$/.test(name) ? undefined : HINTS.editor.nameRule;
}

/**
 * @param {{ name: string }} draft
 * @param {string | undefined} error
 */
export function nameLine(draft, error) {
  const props = { required: true, autofocus: true, size: 28, "aria-invalid": String(!!error) };
  return line("Name", input(draft, "name", "Name", props), error && hint(status("bad", error)));
}

/**
 * Returns a page that has only some lines of text.
 * @param {...Child} content
 * @returns {PageView}
 */
export const noticeView = (...content) => ({
  content: [
    h(
      "div",
      { class: "sheet" },
      h("div", { class: "form" }, ...content.map((it) => line(null, it))),
    ),
  ],
});

/**
 * @param {object} editor
 * @param {string} editor.noun
 * @param {string} editor.name Empty for a new record.
 * @param {Task} editor.task
 * @param {() => Promise<Warned>} editor.dryRun
 * @param {() => Promise<Child | void>} editor.save
 * @param {Child} editor.unsaved
 * @param {Child[]} editor.fields
 * @param {Child[]} editor.preview
 * @returns {PageView}
 */
export const editorView = ({ noun, name, task, dryRun, save, unsaved, fields, preview }) => ({
  topic: h("span", {}, h("a", { href: "/?oncall" }, "On call"), ` / ${name || `New ${noun}`}`),
  controls: [
    unsaved && hint(unsaved),
    buttonLink("Cancel", "/?oncall", "bare"),
    h("button", { class: "button primary", form: "editor" }, `Save ${noun}`),
  ],
  content: [
    h(
      "div",
      { class: "split" },
      form(
        {
          submit: () =>
            task.runUnlessWarned(
              { question: `Save the ${noun}?`, answer: "Save anyway", refusal: "Keep editing" },
              dryRun,
              save,
            ),
          id: "editor",
          className: "sheet",
        },
        line(null, task.render()),
        ...fields,
      ),
      h("section", { class: "preview", "aria-label": "Preview" }, ...preview),
    ),
  ],
});
