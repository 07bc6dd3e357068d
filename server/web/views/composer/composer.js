// The input for messages, slash commands and files.

/** @import { ReadonlyState, ViewContext } from "../../core/app.js" */
/** @import { Suggestion } from "./completion.js" */

import { containsSecret, escapeCommand } from "../../core/command-parser.js";
import { isAnonymous, isDeletedPeer, isHubConversation, kindOf, nameOf } from "../../core/names.js";
import { displayName } from "../../core/people.js";
import { $, $$, onEscape, onSubmit, query } from "../../lib/dom.js";
import { formatDateTime } from "../../lib/format.js";
import { createElement, h } from "../../lib/tree.js";
import { HINTS } from "../hints.js";
import { Listbox } from "../listbox.js";
import { announce } from "../notifications.js";
import { lastWord, MAX_SUGGESTIONS, suggest } from "./completion.js";
import { FilePreviews } from "./file-previews.js";
import { MessageOptions } from "./options.js";

const COMMAND = /^\/(?!\/|me )/;
/** The input grows to at most eight lines of text. */
const MAX_HEIGHT_PX = 176;

/**
 * Says why nothing can be sent to a conversation. Returns "" if something can.
 * @param {string} key
 */
function readOnlyReason(key) {
  if (kindOf(key) === "pattern") return HINTS.composer.pattern(nameOf(key));
  if (isHubConversation(key)) return HINTS.composer.hub;
  return isDeletedPeer(key) ? HINTS.composer.deletedAccount : "";
}

