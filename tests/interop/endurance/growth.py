"""Decides from samples whether a resource grows. No I/O.

A restart frees whatever a process has leaked, so each life of a process is compared with its own beginning. State can
also survive restarts, on disk or in the other nodes, so the end of the run is compared with its beginning as well.
Both comparisons take the lowest of the late samples and the highest of the early ones: a peak is not growth."""

import collections
import dataclasses
from collections.abc import Iterator

MIB = 1024 * 1024
# The first samples of a life are ignored, while buffers and caches fill.
WARM_UP = 1
# The fewest samples that are compared, after the warm-up.
FEWEST = 6


@dataclasses.dataclass(frozen=True)
class Resource:
    name: str
    # Growth up to this is not a failure.
    allowance: int
    is_bytes: bool = False

    def show(self, value: int) -> str:
        return f"{value / MIB:.1f} MiB" if self.is_bytes else str(value)


NODE_MEMORY = Resource("node memory", 4 * MIB, True)
CONNECTOR_MEMORY = Resource("connector memory", MIB, True)
# Connectors, uplinks and s2s streams move between nodes, so one node varies more than the sum.
NODE_DESCRIPTORS = Resource("node descriptors", 20)
CLUSTER_DESCRIPTORS = Resource("descriptors of all nodes", 10)
CONNECTOR_DESCRIPTORS = Resource("connector descriptors", 5)
# The Raft log grows until its next snapshot, and its file grows in steps.
DATA_DIRECTORY = Resource("data directory", 2 * MIB, True)
ROOM_JOINS = Resource("recorded room joins", 0)


def rise(values: list[int]) -> tuple[int, int] | None:
    """The peak of the first third and the floor of the last third, if there are enough values."""
    third = len(values) // 3
    return (max(values[:third]), min(values[-third:])) if len(values) >= FEWEST else None


class Growth:
    def __init__(self) -> None:
        # The samples of each life, by resource and owner.
        self.series: dict[tuple[Resource, str], dict[int, list[int]]] = collections.defaultdict(dict)

    def add(self, resource: Resource, owner: str, value: int, life: int = 0) -> None:
        self.series[resource, owner].setdefault(life, []).append(value)

    def comparisons(self) -> Iterator[tuple[Resource, str, int, int]]:
        for (resource, owner), lives in self.series.items():
            warm = [values[WARM_UP:] for values in lives.values()]
            spans = {f"{owner} over the run": [value for values in warm for value in values]}
            if len(warm) > 1:
                spans |= {f"{owner} in life {number}": values for number, values in enumerate(warm, 1)}
            for span, values in spans.items():
                if found := rise(values):
                    yield resource, span, *found

    def failures(self) -> list[str]:
        return [f"{resource.name} of {span}: {resource.show(early)} to {resource.show(late)}"
                for resource, span, early, late in self.comparisons() if late - early > resource.allowance]

    def summary(self) -> Iterator[str]:
        for resource in dict.fromkeys(resource for resource, _ in self.series):
            lives = [life for (it, _), lives in self.series.items() if it == resource for life in lives.values()]
            text = f"{resource.name}: {resource.show(min(map(min, lives)))} to {resource.show(max(map(max, lives)))}"
            rises = [(late - early, span) for it, span, early, late in self.comparisons() if it == resource]
            if rises:
                most, span = max(rises)
                yield (f"{text}; largest rise {resource.show(most)} ({span}), {resource.show(resource.allowance)} "
                       f"allowed; longest life {max(map(len, lives))} samples")
            else:
                yield f"{text}; too few samples to judge growth"
