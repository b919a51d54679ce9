"""Plots the results of `scripts/bench/redis` as an SVG, relative to Redis.

Usage: plot.py <POINTS >FILE

Each input line has a command, pipeline depth, number of keys, server, operations/s and CPU µs.
"""

import math
import sys
from collections.abc import Iterator
from html import escape
from typing import NamedTuple

WIDTH, HEIGHT = 400, 230
LEFT, TOP, RIGHT, BOTTOM = 40, 44, 80, 34
# The value of each parameter in the panels that vary the other one.
PIPELINE, KEYS = 16, 1_000_000
STYLE = """
text { font: 12px system-ui, sans-serif; fill: #333 } .title { font-weight: 600 } .tick { font-size: 11px; fill: #666 }
.grid { stroke: #ddd } .redis { stroke: #777 } path { fill: none; stroke-width: 2 } .of-set { stroke-dasharray: 5 4 }
.kvorum { stroke: #0a7d8c } .valkey { stroke: #8a6fc9 }
text.kvorum, text.valkey { stroke: none } text.kvorum { fill: #0a7d8c } text.valkey { fill: #7a5fbd }
@media (prefers-color-scheme: dark) {
  text { fill: #ddd } .tick { fill: #aaa } .grid { stroke: #444 } .redis { stroke: #999 }
  .kvorum { stroke: #35c2d4 } .valkey { stroke: #b7a2ee } text.kvorum { fill: #35c2d4 } text.valkey { fill: #b7a2ee }
}
"""


class Point(NamedTuple):
    command: str
    pipeline: int
    keys: int
    server: str
    rate: float
    cpu_us: float


class Panel(NamedTuple):
    title: str
    # The names of the `Point` fields on the two axes.
    x: str
    y: str


PANELS = [
    Panel(f"Rate by pipeline depth, {KEYS:,} keys (Redis = 1)", "pipeline", "rate"),
    Panel(f"Rate by keys, pipeline depth {PIPELINE} (Redis = 1)", "keys", "rate"),
    Panel(f"CPU time by pipeline depth, {KEYS:,} keys (Redis = 1)", "pipeline", "cpu_us"),
    Panel(f"CPU time by keys, pipeline depth {PIPELINE} (Redis = 1)", "keys", "cpu_us"),
]


def short(value: float) -> str:
    for unit, name in ((1e6, " M"), (1e3, " k")):
        if value >= unit:
            return f"{value / unit:g}{name}"
    return f"{value:g}"


def steps(highest: float) -> list[float]:
    """Returns round axis values from zero to just above `highest`."""
    step = next(step for step in (0.25, 0.5, 1, 2, 5, 10, 100) if highest <= 6 * step)
    return [step * at for at in range(math.ceil(highest / step) + 1)]


def spread_apart(wanted: list[float], least: float, lowest: float) -> list[float]:
    """Shifts sorted y coordinates so that they are at least `least` apart, and none is beyond `lowest`."""
    placed: list[float] = []
    for place in wanted:
        placed.append(max(place, placed[-1] + least) if placed else place)
    for at in reversed(range(len(placed))):
        lowest = placed[at] = min(placed[at], lowest)
        lowest -= least
    return placed


def to_redis(points: list[Point]) -> list[Point]:
    """Returns the other servers' points as ratios to those of Redis."""
    redis = {point[:3]: point for point in points if point.server == "redis"}
    others = [(point, redis[point[:3]]) for point in points if point.server != "redis"]
    return [point._replace(rate=point.rate / by.rate, cpu_us=point.cpu_us / by.cpu_us) for point, by in others]


def lines(points: list[Point], panel: Panel) -> dict[tuple[str, str], list[Point]]:
    """Returns the points of a panel, grouped by server and command."""
    found: dict[tuple[str, str], list[Point]] = {}
    for point in sorted(points, key=lambda point: getattr(point, panel.x)):
        if (point.keys == KEYS) if panel.x == "pipeline" else (point.pipeline == PIPELINE):
            found.setdefault((point.server, point.command), []).append(point)
    return found


def draw(panel: Panel, points: list[Point]) -> Iterator[str]:
    found = lines(points, panel)
    columns = sorted({getattr(point, panel.x) for line in found.values() for point in line})
    rows = steps(max(getattr(point, panel.y) for line in found.values() for point in line))
    width, height = WIDTH - LEFT - RIGHT, HEIGHT - TOP - BOTTOM

    def place(point: Point) -> tuple[float, float]:
        x = columns.index(getattr(point, panel.x)) / max(len(columns) - 1, 1)
        return LEFT + x * width, TOP + height * (1 - getattr(point, panel.y) / rows[-1])

    yield f'<text class="title" x="{LEFT}" y="{TOP - 16}">{escape(panel.title)}</text>'
    for row in rows:
        y = TOP + height * (1 - row / rows[-1])
        kind = "redis" if row == 1 else "grid"
        yield f'<line class="{kind}" x1="{LEFT}" x2="{LEFT + width}" y1="{y:.1f}" y2="{y:.1f}"/>'
        yield f'<text class="tick" text-anchor="end" x="{LEFT - 6}" y="{y + 4:.1f}">{short(row)}</text>'
    for at, column in enumerate(columns):
        x = LEFT + at / max(len(columns) - 1, 1) * width
        yield f'<text class="tick" text-anchor="middle" x="{x:.1f}" y="{TOP + height + 18}">{short(column)}</text>'
    ends = []
    for (server, command), line in found.items():
        path = "M" + "L".join(f"{x:.1f} {y:.1f}" for x, y in map(place, line))
        yield f'<path class="{escape(server)} of-{escape(command)}" d="{path}"/>'
        ends.append((place(line[-1])[1], server, command))
    ends.sort()
    for y, (_, server, command) in zip(spread_apart([end[0] for end in ends], 13, TOP + height), ends):
        yield f'<text class="{escape(server)}" x="{LEFT + width + 6}" y="{y + 4:.1f}">{escape(f"{server.capitalize()} {command.upper()}")}</text>'


def svg(points: list[Point]) -> str:
    parts = [f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {2 * WIDTH} {2 * HEIGHT}" role="img">', f"<style>{STYLE}</style>"]
    parts.append("<title>Kvorum beside Redis and Valkey: rate and CPU time by pipeline depth and number of keys</title>")
    for at, panel in enumerate(PANELS):
        parts.append(f'<g transform="translate({at % 2 * WIDTH} {at // 2 * HEIGHT})">')
        parts.extend(draw(panel, points))
        parts.append("</g>")
    return "\n".join([*parts, "</svg>", ""])


def main() -> None:
    points = []
    for line in sys.stdin:
        command, pipeline, keys, server, rate, cpu_us = line.split()
        points.append(Point(command, int(pipeline), int(keys), server, float(rate), float(cpu_us)))
    sys.stdout.write(svg(to_redis(points)))


if __name__ == "__main__":
    main()
