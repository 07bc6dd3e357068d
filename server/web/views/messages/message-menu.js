// The menu of a message, and the forms that edit and delete it in place.
//
// One panel is open at a time. The text of an edit is kept with the drafts, and its form returns
// whenever the message is in the list and no other panel is open.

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
/**
 * @typedef {object} List
 * @property {(id: string) => HTMLElement | undefined} rowOf Returns the row of a message.
 * @property {() => Target[]} messages Returns the messages that have a row.
 */
/**
 * @typedef {object} OpenPanel
 * @property {string} id The message's ID.
 * @property {HTMLElement} panel
 * @property {{ input: HTMLTextAreaElement, keptText: string }} [editor] `keptText` is what the
 *   drafts had of this edit when the form last read or changed it.
 * @property {boolean} [wasFocused]
 * @property {() => void} [returnFocus]
 * @property {string} [error]
 */

const MAX_EDITOR_HEIGHT_PX = 320;

/** @param {HTMLTextAreaElement} input */
function fitHeight(input) {
  input.style.height = "";
  // A hidden input has no height to measure.
  if (!input.scrollHeight) return;
  const borders = input.offsetHeight - input.clientHeight;
  input.style.height = `${Math.min(input.scrollHeight + borders, MAX_EDITOR_HEIGHT_PX)}px`;
}

/**
 * Creates a text area that grows with its text, and submits its form on Enter.
 * @param {string} value
 * @param {() => void} onInput
 */
