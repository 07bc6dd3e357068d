// A WebSocket client for the hub's JSON protocol.
//
// Detects dead connections with pings, and reconnects with exponential backoff.

/** @import { HubEvent, Op, Reply, Request } from "./events.js" */
/** @import { Code, Commands, ErrorInfo } from "./protocol.js" */

import { READ_ONLY_COMMANDS } from "../lib/constants.js";
import { formatBytes } from "../lib/format.js";
import { diagnoseConnection } from "./http.js";
import { warningText } from "./warnings.js";

/** @typedef {Omit<ErrorInfo, "code"> & { code: Code | typeof DISCONNECTED }} Failure */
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
 * @property {(text: string) => void} onWarning Runs if a reply to `request` has warnings,
 *   unless it only reads or is a dry run.
 * @property {() => void} onStatusChange
 */
/**
 * @typedef {object} PendingCommand
 * @property {number} size In bytes.
 * @property {(result: unknown) => void} resolve
 * @property {(error: ProtocolError) => void} reject
 */

const PING_TIMEOUT_MS = 10_000;
const CHECK_INTERVAL_MS = 5000;
/** The shorter ping timeout after the device wakes up or the network returns. */
const WAKE_PING_TIMEOUT_MS = 3000;
/** After this much silence, the hub is pinged, or an unfinished connection is given up. */
const IDLE_TIMEOUT_MS = 15_000;
const BACKOFF_MS = [500, 1000, 2000, 4000, 8000, 15_000];
const MAX_BACKOFF_MS = 30_000;
/** A WebSocket close code. See RFC 6455, section 7.4.1. */
const CLOSE_MESSAGE_TOO_BIG = 1009;
const TRANSIENT_CODES = ["storage", "timeout", "too-many", "rate-limited"];

/** The client-side error code for a missing or lost connection. */
export const DISCONNECTED = "disconnected";
/** @type {Failure} */
const CONNECTION_LOST = { code: DISCONNECTED, message: "connection lost before the hub replied" };

/** An error reply from the hub, or a {@link DISCONNECTED} error. */
export class ProtocolError extends Error {
  /** @param {Failure} body */
  constructor({ code, reason, setting, message, retry_ms }) {
    super(message);
    this.code = code;
    this.reason = reason;
    this.setting = setting;
    this.retryMs = retry_ms ?? undefined;
  }
}

/**
 * Whether a caught error is a {@link ProtocolError} with one of these codes.
 * @param {unknown} error
 * @param {...Failure["code"]} codes
 */
export const hasCode = (error, ...codes) =>
  error instanceof ProtocolError && codes.includes(error.code);

export class Connection {
  /** @type {ConnectionStatus} */
  status = { isOnline: false, lostAt: null, retryAt: null, failure: null, latencyMs: null };

  /** The number of requests that the hub has been unable to answer for the moment. */
  transientErrors = 0;
  /** The size in bytes of the largest command that the hub accepts. It closes on a larger one. */
  maxFrameSize = Infinity;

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
    socket.onclose = (event) => {
      if (socket !== this.#socket) return;
      if (event.code === CLOSE_MESSAGE_TOO_BIG) this.#rejectLargest();
      this.#reconnectLater();
    };
    this.#handlers.onStatusChange();
  }

  /** Closes the connection. The commands that await a reply fail. */
  disconnect() {
    clearTimeout(this.#reconnectTimer);
    this.#socket?.close();
    this.#socket = null;
    this.status.isOnline = false;
    for (const id of this.#pending.keys()) this.#settle({ re: id, error: CONNECTION_LOST });
  }

  /**
   * Sends a command and resolves to its result. Rejects with a {@link ProtocolError}.
   * @type {Request}
   */
  request = async (op, args) => {
    const result = await this.#castResult(op, this.requestUntyped(op, args ?? {}));
    const text = warningText(/** @type {object} */ (result));
    const isDryRun = args && "dry_run" in args && args.dry_run;
    if (text && !isDryRun && !READ_ONLY_COMMANDS.includes(op)) this.#handlers.onWarning(text);
    return result;
  };

  /**
   * Like {@link request}, for a command that is chosen at run time. The caller shows any warning.
   * @param {string} op
   * @param {object} args
   */
  async requestUntyped(op, args) {
    if (this.status.isOnline) return this.#submit(op, args);
    throw new ProtocolError({ code: DISCONNECTED, message: "not connected to the hub" });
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
   * @param {string} op
   * @param {object} args
   * @returns {Promise<unknown>}
   */
  #submit(op, args) {
    const id = this.#nextId++;
    const frame = JSON.stringify({ op, ...args, id });
    const size = new TextEncoder().encode(frame).length;
    return new Promise((resolve, reject) => {
      this.#pending.set(id, { size, resolve, reject });
      if (size > this.maxFrameSize) {
        const message = `the message is too large; the limit is ${formatBytes(this.maxFrameSize)}`;
        this.#settle({ re: id, error: { code: "too-large", message } });
      } else if (this.#socket?.readyState === WebSocket.OPEN) {
        // On a closing socket, the command is treated like one that was lost in flight.
        this.#socket.send(frame);
      }
    });
  }

  /** Fails the command for whose size the hub or a proxy is closing, so that it is not sent again. */
  #rejectLargest() {
    const [largest] = [...this.#pending].sort(([, a], [, b]) => b.size - a.size);
    /** @type {Failure} */
    const error = { code: "too-large", message: "the message is too large" };
    if (largest) this.#settle({ re: largest[0], error });
  }

  /** @param {Omit<Reply, "error"> & { error?: Failure }} reply */
  #settle({ re: id, ok, error }) {
    const command = this.#pending.get(id);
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
        this.#castResult(op, this.#submit(op, args ?? {})),
      );
    } catch (error) {
      if (socket === this.#socket && !hasCode(error, DISCONNECTED)) this.disconnect();
      return;
    }
    if (socket !== this.#socket) return;

    this.status.isOnline = true;
    this.status.lostAt = null;
    this.#failedAttempts = 0;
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
    if (frame.event !== "closing" || !this.#socket) return;
    if (frame.code === "too-large") this.#rejectLargest();
    this.#reconnectLater(frame.retry_ms ?? 0);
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
