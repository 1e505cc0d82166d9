"""The chart of a run: its rate, costs, sizes and memory over time."""

from collections.abc import Mapping, Sequence
from pathlib import Path

from matplotlib import rc_context
from matplotlib.figure import Figure

from testproject.bench.endurance.samples import Sample, costs_between, nearest
from testproject.bench.endurance.summary import AVERAGING_SECONDS

#: How many of the largest tables and indexes get a line of their own.
_NAMED_SIZES = 5


def draw_chart(samples: Sequence[Sample], path: Path) -> None:
    """Save the chart, in the format that the suffix of ``path`` names."""
    shown = [sample for sample in samples if sample.at >= AVERAGING_SECONDS / 2]
    panels = {title: lines for title, lines in _build_panels(samples, shown).items() if lines}
    minutes = [sample.at / 60 for sample in shown]
    snapshot = [sample.at / 60 for sample in samples if sample.has_snapshot]
    figure = Figure(figsize=(8, 1.6 * len(panels) + 0.5), layout="constrained")
    all_axes = figure.subplots(len(panels), sharex=True, squeeze=False)[:, 0]
    for axes, (title, lines) in zip(all_axes, panels.items(), strict=True):
        axes.axvspan(snapshot[0], snapshot[-1], color="0.9")
        for label, values in lines.items():
            axes.plot(minutes, values, label=label, linewidth=1.2)
        axes.set_title(title, loc="left", fontsize="medium")
        axes.set_ylim(0, 1.1 * max(map(max, lines.values())))
        axes.spines[["top", "right"]].set_visible(False)
        if len(lines) > 1:
            axes.legend(loc="upper left", bbox_to_anchor=(1, 1), frameon=False, fontsize="small")
    all_axes[-1].set_xlabel("Minutes. A snapshot is open during the shaded period.")
    with rc_context({"svg.fonttype": "none"}):
        figure.savefig(path)


def _build_panels(
    samples: Sequence[Sample], shown: Sequence[Sample]
) -> Mapping[str, Mapping[str, Sequence[float]]]:
    """Return the lines of each panel, by its title and their labels."""
    costs = [costs_between(nearest(samples, each.at - AVERAGING_SECONDS), each) for each in shown]
    buffers = [each.buffers for each in costs]
    last = samples[-1].sizes_mib
    largest = sorted(last, key=last.__getitem__, reverse=True)[:_NAMED_SIZES]
    sizes = {name: [each.sizes_mib.get(name, 0) for each in shown] for name in largest}
    return {
        "Jobs per second": {"": [each.jobs_per_second for each in costs]},
        "Buffers per job": {"": buffers} if any(buffers) else {},
        "Milliseconds of CPU per job": {
            "pump and server": [each.cpu_ms for each in costs],
            "producer, as a control": [each.producer_cpu_ms for each in costs],
        },
        "Size in MiB": {"in all": [sum(each.sizes_mib.values()) for each in shown], **sizes},
        "Pump's memory in MiB": {"": [each.pump_mib for each in shown]},
        "Minutes since the oldest job ended": {
            "": [each.oldest_job_seconds / 60 for each in shown]
        },
    }
