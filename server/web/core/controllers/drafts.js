// Keeps one draft for each conversation, which all tabs share.
//
// A tab saves a draft only when it changes it, and takes over the changes of the others, so there
// is never a second version that could overwrite the first.

/** @import { DeepReadonly } from "../../lib/types.js" */
/** @import { Draft } from "../drafts.js" */
/** @import { WireMessage } from "../events.js" */
/** @import { Store } from "../store.js" */

import { containsSecret } from "../command-parser.js";
import { EMPTY_DRAFT, hasOptions, mergeDrafts, toDraft } from "../drafts.js";
import { foldKey, nameOf } from "../names.js";
import { createKey } from "../outbox.js";
import { deleteFile, deleteOrphanedFiles, saveFile } from "../saved-files.js";
import { savedDrafts, setAsideDrafts, takeSetAside } from "../storage.js";

/**
 * Returns the ID of the edit of a scheduled message, which covers its conversation's draft.
 * @param {string} key
 */
const editId = (key) => `${foldKey(key)}\nedit`;

/**
 * Returns the ID of the edit of a sent message, whose row shows it in place of the composer.
 * @param {string} messageId
 */
const sentEditId = (messageId) => `\nsent ${messageId}`;

export class DraftController {
  #store;
  /** @type {Map<string, Draft>} By folded conversation key, {@link editId} or {@link sentEditId}. */
  #drafts = new Map();

  /** @param {Store} store */
  constructor(store) {
    this.#store = store;
    for (const [id] of savedDrafts.entries()) this.#load(id);
    savedDrafts.onChange((id) => this.#load(id));
    store.on("conversationSwitched", () => this.#show());
    store.on("accountChanged", () => this.#forgetOtherAccounts());
    store.on("loggedIn", () => this.#restoreSetAside());
    store.on("amended", ({ id, headers }) => {
      if (headers.deletedBy) this.setEditedText(id, "");
    });
  }

  /**
   * Changes what the composer holds for the current conversation.
   * @param {Partial<Draft>} changes
   */
  update(changes) {
    const { state } = this.#store;
    const hadError = state.error || state.draft.error;
    this.#save(this.#shownId, { ...state.draft, error: "", ...changes });
    if (hadError) this.#store.setError(null);
  }

  /**
   * Adds input to the draft of a conversation, and reports its error, if any.
   * @param {string} key
   * @param {Partial<Draft>} input
   */
  add(key, input) {
    const id = foldKey(key);
    const draft = this.#drafts.get(id) ?? EMPTY_DRAFT;
    this.#save(id, mergeDrafts(draft, { ...EMPTY_DRAFT, ...input }));
    if (!input.error) return;

    if (id === this.#shownId) {
      this.#store.setError(null);
      this.#store.emit("failure", input.error);
    } else if (this.#store.conversations.get(key)) {
      this.#store.setError(`A message is back in your draft for ${nameOf(key)}. ${input.error}`);
    } else {
      // The user may be unable to open the conversation, and so to see its draft.
      this.#store.setError(`${input.error}. You wrote to ${nameOf(key)}: ${input.text ?? ""}`);
    }
  }

  /**
   * Adds files to the draft of a conversation.
   * @param {string} key
   * @param {File[]} chosen
   */
  attach(key, chosen) {
    const files = chosen.map((file) => this.#keepFile(file));
    const { current, draft } = this.#store.state;
    if (key === current.key) this.update({ files: [...draft.files, ...files] });
    else this.add(key, { files });
  }

  /** @param {number} index The position of a file in the current conversation's draft. */
  removeFile(index) {
    const { files } = this.#store.state.draft;
    this.update({ files: files.toSpliced(index, 1) });
    if (files[index]) deleteFile(files[index]);
  }

  /**
   * Returns a command that has failed to the draft of a conversation, unless that has new text.
   * @param {string} key
   * @param {string} text
   */
  restoreCommand(key, text) {
    if (!this.#drafts.get(foldKey(key))?.text) this.add(key, { text });
  }

  /**
   * Puts a scheduled message of the current conversation into the composer. The message and the
   * draft stay as they are.
   * @param {DeepReadonly<WireMessage>} message
   */
  beginEdit(message) {
    const { key } = this.#store.state.current;
    this.#save(editId(key), { ...toDraft(message, message.at), replaces: message });
  }

  /** Ends the edit of a scheduled message, by default in the current conversation. */
  endEdit(key = this.#store.state.current.key) {
    this.#save(editId(key), EMPTY_DRAFT);
    this.#store.setError(null);
  }

  /**
   * Returns the text of the unfinished edit of a sent message, or "" if there is none.
   * @param {string} messageId
   */
  editedText(messageId) {
    return this.#drafts.get(sentEditId(messageId))?.text ?? "";
  }

  /**
   * Keeps the text of the unfinished edit of a sent message. An empty text discards the edit.
   * @param {string} messageId
   * @param {string} text
   */
  setEditedText(messageId, text) {
    if (text === this.editedText(messageId)) return;
    this.#save(sentEditId(messageId), { ...EMPTY_DRAFT, text });
  }

  get #shownId() {
    const { key } = this.#store.state.current;
    return this.#drafts.get(editId(key))?.replaces ? editId(key) : foldKey(key);
  }

  /**
   * Saves the contents of a file, and returns the reference that a draft holds.
   * @param {File} file
   */
  #keepFile(file) {
    const { name, size, type } = file;
    const key = createKey();
    saveFile(key, file).catch(() => {
      this.#store.setError(
        `The browser could not save ${name}. Send it before you close this tab.`,
      );
    });
    return { name, size, type, key };
  }

  #show() {
    this.#store.state.draft = this.#drafts.get(this.#shownId) ?? EMPTY_DRAFT;
    this.#store.emit("draftChanged");
  }

  /**
   * @param {string} id
   * @param {Draft} draft
   */
  #save(id, draft) {
    this.#drafts.set(id, draft);
    this.#show();

    const saved = { ...draft };
    if (containsSecret(saved.text)) saved.text = "";
    const { author } = this.#store.savedSession;
    if (saved.text || saved.files.length || saved.replaces || hasOptions(draft))
      savedDrafts.set(id, { ...saved, author });
    else savedDrafts.delete(id);
  }

  /** @param {string} id */
  #load(id) {
    const { author: _, ...saved } = savedDrafts.get(id) ?? {};
    const { error } = this.#drafts.get(id) ?? EMPTY_DRAFT;
    this.#drafts.set(id, { ...EMPTY_DRAFT, ...saved });
    this.#show();
    if (error || saved.error) this.#store.emit("change");
  }

  #restoreSetAside() {
    if (!setAsideDrafts.entries().length) return;
    for (const [id, saved] of takeSetAside(setAsideDrafts, this.#store.identity)) {
      const merged = mergeDrafts({ ...EMPTY_DRAFT, ...saved }, this.#drafts.get(id) ?? EMPTY_DRAFT);
      this.#save(id, { ...merged, replaces: saved.replaces });
    }
    deleteOrphanedFiles();
  }

  #forgetOtherAccounts() {
    this.#drafts.clear();
    for (const [id, { author }] of savedDrafts.entries()) {
      if (author === this.#store.identity) this.#load(id);
      else savedDrafts.delete(id);
    }
    deleteOrphanedFiles();
    this.#show();
  }
}
