// A modal dialog of index.html, whose content exists only while it is open.

/** @import { Child } from "../lib/tree.js" */

import { query } from "../lib/dom.js";
import { renderTree } from "../lib/tree.js";

export class Dialog {
  /** @type {(() => Child[]) | null} */
  #view = null;

  /** @param {string} selector */
  constructor(selector) {
    this.element = query(selector, HTMLDialogElement);
    this.element.onclose = () => {
      // The event is queued, so the dialog may have been opened again.
      if (this.element.open) return;
      this.#view = null;
      this.element.replaceChildren();
    };
  }

  /**
   * Opens the dialog, and discards any previous content.
   * @param {() => Child[]} view Renders the content.
   */
  show(view) {
    this.#view = view;
    this.element.replaceChildren();
    this.render();
    this.element.showModal();
  }

  close = () => this.element.close();

  render = () => {
    if (this.#view) renderTree(this.element, this.#view(), this.render);
  };
}
