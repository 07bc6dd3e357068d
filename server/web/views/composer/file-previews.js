// The files that wait in the composer until the user sends them.

import { $ } from "../../lib/dom.js";
import { formatBytes } from "../../lib/format.js";
import { h, icon, renderTree } from "../../lib/tree.js";
import { iconButton } from "../controls.js";
import { announce } from "../notifications.js";

/** @typedef {{ file: File, thumbnailUrl: string | null }} PendingFile */

const THUMBNAIL_TYPE = /^image\/(png|jpeg|gif|webp|avif)$/;

export class FilePreviews {
  #list = $(".file-previews");
  #onChange;
  /** @type {Map<string, PendingFile[]>} By conversation key, so that files keep their recipient. */
  #pending = new Map();
  #key = "";

  /** @param {(hasRemoved: boolean) => void} onChange */
  constructor(onChange) {
    this.#onChange = onChange;
  }

  get isEmpty() {
    return this.#entries.length === 0;
  }

  get #entries() {
    return this.#pending.get(this.#key) ?? [];
  }

  /** @param {string} key The conversation whose files to display. */
  show(key) {
    this.#key = key;
    this.#set(this.#entries);
  }

  /** @param {File[]} files */
  add(files) {
    const added = files.map((file) => ({
      file,
      thumbnailUrl: THUMBNAIL_TYPE.test(file.type) ? URL.createObjectURL(file) : null,
    }));
    this.#set([...this.#entries, ...added]);
    announce(`Attached ${files.map(({ name }) => name).join(", ")}. Press Enter to send.`);
  }

  /** Removes the files of all conversations. */
  clear() {
    for (const { thumbnailUrl } of [...this.#pending.values()].flat()) {
      if (thumbnailUrl) URL.revokeObjectURL(thumbnailUrl);
    }
    this.#pending.clear();
    this.#set([]);
  }

  /** Removes and returns the files of the current conversation. */
  take() {
    const files = this.#entries.map(({ file }) => file);
    this.#set([]);
    return files;
  }

  /** @param {PendingFile[]} entries */
  #set(entries, hasRemoved = false) {
    for (const entry of this.#entries) {
      if (entry.thumbnailUrl && !entries.includes(entry)) URL.revokeObjectURL(entry.thumbnailUrl);
    }
    if (entries.length) this.#pending.set(this.#key, entries);
    else this.#pending.delete(this.#key);

    this.#list.hidden = !entries.length;
    const rows = entries.map((entry) => this.#renderEntry(entry));
    renderTree(this.#list, rows);
    this.#onChange(hasRemoved);
  }

  /** @param {PendingFile} entry */
  #renderEntry(entry) {
    const { file, thumbnailUrl } = entry;
    const remove = () =>
      this.#set(
        this.#entries.filter((other) => other !== entry),
        true,
      );
    return h(
      "li",
      {},
      thumbnailUrl
        ? h("img", { key: thumbnailUrl, src: thumbnailUrl, alt: "" })
        : icon("paperclip"),
      h("span", {}, h("bdi", {}, file.name), h("small", {}, formatBytes(file.size))),
      iconButton("close", `Remove ${file.name}`, remove),
    );
  }
}
