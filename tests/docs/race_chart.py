"""Draw the recorded race against FastStream as a bar chart."""

from bench.report import recorded, rounded

GROUPS = {
    "RabbitMQ, one insert": "RabbitMQ",
    "RabbitMQ, one insert and a wait of 10 ms": "RabbitMQ with a wait",
    "Kafka, one insert": "Kafka",
    "Kafka, one insert and a wait of 10 ms": "Kafka with a wait",
}
BARS = {
    "Postroom default": ("Postroom, in order, by default", "ours"),
    "Postroom": ("Postroom, in order, concurrency=8", "ours"),
    "FastStream per partition": ("FastStream, in order, per partition", "peer"),
    "FastStream one at a time": ("FastStream, in order, one at a time", "peer"),
    "FastStream unordered": ("FastStream, unordered", "unordered"),
}
STYLE = """<style>
  .page { fill: #fff }
  text { font: 13px Helvetica, Arial, sans-serif; fill: #1f2733 }
  .group { font-weight: bold }
  .ours { fill: #3b74d9 }
  .peer { fill: #8793a3 }
  .unordered { fill: none; stroke: #8793a3; stroke-dasharray: 4 3 }
  @media (prefers-color-scheme: dark) { .page { fill: #161a21 } text { fill: #e8ecf2 } }
</style>"""
TITLE = "Messages per second of one process, with a transaction for each message"
LEFT = 270
LONGEST = 440


def chart():
    results = recorded("consume")
    rates = {
        title: {
            system: results[name].value
            for system in BARS
            if (name := f"{scenario}, {system}: rate") in results
        }
        for title, scenario in GROUPS.items()
    }
    highest = max(max(group.values()) for group in rates.values())
    y = 24
    shapes = [f'<text x="12" y="{y}">{TITLE}</text>']
    for title, group in rates.items():
        y += 34
        shapes.append(f'<text class="group" x="12" y="{y}">{title}</text>')
        for system, rate in group.items():
            y += 22
            label, kind = BARS[system]
            width = round(rate / highest * LONGEST)
            shapes += [
                f'<text x="24" y="{y}">{label}</text>',
                f'<rect class="{kind}" x="{LEFT}" y="{y - 13}" width="{width}" height="16"/>',
                f'<text x="{LEFT + width + 8}" y="{y}">{rounded(rate)}</text>',
            ]
    size = f'width="760" height="{y + 20}"'
    start = f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 760 {y + 20}" role="img">'
    page = f'<rect class="page" {size}/>'
    return "\n".join([start, f"<title>{TITLE}</title>", STYLE, page, *shapes, "</svg>\n"])
