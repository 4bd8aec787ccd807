// A time series chart. Missing samples appear as gaps in the line.

import { useLayoutEffect, useRef } from "preact/hooks";
import uPlot from "uplot";
import { type Format, time } from "./format";
import { locale, t } from "./i18n";
import { Card } from "./ui";

const HEIGHT = 150;
/** These colors have enough contrast in both themes, so a theme change does not require a redraw. */
const COLORS = ["#7367f0", "#12a08b", "#e0732c"];
const AXIS = {
  stroke: "#7b8496",
  grid: { stroke: "#7b849626", width: 1 },
  ticks: { show: false },
  font: "11px system-ui",
};

interface Props {
  title: string;
  /** Sample times, in Unix seconds. */
  at: number[];
  lines: [label: string, values: (number | null)[]][];
  format: Format;
}

function options({ lines, format }: Props, width: number): uPlot.Options {
  const clock = (seconds: number) =>
    new Date(seconds * 1000).toLocaleTimeString(locale, { timeStyle: seconds % 60 ? "medium" : "short" });
  const series = lines.map(([label], n): uPlot.Series => ({
    label,
    stroke: COLORS[n],
    fill: `${COLORS[n]}14`,
    width: 1.5,
    value: (_, value, __, index) => (index == null ? "" : format(value)),
    // Draw a point for an isolated sample, which would otherwise be invisible.
    points: {
      show: false,
      size: 4,
      fill: COLORS[n],
      filter: (plot, s) =>
        [...plot.data[s]].flatMap((v, i, all) => (v != null && all[i - 1] == null && all[i + 1] == null ? i : [])),
    },
  }));
  return {
    width,
    height: HEIGHT,
    cursor: { y: false, drag: { x: false } },
    scales: { y: { range: (_, __, max) => [0, (max || 1) * 1.1] } },
    axes: [
      { ...AXIS, size: 24, space: 70, values: (_, ticks) => ticks.map(clock) },
      { ...AXIS, size: 56, values: (_, ticks) => ticks.map(format) },
    ],
    series: [{ label: t("Time"), value: (_, seconds) => (seconds == null ? "" : time(seconds * 1000)) }, ...series],
  };
}

export function Chart(props: Props) {
  const { title, at, lines, format } = props;
  const container = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>();
  const data: uPlot.AlignedData = [at, ...lines.map(([, values]) => values)];
  useLayoutEffect(() => {
    const instance = (plot.current = new uPlot(
      options(props, container.current!.clientWidth),
      data,
      container.current!,
    ));
    const observer = new ResizeObserver(
      ([
        {
          contentRect: { width },
        },
      ]) => width !== instance.width && instance.setSize({ width, height: HEIGHT }),
    );
    observer.observe(container.current!);
    return () => {
      observer.disconnect();
      instance.destroy();
    };
  }, []);
  useLayoutEffect(() => plot.current!.setData(data), [at]);
  const summary = lines.map(([label, values]) => {
    const known = values.filter((value) => value != null);
    return known.length ? t("{0}: max {1}", label, format(Math.max(...known))) : t("{0}: no data", label);
  });
  return (
    <Card title={title}>
      <div ref={container} class="chart" role="img" aria-label={summary.join("; ")} />
    </Card>
  );
}
