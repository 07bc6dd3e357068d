// The page of a channel's settings: its topic, its retention, its members and its deletion.

/** @import { Child } from "../../lib/tree.js" */
/** @import { ChannelInfo, MembersReply } from "../../core/protocol.js" */
/** @import { Options } from "../controls.js" */
/** @import { Page } from "../delivery/pane.js" */

import { describeRetention, parseRetention } from "../../core/channels.js";
import { channelKey, isHub, previewUrl } from "../../core/names.js";
import { displayName, isOwnAccount } from "../../core/people.js";
import { pluralize } from "../../lib/format.js";
import { singleLine } from "../../lib/text.js";
import { h } from "../../lib/tree.js";
import { Table } from "../admin/table.js";
import {
  button,
  form,
  hint,
  inline,
  input,
  line,
  section,
  select,
  soft,
  status,
  submitButton,
} from "../controls.js";
import { noticeView } from "../delivery/editor.js";
import { offerPeople, Picker, personItem } from "../delivery/pickers.js";
import { HINTS } from "../hints.js";
import { freshness, Query, Task } from "../requests.js";

/**
 * The state of one of the page's forms.
 * @template {object} Fields
 * @typedef {object} Edit
 * @property {Task} task
 * @property {Fields} fields Those that the user has changed.
 * @property {ChannelInfo} [opened] The channel as it was displayed before the first change.
 */

/** Spelled as the hub prints them. */
const PERIODS = ["forever", "1year", "6months", "30days", "7days"];
const SIZES = ["4.0MiB", "256.0MiB", "1.0GiB", ""];

