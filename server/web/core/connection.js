// The connection to the hub: one WebSocket that speaks its JSON protocol. Commands are promises, events go to one function.
// It notices a dead line, connects again with growing pauses, and repeats what may have been lost.

const PATIENCE = 10_000; // a hub that says nothing for so long, not even to a ping, is gone
const MEMORY = 110_000; // the hub recognises a repetition for two minutes
const LOST = { error: { code: "lost", message: "the connection ended before the hub answered" } };
const PAUSES = [500, 1000, 2000, 4000, 8000, 15_000, 30_000];

/** A refusal by the hub, or `lost` if the connection ended before the answer. */
class Refusal extends Error {
  constructor({ code, message }) {
    super(message);
    this.code = code;
  }
}

export class Connection {
  /**
   * `greet` runs on each new connection, before anything else is sent; it throws to give up. `ready` follows. `hear` gets
   * every event, and `changed` is called when the line is lost, tried again or back.
   */
  constructor({ url, greet, ready, hear, changed }) {
    Object.assign(this, { url, greet, ready, hear, changed });
    this.online = false;
    this.lostAt = null;
    this.retryAt = null;
    this.delay = null; // milliseconds of the last ping
    this.tries = 0;
    this.next = 1;
    this.open = new Map(); // id → command, in the order in which they were sent
    this.run = crypto.getRandomValues(new Uint32Array(2)).join("-");
    this.keys = new Map(); // channel → how many keys it had: the hub remembers those that count up as one
    const wake = () => document.visibilityState === "visible" && this.wake();
    addEventListener("online", wake);
    document.addEventListener("visibilitychange", wake);
    setInterval(() => this.check(), PATIENCE / 2);
  }

  /** Connects, also if the next try were later. */
  connect() {
    this.stop();
    this.retryAt = null;
    this.heard = Date.now();
    const socket = (this.socket = new WebSocket(this.url));
    socket.onopen = () => this.begin(socket);
    socket.onmessage = ({ data }) => socket === this.socket && this.receive(data);
    socket.onclose = () => socket === this.socket && this.lose();
    this.changed();
  }

  /** Disconnects until `connect`. Pending commands fail, except idempotent ones, which wait for the next connection. */
  stop() {
    clearTimeout(this.timer);
    this.socket?.close();
    this.socket = null;
    this.online = false;
    for (const [id, command] of this.open) {
      command.waits = Boolean(command.args.once);
      if (!command.waits) this.settle(id, LOST);
    }
  }

  async begin(socket) {
    try {
      await this.greet((op, args) => this.command(op, args));
    } catch (error) {
      if (error.code === "lost" || socket !== this.socket) return;
      return this.stop();
    }
    if (socket !== this.socket) return;
    this.online = true;
    this.lostAt = null;
    this.tries = 0;
    for (const [id, command] of this.open) {
      if (!command.waits) continue;
      if (!command.at || Date.now() - command.at < MEMORY) this.send(id, command);
      else this.settle(id, LOST);
    }
    this.ready();
  }

  lose() {
    this.stop();
    this.lostAt ??= Date.now();
    const pause = PAUSES[Math.min(this.tries++, PAUSES.length - 1)] * (0.75 + Math.random() / 2);
    this.retryAt = Date.now() + Math.max(pause, this.asked ?? 0);
    this.asked = null;
    this.timer = setTimeout(() => this.connect(), this.retryAt - Date.now());
    this.changed();
  }

  /** After a sleep, or when the network is back: find out at once whether the line still works. */
  wake() {
    if (this.retryAt) this.connect();
    else if (this.online) this.ping(3000);
  }

  check() {
    if (!this.socket || this.retryAt) return;
    if (Date.now() - this.heard > PATIENCE * 1.5) this.lose();
    else if (this.online && document.visibilityState === "visible") this.ping(PATIENCE);
  }

  async ping(patience) {
    const [socket, sent] = [this.socket, performance.now()];
    const timer = setTimeout(() => socket === this.socket && this.heard < Date.now() - patience && this.lose(), patience + 50);
    await this.request("ping").catch(() => {});
    clearTimeout(timer);
    this.delay = performance.now() - sent;
    this.changed();
  }

  receive(text) {
    this.heard = Date.now();
    const message = JSON.parse(text);
    if ("re" in message) return this.settle(message.re, message);
    this.hear(message, text.length);
    if (message.event !== "closing" || !this.socket) return; // it is the last event of a connection
    this.asked = message.retry_ms;
    this.lose();
  }

  settle(id, { ok, error }) {
    const command = this.open.get(id);
    this.open.delete(id);
    if (error) command?.reject(new Refusal(error));
    else command?.resolve(ok);
  }

  /** Sends a command, and resolves to the `ok` of its answer. */
  request(op, args = {}) {
    if (this.online) return this.command(op, args);
    return Promise.reject(new Refusal({ code: "lost", message: "there is no connection to the hub" }));
  }

  /**
   * The same for what must arrive once. Without a connection it waits for one, and it is sent again if that is lost meanwhile.
   * `before` is one of the `unsent` of an earlier page.
   */
  once(op, args, before) {
    const about = args.channel ?? args.to;
    if (!before) this.keys.set(about, (this.keys.get(about) ?? 0) + 1);
    const once = before?.once ?? `${this.run}-${this.keys.get(about)}`;
    return this.command(op, { ...args, once }, { at: before?.at, waits: !this.online });
  }

  /** What must arrive once and has not been answered: its arguments, and when it was first sent. */
  get unsent() {
    return [...this.open.values()].filter(({ args }) => args.once).map(({ args, at }) => ({ ...args, at }));
  }

  command(op, args = {}, { at, waits } = {}) {
    return new Promise((resolve, reject) => {
      const id = this.next++;
      const command = { op, args, resolve, reject, at, waits };
      this.open.set(id, command);
      if (!waits) this.send(id, command);
    });
  }

  send(id, command) {
    const repeat = command.at ? true : undefined;
    command.at ??= Date.now();
    command.waits = false;
    // What a socket that is closing does not take is as lost as what was on its way.
    if (this.socket?.readyState !== WebSocket.OPEN) return;
    this.socket.send(JSON.stringify({ op: command.op, ...command.args, repeat, id }));
  }
}