function createEditor(value, onInput) {
  const props = { class: "field", rows: 1, "aria-label": "Edit message", value };
  const input = createElement(h("textarea", props));
  input.oninput = () => {
    fitHeight(input);
    onInput();
  };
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
  #drafts;
  #list;
  /**
   * The open panel. It outlives the message's row, which may be rendered again during an edit.
   * @type {OpenPanel | undefined}
   */
  #open;

  /**
   * @param {ViewContext} context
   * @param {List} list
   */
  constructor({ state, actions, on }, list) {
    this.#state = state;
    this.#messages = actions.messages;
    this.#drafts = actions.drafts;
    this.#list = list;
    on("conversationSwitched", () => this.#remove());
    on("draftChanged", () => this.#followKeptText());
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

  /** Puts the open panel, or else an unfinished edit, into its row. */
  render() {
    if (!this.#open) this.#resumeEdit();
    this.#attach();
    this.#endIfDone();
  }

  /**
   * @param {Target} message
   * @param {() => void} [returnFocus] Runs afterwards. By default, the message gets the focus.
   */
  edit(message, returnFocus) {
    this.#show(this.#createEditPanel(message), returnFocus);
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
    this.#show(this.#createPanel(message, view), returnFocus);
  }

  /** @param {Target} message */
  #showMenu(message) {
    const view = () =>
      h(
        "div",
        { class: "actions message-panel", role: "group", "aria-label": "Message actions" },
        this.canEdit(message) && button("Edit", () => this.edit(message)),
        button("Delete", () => this.confirmDelete(message)),
        button("Cancel", () => this.#close()),
      );
    this.#show(this.#createPanel(message, view));
  }

  /**
   * @param {Target} message
   * @returns {OpenPanel}
   */
  #createEditPanel(message) {
    const keptText = this.#drafts.editedText(message.id);
    const input = createEditor(keptText || String(message.data), () => {
      editor.keptText = input.value === message.data ? "" : input.value;
      this.#drafts.setEditedText(message.id, editor.keptText);
    });
    const editor = { input, keptText };

    const submit = async () => {
      const text = input.value.trimEnd();
      if (text === message.data) this.#close();
      else if (text) await this.#run(this.#saveEdit(message, text), "Not saved");
      else {
        this.confirmDelete(message, this.#open?.returnFocus);
        this.#drafts.setEditedText(message.id, "");
      }
    };
    const cancel = button("Cancel", () => this.#close());
    const view = () =>
      form(
        { submit, className: "message-editor message-panel" },
        input,
        h("div", { class: "actions" }, submitButton("Save"), cancel, this.#renderError()),
      );
    return { ...this.#createPanel(message, view), editor };
  }

  /**
   * Sends an edit, and discards its kept text even if its form has gone in the meantime.
   * @param {Target} message
   * @param {string} text
   */
  async #saveEdit(message, text) {
    // The hub gets the trimmed text, and `#endIfDone` compares the two.
    this.#drafts.setEditedText(message.id, text);
    await this.#messages.edit(message, text);
    const isUnchanged = this.#drafts.editedText(message.id).trimEnd() === text;
    if (isUnchanged) this.#drafts.setEditedText(message.id, "");
  }

  /** Opens the last unfinished edit in the list. It takes no focus, since nobody asked for it. */
  #resumeEdit() {
    const message = this.#list
      .messages()
      .findLast((message) => this.#drafts.editedText(message.id) && this.canEdit(message));
    if (message) this.#open = this.#createEditPanel(message);
  }

  /** Updates or closes the form of an edit that was changed elsewhere, as in another tab. */
  #followKeptText() {
    if (!this.#open?.editor) return;
    const { id, editor } = this.#open;
    const text = this.#drafts.editedText(id);
    if (text === editor.keptText) return;

    if (text) {
      editor.keptText = text;
      editor.input.value = text;
      fitHeight(editor.input);
    } else {
      this.#dismiss();
    }
  }

  /**
   * Ends the open panel if its message is deleted or has the edited text. The message decides,
   * because the reply to a command can be lost.
   */
  #endIfDone() {
    if (!this.#open) return;
    const { id, editor } = this.#open;
    const message = this.#list.messages().find((message) => message.id === id);
    const isSaved = editor?.keptText && editor.keptText === message?.data;
    if (!isSaved && !message?.headers.deletedBy) return;
    this.#dismiss();
    this.#drafts.setEditedText(id, "");
  }

  /** Removes the open panel, and moves the focus only if that has it. */
  #dismiss() {
    if (this.#open?.panel.contains(document.activeElement)) this.#close();
    else this.#remove();
  }

  #renderError() {
    return h("output", { class: "error" }, this.#open?.error);
  }

  /**
   * Removes the open panel, and creates its successor.
   * @param {Target} message
   * @param {() => Tree<"div" | "form">} view
   * @returns {OpenPanel}
   */
  #createPanel({ id }, view) {
    this.#remove();
    const panel = mount(view);
    onEscape(panel, (event) => {
      event.preventDefault();
      this.#close();
    });
    panel.addEventListener("focusin", () => {
      if (this.#open) this.#open.wasFocused = true;
    });
    return { id, panel };
  }

  /**
   * Opens and focuses a panel in its message's row.
   * @param {OpenPanel} open
   * @param {() => void} [returnFocus]
   */
  #show(open, returnFocus) {
    this.#open = { ...open, returnFocus };
    this.#attach();
    $$("textarea, button", open.panel)[0]?.focus();
    open.panel.scrollIntoView({ block: "nearest" });
  }

  /** Moves the open panel into its row, if it is new or the row has been replaced. */
  #attach() {
    if (!this.#open || this.#open.panel.isConnected) return;
    const { id, panel, editor, wasFocused } = this.#open;
    this.#list.rowOf(id)?.querySelector(".content")?.append(panel);
    if (editor) fitHeight(editor.input);
    if (wasFocused && document.activeElement === document.body) {
      $$("textarea, button", panel)[0]?.focus({ preventScroll: true });
    }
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

  /** Closes the open panel, and discards its edit, if it has one. */
  #close() {
    const open = this.#open;
    if (!open) return;
    this.#remove();
    if (open.editor) this.#drafts.setEditedText(open.id, "");
    this.render();
    if (open.returnFocus) open.returnFocus();
    else this.#list.rowOf(open.id)?.focus({ preventScroll: true });
  }

  #remove() {
    this.#open?.panel.remove();
    this.#open = undefined;
  }
}