/** @type {Page} */
export function channelSettingsPage({ state, actions: { channels } }, redraw) {
  const name = state.query.channel ?? "";
  /** @type {Query<{ info?: ChannelInfo, membership: MembersReply }>} */
  const settings = new Query(redraw);
  const topicTask = new Task();
  const retentionTask = new Task();
  const memberTask = new Task();
  const deletionTask = new Task();
  const table = new Table("channel-members", ["User name"]);
  const picker = new Picker(redraw);
  /** @type {Edit<{ topic?: string }>} */
  const topicEdit = { task: topicTask, fields: {} };
  /** @type {Edit<{ period?: string, size?: string }>} */
  const retentionEdit = { task: retentionTask, fields: {} };
  /** @type {string[]} */
  let newMembers = [];
  let changeCount = 0;

  /** @param {Promise<unknown>} request */
  async function save(request) {
    await request;
    changeCount++;
    return status("good", "Saved");
  }

  /**
   * Returns the props that record the input of a field.
   * @param {Edit<Record<string, string | undefined>>} edit
   * @param {string} field
   * @param {ChannelInfo} info
   */
  const recording = (edit, field, info) => ({
    /** @param {Event} event */
    oninput({ target }) {
      edit.opened ??= info;
      edit.fields[field] = /** @type {HTMLInputElement} */ (target).value;
      edit.task.clear();
    },
  });

  /**
   * Lets a form that has been saved show the hub's settings again.
   * @param {Edit<object>} edit
   */
  async function finish(edit) {
    settings.value = await channels.fetchSettings(name);
    Object.assign(edit, { fields: {}, opened: undefined });
    return status("good", "Saved");
  }

  /**
   * @param {ChannelInfo} info
   * @param {MembersReply} membership
   */
  function renderTopic(info, { may_write }) {
    if (!may_write) return line("Topic", singleLine(info.topic) || soft("None"));
    const topic = topicEdit.fields.topic ?? info.topic;
    const props = { ...recording(topicEdit, "topic", info), size: 56, autocapitalize: "sentences" };
    const saveTopic = async () => {
      await channels.setTopic(topicEdit.opened ?? info, topic);
      return finish(topicEdit);
    };
    return form(
      { submit: () => topicTask.run(saveTopic) },
      line(
        "Topic",
        inline(
          input({ topic }, "topic", "Topic", props),
          topic !== info.topic && submitButton("Save topic"),
        ),
        topicTask.render(),
      ),
    );
  }

  /**
   * @param {ChannelInfo} info
   * @param {MembersReply} membership
   */
  function renderRetention(info, { may_set_retention }) {
    const { retention, durable } = info;
    const summary = h("p", {}, `Messages are kept ${describeRetention(retention)}.`);
    if (!may_set_retention) return line("History", summary);

    const current = parseRetention(retention);
    const draft = { ...current, ...retentionEdit.fields };
    /** @type {Options} */
    const periods = [...new Set([...PERIODS, current.period])].map((it) => [
      it,
      describeRetention(it),
    ]);
    /** @type {Options} */
    const sizes = [...new Set([...SIZES, current.size])].map((it) => [
      it,
      it ? describeRetention(`/${it}`) : "of any size",
    ]);
    const prompt = {
      question: "Shorten the history?",
      consequence: "Older messages are deleted for good.",
      answer: "Shorten",
    };
    const isChanged = draft.period !== current.period || draft.size !== current.size;
    /**
     * @param {boolean} force
     * @returns {Promise<Child>}
     */
    const saveRetention = async (force) => {
      const { opened = info, fields } = retentionEdit;
      if (await channels.setRetention(opened, fields, force)) return finish(retentionEdit);
      return retentionTask.ask(prompt, () => saveRetention(true));
    };
    return form(
      { submit: () => retentionTask.run(() => saveRetention(false)) },
      line(
        "History",
        inline(
          "Keep messages",
          select(draft, "period", "Period", periods, recording(retentionEdit, "period", info)),
          select(draft, "size", "Size limit", sizes, recording(retentionEdit, "size", info)),
          isChanged && submitButton("Save history"),
        ),
        hint(
          durable
            ? HINTS.channelSettings.history
            : HINTS.channelSettings.defaultHistory(describeRetention(retention)),
        ),
        retentionTask.render(),
      ),
    );
  }

  /** @param {MembersReply} membership */
  function renderMembers({ private: isPrivate, owner, members, may_write }) {
    const mayRemove = isPrivate && (state.isAdmin || (owner && isOwnAccount(state, owner)));
    /** @param {string} member */
    const describe = (member) => {
      const shown = displayName(state, member);
      const prompt = {
        question: `Remove ${shown}?`,
        consequence: `${shown} can then no longer read ${name}, or be paged for it.`,
        answer: "Remove",
        refusal: "Keep as member",
      };
      const remove = () => save(channels.changeMembers(name, "remove", [member]));
      const isRemovable = mayRemove && !isOwnAccount(state, member);
      return {
        key: member,
        name: h("bdi", {}, shown),
        cells: [soft(member === owner ? `${member} (owner)` : member)],
        actions: [isRemovable && table.askingButton(member, prompt, remove)],
      };
    };
    const add = async () => {
      await save(channels.changeMembers(name, "add", newMembers));
      newMembers = [];
    };
    const adding = picker.render({
      label: "Add people",
      chosen: newMembers.map((member) => personItem(state, member)),
      offer: () => offerPeople(state).filter(({ value }) => !members.includes(value)),
      onChange(values) {
        newMembers = values;
      },
    });
    return section(
      {
        title: pluralize(members.length, "member"),
        note: isPrivate
          ? HINTS.channelSettings.privateMembers
          : HINTS.channelSettings.publicMembers,
      },
      isPrivate &&
        may_write &&
        h(
          "div",
          { class: "form opened" },
          line(
            "Add people",
            adding,
            newMembers.length > 0 && inline(button("Add", () => memberTask.run(add), "primary")),
            memberTask.render(),
          ),
        ),
      table.render(members, describe, "Nobody has joined."),
    );
  }

  function renderDeletion() {
    if (!state.isAdmin || isHub(name)) return null;
    const prompt = {
      question: `Delete ${name}?`,
      consequence:
        "Its messages, alerts and monitor are deleted for everybody, and cannot be restored.",
      answer: "Delete for everybody",
    };
    const ask = () => deletionTask.ask(prompt, () => channels.delete(name));
    return line(
      "Delete",
      inline(button("Delete channel…", ask)),
      hint(HINTS.channelSettings.deletion),
      deletionTask.render(),
    );
  }

  return () => {
    if (!state.serverAddresses) return noticeView(soft("Loading…"));
    const { value, error } = settings.follow([changeCount, freshness(state)], () =>
      channels.fetchSettings(name),
    );
    const topic = h(
      "span",
      {},
      h("a", { href: previewUrl(channelKey(name)) }, name),
      " / Settings",
    );
    if (!value) return { topic, ...noticeView(error ? status("bad", error) : soft("Loading…")) };
    const { info, membership } = value;
    if (!info) return { topic, ...noticeView("This channel does not exist yet.") };
    const general = section(
      { title: name },
      h(
        "div",
        { class: "form" },
        renderTopic(info, membership),
        renderRetention(info, membership),
        renderDeletion(),
      ),
    );
    return { topic, content: [h("div", { class: "sheet" }, general, renderMembers(membership))] };
  };
}