export class Composer {
  #state;
  #actions;
  #form = query(".composer", HTMLFormElement);
  #input = query(".composer textarea", HTMLTextAreaElement);
  #options = new MessageOptions(
    (changes) => this.#actions.drafts.update(changes),
    () => this.focus(),
  );
  #placeholder = this.#input.placeholder;
  #files = new FilePreviews((index) => {
    this.#actions.drafts.removeFile(index);
    this.focus();
  });
  /** @type {Listbox<Suggestion>} */
  #suggestions = new Listbox(this.#input, $("#suggestions"), (suggestion) =>
    this.#complete(suggestion),
  );
  /** @type {string[]} Submitted input, oldest first. */
  #history = [];
  /** @type {number | null} The recalled entry of `#history`, if any. */
  #historyIndex = null;
  /** Starts to edit the user's last message, and returns whether there is one. */
  editLastMessage = () => false;

  /** @param {ViewContext} context */
  constructor({ state, actions, on }) {
    this.#state = state;
    this.#actions = actions;
    on("conversationSwitched", (isForced) => {
      // The user may be in the middle of a sentence, whose rest must not go to other readers.
      if (isForced) this.#blur();
      this.#showConversation();
    });
    on("accountChanged", () => {
      this.#history = [];
      this.#historyIndex = null;
    });
    on("draftChanged", () => this.#showDraft());
    on("amended", ({ headers }, previous) => {
      if (!headers.deletedBy || typeof previous !== "string") return;
      this.#history = this.#history.filter((text) => text !== escapeCommand(previous));
      this.#historyIndex = null;
    });
    on("conversationOpened", () => {
      // On touch screens, focusing would open the virtual keyboard.
      if (matchMedia("(hover: hover)").matches) this.focus();
    });

    onSubmit(this.#form, () => this.#submit());
    onEscape(this.#form, (event) => {
      if (event.defaultPrevented || !this.#isDismissable) return;
      event.preventDefault();
      this.#dismiss();
    });
    $(".editing-hint button").onclick = () => this.#dismiss();
    this.#input.oninput = () => this.#onInput();
    this.#input.onblur = () => this.#suggestions.hide();
    this.#input.onkeydown = (event) => {
      if (this.#handleKey(event)) event.preventDefault();
    };
    addEventListener("resize", () => this.#resize());

    this.#input.onpaste = (event) => this.#onFileTransfer(event, event.clipboardData);
    $("#conversation").ondragover = (event) => event.preventDefault();
    $("#conversation").ondrop = (event) => this.#onFileTransfer(event, event.dataTransfer);
    for (const button of $$(".composer .attach")) button.onclick = () => this.#chooseFiles();
  }

  focus() {
    this.#input.focus();
  }

  /** Shows the user's name, or a button to set one. */
  render() {
    const { name } = this.#state.user;
    const hasName = name !== "" && !isAnonymous(name);
    const label = $(".composer > .sender");
    label.textContent = displayName(this.#state, name);
    label.title = name;
    label.hidden = !hasName || Boolean(readOnlyReason(this.#state.current.key));
    $("#rename").hidden = hasName;
    $("#rename").title = `Your current name is ${name}`;
    if (this.#input.value && !this.#input.style.height) this.#resize();
  }

  /**
   * Loads a scheduled message for editing.
   * @param {ReadonlyState["scheduled"][number]} message
   */
  editScheduled(message) {
    this.#actions.drafts.beginEdit(message);
    this.focus();
    announce($(".editing-hint span").textContent);
  }

  get #isDismissable() {
    return this.#options.isOpen || Boolean(this.#state.draft.replaces);
  }

  /** Ends the edit of a scheduled message, or else removes the options. */
  #dismiss() {
    if (this.#state.draft.replaces) this.#actions.drafts.endEdit();
    else this.#options.dismiss();
    this.focus();
  }

  #showDraft() {
    const { draft } = this.#state;
    const { text, files, replaces } = draft;
    // Setting the same value would move the cursor.
    if (this.#input.value !== text) this.#input.value = text;
    this.#input.placeholder = files.length ? "Add a caption, or send" : this.#placeholder;
    this.#resize();
    this.#files.render(files);

    const hint = $(".editing-hint");
    if (!hint.hidden && !replaces) this.#options.close();
    this.#options.render(draft);
    hint.hidden = !replaces;
    $(".editing-hint span").textContent = replaces
      ? `Editing the message scheduled for ${formatDateTime(replaces.at)}.`
      : "";
  }

  #blur() {
    const focused = document.activeElement;
    if (focused instanceof HTMLElement && this.#form.contains(focused)) focused.blur();
  }

  #showConversation() {
    const { key } = this.#state.current;
    const reason = readOnlyReason(key);
    this.#form.hidden = !key;
    // The stylesheet hides the options in direct conversations, which support only plain text.
    this.#form.dataset.kind = kindOf(key);
    $(".input-box").hidden = Boolean(reason);
    $(".read-only-hint").hidden = !reason;
    $(".read-only-hint").textContent = reason;
    this.#input.setAttribute("aria-label", `Message to ${nameOf(key)}`);
    this.#suggestions.hide();
    this.#options.close();
    this.#showDraft();
    this.#historyIndex = null;
  }

  get #textBeforeCursor() {
    return this.#input.value.slice(0, this.#input.selectionStart);
  }

  /** @param {string} text */
  #setText(text) {
    this.#actions.drafts.update({ text });
  }

  #onInput() {
    this.#setText(this.#input.value);
    this.#showSuggestions({ isExplicit: false });
  }

  #resize() {
    this.#input.style.height = "";
    // A hidden input has no height. `render` measures it once it is visible.
    const { scrollHeight } = this.#input;
    if (scrollHeight) this.#input.style.height = `${Math.min(scrollHeight, MAX_HEIGHT_PX)}px`;
  }

  /** @param {{ isExplicit: boolean }} options `isExplicit` means that the user pressed Tab. */
  #showSuggestions({ isExplicit }) {
    const text = this.#textBeforeCursor;
    if (/^\/\w+ /.test(text)) this.#actions.channels.loadRest();
    const suggestions = suggest(this.#state, text, isExplicit);
    // A lone slash lists all commands.
    this.#suggestions.show(text === "/" ? suggestions : suggestions.slice(0, MAX_SUGGESTIONS));
    return suggestions;
  }

  /** @param {Suggestion} suggestion */
  #complete({ text }) {
    const end = this.#input.selectionStart;
    this.#input.setRangeText(text, end - lastWord(this.#textBeforeCursor).length, end, "end");
    this.#onInput();
  }

  /**
   * Returns whether the key was consumed.
   * @param {KeyboardEvent} event
   */
  #handleKey(event) {
    if (event.key === "Escape") return this.#handleEscape();
    const hasCtrl = (event.ctrlKey || event.metaKey) && !event.altKey && !event.shiftKey;
    if (hasCtrl && event.key === "ArrowUp") return this.#recallPrevious();
    if (event.shiftKey || event.ctrlKey || event.altKey || event.metaKey) return false;

    // Enter submits a fully typed command, even while it is still being suggested.
    const value = this.#input.value.trim();
    const isFullyTyped = this.#suggestions.options.some(({ text }) => text.trim() === value);
    if (!(event.key === "Enter" && isFullyTyped) && this.#suggestions.handleKey(event)) return true;

    switch (event.key) {
      case "Enter":
        this.#submit();
        return true;
      case "Tab":
        return this.#handleTab();
      case "ArrowUp":
        return this.#handleArrowUp();
      case "ArrowDown":
        return this.#recallNext();
      default:
        return false;
    }
  }

  #handleEscape() {
    if (this.#suggestions.isOpen) {
      this.#suggestions.hide();
      return true;
    }
    // The form's own listener dismisses it.
    if (this.#isDismissable) return false;
    $$(".log .message").at(-1)?.focus();
    return true;
  }

  #handleTab() {
    if (!lastWord(this.#textBeforeCursor)) return false;
    if (!this.#state.channels.omitted) return this.#completeWord();

    // A single match in a sample of the channels may not be the only one.
    const text = this.#textBeforeCursor;
    this.#actions.channels.loadRest().then(() => {
      if (text === this.#textBeforeCursor) this.#completeWord();
    });
    return true;
  }

  /** Completes the word before the cursor, or lists its completions. Returns whether it has any. */
  #completeWord() {
    const [first, second] = this.#showSuggestions({ isExplicit: true });
    if (first && !second) this.#complete(first);
    return first !== undefined;
  }

  /** Edits the last message, unless the user has entered a command since or is recalling input. */
  #handleArrowUp() {
    const isIdle = !this.#input.value && this.#historyIndex === null;
    const followsCommand = COMMAND.test(this.#history.at(-1) ?? "");
    return (isIdle && !followsCommand && this.editLastMessage()) || this.#recallPrevious();
  }

  #recallPrevious() {
    const isTyping = this.#input.value && this.#historyIndex === null;
    if (isTyping || !this.#history.length) return false;
    this.#historyIndex = Math.max(0, (this.#historyIndex ?? this.#history.length) - 1);
    this.#setText(this.#history[this.#historyIndex] ?? "");
    return true;
  }

  #recallNext() {
    if (this.#historyIndex === null) return false;
    const text = this.#history[this.#historyIndex + 1];
    this.#historyIndex = text === undefined ? null : this.#historyIndex + 1;
    this.#setText(text ?? "");
    return true;
  }

  #submit() {
    const { sending, commands } = this.#actions;
    const { title, time, files, replaces } = this.#state.draft;
    const text = this.#input.value.trimEnd();
    const hasFiles = files.length > 0;
    if (!text && !title.trim() && !hasFiles) return;
    const isCommand = COMMAND.test(text);
    // Only ordinary messages can be queued while offline.
    if ((isCommand || time || hasFiles || replaces) && !sending.requireOnline()) return;
    if (hasFiles && time && !isCommand) {
      this.#options.rejectTime("Files cannot be sent later. Choose Now, or remove them.");
      return;
    }

    if (text && !containsSecret(text)) this.#history.push(text);
    this.#historyIndex = null;
    this.#suggestions.hide();
    if (isCommand) {
      this.#setText("");
      commands.run(text.slice(1));
    } else {
      sending.send();
      this.#options.close();
      this.#showDraft();
    }
  }

  #chooseFiles() {
    const { key } = this.#state.current;
    const picker = createElement(h("input", { type: "file", multiple: true }));
    picker.onchange = () => this.#attach([...(picker.files ?? [])], key);
    picker.click();
  }

  /**
   * @param {ClipboardEvent | DragEvent} event
   * @param {DataTransfer | null} transfer
   */
  #onFileTransfer(event, transfer) {
    if (!transfer?.files.length) return;
    event.preventDefault();
    this.#attach([...transfer.files]);
  }

  /**
   * @param {File[]} files
   * @param {string} key The conversation for which the user has chosen them.
   */
  #attach(files, key = this.#state.current.key) {
    if (!key || readOnlyReason(key) || !files.length) return;
    this.#actions.drafts.attach(key, files);
    if (key !== this.#state.current.key) return;
    announce(`Attached ${files.map(({ name }) => name).join(", ")}. Press Enter to send.`);
    this.focus();
  }
}
