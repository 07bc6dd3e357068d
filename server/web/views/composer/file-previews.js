// Displays the files of a draft in the composer.

/** @import { DraftFile, LocalFile } from "../../core/drafts.js" */

import { loadFile } from "../../core/saved-files.js";
import { $ } from "../../lib/dom.js";
import { formatBytes } from "../../lib/format.js";
import { h, icon, renderTree } from "../../lib/tree.js";
import { iconButton } from "../controls.js";

const THUMBNAIL_TYPE = /^image\/(png|jpeg|gif|webp|avif)$/;

export class FilePreviews {
  #list = $(".file-previews");
  #onRemove;
  /** @type {readonly DraftFile[]} */
  #files = [];
  /** @type {Map<string, string>} The pictures' object URLs, by file key. Empty while loading. */
  #thumbnails = new Map();

  /** @param {(index: number) => void} onRemove */
  constructor(onRemove) {
    this.#onRemove = onRemove;
  }

  /** @param {readonly DraftFile[]} files */
  render(files) {
    this.#files = files;
    this.#updateThumbnails();
    this.#list.hidden = !files.length;
    const rows = files.map((file, index) => this.#renderFile(file, index));
    renderTree(this.#list, rows);
  }

  #updateThumbnails() {
    const pictures = this.#files
      .filter((file) => "key" in file)
      .filter(({ type }) => THUMBNAIL_TYPE.test(type));
    for (const [key, url] of this.#thumbnails) {
      if (pictures.some((picture) => picture.key === key)) continue;
      URL.revokeObjectURL(url);
      this.#thumbnails.delete(key);
    }
    for (const picture of pictures) {
      if (!this.#thumbnails.has(picture.key)) this.#loadThumbnail(picture);
    }
  }

  /** @param {LocalFile} picture */
  async #loadThumbnail(picture) {
    this.#thumbnails.set(picture.key, "");
    const contents = await loadFile(picture);
    // The picture may have left the composer in the meantime, or have been loaded again.
    if (!contents || this.#thumbnails.get(picture.key) !== "") return;
    this.#thumbnails.set(picture.key, URL.createObjectURL(contents));
    this.render(this.#files);
  }

  /**
   * @param {DraftFile} file
   * @param {number} index
   */
  #renderFile(file, index) {
    const url = "key" in file && this.#thumbnails.get(file.key);
    return h(
      "li",
      {},
      url ? h("img", { key: url, src: url, alt: "" }) : icon("paperclip"),
      h("span", {}, h("bdi", {}, file.name), h("small", {}, formatBytes(file.size))),
      iconButton("close", `Remove ${file.name}`, () => this.#onRemove(index)),
    );
  }
}
