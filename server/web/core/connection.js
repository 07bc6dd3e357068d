// A WebSocket client for the hub's JSON protocol.
//
// Detects dead connections with pings, reconnects with exponential backoff, and retries
// unacknowledged messages under their idempotency keys.

/** @import { Commands, ErrorBody, HubEvent, Op, Reply, Request } from "./protocol.js" */

import { diagnoseConnection } from "./http.js";

/**
 * @typedef {object} ConnectionStatus
 * @property {boolean} isOnline Whether the handshake has completed.
 * @property {number | null} lostAt When the connection was lost, in Unix milliseconds.
 * @property {number | null} retryAt When the next connection attempt is due, in Unix milliseconds.
 * @property {string | null} failure Why connection attempts fail, once two have failed alike.
 * @property {number | null} latencyMs The round-trip time of the last ping.
 */
/**
 * @typedef {object} ConnectionHandlers
 * @property {(request: Request) => Promise<void>} handshake Runs first on every connection. If it
 *   throws, the connection closes and is not retried.
 * @property {() => void} onReady Runs after a successful handshake.
 * @property {(event: HubEvent, size: number) => void} onEvent `size` is in characters.
 * @property {(text: string) => void} onWarning Runs if a reply to `request` has a warning,
 *   unless the request has `dry_run`, with either value: its form shows the warning.
 * @property {() => void} onStatusChange
 */
/**
 * @typedef {object} PendingCommand
 * @property {string} op
 * @property {object} args
 * @property {(result: unknown) => void} resolve
 * @property {(error: ProtocolError) => void} reject
 * @property {string} [idempotencyKey]
 * @property {number} [firstSentAt] In Unix milliseconds.
 * @property {boolean} [isQueued] Whether the command is waiting for the next connection.
 */
/**
 * A message that the hub has not acknowledged, in the format of local storage. It has either
 * `channel` or `to`.
 * @typedef {object} UnsentMessage
 * @property {string} [channel]
 * @property {string} [to]
 * @property {string} data
 * @property {Record<string, string>} [headers]
 * @property {string} once The idempotency key.
 * @property {number} [at] When the message was first sent, in Unix milliseconds.
 */

const PING_TIMEOUT_MS = 10_000;
const CHECK_INTERVAL_MS = 5000;
/** The shorter ping timeout after the device wakes up or the network returns. */
const WAKE_PING_TIMEOUT_MS = 3000;
/** After this much silence, the hub is pinged, or an unfinished connection is given up. */
const IDLE_TIMEOUT_MS = 15_000;
/** Slightly less than the two minutes for which the hub retains idempotency keys. */
const RETRY_WINDOW_MS = 110_000;
/** Matches the error for a message that was delivered, but that the database has not saved. */
const UNSAVED = /^the message has reached live subscribers/;
const UNSAVED_RETRY_DELAY_MS = 3000;
const BACKOFF_MS = [500, 1000, 2000, 4000, 8000, 15_000];
const MAX_BACKOFF_MS = 30_000;
const TRANSIENT_CODES = ["storage", "timeout", "too-many", "rate-limited"];

/** The client-side error code for a missing or lost connection. */
export const DISCONNECTED = "disconnected";
const CONNECTION_LOST = { code: DISCONNECTED, message: "connection lost before the hub replied" };

/** An error reply from the hub, or a {@link DISCONNECTED} error. */
export class ProtocolError extends Error {
  /** @param {ErrorBody} body */
  constructor({ code, reason, setting, message }) {
    super(message);
    this.code = code;
    this.reason = reason;
    this.setting = setting;
  }
}

/**
 * Whether a caught error is a {@link ProtocolError} with this code.
 * @param {unknown} error
 * @param {string} code
 */
export const hasCode = (error, code) => error instanceof ProtocolError && error.code === code;

/**
 * Whether it is too late to retry a command.
 * @param {PendingCommand} command
 */
const isExpired = ({ firstSentAt }) => !!firstSentAt && Date.now() - firstSentAt >= RETRY_WINDOW_MS;

/**
 * Whether a caught error says that the message was delivered, so that it must not be sent again.
 * @param {unknown} error
 */
export const isUnsaved = (error) => error instanceof ProtocolError && UNSAVED.test(error.message);

export class Connection {
  /** @type {ConnectionStatus} */
  status = { isOnline: false, lostAt: null, retryAt: null, failure: null, latencyMs: null };

  /** The number of requests that the hub has been unable to answer for the moment. */
  transientErrors = 0;

  #url;
  #handlers;
  /** @type {WebSocket | null} */
  #socket = null;
  #lastReceivedAt = 0;
  #failedAttempts = 0;
  /** Whether the latest socket has opened. */
  #hasOpened = false;
  #isDiagnosing = false;
  /** @type {string | null} */
  #lastDiagnosis = null;
  #reconnectTimer = 0;
  #nextId = 1;
  /** @type {Map<number, PendingCommand>} By command ID, in submission order. */
  #pending = new Map();
  #keyPrefix = crypto.getRandomValues(new Uint32Array(2)).join("-");
  /**
   * The counter in the last idempotency key, by destination. Counting per destination yields
   * consecutive keys, which the hub's deduplication cache can store as one entry.
   * @type {Map<string, number>}
   */
  #keyCounters = new Map();

