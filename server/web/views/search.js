// The search form. It sits above the conversation or the inbox, which displays the results.

/** @import { ViewContext } from "../core/app.js" */
/** @import { Composer } from "./composer/composer.js" */

import { sortConversations } from "../core/conversations.js";
import { $, $$, onEscape, onSubmit, query } from "../lib/dom.js";
import { pluralize } from "../lib/format.js";
import { h, renderTree } from "../lib/tree.js";
import { conversationLabel } from "./labels.js";

/** The pause in typing after which the hub is asked. */
const TYPING_DELAY_MS = 200;
/** A word that is too short for the hub to treat it as the start of longer ones. */
const SHORT_WORD = /(?<=^|\s)[\p{sc=Latin}\p{sc=Cyrillic}\p{sc=Greek}]{1,3}(?=\s|$)/u;

/**
 * Returns the local midnight that starts a day, as an ISO 8601 timestamp.
 * @param {string} date The value of a date input.
 * @param {number} offset In days.
 */
function startOfDay(date, offset) {
  const time = new Date(`${date}T00:00`);
  time.setDate(time.getDate() + offset);
  // The year has fewer than four digits while the user types it.
  return time.getTime() > 0 ? time.toISOString() : undefined;
}

export class SearchBar {
  #state;
  #actions;
  #bar = $("#search-bar");
  #button = $("#toggle-search");
  #form = query("#search-bar form", HTMLFormElement);
  #input = query("#search-text", HTMLInputElement);
  #scope = query("#search-scope", HTMLSelectElement);
  #sender = query("#search-sender", HTMLInputElement);
  #since = query("#search-since", HTMLInputElement);
  #until = query("#search-until", HTMLInputElement);
  #timer = 0;
  #isInInbox = false;

  /**
   * @param {ViewContext} context
   * @param {Composer} composer
   */
  constructor({ state, actions, on }, composer) {
    this.#state = state;
    this.#actions = actions;
    this.#button.onclick = () => (this.isOpen ? this.close() : this.open());
    $("#toggle-filters").onclick = () => this.#showFilters($("#search-filters").hidden !== false);
    on("showSearch", (text) => this.open(text));
    on("conversationSwitched", () => this.hide());
    on("route", () => this.#moveToPage());

    this.#form.oninput = () => {
      clearTimeout(this.#timer);
      this.#timer = setTimeout(() => this.#search(), TYPING_DELAY_MS);
    };
    onSubmit(this.#form, () => this.#search());
    onEscape(this.#form, (event) => {
      event.preventDefault();
      this.close();
      if (this.#isInInbox) $(".inbox").focus({ preventScroll: true });
      else composer.focus();
    });
    this.#input.onkeydown = (event) => {
      if (!["Enter", "ArrowUp", "ArrowDown"].includes(event.key)) return;
      event.preventDefault();
      if (state.search?.query.text !== this.#input.value.trim()) this.#search();
      else if (this.#isInInbox) $$(".inbox .message")[0]?.focus();
      else $$(".log .message").at(-1)?.focus();
    };
  }

  get isOpen() {
    return !this.#bar.hidden;
  }

  /** Whether the user could see and use the form: its pane is displayed, and no dialog covers it. */
  get isAvailable() {
    return this.#pane.checkVisibility() && !document.querySelector(":modal");
  }

  get #pane() {
    return $(this.#isInInbox ? "#delivery" : "#conversation");
  }

  /** Opens the form with the previous search, or with new words. */
  open(text = this.#input.value) {
    $("#conversation").classList.remove("members-overlay");
    this.#setOpen(true);
    this.#fillChoices();
    // On a phone, the filters take room from the results, so they start collapsed if unused.
    const isFiltered = [this.#scope, this.#sender, this.#since, this.#until].some((f) => f.value);
    this.#showFilters(isFiltered || !$("#toggle-filters").checkVisibility());
    this.#input.value = text;
    this.#input.select();
    this.#input.focus();
    this.#search();
  }

  /** Ends the search and returns to the conversation or the inbox. */
  close() {
    this.hide();
    this.#endSearch();
  }

  /** Hides the form, because something else is replacing the results. */
  hide() {
    clearTimeout(this.#timer);
    this.#setOpen(false);
  }

  render() {
    const output = $("#search-bar output");
    const summary = this.#summary();
    if (output.textContent !== summary) output.textContent = summary;
    output.classList.toggle("error", Boolean(this.#state.search?.error));
  }

  #summary() {
    const { search } = this.#state;
    if (!search) return "";
    const { items, older, isLoading, isPartial, isIncomplete, isTruncated, error } = search;
    if (error) return error;
    if (isLoading && !items.length) return "Searching";

    const count = items.length ? pluralize(items.length, "result") : "No results";
    if (isPartial) return `${count} on this device. The hub cannot search now.`;
    if (isIncomplete) return `${count}. The newest messages may be missing.`;
    const shortWord = SHORT_WORD.exec(search.query.text)?.[0];
    if (!items.length && shortWord) {
      return `${count}. For words that start with “${shortWord}”, type ${shortWord}*`;
    }
    if (!older) return count;
    return isTruncated ? `${count}. Add a filter to see more.` : `${count} so far`;
  }

  /** @param {boolean} isOpen */
  #setOpen(isOpen) {
    this.#bar.hidden = !isOpen;
    this.#pane.classList.toggle("searching", isOpen);
    this.#button.setAttribute("aria-pressed", String(isOpen));
  }

  /** Moves the form and its button into the inbox, or back to the conversation. */
  #moveToPage() {
    const isInbox = this.#state.page === "inbox";
    if (!isInbox && !this.#isInInbox) return;
    this.close();
    this.#isInInbox = isInbox;
    if (isInbox) $("#delivery > header").append(this.#button);
    else $("#mute").before(this.#button);
    this.#pane.querySelector("header")?.after(this.#bar);
  }

  /** @param {boolean} isShown */
  #showFilters(isShown) {
    $("#search-filters").hidden = !isShown;
    $("#toggle-filters").setAttribute("aria-expanded", String(isShown));
  }

  /** Lists the conversations, starting with the current one, and the known senders. */
  #fillChoices() {
    const { conversations, current, people, knownNames } = this.#state;
    const selected = this.#scope.value;
    const keys = new Set([current, ...sortConversations(conversations)].map(({ key }) => key));
    keys.delete("");
    const scopes = [...keys].map((key) =>
      h("option", { value: key }, conversationLabel(this.#state, key)),
    );
    renderTree(this.#scope, [h("option", { value: "" }, "Everywhere"), ...scopes]);
    this.#scope.value = keys.has(selected) ? selected : "";

    const names = new Set([...[...people.values()].map(({ name }) => name), ...knownNames.users]);
    const senders = [...names].map((value) => h("option", { value }));
    renderTree($("#search-senders"), senders);
  }

  #search() {
    clearTimeout(this.#timer);
    const text = this.#input.value.trim();
    if (!text) {
      this.#endSearch();
      return;
    }
    this.#actions.search.find({
      text,
      key: this.#scope.value || undefined,
      from: this.#sender.value.trim().replace(/^@/, "") || undefined,
      since: startOfDay(this.#since.value, 0),
      before: startOfDay(this.#until.value, 1),
    });
  }

  #endSearch() {
    if (!this.#state.search) return;
    this.#actions.search.find(null);
    if (!this.#isInInbox) this.#actions.history.open();
  }
}
