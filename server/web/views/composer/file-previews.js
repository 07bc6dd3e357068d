// Displays the files of a draft in the composer.

/** @import { DraftFile } from "../../core/drafts.js" */

import { $ } from "../../lib/dom.js";
import { formatBytes } from "../../lib/format.js";
import { h, icon, renderTree } from "../../lib/tree.js";
import { iconButton } from "../controls.js";

const THUMBNAIL_TYPE = /^image\/(png|jpeg|gif|webp|avif)$/;

export class FilePreviews {
  #list = $(".file-previews");
  #onRemove;
  /** @type {Map<DraftFile, string>} The object URLs of the pictures that are displayed. */
  #thumbnails = new Map();

  /** @param {(index: number) => void} onRemove */
  constructor(onRemove) {
    this.#onRemove = onRemove;
  }

  /** @param {readonly DraftFile[]} files */
  render(files) {
    for (const [file, url] of this.#thumbnails) {
      if (files.includes(file)) continue;
      URL.revokeObjectURL(url);
      this.#thumbnails.delete(file);
    }
    this.#list.hidden = !files.length;
    const rows = files.map((file, index) => this.#renderFile(file, index));
    renderTree(this.#list, rows);
  }

  /**
   * @param {DraftFile} file
   * @param {number} index
   */
  #renderFile(file, index) {
    if (file instanceof File && THUMBNAIL_TYPE.test(file.type) && !this.#thumbnails.has(file)) {
      this.#thumbnails.set(file, URL.createObjectURL(file));
    }
    const url = this.#thumbnails.get(file);
    return h(
      "li",
      {},
      url ? h("img", { key: url, src: url, alt: "" }) : icon("paperclip"),
      h("span", {}, h("bdi", {}, file.name), h("small", {}, formatBytes(file.size))),
      iconButton("close", `Remove ${file.name}`, () => this.#onRemove(index)),
    );
  }
}
