// The menu of a message, and the forms that edit and delete it in place.

/** @import { ViewContext } from "../../core/app.js" */
/** @import { Message } from "../../core/conversations.js" */
/** @import { DeepReadonly } from "../../lib/types.js" */

import { isDirectChannel } from "../../core/names.js";
import { $$, el, icon, onEscape, onSubmit, toNodes } from "../../lib/dom.js";
import { errorMessage } from "../../lib/format.js";

/** @typedef {DeepReadonly<Message>} Target */

const MAX_EDITOR_HEIGHT_PX = 320;

/**
 * @param {string} label
 * @param {() => void} onclick
 */
const button = (label, onclick, style = "") =>
  el("button", { type: "button", class: `button ${style}`, onclick }, label);

export class MessageMenu {
  #state;
  #messages;
  #rowOf;
  /**
   * The open panel. It outlives the message's row, which may be rendered again during an edit.
   * @type {{ id: string, panel: HTMLElement, returnFocus?: () => void } | undefined}
   */
  #open;

  /**
   * @param {ViewContext} context
   * @param {(id: string) => HTMLElement | undefined} rowOf Returns the row of a message.
   */
  constructor({ state, actions, on }, rowOf) {
    this.#state = state;
    this.#messages = actions.messages;
    this.#rowOf = rowOf;
    on("conversationSwitched", () => this.#remove());
    on("amended", ({ id, headers }) => {
      if (headers.deletedBy && id === this.#open?.id) this.#close();
    });
  }

  /** @param {Target} message */
  canDelete({ isStored, isOwn, channel = "", headers }) {
    const { search, isAdmin } = this.#state;
    const isPermitted = isOwn || (isAdmin && !isDirectChannel(channel));
    return isPermitted && isStored && !headers.deletedBy && !search;
  }

  /** @param {Target} message */
  canEdit(message) {
    return this.canDelete(message) && message.isOwn && message.isText && !message.headers.alert;
  }

  /**
   * Returns the button that opens the menu.
   * @param {Target} message
   */
  renderButton(message) {
    const onclick = () => (this.#open?.id === message.id ? this.#close() : this.#showMenu(message));
    const props = { class: "icon-button message-menu-button", title: "Message actions", onclick };
    return el("button", props, icon("more"));
  }

  /** Moves the open panel into its row, if the row has been replaced. */
  reattach() {
    if (!this.#open || this.#open.panel.isConnected) return;
    const { id, panel } = this.#open;
    this.#rowOf(id)?.querySelector(".content")?.append(panel);
    if (document.activeElement === document.body) {
      $$("textarea, button", panel)[0]?.focus({ preventScroll: true });
    }
  }

  /**
   * @param {Target} message
   * @param {() => void} [returnFocus] Runs afterwards. By default, the message gets the focus.
   */
  edit(message, returnFocus) {
    const input = el("textarea", { class: "field", rows: 1, "aria-label": "Edit message" });
    const status = el("output", { class: "error" });
    const save = el("button", { class: "button primary" }, "Save");
    const cancel = button("Cancel", () => this.#close());
    const actions = el("div", { class: "actions" }, save, cancel, status);
    const form = el("form", { class: "message-editor" }, input, actions);

    const resize = () => {
      input.style.height = "";
      const borders = input.offsetHeight - input.clientHeight;
      input.style.height = `${Math.min(input.scrollHeight + borders, MAX_EDITOR_HEIGHT_PX)}px`;
    };
    input.value = String(message.data);
    input.oninput = resize;
    input.onkeydown = (event) => {
      if (event.key !== "Enter" || event.shiftKey || event.isComposing) return;
      event.preventDefault();
      form.requestSubmit();
    };
    onSubmit(form, () => {
      const text = input.value.trimEnd();
      if (text === message.data) this.#close();
      else if (!text) this.confirmDelete(message, returnFocus);
      else this.#run(this.#messages.edit(message, text), status, "Not saved");
    });

    this.#show(message, form, returnFocus);
    resize();
    form.scrollIntoView({ block: "nearest" });
  }

  /**
   * @param {Target} message
   * @param {() => void} [returnFocus]
   */
  confirmDelete(message, returnFocus) {
    const status = el("output", { class: "error" });
    const onConfirm = () => this.#run(this.#messages.delete(message), status, "Not deleted");
    const panel = el(
      "div",
      { class: "actions" },
      button("Delete for everyone", onConfirm, "danger"),
      button("Cancel", () => this.#close()),
      status,
    );
    this.#show(message, panel, returnFocus);
  }

  /** @param {Target} message */
  #showMenu(message) {
    const panel = el(
      "div",
      { class: "actions", role: "group", "aria-label": "Message actions" },
      this.canEdit(message) && button("Edit", () => this.edit(message)),
      button("Delete", () => this.confirmDelete(message)),
      button("Cancel", () => this.#close()),
    );
    this.#show(message, panel);
  }

  /**
   * @param {Target} message
   * @param {HTMLElement} panel
   * @param {() => void} [returnFocus]
   */
  #show({ id }, panel, returnFocus) {
    this.#remove();
    this.#open = { id, panel, returnFocus };
    panel.classList.add("message-panel");
    onEscape(panel, (event) => {
      event.preventDefault();
      this.#close();
    });
    this.reattach();
    $$("textarea, button", panel)[0]?.focus();
    panel.scrollIntoView({ block: "nearest" });
  }

  /**
   * Closes the panel once a command has succeeded, or else displays its error.
   * @param {Promise<void>} command
   * @param {HTMLElement} status
   * @param {string} failure
   */
  async #run(command, status, failure) {
    const open = this.#open;
    try {
      await command;
      if (open === this.#open) this.#close();
    } catch (error) {
      status.replaceChildren(...toNodes([`${failure}: ${errorMessage(error)}`]));
    }
  }

  #close() {
    const open = this.#open;
    this.#remove();
    if (open?.returnFocus) open.returnFocus();
    else if (open) this.#rowOf(open.id)?.focus({ preventScroll: true });
  }

  #remove() {
    this.#open?.panel.remove();
    this.#open = undefined;
  }
}
