// Displays the chart of the current channel above the composer, if it is a channel of readings.

/** @import { ReadonlyState, ViewContext } from "../../core/app.js" */
/** @import { MonitorInfo } from "../../core/protocol.js" */

import { acceptsScripts, monitorUrl, nameOf, showsConversation } from "../../core/names.js";
import { hasNumber } from "../../core/readings.js";
import { $ } from "../../lib/dom.js";
import { h, renderTree } from "../../lib/tree.js";
import { Chart } from "../chart.js";
import { button } from "../controls.js";
import { Query } from "../requests.js";

/** How many of the newest items decide whether a channel has a chart. */
const SAMPLE_SIZE = 10;

/**
 * Whether most of a channel's newest messages have numbers.
 * @param {ReadonlyState["current"]} conversation
 */
function hasReadings({ items, hasChecks }) {
  const messages = items.slice(-SAMPLE_SIZE).filter((item) => item.type === "message");
  const sample = messages.filter(({ headers }) => !headers.alert);
  return hasChecks || sample.filter(hasNumber).length > sample.length / 2;
}

export class ChannelChart {
  #context;
  #element = $("#channel-chart");
  /** @type {{ chart: Chart, monitor: Query<{ info?: MonitorInfo }> } | undefined} */
  #shown;
  /** @type {unknown} The newest item when the channel last had no readings. */
  #examined;

  /** @param {ViewContext} context */
  constructor(context) {
    this.#context = context;
    const reset = () => {
      this.#shown = undefined;
      this.#examined = undefined;
    };
    context.on("conversationSwitched", reset);
    context.on("accountChanged", reset);
    context.on("amended", reset);
  }

  render = () => {
    const { current, page } = this.#context.state;
    if (!showsConversation(page)) return;
    const newest = current.hasChecks || current.items.at(-1);
    if (!this.#shown && newest !== this.#examined && acceptsScripts(current.key)) {
      this.#examined = newest;
      if (hasReadings(current)) {
        const chart = new Chart(this.#context, this.render, nameOf(current.key));
        this.#shown = { chart, monitor: new Query(this.render) };
      }
    }
    this.#element.hidden = !this.#shown;
    renderTree(this.#element, this.#shown ? this.#renderChart(this.#shown) : [], this.render);
  };

  /** @param {{ chart: Chart, monitor: Query<{ info?: MonitorInfo }> }} shown */
  #renderChart({ chart, monitor }) {
    const { state, actions } = this.#context;
    const { hidesCharts } = state.preferences;
    const { items } = state.delivery.monitors;
    const inputs = [state.connection.isOnline, items.map((it) => [it.channel, it.conditions])];
    // The first answer decides which field the chart opens with.
    const { value } = monitor.follow(inputs, async () => ({
      info: await actions.delivery.fetchMonitor(chart.channel),
    }));
    const toggle = () => actions.session.setPreferences({ hidesCharts: !hidesCharts });
    return [
      h(
        "div",
        {},
        button(hidesCharts ? "Show chart" : "Hide chart", toggle, "bare"),
        value?.info && h("a", { class: "button bare", href: monitorUrl(chart.channel) }, "Monitor"),
      ),
      !hidesCharts && (value || monitor.error) && chart.render(value?.info),
    ];
  }
}
