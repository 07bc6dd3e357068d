// The menu of a message, and the forms that edit and delete it in place.

/** @import { ViewContext } from "../../core/app.js" */
/** @import { Message } from "../../core/conversations.js" */
/** @import { Tree } from "../../lib/tree.js" */
/** @import { DeepReadonly } from "../../lib/types.js" */

import { isDirectChannel } from "../../core/names.js";
import { $$, onEscape } from "../../lib/dom.js";
import { errorMessage } from "../../lib/format.js";
import { createElement, h, icon, mount } from "../../lib/tree.js";
import { button, form, submitButton } from "../controls.js";

/** @typedef {DeepReadonly<Message>} Target */

const MAX_EDITOR_HEIGHT_PX = 320;

/** @param {HTMLTextAreaElement} input */
function fitHeight(input) {
  input.style.height = "";
  const borders = input.offsetHeight - input.clientHeight;
  input.style.height = `${Math.min(input.scrollHeight + borders, MAX_EDITOR_HEIGHT_PX)}px`;
}

/**
 * Creates a text area that grows with its text, and submits its form on Enter.
 * @param {string} value
 */
function createEditor(value) {
  const props = { class: "field", rows: 1, "aria-label": "Edit message", value };
  const input = createElement(h("textarea", props));
  input.oninput = () => fitHeight(input);
  input.onkeydown = (event) => {
    if (event.key !== "Enter" || event.shiftKey) return;
    event.preventDefault();
    input.form?.requestSubmit();
  };
  return input;
}

export class MessageMenu {
  #state;
  #messages;
  #rowOf;
  /**
   * The open panel. It outlives the message's row, which may be rendered again during an edit.
   * @type {{ id: string, panel: HTMLElement, returnFocus?: () => void, error?: string } | undefined}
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
    return h("button", props, icon("more"));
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
    const input = createEditor(String(message.data));
    const submit = async () => {
      const text = input.value.trimEnd();
      if (text === message.data) this.#close();
      else if (!text) this.confirmDelete(message, returnFocus);
      else await this.#run(this.#messages.edit(message, text), "Not saved");
    };
    const cancel = button("Cancel", () => this.#close());
    const view = () =>
      form(
        { submit, className: "message-editor message-panel" },
        input,
        h("div", { class: "actions" }, submitButton("Save"), cancel, this.#renderError()),
      );

    this.#show(message, view, returnFocus);
    fitHeight(input);
    input.form?.scrollIntoView({ block: "nearest" });
  }

  /**
   * @param {Target} message
   * @param {() => void} [returnFocus]
   */
  confirmDelete(message, returnFocus) {
    const onConfirm = () => this.#run(this.#messages.delete(message), "Not deleted");
    const view = () =>
      h(
        "div",
        { class: "actions message-panel" },
        button("Delete for everyone", onConfirm, "danger"),
        button("Cancel", () => this.#close()),
        this.#renderError(),
      );
    this.#show(message, view, returnFocus);
  }

  /** @param {Target} message */
  #showMenu(message) {
    this.#show(message, () =>
      h(
        "div",
        { class: "actions message-panel", role: "group", "aria-label": "Message actions" },
        this.canEdit(message) && button("Edit", () => this.edit(message)),
        button("Delete", () => this.confirmDelete(message)),
        button("Cancel", () => this.#close()),
      ),
    );
  }

  #renderError() {
    return h("output", { class: "error" }, this.#open?.error);
  }

  /**
   * Opens a panel in the message's row, in place of any other panel.
   * @param {Target} message
   * @param {() => Tree<"div" | "form">} view
   * @param {() => void} [returnFocus]
   */
  #show({ id }, view, returnFocus) {
    this.#remove();
    const panel = mount(view);
    this.#open = { id, panel, returnFocus };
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
   * @param {string} failure Precedes the error.
   */
  async #run(command, failure) {
    const open = this.#open;
    try {
      await command;
      if (open === this.#open) this.#close();
    } catch (error) {
      if (open) open.error = `${failure}: ${errorMessage(error)}`;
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
