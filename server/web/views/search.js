// The search bar of a conversation. The message list displays the results.

/** @import { ViewContext } from "../core/app.js" */
/** @import { Composer } from "./composer/composer.js" */

import { showsConversation } from "../core/names.js";
import { $, $$, query } from "../lib/dom.js";
import { pluralize } from "../lib/format.js";

export class SearchBar {
  #state;
  #actions;
  #bar = $("search");
  #input = query("search input", HTMLInputElement);

  /**
   * @param {ViewContext} context
   * @param {Composer} composer
   */
  constructor({ state, actions, on }, composer) {
    this.#state = state;
    this.#actions = actions;
    $("#toggle-search").onclick = () => (this.isOpen ? this.close() : this.open());
    on("showSearch", (text) => this.open(text));
    on("conversationSwitched", () => this.close());

    this.#input.oninput = () => this.#search();
    this.#input.onkeydown = (event) => {
      if (event.key === "Escape") {
        event.preventDefault();
        this.close();
        composer.focus();
      } else if (event.key === "Enter" || event.key === "ArrowUp") {
        event.preventDefault();
        $$(".log .message").at(-1)?.focus();
      }
    };
  }

  get isOpen() {
    return !this.#bar.hidden;
  }

  /** Opens the bar and loads the whole history, updating the results as it arrives. */
  async open(text = this.#input.value) {
    if (!showsConversation(this.#state.page)) return;
    $("#conversation").classList.remove("members-overlay");
    this.#setOpen(true);
    this.#input.value = text;
    this.#input.select();
    this.#input.focus();

    this.#search();
    let hasMore = true;
    while (hasMore && this.isOpen) {
      hasMore = await this.#actions.subscriptions.loadOlder();
      if (this.isOpen) this.#search();
    }
  }

  close() {
    if (!this.isOpen) return;
    this.#setOpen(false);
    this.#actions.navigation.search("");
  }

  /** @param {boolean} isOpen */
  #setOpen(isOpen) {
    this.#bar.hidden = !isOpen;
    $("#topic").hidden = isOpen;
    $("#toggle-search").setAttribute("aria-pressed", String(isOpen));
  }

  #search() {
    this.#actions.navigation.search(this.#input.value.trim());
    const results = this.#state.search?.items;
    const summary = results?.length ? pluralize(results.length, "result") : "No results";
    $("search output").textContent = results ? summary : "";
  }
}
