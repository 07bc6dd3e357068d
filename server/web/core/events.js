// The types of what the hub sends, composed from the generated ones. This module has no runtime code.
//
// See docs/reference/protocol.md.

/** @import { Commands, Direct, ErrorInfo, Message, Notice, ServiceRequest } from "./protocol.js" */

/** @typedef {{ re: number, ok?: unknown, error?: ErrorInfo }} Reply `re` is the command's ID. */

/** @typedef {Message} StoredMessage Before sanitization: the sender controls `data` and `headers`. */
/**
 * A message in any form: from a channel, direct or scheduled. A `quiet` one is a notice from the hub
 * that must not ring.
 * @typedef {Pick<StoredMessage, "id" | "from" | "at" | "data"> & Partial<Message>
 *   & { key?: string, quiet?: boolean }} WireMessage
 */

/** @typedef {StoredMessage & { event: "message" }} ChannelMessageEvent */
/** @typedef {StoredMessage & { event: "amended" }} AmendedEvent An edit or a deletion. */
/** @typedef {Omit<Direct, "channel"> & { event: "direct", quiet?: boolean }} DirectMessageEvent */
/** @typedef {ServiceRequest & { event: "request" }} RequestEvent */
/** @typedef {Notice & { event: "notice" }} NoticeEvent */
/** @typedef {ErrorInfo & { event: "closing" }} ClosingEvent */
/**
 * @typedef {ChannelMessageEvent | DirectMessageEvent | RequestEvent | NoticeEvent | ClosingEvent
 *   | AmendedEvent} HubEvent
 */

/** @typedef {{ data: string, headers?: Record<string, string> }} Content A message to send. */
/** @typedef {{ name?: string, password?: string, code?: string, token?: string }} Credentials */

/** @typedef {keyof Commands} Op */
/**
 * Sends a command and resolves to its result.
 * @typedef {<O extends Op>(op: O, args?: Commands[O]["args"]) => Promise<Commands[O]["result"]>
 * } Request
 */

export {};
