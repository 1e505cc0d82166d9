"""The faults of a plan, indexed by the node, round trip or job that they affect."""

from dataclasses import dataclass

from tests.simulation.plans import Fault, Plan

FOREVER = float("inf")


@dataclass(frozen=True)
class FaultWindow:
    """The span of time in which a fault is active."""

    begins: float
    ends: float
    how: str = ""

    def covers(self, time: float) -> bool:
        return self.begins <= time < self.ends

    def overlaps(self, begins: float, ends: float) -> bool:
        return self.begins <= ends and begins < self.ends


class FaultSchedule:
    """Answers which faults of a plan are active at a time or for a round trip."""

    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self._cut_off: dict[int, list[FaultWindow]] = {}
        self.outages: list[FaultWindow] = []
        self._distances: list[FaultWindow] = []
        self._hints: dict[int, list[FaultWindow]] = {}
        self._trips: dict[tuple[int, str, int], str] = {}
        self._slow: dict[tuple[int, int], float] = {}
        self.timed_faults: list[Fault] = []
        for fault in plan.faults:
            self._add_fault(fault)

    def _add_fault(self, fault: Fault) -> None:
        window = FaultWindow(
            fault.at, fault.at + fault.lasts if fault.lasts >= 0 else FOREVER, fault.how
        )
        match fault.kind:
            case "isolate" if fault.node is not None:
                self._cut_off.setdefault(fault.node, []).append(window)
            case "outage":
                self.outages.append(window)
            case "distance":
                self._distances.append(window)
            case "hints" if fault.node is not None:
                self._hints.setdefault(fault.node, []).append(window)
            case "round trip" if fault.node is not None:
                self._trips[fault.node, fault.what, fault.nth] = fault.how
            case "slow body":
                self._slow[int(fault.what), fault.nth] = fault.lasts
            case _:
                self.timed_faults.append(fault)

    @property
    def last_fault_ends_at(self) -> float:
        """The time at which the last temporary fault has healed."""
        windows = [self.outages, self._distances, *self._cut_off.values()]
        end_times = [window.ends for group in windows for window in group if window.ends != FOREVER]
        end_times += [fault.at + max(fault.lasts, 0.0) for fault in self.timed_faults]
        return max(end_times, default=0.0)

    def is_down(self, time: float) -> bool:
        """Whether the store is unavailable to all nodes."""
        return any(window.covers(time) for window in self.outages)

    def is_cut_off(self, node: int, time: float) -> bool:
        """Whether a node cannot reach the store."""
        return self.is_down(time) or any(w.covers(time) for w in self._cut_off.get(node, ()))

    def was_cut_off(self, node: int, *, begins: float, ends: float) -> bool:
        """Whether this node alone was isolated at any time in the span."""
        return any(window.overlaps(begins, ends) for window in self._cut_off.get(node, ()))

    def down_until(self, time: float) -> float:
        """Return when the outage that is active at ``time`` ends."""
        return max((w.ends for w in self.outages if w.covers(time)), default=time)

    def had_outage(self, *, begins: float, ends: float) -> bool:
        return any(window.overlaps(begins, ends) for window in self.outages)

    def round_trip_seconds(self, time: float) -> float:
        """Return how much longer every round trip takes at this time."""
        return sum(float(window.how) for window in self._distances if window.covers(time))

    def hint_fault(self, node: int, time: float) -> str:
        """Return the fault that affects a hint sent to a node at this time, or ""."""
        return next((w.how for w in self._hints.get(node, ()) if w.covers(time)), "")

    def round_trip_fault(self, node: int, kind: str, nth: int) -> str:
        """Return the fault that affects a node's ``nth`` round trip of this kind, or ""."""
        return self._trips.get((node, kind, nth), "")

    def extra_seconds(self, job: int, run: int) -> float:
        """Return how many seconds longer than planned a run takes."""
        return self._slow.get((job, run), 0.0)
