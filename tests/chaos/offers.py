"""Remembers the points in time that `status` has offered. A later `status` cannot take one back."""

import random


class Offers:
    def __init__(self) -> None:
        # Ascending and disjoint; both ends are included.
        self.spans: list[tuple[int, int]] = []

    @property
    def latest(self) -> int:
        return self.spans[-1][1] if self.spans else 0

    def add(self, first: int, last: int) -> None:
        touched = [span for span in self.spans if span[0] <= last + 1 and first <= span[1] + 1]
        ends = [first, last, *(end for span in touched for end in span)]
        self.spans = sorted([*(span for span in self.spans if span not in touched), (min(ends), max(ends))])

    def since(self, ts: int) -> list[tuple[int, int]]:
        return [(max(first, ts), last) for first, last in self.spans if last >= ts]

    def release_before(self, ts: int) -> None:
        """For a truncation that the test has asked for."""
        self.spans = self.since(ts)

    def pick(self, chance: random.Random, commits: list[int], since: int = 0) -> int:
        """Half of the times are those of a commit or just before one, where an error of one tick shows. None is before the first
        commit, because there is nothing to restore then."""
        first, last = chance.choice(self.since(max(since, commits[0])))
        inside = [commit for commit in commits if first < commit <= last]
        if inside and chance.random() < 0.5:
            return chance.choice(inside) - chance.randrange(2)
        return chance.randint(first, last)
