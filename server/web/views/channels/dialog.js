// The dialog that creates a channel, or asks before the user leaves a private one.

/** @import { ViewContext } from "../../core/app.js" */
/** @import { Child } from "../../lib/tree.js" */

import { describeRetention, TEAM_RETENTION } from "../../core/channels.js";
import { channelKey, kindOf, nameOf } from "../../core/names.js";
import { hasOnlyNameCharacters } from "../../lib/text.js";
import { h } from "../../lib/tree.js";
import { bind, form, formError, submitButton, textButton } from "../controls.js";
import { Dialog } from "../dialog.js";
import { HINTS } from "../hints.js";
import { channelIcon } from "../labels.js";
import { Task } from "../requests.js";
import { PeoplePicker } from "./people-picker.js";

/** @typedef {{ name: string, isPrivate: boolean }} Draft */

/**
 * Renders the radio button for one visibility.
 * @param {Draft} draft
 * @param {boolean} isPrivate
 * @param {string} description
 */
function renderVisibility(draft, isPrivate, description, disabled = false) {
  const checked = draft.isPrivate === isPrivate;
  const onchange = () => {
    draft.isPrivate = isPrivate;
  };
  return h(
    "label",
    { class: "choice" },
    h("input", { type: "radio", name: "visibility", checked, disabled, onchange }),
    h("span", { class: "label" }, channelIcon(isPrivate), isPrivate ? "Private" : "Public"),
    h("small", {}, description),
  );
}

export class ChannelDialog {
  #state;
  #actions;
  #dialog = new Dialog("#channel-dialog");

  /** @param {ViewContext} context */
  constructor({ state, actions }) {
    this.#state = state;
    this.#actions = actions;
  }

  render() {
    this.#dialog.render();
  }

  /** Opens the form for a new channel, with these initial values. */
  openNew({ name = "", isPrivate = false } = {}) {
    const hasAccount = Boolean(this.#state.user.account);
    const privateHint = hasAccount
      ? HINTS.newChannel.private
      : HINTS.newChannel.privateNeedsAccount;
    const draft = { name, isPrivate };
    const picker = new PeoplePicker(this.#state);
    const renderFields = () => [
      h("label", { for: "channel-name" }, "Name"),
      h("input", {
        ...bind(draft, "name"),
        id: "channel-name",
        defaultValue: name,
        required: true,
        autofocus: true,
        autocomplete: "off",
        autocapitalize: "none",
        spellcheck: "false",
      }),
      h("span", { id: "channel-visibility", class: "group-label" }, "Visibility"),
      h(
        "div",
        { role: "radiogroup", "aria-labelledby": "channel-visibility" },
        renderVisibility(draft, false, HINTS.newChannel.public),
        renderVisibility(draft, true, privateHint, !hasAccount),
      ),
      h("p", { class: "note" }, HINTS.newChannel.history(describeRetention(TEAM_RETENTION))),
      draft.isPrivate && picker.render(),
    ];
    this.#show({
      title: "New channel",
      renderFields,
      renderButton: () => submitButton(`Create ${draft.isPrivate ? "private" : "public"} channel`),
      run: () => this.#create(draft, picker.selected),
    });
  }

  /** Asks for confirmation, because a person who has left a private channel cannot rejoin it. */
  openLeave() {
    const text = "You can no longer read this private channel, unless a member adds you again.";
    this.#show({
      title: `Leave ${nameOf(this.#state.current.key)}?`,
      renderFields: () => [h("p", { class: "note" }, text)],
      renderButton: () => submitButton("Leave", "danger"),
      run: () => this.#actions.channels.leavePrivate(),
    });
  }

  /**
   * Creates a channel. Throws if its name is invalid or the hub refuses.
   * @param {Draft} draft
   * @param {string[]} members Used only for a private channel.
   */
  async #create({ name, isPrivate }, members) {
    const channel = name.trim().replace(/^#/, "").normalize();
    const isValid = hasOnlyNameCharacters(channel) && !channel.split(".").includes("");
    if (!isValid || kindOf(channelKey(channel)) !== "channel") {
      throw new Error(HINTS.newChannel.nameRule);
    }
    if (isPrivate) await this.#actions.channels.createPrivate(channel, members);
    else await this.#actions.channels.createPublic(channel);
  }

  /**
   * @param {object} content
   * @param {string} content.title
   * @param {() => Child[]} content.renderFields
   * @param {() => Child} content.renderButton
   * @param {() => Promise<void>} content.run Runs on submit. The dialog closes, unless this throws.
   */
  #show({ title, renderFields, renderButton, run }) {
    const task = new Task();
    const submit = () =>
      task.run(async () => {
        await run();
        this.#dialog.close();
      });
    this.#dialog.show(() => [
      h("h2", { id: "channel-dialog-title" }, title),
      form(
        { submit, className: "form-grid", isBusy: task.isPending },
        ...renderFields(),
        formError(task.error),
        h(
          "div",
          { class: "row buttons" },
          renderButton(),
          textButton("Cancel", this.#dialog.close),
        ),
      ),
    ]);
    this.#actions.people.refresh();
  }
}
