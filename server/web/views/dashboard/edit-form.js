// The inline form that creates or edits a record, such as an account.

/** @import { Child } from "../../lib/dom.js" */

import { $$, el, onEscape, onSubmit, toNodes } from "../../lib/dom.js";
import { errorMessage } from "../../lib/format.js";

/**
 * @typedef {object} Field
 * @property {string} name The JSON key of the command argument.
 * @property {string} label
 * @property {string} [placeholder]
 * @property {boolean} [isRequired]
 * @property {boolean} [isPassword]
 * @property {Record<string, string>} [options] Labels by value. Makes the field a `<select>`.
 */
/**
 * @typedef {object} FormSpec
 * @property {Field[]} fields
 * @property {string} [hint] Displayed below the fields.
 * @property {Readonly<Record<string, string>>} [initial] The current values, when editing.
 * @property {(values: Record<string, string>) => Promise<Child> | Promise<void>} submit Receives
 *   the non-blank values. The form displays the result, or closes if there is none.
 */

const MIN_PASSWORD_LENGTH = 8;

/**
 * @param {Field} field
 * @param {string} [value]
 */
function renderInput({ name, placeholder, isRequired, isPassword, options }, value) {
  if (options) {
    const elements = Object.entries(options).map(([option, label]) =>
      el("option", { value: option, selected: option === value }, label),
    );
    return el("select", { class: "field", name }, ...elements);
  }
  return el("input", {
    class: "field",
    type: isPassword ? "password" : "text",
    name,
    value,
    placeholder,
    required: isRequired,
    pattern: isRequired && ".*\\S.*",
    minlength: isPassword && MIN_PASSWORD_LENGTH,
    autocomplete: "off",
    autocapitalize: "none",
  });
}

/**
 * Opens a form in `container`, replacing any form that is already open there.
 * @param {HTMLElement} container
 * @param {FormSpec} spec
 */
export function openEditForm(container, { fields, hint, initial, submit }) {
  const close = () => container.replaceChildren();
  const status = el("output");
  const form = el(
    "form",
    { class: "row edit-form" },
    ...fields.map((field) =>
      el("label", {}, field.label, renderInput(field, initial?.[field.name])),
    ),
    el("button", { class: "button primary" }, initial ? "Save" : "Create"),
    el("button", { type: "button", class: "row-button", onclick: close }, "Close"),
    hint && el("p", { class: "hint" }, hint),
    status,
  );

  onEscape(form, close);
  onSubmit(form, async () => {
    // A second submission would replace a secret that is shown only once.
    if (form.ariaBusy) return;
    form.ariaBusy = "true";
    const values = { ...initial };
    for (const [name, value] of new FormData(form)) {
      if (typeof value === "string" && value.trim()) values[name] = value;
    }
    try {
      const result = await submit(values);
      if (result) status.replaceChildren(...toNodes([result]));
      else close();
    } catch (error) {
      status.replaceChildren(el("span", { class: "error" }, errorMessage(error)));
    }
    form.ariaBusy = null;
  });

  container.replaceChildren(form);
  $$(".field", form)[0]?.focus();
}
