// The data model of a draft: everything that the composer holds for one conversation. Performs no
// I/O.

/** @import { DeepReadonly } from "../lib/types.js" */
/** @import { WireMessage } from "./events.js" */
/** @import { Content } from "./events.js" */

import { containsMarkdown } from "../lib/markdown.js";
import { escapeCommand } from "./command-parser.js";
import { toLocalInput } from "./schedules.js";

/** @typedef {Readonly<{ name: string, size: number, url: string }>} UploadedFile */
/**
 * A file that has yet to be uploaded. `key` finds its contents in `saved-files.js`.
 * @typedef {Readonly<{ name: string, size: number, type: string, key: string }>} LocalFile
 */
/** @typedef {LocalFile | UploadedFile} DraftFile */
/**
 * @typedef {object} Draft
 * @property {string} text
 * @property {string} title
 * @property {string} priority
 * @property {string} tags
 * @property {string} time When to send it, as the value of a `datetime-local` input. Empty for now.
 * @property {readonly DraftFile[]} files
 * @property {string} error Why an attempt to send it has failed.
 * @property {DeepReadonly<WireMessage>} [replaces] The scheduled message of which it is an edit.
 */

/** The options that are sent as the headers of the same name. */
const HEADER_OPTIONS = /** @type {const} */ (["title", "priority", "tags"]);

export const NO_OPTIONS = { title: "", priority: "", tags: "", time: "" };
/** @type {Readonly<Draft>} */
export const EMPTY_DRAFT = { text: "", ...NO_OPTIONS, files: [], error: "" };

/** @param {Readonly<Draft>} draft */
export const hasOptions = ({ title, priority, tags, time }) =>
  Boolean(title || priority || tags || time);

/**
 * Returns the draft from which a message could be sent again.
 * @param {{ data: unknown, headers?: Readonly<Record<string, string>> }} message
 * @param {string} [dueAt] An ISO 8601 timestamp, if the message is scheduled.
 * @returns {Draft}
 */
export function toDraft({ data, headers = {} }, dueAt) {
  const { title = "", priority = "", tags = "" } = headers;
  const text = typeof data === "string" ? escapeCommand(data) : JSON.stringify(data);
  return { ...EMPTY_DRAFT, text, title, priority, tags, time: dueAt ? toLocalInput(dueAt) : "" };
}

/**
 * Returns the payload and the headers of a draft. An edit keeps the headers for which the composer
 * has no field.
 * @param {Readonly<Draft>} draft
 * @returns {Required<Content>}
 */
export function toContent(draft) {
  const data = draft.text.trimEnd().replace(/^\/\//, "/");
  const headers = { ...draft.replaces?.headers };
  for (const name of HEADER_OPTIONS) {
    const value = draft[name].trim();
    if (value) headers[name] = value;
    else delete headers[name];
  }
  if (containsMarkdown(data)) headers["content-type"] = "text/markdown";
  return { data, headers };
}

/**
 * Adds a message that was not sent to a draft, which the user may have begun in the meantime. If
 * both have a title, the message's becomes a line of the text.
 * @param {Readonly<Draft>} draft
 * @param {Readonly<Draft>} returned
 * @returns {Draft}
 */
export function mergeDrafts(draft, returned) {
  const title = draft.title || returned.title;
  const lines = [draft.text, returned.title !== title && returned.title, returned.text];
  return {
    text: lines.filter(Boolean).join("\n"),
    title,
    priority: draft.priority || returned.priority,
    tags: [...new Set([draft.tags, returned.tags])].filter(Boolean).join(", "),
    time: draft.time || returned.time,
    files: [...draft.files, ...returned.files],
    error: returned.error || draft.error,
  };
}