  /**
   * @param {string} url
   * @param {ConnectionHandlers} handlers
   */
  constructor(url, handlers) {
    this.#url = url;
    this.#handlers = handlers;
    addEventListener("online", () => this.#onWake());
    document.addEventListener("visibilitychange", () => this.#onWake());
    setInterval(() => this.#checkLiveness(), CHECK_INTERVAL_MS);
  }

  /** Opens a new connection immediately, replacing the current one. */
  connect() {
    this.disconnect();
    this.status.retryAt = null;
    this.#lastReceivedAt = Date.now();

    const socket = new WebSocket(this.#url);
    this.#socket = socket;
    this.#hasOpened = false;
    socket.onopen = () => this.#onOpen(socket);
    socket.onmessage = ({ data }) => {
      if (socket === this.#socket) this.#onMessage(data);
    };
    socket.onclose = () => {
      if (socket === this.#socket) this.#reconnectLater();
    };
    this.#handlers.onStatusChange();
  }

  /** Closes the connection. Idempotent commands are queued for the next one; all others fail. */
  disconnect() {
    clearTimeout(this.#reconnectTimer);
    this.#socket?.close();
    this.#socket = null;
    this.status.isOnline = false;
    for (const [id, command] of this.#pending) {
      if (command.idempotencyKey) command.isQueued = true;
      else this.#settle({ re: id, error: CONNECTION_LOST });
    }
  }

  /**
   * Sends a command and resolves to its result. Rejects with a {@link ProtocolError}.
   * @type {Request}
   */
  request = async (op, args) => {
    const result = await this.#castResult(op, this.requestUntyped(op, args ?? {}));
    const { warning } = /** @type {{ warning?: string }} */ (result ?? {});
    const showsOwnWarning = args && "dry_run" in args;
    if (warning && !showsOwnWarning) this.#handlers.onWarning(warning);
    return result;
  };

  /**
   * Like {@link request}, for a command that the user entered. The caller shows any warning.
   * @param {string} op
   * @param {object} args
   */
  async requestUntyped(op, args) {
    if (this.status.isOnline) return this.#submit({ op, args });
    throw new ProtocolError({ code: DISCONNECTED, message: "not connected to the hub" });
  }

  /**
   * Sends a message under an idempotency key. While offline the message is queued, and it is
   * retried if the connection is lost before the reply.
   * @template {"publish" | "msg"} O
   * @param {O} op
   * @param {Commands[O]["args"]} args
   * @param {UnsentMessage} [retry] The earlier attempt, if the page has reloaded since.
   */
  requestIdempotent(op, args, retry) {
    const idempotencyKey = retry?.once ?? this.#nextKey("to" in args ? args.to : args.channel);
    const isQueued = !this.status.isOnline;
    const result = this.#submit({ op, args, idempotencyKey, firstSentAt: retry?.at, isQueued });
    return this.#castResult(op, result);
  }

  /** Returns the messages from {@link requestIdempotent} that are still unacknowledged. */
  unsentMessages() {
    const commands = [...this.#pending.values()].filter((command) => command.idempotencyKey);
    return commands.map(
      ({ args, idempotencyKey, firstSentAt }) =>
        /** @type {UnsentMessage} */ ({ ...args, once: idempotencyKey, at: firstSentAt }),
    );
  }

  /** Drops the queued messages. Their promises never settle, so no sender restores their text. */
  discardQueued() {
    for (const [id, command] of this.#pending) {
      if (command.isQueued) this.#pending.delete(id);
    }
  }

  /**
   * Fails the queued messages.
   * @param {string} message The reason.
   */
  rejectQueued(message) {
    for (const [id, command] of this.#pending) {
      if (command.isQueued) this.#settle({ re: id, error: { code: "not-allowed", message } });
    }
  }

  /** @param {string} destination */
  #nextKey(destination) {
    const counter = (this.#keyCounters.get(destination) ?? 0) + 1;
    this.#keyCounters.set(destination, counter);
    return `${this.#keyPrefix}-${counter}`;
  }

  /**
   * Casts a result to the type that the protocol specifies. Replies are not validated.
   * @template {Op} O
   * @param {O} _op
   * @param {Promise<unknown>} result
   */
  #castResult(_op, result) {
    return /** @type {Promise<Commands[O]["result"]>} */ (result);
  }

  /**
   * @param {Omit<PendingCommand, "resolve" | "reject">} fields
   * @returns {Promise<unknown>}
   */
  #submit(fields) {
    return new Promise((resolve, reject) => {
      const id = this.#nextId++;
      const command = { ...fields, resolve, reject };
      this.#pending.set(id, command);
      if (!command.isQueued) this.#send(id, command);
    });
  }

  /**
   * @param {number} id
   * @param {PendingCommand} command
   */
  #send(id, command) {
    const { op, args, idempotencyKey: once } = command;
    // `repeat` marks a retry, so that the server checks whether a peer has accepted the message.
    const repeat = command.firstSentAt ? true : undefined;
    command.firstSentAt ??= Date.now();
    command.isQueued = false;
    // On a closing socket, the command is treated like one that was lost in flight.
    if (this.#socket?.readyState !== WebSocket.OPEN) return;
    this.#socket.send(JSON.stringify({ op, once, repeat, ...args, id }));
  }

  /** @param {Reply} reply */
  #settle({ re: id, ok, error }) {
    const command = this.#pending.get(id);
    if (error && UNSAVED.test(error.message) && command?.idempotencyKey && !isExpired(command)) {
      // Only a retry can notify the channel's routes.
      setTimeout(() => {
        if (this.#pending.has(id) && !command.isQueued) this.#send(id, command);
      }, UNSAVED_RETRY_DELAY_MS);
      return;
    }
    this.#pending.delete(id);
    if (error && TRANSIENT_CODES.includes(error.code)) this.transientErrors++;
    if (error) command?.reject(new ProtocolError(error));
    else command?.resolve(ok);
  }

  /** @param {WebSocket} socket */
  async #onOpen(socket) {
    this.#hasOpened = true;
    this.#lastDiagnosis = null;
    this.status.failure = null;
    this.#handlers.onStatusChange();
    try {
      await this.#handlers.handshake((op, args) =>
        this.#castResult(op, this.#submit({ op, args: args ?? {} })),
      );
    } catch (error) {
      if (socket === this.#socket && !hasCode(error, DISCONNECTED)) this.disconnect();
      return;
    }
    if (socket !== this.#socket) return;

    this.status.isOnline = true;
    this.status.lostAt = null;
    this.#failedAttempts = 0;
    for (const [id, command] of this.#pending) {
      if (!command.isQueued) continue;
      if (isExpired(command)) this.#settle({ re: id, error: CONNECTION_LOST });
      else this.#send(id, command);
    }
    // Measures the latency.
    this.#ping(PING_TIMEOUT_MS);
    this.#handlers.onReady();
  }

  /** @param {string} text */
  #onMessage(text) {
    this.#lastReceivedAt = Date.now();
    /** @type {Reply | HubEvent} */
    const frame = JSON.parse(text);
    if ("re" in frame) {
      this.#settle(frame);
      return;
    }

    this.#handlers.onEvent(frame, text.length);
    if (frame.event === "closing" && this.#socket) this.#reconnectLater(frame.retry_ms ?? 0);
  }

  /** Closes the connection and schedules the next attempt, with jitter. */
  #reconnectLater(minDelayMs = 0) {
    this.disconnect();
    const backoff = BACKOFF_MS[this.#failedAttempts++] ?? MAX_BACKOFF_MS;
    const delay = Math.max(minDelayMs, backoff * (0.75 + Math.random() / 2));
    this.status.lostAt ??= Date.now();
    this.status.retryAt = Date.now() + delay;
    this.#reconnectTimer = setTimeout(() => this.connect(), delay);
    this.#handlers.onStatusChange();
    if (!this.#hasOpened && !this.#isDiagnosing) this.#diagnose();
  }

  async #diagnose() {
    this.#isDiagnosing = true;
    const diagnosis = await diagnoseConnection();
    this.#isDiagnosing = false;
    if (this.#hasOpened) return;
    // One result proves little: the hub may have started between the attempt and the diagnosis.
    this.status.failure = diagnosis === this.#lastDiagnosis ? diagnosis : null;
    this.#lastDiagnosis = diagnosis;
    this.#handlers.onStatusChange();
  }

  /**
   * Runs when the tab becomes visible or the network returns. Reconnects immediately if a retry is
   * pending, and otherwise pings the hub.
   */
  #onWake() {
    if (document.hidden) return;
    if (this.status.retryAt) this.connect();
    else if (this.status.isOnline) this.#ping(WAKE_PING_TIMEOUT_MS);
  }

  #checkLiveness() {
    if (!this.#socket || this.status.retryAt) return;
    const idleMs = Date.now() - this.#lastReceivedAt;
    if (!this.status.isOnline) {
      if (idleMs > IDLE_TIMEOUT_MS) this.#reconnectLater();
    } else if (idleMs > (this.#pending.size ? CHECK_INTERVAL_MS : IDLE_TIMEOUT_MS)) {
      this.#ping(PING_TIMEOUT_MS);
    }
  }

  /** @param {number} timeoutMs */
  async #ping(timeoutMs) {
    const socket = this.#socket;
    const start = performance.now();
    const timer = setTimeout(() => {
      const isIdle = Date.now() - this.#lastReceivedAt > timeoutMs;
      if (socket === this.#socket && isIdle) this.#reconnectLater();
    }, timeoutMs + 50);
    await this.request("ping").catch(() => {});
    clearTimeout(timer);
    this.status.latencyMs = performance.now() - start;
    this.#handlers.onStatusChange();
  }
}
