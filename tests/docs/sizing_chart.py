"""Draw the recorded CPU use against messages a second, from idle to the limit."""

import math

from bench.report import rounded
from tests.docs.sizing_rule import points

LINES = {
    "Relay, textbook": ("Textbook relay", "relay peer"),
    "Consumer, FastStream": ("FastStream, unordered", "consumer peer"),
    "Relay, Postroom": ("Postroom's relay", "relay"),
    "Consumer, Postroom": ("Postroom's consumer", "consumer"),
}
STYLE = """<style>
  .page { fill: #fff }
  text { font: 13px Helvetica, Arial, sans-serif; fill: #1f2733 }
  .middle { text-anchor: middle }
  .end { text-anchor: end }
  .grid { stroke: #8793a3; stroke-opacity: 0.3 }
  .relay { stroke: #3b74d9; fill: #3b74d9 }
  .consumer { stroke: #d9822b; fill: #d9822b }
  polyline { fill: none !important; stroke-width: 2.5 }
  polyline.peer { stroke-width: 1.5; stroke-dasharray: 4 3 }
  @media (prefers-color-scheme: dark) { .page { fill: #161a21 } text { fill: #e8ecf2 } }
</style>"""
TITLE = "Share of a core that one process and its database sessions use"
WIDTH, HEIGHT = 760, 420
LEFT, RIGHT, TOP, BOTTOM = 60, 730, 60, 364
RATES = (0, 5, 20, 200, 2_000, 20_000)
GRID_PERCENT = 25


def chart():
    lines = {case: points(case) for case in LINES}
    every_point = [point for line in lines.values() for point in line]
    highest_rate = max(RATES[-1], *(point.rate for point in every_point))
    highest_millis = max(point.millis for point in every_point)
    highest_percent = math.ceil(highest_millis / 10 / GRID_PERCENT) * GRID_PERCENT

    def x_of(rate):
        return round(LEFT + math.log1p(rate) / math.log1p(highest_rate) * (RIGHT - LEFT))

    def y_of(millis):
        return round(BOTTOM - millis / 10 / highest_percent * (BOTTOM - TOP))

    shapes = [_text(12, 24, TITLE)]
    for percent in range(0, highest_percent + 1, GRID_PERCENT):
        y = y_of(percent * 10)
        shapes.append(f'<path class="grid" d="M{LEFT} {y}H{RIGHT}"/>')
        shapes.append(_text(LEFT - 8, y + 4, f"{percent}%", "end"))
    for rate in RATES:
        shapes.append(f'<path class="grid" d="M{x_of(rate)} {TOP}V{BOTTOM}"/>')
        shapes.append(_text(x_of(rate), BOTTOM + 20, f"{rate:,}" if rate else "idle", "middle"))
    axis = "Messages a second, on a logarithmic scale"
    shapes.append(_text((LEFT + RIGHT) // 2, BOTTOM + 42, axis, "middle"))
    for place, (case, (label, kind)) in enumerate(LINES.items()):
        corners = [(x_of(rate), y_of(millis)) for rate, millis in lines[case]]
        legend_y = TOP + 78 - 20 * place
        shapes.append(_line(corners, kind))
        shapes.append(_line([(LEFT + 14, legend_y), (LEFT + 42, legend_y)], kind))
        shapes.append(_text(LEFT + 50, legend_y + 4, label))
        if "peer" not in kind:
            shapes += [f'<circle class="{kind}" cx="{x}" cy="{y}" r="3"/>' for x, y in corners]
            x, y = corners[-1]
            limit = f"limit: {rounded(lines[case][-1].rate)}/s"
            shapes.append(_text(x, y - 10, limit, "middle"))
    size = f'width="{WIDTH}" height="{HEIGHT}"'
    view = f'viewBox="0 0 {WIDTH} {HEIGHT}"'
    start = f'<svg xmlns="http://www.w3.org/2000/svg" {size} {view} role="img">'
    page = f'<rect class="page" {size}/>'
    return "\n".join([start, f"<title>{TITLE}</title>", STYLE, page, *shapes, "</svg>\n"])


def _text(x, y, text, anchor="start"):
    return f'<text class="{anchor}" x="{x}" y="{y}">{text}</text>'


def _line(corners, kind):
    path = " ".join(f"{x},{y}" for x, y in corners)
    return f'<polyline class="{kind}" points="{path}"/>'
